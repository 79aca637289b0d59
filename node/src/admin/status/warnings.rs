//! Writes the warnings of `atoll status` on unavailable functions and on data that could still be
//! lost. Pure.

use crate::membership::gossip::node_info::NodeUsage;
use proto::id::{NodeId, ReplicaId, ShardId};
use raft::placement::{Placement, ShardConfig};
use shards::shard::storage_quota::StorageQuotaCheck;
use std::collections::{BTreeMap, BTreeSet};
use store::IndexSpace;

/// The limit on pairs of nodes that are named. A broken switch can separate hundreds.
const MAX_NAMED_PAIRS: usize = 8;

/// The state that the warnings are derived from.
pub struct WarningInputs<'a> {
    pub region: &'a str,
    /// The region's nodes and shard map.
    pub placement: &'a Placement,
    /// Whether the answering node was started as `atoll serve --single`.
    pub is_single_server: bool,
    /// The Raft groups of the metadata.
    pub groups: Vec<GroupHealth>,
    /// The number of global voters in each region that is part of the cluster.
    pub global_voters_by_region: BTreeMap<String, usize>,
    /// The nodes that are alive or about to join.
    pub alive: BTreeSet<NodeId>,
    /// The replicas that are damaged, or have restarted and not compared their logs yet.
    pub unvalidated: BTreeSet<(ShardId, NodeId)>,
    /// The nodes whose disks have no space for writes.
    pub nearly_full: BTreeSet<NodeId>,
    /// What the nodes that are alive report about themselves.
    pub usages: BTreeMap<NodeId, NodeUsage>,
    /// The projects that have reached a quota on stored data.
    pub storage_quotas: StorageQuotaCheck,
    /// Notes on the regions on which an operator started an operation.
    pub region_notes: Vec<String>,
    /// Why replication streams between regions make no progress.
    pub blocked_streams: Vec<String>,
    /// Names of nodes in other regions.
    pub remote_nodes: BTreeMap<NodeId, String>,
    /// The nodes whose clocks are wrong.
    pub wrong_clocks: BTreeSet<NodeId>,
    /// The number of shards that the answering node holds but cannot read now.
    pub unreadable_shards: usize,
    /// The number of rows on its disk that are corrupt.
    pub corrupt_rows: usize,
}

/// The state of one metadata group.
pub struct GroupHealth {
    pub name: String,
    /// Whether it has a leader and a quorum.
    pub has_leader: bool,
    pub voters: Vec<NodeId>,
    /// What stops working while the group has no quorum.
    pub impact: &'static str,
}

/// Returns the warnings, the most severe first.
pub fn warnings(inputs: &WarningInputs<'_>) -> Vec<String> {
    let mut output = Vec::new();
    inputs.warn_of_unavailable_shards(&mut output);
    inputs.warn_of_unvalidated_shards(&mut output);
    inputs.warn_of_full_disks(&mut output);
    inputs.warn_of_full_indexes(&mut output);
    for group in &inputs.groups {
        output.extend(inputs.check_quorum(group));
    }
    output.extend(inputs.region_notes.iter().cloned());
    inputs.warn_of_wrong_clocks(&mut output);
    output.extend(inputs.blocked_streams.iter().cloned());
    inputs.warn_of_unreachable_members(&mut output);
    inputs.warn_of_separated_pairs(&mut output);
    if inputs.expects_redundancy() {
        inputs.warn_of_missing_replicas(&mut output);
    }
    output.extend(inputs.storage_quotas.describe());
    inputs.warn_of_answering_node(&mut output);
    inputs.warn_of_indispensable_regions(&mut output);
    output.extend(inputs.check_zones());
    output
}

