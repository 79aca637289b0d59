//! The driver of a node's shards. It owns their replica protocols, the store's writer and the
//! node's clock, and runs on one thread. It receives events, steps the protocols and carries out
//! their effects in order.
//!
//! The child modules add its methods by subject: `admit` handles writes, `effects` carries out
//! effects, and `primaries` is all that region links see of it. `shard::log_thread` passes it the
//! events.

mod admit;
mod disk_batches;
mod drain;
mod effects;
mod fences;
mod housekeeping;
mod log_requests;
mod primaries;
mod reports;
mod snapshots;

pub use admit::Refusal;
pub use fences::RegionFences;
pub use primaries::{Origins, PrimaryEvent};

use super::{
    copy_expiry::CopyExpiry,
    disk_schedule::{DiskSchedule, SyncPolicy},
    disk_space::DiskSpaceCheck,
    event::PartWriteRequest,
    log_reads::LogReadQueue,
    log_retention::LogRetention,
    peer_messages::PeerMessageBuffer,
    pieces::PartPieces,
    recovery::RecoveredShards,
    snapshot_event::SnapshotRequest,
    status_table::ShardStatusTable,
    storage_quota::StorageQuotaCheck,
};
use crate::{
    hlc_bound::{BoundWriteQueue, HlcBound},
    move_pace::MovePace,
};
use disk_batches::PendingLogWrites;
use proto::{
    environment::ClockReading,
    hlc::HybridClock,
    id::{NodeId, Position, ProcessRunId, RegionId, RowSetId, ShardId, StoreId},
    injected_bug::BugInjection,
    time::EventTime,
};
use registry::Catalog;
use replication::{
    ConfigProposal, InFlightBudget, MonotonicMicros, ReplicaEffect, ReplicaEvent, ReplicaMessage,
    ReplicaProtocol, ReplicaRole, ReplicaSetConfig, ShardReplicaId, StepContext,
    deduplication::RECEIPT_BYTES,
    write::{ReplyId, WriteOutcome},
};
use reports::UnpublishedChanges;
use snapshots::PendingSnapshots;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
};
use store::{StoreWriteBatch, StoreWriter, segment::SegmentWriteError};
use tokio::sync::{Notify, mpsc, oneshot};

/// How often the driver does its housekeeping.
const HOUSEKEEPING_INTERVAL: MonotonicMicros = MonotonicMicros(1_000_000);

/// Identifies this node and its process run to the replica protocols.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaHost {
    pub region: RegionId,
    pub node: NodeId,
    /// The id of the node's disk.
    pub store: StoreId,
    pub process_run: ProcessRunId,
}

/// A configuration change that a primary proposes to the regional Raft group.
#[derive(Debug)]
pub struct ShardProposal {
    pub shard: ShardId,
    pub proposal: ConfigProposal,
    /// The commit point of the proposer.
    pub committed: Position,
}

/// An item of the driver's work queue: an effect that a replica protocol requested, or an event to
/// pass to one.
#[derive(Debug)]
enum WorkItem {
    Effect(ReplicaEffect),
    Event(ReplicaEvent),
}

/// A part of a write that has no response yet. It has rows of one shard and residency.
struct PendingPart {
    write: PartWriteRequest,
    pieces: PartPieces,
}

/// A piece of a part that was submitted to its replica and has no response yet. A piece is one log
/// entry: a part needs several if its merged rows outgrow one.
struct PendingPiece {
    /// The key of the part in [`ShardDriver::pending_parts`].
    part_id: u64,
    /// The index of the piece within the part.
    piece_index: u16,
    /// The piece's range of the part's rows.
    rows: Range<usize>,
    /// How often the piece was prepared again.
    retries: u8,
}

