//! The state that all clients of a load share.

use super::{LoadConfig, WORKLOAD_SCHEMA};
use crate::{
    availability_checker::{LookupRecord, LookupResult, WriteAck},
    clock::RunClock,
};
use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use proto::id::ClusterId;
use sim::{
    client::{LookupCompletion, RecordingClient},
    history::{HistoryTime, Recorder},
    random::Random,
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};
use tonic::transport::{Channel, Endpoint};

/// How long a client waits for a response. The timeout is long because the machine may be busy.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The configuration, the clock, the gateways and the records of a load.
pub struct LoadContext {
    pub config: LoadConfig,
    /// Records the history.
    pub recorder: Recorder,
    pub clock: RunClock,
    pub(super) cluster: ClusterId,
    /// The gRPC addresses of all nodes.
    pub(super) addresses: Vec<String>,
    pub(super) gateway_count: usize,
    /// Becomes `true` when clients must stop.
    pub(super) stop: watch::Receiver<bool>,
    pub(super) lookups: Mutex<Vec<LookupRecord>>,
    pub(super) write_acks: Mutex<Vec<WriteAck>>,
}

impl LoadContext {
    /// The number of gateways that the clients use. Nodes that join later are only read at the end
    /// of the run.
    pub const fn gateway_count(&self) -> usize {
        self.gateway_count
    }

    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Whether clients must stop.
    pub fn is_load_over(&self) -> bool {
        *self.stop.borrow()
    }

    /// Waits for `length`, or until the load ends.
    pub async fn pause(&self, length: Duration) {
        let mut stop = self.stop.clone();
        // Both a timeout and the end of the load end the pause.
        let _ = timeout(length, stop.wait_for(|stop| *stop)).await;
    }

    /// Creates a random generator for one purpose from the seed of the load.
    pub fn random_for(&self, purpose: &str) -> Random {
        Random::for_purpose(self.config.seed, purpose)
    }

    /// Creates a channel to a gateway. The first call connects it, and it reconnects when the
    /// connection breaks.
    pub fn create_channel(&self, gateway: usize) -> Result<Channel> {
        let address = &self.addresses[gateway];
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.with_context(|| format!("call {address}"))?;
        Ok(endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy())
    }

    /// Creates a client that uses one gateway only. `purpose` seeds its pauses.
    pub fn create_client(&self, gateway: usize, purpose: &str) -> Result<RecordingClient> {
        let clock = self.clock;
        let client = RecordingClient::new(
            self.create_channel(gateway)?,
            WORKLOAD_SCHEMA,
            self.recorder.clone(),
            Arc::new(move || clock.now()),
            self.cluster,
            self.random_for(&format!("pauses of {purpose} {gateway}")),
        );
        Ok(client.with_call_timeout(CALL_TIMEOUT))
    }

    /// Creates a client that can use all gateways and selects one by its index.
    pub fn create_multi_gateway_client(&self, purpose: &str) -> Result<RecordingClient> {
        let others = (1..self.gateway_count()).map(|gateway| self.create_channel(gateway));
        let others = others.collect::<Result<Vec<_>>>()?;
        Ok(self.create_client(0, purpose)?.with_gateways(others))
    }

    /// Records a lookup that has just ended and was sent at `sent_at`.
    pub fn record_lookup(&self, gateway: usize, sent_at: HistoryTime, result: LookupResult) {
        let answered_at = self.clock.now();
        self.lookups.lock().push(LookupRecord { gateway, sent_at, answered_at, result });
    }

    /// Records an acknowledgement that a shard writer has just received for a write sent at
    /// `sent_at`.
    pub fn record_ack(&self, writer: usize, sent_at: HistoryTime) {
        let mut acks = self.write_acks.lock();
        // The clock is read while the lock is held, so the acknowledgements are in chronological
        // order.
        let acknowledged_at = self.clock.now();
        acks.push(WriteAck { writer, sent_at, acknowledged_at });
    }

    /// All recorded acknowledgements.
    pub fn write_acks(&self) -> Vec<WriteAck> {
        self.write_acks.lock().clone()
    }

    /// A number that differs for each workload generator, so no two of them write the same values.
    pub const fn workload_client_number(&self, gateway: usize, number: u64) -> u64 {
        let clients_per_gateway =
            self.config.mixed_clients_per_gateway + self.config.persistent_writers_per_gateway;
        gateway as u64 * clients_per_gateway + number
    }

    /// All recorded lookups.
    pub fn lookups(&self) -> Vec<LookupRecord> {
        self.lookups.lock().clone()
    }
}

/// Converts the result of a lookup for the availability checker.
pub fn to_lookup_result(completion: LookupCompletion) -> LookupResult {
    match completion {
        LookupCompletion::Answered { unavailable_count: 0 } => LookupResult::Complete,
        LookupCompletion::Answered { unavailable_count: unavailable } => {
            LookupResult::Unavailable(unavailable)
        }
        LookupCompletion::Stale => LookupResult::Stale,
        LookupCompletion::Failed(reason) => LookupResult::Failed(reason),
    }
}
