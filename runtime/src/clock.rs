//! The clocks of a node: a monotonic clock that includes the time during which the machine is
//! suspended, and the wall clock.

use proto::environment::{Clock, ClockReading};
use rustix::time::{ClockId, Timespec, clock_gettime};
use std::time::Duration;

/// The machine's clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> ClockReading {
        let monotonic = to_duration(clock_gettime(ClockId::Boottime));
        let wall = to_duration(clock_gettime(ClockId::Realtime));
        ClockReading::new(monotonic, u64::try_from(wall.as_micros()).unwrap_or(u64::MAX))
    }

    fn worker_busy_micros(&self) -> Option<u64> {
        let runtime = tokio::runtime::Handle::try_current().ok()?.metrics();
        let threads = runtime.num_workers();
        let busy: Duration =
            (0..threads).map(|thread| runtime.worker_total_busy_duration(thread)).sum();
        u64::try_from(busy.as_micros()).ok()?.checked_div(threads as u64)
    }
}

/// Converts a clock value to a duration. A negative value becomes zero.
fn to_duration(time: Timespec) -> Duration {
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}
