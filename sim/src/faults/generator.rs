//! Generates fault schedules that stay within a budget and end healed, and their power losses.

use super::schedule::{FaultSchedule, Host, HostFault, ScheduledFault};
use crate::random::Random;
use std::{ops::Range, time::Duration};

/// The percentage of crashes that are power losses.
const POWER_LOSS_PERCENT: u64 = 60;

/// Limits the faults of a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultBudget {
    /// The number of hosts, which are numbered from 0.
    pub host_count: usize,
    /// The number of hosts that may be down or paused at once.
    pub max_down_hosts: usize,
    /// The number of links that may be partitioned at once.
    pub max_partitioned_links: usize,
    /// The number of disks that may be lost in total. From the loss of a disk until `refill` after
    /// its host restarts, no other host goes down, because only the other hosts have the data.
    pub max_lost_disks: usize,
    /// The time in which a host with an empty disk copies its data from the other hosts.
    pub refill_time: Duration,
    /// The time between two faults, in microseconds.
    pub fault_interval_micros: Range<u64>,
    /// The duration of a fault, in microseconds.
    pub fault_duration_micros: Range<u64>,
    /// When all faults are healed.
    pub healed_by: Duration,
}

impl FaultBudget {
    /// The budget of a cluster of `hosts` replicas that tolerates the failure of one.
    pub fn tolerating_one_failure(hosts: usize, healed_by: Duration) -> Self {
        Self {
            host_count: hosts,
            max_down_hosts: 1,
            max_partitioned_links: 2,
            max_lost_disks: 0,
            refill_time: Duration::from_secs(10),
            fault_interval_micros: 200_000..3_000_000,
            fault_duration_micros: 300_000..6_000_000,
            healed_by,
        }
    }
}

/// The state while a schedule is generated.
struct FaultScheduleGenerator<'a> {
    budget: &'a FaultBudget,
    random: Random,
    events: Vec<ScheduledFault>,
    /// The hosts that are down, with the times when they restart or resume.
    down_until: Vec<(Host, Duration)>,
    /// The links that are partitioned, with the times when they are repaired.
    partitioned_until: Vec<((Host, Host), Duration)>,
    lost_disk_count: usize,
    /// No host may go down before this time.
    next_outage_from: Duration,
}

/// Generates the schedule of `seed` within `budget`.
pub fn generate(seed: u64, budget: &FaultBudget) -> FaultSchedule {
    let mut generator = FaultScheduleGenerator {
        budget,
        random: Random::for_purpose(seed, "faults"),
        events: Vec::new(),
        down_until: Vec::new(),
        partitioned_until: Vec::new(),
        lost_disk_count: 0,
        next_outage_from: Duration::ZERO,
    };
    let mut now = Duration::ZERO;
    loop {
        now +=
            Duration::from_micros(generator.random.next_in(budget.fault_interval_micros.clone()));
        let outage =
            Duration::from_micros(generator.random.next_in(budget.fault_duration_micros.clone()));
        if now + outage > budget.healed_by {
            return FaultSchedule::new(generator.events);
        }
        generator.add_random_fault(now, now + outage);
    }
}

impl FaultScheduleGenerator<'_> {
    fn add_random_fault(&mut self, now: Duration, end: Duration) {
        self.down_until.retain(|(_, until)| *until >= now);
        self.partitioned_until.retain(|(_, until)| *until >= now);
        // The same numbers are drawn whatever the budget allows, so a different budget changes the
        // schedule as little as possible.
        let host = Host(self.random.next_below(self.budget.host_count as u64) as usize);
        let other = Host(self.random.next_below(self.budget.host_count as u64) as usize);
        match self.random.next_below(10) {
            0..4 => self.take_down(now, end, host, HostFault::Crash(host)),
            4..6 => self.take_down(now, end, host, HostFault::Pause(host)),
            6 => self.lose_disk(now, end, host),
            _ => self.partition_link(now, end, host.min(other), host.max(other)),
        }
    }

    fn can_take_down(&self, now: Duration, host: Host) -> bool {
        let is_up = self.down_until.iter().all(|(down, _)| *down != host);
        is_up && self.down_until.len() < self.budget.max_down_hosts && now > self.next_outage_from
    }

    fn take_down(&mut self, now: Duration, end: Duration, host: Host, fault: HostFault) {
        if self.can_take_down(now, host) {
            self.down_until.push((host, end));
            self.events.extend(fault.during(&(now..end)));
        }
    }

    fn lose_disk(&mut self, now: Duration, end: Duration, host: Host) {
        let refilled_at = end + self.budget.refill_time;
        let allowed = self.lost_disk_count < self.budget.max_lost_disks
            && refilled_at <= self.budget.healed_by;
        if allowed && self.down_until.is_empty() && self.can_take_down(now, host) {
            self.lost_disk_count += 1;
            self.next_outage_from = refilled_at;
            self.down_until.push((host, end));
            self.events.extend(HostFault::LoseDisk(host).during(&(now..end)));
        }
    }

    fn partition_link(&mut self, now: Duration, end: Duration, one: Host, other: Host) {
        let is_connected = self.partitioned_until.iter().all(|(link, _)| *link != (one, other));
        if one != other
            && is_connected
            && self.partitioned_until.len() < self.budget.max_partitioned_links
        {
            self.partitioned_until.push(((one, other), end));
            self.events.extend(HostFault::Partition(one, other).during(&(now..end)));
        }
    }
}

