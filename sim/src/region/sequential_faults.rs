//! Generates faults for a region that acknowledges writes when they are replicated in memory. A
//! crash loses the data in the memory of one replica, so a host crashes only while every shard is
//! fully replicated, and each fault ends before the next begins.
//!
//! The faults are crashes that lose unsynced writes, pauses, one-way and two-way partitions, and
//! wrong clocks. Such a region guarantees that one crash at a time loses no acknowledged write.
//! Tests on real processes cover several crashes at once.

use super::{
    faults::{FaultTimes, NODES, RegionFaults},
    status,
};
use crate::{
    faults::{FaultSchedule, Host, HostFault},
    random::Random,
};
use std::{cell::RefCell, collections::BTreeSet, error::Error, rc::Rc, time::Duration};
use tokio::time::{Instant, sleep};

/// How often the replication status is read.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
/// How long a replication status is considered up to date.
const MAX_STATUS_AGE: Duration = Duration::from_millis(400);

/// Generates faults that do not overlap.
pub fn generate(seed: u64, times: &FaultTimes) -> RegionFaults {
    let mut random = Random::for_purpose(seed, "faults of a region that counts memory");
    let mut events = Vec::new();
    let random_duration = |random: &mut Random, from_millis: u64, to_millis: u64| {
        Duration::from_micros(random.next_in(from_millis * 1_000..to_millis * 1_000))
    };
    let mut now = times.fault_period.start;
    loop {
        let begin = now + random_duration(&mut random, 2_500, 7_000);
        let end = begin + random_duration(&mut random, 30, 3_500);
        if end >= times.fault_period.end {
            break;
        }
        now = end;
        let [host, other] = two_random_hosts(&mut random);
        let fault = match random.next_below(10) {
            0..=5 => HostFault::Crash(host),
            6 => HostFault::Pause(host),
            7 => HostFault::PartitionOneWay(host, other),
            _ => HostFault::Partition(host, other),
        };
        events.extend(fault.during(&(begin..end)));
    }
    for host in (0..NODES).map(Host) {
        let millis = random.next_in(0..480).cast_signed() - 240;
        let period = Duration::from_millis(1)..times.fault_period.end;
        events.extend(HostFault::SetClock(host, millis).during(&period));
    }
    let [last, _] = two_random_hosts(&mut random);
    events.extend(HostFault::Crash(last).during(&(times.final_crashes_at..times.healed_at)));
    RegionFaults {
        schedule: FaultSchedule::new(events),
        power_losses: Vec::new(),
        lost_disk: None,
        volume_fault: None,
        client_pauses: Vec::new(),
        triggers: Vec::new(),
    }
}

fn two_random_hosts(random: &mut Random) -> [Host; 2] {
    let host = random.next_below(NODES as u64) as usize;
    let other = (host + 1 + random.next_below(2) as usize) % NODES;
    [Host(host), Host(other)]
}

/// Decides whether a host may crash. It may crash only if every gateway just reported that every
/// shard is fully replicated.
#[derive(Debug, Clone, Default)]
pub struct CrashGuard(Rc<RefCell<CrashGuardState>>);

#[derive(Debug, Default)]
struct CrashGuardState {
    fully_replicated_at: Option<Duration>,
    skipped_crashes: BTreeSet<Host>,
}

impl CrashGuard {
    /// Returns whether a fault may be injected at `now`. If a crash was not allowed, the restart of
    /// that host is not allowed either.
    pub fn is_allowed(&self, fault: HostFault, now: Duration) -> bool {
        let mut state = self.0.borrow_mut();
        match fault {
            HostFault::Crash(host) => {
                let is_recent = |at: Duration| now.saturating_sub(at) < MAX_STATUS_AGE;
                let is_fully_replicated = state.fully_replicated_at.is_some_and(is_recent);
                if !is_fully_replicated {
                    state.skipped_crashes.insert(host);
                }
                is_fully_replicated
            }
            HostFault::Restart(host) => !state.skipped_crashes.remove(&host),
            _ => true,
        }
    }

    /// Reads the replication status repeatedly until `end`.
    pub async fn poll_status(self, end: Duration) -> Result<(), Box<dyn Error>> {
        let start = Instant::now();
        while start.elapsed() < end {
            let checked_at = start.elapsed();
            let is_fully_replicated = status::is_fully_replicated().await;
            self.0.borrow_mut().fully_replicated_at = is_fully_replicated.then_some(checked_at);
            sleep(STATUS_INTERVAL).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::fault_generator::tests::times;

    #[test]
    fn faults_do_not_overlap() {
        for seed in 0..50 {
            let region_faults = generate(seed, &times());
            let faults: Vec<HostFault> = region_faults
                .schedule
                .events()
                .iter()
                .map(|event| event.fault)
                .filter(|fault| !matches!(fault, HostFault::SetClock(..)))
                .collect();
            for pair in faults.chunks(2) {
                let matches = match (pair[0], pair[1]) {
                    (HostFault::Crash(down), HostFault::Restart(up)) => down == up,
                    (HostFault::Pause(down), HostFault::Resume(up)) => down == up,
                    (HostFault::Partition(a, b), HostFault::Repair(c, d))
                    | (HostFault::PartitionOneWay(a, b), HostFault::RepairOneWay(c, d)) => {
                        (a, b) == (c, d)
                    }
                    _ => false,
                };
                assert!(matches, "{pair:?} in\n{}", region_faults.schedule);
            }
        }
    }

    #[test]
    fn crash_and_restart_are_skipped_unless_region_was_just_fully_replicated() {
        let crash_guard = CrashGuard::default();
        let at = Duration::from_millis;
        let crash = HostFault::Crash(Host(1));
        let restart = HostFault::Restart(Host(1));
        assert!(
            !crash_guard.is_allowed(crash, at(100)) && !crash_guard.is_allowed(restart, at(200))
        );
        crash_guard.0.borrow_mut().fully_replicated_at = Some(at(300));
        assert!(crash_guard.is_allowed(crash, at(500)) && crash_guard.is_allowed(restart, at(600)));
        assert!(!crash_guard.is_allowed(crash, at(800)), "the status is outdated");
    }
}
