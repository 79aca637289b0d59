//! The simulation of three nodes: time, network, the placement group, scheduled actions, and the
//! rates of faults.

use super::{
    client::ModelClient,
    node::{MemberIdentity, Node},
    oracle::Oracle,
    placement_group::PlacementGroup,
};
use crate::rng::Rng;
use proto::{
    hlc::Hlc,
    id::{NodeId, Position, ProcessRunId, ReplicaId},
    injected_bug::{BugInjection, InjectedBug},
};
use replication::{
    ConfigProposal, FencingToken, LogWriteId, ReplicaEvent, ReplicaSetConfig, ShardCheckpoint,
    streams::DrainState,
};
use std::collections::BTreeMap;

/// The injected bug: a rule of the protocol or of its driver that is disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaSimulationBug {
    Nothing,
    Core(InjectedBug),
    /// Restarted logs are not validated, and no volume is rolled back. Without another bug, this
    /// violates nothing. The validation is a second guard against some bugs, and would hide them.
    WithoutValidation(Option<InjectedBug>),
    /// It implies [`Self::WithoutValidation`].
    WipedDiskKeepsStoreId,
    /// Entries in memory count as durable although members are identified by their disks.
    UnsyncedEntriesCount,
}

#[derive(Clone)]
pub enum ReplicaSimulationAction {
    Deliver {
        to: usize,
        event: ReplicaEvent,
    },
    Synced {
        node: usize,
        process_run: ProcessRunId,
        records: usize,
        through: LogWriteId,
    },
    Written {
        node: usize,
        process_run: ProcessRunId,
        through: LogWriteId,
    },
    ClockBoundRaised {
        node: usize,
        process_run: ProcessRunId,
        bound: Hlc,
    },
    Tick {
        node: usize,
        process_run: ProcessRunId,
    },
    StepReplica {
        node: usize,
        process_run: ProcessRunId,
        event: ReplicaEvent,
    },
    Propose(ConfigProposal),
    Snapshot(Snapshot),
    Install {
        snapshot: Snapshot,
        process_run: ProcessRunId,
    },
    SendWrite,
    /// An operator drains the region or ends the drain.
    ToggleDrain,
    UpdateDrainState(usize, DrainState),
    InjectFault,
    RunController,
    SendConfigurations,
    Restart(usize),
    Resume(usize),
    Heal(usize, usize),
}

#[derive(Clone)]
pub struct Snapshot {
    pub from: usize,
    pub from_process_run: ProcessRunId,
    pub to: usize,
    pub process_run: ProcessRunId,
    pub fence: FencingToken,
    pub session: u32,
    pub base: ShardCheckpoint,
}

/// Probabilities of faults in thousandths, and other random settings of a run.
pub struct ReplicaFaultRates {
    pub loss: u64,
    pub repeat: u64,
    pub delay: u64,
    pub slow_sync: u64,
    pub retained_entries: u64,
    pub write_interval: u64,
    pub fault_interval: u64,
    /// The maximum delay of a configuration or a proposal.
    pub config_delay: u64,
    /// The probability, in thousandths, that the clock bound is raised before a write needs it.
    pub eager_bound: u64,
    pub min_in_sync: usize,
}

impl ReplicaFaultRates {
    fn random(rng: &mut Rng) -> Self {
        let choose = |rng: &mut Rng, values: &[u64]| *rng.pick(values).expect("there are values");
        Self {
            loss: choose(rng, &[0, 5, 30, 100]),
            repeat: choose(rng, &[0, 10, 50]),
            delay: choose(rng, &[0, 10, 50]),
            slow_sync: choose(rng, &[0, 20, 200]),
            retained_entries: choose(rng, &[4, 20, 1_000]),
            write_interval: choose(rng, &[20_000, 80_000, 300_000]),
            fault_interval: choose(rng, &[100_000, 300_000, 800_000, 2_000_000]),
            config_delay: choose(rng, &[5_000, 50_000, 600_000]),
            eager_bound: choose(rng, &[0, 1_000]),
            min_in_sync: choose(rng, &[1, 1, 2]) as usize,
        }
    }

    pub fn clear(&mut self) {
        self.loss = 0;
        self.repeat = 0;
        self.delay = 0;
        self.slow_sync = 0;
        self.write_interval = 100_000;
        self.config_delay = 5_000;
    }
}