/// Drives all shards of a node; see the module.
pub struct ShardDriver {
    host: ReplicaHost,
    writer: StoreWriter,
    clock: HybridClock,
    /// The file with the durable upper bound of the HLC timestamps that this node may assign.
    bound: BoundWriteQueue,
    budget: InFlightBudget,
    replicas: BTreeMap<ShardId, ReplicaProtocol>,
    /// Whether segment files were missing when the store was opened.
    has_missing_segments: bool,
    /// Whether the store was still loading indexes at the last tick.
    is_loading: bool,
    fences: RegionFences,
    catalog: Arc<Catalog>,
    peer_messages: PeerMessageBuffer,
    proposals: mpsc::UnboundedSender<ShardProposal>,
    now: ClockReading,
    /// Whether the node trusted its wall clock since it started. Before that, the clock may show
    /// any time.
    has_compared_clock: bool,
    status_table: ShardStatusTable,
    injected_bug: BugInjection,
    /// The parts are boxed, because the map moves its values with each removal.
    pending_parts: BTreeMap<u64, Box<PendingPart>>,
    next_part_id: u64,
    /// The responses that are sent at the end of the current event. The task of a request then wakes
    /// up once, and not for each of its shards.
    answered_parts: Vec<(oneshot::Sender<WriteOutcome>, WriteOutcome)>,
    pending_pieces: BTreeMap<ReplyId, PendingPiece>,
    next_reply_id: u64,
    pub(super) disk_space: DiskSpaceCheck,
    pub(super) storage_quotas: StorageQuotaCheck,
    /// Log writes whose write group is not synced yet.
    unsynced_log_writes: PendingLogWrites,
    /// Effects and events that are not handled yet. An event that follows from an effect waits
    /// until all effects of the step are carried out.
    work_queue: VecDeque<(ShardId, WorkItem)>,
    snapshots: PendingSnapshots,
    log_retention: LogRetention,
    copy_expiry: Option<CopyExpiry>,
    log_reads: LogReadQueue,
    /// Log writes whose write group is not written yet. Empty if batches are written and synced in
    /// one job.
    unwritten_log_writes: PendingLogWrites,
    disk_schedule: DiskSchedule,
    /// The written batches that are not synced yet, merged into one.
    unsynced_batch: Option<StoreWriteBatch>,
    /// Whether [`Self::step`] is running.
    is_stepping: bool,
    next_housekeeping_at: MonotonicMicros,
    /// The bytes that were appended to the log until the clock's bound was last raised.
    bytes_at_last_clock_bound: u64,
    /// Notified when the driver needs the next tick soon.
    activity: Arc<Notify>,
    /// What has changed since the state of the shards was published.
    changes: UnpublishedChanges,
    /// What happened at the primaries during the current event.
    primary_events: VecDeque<(ShardId, PrimaryEvent)>,
    origins: Origins,
    fatal_error: Option<String>,
}

/// The dependencies of a [`ShardDriver`].
pub struct ShardDriverDependencies {
    pub host: ReplicaHost,
    pub writer: StoreWriter,
    /// The HLC. It starts at the upper bound of the last process run.
    pub clock: HybridClock,
    /// The file with the durable upper bound of the HLC timestamps that this node may assign.
    pub bound: HlcBound,
    /// The state of each shard that the store recovered.
    pub shards: RecoveredShards,
    pub catalog: Arc<Catalog>,
    /// Buffers messages to peers.
    pub peer_messages: PeerMessageBuffer,
    /// Receives configuration proposals.
    pub proposals: mpsc::UnboundedSender<ShardProposal>,
    /// Receives requests to send a snapshot.
    pub snapshot_requests: mpsc::UnboundedSender<SnapshotRequest>,
    /// The current time.
    pub now: ClockReading,
    /// Shows readers the state of the shards.
    pub status_table: ShardStatusTable,
    /// When written batches are synced.
    pub sync_policy: SyncPolicy,
    /// Limits how fast joining replicas receive the log.
    pub move_pace: MovePace,
    /// Set for a gateway, whose read replicas expire if it is cut off.
    pub copy_expiry: Option<CopyExpiry>,
    /// The bug that a test injects.
    pub injected_bug: BugInjection,
}

