//! Answers fetches from gateways on other nodes.

use super::{
    codec::{decode_request, encode_response},
    layout_cache::CurrentLayoutCache,
    local_shards::LocalShardReader,
};
use crate::{endpoints::gateway_runtime::NodeGatewayClock, peer::dispatcher::PeerCallHandler};
use async_trait::async_trait;
use bytes::Bytes;
use gateway::slow_log::SlowLog;
use proto::id::{ClusterId, NodeId};
use std::{sync::Arc, time::Duration};
use transport::{components::Clock, peer::PeerHandlerError};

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
            slow_log: SlowLog::new(
                slow_threshold,
                Arc::new(NodeGatewayClock(Arc::clone(clock))),
            ),
            clock: Arc::clone(clock),
        }
    }
}

#[async_trait]
impl PeerCallHandler for FetchHandler {
    async fn call(&self, caller: NodeId, payload: Bytes) -> Result<Bytes, PeerHandlerError> {
        let started_at_micros = self.clock.now().monotonic_micros();
        let malformed = |error: proto::codec::DecodeError| PeerHandlerError(error.to_string());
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
        let shard_count_and_trace = (
            request.request.shard_indexes.len(),
            request.request.fetch.trace,
        );
        self.slow_log.record_shard_read(
            caller,
            shard_count_and_trace,
            Duration::from_micros(elapsed_micros),
        );
        Ok(bytes)
    }
}
