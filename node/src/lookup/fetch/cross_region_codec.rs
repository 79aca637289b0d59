//! Encodes fetches between regions.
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
    client::{FetchClient, FetchError, too_large_error},
    codec::{DecodedResponse, FetchVersion, decode_response, encode_request},
    local_shards::{NodeFetchRequest, NodeFetchResponse, ShardReadStatus},
};
use crate::peer::message_header::{begin_message, finish_message, read_message};
use bytes::Bytes;
use proto::{
    codec::DecodeError,
    id::{ClusterId, RegionId},
};
use std::time::Duration;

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
    /// Encodes a request to another region.
    pub(super) fn encode_cross_region_request(
        node_fetch_request: &NodeFetchRequest,
        remaining: Duration,
        cluster: ClusterId,
    ) -> Bytes {
        let request = encode_request(
            node_fetch_request,
            FetchVersion::AllRegionsStaleness,
            cluster,
        );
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
        let (remaining, staleness) = (reader.u64()?, reader.u64()?);
        Ok(Self {
            remaining: Duration::from_micros(remaining),
            max_staleness: (staleness != ANY).then(|| Duration::from_micros(staleness)),
            request: reader.rest(),
        })
    }
}

impl CrossRegionResponse {
    /// Encodes the responses.
    #[must_use]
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
                    let shards = response.shards.iter_mut();
                    shards.for_each(|shard| regions.convert_staleness(shard));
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
        let staleness = shard
            .staleness_by_origin
            .iter()
            .find(|(origin, _)| *origin == self.requesting_region);
        let staleness = staleness.and_then(|(_, staleness)| *staleness);
        shard
            .staleness_by_origin
            .retain(|(origin, _)| *origin != self.requesting_region);
        shard
            .staleness_by_origin
            .push((self.answering_region, shard.staleness));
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
        RegionPair {
            requesting_region: eu,
            answering_region: us,
        }
        .convert_staleness(&mut shard);
        assert_eq!(shard.staleness, staleness(70));
        assert_eq!(shard.staleness_by_origin, [(ap, None), (us, staleness(5))]);
        // The staleness relative to the requesting region is unknown if the answering region does
        // not report it.
        let mut without_origins = ShardReadStatus {
            staleness_by_origin: Vec::new(),
            ..shard
        };
        RegionPair {
            requesting_region: ap,
            answering_region: us,
        }
        .convert_staleness(&mut without_origins);
        assert_eq!(
            (
                without_origins.staleness,
                without_origins.staleness_by_origin
            ),
            (None, vec![(us, staleness(70))])
        );
    }
}