impl ShardDriver {
    /// Creates a driver with a replica for each shard that the store holds.
    pub fn new(dependencies: ShardDriverDependencies) -> Self {
        let ShardDriverDependencies {
            host,
            writer,
            mut clock,
            bound,
            shards,
            catalog,
            peer_messages,
            proposals,
            snapshot_requests,
            now,
            status_table,
            sync_policy,
            move_pace,
            copy_expiry,
            injected_bug,
        } = dependencies;
        clock.set_max_offset(catalog.max_offset());
        let mut driver = Self {
            host,
            writer,
            clock,
            bound: BoundWriteQueue::new(bound),
            budget: InFlightBudget::default(),
            replicas: BTreeMap::new(),
            has_missing_segments: shards.has_missing_segments,
            is_loading: true,
            fences: RegionFences::default(),
            catalog: Arc::clone(&catalog),
            peer_messages,
            proposals,
            now,
            has_compared_clock: false,
            status_table,
            injected_bug,
            pending_parts: BTreeMap::new(),
            next_part_id: 0,
            answered_parts: Vec::new(),
            pending_pieces: BTreeMap::new(),
            next_reply_id: 0,
            disk_space: DiskSpaceCheck::default(),
            storage_quotas: StorageQuotaCheck::default(),
            unsynced_log_writes: VecDeque::new(),
            work_queue: VecDeque::new(),
            snapshots: PendingSnapshots::new(snapshot_requests),
            log_retention: LogRetention::default(),
            copy_expiry,
            log_reads: LogReadQueue::new(move_pace),
            unwritten_log_writes: VecDeque::new(),
            disk_schedule: DiskSchedule::new(sync_policy),
            unsynced_batch: None,
            is_stepping: false,
            next_housekeeping_at: step_time(now).monotonic.plus(HOUSEKEEPING_INTERVAL),
            bytes_at_last_clock_bound: 0,
            activity: Arc::default(),
            changes: UnpublishedChanges::default(),
            primary_events: VecDeque::new(),
            origins: Origins::default(),
            fatal_error: None,
        };
        driver.update_catalog(catalog);
        for (shard, log) in shards.shards {
            driver.open_replica(shard, log);
        }
        for shard in shards.damaged {
            driver.handle_damaged_shard(shard);
        }
        driver
    }

    fn open_replica(&mut self, shard: ShardId, log: replication::RecoveredLog) {
        let ReplicaHost { region, node, store, process_run } = self.host;
        let replica_id = ShardReplicaId { shard, region, node, store, process_run };
        let now = step_time(self.now);
        let mut context = StepContext { now, clock: &mut self.clock, budget: &mut self.budget };
        let mut replica = ReplicaProtocol::open(replica_id, log, &mut context);
        replica.inject_bug(self.injected_bug);
        self.replicas.insert(shard, replica);
    }

    /// Opens the replica of a shard that the store does not know. All its entries may have been in
    /// segments that are missing.
    fn open_empty_replica(&mut self, shard: ShardId) {
        self.open_replica(shard, replication::RecoveredLog::default());
        if self.has_missing_segments {
            self.step(shard, ReplicaEvent::StoreDamaged);
        }
    }

    /// Marks the replica of a shard as damaged. It stays idle until a snapshot replaces the
    /// remaining data.
    fn handle_damaged_shard(&mut self, shard: ShardId) {
        tracing::error!(
            %shard,
            "this disk has lost durable data of the shard; the shard waits for a snapshot from another \
             replica. If no replica has the data, stop the node, restore the lost files of its data directory \
             from a copy of the disk, and start it again"
        );
        self.step(shard, ReplicaEvent::StoreDamaged);
    }

    /// Begins to handle an event at the time `now`.
    pub(super) fn begin_event(&mut self, now: ClockReading) {
        self.now = now;
        self.align_clock();
    }

    /// Answers the writes that the event has completed.
    pub(super) fn finish_event(&mut self) {
        for (reply, response) in self.answered_parts.drain(..) {
            let _ = reply.send(response);
        }
    }

    /// Stops the process, because the disk failed permanently.
    pub(super) fn handle_disk_error(&mut self, error: &SegmentWriteError) {
        self.fatal_error = Some(format!("writing to the disk failed: {error}"));
    }

    /// Returns the reason why the process must stop, if there is one.
    pub fn fatal_error(&self) -> Option<&str> {
        self.fatal_error.as_deref()
    }

