//! Clients in several regions that write the same rows and check what they read. They run against
//! real processes and in the simulation. [`expected_state`] predicts the final content of each row,
//! whatever faults occur.
//!
//! | client | task |
//! |---|---|
//! | `writing` | writes and deletes rows that other regions write too, with newer and older event times |
//! | `counting` | counts the same items in all regions, with repeated and reordered requests |
//! | `probing` | writes in one region, and reads in another one with and without the token |

pub(crate) mod calls;
mod counting;
pub mod expected_state;
mod probing;
mod writing;

use crate::{client::HistoryClock, history::HistoryTime, random::Random};
use anyhow::Result;
use calls::RegionGateways;
use counting::JobCounts;
use expected_state::{ExpectedState, FEATURES};
use parking_lot::Mutex;
pub use probing::{ProbeOutcome, TokenReadOutcome};
use proto::request::RequestId;
use std::{
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, time::timeout};
use tonic::transport::Channel;

/// The names of the regions. Clients refer to a region by its index.
pub const REGIONS: [&str; 3] = ["a", "b", "c"];
/// The project of all rows.
pub const PROJECT: &str = "regions";
/// The views that the clients write.
pub const DEFINITIONS: &str = "
project: regions
entities:
  - { name: item, keys: [{ name: id, type: int64 }] }
views:
  - { name: state, entity: item, features: [{ name: a, type: int64 }, { name: b, type: int64 }] }
  - { name: counts, entity: item, features: [{ name: n, type: int64, combine: sum }] }
  - { name: probes, entity: item, features: [{ name: value, type: int64 }] }
";
/// Request ids are dated back by this time, because a node refuses request ids from the future and
/// its clock may be slow.
pub(crate) const REQUEST_ID_OFFSET: Duration = Duration::from_secs(20);
/// The number of rows per final read.
const ROWS_PER_READ: usize = 2_000;
/// The maximum number of reported errors per region.
const MAX_REPORTED_ERRORS: usize = 5;

pub(crate) fn new_request_id(wall_micros: u64, random: &mut Random) -> Vec<u8> {
    let millis = (wall_micros - REQUEST_ID_OFFSET.as_micros() as u64) / 1_000;
    RequestId::from_parts(millis, random.next_u128()).as_bytes().to_vec()
}

/// The size of the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConflictWorkloadConfig {
    /// The seed of the clients.
    pub seed: u64,
    /// The number of rows that the writers of all regions write again and again.
    pub row_count: usize,
    /// The number of writers per region.
    pub writers_per_region: usize,
    /// The maximum number of rows that all writers together write per second.
    pub rows_per_second: u64,
    /// The number of rows per request; at least 10.
    pub rows_per_request: usize,
    /// The number of probes from each region to each other region.
    pub probes_per_region_pair: usize,
    /// How long probes and counting jobs pause between two rounds.
    pub pause: Duration,
}

/// Connects to the gateway of a region, given by its index. Each client creates its own channels.
pub type GatewayConnector = Arc<dyn Fn(usize) -> Result<Channel> + Send + Sync>;

/// The environment in which the clients run.
pub struct LoadEnvironment {
    /// The time since the run began.
    pub clock: HistoryClock,
    /// Microseconds since 1970 at the beginning of the run.
    pub wall_at_start: u64,
    /// Connects to the gateways of the regions.
    pub connect: GatewayConnector,
    /// Becomes `true` when the load must stop.
    pub stop: watch::Receiver<bool>,
}

/// A write request of which a region acknowledged all rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcknowledgedRequest {
    /// The index of the region whose gateway answered.
    pub region: usize,
    /// When the request was sent.
    pub sent_at: HistoryTime,
    /// When its response arrived.
    pub answered_at: HistoryTime,
}

/// A client of the workload. It runs until the load stops.
pub type ConflictClient = Pin<Box<dyn Future<Output = Result<()>> + Send>>;

/// The state that all clients share.
pub struct ConflictWorkload {
    config: ConflictWorkloadConfig,
    environment: LoadEnvironment,
    expected_state: ExpectedState,
    acknowledged_row_count: AtomicU64,
    job_counts: JobCounts,
    acknowledged_requests: Mutex<Vec<AcknowledgedRequest>>,
    probe_outcomes: Mutex<Vec<ProbeOutcome>>,
    violations: Mutex<Vec<String>>,
}

impl ConflictWorkload {
    /// Creates a workload before any row is written.
    pub fn new(config: ConflictWorkloadConfig, environment: LoadEnvironment) -> Arc<Self> {
        Arc::new(Self {
            config,
            environment,
            expected_state: ExpectedState::with_rows(config.row_count),
            acknowledged_row_count: AtomicU64::new(0),
            job_counts: JobCounts::default(),
            acknowledged_requests: Mutex::default(),
            probe_outcomes: Mutex::default(),
            violations: Mutex::default(),
        })
    }