pub struct ReplicaSimulation {
    pub now: u64,
    pub rng: Rng,
    pub fault_rates: ReplicaFaultRates,
    pub faults_ended: bool,
    /// Whether the faults include volumes that are replaced by older copies.
    pub has_older_volumes: bool,
    pub nodes: Vec<Node>,
    pub placement_group: PlacementGroup,
    pub oracle: Oracle,
    pub client: ModelClient,
    pub proposals: Vec<ConfigProposal>,
    pub partitioned: [[bool; 3]; 3],
    pub states: BTreeMap<&'static str, u64>,
    pub trace: u64,
    pub bug: ReplicaSimulationBug,
    pub primary_unreachable_since: Option<u64>,
    /// The newest drain state according to the registry.
    pub drain_state: DrainState,
    /// The last process run of a primary that knew about the drain.
    pub drained_by: Option<ProcessRunId>,
    queue: BTreeMap<(u64, u64), ReplicaSimulationAction>,
    scheduled: u64,
}

impl ReplicaSimulation {
    pub fn new(seed: u64, bug: ReplicaSimulationBug) -> Self {
        let mut rng = Rng::new(seed);
        let fault_rates = ReplicaFaultRates::random(&mut rng);
        let identity = member_identity(seed, bug);
        let nodes: Vec<_> = (1..=3).map(|number| Node::new(number, identity, &mut rng)).collect();
        let first_run = |node: &Node| ReplicaId {
            process_run: node
                .member()
                .process_run
                .map(|process_run| ProcessRunId(process_run.0 + 1)),
            ..node.member()
        };
        let members: Vec<_> = nodes.iter().map(first_run).collect();
        let process_run = ProcessRunId(nodes[0].process_run.0 + 1);
        let mut simulation = Self {
            now: 0,
            fault_rates,
            faults_ended: false,
            has_older_volumes: identity == MemberIdentity::Disk
                && seed.is_multiple_of(2)
                && bug.baseline() == ReplicaSimulationBug::Nothing,
            placement_group: PlacementGroup::new(&members, process_run, 1),
            nodes,
            oracle: Oracle::default(),
            client: ModelClient::new(),
            proposals: Vec::new(),
            partitioned: [[false; 3]; 3],
            states: BTreeMap::new(),
            trace: seed,
            bug,
            primary_unreachable_since: None,
            drain_state: DrainState::default(),
            drained_by: None,
            queue: BTreeMap::new(),
            scheduled: 0,
            rng,
        };
        simulation.placement_group.current.min_in_sync = simulation.fault_rates.min_in_sync;
        for node in 0..3 {
            simulation.nodes[node].skew_clock(&mut simulation.rng);
            simulation.start(node);
        }
        simulation.schedule(10_000, ReplicaSimulationAction::SendWrite);
        simulation.schedule(500_000, ReplicaSimulationAction::InjectFault);
        simulation.schedule(300_000, ReplicaSimulationAction::RunController);
        simulation.schedule(1_000, ReplicaSimulationAction::SendConfigurations);
        if seed % 4 == 1 {
            simulation.schedule(700_000, ReplicaSimulationAction::ToggleDrain);
        }
        simulation
    }

    pub fn schedule(&mut self, delay: u64, action: ReplicaSimulationAction) {
        self.scheduled += 1;
        self.queue.insert((self.now + delay, self.scheduled), action);
    }

    pub fn record_state(&mut self, name: &'static str) {
        *self.states.entry(name).or_default() += 1;
    }

    pub fn index_of(&self, node: NodeId) -> usize {
        (node.0 - 1) as usize
    }

    pub fn bug_injection(&self) -> BugInjection {
        let trusted = BugInjection::with(InjectedBug::RestartedLogIsTrusted);
        match self.bug {
            ReplicaSimulationBug::Core(bug) => BugInjection::with(bug),
            ReplicaSimulationBug::WithoutValidation(Some(bug)) => trusted.and(bug),
            ReplicaSimulationBug::WithoutValidation(None)
            | ReplicaSimulationBug::WipedDiskKeepsStoreId => trusted,
            ReplicaSimulationBug::Nothing | ReplicaSimulationBug::UnsyncedEntriesCount => {
                BugInjection::NONE
            }
        }
    }

