//! Writes the warnings of `atoll status` on unavailable functions and on data that could still be
//! lost. Pure.

use crate::membership::gossip::node_info::NodeUsage;
use data_plane::shard::storage_quota::StorageQuotaCheck;
use proto::id::{NodeId, ReplicaId};
use raft::placement::{Placement, ShardConfig};
use std::collections::{BTreeMap, BTreeSet};
use store::IndexSpace;

/// The limit on pairs of nodes that are named. A broken switch can separate hundreds.
const MAX_NAMED_PAIRS: usize = 8;

/// The state that the warnings are derived from.
pub struct WarningInputs<'a> {
    pub region: &'a str,
    /// The region's nodes and shard map.
    pub placement: &'a Placement,
    /// The Raft groups of the metadata.
    pub groups: Vec<GroupHealth>,
    /// The number of global voters in each region that is part of the cluster.
    pub global_voters_by_region: BTreeMap<String, usize>,
    /// The nodes that are alive or about to join.
    pub alive: BTreeSet<NodeId>,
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
#[must_use]
pub fn warnings(inputs: &WarningInputs<'_>) -> Vec<String> {
    let mut output = Vec::new();
    inputs.warn_of_unavailable_shards(&mut output);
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
    inputs.warn_of_missing_replicas(&mut output);
    output.extend(inputs.storage_quotas.describe());
    inputs.warn_of_answering_node(&mut output);
    inputs.warn_of_indispensable_regions(&mut output);
    output
}

