//! Implements `atoll recover`: a shard whose in-sync replicas are all lost continues from the
//! longest remaining log, in a new incarnation. An operator must accept the data loss first. The
//! choice of the log is pure.

use super::RecoveryHandler;
use crate::admin::{
    REPORT_TIMEOUT,
    members::nodes_with_store,
    node_name,
    status::replica_positions::{LogValidity, ReplicaPosition, ReplicaPositions},
};
use anyhow::bail;
use async_trait::async_trait;
use datapath::error::ApiError;
use futures::future::join_all;
use metadata::registry_client::idempotency_key;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    id::{Epoch, Incarnation, NodeId, Position, ProcessRunId, ReplicaId, ShardId, StoreId},
    reason::ErrorReason,
    state_machine::IdempotencyKey,
};
use raft::{
    group::ProposeError,
    placement::{
        Placement, PlacementCommand, PlacementOutcome, ShardChange, ShardConfig,
        command::PlacementError,
    },
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};
use wire::v1;

/// How long to wait until a quorum accepts the change of one shard.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a voter may take to answer.
const VOTER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node that has restarted may take to register.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// Asks a node which run of its process is answering.
#[derive(Serialize, Deserialize)]
pub struct ReportProcessRun;

impl Call for ReportProcessRun {
    const NUMBER: u8 = 81;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = ProcessRunId;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ReportProcessRun> for RecoveryHandler {
    async fn call(&self, _: NodeId, _: ReportProcessRun) -> Result<ProcessRunId, PeerHandlerError> {
        Ok(self.node.me().process_run)
    }
}

/// A shard without a usable in-sync replica, and the replica with which it would continue.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LostShard {
    shard: ShardId,
    /// The shard's configuration when the recovery was planned. If it changed since, the recovery is
    /// refused.
    expected_configuration: (Incarnation, Epoch),
    survivor: ReplicaId,
    process_run: ProcessRunId,
    position: ReplicaPosition,
    /// Nodes of the shard that do not answer; their logs may be longer.
    unreachable: Vec<NodeId>,
    /// The stores of in-sync members that answered. Their other shards stay in use.
    kept_stores: BTreeSet<StoreId>,
}

/// Finds the shards without a valid in-sync replica on a node that answered, and for each the
/// longest log. Considers only the shards in `shard_numbers`, or all shards if it is empty.
///
/// A shard with a valid in-sync replica needs no recovery: that replica becomes its primary.
fn find_lost_shards(
    placement: &Placement,
    positions: &BTreeMap<NodeId, ReplicaPositions>,
    shard_numbers: &[u32],
) -> Vec<LostShard> {
    let is_requested =
        |shard: &ShardId| shard_numbers.is_empty() || shard_numbers.contains(&u32::from(shard.0));
    placement
        .shards
        .iter()
        .filter(|(shard, config)| {
            is_requested(shard) && needs_recovery(**shard, config, placement, positions)
        })
        .filter_map(|(shard, config)| find_survivor(*shard, config, placement, positions))
        .collect()
}

/// Whether a shard cannot continue by itself: no in-sync member that answers is intact, or those that
/// are have restarted and wait for a member that does not answer.
fn needs_recovery(
    shard: ShardId,
    config: &ShardConfig,
    placement: &Placement,
    positions: &BTreeMap<NodeId, ReplicaPositions>,
) -> bool {
    // `None` for a member whose node does not answer.
    let validity = |member: &ReplicaId| {
        if !placement.is_current(*member) {
            return Some(LogValidity::Damaged);
        }
        let position = positions.get(&member.node)?.get(&shard);
        Some(position.map_or(LogValidity::Unknown, |position| position.validity))
    };
    let members: Vec<_> = config.in_sync.iter().map(validity).collect();
    let all_answer = config.in_sync.iter().all(|replica| positions.contains_key(&replica.node));
    !(members.contains(&Some(LogValidity::Validated))
        || members.contains(&Some(LogValidity::Unknown)) && all_answer)
}

