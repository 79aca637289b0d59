//! The clock that all parts of a node read. While the machine's wall clock is wrong, it shows the
//! time that counts in the region instead.
//!
//! [`ClockMonitor`] decides whether the wall clock is wrong. This module reads the machine's clocks
//! and passes on what the monitor decides.

use parking_lot::Mutex;
use proto::environment::{Clock, ClockReading};
use replication::{
    MonotonicMicros,
    clock_monitor::{ClockMonitor, ClockState, PeerClock, WallClockBase},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::Notify;

/// How often the clocks are read to find two readings that agree.
const MAX_READINGS: usize = 5;
/// By how much the bases of two readings may differ, in microseconds.
const MAX_READING_ERROR_MICROS: u64 = 1_000;

/// The clock of a node; see the module.
pub struct MonitoredClock {
    machine: Arc<dyn Clock>,
    monitor: Mutex<ClockMonitor>,
    /// The smallest and the largest base with which the wall clock counts. Most readings need no
    /// lock because of them.
    first_trusted: AtomicI64,
    last_trusted: AtomicI64,
    /// How often the wall clock became wrong.
    fault_count: AtomicU64,
    became_wrong: Notify,
}

/// What the monitor decided about a reading.
struct CheckedReading {
    state: ClockState,
    may_assign_timestamps: bool,
    /// The base that counts.
    agreed: Option<WallClockBase>,
}

impl MonitoredClock {
    /// Monitors the machine's clock.
    pub fn new(machine: Arc<dyn Clock>) -> Self {
        Self {
            machine,
            monitor: Mutex::new(ClockMonitor::new(proto::limits::MAX_CLOCK_OFFSET)),
            first_trusted: AtomicI64::new(i64::MAX),
            last_trusted: AtomicI64::new(i64::MIN),
            fault_count: AtomicU64::new(0),
            became_wrong: Notify::new(),
        }
    }

    /// Sets how far the clocks of two nodes may differ.
    pub fn set_max_offset(&self, max_offset: Duration) {
        self.monitor.lock().set_max_offset(max_offset);
    }

    /// The machine's own clocks, right or wrong.
    pub fn machine_reading(&self) -> ClockReading {
        self.machine.now()
    }

    /// The state of the machine's wall clock.
    pub fn state(&self) -> ClockState {
        self.check(self.read_twice()).state
    }

    /// How often the wall clock became wrong since the process started.
    pub fn fault_count(&self) -> u64 {
        self.fault_count.load(Ordering::Relaxed)
    }

    /// Describes what is wrong with the wall clock. None if the node may assign write times.
    pub fn fault(&self) -> Option<String> {
        let checked = self.check(self.read_twice());
        if checked.may_assign_timestamps {
            return None;
        }
        match checked.state {
            ClockState::Trusted => None,
            ClockState::Comparing => {
                Some("the node is comparing its clock with those of other nodes".to_owned())
            }
            ClockState::Wrong { ahead_micros } => Some(format!(
                "the clock of this node is {}, so the node cannot be a primary; run `chronyc \
                 tracking` on its machine",
                describe_offset(ahead_micros)
            )),
        }
    }

    /// Waits until the wall clock becomes wrong.
    pub async fn wait_until_wrong(&self) {
        self.became_wrong.notified().await;
    }

    /// Compares the wall clock with those of the nodes that answered, out of `peer_count` others.
    pub fn compare(&self, peers: &[PeerClock], peer_count: usize) -> ClockState {
        let reading = self.read_twice();
        let now = MonotonicMicros(reading.monotonic_micros());
        let mut monitor = self.monitor.lock();
        let before = monitor.last_state();
        let state = monitor.compare(now, base_of(reading), peers, peer_count);
        self.publish_trusted_range(&monitor, state);
        drop(monitor);
        self.report_change(before, state);
        state
    }

    /// Reads the clocks until two readings agree, because the thread may be suspended between the
    /// monotonic clock and the wall clock.
    fn read_twice(&self) -> ClockReading {
        let mut last = self.machine.now();
        for _ in 0..MAX_READINGS {
            let next = self.machine.now();
            let difference = base_of(next).ahead_of(base_of(last)).unsigned_abs();
            last = next;
            if difference <= MAX_READING_ERROR_MICROS {
                break;
            }
        }
        last
    }

    fn check(&self, reading: ClockReading) -> CheckedReading {
        let mut monitor = self.monitor.lock();
        let before = monitor.last_state();
        let state = monitor.check(base_of(reading));
        self.publish_trusted_range(&monitor, state);
        let checked = CheckedReading {
            state,
            may_assign_timestamps: monitor.may_assign_timestamps(),
            agreed: monitor.agreed(),
        };
        drop(monitor);
        self.report_change(before, state);
        checked
    }

    fn publish_trusted_range(&self, monitor: &ClockMonitor, state: ClockState) {
        let trusted_base = monitor.agreed().filter(|_| state == ClockState::Trusted);
        let tolerance = monitor.tolerance_micros();
        let range = trusted_base
            .map_or((i64::MAX, i64::MIN), |base| (base.0 - tolerance, base.0 + tolerance));
        self.first_trusted.store(range.0, Ordering::Relaxed);
        self.last_trusted.store(range.1, Ordering::Relaxed);
    }

    fn report_change(&self, before: ClockState, state: ClockState) {
        match (before, state) {
            (ClockState::Wrong { .. }, ClockState::Trusted) => {
                tracing::info!("the clock of this node is right again");
            }
            (ClockState::Comparing | ClockState::Trusted, ClockState::Wrong { ahead_micros }) => {
                self.fault_count.fetch_add(1, Ordering::Relaxed);
                self.became_wrong.notify_one();
                tracing::error!(
                    "the clock of this node is {}: it assigns no write times and gives its primaries away until \
                     the clock is right; run `chronyc tracking`",
                    describe_offset(ahead_micros)
                );
            }
            (ClockState::Comparing | ClockState::Trusted, ClockState::Trusted)
            | (ClockState::Wrong { .. }, ClockState::Wrong { .. })
            | (_, ClockState::Comparing) => {}
        }
    }
}

impl Clock for MonitoredClock {
    fn now(&self) -> ClockReading {
        let reading = self.machine.now();
        let base = base_of(reading).0;
        if base >= self.first_trusted.load(Ordering::Relaxed)
            && base <= self.last_trusted.load(Ordering::Relaxed)
        {
            return reading;
        }
        let reading = self.read_twice();
        let checked = self.check(reading);
        let counting = match checked.state {
            ClockState::Wrong { .. } => checked.agreed,
            ClockState::Comparing | ClockState::Trusted => None,
        };
        let now = MonotonicMicros(reading.monotonic_micros());
        ClockReading {
            wall_micros: counting.map_or(reading.wall_micros, |base| base.wall_micros(now)),
            may_assign_timestamps: checked.may_assign_timestamps,
            ..reading
        }
    }

    fn worker_busy_micros(&self) -> Option<u64> {
        self.machine.worker_busy_micros()
    }
}

fn base_of(reading: ClockReading) -> WallClockBase {
    let now = MonotonicMicros(reading.monotonic_micros());
    WallClockBase::at(reading.wall_micros, now)
}

fn describe_offset(ahead_micros: i64) -> String {
    let seconds = ahead_micros.unsigned_abs() as f64 / 1e6;
    let direction = if ahead_micros < 0 { "behind" } else { "ahead of" };
    format!("{seconds:.1} s {direction} the time of its region")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine whose wall clock can be set.
    struct TestMachine(AtomicI64);

    impl Clock for TestMachine {
        fn now(&self) -> ClockReading {
            ClockReading::new(
                Duration::from_secs(50),
                1_795_000_000_000_000_u64.saturating_add_signed(self.0.load(Ordering::Relaxed)),
            )
        }
    }

    #[test]
    fn wrong_clock_shows_the_time_of_the_region_and_assigns_no_timestamps() {
        let machine = Arc::new(TestMachine(AtomicI64::new(0)));
        let clock = MonitoredClock::new(Arc::clone(&machine) as _);
        assert!(!clock.now().may_assign_timestamps, "it has not compared its clock");
        let right = machine.now();
        let peer = PeerClock { base: base_of(right), error_micros: 0, is_trusted: true };
        clock.compare(&[peer, peer], 2);
        assert_eq!(clock.now(), right);
        machine.0.store(7_200_000_000, Ordering::Relaxed);
        let reading = clock.now();
        assert_eq!(reading.wall_micros, right.wall_micros);
        assert!(!reading.may_assign_timestamps);
        let fault = clock.fault().expect("the clock is wrong");
        assert!(fault.contains("7200.0 s ahead of the time"), "{fault}");
        machine.0.store(0, Ordering::Relaxed);
        assert_eq!(clock.now(), right);
        assert_eq!((clock.fault(), clock.fault_count()), (None, 1));
    }
}
