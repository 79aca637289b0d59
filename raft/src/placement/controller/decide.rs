//! Decides what to propose for each shard: first placement, promotion, handover, or a change of its
//! replicas.

use super::{ControllerEffect, DiskSpace, PlacementController, spread_replicas::ReplicaCounts};
use crate::placement::{
    command::{ShardChange, ShardUpdate},
    state::{PlacementPolicy, ShardConfig},
};
use proto::id::{Epoch, Incarnation, NodeId, Position, ReplicaId, ShardId};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The inputs and counters of one round of decisions about all shards.
pub(super) struct DecisionRound {
    pub(super) now_millis: u64,
    pub(super) leading_since_millis: u64,
    /// The time that nodes were silent or unable to write before this does not count, because this
    /// leader may not have received their reports then.
    unavailability_start_millis: u64,
    pub(super) policy: PlacementPolicy,
    pub(super) available_replicas: Vec<ReplicaId>,
    pub(super) replica_counts: ReplicaCounts,
    /// The number of replicas that are moving off each draining node.
    pub(super) moves_by_node: BTreeMap<NodeId, usize>,
    /// The number of primaries that were handed over in this round.
    pub(super) hand_over_count: usize,
}

impl PlacementController {
    pub(super) fn decide(
        &mut self,
        now_millis: u64,
        leading_since_millis: u64,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let proposal_timeout_millis = self.settings.proposal_timeout_millis;
        self.proposed_at_millis.retain(|_, proposed_at_millis| {
            now_millis.saturating_sub(*proposed_at_millis) < proposal_timeout_millis
        });
        self.decide_voters(now_millis, leading_since_millis, effects);
        let Some(policy) = self.placement.policy else {
            return;
        };
        let available_replicas = self.available_replicas(now_millis);
        let replica_counts = ReplicaCounts::from_placement(&self.placement);
        let mut round = DecisionRound {
            now_millis,
            leading_since_millis,
            unavailability_start_millis: self.unavailability_start_millis(leading_since_millis),
            policy,
            available_replicas,
            replica_counts,
            moves_by_node: self.count_moves(),
            hand_over_count: 0,
        };
        self.record_under_replicated(&round);
        self.record_awaited_archives(now_millis);
        for shard in (0..policy.shards).map(ShardId) {
            if self.proposed_at_millis.len() >= self.settings.max_proposals {
                break;
            }
            if self.proposed_at_millis.contains_key(&shard) {
                continue;
            }
            let config = self.placement.shards.get(&shard).cloned();
            let expected = config.as_ref().map(|config| (config.incarnation, config.epoch));
            let change = match config {
                None => self.create_shard(&mut round),
                Some(config) => self.select_change(&mut round, shard, &config),
            };
            if let Some(change) = change {
                self.propose(now_millis, shard, expected, change, effects);
            }
        }
        self.balance(&mut round, effects);
    }

    pub(super) fn propose(
        &mut self,
        now_millis: u64,
        shard: ShardId,
        expected: Option<(Incarnation, Epoch)>,
        mut change: ShardChange,
        effects: &mut Vec<ControllerEffect>,
    ) {
        // A primary that has not validated its log may have an older volume, and the member that
        // would leave may be the only intact one.
        let mut committed = None;
        if let ShardChange::Promote { new_primary, removed, .. } = &mut change {
            committed = self.log_end(*new_primary, shard).validated_commit;
            removed.retain(|member| committed.is_some() || self.has_lost_data(*member, shard));
        } else if let ShardChange::Shrink { .. } = change {
            committed = self.validated_commit_of_primary(shard);
            if committed.is_none() {
                return;
            }
        }
        self.proposed_at_millis.insert(shard, now_millis);
        effects.push(ControllerEffect::ChangeShard(ShardUpdate {
            shard,
            expected,
            change,
            committed: committed.unwrap_or_default(),
        }));
    }

    fn validated_commit_of_primary(&self, shard: ShardId) -> Option<Position> {
        let config = self.placement.shards.get(&shard)?;
        let report = &self.reports.get(&config.primary.node)?.report;
        let is_primary = report.process_run == config.process_run;
        report.logs.get(&shard)?.validated_commit.filter(|_| is_primary)
    }

