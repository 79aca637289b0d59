//! The JSON response of a write.

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use proto::{
    conversion::value_text::{encode_bytes, format_timestamp},
    request::RequestId,
};
use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use wire::packed;

pub struct WriteJsonResponse {
    pub response: packed::WriteResponse,
    /// Whether the request had several writes, so that a rejected row needs the index of its write.
    pub has_several_writes: bool,
}

/// The result of a write or deletion.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "WriteResponse")]
pub struct WriteResponseBody<'a> {
    request_id: String,
    /// The number of rows that are durable, including superseded, expired and erased ones, and
    /// duplicates.
    accepted: u64,
    /// The number of accepted rows that changed nothing, because a newer event is already stored,
    /// and of deletions that left newer values.
    superseded: u64,
    /// The latest event time that superseded a row; null if there is none. A row with a later event
    /// time takes effect.
    superseded_by: Option<String>,
    /// The number of accepted rows that lookups do not return, because they are older than the ttl
    /// of their view. They do not count as superseded.
    expired: u64,
    /// How many of the accepted rows were dropped, because an erasure blocks their keys.
    erased: u64,
    /// How many of the accepted events were dropped, because their stream already had an event with
    /// the same `event_id`.
    duplicates: u64,
    /// The number of accepted events that no view can count, for example because their join keys
    /// are null.
    uncounted: u64,
    /// The first of those events, and the reason; null if there is none.
    first_uncounted: Option<RejectedRowBody<'a>>,
    rejected: Vec<RejectedRowBody<'a>>,
    /// The rows without a result by the deadline, numbered over all writes. Retry with the same
    /// request_id.
    unknown: &'a [u32],
    /// The region that accepted the write. It is the gateway's region, unless that region accepted
    /// none of the rows.
    region: &'a str,
    /// Other regions that accepted rows, because the gateway's region does not hold them or had no
    /// primary for them.
    forwarded_to: &'a [String],
    /// The number of replicas in the region that hold the write.
    copies: u32,
    /// The regions that hold all of the write.
    confirmed: &'a [String],
    /// A token for later reads that must reflect this write.
    token: String,
}

/// One row that was rejected, or that no view can count.
#[derive(Serialize, JsonSchema)]
struct RejectedRowBody<'a> {
    /// The index in `writes`; omitted if the request had a single view.
    #[serde(skip_serializing_if = "Option::is_none")]
    write: Option<u32>,
    row: u32,
    reason: &'a str,
    field: &'a str,
    message: &'a str,
}

impl WriteJsonResponse {
    /// The status of a response without an accepted row. It is not a success, because many clients
    /// check nothing else.
    pub const STATUS_WITHOUT_ACCEPTED_ROWS: StatusCode = StatusCode::BAD_REQUEST;

    fn describe_row<'a>(&self, row: &'a packed::RejectedRow) -> RejectedRowBody<'a> {
        RejectedRowBody {
            write: self.has_several_writes.then_some(row.write),
            row: row.row,
            reason: &row.reason,
            field: &row.field,
            message: &row.message,
        }
    }
}

impl IntoResponse for WriteJsonResponse {
    fn into_response(self) -> Response {
        let status = if self.response.accepted > 0 {
            StatusCode::OK
        } else {
            Self::STATUS_WITHOUT_ACCEPTED_ROWS
        };
        (status, Json(self)).into_response()
    }
}

impl Serialize for WriteJsonResponse {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let response = &self.response;
        let id = RequestId::from_bytes(&response.request_id).map(|id| id.to_string());
        WriteResponseBody {
            request_id: id.unwrap_or_default(),
            accepted: response.accepted,
            superseded: response.superseded,
            superseded_by: response.superseded_by_us.and_then(format_timestamp),
            expired: response.expired,
            erased: response.erased,
            duplicates: response.duplicates,
            uncounted: response.uncounted,
            first_uncounted: response.first_uncounted.as_ref().map(|row| self.describe_row(row)),
            rejected: response.rejected.iter().map(|row| self.describe_row(row)).collect(),
            unknown: &response.unknown,
            region: &response.region,
            forwarded_to: &response.forwarded_to,
            copies: response.copies,
            confirmed: &response.confirmed,
            token: encode_bytes(&response.token),
        }
        .serialize(serializer)
    }
}
