//! Tells which members of the region are alive, and asks them for their parts of a report.

use super::{REPORT_TIMEOUT, status::shard_counts::ShardCounts};
use crate::{membership::gossip::liveness::Liveness, node::Node};
use futures::future::join_all;
use peer::Call;
use proto::id::NodeId;
use raft::placement::{Placement, RegisteredNode};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The region's members, as this node sees them through gossip.
#[derive(Clone)]
pub struct Members {
    pub node: Arc<Node>,
    pub liveness: Liveness,
}

impl Members {
    /// The members that are alive by gossip, and always this node.
    pub(super) fn alive_members(&self, placement: &Placement) -> BTreeSet<NodeId> {
        let is_alive =
            |node: &NodeId| *node == self.node.region.node_id() || self.liveness.is_alive(*node);
        placement.nodes.keys().copied().filter(is_alive).collect()
    }

    /// The members that are alive or about to join. A node that has just started has not heard from
    /// any other one yet, and must not report all of them as lost.
    pub(super) fn present_members(&self, placement: &Placement) -> BTreeSet<NodeId> {
        let mut present = self.alive_members(placement);
        let now_micros = self.node.components.clock.now().monotonic_micros();
        let is_joining = |node: &NodeId| self.liveness.is_joining(*node, now_micros);
        present.extend(placement.nodes.keys().copied().filter(is_joining));
        present
    }

    pub(crate) fn live_nodes_with_store(&self) -> Vec<NodeId> {
        let placement = self.node.regional.latest();
        let alive = self.alive_members(&placement);
        nodes_with_store(&placement).into_iter().filter(|node| alive.contains(node)).collect()
    }

    /// The members whose disks have no space for writes.
    pub(super) fn nearly_full_members(&self) -> BTreeSet<NodeId> {
        let mut nearly_full = self.liveness.nearly_full_nodes();
        if self.node.store.check_disk().is_err() {
            nearly_full.insert(self.node.region.node_id());
        }
        nearly_full
    }

    pub(super) fn nodes_with_wrong_clocks(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.node.clock_offsets.nodes_with_wrong_clocks();
        if self.node.clock_offsets.clock().fault().is_some() {
            nodes.insert(self.node.region.node_id());
        }
        nodes
    }

    /// Counts healthy and under-replicated shards.
    pub(crate) fn shard_counts(&self) -> ShardCounts {
        let placement = self.node.region.placement();
        ShardCounts::from_placement(&placement, &self.present_members(&placement))
    }

    /// Asks all nodes of the region that are alive. Those that do not answer in time are left out.
    pub(super) async fn ask_live_nodes<C: Call + Sync>(
        &self,
        request: &C,
        answer_locally: impl FnOnce() -> C::Response,
    ) -> BTreeMap<NodeId, C::Response> {
        let own = self.node.region.node_id();
        let mut calls = Vec::new();
        for node in
            self.alive_members(&self.node.regional.latest()).into_iter().filter(|node| *node != own)
        {
            calls.push(async move {
                Some((node, self.node.mesh.call(node, request, REPORT_TIMEOUT).await.ok()?))
            });
        }
        let responses = join_all(calls).await;
        responses.into_iter().flatten().chain([(own, answer_locally())]).collect()
    }
}

/// The nodes that store rows.
pub(super) fn nodes_with_store(placement: &Placement) -> Vec<NodeId> {
    placement
        .nodes
        .values()
        .filter(|member| member.store.is_some())
        .map(|member| member.node)
        .collect()
}

/// The nodes that store rows, and the gateways that keep a copy of the reference shards.
pub(super) fn members_with_replicas(
    placement: &Placement,
) -> impl Iterator<Item = &Arc<RegisteredNode>> {
    placement.nodes.values().filter(|member| member.store.or(member.reference_store).is_some())
}
