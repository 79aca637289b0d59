//! Implements `atoll recover --group`: a Raft group that has lost its majority for good continues
//! from the survivor with the longest log. An operator must accept the loss first.

use super::{RecoveryHandler, source_pauses::SourcePauses};
use datapath::error::ApiError;
use metadata::{
    group::{MetadataGroup, RebuildPlan},
    region_directory::peer_address,
};
use proto::{id::NodeId, reason::ErrorReason, state_machine::StateMachine};
use raft::placement::{PlacementCommand, RegisteredNode};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wire::v1;

type NodeMap = BTreeMap<NodeId, Arc<RegisteredNode>>;

impl RecoveryHandler {
    /// Plans the rebuild, and carries it out if the request confirms the loss. A repeated request
    /// finds a group with a majority, and changes nothing.
    pub(super) async fn recover_group(
        &self,
        request: &v1::RecoverRequest,
    ) -> Result<v1::RecoverResponse, ApiError> {
        let (cluster_name, clock_wait) = self.check_confirmation(&request.accept_loss_of)?;
        let mut nodes = self.node.region.placement().nodes.clone();
        let pauses = self.plan_source_pauses(request);
        let group = if request.group == "global" {
            let others = self.node.region_directory.others();
            nodes.extend(others.iter().flat_map(|region| region.members.clone()));
            recover_global_group(self.node.global.group(), &nodes, request).await?
        } else {
            self.check_own_region(&request.group)?;
            if !request.accept_loss_of.is_empty() {
                tokio::time::sleep(clock_wait).await;
            }
            self.recover_regional_group(&nodes, &pauses, request).await?
        };
        let notes = if group.is_some() && request.group != "global" {
            let mut notes =
                self.describe_shard_loss(self.node.region.placement().shards.keys().copied());
            notes.extend(pauses.notes);
            notes
        } else {
            Vec::new()
        };
        Ok(v1::RecoverResponse { shards: Vec::new(), cluster_name, group, notes })
    }

    async fn recover_regional_group(
        &self,
        nodes: &NodeMap,
        pauses: &SourcePauses,
        request: &v1::RecoverRequest,
    ) -> Result<Option<v1::RecoveredGroup>, ApiError> {
        let Some(plan) = plan_rebuild(&self.node.regional, nodes).await? else {
            return Ok(None);
        };
        let has_store = |node: &NodeId| nodes.get(node).is_some_and(|node| node.store.is_some());
        let lost: BTreeSet<NodeId> =
            plan.lost_nodes.iter().copied().filter(has_store).chain(plan.lost_voters()).collect();
        let mut report = describe_plan(&plan, &lost, nodes);
        let placement = self.node.regional.latest();
        for (shard, config) in &placement.shards {
            let remaining = config
                .in_sync
                .iter()
                .filter(|replica| placement.is_current(**replica) && !lost.contains(&replica.node));
            match remaining.count() {
                0 => report.lost_shards.push(shard.0.into()),
                _ => report.continued_shards.push(shard.0.into()),
            }
        }
        let commands = pauses.followed_by(PlacementCommand::AbandonNodes { nodes: lost });
        rebuild_if_confirmed(&self.node.regional, &plan, &commands, &report, request).await?;
        Ok(Some(report))
    }
}

async fn recover_global_group<S: StateMachine>(
    group: &MetadataGroup<S>,
    nodes: &NodeMap,
    request: &v1::RecoverRequest,
) -> Result<Option<v1::RecoveredGroup>, ApiError> {
    let Some(plan) = plan_rebuild(group, nodes).await? else {
        return Ok(None);
    };
    let report = describe_plan(&plan, &plan.lost_voters().collect(), nodes);
    rebuild_if_confirmed(group, &plan, &[], &report, request).await?;
    Ok(Some(report))
}

/// Returns `None` if the group has a majority.
async fn plan_rebuild<S: StateMachine>(
    group: &MetadataGroup<S>,
    nodes: &NodeMap,
) -> Result<Option<RebuildPlan>, ApiError> {
    let addresses = nodes.values().map(|node| peer_address(node)).collect();
    let plan = group.plan_rebuild(addresses).await.ok_or_else(|| {
        ApiError::new(ErrorReason::CannotRecover,
            "no node with the role voter answers; give one of the remaining nodes that role, restart it, and try again",
        )
    })?;
    Ok(Some(plan).filter(|plan| !plan.has_majority()))
}

fn describe_plan(
    plan: &RebuildPlan,
    lost: &BTreeSet<NodeId>,
    nodes: &NodeMap,
) -> v1::RecoveredGroup {
    let name = |id: &NodeId| nodes.get(id).map_or_else(|| id.to_string(), |node| node.name.clone());
    let mut lost_nodes: Vec<String> = lost.iter().map(name).collect();
    lost_nodes.sort();
    v1::RecoveredGroup {
        survivor: name(&plan.survivor),
        revision: plan.revision.0,
        lost_nodes,
        ..Default::default()
    }
}

async fn rebuild_if_confirmed<S: StateMachine>(
    group: &MetadataGroup<S>,
    plan: &RebuildPlan,
    first_commands: &[S::Command],
    report: &v1::RecoveredGroup,
    request: &v1::RecoverRequest,
) -> Result<(), ApiError> {
    if request.accept_loss_of.is_empty() {
        return Ok(());
    }
    if request.lost_nodes != report.lost_nodes {
        return Err(ApiError::new(
            ErrorReason::CannotRecover,
            format!(
                "the nodes that do not answer are now {}, which was not confirmed; nothing was changed. Run the command again",
                report.lost_nodes.join(", ")
            ),
        ));
    }
    group.rebuild(plan, first_commands).await.map_err(|reason| {
        ApiError::new(ErrorReason::CannotRecover, format!(
            "node {} could not rebuild the group: {reason}; check `atoll status`, and run the command again",
            report.survivor
        ))
    })
}
