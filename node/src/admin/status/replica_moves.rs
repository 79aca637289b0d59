//! Lists the replicas that are being created, with the progress of each. Pure.

use super::replica_positions::PositionReport;
use crate::admin::node_name;
use proto::id::{NodeId, ReplicaId, ShardId};
use raft::placement::{Placement, ShardConfig};
use std::collections::BTreeMap;
use wire::v1;

/// Lists all joining replicas by shard. `reports` has the log positions that each node reported.
pub(super) fn list_replica_moves(
    placement: &Placement,
    reports: &BTreeMap<NodeId, PositionReport>,
) -> Vec<v1::ReplicaMove> {
    placement
        .shards
        .iter()
        .flat_map(|(shard, config)| {
            config.joining.iter().map(move |joiner| (*shard, config, joiner))
        })
        .map(|(shard, config, joiner)| describe_move(shard, config, *joiner, placement, reports))
        .collect()
}

fn describe_move(
    shard: ShardId,
    config: &ShardConfig,
    joiner: ReplicaId,
    placement: &Placement,
    reports: &BTreeMap<NodeId, PositionReport>,
) -> v1::ReplicaMove {
    let source = reports.get(&config.primary.node);
    let progress = source.and_then(|source| source.snapshots_sent.get(&(shard, joiner.node)));
    let log_end_on = |node: NodeId| Some(reports.get(&node)?.replicas.get(&shard)?.end.0);
    let position = log_end_on(joiner.node);
    let stage = match (progress, position) {
        (Some(_), _) => "rows",
        (None, None | Some(0)) => "waiting",
        (None, Some(_)) => "log",
    };
    let is_draining = |member: &&ReplicaId| {
        let member = placement.nodes.get(&member.node);
        member.is_some_and(|member| member.draining)
    };
    let leaving = config.in_sync.iter().find(is_draining);
    let progress = progress.copied().unwrap_or_default();
    v1::ReplicaMove {
        shard: shard.0.into(),
        source: node_name(config.primary.node, placement),
        to: node_name(joiner.node, placement),
        from_drained_node: leaving.map_or_default(|member| node_name(member.node, placement)),
        stage: stage.into(),
        rows_sent: progress.rows,
        rows: progress.total_rows,
        bytes_sent: progress.bytes,
        position,
        log_end: log_end_on(config.primary.node),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::{
        status::replica_positions::ReplicaPosition,
        test_fixtures::{replica, shard_on},
    };
    use proto::id::{Epoch, Position};
    use shards::snapshot_transfer::SnapshotProgress;
    use std::sync::Arc;

    /// The report of a node whose log ends at `end`. `rows_sent` has the receiver and the number of rows
    /// of each snapshot that the node sends.
    fn report(end: u64, rows_sent: &[(u64, u64)]) -> PositionReport {
        let position = ReplicaPosition {
            validity: crate::admin::status::replica_positions::LogValidity::Validated,
            epoch: Epoch(1),
            end: Position(end),
            committed: Position(end),
        };
        let snapshots_sent = rows_sent.iter().map(|(receiver, rows)| {
            let progress = SnapshotProgress { rows: *rows, total_rows: 100, bytes: 10 * rows };
            ((ShardId(3), NodeId(*receiver)), progress)
        });
        PositionReport {
            replicas: [(ShardId(3), position)].into(),
            snapshots_sent: snapshots_sent.collect(),
        }
    }

    #[test]
    fn joining_replica_waits_then_receives_rows_then_the_log() {
        let config =
            ShardConfig { committed: Position(0), joining: [replica(2)].into(), ..shard_on(&[1]) };
        let placement =
            Placement { shards: [(ShardId(3), Arc::new(config))].into(), ..Placement::default() };
        let check = |source: PositionReport, joiner: PositionReport, stage: &str, rows: u64| {
            let reports = [(NodeId(1), source), (NodeId(2), joiner)].into();
            let moves = list_replica_moves(&placement, &reports);
            assert_eq!(moves.len(), 1);
            assert_eq!((moves[0].stage.as_str(), moves[0].rows_sent), (stage, rows));
            assert_eq!(moves[0].log_end, Some(900));
        };
        check(report(900, &[]), PositionReport::default(), "waiting", 0);
        check(report(900, &[(2, 40)]), PositionReport::default(), "rows", 40);
        check(report(900, &[]), report(850, &[]), "log", 0);
    }
}
