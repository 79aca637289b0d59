//! Fetches rows from other regions, and answers such fetches from this region's own replicas.

use super::{
    ReplicaFetcher,
    eligible_regions::{EligibleRegions, own_region_has_all_rows},
    fetch_driver::FetchDriver,
    origin_regions::OriginRegions,
};
use crate::{
    lookup::fetch::{
        CrossRegionRequest, CrossRegionResponse, CurrentLayoutCache, FetchError, FetchVersion,
        NodeFetchRequest, NodeFetchResponse, RegionPair, decode_request, encode_response,
    },
    peer::dispatcher::PeerCallHandler,
    region_link::other_regions::CrossRegionCallKind,
};
use async_trait::async_trait;
use bytes::Bytes;
use gateway::{environment::Deadline, lookup::fetch::FetchRequest};
use proto::{
    id::{NodeId, RegionId},
    reason::RequestError,
    token::ConsistencyToken,
};
use replication::failover::LookupTarget;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::Semaphore;
use transport::peer::PeerHandlerError;

/// The maximum number of concurrent lookups for other regions. It keeps a region whose replicas
/// failed from overloading this one.
const MAX_CONCURRENT_LOOKUPS: usize = 256;

impl ReplicaFetcher {
    /// Selects one node of each region to send requests to, the nearest region first. Regions whose
    /// response would arrive after the deadline are omitted.
    pub(super) fn select_remote_nodes(
        &self,
        regions: &BTreeSet<RegionId>,
        deadline: Deadline,
    ) -> Vec<(NodeId, RegionId)> {
        let remaining = Duration::from_micros(deadline.0.saturating_sub(self.now_micros()));
        let can_answer_in_time = |region: &RegionId| {
            let round_trip = self.other_regions.round_trip(*region);
            round_trip.is_none_or(|round_trip| round_trip < remaining)
        };
        let regions = self.other_regions.nearest_first(regions).into_iter();
        let regions = regions.filter(can_answer_in_time);
        let select_node =
            |region| Some((*self.other_regions.nodes_to_call(region).first()?, region));
        regions.filter_map(select_node).collect()
    }

    /// Sends a request to a node of another region. The region must answer in half of the remaining
    /// time, because other regions may have to be asked after it.
    pub(super) async fn fetch_from_region(
        &self,
        node: NodeId,
        region: RegionId,
        request: &NodeFetchRequest,
        timeout: Duration,
    ) -> Result<Vec<NodeFetchResponse>, FetchError> {
        let round_trip = self.other_regions.round_trip(region).unwrap_or_default();
        let time_limit = (timeout / 2).saturating_sub(round_trip).max(timeout / 4);
        let regions = RegionPair {
            requesting_region: self.region.id(),
            answering_region: region,
        };
        let responses = self
            .client
            .fetch_from_region(node, regions, request, time_limit, timeout)
            .await?;
        self.other_regions
            .record_success(region, CrossRegionCallKind::Lookup);
        Ok(responses)
    }

    /// Answers a fetch of another region from this region's replicas.
    async fn read_for_region(
        &self,
        fetch: &Arc<FetchRequest>,
        token: &ConsistencyToken,
    ) -> Result<Vec<NodeFetchResponse>, RequestError> {
        let origins = OriginRegions::for_fetch(
            fetch,
            &self.reader.catalog(),
            self.region.id(),
            self.region.name(),
        );
        let eligible_regions = EligibleRegions::own_region_only();
        let mut driver = FetchDriver::new(
            self,
            fetch,
            &origins,
            &eligible_regions,
            LookupTarget::LocalRegion,
            token,
        );
        driver.run().await?;
        let (best_attempts, responses, _) = driver.finish();
        let now_micros = self.now_micros();
        let node_responses = responses
            .into_iter()
            .enumerate()
            .filter_map(|(attempt, response)| {
                let is_selected = |index: u16| best_attempts[usize::from(index)] == Some(attempt);
                response?.into_node_response(is_selected, now_micros)
            });
        Ok(node_responses.collect())
    }
}

/// Answers the fetches of other regions.
pub struct CrossRegionFetchHandler {
    replicas: Arc<ReplicaFetcher>,
    layouts: CurrentLayoutCache,
    concurrency_limit: Semaphore,
}

impl CrossRegionFetchHandler {
    /// Reads from this region's `replicas`.
    #[must_use]
    pub fn new(replicas: Arc<ReplicaFetcher>) -> Self {
        Self {
            layouts: CurrentLayoutCache::new(replicas.reader.catalog()),
            replicas,
            concurrency_limit: Semaphore::new(MAX_CONCURRENT_LOOKUPS),
        }
    }
}

#[async_trait]
impl PeerCallHandler for CrossRegionFetchHandler {
    async fn call(&self, _: NodeId, payload: Bytes) -> Result<Bytes, PeerHandlerError> {
        let Ok(_permit) = self.concurrency_limit.try_acquire() else {
            return Err(PeerHandlerError(
                "this region already handles its maximum of lookups for other regions".into(),
            ));
        };
        let malformed = |error: proto::codec::DecodeError| PeerHandlerError(error.to_string());
        let request = CrossRegionRequest::decode(&payload).map_err(malformed)?;
        let (cluster, catalog) = (self.replicas.cluster, self.replicas.reader.catalog());
        let layouts = self.layouts.for_catalog(Arc::clone(&catalog));
        let decoded_request =
            decode_request(request.request, cluster, &layouts).map_err(malformed)?;
        // This region has no rows of views that it does not hold, and must not report them as
        // absent.
        if !own_region_has_all_rows(
            &decoded_request.request.fetch,
            &catalog,
            self.replicas.region.id(),
        ) {
            return Err(PeerHandlerError(
                "this region does not have all rows of the requested views".into(),
            ));
        }
        let remaining = u64::try_from(request.remaining.as_micros()).unwrap_or(u64::MAX);
        let fetch = Arc::new(FetchRequest {
            max_staleness: request.max_staleness,
            deadline: Deadline(self.replicas.now_micros().saturating_add(remaining)),
            ..(*decoded_request.request.fetch).clone()
        });
        let responses = self
            .replicas
            .read_for_region(&fetch, &decoded_request.request.token)
            .await;
        let responses =
            responses.map_err(|request_error| PeerHandlerError(request_error.to_string()))?;
        let encoded = responses.iter().map(|response| {
            encode_response(
                response,
                &decoded_request.known_views,
                FetchVersion::AllRegionsStaleness,
                cluster,
            )
        });
        Ok(CrossRegionResponse(encoded.collect()).encode())
    }
}
