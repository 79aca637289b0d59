//! The faults of a run in one region, and the random choices that all kinds of scenario make.
//! `fault_generator` and `sequential_faults` generate the faults.

use crate::{
    faults::{FaultSchedule, Host, PowerLoss, VolumeFaultKind},
    random::Random,
};
use std::{fmt, ops::Range, time::Duration};

/// The number of nodes. The host numbers of clients follow those of the nodes.
pub const NODES: usize = 3;

/// The loss of a disk while its host is down. It happens only if other nodes have all data of the
/// disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskLoss {
    pub host: Host,
    /// When the operator checks the other nodes. The host is down at this time.
    pub checked_at: Duration,
    /// When the host restarts.
    pub restarts_at: Duration,
    /// Whether only the files of the store are lost, and the other files of the node are not.
    pub is_store_only: bool,
    /// Whether the host restarts before the others declare it dead.
    pub is_replaced_quickly: bool,
}

/// A fault of the volume of a host. A run has at most one, and then loses no disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeFault {
    pub host: Host,
    pub kind: VolumeFaultKind,
    /// When the snapshot of the volume is taken.
    pub snapshot_at: Duration,
    pub at: Duration,
}

/// A pause of a client. A call that has no response when the pause begins stays open in the
/// history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientPause {
    /// The number of the client, which is the number of the node whose gateway it prefers.
    pub client: usize,
    pub span: Range<Duration>,
}

/// A fault that is injected when the in-sync set of a shard grows: its primary is isolated before
/// it learns of the growth.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultTrigger {
    /// The period in which the trigger can fire.
    pub active_during: Range<Duration>,
    /// How long the primary is isolated.
    pub duration: Duration,
}

/// The faults of one run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RegionFaults {
    /// The faults of hosts, links and clocks.
    pub schedule: FaultSchedule,
    /// The power losses, in chronological order.
    pub power_losses: Vec<PowerLoss>,
    pub lost_disk: Option<DiskLoss>,
    pub volume_fault: Option<VolumeFault>,
    /// The pauses of clients.
    pub client_pauses: Vec<ClientPause>,
    /// The triggers that isolate primaries, in chronological order.
    pub triggers: Vec<FaultTrigger>,
}

impl fmt::Display for RegionFaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.schedule.fmt(f)?;
        for PowerLoss { host, at, .. } in &self.power_losses {
            writeln!(f, "{:.6} lose-power {host}", at.as_secs_f64())?;
        }
        if let Some(loss) = self.lost_disk {
            let check_seconds = loss.checked_at.as_secs_f64();
            writeln!(
                f,
                "{check_seconds:.6} lose-disk {} if the other nodes have all its data",
                loss.host
            )?;
        }
        if let Some(fault) = self.volume_fault {
            let at = fault.at.as_secs_f64();
            let snapshot_at = fault.snapshot_at.as_secs_f64();
            let VolumeFault { host, kind, .. } = fault;
            writeln!(f, "{at:.6} {kind:?} {host}, snapshot at {snapshot_at:.6}")?;
        }
        for ClientPause { client, span } in &self.client_pauses {
            let start = span.start.as_secs_f64();
            let end = span.end.as_secs_f64();
            writeln!(f, "{start:.6} pause client {client} until {end:.6}")?;
        }
        for FaultTrigger { active_during: armed, duration } in &self.triggers {
            let start = armed.start.as_secs_f64();
            let end = armed.end.as_secs_f64();
            writeln!(
                f,
                "{start:.6} until {end:.6} isolate a primary whose in-sync set grows, for {duration:?}"
            )?;
        }
        Ok(())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultTimes {
    /// The period in which random scenarios and their faults take place.
    pub fault_period: Range<Duration>,
    /// When hosts crash for the last time.
    pub final_crashes_at: Duration,
    /// When all faults are healed.
    pub healed_at: Duration,
}

/// Returns a random duration in this range.
pub fn random_duration(random: &mut Random, micros: Range<u64>) -> Duration {
    Duration::from_micros(random.next_in(micros))
}

/// Returns all hosts in random order.
pub fn shuffle_hosts(random: &mut Random) -> [Host; NODES] {
    let first = random.next_below(NODES as u64) as usize;
    let step = 1 + random.next_below(2) as usize;
    [0, 1, 2].map(|index| Host((first + index * step) % NODES))
}
