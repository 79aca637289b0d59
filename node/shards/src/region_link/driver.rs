//! The replication streams between regions, on the log thread. Each shard that this node leads has
//! a link per incoming stream, an outbox per outgoing stream, and heartbeats for both.
//!
//! This module makes no decisions: the link and outbox protocols do. Reader threads deliver records
//! as events and receive commands; writers never block. The links append through the
//! [`ShardDriver`], and learn from its [`PrimaryEvent`]s what is committed. A shard's protocols exist
//! as long as this node is its primary.

mod apply;
mod copy_deletions;
mod entry_batch;
mod event_ids;
mod heartbeat;
mod incarnation_recovery;
mod incoming_stream;
mod outgoing_stream;
mod region_copy;
mod remote_log;
mod replication_status;
mod shipping_progress;
mod tombstone_collectors;

use crate::{
    region_link::{
        OwnStreamTable, RegionCopyCommand, RegionLinkEvent, ReplicationCounters, StreamMap,
    },
    region_log::{LogPartition, PartitionFlow, RegionLogs},
    shard::{PrimaryEvent, ShardDriver},
};
use datapath::write::primaries::confirmations::Confirmations;
use incoming_stream::IncomingStream;
use outgoing_stream::{OutgoingLog, OutgoingStream};
use proto::{
    id::{ClusterId, RegionId, ResidencyId, ShardId, StreamKey},
    injected_bug::BugInjection,
    pace::Pace,
};
use raft::placement::archive::Archive;
use remote_log::RemoteLog;
use replication::{
    MonotonicMicros,
    limits::HEARTBEAT_INTERVAL,
    link::{HeartbeatProtocol, LinkEvent},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::mpsc;
use tombstone_collectors::TombstoneCollectorMap;

/// Returns how far the region's writes are archived, or `None` while the region has no history.
pub type ReadArchive = Arc<dyn Fn() -> Option<Arc<Archive>> + Send + Sync>;

/// Links receive a tick once per this many ticks of the driver.
const LINK_TICK_INTERVAL: u64 = 4;
/// How often new tombstone watermarks are looked for.
const WATERMARK_INTERVAL: MonotonicMicros = MonotonicMicros(1_000_000);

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
    /// Counts the entries that are sent and received.
    pub counters: ReplicationCounters,
    pub archive: ReadArchive,
    /// The bug that a test injects.
    pub injected_bug: BugInjection,
}

/// The streams of one shard.
pub(super) struct ShardLinks {
    incoming_streams: BTreeMap<StreamKey, IncomingStream>,
    outgoing_streams: BTreeMap<ResidencyId, OutgoingStream>,
}

/// The replication streams of the shards that this node leads; see the module.
pub struct RegionLinks {
    cluster: ClusterId,
    region: RegionId,
    logs: Option<Arc<dyn RegionLogs>>,
    own_streams: OwnStreamTable,
    copy_commands: mpsc::Sender<RegionCopyCommand>,
    confirmations: Confirmations,
    counters: ReplicationCounters,
    archive: ReadArchive,
    injected_bug: BugInjection,
    heartbeats: HeartbeatProtocol,
    streams: StreamMap,
    led_shards: BTreeMap<ShardId, ShardLinks>,
    remote_logs: BTreeMap<StreamKey, RemoteLog>,
    /// Streams with a batch that is not appended yet.
    pending_batches: BTreeSet<(ShardId, StreamKey)>,
    outgoing_logs: BTreeMap<ResidencyId, OutgoingLog>,
    /// Shards that install a copy which also deletes rows. They accept nothing from other streams
    /// until the copy ends.
    paused_shards: BTreeSet<ShardId>,
    tombstone_collectors: TombstoneCollectorMap,
    next_watermarks_at: MonotonicMicros,
    next_heartbeat_at: MonotonicMicros,
    /// The shards that have committed entries of other regions since their last report.
    unreported_shards: BTreeSet<ShardId>,
    report_pace: Pace,
    /// When the next conflict may be logged.
    next_conflict_log_at: MonotonicMicros,
    /// When the next warning about another cluster's records may be logged.
    next_foreign_cluster_warning_at: MonotonicMicros,
    ticks: u64,
}

impl RegionLinks {
    /// Creates the links of `shards`. Those of a shard open once this node leads it.
    pub fn new(dependencies: RegionLinkDependencies, shards: &mut ShardDriver) -> Self {
        let host = shards.host();
        let mut heartbeats =
            HeartbeatProtocol::new(dependencies.cluster, host.region, host.node, host.process_run);
        heartbeats.inject_bug(dependencies.injected_bug);
        let mut links = Self {
            cluster: dependencies.cluster,
            region: host.region,
            logs: dependencies.logs,
            own_streams: dependencies.own_streams,
            copy_commands: dependencies.copy_commands,
            confirmations: dependencies.confirmations,
            counters: dependencies.counters,
            archive: dependencies.archive,
            injected_bug: dependencies.injected_bug,
            heartbeats,
            streams: StreamMap::default(),
            led_shards: BTreeMap::new(),
            remote_logs: BTreeMap::new(),
            pending_batches: BTreeSet::new(),
            outgoing_logs: BTreeMap::new(),
            paused_shards: BTreeSet::new(),
            tombstone_collectors: TombstoneCollectorMap::default(),
            next_watermarks_at: MonotonicMicros(0),
            next_heartbeat_at: MonotonicMicros(0),
            unreported_shards: BTreeSet::new(),
            report_pace: heartbeat::REPORT_PACE,
            next_conflict_log_at: MonotonicMicros(0),
            next_foreign_cluster_warning_at: MonotonicMicros(0),
            ticks: 0,
        };
        links.update_catalog(shards);
        links
    }

