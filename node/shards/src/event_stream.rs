//! Carries the events of streams to their views. `docs/internals/streams.md` has the design.
//!
//! ```text
//! writer      appends events like any other rows, and then waits until the views have counted them
//! follower    on the primary of each partition: reads its chunks in order
//! dispatcher  lets the followers of a stream deliver their chunks together
//! delivery    writes chunks to the views
//! fan_out     turns chunks into the writes for each generation of each view
//! retractions subtracts the events that have lost to their copies in another region
//! checkpoint  says how far a follower has got
//! superseded  remembers how many events of recent chunks belonged to deleted or erased keys
//! cleanup     saves the checkpoint, and deletes the chunks that nobody needs any more
//! activity    counts events for metrics
//! ```
//!
//! This file starts and stops the followers of a node.

mod activity;
mod checkpoint;
mod cleanup;
mod delivery;
mod dispatcher;
mod fan_out;
mod follower;
mod partition_reader;
mod retractions;
mod superseded;
mod writer;

use crate::local_reads::LocalShardReader;
pub use activity::StreamActivity;
use activity::StreamCounters;
use async_trait::async_trait;
use datapath::{
    routing::region_view::RegionView,
    write::{
        primaries::confirmations::ConfirmationWaiter,
        writer::{ReaderToken, ShardWriter},
    },
};
use dispatcher::{Dispatcher, StreamState};
use follower::Follower;
use parking_lot::Mutex;
pub use partition_reader::PartitionReader;
use proto::{
    environment::{Clock, Entropy},
    event_stream::StreamPartition,
    id::{ClusterId, ProcessRunId, RegionId, RowSetId},
    injected_bug::BugInjection,
};
use raft::placement::Placement;
use registry::Catalog;
use runtime::{BlockingExecutor, Jobs};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
pub(crate) use superseded::{KEY_IS_BLOCKED, KEY_WAS_DELETED};
use tokio::{
    sync::{Semaphore, watch},
    time::Instant,
};
pub use writer::{AwaitCounted, CountWaiter, StreamWriter};

/// Limits the memory of all followers of a node. A row takes about 200 bytes.
const MAX_ROWS_IN_FLIGHT: usize = 3 * delivery::FULL_DELIVERY.rows;

/// Measures how far this region is behind the others.
#[async_trait]
pub trait ReplicationLag: Send + Sync {
    /// The staleness of each other region's writes in all shards, if it is known.
    async fn measure(&self) -> BTreeMap<RegionId, Duration>;
}

/// What all followers of a node share.
pub struct FollowerEnvironment {
    pub cluster: ClusterId,
    pub process_run: ProcessRunId,
    pub region: RegionView,
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    pub placements: watch::Receiver<Arc<Placement>>,
    pub reader: LocalShardReader,
    /// Writes only in this region.
    pub writer: Arc<dyn ShardWriter>,
    pub confirmations: ConfirmationWaiter,
    pub lag: Arc<dyn ReplicationLag>,
    /// Whether the region has an object store by now.
    pub has_history: Box<dyn Fn() -> bool + Send + Sync>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub blocking: BlockingExecutor,
    pub injected_bug: BugInjection,
}

impl FollowerEnvironment {
    /// Whether this region has all that some regions wrote before an instant, or will get no more of it.
    async fn has_writes_of(&self, regions: &BTreeSet<RegionId>, instant: Instant) -> bool {
        let elapsed = instant.elapsed();
        let stalenesses = self.lag.measure().await;
        let catalog = self.reader.catalog();
        regions.iter().filter(|id| **id != self.region.id()).all(|id| {
            let region = catalog.registry().regions.get(id);
            !region.is_some_and(|region| region.state.can_have_unreplicated_writes())
                || stalenesses.get(id).is_some_and(|staleness| *staleness <= elapsed)
        })
    }
}

/// A partition that this node follows. If any of this changes, a new follower starts at the checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Assignment {
    stream: RowSetId,
    partition: StreamPartition,
    /// The partition's shard, and the epoch in which this node is its primary.
    token: ReaderToken,
    /// See [`Placement::incarnations`].
    incarnations: u64,
}

/// The followers of this node under one placement.
#[derive(Default)]
struct Running {
    followers: BTreeMap<(RowSetId, StreamPartition), Arc<Follower>>,
    /// Covers all followers.
    all_shards: Option<ReaderToken>,
}

impl Running {
    fn find(&self, stream: RowSetId, partition: StreamPartition) -> Option<&Arc<Follower>> {
        self.followers.get(&(stream, partition))
    }

    fn followers_of(&self, stream: RowSetId) -> impl Iterator<Item = &Arc<Follower>> {
        StreamPartition::all().filter_map(move |partition| self.find(stream, partition))
    }