/// A power loss of one host: its disk fails in the middle of a change, shortly before it crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PowerLoss {
    pub host: Host,
    /// When the countdown of `remaining_changes` starts.
    pub at: Duration,
    /// The number of disk changes that still succeed.
    pub remaining_changes: u64,
}

impl PowerLoss {
    /// Decides at random which crashes of a schedule are power losses. Returns these in
    /// chronological order.
    pub fn generate(random: &mut Random, schedule: &FaultSchedule) -> Vec<Self> {
        let mut power_losses = Vec::new();
        for event in schedule.events() {
            let HostFault::Crash(host) = event.fault else {
                continue;
            };
            let lead_time = Duration::from_micros(random.next_in(2_000..80_000));
            let after_changes = random.next_below(6);
            if random.next_chance(POWER_LOSS_PERCENT) {
                power_losses.push(Self {
                    host,
                    at: event.at.saturating_sub(lead_time),
                    remaining_changes: after_changes,
                });
            }
        }
        power_losses.sort_by_key(|loss| loss.at);
        power_losses
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn budget() -> FaultBudget {
        FaultBudget {
            max_lost_disks: 1,
            ..FaultBudget::tolerating_one_failure(3, Duration::from_mins(2))
        }
    }

    /// Replays a schedule and checks that it stays within its budget. Returns the number of lost
    /// disks.
    fn replay_within_budget(schedule: &FaultSchedule, budget: &FaultBudget) -> usize {
        let (mut down, mut partitioned, mut lost_disks) = (BTreeSet::new(), BTreeSet::new(), 0);
        for event in schedule.events() {
            assert!(event.at <= budget.healed_by);
            let changed = match event.fault {
                HostFault::Crash(host) | HostFault::Pause(host) => down.insert(host),
                HostFault::LoseDisk(host) => {
                    lost_disks += 1;
                    down.is_empty() && down.insert(host)
                }
                HostFault::Restart(host) | HostFault::Resume(host) => down.remove(&host),
                HostFault::Partition(one, other) => one < other && partitioned.insert((one, other)),
                HostFault::Repair(one, other) => partitioned.remove(&(one, other)),
                other => panic!("the generator never injects {other}"),
            };
            assert!(changed, "{event} changes nothing in\n{schedule}");
            assert!(
                down.len() <= budget.max_down_hosts
                    && partitioned.len() <= budget.max_partitioned_links
                    && lost_disks <= budget.max_lost_disks
            );
        }
        assert!(down.is_empty() && partitioned.is_empty(), "not healed:\n{schedule}");
        lost_disks
    }

    #[test]
    fn schedules_stay_within_budget_and_end_healed() {
        let budget = budget();
        let lost_disk_count: usize =
            (0..200).map(|seed| replay_within_budget(&generate(seed, &budget), &budget)).sum();
        assert!(lost_disk_count > 20, "{lost_disk_count} disks were lost in 200 schedules");
    }

    #[test]
    fn equal_seeds_generate_equal_schedules() {
        let budget = budget();
        assert_eq!(generate(1, &budget), generate(1, &budget));
        assert_ne!(generate(1, &budget), generate(2, &budget));
        assert!(generate(1, &budget).events().len() > 20);
    }

    #[test]
    fn other_hosts_stay_up_until_a_lost_disk_is_refilled() {
        let budget = budget();
        for seed in 0..200 {
            let schedule = generate(seed, &budget);
            let events = schedule.events();
            let loss_index =
                events.iter().position(|event| matches!(event.fault, HostFault::LoseDisk(_)));
            let Some(lost) = loss_index else { continue };
            let restart =
                events[lost..].iter().find(|event| matches!(event.fault, HostFault::Restart(_)));
            let refilled_at = restart.unwrap().at + budget.refill_time;
            for event in events.iter().filter(|event| event.at > events[lost].at) {
                let takes_down = matches!(event.fault, HostFault::Crash(_) | HostFault::Pause(_));
                assert!(!takes_down || event.at > refilled_at, "{event} in\n{schedule}");
            }
        }
    }
}