    /// Whether there is no other region to replicate with.
    fn is_idle(&self) -> bool {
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

    /// Handles an event of the transport or of an operation.
    pub fn handle_event(&mut self, shards: &mut ShardDriver, event: RegionLinkEvent) {
        match event {
            RegionLinkEvent::Received(batch) => self.handle_remote_records(shards, batch),
            RegionLinkEvent::RequestCopies(requests) => self.request_copies(shards, &requests),
            RegionLinkEvent::WriterOpened { residency, writer } => {
                self.handle_writer_opened(shards, residency, writer);
            }
            RegionLinkEvent::WriterUnavailable { residency, reason } => {
                if let Some(outgoing_log) = self.outgoing_logs.get_mut(&residency) {
                    outgoing_log.unavailable = Some(reason.into());
                }
            }
            RegionLinkEvent::CopyProgress { command, event, reply } => {
                self.handle_copy_event(shards, command, event, reply);
            }
            RegionLinkEvent::GetCompletePosition { shard, reply } => {
                let _ = reply.send(self.complete_position(shards, shard));
            }
            RegionLinkEvent::RepairRows(command) => self.repair_rows(shards, command),
            RegionLinkEvent::EraseRows(command) => self.erase_rows(shards, command),
        }
    }

    /// Handles what happened in a shard that this node leads.
    pub fn handle_primary_event(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        event: PrimaryEvent,
    ) {
        match event {
            PrimaryEvent::Committed(entry) => self.handle_committed_entry(shards, shard, entry),
            PrimaryEvent::RoundClosed { round, sent_at } => {
                self.handle_closed_round(shards, shard, &round, sent_at);
            }
            PrimaryEvent::StreamRead { residency, after, positions, entries } => {
                self.handle_stream_entries(shards, shard, residency, after, positions, entries);
            }
            // Another primary may append entries before this node leads again.
            PrimaryEvent::Demoted => {
                self.close_links(shard);
                self.tombstone_collectors.remove(shard);
            }
        }
    }

    /// Reads the streams from the shards' new catalog, and retries entries that it may unblock.
    pub fn update_catalog(&mut self, shards: &mut ShardDriver) {
        self.tombstone_collectors.update_catalog(shards.catalog(), self.region);
        let streams = StreamMap::from_registry(shards.catalog().registry(), self.region);
        if streams != self.streams {
            self.streams = streams;
            for shard in self.led_shards.keys().copied().collect::<Vec<_>>() {
                self.close_links(shard);
            }
            self.reset_transports();
        }
        self.step_all_links(shards, &LinkEvent::CatalogChanged);
        self.share_staleness(shards);
    }

    /// Opens the links of the shards that this node has begun to lead, and passes time to all links.
    pub fn tick(&mut self, shards: &mut ShardDriver) {
        let now = shards.monotonic();
        if now >= self.next_watermarks_at {
            self.next_watermarks_at = now.plus(WATERMARK_INTERVAL);
            self.log_tombstone_watermarks(shards);
        }
        if self.is_idle() {
            return;
        }
        self.ticks += 1;
        let newly_led: Vec<ShardId> = shards
            .primaries()
            .map(|(shard, _)| shard)
            .filter(|shard| !self.led_shards.contains_key(shard))
            .collect();
        for shard in newly_led {
            self.open_links(shards, shard);
        }
        self.handle_delivery_reports(shards);
        if self.ticks.is_multiple_of(LINK_TICK_INTERVAL) {
            self.step_all_links(shards, &LinkEvent::Tick);
            self.log_shipping_progress(shards);
            self.tick_recovery(shards);
        }
        self.send_read_positions();
        if now >= self.next_heartbeat_at {
            self.next_heartbeat_at = now.plus(HEARTBEAT_INTERVAL);
            self.send_heartbeats(shards);
        }
        self.share_staleness(shards);
        shards.request_tick();
    }

    fn open_links(&mut self, shards: &mut ShardDriver, shard: ShardId) {
        let mut links =
            ShardLinks { incoming_streams: BTreeMap::new(), outgoing_streams: BTreeMap::new() };
        let streams = self.streams.clone();
        for residency in streams.own_residencies() {
            links
                .outgoing_streams
                .insert(residency, self.open_outgoing_stream(shards, shard, residency));
            if self.has_shared_log() {
                self.open_writer(residency);
            }
        }
        for stream in streams.remote_streams() {
            let incoming_stream = self.open_incoming_stream(shards, shard, stream);
            links.incoming_streams.insert(stream, incoming_stream);
            self.start_reader(stream);
        }
        self.led_shards.insert(shard, links);
        self.start_recovery(shards, shard);
        self.start_sending(shards, shard);
    }

    fn close_links(&mut self, shard: ShardId) {
        // Resumes the partitions of the shard, so that other shards in them are not blocked.
        let links = self.led_shards.get(&shard).into_iter();
        let streams = links.flat_map(|links| links.incoming_streams.keys().copied());
        for stream in streams.collect::<Vec<_>>() {
            self.set_partition_flow(shard, stream, PartitionFlow::Open);
        }
        let Some(links) = self.led_shards.remove(&shard) else {
            return;
        };
        self.own_streams.stop_leading(shard);
        self.paused_shards.remove(&shard);

        for stream in links.incoming_streams.keys() {
            self.stop_unused_reader(*stream, shard);
        }
    }

    fn step_all_links(&mut self, shards: &mut ShardDriver, event: &LinkEvent) {
        let streams: Vec<(ShardId, StreamKey)> = self
            .led_shards
            .iter()
            .flat_map(|(shard, links)| {
                links.incoming_streams.keys().map(|stream| (*shard, *stream))
            })
            .collect();
        for (shard, stream) in streams {
            self.handle_local_event(shards, shard, stream, event.clone());
        }
    }
}