    /// Handles messages from a peer. Drops an append with rows of an unknown schema: the sender
    /// repeats it, and the newer catalog is on its way.
    pub(super) fn handle_messages(
        &mut self,
        from: NodeId,
        messages: Vec<(ShardId, ReplicaMessage)>,
    ) {
        for (shard, message) in messages {
            if !self.replicas.contains_key(&shard) {
                self.open_empty_replica(shard);
            }
            if effects::has_known_schemas(&message, &self.catalog) {
                self.step(shard, ReplicaEvent::Message { from, message });
            } else {
                tracing::info!(
                    %shard,
                    %from,
                    "dropped entries whose schema this node does not know yet; the sender repeats them"
                );
            }
        }
        self.publish_changes();
    }

    pub(super) fn apply_configurations(
        &mut self,
        configurations: Vec<(ShardId, ReplicaSetConfig)>,
    ) {
        let own_node = self.host.node;
        self.fences.update(
            configurations.iter().map(|(shard, configuration)| (*shard, configuration.fence)),
        );
        for (shard, configuration) in configurations {
            let is_member = configuration.members().any(|(member, _)| member.node == own_node);
            if !self.replicas.contains_key(&shard) {
                if !is_member {
                    continue;
                }
                self.open_empty_replica(shard);
            }
            // `PlacementDriver` logs a summary for people.
            tracing::debug!(
                %shard,
                epoch = %configuration.fence.epoch,
                primary = %configuration.primary.node,
                process_run = %configuration.primary.process_run,
                in_sync = configuration.in_sync.len(),
                "the shard has a new replica set configuration"
            );
            self.step(shard, ReplicaEvent::Configuration(configuration));
        }
    }

    pub(super) fn step_all_replicas(&mut self, event: &ReplicaEvent) {
        self.step_replicas(|_| true, event);
    }

    fn step_replicas(
        &mut self,
        is_selected: impl Fn(&ReplicaProtocol) -> bool,
        event: &ReplicaEvent,
    ) {
        let shards: Vec<ShardId> = self
            .replicas
            .iter()
            .filter(|(_, replica)| is_selected(replica))
            .map(|(shard, _)| *shard)
            .collect();
        for shard in shards {
            self.step(shard, event.clone());
        }
    }

    pub(super) fn tick(&mut self) {
        self.extend_clock_bound();
        self.follow_loading();
        self.pass_origins_to_primaries();
        self.step_replicas(ReplicaProtocol::needs_ticks, &ReplicaEvent::Tick);
        self.publish_status();
        let now = self.monotonic();
        if now >= self.next_housekeeping_at {
            self.next_housekeeping_at = now.plus(HOUSEKEEPING_INTERVAL);
            self.divide_receipt_memory();
            self.run_housekeeping();
        }
        let has_pending_writes = !self.pending_parts.is_empty()
            || !self.unsynced_log_writes.is_empty()
            || self.unsynced_batch.is_some();
        if has_pending_writes {
            self.request_tick();
        }
    }

    /// Ticks often while the store loads indexes, so that each loaded shard is published soon. Only after that does
    /// the store know all views of which it has rows.
    fn follow_loading(&mut self) {
        if !self.is_loading {
            return;
        }
        self.is_loading = !self.writer.store().load_progress().is_complete();
        if self.is_loading {
            self.request_tick();
        } else {
            self.drop_removed_views(&Arc::clone(&self.catalog));
        }
    }

    /// Whether a shard of this node has a replica on another one.
    pub(super) fn has_peers(&self) -> bool {
        self.replicas
            .values()
            .filter_map(ReplicaProtocol::configuration)
            .flat_map(ReplicaSetConfig::members)
            .any(|(member, _)| member.node != self.host.node)
    }

    /// Asks for the next tick soon.
    pub fn request_tick(&self) {
        self.activity.notify_one();
    }

    /// Notified when the driver needs the next tick soon.
    pub fn activity(&self) -> Arc<Notify> {
        Arc::clone(&self.activity)
    }

