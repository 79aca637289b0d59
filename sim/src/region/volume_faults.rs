//! Faults after which a disk looks healthy and is not: a volume that is put back from a snapshot,
//! deleted segments, and a second process on a copy. Each of them hits the store and the Raft logs.

use super::{
    RegionInjectedBug,
    coverage::{self, RareStateCounts},
    faults::{NODES, VolumeFault},
    operator::has_other_in_sync_replicas,
    scenario_driver::ScenarioDriver,
};
use crate::{
    faults::{Host, VolumeFaultKind},
    simulation::{
        HostResult, NodeLog, SimulatedMachine,
        node::{NodeViolationError, advertise_host},
    },
};
use node::{components::Components, config::NodeConfig};
use std::{cell::RefCell, rc::Rc, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};

/// The host of the second process, and its name.
pub const COPY_HOST: (Host, &str) = (Host(NODES), "copy");
/// The time within which a second process must stop.
pub const COPY_LIFETIME: Duration = Duration::from_secs(18);

/// A fault with the parts of a region that it needs.
#[derive(Clone)]
pub struct VolumeFaultContext {
    pub fault: VolumeFault,
    pub injected_bug: Option<RegionInjectedBug>,
    /// The machine of the fault's host.
    pub machine: SimulatedMachine,
    pub node_log: NodeLog,
    pub rare_states: Rc<RefCell<RareStateCounts>>,
}

impl VolumeFaultContext {
    /// Damages the volume while its host is down, if the other nodes have an in-sync replica of
    /// every shard.
    pub async fn damage_volume(self) -> HostResult {
        let start = Instant::now();
        sleep_until(start + self.fault.snapshot_at).await;
        let snapshot = self.machine.snapshot_volume();
        sleep_until(start + self.fault.at).await;
        if !has_other_in_sync_replicas(&self.node_log.lines(), self.machine.node_id()) {
            return Ok(());
        }
        let state = match self.fault.kind {
            VolumeFaultKind::RolledBack => {
                self.machine.restore_volume(&snapshot);
                coverage::VOLUME_ROLLED_BACK
            }
            VolumeFaultKind::SegmentsDeleted { folder, count } => {
                self.machine.delete_newest_segments(folder, count);
                if self.injected_bug == Some(RegionInjectedBug::SegmentsAreNotListed) {
                    self.machine.delete_manifests();
                }
                coverage::SEGMENTS_DELETED
            }
            VolumeFaultKind::SecondProcess => return Ok(()),
        };
        self.rare_states.borrow_mut().add(state, 1);
        Ok(())
    }

    /// The software of [`COPY_HOST`]: a node on a copy of the volume, with the settings of the
    /// original and addresses of its own. The run fails unless it stops and says why.
    pub async fn run_copy(
        self,
        mut config: NodeConfig,
        build_components: impl FnOnce(SimulatedMachine) -> Components,
        driver: ScenarioDriver,
    ) -> HostResult {
        let start = Instant::now();
        sleep_until(start + self.fault.snapshot_at).await;
        let copy = self.machine.snapshot_volume();
        sleep_until(start + self.fault.at).await;
        config.advertise = advertise_host(COPY_HOST.1);
        let run = async {
            match node::start(config, build_components(copy)).await {
                Ok(mut running) => running.wait_for_failure().await.to_string(),
                Err(error) => error.to_string(),
            }
        };
        let reason = timeout(COPY_LIFETIME, run).await;
        let reason = reason.map_err(|_| NodeViolationError::SecondProcess)?;
        if !reason.contains("a copy of the other's data directory") {
            return Err(format!("the second process stopped for another reason: {reason}").into());
        }
        driver.crash(COPY_HOST.0);
        let mut rare_states = self.rare_states.borrow_mut();
        rare_states.add(coverage::SECOND_PROCESS_STOPPED, 1);
        Ok(())
    }
}
