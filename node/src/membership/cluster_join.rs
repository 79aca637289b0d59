//! Finds the cluster's metadata groups through seed nodes, for a node that is empty or that no
//! longer reaches any voter of its groups.

use super::cluster_init::{check_transport, region_settings, removed_region_message};
use crate::{components::Components, config::NodeConfig};
use anyhow::bail;
use async_trait::async_trait;
use metadata::{group::MetadataGroup, region_directory::RegionDirectory, state_feed::GroupInfo};
use peer::{
    Call, Handler, Json, LocalNode, PeerHandlerError, SingleCallError, TrafficClass, call_address,
};
use proto::{
    environment::Clock,
    id::{ClusterId, NodeId},
};
use raft::{group::PeerAddress, placement::Placement};
use registry::{Registry, RegistryCommand, RegistryOutcome, RegistryRequest, region::RegionConfig};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long a seed may take to answer before the next one is tried.
const SEED_TIMEOUT: Duration = Duration::from_secs(2);

/// The request to a seed.
#[derive(Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The cluster's name in the node's settings; empty if they have none.
    cluster_name: String,
    /// The region of the calling node.
    region: String,
    /// The settings with which that region is added if the cluster does not have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    new_region: Option<RegionConfig>,
}

/// The peers through which a node reaches the cluster's metadata groups.
#[derive(Debug, Serialize, Deserialize)]
pub struct JoinResponse {
    pub cluster: ClusterId,
    /// How many regions the cluster has.
    #[serde(default)]
    pub regions: usize,
    /// The region of the seed.
    #[serde(default)]
    pub region: String,
    global: BTreeMap<NodeId, PeerAddress>,
    /// Nodes in the seed's region, which have the same registry as the seed.
    #[serde(default)]
    nodes_with_registry: BTreeMap<NodeId, PeerAddress>,
    /// Nodes that know the voters of the region's placement group; empty if the seed knows none.
    regional: BTreeMap<NodeId, PeerAddress>,
}

impl JoinResponse {
    /// The voters of the global group.
    pub fn global(&self) -> GroupInfo {
        group_info(&self.global)
    }

    /// The nodes that can send the registry if none of its voters answers.
    pub fn nodes_with_registry(&self) -> &BTreeMap<NodeId, PeerAddress> {
        &self.nodes_with_registry
    }

    /// The nodes that know the region's placement group: its voters, or some of the region's nodes.
    pub fn regional(&self) -> GroupInfo {
        group_info(&self.regional)
    }
}

fn group_info(voters: &BTreeMap<NodeId, PeerAddress>) -> GroupInfo {
    GroupInfo { voters: voters.clone(), ..GroupInfo::default() }
}

/// Calls the seeds one after the other, until one answers with the peers of the groups. The error
/// says why each seed failed.
pub async fn find_groups_through_seeds(
    settings: &NodeConfig,
    components: &Components,
    me: &LocalNode,
) -> anyhow::Result<JoinResponse> {
    let mut errors = Vec::new();
    for seed in &settings.cluster.seeds {
        match call_seed(seed, settings, components, me).await {
            Ok((_, response)) => return Ok(response),
            Err(error) => errors.push(format!("{seed}: {error}")),
        }
    }
    bail!(errors.join("; "))
}

/// Asks one seed for the peers of the groups. Also returns the seed's id.
pub async fn call_seed(
    seed: &str,
    settings: &NodeConfig,
    components: &Components,
    me: &LocalNode,
) -> Result<(NodeId, JoinResponse), SingleCallError> {
    let request = JoinRequest {
        cluster_name: settings.cluster.name.clone(),
        region: settings.node.region.to_string(),
        new_region: me.cluster.cluster().is_none().then(|| find_new_region(settings)).flatten(),
    };
    call_address(&*components.network, me, seed, &request, SEED_TIMEOUT).await
}

/// The region of a pod that adds it to the cluster. The node has checked the file when it started.
fn find_new_region(settings: &NodeConfig) -> Option<RegionConfig> {
    let set = settings.stateful_set().filter(|set| !set.creates_cluster)?;
    let regions = set.load_cluster_config().ok()?.regions;
    let region = regions.iter().find(|region| region.name == settings.node.region)?;
    Some(region_settings(region, settings.store.durability))
}

/// Tells a joining node through which peers it reaches the cluster's groups.
pub struct JoinHandler {
    pub me: LocalNode,
    pub global: MetadataGroup<Registry>,
    pub regional: MetadataGroup<Placement>,
    /// The name of this node's region.
    pub region: String,
    pub region_directory: RegionDirectory,
    pub clock: Arc<dyn Clock>,
}

impl Call for JoinRequest {
    const NUMBER: u8 = 6;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = JoinResponse;
    type Encoding = Json;
}

#[async_trait]
impl Handler<JoinRequest> for JoinHandler {
    async fn call(
        &self,
        from: NodeId,
        request: JoinRequest,
    ) -> Result<JoinResponse, PeerHandlerError> {
        self.find_groups(from, &request).await.map_err(|error| PeerHandlerError(error.to_string()))
    }
}

impl JoinHandler {
    async fn add_region(&self, from: NodeId, settings: &RegionConfig) -> anyhow::Result<()> {
        check_transport(&self.global.latest(), settings)?;
        let command = RegistryCommand {
            idempotency_key: None,
            author: format!("node {from}"),
            at_millis: self.clock.now().wall_millis(),
            request: RegistryRequest::AddRegion { settings: settings.clone() },
        };
        match self.global.propose(&command, SEED_TIMEOUT).await?.outcome {
            RegistryOutcome::Done { .. } => Ok(()),
            RegistryOutcome::Refused { refusals, .. } => {
                bail!(
                    refusals
                        .into_iter()
                        .map(|refusal| refusal.message)
                        .collect::<Vec<_>>()
                        .join("; ")
                )
            }
        }
    }

    async fn find_groups(
        &self,
        from: NodeId,
        request: &JoinRequest,
    ) -> anyhow::Result<JoinResponse> {
        let registry = self.global.latest();
        let (Some(cluster), Some(founding)) =
            (self.me.cluster.cluster(), &registry.cluster_settings)
        else {
            bail!("this node belongs to no cluster yet");
        };
        if !request.cluster_name.is_empty() && request.cluster_name != founding.name {
            bail!(
                "the cluster is named {:?}, not {:?}; correct cluster.name or cluster.seeds",
                founding.name,
                request.cluster_name
            );
        }
        let Some(region) = registry.region(&request.region) else {
            if let Some(settings) = &request.new_region {
                self.add_region(from, settings).await?;
                bail!("region {} is being added", settings.name);
            }
            let known: Vec<_> =
                registry.regions.values().map(|region| region.settings.name.to_string()).collect();
            bail!(
                "the cluster has no region {:?}, only {}; correct node.region",
                request.region,
                known.join(", ")
            );
        };
        if region.state.is_lost_or_removed() {
            bail!(removed_region_message(region));
        }
        let regional = if request.region == self.region {
            self.regional.voters()
        } else {
            let region_members = self.region_directory.members_of(region.id);
            region_members.map_or_default(|region_members| region_members.contact_peers())
        };
        Ok(JoinResponse {
            cluster,
            regions: registry.regions.len(),
            region: self.region.clone(),
            global: self.global.voters(),
            nodes_with_registry: self.region_directory.own_region_peers(self.me.node),
            regional,
        })
    }
}
