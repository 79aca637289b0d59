//! The node: what its parts share once it belongs to a cluster.

use crate::{
    admin::erasures::key_filter::ErasedKeyFilter,
    components::Components,
    config::{MemoryBudget, NodeConfig},
    membership::clock_offsets::ClockOffsets,
};
use datapath::{
    admission::{CallMemory, quota::QuotaLimiter},
    routing::{other_regions::OtherRegions, region_view::RegionView},
    write::primaries::confirmations::Confirmations,
};
use history::RegionHistory;
use metadata::{
    group::MetadataGroup, region_directory::RegionDirectory, registry_client::RegistryClient,
};
use peer::{Dispatcher, LocalNode, Mesh};
use proto::{environment::Clock, id::ClusterId};
use raft::{group::RaftGroupStatus, placement::Placement};
use runtime::workers::WorkerTable;
use shards::{
    local_reads::LocalShardReader,
    region_link::stream_status::StreamStatusCache,
    scans::{ScanHandler, ShardScanner},
    shard::{LocalShardWriter, LogThreadEvent, ShardStatusTable},
    snapshot_transfer::SnapshotProgressMap,
};
use std::sync::Arc;
use store::{Store, disk::Disk};
use tokio::sync::{mpsc, watch};

pub struct Node {
    pub settings: NodeConfig,
    /// The machine. Its clock is monitored.
    pub components: Components,
    /// The files of the data directory.
    pub disk: Arc<dyn Disk>,
    pub memory: MemoryBudget,
    pub call_memory: CallMemory,
    pub quotas: Arc<QuotaLimiter>,
    pub workers: WorkerTable,
    /// Becomes true when this process begins to stop.
    pub is_stopping: watch::Sender<bool>,

    pub cluster: ClusterId,
    /// The connections to the other nodes.
    pub mesh: Arc<Mesh>,
    /// The handlers of their calls.
    pub peers: Arc<Dispatcher>,
    /// The measured offsets of their clocks.
    pub clock_offsets: ClockOffsets,
    /// Reads and changes the registry, which the global Raft group agrees on.
    pub global: Arc<RegistryClient>,
    /// The region's Raft group, which agrees on the placement.
    pub regional: MetadataGroup<Placement>,
    /// The placement, as far as it was passed to the shards.
    pub region: RegionView,
    /// The members of all regions.
    pub region_directory: RegionDirectory,
    /// The round trips to the other regions.
    pub other_regions: OtherRegions,

    pub store: Arc<Store>,
    /// The queue of the `log` thread, which owns the shards.
    pub shard_events: mpsc::Sender<LogThreadEvent>,
    pub shard_status_table: ShardStatusTable,
    pub reader: LocalShardReader,
    pub writer: Arc<LocalShardWriter>,
    pub snapshot_progress: SnapshotProgressMap,
    /// The state of the replication streams between regions.
    pub streams: StreamStatusCache,
    /// The entries of this node's shards that other regions have confirmed.
    pub confirmations: Confirmations,
    pub history: Arc<RegionHistory>,
    pub erased_keys: ErasedKeyFilter,
}

impl Node {
    pub fn me(&self) -> &LocalNode {
        self.mesh.local_node()
    }

    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.components.clock)
    }

    /// The metadata groups that this node knows, by name.
    pub fn groups(&self) -> [(String, RaftGroupStatus); 2] {
        let region = format!("region {}", self.region.name());
        [("global".into(), self.global.group().status()), (region, self.regional.status())]
    }

    /// The revisions of the metadata groups, in the order of [`Self::groups`].
    pub fn revisions(&self) -> [u64; 2] {
        let global = self.global.catalog().revision().0;
        [global, self.region.placement().revision.0]
    }

    /// Creates a reader for all rows of a view, on whichever nodes of the region they are.
    pub fn new_scanner(&self) -> ShardScanner {
        ShardScanner::new(
            Arc::clone(&self.store),
            self.reader.clone(),
            self.region.clone(),
            Arc::clone(&self.mesh),
            self.components.blocking,
        )
    }

    /// Creates a handler for scans of this node's shards, with sessions of its own.
    pub fn new_scan_handler(&self) -> ScanHandler {
        ScanHandler::new(
            Arc::clone(&self.store),
            self.reader.clone(),
            self.clock(),
            self.components.blocking,
        )
    }

    /// Waits until this node's clock shows a time, in milliseconds since 1970.
    pub async fn wait_for_clock(&self, millis: u64) {
        loop {
            let remaining = millis.saturating_sub(self.clock().now().wall_millis());
            if remaining == 0 {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(remaining)).await;
        }
    }

    /// Whether the cluster has one node, so that there is no other clock or replica to wait for.
    pub fn is_only_node(&self) -> bool {
        self.global.catalog().registry().regions.len() == 1
            && self.regional.latest().nodes.len() == 1
    }
}
