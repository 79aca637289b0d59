//! Runs operators' commands for nodes: [`node_actions`] plans them, and this module proposes
//! them to the region's Raft group. The placement controller then carries out the steps. It runs on
//! the leader of that group, so this node may stop in the meantime.

mod node_actions;

use super::{dry_run_suffix, members::Members};
use crate::{membership::enrollment::has_authority_key, node::Node};
use datapath::error::ApiError;
use gateway::{
    access::Caller,
    admin::{AdminCallHandler, AdminContext},
};
use metadata::registry_client::idempotency_key;
use node_actions::{NodeAction, NodeActionPlan, RegionSnapshot};
use proto::{
    id::{NodeId, Revision},
    reason::{ErrorReason, RequestError},
    state_machine::IdempotencyKey,
};
use raft::placement::{PlacementCommand, PlacementOutcome};
use registry::RegistryRequest;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};
use wire::v1;

/// How long to wait until a quorum accepts a command.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the removal of a draining node waits for its last shards to leave it.
const DRAIN_WAIT: Duration = Duration::from_secs(10);
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Whether a command is carried out or only planned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExecutionMode {
    Execute,
    DryRun,
}

impl From<bool> for ExecutionMode {
    fn from(dry_run: bool) -> Self {
        if dry_run { Self::DryRun } else { Self::Execute }
    }
}

/// Drains and removes nodes.
pub struct NodeOperationHandler {
    pub node: Arc<Node>,
    pub members: Members,
}

impl AdminCallHandler<v1::DrainNodeRequest> for NodeOperationHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::DrainNodeRequest,
    ) -> Result<v1::NodeOperation, ApiError> {
        let action = if request.cancel { "cancel drain" } else { "drain" };
        context.note.write(format!(
            "node {}: {action}{}",
            request.node,
            dry_run_suffix(request.dry_run)
        ));
        self.drain_node(request).await
    }
}

impl AdminCallHandler<v1::RemoveNodeRequest> for NodeOperationHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RemoveNodeRequest,
    ) -> Result<v1::NodeOperation, ApiError> {
        context.note.write(format!("node {}{}", request.node, dry_run_suffix(request.dry_run)));
        match self.find_departed_node(&request.node) {
            Some(node) => self.remove_departed_node(node, &context.caller, &request).await,
            None => self.remove_node(request).await,
        }
    }
}

impl NodeOperationHandler {
    pub(super) async fn drain_node(
        &self,
        request: v1::DrainNodeRequest,
    ) -> Result<v1::NodeOperation, ApiError> {
        let action = match (request.cancel, request.fewer_copies) {
            (true, false) => NodeAction::CancelDrain,
            (true, true) => {
                let message = "cancel and fewer_copies cannot be combined; set only one of them";
                return Err(ApiError::from(RequestError::new(
                    ErrorReason::InvalidRequest,
                    message,
                )));
            }
            (false, true) => NodeAction::DrainToFewerCopies,
            (false, false) => NodeAction::Drain,
        };
        let key = idempotency_key(&request.request_id, &request)?;
        self.run_action(&request.node, action, request.dry_run.into(), key).await
    }

    pub(super) async fn remove_node(
        &self,
        request: v1::RemoveNodeRequest,
    ) -> Result<v1::NodeOperation, ApiError> {
        let key = idempotency_key(&request.request_id, &request)?;
        let mode = request.dry_run.into();
        // A move that was proposed just before a drain can give shards to a node that was reported
        // as drained. The controller takes them away again within moments.
        let deadline = Instant::now() + DRAIN_WAIT;
        loop {
            let removal = self.run_action(&request.node, NodeAction::Remove, mode, key);
            let result = removal.await;
            if result.is_ok() || !self.is_draining(&request.node) || Instant::now() >= deadline {
                return result;
            }
            sleep(DRAIN_CHECK_INTERVAL).await;
        }
    }

    /// Returns the id in `text` if it may be that of a gateway which has left by itself. Such a gateway
    /// is no member of any region, but can return for as long as its certificate is valid.
    fn find_departed_node(&self, text: &str) -> Option<NodeId> {
        let node = text.parse::<NodeId>().ok().filter(|node| node.to_string() == text)?;
        let Node { global, region, region_directory, .. } = &*self.node;
        let placement = region.placement();
        let is_known =
            placement.nodes.values().any(|member| member.node == node || member.name == text)
                || placement.removed_nodes.contains(&node)
                || region_directory.find_remote_node(node).is_some()
                || global.group().voters().contains_key(&node);
        (!is_known).then_some(node)
    }

