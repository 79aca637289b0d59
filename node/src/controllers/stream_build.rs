//! Runs the builds and recoveries of event streams, on every node.
//!
//! The registry and the placement say which jobs a node has. Each job is repeated until its
//! result is in the registry, and is dropped as soon as it is no longer listed. A job can stop at
//! any moment, and two nodes can run it at once. `docs/internals/streams.md` has the design.

mod compute;
mod erasures;
mod event_ids;
mod late_deletions;
pub mod room;
mod steps;

use crate::node::Node;
use history::BuildBlockedError;
use proto::{
    backoff::Backoff,
    event_stream::StreamPartition,
    id::{RegionId, Revision, RowSetId, ViewId},
};
use raft::placement::Placement;
use registry::{
    Catalog,
    catalog::CatalogView,
    stream::build::{Build, BuildChange},
};
use runtime::{Jobs, wait_for_next_period, workers::record_error};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
pub use steps::StreamBuilder;
use tokio::time::{Instant, sleep};

/// How soon a new leader or primary is noticed. Changes of the registry are noticed at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a success is the first value, and each failure doubles it up to the second.
const MIN_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(15);
/// Clients stop waiting when a build reports a problem, so a failover must not count as one.
const PROBLEM_AFTER: Duration = Duration::from_mins(1);
const FAILURES_BEFORE_PROBLEM: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Job {
    stream: ViewId,
    /// [`Placement::incarnations`] when the job was listed. A data loss thus ends all jobs.
    incarnations: u64,
    task: Task,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    /// Archives what is left of the stream, and records the last Kafka offsets.
    Recover { losses: u64, disrupted_at: Revision },
    /// Computes this node's slices from the events of one origin, for all views whose builds have this cut.
    Compute { cut: Revision, origin: RegionId },
    /// Switches to a generation or a patch whose slices are all computed.
    Switch { generation: RowSetId, cut: Revision },
    /// Asks for a new build if the served generation may contain erased values, and withholds
    /// features if that build is too late.
    Erase { generation: RowSetId },
    /// Asks for a new build if a deletion has taken later events from the served generation.
    Repair { generation: RowSetId },
    /// Asks for a new build if the served generation still has something of a retracted duplicate.
    RemoveLeftovers { generation: RowSetId },
    /// Lets a stream with ids forget the old ones.
    RaiseIdCutoff,
    /// Records which Kafka records a stream took before it got its id.
    RecordOffsetsBeforeIds,
}

/// Starts and stops this node's jobs for as long as the node runs.
pub async fn run(builder: Arc<StreamBuilder>) -> anyhow::Result<()> {
    let mut catalogs = builder.catalog_feed.subscribe();
    let mut jobs = Jobs::default();
    loop {
        let catalog = Arc::clone(&catalogs.borrow_and_update());
        let mut wanted = list_jobs(&builder.node, &catalog);
        wanted.extend(list_erasure_jobs(&builder.node, &catalog));
        wanted.extend(list_leftover_jobs(&builder.node, &catalog));
        jobs.update(wanted, |job| repeat(Arc::clone(&builder), *job));
        builder.forget_removed_streams(&catalog);
        tokio::select! {
            biased;
            changed = catalogs.changed() => changed?,
            () = wait_for_next_period(CHECK_INTERVAL) => {}
        }
    }
}

fn list_jobs(node: &Node, catalog: &Catalog) -> Vec<Job> {
    let registry = catalog.registry();
    let region = node.region.id();
    let accepts_writes =
        registry.regions.get(&region).is_some_and(|own| own.state.accepts_writes());
    if !accepts_writes || registry.restore_progress.is_some() {
        return Vec::new();
    }
    let placement = node.regional.latest();
    let mut jobs = Vec::new();
    for stream in catalog.streams().filter(|stream| stream.regions.contains(&region)) {
        let incarnations = placement.incarnations();
        let tasks = list_tasks(node, stream, catalog, &placement).into_iter();
        jobs.extend(tasks.map(|task| Job { stream: stream.definition.id, incarnations, task }));
    }
    jobs
}

