//! Exchanges the member lists of regions between nodes. Each node regularly calls another one:
//! alternately a voter of the global group and a node of another region. The request has the
//! versions that the caller knows, and the response has the newer lists. If the other node has an
//! older list of the caller's region, the caller then sends its own.

use super::{RegionDirectory, RegionMembers, RegionMembersVersion};
use async_trait::async_trait;
use datapath::routing::other_regions::OtherRegions;
use peer::{Call, Handler, Json, Mesh, PeerCallError, PeerHandlerError, TrafficClass};
use proto::id::{NodeId, RegionId};
use runtime::{wait_for_next_period, workers::record_error};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How often a node calls another one.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(2);

const MEASURE_INTERVAL: Duration = Duration::from_secs(2);

/// How often it does so while the members of a region are unknown.
const SEARCH_INTERVAL: Duration = Duration::from_millis(300);
/// If a node does not answer within this time, another one is called next.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The versions that the caller knows. `own` has the members of the caller's region, if the callee
/// has an older version of them.
#[derive(Debug, Serialize, Deserialize)]
pub struct DirectoryRequest {
    known: BTreeMap<RegionId, RegionMembersVersion>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    own: Option<RegionMembers>,
}

/// The newer lists, and the versions that the callee knows.
#[derive(Debug, Serialize, Deserialize)]
pub struct DirectoryResponse {
    newer: Vec<RegionMembers>,
    known: BTreeMap<RegionId, RegionMembersVersion>,
}

/// Answers exchange requests.
pub struct DirectoryHandler(pub RegionDirectory);

impl Call for DirectoryRequest {
    const NUMBER: u8 = 15;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = DirectoryResponse;
    type Encoding = Json;
}

#[async_trait]
impl Handler<DirectoryRequest> for DirectoryHandler {
    async fn call(
        &self,
        _: NodeId,
        request: DirectoryRequest,
    ) -> Result<DirectoryResponse, PeerHandlerError> {
        Ok(self.0.respond(request))
    }
}

impl RegionDirectory {
    fn respond(&self, request: DirectoryRequest) -> DirectoryResponse {
        if let Some(region_members) = request.own {
            self.update(region_members);
        }
        let is_newer = |region_members: &Arc<RegionMembers>| {
            let known_version = request.known.get(&region_members.region);
            known_version.is_none_or(|known_version| *known_version < region_members.version)
        };
        let newer = self.all_regions().into_iter().filter(is_newer);
        DirectoryResponse {
            newer: newer.map(|region_members| (*region_members).clone()).collect(),
            known: self.versions(),
        }
    }

    /// Exchanges member lists for as long as the node runs, if there are several regions.
    pub async fn run_exchange(self, mesh: Arc<Mesh>) {
        let mut round = 0;
        loop {
            let pause = if self.has_unknown_region() { SEARCH_INTERVAL } else { EXCHANGE_INTERVAL };
            wait_for_next_period(pause).await;
            if self.global.latest().regions.len() < 2 {
                continue;
            }
            if let Some((node, address)) = self.peer_to_call(round, mesh.local_node().node) {
                mesh.suggest_address(node, &address);
                if let Err(reason) = self.exchange_with(&mesh, node).await {
                    record_error(&reason);
                    tracing::debug!(%node, %reason, "the exchange of region members with a node failed");
                }
            }
            round += 1;
        }
    }

    /// Measures the round trips to the other regions for as long as the node runs.
    pub async fn measure(self, other_regions: OtherRegions) {
        for round in 0..=usize::MAX {
            let regions = self.others().into_iter().map(|region| {
                let addresses = region
                    .members
                    .values()
                    .map(|member| (member.node, member.addresses.peer.clone()));
                (region.region, addresses.collect())
            });
            other_regions.measure_all(&regions.collect(), round).await;
            wait_for_next_period(MEASURE_INTERVAL).await;
        }
    }

    /// Chooses the node to call in a round.
    fn peer_to_call(&self, round: usize, me: NodeId) -> Option<(NodeId, String)> {
        let voters: Vec<_> = self
            .global
            .voters()
            .into_iter()
            .filter(|(node, _)| *node != me)
            .map(|(node, peer)| (node, peer.address))
            .collect();
        let others = self.others();
        let select = |list: &[(NodeId, String)], turn: usize| {
            let index = turn.checked_rem(list.len())?;
            Some(list[index].clone())
        };
        let other_region_node = || {
            let index = (round / 2).checked_rem(others.len())?;
            let members = others[index]
                .members
                .values()
                .map(|member| (member.node, member.addresses.peer.clone()));
            select(&members.collect::<Vec<_>>(), round / 2 / others.len())
        };
        if round.is_multiple_of(2) {
            select(&voters, round / 2).or_else(other_region_node)
        } else {
            other_region_node().or_else(|| select(&voters, round))
        }
    }

    /// Calls a node, and sends it the members of this region if it has an older version.
    async fn exchange_with(&self, mesh: &Mesh, node: NodeId) -> Result<(), PeerCallError> {
        let known_versions = self.request_members(mesh, node, None).await?;
        let Some(members) = self.own_region() else {
            return Ok(());
        };
        let known_version = known_versions.get(&members.region);
        if known_version.is_none_or(|known_version| *known_version < members.version) {
            self.request_members(mesh, node, Some((*members).clone())).await?;
        }
        Ok(())
    }

    /// Sends one request, and returns the versions that the other node knows.
    async fn request_members(
        &self,
        mesh: &Mesh,
        node: NodeId,
        members: Option<RegionMembers>,
    ) -> Result<BTreeMap<RegionId, RegionMembersVersion>, PeerCallError> {
        let request = DirectoryRequest { known: self.versions(), own: members };
        let response = mesh.call(node, &request, CALL_TIMEOUT).await?;
        for region_members in response.newer {
            self.update(region_members);
        }
        Ok(response.known)
    }
}