    async fn remove_departed_node(
        &self,
        node: NodeId,
        caller: &Caller,
        request: &v1::RemoveNodeRequest,
    ) -> Result<v1::NodeOperation, ApiError> {
        if !self.node.region_directory.is_complete() {
            let message = format!(
                "node {node} may be a member of a region that has not answered yet; try again when all regions are reachable"
            );
            return Err(ApiError::new(ErrorReason::NotReady, message));
        }
        if !request.dry_run {
            let removal = RegistryRequest::RecordNodeRemoval { node };
            self.node.global.change(&caller.author(), None, removal).await?;
        }
        Ok(v1::NodeOperation {
            id: node.to_string(),
            name: node.to_string(),
            steps: vec![format!("all regions refuse node {node} and its certificate")],
            notes: vec![format!(
                "no region lists node {node}, so Atoll cannot tell whether the id is correct"
            )],
            dry_run: request.dry_run,
            regional_revision: self.node.region.placement().revision.0,
        })
    }

    /// Whether the node with this name or id is being drained.
    fn is_draining(&self, node: &str) -> bool {
        let placement = self.node.region.placement();
        placement
            .nodes
            .values()
            .filter(|member| member.draining)
            .any(|member| member.name == node || member.node.to_string() == node)
    }

    async fn run_action(
        &self,
        node: &str,
        action: NodeAction,
        mode: ExecutionMode,
        key: Option<IdempotencyKey>,
    ) -> Result<v1::NodeOperation, ApiError> {
        let placement = self.node.region.placement();
        let region = RegionSnapshot {
            placement: &placement,
            voters: self.node.regional.voters().into_keys().collect(),
            global_voters: self.node.global.group().voters().into_keys().collect(),
            alive: self.members.alive_members(&placement),
            usages: self.members.liveness.usages(),
        };
        let found = region.find_node(node);
        // The checks below would refuse a repeated request because of its own change. A removed
        // node has no id here any more.
        if let Some(outcome) = key.and_then(|key| placement.find_outcome(key)) {
            let id = found.map_or_else(|_| node.to_owned(), |id| id.to_string());
            return Ok(v1::NodeOperation {
                id,
                name: node.to_owned(),
                steps: vec![
                    "an earlier attempt of this request has begun; `atoll node list` shows the \
                     progress"
                        .into(),
                ],
                regional_revision: outcome_to_revision(outcome)?.0,
                ..Default::default()
            });
        }
        let node = found?;
        let NodeActionPlan { preparation, command, steps, notes } = region.plan(node, action)?;
        if action == NodeAction::Remove && region.alive.contains(&node) {
            self.check_authority_remains(node).await?;
        }
        let revision = match mode {
            ExecutionMode::DryRun => placement.revision,
            ExecutionMode::Execute => {
                tracing::info!(%node, ?action, "carrying out an operator's command");
                if let Some(preparation) = preparation {
                    // If this fails, the command is refused and says why.
                    let _ = self.propose(preparation, None).await;
                }
                self.propose(command, key).await?
            }
        };
        Ok(v1::NodeOperation {
            id: node.to_string(),
            name: super::node_name(node, &placement),
            steps,
            notes,
            dry_run: mode == ExecutionMode::DryRun,
            regional_revision: revision.0,
        })
    }

    /// A removed node deletes its secrets. They must not include the last copy of the authority's
    /// key, without which no certificate can be renewed.
    async fn check_authority_remains(&self, node: NodeId) -> Result<(), ApiError> {
        let mut voters = self.node.global.group().voters();
        voters.remove(&node);
        if !self.node.mesh.local_node().security.has_certificate()
            || has_authority_key(&self.node.mesh, &voters).await
        {
            return Ok(());
        }
        let message = "no other voter of the global group confirms that it has the key of the certificate \
             authority, and a removed node deletes its copy; run three voters, which fetch the \
             key within seconds, and try again";
        let error = RequestError::for_field(ErrorReason::StillNeeded, "node", message);
        Err(error.into())
    }

    async fn propose(
        &self,
        command: PlacementCommand,
        key: Option<IdempotencyKey>,
    ) -> Result<Revision, ApiError> {
        let not_ready = |error: String| ApiError::new(ErrorReason::NotReady, error);
        let command = command.with_key(key);
        let applied = self.node.regional.propose(&command, PROPOSE_TIMEOUT).await;
        outcome_to_revision(applied.map_err(|error| not_ready(error.to_string()))?.outcome)
    }
}

fn outcome_to_revision(outcome: PlacementOutcome) -> Result<Revision, ApiError> {
    match outcome {
        PlacementOutcome::Done { revision, .. } => Ok(revision),
        PlacementOutcome::Refused { refusal, .. } => {
            Err(node_actions::to_request_error(&refusal).into())
        }
    }
}
