//! Carries out the effects of replicas as a driver does, and passes their claims to the oracle.

use super::{
    node::{MemberIdentity, Node},
    oracle::CommitReporter,
    simulation::{ReplicaSimulation, ReplicaSimulationAction, ReplicaSimulationBug},
};
use proto::{
    hlc::Hlc,
    id::{NodeId, Position, ProcessRunId, ReplicaId, ResidencyId, StoreId},
};
use replication::{
    ConfigProposal, FencingToken, LogWriteId, ReadLogResponse, ReplicaEffect, ReplicaEvent,
    ReplicaMessage, ReplicaRole, message::ReplicaMessageBody, write::WriteOutcome,
};

impl ReplicaSimulation {
    /// Passes an event to a node's replica and carries out its effects.
    pub fn step(&mut self, node: usize, event: ReplicaEvent) -> Result<(), String> {
        if self.nodes[node].is_paused {
            self.nodes[node].backlog.push(event);
            return Ok(());
        }
        if self.nodes[node].replica.is_none() {
            return Ok(());
        }
        for effect in self.nodes[node].step(self.now, event) {
            self.nodes[node].disk.apply(&effect);
            self.execute_effect(node, effect)?;
        }
        self.schedule_written_event(node);
        if let Some((records, through)) = self.nodes[node].disk.begin_sync() {
            let window =
                if self.reports_unsynced_writes(node) { self.rng.between(0, 200_000) } else { 0 };
            let delay = window
                + if self.rng.chance_per_mille(self.fault_rates.slow_sync) {
                    self.rng.between(20_000, 1_500_000)
                } else {
                    self.rng.between(200, 5_000)
                };
            let process_run = self.nodes[node].process_run;
            self.schedule(
                delay,
                ReplicaSimulationAction::Synced { node, process_run, records, through },
            );
        }
        self.check_reads(node)
    }

    /// Whether the driver reports entries as written before they are synced.
    fn reports_unsynced_writes(&self, node: usize) -> bool {
        self.nodes[node].identity == MemberIdentity::ProcessRun
            || self.bug == ReplicaSimulationBug::UnsyncedEntriesCount
    }

    fn schedule_written_event(&mut self, node: usize) {
        if !self.reports_unsynced_writes(node) {
            return;
        }
        let process_run = self.nodes[node].process_run;
        let through = self.nodes[node].disk.last_write_id();
        let delay = self.rng.between(10, 400);
        self.schedule(delay, ReplicaSimulationAction::Written { node, process_run, through });
    }

    pub fn written(
        &mut self,
        node: usize,
        process_run: ProcessRunId,
        through: LogWriteId,
    ) -> Result<(), String> {
        let is_new =
            self.is_running(node, process_run) && self.nodes[node].written_through < through;
        if !is_new {
            return Ok(());
        }
        self.nodes[node].written_through = through;
        let event = if self.bug == ReplicaSimulationBug::UnsyncedEntriesCount {
            ReplicaEvent::Durable { through }
        } else {
            ReplicaEvent::Written { through }
        };
        self.step(node, event)
    }

    pub fn synced(
        &mut self,
        node: usize,
        process_run: ProcessRunId,
        records: usize,
        through: LogWriteId,
    ) -> Result<(), String> {
        if !self.is_running(node, process_run) {
            return Ok(());
        }
        self.nodes[node].disk.end_sync(records);
        self.step(node, ReplicaEvent::Durable { through })
    }

    fn execute_effect(&mut self, node: usize, effect: ReplicaEffect) -> Result<(), String> {
        self.update_trace(&effect);
        match effect {
            ReplicaEffect::Append { .. } => {}
            ReplicaEffect::Truncate { .. } => self.record_state("log truncated after promotion"),
            ReplicaEffect::Reset { .. } => {
                self.nodes[node].checked_position = Position(0);
                self.nodes[node].log_resets += 1;
            }
            ReplicaEffect::Commit { through } => return self.check_applied(node, through.position),
            ReplicaEffect::Send { to, message } => self.send(node, to, message),
            ReplicaEffect::Reply { to, outcome } => {
                if outcome == WriteOutcome::Unknown {
                    self.record_state("write outcome unknown");
                }
                return self.client.record_outcome(self.now, &mut self.oracle, to, outcome);
            }
            ReplicaEffect::Propose(proposal) => self.propose(proposal),
            ReplicaEffect::RaiseClockBound { above } => self.raise_clock_bound(node, above),
            ReplicaEffect::ReadLog { peer, from, .. } => self.read_log(node, peer, from),
            ReplicaEffect::StartSnapshot { to, process_run, fence, session } => {
                self.send_snapshot(node, to, process_run, fence, session);
            }
            ReplicaEffect::CloseRoundCompleted { round, .. } => {
                if self.fence(node) < self.placement_group.current.fence {
                    self.record_state("round closed across promotion");
                }
                for closed_timestamp in round.closed_timestamps() {
                    self.oracle.record_closed_timestamp(closed_timestamp)?;
                }
            }
            ReplicaEffect::StreamEntryCommitted(_) | ReplicaEffect::MessageIgnored(_) => {}
            ReplicaEffect::Stop(violation) => {
                return Err(format!("a replica stopped: {violation}"));
            }
        }
        Ok(())
    }

    pub fn fence(&self, node: usize) -> FencingToken {
        let replica = self.nodes[node].replica.as_ref();
        replica.map_or_else(FencingToken::default, replication::ReplicaProtocol::fence)
    }