impl WarningInputs<'_> {
    fn node_name(&self, node: NodeId) -> String {
        let member = self.placement.nodes.get(&node);
        let own_region = member.map(|member| member.name.clone());
        let other_region = || self.remote_nodes.get(&node).cloned();
        own_region.or_else(other_region).unwrap_or_else(|| format!("node {node}"))
    }

    fn node_names(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let mut names: Vec<String> = nodes.into_iter().map(|node| self.node_name(node)).collect();
        names.sort();
        names.join(", ")
    }

    /// Somebody who asked for a single server needs no warning that it is the only one. That changes
    /// once another node joins.
    fn expects_redundancy(&self) -> bool {
        !self.is_single_server || self.placement.nodes.len() > 1
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    /// Whether a member of this region is unreachable. There is no liveness information on nodes of
    /// other regions.
    fn is_unreachable(&self, node: NodeId) -> bool {
        self.placement.nodes.contains_key(&node) && !self.is_alive(node)
    }

    fn shards(&self) -> impl Iterator<Item = &ShardConfig> {
        self.placement.shards.values().map(AsRef::as_ref)
    }

    fn warn_of_unavailable_shards(&self, output: &mut Vec<String>) {
        let configured_shards =
            self.placement.policy.map_or(0, |policy| usize::from(policy.shards));
        let unplaced = configured_shards.saturating_sub(self.placement.shards.len());
        if unplaced > 0 {
            output.push(format!(
                "{} not placed yet: writes to them are delayed",
                count_with_verb(unplaced, "shard")
            ));
        }
        let mut unreachable: BTreeMap<BTreeSet<NodeId>, usize> = BTreeMap::new();
        let mut without_primary: BTreeMap<NodeId, usize> = BTreeMap::new();
        let mut without_valid_replica = 0;
        let mut retired = 0;
        for config in self.shards() {
            let in_sync_nodes: BTreeSet<NodeId> =
                config.in_sync.iter().map(|replica| replica.node).collect();
            let is_retired =
                |replica: &ReplicaId| self.placement.retired_stores.contains(&replica.store);
            if config.in_sync.iter().all(is_retired) {
                retired += 1;
            } else if self.has_no_valid_replica(config) {
                without_valid_replica += 1;
            } else if !in_sync_nodes.iter().any(|node| self.is_alive(*node)) {
                *unreachable.entry(in_sync_nodes).or_default() += 1;
            } else if !self.is_alive(config.primary.node) {
                *without_primary.entry(config.primary.node).or_default() += 1;
            }
        }
        if retired > 0 {
            output.push(format!(
                "{} in sync only on retired stores, which can never return: run `atoll recover --region {}`",
                count_with_verb(retired, "shard"),
                self.region
            ));
        }
        if without_valid_replica > 0 {
            output.push(format!(
                "{} without a valid in-sync replica: durability is \"replicated\", and every node that held one has restarted. Writes and lookups of these shards are refused, and writes acknowledged less than store.sync_within before the restart may be lost. `atoll recover --region {} --accept-loss` continues with the longest remaining log",
                count_with_verb(without_valid_replica, "shard"),
                self.region
            ));
        }
        for (in_sync_nodes, count) in unreachable {
            output.push(format!(
                "{} without a reachable in-sync replica: start {}, whose disks have the acknowledged data. Only if those are lost for good, run `atoll recover --region {}`",
                count_with_verb(count, "shard"),
                self.node_names(in_sync_nodes),
                self.region
            ));
        }
        for (node, count) in without_primary {
            output.push(format!(
                "{} without a reachable primary: {} does not answer, and writes are delayed until another replica is promoted",
                count_with_verb(count, "shard"),
                self.node_name(node)
            ));
        }
    }

    /// If there are no more zones than copies, each zone stores all shards, however few nodes it has.
    fn check_zones(&self) -> Option<String> {
        let mut node_counts = BTreeMap::<&str, usize>::new();
        for member in self
            .placement
            .nodes
            .values()
            .filter(|member| member.store.is_some() && !member.draining)
        {
            *node_counts.entry(&member.zone).or_default() += 1;
        }
        let copies = usize::from(self.placement.policy?.copies);
        let (zone, fewest) = node_counts.iter().min_by_key(|(_, count)| **count)?;
        let most = node_counts.values().max()?;
        let is_overloaded = fewest * copies < node_counts.values().sum();
        (node_counts.len() <= copies && is_overloaded && fewest < most).then(|| {
            format!("zone {zone} stores all shards on fewer nodes than another zone ({fewest} instead of {most}), so it fills up first; give all zones the same number of nodes")
        })
    }

    fn warn_of_unvalidated_shards(&self, output: &mut Vec<String>) {
        // The number of shards, by their in-sync members that are down.
        let mut waiting: BTreeMap<Vec<NodeId>, usize> = BTreeMap::new();
        for (shard, config) in &self.placement.shards {
            let members = config.in_sync.iter().map(|replica| replica.node);
            let (alive, down): (Vec<_>, Vec<_>) = members.partition(|node| self.is_alive(*node));
            let is_unvalidated = |node: &NodeId| self.unvalidated.contains(&(*shard, *node));
            if !alive.is_empty() && alive.iter().all(is_unvalidated) {
                *waiting.entry(down).or_default() += 1;
            }
        }
        for (down, count) in waiting {
            let remedy = if down.is_empty() {
                "if this persists, no replica has all of those writes, and".to_owned()
            } else {
                format!("start {}; if that is impossible,", self.node_names(down))
            };
            output.push(format!(
                "{} unavailable until a restarted replica is known to have all acknowledged writes: {remedy} `atoll recover --region {}` shows what may be lost",
                count_with_verb(count, "shard"),
                self.region
            ));
        }
    }

    fn warn_of_full_disks(&self, output: &mut Vec<String>) {
        if !self.nearly_full.is_empty() {
            let verb = if self.nearly_full.len() == 1 { "is" } else { "are" };
            output.push(format!(
                "{} {verb} nearly full: writes to shards with an in-sync replica there are refused with NEARLY_FULL; delete other files on the disk, add nodes or disk space, or raise store.max_bytes",
                self.node_names(self.nearly_full.iter().copied())
            ));
        }
    }

    fn warn_of_full_indexes(&self, output: &mut Vec<String>) {
        let states = [
            (IndexSpace::Full, "is full: new keys"),
            (IndexSpace::NearlyFull, "will soon be full: with 25 % more rows, new keys"),
        ];
        for (space, state) in states {
            let affected = self.usages.iter().filter(|(_, usage)| usage.index_space == space);
            let names = self.node_names(affected.map(|(node, _)| *node));
            if !names.is_empty() {
                output.push(format!(
                    "the index of {names} {state} of all projects are refused with NEARLY_FULL; remove and purge views, add nodes, or raise node.memory or store.index_memory"
                ));
            }
        }
    }

    /// Whether every in-sync replica was valid in one process run only, and that run has ended.
    fn has_no_valid_replica(&self, config: &ShardConfig) -> bool {
        let has_ended = |replica: &ReplicaId| {
            replica.process_run.is_some() && !self.placement.is_current(*replica)
        };
        config.in_sync.iter().all(has_ended)
    }

    fn check_quorum(&self, group: &GroupHealth) -> Option<String> {
        let GroupHealth { name, voters, impact, .. } = group;
        let unreachable: Vec<NodeId> =
            voters.iter().copied().filter(|node| self.is_unreachable(*node)).collect();
        let tolerated_losses = voters.len().saturating_sub(1) / 2;
        if !group.has_leader {
            // A node that knows no leader may not know the voters either.
            let voter_names = if voters.is_empty() {
                "its voters".to_owned()
            } else {
                self.node_names(voters.iter().copied())
            };
            return Some(format!(
                "{name}: no leader is known; until a majority of {voter_names} answers, {impact}. Only if they are lost for good, run `atoll recover --group` before any other recovery"
            ));
        }
        if !unreachable.is_empty() && unreachable.len() >= tolerated_losses {
            let names = self.node_names(unreachable);
            return Some(format!(
                "{name}: {names} of its {} voters cannot be reached; if one more fails, {impact}",
                voters.len()
            ));
        }
        match voters.len() {
            0 | 1 if self.expects_redundancy() => Some(format!(
                "{name}: only one voter; while it is unreachable, {impact}. Three voters tolerate the loss of one: add two nodes with role voter"
            )),
            2 => Some(format!(
                "{name}: two voters; while either is unreachable, {impact}. Three voters tolerate the loss of one: add a node with role voter"
            )),
            _ => None,
        }
    }

    /// Names the regions without whose voters the global group has no majority. A cluster of one
    /// region has nothing left that could use the group.
    fn warn_of_indispensable_regions(&self, output: &mut Vec<String>) {
        let regions = &self.global_voters_by_region;
        let advice = match regions.len() {
            0 | 1 => return,
            2 => {
                "With two regions this cannot be avoided: add a third region with a node with role voter"
            }
            _ => "Start a node with role voter in each region",
        };
        let all: usize = regions.values().sum();
        let indispensable =
            regions.iter().filter(|(_, voters)| **voters > 0 && all - **voters <= all / 2);
        output.extend(indispensable.map(|(region, voters)| {
            format!(
                "global: region {region} has {voters} of {all} voters; without it, definitions, tokens and regions cannot be changed. {advice}. If the region is lost for good, run `atoll recover --group global --accept-loss` in another one"
            )
        }));
    }

    fn warn_of_unreachable_members(&self, output: &mut Vec<String>) {
        let unreachable: Vec<NodeId> =
            self.placement.nodes.keys().copied().filter(|node| !self.is_alive(*node)).collect();
        if !unreachable.is_empty() {
            let verb = if unreachable.len() == 1 { "is" } else { "are" };
            output.push(format!("{} {verb} not reachable", self.node_names(unreachable)));
        }
    }

    /// Names the nodes that are both alive, but of which one does not answer the other.
    fn warn_of_separated_pairs(&self, output: &mut Vec<String>) {
        let mut pairs = BTreeSet::new();
        for (node, usage) in self.usages.iter().filter(|(node, _)| self.is_alive(**node)) {
            let running =
                usage.unreachable_nodes.iter().filter(|other| self.usages.contains_key(other));
            pairs.extend(running.map(|other| {
                let mut names = [self.node_name(*node), self.node_name(*other)];
                names.sort();
                names
            }));
        }
        output.extend(pairs.iter().take(MAX_NAMED_PAIRS).map(|[one, other]| {
            format!(
                "{one} and {other} cannot reach each other, although both run: writes through one to shards of the other fail; check the network and the firewalls between their peer addresses"
            )
        }));
        if pairs.len() > MAX_NAMED_PAIRS {
            let count = pairs.len();
            output.push(format!("in all, {count} pairs of nodes cannot reach each other"));
        }
    }

    fn warn_of_missing_replicas(&self, output: &mut Vec<String>) {
        let mut sole_replicas: BTreeMap<NodeId, (usize, usize)> = BTreeMap::new();
        for config in self.shards().filter(|config| config.in_sync.len() == 1) {
            let node = config.in_sync.first().expect("there is one").node;
            let (count, joining) = sole_replicas.entry(node).or_default();
            *count += 1;
            *joining += usize::from(!config.joining.is_empty());
        }
        for (node, (count, joining)) in &sole_replicas {
            let joining_note = match joining {
                0 => String::new(),
                joining => format!(" (another replica of {joining} is being created)"),
            };
            output.push(format!(
                "{} in sync only on {}{joining_note}: if its disk fails, acknowledged data is lost",
                count_with_verb(*count, "shard"),
                self.node_name(*node)
            ));
        }
        let Some(policy) = self.placement.policy else {
            return;
        };
        let candidate_count = self
            .placement
            .nodes
            .values()
            .filter(|member| member.store.is_some() && !member.draining)
            .count();
        let copies = usize::from(policy.copies);
        if candidate_count < usize::from(policy.min_in_sync) && policy.min_in_sync > 1 {
            output.push(format!(
                "writes need {} in-sync replicas (min_in_sync), but only {} rows: start more nodes with role node",
                policy.min_in_sync,
                nodes_that_hold(candidate_count)
            ));
        } else if candidate_count < copies {
            output.push(format!(
                "{copies} copies of each shard are configured, but only {} rows: start more nodes with role node",
                nodes_that_hold(candidate_count)
            ));
        }
    }

    fn warn_of_wrong_clocks(&self, output: &mut Vec<String>) {
        let alive = self.wrong_clocks.iter().filter(|node| self.is_alive(**node));
        output.extend(alive.map(|node| {
            let name = self.node_name(*node);
            format!(
                "the clock of {name} differs from those of the other nodes, so {name} cannot be a \
                 primary: run `chronyc tracking` there"
            )
        }));
    }

    fn warn_of_answering_node(&self, output: &mut Vec<String>) {
        if self.unreadable_shards > 0 {
            output.push(format!(
                "{} not readable on the answering node: lookups go to other replicas",
                count_with_verb(self.unreadable_shards, "shard")
            ));
        }
        if self.corrupt_rows > 0 {
            output.push(format!(
                "{} corrupt on the disk of the answering node and waiting for repair from a replica",
                count_with_verb(self.corrupt_rows, "row")
            ));
        }
    }
}

/// Formats the subject of a sentence, such as "1 shard is" or "2 shards are".
fn count_with_verb(count: usize, noun: &str) -> String {
    match count {
        1 => format!("1 {noun} is"),
        _ => format!("{count} {noun}s are"),
    }
}

/// Formats the subject of a sentence: "1 node holds" or "2 nodes hold".
fn nodes_that_hold(nodes: usize) -> String {
    match nodes {
        1 => "1 node holds".into(),
        _ => format!("{nodes} nodes hold"),
    }
}

#[cfg(test)]
mod tests;
