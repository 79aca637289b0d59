//! Fetches rows of shards from another node or another region.

use super::{
    codec::{DecodedResponse, FetchVersion, decode_response, encode_request},
    cross_region_codec::{CrossRegionResponse, RegionPair},
    local_shards::{NodeFetchRequest, NodeFetchResponse},
};
use crate::peer::methods::PeerCall;
use proto::{
    codec::DecodeError,
    id::{ClusterId, NodeId},
    limits::MESSAGE_BYTES,
    reason::{ErrorReason, RequestError},
};
use std::{sync::Arc, time::Duration};
use transport::peer::{Mesh, PeerCallError, TrafficClass};

/// Why a fetch returned no rows.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The call failed or timed out.
    #[error(transparent)]
    Call(#[from] PeerCallError),
    /// The response cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// No other node could answer the request either, so it is not retried.
    #[error(transparent)]
    Refused(RequestError),
}

/// Sends fetches to other nodes. Clones share the connections.
#[derive(Clone)]
pub struct FetchClient {
    cluster: ClusterId,
    mesh: Arc<Mesh>,
}

impl FetchClient {
    /// Sends calls over `mesh`.
    #[must_use]
    pub fn new(cluster: ClusterId, mesh: Arc<Mesh>) -> Self {
        Self { cluster, mesh }
    }

    /// Fetches rows from `node`. The response has the given version. A node of an earlier release
    /// refuses a version that it does not know; the request is then repeated in the older version.
    pub async fn fetch(
        &self,
        node: NodeId,
        request: &NodeFetchRequest,
        version: FetchVersion,
        timeout: Duration,
    ) -> Result<NodeFetchResponse, FetchError> {
        let response = self.call(node, request, version, timeout).await;
        match (version, response) {
            (
                FetchVersion::AllRegionsStaleness,
                Err(FetchError::Call(PeerCallError::Failed(failure))),
            ) => {
                tracing::debug!(%node, %failure, "fetch failed; retrying in the older version");
                self.call(node, request, FetchVersion::OwnRegionStaleness, timeout)
                    .await
            }
            (FetchVersion::OwnRegionStaleness | FetchVersion::AllRegionsStaleness, response) => {
                response
            }
        }
    }

    /// Fetches rows from another region through `node`, which must answer within `time_limit`.
    pub async fn fetch_from_region(
        &self,
        node: NodeId,
        regions: RegionPair,
        request: &NodeFetchRequest,
        time_limit: Duration,
        timeout: Duration,
    ) -> Result<Vec<NodeFetchResponse>, FetchError> {
        let payload = Self::encode_cross_region_request(request, time_limit, self.cluster);
        if payload.len() > MESSAGE_BYTES {
            return Err(too_large_error());
        }
        let call = PeerCall::FetchFromOtherRegion as u8;
        let response = self
            .mesh
            .call(node, TrafficClass::Request, call, payload, timeout);
        CrossRegionResponse::decode(&response.await?, request, regions, self.cluster)
    }

    async fn call(
        &self,
        node: NodeId,
        request: &NodeFetchRequest,
        version: FetchVersion,
        timeout: Duration,
    ) -> Result<NodeFetchResponse, FetchError> {
        let payload = encode_request(request, version, self.cluster);
        if payload.len() > MESSAGE_BYTES {
            return Err(too_large_error());
        }
        let call = PeerCall::Fetch as u8;
        let response = self
            .mesh
            .call(node, TrafficClass::Request, call, payload, timeout);
        match decode_response(&response.await?, request, self.cluster)? {
            DecodedResponse::Rows(response) => Ok(response),
            DecodedResponse::TooLarge => Err(too_large_error()),
        }
    }
}