    fn contains(&self, follower: &Arc<Follower>) -> bool {
        let found = self.find(follower.assignment.stream, follower.assignment.partition);
        found.is_some_and(|found| Arc::ptr_eq(found, follower))
    }
}

/// The followers of the partitions whose primary is this node.
pub struct StreamFollowers {
    environment: Arc<FollowerEnvironment>,
    running: watch::Sender<Running>,
    counters: Mutex<BTreeMap<RowSetId, Arc<StreamCounters>>>,
}

impl StreamFollowers {
    pub fn new(environment: FollowerEnvironment) -> Self {
        Self {
            environment: Arc::new(environment),
            running: watch::Sender::default(),
            counters: Mutex::default(),
        }
    }

    /// Runs a follower for each partition that this node leads, until the node stops.
    pub async fn run(self: Arc<Self>) -> anyhow::Result<()> {
        let mut catalogs = self.environment.catalogs.clone();
        let mut placements = self.environment.placements.clone();
        let row_permits = Arc::new(Semaphore::new(MAX_ROWS_IN_FLIGHT));
        // These jobs can stop at any moment, because views skip the events that they have counted.
        let mut dispatchers = Jobs::default();
        let mut followers = Jobs::default();
        loop {
            let catalog = Arc::clone(&catalogs.borrow_and_update());
            let placement = Arc::clone(&placements.borrow_and_update());
            self.counters.lock().retain(|stream, _| catalog.view(*stream).is_some());
            let wanted = self.assign_partitions(&catalog, &placement);
            let streams: BTreeSet<_> = wanted.iter().map(|assignment| assignment.stream).collect();
            dispatchers
                .update_with_state(streams, |stream| self.start_dispatcher(*stream, &row_permits));
            let states: BTreeMap<_, _> = dispatchers.states().collect();
            followers.update_with_state(wanted, |assignment| {
                self.start_follower(*assignment, states[&assignment.stream])
            });
            let by_partition = followers.states().map(|(assignment, follower)| {
                ((assignment.stream, assignment.partition), Arc::clone(follower))
            });
            let fences = placement.shards.values().map(|config| (config.incarnation, config.epoch));
            let all_shards = Some(ReaderToken::for_all_shards(fences));
            let next = Running { followers: by_partition.collect(), all_shards };
            self.running.send_if_modified(|running| {
                let has_same_followers = running.followers.len() == next.followers.len()
                    && next.followers.values().all(|follower| running.contains(follower));
                *running = next;
                !has_same_followers
            });
            tokio::select! {
                biased;
                changed = catalogs.changed() => changed?,
                changed = placements.changed() => changed?,
            }
        }
    }

    fn start_dispatcher(
        &self,
        stream: RowSetId,
        row_permits: &Arc<Semaphore>,
    ) -> (Arc<StreamState>, impl Future<Output = ()> + use<>) {
        let state = Arc::new(StreamState::new(self.counters_of(stream), Arc::clone(row_permits)));
        let dispatcher = Dispatcher {
            environment: Arc::clone(&self.environment),
            stream,
            state: Arc::clone(&state),
            running: self.running.subscribe(),
        };
        (state, dispatcher.run())
    }

    fn start_follower(
        &self,
        assignment: Assignment,
        stream: &Arc<StreamState>,
    ) -> (Arc<Follower>, impl Future<Output = ()> + use<>) {
        let environment = Arc::clone(&self.environment);
        let follower = Arc::new(Follower::new(environment, Arc::clone(stream), assignment));
        let running = Arc::clone(&follower);
        let job = async move {
            tokio::select! {
                biased;
                () = running.clean_up_regularly() => {}
                () = running.retract_regularly() => {}
            }
        };
        (follower, job)
    }

    fn assign_partitions(&self, catalog: &Catalog, placement: &Placement) -> Vec<Assignment> {
        let FollowerEnvironment { region, process_run, .. } = &*self.environment;
        let mut assignments = Vec::new();
        let Ok(sharding) = catalog.sharding() else { return assignments };
        if catalog.registry().restore_progress.is_some() {
            return assignments;
        }
        let streams = catalog.views().filter(|view| view.is_stream());
        for stream in streams.filter(|stream| stream.regions.contains(&region.id())) {
            let incarnations = placement.incarnations();
            for partition in StreamPartition::all() {
                let shard = partition.shard(stream.row_set, sharding);
                let Some(config) = placement.shards.get(&shard) else { continue };
                if config.primary.node == region.node_id() && config.process_run == *process_run {
                    let token =
                        ReaderToken { shard, incarnation: config.incarnation, epoch: config.epoch };
                    assignments.push(Assignment {
                        stream: stream.row_set,
                        partition,
                        token,
                        incarnations,
                    });
                }
            }
        }
        assignments
    }
}