fn find_survivor(
    shard: ShardId,
    config: &ShardConfig,
    placement: &Placement,
    positions: &BTreeMap<NodeId, ReplicaPositions>,
) -> Option<LostShard> {
    let empty_log = ReplicaPosition {
        epoch: Epoch(0),
        end: Position(0),
        committed: Position(0),
        validity: LogValidity::Unknown,
    };
    let candidates = positions.iter().filter_map(|(node, replicas)| {
        let survivor = placement.replica_of(*node)?;
        let position = replicas.get(&shard).copied().unwrap_or(empty_log);
        placement.is_current(survivor).then_some((survivor, position))
    });
    let (survivor, position) = candidates
        .max_by_key(|(survivor, position)| (position.epoch, position.end, survivor.node))?;
    let mut unreachable: Vec<NodeId> = config
        .in_sync
        .iter()
        .chain(&config.joining)
        .map(|replica| replica.node)
        .filter(|node| !positions.contains_key(node))
        .collect();
    unreachable.sort();
    unreachable.dedup();
    Some(LostShard {
        shard,
        expected_configuration: (config.incarnation, config.epoch),
        survivor,
        process_run: placement.nodes.get(&survivor.node)?.process_run,
        position,
        unreachable,
        kept_stores: (config.in_sync.iter())
            .filter(|member| positions.contains_key(&member.node))
            .map(|member| member.store)
            .collect(),
    })
}

/// Refuses a survivor that has restarted, but has not registered its new process yet. The shard would
/// continue in the name of the old process, and be lost again a moment later.
fn check_is_registered(
    lost: &LostShard,
    running: &BTreeMap<NodeId, ProcessRunId>,
    placement: &Placement,
) -> anyhow::Result<()> {
    let node = lost.survivor.node;
    if running.get(&node).is_some_and(|process_run| *process_run != lost.process_run) {
        bail!("node {} is still starting; run the command again", node_name(node, placement));
    }
    Ok(())
}

/// The key of the part of a request that recovers one shard.
fn shard_key(key: IdempotencyKey, shard: ShardId) -> IdempotencyKey {
    IdempotencyKey { request_id: key.request_id.for_piece(shard.0), ..key }
}

/// Describes the shards that an earlier attempt of the same request has recovered.
fn find_recovered_shards(
    placement: &Placement,
    positions: &BTreeMap<NodeId, ReplicaPositions>,
    key: IdempotencyKey,
) -> Vec<v1::RecoveredShard> {
    let describe = |shard: &ShardId| match placement.find_outcome(shard_key(key, *shard))? {
        PlacementOutcome::Done { config, .. } => {
            let config = config?;
            let node = config.primary.node;
            let position = positions.get(&node).and_then(|replicas| replicas.get(shard));
            Some(v1::RecoveredShard {
                shard: shard.0.into(),
                node: node_name(node, placement),
                position: position.map_or(0, |position| position.end.0),
                incarnation: config.incarnation.0,
                ..Default::default()
            })
        }
        PlacementOutcome::Refused { .. } => None,
    };
    placement.shards.keys().filter_map(describe).collect()
}

