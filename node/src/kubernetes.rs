//! What a node does in a pod, so that a region needs neither an operator program nor a person.
//!
//! No lookup, write or failover depends on the API server. It is asked for the zone at the start, for the
//! region's Secret, and for the number of replicas.
//!
//! Helm and Kubernetes cannot do this work:
//! - Secrets from Helm's `lookup` and random functions change at each rendering under Argo CD.
//! - Helm hooks that drain a node do not run for evictions, or under tools that only render.
//! - `persistentVolumeClaimRetentionPolicy` deletes a volume whose drain has failed, and all
//!   volumes at zero replicas.
//!
//! Pods join with a token and not with their service account, because the token also names the
//! certificate authority to trust, and works outside Kubernetes.

mod api;
mod secret;
pub mod stateful_set;

use crate::{
    admin::{access::tokens::TokenHandler, history::object_store::ObjectStoreHandler},
    components::Components,
    config::NodeConfig,
    data_dir::{DataDir, FileVisibility, write_durably},
    membership::gossip::liveness::Liveness,
    node::Node,
    start_error::{StartError, io},
};
use api::ApiServer;
use proto::id::NodeId;
use stateful_set::StatefulSet;
use std::{fs, path::Path, sync::Arc, time::Duration};
use tokio::time::sleep;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The file in the data directory with the zone of the last start.
const ZONE_FILE: &str = "zone";

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Completes the settings of a node in a pod, and empties the volume of a removed one. Passes reasons for
/// waiting to `report`.
pub async fn prepare(
    settings: &mut NodeConfig,
    components: &Components,
    report: impl Fn(&str),
) -> Result<Option<StatefulSet>, StartError> {
    let Some(section) = settings.kubernetes.clone() else {
        return Ok(None);
    };
    let api = ApiServer::from_environment().map_err(StartError::Setting)?;
    let data_dir = &settings.node.data_dir;
    DataDir::open(data_dir, NodeId(components.entropy.id()))?.empty_if_removed()?;
    if let Some(machine) = &section.machine {
        settings.node.zone = find_zone(&api, machine, &data_dir.join(ZONE_FILE), report).await?;
    }
    let set = section.stateful_set.map(|set| StatefulSet::new(api, set, settings));
    set.transpose().map_err(StartError::Setting)
}

/// Asks for the zone of a machine. While the API server is down, a node restarts with its last zone.
async fn find_zone(
    api: &ApiServer,
    machine: &str,
    file: &Path,
    report: impl Fn(&str),
) -> Result<String, StartError> {
    loop {
        match api.get(&format!("/api/v1/nodes/{machine}")).await {
            Ok(node) => {
                let zone = node["metadata"]["labels"][ZONE_LABEL].as_str().unwrap_or(machine);
                write_durably(file, zone, FileVisibility::All).map_err(io("record the zone"))?;
                return Ok(zone.to_owned());
            }
            Err(error) => {
                let reason = format!("the zone of the Kubernetes node cannot be read: {error}");
                tracing::warn!("{reason}");
                if let Ok(zone) = fs::read_to_string(file) {
                    return Ok(zone);
                }
                report(&reason);
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// What the leader needs to keep the region in step with Kubernetes.
pub struct RegionAdmin {
    pub node: Arc<Node>,
    pub liveness: Liveness,
    pub tokens: Arc<TokenHandler>,
    pub object_store: Arc<ObjectStoreHandler>,
}
