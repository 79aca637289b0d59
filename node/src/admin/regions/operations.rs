//! Runs operators' commands for whole regions: [`registry::regions`] plans them, and this module
//! proposes them to the global Raft group. The region operation driver then carries out the steps.
//! It runs on the leader of that group, so this node may stop in the meantime.

use super::RegionHandler;
use crate::{
    admin::{
        dry_run_suffix,
        recovery::stream_losses::{SafeTimes, describe_loss},
    },
    config::{RegionConfigFile, RegionSection},
    membership::cluster_init::{check_transport, region_settings},
};
use datapath::error::ApiError;
use gateway::access::{AuditNote, Caller};
use metadata::registry_client::idempotency_key;
use proto::{
    id::Revision,
    reason::{ErrorReason, RequestError},
};
use registry::{
    Registry, RegistryRequest,
    region::{Durability, Region, RegionState},
    regions::{RegionOperation, RegionOperationPlan},
};
use std::sync::Arc;
use wire::v1;

fn region_error(reason: ErrorReason, message: impl Into<String>) -> ApiError {
    RequestError::for_field(reason, "region", message).into()
}

/// Reads the requested operation, or explains why the request is invalid.
fn parse_operation(
    request: &v1::OperateRegionRequest,
    cluster: &str,
) -> Result<RegionOperation, ApiError> {
    let region_operation = RegionOperation::from_name(&request.operation).ok_or_else(|| {
        let message = "operation must be drain, evacuate, rejoin or decommission";
        ApiError::for_field(ErrorReason::InvalidRequest, "operation", message)
    })?;
    if !request.accept_loss {
        return Ok(region_operation);
    }
    if region_operation != RegionOperation::Remove {
        let message = "accept_loss is only valid with the operation decommission";
        return Err(region_error(ErrorReason::InvalidRequest, message));
    }
    let confirmed = &request.accept_loss_of;
    if !confirmed.is_empty() && confirmed != cluster {
        let message = format!("the cluster is {cluster:?}, not {confirmed:?}; nothing was changed");
        return Err(region_error(ErrorReason::InvalidRequest, message));
    }
    Ok(RegionOperation::DeclareLost)
}

/// Checks that a region can be added to the cluster, given how the cluster was founded.
fn check_new_region(registry: &Registry, region: &RegionSection) -> Result<(), ApiError> {
    let name = &region.name;
    let settings = region_settings(region, Durability::Fsync);
    // A person who got no answer may call the command again. With the same settings, that is no
    // other region.
    let is_retry = |known_region: &Arc<Region>| {
        known_region.group.is_none() && known_region.settings == settings
    };
    let known_region = registry.region(name.as_str());
    if known_region.is_some_and(|known_region| !is_retry(known_region)) {
        let message = format!(
            "region {name} exists already; choose another name, since names of regions are never reused"
        );
        return Err(region_error(ErrorReason::InvalidDefinition, message));
    }
    check_transport(registry, &settings)
        .map_err(|error| region_error(ErrorReason::InvalidDefinition, error.to_string()))
}

/// The steps that follow when a region is added, for the operator.
fn steps_to_add_region(name: &str) -> Vec<String> {
    vec![
        format!("region {name} is registered in the cluster"),
        format!(
            "start its nodes, each with node.region = \"{name}\", an empty node.data_dir and nodes of any region in \
             cluster.seeds"
        ),
        format!(
            "{name} copies the rows of the other regions; its gateways are not ready until then"
        ),
        format!("{name} is active: it accepts lookups and writes"),
    ]
}

/// The response to a repeated request, whose first attempt has started the operation.
fn describe_started_operation(
    region: &Region,
    revision: Revision,
    cluster_name: String,
) -> v1::RegionOperation {
    let operation = region.operation.as_ref();
    let target_state = operation.map_or(region.state, |operation| operation.target_state);
    v1::RegionOperation {
        name: region.settings.name.to_string(),
        state: region.state.name().into(),
        goal: target_state.name().into(),
        steps: vec![
            "an earlier attempt of this request has begun; `atoll region list` shows the progress"
                .into(),
        ],
        revision: revision.0,
        cluster_name,
        ..Default::default()
    }
}

