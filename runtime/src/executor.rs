//! The tokio runtime of a process.

use std::{sync::OnceLock, time::Duration};
use tokio::{
    runtime::Builder,
    time::{Instant, sleep, sleep_until},
};

/// The number of tasks that a thread runs before it polls its sockets. Tokio's default of 61 suits
/// tasks of a few microseconds. 61 lookups of 500 rows each would delay reading, or refusing, all
/// other requests by 50 ms.
const TASKS_BETWEEN_POLLS: u32 = 8;

/// When the process built its first runtime. A simulation has runtimes of its own and never sets it.
static STARTED_AT: OnceLock<Instant> = OnceLock::new();

/// Returns the runtime builder for every process of Atoll.
pub fn runtime_builder() -> Builder {
    STARTED_AT.get_or_init(Instant::now);
    let mut builder = Builder::new_multi_thread();
    builder.enable_all().event_interval(TASKS_BETWEEN_POLLS);
    builder
}

/// Sleeps for at most `period`, between two runs of a periodic check. It ends at a multiple of
/// `period` since the start of the process, so that an idle node wakes up once for all its checks.
pub async fn wait_for_next_period(period: Duration) {
    match STARTED_AT.get() {
        Some(start) => sleep_until(*start + next_multiple(start.elapsed(), period)).await,
        None => sleep(period).await,
    }
}

/// The first multiple of `period` after `elapsed`.
fn next_multiple(elapsed: Duration, period: Duration) -> Duration {
    let passed = elapsed.as_nanos() % period.as_nanos();
    elapsed + period - Duration::from_nanos_u128(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_that_start_at_different_times_wake_up_together() {
        let next = |elapsed, period| {
            next_multiple(Duration::from_millis(elapsed), Duration::from_millis(period)).as_millis()
        };
        assert_eq!([next(2_001, 1_000), next(2_999, 1_000), next(2_600, 500)], [3_000; 3]);
        assert_eq!(next(3_000, 1_000), 4_000, "a check never runs twice at once");
    }
}
