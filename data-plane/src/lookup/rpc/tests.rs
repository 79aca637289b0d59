//! Tests fetches between releases, and the cache of layouts.

use super::*;
use crate::{
    dispatcher::PeerDispatcher,
    lookup::{
        codec::{LayoutKey, UnknownFeatureError},
        local_shards::ShardReadStatus,
    },
    peer::raft_groups::LocalRaftGroups,
};
use gateway::{
    deadline::Deadline,
    lookup::fetch::{FetchRequest, NodeRows},
};
use proto::{
    id::{FeatureId, ProcessRunId, ProjectId, RegionId, Revision, SchemaVersion, ShardId, ViewId},
    schema::{Column, RowSchema, SchemaMap},
    token::ConsistencyToken,
};
use replication::token::TokenCoverage;
use tokio::sync::mpsc;
use transport::{
    network::{Network as _, TcpNetwork},
    peer::{ClusterMembership, LocalNode, serve},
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
        let version = self.supported_versions.iter().find(|supported| **supported as u16 == number);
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
    dispatcher.register(PeerCall::Fetch, Arc::clone(&handler) as Arc<dyn PeerCallHandler>);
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
        memory: LookupMemory::default(),
        trace: None,
    });
    let request = NodeFetchRequest::all(&fetch, &ConsistencyToken::default(), Duration::ZERO);
    let client = FetchClient::new(CLUSTER, Arc::new(mesh));
    let timeout = Duration::from_secs(20);
    let response = client.fetch(NodeId(2), &request, version, timeout).await;
    let shard = response.unwrap().shards.remove(0);
    assert_eq!(shard.staleness, Some(STALENESS));
    let received_versions = handler.received_versions.lock().clone();
    (received_versions, shard.staleness_by_origin.iter().map(|(origin, _)| *origin).collect())
}

#[tokio::test]
async fn node_of_an_earlier_release_gets_the_request_in_its_version() {
    let both_versions = [FetchVersion::OwnRegionStaleness, FetchVersion::AllRegionsStaleness];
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

fn layouts() -> LayoutCache<SchemaMap> {
    let mut schemas = SchemaMap::default();
    let columns = ["int64", "string"].map(|ty| Column::new(ty.parse().unwrap()));
    schemas.insert(RowSchema::new(ViewId(1), SchemaVersion(3), columns.to_vec()));
    LayoutCache::new(Arc::new(schemas))
}

fn key(view: u32, features: &[u16]) -> LayoutKey {
    let features = features.iter().copied().map(FeatureId).collect();
    (ViewId(view), SchemaVersion(3), features)
}

#[test]
fn equal_keys_share_one_layout() {
    let layouts = layouts();
    let get = |features: &[u16]| layouts.get(key(1, features)).unwrap().unwrap();
    let (first, second, other) = (get(&[0, 1]), get(&[0, 1]), get(&[1]));
    assert!(Arc::ptr_eq(&first, &second));
    assert_eq!((first.columns().len(), other.columns().len()), (2, 1));
}

#[test]
fn unknown_schema_or_feature_has_no_layout() {
    let layouts = layouts();
    assert!(layouts.get(key(2, &[0])).unwrap().is_none());
    assert_eq!(layouts.get(key(1, &[2])).err(), Some(UnknownFeatureError));
}
