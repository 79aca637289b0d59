//! The traits through which code reads the time and draws random ids. `node` implements them
//! with the machine, and `sim` with simulated ones.

use std::time::Duration;

/// The time of both clocks at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// The time since an arbitrary start. It never goes back, and it advances while the machine is
    /// suspended, so that a staleness measured with it is never too small.
    pub monotonic: Duration,
    /// Microseconds since 1970 UTC.
    pub wall_micros: u64,
    /// Whether the node may assign write times. It may not while the machine's wall clock is wrong.
    pub may_assign_timestamps: bool,
}

impl ClockReading {
    /// A reading of a wall clock that counts.
    pub const fn new(monotonic: Duration, wall_micros: u64) -> Self {
        Self { monotonic, wall_micros, may_assign_timestamps: true }
    }

    /// Milliseconds since 1970 UTC.
    pub const fn wall_millis(&self) -> u64 {
        self.wall_micros / 1_000
    }

    /// Microseconds of the monotonic clock.
    pub fn monotonic_micros(&self) -> u64 {
        u64::try_from(self.monotonic.as_micros()).unwrap_or(u64::MAX)
    }
}

/// The source of time.
pub trait Clock: Send + Sync {
    /// Reads both clocks.
    fn now(&self) -> ClockReading;
    /// Microseconds for which the threads of the current runtime were busy with tasks, on average
    /// per thread. `None` if this is not measured.
    fn worker_busy_micros(&self) -> Option<u64> {
        None
    }
}

/// The source of random ids.
pub trait Entropy: Send + Sync {
    /// Returns 128 random bits.
    fn bits(&self) -> u128;

    /// Returns 64 random bits.
    fn id(&self) -> u64 {
        self.bits() as u64
    }
}