pub(super) fn too_large_error() -> FetchError {
    let message = format!(
        "the rows requested from one node exceed the {MESSAGE_BYTES} bytes of a message; ask for fewer rows or features"
    );
    FetchError::Refused(RequestError::new(ErrorReason::TooLarge, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        lookup::fetch::{codec::encode_response, local_shards::ShardReadStatus},
        peer::dispatcher::{LocalRaftGroups, PeerCallHandler, PeerDispatcher},
    };
    use async_trait::async_trait;
    use bytes::Bytes;
    use gateway::{
        environment::Deadline,
        lookup::fetch::{FetchRequest, NodeRows},
    };
    use parking_lot::Mutex;
    use proto::{
        id::{ProcessRunId, ProjectId, RegionId, Revision, ShardId},
        token::ConsistencyToken,
    };
    use replication::token::TokenCoverage;
    use tokio::sync::mpsc;
    use transport::{
        components::{Network as _, TcpNetwork},
        peer::{ClusterMembership, LocalNode, PeerHandlerError, serve},
    };

    const CLUSTER: ClusterId = ClusterId(1);
    const STALENESS: Duration = Duration::from_millis(3);

    /// A node that supports one or both versions, and records the versions of the requests that it
    /// receives.
    struct FakeFetchHandler {
        supported_versions: Vec<FetchVersion>,
        received_versions: Mutex<Vec<u16>>,
    }

    #[async_trait]
    impl PeerCallHandler for FakeFetchHandler {
        async fn call(&self, _: NodeId, payload: Bytes) -> Result<Bytes, PeerHandlerError> {
            let number = u16::from_le_bytes([payload[0], payload[1]]);
            self.received_versions.lock().push(number);
            let version = self
                .supported_versions
                .iter()
                .find(|supported| **supported as u16 == number);
            let version = version.ok_or_else(|| PeerHandlerError("unknown version".into()))?;
            Ok(encode_response(&response(), &[], *version, CLUSTER))
        }
    }

    fn response() -> NodeFetchResponse {
        let shard = ShardReadStatus {
            is_read: true,
            coverage: TokenCoverage::Covered,
            staleness: Some(STALENESS),
            staleness_by_origin: vec![(RegionId(2), Some(STALENESS))],
        };
        NodeFetchResponse {
            rows: NodeRows { groups: Vec::new() },
            shards: vec![shard],
            token: ConsistencyToken::default(),
        }
    }

    fn local_node(node: u64) -> LocalNode {
        let cluster = ClusterMembership::default();
        cluster.join(CLUSTER);
        LocalNode {
            cluster,
            node: NodeId(node),
            process_run: ProcessRunId(node),
            security: transport::security::PeerSecurity::default(),
        }
    }

    fn peers() -> PeerDispatcher {
        let (inputs, _) = mpsc::channel(1);
        PeerDispatcher::new(Arc::new(LocalRaftGroups::default()), inputs)
    }

    /// Fetches from a node that supports `supported_versions`. Returns the versions that the node
    /// received, and the other regions whose staleness the response has.
    async fn fetch_from(
        supported_versions: &[FetchVersion],
        version: FetchVersion,
    ) -> (Vec<u16>, Vec<RegionId>) {
        let listener = TcpNetwork.listen("127.0.0.1:0".parse().unwrap()).await;
        let listener = listener.unwrap();
        let address = listener.address().unwrap().to_string();
        let handler = Arc::new(FakeFetchHandler {
            supported_versions: supported_versions.to_vec(),
            received_versions: Mutex::default(),
        });
        let dispatcher = peers();
        dispatcher.register(
            PeerCall::Fetch,
            Arc::clone(&handler) as Arc<dyn PeerCallHandler>,
        );
        tokio::spawn(serve(listener, local_node(2), Arc::new(dispatcher), 16));
        let mesh = Mesh::new(local_node(1), Arc::new(TcpNetwork), Arc::new(peers()));
        mesh.set_addresses([(NodeId(2), address)].into());
        let fetch = Arc::new(FetchRequest {
            project: ProjectId(1),
            revision: Revision(1),
            shards: vec![ShardId(3)],
            groups: Vec::new(),
            token: Bytes::new(),
            max_staleness: None,
            deadline: Deadline(u64::MAX),
            trace: None,
        });
        let request = NodeFetchRequest::all(&fetch, &ConsistencyToken::default(), Duration::ZERO);
        let client = FetchClient::new(CLUSTER, Arc::new(mesh));
        let timeout = Duration::from_secs(20);
        let response = client.fetch(NodeId(2), &request, version, timeout).await;
        let shard = response.unwrap().shards.remove(0);
        assert_eq!(shard.staleness, Some(STALENESS));
        let received_versions = handler.received_versions.lock().clone();
        (
            received_versions,
            shard
                .staleness_by_origin
                .iter()
                .map(|(origin, _)| *origin)
                .collect(),
        )
    }

    #[tokio::test]
    async fn node_of_an_earlier_release_gets_the_request_in_its_version() {
        let both_versions = [
            FetchVersion::OwnRegionStaleness,
            FetchVersion::AllRegionsStaleness,
        ];
        let us = RegionId(2);
        assert_eq!(
            fetch_from(&both_versions, FetchVersion::AllRegionsStaleness).await,
            (vec![5], vec![us])
        );
        assert_eq!(
            fetch_from(&both_versions, FetchVersion::OwnRegionStaleness).await,
            (vec![2], vec![])
        );
        let older_version = [FetchVersion::OwnRegionStaleness];
        assert_eq!(
            fetch_from(&older_version, FetchVersion::AllRegionsStaleness).await,
            (vec![5, 2], vec![])
        );
    }
}