fn list_tasks(
    node: &Node,
    stream: &CatalogView,
    catalog: &Catalog,
    placement: &Placement,
) -> Vec<Task> {
    let registry = catalog.registry();
    let region = node.region.id();
    let is_leader = node.regional.status().is_leader;
    let losses = placement.losses();
    let mut tasks = Vec::new();
    if let Some(state) = &stream.definition.stream
        && state.needs_recovery(region, losses)
    {
        tasks.extend(
            is_leader.then_some(Task::Recover { losses, disrupted_at: state.disrupted_at }),
        );
        return tasks;
    }
    // A build would miss the events that are still in the view's old table.
    if stream.definition.stream.as_ref().is_some_and(registry::stream::Stream::is_importing) {
        return tasks;
    }
    let ids = stream.definition.event_ids();
    if is_leader && ids.is_some() {
        tasks.push(Task::RaiseIdCutoff);
    }
    if ids.is_some_and(|ids| ids.awaits_offsets_in(region)) {
        tasks.push(Task::RecordOffsetsBeforeIds);
    }
    let own_slices = list_own_slices(node, stream, catalog, placement);
    for view in registry.views_of_stream(stream.definition.id) {
        let Some(generations) = registry.generations.get(&view.id) else { continue };
        // Only another region can hear of a deletion late.
        if stream.regions.len() > 1 && generations.replacement.is_none() {
            tasks.push(Task::Repair { generation: generations.current.generation });
        }
        if let Some((generation, build)) = generations.running_build()
            && build.suspended_by.is_none()
        {
            for (&origin, pending) in &build.pending_slices {
                if registry.builder_of(&stream.definition, origin) == Some(region)
                    && !pending.is_disjoint(&own_slices)
                {
                    tasks.push(Task::Compute { cut: build.revision, origin });
                }
            }
            if is_leader && build.has_all_slices() {
                tasks.push(Task::Switch { generation, cut: build.revision });
            }
        }
    }
    tasks.sort_unstable();
    tasks.dedup();
    tasks
}

/// Deadlines also pass while a region is draining or recovering, so these jobs run in any case.
fn list_erasure_jobs(node: &Node, catalog: &Catalog) -> Vec<Job> {
    let registry = catalog.registry();
    if registry.restore_progress.is_some() {
        return Vec::new();
    }
    // The other half of the time is for the build, and for dropping the old generation.
    let max_age_millis = node.settings.store.erase_within.0.as_millis() as u64 / 2;
    let now_millis = node.clock().now().wall_millis();
    let incarnations = node.regional.latest().incarnations();
    let to_job = |view: &Arc<CatalogView>| {
        let feed = view.feed().filter(|_| view.regions.contains(&node.region.id()))?;
        // A view that a rollback has brought back may have been removed during an erasure.
        let is_due = feed.build.began_at_millis + max_age_millis < now_millis
            || feed.build.revision < view.definition.revisions.created;
        let task = Task::Erase { generation: view.row_set };
        (is_due && !registry.erasure_rules_needing_build(&view.definition).is_empty())
            .then_some(Job { stream: feed.stream.id, incarnations, task })
    };
    // Removed views are included, because a rollback serves their totals again.
    let views = registry.generations.keys().filter_map(|id| catalog.current_view(*id));
    views.filter_map(to_job).collect()
}

/// A region that accepts no writes cannot retract its duplicates, so it needs these jobs most.
fn list_leftover_jobs(node: &Node, catalog: &Catalog) -> Vec<Job> {
    if catalog.registry().restore_progress.is_some() {
        return Vec::new();
    }
    let incarnations = node.regional.latest().incarnations();
    let to_job = |view: &Arc<CatalogView>| {
        let feed = view.feed().filter(|feed| feed.stream.event_ids().is_some())?;
        let has_rivals = view.regions.len() > 1 && view.regions.contains(&node.region.id());
        if !has_rivals || view.generations.as_ref()?.replacement.is_some() {
            return None;
        }
        let task = Task::RemoveLeftovers { generation: view.row_set };
        Some(Job { stream: feed.stream.id, incarnations, task })
    };
    catalog.current_views().filter_map(to_job).collect()
}

