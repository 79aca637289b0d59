//! The only clock of the harness. It counts microseconds since the run began, and knows the wall
//! clock time at that moment.

use sim::history::HistoryTime;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Measures the time since a run began. Copies show the same time.
#[derive(Debug, Clone, Copy)]
pub struct RunClock {
    start: Instant,
    wall_at_start: Duration,
}

impl RunClock {
    /// Starts the clock at 0.
    pub fn start() -> Self {
        Self { start: Instant::now(), wall_at_start: Duration::from_micros(machine_micros()) }
    }

    /// Time since the start.
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// The time since the start, as histories record it.
    pub fn now(&self) -> HistoryTime {
        HistoryTime(to_micros(self.elapsed()))
    }

    /// Microseconds since 1970. This time follows the monotonic clock, so it never jumps.
    pub fn wall_micros(&self) -> u64 {
        to_micros(self.wall_at_start + self.elapsed())
    }

    /// Microseconds since 1970 when the clock was started.
    pub fn wall_at_start(&self) -> u64 {
        to_micros(self.wall_at_start)
    }
}

/// The machine's wall clock, in microseconds since 1970. It jumps when it is set, or when a virtual machine resumes.
pub fn machine_micros() -> u64 {
    to_micros(
        SystemTime::now().duration_since(UNIX_EPOCH).expect("the machine's clock is past 1970"),
    )
}

fn to_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
