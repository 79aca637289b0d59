//! Describes one shard: its replicas by the shard map, and the log positions that they report.

use super::replica_positions::{PositionReport, ReplicaPosition};
use crate::admin::node_name;
use datapath::routing::region_view;
use proto::id::{NodeId, ReplicaId, ShardId};
use raft::placement::{Placement, ShardConfig};
use std::collections::BTreeMap;
use wire::v1;

pub(super) fn status(
    shard: ShardId,
    config: &ShardConfig,
    placement: &Placement,
    positions: &BTreeMap<NodeId, PositionReport>,
) -> v1::ShardStatus {
    let position_on =
        |node: NodeId| -> Option<&ReplicaPosition> { positions.get(&node)?.replicas.get(&shard) };
    let replica = |replica: &ReplicaId, in_sync: bool| {
        let role = match (*replica == config.primary, in_sync) {
            (true, _) => "primary",
            (false, true) => "secondary",
            (false, false) => "joining",
        };
        v1::ReplicaStatus {
            node: node_name(replica.node, placement),
            role: role.into(),
            in_sync,
            position: position_on(replica.node).map(|position| position.end.0),
        }
    };
    let in_sync = config.in_sync.iter().map(|replica_id| replica(replica_id, true));
    let joining = config.joining.iter().map(|replica_id| replica(replica_id, false));
    let read_replicas = region_view::read_replicas(shard, config, placement);
    let read_replicas = read_replicas.into_iter().map(|member| v1::ReplicaStatus {
        node: node_name(member.node, placement),
        role: "read_replica".into(),
        in_sync: false,
        position: position_on(member.node).map(|position| position.end.0),
    });
    let mut replicas: Vec<v1::ReplicaStatus> =
        in_sync.chain(joining).chain(read_replicas).collect();
    // The primary comes first; the others stay ordered by node.
    replicas.sort_by_key(|replica| replica.role != "primary");
    v1::ShardStatus {
        shard: shard.0.into(),
        incarnation: config.incarnation.0,
        epoch: config.epoch.0,
        primary: node_name(config.primary.node, placement),
        replicas,
        committed: position_on(config.primary.node).map(|position| position.committed.0),
    }
}
