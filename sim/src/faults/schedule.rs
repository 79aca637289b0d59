//! Fault schedules and their text format.

use std::{fmt, str::FromStr, time::Duration};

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

/// A line is not a valid fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid fault; write SECONDS.MICROS (with six digits after the point), followed by crash, restart, lose-disk, lose-store, pause or resume HOST, \
     partition, repair, partition-one-way, repair-one-way or end-slow HOST HOST, slow HOST HOST MILLIS, \
     or set-clock HOST MILLIS"
)]
pub struct ParseScheduleError(String);

impl FromStr for FaultSchedule {
    type Err = ParseScheduleError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let parse_line =
            |line: &str| parse(line).ok_or_else(|| ParseScheduleError(line.to_owned()));
        lines.map(parse_line).collect::<Result<_, _>>().map(Self::new)
    }
}

fn parse(line: &str) -> Option<ScheduledFault> {
    let mut words = line.split_whitespace();
    let (seconds, micros) = words.next()?.split_once('.')?;
    let micros: u32 = (micros.len() == 6).then(|| micros.parse().ok())??;
    let at = Duration::new(seconds.parse().ok()?, micros * 1_000);
    let name = words.next()?;
    let numbers: Option<Vec<i64>> = words.map(|word| word.parse().ok()).collect();
    let fault = match &numbers?[..] {
        [host] => parse_host_fault(name, parse_host(*host)?)?,
        [host, millis] if name == "set-clock" => HostFault::SetClock(parse_host(*host)?, *millis),
        [one, other, millis] if name == "slow" && *millis >= 0 => {
            HostFault::SlowNetwork(parse_host(*one)?, parse_host(*other)?, *millis)
        }
        [one, other] => parse_link_fault(name, parse_host(*one)?, parse_host(*other)?)?,
        _ => return None,
    };
    Some(ScheduledFault { at, fault })
}

fn parse_host(number: i64) -> Option<Host> {
    usize::try_from(number).ok().map(Host)
}

fn parse_host_fault(name: &str, host: Host) -> Option<HostFault> {
    Some(match name {
        "crash" => HostFault::Crash(host),
        "restart" => HostFault::Restart(host),
        "lose-disk" => HostFault::LoseDisk(host),
        "lose-store" => HostFault::LoseStore(host),
        "pause" => HostFault::Pause(host),
        "resume" => HostFault::Resume(host),
        _ => return None,
    })
}

fn parse_link_fault(name: &str, one: Host, other: Host) -> Option<HostFault> {
    Some(match name {
        "partition" => HostFault::Partition(one, other),
        "repair" => HostFault::Repair(one, other),
        "partition-one-way" => HostFault::PartitionOneWay(one, other),
        "repair-one-way" => HostFault::RepairOneWay(one, other),
        "end-slow" => HostFault::EndSlowNetwork(one, other),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "0.500000 crash 1\n\
                        1.000001 partition 0 2\n\
                        2.000000 restart 1\n\
                        2.500000 lose-disk 0\n\
                        3.000000 pause 2\n\
                        3.250000 resume 2\n\
                        4.000000 partition-one-way 2 0\n\
                        4.500000 repair-one-way 2 0\n\
                        5.000000 lose-store 1\n\
                        6.000000 set-clock 0 -2500\n\
                        7.000000 slow 0 2 300\n\
                        8.000000 end-slow 0 2\n\
                        9.000000 repair 0 2\n";

    #[test]
    fn printed_schedule_parses_back() {
        let schedule: FaultSchedule = TEXT.parse().unwrap();
        assert_eq!(schedule.to_string(), TEXT);
        for wrong in [
            "1 crash 1",
            "1.000000 crash",
            "1.000000 crash 1 2",
            "1.000000 burn 1",
            "1.5 crash 1",
            "1.000000 crash -1",
            "1.000000 set-clock 1",
            "1.000000 partition-one-way 1",
            "1.000000 slow 0 1",
            "1.000000 slow 0 1 -5",
        ] {
            assert!(wrong.parse::<FaultSchedule>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn each_fault_is_due_exactly_once() {
        let schedule: FaultSchedule = TEXT.parse().unwrap();
        let step = Duration::from_millis(100);
        let due: Vec<HostFault> = (0..100)
            .flat_map(|tick| schedule.between(step * tick, step * (tick + 1)).collect::<Vec<_>>())
            .collect();
        assert_eq!(due.len(), schedule.events().len());
        assert_eq!(due[0], HostFault::Crash(Host(1)));
    }
}
