//! Plans an operator's command for a node: drain it, cancel the drain, or remove it. Decides
//! whether the command is possible and lists the steps that follow, which it gets from a dry run of
//! the placement controller. Pure.

use crate::{membership::gossip::node_info::NodeUsage, shard_list::format_shards};
use proto::{
    id::{NodeId, ShardId},
    plural::counted,
    reason::{ErrorReason, RequestError},
};
use raft::placement::{
    Placement, PlacementCommand, RegisteredNode, ShardChange, ShardUpdate,
    command::PlacementError,
    dry_run::{DryRunReport, DryRunStep, dry_run},
};
use std::collections::{BTreeMap, BTreeSet};

/// An operator's command for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeAction {
    /// Moves all replicas off the node, if the other nodes can hold the configured number of
    /// copies.
    Drain,
    /// Moves all replicas off the node, even if fewer copies remain.
    DrainToFewerCopies,
    /// Lets the node hold replicas again.
    CancelDrain,
    /// Removes the node from the region.
    Remove,
}

/// The state of the region that a command is planned against.
pub struct RegionSnapshot<'a> {
    /// The nodes and the shard map.
    pub placement: &'a Placement,
    /// The voters of the region's Raft group.
    pub voters: BTreeSet<NodeId>,
    /// The voters of the global Raft group.
    pub global_voters: BTreeSet<NodeId>,
    /// The nodes that are alive.
    pub alive: BTreeSet<NodeId>,
    /// What the nodes report about their disks.
    pub usages: BTreeMap<NodeId, NodeUsage>,
}

/// The command for the Raft group and the steps that it leads to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeActionPlan {
    /// The command to propose first, if there is one. Only the outcome of `command` matters.
    pub preparation: Option<PlacementCommand>,
    /// The command to propose to the region's group.
    pub command: PlacementCommand,
    /// The steps that follow, for the operator.
    pub steps: Vec<String>,
    /// Further consequences that the operator should know.
    pub notes: Vec<String>,
}