impl RecoveryHandler {
    /// Plans the recovery, and carries it out if the request confirms the data loss with the
    /// cluster's name. A repeated request recovers no shard again, and reports those that an
    /// earlier attempt has recovered.
    pub(crate) async fn recover_shards(
        &self,
        request: &v1::RecoverRequest,
    ) -> Result<v1::RecoverResponse, ApiError> {
        self.check_own_region(&request.region)?;
        let confirmed_name = &request.accept_loss_of;
        let (cluster_name, clock_wait) = self.check_confirmation(confirmed_name)?;
        let key = idempotency_key(&request.request_id, request)?;
        let running = self.wait_for_starting_nodes().await;
        let placement = self.node.region.placement();
        let reports =
            self.position_collector.collect(nodes_with_store(&placement)).await.into_iter();
        let positions = reports.map(|(node, report)| (node, report.replicas)).collect();
        let mut shards =
            key.map_or_else(Vec::new, |key| find_recovered_shards(&placement, &positions, key));
        let mut lost_shards = find_lost_shards(&placement, &positions, &request.shards);
        lost_shards.retain(|lost| {
            let mut recovered = shards.iter();
            !recovered.any(|shard| shard.shard == u32::from(lost.shard.0))
        });
        let mut notes = self.describe_shard_loss(lost_shards.iter().map(|lost| lost.shard));
        if !confirmed_name.is_empty() && !lost_shards.is_empty() {
            sleep(clock_wait).await;
            let voters: Vec<NodeId> = self.node.regional.voters().into_keys().collect();
            let answering = self.node.regional.find_answering_voters(VOTER_TIMEOUT).await;
            check_quorum(&voters, &answering, &placement)
                .map_err(|error| ApiError::new(ErrorReason::NotReady, error.to_string()))?;
        }
        if !lost_shards.is_empty() {
            notes.extend(self.pause_sources(request).await?);
        }
        // After one proposal has failed, the others would wait as long and outlast the request.
        let mut has_failed = false;
        for lost_shard in lost_shards {
            let mut shard = describe_recovery(&lost_shard, &placement);
            if has_failed {
                shard.error = "not tried after the error above; run the command again".into();
            } else if !confirmed_name.is_empty()
                && let Err(error) = check_is_registered(&lost_shard, &running, &placement)
            {
                shard.error = error.to_string();
            } else if !confirmed_name.is_empty() {
                match self.accept_loss(&lost_shard, key).await {
                    Ok(Ok(incarnation)) => shard.incarnation = incarnation.0,
                    Ok(Err(refusal)) => shard.error = refusal.to_string(),
                    Err(error) => (shard.error, has_failed) = (error.to_string(), true),
                }
            }
            shards.push(shard);
        }
        Ok(v1::RecoverResponse { shards, cluster_name, group: None, notes })
    }

    /// Gives the nodes that have just restarted some time to register. Returns the process runs of the
    /// nodes that answer.
    async fn wait_for_starting_nodes(&self) -> BTreeMap<NodeId, ProcessRunId> {
        let me = self.node.me();
        let ask = |node| async move {
            if node == me.node {
                return Some((node, me.process_run));
            }
            Some((node, self.node.mesh.call(node, &ReportProcessRun, REPORT_TIMEOUT).await.ok()?))
        };
        let nodes = nodes_with_store(&self.node.region.placement());
        let answers = join_all(nodes.into_iter().map(ask)).await;
        let running: BTreeMap<_, _> = answers.into_iter().flatten().collect();
        let is_registered = |(node, process_run): (&NodeId, &ProcessRunId)| {
            let placement = self.node.region.placement();
            placement.nodes.get(node).is_none_or(|member| member.process_run == *process_run)
        };
        let deadline = Instant::now() + REGISTRATION_TIMEOUT;
        while !running.iter().all(is_registered) && Instant::now() < deadline {
            sleep(POLL_PAUSE).await;
        }
        running
    }

    pub(super) fn check_own_region(&self, region: &str) -> Result<(), ApiError> {
        if region == self.node.region.name() {
            return Ok(());
        }
        Err(ApiError::new(
            ErrorReason::InvalidRequest,
            format!(
                "this gateway is in region {}, not {region:?}; send the request to a gateway of the region that lost data",
                self.node.region.name(),
            ),
        ))
    }

    /// Checks that a confirmation is empty or names the cluster. Returns the cluster's name, and how
    /// long to wait before a new incarnation: the clock that assigned the lost write times may have
    /// been that far ahead.
    pub(super) fn check_confirmation(
        &self,
        confirmed_name: &str,
    ) -> Result<(String, Duration), ApiError> {
        let catalog = self.node.global.catalog();
        let record = catalog.cluster_settings().ok_or_else(|| {
            ApiError::new(
                ErrorReason::NotReady,
                "there is no cluster yet; create it with atoll init",
            )
        })?;
        let name = &record.name;
        if !confirmed_name.is_empty() && confirmed_name != name {
            return Err(ApiError::new(
                ErrorReason::InvalidRequest,
                format!("the cluster is {name:?}, not {confirmed_name:?}; nothing was changed"),
            ));
        }
        Ok((name.clone(), 2 * Duration::from_millis(record.max_offset_millis)))
    }

