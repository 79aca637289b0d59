//! This node's view of its region: the newest committed shard map, which names the primary of each
//! shard.

use proto::{
    id::{NodeId, RegionId, ReplicaId, ShardId},
    limits::REFERENCE_SHARDS,
};
use raft::placement::{Placement, ShardConfig};
use replication::{FencingToken, PrimaryId, ReplicaSetConfig};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// The primary that accepts a shard's writes, and the fencing token for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteTarget {
    /// The node that is primary, with its process run.
    pub primary: PrimaryId,
    /// The fencing token that the writes are sent with.
    pub fence: FencingToken,
}

/// The newest shard map of the region. Cheap to clone.
#[derive(Clone)]
pub struct RegionView {
    me: NodeId,
    id: RegionId,
    name: String,
    placement: watch::Receiver<Arc<Placement>>,
}

impl RegionView {
    /// Creates the view of node `me`.
    pub fn new(
        me: NodeId,
        id: RegionId,
        name: String,
        placement: watch::Receiver<Arc<Placement>>,
    ) -> Self {
        Self { me, id, name, placement }
    }

    pub fn node_id(&self) -> NodeId {
        self.me
    }

    pub fn id(&self) -> RegionId {
        self.id
    }

    pub fn name(&self) -> String {
        self.name.clone()
    }

    pub fn placement(&self) -> Arc<Placement> {
        Arc::clone(&self.placement.borrow())
    }

    /// The other nodes in a shard's in-sync set.
    pub fn others_in_sync(&self, shard: ShardId) -> Vec<NodeId> {
        let placement = self.placement.borrow();
        let Some(config) = placement.shards.get(&shard) else {
            return Vec::new();
        };
        let nodes = configuration(shard, config, &placement).in_sync;
        nodes.into_iter().map(|member| member.node).filter(|node| *node != self.me).collect()
    }

    /// The primary for a shard's writes; `None` if the shard is not placed.
    pub fn write_target(&self, shard: ShardId) -> Option<WriteTarget> {
        find_write_target(&self.placement.borrow(), shard)
    }

    /// Waits until a shard's primary or fencing token differs from `known_target`, but at most for
    /// `max_wait`. Returns at once if it already does.
    pub async fn wait_for_change(
        &self,
        shard: ShardId,
        known_target: Option<WriteTarget>,
        max_wait: Duration,
    ) {
        let mut changes = self.placement.clone();
        let change = async {
            let changed =
                changes.wait_for(|placement| find_write_target(placement, shard) != known_target);
            if changed.await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        // The caller checks again in both cases.
        let _ = timeout(max_wait, change).await;
    }

    /// Waits until the shard's primary is another node, or another process run, than
    /// `known_primary`.
    pub async fn wait_for_other_primary(&self, shard: ShardId, known_primary: PrimaryId) {
        let mut changes = self.placement.clone();
        let is_other = |target: WriteTarget| target.primary != known_primary;
        let changed =
            changes.wait_for(|placement| find_write_target(placement, shard).is_some_and(is_other));
        if changed.await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn find_write_target(placement: &Placement, shard: ShardId) -> Option<WriteTarget> {
    let config = placement.shards.get(&shard)?;
    Some(WriteTarget {
        primary: PrimaryId { node: config.primary.node, process_run: config.process_run },
        fence: fence(config),
    })
}

/// The fencing token of a configuration.
pub fn fence(config: &ShardConfig) -> FencingToken {
    FencingToken { incarnation: config.incarnation, epoch: config.epoch }
}

/// The read replicas of a shard. Only reference shards have any: all other nodes that store rows
/// and all gateways with the role `reference`, unless they are draining.
pub fn read_replicas(
    shard: ShardId,
    config: &ShardConfig,
    placement: &Placement,
) -> Vec<ReplicaId> {
    let first_reference =
        placement.policy.map_or(u16::MAX, |policy| policy.shards.saturating_sub(REFERENCE_SHARDS));
    if shard.0 < first_reference {
        return Vec::new();
    }
    let is_replica = |node: NodeId| {
        config.in_sync.iter().chain(&config.joining).any(|replica| replica.node == node)
    };
    placement
        .nodes
        .values()
        .filter(|other| !is_replica(other.node))
        .filter_map(|other| placement.read_replica_of(other))
        .collect()
}

/// Converts a shard's committed configuration to the form that its replicas use.
pub fn configuration(
    shard: ShardId,
    config: &ShardConfig,
    placement: &Placement,
) -> ReplicaSetConfig {
    ReplicaSetConfig {
        fence: fence(config),
        revision: placement.revision,
        primary: PrimaryId { node: config.primary.node, process_run: config.process_run },
        in_sync: config.in_sync.iter().copied().collect(),
        committed: config.committed,
        min_in_sync: placement.policy.map_or(1, |policy| usize::from(policy.min_in_sync)),
        replication_factor: placement.policy.map_or(1, |policy| usize::from(policy.copies)),
        joining: config.joining.iter().copied().collect(),
        read_replicas: read_replicas(shard, config, placement),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::{Epoch, Incarnation, ProcessRunId, StoreId};
    use raft::placement::{
        RegisteredNode,
        state::{NodeAddresses, PlacementPolicy},
    };
    use std::collections::BTreeSet;

    fn registered(node: u64, store: Option<u64>) -> RegisteredNode {
        RegisteredNode {
            node: NodeId(node),
            name: format!("eu-{node}"),
            process_run: ProcessRunId(node),
            store: store.map(StoreId),
            zone: "a".into(),
            reference_store: None,
            can_vote: true,
            is_gateway: true,
            addresses: NodeAddresses::default(),
            draining: node == 5,
            fewer_copies: false,
        }
    }

    fn replica_id(node: u64) -> ReplicaId {
        ReplicaId { node: NodeId(node), store: StoreId(node), process_run: None }
    }

    #[test]
    fn nodes_and_reference_gateways_are_read_replicas_of_the_reference_shards_that_they_lack() {
        let members = [
            registered(1, Some(1)),
            registered(2, Some(2)),
            registered(3, Some(3)),
            registered(4, None),
            registered(5, Some(5)),
            registered(6, Some(6)),
            RegisteredNode { reference_store: Some(StoreId(7)), ..registered(7, None) },
        ];
        let policy = PlacementPolicy {
            region: RegionId(1),
            group_number: 1,
            shards: 8 + REFERENCE_SHARDS,
            copies: 2,
            min_in_sync: 1,
            identified_by_process_run: false,
        };
        let placement = Placement {
            policy: Some(policy),
            nodes: members.into_iter().map(|member| (member.node, Arc::new(member))).collect(),
            retired_stores: [StoreId(6)].into(),
            ..Placement::default()
        };
        let config = ShardConfig {
            committed: proto::id::Position(0),
            incarnation: Incarnation(1),
            epoch: Epoch(1),
            primary: replica_id(1),
            process_run: ProcessRunId(1),
            in_sync: BTreeSet::from([replica_id(1)]),
            joining: BTreeSet::from([replica_id(2)]),
        };
        let replicas = |shard| read_replicas(ShardId(shard), &config, &placement);
        assert_eq!(replicas(8), [replica_id(3), replica_id(7)]);
        assert!(replicas(7).is_empty(), "other shards have no read replicas");
    }
}
