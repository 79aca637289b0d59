//! A random fault scenario under construction: its faults, and the time up to which faults were
//! added. A scenario ends when all its faults are healed.

use crate::{
    faults::{Host, HostFault, ScheduledFault},
    random::Random,
    region::faults::{ClientPause, DiskLoss, FaultTrigger, NODES, VolumeFault, random_duration},
};
use std::{ops::Range, time::Duration};

/// The faults of a random scenario.
#[derive(Debug)]
pub struct RandomScenario {
    /// When the next fault may begin.
    pub now: Duration,
    /// The faults so far.
    pub events: Vec<ScheduledFault>,
    /// When clients are paused.
    pub client_pauses: Vec<ClientPause>,
    /// Faults that are injected when a node logs a certain message.
    pub triggers: Vec<FaultTrigger>,
    /// The disk that is lost in the scenario, if any.
    pub lost_disk: Option<DiskLoss>,
    pub volume_fault: Option<VolumeFault>,
}

/// How a host becomes unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutageKind {
    Crash,
    /// The host is frozen.
    Pause,
    /// The host is partitioned from the other nodes, but not from clients.
    Isolation,
    /// The other nodes do not receive the messages of the host, but it receives theirs.
    OutboundPartition,
}

impl OutageKind {
    /// Picks a kind at random.
    pub fn random(random: &mut Random) -> Self {
        match random.next_below(4) {
            0 => Self::Crash,
            1 => Self::Pause,
            2 => Self::Isolation,
            _ => Self::OutboundPartition,
        }
    }
}

impl RandomScenario {
    /// Creates an empty scenario that starts at `now`.
    pub const fn new(now: Duration) -> Self {
        Self {
            now,
            events: Vec::new(),
            client_pauses: Vec::new(),
            triggers: Vec::new(),
            lost_disk: None,
            volume_fault: None,
        }
    }

    /// Appends a scenario that starts where this one ends.
    pub fn append(&mut self, scenario: Self) {
        self.now = scenario.now;
        self.events.extend(scenario.events);
        self.client_pauses.extend(scenario.client_pauses);
        self.triggers.extend(scenario.triggers);
        self.lost_disk = self.lost_disk.or(scenario.lost_disk);
        self.volume_fault = self.volume_fault.or(scenario.volume_fault);
    }

    /// Adds a random time without faults.
    pub fn add_quiet_period(&mut self, random: &mut Random, micros: Range<u64>) {
        self.now += random_duration(random, micros);
    }

    pub fn add_fault(&mut self, at: Duration, fault: HostFault) {
        self.events.push(ScheduledFault { at, fault });
    }

    /// Adds a fault at the start of `span`, and its recovery at the end.
    pub fn add_temporary_fault(&mut self, span: &Range<Duration>, fault: HostFault) {
        self.events.extend(fault.during(span));
    }

    /// Crashes a host at the start of `span` and restarts it at the end.
    pub fn crash_host(&mut self, host: Host, span: Range<Duration>) {
        self.add_temporary_fault(&span, HostFault::Crash(host));
    }

    /// Makes a host unavailable during `span`.
    pub fn disable_host(&mut self, outage: OutageKind, host: Host, span: &Range<Duration>) {
        let others = || (0..NODES).map(Host).filter(move |other| *other != host);
        match outage {
            OutageKind::Crash => self.crash_host(host, span.clone()),
            OutageKind::Pause => self.add_temporary_fault(span, HostFault::Pause(host)),
            OutageKind::Isolation => {
                for other in others() {
                    self.add_temporary_fault(span, HostFault::Partition(host, other));
                }
            }
            OutageKind::OutboundPartition => {
                for other in others() {
                    self.add_temporary_fault(span, HostFault::PartitionOneWay(host, other));
                }
            }
        }
    }

    /// Pauses a client during `span`.
    pub fn pause_client(&mut self, client: usize, span: Range<Duration>) {
        self.client_pauses.push(ClientPause { client, span });
    }
}