impl RegionSnapshot<'_> {
    /// Finds a member of the region by its id or name.
    pub fn find_node(&self, text: &str) -> Result<NodeId, RequestError> {
        let by_id = text.parse::<NodeId>().ok();
        if let Some(node) = by_id.filter(|node| self.placement.nodes.contains_key(node)) {
            return Ok(node);
        }
        let members = self.placement.nodes.values();
        let node_ids: Vec<NodeId> =
            members.filter(|member| member.name == text).map(|member| member.node).collect();
        let unknown = |message| RequestError::for_field(ErrorReason::UnknownNode, "node", message);
        match node_ids.as_slice() {
            [node] => Ok(*node),
            [] => Err(unknown(format!(
                "no node {text:?} is a member of the region; `atoll node list` shows the members"
            ))),
            several => {
                let ids: Vec<String> = several.iter().map(ToString::to_string).collect();
                Err(unknown(format!(
                    "several nodes are named {text:?}; give the id of one: {}",
                    ids.join(", ")
                )))
            }
        }
    }

    /// Plans a command, or explains why it is not possible.
    pub fn plan(&self, node: NodeId, action: NodeAction) -> Result<NodeActionPlan, RequestError> {
        match action {
            NodeAction::Drain | NodeAction::DrainToFewerCopies => self.plan_drain(node, action),
            NodeAction::CancelDrain => Ok(self.plan_cancel_drain(node)),
            NodeAction::Remove => self.plan_removal(node),
        }
    }

    fn plan_drain(&self, node: NodeId, action: NodeAction) -> Result<NodeActionPlan, RequestError> {
        let name = self.name(node);
        let fewer_copies = action == NodeAction::DrainToFewerCopies;
        if !self.alive.contains(&node) {
            return Err(still_needed_error(format!(
                "{name} is not reachable, so its replicas cannot be moved; where capacity allows, they are replaced from \
                 the other replicas, and `atoll node remove` removes the node"
            )));
        }
        let command = PlacementCommand::Drain { node, draining: true, fewer_copies };
        let report = self.dry_run(command.clone())?;
        let remaining_shards: Vec<ShardId> = report.final_placement.shards_of(node).collect();
        if !remaining_shards.is_empty() {
            return Err(still_needed_error(self.explain_remaining_shards(
                node,
                &remaining_shards,
                action,
            )));
        }
        if report.voters.iter().eq([&node]) {
            return Err(still_needed_error(format!(
                "{name} is the region's only voter; first start another node with the role `voter`"
            )));
        }
        self.check_room(node, &report.final_placement)?;
        let mut steps = self.shard_steps(node, &report);
        steps.extend(self.voter_steps(&report));
        let mut notes = Vec::new();
        if report.voters.contains(&node) {
            notes.push(format!(
                "{name} remains a voter until it is removed: no other node can replace it"
            ));
        }
        notes.extend(self.warn_of_fewer_copies(&report.final_placement));
        steps.push(format!("{name} is drained: you can stop its process"));
        Ok(NodeActionPlan { preparation: None, command, steps, notes })
    }

    /// Refuses a drain that would fill the disk of another node, whose shards would then refuse
    /// writes. Keys are hashed, so the shards of `node` are taken to have equal sizes.
    fn check_room(&self, node: NodeId, end: &Placement) -> Result<(), RequestError> {
        let shards: BTreeSet<ShardId> = self.placement.shards_of(node).collect();
        let live_bytes = self.usages.get(&node).map_or(0, |usage| usage.live_bytes);
        let shard_bytes = live_bytes / shards.len().max(1) as u64;
        for (other, usage) in &self.usages {
            let present: BTreeSet<ShardId> = self.placement.shards_of(*other).collect();
            let is_moved = |shard: &ShardId| shards.contains(shard) && !present.contains(shard);
            let needed_bytes = shard_bytes * end.shards_of(*other).filter(is_moved).count() as u64;
            if let Some(room_bytes) = usage.room_bytes.filter(|room| *room < needed_bytes) {
                return Err(still_needed_error(format!(
                    "{} cannot be drained: about {} MiB of its rows would move to {}, which has room for \
                     {} MiB; start more nodes, or enlarge that node's disk and store.max_bytes",
                    self.name(node),
                    needed_bytes.div_ceil(1 << 20),
                    self.name(*other),
                    room_bytes >> 20
                )));
            }
        }
        Ok(())
    }

    fn plan_cancel_drain(&self, node: NodeId) -> NodeActionPlan {
        let name = self.name(node);
        let is_draining = self.member(node).is_some_and(|member| member.draining);
        let steps = if is_draining {
            format!(
                "{name} can hold replicas again; they are rebalanced once every shard is fully replicated"
            )
        } else {
            format!("nothing changes: {name} is not draining")
        };
        NodeActionPlan {
            preparation: None,
            command: PlacementCommand::Drain { node, draining: false, fewer_copies: false },
            steps: vec![steps],
            notes: Vec::new(),
        }
    }

    fn plan_removal(&self, node: NodeId) -> Result<NodeActionPlan, RequestError> {
        let name = self.name(node);
        let is_alive = self.alive.contains(&node);
        let preparation = self.remove_joiners(node);
        let mut prepared = self.placement.clone();
        if let Some(preparation) = &preparation {
            prepared.apply(preparation.clone());
        }
        if is_alive && !prepared.is_drained(node) {
            return Err(still_needed_error(match self.placement.shards_of(node).count() {
                0 => format!(
                    "{name} is running; drain it first with `atoll node drain`, or stop its process"
                ),
                count => format!(
                    "{name} is running and holds {}; drain it first with `atoll node drain`",
                    counted(count, "shard")
                ),
            }));
        }
        let command = PlacementCommand::Remove { node };
        if prepared.shards_of(node).next().is_some() {
            let message = self.explain_refused_removal(node, &prepared);
            return Err(still_needed_error(message));
        }
        if self.voters.iter().eq([&node]) || self.global_voters.iter().eq([&node]) {
            return Err(still_needed_error(format!(
                "{name} is the only voter of a Raft group; wait until `atoll node list` shows it as drained"
            )));
        }
        let report = dry_run(&prepared, &self.voters, &self.alive, command.clone())
            .map_err(|error| to_request_error(&error))?;
        let mut steps = self.voter_steps(&report);
        if self.global_voters.contains(&node) {
            steps.push(format!("{name} is no longer a voter of the global group"));
        }
        if let Some(store) = self.member(node).and_then(|member| member.store) {
            steps.push(format!(
                "store {store} is retired: its data never counts as a replica again"
            ));
        }
        steps.push(if is_alive {
            format!("{name} is no longer a member of the region; its process deletes its secrets and exits by itself")
        } else {
            format!("{name} is no longer a member of the region")
        });
        let notes = self.warn_of_fewer_copies(&report.final_placement).into_iter().collect();
        Ok(NodeActionPlan { preparation, command, steps, notes })
    }

    /// The command that gives up the replicas that were still being copied to a node. No write
    /// depends on them, but the controller keeps them for a while in case the node returns, and a
    /// move that was proposed just before a drain may begin after the drain.
    fn remove_joiners(&self, node: NodeId) -> Option<PlacementCommand> {
        let mut changes = Vec::new();
        for (shard, config) in &self.placement.shards {
            let joiners = config.joining.iter().filter(|joiner| joiner.node == node);
            changes.extend(joiners.map(|joiner| ShardUpdate {
                shard: *shard,
                expected: Some((config.incarnation, config.epoch)),
                change: ShardChange::RemoveJoiner { joiner: *joiner },
                committed: config.committed,
            }));
        }
        (!changes.is_empty()).then_some(PlacementCommand::ChangeMany { changes })
    }

    fn dry_run(&self, command: PlacementCommand) -> Result<DryRunReport, RequestError> {
        dry_run(self.placement, &self.voters, &self.alive, command)
            .map_err(|error| to_request_error(&error))
    }

    fn explain_remaining_shards(
        &self,
        node: NodeId,
        remaining_shards: &[ShardId],
        action: NodeAction,
    ) -> String {
        let name = self.name(node);
        let shards = format_shards(remaining_shards);
        let (copies, minimum) = self
            .placement
            .policy
            .map_or((1, 1), |policy| (policy.copies, usize::from(policy.min_in_sync)));
        let other_count = self.other_candidates(node).len();
        if action == NodeAction::Drain && other_count >= minimum {
            return format!(
                "{name} cannot be drained: {shards} would remain on it, because each shard needs \
                 {copies} copies and only {} can hold them; start more nodes, or accept fewer \
                 copies with --fewer-copies",
                counted(other_count, "other node")
            );
        }
        format!(
            "{name} cannot be drained: {shards} would remain on it, because only {} can hold \
             copies and at least {minimum} must be in sync; start more nodes",
            counted(other_count, "other node")
        )
    }

    /// Explains why a node that is unreachable or drained cannot be removed.
    fn explain_refused_removal(&self, node: NodeId, placement: &Placement) -> String {
        let name = self.name(node);
        let sole_copies: Vec<ShardId> = placement
            .shards
            .iter()
            .filter(|(_, config)| config.in_sync.iter().all(|member| member.node == node))
            .map(|(shard, _)| *shard)
            .collect();
        if !sole_copies.is_empty() {
            return format!(
                "{name} holds the only in-sync replica of {}: acknowledged writes would be lost; start the node again",
                format_shards(&sole_copies)
            );
        }
        let replicated_shards: Vec<ShardId> = placement.shards_of(node).collect();
        format!(
            "{name} still counts as a replica of {}; each shard drops it within seconds if enough other replicas are in \
             sync; otherwise start another node; then try again",
            format_shards(&replicated_shards)
        )
    }

    /// The nodes besides `node` that can hold replicas now.
    fn other_candidates(&self, node: NodeId) -> Vec<NodeId> {
        let candidates = self.placement.nodes.values().filter(|member| {
            member.node != node
                && member.store.is_some()
                && !member.draining
                && self.alive.contains(&member.node)
        });
        candidates.map(|member| member.node).collect()
    }

    fn warn_of_fewer_copies(&self, end: &Placement) -> Option<String> {
        let copies = usize::from(end.policy?.copies);
        let count =
            end.nodes.values().filter(|member| member.store.is_some() && !member.draining).count();
        (count < copies).then(|| {
            format!("each shard needs {copies} copies, but only {} would remain to hold them: start more nodes", counted(count, "node"))
        })
    }

    /// Describes what happens to each shard that the node holds now.
    fn shard_steps(&self, node: NodeId, report: &DryRunReport) -> Vec<String> {
        let mut by_shard: BTreeMap<ShardId, Vec<String>> = BTreeMap::new();
        let shards: BTreeSet<ShardId> = self.placement.shards_of(node).collect();
        for step in &report.steps {
            if let DryRunStep::Shard(shard, change) = step
                && shards.contains(shard)
            {
                by_shard.entry(*shard).or_default().extend(self.describe_change(change));
            }
        }
        by_shard
            .into_iter()
            .map(|(shard, steps)| format!("shard {shard}: {}", steps.join("; ")))
            .collect()
    }

    fn describe_change(&self, change: &ShardChange) -> Option<String> {
        Some(match change {
            ShardChange::AddJoiner { joiner } => {
                format!("a replica is created on {}", self.name(joiner.node))
            }
            ShardChange::Grow { joiner } => format!("{} is in sync", self.name(joiner.node)),
            ShardChange::Promote { new_primary: to, .. } => {
                format!("{} becomes primary", self.name(to.node))
            }
            ShardChange::Shrink { leaver } => {
                format!("the replica on {} is removed", self.name(leaver.node))
            }
            ShardChange::Leave { leavers } => {
                let names: Vec<String> =
                    leavers.iter().map(|replica| self.name(replica.node)).collect();
                format!("the replicas on {} are removed", names.join(", "))
            }
            ShardChange::RemoveJoiner { joiner } => {
                format!("no replica is created on {}", self.name(joiner.node))
            }
            ShardChange::Create { .. }
            | ShardChange::Restart { .. }
            | ShardChange::Renew { .. }
            | ShardChange::AcceptLoss { .. } => return None,
        })
    }

    fn voter_steps(&self, report: &DryRunReport) -> Vec<String> {
        report
            .steps
            .iter()
            .filter_map(|step| match step {
                DryRunStep::Voters(voters) => Some(voters),
                DryRunStep::Shard(..) => None,
            })
            .map(|voters| {
                let mut names: Vec<String> = voters.iter().map(|node| self.name(*node)).collect();
                names.sort();
                format!("the region's voters are {}", names.join(", "))
            })
            .collect()
    }

    fn member(&self, node: NodeId) -> Option<&RegisteredNode> {
        self.placement.nodes.get(&node).map(AsRef::as_ref)
    }

    fn name(&self, node: NodeId) -> String {
        self.member(node).map_or_else(|| node.to_string(), |member| member.name.clone())
    }
}

/// Converts the error with which the Raft group refused a command into one for the operator.
pub fn to_request_error(error: &PlacementError) -> RequestError {
    let reason = match error {
        PlacementError::NotAMember(_) => ErrorReason::UnknownNode,
        PlacementError::RequestIdReused(_) => ErrorReason::RequestIdReused,
        _ => ErrorReason::StillNeeded,
    };
    RequestError::new(reason, error.to_string())
}

fn still_needed_error(message: String) -> RequestError {
    RequestError::for_field(ErrorReason::StillNeeded, "node", message)
}

#[cfg(test)]
mod tests;