    /// Creates all clients. The views must be defined in every region before a client runs.
    pub fn clients(self: &Arc<Self>) -> Vec<ConflictClient> {
        let mut clients: Vec<ConflictClient> = Vec::new();
        let ConflictWorkloadConfig {
            writers_per_region: writers,
            probes_per_region_pair: probes,
            ..
        } = self.config;
        for region in 0..REGIONS.len() {
            for number in 0..writers {
                clients.push(Box::pin(writing::run(Arc::clone(self), region, number)));
            }
            clients.push(Box::pin(counting::run(Arc::clone(self), region)));
            for other in (0..REGIONS.len()).filter(|other| *other != region) {
                for number in 0..probes {
                    clients.push(Box::pin(probing::run(Arc::clone(self), region, other, number)));
                }
            }
        }
        clients
    }

    fn now(&self) -> HistoryTime {
        (self.environment.clock)()
    }

    pub(crate) fn wall_micros(&self) -> u64 {
        self.environment.wall_at_start + self.now().0
    }

    pub(crate) fn is_load_over(&self) -> bool {
        *self.environment.stop.borrow()
    }

    /// Waits for `length`, or until the load stops.
    pub(crate) async fn pause(&self, length: Duration) {
        let mut stop = self.environment.stop.clone();
        // Both a timeout and the end of the load end the pause.
        let _ = timeout(length, stop.wait_for(|stop| *stop)).await;
    }

    pub(crate) fn random_for(&self, purpose: &str) -> Random {
        Random::for_purpose(self.config.seed, purpose)
    }

    pub(crate) fn next_request_id(&self, random: &mut Random) -> Vec<u8> {
        new_request_id(self.wall_micros(), random)
    }

    fn count_acknowledged_rows(&self, row_count: usize) {
        self.acknowledged_row_count.fetch_add(row_count as u64, Ordering::Relaxed);
    }

    /// Records that the gateway of a region acknowledged all rows of a write request that was sent
    /// at `sent_at`.
    fn record_acknowledgement(&self, region: usize, sent_at: HistoryTime) {
        let mut requests = self.acknowledged_requests.lock();
        // The time is read while the lock is held, so the entries are in chronological order.
        let answered_at = self.now();
        requests.push(AcknowledgedRequest { region, sent_at, answered_at });
    }

    /// Reports a violation that a client saw.
    pub(crate) fn report_violation(&self, violation: String) {
        self.violations.lock().push(violation);
    }

    /// The number of acknowledged rows.
    pub fn acknowledged_row_count(&self) -> u64 {
        self.acknowledged_row_count.load(Ordering::Relaxed)
    }

    /// The acknowledged write requests of a region, in chronological order.
    pub fn acknowledged_requests(&self, region: usize) -> Vec<AcknowledgedRequest> {
        let requests = self.acknowledged_requests.lock();
        requests.iter().filter(|rows| rows.region == region).copied().collect()
    }

    /// The results of the probes whose read without a token was sent in this time range.
    pub fn probe_outcomes(&self, from: HistoryTime, to: HistoryTime) -> Vec<ProbeOutcome> {
        let outcomes = self.probe_outcomes.lock();
        outcomes
            .iter()
            .filter(|outcome| outcome.read_at >= from && outcome.read_at < to)
            .cloned()
            .collect()
    }

    /// Returns the violations that clients saw since the last call.
    pub fn take_violations(&self) -> Vec<String> {
        std::mem::take(&mut self.violations.lock())
    }

    /// The number of features whose last writes have an unknown outcome.
    pub fn unresolved_feature_count(&self) -> usize {
        self.expected_state.unresolved_feature_count()
    }

    /// The total count of each item over all regions, which every region must return.
    pub fn total_counts(&self) -> Vec<i64> {
        self.job_counts.total_counts()
    }

    /// Reads all rows and counts in a region that has received all writes, and returns the errors
    /// in them.
    pub async fn verify_region(&self, region: usize) -> Result<Vec<String>> {
        let mut gateways = RegionGateways::connect(self)?;
        let mut errors = Vec::new();
        let rows: Vec<usize> = (0..self.expected_state.row_count()).collect();
        for row_batch in rows.chunks(ROWS_PER_READ) {
            let keys: Vec<i64> = row_batch.iter().map(|row| *row as i64).collect();
            let features = FEATURES.map(|feature| format!("state:{feature}"));
            let read = gateways.read_with_retries(region, &features, &keys).await?;
            let mismatches = row_batch.iter().zip(read).filter_map(|(row, values)| {
                let values = [values[0], values[1]];
                self.expected_state.find_mismatch(*row, values)
            });
            errors.extend(mismatches);
        }
        let items = JobCounts::items();
        let expected_counts = self.total_counts();
        let returned_rows =
            gateways.read_with_retries(region, &["counts:n".into()], &items).await?;
        for ((item, values), expected) in items.iter().zip(returned_rows).zip(expected_counts) {
            if values[0] != Some(expected) {
                errors.push(format!(
                    "item {item} was counted {expected} times, but was read as {values:?}"
                ));
            }
        }
        let error_count = errors.len();
        errors.truncate(MAX_REPORTED_ERRORS);
        if error_count > MAX_REPORTED_ERRORS {
            errors.push(format!("and {} more", error_count - MAX_REPORTED_ERRORS));
        }
        Ok(errors)
    }
}
