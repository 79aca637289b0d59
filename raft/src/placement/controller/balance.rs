//! Balances the load of nodes when every shard is fully replicated: replicas first, then primaries.
//!
//! To move a replica, the node with the fewest replicas joins the in-sync set, and then the node
//! with the most replicas leaves it. Each move reduces the difference between two nodes by two or
//! more, so balancing ends. It never reduces the number of zones of a shard.

use super::{ControllerEffect, DiskSpace, PlacementController, decide::DecisionRound};
use crate::placement::{command::ShardChange, state::ShardConfig};
use proto::id::{NodeId, ReplicaId, ShardId};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    iter,
    sync::Arc,
};

/// Nodes that differ by less count as balanced.
const MIN_DIFFERENCE: usize = 2;

impl PlacementController {
    /// Proposes moves that balance the load, if every shard has been fully replicated for a while.
    pub(super) fn balance(
        &mut self,
        round: &mut DecisionRound,
        effects: &mut Vec<ControllerEffect>,
    ) {
        if !self.is_fully_replicated(round)
            || round.available_replicas.iter().any(|replica| self.is_loading(replica.node))
        {
            self.fully_replicated_since_millis = None;
            return;
        }
        // The next moves follow at once. A pause after each would make a new node of a region with a
        // thousand shards wait for half an hour.
        let has_joiner = self.placement.shards.values().any(|config| !config.joining.is_empty());
        if has_joiner || !self.proposed_at_millis.is_empty() {
            return;
        }
        let shards = self.placement.shards.clone();
        // Complete moves that have begun first: a shard with a surplus replica is in the middle of
        // a move.
        let surplus = shards.iter().filter_map(|(shard, config)| {
            let change = self.remove_surplus_member(round, *shard, config)?;
            Some((*shard, Arc::clone(config), change))
        });
        let mut changes: Vec<_> = surplus.collect();
        let fully_replicated_since_millis =
            *self.fully_replicated_since_millis.get_or_insert(round.now_millis);
        let is_move_waiting = shards.iter().any(|(shard, config)| {
            config.in_sync.iter().any(|member| self.awaits_archive(round, *shard, member.node))
        });
        let may_balance = !is_move_waiting
            && round.now_millis - fully_replicated_since_millis
                >= self.settings.balance_after_millis;
        if changes.is_empty() && may_balance {
            changes = self.move_copies(round, &shards);
        }
        if changes.is_empty() && may_balance {
            changes.extend(self.move_primary(round, &shards));
        }
        for (shard, config, change) in changes {
            let expected = Some((config.incarnation, config.epoch));
            self.propose(round.now_millis, shard, expected, change, effects);
        }
    }

    /// Whether every shard has all its replicas in sync on healthy nodes, and none on draining nodes.
    fn is_fully_replicated(&self, round: &DecisionRound) -> bool {
        let usable = round
            .available_replicas
            .iter()
            .filter(|replica| self.disk_space(replica.node) != DiskSpace::FilledByOtherFiles);
        let copies = usize::from(round.policy.copies).min(usable.count());
        let is_complete = |config: &Arc<ShardConfig>| {
            config.in_sync.len() >= copies
                && config.in_sync.iter().all(|member| round.available_replicas.contains(member))
        };
        self.placement.shards.len() == usize::from(round.policy.shards)
            && self.placement.shards.values().all(is_complete)
    }

    /// Returns the next step for a shard with more replicas than configured.
    fn remove_surplus_member(
        &self,
        round: &DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        if config.in_sync.len() <= usize::from(round.policy.copies) {
            return None;
        }
        let zones_without = |leaver: &ReplicaId| {
            self.zones(config.in_sync.iter().filter(|member| *member != leaver))
        };
        let leaver = config.in_sync.iter().max_by_key(|member| {
            let is_secondary = **member != config.primary;
            (
                zones_without(member),
                round.replica_counts.replica_count(member.node),
                is_secondary,
                member.node,
            )
        })?;
        if *leaver == config.primary {
            return self.promote_least_loaded(round, shard, config);
        }
        Some(ShardChange::Shrink { leaver: *leaver })
    }

    /// The secondaries that can become primary. A node with a wrong clock would give the primary
    /// away again.
    fn promotable<'a>(&'a self, config: &'a ShardConfig) -> impl Iterator<Item = &'a ReplicaId> {
        config
            .in_sync
            .iter()
            .filter(move |member| **member != config.primary && !self.has_wrong_clock(member.node))
    }

