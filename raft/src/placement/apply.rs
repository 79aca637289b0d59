//! Executes commands, which are the only way to change the placement. Each check here protects an
//! invariant of the replication protocol.

use super::{
    command::{PlacementCommand, PlacementError, PlacementOutcome, ShardChange, ShardUpdate},
    source::{CheckpointUpdate, SourceCommand, SourcePause, SourceReplay, SourceState},
    state::{
        OPERATOR_CHANGES, OperatorChange, Placement, PlacementPolicy, RegisteredNode, ShardConfig,
    },
};
use proto::{
    id::{
        Epoch, Incarnation, NodeId, Position, ProcessRunId, ReplicaId, Revision, ShardId, SourceId,
        SourcePartition,
    },
    state_machine::IdempotencyKey,
};
use std::{collections::BTreeSet, sync::Arc};

type ApplyResult = Result<(), PlacementError>;

impl Placement {
    /// Executes a command, or returns the reason for its refusal.
    pub fn apply(&mut self, command: PlacementCommand) -> PlacementOutcome {
        let changed_shard = match command {
            PlacementCommand::Once { key, command } => return self.apply_once(key, *command),
            PlacementCommand::Change { shard, .. } => Some(shard),
            PlacementCommand::SetPolicy(_)
            | PlacementCommand::Register(_)
            | PlacementCommand::RegisterAfter { .. }
            | PlacementCommand::AbandonNodes { .. }
            | PlacementCommand::Drain { .. }
            | PlacementCommand::Remove { .. }
            | PlacementCommand::Deregister { .. }
            | PlacementCommand::Depart { .. }
            | PlacementCommand::ForgetDeparture { .. }
            | PlacementCommand::ChangeMany { .. }
            | PlacementCommand::SaveCheckpoints { .. }
            | PlacementCommand::Archive(_)
            | PlacementCommand::ChangeSource { .. } => None,
        };
        let mut next = self.clone();
        let result = next.execute(command);
        if result.is_ok() && next != *self {
            next.revision = Revision(self.revision.0 + 1);
            *self = next;
        }
        let config = changed_shard
            .and_then(|shard| self.shards.get(&shard))
            .map(|config| ShardConfig::clone(config));
        match result {
            Ok(()) => PlacementOutcome::Done { revision: self.revision, config },
            Err(error) => {
                PlacementOutcome::Refused { revision: self.revision, refusal: error, config }
            }
        }
    }

    /// Executes an operator's command, unless an earlier attempt of the same request has made the
    /// change. Then the outcome is the first one.
    fn apply_once(&mut self, key: IdempotencyKey, command: PlacementCommand) -> PlacementOutcome {
        if let Some(outcome) = self.find_outcome(key) {
            return outcome;
        }
        let previous_revision = self.revision;
        let outcome = self.apply(command);
        if let PlacementOutcome::Done { revision, config } = &outcome
            && *revision != previous_revision
        {
            let config = config.clone();
            self.operator_changes.insert(*revision, Arc::new(OperatorChange { key, config }));
            if self.operator_changes.len() > OPERATOR_CHANGES {
                self.operator_changes.pop_first();
            }
        }
        outcome
    }

    /// The outcome of an operator's request, if the request has made a change that is still
    /// recognized.
    pub fn find_outcome(&self, key: IdempotencyKey) -> Option<PlacementOutcome> {
        let mut changes = self.operator_changes.iter().rev();
        let (revision, first) =
            changes.find(|(_, change)| change.key.request_id == key.request_id)?;
        Some(if first.key == key {
            PlacementOutcome::Done { revision: *revision, config: first.config.clone() }
        } else {
            PlacementOutcome::Refused {
                revision: self.revision,
                refusal: PlacementError::RequestIdReused(key.describe_reuse()),
                config: None,
            }
        })
    }

