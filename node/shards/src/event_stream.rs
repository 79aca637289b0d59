//! Carries the events of streams to their views. `docs/internals/streams.md` has the design.
//!
//! ```text
//! writer      appends events like any other rows, and then waits until the views have counted them
//! follower    on the primary of each partition: reads its chunks in order, and writes to the views
//! fan_out     turns chunks into the writes for each generation of each view
//! offsets     tells a build which Kafka records precede its cut
//! superseded  remembers how many events of recent chunks belonged to deleted or erased keys
//! cleanup     saves how far a follower has got, and deletes the chunks that nobody needs any more
//! ```
//!
//! This file starts and stops the followers of a node.

mod cleanup;
mod fan_out;
mod follower;
mod offsets;
mod superseded;
mod writer;

use crate::local_reads::LocalShardReader;
use datapath::{
    routing::region_view::RegionView,
    write::{
        primaries::confirmations::ConfirmationWaiter,
        writer::{ReaderToken, ShardWriter},
    },
};
use follower::Follower;
pub use offsets::PartitionOffsets;
use proto::{
    environment::{Clock, Entropy},
    event_stream::StreamPartition,
    id::{ClusterId, ProcessRunId, RowSetId},
    injected_bug::BugInjection,
};
use raft::placement::Placement;
use registry::Catalog;
use runtime::{BlockingExecutor, Jobs};
use std::{collections::BTreeMap, sync::Arc};
pub(crate) use superseded::{KEY_IS_BLOCKED, KEY_WAS_DELETED};
use tokio::sync::{Semaphore, watch};
pub use writer::{AwaitCounted, CountWaiter, StreamWriter};

/// Limits the memory of all followers of a node. A row takes about 200 bytes.
const MAX_ROWS_IN_FLIGHT: usize = 3 * follower::MAX_BATCH_ROWS;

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
    /// Whether the region has an object store by now.
    pub has_history: Box<dyn Fn() -> bool + Send + Sync>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub blocking: BlockingExecutor,
    pub injected_bug: BugInjection,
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

type FollowerMap = BTreeMap<(RowSetId, StreamPartition), Arc<Follower>>;

/// The followers of the partitions whose primary is this node.
pub struct StreamFollowers {
    environment: Arc<FollowerEnvironment>,
    running: watch::Sender<FollowerMap>,
}

impl StreamFollowers {
    pub fn new(environment: FollowerEnvironment) -> Self {
        Self { environment: Arc::new(environment), running: watch::Sender::default() }
    }

    /// Runs a follower for each partition that this node leads, until the node stops.
    pub async fn run(self: Arc<Self>) -> anyhow::Result<()> {
        let mut catalogs = self.environment.catalogs.clone();
        let mut placements = self.environment.placements.clone();
        let row_permits = Arc::new(Semaphore::new(MAX_ROWS_IN_FLIGHT));
        let mut followers = Jobs::default();
        loop {
            let catalog = Arc::clone(&catalogs.borrow_and_update());
            let placement = Arc::clone(&placements.borrow_and_update());
            let wanted = self.assign_partitions(&catalog, &placement);
            followers.update_with_state(wanted, |assignment| self.start(*assignment, &row_permits));
            let running = followers.states().map(|(assignment, follower)| {
                ((assignment.stream, assignment.partition), Arc::clone(follower))
            });
            self.running.send_replace(running.collect());
            tokio::select! {
                biased;
                changed = catalogs.changed() => changed?,
                changed = placements.changed() => changed?,
            }
        }
    }

    fn start(
        &self,
        assignment: Assignment,
        row_permits: &Arc<Semaphore>,
    ) -> (Arc<Follower>, impl Future<Output = ()> + use<>) {
        let environment = Arc::clone(&self.environment);
        let follower = Arc::new(Follower::new(environment, assignment, Arc::clone(row_permits)));
        let running = Arc::clone(&follower);
        let job = async move {
            // A follower can stop at any moment, because views skip the events that they have counted.
            tokio::select! {
                biased;
                () = running.follow() => {}
                () = running.clean_up_regularly() => {}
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
