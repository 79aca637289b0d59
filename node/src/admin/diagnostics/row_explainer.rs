//! Explains a row's values: compares the row's record on every replica in every region, with the
//! versions that decide the merge.

mod aggregates;
mod report;

use super::DiagnosticsHandler;
use async_trait::async_trait;
use bytes::Bytes;
use datapath::{
    error::ApiError,
    lookup::replicas::node_fetch::LocalReplicas as _,
    write::rows::{ParsedRows, RoutedRow, RowParser},
};
use futures::future::join_all;
use gateway::{access::Permission, admin::AdminContext};
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use prost::Message as _;
use proto::{
    codec::bytes_field,
    id::{NodeId, RowSetId, ShardId},
    reason::ErrorReason,
};
use report::{ExplainContext, ExplainReport, ReplicaRows};
use serde::{Deserialize, Serialize};
use shards::maintenance::consistency_check::ConsistencyChecker;
use std::{sync::Arc, time::Duration};
use store::{ReadRequest, RowState, StagingBuffer, Store};
use wire::{packed, v1};

/// How long a node may take to answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The row that is requested.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaRowRequest {
    shard: ShardId,
    view: RowSetId,
    /// The hash of the row in the store's index.
    hash: u64,
    #[serde(with = "bytes_field")]
    key: Bytes,
}

/// A replica's record of the row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRowResponse {
    /// The row's record, as it is stored.
    Row(#[serde(with = "bytes_field")] Bytes),
    /// The replica does not have the row.
    Absent,
    /// The node has no readable replica of the shard.
    NoReplica,
    /// The row cannot be read, for this reason.
    Unreadable(String),
}

/// Reads a row from all replicas, and answers other nodes that read it here. Clones share their
/// state.
#[derive(Clone)]
pub struct RowExplainer(pub ConsistencyChecker);

impl RowExplainer {
    /// Reads a row from all replicas and explains its values. `now_micros` decides which have
    /// expired. With a `region`, only its replicas are read.
    pub async fn explain(
        &self,
        row: &RoutedRow,
        now_micros: u64,
        region: &str,
        timeout: Duration,
    ) -> v1::ExplainResponse {
        let RoutedRow { shard, ref row, .. } = *row;
        let request_in = |view| ReplicaRowRequest {
            shard,
            view,
            hash: row.hash.with_row_set(view),
            key: Bytes::copy_from_slice(row.key.as_bytes()),
        };
        let request = request_in(row.row_set);
        let catalog = self.0.reader.catalog();
        let overlay = catalog.view(row.row_set).and_then(|view| Some(request_in(view.overlay()?)));
        let mut replicas = self.0.list_replicas(shard);
        replicas.retain(|replica| region.is_empty() || replica.region == region);
        let responses = replicas.into_iter().map(|replica| async {
            // In this order, the overlay is never ahead of its base.
            let overlay = match &overlay {
                Some(overlay) => self.fetch_row(replica.node, overlay, timeout).await,
                None => ReplicaRowResponse::Absent,
            };
            let row = match &overlay {
                ReplicaRowResponse::Unreadable(_) => overlay.clone(),
                _ => self.fetch_row(replica.node, &request, timeout).await,
            };
            ReplicaRows { replica, row, overlay }
        });
        let responses = join_all(responses).await;
        let context = ExplainContext { catalog: &catalog, now_micros };
        ExplainReport { request, responses }.into_response(&context)
    }

    async fn fetch_row(
        &self,
        node: NodeId,
        request: &ReplicaRowRequest,
        timeout: Duration,
    ) -> ReplicaRowResponse {
        if node == self.0.region.node_id() {
            return self.read_local_row(request.clone()).await;
        }
        self.0
            .mesh
            .call(node, request, timeout)
            .await
            .unwrap_or_else(|error| ReplicaRowResponse::Unreadable(error.to_string()))
    }

