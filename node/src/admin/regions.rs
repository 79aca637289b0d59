//! Describes the cluster's regions from the registry, from the placement of this region, and from
//! the member lists that other regions share.

pub mod health;
mod operations;

use super::{lag::LagHandler, members::Members, node_name};
use crate::{
    controllers::region_operations::RegionOperationDriver, membership::gossip::liveness::Liveness,
    node::Node,
};
use datapath::error::ApiError;
use gateway::admin::{AdminCallHandler, AdminContext};
use proto::id::NodeId;
use raft::{
    group::RaftGroupStatus,
    placement::{Placement, RegisteredNode},
};
use registry::region::{Region, RegionState};
use std::{collections::BTreeMap, sync::Arc};
use wire::v1;

/// Lists, adds, drains and removes regions.
pub struct RegionHandler {
    pub node: Arc<Node>,
    pub members: Members,
    pub liveness: Liveness,
    pub lag: Arc<LagHandler>,
    pub region_operation_driver: RegionOperationDriver,
}

impl AdminCallHandler<v1::ListRegionsRequest> for RegionHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::ListRegionsRequest,
    ) -> Result<v1::ListRegionsResponse, ApiError> {
        Ok(self.regions_with_progress().await)
    }
}

impl AdminCallHandler<v1::AddRegionRequest> for RegionHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::AddRegionRequest,
    ) -> Result<v1::RegionOperation, ApiError> {
        self.add_region(&context.caller, &context.note, request).await
    }
}

impl AdminCallHandler<v1::OperateRegionRequest> for RegionHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::OperateRegionRequest,
    ) -> Result<v1::RegionOperation, ApiError> {
        self.operate_region(&context.caller, &context.note, request).await
    }
}

impl AdminCallHandler<v1::RegionHealthRequest> for RegionHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::RegionHealthRequest,
    ) -> Result<v1::RegionHealthResponse, ApiError> {
        Ok(self.region_health().await)
    }
}

impl RegionHandler {
    pub(super) fn all_regions(&self) -> v1::ListRegionsResponse {
        let catalog = self.node.global.catalog();
        let regions = catalog.registry().regions.values();
        v1::ListRegionsResponse {
            revision: catalog.revision().0,
            region: self.node.region.name(),
            regions: regions.map(|region| self.region_status(region)).collect(),
        }
    }

    /// Describes all regions as [`Self::all_regions`] does, and adds the conditions that each
    /// ongoing region operation waits for. This calls all nodes that store rows.
    pub(super) async fn regions_with_progress(&self) -> v1::ListRegionsResponse {
        let mut response = self.all_regions();
        let catalog = self.node.global.catalog();
        for status in &mut response.regions {
            let region = catalog.registry().region(&status.name);
            if region.is_some_and(|region| region.state == RegionState::Removed) {
                let blocker = match self.count_global_voters(&status.name) {
                    (_, 0) => {
                        Some("this gateway does not know the voters of the global group".into())
                    }
                    (0, _) => None,
                    (voters, _) => Some(format!(
                        "the global group still has {voters} of its voters in region {}: keep \
                         these nodes running until voters of other regions have replaced them",
                        status.name
                    )),
                };
                status.waiting_for.extend(blocker);
            }
            let is_finished = |region: &Region| {
                use RegionState::{Evacuated, Removed};
                matches!(region.state, Evacuated | Removed)
            };
            let in_progress =
                region.filter(|region| region.operation.is_some() && !is_finished(region));
            let Some(region) = in_progress else {
                continue;
            };
            let blockers = self.region_operation_driver.check_progress(region).await.blockers;
            status.waiting_for = blockers.iter().map(ToString::to_string).collect();
        }
        response
    }

    /// How many voters of the global group are in a region, and how many there are in all.
    pub(super) fn count_global_voters(&self, region: &str) -> (usize, usize) {
        let voters = self.node.global.group().voters();
        let in_region = voters.values().filter(|peer| peer.location == region);
        (in_region.count(), voters.len())
    }

    /// The number of global voters in each region that is neither lost nor removed.
    pub(super) fn global_voters_by_region(&self) -> BTreeMap<String, usize> {
        let catalog = self.node.global.catalog();
        catalog
            .registry()
            .regions
            .values()
            .filter(|region| !region.state.is_lost_or_removed())
            .map(|region| region.settings.name.as_str())
            .map(|name| (name.to_owned(), self.count_global_voters(name).0))
            .collect()
    }

