//! Removes the nodes of decommissioned regions, so that their certificates stop working.

use super::{CertificateIssuer, PROPOSE_TIMEOUT};
use proto::id::NodeId;
use registry::{RegistryCommand, RegistryRequest, region::RegionState};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::sleep;

/// A removed node exits. `atoll region decommission` may be connected to it, and needs this time to
/// see that it has succeeded.
const REMOVAL_DELAY: Duration = Duration::from_secs(10);

impl CertificateIssuer {
    /// Runs for as long as the node does, and acts while it leads the global group.
    pub async fn remove_decommissioned_nodes(self) -> anyhow::Result<()> {
        loop {
            self.global.wait_until_leader().await;
            let nodes = self.find_decommissioned_nodes();
            sleep(REMOVAL_DELAY).await;
            for node in &nodes & &self.find_decommissioned_nodes() {
                let command = RegistryCommand {
                    idempotency_key: None,
                    author: "atoll".into(),
                    at_millis: self.clock.now().wall_millis(),
                    request: RegistryRequest::RecordNodeRemoval { node },
                };
                self.global.propose(&command, PROPOSE_TIMEOUT).await?;
            }
        }
    }

    /// The nodes that can be removed. The global group may need their votes to take those votes away,
    /// and they delete their copies of the authority's key, so both must have moved on first.
    fn find_decommissioned_nodes(&self) -> BTreeSet<NodeId> {
        let registry = self.global.latest();
        let is_removed = |region| {
            registry.regions.get(&region).is_some_and(|region| region.state == RegionState::Removed)
        };
        let mut nodes = BTreeSet::new();
        for region in self.region_directory.others() {
            if is_removed(region.region) {
                nodes.extend(region.members.keys().chain(&region.departed_gateways));
            }
        }
        if self.global.voters().keys().any(|voter| nodes.contains(voter))
            || is_removed(self.region_directory.region())
            || !self.can_sign()
        {
            return BTreeSet::new();
        }
        &nodes - &registry.access.removed_nodes
    }
}