    /// Promotes the member whose node has the fewest primaries.
    fn promote_least_loaded(
        &self,
        round: &DecisionRound,
        shard: ShardId,
        config: &ShardConfig,
    ) -> Option<ShardChange> {
        let new_primary = self
            .promotable(config)
            .filter(|member| !self.awaits_archive(round, shard, member.node))
            .min_by_key(|member| (round.replica_counts.primary_count(member.node), member.node))?;
        let process_run = self.placement.nodes.get(&new_primary.node)?.process_run;
        Some(ShardChange::Promote {
            new_primary: *new_primary,
            process_run,
            removed: BTreeSet::new(),
        })
    }

    /// Adds joiners on the nodes with the fewest replicas, for shards of the nodes with the most.
    fn move_copies(
        &self,
        round: &mut DecisionRound,
        shards: &BTreeMap<ShardId, Arc<ShardConfig>>,
    ) -> Vec<(ShardId, Arc<ShardConfig>, ShardChange)> {
        let mut changes: Vec<(ShardId, Arc<ShardConfig>, ShardChange)> = Vec::new();
        let zones: BTreeSet<_> =
            round.available_replicas.iter().map(|replica| self.zone(replica.node)).collect();
        while changes.len() < self.settings.max_moves {
            let is_unchanged = |shard: &ShardId| changes.iter().all(|(other, _, _)| other != shard);
            // If a shard needs all its zones, it can move only within one of them.
            let mut scopes = iter::once(None).chain(zones.iter().copied().map(Some));
            let next = scopes.find_map(|zone| {
                let (most, least) = self.find_uneven_nodes(round, zone)?;
                let movable = shards.iter().filter(|(shard, config)| {
                    is_unchanged(shard) && self.can_move(config, most, least)
                });
                // A secondary moves without a change of the primary.
                let (shard, config) =
                    movable.min_by_key(|(shard, config)| (config.primary == most, **shard))?;
                Some((shard, config, most, least))
            });
            let Some((shard, config, most, least)) = next else {
                break;
            };
            round.replica_counts.move_copy(most.node, least.node);
            let change = ShardChange::AddJoiner { joiner: least };
            changes.push((*shard, Arc::clone(config), change));
        }
        changes
    }

    /// The nodes with the most and the fewest replicas in a zone, or in the region, if they are not balanced.
    fn find_uneven_nodes(
        &self,
        round: &DecisionRound,
        zone: Option<&str>,
    ) -> Option<(ReplicaId, ReplicaId)> {
        let count = |replica: &ReplicaId| round.replica_counts.replica_count(replica.node);
        let by_copies = |replica: &ReplicaId| (count(replica), Reverse(replica.node));
        let nodes = round.available_replicas.iter().copied();
        let nodes = nodes.filter(|replica| zone.is_none_or(|zone| self.zone(replica.node) == zone));
        let most = nodes.clone().max_by_key(by_copies)?;
        let least =
            nodes.filter(|replica| self.has_disk_space(replica.node)).min_by_key(by_copies)?;
        (count(&most) >= count(&least) + MIN_DIFFERENCE).then_some((most, least))
    }

    fn can_move(&self, config: &ShardConfig, from: ReplicaId, to: ReplicaId) -> bool {
        let remaining = config.in_sync.iter().filter(|member| **member != from);
        config.in_sync.contains(&from)
            && config.in_sync.iter().all(|member| member.node != to.node)
            && self.zones(remaining.chain([&to])) >= self.zones(config.in_sync.iter())
    }

    /// Moves the primary of one shard to a member whose node has clearly fewer primaries.
    fn move_primary(
        &self,
        round: &DecisionRound,
        shards: &BTreeMap<ShardId, Arc<ShardConfig>>,
    ) -> Option<(ShardId, Arc<ShardConfig>, ShardChange)> {
        let primaries = |node: NodeId| round.replica_counts.primary_count(node);
        let gain = |config: &ShardConfig| {
            let secondaries = self.promotable(config);
            let least = secondaries.map(|member| primaries(member.node)).min();
            primaries(config.primary.node).saturating_sub(least.unwrap_or(usize::MAX))
        };
        let unbalanced = shards.iter().filter(|(_, config)| gain(config) >= MIN_DIFFERENCE);
        let (shard, config) =
            unbalanced.max_by_key(|(shard, config)| (gain(config), Reverse(**shard)))?;
        let change = self.promote_least_loaded(round, *shard, config)?;
        Some((*shard, Arc::clone(config), change))
    }

    fn zones<'a>(&'a self, members: impl Iterator<Item = &'a ReplicaId>) -> usize {
        let zones: BTreeSet<&str> = members.map(|member| self.zone(member.node)).collect();
        zones.len()
    }
}