    /// Runs until `end` or the first contradiction.
    pub fn run_until(&mut self, end: u64) -> Result<(), String> {
        while let Some(((at, _), _)) = self.queue.first_key_value() {
            if *at > end {
                break;
            }
            let ((at, _), action) = self.queue.pop_first().expect("the queue is not empty");
            self.now = at;
            self.execute(action)?;
        }
        self.now = end;
        Ok(())
    }

    fn execute(&mut self, action: ReplicaSimulationAction) -> Result<(), String> {
        match action {
            ReplicaSimulationAction::Deliver { to, event } => self.step(to, event),
            ReplicaSimulationAction::Synced { node, process_run, records, through } => {
                self.synced(node, process_run, records, through)
            }
            ReplicaSimulationAction::Written { node, process_run, through } => {
                self.written(node, process_run, through)
            }
            ReplicaSimulationAction::ClockBoundRaised { node, process_run, bound }
                if self.is_running(node, process_run) =>
            {
                self.nodes[node].raise_bound(bound);
                self.step(node, ReplicaEvent::ClockBoundRaised)
            }
            ReplicaSimulationAction::Tick { node, process_run }
                if self.is_running(node, process_run) =>
            {
                self.tick(node)
            }
            ReplicaSimulationAction::StepReplica { node, process_run, event }
                if self.is_running(node, process_run) =>
            {
                self.step(node, event)
            }
            ReplicaSimulationAction::ClockBoundRaised { .. }
            | ReplicaSimulationAction::Tick { .. }
            | ReplicaSimulationAction::StepReplica { .. } => Ok(()),
            ReplicaSimulationAction::Propose(proposal) => {
                self.apply_proposal(&proposal);
                Ok(())
            }
            ReplicaSimulationAction::Snapshot(snapshot) => self.receive_snapshot(snapshot),
            ReplicaSimulationAction::Install { snapshot, process_run } => {
                self.install_snapshot(snapshot, process_run)
            }
            ReplicaSimulationAction::SendWrite => self.write(),
            ReplicaSimulationAction::ToggleDrain => {
                self.toggle_drain();
                Ok(())
            }
            ReplicaSimulationAction::UpdateDrainState(node, drain_state) => {
                self.nodes[node].update_drain_state(drain_state);
                Ok(())
            }
            ReplicaSimulationAction::InjectFault => self.inject_fault(),
            ReplicaSimulationAction::RunController => {
                self.run_controller();
                Ok(())
            }
            ReplicaSimulationAction::SendConfigurations => {
                (0..3).for_each(|node| self.send_configuration(node));
                self.schedule(400_000, ReplicaSimulationAction::SendConfigurations);
                Ok(())
            }
            ReplicaSimulationAction::Restart(node) => self.restart(node),
            ReplicaSimulationAction::Resume(node) => self.resume(node),
            ReplicaSimulationAction::Heal(a, b) => {
                self.partitioned[a][b] = false;
                self.partitioned[b][a] = false;
                self.notify_peers(a, b, ReplicaEvent::PeerUp);
                Ok(())
            }
        }
    }

    pub fn is_running(&self, node: usize, process_run: ProcessRunId) -> bool {
        self.nodes[node].replica.is_some() && self.nodes[node].process_run == process_run
    }

    pub fn start(&mut self, node: usize) {
        let bug = self.bug_injection();
        self.nodes[node].start(self.now, bug);
        let process_run = self.nodes[node].process_run;
        let phase = self.rng.between(0, 50_000);
        self.schedule(phase, ReplicaSimulationAction::Tick { node, process_run });
        self.send_configuration(node);
    }

    /// Restarts a node. If members are identified by their process run, it registers as a new
    /// member.
    fn restart(&mut self, node: usize) -> Result<(), String> {
        if self.nodes[node].replica.is_some() {
            return Ok(());
        }
        self.start(node);
        if self.nodes[node].identity == MemberIdentity::ProcessRun {
            let member_ids: Vec<_> = self.nodes.iter().map(Node::member).collect();
            self.placement_group.update_joining(&member_ids);
        }
        let replica = self.nodes[node].replica.as_ref().expect("the node was just started");
        self.oracle.check_recovered(replica.committed())
    }