    fn execute(&mut self, command: PlacementCommand) -> ApplyResult {
        match command {
            PlacementCommand::Once { command, .. } => self.execute(*command),
            PlacementCommand::SetPolicy(policy) => self.set_policy(policy),
            PlacementCommand::Register(member) if self.removed_nodes.contains(&member.node) => {
                Err(PlacementError::NodeRemoved(member.node))
            }
            PlacementCommand::Register(member) => self.register_node(member),
            PlacementCommand::RegisterAfter { previous, node } => {
                let registered = self.nodes.get(&node.node).map(|node| node.process_run);
                if registered != previous && registered != Some(node.process_run) {
                    return Err(PlacementError::RegistrationChanged(node.node));
                }
                self.execute(PlacementCommand::Register(node))
            }
            PlacementCommand::AbandonNodes { nodes } => {
                self.abandon_nodes(&nodes);
                Arc::make_mut(&mut self.archive).skip_lost_numbers();
                Ok(())
            }
            PlacementCommand::Drain { node, draining, fewer_copies } => {
                let member = Arc::make_mut(self.find_node_mut(node)?);
                member.draining = draining;
                member.fewer_copies = draining && fewer_copies;
                Ok(())
            }
            PlacementCommand::Remove { node } => {
                self.remove_node(node)?;
                self.removed_nodes.insert(node);
                Ok(())
            }
            PlacementCommand::Deregister { node, process_run } => {
                let member = self.find_node_mut(node)?;
                if member.process_run != process_run || !member.is_stateless() {
                    return Err(PlacementError::RegistrationChanged(node));
                }
                self.remove_node(node)
            }
            PlacementCommand::Depart { node, process_run } => {
                self.execute(PlacementCommand::Deregister { node, process_run })?;
                self.departed_gateways.insert(node, self.revision);
                Ok(())
            }
            PlacementCommand::ForgetDeparture { node } => {
                self.departed_gateways.remove(&node);
                Ok(())
            }
            PlacementCommand::Change { shard, expected, change } => {
                self.change_shard(shard, expected, change, Position(0))
            }
            PlacementCommand::ChangeMany { changes } => {
                for ShardUpdate { shard, expected, change, committed } in changes {
                    let mut next = self.clone();
                    match next.change_shard(shard, expected, change, committed) {
                        Ok(()) => *self = next,
                        Err(refusal) => {
                            tracing::debug!(%shard, %refusal, "the change of a shard's configuration was refused");
                        }
                    }
                }
                Ok(())
            }
            PlacementCommand::SaveCheckpoints { checkpoints } => {
                self.save_checkpoints(checkpoints);
                Ok(())
            }
            PlacementCommand::ChangeSource { source, command } => {
                self.change_source(source, command);
                Ok(())
            }
            PlacementCommand::Archive(command) => {
                Arc::make_mut(&mut self.archive).execute(command, &self.shards)
            }
        }
    }

    fn set_policy(&mut self, policy: PlacementPolicy) -> ApplyResult {
        let is_possible = (1..=policy.copies).contains(&policy.min_in_sync);
        let is_same_group = self.policy.is_none_or(|old| {
            (old.region, old.group_number, old.shards, old.identified_by_process_run)
                == (
                    policy.region,
                    policy.group_number,
                    policy.shards,
                    policy.identified_by_process_run,
                )
        });
        if !is_possible || !is_same_group {
            return Err(PlacementError::PolicyMismatch);
        }
        self.policy = Some(policy);
        Ok(())
    }

    fn register_node(&mut self, mut member: RegisteredNode) -> ApplyResult {
        if let Some(store) = member.store.filter(|store| self.retired_stores.contains(store)) {
            return Err(PlacementError::StoreRetired(store));
        }
        if let Some(present) = self.nodes.get(&member.node) {
            member.draining = present.draining;
            member.fewer_copies = present.fewer_copies;
            // The node had another store before, whose acknowledged writes are lost. If that store
            // appears again, it must not count as a replica.
            self.retired_stores.extend(present.store.filter(|store| member.store != Some(*store)));
        }
        self.departed_gateways.remove(&member.node);
        self.nodes.insert(member.node, Arc::new(member));
        Ok(())
    }

    fn find_node_mut(&mut self, node: NodeId) -> Result<&mut Arc<RegisteredNode>, PlacementError> {
        self.nodes.get_mut(&node).ok_or(PlacementError::NotAMember(node))
    }

