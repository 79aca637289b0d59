//! Remembers this process's CPU time, memory and failed calls over the last hours, for the console.

use datapath::admission::RejectionMetrics;
use parking_lot::Mutex;
use proto::environment::Clock;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::{collections::VecDeque, fs, sync::Arc, time::Duration};

pub const STEP_SECONDS: u64 = 10;
pub const SPAN_SECONDS: u64 = 6 * 3_600;

/// The counters of the process at one moment.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct LoadReading {
    /// The nearest multiple of [`STEP_SECONDS`], so that the readings of all nodes line up.
    pub at_seconds: u64,
    pub monotonic_micros: u64,
    pub cpu_micros: u64,
    pub memory_bytes: u64,
    pub failed_calls: u64,
}

#[derive(Debug, Default)]
pub struct NodeLoad(Mutex<VecDeque<LoadReading>>);

impl NodeLoad {
    /// The readings since a time whose own times are multiples of a step.
    pub fn read(&self, since_seconds: u64, step_seconds: u64) -> Vec<LoadReading> {
        let is_selected = |reading: &LoadReading| {
            reading.at_seconds >= since_seconds && reading.at_seconds.is_multiple_of(step_seconds)
        };
        self.0.lock().iter().copied().filter(is_selected).collect()
    }

    pub async fn run(self: Arc<Self>, clock: Arc<dyn Clock>, calls: RejectionMetrics) {
        let step_millis = STEP_SECONDS * 1_000;
        loop {
            let now = clock.now();
            let cpu = clock_gettime(ClockId::ProcessCPUTime);
            let step = (now.wall_millis() + step_millis / 2) / step_millis;
            self.push(LoadReading {
                at_seconds: step * STEP_SECONDS,
                monotonic_micros: now.monotonic_micros(),
                cpu_micros: (cpu.tv_sec * 1_000_000 + cpu.tv_nsec / 1_000).cast_unsigned(),
                memory_bytes: read_resident_bytes().unwrap_or(0),
                failed_calls: calls.failure_count(),
            });
            let until_next_step = (step + 1) * step_millis - now.wall_millis();
            tokio::time::sleep(Duration::from_millis(until_next_step)).await;
        }
    }

    fn push(&self, reading: LoadReading) {
        let mut readings = self.0.lock();
        // A clock that was set back leaves readings in the future.
        let kept = reading.at_seconds.saturating_sub(SPAN_SECONDS)..reading.at_seconds;
        readings.retain(|earlier| kept.contains(&earlier.at_seconds));
        readings.push_back(reading);
    }
}

/// Returns `None` on a system without `/proc`.
fn read_resident_bytes() -> Option<u64> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}
