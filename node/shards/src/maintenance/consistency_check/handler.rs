//! Answers consistency check requests of other nodes, and sends requests to them.

use super::{
    ConsistencyChecker, ReplicaNode,
    local_digests::{DigestCache, LocalRows},
    messages::{ConsistencyRequest, ConsistencyResponse, RowListing, ShardDigest},
};
use crate::{
    region_link::{RegionLinkEvent, RowRepairCommand},
    shard::LogThreadEvent,
};
use anyhow::{anyhow, bail};
use async_trait::async_trait;
use futures::future::join_all;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::id::{NodeId, ResidencyId, ShardId};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};
use store::HashRangeSet;
use tokio::sync::oneshot;

/// How long a node may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

impl ConsistencyChecker {
    /// Sends a request to several replicas concurrently.
    pub(super) async fn request_all(
        &self,
        shard: ShardId,
        replicas: &[ReplicaNode],
        request: &ConsistencyRequest,
    ) -> Vec<(ReplicaNode, ConsistencyResponse)> {
        let responses = replicas.iter().map(|replica| async move {
            let response = self.request(replica.node, shard, request).await;
            (replica.clone(), response)
        });
        join_all(responses).await
    }

    pub(super) async fn request(
        &self,
        node: NodeId,
        shard: ShardId,
        consistency_request: &ConsistencyRequest,
    ) -> ConsistencyResponse {
        if node == self.region.node_id() {
            return self.handle(shard, consistency_request.clone()).await;
        }
        let call = CompareShard { shard, request: consistency_request.clone() };
        match self.mesh.call(node, &call, RESPONSE_TIMEOUT).await {
            Ok(ConsistencyResponse::Digests(digest)) if !digest.is_complete() => {
                ConsistencyResponse::Failed("the digests of some hash ranges are missing".into())
            }
            response => {
                response.unwrap_or_else(|error| ConsistencyResponse::Failed(error.to_string()))
            }
        }
    }

    async fn handle(&self, shard: ShardId, request: ConsistencyRequest) -> ConsistencyResponse {
        let Some(readable) = self.reader.begin_read(shard) else {
            self.caches.lock().remove(&shard);
            return ConsistencyResponse::NoReadableReplica;
        };
        let response = match request {
            ConsistencyRequest::Digests { ignore_cache } => {
                self.digests(shard, ignore_cache).await.map(ConsistencyResponse::Digests)
            }
            ConsistencyRequest::Rows { residency, hash_ranges } => {
                self.rows(shard, residency, hash_ranges).await.map(ConsistencyResponse::Rows)
            }
            ConsistencyRequest::Records { residency, hashes } => {
                let hashes = hashes.into_iter().collect();
                let read_records = move |rows: &LocalRows| rows.records(residency, &hashes);
                self.read(shard, read_records).await.map(ConsistencyResponse::Records)
            }
            ConsistencyRequest::Repair { residency, complete_through, records } => {
                let to_event = |done| {
                    RegionLinkEvent::RepairRows(RowRepairCommand {
                        shard,
                        residency,
                        through: complete_through,
                        records,
                        reply: done,
                    })
                };
                let repaired = self.send_event(to_event).await;
                repaired.and_then(|merged| Ok(merged?)).map(|()| ConsistencyResponse::Repaired)
            }
        };
        if !readable.is_unchanged() {
            self.caches.lock().remove(&shard);
            return ConsistencyResponse::Failed(format!(
                "the replica of shard {shard} was removed or reset during the check"
            ));
        }
        response.unwrap_or_else(|error| ConsistencyResponse::Failed(error.to_string()))
    }

    /// Returns the digests of this node's replica, and the shard's in-sync set in this region.
    async fn digests(&self, shard: ShardId, ignore_cache: bool) -> anyhow::Result<ShardDigest> {
        let cache = Arc::clone(self.caches.lock().entry(shard).or_default());
        let read_digests = move |rows: &LocalRows| {
            let mut cache = cache.lock();
            if ignore_cache {
                *cache = DigestCache::default();
            }
            rows.digests(&mut cache)
        };
        let digest = self.read(shard, read_digests).await?;
        let placement = self.region.placement();
        let config = placement.shards.get(&shard).into_iter();
        let in_sync =
            config.flat_map(|config| &config.in_sync).map(|replica| replica.node).collect();
        Ok(ShardDigest { in_sync, ..digest })
    }

    async fn rows(
        &self,
        shard: ShardId,
        residency: ResidencyId,
        hash_ranges: HashRangeSet,
    ) -> anyhow::Result<RowListing> {
        // This is determined before the first row is read, so the rows contain all of these writes.
        let complete =
            self.send_event(|reply| RegionLinkEvent::GetCompletePosition { shard, reply }).await?;
        let list_rows = move |rows: &LocalRows| rows.rows(residency, hash_ranges);
        let listing = self.read(shard, list_rows).await?;
        // With newer definitions, rows below a raised expiry watermark may already be missing.
        if self.reader.catalog().revision() != listing.revision {
            bail!("the definitions changed during the check; try again");
        }
        Ok(RowListing { complete, ..listing })
    }

    /// Runs `read` on this node's rows of a shard, on a thread for blocking work.
    async fn read<T: Send + 'static>(
        &self,
        shard: ShardId,
        read: impl FnOnce(&LocalRows) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let rows =
            LocalRows { store: Arc::clone(&self.store), catalog: self.reader.catalog(), shard };
        self.blocking.run(move || read(&rows)).await
    }

    /// Sends an event to the shard driver, and returns its reply.
    async fn send_event<T>(
        &self,
        to_event: impl FnOnce(oneshot::Sender<T>) -> RegionLinkEvent,
    ) -> anyhow::Result<T> {
        let (reply, response) = oneshot::channel();
        let event = to_event(reply);
        event.preload_rows(self.reader.store(), self.blocking).await;
        let sent = self.shard_events.send(LogThreadEvent::Link(event)).await;
        let stopped = || anyhow!("the node stops");
        sent.map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())
    }
}

/// Fetches digests of a shard's rows, or sends rows that differ to be merged.
#[derive(Serialize, Deserialize)]
pub struct CompareShard {
    shard: ShardId,
    request: ConsistencyRequest,
}

impl Call for CompareShard {
    const NUMBER: u8 = 18;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = ConsistencyResponse;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<CompareShard> for ConsistencyChecker {
    async fn call(
        &self,
        _: NodeId,
        call: CompareShard,
    ) -> Result<ConsistencyResponse, PeerHandlerError> {
        Ok(self.handle(call.shard, call.request).await)
    }
}
