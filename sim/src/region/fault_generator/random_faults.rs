//! Random faults: crashes, pauses and partitions. Several of them may be active at once.

use super::scenario::{OutageKind, RandomScenario};
use crate::{
    faults::{Host, HostFault},
    random::Random,
    region::faults::{NODES, random_duration},
};
use std::{ops::Range, time::Duration};

/// Adds random faults until `end`.
pub fn generate(random: &mut Random, scenario: &mut RandomScenario, end: Duration) {
    let period = scenario.now..end;
    for host in (0..NODES).map(Host) {
        add_outages(random, scenario, host, &period);
    }
    add_partitions(random, scenario, &period);
    scenario.now = end;
}

/// Adds crashes and pauses of a host, one after the other. Most of them are too short for a
/// promotion.
fn add_outages(
    random: &mut Random,
    scenario: &mut RandomScenario,
    host: Host,
    period: &Range<Duration>,
) {
    let mut now = period.start;
    loop {
        let begin = now + random_duration(random, 1_000_000..14_000_000);
        let duration = if random.next_chance(60) {
            random_duration(random, 30_000..1_000_000)
        } else {
            random_duration(random, 1_000_000..5_000_000)
        };
        let is_crash = random.next_chance(65);
        let outage_period = begin..begin + duration;
        if outage_period.end > period.end {
            return;
        }
        now = outage_period.end;
        let outage = if is_crash { OutageKind::Crash } else { OutageKind::Pause };
        scenario.disable_host(outage, host, &outage_period);
    }
}

/// Adds partitions between nodes. Most follow each other, and some overlap.
fn add_partitions(random: &mut Random, scenario: &mut RandomScenario, period: &Range<Duration>) {
    let pairs = [(0, 1), (0, 2), (1, 2)].map(|(one, other)| (Host(one), Host(other)));
    let mut next_partition_from = pairs.map(|_| period.start);
    let mut now = period.start;
    loop {
        let begin = now + random_duration(random, 300_000..5_000_000);
        let end = begin + random_duration(random, 50_000..5_000_000);
        let index = random.next_below(3) as usize;
        let is_swapped = random.next_chance(50);
        let is_one_way = random.next_chance(40);
        if end > period.end {
            return;
        }
        now = if random.next_chance(70) { end } else { begin };
        if begin < next_partition_from[index] {
            continue;
        }
        next_partition_from[index] = end + Duration::from_millis(2);
        let (one, other) = pairs[index];
        let (one, other) = if is_swapped { (other, one) } else { (one, other) };
        let fault = if is_one_way { HostFault::PartitionOneWay } else { HostFault::Partition };
        scenario.add_temporary_fault(&(begin..end), fault(one, other));
    }
}
