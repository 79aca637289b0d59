//! Snapshots between replicas: started, received, and installed or aborted.

use super::simulation::{ReplicaSimulation, ReplicaSimulationAction, Snapshot};
use proto::id::{ProcessRunId, ReplicaId};
use replication::{FencingToken, ReplicaEvent};

impl ReplicaSimulation {
    pub fn send_snapshot(
        &mut self,
        from: usize,
        to: ReplicaId,
        process_run: ProcessRunId,
        fence: FencingToken,
        session: u32,
    ) {
        let sender = &self.nodes[from];
        let replica = sender.replica.as_ref().expect("the node just handled an event");
        let snapshot = Snapshot {
            from,
            from_process_run: sender.process_run,
            to: self.index_of(to.node),
            process_run,
            fence,
            session,
            base: replica.checkpoint().clone(),
        };
        let is_partitioned = self.partitioned[from][snapshot.to];
        if !is_partitioned && !self.rng.chance_per_mille(self.fault_rates.loss) {
            let delay = self.rng.between(500, 50_000);
            self.schedule(delay, ReplicaSimulationAction::Snapshot(snapshot.clone()));
            if self.rng.chance_per_mille(self.fault_rates.repeat * 4) {
                let late = self.rng.between(50_000, 3_000_000);
                self.schedule(late, ReplicaSimulationAction::Snapshot(snapshot.clone()));
            }
        }
        let event = ReplicaEvent::SnapshotEnded { peer: to };
        let delay = self.rng.between(100_000, 500_000);
        let process_run = snapshot.from_process_run;
        self.schedule(
            delay,
            ReplicaSimulationAction::StepReplica { node: from, process_run, event },
        );
    }

    pub fn receive_snapshot(&mut self, snapshot: Snapshot) -> Result<(), String> {
        let to = snapshot.to;
        if self.nodes[to].replica.is_none() || self.nodes[to].is_paused {
            return Ok(());
        }
        let process_run = self.nodes[to].process_run;
        let resets_before = self.nodes[to].log_resets;
        self.step(
            to,
            ReplicaEvent::SnapshotBegun {
                fence: snapshot.fence,
                process_run: snapshot.process_run,
                session: snapshot.session,
            },
        )?;
        if self.nodes[to].log_resets == resets_before {
            return Ok(());
        }
        self.nodes[to].awaited_snapshot = Some((snapshot.fence, snapshot.session));
        let delay = self.rng.between(1_000, 300_000);
        self.schedule(delay, ReplicaSimulationAction::Install { snapshot, process_run });
        Ok(())
    }

    pub fn install_snapshot(
        &mut self,
        snapshot: Snapshot,
        process_run: ProcessRunId,
    ) -> Result<(), String> {
        let to = snapshot.to;
        let awaited = Some((snapshot.fence, snapshot.session));
        if !self.is_running(to, process_run) || self.nodes[to].awaited_snapshot != awaited {
            return Ok(());
        }
        if self.nodes[to].is_paused {
            self.schedule(50_000, ReplicaSimulationAction::Install { snapshot, process_run });
            return Ok(());
        }
        self.nodes[to].awaited_snapshot = None;
        let is_sender_running = self.is_running(snapshot.from, snapshot.from_process_run);
        if !is_sender_running || self.rng.chance_per_mille(self.fault_rates.loss) {
            return self.step(to, ReplicaEvent::SnapshotAborted);
        }
        self.record_state("installed a snapshot");
        self.nodes[to].disk.install(&snapshot.base);
        self.nodes[to].checked_position = snapshot.base.committed.position;
        let Snapshot { fence, session, base, .. } = snapshot;
        self.step(to, ReplicaEvent::SnapshotInstalled { fence, session, base })
    }
}