    fn has_lost_data(&self, member: ReplicaId, shard: ShardId) -> bool {
        !self.placement.is_current(member) || self.is_damaged(member, shard)
    }

    /// Records since when shards have too few replicas.
    fn record_under_replicated(&mut self, round: &DecisionRound) {
        let copies = usize::from(round.policy.copies);
        let placement = &self.placement;
        let has_too_few = |config: &ShardConfig| self.expected_replicas(config).len() < copies;
        let shards: Vec<ShardId> = placement
            .shards
            .iter()
            .filter(|(_, config)| has_too_few(config))
            .map(|(shard, _)| *shard)
            .collect();
        self.under_replicated_since_millis.retain(|shard, _| shards.binary_search(shard).is_ok());
        for shard in shards {
            self.under_replicated_since_millis.entry(shard).or_insert(round.now_millis);
        }
    }

    fn record_awaited_archives(&mut self, now_millis: u64) {
        for (shard, config) in &self.placement.shards {
            let has_log =
                |member: &ReplicaId| self.placement.archive.has_log_on(*shard, member.node);
            if config.in_sync.iter().all(has_log) {
                self.archive_awaited_since_millis.remove(shard);
            } else {
                self.archive_awaited_since_millis.entry(*shard).or_insert(now_millis);
            }
        }
    }

    /// Whether a planned move must not make this node the primary yet: the history could get a gap.
    pub(super) fn awaits_archive(
        &self,
        round: &DecisionRound,
        shard: ShardId,
        node: NodeId,
    ) -> bool {
        let is_recent = |since: &u64| round.now_millis - since < self.settings.archive_wait_millis;
        !self.placement.archive.has_log_on(shard, node)
            && self.archive_awaited_since_millis.get(&shard).is_some_and(is_recent)
    }

    /// The replicas of a configuration that can stay or become in sync. Silent ones are included,
    /// because they may return.
    fn expected_replicas(&self, config: &ShardConfig) -> Vec<ReplicaId> {
        config
            .in_sync
            .iter()
            .chain(&config.joining)
            .filter(|replica| {
                self.placement.is_current(**replica) && !self.is_draining(replica.node)
            })
            .copied()
            .collect()
    }

    fn create_shard(&self, round: &mut DecisionRound) -> Option<ShardChange> {
        let copies = usize::from(round.policy.copies);
        let minimum = usize::from(round.policy.min_in_sync);
        // Even if there are enough nodes for all copies, this waits for more, so that shards are
        // spread over all nodes.
        let has_waited = copies == 1
            || round.now_millis.saturating_sub(round.leading_since_millis)
                >= self.settings.creation_delay_millis;
        if !has_waited || round.available_replicas.len() < minimum {
            return None;
        }
        let chosen =
            self.select_initial_members(copies, &round.available_replicas, &round.replica_counts);
        let primary = *chosen.first()?;
        let process_run = self.placement.nodes.get(&primary.node)?.process_run;
        round.replica_counts.add_primary(primary.node);
        chosen.iter().for_each(|replica| round.replica_counts.add_copy(replica.node));
        Some(ShardChange::Create { primary, process_run, members: chosen.into_iter().collect() })
    }

    fn select_change(
        &self,
        round: &mut DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        self.replace_lost_primary(round, shard, config)
            .or_else(|| self.hand_over_primary(round, shard, config))
            .or_else(|| self.remove_stopping_secondary(round, shard, config))
            .or_else(|| self.remove_replica_on_full_disk(round, shard, config))
            .or_else(|| self.remove_secondary_on_stuck_disk(round, shard, config))
            .or_else(|| self.remove_lost_joiner(round, config))
            .or_else(|| self.remove_drained_replica(round, shard, config))
            .or_else(|| self.add_missing_replica(round, shard, config))
    }