impl RegionHandler {
    pub(super) async fn operate_region(
        &self,
        caller: &Caller,
        note: &AuditNote,
        operate_region_request: v1::OperateRegionRequest,
    ) -> Result<v1::RegionOperation, ApiError> {
        let operation_name = &operate_region_request.operation;
        let name = &operate_region_request.region;
        note.write(format!(
            "{operation_name} region {name}{}",
            dry_run_suffix(operate_region_request.dry_run)
        ));
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        let record = registry.cluster_settings.as_ref();
        let cluster = record.map_or_else(String::new, |record| record.name.clone());
        let region = registry.region(name).ok_or_else(|| {
            let message = format!("there is no region {name:?}; see `atoll region list`");
            region_error(ErrorReason::InvalidRequest, message)
        })?;
        let operation = parse_operation(&operate_region_request, &cluster)?;
        let key = idempotency_key(&operate_region_request.request_id, &operate_region_request)?;
        if let Some(revision) = self.node.global.find_change(key)? {
            return Ok(describe_started_operation(region, revision, cluster));
        }
        let planned = operation.plan(registry, region, &operate_region_request.reason)?;
        let RegionOperationPlan { change, steps, mut notes } = planned;
        let (voters, all_voters) = self.count_global_voters(name);
        if change.target_state == RegionState::Evacuated && voters > 0 && 2 * voters >= all_voters {
            notes.push(format!(
                "{name} has {voters} of the {all_voters} voters of the global group: while its \
                 nodes are stopped, definitions, tokens and regions cannot change; to remove \
                 {name}, decommission it before you stop them"
            ));
        }
        let safe_times = if operation == RegionOperation::DeclareLost {
            self.find_arrived_events(region, &catalog).await
        } else {
            SafeTimes::new()
        };
        notes.extend(describe_loss(name, &safe_times, &catalog));
        let is_confirmed = operation != RegionOperation::DeclareLost
            || !operate_region_request.accept_loss_of.is_empty();
        let mut response = v1::RegionOperation {
            name: name.clone(),
            state: change.new_state.name().into(),
            goal: change.target_state.name().into(),
            steps,
            notes,
            dry_run: operate_region_request.dry_run || !is_confirmed,
            revision: registry.revision.0,
            cluster_name: cluster,
        };
        if !response.dry_run {
            let region = region.id;
            // A cluster that is being restored has accepted no events, and refuses such changes.
            if registry.restore_progress.is_none() {
                self.record_lost_region(caller, region, safe_times).await?;
            }
            let request = RegistryRequest::StartRegionOperation { region, change };
            response.revision = self.node.global.change(&caller.author(), key, request).await?.0;
        }
        Ok(response)
    }

    pub(super) async fn add_region(
        &self,
        caller: &Caller,
        note: &AuditNote,
        add_region_request: v1::AddRegionRequest,
    ) -> Result<v1::RegionOperation, ApiError> {
        note.write(format!("add a region{}", dry_run_suffix(add_region_request.dry_run)));
        let invalid = |message| region_error(ErrorReason::InvalidDefinition, message);
        let region = RegionConfigFile::parse(&add_region_request.settings)
            .map_err(|error| invalid(error.to_string()))?;
        let name = region.name.to_string();
        note.write(format!("add region {name}{}", dry_run_suffix(add_region_request.dry_run)));
        let catalog = self.node.global.catalog();
        let key = idempotency_key(&add_region_request.request_id, &add_region_request)?;
        if self.node.global.find_change(key)?.is_none() {
            check_new_region(catalog.registry(), &region)?;
        }
        let mut operation = v1::RegionOperation {
            steps: steps_to_add_region(&name),
            name,
            state: "joining".into(),
            goal: "active".into(),
            dry_run: add_region_request.dry_run,
            revision: catalog.revision().0,
            ..Default::default()
        };
        let is_known = catalog.registry().region(region.name.as_str()).is_some();
        if !add_region_request.dry_run && !is_known {
            let settings = region_settings(&region, Durability::Fsync);
            let request = RegistryRequest::AddRegion { settings };
            operation.revision = self.node.global.change(&caller.author(), key, request).await?.0;
        }
        Ok(operation)
    }
}