/// A slice belongs to the primary of the stream's partition with the same number. That spreads the
/// work over the nodes, and a failover moves it without any further agreement.
fn list_own_slices(
    node: &Node,
    stream: &CatalogView,
    catalog: &Catalog,
    placement: &Placement,
) -> BTreeSet<u8> {
    let Ok(sharding) = catalog.sharding() else { return BTreeSet::new() };
    let is_led_here = |partition: &StreamPartition| {
        let config = placement.shards.get(&partition.shard(stream.row_set, sharding));
        config.is_some_and(|config| config.primary.node == node.region.node_id())
    };
    StreamPartition::all().filter(is_led_here).map(|partition| partition.0).collect()
}

/// Repeats a job until it is dropped. Even after a success, the node may have got further slices.
async fn repeat(builder: Arc<StreamBuilder>, job: Job) {
    let mut backoff = Backoff::new(MIN_PAUSE * 2, MAX_PAUSE);
    let mut failing_since: Option<Instant> = None;
    let mut failures = 0;
    let mut has_reported_block = false;
    loop {
        if let Err(error) = builder.attempt(job).await {
            let message = format!("{error:#}");
            let context = describe(job, &builder.catalog());
            tracing::warn!("{context}: {message}");
            record_error(format!("{context}: {message}"));
            let is_blocked = error.is::<BuildBlockedError>();
            let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
            failures += 1;
            let is_lasting = failures >= FAILURES_BEFORE_PROBLEM && failing_for >= PROBLEM_AFTER;
            // Nodes with different problems must not keep replacing each other's reports.
            if is_blocked || is_lasting {
                let is_news = is_blocked && !has_reported_block;
                for view in list_built_views(job, &builder.node, &builder.catalog()) {
                    if is_news || view.running_build().is_some_and(|build| build.problem.is_none())
                    {
                        let change = BuildChange::ReportProblem { message: message.clone() };
                        match builder.change_running_build(&view, change).await {
                            Ok(()) => has_reported_block = is_blocked,
                            Err(error) => record_error(error),
                        }
                    }
                }
            }
            sleep(backoff.next_pause()).await;
        } else {
            failing_since = None;
            failures = 0;
            backoff.reset();
            sleep(MIN_PAUSE).await;
        }
    }
}

/// The generations whose builds still need a job.
fn list_built_views(job: Job, node: &Node, catalog: &Catalog) -> Vec<Arc<CatalogView>> {
    let Some(stream) = catalog.current_view(job.stream) else { return Vec::new() };
    let own_slices = list_own_slices(node, stream, catalog, &node.regional.latest());
    let needs_job = |view: &CatalogView, build: &Build| match job.task {
        Task::Compute { cut, origin } => {
            let pending = build.pending_slices.get(&origin);
            build.revision == cut
                && build.suspended_by.is_none()
                && pending.is_some_and(|pending| !pending.is_disjoint(&own_slices))
        }
        Task::Switch { generation, cut } => view.row_set == generation && build.revision == cut,
        Task::Recover { .. }
        | Task::Erase { .. }
        | Task::Repair { .. }
        | Task::RemoveLeftovers { .. }
        | Task::RaiseIdCutoff
        | Task::RecordOffsetsBeforeIds => false,
    };
    let generations = catalog.generations_fed_by(job.stream);
    generations
        .filter(|view| view.running_build().is_some_and(|build| needs_job(view, build)))
        .cloned()
        .collect()
}

fn describe(job: Job, catalog: &Catalog) -> String {
    let (action, object) = match job.task {
        Task::Recover { .. } => ("recover", catalog.current_view(job.stream)),
        Task::Compute { .. } => ("build the totals of", catalog.current_view(job.stream)),
        Task::Switch { generation, .. } => ("build", catalog.view(generation)),
        Task::Erase { generation } => ("look for erased values in", catalog.view(generation)),
        Task::Repair { generation } => ("look for lost events in", catalog.view(generation)),
        Task::RemoveLeftovers { generation } => {
            ("look for duplicates in", catalog.view(generation))
        }
        Task::RaiseIdCutoff => ("forget the old ids of", catalog.current_view(job.stream)),
        Task::RecordOffsetsBeforeIds => ("begin the ids of", catalog.current_view(job.stream)),
    };
    let name = object.map(|view| view.definition.object_name());
    format!("{action} {}", name.as_deref().unwrap_or("a removed view"))
}
