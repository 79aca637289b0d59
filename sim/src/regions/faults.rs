//! Generates the faults of three regions: nodes crash and are paused, complete regions lose power
//! or are isolated, links between regions are partitioned one way or both ways or become slow, and
//! clocks differ by up to 20 seconds.
//!
//! The number of hosts that are down at the same time is not limited, because synced data survives
//! any number of crashes. Only a [`DataLoss`] or a [`RegionLoss`] destroys stores.

use super::{FORMATION_TIME, HOST_COUNT, hosts_in_region, region_of_host};
use crate::{
    conflicts::REGIONS,
    faults::{FaultSchedule, Host, HostFault, ScheduledFault},
    random::Random,
};
use std::{ops::Range, time::Duration};

/// The time between two faults, in microseconds.
const TIME_BETWEEN_FAULTS: Range<u64> = 100_000..2_500_000;
/// The duration of short faults, in microseconds.
const SHORT_FAULT: Range<u64> = 50_000..1_500_000;
const LONG_FAULT: Range<u64> = 1_500_000..12_000_000;
const LONG_FAULT_PERCENT: u64 = 35;
/// The largest clock error of a region, ahead or behind, in milliseconds.
const MAX_CLOCK_ERROR_MILLIS: u64 = 10_000;
/// No two clocks differ by so much.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_millis(2 * MAX_CLOCK_ERROR_MILLIS + 1_000);
/// The latency of slow links, in milliseconds.
const SLOW_LATENCY_MILLIS: Range<u64> = 20..400;

/// A region is cut off, loses the stores of up to two nodes, and stays cut off for a while. So it has writes that no
/// other region has, and cannot recover at once.
#[derive(Debug, Clone)]
pub struct DataLoss {
    pub region: usize,
    /// When the nodes are down.
    pub outage: Range<Duration>,
    isolation: Range<Duration>,
}

impl DataLoss {
    pub fn from_seed(seed: u64) -> Self {
        let mut random = Random::for_purpose(seed, "data loss");
        let mut seconds = |range: Range<u64>| {
            Duration::from_millis(random.next_in(1_000 * range.start..1_000 * range.end))
        };
        let start = FORMATION_TIME + seconds(6..12);
        let outage = start..start + seconds(1..2);
        let isolation = outage.start - seconds(0..4)..outage.end + seconds(1..9);
        Self { region: usize::from(random.next_chance(25)), outage, isolation }
    }

    fn hosts(&self) -> Vec<Host> {
        let mut hosts: Vec<_> = hosts_in_region(self.region).collect();
        hosts.split_off(hosts.len().saturating_sub(2))
    }

    fn faults(&self) -> impl Iterator<Item = ScheduledFault> {
        let isolations = TemporaryFault::IsolateRegion(self.region).faults().into_iter();
        let losses = self
            .hosts()
            .into_iter()
            .flat_map(|host| HostFault::LoseStore(host).during(&self.outage));
        isolations.flat_map(|fault| fault.during(&self.isolation)).chain(losses)
    }

    fn excludes(&self, hosts: &[Host], span: &Range<Duration>) -> bool {
        span.start <= self.outage.end
            && span.end >= self.outage.start
            && self.hosts().iter().any(|host| hosts.contains(host))
    }
}

/// A region with a single node crashes, and never starts again.
#[derive(Debug, Clone, Copy)]
pub struct RegionLoss {
    pub region: usize,
    pub at: Duration,
}

impl RegionLoss {
    pub fn from_seed(seed: u64) -> Self {
        let mut random = Random::for_purpose(seed, "region loss");
        let at = FORMATION_TIME + Duration::from_millis(random.next_in(4_000..14_000));
        Self { region: random.next_in(1..REGIONS.len() as u64) as usize, at }
    }

    pub fn add_to(self, schedule: &FaultSchedule) -> FaultSchedule {
        let mut events = schedule.events().to_vec();
        for host in hosts_in_region(self.region) {
            let crash = HostFault::Crash(host);
            let stops_or_starts = |fault: HostFault| fault == crash || fault == crash.recovery();
            events.retain(|event| event.at < self.at || !stops_or_starts(event.fault));
            let last = events.iter().rfind(|event| stops_or_starts(event.fault));
            if last.is_none_or(|event| event.fault != crash) {
                events.push(ScheduledFault { at: self.at, fault: crash });
            }
        }
        FaultSchedule::new(events)
    }
}

/// A fault that ends after some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TemporaryFault {
    OfHost(HostFault),
    PowerLoss(usize),
    IsolateRegion(usize),
    Partition(usize, usize),
    PartitionOneWay(usize, usize),
    SlowNetwork(usize, usize, i64),
    /// Slows down the links between the nodes of the first region, so that they commit late. The
    /// other regions have only one node.
    SlowFirstRegion(i64),
    ClockError(usize, i64),
}

impl TemporaryFault {
    fn random(random: &mut Random) -> Self {
        let host = Host(random.next_below(HOST_COUNT as u64) as usize);
        let region = random.next_below(REGIONS.len() as u64) as usize;
        let step = 1 + random.next_below(REGIONS.len() as u64 - 1) as usize;
        let other = (region + step) % REGIONS.len();
        let latency_millis = random.next_in(SLOW_LATENCY_MILLIS).cast_signed();
        let clock_error_millis = random.next_below(2 * MAX_CLOCK_ERROR_MILLIS).cast_signed()
            - MAX_CLOCK_ERROR_MILLIS as i64;
        match random.next_below(23) {
            0..5 => Self::OfHost(HostFault::Crash(host)),
            5..8 => Self::OfHost(HostFault::Pause(host)),
            8..10 => Self::PowerLoss(region),
            10..13 => Self::IsolateRegion(region),
            13..15 => Self::Partition(region, other),
            15..17 => Self::PartitionOneWay(region, other),
            17 => Self::SlowNetwork(region, other, latency_millis),
            18..21 => Self::SlowFirstRegion(latency_millis),
            _ => Self::ClockError(region, clock_error_millis),
        }
    }

