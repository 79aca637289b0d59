//! The state of this node's shards, for readers on other threads. The log thread replaces the table
//! with each tick, and when a shard becomes readable.

use super::streams::ReplicationCounters;
use parking_lot::{Mutex, RwLock};
use proto::id::{RegionId, ShardId};
use replication::{IgnoreReason, MonotonicMicros, ReplicaRole};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The state of one shard on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The role of this replica.
    pub role: ReplicaRole,
    /// Whether lookups may read from this replica.
    pub is_readable: bool,
    /// Every write that this region acknowledged before this instant, on this node's monotonic
    /// clock, is applied here. `None` means unknown.
    pub complete_as_of: Option<MonotonicMicros>,
    /// The same instant for each other region that may write to the shard.
    pub origins: Vec<(RegionId, Option<MonotonicMicros>)>,
}

impl ReplicaStatus {
    /// Returns the instant before which every write that `region` acknowledged is applied here.
    /// `None` means unknown, also for a region that is not listed.
    #[must_use]
    pub fn origin_complete_as_of(&self, region: RegionId) -> Option<MonotonicMicros> {
        let listed = self.origins.iter().find(|(origin, _)| *origin == region);
        listed.and_then(|(_, complete_as_of)| *complete_as_of)
    }

    /// Returns the staleness with respect to this region's writes: every write that was
    /// acknowledged longer ago is applied. `None` means unknown.
    #[must_use]
    pub fn staleness(&self, now_micros: u64) -> Option<Duration> {
        staleness_at(self.complete_as_of, now_micros)
    }

    /// Returns the staleness with respect to the writes of each other region.
    pub fn staleness_by_region(
        &self,
        now_micros: u64,
    ) -> impl Iterator<Item = (RegionId, Option<Duration>)> + '_ {
        let origins = self.origins.iter();
        origins.map(move |(origin, complete_as_of)| {
            (*origin, staleness_at(*complete_as_of, now_micros))
        })
    }
}

/// Converts an instant before which everything is applied to a staleness.
fn staleness_at(complete_as_of: Option<MonotonicMicros>, now_micros: u64) -> Option<Duration> {
    let elapsed_micros = now_micros.saturating_sub(complete_as_of?.0);
    // The clocks of two machines run at slightly different rates.
    Some(Duration::from_micros(elapsed_micros + elapsed_micros / 1_000 + 1))
}

/// The status of each shard of this node. It is an array, because each lookup needs dozens of them.
#[derive(Debug, Default)]
pub struct ReplicaStatusMap(Vec<Option<ReplicaStatus>>);

impl ReplicaStatusMap {
    /// Returns `None` if the node has no replica of the shard.
    #[must_use]
    pub fn get(&self, shard: ShardId) -> Option<&ReplicaStatus> {
        self.0.get(usize::from(shard.0))?.as_ref()
    }

    /// The shards in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (ShardId, &ReplicaStatus)> {
        let statuses = self.0.iter().zip(0..=u16::MAX);
        statuses.filter_map(|(status, shard)| Some((ShardId(shard), status.as_ref()?)))
    }

    pub fn values(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.0.iter().flatten()
    }
}

impl FromIterator<(ShardId, ReplicaStatus)> for ReplicaStatusMap {
    fn from_iter<I: IntoIterator<Item = (ShardId, ReplicaStatus)>>(statuses: I) -> Self {
        let mut by_shard = Vec::new();
        for (shard, status) in statuses {
            let index = usize::from(shard.0);
            by_shard.resize(by_shard.len().max(index + 1), None);
            by_shard[index] = Some(status);
        }
        Self(by_shard)
    }
}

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
    ignored_messages: Mutex<BTreeMap<IgnoreReason, u64>>,
}

impl ShardStatusTable {
    /// Returns the state of all shards of this node.
    #[must_use]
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
    #[must_use]
    pub fn reset_count(&self) -> u64 {
        self.0.reset_count.load(Ordering::SeqCst)
    }

    /// Records that a shard is about to be emptied. The table must already show the shard as
    /// unreadable.
    pub(super) fn record_reset(&self) {
        self.0.reset_count.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the bytes that were appended to the log since the process started.
    #[must_use]
    pub fn appended_bytes(&self) -> u64 {
        self.0.appended_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn add_appended_bytes(&self, bytes: usize) {
        self.0.appended_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the bytes that were read from the log for lagging replicas since the process
    /// started.
    #[must_use]
    pub fn catch_up_bytes(&self) -> u64 {
        self.0.catch_up_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn add_catch_up_bytes(&self, bytes: usize) {
        self.0.catch_up_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns how many messages the replicas ignored since the process started, by reason.
    #[must_use]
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

    /// Returns the counters of replication between regions.
    #[must_use]
    pub fn replication_counters(&self) -> &ReplicationCounters {
        &self.0.replication_counters
    }

    pub(crate) fn write(&self, statuses: ReplicaStatusMap) {
        *self.0.statuses.write() = Arc::new(statuses);
    }
}