    fn update_trace(&mut self, effect: &ReplicaEffect) {
        let number: u64 = match effect {
            ReplicaEffect::Append { entry, .. } => entry.header().hlc.0,
            ReplicaEffect::Truncate { after, .. } => after.0 ^ 0xc07,
            ReplicaEffect::Commit { through } => through.position.0 ^ 0xc0,
            ReplicaEffect::Send { to, .. } => to.0,
            ReplicaEffect::Reply { to, .. } => to.0 ^ 0x4e,
            _ => 7,
        };
        self.trace =
            (self.trace ^ number ^ self.now).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
    }

    fn check_applied(&mut self, node: usize, through: Position) -> Result<(), String> {
        let replica = self.nodes[node].replica.as_ref().expect("the node just handled an event");
        let committed_by = if replica.role() == ReplicaRole::Primary {
            CommitReporter::Primary
        } else {
            CommitReporter::OtherReplica
        };
        if committed_by == CommitReporter::Primary
            && self.fence(node) < self.placement_group.current.fence
        {
            self.record_state("commit across promotion");
        }
        while self.nodes[node].checked_position < through {
            let next = self.nodes[node].checked_position.next();
            self.nodes[node].checked_position = next;
            let entry =
                self.nodes[node].disk.entry(next).ok_or("an applied entry is not in the log")?;
            self.oracle.record_applied(committed_by, entry)?;
        }
        Ok(())
    }

    /// Checks what the replica would report to readers: its closed timestamps, and the staleness of
    /// its rows.
    fn check_reads(&mut self, node: usize) -> Result<(), String> {
        let node_state = &mut self.nodes[node];
        let replica = node_state.replica.as_ref().expect("the node just handled an event");
        for residency in [1, 2] {
            let Some(closed_timestamp) = replica.closed_timestamp(ResidencyId(residency)) else {
                continue;
            };
            if node_state.checked_closed_timestamps.insert(residency, closed_timestamp)
                != Some(closed_timestamp)
            {
                self.oracle.record_closed_timestamp(closed_timestamp)?;
            }
        }
        let monotonic = node_state.monotonic(self.now);
        let Some(staleness) = replica.staleness(monotonic) else {
            return Ok(());
        };
        let committed = replica.committed().position;
        let instant = self.now as i64 - staleness.0 as i64;
        self.oracle.check_complete(u64::try_from(instant).unwrap_or(0), committed)
    }

    pub fn raise_clock_bound(&mut self, node: usize, above: Hlc) {
        let bound = self.nodes[node].bound_above(self.now, above);
        if self.nodes[node].pending_bound >= bound {
            return;
        }
        self.nodes[node].pending_bound = bound;
        let is_slow = self.rng.chance_per_mille(self.fault_rates.slow_sync);
        let delay = self.rng.between(200, if is_slow { 1_500_000 } else { 20_000 });
        let process_run = self.nodes[node].process_run;
        self.schedule(
            delay,
            ReplicaSimulationAction::ClockBoundRaised { node, process_run, bound },
        );
    }

    pub fn propose(&mut self, proposal: ConfigProposal) {
        self.proposals.push(proposal.clone());
        let is_lost = !self.faults_ended && self.rng.chance_per_mille(100);
        let delay = self.rng.between(500, self.fault_rates.config_delay);
        if is_lost {
            self.proposals.pop();
        } else {
            self.schedule(delay, ReplicaSimulationAction::Propose(proposal));
        }
    }

    fn read_log(&mut self, node: usize, peer: ReplicaId, from: Position) {
        let node_state = &self.nodes[node];
        let committed = node_state
            .replica
            .as_ref()
            .expect("the node just handled an event")
            .committed()
            .position;
        let is_retained = from.0 + self.fault_rates.retained_entries > committed.0;
        let entries = if is_retained { node_state.disk.read(from, committed) } else { None };
        if entries.is_some() {
            self.record_state("read from the log");
        }
        let read = entries.map_or(ReadLogResponse::Compacted, ReadLogResponse::Entries);
        let process_run = self.nodes[node].process_run;
        let event = ReplicaEvent::LogRead { peer, from, response: read };
        let delay = self.rng.between(100, 3_000);
        self.schedule(delay, ReplicaSimulationAction::StepReplica { node, process_run, event });
    }

    pub fn wipe_disk(&mut self, node: usize) {
        let old_member = self.nodes[node].member();
        self.nodes[node].crash(&mut self.rng);
        let is_being_added = self.proposals.iter().any(|proposal| {
            proposal.in_sync.contains(&old_member)
                && !self.placement_group.current.in_sync.contains(&old_member)
        });
        if is_being_added {
            self.record_state("joining replica wiped while it was being added");
        }
        let store = if self.bug == ReplicaSimulationBug::WipedDiskKeepsStoreId {
            self.nodes[node].is_incomplete = true;
            old_member.store
        } else {
            StoreId(old_member.store.0 + 1)
        };
        self.nodes[node].disk = super::disk::ModelDisk::new(store);
        let member_ids: Vec<_> = self.nodes.iter().map(Node::member).collect();
        self.placement_group.update_joining(&member_ids);
    }

    fn send(&mut self, from: usize, to: NodeId, message: ReplicaMessage) {
        let to = self.index_of(to);
        if self.partitioned[from][to] || self.rng.chance_per_mille(self.fault_rates.loss) {
            return;
        }
        if let ReplicaMessageBody::Mismatch(_) = message.body {
            self.record_state("mismatch");
        }
        let copies = 1 + u64::from(self.rng.chance_per_mille(self.fault_rates.repeat));
        for _ in 0..copies {
            let delay = if self.rng.chance_per_mille(self.fault_rates.delay) {
                self.rng.between(10_000, 4_000_000)
            } else {
                self.rng.between(200, 4_000)
            };
            let event =
                ReplicaEvent::Message { from: self.nodes[from].id, message: message.clone() };
            self.schedule(delay, ReplicaSimulationAction::Deliver { to, event });
        }
    }
}
