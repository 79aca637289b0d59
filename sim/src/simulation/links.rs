//! The state of every link: connected, paused or partitioned, in one or both directions. turmoil
//! has one state per link, so this table computes the state of a link with overlapping pauses and
//! partitions.

use crate::faults::{Host, HostFault};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SimulatedLink {
    /// Whether messages wait until the link resumes.
    pub is_paused: bool,
    /// The directions in which messages are lost. It is independent of `is_paused`.
    pub partition: LinkPartition,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LinkPartition {
    /// Messages pass in both directions.
    #[default]
    None,
    /// Messages from the first to the second host are lost.
    OneWay(usize, usize),
    /// Messages in both directions are lost.
    Both,
}

/// A state change that turmoil must apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkChange {
    /// The numbers of the two hosts.
    pub ends: (usize, usize),
    /// The old state.
    pub before: SimulatedLink,
    /// The new state.
    pub after: SimulatedLink,
}

/// The state of all links of a simulation.
#[derive(Debug, Default)]
pub struct LinkTable {
    paused: BTreeSet<usize>,
    /// Pairs that are partitioned in both directions, the smaller host number first.
    partitioned: BTreeSet<(usize, usize)>,
    /// Directions that are partitioned on their own.
    one_way: BTreeSet<(usize, usize)>,
    last_states: BTreeMap<(usize, usize), SimulatedLink>,
}

impl LinkTable {
    /// Applies a fault in a simulation of `host_count` hosts and returns the links that it changes.
    pub fn apply_fault(&mut self, fault: HostFault, host_count: usize) -> Vec<LinkChange> {
        match fault {
            HostFault::Pause(Host(host)) => {
                self.paused.insert(host);
            }
            HostFault::Resume(Host(host)) => {
                self.paused.remove(&host);
            }
            HostFault::Partition(one, other) => {
                self.partitioned.insert(ordered_pair(one, other));
            }
            HostFault::Repair(one, other) => {
                self.partitioned.remove(&ordered_pair(one, other));
            }
            HostFault::PartitionOneWay(from, to) => {
                self.one_way.insert((from.0, to.0));
            }
            HostFault::RepairOneWay(from, to) => {
                self.one_way.remove(&(from.0, to.0));
            }
            HostFault::Crash(_)
            | HostFault::Restart(_)
            | HostFault::LoseDisk(_)
            | HostFault::LoseStore(_)
            | HostFault::SlowNetwork(..)
            | HostFault::EndSlowNetwork(..)
            | HostFault::SetClock(..) => return Vec::new(),
        }
        let pairs =
            (0..host_count).flat_map(|one| (one + 1..host_count).map(move |other| (one, other)));
        let changes = pairs.filter_map(|(one, other)| {
            let ends = (one, other);
            let before = self.last_states.get(&ends).copied().unwrap_or_default();
            let after = self.link_state(one, other);
            (before != after).then_some(LinkChange { ends, before, after })
        });
        let changes: Vec<LinkChange> = changes.collect();
        self.last_states.extend(changes.iter().map(|change| (change.ends, change.after)));
        changes
    }

    fn link_state(&self, one: usize, other: usize) -> SimulatedLink {
        let is_forward_lost = self.one_way.contains(&(one, other));
        let is_backward_lost = self.one_way.contains(&(other, one));
        let partition =
            if self.partitioned.contains(&(one, other)) || (is_forward_lost && is_backward_lost) {
                LinkPartition::Both
            } else if is_forward_lost {
                LinkPartition::OneWay(one, other)
            } else if is_backward_lost {
                LinkPartition::OneWay(other, one)
            } else {
                LinkPartition::None
            };
        let is_host_paused = self.paused.contains(&one) || self.paused.contains(&other);
        SimulatedLink { is_paused: is_host_paused && partition != LinkPartition::Both, partition }
    }
}

fn ordered_pair(one: Host, other: Host) -> (usize, usize) {
    (one.0.min(other.0), one.0.max(other.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONNECTED: SimulatedLink =
        SimulatedLink { is_paused: false, partition: LinkPartition::None };
    const PAUSED: SimulatedLink = SimulatedLink { is_paused: true, ..CONNECTED };

    fn partitioned_link(partition: LinkPartition) -> SimulatedLink {
        SimulatedLink { partition, ..CONNECTED }
    }

    fn change(ends: (usize, usize), from: SimulatedLink, to: SimulatedLink) -> LinkChange {
        LinkChange { ends, before: from, after: to }
    }

    #[test]
    fn pause_and_partition_of_one_link_end_independently() {
        let mut links = LinkTable::default();
        let one = Host(0);
        let other = Host(1);
        let paused = links.apply_fault(HostFault::Pause(one), 3);
        let pause_of = |ends| change(ends, CONNECTED, PAUSED);
        assert_eq!(paused, [pause_of((0, 1)), pause_of((0, 2))]);
        let partitioned = links.apply_fault(HostFault::Partition(other, one), 3);
        assert_eq!(partitioned, [change((0, 1), PAUSED, partitioned_link(LinkPartition::Both))]);
        let resumed = links.apply_fault(HostFault::Resume(one), 3);
        assert_eq!(resumed, [change((0, 2), PAUSED, CONNECTED)]);
        let repaired = links.apply_fault(HostFault::Repair(one, other), 3);
        assert_eq!(repaired, [change((0, 1), partitioned_link(LinkPartition::Both), CONNECTED)]);
    }

    #[test]
    fn one_way_partition_of_a_link_overlaps_with_a_pause() {
        let mut links = LinkTable::default();
        let one = Host(0);
        let other = Host(1);
        let one_way = LinkPartition::OneWay(1, 0);
        let partitioned = links.apply_fault(HostFault::PartitionOneWay(other, one), 2);
        assert_eq!(partitioned, [change((0, 1), CONNECTED, partitioned_link(one_way))]);
        let paused = links.apply_fault(HostFault::Pause(one), 2);
        let paused_one_way = SimulatedLink { is_paused: true, partition: one_way };
        assert_eq!(paused, [change((0, 1), partitioned_link(one_way), paused_one_way)]);
        let partitioned = links.apply_fault(HostFault::PartitionOneWay(one, other), 2);
        assert_eq!(
            partitioned,
            [change((0, 1), paused_one_way, partitioned_link(LinkPartition::Both))]
        );
        let repaired = links.apply_fault(HostFault::RepairOneWay(one, other), 2);
        assert_eq!(
            repaired,
            [change((0, 1), partitioned_link(LinkPartition::Both), paused_one_way)]
        );
    }
}