    /// Adopts a newer catalog, which changes tombstone retention, expiry watermarks and the drain state.
    pub(super) fn update_catalog(&mut self, catalog: Arc<Catalog>) {
        for catalog_view in catalog.views() {
            let row_set = catalog_view.row_set;
            let view = &catalog_view.definition;
            self.writer.store().set_longest_lateness(row_set, view.longest_lateness());
            if catalog_view.expiry_watermark > self.writer.store().expiry_watermark(row_set)
                && let Err(error) =
                    self.writer.raise_expiry_watermark(row_set, catalog_view.expiry_watermark)
            {
                self.fatal_error = Some(error.to_string());
            }
        }
        self.drop_removed_views(&catalog);
        self.catalog = catalog;
        self.update_drain_state();
    }

    /// Gives each replica an equal share of the memory for receipts. Nodes of the previous release
    /// would carry out the repeats of evicted requests.
    fn divide_receipt_memory(&mut self) {
        if self.catalog.registry().has_safe_defaults() {
            let count =
                self.writer.store().settings().max_recent_requests / self.replicas.len().max(1);
            self.budget.receipt_bytes_per_shard = Some(count.saturating_mul(RECEIPT_BYTES));
        }
    }

    /// Drops the rows of removed views. Nobody can read them again, because a new view of the same
    /// name gets another id.
    fn drop_removed_views(&mut self, catalog: &Catalog) {
        let removed =
            self.writer.store().row_sets().into_iter().filter(|view| catalog.was_removed(*view));
        // The watermark `EventTime::MAX` marks a view whose rows are dropped.
        let is_not_dropped =
            |view: &RowSetId| self.writer.store().expiry_watermark(*view) < EventTime::MAX;
        for view in removed.filter(is_not_dropped).collect::<Vec<_>>() {
            if let Err(error) = self.writer.raise_expiry_watermark(view, EventTime::MAX) {
                self.fatal_error = Some(error.to_string());
            }
        }
    }

    /// Passes an event to one replica's protocol, then carries out its effects and handles the
    /// events that follow from them. A call from within an effect only queues its event.
    pub fn step(&mut self, shard: ShardId, event: ReplicaEvent) {
        self.work_queue.push_back((shard, WorkItem::Event(event)));
        if self.is_stepping {
            return;
        }
        self.is_stepping = true;
        while let Some((shard, item)) =
            self.work_queue.pop_front().filter(|_| self.fatal_error.is_none())
        {
            match item {
                WorkItem::Event(event) => self.step_replica(shard, event),
                WorkItem::Effect(effect) => {
                    if let Err(error) = self.execute_effect(shard, effect) {
                        self.fatal_error = Some(error.to_string());
                    }
                }
            }
        }
        self.is_stepping = false;
    }

    fn step_replica(&mut self, shard: ShardId, event: ReplicaEvent) {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        let mut effects = Vec::new();
        let now = step_time(self.now);
        let mut context = StepContext { now, clock: &mut self.clock, budget: &mut self.budget };
        let before = (replica.role(), replica.committed());
        let complete_before = replica.complete_as_of();
        let was_outdated = replica.is_outdated();
        let had_lost_entries = replica.has_lost_entries();
        replica.step(&mut context, event, &mut effects);
        if replica.has_lost_entries() && !had_lost_entries {
            tracing::warn!(
                %shard,
                "the log of the shard lacks acknowledged entries, so this node probably has an older copy of its volume; \
                 it receives them from the primary"
            );
        }
        if replica.is_outdated() && !was_outdated {
            self.changes.has_new_state = true;
            tracing::error!(
                %shard,
                "the log of the shard lacks committed entries, so this volume is probably an older copy. The shard is \
                 unavailable here; if no other replica is in sync, put the newest volume back or run `atoll recover`"
            );
        }
        self.changes.has_new_state |= (replica.role(), replica.committed()) != before;
        self.changes.has_new_staleness |= replica.complete_as_of() != complete_before;
        if before.0 == ReplicaRole::Primary && replica.role() != ReplicaRole::Primary {
            self.report_demotion(shard);
        }
        // The effects of one step come before all other pending work.
        for effect in effects.into_iter().rev() {
            self.work_queue.push_front((shard, WorkItem::Effect(effect)));
        }
    }
}

/// Converts a clock reading for the replication protocols.
pub fn step_time(now: ClockReading) -> replication::StepTime {
    replication::StepTime {
        monotonic: MonotonicMicros(now.monotonic_micros()),
        wall_millis: now.wall_millis(),
    }
}