    fn replace_lost_primary(
        &self,
        round: &mut DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        let unavailable_millis = self.unavailable_millis(
            round.now_millis,
            round.unavailability_start_millis,
            config.primary.node,
            config.process_run,
        );
        // Wait for an unavailable node, since it may return. Do not wait if the disk lost data, if
        // the process has restarted since, if it is about to stop, or if its clock is wrong.
        let may_return = self.placement.is_current(config.primary)
            && !self.is_damaged(config.primary, shard)
            && !self.is_stopping(config.primary.node, config.process_run)
            && !self.has_wrong_clock(config.primary.node);
        if unavailable_millis < self.lost_after_millis(config.primary.node) && may_return {
            return None;
        }
        let new_primary = self.select_new_primary(round, shard, config, |_| true)?;
        let is_lost = |member: &&ReplicaId| {
            **member != new_primary
                && (!self.is_healthy(round.now_millis, member.node)
                    || self.has_lost_data(**member, shard))
        };
        let mut lost_replica_ids: Vec<_> = config.in_sync.iter().filter(is_lost).collect();
        // If the minimum of the in-sync set allows to remove only some of them, remove damaged
        // replicas first, then those that have been silent for the longest time.
        lost_replica_ids.sort_by_key(|member| {
            let report = self.reports.get(&member.node);
            let at_millis = report.map_or(0, |report| report.reported_at_millis);
            (Reverse(self.is_damaged(**member, shard)), at_millis)
        });
        let max_removed =
            config.in_sync.len().saturating_sub(usize::from(round.policy.min_in_sync));
        let removed = lost_replica_ids.into_iter().take(max_removed).copied().collect();
        self.promote(round, new_primary, removed)
    }

    pub(super) fn promote(
        &self,
        round: &mut DecisionRound,
        new_primary: ReplicaId,
        removed: BTreeSet<ReplicaId>,
    ) -> Option<ShardChange> {
        let process_run = self.placement.nodes.get(&new_primary.node)?.process_run;
        round.replica_counts.add_primary(new_primary.node);
        Some(ShardChange::Promote { new_primary, process_run, removed })
    }

    /// The in-sync member with the longest log among those that can become primary now. A validated
    /// log comes first, because its replica need not wait for other members.
    pub(super) fn select_new_primary(
        &self,
        round: &DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
        may_be_primary: impl Fn(NodeId) -> bool,
    ) -> Option<ReplicaId> {
        let eligible = config.in_sync.iter().filter(|member| {
            let process_run =
                self.placement.nodes.get(&member.node).map(|member| member.process_run);
            let is_primary = **member == config.primary && process_run == Some(config.process_run);
            self.placement.is_current(**member)
                && self.is_healthy(round.now_millis, member.node)
                && !self.is_damaged(**member, shard)
                && !self.has_wrong_clock(member.node)
                && !is_primary
                && may_be_primary(member.node)
        });
        eligible
            .max_by_key(|member| {
                let end = self.log_end(**member, shard);
                (
                    end.validated_commit.is_some(),
                    (end.incarnation, end.epoch, end.position),
                    !self.is_loading(member.node),
                    Reverse((round.replica_counts.primary_count(member.node), member.node)),
                )
            })
            .copied()
    }

    /// Whether other files have filled the disk of `node`, and enough other members of the in-sync
    /// set can accept writes without it.
    fn must_avoid_full_disk(
        &self,
        round: &DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
        node: NodeId,
    ) -> bool {
        self.disk_space(node) == DiskSpace::FilledByOtherFiles
            && self.has_enough_writable_members(round, shard, config)
    }