    fn remove_node(&mut self, node: NodeId) -> ApplyResult {
        let store = self.find_node_mut(node)?.store;
        if let Some(shard) = self.shards_of(node).next() {
            return Err(PlacementError::StillNeeded { node, shard });
        }
        self.nodes.remove(&node);
        self.retired_stores.extend(store);
        Ok(())
    }

    fn change_shard(
        &mut self,
        shard: ShardId,
        expected: Option<(Incarnation, Epoch)>,
        change: ShardChange,
        committed: Position,
    ) -> ApplyResult {
        let policy = self.policy.ok_or(PlacementError::NotInitialized)?;
        if shard.0 >= policy.shards {
            return Err(PlacementError::NoSuchShard(shard));
        }
        let current = self.shards.get(&shard).cloned();
        if current.as_ref().map(|config| (config.incarnation, config.epoch)) != expected {
            return Err(PlacementError::ConfigurationChanged);
        }
        let config = match (current, change) {
            (None, ShardChange::Create { primary, process_run, members }) => {
                self.create_shard(primary, process_run, members, policy)?
            }
            (None, _) | (Some(_), ShardChange::Create { .. }) => {
                return Err(PlacementError::ConfigurationChanged);
            }
            (Some(present), change) => {
                let mut config = self.apply_change(ShardConfig::clone(&present), change, policy)?;
                if config.in_sync.len() < present.in_sync.len() {
                    config.committed = config.committed.max(committed);
                }
                config
            }
        };
        self.shards.insert(shard, Arc::new(config));
        Ok(())
    }

    fn create_shard(
        &self,
        primary: ReplicaId,
        process_run: ProcessRunId,
        members: BTreeSet<ReplicaId>,
        policy: PlacementPolicy,
    ) -> Result<ShardConfig, PlacementError> {
        members.iter().try_for_each(|replica| self.check_is_current(*replica))?;
        self.check_process_run(primary, process_run)?;
        if !members.contains(&primary) {
            return Err(PlacementError::NotInSync(primary));
        }
        check_minimum(&members, policy)?;
        Ok(ShardConfig {
            // A rebuilt group starts above every incarnation that an earlier group may have used.
            incarnation: Incarnation(1 + ((policy.group_number.saturating_sub(1)) << 16)),
            epoch: Epoch(1),
            primary,
            process_run,
            in_sync: members,
            joining: BTreeSet::new(),
            committed: Position(0),
        })
    }

    fn apply_change(
        &mut self,
        mut config: ShardConfig,
        change: ShardChange,
        policy: PlacementPolicy,
    ) -> Result<ShardConfig, PlacementError> {
        match change {
            ShardChange::Create { .. } => return Err(PlacementError::ConfigurationChanged),
            ShardChange::Promote { new_primary, process_run, removed } => {
                self.promote(&mut config, new_primary, process_run, &removed, policy)?;
            }
            ShardChange::Restart { process_run } => self.restart(&mut config, process_run)?,
            ShardChange::Renew { process_run } => {
                self.check_is_current(config.primary)?;
                self.check_process_run(config.primary, process_run)?;
                if config.process_run != process_run {
                    // Another process run has to propose `Restart`, which records the new run.
                    return Err(PlacementError::NotCurrent(config.primary));
                }
                config.epoch = next_epoch(config.epoch);
            }
            ShardChange::Grow { joiner } => {
                self.check_is_current(joiner)?;
                if !config.joining.remove(&joiner) {
                    return Err(PlacementError::NotJoining(joiner));
                }
                config.in_sync.insert(joiner);
                config.epoch = next_epoch(config.epoch);
            }
            ShardChange::Shrink { leaver } => {
                self.shrink(&mut config, &BTreeSet::from([leaver]), policy)?;
            }
            ShardChange::Leave { leavers } => self.shrink(&mut config, &leavers, policy)?,
            ShardChange::AddJoiner { joiner } => {
                self.check_is_current(joiner)?;
                if config.in_sync.contains(&joiner) {
                    return Err(PlacementError::AlreadyMember(joiner));
                }
                config.joining.insert(joiner);
            }
            ShardChange::RemoveJoiner { joiner } => {
                config.joining.remove(&joiner);
            }
            ShardChange::AcceptLoss { survivor, process_run, kept_stores } => {
                config.in_sync.retain(|member| !kept_stores.contains(&member.store));
                self.accept_loss(&mut config, survivor, process_run, policy)?;
            }
        }
        Ok(config)
    }