    async fn read_local_row(&self, request: ReplicaRowRequest) -> ReplicaRowResponse {
        let statuses = self.0.reader.replica_statuses();
        if !statuses.get(request.shard).is_some_and(|status| status.is_readable) {
            return ReplicaRowResponse::NoReplica;
        }
        let store = Arc::clone(&self.0.store);
        self.0.blocking.run(move || read_from_store(&store, &request)).await
    }
}

fn read_from_store(store: &Store, request: &ReplicaRowRequest) -> ReplicaRowResponse {
    let requests = [ReadRequest {
        shard: request.shard,
        row_set_index: 0,
        hash: request.hash,
        key: &request.key,
    }];
    let mut staging = StagingBuffer::new();
    store.read_batch(&requests, &[request.view], &mut staging);
    match staging.rows()[0].state {
        RowState::Missing => ReplicaRowResponse::Absent,
        RowState::Found | RowState::Deleted => {
            let record = staging.record(0);
            record.map_or(ReplicaRowResponse::Absent, |record| {
                ReplicaRowResponse::Row(Bytes::copy_from_slice(record.bytes()))
            })
        }
        RowState::Damaged => ReplicaRowResponse::Unreadable(
            "the row is corrupt on this replica and waits for repair".into(),
        ),
    }
}

impl Call for ReplicaRowRequest {
    const NUMBER: u8 = 19;
    const CLASS: TrafficClass = TrafficClass::Request;
    type Response = ReplicaRowResponse;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ReplicaRowRequest> for RowExplainer {
    async fn call(
        &self,
        _: NodeId,
        request: ReplicaRowRequest,
    ) -> Result<ReplicaRowResponse, PeerHandlerError> {
        Ok(self.read_local_row(request).await)
    }
}

impl DiagnosticsHandler {
    pub(super) async fn explain_row(
        &self,
        context: &AdminContext,
        request: v1::ExplainRequest,
    ) -> Result<v1::ExplainResponse, ApiError> {
        context.caller.require_in_project(Permission::Read, &request.project)?;
        if !request.region.is_empty() {
            self.catalog_feed.current().region(&request.region, "region")?;
        }
        let now_micros = self.node.components.clock.now().wall_micros;
        let row = self.find_row(&request).await?;
        let timeout = context.peer_timeout(REQUEST_TIMEOUT);
        let (mut response, erased_through) = tokio::join!(
            self.row_explainer.explain(&row, now_micros, &request.region, timeout),
            self.node.find_erased_through(&row, timeout)
        );
        response.erased_through_us = erased_through.map(u64::cast_signed);
        Ok(response)
    }

    /// Parses the keys of the request with the parser for deletions, which name rows in the same
    /// way.
    async fn find_row(&self, request: &v1::ExplainRequest) -> Result<RoutedRow, ApiError> {
        let catalog = self.catalog_feed.current();
        let project = catalog.project(&request.project)?;
        let reader = RowParser { catalog: &catalog, project };
        // The gateway's parser reads `packed::KeyColumn`, which has the same encoding.
        let convert_column = |key: &v1::KeyColumn| packed::KeyColumn::decode(&*key.encode_to_vec());
        let keys: Result<Vec<_>, _> = request.keys.iter().map(convert_column).collect();
        let keys =
            keys.map_err(|error| ApiError::new(ErrorReason::InvalidRequest, error.to_string()))?;
        let mut rows = ParsedRows::default();
        let view = project.view(&request.view)?;
        view.definition.check_has_features()?;
        reader.parse_deletions(0, view, &keys, None, &mut rows).await?;
        if let Some(rejected) = rows.rejected.pop() {
            return Err(rejected.error.into());
        }
        let row = rows.rows.pop().filter(|_| rows.rows.is_empty());
        row.ok_or_else(|| {
            let message = "name exactly one row: give one value for each join key";
            ApiError::for_field(ErrorReason::InvalidRequest, "keys", message.to_owned())
        })
    }
}
