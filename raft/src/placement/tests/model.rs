//! A random model of a region. Nodes crash, their disks are replaced, and the network is
//! partitioned. Primaries act on old state, and proposals are late, lost or repeated. The model
//! reduces replication to the part that depends on the placement: a write is acknowledged when
//! every member of the in-sync set that its primary knows has the write, and members refuse older
//! epochs.
//!
//! The model checks that:
//! - a primary that acknowledges writes has all writes that were acknowledged before,
//! - an epoch belongs to one process run,
//! - in-sync sets never fall below their minimum size,
//! - replaced disks never count as replicas,
//! - everything recovers when the faults end.

use super::{policy, registered_node, replica};
use crate::placement::{
    ControllerEffect, ControllerEvent, Placement, PlacementCommand, PlacementController,
    ShardChange, ShardConfig,
    controller::{
        ControllerConfig, DiskSpace, Leadership, NodeHealth, NodeStatusReport, ReplicaLogEnd,
    },
};
use proto::id::{Epoch, Incarnation, NodeId, Position, ProcessRunId, ReplicaId, ShardId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const SHARDS: u16 = 3;
const TICK_MILLIS: u64 = 100;

/// The entries of one shard on one disk: epoch and write.
type Log = Vec<(Epoch, u64)>;

pub(super) struct Node {
    pub(super) id: u64,
    process_run: u64,
    store: u64,
    pub(super) is_running: bool,
    is_disconnected: bool,
    /// The process is about to stop, and reports it.
    pub(super) is_stopping: bool,
    disk_space: DiskSpace,
    logs: BTreeMap<ShardId, Log>,
    /// The shards whose data the disk lost. The node accepts no entries for them and never becomes
    /// their primary until it gets a copy.
    damaged: BTreeSet<ShardId>,
    known_placement: Arc<Placement>,
    /// The joiners that must have each write before it is acknowledged, from their proposal until
    /// the epoch ends.
    proposed_joiners: BTreeMap<(ShardId, Epoch), BTreeSet<ReplicaId>>,
}

pub(super) struct RegionModel {
    random: u64,
    pub(super) now_millis: u64,
    next_id: u64,
    min_in_sync: usize,
    pub(super) committed: Arc<Placement>,
    pub(super) controller: PlacementController,
    pub(super) nodes: Vec<Node>,
    proposals: Vec<PlacementCommand>,
    pub(super) acknowledged: BTreeMap<ShardId, Vec<u64>>,
    epoch_owners: BTreeMap<(ShardId, Incarnation, Epoch), (ReplicaId, ProcessRunId)>,
    pub(super) observed_events: BTreeSet<&'static str>,
}

impl RegionModel {
    pub(super) fn new(seed: u64) -> Self {
        let (copies, minimum) = match seed % 6 {
            0 | 3 => (3, 2),
            1 => (3, 1),
            _ => (2, 1),
        };
        let mut placement = Placement::default();
        placement.apply(PlacementCommand::SetPolicy(policy(SHARDS, copies, minimum)));
        let node = |id| Node {
            id,
            process_run: 1_000 + id,
            store: 2_000 + id,
            is_running: true,
            is_disconnected: false,
            is_stopping: false,
            disk_space: DiskSpace::Enough,
            logs: BTreeMap::new(),
            damaged: BTreeSet::new(),
            known_placement: Arc::default(),
            proposed_joiners: BTreeMap::new(),
        };
        let mut controller = PlacementController::new(ControllerConfig::default());
        controller.step(0, ControllerEvent::LeadershipChanged(Leadership::Leader), &mut Vec::new());
        Self {
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            now_millis: 0,
            next_id: 10_000,
            min_in_sync: usize::from(minimum),
            committed: Arc::new(placement),
            controller,
            nodes: (1..=4).map(node).collect(),
            proposals: Vec::new(),
            acknowledged: BTreeMap::new(),
            epoch_owners: BTreeMap::new(),
            observed_events: BTreeSet::new(),
        }
    }

    fn random_below(&mut self, below: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % below
    }

    fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Runs one tick: faults (if enabled), reports, decisions, writes, and the log of the group.
    pub(super) fn tick(&mut self, faults: bool) {
        self.now_millis += TICK_MILLIS;
        if faults {
            self.inject_fault();
        }
        for index in 0..self.nodes.len() {
            if self.nodes[index].is_running && !self.nodes[index].is_disconnected {
                if !faults || self.random_below(3) > 0 {
                    self.nodes[index].known_placement = self.committed.clone();
                }
                self.report(index);
            }
            if self.nodes[index].is_running {
                (0..SHARDS).map(ShardId).for_each(|shard| self.act_as_primary(index, shard));
            }
        }
        self.run_controller();
        self.commit(faults);
    }

    fn inject_fault(&mut self) {
        let index = usize::try_from(self.random_below(4)).unwrap();
        match self.random_below(60) {
            0 | 1 => self.nodes[index].is_running = false,
            2 | 12 | 13 if self.can_lose_disk(index) => {
                let store = self.new_id();
                self.observed_events.insert("a disk was wiped");
                self.nodes[index].store = store;
                self.nodes[index].logs.clear();
                self.nodes[index].damaged.clear();
                self.start(index);
            }
            14..=16 if self.can_lose_disk(index) => {
                let shard = ShardId(u16::try_from(self.random_below(u64::from(SHARDS))).unwrap());
                if self.nodes[index].logs.remove(&shard).is_some() {
                    self.observed_events.insert("a disk lost data");
                    self.nodes[index].damaged.insert(shard);
                }
                self.start(index);
            }
            17 => self.drain(index),
            18 => {
                self.observed_events.insert("a node was stopping");
                self.nodes[index].is_stopping = true;
            }
            19 if self.nodes[index].is_stopping => self.nodes[index].is_running = false,
            20 => {
                self.observed_events.insert("other files filled a disk");
                self.nodes[index].disk_space = DiskSpace::FilledByOtherFiles;
            }
            21..=23 => self.nodes[index].disk_space = DiskSpace::Enough,
            3..=6 if !self.nodes[index].is_running => self.start(index),
            7 => self.nodes[index].is_disconnected = true,
            8..=10 => self.nodes[index].is_disconnected = false,
            11 => self.change_leader(),
            _ => {}
        }
    }

    /// Another node becomes the leader. It knows only the committed state.
    pub(super) fn change_leader(&mut self) {
        self.controller = PlacementController::new(ControllerConfig::default());
        self.controller.step(
            self.now_millis,
            ControllerEvent::LeadershipChanged(Leadership::Leader),
            &mut Vec::new(),
        );
    }

    /// An operator drains one node and ends the drain of the others, so that enough nodes can hold
    /// copies.
    fn drain(&mut self, index: usize) {
        for other in 0..self.nodes.len() {
            let drain = PlacementCommand::Drain {
                node: NodeId(self.nodes[other].id),
                draining: other == index,
                fewer_copies: false,
            };
            self.proposals.push(drain);
        }
        self.observed_events.insert("a node was drained");
    }

    /// Whether a disk may lose data. Each in-sync set must keep another intact disk, on a node that
    /// runs. Otherwise the replica with the lost data could be promoted and the silent one removed
    /// within the second that it takes to detect the silence, and then an operator would have to
    /// accept the loss. If a proposal to shrink a set is in progress, no disk may lose data.
    fn can_lose_disk(&self, index: usize) -> bool {
        let node = &self.nodes[index];
        let shrinks = |command: &PlacementCommand| match command {
            PlacementCommand::Change {
                change: ShardChange::Shrink { .. } | ShardChange::Leave { .. },
                ..
            } => true,
            PlacementCommand::Change {
                change: ShardChange::Promote { removed: drop, .. }, ..
            } => !drop.is_empty(),
            _ => false,
        };
        if self.proposals.iter().any(shrinks) {
            return false;
        }
        let is_intact = |shard: &ShardId, member: &ReplicaId| {
            self.nodes.iter().any(|other| {
                other.id == member.node.0
                    && !other.damaged.contains(shard)
                    && other.store == member.store.0
                    && other.id != node.id
                    && other.is_running
                    && !other.is_disconnected
            })
        };
        self.committed
            .shards
            .iter()
            .all(|(shard, config)| config.in_sync.iter().any(|member| is_intact(shard, member)))
    }

    pub(super) fn start(&mut self, index: usize) {
        let process_run = self.new_id();
        let node = &mut self.nodes[index];
        node.is_running = true;
        node.process_run = process_run;
        node.is_stopping = false;
        node.proposed_joiners.clear();
    }

    fn report(&mut self, index: usize) {
        let node = &self.nodes[index];
        let registered = node.known_placement.nodes.get(&NodeId(node.id));
        if registered.is_none_or(|member| member.process_run != ProcessRunId(node.process_run)) {
            self.proposals.push(PlacementCommand::Register(registered_node(
                node.id,
                node.store,
                node.process_run,
                &format!("z{}", node.id % 3),
            )));
        }
        let logs = node.logs.iter().map(|(shard, log)| {
            let epoch = log.last().map_or(Epoch(0), |entry| entry.0);
            let position = Position(log.len() as u64);
            (
                *shard,
                ReplicaLogEnd {
                    incarnation: Incarnation(1),
                    epoch,
                    position,
                    validated_commit: Some(Position(0)),
                },
            )
        });
        let report = NodeStatusReport {
            node: NodeId(node.id),
            process_run: ProcessRunId(node.process_run),
            health: if node.is_stopping { NodeHealth::Stopping } else { NodeHealth::Writable },
            logs: logs.collect(),
            damaged: node.damaged.clone(),
            disk_space: node.disk_space,
            is_loading: false,
        };
        self.controller.step(self.now_millis, ControllerEvent::Report(report), &mut Vec::new());
    }

    /// Acts for a node that believes it is the primary of a shard.
    fn act_as_primary(&mut self, index: usize, shard: ShardId) {
        let node = &self.nodes[index];
        let Some(config) = node.known_placement.shards.get(&shard).cloned() else {
            return;
        };
        if config.primary != replica(node.id, node.store) || node.damaged.contains(&shard) {
            return;
        }
        let change = |change| PlacementCommand::Change {
            shard,
            expected: Some((config.incarnation, config.epoch)),
            change,
        };
        if config.process_run != ProcessRunId(node.process_run) {
            let restart =
                change(ShardChange::Restart { process_run: ProcessRunId(node.process_run) });
            return self.proposals.push(restart);
        }
        let proposed_joiners = node.proposed_joiners.get(&(shard, config.epoch));
        let mut required = proposed_joiners.cloned().unwrap_or_default();
        required.extend(&config.in_sync);
        let process_run = config.process_run;
        let silent: Vec<_> = required
            .iter()
            .filter(|member| !self.accepts_entries(index, **member, shard, &config))
            .copied()
            .collect();
        let mut log = node.logs.get(&shard).cloned().unwrap_or_default();
        let write = self.new_id();
        log.push((config.epoch, write));
        for member in required.iter().filter(|member| !silent.contains(member)) {
            let target = self.nodes.iter_mut().find(|other| other.id == member.node.0).unwrap();
            target.logs.insert(shard, log.clone());
        }
        // The primary may propose a joiner that has the complete log before the tail is committed.
        // This is necessary: a member that is permanently lost cannot leave a set of minimum size
        // before another one has joined.
        self.propose_joiner(index, shard, &config, &log);
        if silent.is_empty() {
            self.acknowledge(shard, &config, &log, write);
            return;
        }
        // Proposes to remove as many silent members as the minimum allows, as a real primary does.
        let max_removed = config.in_sync.len() - self.min_in_sync;
        let leavers: BTreeSet<_> = silent
            .iter()
            .filter(|member| config.in_sync.contains(member))
            .copied()
            .take(max_removed.max(1))
            .collect();
        match leavers.len() {
            // A proposed joiner is silent. Only another epoch shows that its proposal has failed.
            0 => self.proposals.push(change(ShardChange::Renew { process_run })),
            1 => self.proposals.push(change(ShardChange::Shrink {
                leaver: leavers.into_iter().next().expect("there is one"),
            })),
            _ => self.proposals.push(change(ShardChange::Leave { leavers })),
        }
    }

    /// Whether a member accepts entries of this configuration from a node now.
    fn accepts_entries(
        &self,
        from: usize,
        member: ReplicaId,
        shard: ShardId,
        config: &ShardConfig,
    ) -> bool {
        let Some(target) = self.nodes.iter().find(|node| node.id == member.node.0) else {
            return false;
        };
        let is_self = target.id == self.nodes[from].id;
        let is_connected = is_self || !target.is_disconnected && !self.nodes[from].is_disconnected;
        let knows_newer_epoch =
            target.known_placement.shards.get(&shard).is_some_and(|seen| seen.epoch > config.epoch);
        let has_newer_entry = target
            .logs
            .get(&shard)
            .and_then(|log| log.last())
            .is_some_and(|entry| entry.0 > config.epoch);
        let is_damaged = config.in_sync.contains(&member) && target.damaged.contains(&shard);
        target.is_running
            && target.store == member.store.0
            && is_connected
            && !knows_newer_epoch
            && !has_newer_entry
            && !is_damaged
    }

    fn acknowledge(&mut self, shard: ShardId, config: &ShardConfig, log: &Log, write: u64) {
        let owner = self.epoch_owners.insert(
            (shard, config.incarnation, config.epoch),
            (config.primary, config.process_run),
        );
        assert!(
            owner.is_none_or(|owner| owner == (config.primary, config.process_run)),
            "two process runs acted as primary in one epoch"
        );
        let acknowledged = self.acknowledged.entry(shard).or_default();
        // Writes are numbered in the order in which they are made, so one pass over the log finds
        // them all.
        let mut writes_in_log = log.iter().map(|entry| entry.1);
        assert!(
            acknowledged.iter().all(|write| writes_in_log.any(|other| other == *write)),
            "the primary lacks an acknowledged write"
        );
        acknowledged.push(write);
    }

    fn propose_joiner(&mut self, index: usize, shard: ShardId, config: &ShardConfig, log: &Log) {
        let Some(joiner) = config
            .joining
            .iter()
            .find(|joiner| self.accepts_entries(index, **joiner, shard, config))
            .copied()
        else {
            return;
        };
        let target = self.nodes.iter_mut().find(|node| node.id == joiner.node.0).unwrap();
        target.logs.insert(shard, log.clone());
        if target.damaged.remove(&shard) {
            self.observed_events.insert("a damaged disk got a copy");
        }
        let proposed = self.nodes[index].proposed_joiners.entry((shard, config.epoch));
        proposed.or_default().insert(joiner);
        let expected = Some((config.incarnation, config.epoch));
        self.proposals.push(PlacementCommand::Change {
            shard,
            expected,
            change: ShardChange::Grow { joiner },
        });
    }

    fn run_controller(&mut self) {
        let mut effects = Vec::new();
        self.controller.step(
            self.now_millis,
            ControllerEvent::Committed(self.committed.clone()),
            &mut effects,
        );
        self.controller.step(self.now_millis, ControllerEvent::Tick, &mut effects);
        for effect in effects {
            match effect {
                ControllerEffect::ChangeShard(update) => self.proposals.push(update.into()),
                ControllerEffect::SetVoters(_) => {}
            }
        }
    }

    /// Commits some of the proposals in random order, and loses or repeats others.
    fn commit(&mut self, faults: bool) {
        let mut remaining = std::mem::take(&mut self.proposals);
        let mut later = Vec::new();
        while !remaining.is_empty() {
            let index = usize::try_from(self.random_below(remaining.len() as u64)).unwrap();
            let command = remaining.swap_remove(index);
            match if faults { self.random_below(8) } else { 7 } {
                0 => continue,
                1 => later.push(command),
                2 => {
                    later.push(command.clone());
                    self.execute(command);
                }
                _ => self.execute(command),
            }
        }
        later.truncate(30);
        self.proposals = later;
    }

    pub(super) fn execute(&mut self, command: PlacementCommand) {
        let mut next = Placement::clone(&self.committed);
        let shard = if let PlacementCommand::Change { shard, change, .. } = &command {
            self.record_event(change);
            Some(*shard)
        } else {
            None
        };
        next.apply(command);
        for (shard, config) in &next.shards {
            let before = self.committed.shards.get(shard);
            let owner = self
                .epoch_owners
                .entry((*shard, config.incarnation, config.epoch))
                .or_insert((config.primary, config.process_run));
            assert_eq!(
                *owner,
                (config.primary, config.process_run),
                "an epoch belongs to two process runs"
            );
            assert!(
                config.in_sync.len() >= self.min_in_sync,
                "the in-sync set fell below its minimum"
            );
            assert!(config.in_sync.contains(&config.primary));
            assert!(before.is_none_or(|before| before.epoch <= config.epoch), "an epoch decreased");
            let was_member =
                |member: &&ReplicaId| before.is_some_and(|before| before.in_sync.contains(member));
            let added = config.in_sync.iter().filter(|member| !was_member(member));
            assert!(
                { added }.all(|member| !next.retired_stores.contains(&member.store)),
                "a wiped disk counts as a replica"
            );
        }
        self.committed = Arc::new(next);
        if let Some(shard) = shard {
            self.controller.step(
                self.now_millis,
                ControllerEvent::ProposalCompleted(shard),
                &mut Vec::new(),
            );
        }
    }

    fn record_event(&mut self, change: &ShardChange) {
        let state = match change {
            ShardChange::Create { .. } => "placed",
            ShardChange::Promote { .. } => "promoted",
            ShardChange::Restart { .. } => "restarted",
            ShardChange::Renew { .. } => "renewed",
            ShardChange::Grow { joiner } if !self.committed.is_current(*joiner) => {
                "joiner wiped in flight"
            }
            ShardChange::Grow { .. } => "grown",
            ShardChange::Shrink { .. } => "shrunk",
            ShardChange::Leave { .. } => "several members removed",
            ShardChange::AddJoiner { .. } => "joiner added",
            ShardChange::RemoveJoiner { .. } => "joiner removed",
            ShardChange::AcceptLoss { .. } => "loss accepted",
        };
        self.observed_events.insert(state);
    }

    pub(super) fn end_faults(&mut self) {
        for index in 0..self.nodes.len() {
            self.nodes[index].is_disconnected = false;
            self.nodes[index].is_stopping = false;
            self.nodes[index].disk_space = DiskSpace::Enough;
            if !self.nodes[index].is_running {
                self.start(index);
            }
        }
    }

    /// Draining nodes get no copies. If too few other nodes have intact disks to accept writes, an
    /// operator has to cancel the drains. Returns whether that was necessary.
    fn cancel_drains_that_block_writes(&mut self) -> bool {
        let is_draining = |node: &&Node| self.committed.nodes[&NodeId(node.id)].draining;
        let (draining, others): (Vec<_>, Vec<_>) = self.nodes.iter().partition(is_draining);
        let intact_count = others.iter().filter(|node| node.damaged.is_empty()).count();
        if intact_count >= self.min_in_sync {
            return false;
        }
        let cancel = |node: &Node| PlacementCommand::Drain {
            node: NodeId(node.id),
            draining: false,
            fewer_copies: false,
        };
        self.proposals.extend(draining.into_iter().map(cancel));
        true
    }

    pub(super) fn check_recovered(&self, before: &BTreeMap<ShardId, usize>) {
        for shard in (0..SHARDS).map(ShardId) {
            let config = &self.committed.shards[&shard];
            let copies = self.committed.policy.unwrap().copies;
            let present =
                config.in_sync.iter().filter(|member| self.committed.is_current(**member)).count();
            // Commands can be lost, so several nodes may be draining at once. Then there are too
            // few other nodes for all replicas, and those on draining nodes stay there.
            let available = self.committed.nodes.values().filter(|member| !member.draining).count();
            assert!(
                present >= usize::from(copies).min(available),
                "{shard} has {present} copies: {config:?}"
            );
            let is_draining = |member: &ReplicaId| self.committed.nodes[&member.node].draining;
            assert!(
                available < usize::from(copies) || !config.in_sync.iter().any(is_draining),
                "{shard} still has a copy on a draining node: {config:?}"
            );
            let count = self.acknowledged.get(&shard).map_or(0, Vec::len);
            assert!(
                count > before.get(&shard).copied().unwrap_or(0),
                "{shard} accepts no writes: {config:?}"
            );
        }
    }
}

#[test]
fn acknowledged_writes_survive_random_faults_and_the_region_recovers() {
    let mut states = BTreeSet::new();
    for seed in 0..60 {
        let run = std::panic::catch_unwind(|| {
            let mut model = RegionModel::new(seed);
            (0..500).for_each(|_| model.tick(true));
            model.end_faults();
            (0..300).for_each(|_| model.tick(false));
            if model.cancel_drains_that_block_writes() {
                (0..300).for_each(|_| model.tick(false));
            }
            let before =
                model.acknowledged.iter().map(|(shard, writes)| (*shard, writes.len())).collect();
            (0..10).for_each(|_| model.tick(false));
            model.check_recovered(&before);
            model.observed_events
        });
        states.extend(run.unwrap_or_else(|_| panic!("seed {seed}")));
    }
    let required = [
        "a disk was wiped",
        "a disk lost data",
        "a damaged disk got a copy",
        "promoted",
        "restarted",
        "grown",
        "joiner wiped in flight",
        "shrunk",
        "joiner removed",
        "a node was drained",
        "a node was stopping",
        "other files filled a disk",
    ];
    for state in required {
        assert!(states.contains(state), "{state:?} never happened: {states:?}");
    }
}
