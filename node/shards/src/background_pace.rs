//! Slows down background work while it makes lookups wait for the disk.
//!
//! The node times each lookup that reads from the device, and compares that with the usual time for
//! so many rows. The result is one number, the *slowdown*: at 4, background work pauses so that it
//! takes four times as long. Compaction, builds and the archiver read the slowdown here. Gateways
//! learn it by gossip, and apply it to bulk loads.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The slowdown is adjusted this often. Gossip needs about as long to tell the gateways.
const PERIOD: Duration = Duration::from_secs(1);
/// A period is disturbed if more than one in this many reads is slow, because that raises the p99.
const READS_PER_SLOW_READ: u64 = 100;
/// A read is slow if it takes this many times as long as usual, and at least [`MIN_SLOW_READ`].
const SLOW_READ_FACTOR: f64 = 4.0;
const MIN_SLOW_READ: Duration = Duration::from_millis(2);
/// The slowdown doubles after a disturbed period. After any other, it shrinks to this share, so
/// that a load does not return to full speed as soon as its pauses have helped.
const RECOVERY: f64 = 0.9;
/// Each read moves the usual time by one of these factors. They balance when about one read in ten
/// is faster, so the usual time stays that of an idle disk even if most reads are disturbed.
const USUAL_TIME_RISE: f64 = 1.002;
const USUAL_TIME_FALL: f64 = 0.98;
/// A step that has waited for something else, such as an object store, must not cause a long pause.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// The slowdown of one node. The default never slows anything down.
#[derive(Debug)]
pub struct BackgroundPace {
    max_slowdown: f64,
    state: Mutex<PaceState>,
}

#[derive(Debug)]
struct PaceState {
    slowdown: f64,
    /// The usual seconds for a read, by the binary logarithm of its number of rows.
    usual_seconds: [Option<f64>; usize::BITS as usize],
    period_start: Instant,
    reads: u64,
    slow_reads: u64,
}

impl Default for BackgroundPace {
    fn default() -> Self {
        Self::new(1)
    }
}

impl BackgroundPace {
    pub fn new(max_slowdown: u32) -> Self {
        let state = PaceState {
            slowdown: 1.0,
            usual_seconds: [None; _],
            period_start: Instant::now(),
            reads: 0,
            slow_reads: 0,
        };
        Self { max_slowdown: max_slowdown.max(1).into(), state: Mutex::new(state) }
    }

    /// Records how long a lookup took that read `cold_rows` rows from the device.
    pub fn record_read(&self, cold_rows: usize, duration: Duration) {
        let Some(size_class) = cold_rows.checked_ilog2() else { return };
        let seconds = duration.as_secs_f64();
        let mut state = self.state.lock();
        state.end_past_periods(self.max_slowdown);
        let usual = state.usual_seconds[size_class as usize].get_or_insert(seconds);
        let is_slow = duration >= MIN_SLOW_READ && seconds > SLOW_READ_FACTOR * *usual;
        *usual *= if seconds < *usual { USUAL_TIME_FALL } else { USUAL_TIME_RISE };
        state.reads += 1;
        state.slow_reads += u64::from(is_slow);
    }

    /// How many times as long background work should take now. At 1, it needs no pauses.
    pub fn slowdown(&self) -> f64 {
        let mut state = self.state.lock();
        state.end_past_periods(self.max_slowdown);
        state.slowdown
    }

    /// When the next step of some background work may begin, if a step that began at `started` ends
    /// now.
    pub fn next_turn(&self, started: Instant) -> Instant {
        Instant::now() + self.pause_after(started)
    }

    /// Pauses after a step of background work that began at `started`.
    pub async fn rest(&self, started: Instant) {
        let pause = self.pause_after(started);
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }

    fn pause_after(&self, started: Instant) -> Duration {
        started.elapsed().mul_f64(self.slowdown() - 1.0).min(MAX_PAUSE)
    }
}

impl PaceState {
    fn end_past_periods(&mut self, max_slowdown: f64) {
        let periods = self.period_start.elapsed().div_duration_f64(PERIOD).floor();
        if periods < 1.0 {
            return;
        }
        let is_disturbed = self.slow_reads * READS_PER_SLOW_READ > self.reads;
        let after_first = self.slowdown * if is_disturbed { 2.0 } else { RECOVERY };
        // No read was recorded in the other periods.
        self.slowdown = (after_first.min(max_slowdown) * RECOVERY.powf(periods - 1.0)).max(1.0);
        self.period_start += PERIOD.mul_f64(periods);
        self.reads = 0;
        self.slow_reads = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets one period pass. Each kind of read has its count, its rows and its milliseconds.
    async fn run_period(pace: &BackgroundPace, reads: &[(usize, usize, u64)]) -> f64 {
        for &(count, rows, millis) in reads {
            (0..count).for_each(|_| pace.record_read(rows, Duration::from_millis(millis)));
        }
        sleep(PERIOD).await;
        pace.slowdown()
    }

    #[tokio::test(start_paused = true)]
    async fn slowdown_doubles_while_the_p99_is_slow_and_ends_after_the_lookups() {
        let pace = BackgroundPace::new(8);
        assert_eq!(run_period(&pace, &[(99, 51, 1), (1, 51, 30)]).await, 1.0);
        for expected in [2.0, 4.0, 8.0, 8.0] {
            assert_eq!(run_period(&pace, &[(98, 51, 1), (2, 51, 30)]).await, expected);
        }
        assert_eq!(run_period(&pace, &[(100, 51, 1)]).await, 7.2);
        sleep(20 * PERIOD).await;
        assert_eq!(pace.slowdown(), 1.0);
    }

    #[tokio::test(start_paused = true)]
    async fn large_lookups_and_slow_disks_are_no_disturbance() {
        let pace = BackgroundPace::new(8);
        let reads = [(50, 0, 90), (50, 1, 8), (50, 500, 200), (50, 2, 0), (50, 2, 1)];
        for _ in 0..5 {
            assert_eq!(run_period(&pace, &reads).await, 1.0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn long_disturbance_of_most_reads_does_not_become_usual() {
        let pace = BackgroundPace::new(8);
        for _ in 0..1_000 {
            run_period(&pace, &[(2, 51, 1), (8, 51, 30)]).await;
        }
        assert_eq!(pace.slowdown(), 8.0);
    }

    #[tokio::test(start_paused = true)]
    async fn work_rests_in_proportion_to_its_duration_up_to_a_limit() {
        for (max_slowdown, work_millis, rest_millis) in
            [(1, 100, 0), (4, 100, 300), (4, 2_000, 5_000)]
        {
            let pace = BackgroundPace::new(max_slowdown);
            let started = Instant::now() - Duration::from_millis(work_millis);
            pace.state.lock().slowdown = max_slowdown.into();
            let before = Instant::now();
            pace.rest(started).await;
            assert_eq!(before.elapsed(), Duration::from_millis(rest_millis));
        }
    }
}
