//! The operator of a simulated cluster of regions. It waits until the regions are formed and starts
//! the load. After the faults it checks that every region has received all writes and returns
//! correct rows.

use super::{
    FORMATION_TIME, HOST_COUNT, REGION_SIZES,
    changelog::{self, Changelog},
    erasure::{self, Erasures},
    events::{self, EventFeed},
    gateway_address, hosts_in_region, replacement, residency,
};
use crate::{
    conflicts::{ConflictWorkload, DEFINITIONS, PROJECT, REGIONS},
    faults::Host,
    shared_history,
    simulation::node,
};
use std::{cell::Cell, error::Error, rc::Rc, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use wire::v1::{
    Features, KeyColumn, LagRequest, LagResponse, LookupRequest, OnUnavailable, StatusRequest,
    VerifyRequest, VerifyResult, admin_service_client::AdminServiceClient,
    feature_service_client::FeatureServiceClient, lookup_request::Select,
};

/// How long after the load clients may take to finish their last operations.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(60);
/// How long after that the regions may take to receive all writes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const ERASER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it may take until a consistency check can compare all replicas.
const CONSISTENCY_CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit for all checks after the load.
pub const CHECKS_TIMEOUT: Duration = Duration::from_secs(300);
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

type BoxError = Box<dyn Error>;

/// The operator of a run.
pub struct MultiRegionOperator {
    /// When the load ends.
    pub load_end: Duration,
    /// The workload, which also collects the violations.
    pub workload: Arc<ConflictWorkload>,
    pub changelog: Arc<Changelog>,
    pub events: Arc<EventFeed>,
    pub erasures: Option<Arc<Erasures>>,
    pub has_only_events: bool,
    /// Starts the load.
    pub start_load: watch::Sender<bool>,
    /// Stops the load.
    pub stop_load: watch::Sender<bool>,
    /// The number of running clients.
    pub running_clients: Rc<Cell<usize>>,
}

impl MultiRegionOperator {
    /// Runs until all checks have finished. Returns an error if the regions do not reach an
    /// expected state in time.
    pub async fn run(self) -> Result<(), BoxError> {
        let start = Instant::now();
        let form_regions = async {
            let common = [
                DEFINITIONS,
                replacement::DEFINITIONS,
                residency::DEFINITIONS,
                changelog::DEFINITIONS,
                events::DEFINITIONS,
            ];
            let of_erasures = self.erasures.is_some().then_some(erasure::DEFINITIONS);
            for definitions in of_erasures.into_iter().chain(common) {
                shared_history::apply_definitions(&gateway_address(Host(0)), definitions.into())
                    .await?;
            }
            for host in (0..HOST_COUNT).map(Host) {
                retry(async || check_views_defined(host).await).await;
            }
            Ok::<_, BoxError>(())
        };
        timeout(FORMATION_TIME, form_regions)
            .await
            .map_err(|_| "the nodes did not form their regions in time")??;
        let remaining = FORMATION_TIME.saturating_sub(start.elapsed());
        wait_until_current(Duration::MAX, remaining).await?;
        self.start_load.send_replace(true);
        sleep_until(start + self.load_end).await;
        self.stop_load.send_replace(true);
        let finish_clients = retry(async || match self.running_clients.get() {
            0 => Ok(()),
            some => Err(format!("{some} clients are still running").into()),
        });
        timeout(CLIENTS_TIMEOUT, finish_clients)
            .await
            .map_err(|_| format!("{} clients did not finish", self.running_clients.get()))?;
        // If the rows of the topics do not become right in time, the last check reports them.
        let _ = timeout(CATCH_UP_TIMEOUT, retry(async || Ok(self.verify_topics().await?))).await;
        let load_ended_at = Instant::now();
        wait_until_current_since(load_ended_at).await?;
        self.check_final_state().await?;
        if let Some(erasures) = &self.erasures {
            // A region removes erased rows a moment after the erasure has arrived.
            let _ = timeout(ERASER_TIMEOUT, retry(async || Ok(erasures.verify().await?))).await;
            if let Err(error) = erasures.verify().await {
                self.workload.report_violation(format!("{error:#}"));
            }
        }
        if let Err(error) = self.verify_topics().await {
            self.workload.report_violation(format!("{error:#}"));
        }
        Ok(())
    }

    async fn verify_topics(&self) -> anyhow::Result<()> {
        if !self.has_only_events {
            self.changelog.verify(&self.workload).await?;
        }
        self.events.verify(&self.workload).await
    }

    /// Checks the final data. Adds violations to those that the clients reported to the workload.
    async fn check_final_state(&self) -> Result<(), BoxError> {
        for (region, name) in REGIONS.iter().enumerate().filter(|_| !self.has_only_events) {
            for error in self.workload.verify_region(region).await? {
                self.workload.report_violation(format!("region {name}: {error}"));
            }
        }
        if let Some(difference) = compare_replicas(node::SHARDS).await? {
            self.workload.report_violation(difference);
        }
        Ok(())
    }
}

/// Compares all replicas of all regions, and describes the first difference.
pub async fn compare_replicas(shard_count: u16) -> Result<Option<String>, BoxError> {
    let mut last_problem = String::new();
    let comparing = async {
        loop {
            match check_consistency(shard_count).await {
                Ok(ConsistencyCheckOutcome::Equal) => return None,
                Ok(ConsistencyCheckOutcome::Different(shard)) => {
                    return Some(format!("replicas differ: {shard}"));
                }
                Ok(ConsistencyCheckOutcome::Incomplete(shard)) => last_problem = shard,
                Err(error) => last_problem = error.to_string(),
            }
            sleep(STATUS_INTERVAL).await;
        }
    };
    let result = timeout(CONSISTENCY_CHECK_TIMEOUT, comparing).await;
    result.map_err(|_| {
        format!("no consistency check could compare all replicas: {last_problem}").into()
    })
}

/// Repeats `work` until it succeeds, and returns its result.
async fn retry<T>(work: impl AsyncFn() -> Result<T, BoxError>) -> T {
    loop {
        if let Ok(result) = work().await {
            return result;
        }
        sleep(STATUS_INTERVAL).await;
    }
}

/// Checks that a node's gateway knows all views of the workload.
async fn check_views_defined(host: Host) -> Result<(), BoxError> {
    let names = ["state:a", "counts:n", "probes:value", "changelog:number", "events:of_a"]
        .map(str::to_owned);
    let request = LookupRequest {
        project: PROJECT.into(),
        select: Some(Select::Features(Features { names: names.into() })),
        rows: vec![KeyColumn { name: "id".into(), ints: vec![0], ..KeyColumn::default() }],
        on_unavailable: OnUnavailable::Serve.into(),
        ..LookupRequest::default()
    };
    let mut features =
        FeatureServiceClient::new(shared_history::gateway_channel(&gateway_address(host))?);
    let _ = timeout(CALL_TIMEOUT, features.lookup(request)).await??;
    Ok(())
}

/// Waits until every region has received everything that was written before `load_ended_at`.
pub async fn wait_until_current_since(load_ended_at: Instant) -> Result<(), BoxError> {
    let mut remaining = CATCH_UP_TIMEOUT;
    // The reads of a region must not be staler than the time since `load_ended_at`, which grows with each
    // attempt.
    loop {
        let max_staleness = load_ended_at.elapsed();
        match wait_until_current(max_staleness, Duration::from_secs(1)).await {
            Ok(()) => return Ok(()),
            Err(reason) if remaining.is_zero() => return Err(reason),
            Err(_) => remaining = CATCH_UP_TIMEOUT.saturating_sub(load_ended_at.elapsed()),
        }
    }
}

/// Waits until every shard of every region is fully replicated, and the reads of each region are
/// less than `max_staleness` behind every other region.
pub async fn wait_until_current(
    max_staleness: Duration,
    time_limit: Duration,
) -> Result<(), BoxError> {
    let mut last_problem = String::new();
    let waiting = async {
        for host in (0..HOST_COUNT).map(Host) {
            while let Err(error) = check_current(host, max_staleness).await {
                last_problem = format!("{}: {error}", node::node_name(host.0));
                sleep(STATUS_INTERVAL).await;
            }
        }
    };
    let waited = timeout(time_limit, waiting).await;
    waited.map_err(|_| format!("the regions did not catch up in time: {last_problem}").into())
}

async fn check_current(host: Host, max_staleness: Duration) -> Result<(), BoxError> {
    let mut admin =
        AdminServiceClient::new(shared_history::gateway_channel(&gateway_address(host))?);
    let status = timeout(CALL_TIMEOUT, admin.status(StatusRequest {})).await??;
    let status = status.into_inner();
    let incomplete_shards = status.shards_without_primary + status.shards_under_replicated;
    if incomplete_shards > 0 || status.shards == 0 {
        return Err(format!(
            "{incomplete_shards} of {} shards are not fully replicated",
            status.shards
        )
        .into());
    }
    let lag = timeout(CALL_TIMEOUT, admin.lag(LagRequest {})).await??;
    check_staleness(&lag.into_inner(), max_staleness)
}

/// Returns an error if the reads of a region may be `max_staleness` or more behind.
fn check_staleness(lag: &LagResponse, max_staleness: Duration) -> Result<(), BoxError> {
    if lag.origins.len() < REGIONS.len() {
        return Err(format!("only {} regions are known", lag.origins.len()).into());
    }
    let stale_origin = lag.origins.iter().find(|origin| {
        let known = origin.staleness_us.map(Duration::from_micros);
        known.is_none_or(|known| known >= max_staleness)
    });
    stale_origin.map_or(Ok(()), |origin| Err(format!("the reads are too stale: {origin:?}").into()))
}

/// The result of a consistency check.
enum ConsistencyCheckOutcome {
    /// All replicas in all regions have the same rows.
    Equal,
    /// Some replicas have different rows.
    Different(String),
    /// Some replicas could not be compared yet.
    Incomplete(String),
}

async fn check_consistency(shard_count: u16) -> Result<ConsistencyCheckOutcome, BoxError> {
    let host = hosts_in_region(0).next().expect("a region has hosts");
    let mut admin =
        AdminServiceClient::new(shared_history::gateway_channel(&gateway_address(host))?);
    let request = VerifyRequest { full: true };
    let response = timeout(CONSISTENCY_CHECK_TIMEOUT, admin.verify(request)).await??.into_inner();
    let find_shard =
        |result: VerifyResult| response.shards.iter().find(|shard| shard.result() == result);
    if let Some(shard) = find_shard(VerifyResult::Different) {
        return Ok(ConsistencyCheckOutcome::Different(format!("{shard:?}")));
    }
    let replicas: usize = response.shards.iter().map(|shard| shard.replicas.len()).sum();
    let replicas_per_shard: usize =
        REGION_SIZES.iter().map(|(_, copies)| usize::from(*copies)).sum();
    let incomplete = find_shard(VerifyResult::Incomplete).map(|shard| format!("{shard:?}"));
    if let Some(shard) = incomplete {
        return Ok(ConsistencyCheckOutcome::Incomplete(shard));
    }
    if replicas < replicas_per_shard * usize::from(shard_count) {
        return Ok(ConsistencyCheckOutcome::Incomplete(format!(
            "only {replicas} replicas were read"
        )));
    }
    Ok(ConsistencyCheckOutcome::Equal)
}
