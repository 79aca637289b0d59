//! Decides when batches are written to the disk and when they are synced. Pure.
//!
//! If `durability` is `fsync`, each batch is written and synced in one job, and the next batch
//! grows meanwhile. If it is `replicated`, batches are written at once and synced in the
//! background. A limit in time and bytes bounds what is not synced, and so what a power loss on all
//! replicas can lose.

/// When written batches are synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncPolicy {
    /// With each write, before the batch counts as durable.
    EachBatch,
    /// Periodically, in the background.
    Periodic {
        /// The longest time that a written batch may wait for its sync.
        max_delay_micros: u64,
        /// The most bytes that may be unsynced, including those of a running sync. Writes stop at
        /// this limit.
        max_unsynced_bytes: u64,
    },
}

/// The running disk jobs, and what waits for a sync.
#[derive(Debug)]
pub(super) struct DiskSchedule {
    sync_policy: SyncPolicy,
    /// When the running write started.
    write_started_micros: Option<u64>,
    /// When the running sync started.
    sync_started_micros: Option<u64>,
    /// The size of the batches that the running sync covers.
    syncing_bytes: u64,
    /// When the oldest batch that waits for a sync was written.
    oldest_unsynced_micros: Option<u64>,
    /// The size of the batches that wait for a sync.
    unsynced_bytes: u64,
    /// How long the last completed sync took.
    last_sync_micros: u64,
}

impl DiskSchedule {
    pub(super) const fn new(sync_policy: SyncPolicy) -> Self {
        Self {
            sync_policy,
            write_started_micros: None,
            sync_started_micros: None,
            syncing_bytes: 0,
            oldest_unsynced_micros: None,
            unsynced_bytes: 0,
            last_sync_micros: 0,
        }
    }

    /// Whether a written batch is reported to the replicas before it is synced.
    pub(super) const fn reports_written_batches(&self) -> bool {
        matches!(self.sync_policy, SyncPolicy::Periodic { .. })
    }

    /// Whether the next batch may be written now.
    pub(super) const fn can_write(&self) -> bool {
        let is_full = match self.sync_policy {
            SyncPolicy::EachBatch => false,
            SyncPolicy::Periodic { max_unsynced_bytes, .. } => {
                self.syncing_bytes + self.unsynced_bytes >= max_unsynced_bytes
            }
        };
        self.write_started_micros.is_none() && !is_full
    }

    pub(super) const fn start_write(&mut self, now_micros: u64) {
        self.write_started_micros = Some(now_micros);
    }

    /// Records that a batch is written and waits for its sync.
    pub(super) fn finish_write(&mut self, bytes: u64, now_micros: u64) {
        self.write_started_micros = None;
        self.oldest_unsynced_micros.get_or_insert(now_micros);
        self.unsynced_bytes += bytes;
    }

    /// Whether a sync should start now: half of the byte limit is used, or the interval has passed.
    pub(super) fn is_sync_due(&self, now_micros: u64) -> bool {
        let SyncPolicy::Periodic { max_delay_micros, max_unsynced_bytes } = self.sync_policy else {
            return false;
        };
        let has_waited = |since| now_micros.saturating_sub(since) >= max_delay_micros;
        self.sync_started_micros.is_none()
            && self.oldest_unsynced_micros.is_some_and(|since| {
                has_waited(since) || self.unsynced_bytes >= max_unsynced_bytes / 2
            })
    }

    pub(super) fn start_sync(&mut self, now_micros: u64) {
        self.sync_started_micros = Some(now_micros);
        self.syncing_bytes = std::mem::take(&mut self.unsynced_bytes);
        self.oldest_unsynced_micros = None;
    }

    /// Records that a sync ended. If batches are synced with each write, this also ends the write.
    pub(super) fn finish_sync(&mut self, now_micros: u64) {
        let started = match self.sync_policy {
            SyncPolicy::EachBatch => self.write_started_micros.take(),
            SyncPolicy::Periodic { .. } => {
                self.syncing_bytes = 0;
                self.sync_started_micros.take()
            }
        };
        self.last_sync_micros = started.map_or(0, |started| now_micros.saturating_sub(started));
    }

    /// Returns how long the oldest running disk job has taken, or `None` if the disk is idle.
    ///
    /// A job counts as no faster than the last sync until it has ended. Otherwise a disk with slow syncs
    /// would look healthy at the start of each, and its node would never be replaced.
    pub(super) fn busy_micros(&self, now_micros: u64) -> Option<u64> {
        let started = [self.write_started_micros, self.sync_started_micros];
        let started = started.into_iter().flatten().min()?;
        Some(now_micros.saturating_sub(started).max(self.last_sync_micros))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn periodic_schedule() -> DiskSchedule {
        DiskSchedule::new(SyncPolicy::Periodic { max_delay_micros: 100, max_unsynced_bytes: 1_000 })
    }

    #[test]
    fn written_batch_is_synced_after_the_interval() {
        let mut schedule = periodic_schedule();
        assert!(!schedule.is_sync_due(5_000), "nothing waits");
        schedule.start_write(0);
        assert!(!schedule.can_write(), "one batch at a time");
        schedule.finish_write(10, 20);
        schedule.start_write(90);
        schedule.finish_write(10, 95);
        assert!(!schedule.is_sync_due(119));
        assert!(schedule.is_sync_due(120), "the oldest batch decides");
        schedule.start_sync(120);
        assert_eq!(schedule.busy_micros(125), Some(5));
        schedule.finish_write(10, 130);
        assert!(!schedule.is_sync_due(500), "one sync at a time");
        schedule.finish_sync(500);
        assert!(schedule.is_sync_due(500));
    }

    #[test]
    fn half_the_byte_limit_triggers_a_sync_and_the_full_limit_blocks_writes() {
        let mut schedule = periodic_schedule();
        schedule.finish_write(500, 0);
        assert!(schedule.is_sync_due(0));
        schedule.start_sync(0);
        schedule.finish_write(499, 1);
        assert!(schedule.can_write(), "999 bytes are unsynced, including a running sync of 500");
        schedule.finish_write(1, 2);
        assert!(!schedule.can_write());
        schedule.finish_sync(500);
        assert!(schedule.can_write() && schedule.is_sync_due(2));
    }

    #[test]
    fn each_batch_policy_writes_and_syncs_in_one_job() {
        let mut schedule = DiskSchedule::new(SyncPolicy::EachBatch);
        schedule.start_write(7);
        assert!(!schedule.can_write() && schedule.busy_micros(9) == Some(2));
        schedule.finish_sync(500);
        assert!(schedule.can_write() && schedule.busy_micros(500).is_none());
        assert!(!schedule.is_sync_due(1_000_000));
    }

    #[test]
    fn disk_with_slow_syncs_is_slow_until_one_is_fast() {
        let mut schedule = DiskSchedule::new(SyncPolicy::EachBatch);
        schedule.start_write(0);
        schedule.finish_sync(2_000);
        schedule.start_write(2_000);
        assert_eq!([2_001, 4_500].map(|now| schedule.busy_micros(now)), [Some(2_000), Some(2_500)]);
        schedule.finish_sync(2_010);
        schedule.start_write(2_010);
        assert_eq!(schedule.busy_micros(2_011), Some(10));
    }
}