    fn resume(&mut self, node: usize) -> Result<(), String> {
        self.nodes[node].is_paused = false;
        for event in std::mem::take(&mut self.nodes[node].backlog) {
            self.step(node, event)?;
        }
        Ok(())
    }

    fn tick(&mut self, node: usize) -> Result<(), String> {
        let process_run = self.nodes[node].process_run;
        self.schedule(50_000, ReplicaSimulationAction::Tick { node, process_run });
        if self.nodes[node].is_paused {
            return Ok(());
        }
        let is_eager = self.rng.chance_per_mille(self.fault_rates.eager_bound);
        if is_eager && self.nodes[node].is_bound_near(self.now) {
            self.raise_clock_bound(node, Hlc::ZERO);
        }
        self.step(node, ReplicaEvent::Tick)?;
        self.apply_drain_state(node)
    }

    /// Sends the current configuration to a node.
    pub fn send_configuration(&mut self, node: usize) {
        let is_lost = !self.faults_ended && self.rng.chance_per_mille(100);
        let delay = self.rng.between(500, self.fault_rates.config_delay);
        if !is_lost {
            let event = ReplicaEvent::Configuration(self.placement_group.current.clone());
            self.schedule(delay, ReplicaSimulationAction::Deliver { to: node, event });
        }
    }

    fn apply_proposal(&mut self, proposal: &ConfigProposal) {
        if let Some(index) = self.proposals.iter().position(|pending| pending == proposal) {
            self.proposals.remove(index);
        }
        let before = self.placement_group.current.clone();
        let member_ids: Vec<_> = self.nodes.iter().map(Node::member).collect();
        if !self.placement_group.apply(proposal.clone(), &member_ids) {
            return;
        }
        self.record_change(&before, &member_ids);
        for node in 0..3 {
            let member = self.nodes[node].member();
            self.nodes[node].is_incomplete &=
                self.placement_group.current.in_sync.contains(&member);
            self.send_configuration(node);
        }
    }

    fn record_change(&mut self, before: &ReplicaSetConfig, member_ids: &[ReplicaId]) {
        let after = self.placement_group.current.clone();
        let grew = after.in_sync.len() > before.in_sync.len();
        let is_new = |member: &&ReplicaId| !before.in_sync.contains(member);
        let mut added = after.in_sync.iter().filter(is_new);
        if added.any(|member| !member_ids.contains(member)) {
            self.record_state("wiped joining replica was added to the in-sync set");
        }
        if grew {
            self.record_state("grown");
        } else if after.in_sync.len() < before.in_sync.len() {
            self.record_state("shrunk");
        } else if after.primary == before.primary {
            self.record_state("fenced");
        }
        if after.primary == before.primary {
            return;
        }
        self.record_state("promoted");
        let ends = self.nodes.iter().map(|node| {
            let end = node.replica.as_ref().map(replication::ReplicaProtocol::log_end);
            (node.id, end.map_or(Position(0), |end| end.position))
        });
        let ends: Vec<_> = ends.collect();
        let primary_end = ends.iter().find(|(node, _)| *node == after.primary.node);
        if primary_end.is_some_and(|(_, primary_position)| {
            ends.iter().any(|(_, other)| other > primary_position)
        }) {
            self.record_state("promoted without the longest log");
        }
    }
}

/// On a third of the seeds, members are identified by their process run. The bug that counts
/// unsynced entries needs members that are identified by their disks.
const fn member_identity(seed: u64, bug: ReplicaSimulationBug) -> MemberIdentity {
    match bug {
        ReplicaSimulationBug::UnsyncedEntriesCount => MemberIdentity::Disk,
        _ if seed % 3 == 2 => MemberIdentity::ProcessRun,
        _ => MemberIdentity::Disk,
    }
}

impl ReplicaSimulationBug {
    /// The same simulation without the bug.
    pub const fn baseline(self) -> Self {
        match self {
            Self::WithoutValidation(_) | Self::WipedDiskKeepsStoreId => {
                Self::WithoutValidation(None)
            }
            Self::Nothing | Self::Core(_) | Self::UnsyncedEntriesCount => Self::Nothing,
        }
    }
}
