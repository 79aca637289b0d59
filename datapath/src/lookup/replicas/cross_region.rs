//! Fetches rows from other regions, and answers such fetches from this region's own replicas.
//!
//! ```text
//! version and checksum, see `message_header`
//! request:  remaining time 8 (µs) | maximum staleness 8 (µs, all ones for any) | a request as in `codec`
//! response: responses 2, each: length 4 | a response as in `codec` to the whole request
//! ```
//!
//! All numbers are little endian. The format is never stored. The node that receives the request
//! reads its region's replicas as it does for its own gateway. It can therefore return responses of
//! several nodes, each with the rows of some shards.

use super::{
    ReplicaFetcher,
    codec::{DecodedResponse, decode_request, decode_response, encode_request, encode_response},
    fetch_driver::FetchDriver,
    regions::{EligibleRegions, OriginRegions, own_region_has_all_rows},
    rpc::{
        CountedResponse, CurrentLayoutCache, FetchClient, FetchError, decode_counted,
        start_counting, too_large_error,
    },
};
use crate::{
    admission::PendingResponses,
    deadline::Deadline,
    lookup::{
        fetch::FetchRequest,
        replicas::node_fetch::{NodeFetchRequest, NodeFetchResponse, ShardReadStatus},
    },
    routing::{
        message_header::{begin_message, finish_message, read_message},
        other_regions::CrossRegionCallKind,
        row_encoding::{RowEncoding, encoded_rows},
    },
};
use async_trait::async_trait;
use bytes::Bytes;
use peer::{Call, Handler, PeerHandlerError, TrafficClass};
use proto::{
    codec::DecodeError,
    id::{ClusterId, NodeId, RegionId},
    limits::MESSAGE_BYTES,
    reason::RequestError,
    token::ConsistencyToken,
};
use replication::failover::LookupTarget;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::Semaphore;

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
        let regions =
            self.other_regions.nearest_first(regions).into_iter().filter(can_answer_in_time);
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
        let regions = RegionPair { requesting_region: self.region.id(), answering_region: region };
        let responses =
            self.client.fetch_from_region(node, regions, request, time_limit, timeout).await?;
        self.other_regions.record_success(region, CrossRegionCallKind::Lookup);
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
        let node_responses = responses.into_iter().enumerate().filter_map(|(attempt, response)| {
            let is_selected = |index: u16| best_attempts[usize::from(index)] == Some(attempt);
            response?.into_node_response(is_selected, now_micros)
        });
        Ok(node_responses.collect())
    }
}

/// Answers the fetches of other regions.
pub struct CrossRegionFetchHandler {
    replicas: Arc<ReplicaFetcher>,
    responses: Arc<PendingResponses>,
    layouts: CurrentLayoutCache,
    concurrency_limit: Semaphore,
}

impl CrossRegionFetchHandler {
    /// Reads from this region's `replicas`.
    pub fn new(replicas: Arc<ReplicaFetcher>, responses: Arc<PendingResponses>) -> Self {
        Self {
            layouts: CurrentLayoutCache::new(replicas.reader.catalog()),
            replicas,
            responses,
            concurrency_limit: Semaphore::new(MAX_CONCURRENT_LOOKUPS),
        }
    }
}

encoded_rows! {
    /// Fetches rows that the caller's region cannot read.
    FetchRegionRows
}

encoded_rows! {
    /// The response to [`FetchRegionRows`].
    RegionRows
}

impl Call for FetchRegionRows {
    const NUMBER: u8 = 31;
    const CLASS: TrafficClass = TrafficClass::Request;
    type Response = RegionRows;
    type Encoding = RowEncoding;
}

#[async_trait]
impl Handler<FetchRegionRows> for CrossRegionFetchHandler {
    async fn call(
        &self,
        _: NodeId,
        FetchRegionRows(payload): FetchRegionRows,
    ) -> Result<RegionRows, PeerHandlerError> {
        let Ok(_permit) = self.concurrency_limit.try_acquire() else {
            return Err(PeerHandlerError(
                "this region already handles its maximum of lookups for other regions".into(),
            ));
        };
        let malformed = |error: DecodeError| PeerHandlerError(error.to_string());
        let request = CrossRegionRequest::decode(&payload).map_err(malformed)?;
        let cluster = self.replicas.cluster;
        let catalog = self.replicas.reader.catalog();
        let layouts = self.layouts.for_catalog(Arc::clone(&catalog));
        let mut decoded_request =
            decode_request(request.request, cluster, &layouts).map_err(malformed)?;
        start_counting(&mut decoded_request.request, &self.responses)?;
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
        let responses = self.replicas.read_for_region(&fetch, &decoded_request.request.token).await;
        let responses =
            responses.map_err(|request_error| PeerHandlerError(request_error.to_string()))?;
        let encoded = responses
            .iter()
            .map(|response| encode_response(response, &decoded_request.known_views, cluster));
        Ok(RegionRows(Bytes::from_owner(CountedResponse {
            bytes: CrossRegionResponse(encoded.collect()).encode(),
            _memory: fetch.memory.clone(),
        })))
    }
}

const VERSION: u16 = 1;
const ANY: u64 = u64::MAX;

/// A decoded request.
#[derive(Debug, PartialEq, Eq)]
pub struct CrossRegionRequest<'a> {
    /// How long the sender waits for the response.
    pub remaining: Duration,
    /// The maximum staleness of the rows.
    pub max_staleness: Option<Duration>,
    /// The encoded request for rows.
    pub request: &'a [u8],
}