    /// The hosts that the fault takes down. They must be up when it begins.
    fn affected_hosts(self) -> Vec<Host> {
        match self {
            Self::OfHost(HostFault::Crash(host) | HostFault::Pause(host)) => vec![host],
            Self::PowerLoss(region) => hosts_in_region(region).collect(),
            _ => Vec::new(),
        }
    }

    /// The faults of single hosts and links that this fault consists of.
    fn faults(self) -> Vec<HostFault> {
        match self {
            Self::OfHost(fault) => vec![fault],
            Self::PowerLoss(region) => hosts_in_region(region).map(HostFault::Crash).collect(),
            Self::IsolateRegion(region) => {
                let others =
                    (0..HOST_COUNT).map(Host).filter(|host| region_of_host(*host) != region);
                let isolate_from = |other| {
                    hosts_in_region(region).map(move |host| HostFault::Partition(host, other))
                };
                others.flat_map(isolate_from).collect()
            }
            Self::Partition(one, other) => host_pairs(one, other)
                .map(|(one, other)| HostFault::Partition(one, other))
                .collect(),
            Self::PartitionOneWay(from, to) => host_pairs(from, to)
                .map(|(from, to)| HostFault::PartitionOneWay(from, to))
                .collect(),
            Self::SlowNetwork(one, other, millis) => host_pairs(one, other)
                .map(|(one, other)| HostFault::SlowNetwork(one, other, millis))
                .collect(),
            Self::SlowFirstRegion(millis) => host_pairs(0, 0)
                .filter(|(one, other)| one < other)
                .map(|(one, other)| HostFault::SlowNetwork(one, other, millis))
                .collect(),
            Self::ClockError(region, millis) => {
                hosts_in_region(region).map(|host| HostFault::SetClock(host, millis)).collect()
            }
        }
    }
}

fn host_pairs(first_region: usize, second_region: usize) -> impl Iterator<Item = (Host, Host)> {
    hosts_in_region(first_region).flat_map(move |host| {
        hosts_in_region(second_region).map(move |other_host| (host, other_host))
    })
}

/// Generates the schedule of `seed`. All faults begin and end within `period`.
pub fn generate(seed: u64, period: &Range<Duration>, loss: Option<&DataLoss>) -> FaultSchedule {
    let mut random = Random::for_purpose(seed, "faults of regions");
    let mut next_outage_from = [Duration::ZERO; HOST_COUNT];
    let mut events: Vec<_> = loss.into_iter().flat_map(DataLoss::faults).collect();
    let mut now = period.start;
    loop {
        now += Duration::from_micros(random.next_in(TIME_BETWEEN_FAULTS));
        let duration_range =
            if random.next_chance(LONG_FAULT_PERCENT) { LONG_FAULT } else { SHORT_FAULT };
        let end = now + Duration::from_micros(random.next_in(duration_range));
        let temporary_fault = TemporaryFault::random(&mut random);
        if now >= period.end {
            return FaultSchedule::new(events);
        }
        let affected = temporary_fault.affected_hosts();
        if end > period.end
            || affected.iter().any(|host| next_outage_from[host.0] >= now)
            || loss.is_some_and(|loss| loss.excludes(&affected, &(now..end)))
        {
            continue;
        }
        affected.iter().for_each(|host| next_outage_from[host.0] = end);
        events.extend(temporary_fault.faults().iter().flat_map(|fault| fault.during(&(now..end))));
    }
}

/// Also sets the clocks of the first region ahead for `period`, unless another fault sets them meanwhile.
pub fn with_fast_clocks(schedule: &FaultSchedule, period: &Range<Duration>) -> FaultSchedule {
    let faults = TemporaryFault::ClockError(0, MAX_CLOCK_ERROR_MILLIS.cast_signed()).faults();
    let added = faults.iter().flat_map(|fault| fault.during(period));
    FaultSchedule::new(added.chain(schedule.events().iter().copied()).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn hosts_go_down_once_at_a_time_and_all_faults_end() {
        let during = Duration::from_secs(12)..Duration::from_secs(42);
        let mut kinds = BTreeSet::new();
        for seed in 0..100 {
            let schedule = generate(
                seed,
                &during,
                (seed % 2 == 0).then(|| DataLoss::from_seed(seed)).as_ref(),
            );
            let mut down = BTreeSet::new();
            let mut partitioned = BTreeSet::new();
            for event in schedule.events() {
                assert!(event.at >= during.start && event.at <= during.end);
                let text = event.fault.to_string();
                kinds.insert(text.split(' ').next().unwrap().to_owned());
                match event.fault {
                    HostFault::Crash(host)
                    | HostFault::Pause(host)
                    | HostFault::LoseStore(host) => {
                        assert!(down.insert(host), "{schedule}");
                    }
                    HostFault::Restart(host) | HostFault::Resume(host) => {
                        assert!(down.remove(&host), "{schedule}");
                    }
                    HostFault::Partition(one, other) => drop(partitioned.insert((one, other))),
                    HostFault::Repair(one, other) => drop(partitioned.remove(&(one, other))),
                    _ => {}
                }
            }
            assert!(down.is_empty(), "{schedule}");
        }
        assert_eq!(kinds.len(), 12, "{kinds:?}");
    }
}
