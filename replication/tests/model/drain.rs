//! Drains the region and ends the drain again. Each node learns of it at a different time, so the
//! primary may use a drain state that is long outdated.

use super::{
    node::Node,
    simulation::{ReplicaSimulation, ReplicaSimulationAction},
};
use proto::id::{ResidencyId, Revision};
use replication::{ReplicaEvent, ReplicaProtocol, streams::DrainState};

impl Node {
    pub fn update_drain_state(&mut self, drain_state: DrainState) {
        if drain_state.revision > self.drain_state.revision {
            self.drain_state = drain_state;
        }
    }
}

impl ReplicaSimulation {
    pub fn toggle_drain(&mut self) {
        if self.faults_ended {
            return;
        }
        let is_ended = !self.drain_state.is_ended;
        self.change_drain_state(is_ended, 4_000_000);
        let delay = self.rng.between(300_000, 3_000_000);
        self.schedule(delay, ReplicaSimulationAction::ToggleDrain);
    }

    /// Ends the drain, and informs all nodes.
    pub fn end_drain(&mut self) {
        if self.drain_state != DrainState::default() {
            self.change_drain_state(false, 10_000);
        }
    }

    fn change_drain_state(&mut self, is_ended: bool, max_delay: u64) {
        self.drain_state =
            DrainState { revision: Revision(self.drain_state.revision.0 + 1), is_ended };
        for node in 0..3 {
            let delay = self.rng.between(1_000, max_delay);
            self.schedule(delay, ReplicaSimulationAction::UpdateDrainState(node, self.drain_state));
        }
    }

    /// Passes the drain state that the node knows to its replica if that is a primary, as the
    /// driver does periodically.
    pub fn apply_drain_state(&mut self, node: usize) -> Result<(), String> {
        let drain_state = self.nodes[node].drain_state;
        let replica = self.nodes[node].replica.as_ref();
        if drain_state == DrainState::default() || !replica.is_some_and(ReplicaProtocol::can_append)
        {
            return Ok(());
        }
        let before = self.oracle.drain_state();
        if before.is_ended
            && !drain_state.is_ended
            && self.drained_by != Some(self.nodes[node].process_run)
        {
            self.record_state("streams ended by one primary and resumed by another");
        }
        if drain_state.is_ended {
            self.drained_by = Some(self.nodes[node].process_run);
        }
        self.step(node, ReplicaEvent::DrainStateChanged(drain_state, ResidencyId(1)))
    }
}
