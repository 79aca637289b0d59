//! An injected bug that no protocol survives: all disks lose writes that they reported as synced.
//!
//! The replicas agree with each other afterwards, so only the final reads of the clients can show the
//! loss.

use super::faults::{FaultTimes, NODES, RegionFaults};
use crate::{
    faults::{FaultSchedule, Host, HostFault},
    simulation::{HostResult, SimulatedMachine},
};
use tokio::time::{Instant, sleep_until};

/// Plans a crash of all hosts after the load, and no other fault.
pub fn plan_faults(times: &FaultTimes) -> RegionFaults {
    let outage = times.final_crashes_at..times.healed_at;
    let crashes = (0..NODES).flat_map(|host| HostFault::Crash(Host(host)).during(&outage));
    RegionFaults { schedule: FaultSchedule::new(crashes.collect()), ..RegionFaults::default() }
}

/// While the hosts are down, discards what their disks stored since the fault period began.
pub async fn lose_writes(machines: Vec<SimulatedMachine>, times: FaultTimes) -> HostResult {
    let start = Instant::now();
    sleep_until(start + times.fault_period.start).await;
    let snapshots: Vec<_> = machines.iter().map(SimulatedMachine::snapshot_volume).collect();
    sleep_until(start + (times.final_crashes_at + times.healed_at) / 2).await;
    for (machine, snapshot) in machines.iter().zip(&snapshots) {
        machine.restore_volume(snapshot);
    }
    Ok(())
}