    fn has_enough_writable_members(
        &self,
        round: &DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> bool {
        let accepts_writes = |member: &&ReplicaId| {
            self.placement.is_current(**member)
                && self.is_healthy(round.now_millis, member.node)
                && self.has_disk_space(member.node)
                && !self.is_damaged(**member, shard)
        };
        config.in_sync.iter().filter(accepts_writes).count()
            >= usize::from(round.policy.min_in_sync.max(1))
    }

    /// Removes a secondary whose disk hangs. It still answers heartbeats, so the primary of an idle shard would notice
    /// that only by letting its next write wait.
    fn remove_secondary_on_stuck_disk(
        &self,
        round: &DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        let is_stuck = |member: &&ReplicaId| {
            **member != config.primary
                && self.reports_that_it_cannot_write(member.node)
                && self.node_unavailable_millis(round, member.node)
                    >= self.settings.lost_after_millis
        };
        let leaver = *config.in_sync.iter().find(is_stuck)?;
        self.has_enough_writable_members(round, shard, config)
            .then_some(ShardChange::Shrink { leaver })
    }

    /// Removes a replica whose disk other files have filled, so that writes continue without it.
    fn remove_replica_on_full_disk(
        &self,
        round: &mut DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        let is_full =
            |replica: &&ReplicaId| self.must_avoid_full_disk(round, shard, config, replica.node);
        if let Some(joiner) = config.joining.iter().find(is_full) {
            return Some(ShardChange::RemoveJoiner { joiner: *joiner });
        }
        let leaver = *config.in_sync.iter().find(is_full)?;
        if leaver != config.primary {
            return Some(ShardChange::Shrink { leaver });
        }
        let new_primary =
            self.select_new_primary(round, shard, config, |node| self.has_disk_space(node))?;
        self.promote(round, new_primary, [leaver].into())
    }

    fn remove_lost_joiner(
        &self,
        round: &DecisionRound,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        let is_lost = |joiner: &&ReplicaId| {
            self.node_unavailable_millis(round, joiner.node)
                >= self.settings.joiner_lost_after_millis
                || !self.placement.is_current(**joiner)
                || self.is_draining(joiner.node)
        };
        config
            .joining
            .iter()
            .find(is_lost)
            .map(|joiner| ShardChange::RemoveJoiner { joiner: *joiner })
    }

    fn add_missing_replica(
        &self,
        round: &mut DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        let counts_as_replica = |replica: &&ReplicaId| {
            self.node_unavailable_millis(round, replica.node) < self.settings.replace_after_millis
                && self.placement.is_current(**replica)
                && !self.is_draining(replica.node)
        };
        let is_spare = |replica: &ReplicaId| {
            !config.in_sync.contains(replica) && self.has_disk_space(replica.node)
        };
        let has_spare_node = round.available_replicas.iter().any(is_spare);
        // A damaged joiner is being rebuilt. A damaged member is not, and it will be removed. So will
        // one whose disk other files have filled, if another node can replace it.
        let lasting_members = config.in_sync.iter().filter(|member| {
            let is_filled = self.disk_space(member.node) == DiskSpace::FilledByOtherFiles;
            !(self.is_damaged(**member, shard) || is_filled && has_spare_node)
        });
        let replica_ids: Vec<_> =
            lasting_members.chain(&config.joining).filter(counts_as_replica).copied().collect();
        if replica_ids.len() >= usize::from(round.policy.copies) {
            return None;
        }
        let mut candidates = round.available_replicas.clone();
        candidates.retain(|replica| !self.must_avoid_full_disk(round, shard, config, replica.node));
        let joiner =
            self.select_joiner(shard, config, &replica_ids, &candidates, &round.replica_counts)?;
        if let Some(draining_node) = self.find_move_source(round, shard, config) {
            // All replicas exist, and one of them only has to move. So there is no lost replica to
            // wait for.
            let active_moves = round.moves_by_node.entry(draining_node).or_default();
            if *active_moves >= self.settings.max_moves {
                return None;
            }
            *active_moves += 1;
            round.replica_counts.add_copy(joiner.node);
            return Some(ShardChange::AddJoiner { joiner });
        }
        // A node that was removed from the in-sync set and returns still has most of the shard. The
        // controller therefore waits for it for a while before it copies the complete shard to
        // another node.
        let recorded_millis = self.under_replicated_since_millis.get(&shard);
        let under_replicated_millis =
            recorded_millis.map_or(u64::MAX, |since| round.now_millis - since);
        let has_data = self.log_end(joiner, shard).incarnation == config.incarnation;
        if under_replicated_millis < self.settings.replace_after_millis && !has_data {
            return None;
        }
        round.replica_counts.add_copy(joiner.node);
        Some(ShardChange::AddJoiner { joiner })
    }

    pub(super) fn is_draining(&self, node: NodeId) -> bool {
        self.placement.nodes.get(&node).is_some_and(|member| member.draining)
    }

    /// How long a node's registered process run has been silent or unable to write; `u64::MAX` for
    /// a node that is not registered.
    pub(super) fn node_unavailable_millis(&self, round: &DecisionRound, node: NodeId) -> u64 {
        let process_run = self.placement.nodes.get(&node).map(|member| member.process_run);
        process_run.map_or(u64::MAX, |process_run| {
            self.unavailable_millis(
                round.now_millis,
                round.unavailability_start_millis,
                node,
                process_run,
            )
        })
    }
}