    fn shrink(
        &self,
        config: &mut ShardConfig,
        leavers: &BTreeSet<ReplicaId>,
        policy: PlacementPolicy,
    ) -> ApplyResult {
        if leavers.contains(&config.primary) {
            return Err(PlacementError::IsPrimary);
        }
        if let Some(replica_id) = leavers.difference(&config.in_sync).next() {
            return Err(PlacementError::NotInSync(*replica_id));
        }
        // The primary may have lost its disk after it made the proposal. Then a leaver may have the
        // only complete log.
        self.check_is_current(config.primary)?;
        config.in_sync.retain(|member| !leavers.contains(member));
        check_minimum(&config.in_sync, policy)?;
        config.epoch = next_epoch(config.epoch);
        Ok(())
    }

    fn promote(
        &self,
        config: &mut ShardConfig,
        new_primary: ReplicaId,
        process_run: ProcessRunId,
        removed: &BTreeSet<ReplicaId>,
        policy: PlacementPolicy,
    ) -> ApplyResult {
        // Only an in-sync replica certainly has every acknowledged entry.
        if !config.in_sync.contains(&new_primary) || removed.contains(&new_primary) {
            return Err(PlacementError::NotInSync(new_primary));
        }
        self.check_is_current(new_primary)?;
        self.check_process_run(new_primary, process_run)?;
        if (config.primary, config.process_run) == (new_primary, process_run) {
            return Err(PlacementError::SameProcessRun);
        }
        config.in_sync.retain(|member| !removed.contains(member));
        check_minimum(&config.in_sync, policy)?;
        config.primary = new_primary;
        config.process_run = process_run;
        config.epoch = next_epoch(config.epoch);
        Ok(())
    }

    fn restart(&self, config: &mut ShardConfig, process_run: ProcessRunId) -> ApplyResult {
        if config.process_run == process_run {
            return Err(PlacementError::SameProcessRun);
        }
        // If the node has another store now, it is another replica. The same holds after a restart
        // if replicas are identified by their process run.
        self.check_is_current(config.primary)?;
        self.check_process_run(config.primary, process_run)?;
        config.process_run = process_run;
        config.epoch = next_epoch(config.epoch);
        Ok(())
    }

    fn accept_loss(
        &mut self,
        config: &mut ShardConfig,
        survivor: ReplicaId,
        process_run: ProcessRunId,
        policy: PlacementPolicy,
    ) -> ApplyResult {
        self.check_is_current(survivor)?;
        self.check_process_run(survivor, process_run)?;
        // A store that may have more entries than the survivor must never count as a replica of
        // this shard again. If replicas are identified by process run, the lost runs never return,
        // and their stores may still have data of other shards.
        let lost = config
            .in_sync
            .iter()
            .filter(|member| member.store != survivor.store && !policy.identified_by_process_run);
        self.retired_stores.extend(lost.map(|member| member.store));
        begin_incarnation(config);
        config.primary = survivor;
        config.process_run = process_run;
        config.in_sync = BTreeSet::from([survivor]);
        Ok(())
    }