    /// Returns the new incarnation, or why the group refused the change.
    async fn accept_loss(
        &self,
        lost_shard: &LostShard,
        key: Option<IdempotencyKey>,
    ) -> Result<Result<Incarnation, PlacementError>, ProposeError> {
        let command = PlacementCommand::Change {
            shard: lost_shard.shard,
            expected: Some(lost_shard.expected_configuration),
            change: ShardChange::AcceptLoss {
                survivor: lost_shard.survivor,
                process_run: lost_shard.process_run,
                kept_stores: lost_shard.kept_stores.clone(),
            },
        };
        let command = command.with_key(key.map(|key| shard_key(key, lost_shard.shard)));
        let applied = self.node.regional.propose(&command, PROPOSE_TIMEOUT).await?;
        Ok(match applied.outcome {
            PlacementOutcome::Done { config, .. } => {
                tracing::warn!(
                    shard = %lost_shard.shard, node = %lost_shard.survivor.node, end = %lost_shard.position.end,
                    "data loss accepted: the shard continues from this log in a new incarnation"
                );
                Ok(config.map_or(lost_shard.expected_configuration.0, |config| config.incarnation))
            }
            PlacementOutcome::Refused { refusal, .. } => Err(refusal),
        })
    }
}

/// Fails if less than a majority of the voters answers. Without a quorum, a proposed command would
/// stay pending and could take effect later, when the operator no longer expects it.
fn check_quorum(
    voters: &[NodeId],
    alive: &BTreeSet<NodeId>,
    placement: &Placement,
) -> anyhow::Result<()> {
    let unreachable: Vec<String> = voters
        .iter()
        .filter(|voter| !alive.contains(voter))
        .map(|voter| node_name(*voter, placement))
        .collect();
    let alive_count = voters.len() - unreachable.len();
    if alive_count * 2 > voters.len() {
        return Ok(());
    }
    bail!(
        "the region's Raft group has no quorum: {alive_count} of its {} voters answer, and more than half must; start {} \
         first, or rebuild the group with `atoll recover --group`. Nothing was changed",
        voters.len(),
        unreachable.join(" or ")
    )
}

