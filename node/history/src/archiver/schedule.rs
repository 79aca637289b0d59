//! Decides when the archiver writes its next batch.
//!
//! A batch is due after an interval, when there is enough to fill one, and when somebody waits for a
//! flush. While lookups wait for the disk, the archiver pauses between full batches. It never pauses
//! for so long that the history falls behind its interval or loses entries.

use super::Candidate;
use runtime::wait_for_next_period;
use shards::background_pace::BackgroundPace;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While a flush waits, the archiver checks this often whether the shards have closed its time.
const FLUSH_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// After that long, a flush goes on with the shards that have.
const FLUSH_PATIENCE: Duration = Duration::from_secs(2);

/// What waits to be archived on this node.
pub(super) struct Backlog<'a> {
    pub candidates: &'a [Candidate],
    pub batch_interval: Duration,
    /// Somebody has asked that all writes before this time be archived.
    pub flush_through_millis: u64,
    pub has_full_batch: bool,
    /// The log that the store keeps, and the size at which it drops entries that are not archived.
    pub retained_log_bytes: u64,
    pub log_retention_bytes: u64,
}

pub(super) struct BatchSchedule {
    flush_waits_since: Option<Instant>,
    /// Until then, the archiver yields to lookups, and begins no batch only because of its size.
    next_turn: Instant,
}

impl BatchSchedule {
    pub(super) fn new() -> Self {
        Self { flush_waits_since: None, next_turn: Instant::now() }
    }

    pub(super) fn is_due(&mut self, backlog: &Backlog<'_>) -> bool {
        let interval_millis = backlog.batch_interval.as_millis() as u64;
        let is_overdue = |candidate: &Candidate| {
            let archived_millis = candidate.archived_through_millis();
            candidate.complete_through_millis.abs_diff(archived_millis) >= interval_millis
        };
        let cannot_wait =
            |candidate: &Candidate| is_overdue(candidate) || candidate.has_other_members();
        self.is_flush_due(backlog)
            || backlog.has_full_batch && !self.is_yielding(backlog)
            || backlog.candidates.iter().any(cannot_wait)
    }

    /// One batch should satisfy a flush, so it waits a moment for the shards to close its time.
    fn is_flush_due(&mut self, backlog: &Backlog<'_>) -> bool {
        let flush = backlog.flush_through_millis;
        let candidates = backlog.candidates.iter();
        let awaited = candidates.filter(|candidate| candidate.archived_through_millis() < flush);
        let (ready, unready): (Vec<_>, Vec<_>) =
            awaited.partition(|candidate| candidate.complete_through_millis >= flush);
        self.flush_waits_since =
            (!unready.is_empty()).then(|| self.flush_waits_since.unwrap_or_else(Instant::now));
        !ready.is_empty() && !self.is_flush_waiting()
    }

    fn is_flush_waiting(&self) -> bool {
        self.flush_waits_since.is_some_and(|since| since.elapsed() < FLUSH_PATIENCE)
    }

    /// A pause ends long before the store would drop the log that is not archived yet.
    fn is_yielding(&self, backlog: &Backlog<'_>) -> bool {
        Instant::now() < self.next_turn
            && backlog.retained_log_bytes < backlog.log_retention_bytes / 4
    }

    /// Records that the batch that began at `started` has just ended.
    pub(super) fn end_batch(&mut self, started: Instant, pace: &BackgroundPace) {
        self.next_turn = pace.next_turn(started);
    }

    pub(super) async fn wait_for_next_check(&self) {
        if self.is_flush_waiting() {
            sleep(FLUSH_CHECK_INTERVAL).await;
        } else {
            wait_for_next_period(CHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::{Incarnation, ShardId};
    use std::collections::BTreeSet;
    use tokio::time::advance;

    const BATCH_TIME: Duration = Duration::from_millis(800);
    const FULL_BATCH: Backlog<'_> = Backlog {
        candidates: &[],
        batch_interval: Duration::from_secs(60),
        flush_through_millis: 0,
        has_full_batch: true,
        retained_log_bytes: 24,
        log_retention_bytes: 100,
    };

    /// The schedule right after a batch, during which lookups were slow.
    async fn after_disturbing_batch(max_slowdown: u32) -> BatchSchedule {
        let pace = BackgroundPace::new(max_slowdown);
        pace.record_read(51, Duration::from_millis(1));
        pace.record_read(51, Duration::from_millis(30));
        advance(Duration::from_secs(1)).await;
        let started = Instant::now();
        advance(BATCH_TIME).await;
        let mut schedule = BatchSchedule::new();
        schedule.end_batch(started, &pace);
        schedule
    }

    fn shard_with_writes_through(complete_through_millis: u64) -> [Candidate; 1] {
        [Candidate {
            shard: ShardId(0),
            incarnation: Incarnation(1),
            is_primary: true,
            from: None,
            nodes: BTreeSet::new(),
            complete_through_millis,
        }]
    }

    #[tokio::test(start_paused = true)]
    async fn full_batch_waits_in_proportion_to_the_slowdown() {
        assert!(after_disturbing_batch(1).await.is_due(&FULL_BATCH));

        let mut schedule = after_disturbing_batch(2).await;
        advance(BATCH_TIME / 2).await;
        assert!(!schedule.is_due(&FULL_BATCH));
        advance(BATCH_TIME / 2).await;
        assert!(schedule.is_due(&FULL_BATCH));
    }

    #[tokio::test(start_paused = true)]
    async fn pause_delays_neither_a_flush_nor_an_overdue_shard_and_ends_when_the_log_grows() {
        let mut schedule = after_disturbing_batch(2).await;
        let recent = Backlog { candidates: &shard_with_writes_through(59_999), ..FULL_BATCH };
        assert!(!schedule.is_due(&recent));

        assert!(schedule.is_due(&Backlog { flush_through_millis: 50_000, ..recent }));
        let overdue = shard_with_writes_through(60_000);
        assert!(schedule.is_due(&Backlog { candidates: &overdue, ..recent }));
        assert!(schedule.is_due(&Backlog { retained_log_bytes: 25, ..recent }));
    }
}