/// The encoded responses of a region's nodes.
pub struct CrossRegionResponse(pub Vec<Bytes>);

/// The two regions of a fetch.
#[derive(Debug, Clone, Copy)]
pub struct RegionPair {
    /// The region that sends the request.
    pub requesting_region: RegionId,
    /// The region that answers.
    pub answering_region: RegionId,
}

impl FetchClient {
    /// Fetches rows from another region through `node`, which must answer within `time_limit`.
    pub async fn fetch_from_region(
        &self,
        node: NodeId,
        regions: RegionPair,
        request: &NodeFetchRequest,
        time_limit: Duration,
        timeout: Duration,
    ) -> Result<Vec<NodeFetchResponse>, FetchError> {
        let payload = self.encode_cross_region_request(request, time_limit);
        if payload.len() > MESSAGE_BYTES {
            return Err(too_large_error());
        }
        let RegionRows(response) = self.mesh.call(node, &FetchRegionRows(payload), timeout).await?;
        decode_counted(&response, &request.fetch.memory, |message| {
            CrossRegionResponse::decode(message, request, regions, self.cluster)
        })
    }

    /// Encodes a request to another region.
    fn encode_cross_region_request(
        &self,
        node_fetch_request: &NodeFetchRequest,
        remaining: Duration,
    ) -> Bytes {
        let request = encode_request(node_fetch_request, self.cluster);
        let micros = |span: Duration| u64::try_from(span.as_micros()).unwrap_or(ANY);
        let mut out = begin_message(VERSION, 16 + request.len());
        out.extend(micros(remaining).to_le_bytes());
        let staleness = node_fetch_request.fetch.max_staleness.map_or(ANY, micros);
        out.extend(staleness.to_le_bytes());
        out.extend(request);
        finish_message(out)
    }
}

impl<'a> CrossRegionRequest<'a> {
    /// Decodes a request.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = read_message(bytes, VERSION, "request of another region")?;
        let remaining = reader.u64()?;
        let staleness = reader.u64()?;
        Ok(Self {
            remaining: Duration::from_micros(remaining),
            max_staleness: (staleness != ANY).then(|| Duration::from_micros(staleness)),
            request: reader.rest(),
        })
    }
}

impl CrossRegionResponse {
    /// Encodes the responses.
    pub fn encode(&self) -> Bytes {
        let bytes: usize = self.0.iter().map(Bytes::len).sum();
        let mut out = begin_message(VERSION, 2 + bytes + 4 * self.0.len());
        out.extend((self.0.len() as u16).to_le_bytes());
        for response in &self.0 {
            out.extend((response.len() as u32).to_le_bytes());
            out.extend_from_slice(response);
        }
        finish_message(out)
    }

    /// Decodes the responses, and converts their staleness for the requesting region.
    pub(super) fn decode(
        bytes: &[u8],
        request: &NodeFetchRequest,
        regions: RegionPair,
        cluster: ClusterId,
    ) -> Result<Vec<NodeFetchResponse>, FetchError> {
        let mut reader = read_message(bytes, VERSION, "rows of another region")?;
        let mut responses = Vec::new();
        for _ in 0..reader.u16()? {
            let length = reader.u32()? as usize;
            match decode_response(reader.take(length)?, request, cluster)? {
                DecodedResponse::Rows(mut response) => {
                    response.shards.iter_mut().for_each(|shard| regions.convert_staleness(shard));
                    responses.push(response);
                }
                DecodedResponse::TooLarge => return Err(too_large_error()),
            }
        }
        reader.finish()?;
        Ok(responses)
    }
}

impl RegionPair {
    /// A status has one staleness relative to the region that reads it, and a list for the other
    /// regions. This converts it from the answering to the requesting region: the staleness
    /// relative to the answering region moves into the list, and that of the requesting region out
    /// of it.
    fn convert_staleness(self, shard: &mut ShardReadStatus) {
        let staleness =
            shard.staleness_by_origin.iter().find(|(origin, _)| *origin == self.requesting_region);
        let staleness = staleness.and_then(|(_, staleness)| *staleness);
        shard.staleness_by_origin.retain(|(origin, _)| *origin != self.requesting_region);
        shard.staleness_by_origin.push((self.answering_region, shard.staleness));
        shard.staleness = staleness;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use replication::token::TokenCoverage;

    #[test]
    fn staleness_is_converted_for_the_requesting_region() {
        let [eu, us, ap] = [1, 2, 3].map(RegionId);
        let staleness = |millis| Some(Duration::from_millis(millis));
        let mut shard = ShardReadStatus {
            is_read: true,
            coverage: TokenCoverage::Covered,
            staleness: staleness(5),
            staleness_by_origin: vec![(eu, staleness(70)), (ap, None)],
        };
        RegionPair { requesting_region: eu, answering_region: us }.convert_staleness(&mut shard);
        assert_eq!(shard.staleness, staleness(70));
        assert_eq!(shard.staleness_by_origin, [(ap, None), (us, staleness(5))]);
        // The staleness relative to the requesting region is unknown if the answering region does
        // not report it.
        let mut without_origins = ShardReadStatus { staleness_by_origin: Vec::new(), ..shard };
        RegionPair { requesting_region: ap, answering_region: us }
            .convert_staleness(&mut without_origins);
        assert_eq!(
            (without_origins.staleness, without_origins.staleness_by_origin),
            (None, vec![(us, staleness(70))])
        );
    }
}
