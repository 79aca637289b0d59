//! A client that executes operations, retries a write until its outcome is known, and records all
//! calls, and the gRPC channel that it uses.

use super::{
    lookup::build_lookup,
    write::{RecordedWrite, WriteMessage, build_requests},
};
use crate::{
    history::{
        FinalReadEvent, HexBytes, HistoryEvent, HistoryTime, LookupCallOutcome, ReadCell,
        ReadCellStatus, RecordEventError, RecordedRowWrite, Recorder, RejectedRow, RequestedCells,
        TokenBytes, WriteCallOutcome,
    },
    random::Random,
    workload::WorkloadSchema,
};
use hyper_util::rt::TokioIo;
use net::network::Network;
use proto::{id::ClusterId, request::RequestId, token::ConsistencyToken};
use std::{future::Future, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};
use tonic::{
    Request, Response,
    transport::{Channel, Endpoint, Error, Uri},
};
use tower::service_fn;
use wire::v1::feature_service_client::FeatureServiceClient;

/// How long a call waits for its response by default.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of attempts for a write.
const MAX_WRITE_ATTEMPTS: u32 = 4;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// How often an open connection is probed. A simulated network never resends messages that a
/// partition lost, so only a new connection makes progress.
const KEEP_ALIVE: Duration = Duration::from_millis(300);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_millis(500);

/// Creates a channel to `host:port`. The first call opens the connection. The channel reconnects
/// whenever the connection breaks.
pub fn create_channel(network: Arc<dyn Network>, address: &str) -> Result<Channel, Error> {
    let address = address.to_owned();
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let connector = service_fn(move |_: Uri| {
        let network = Arc::clone(&network);
        let address = address.clone();
        async move { network.connect(&address).await.map(TokioIo::new) }
    });
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// The clock of the history: time since it began.
pub type HistoryClock = Arc<dyn Fn() -> HistoryTime + Send + Sync>;

/// How a lookup ended. The history contains the details.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupCompletion {
    /// It returned values.
    Answered {
        /// The number of values with status `UNAVAILABLE`.
        unavailable_count: usize,
    },
    /// It returned `STALE`.
    Stale,
    /// It returned another error or no response.
    Failed(String),
}

/// How a write ended after all its attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteCompletion {
    /// Every row was acknowledged or permanently rejected.
    Acknowledged,
    /// At least one request was refused completely.
    Refused,
    /// At least one row has no known outcome.
    Unknown,
}

/// A client that records its calls in a history.
pub struct RecordingClient {
    gateways: Vec<FeatureServiceClient<Channel>>,
    /// The index of the gateway that the next call uses.
    current_gateway: usize,
    call_timeout: Duration,
    schema: WorkloadSchema,
    recorder: Recorder,
    clock: HistoryClock,
    cluster: ClusterId,
    random: Random,
    /// A token that covers everything that this client has read and written.
    token: ConsistencyToken,
}

impl RecordingClient {
    /// Creates a client of the gateway behind `channel`. `random` decides how long it waits before
    /// retries.
    pub fn new(
        channel: Channel,
        schema: WorkloadSchema,
        recorder: Recorder,
        clock: HistoryClock,
        cluster: ClusterId,
        random: Random,
    ) -> Self {
        Self {
            gateways: vec![FeatureServiceClient::new(channel)],
            current_gateway: 0,
            call_timeout: CALL_TIMEOUT,
            schema,
            recorder,
            clock,
            cluster,
            random,
            token: ConsistencyToken::default(),
        }
    }

    /// Adds gateways. A write without an outcome is retried at the next one.
    #[must_use]
    pub fn with_gateways(mut self, channels: impl IntoIterator<Item = Channel>) -> Self {
        let more = channels.into_iter().map(FeatureServiceClient::new);
        self.gateways.extend(more);
        self
    }

