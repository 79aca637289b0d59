//! Injects faults into nodes, and simulates the placement controller that promotes replicas
//! meanwhile.
//!
//! The faults have a limit: at least one disk of the in-sync set, and of every proposed in-sync
//! set, keeps all data.

use super::{
    node::{MemberIdentity, Node},
    simulation::{ReplicaSimulation, ReplicaSimulationAction},
};
use proto::id::{NodeId, ReplicaId};
use replication::{PrimaryId, ReplicaEvent};

impl ReplicaSimulation {
    pub fn inject_fault(&mut self) -> Result<(), String> {
        if self.faults_ended {
            return Ok(());
        }
        let interval = self.fault_rates.fault_interval;
        let delay = self.rng.between(interval / 5, interval * 2);
        self.schedule(delay, ReplicaSimulationAction::InjectFault);
        // The primary's node is affected more often than the others.
        let node = if self.rng.chance_per_mille(500) {
            self.index_of(self.placement_group.current.primary.node)
        } else {
            self.rng.index(3)
        };
        match self.rng.between(0, 10) {
            0 if self.has_older_volumes => self.roll_back_disk(node),
            0..=3 => self.crash(node),
            4 => self.lose_disk(node),
            5 => return self.damage_store(node),
            6 | 7 => self.pause(node),
            8 | 9 => self.partition(node),
            _ if self.rng.chance_per_mille(300) => {
                self.nodes[node].set_clock_far_ahead();
                self.record_state("clock an hour ahead");
            }
            _ => {
                let rng = &mut self.rng;
                self.nodes[node].skew_clock(rng);
            }
        }
        Ok(())
    }

    fn crash(&mut self, node: usize) {
        if self.nodes[node].replica.is_none() {
            return;
        }
        if self.nodes[node].identity == MemberIdentity::ProcessRun {
            // The entries in its memory are lost, so at least one other in-sync member must remain.
            if !self.can_lose_data(node) {
                return;
            }
            self.record_state("process run ended and lost its memory");
        }
        self.nodes[node].crash(&mut self.rng);
        self.record_state("crashed");
        self.restart_later(node);
    }

    /// Replaces a node's volume by an older copy, alone or with a restart of all nodes.
    fn roll_back_disk(&mut self, node: usize) {
        if !self.can_lose_data(node) {
            return;
        }
        if self.rng.chance_per_mille(500) {
            (0..3).for_each(|node| self.crash(node));
            self.record_state("volume rolled back while all nodes were down");
        }
        self.crash(node);
        self.nodes[node].disk.roll_back(&mut self.rng);
        self.nodes[node].is_rolled_back = true;
    }

    fn restart_later(&mut self, node: usize) {
        let max_delay = if self.rng.chance_per_mille(500) { 50_000 } else { 2_500_000 };
        let delay = self.rng.between(1_000, max_delay);
        self.schedule(delay, ReplicaSimulationAction::Restart(node));
    }

    fn lose_disk(&mut self, node: usize) {
        if self.can_lose_data(node) {
            self.wipe_disk(node);
            self.record_state("wiped");
            self.restart_later(node);
        }
    }

    /// The store reports corruption. The simulated disk is still complete, but the replica must no
    /// longer count as a copy.
    fn damage_store(&mut self, node: usize) -> Result<(), String> {
        let is_running = self.nodes[node].replica.is_some() && !self.nodes[node].is_paused;
        if !is_running || !self.can_lose_data(node) {
            return Ok(());
        }
        self.record_state("damaged");
        self.nodes[node].is_incomplete = true;
        self.step(node, ReplicaEvent::StoreDamaged)
    }

    /// Whether the current and each proposed in-sync set have a member with all data besides this
    /// node.
    fn can_lose_data(&self, node: usize) -> bool {
        let is_other_complete_member = |member: &ReplicaId| {
            let other = self.index_of(member.node);
            let other_node = &self.nodes[other];
            let lost_memory =
                other_node.identity == MemberIdentity::ProcessRun && other_node.replica.is_none();
            other != node
                && other_node.member() == *member
                && !other_node.is_incomplete
                && !other_node.is_rolled_back
                && !lost_memory
        };
        self.proposals
            .iter()
            .map(|proposal| &proposal.in_sync)
            .chain([&self.placement_group.current.in_sync])
            .all(|set| set.iter().any(is_other_complete_member))
    }

    /// Sometimes removes a joining replica from the placement while a proposal to add it is in
    /// progress.
    fn update_placement(&mut self) {
        let mut member_ids: Vec<_> = self.nodes.iter().map(Node::member).collect();
        if !self.faults_ended && self.rng.chance_per_mille(100) {
            let node = self.rng.index(3);
            member_ids.remove(node);
            self.record_state("removed from the placement");
        }
        let before = self.placement_group.current.joining.len();
        self.placement_group.update_joining(&member_ids);
        if self.placement_group.current.joining.len() != before {
            (0..3).for_each(|node| self.send_configuration(node));
        }
    }

