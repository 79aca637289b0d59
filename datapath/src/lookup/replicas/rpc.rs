//! Both ends of a fetch between nodes: the client of a gateway, and the handler of the node that has
//! the rows.

use super::codec::{
    DecodedResponse, LayoutCache, decode_request, decode_response, encode_request, encode_response,
};
use crate::{
    admission::{LookupMemory, LookupMemoryError, PendingResponses},
    call_log::SlowLog,
    lookup::{
        fetch::NodeRows,
        replicas::node_fetch::{LocalReplicas, NodeFetchRequest, NodeFetchResponse},
    },
    routing::row_encoding::{RowEncoding, encoded_rows},
};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use peer::{Call, Handler, Mesh, PeerCallError, PeerHandlerError, TrafficClass};
use proto::{
    codec::DecodeError,
    environment::Clock,
    id::{ClusterId, NodeId},
    limits::MESSAGE_BYTES,
    reason::{ErrorReason, RequestError},
};
use registry::Catalog;
use std::{sync::Arc, time::Duration};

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

impl From<LookupMemoryError> for FetchError {
    fn from(error: LookupMemoryError) -> Self {
        Self::Refused(error.into())
    }
}

/// Decodes the rows that another node sent, and adds them to the memory of the lookup.
pub(super) fn decode_counted<T: AsRef<[NodeFetchResponse]>>(
    message: &[u8],
    memory: &LookupMemory,
    decode: impl FnOnce(&[u8]) -> Result<T, FetchError>,
) -> Result<T, FetchError> {
    memory.add(message.len())?;
    let decoded = decode(message);
    memory.release(message.len());
    let responses = decoded?;
    let rows = responses.as_ref().iter().map(|response| &response.rows);
    memory.add(rows.map(NodeRows::unplanned_bytes).sum())?;
    Ok(responses)
}

/// Starts to count the memory of a fetch of another node.
pub(super) fn start_counting(
    request: &mut NodeFetchRequest,
    responses: &Arc<PendingResponses>,
) -> Result<(), PeerHandlerError> {
    let fetch = Arc::make_mut(&mut request.fetch);
    fetch.memory = LookupMemory::new(responses);
    fetch.memory.add(fetch.planned_bytes()).map_err(memory_error)
}

fn memory_error(error: LookupMemoryError) -> PeerHandlerError {
    PeerHandlerError(error.to_string())
}

/// The response to another node. It counts until its connection has sent it.
pub(super) struct CountedResponse {
    pub(super) bytes: Bytes,
    pub(super) _memory: LookupMemory,
}

impl AsRef<[u8]> for CountedResponse {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Sends fetches to other nodes. Clones share the connections.
#[derive(Clone)]
pub struct FetchClient {
    pub(super) cluster: ClusterId,
    pub(super) mesh: Arc<Mesh>,
}

impl FetchClient {
    /// Sends calls over `mesh`.
    pub fn new(cluster: ClusterId, mesh: Arc<Mesh>) -> Self {
        Self { cluster, mesh }
    }

    /// Fetches rows from `node`.
    pub async fn fetch(
        &self,
        node: NodeId,
        request: &NodeFetchRequest,
        timeout: Duration,
    ) -> Result<NodeFetchResponse, FetchError> {
        let payload = encode_request(request, self.cluster);
        if payload.len() > MESSAGE_BYTES {
            return Err(too_large_error());
        }
        let FetchedRows(response) = self.mesh.call(node, &FetchRows(payload), timeout).await?;
        let decode = |message: &[u8]| match decode_response(message, request, self.cluster)? {
            DecodedResponse::Rows(response) => Ok([response]),
            DecodedResponse::TooLarge => Err(too_large_error()),
        };
        let [response] = decode_counted(&response, &request.fetch.memory, decode)?;
        Ok(response)
    }
}

pub(super) fn too_large_error() -> FetchError {
    let message = format!(
        "the rows requested from one node exceed the message size limit of {MESSAGE_BYTES} bytes; \
         ask for fewer rows or features"
    );
    FetchError::Refused(RequestError::new(ErrorReason::TooLarge, message))
}

/// Reads this node's shards for other nodes.
pub struct FetchHandler {
    cluster: ClusterId,
    reader: Arc<dyn LocalReplicas>,
    responses: Arc<PendingResponses>,
    layouts: CurrentLayoutCache,
    slow_log: SlowLog,
    clock: Arc<dyn Clock>,
}

impl FetchHandler {
    /// Reads this node's shards, and logs fetches that take `slow_threshold` or longer.
    pub fn new(
        cluster: ClusterId,
        reader: Arc<dyn LocalReplicas>,
        responses: Arc<PendingResponses>,
        slow_threshold: Option<Duration>,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        Self {
            cluster,
            layouts: CurrentLayoutCache::new(reader.catalog()),
            reader,
            responses,
            slow_log: SlowLog::new(slow_threshold, Arc::clone(clock)),
            clock: Arc::clone(clock),
        }
    }
}

encoded_rows! {
    /// Fetches rows from the callee's shards.
    FetchRows
}

encoded_rows! {
    /// The response to [`FetchRows`].
    FetchedRows
}

impl Call for FetchRows {
    const NUMBER: u8 = 2;
    const CLASS: TrafficClass = TrafficClass::Request;
    const IS_SHORT: bool = true;
    type Response = FetchedRows;
    type Encoding = RowEncoding;
}

#[async_trait]
impl Handler<FetchRows> for FetchHandler {
    async fn call(
        &self,
        caller: NodeId,
        FetchRows(payload): FetchRows,
    ) -> Result<FetchedRows, PeerHandlerError> {
        let started_at_micros = self.clock.now().monotonic_micros();
        let malformed = |error: DecodeError| PeerHandlerError(error.to_string());
        let layouts = self.layouts.for_catalog(self.reader.catalog());
        let request = decode_request(&payload, self.cluster, &layouts);
        let mut request = request.map_err(malformed)?;
        start_counting(&mut request.request, &self.responses)?;
        let response = self.reader.fetch(&request.request).await;
        let memory = request.request.fetch.memory.clone();
        memory.check().map_err(memory_error)?;
        let bytes = encode_response(&response, &request.known_views, self.cluster);
        let elapsed_micros = self.clock.now().monotonic_micros().saturating_sub(started_at_micros);
        let shard_count = request.request.shard_indexes.len();
        let trace = request.request.fetch.trace;
        self.slow_log.record_shard_read(
            caller,
            shard_count,
            trace,
            Duration::from_micros(elapsed_micros),
        );
        Ok(FetchedRows(Bytes::from_owner(CountedResponse { bytes, _memory: memory })))
    }
}

/// The layouts for the newest definitions.
#[derive(Debug)]
pub struct CurrentLayoutCache(Mutex<Arc<LayoutCache<Catalog>>>);

impl CurrentLayoutCache {
    /// Starts with the layouts of `catalog`.
    pub fn new(catalog: Arc<Catalog>) -> Self {
        Self(Mutex::new(Arc::new(LayoutCache::new(catalog))))
    }

    /// Returns the layouts for `catalog`. If its definitions changed, the cache is empty again.
    pub fn for_catalog(&self, catalog: Arc<Catalog>) -> Arc<LayoutCache<Catalog>> {
        let mut cache = self.0.lock();
        if cache.schemas.definitions_revision() != catalog.definitions_revision() {
            *cache = Arc::new(LayoutCache::new(catalog));
        }
        Arc::clone(&cache)
    }
}