    /// Sets how long a call waits for its response.
    #[must_use]
    pub const fn with_call_timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = timeout;
        self
    }

    /// The index of the gateway that the next call uses.
    pub const fn gateway(&self) -> usize {
        self.current_gateway
    }

    /// Selects the gateway for the next calls.
    ///
    /// # Panics
    /// If there is no such gateway.
    pub fn select_gateway(&mut self, gateway: usize) {
        assert!(gateway < self.gateways.len(), "no gateway {gateway}");
        self.current_gateway = gateway;
    }

    /// A token that covers everything that this client has read and written.
    pub const fn token(&self) -> &ConsistencyToken {
        &self.token
    }

    /// Writes `rows`. The request ids consist of `wall_millis`, the wall clock, and random bits that are
    /// seeded with `request_id_seed`.
    pub async fn write(
        &mut self,
        request_id_seed: u128,
        rows: Vec<RecordedRowWrite>,
        wall_millis: u64,
    ) -> Result<WriteCompletion, RecordEventError> {
        let mut random = Random::from_seed(request_id_seed as u64);
        let next_request_id = || RequestId::from_parts(wall_millis, random.next_u128());
        let mut completion = WriteCompletion::Acknowledged;
        for recorded_write in build_requests(&self.schema, rows, next_request_id) {
            completion = completion.max(self.send_with_retries(&recorded_write).await?);
        }
        Ok(completion)
    }

    /// Sends a request until its outcome is known, at most [`MAX_WRITE_ATTEMPTS`] times.
    async fn send_with_retries(
        &mut self,
        write: &RecordedWrite,
    ) -> Result<WriteCompletion, RecordEventError> {
        for attempt in 1..=MAX_WRITE_ATTEMPTS {
            let completion = self.send_once(write).await?;
            if completion != WriteCompletion::Unknown {
                return Ok(completion);
            }
            self.current_gateway = (self.current_gateway + 1) % self.gateways.len();
            let pause = self.random.next_in(10_000..300_000 * u64::from(attempt));
            sleep(Duration::from_micros(pause)).await;
        }
        Ok(WriteCompletion::Unknown)
    }

    async fn send_once(
        &mut self,
        write: &RecordedWrite,
    ) -> Result<WriteCompletion, RecordEventError> {
        let rows = write.rows.clone();
        let call = self.recorder.record_write_call((self.clock)(), write.id, rows, None)?;
        let mut client = self.client();
        let call_timeout = self.call_timeout;
        let response = match write.message.clone() {
            WriteMessage::Write(message) => {
                with_timeout(call_timeout, client.write(with_deadline(call_timeout, message))).await
            }
            WriteMessage::Delete(message) => {
                with_timeout(call_timeout, client.delete(with_deadline(call_timeout, message)))
                    .await
            }
        };
        let outcome = write.outcome(response);
        let completion = match &outcome {
            WriteCallOutcome::Acknowledged(acknowledgement) => {
                self.merge_token(acknowledgement.token.as_ref());
                // Rows that this attempt could not write have no outcome yet.
                let is_permanent = RejectedRow::is_permanent;
                if acknowledgement.unknown.is_empty()
                    && acknowledgement.rejected.iter().all(is_permanent)
                {
                    WriteCompletion::Acknowledged
                } else {
                    WriteCompletion::Unknown
                }
            }
            WriteCallOutcome::Refused(_) => WriteCompletion::Refused,
            WriteCallOutcome::Unknown(_) => WriteCompletion::Unknown,
        };
        self.recorder.record_write_response((self.clock)(), call, outcome)?;
        Ok(completion)
    }

    /// Looks up `cells`. If `with_token` is set, the lookup carries the client's token.
    pub async fn look_up(
        &mut self,
        cells: &[RequestedCells],
        with_token: bool,
    ) -> Result<LookupCompletion, RecordEventError> {
        let token = if with_token { self.encode_token() } else { None };
        let event_times = self.random.next_chance(50);
        let lookup = build_lookup(&self.schema, cells, token.as_ref(), event_times);
        let issued_at = (self.clock)();
        let call =
            self.recorder.record_lookup_call(issued_at, lookup.requested_cells.clone(), token)?;
        let call_timeout = self.call_timeout;
        let mut client = self.client();
        let call_future = client.lookup(with_deadline(call_timeout, lookup.message.clone()));
        let response = with_timeout(call_timeout, call_future).await;
        let outcome = lookup.outcome(response);
        let completion = to_lookup_completion(&outcome);
        if let LookupCallOutcome::Values(values) = &outcome {
            self.merge_token(values.token.as_ref());
        }
        self.recorder.record_lookup_response((self.clock)(), call, outcome)?;
        Ok(completion)
    }

    /// Reads rows at the end of a run. Retries until the gateway returns them. `replica` is the
    /// name of the replica in the history. Returns the last error if this takes longer than
    /// `time_limit`.
    pub async fn read_final_state(
        &mut self,
        cells: &[RequestedCells],
        replica: &str,
        time_limit: Duration,
    ) -> Result<(), String> {
        let lookup = build_lookup(&self.schema, cells, None, true);
        let mut last_error = String::from("no answer");
        let mut client = self.client();
        let call_timeout = self.call_timeout;
        let reading = async {
            loop {
                let began_at = (self.clock)();
                let call_future =
                    client.lookup(with_deadline(call_timeout, lookup.message.clone()));
                let response = with_timeout(call_timeout, call_future).await;
                match lookup.outcome(response) {
                    LookupCallOutcome::Values(values) => return (began_at, values.rows),
                    LookupCallOutcome::Stale => last_error = "stale".into(),
                    LookupCallOutcome::Failed(failure) => last_error = failure,
                }
                sleep(Duration::from_millis(100)).await;
            }
        };
        let Ok((time, rows)) = timeout(time_limit, reading).await else {
            return Err(format!(
                "the final read of {replica} did not succeed within {time_limit:?}: {last_error}"
            ));
        };
        self.record_final_reads(replica, time, lookup.requested_cells, rows)
            .map_err(|error| error.to_string())
    }

    fn record_final_reads(
        &self,
        replica: &str,
        began_at: HistoryTime,
        requested_cells: Vec<RequestedCells>,
        rows: Vec<Vec<ReadCell>>,
    ) -> Result<(), RecordEventError> {
        for (requested_cells, cells) in requested_cells.into_iter().zip(rows) {
            let read = FinalReadEvent {
                replica: replica.to_owned(),
                began: began_at,
                wanted: requested_cells,
                cells,
            };
            self.recorder.record_event((self.clock)(), HistoryEvent::FinalRead(read))?;
        }
        Ok(())
    }

    fn client(&self) -> FeatureServiceClient<Channel> {
        self.gateways[self.current_gateway].clone()
    }

    fn encode_token(&self) -> Option<TokenBytes> {
        if self.token.is_empty() {
            return None;
        }
        Some(HexBytes::from_slice(&self.token.encode(self.cluster)))
    }

    /// Merges a returned token into the client's token. An invalid token is not merged, but the
    /// history contains it and the checker reports it.
    fn merge_token(&mut self, token: Option<&TokenBytes>) {
        if let Some(Ok(token)) =
            token.map(|token| ConsistencyToken::decode(token.as_slice(), self.cluster))
        {
            self.token.merge(&token);
        }
    }
}

fn to_lookup_completion(outcome: &LookupCallOutcome) -> LookupCompletion {
    match outcome {
        LookupCallOutcome::Values(values) => {
            let unavailable = values
                .rows
                .iter()
                .flatten()
                .filter(|cell| cell.status == ReadCellStatus::Unavailable);
            LookupCompletion::Answered { unavailable_count: unavailable.count() }
        }
        LookupCallOutcome::Stale => LookupCompletion::Stale,
        LookupCallOutcome::Failed(reason) => LookupCompletion::Failed(reason.clone()),
    }
}

fn with_deadline<T>(timeout: Duration, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

async fn with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, tonic::Status>>,
) -> Result<T, tonic::Status> {
    // The channel ends a call if the response does not start within `limit`. This timeout ends a
    // call whose response starts but does not finish.
    match timeout(2 * limit, call).await {
        Ok(response) => response.map(Response::into_inner),
        Err(_) => Err(tonic::Status::deadline_exceeded(
            "the client's timeout expired before the response was complete",
        )),
    }
}
