//! Step 5 of a lookup: creates the response, or the error `STALE` if the caller does not accept
//! stale data.

use super::{assemble::EncodedColumns, fetch::FetchResponse, plan::response_too_large_error};
use crate::{environment::MonotonicInstant, error::ApiError};
use bytes::Bytes;
use prost::Message as _;
use proto::{
    id::{Revision, ShardId},
    limits::MESSAGE_BYTES,
    reason::{ErrorReason, RequestError},
};
use std::time::Duration;
use wire::packed;

/// The size of the flag and the length that precede a message in gRPC.
pub const FRAME_HEADER_BYTES: usize = 5;

/// An encoded response, with the header that precedes a message in gRPC.
#[derive(Debug, Clone)]
pub struct EncodedResponse(Bytes);

impl EncodedResponse {
    /// Completes a message. `bytes` has space for the header, and then the encoded columns. `rest`
    /// has all other fields.
    pub(super) fn new(mut bytes: Vec<u8>, rest: &packed::LookupResponse) -> Result<Self, ApiError> {
        rest.encode(&mut bytes)
            .expect("a vector has space for any message");
        let length = bytes.len() - FRAME_HEADER_BYTES;
        if length > MESSAGE_BYTES {
            return Err(response_too_large_error());
        }
        let length = u32::try_from(length).expect("the length was checked");
        bytes[1..FRAME_HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
        Ok(Self(bytes.into()))
    }

    /// Returns the message with its header.
    #[must_use]
    pub fn into_frame(self) -> Bytes {
        self.0
    }

    /// Returns the size of the message.
    #[must_use]
    pub fn message_bytes(&self) -> usize {
        self.0.len() - FRAME_HEADER_BYTES
    }

    /// Decodes the message. The values are not copied.
    #[must_use]
    pub fn decode(&self) -> packed::LookupResponse {
        let message = self.0.slice(FRAME_HEADER_BYTES..);
        packed::LookupResponse::decode(message).expect("the gateway encoded the message itself")
    }
}

/// The facts that a response reports in addition to its columns.
#[derive(Debug)]
pub struct ResponseContext<'a> {
    /// The region of this gateway.
    pub region: &'a str,
    /// The revision of the plan.
    pub revision: Revision,
    pub row_count: usize,
    /// The staleness limit of the request.
    pub max_staleness: Option<Duration>,
    /// The current time of the monotonic clock, to which the instants in [`FetchResponse`] refer.
    pub now_micros: u64,
}

/// Creates the response.
pub fn respond(
    on_stale: packed::OnStale,
    columns: EncodedColumns,
    fetch_response: FetchResponse,
    context: ResponseContext<'_>,
) -> Result<EncodedResponse, ApiError> {
    // This staleness includes the gateway's own waiting time, which the replicas could not know.
    let staleness_of =
        |moment: Option<MonotonicInstant>| moment.map(|moment| moment.age(context.now_micros));
    let exceeds_limit = |moment: Option<MonotonicInstant>| {
        let limit = context.max_staleness;
        limit.is_some_and(|limit| staleness_of(moment).is_none_or(|age| age > limit))
    };
    let origins = fetch_response.complete_as_of.iter();
    let stale_origins: Vec<String> = origins
        .filter(|(_, moment)| exceeds_limit(*moment))
        .map(|(origin, moment)| format!("{origin} {}", format_staleness(staleness_of(*moment))))
        .collect();
    let is_stale = fetch_response.is_stale || !stale_origins.is_empty();
    if is_stale && on_stale == packed::OnStale::Fail {
        return Err(stale_error(&stale_origins, &fetch_response.failed_shards));
    }
    let staleness = fetch_response
        .complete_as_of
        .into_iter()
        .map(|(origin, moment)| {
            let micros =
                staleness_of(moment).map(|age| u64::try_from(age.as_micros()).unwrap_or(u64::MAX));
            packed::OriginStaleness { origin, micros }
        });
    let region = fetch_response.regions.first();
    let region = region.map_or(context.region, String::as_str).to_owned();
    let mut fetched_from = fetch_response.regions;
    fetched_from.retain(|region| region != context.region);
    let rest = packed::LookupResponse {
        // The columns and the matrix are already encoded.
        columns: Vec::new(),
        matrix: Bytes::new(),
        statuses: columns.arrays.statuses,
        times: columns.arrays.times,
        row_count: u32::try_from(context.row_count).expect("rows of a lookup are limited"),
        region,
        revision: context.revision.0,
        stale: is_stale,
        staleness: staleness.collect(),
        token: fetch_response.token,
        fetched_from,
        excluded_regions: fetch_response.excluded_regions,
    };
    EncodedResponse::new(columns.bytes, &rest)
}

fn format_staleness(staleness: Option<Duration>) -> String {
    staleness.map_or_else(|| "unknown".to_owned(), crate::http::format_seconds)
}

/// The error for a stale response. It names the shards that could not be read, or the origins whose
/// data is too stale.
fn stale_error(stale_origins: &[String], failed_shards: &[(ShardId, RequestError)]) -> ApiError {
    if let Some((shard, error)) = failed_shards.first() {
        let count = failed_shards.len();
        let message = format!(
            "{count} of the shards that the lookup needs could not be read by the deadline, for example shard {shard} \
             ({}), so the response may be staler than the token or max_staleness allows; try again, or use \
             on_stale: serve",
            error.message
        );
        return ApiError::new(ErrorReason::Stale, message);
    }
    let details = match stale_origins {
        [] => String::new(),
        origins => format!(" (staleness: {})", origins.join(", ")),
    };
    let message = format!(
        "no replica was as fresh as the token or max_staleness requires by the deadline{details}; \
         use a longer deadline, or on_stale: serve"
    );
    ApiError::new(ErrorReason::Stale, message)
}