impl WarningInputs<'_> {
    fn node_name(&self, node: NodeId) -> String {
        let member = self.placement.nodes.get(&node);
        let own_region = member.map(|member| member.name.clone());
        let other_region = || self.remote_nodes.get(&node).cloned();
        own_region
            .or_else(other_region)
            .unwrap_or_else(|| format!("node {node}"))
    }

    fn node_names(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let mut names: Vec<String> = nodes.into_iter().map(|node| self.node_name(node)).collect();
        names.sort();
        names.join(", ")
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
        let configured_shards = self
            .placement
            .policy
            .map_or(0, |policy| usize::from(policy.shards));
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
        for config in self.shards() {
            let in_sync_nodes: BTreeSet<NodeId> =
                config.in_sync.iter().map(|replica| replica.node).collect();
            if self.has_no_valid_replica(config) {
                without_valid_replica += 1;
            } else if !in_sync_nodes.iter().any(|node| self.is_alive(*node)) {
                *unreachable.entry(in_sync_nodes).or_default() += 1;
            } else if !self.is_alive(config.primary.node) {
                *without_primary.entry(config.primary.node).or_default() += 1;
            }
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
                "{} without a reachable in-sync replica: start {}, whose disks have the acknowledged data",
                count_with_verb(count, "shard"),
                self.node_names(in_sync_nodes)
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

    fn warn_of_full_disks(&self, output: &mut Vec<String>) {
        if !self.nearly_full.is_empty() {
            let verb = if self.nearly_full.len() == 1 {
                "is"
            } else {
                "are"
            };
            output.push(format!(
                "{} {verb} nearly full: writes to shards with an in-sync replica there are refused with NEARLY_FULL; delete other files on the disk, add nodes or disk space, or raise store.max_bytes",
                self.node_names(self.nearly_full.iter().copied())
            ));
        }
    }

    fn warn_of_full_indexes(&self, output: &mut Vec<String>) {
        let states = [
            (IndexSpace::Full, "is full: new keys"),
            (
                IndexSpace::NearlyFull,
                "will soon be full: with a quarter more rows, new keys",
            ),
        ];
        for (space, state) in states {
            let usages = self.usages.iter();
            let affected = usages.filter(|(_, usage)| usage.index_space == space);
            let names = self.node_names(affected.map(|(node, _)| *node));
            if !names.is_empty() {
                output.push(format!(
                    "the index of {names} {state} of all projects are refused with NEARLY_FULL; remove views, add nodes, or raise node.memory or store.index_memory"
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
        let GroupHealth {
            name,
            voters,
            impact,
            ..
        } = group;
        let unreachable = voters.iter().copied();
        let unreachable: Vec<NodeId> = unreachable
            .filter(|node| self.is_unreachable(*node))
            .collect();
        let tolerated_losses = voters.len().saturating_sub(1) / 2;
        if !group.has_leader {
            // A node that knows no leader may not know the voters either.
            let voter_names = if voters.is_empty() {
                "its voters".to_owned()
            } else {
                self.node_names(voters.iter().copied())
            };
            return Some(format!(
                "{name}: no leader is known; until a majority of {voter_names} answers, {impact}"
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
            0 | 1 => Some(format!(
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
                "With two regions this is always so: add a third region with a node with role voter"
            }
            _ => "Start a node with role voter in each region",
        };
        let all: usize = regions.values().sum();
        let indispensable = regions
            .iter()
            .filter(|(_, voters)| **voters > 0 && all - **voters <= all / 2);
        output.extend(indispensable.map(|(region, voters)| {
            format!(
                "global: region {region} has {voters} of {all} voters; without it, definitions, tokens and regions cannot be changed. {advice}. If the region is lost for good, run `atoll recover --group global --accept-loss` in another one"
            )
        }));
    }

    fn warn_of_unreachable_members(&self, output: &mut Vec<String>) {
        let unreachable = self.placement.nodes.keys().copied();
        let unreachable: Vec<NodeId> = unreachable.filter(|node| !self.is_alive(*node)).collect();
        if !unreachable.is_empty() {
            let verb = if unreachable.len() == 1 { "is" } else { "are" };
            output.push(format!(
                "{} {verb} not reachable",
                self.node_names(unreachable)
            ));
        }
    }

    /// Names the nodes that are both alive, but of which one does not answer the other.
    fn warn_of_separated_pairs(&self, output: &mut Vec<String>) {
        let mut pairs = BTreeSet::new();
        for (node, usage) in self.usages.iter().filter(|(node, _)| self.is_alive(**node)) {
            let unreachable = usage.unreachable_nodes.iter();
            let running = unreachable.filter(|other| self.usages.contains_key(other));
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
            output.push(format!(
                "in all, {count} pairs of nodes cannot reach each other"
            ));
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
        let candidates = self.placement.nodes.values();
        let candidates = candidates.filter(|member| member.store.is_some() && !member.draining);
        let candidate_count = candidates.count();
        let copies = usize::from(policy.copies);
        if candidate_count < copies {
            output.push(format!(
                "{copies} copies of each shard are configured, but only {} rows: start more nodes with role node",
                nodes_that_hold(candidate_count)
            ));
        }
    }

    fn warn_of_wrong_clocks(&self, output: &mut Vec<String>) {
        let alive = self
            .wrong_clocks
            .iter()
            .filter(|node| self.is_alive(**node));
        output.extend(alive.map(|node| {
            let name = self.node_name(*node);
            format!(
                "the clock of {name} differs from those of the other nodes, so {name} is no primary: run `chronyc tracking` there"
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
mod tests {
    use super::*;
    use crate::admin::test_fixtures::{region, replica};
    use proto::id::{ProcessRunId, ShardId};
    use std::sync::Arc;

    /// A region with two shards; `shards` lists the nodes of each, the primary first. The nodes in
    /// `joining` join every shard.
    fn placement(members: u64, shards: &[&[u64]], joining: &[u64]) -> Placement {
        let mut placement = region(members, shards);
        for config in placement.shards.values_mut() {
            Arc::make_mut(config).joining = joining.iter().map(|node| replica(*node)).collect();
        }
        placement.policy.as_mut().unwrap().shards = 2;
        placement
    }

    /// A node whose disk is nearly full.
    const FULL_NODE: u64 = 4;

    fn group(voters: &[u64], has_leader: bool) -> Vec<GroupHealth> {
        let voters = voters.iter().copied().map(NodeId).collect();
        vec![GroupHealth {
            name: "region eu".into(),
            has_leader,
            voters,
            impact: "no primary is replaced",
        }]
    }

    fn inputs<'a>(
        placement: &'a Placement,
        groups: Vec<GroupHealth>,
        alive: &[u64],
    ) -> WarningInputs<'a> {
        WarningInputs {
            region: "eu",
            placement,
            groups,
            global_voters_by_region: BTreeMap::new(),
            alive: alive.iter().copied().map(NodeId).collect(),
            nearly_full: placement
                .nodes
                .keys()
                .copied()
                .filter(|node| node.0 == FULL_NODE)
                .collect(),
            usages: alive
                .iter()
                .map(|node| (NodeId(*node), NodeUsage::default()))
                .collect(),
            storage_quotas: StorageQuotaCheck::default(),
            region_notes: Vec::new(),
            blocked_streams: Vec::new(),
            remote_nodes: BTreeMap::from([(NodeId(70), "us/us-1".into())]),
            wrong_clocks: BTreeSet::new(),
            unreadable_shards: 0,
            corrupt_rows: 0,
        }
    }

    #[track_caller]
    fn check(placement: &Placement, groups: Vec<GroupHealth>, alive: &[u64], expected: &[&str]) {
        assert_eq!(warnings(&inputs(placement, groups, alive)), expected);
    }

    #[test]
    fn running_nodes_that_cannot_reach_each_other_are_named_once() {
        let placement = placement(3, &[&[1, 2], &[2, 1]], &[]);
        let mut inputs = inputs(&placement, Vec::new(), &[1, 2]);
        for (node, unreachable) in [(1, [2, 3]), (2, [1, 3])] {
            let usage = inputs.usages.get_mut(&NodeId(node)).unwrap();
            usage.unreachable_nodes = unreachable.map(NodeId).into();
        }
        assert_eq!(
            warnings(&inputs),
            [
                "eu-3 is not reachable",
                "eu-1 and eu-2 cannot reach each other, although both run: writes through one to shards of the other fail; check the network and the firewalls between their peer addresses",
            ]
        );
    }

    #[test]
    fn fully_replicated_region_has_no_warnings() {
        let fully_replicated = placement(3, &[&[1, 2], &[3, 1]], &[]);
        check(&fully_replicated, group(&[1, 2, 3], true), &[1, 2, 3], &[]);
    }

    #[test]
    fn region_whose_loss_would_cost_the_global_majority_is_named() {
        let placement = placement(3, &[&[1, 2], &[3, 1]], &[]);
        let warn = |voters: &[usize]| {
            let mut inputs = inputs(&placement, Vec::new(), &[1, 2, 3]);
            let names = ["eu", "us", "ap"].map(String::from).into_iter();
            inputs.global_voters_by_region = names.zip(voters.iter().copied()).collect();
            warnings(&inputs)
        };
        assert_eq!(
            warn(&[2, 1]),
            [
                "global: region eu has 2 of 3 voters; without it, definitions, tokens and regions cannot be changed. With two regions this is always so: add a third region with a node with role voter. If the region is lost for good, run `atoll recover --group global --accept-loss` in another one"
            ]
        );
        assert!(warn(&[1, 2, 0])[0].contains("region us has 2 of 3 voters"));
        assert!(warn(&[3, 1, 1])[0].contains("Start a node with role voter in each region"));
        assert_eq!(warn(&[2, 2]).len(), 2);
        for safe in [&[3][..], &[1, 1, 1], &[2, 2, 1], &[0, 0]] {
            assert_eq!(warn(safe), [""; 0], "{safe:?}");
        }
    }

    #[test]
    fn node_without_disk_space_is_named() {
        check(
            &placement(FULL_NODE, &[&[1, 2], &[3, 4]], &[]),
            group(&[1, 2, 3], true),
            &[1, 2, 3, 4],
            &[
                "eu-4 is nearly full: writes to shards with an in-sync replica there are refused with NEARLY_FULL; delete other files on the disk, add nodes or disk space, or raise store.max_bytes",
            ],
        );
    }

    #[test]
    fn shards_whose_in_sync_nodes_all_restarted_are_reported() {
        let mut placement = placement(2, &[&[1, 2], &[2, 1]], &[]);
        if let Some(policy) = &mut placement.policy {
            policy.identified_by_process_run = true;
        }
        for (shard, process_runs) in [(0, [1, 77]), (1, [77, 78])] {
            let config = placement.shards.get_mut(&ShardId(shard)).unwrap();
            let replica_of_run = |node: u64| ReplicaId {
                process_run: Some(ProcessRunId(process_runs[usize::from(node == 2)])),
                ..replica(node)
            };
            let config = Arc::make_mut(config);
            config.in_sync = [replica_of_run(1), replica_of_run(2)].into();
            config.primary = replica_of_run(1);
        }
        check(
            &placement,
            group(&[1, 2, 3], true),
            &[1, 2],
            &[
                "1 shard is without a valid in-sync replica: durability is \"replicated\", and every node that held one has restarted. Writes and lookups of these shards are refused, and writes acknowledged less than store.sync_within before the restart may be lost. `atoll recover --region eu --accept-loss` continues with the longest remaining log",
            ],
        );
    }

    #[test]
    fn single_node_region_gets_the_advice_to_add_nodes() {
        let single_node = placement(1, &[&[1], &[1]], &[]);
        check(
            &single_node,
            group(&[1], true),
            &[1],
            &[
                "region eu: only one voter; while it is unreachable, no primary is replaced. Three voters tolerate the loss of one: add two nodes with role voter",
                "2 shards are in sync only on eu-1: if its disk fails, acknowledged data is lost",
                "2 copies of each shard are configured, but only 1 node holds rows: start more nodes with role node",
            ],
        );
    }

    #[test]
    fn warnings_name_what_lost_nodes_affect() {
        let two_nodes_lost = placement(3, &[&[2, 1], &[3]], &[1]);
        check(
            &two_nodes_lost,
            group(&[1, 2, 3], true),
            &[1],
            &[
                "1 shard is without a reachable in-sync replica: start eu-3, whose disks have the acknowledged data",
                "1 shard is without a reachable primary: eu-2 does not answer, and writes are delayed until another replica is promoted",
                "region eu: eu-2, eu-3 of its 3 voters cannot be reached; if one more fails, no primary is replaced",
                "eu-2, eu-3 are not reachable",
                "1 shard is in sync only on eu-3 (another replica of 1 is being created): if its disk fails, acknowledged data is lost",
            ],
        );
        let leaderless = placement(2, &[&[1, 2]], &[]);
        check(
            &leaderless,
            group(&[1, 2], false),
            &[1, 2],
            &[
                "1 shard is not placed yet: writes to them are delayed",
                "region eu: no leader is known; until a majority of eu-1, eu-2 answers, no primary is replaced",
            ],
        );
        let fully_replicated = placement(2, &[&[1, 2], &[2, 1]], &[]);
        check(
            &fully_replicated,
            group(&[], false),
            &[1, 2],
            &[
                "region eu: no leader is known; until a majority of its voters answers, no primary is replaced",
            ],
        );
    }
}