    /// Retires the stores of lost nodes, and continues their shards on the remaining in-sync replicas.
    /// A shard without one stays as it is, until an operator chooses a log for it.
    fn abandon_nodes(&mut self, lost: &BTreeSet<NodeId>) {
        let stores = lost.iter().filter_map(|node| self.nodes.get(node)?.store);
        self.retired_stores.extend(stores.collect::<Vec<_>>());
        for (shard, present) in self.shards.clone() {
            let is_affected = present.in_sync.iter().any(|replica| lost.contains(&replica.node));
            let mut config = ShardConfig::clone(&present);
            config.in_sync.retain(|member| self.is_current(*member));
            let primary = config.in_sync.get(&config.primary);
            let Some(&primary) = primary.or(config.in_sync.first()).filter(|_| is_affected) else {
                continue;
            };
            config.primary = primary;
            config.process_run = self.nodes[&primary.node].process_run;
            begin_incarnation(&mut config);
            self.shards.insert(shard, Arc::new(config));
        }
    }

    fn check_is_current(&self, replica: ReplicaId) -> ApplyResult {
        if self.retired_stores.contains(&replica.store) {
            return Err(PlacementError::StoreRetired(replica.store));
        }
        if self.is_current(replica) { Ok(()) } else { Err(PlacementError::NotCurrent(replica)) }
    }

    /// Checks that the process run is the one that the node registered last. Only that run may get
    /// an epoch, so that two processes of a node never both act as primary.
    fn check_process_run(&self, replica: ReplicaId, process_run: ProcessRunId) -> ApplyResult {
        let member =
            self.nodes.get(&replica.node).ok_or(PlacementError::NotAMember(replica.node))?;
        if member.process_run == process_run {
            Ok(())
        } else {
            Err(PlacementError::NotCurrent(replica))
        }
    }
}

fn next_epoch(epoch: Epoch) -> Epoch {
    Epoch(epoch.0 + 1)
}

fn begin_incarnation(config: &mut ShardConfig) {
    config.incarnation = Incarnation(config.incarnation.0 + 1);
    config.epoch = next_epoch(config.epoch);
    config.joining.clear();
    config.committed = Position(0);
}

fn check_minimum(in_sync: &BTreeSet<ReplicaId>, policy: PlacementPolicy) -> ApplyResult {
    let remaining = in_sync.len();
    let min_in_sync = policy.min_in_sync;
    if remaining < usize::from(min_in_sync) {
        return Err(PlacementError::TooFewInSync { remaining, min_in_sync });
    }
    Ok(())
}

impl Placement {
    /// Whether a reader still reads a partition under this fencing token.
    fn is_current_reader(
        &self,
        source: SourceId,
        partition: SourcePartition,
        incarnation: Incarnation,
        epoch: Epoch,
    ) -> bool {
        let reader = self.reader_of_source(source, partition);
        reader.is_some_and(|(_, config)| config.incarnation == incarnation && config.epoch == epoch)
    }

    /// Stores checkpoints, except those of readers that were replaced. Such a reader learns that from
    /// the placement itself.
    fn save_checkpoints(&mut self, updates: Vec<CheckpointUpdate>) {
        for update in updates {
            let CheckpointUpdate { source, partition, fence: (incarnation, epoch), checkpoint } =
                update;
            if self.is_current_reader(source, partition, incarnation, epoch) {
                let state = Arc::make_mut(self.sources.entry(source).or_default());
                state.save_checkpoint(partition, checkpoint);
            }
        }
    }

    fn change_source(&mut self, source: SourceId, command: SourceCommand) {
        let mut state = self
            .sources
            .get(&source)
            .map_or_else(SourceState::default, |state| SourceState::clone(state));
        match command {
            SourceCommand::Pause => state.pause = Some(SourcePause::Requested),
            SourceCommand::Stop { partition, fence: (incarnation, epoch), reason } => {
                if !self.is_current_reader(source, partition, incarnation, epoch) {
                    return;
                }
                state.pause = Some(SourcePause::Refused { reason });
            }
            SourceCommand::Resume { accepted_refusals } => {
                state.pause = None;
                state.accepted_refusals = accepted_refusals;
            }
            SourceCommand::Replay { from_millis } => {
                let last = state.replay.map_or(0, |replay| replay.number);
                state.replay = Some(SourceReplay { number: last.wrapping_add(1), from_millis });
            }
            SourceCommand::Forget => {
                self.sources.remove(&source);
                return;
            }
        }
        self.sources.insert(source, Arc::new(state));
    }
}
