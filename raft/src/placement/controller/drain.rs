//! Moves replicas off nodes that an operator drains, or whose process is about to stop.
//!
//! Each step of a move is recorded in the group's log: the node's primaries are handed over, a
//! joiner is added, the primary adds it to the in-sync set, and then the old replica leaves. After
//! a crash of any participant, or with a new leader, the next step follows from the recorded
//! configuration.

use super::{PlacementController, decide::DecisionRound};
use crate::placement::{command::ShardChange, state::ShardConfig};
use proto::id::{NodeId, ReplicaId, ShardId};
use std::collections::{BTreeMap, BTreeSet};

impl PlacementController {
    /// The number of replicas that are moving off each draining node.
    pub(super) fn count_moves(&self) -> BTreeMap<NodeId, usize> {
        let mut moves = BTreeMap::new();
        for config in self.placement.shards.values() {
            if config.joining.is_empty() {
                continue;
            }
            if let Some(draining_member) = self.find_draining_member(config) {
                *moves.entry(draining_member).or_default() += 1;
            }
        }
        moves
    }

    /// The first draining node among a shard's members.
    fn find_draining_member(&self, config: &ShardConfig) -> Option<NodeId> {
        config
            .in_sync
            .iter()
            .map(|member| member.node)
            .into_iter()
            .find(|node| self.is_draining(*node))
    }

    /// If a shard has all its replicas and only has to move one, returns the draining node that the
    /// replica moves off.
    pub(super) fn find_move_source(
        &self,
        round: &DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<NodeId> {
        let is_intact = |member: &&ReplicaId| {
            self.is_healthy(round.now_millis, member.node) && !self.is_damaged(**member, shard)
        };
        let intact_copies = config.in_sync.iter().filter(is_intact).count();
        let draining_node = self.find_draining_member(config)?;
        (intact_copies >= usize::from(round.policy.copies)).then_some(draining_node)
    }

    /// Hands over a primary on a draining node, for a few shards at a time: writes to a shard pause
    /// until its new primary starts.
    pub(super) fn hand_over_primary(
        &self,
        round: &mut DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        if !self.is_draining(config.primary.node)
            || round.hand_over_count >= self.settings.max_hand_overs
        {
            return None;
        }
        let may_be_primary =
            |node| !self.is_draining(node) && !self.awaits_archive(round, shard, node);
        let new_primary = self.select_new_primary(round, shard, config, may_be_primary)?;
        round.hand_over_count += 1;
        self.promote(round, new_primary, BTreeSet::new())
    }

    /// Removes a secondary whose process is about to stop before it falls silent, so that no write
    /// waits for it. This requires that all remaining members are healthy.
    pub(super) fn remove_stopping_secondary(
        &self,
        round: &DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        let is_leaving = |member: &&ReplicaId| {
            let node = self.placement.nodes.get(&member.node);
            node.is_some_and(|node| self.is_stopping(member.node, node.process_run))
        };
        let secondaries = config.in_sync.iter().filter(|member| **member != config.primary);
        let leaver = *secondaries.into_iter().find(is_leaving)?;
        let mut others = config.in_sync.iter().filter(|member| **member != leaver);
        let remaining = others.clone().count();
        let minimum = usize::from(round.policy.min_in_sync.max(1));
        let are_healthy = others.all(|member| {
            self.is_healthy(round.now_millis, member.node) && !self.is_damaged(*member, shard)
        });
        (are_healthy && remaining >= minimum).then_some(ShardChange::Shrink { leaver })
    }

    /// Removes a replica from a draining node after enough others are in sync.
    pub(super) fn remove_drained_replica(
        &self,
        round: &DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        let stays = |member: &&ReplicaId| {
            !self.is_draining(member.node)
                && self.is_healthy(round.now_millis, member.node)
                && !self.is_damaged(**member, shard)
        };
        let remaining = config.in_sync.iter().filter(stays).count();
        let leaves = |member: &&ReplicaId| {
            **member != config.primary
                && self.is_draining(member.node)
                && remaining >= self.required_copies_without(round, member.node)
        };
        let leaver = config.in_sync.iter().find(leaves)?;
        Some(ShardChange::Shrink { leaver: *leaver })
    }

    /// The number of replicas that must remain when the one on `node` is removed: as many as
    /// configured, or only as many as there are available nodes if the operator allowed fewer.
    fn required_copies_without(&self, round: &DecisionRound, node: NodeId) -> usize {
        let copies = usize::from(round.policy.copies);
        let member = self.placement.nodes.get(&node);
        if member.is_some_and(|member| member.fewer_copies) {
            return copies.min(round.available_replicas.len()).max(1);
        }
        copies
    }
}