fn describe_recovery(shard: &LostShard, placement: &Placement) -> v1::RecoveredShard {
    let unreachable = shard.unreachable.iter();
    v1::RecoveredShard {
        shard: shard.shard.0.into(),
        node: node_name(shard.survivor.node, placement),
        position: shard.position.end.0,
        unreachable_nodes: unreachable.map(|node| node_name(*node, placement)).collect(),
        incarnation: 0,
        error: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::test_fixtures;
    use raft::placement::{RegisteredNode, state::PlacementPolicy};
    use std::sync::Arc;

    const SHARD: ShardId = ShardId(0);

    fn replica(node: u64, process_run: u64) -> ReplicaId {
        ReplicaId { process_run: Some(ProcessRunId(process_run)), ..test_fixtures::replica(node) }
    }

    /// Nodes 1 to 3, each in process run 9. The shard's in-sync replicas are on nodes 1 and 2, and
    /// are valid only in the process runs `runs`.
    fn placement(runs: [u64; 2]) -> Placement {
        let member = |node: u64| RegisteredNode {
            process_run: ProcessRunId(9),
            ..test_fixtures::member(node)
        };
        let policy = PlacementPolicy {
            region: proto::id::RegionId(1),
            group_number: 1,
            shards: 1,
            copies: 2,
            min_in_sync: 1,
            identified_by_process_run: true,
        };
        let config = ShardConfig {
            committed: Position(0),
            incarnation: Incarnation(3),
            epoch: Epoch(7),
            primary: replica(1, runs[0]),
            process_run: ProcessRunId(runs[0]),
            in_sync: [replica(1, runs[0]), replica(2, runs[1])].into(),
            joining: [].into(),
        };
        Placement {
            policy: Some(policy),
            nodes: (1..=3).map(|node| (NodeId(node), Arc::new(member(node)))).collect(),
            shards: [(SHARD, Arc::new(config))].into(),
            ..Placement::default()
        }
    }

    #[test]
    fn survivor_must_have_registered_the_process_that_answers() {
        let placement = placement([1, 2]);
        let lost = find_lost_shards(&placement, &positions(&[(1, 7, 5)]), &[]).remove(0);
        let check = |process_run| {
            check_is_registered(&lost, &[(NodeId(1), ProcessRunId(process_run))].into(), &placement)
        };
        check(9).unwrap();
        assert!(check(10).unwrap_err().to_string().contains("still starting"));
    }

    /// The positions of the nodes that answer, from tuples of node, epoch and log end.
    fn positions(logs: &[(u64, u32, u64)]) -> BTreeMap<NodeId, ReplicaPositions> {
        let node_positions = |(node, epoch, end): &(u64, u32, u64)| {
            let position = ReplicaPosition {
                epoch: Epoch(*epoch),
                end: Position(*end),
                committed: Position(0),
                validity: LogValidity::Validated,
            };
            (NodeId(*node), ReplicaPositions::from([(SHARD, position)]))
        };
        logs.iter().map(node_positions).collect()
    }

    /// The surviving node of each lost shard, and the nodes that do not answer.
    fn survivors(runs: [u64; 2], logs: &[(u64, u32, u64)]) -> Vec<(u64, Vec<u64>)> {
        let shards = find_lost_shards(&placement(runs), &positions(logs), &[]);
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        shards.iter().map(|shard| (shard.survivor.node.0, ids(&shard.unreachable))).collect()
    }

    #[test]
    fn recovery_is_refused_without_a_quorum() {
        let voters = [NodeId(1), NodeId(2), NodeId(3)];
        let check = |alive: &[u64]| {
            let alive = alive.iter().map(|node| NodeId(*node)).collect();
            check_quorum(&voters, &alive, &placement([9, 9]))
        };
        check(&[1, 2, 3]).unwrap();
        check(&[1, 3]).unwrap();
        let reason = check(&[2]).unwrap_err().to_string();
        assert!(reason.contains("1 of its 3 voters answer"), "{reason}");
        assert!(reason.contains("Nothing was changed"), "{reason}");
        let two = check_quorum(&voters[..2], &[NodeId(1)].into(), &placement([9, 9]));
        assert!(two.is_err(), "half of the voters is not a majority");
    }

    #[test]
    fn survivor_has_the_latest_epoch_and_then_the_longest_log() {
        let ended_runs = [8, 8];
        assert_eq!(survivors(ended_runs, &[(1, 7, 40), (2, 7, 41), (3, 6, 99)]), [(2, vec![])]);
    }

    #[test]
    fn unreachable_nodes_that_may_have_a_longer_log_are_listed() {
        assert_eq!(survivors([8, 8], &[(1, 7, 40), (3, 7, 2)]), [(1, vec![2])]);
    }

    #[test]
    fn restarted_replica_needs_recovery_only_while_another_member_does_not_answer() {
        let is_lost = |logs: &[(u64, u32, u64)], validity| {
            let mut positions = positions(logs);
            positions
                .values_mut()
                .flat_map(BTreeMap::values_mut)
                .for_each(|position| position.validity = validity);
            !find_lost_shards(&placement([9, 9]), &positions, &[]).is_empty()
        };
        let one = [(1, 7, 40)];
        let both = [(1, 7, 40), (2, 7, 41)];
        assert!(!is_lost(&one, LogValidity::Validated));
        assert!(is_lost(&one, LogValidity::Unknown));
        assert!(!is_lost(&both, LogValidity::Unknown));
        assert!(is_lost(&both, LogValidity::Damaged));
    }

    #[test]
    fn shard_with_a_valid_in_sync_replica_is_not_lost() {
        assert_eq!(survivors([8, 9], &[(1, 7, 40), (2, 7, 40)]), []);
        // The replica is still valid, but its node does not answer.
        assert_eq!(survivors([8, 9], &[(1, 7, 40)]), [(1, vec![2])]);
    }
}
