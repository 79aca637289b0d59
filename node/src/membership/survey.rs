//! Asks every node of the cluster how far it is, before a step that all of them must be ready for: a
//! new cluster format, or the next phase of the authority's rotation.

use super::enrollment::SigningAuthority;
use async_trait::async_trait;
use futures::future::join_all;
use metadata::{group::MetadataGroup, region_directory::RegionDirectory};
use peer::{Call, Handler, Json, Mesh, PeerCallError, PeerHandlerError, TrafficClass};
use proto::{
    format::{ClusterFormat, FormatRange},
    id::NodeId,
};
use raft::placement::RegisteredNode;
use registry::Registry;
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// How long a node in any region may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// How far one node is.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct NodeProgress {
    /// The newest format that its release reads.
    pub newest_format: ClusterFormat,
    /// The step of the rotation that its credentials belong to.
    pub rotation_step: u64,
    /// Whether it votes in the global group without all keys of the authority.
    pub lacks_key: bool,
}

/// The nodes that a step waits for, each with the reason.
#[derive(Default)]
pub struct Laggards {
    /// Those that have answered.
    pub behind: Vec<String>,
    /// Those that have not, and regions whose nodes are unknown.
    pub unknown: Vec<String>,
}

impl Laggards {
    pub fn all(self) -> Vec<String> {
        [self.behind, self.unknown].concat()
    }
}

#[derive(Serialize, Deserialize)]
pub struct ReportProgress;

impl Call for ReportProgress {
    const NUMBER: u8 = 61;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = NodeProgress;
    type Encoding = Json;
}

/// Asks other nodes, and answers them.
#[derive(Clone)]
pub struct Survey {
    pub global: MetadataGroup<Registry>,
    pub region_directory: RegionDirectory,
    pub mesh: Arc<Mesh>,
    pub signing: SigningAuthority,
}

#[async_trait]
impl Handler<ReportProgress> for Survey {
    async fn call(&self, _: NodeId, _: ReportProgress) -> Result<NodeProgress, PeerHandlerError> {
        Ok(self.own_progress())
    }
}

impl Survey {
    /// The nodes that are not known to read `format`.
    pub async fn find_older_releases(&self, format: ClusterFormat) -> Laggards {
        self.find_laggards(|report| {
            (report.newest_format < format).then_some("runs an earlier release")
        })
        .await
    }

    /// The nodes that are not known to have all that this step of the rotation needs.
    pub async fn find_older_credentials(&self, step: u64) -> Laggards {
        self.find_laggards(|report| {
            let certificate =
                (report.rotation_step < step).then_some("has not renewed its certificate");
            certificate.or(report.lacks_key.then_some("has not fetched the authority's key"))
        })
        .await
    }

    async fn find_laggards(
        &self,
        check: impl Fn(NodeProgress) -> Option<&'static str>,
    ) -> Laggards {
        let registry = self.global.latest();
        let mut laggards = Laggards::default();
        let regions = registry.regions.values();
        for region in
            regions.filter(|region| region.group.is_some() && !region.state.is_lost_or_removed())
        {
            let name = &region.settings.name;
            let Some(region) = self.region_directory.members_of(region.id) else {
                laggards.unknown.push(format!("the nodes of region {name} are not known here"));
                continue;
            };
            let answers = join_all(region.members.values().map(|member| self.ask(member))).await;
            for (member, answer) in region.members.values().zip(answers) {
                let describe = |reason| format!("{} in region {name} {reason}", member.name);
                match answer {
                    Some(progress) => laggards.behind.extend(check(progress).map(describe)),
                    None => laggards.unknown.push(describe("does not answer; start or remove it")),
                }
            }
        }
        laggards
    }

    async fn ask(&self, member: &RegisteredNode) -> Option<NodeProgress> {
        if member.node == self.mesh.local_node().node {
            return Some(self.own_progress());
        }
        self.mesh.suggest_address(member.node, &member.addresses.peer);
        let call = || self.mesh.call(member.node, &ReportProgress, ANSWER_TIMEOUT);
        match call().await {
            answer @ (Ok(_) | Err(PeerCallError::Failed(_))) => answer.ok(),
            // A rotation makes nodes close their connections.
            Err(_) => call().await.ok(),
        }
    }

    fn own_progress(&self) -> NodeProgress {
        let me = self.mesh.local_node();
        NodeProgress {
            newest_format: FormatRange::SUPPORTED.newest,
            rotation_step: me.security.rotation_step(),
            lacks_key: self.global.voters().contains_key(&me.node)
                && !self.signing.keys().can_issue(&self.global.latest().access),
        }
    }
}
