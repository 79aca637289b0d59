//! The faults, their names, and schedules of them.

use std::{fmt, ops::Range, time::Duration};

/// The number of a host, counted from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Host(pub usize);

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A fault of hosts, links or clocks, or the end of such a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HostFault {
    /// The process ends immediately; writes that were not synced are lost.
    Crash(Host),
    Restart(Host),
    /// The process ends immediately and its disk is lost.
    LoseDisk(Host),
    /// The process ends immediately and the files of its store are lost; its other files stay.
    LoseStore(Host),
    /// Messages between the two hosts are lost.
    Partition(Host, Host),
    /// Ends [`Self::Partition`].
    Repair(Host, Host),
    /// Messages from the first to the second host are lost; the other direction works.
    PartitionOneWay(Host, Host),
    /// Ends [`Self::PartitionOneWay`].
    RepairOneWay(Host, Host),
    /// The process is frozen.
    Pause(Host),
    Resume(Host),
    /// Messages between the two hosts take this many milliseconds.
    SlowNetwork(Host, Host, i64),
    /// The latency between the two hosts is normal again.
    EndSlowNetwork(Host, Host),
    /// The wall clock of the host is wrong by this many milliseconds from now on.
    SetClock(Host, i64),
}

impl HostFault {
    /// Returns the event that ends this fault.
    ///
    /// # Panics
    ///
    /// If this is the end of a fault.
    pub fn recovery(self) -> Self {
        match self {
            Self::Crash(host) | Self::LoseDisk(host) | Self::LoseStore(host) => Self::Restart(host),
            Self::Partition(one, other) => Self::Repair(one, other),
            Self::PartitionOneWay(from, to) => Self::RepairOneWay(from, to),
            Self::Pause(host) => Self::Resume(host),
            Self::SlowNetwork(one, other, _) => Self::EndSlowNetwork(one, other),
            Self::SetClock(host, _) => Self::SetClock(host, 0),
            Self::Restart(_)
            | Self::Repair(..)
            | Self::RepairOneWay(..)
            | Self::Resume(_)
            | Self::EndSlowNetwork(..) => panic!("\"{self}\" is no fault"),
        }
    }

    /// Schedules this fault at the start of `span`, and its recovery at the end.
    pub fn during(self, span: &Range<Duration>) -> [ScheduledFault; 2] {
        [(span.start, self), (span.end, self.recovery())]
            .map(|(at, fault)| ScheduledFault { at, fault })
    }
}

/// A fault after which a volume looks healthy and is not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeFaultKind {
    /// A snapshot replaces the volume while the host is down.
    RolledBack,
    /// The newest segments of each log in a folder are deleted while the host is down.
    SegmentsDeleted { folder: &'static str, count: usize },
    /// Another host starts from a snapshot while the first one runs.
    SecondProcess,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScheduledFault {
    /// Time since the start.
    pub at: Duration,
    pub fault: HostFault,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FaultSchedule {
    events: Vec<ScheduledFault>,
}

impl FaultSchedule {
    /// Creates a schedule. Faults with the same time keep their order.
    pub fn new(mut events: Vec<ScheduledFault>) -> Self {
        events.sort_by_key(|event| event.at);
        Self { events }
    }

    /// The faults, earliest first.
    pub fn events(&self) -> &[ScheduledFault] {
        &self.events
    }

    /// The faults later than `from` and no later than `to`.
    pub fn between(&self, from: Duration, to: Duration) -> impl Iterator<Item = HostFault> + '_ {
        let start = self.events.partition_point(|event| event.at <= from);
        self.events[start..].iter().take_while(move |event| event.at <= to).map(|event| event.fault)
    }
}

impl fmt::Display for HostFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crash(host) => write!(f, "crash {host}"),
            Self::Restart(host) => write!(f, "restart {host}"),
            Self::LoseDisk(host) => write!(f, "lose-disk {host}"),
            Self::LoseStore(host) => write!(f, "lose-store {host}"),
            Self::Partition(one, other) => write!(f, "partition {one} {other}"),
            Self::Repair(one, other) => write!(f, "repair {one} {other}"),
            Self::PartitionOneWay(from, to) => write!(f, "partition-one-way {from} {to}"),
            Self::RepairOneWay(from, to) => write!(f, "repair-one-way {from} {to}"),
            Self::Pause(host) => write!(f, "pause {host}"),
            Self::Resume(host) => write!(f, "resume {host}"),
            Self::SlowNetwork(one, other, millis) => write!(f, "slow {one} {other} {millis}"),
            Self::EndSlowNetwork(one, other) => write!(f, "end-slow {one} {other}"),
            Self::SetClock(host, millis) => write!(f, "set-clock {host} {millis}"),
        }
    }
}

impl fmt::Display for ScheduledFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06} {}", self.at.as_secs(), self.at.subsec_micros(), self.fault)
    }
}

/// Prints one fault per line: its time in seconds, its name and its hosts.
impl fmt::Display for FaultSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.events.iter().try_for_each(|event| writeln!(f, "{event}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_schedule() -> FaultSchedule {
        let at = Duration::from_millis;
        let partition = HostFault::Partition(Host(0), Host(2)).during(&(at(1_000)..at(9_000)));
        let crash = HostFault::Crash(Host(1)).during(&(at(500)..at(2_050)));
        FaultSchedule::new([partition, crash].concat())
    }

    #[test]
    fn schedule_prints_faults_and_recoveries_in_chronological_order() {
        let expected = "0.500000 crash 1\n1.000000 partition 0 2\n\
                        2.050000 restart 1\n9.000000 repair 0 2\n";
        assert_eq!(create_schedule().to_string(), expected);
    }

    #[test]
    fn each_fault_is_due_exactly_once() {
        let schedule = create_schedule();
        let step = Duration::from_millis(100);
        let due: Vec<HostFault> = (0..100)
            .flat_map(|tick| schedule.between(step * tick, step * (tick + 1)).collect::<Vec<_>>())
            .collect();
        assert_eq!(due.len(), schedule.events().len());
        assert_eq!(due[0], HostFault::Crash(Host(1)));
    }
}
