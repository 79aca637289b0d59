//! The replication streams between regions, on the log thread. Each shard that this node leads has
//! a link per incoming stream, an outbox per outgoing stream, and heartbeats for both.
//!
//! This module makes no decisions: the link and outbox protocols do. Reader threads deliver records
//! as events and receive commands; writers never block. A shard's protocols exist as long as this
//! node is its primary.

mod apply;
mod copy_deletions;
mod entry_batch;
mod heartbeat;
mod incarnation_recovery;
mod incoming_stream;
mod outgoing_stream;
mod region_copy;
mod remote_log;
mod shipping_progress;

use super::{ShardDriver, step_time};
use crate::{
    region_log::{LogPartition, PartitionFlow, RegionLogs},
    shard::streams::{OwnStreamTable, RegionCopyCommand, RegionLinkEvent, StreamMap},
};
use gateway::write::primaries::confirmations::Confirmations;
use incoming_stream::IncomingStream;
use outgoing_stream::{OutgoingLog, OutgoingStream};
use proto::id::{ClusterId, NodeId, ProcessRunId, RegionId, ResidencyId, ShardId, StreamKey};
use remote_log::RemoteLog;
use replication::{
    MonotonicMicros, ReplicaRole,
    injected_bug::BugInjection,
    limits::HEARTBEAT_INTERVAL,
    link::{HeartbeatProtocol, LinkEvent},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::mpsc;

/// Links receive a tick once per this many ticks of the driver.
const LINK_TICK_INTERVAL: u64 = 4;

/// The dependencies of the links to other regions.
pub struct RegionLinkDependencies {
    pub cluster: ClusterId,
    /// The transport for replication streams. `None` if the cluster has none.
    pub logs: Option<Arc<dyn RegionLogs>>,
    /// The state of this node's own streams, for nodes of other regions that read its log directly.
    pub own_streams: OwnStreamTable,
    /// Receives commands to copy rows from other regions.
    pub copy_commands: mpsc::Sender<RegionCopyCommand>,
    /// How far other regions have confirmed this region's streams.
    pub confirmations: Confirmations,
}

/// The streams of one shard.
pub(super) struct ShardLinks {
    incoming_streams: BTreeMap<StreamKey, IncomingStream>,
    outgoing_streams: BTreeMap<ResidencyId, OutgoingStream>,
}

/// The replication streams of the shards that this node leads; see the module.
pub(super) struct RegionLinks {
    cluster: ClusterId,
    logs: Option<Arc<dyn RegionLogs>>,
    own_streams: OwnStreamTable,
    copy_commands: mpsc::Sender<RegionCopyCommand>,
    confirmations: Confirmations,
    heartbeats: HeartbeatProtocol,
    streams: StreamMap,
    shards: BTreeMap<ShardId, ShardLinks>,
    remote_logs: BTreeMap<StreamKey, RemoteLog>,
    /// Streams with a batch that is not appended yet.
    pending_batches: BTreeSet<(ShardId, StreamKey)>,
    outgoing_logs: BTreeMap<ResidencyId, OutgoingLog>,
    /// Shards that install a copy which also deletes rows. They accept nothing from other streams
    /// until the copy ends.
    paused_shards: BTreeSet<ShardId>,
    next_heartbeat_at: MonotonicMicros,
    /// When the next conflict may be logged.
    next_conflict_log_at: MonotonicMicros,
    /// When the next warning about another cluster's records may be logged.
    next_foreign_cluster_warning_at: MonotonicMicros,
    ticks: u64,
}

impl RegionLinks {
    /// Injects a bug, for a test.
    pub(super) const fn inject_bug(&mut self, bug: BugInjection) {
        self.heartbeats.inject_bug(bug);
    }

    pub(super) fn new(
        dependencies: RegionLinkDependencies,
        region: RegionId,
        node: NodeId,
        process_run: ProcessRunId,
    ) -> Self {
        let RegionLinkDependencies { cluster, logs, own_streams, copy_commands, confirmations } =
            dependencies;
        Self {
            cluster,
            logs,
            own_streams,
            copy_commands,
            confirmations,
            heartbeats: HeartbeatProtocol::new(cluster, region, node, process_run),
            streams: StreamMap::default(),
            shards: BTreeMap::new(),
            remote_logs: BTreeMap::new(),
            pending_batches: BTreeSet::new(),
            outgoing_logs: BTreeMap::new(),
            paused_shards: BTreeSet::new(),
            next_heartbeat_at: MonotonicMicros(0),
            next_conflict_log_at: MonotonicMicros(0),
            next_foreign_cluster_warning_at: MonotonicMicros(0),
            ticks: 0,
        }
    }

    /// Whether there is no other region to replicate with.
    pub(super) fn is_idle(&self) -> bool {
        self.streams.is_empty() || self.logs.is_none()
    }

    /// Whether all other regions read one shared log of this region. Otherwise they read the logs
    /// of its nodes directly.
    fn has_shared_log(&self) -> bool {
        self.logs.as_ref().is_some_and(|logs| logs.is_shared_log())
    }

    fn partition(&self, region: RegionId, shard: ShardId) -> LogPartition {
        let logs = self.logs.as_ref();
        logs.map_or(LogPartition(shard.0), |logs| logs.partition(region, shard))
    }
}

impl ShardDriver {
    /// Handles an event of the transport or of an operation.
    pub(super) fn handle_link_event(&mut self, event: RegionLinkEvent) {
        match event {
            RegionLinkEvent::Received(batch) => self.handle_remote_records(batch),
            RegionLinkEvent::RequestCopies(requests) => self.request_copies(&requests),
            RegionLinkEvent::WriterOpened { residency, writer } => {
                self.handle_writer_opened(residency, writer);
            }
            RegionLinkEvent::WriterUnavailable { residency, reason } => {
                if let Some(outgoing_log) = self.links.outgoing_logs.get_mut(&residency) {
                    outgoing_log.unavailable = Some(reason.into());
                }
            }
            RegionLinkEvent::CopyProgress { command, event, reply } => {
                self.handle_copy_event(command, event, reply);
            }
            RegionLinkEvent::GetCompletePosition { shard, reply } => {
                let _ = reply.send(self.complete_position(shard));
            }
            RegionLinkEvent::RepairRows(command) => self.repair_rows(command),
        }
    }

    /// Reads the streams from a newer catalog, and retries entries that it may unblock.
    pub(super) fn update_streams(&mut self) {
        let streams = StreamMap::from_registry(self.catalog.registry(), self.host.region);
        if streams != self.links.streams {
            self.links.streams = streams;
            let shards: Vec<ShardId> = self.links.shards.keys().copied().collect();
            for shard in shards {
                self.close_links(shard);
            }
            self.reset_transports();
        }
        self.step_all_links(&LinkEvent::CatalogChanged);
    }

    /// Opens and closes the links of shards when this node starts or stops leading them, and passes
    /// time to the links.
    pub(super) fn tick_links(&mut self) {
        if self.links.is_idle() {
            return;
        }
        self.links.ticks += 1;
        let newly_led: Vec<ShardId> = self
            .replicas
            .iter()
            .filter(|(_, replica)| replica.can_append())
            .map(|(shard, _)| *shard)
            .filter(|shard| !self.links.shards.contains_key(shard))
            .collect();
        for shard in newly_led {
            self.open_links(shard);
        }
        self.handle_delivery_reports();
        if self.links.ticks.is_multiple_of(LINK_TICK_INTERVAL) {
            self.step_all_links(&LinkEvent::Tick);
            self.log_shipping_progress();
            self.tick_recovery();
        }
        self.send_read_positions();
        let now = step_time(self.now).monotonic;
        if now >= self.links.next_heartbeat_at {
            self.links.next_heartbeat_at = now.plus(HEARTBEAT_INTERVAL);
            self.send_heartbeats();
        }
        self.update_primary_staleness(now);
    }

    /// Closes a shard's links as soon as this node is no longer its primary: another primary may
    /// append entries before this node leads again.
    pub(super) fn update_links_for_role(&mut self, shard: ShardId) {
        let replica = self.replicas.get(&shard);
        let is_primary = replica.is_some_and(|replica| replica.role() == ReplicaRole::Primary);
        if !is_primary && self.links.shards.contains_key(&shard) {
            self.close_links(shard);
        }
    }

    fn open_links(&mut self, shard: ShardId) {
        let mut links =
            ShardLinks { incoming_streams: BTreeMap::new(), outgoing_streams: BTreeMap::new() };
        let streams = self.links.streams.clone();
        for residency in streams.own_residencies() {
            links.outgoing_streams.insert(residency, self.open_outgoing_stream(shard, residency));
            if self.links.has_shared_log() {
                self.open_writer(residency);
            }
        }
        for stream in streams.remote_streams() {
            let incoming_stream = self.open_incoming_stream(shard, stream);
            links.incoming_streams.insert(stream, incoming_stream);
            self.links.start_reader(stream);
        }
        self.links.shards.insert(shard, links);
        self.start_recovery(shard);
        self.start_sending(shard);
    }

    fn close_links(&mut self, shard: ShardId) {
        // Resumes the partitions of the shard, so that other shards in them are not blocked.
        let links = self.links.shards.get(&shard).into_iter();
        let streams = links.flat_map(|links| links.incoming_streams.keys().copied());
        for stream in streams.collect::<Vec<_>>() {
            self.links.set_partition_flow(shard, stream, PartitionFlow::Open);
        }
        let Some(links) = self.links.shards.remove(&shard) else {
            return;
        };
        self.links.own_streams.stop_leading(shard);
        self.links.paused_shards.remove(&shard);

        for stream in links.incoming_streams.keys() {
            self.stop_unused_reader(*stream, shard);
        }
    }

    fn step_all_links(&mut self, event: &LinkEvent) {
        let streams: Vec<(ShardId, StreamKey)> = self
            .links
            .shards
            .iter()
            .flat_map(|(shard, links)| {
                links.incoming_streams.keys().map(|stream| (*shard, *stream))
            })
            .collect();
        for (shard, stream) in streams {
            self.handle_local_event(shard, stream, event.clone());
        }
    }
}
