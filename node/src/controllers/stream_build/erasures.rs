//! Holds views to `store.erase_within` if they lose erased values only through a build.
//!
//! Each node reads the erasure lists of its own replicas, so the check depends neither on an
//! object store nor on the nodes that run the build.

use super::steps::StreamBuilder;
use crate::node::Node;
use proto::{
    id::{RowSetId, ShardId},
    record::RecordView,
};
use registry::{Catalog, catalog::CatalogView, stream::build::BuildChange};
use std::{sync::Arc, time::Duration};
use store::Store;

/// The erasure lists are checked this many times within `store.erase_within`.
const CHECK_COUNT: u32 = 32;
/// The longest pause if a replica could not be read, for example because the node is starting.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
const PAGE_BYTES: usize = 64 << 10;

/// When entries of a list were written, in milliseconds since 1970.
#[derive(Default)]
struct ErasureTimes {
    last: Option<u64>,
    /// The last entry that has reached its deadline.
    last_due: Option<u64>,
    is_incomplete: bool,
}

/// Checks the served generation of a view, and returns the pause before the next check.
pub(super) async fn check(
    builder: &StreamBuilder,
    node: &Node,
    view: &CatalogView,
    catalog: &Catalog,
) -> anyhow::Result<Duration> {
    let began_at = Some(view.feed().expect("the view has a stream").build.began_at_millis);
    let erase_within = node.settings.store.erase_within.0;
    let mut pause = erase_within / CHECK_COUNT;
    // The last check before a deadline must act, and its change needs time to reach all gateways.
    let max_age_millis = (pause * (CHECK_COUNT - 2)).as_millis() as u64;
    let due_through = node.clock().now().wall_millis().saturating_sub(max_age_millis);
    let has_history = node.history.current().is_some();
    // A restore withholds features without knowing the times of the erasures.
    let is_withheld = view.feed().is_some_and(|feed| !feed.withheld_features.is_empty());
    let is_building =
        view.generations.as_ref().is_some_and(|generations| generations.replacement.is_some());
    for rule in catalog.registry().erasure_rules_needing_build(&view.definition) {
        let times = read_times(node, rule.list.row_set(), due_through).await;
        if times.is_incomplete {
            pause = pause.min(RETRY_PAUSE);
        }
        if let Some(erased_at_millis) = times.last_due.filter(|_| times.last_due >= began_at) {
            let change = BuildChange::Withhold { fields: rule.blanked_fields, erased_at_millis };
            builder.change_build(view, change).await?;
        }
        // Late events of an erased key still reach the view, so even an old erasure is worth a
        // build. Without a history, their windows would pass sooner than that build could end.
        if !is_building
            && (is_withheld || times.last >= began_at || has_history && times.last.is_some())
        {
            builder.change_build(view, BuildChange::Erase).await?;
        }
    }
    Ok(pause)
}

async fn read_times(node: &Node, list: RowSetId, due_through: u64) -> ErasureTimes {
    let own = node.region.node_id();
    let placement = node.regional.latest();
    let shards: Vec<ShardId> = placement
        .shards
        .iter()
        .filter(|(_, config)| config.in_sync.iter().any(|replica| replica.node == own))
        .map(|(shard, _)| *shard)
        .collect();
    let store = Arc::clone(&node.store);
    let read = move || {
        let mut times = ErasureTimes::default();
        for shard in shards {
            // One shard must not hide the erasures in the others.
            if let Err(error) = times.add_shard(&store, shard, list, due_through) {
                tracing::info!(%shard, "the erasure list cannot be read now: {error:#}");
                times.is_incomplete = true;
            }
        }
        times
    };
    node.components.blocking.run(read).await
}

impl ErasureTimes {
    fn add_shard(
        &mut self,
        store: &Arc<Store>,
        shard: ShardId,
        list: RowSetId,
        due_through: u64,
    ) -> anyhow::Result<()> {
        let mut scan = store.scan_row_sets(shard, [list].into())?;
        while let Some(page) = scan.next_records(PAGE_BYTES)? {
            for entry in RecordView::parse_all(&page) {
                let written_at = entry?.version().write_time.millis();
                self.last = self.last.max(Some(written_at));
                if written_at <= due_through {
                    self.last_due = self.last_due.max(Some(written_at));
                }
            }
        }
        Ok(())
    }
}