    fn pause(&mut self, node: usize) {
        if self.nodes[node].replica.is_some() && !self.nodes[node].is_paused {
            self.nodes[node].is_paused = true;
            let span = self.rng.between(20_000, 3_000_000);
            self.schedule(span, ReplicaSimulationAction::Resume(node));
        }
    }

    fn partition(&mut self, node: usize) {
        let other = (node + self.rng.between(1, 2) as usize) % 3;
        let blocks_sending = self.rng.chance_per_mille(800);
        let blocks_receiving = self.rng.chance_per_mille(800);
        self.partitioned[node][other] |= blocks_sending;
        self.partitioned[other][node] |= blocks_receiving;
        let duration = self.rng.between(50_000, 3_000_000);
        self.schedule(duration, ReplicaSimulationAction::Heal(node, other));
        if self.rng.chance_per_mille(500) {
            // The nodes notice that their connection ended. Without this event, messages are lost
            // silently.
            self.notify_peers(node, other, ReplicaEvent::PeerDown);
        }
    }

    /// Informs both nodes that their connection ended or is open again.
    pub fn notify_peers(&mut self, node: usize, other: usize, event: fn(NodeId) -> ReplicaEvent) {
        for (node, peer) in [(node, other), (other, node)] {
            let event = event(self.nodes[peer].id);
            let process_run = self.nodes[node].process_run;
            let delay = self.rng.between(100, 20_000);
            self.schedule(delay, ReplicaSimulationAction::StepReplica { node, process_run, event });
        }
    }

    /// Simulates the controller, which replaces an unreachable primary, and sometimes a healthy
    /// one.
    pub fn run_controller(&mut self) {
        let delay = self.rng.between(100_000, 400_000);
        self.schedule(delay, ReplicaSimulationAction::RunController);
        self.update_placement();
        let primary = self.placement_group.current.primary;
        let node = self.index_of(primary.node);
        let is_running = self.is_running(node, primary.process_run) && !self.nodes[node].is_paused;
        let is_healthy = is_running && !self.is_partitioned(node) && !self.is_damaged(node);
        let is_mistaken = !self.faults_ended && self.rng.chance_per_mille(60);
        if is_healthy && !is_mistaken {
            self.primary_unreachable_since = None;
            return;
        }
        let unreachable_since = *self.primary_unreachable_since.get_or_insert(self.now);
        let timeout = if self.faults_ended { 1_000_000 } else { self.rng.between(0, 1_000_000) };
        if is_mistaken || self.now - unreachable_since >= timeout {
            self.primary_unreachable_since = None;
            self.promote();
        }
    }

    fn is_damaged(&self, node: usize) -> bool {
        let replica = self.nodes[node].replica.as_ref();
        replica.is_some_and(replication::ReplicaProtocol::is_damaged)
    }

    fn is_partitioned(&self, node: usize) -> bool {
        (0..3).any(|other| other != node && self.partitioned[node][other])
    }

    fn promote(&mut self) {
        let current = self.placement_group.current.clone();
        let is_reachable = |member: &&ReplicaId| {
            let member_node = &self.nodes[self.index_of(member.node)];
            let is_running = member_node.replica.is_some() && !member_node.is_paused;
            is_running
                && member_node.member() == **member
                && !self.is_damaged(self.index_of(member.node))
        };
        let reachable: Vec<_> = current.in_sync.iter().filter(is_reachable).copied().collect();
        let longest = reachable.iter().max_by_key(|member| {
            let replica = self.nodes[self.index_of(member.node)].replica.as_ref();
            replica.map(replication::ReplicaProtocol::log_end)
        });
        let longest = longest.copied();
        let any = self.rng.pick(&reachable).copied();
        let Some(chosen) = (if self.rng.chance_per_mille(700) { longest } else { any }) else {
            return;
        };
        let mut proposal = current.with_primary(PrimaryId {
            node: chosen.node,
            process_run: self.nodes[self.index_of(chosen.node)].process_run,
        });
        // Usually removes unreachable replicas from the in-sync set, if enough remain.
        let replica = self.nodes[self.index_of(chosen.node)].replica.as_ref();
        let is_validated = replica.is_some_and(replication::ReplicaProtocol::is_validated);
        if is_validated && reachable.len() >= current.min_in_sync && !self.rng.chance_per_mille(300)
        {
            proposal.in_sync = reachable;
        }
        self.propose(proposal);
    }
}
