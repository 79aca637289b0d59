//! Sends one batch to the cluster, and retries it with the same request id until every row has a
//! final answer.

use crate::{
    gateway_client::{ClientError, GatewayClient},
    gateway_error::GatewayError,
    request_id,
};
use proto::{backoff::Backoff, plural::counted, reason::ErrorReason, request::RequestId};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Code;
use wire::{packed, v1};

/// Approximate limit of a request in bytes. It is far below the limit of a message, so that several
/// requests in flight fit into a gateway's memory.
pub const BYTES_PER_REQUEST: usize = 4 << 20;

/// Timeouts for sending a batch.
#[derive(Debug, Clone, Copy)]
pub struct RetryLimits {
    /// The timeout of one call.
    pub call_timeout: Duration,
    /// The timeout of all calls and waits together. A batch that is not complete by then ends the
    /// load.
    pub total_timeout: Duration,
}

impl Default for RetryLimits {
    fn default() -> Self {
        Self { call_timeout: Duration::from_secs(20), total_timeout: Duration::from_mins(2) }
    }
}

const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The rows that have no final answer, because they were refused for a reason that can pass. A
/// shard without a primary or with a full disk refuses its rows, while others accept theirs.
fn temporary_refusals(response: &v1::WriteResponse) -> impl Iterator<Item = &v1::RejectedRow> {
    response
        .rejected
        .iter()
        .filter(|row| ErrorReason::from_name(&row.reason).is_some_and(ErrorReason::is_temporary))
}

/// The number of rows without a final answer.
pub fn count_unfinished_rows(response: &v1::WriteResponse) -> usize {
    response.unknown.len() + temporary_refusals(response).count()
}

/// The accepted events that no view can count.
#[derive(Debug, Clone, Default)]
pub struct UncountedEvents {
    pub count: u64,
    /// The number of the first such row in the input, and the cause.
    pub first: Option<(u64, v1::RejectedRow)>,
}

impl UncountedEvents {
    /// Adds a response. `number_of` maps a row of the request to its number in the input.
    pub fn add(&mut self, response: &v1::WriteResponse, number_of: impl Fn(u32) -> u64) {
        self.count += response.uncounted;
        if let Some(event) = &response.first_uncounted {
            let number = number_of(event.row);
            if self.first.as_ref().is_none_or(|(first, _)| number < *first) {
                self.first = Some((number, event.clone()));
            }
        }
    }

    pub fn to_warning(&self) -> Option<String> {
        let (number, event) = self.first.as_ref()?;
        Some(format!(
            "{} will not count in any view; the first is row {number}: {}",
            counted(self.count, "event"),
            event.message
        ))
    }
}

/// The refusal of a row that has no fault of its own.
pub fn find_refusal_of_valid_row(response: &v1::WriteResponse) -> Option<ClientError> {
    use ErrorReason::{
        EventTimeInFuture, EventTimeTooOld, InvalidRequest, MissingKey, TooLarge, WrongType,
    };
    let has_fault = |row: &&v1::RejectedRow| {
        let reason = ErrorReason::from_name(&row.reason);
        matches!(
            reason,
            Some(
                EventTimeInFuture
                    | EventTimeTooOld
                    | InvalidRequest
                    | MissingKey
                    | TooLarge
                    | WrongType
            )
        )
    };
    response
        .rejected
        .iter()
        .find(|row| !has_fault(row))
        .map(|row| ClientError::Refused(row_refusal(row)))
}

/// Sends the request until each row has a final answer. The cluster answers retries with the same
/// request id from its deduplication window, so no row is applied twice. An expired request id is
/// replaced by a new one.
pub async fn send(
    gateways: &GatewayClient,
    mut request: packed::WriteRequest,
    limits: RetryLimits,
) -> Result<v1::WriteResponse, ClientError> {
    match send_and_report(gateways, request.clone(), limits, |_| {}).await {
        Err(error) if error.reason() == Some(ErrorReason::RequestIdExpired) => {
            request.request_id = request_id::to_bytes(request_id::new_request_id());
            send_and_report(gateways, request, limits, |_| {}).await
        }
        outcome => outcome,
    }
}

/// Like [`send`], and passes each refusal that is retried to `report`, for people who wait. It never
/// replaces the request id, because events would then count again.
pub async fn send_and_report(
    gateways: &GatewayClient,
    request: packed::WriteRequest,
    limits: RetryLimits,
    mut report: impl FnMut(&GatewayError),
) -> Result<v1::WriteResponse, ClientError> {
    let started = Instant::now();
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        let outcome = gateways.write_packed(request.clone(), limits.call_timeout).await;
        let retry_after = match outcome {
            Ok(response)
                if count_unfinished_rows(&response) == 0
                    || started.elapsed() >= limits.total_timeout =>
            {
                return Ok(response);
            }
            Ok(response) => {
                if let Some(row) = temporary_refusals(&response).next() {
                    report(&row_refusal(row));
                }
                None
            }
            Err(error) if !error.is_retryable() || started.elapsed() >= limits.total_timeout => {
                return Err(error);
            }
            Err(ClientError::Refused(gateway_error)) => {
                report(&gateway_error);
                gateway_error.retry_after
            }
            Err(ClientError::Unreachable { .. }) => None,
        };
        // The server's hint is a lower bound. The backoff still grows, so that a client that is
        // always refused retries less often.
        let hint = retry_after.unwrap_or_default().min(MAX_BACKOFF);
        sleep(backoff.next_pause().max(hint)).await;
    }
}

/// The refusal of a row as that of a call.
fn row_refusal(row: &v1::RejectedRow) -> GatewayError {
    GatewayError {
        code: Code::Unavailable,
        reason: Some(row.reason.clone()),
        message: row.message.clone(),
        fields: Vec::new(),
        retry_after: None,
    }
}

/// Creates the request for a batch.
pub fn build_request(project: &str, rows: packed::ViewRows, id: RequestId) -> packed::WriteRequest {
    packed::WriteRequest {
        project: project.to_owned(),
        request_id: request_id::to_bytes(id),
        writes: vec![rows],
        ..Default::default()
    }
}
