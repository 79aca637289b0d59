//! Both ends of a fetch between nodes: the client of a gateway, and the handler of the node that has
//! the rows.

use super::{
    codec::{
        DecodedResponse, FetchVersion, decode_request, decode_response, encode_request,
        encode_response,
    },
    cross_region::{CrossRegionResponse, RegionPair},
    local_shards::{LocalShardReader, NodeFetchRequest, NodeFetchResponse},
};
use crate::peer::methods::{PeerCall, PeerCallHandler};
use async_trait::async_trait;
use bytes::Bytes;
use gateway::{call_log::SlowLog, lookup::staging::RowLayout};
use parking_lot::{Mutex, RwLock};
use proto::{
    codec::DecodeError,
    id::{ClusterId, FeatureId, NodeId, SchemaVersion, ViewId},
    limits::MESSAGE_BYTES,
    reason::{ErrorReason, RequestError},
    schema::SchemaProvider,
};
use raft::registry::Catalog;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use transport::{
    components::Clock,
    peer::{Mesh, PeerCallError, PeerHandlerError, TrafficClass},
};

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

/// Reads this node's shards for other nodes.
pub struct FetchHandler {
    cluster: ClusterId,
    reader: LocalShardReader,
    layouts: CurrentLayoutCache,
    slow_log: SlowLog,
    clock: Arc<dyn Clock>,
}

impl FetchHandler {
    /// Reads this node's shards, and logs fetches that take `slow_threshold` or longer.
    #[must_use]
    pub fn new(
        cluster: ClusterId,
        reader: LocalShardReader,
        slow_threshold: Option<Duration>,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        Self {
            cluster,
            layouts: CurrentLayoutCache::new(reader.catalog()),
            reader,
            slow_log: SlowLog::new(slow_threshold, Arc::clone(clock)),
            clock: Arc::clone(clock),
        }
    }
}

#[async_trait]
impl PeerCallHandler for FetchHandler {
    async fn call(&self, caller: NodeId, payload: Bytes) -> Result<Bytes, PeerHandlerError> {
        let started_at_micros = self.clock.now().monotonic_micros();
        let malformed = |error: DecodeError| PeerHandlerError(error.to_string());
        let layouts = self.layouts.for_catalog(self.reader.catalog());
        let request = decode_request(&payload, self.cluster, &layouts);
        let request = request.map_err(malformed)?;
        let response = self.reader.fetch(&request.request).await;
        let bytes = encode_response(
            &response,
            &request.known_views,
            request.version,
            self.cluster,
        );
        let elapsed_micros = self
            .clock
            .now()
            .monotonic_micros()
            .saturating_sub(started_at_micros);
        let (shard_count, trace) = (
            request.request.shard_indexes.len(),
            request.request.fetch.trace,
        );
        self.slow_log.record_shard_read(
            caller,
            shard_count,
            trace,
            Duration::from_micros(elapsed_micros),
        );
        Ok(bytes)
    }
}

/// The maximum number of cached layouts. Further layouts are built for each request.
const MAX_LAYOUTS: usize = 1_024;

/// A view's columns as a request names them; the features are in ascending order.
pub type LayoutKey = (ViewId, SchemaVersion, Vec<FeatureId>);

/// Caches the row layouts that other gateways request, for one revision of the definitions. Most
/// requests use the same few layouts. To build one, a schema is copied and its columns are planned.
#[derive(Debug)]
pub struct LayoutCache<S> {
    schemas: Arc<S>,
    layouts: RwLock<BTreeMap<LayoutKey, Arc<RowLayout>>>,
}

/// The named schema does not have the requested feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnknownFeatureError;

impl<S: SchemaProvider> LayoutCache<S> {
    /// An empty cache for these definitions.
    #[must_use]
    pub fn new(schemas: Arc<S>) -> Self {
        Self {
            schemas,
            layouts: RwLock::default(),
        }
    }

    /// Returns the layout for a key, or `None` if this node does not know the schema.
    pub fn get(&self, key: LayoutKey) -> Result<Option<Arc<RowLayout>>, UnknownFeatureError> {
        if let Some(layout) = self.layouts.read().get(&key) {
            return Ok(Some(Arc::clone(layout)));
        }
        let (view, version, features) = &key;
        let Some(schema) = self.schemas.schema(*view, *version) else {
            return Ok(None);
        };
        if features
            .iter()
            .any(|feature| schema.column(*feature).is_none())
        {
            return Err(UnknownFeatureError);
        }
        let columns = features.iter().copied();
        let layout = Arc::new(RowLayout::new(Arc::new(schema.clone()), columns));
        let mut layouts = self.layouts.write();
        if layouts.len() < MAX_LAYOUTS {
            layouts.insert(key, Arc::clone(&layout));
        }
        Ok(Some(layout))
    }
}

/// The layouts for the newest definitions.
#[derive(Debug)]
pub struct CurrentLayoutCache(Mutex<Arc<LayoutCache<Catalog>>>);

impl CurrentLayoutCache {
    /// Starts with the layouts of `catalog`.
    #[must_use]
    pub fn new(catalog: Arc<Catalog>) -> Self {
        Self(Mutex::new(Arc::new(LayoutCache::new(catalog))))
    }

    /// Returns the layouts for `catalog`. If its definitions changed, the cache is empty again.
    #[must_use]
    pub fn for_catalog(&self, catalog: Arc<Catalog>) -> Arc<LayoutCache<Catalog>> {
        let mut cache = self.0.lock();
        if cache.schemas.definitions_revision() != catalog.definitions_revision() {
            *cache = Arc::new(LayoutCache::new(catalog));
        }
        Arc::clone(&cache)
    }
}

#[cfg(test)]
mod tests;
