//! Nodes, replicas and shards for the tests of the admin service.

use proto::id::{Epoch, Incarnation, NodeId, ProcessRunId, RegionId, ReplicaId, ShardId, StoreId};
use raft::placement::{
    Placement, RegisteredNode, ShardConfig,
    state::{NodeAddresses, PlacementPolicy},
};
use std::{collections::BTreeSet, sync::Arc};

/// A node with all roles, in its own zone; its process run id equals its number.
pub fn member(node: u64) -> RegisteredNode {
    RegisteredNode {
        node: NodeId(node),
        name: format!("eu-{node}"),
        process_run: ProcessRunId(node),
        store: Some(StoreId(node)),
        zone: format!("z{node}"),
        reference_store: None,
        can_vote: true,
        is_gateway: true,
        addresses: NodeAddresses::default(),
        draining: false,
        fewer_copies: false,
    }
}

/// The replica on that node's disk.
pub fn replica(node: u64) -> ReplicaId {
    ReplicaId { node: NodeId(node), store: StoreId(node), process_run: None }
}

/// A shard with in-sync replicas on these nodes; the first is the primary.
pub fn shard_on(in_sync: &[u64]) -> ShardConfig {
    ShardConfig {
        committed: proto::id::Position(0),
        incarnation: Incarnation(1),
        epoch: Epoch(1),
        primary: replica(in_sync[0]),
        process_run: ProcessRunId(in_sync[0]),
        in_sync: in_sync.iter().map(|node| replica(*node)).collect(),
        joining: BTreeSet::new(),
    }
}

/// A region of `members` nodes that keeps two copies of each shard; `shards` lists the nodes of
/// each.
pub fn region(members: u64, shards: &[&[u64]]) -> Placement {
    let policy = PlacementPolicy {
        region: RegionId(1),
        group_number: 1,
        shards: u16::try_from(shards.len()).unwrap(),
        copies: 2,
        min_in_sync: 1,
        identified_by_process_run: false,
    };
    let configs = shards.iter().map(|in_sync| Arc::new(shard_on(in_sync)));
    Placement {
        policy: Some(policy),
        nodes: (1..=members).map(|node| (NodeId(node), Arc::new(member(node)))).collect(),
        shards: (0..).map(ShardId).zip(configs).collect(),
        ..Placement::default()
    }
}
