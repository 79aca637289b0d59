//! Describes the region's members: their replicas by the shard map, and what they last reported by
//! gossip.

use crate::{
    admin::members::Members,
    membership::gossip::node_info::{NodeInfo, roles},
};
use proto::id::ReplicaId;
use raft::placement::{Placement, RegisteredNode, ShardConfig};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use wire::v1;

impl Members {
    pub(crate) fn nodes(&self, placement: &Placement) -> Vec<v1::NodeStatus> {
        let alive = self.alive_members(placement);
        let voters = self.node.regional.status().voters;
        let global_voters = self.node.global.group().status().voters;
        let is_needed_for_majority = |node| {
            let mut groups = [&voters, &global_voters].into_iter();
            groups.any(|voters| voters.len() <= 2 && voters.contains(&node))
        };
        let now_micros = self.node.components.clock.now().monotonic_micros();
        let describe = |member: &Arc<RegisteredNode>| {
            let liveness = self.liveness.node(member.node);
            let alive_at_micros = if member.node == self.node.region.node_id() {
                Some(now_micros)
            } else {
                liveness.as_ref().and_then(|liveness| liveness.alive_at_micros)
            };
            let since_heartbeat = alive_at_micros.map(|alive_at_micros| {
                Duration::from_micros(now_micros.saturating_sub(alive_at_micros))
            });
            let details = NodeDetails {
                is_alive: alive.contains(&member.node),
                is_joining: self.liveness.is_joining(member.node, now_micros),
                is_voter: voters.contains(&member.node),
                is_needed_for_majority: is_needed_for_majority(member.node),
                since_heartbeat,
                node_info: liveness.map(|liveness| liveness.info),
            };
            describe_node(member, placement, &details)
        };
        let mut nodes: Vec<v1::NodeStatus> = placement.nodes.values().map(describe).collect();
        nodes.sort_by(|one, other| (&one.name, &one.id).cmp(&(&other.name, &other.id)));
        nodes
    }
}

/// The liveness of a node, and the information from its gossip.
struct NodeDetails {
    is_alive: bool,
    /// Whether its first heartbeat may still be on its way.
    is_joining: bool,
    is_voter: bool,
    /// Whether a Raft group would lose its majority if this node alone stopped.
    is_needed_for_majority: bool,
    /// The time since its last heartbeat.
    since_heartbeat: Option<Duration>,
    node_info: Option<Arc<NodeInfo>>,
}

/// The node's state as `atoll node list` shows it.
fn node_state(
    member: &RegisteredNode,
    placement: &Placement,
    details: &NodeDetails,
) -> &'static str {
    match (member.draining, details.is_alive) {
        (_, false) if details.is_joining => "joining",
        (_, false) => "unreachable",
        (true, true) if placement.is_drained(member.node) && !details.is_needed_for_majority => {
            "drained"
        }
        (true, true) => "draining",
        (false, true) => "serving",
    }
}

fn describe_node(
    member: &RegisteredNode,
    placement: &Placement,
    details: &NodeDetails,
) -> v1::NodeStatus {
    let has_primary = |config: &&Arc<ShardConfig>| config.primary.node == member.node;
    let contains_node =
        |set: &BTreeSet<ReplicaId>| set.iter().any(|replica| replica.node == member.node);
    let has_secondary =
        |config: &&Arc<ShardConfig>| !has_primary(config) && contains_node(&config.in_sync);
    let has_joining = |config: &&Arc<ShardConfig>| contains_node(&config.joining);
    let shards = || placement.shards.values();
    let node_info = details.node_info.as_deref();
    let usage = node_info.map_or_default(|node_info| node_info.usage.clone());
    v1::NodeStatus {
        name: member.name.clone(),
        id: member.node.to_string(),
        zone: member.zone.clone(),
        roles: roles(member).into_iter().map(str::to_owned).collect(),
        reachable: details.is_alive,
        primaries: shards().filter(has_primary).count() as u32,
        secondaries: shards().filter(has_secondary).count() as u32,
        store_bytes: usage.store_bytes,
        index_bytes: usage.index_bytes,
        version: node_info.map_or_default(|node_info| node_info.version.clone()),
        grpc_address: member.addresses.grpc.clone(),
        http_address: member.addresses.http.clone(),
        // The last report of a silent node says nothing about its rows now.
        staleness_seconds: (usage.staleness.filter(|_| details.is_alive))
            .map(|staleness| staleness.as_secs_f64()),
        state: node_state(member, placement, details).to_owned(),
        is_voter: details.is_voter,
        joining_replicas: shards().filter(has_joining).count() as u32,
        last_seen_seconds: details.since_heartbeat.map(|duration| duration.as_secs_f64()),
    }
}
