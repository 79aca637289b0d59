//! The state of this node's shards, for readers on other threads. The log thread replaces the table
//! with each tick, and when a shard becomes readable.

use super::switch_reports::SwitchReports;
use crate::{background_pace::BackgroundPace, region_link::ReplicationCounters};
use datapath::lookup::replicas::replica_status::ReplicaStatusMap;
use parking_lot::{Mutex, RwLock};
use proto::id::{Incarnation, Revision, ShardId};
use registry::catalog::LastSwitch;
use replication::IgnoreReason;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// The table; see the module. Clones share the same table.
#[derive(Clone, Default)]
pub struct ShardStatusTable(Arc<ShardStatusTableState>);

#[derive(Default)]
struct ShardStatusTableState {
    statuses: RwLock<Arc<ReplicaStatusMap>>,
    reset_count: AtomicU64,
    appended_bytes: AtomicU64,
    catch_up_bytes: AtomicU64,
    replication_counters: ReplicationCounters,
    background_pace: Arc<BackgroundPace>,
    switch_reports: RwLock<SwitchReports>,
    ignored_messages: Mutex<BTreeMap<IgnoreReason, u64>>,
    /// For each shard that has lost data, the incarnation in which this node has restored its erasure lists.
    restored_erasures: Mutex<BTreeMap<ShardId, Incarnation>>,
}

impl ShardStatusTable {
    pub fn new(background_pace: BackgroundPace) -> Self {
        let background_pace = Arc::new(background_pace);
        Self(Arc::new(ShardStatusTableState { background_pace, ..Default::default() }))
    }

    /// How much background work must yield to the lookups of these shards.
    pub fn background_pace(&self) -> &Arc<BackgroundPace> {
        &self.0.background_pace
    }

    pub(crate) fn switch_reports(&self) -> SwitchReports {
        *self.0.switch_reports.read()
    }

    /// Records the newest switch that any node of the region knows.
    pub fn report_switch(&self, newest: Option<LastSwitch>, own_revision: Revision) {
        self.0.switch_reports.write().add(newest, own_revision);
    }

    /// Records that the last [`Self::report_switch`] was based on new messages from other nodes.
    pub fn record_gossip_contact(&self) {
        self.0.switch_reports.write().record_contact();
    }

    /// Returns the state of all shards of this node.
    pub fn read(&self) -> Arc<ReplicaStatusMap> {
        Arc::clone(&self.0.statuses.read())
    }

    /// Whether lookups may read from a shard.
    pub(super) fn is_readable(&self, shard: ShardId) -> bool {
        let statuses = self.0.statuses.read();
        statuses.get(shard).is_some_and(|status| status.is_readable)
    }

    /// Returns how often a shard was emptied here to install a snapshot. A reader that checks
    /// whether a shard is readable and then reads has seen all rows if this count is the same
    /// before and after.
    pub fn reset_count(&self) -> u64 {
        self.0.reset_count.load(Ordering::SeqCst)
    }

    /// Records that a shard is about to be emptied. The table must already show the shard as
    /// unreadable.
    pub(super) fn record_reset(&self) {
        self.0.reset_count.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the bytes that were appended to the log since the process started.
    pub fn appended_bytes(&self) -> u64 {
        self.0.appended_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn add_appended_bytes(&self, bytes: usize) {
        self.0.appended_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the bytes that were read from the log for lagging replicas since the process
    /// started.
    pub fn catch_up_bytes(&self) -> u64 {
        self.0.catch_up_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn add_catch_up_bytes(&self, bytes: usize) {
        self.0.catch_up_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns how many messages the replicas ignored since the process started, by reason.
    pub fn ignored_messages(&self) -> BTreeMap<IgnoreReason, u64> {
        self.0.ignored_messages.lock().clone()
    }

    /// Counts an ignored message. Returns the number of messages that were ignored for this reason.
    pub(super) fn count_ignored_message(&self, reason: IgnoreReason) -> u64 {
        let mut counts = self.0.ignored_messages.lock();
        let count = counts.entry(reason).or_default();
        *count += 1;
        *count
    }

    /// Whether a shard has lost data, and this node has not compared its erasure lists with their archived copy since.
    pub fn may_have_lost_erasures(&self, shard: ShardId, incarnation: Incarnation) -> bool {
        incarnation > self.0.restored_erasures.lock().get(&shard).copied().unwrap_or(Incarnation(1))
    }

    pub fn record_restored_erasures(&self, shards: BTreeMap<ShardId, Incarnation>) {
        self.0.restored_erasures.lock().extend(shards);
    }

    /// Returns the counters of replication between regions.
    pub fn replication_counters(&self) -> &ReplicationCounters {
        &self.0.replication_counters
    }

    pub(crate) fn write(&self, statuses: ReplicaStatusMap) {
        *self.0.statuses.write() = Arc::new(statuses);
    }
}
