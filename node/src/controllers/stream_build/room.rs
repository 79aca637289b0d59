//! Suspends a build that does not fit on this node, and resumes it when there is more room.
//!
//! A primary refuses a build's rows before it has to refuse live events. But the rows that the build has
//! written must go too, and other replicas and regions cannot refuse them. So every node with replicas
//! watches its own store.

use super::{CHECK_INTERVAL, StreamBuilder};
use crate::{admin::node_name, node::Node};
use proto::{format::ClusterFormat, id::ViewId};
use registry::{
    Catalog,
    catalog::CatalogView,
    stream::build::{Build, BuildChange, overlay_of},
};
use runtime::wait_for_next_period;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use store::StoreFullError;
use tokio::time::sleep;

/// The smallest difference in [`store::Store::room_for_generation`] that is worth a new attempt.
const SIGNIFICANT_ROOM: f64 = 1.0 / 64.0;
/// The store needs a moment to free the rows of one build, after which the others may fit.
const PAUSE_AFTER_CHANGE: Duration = Duration::from_secs(3);
/// A suspended build is tried again after this time in any case, since its node may be gone.
const RETRY_MILLIS: u64 = 3_600_000;

/// For each unfinished build that this node has suspended, the most room that an attempt has had.
type RoomOfAttempts = BTreeMap<ViewId, f64>;

/// A build that has not switched yet, and the generation that it writes.
struct UnfinishedBuild<'a> {
    view: &'a CatalogView,
    build: &'a Build,
}

/// Runs for as long as the node does.
pub async fn run(builder: Arc<StreamBuilder>) -> anyhow::Result<()> {
    let node = &builder.node;
    let mut attempts = RoomOfAttempts::new();
    loop {
        wait_for_next_period(CHECK_INTERVAL).await;
        let catalog = builder.catalog();
        let builds = list_unfinished_builds(node, &catalog);
        attempts.retain(|id, _| builds.iter().any(|build| build.view.definition.id == *id));
        if builds.is_empty()
            || catalog.registry().format < ClusterFormat::SAFE_DEFAULTS
            || !node.store.load_progress().is_complete()
        {
            continue;
        }
        let decision = match node.store.check_room_for_generation() {
            Err(full) if has_replicas(node) => choose_to_suspend(node, &builds, full),
            _ => choose_to_resume(node, &builds, &attempts),
        };
        if let Some((build, change)) = decision {
            let room = build.measure_room(node);
            builder.change_build(build.view, change).await?;
            let most = attempts.entry(build.view.definition.id).or_insert(room);
            *most = most.max(room);
            sleep(PAUSE_AFTER_CHANGE).await;
        }
    }
}

impl UnfinishedBuild<'_> {
    /// The room that the node would have without the rows of this build.
    fn measure_room(&self, node: &Node) -> f64 {
        node.store.room_for_generation(&[self.view.row_set, overlay_of(self.view.row_set)])
    }
}

fn list_unfinished_builds<'a>(node: &Node, catalog: &'a Catalog) -> Vec<UnfinishedBuild<'a>> {
    let running = catalog.registry().generations.values().filter_map(|generations| {
        // The rows of a patch cannot be freed, so it checks the room before it begins.
        let (generation, build) =
            generations.running_build().filter(|_| generations.patch.is_none())?;
        Some(UnfinishedBuild { view: catalog.view(generation)?, build })
    });
    running.filter(|build| build.view.regions.contains(&node.region.id())).collect()
}

fn has_replicas(node: &Node) -> bool {
    let placement = node.regional.latest();
    let mut replicas = placement.shards.values().flat_map(|shard| &shard.in_sync);
    replicas.any(|replica| replica.node == node.region.node_id())
}

/// Chooses the largest build. That can be a suspended one, because it still gets live events.
fn choose_to_suspend<'a>(
    node: &Node,
    builds: &'a [UnfinishedBuild<'a>],
    full: StoreFullError,
) -> Option<(&'a UnfinishedBuild<'a>, BuildChange)> {
    let room = node.store.room_for_generation(&[]);
    let (largest, _) = builds
        .iter()
        .map(|build| (build, build.measure_room(node) - room))
        .filter(|(build, size)| build.build.suspended_by.is_none() || *size >= SIGNIFICANT_ROOM)
        .max_by(|(_, left), (_, right)| left.total_cmp(right))?;
    let problem = format!(
        "node {} has no room for a second copy of the view's totals, so the build has freed its \
         rows, and starts again when there is more room: {full}",
        node_name(node.region.node_id(), &node.regional.latest())
    );
    Some((largest, BuildChange::Suspend { node: node.region.node_id(), problem }))
}

/// Resumes one build at a time, because builds that do not fit together may fit one after the other.
fn choose_to_resume<'a>(
    node: &Node,
    builds: &'a [UnfinishedBuild<'a>],
    attempts: &RoomOfAttempts,
) -> Option<(&'a UnfinishedBuild<'a>, BuildChange)> {
    let is_working = |build: &Build| build.suspended_by.is_none() && build.problem.is_none();
    if builds.iter().any(|unfinished| is_working(unfinished.build)) {
        return None;
    }
    let now_millis = node.clock().now().wall_millis();
    let is_due = |unfinished: &&UnfinishedBuild<'_>| {
        let Some(suspender) = unfinished.build.suspended_by else { return false };
        let has_more_room = attempts
            .get(&unfinished.view.definition.id)
            .is_none_or(|most| unfinished.measure_room(node) >= most + SIGNIFICANT_ROOM);
        suspender == node.region.node_id() && has_more_room
            || now_millis >= unfinished.build.began_at_millis + RETRY_MILLIS
    };
    Some((builds.iter().find(is_due)?, BuildChange::Resume))
}