    fn region_status(&self, region: &Region) -> v1::RegionStatus {
        let settings = &region.settings;
        let mut status = v1::RegionStatus {
            name: settings.name.to_string(),
            state: region.state.name().into(),
            copies: settings.copies.into(),
            min_in_sync: settings.min_in_sync.into(),
            round_trip_us: self
                .node
                .other_regions
                .round_trip(region.id)
                .map(|round_trip| u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX)),
            ..Default::default()
        };
        if let Some(order) = &region.operation {
            status.goal = order.target_state.name().into();
            status.reason.clone_from(&order.reason);
        }
        let Some(region_members) = self.node.region_directory.members_of(region.id) else {
            return status;
        };
        let global_voters = self.node.global.group().status().voters;
        let members = || region_members.members.values();
        let mut voters: Vec<String> = members()
            .filter(|member| global_voters.contains(&member.node))
            .map(|member| member.name.clone())
            .collect();
        voters.sort();
        let is_own = region.id == self.node.region.id();
        let mut gateways: Vec<v1::GatewayAddress> = members()
            .filter(|member| member.is_gateway)
            .map(|member| self.gateway_address(member, is_own))
            .collect();
        gateways.sort_by(|one, other| one.node.cmp(&other.node));
        status.nodes = region_members.members.len() as u32;
        status.shards = region_members.shards.into();
        status.shards_with_primary = region_members.placed.into();
        status.voters = voters;
        status.gateways = gateways;
        status
    }

    fn gateway_address(&self, member: &RegisteredNode, is_own: bool) -> v1::GatewayAddress {
        let node = member.node;
        let is_alive = || node == self.node.region.node_id() || self.liveness.is_alive(node);
        v1::GatewayAddress {
            node: member.name.clone(),
            zone: member.zone.clone(),
            grpc_address: member.addresses.grpc.clone(),
            http_address: member.addresses.http.clone(),
            reachable: is_own.then(is_alive),
        }
    }

    /// Describes the regions on which an operator started an operation, unless they are removed.
    pub(super) fn region_operation_notes(&self) -> Vec<String> {
        let catalog = self.node.global.catalog();
        let notes = catalog.registry().regions.values().filter_map(|region| {
            let order = region.operation.as_ref()?;
            let name = &region.settings.name;
            let state = region.state;
            let goal_note = if order.target_state == state {
                String::new()
            } else {
                format!(", target state {}", order.target_state.name())
            };
            let reason_note = match order.reason.as_str() {
                "" => String::new(),
                reason => format!(": {reason}"),
            };
            let is_removed = state == RegionState::Removed;
            (!is_removed)
                .then(|| format!("region {name} is {}{goal_note}{reason_note}", state.name()))
        });
        notes.collect()
    }

    /// The names of nodes in other regions, as `region/node`.
    pub(super) fn remote_node_names(&self) -> BTreeMap<NodeId, String> {
        let other_regions = self.node.region_directory.others();
        other_regions
            .iter()
            .flat_map(|region| region.members.values())
            .filter_map(|member| Some((member.node, self.remote_node_name(member.node)?)))
            .collect()
    }

    fn remote_node_name(&self, node: NodeId) -> Option<String> {
        let (region, member) = self.node.region_directory.find_remote_node(node)?;
        let catalog = self.node.global.catalog();
        let region = catalog.registry().regions.get(&region)?;
        Some(format!("{}/{}", region.settings.name, member.name))
    }

    pub(super) fn group_status(
        &self,
        name: String,
        status: &RaftGroupStatus,
        placement: &Placement,
    ) -> v1::GroupStatus {
        let display_name = |node: NodeId| {
            let remote_name = self.remote_node_name(node);
            remote_name.unwrap_or_else(|| node_name(node, placement))
        };
        let leader = status.leader.filter(|_| status.has_quorum);
        let mut voters: Vec<String> =
            status.voters.iter().map(|node| display_name(*node)).collect();
        voters.sort();
        v1::GroupStatus {
            group: name,
            leader: leader.map_or_default(display_name),
            voters,
            term: status.term,
            committed: status.applied_index,
        }
    }
}
