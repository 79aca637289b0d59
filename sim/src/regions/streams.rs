//! Feeds an event stream from a topic and from a client in each region, while an operator adds
//! views, corrects a filter, loads overlapping periods and erases a user. The `ledger` checks
//! every lookup. Events keep flowing until the last build has ended, which may be after the faults.
//! If the stream has an `event_id`, all senders also repeat each other's events.

mod duplicates;
mod id_scripts;
mod ledger;
mod operations;
pub(super) mod scripts;
mod table;

use super::{
    FORMATION_TIME, HOST_COUNT, MultiRegionCoverage, MultiRegionScenario,
    events::{EventTopics, MAX_AGES, PARTITIONS, SECOND, SimulatedTopics},
    faults::{DataLoss, RegionLoss},
    gateway_address, hosts_in_region, operator, region_of_host,
};
use crate::{
    conflicts::{PROJECT, REGIONS, REQUEST_ID_OFFSET, calls, new_request_id},
    faults::{Host, HostFault},
    random::Random,
    run::EPOCH,
    shared_history::{gateway_channel, wall_micros},
    simulation::{HostResult, RunTrace},
};
use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::{join_all, join4};
use ledger::{EventNumber, Feature, Ledger, Lookup, Outcome, SKETCHES, Sender, check_sketches};
use net::object_location::ObjectLocation;
pub(super) use operations::check_builds;
use parking_lot::Mutex;
use std::{cell::Cell, ops::Range, rc::Rc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tonic::{Request, Response, Status, transport::Channel};
use wire::v1::{self, feature_service_client::FeatureServiceClient, lookup_request::Select};

/// Few shards make a run cheaper. Each node of the first region still leads one.
pub(super) const SHARDS: u16 = 4;
const STREAM: &str = "activity";
const ID_FIELD: &str = "serial";
const PAUSE: Duration = Duration::from_millis(400);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a step may still take once the faults have ended.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the totals may take to become final after the last build of a script.
const SCRIPT_CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause of writers and readers. The cost of a run grows with the number of their requests.
const CLIENT_PAUSE: Duration = Duration::from_secs(1);
const EVENTS_PER_WRITE: usize = 2;
const ACK_ALL_PERCENT: u64 = 15;
const REPLAY_PERCENT: u64 = 4;

/// What happens to the stream besides the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum StreamOperation {
    /// Views are added, a filter is corrected, periods are loaded, and a user is erased.
    Builds,
    /// A region also loses all replicas of some shards, and continues without their data.
    DataLoss,
    /// A region is also lost with its object store. It is decommissioned, and its source moves.
    RegionLoss,
    /// Script: a filter is corrected between two bursts of late events.
    Correction,
    /// Script: two loads overlap, and live events arrive for their periods.
    Loads,
    /// Script: a user with archived events is erased, and a view is added.
    Erasure,
    /// Script: two primaries append events without knowing that a build has begun.
    LateDefinitions,
    /// Script: nodes that do not know of a build take over from one that does.
    Failover,
    /// Script: an isolated region archives events, and then loses its shards.
    LostShards,
    /// Script: a region is lost with its object store, and a view is added.
    LostHistory,
    /// Script: known ids return through all gateways and topics, a replay and a recreated topic.
    IdRoutes,
    /// Script: two regions accept equal and different copies, and then reconnect node by node.
    IdRivals,
    /// Script: two regions accept the same ids before and during a build.
    IdBuild,
    /// Script: without an object store, a region learns of the winners long after they have its copies.
    IdLateRival,
    /// Script: a source is paused and a region is cut off, each for longer than `max_late`.
    IdCutoff,
    /// Script: a stream with Kafka records gets its id, and its topics are replayed.
    IdAdded,
}

impl StreamOperation {
    /// Whether a script takes the place of the random faults and clients.
    pub(super) const fn is_scripted(self) -> bool {
        !matches!(self, Self::Builds | Self::DataLoss | Self::RegionLoss)
    }

    const fn needs_event_ids(self) -> bool {
        matches!(
            self,
            Self::IdRoutes
                | Self::IdRivals
                | Self::IdBuild
                | Self::IdLateRival
                | Self::IdCutoff
                | Self::IdAdded
        )
    }

    pub(super) const fn has_history(self) -> bool {
        // A build would repair the totals after a retraction has failed.
        !matches!(self, Self::IdLateRival)
    }

    pub(super) const fn archive_interval(self) -> Duration {
        // Only the build's own flush may archive the events before a correction.
        Duration::from_secs(if matches!(self, Self::Correction) { 60 } else { 2 })
    }
}

/// A region loses some or all of its data.
#[derive(Debug, Clone, Copy)]
struct Loss {
    is_whole_region: bool,
    region: usize,
    /// In microseconds since 1970.
    at: u64,
}

impl Loss {
    fn from_scenario(scenario: &MultiRegionScenario) -> Option<Self> {
        let operation = scenario.stream_operation?;
        let (region, at) = match operation {
            StreamOperation::Builds
            | StreamOperation::Correction
            | StreamOperation::Loads
            | StreamOperation::Erasure
            | StreamOperation::LateDefinitions
            | StreamOperation::Failover
            | StreamOperation::IdRoutes
            | StreamOperation::IdRivals
            | StreamOperation::IdBuild
            | StreamOperation::IdLateRival
            | StreamOperation::IdCutoff
            | StreamOperation::IdAdded => return None,
            StreamOperation::LostShards | StreamOperation::LostHistory => {
                (region_of_host(scripts::LOST_HOST), scripts::LOSS_TIME)
            }
            StreamOperation::DataLoss => {
                let loss = DataLoss::from_seed(scenario.seed);
                (loss.region, loss.outage.start)
            }
            StreamOperation::RegionLoss => {
                let loss = RegionLoss::from_seed(scenario.seed);
                (loss.region, loss.at)
            }
        };
        let is_whole_region =
            matches!(operation, StreamOperation::RegionLoss | StreamOperation::LostHistory);
        Some(Self { is_whole_region, region, at: to_wall_micros(at) })
    }
}

/// All clients of a run with a stream.
pub(super) struct StreamClients {
    seed: u64,
    operation: StreamOperation,
    /// Whether the events have ids, which the stream uses from the start or later.
    has_ids: bool,
    loss: Option<Loss>,
    /// In microseconds since 1970.
    fault_period: Range<u64>,
    topics: SimulatedTopics,
    history_stores: [Option<ObjectLocation>; REGIONS.len()],
    trace: RunTrace,
    random: Mutex<Random>,
    ledger: Mutex<Ledger>,
    violation: Mutex<Option<String>>,
    /// The decommissioned region, whose source the first region reads.
    removed_region: Cell<Option<usize>>,
    /// For each host, whether new definitions are held back from it.
    definition_holds: Vec<watch::Sender<bool>>,
    /// The faults that a script wants after this tick.
    due_faults: Mutex<Vec<HostFault>>,
}

impl StreamClients {
    pub fn new(
        scenario: &MultiRegionScenario,
        operation: StreamOperation,
        topics: SimulatedTopics,
        history_stores: [Option<ObjectLocation>; REGIONS.len()],
        definition_holds: Vec<watch::Sender<bool>>,
        trace: RunTrace,
    ) -> Rc<Self> {
        let loss = Loss::from_scenario(scenario);
        let faults = scenario.fault_period();
        let has_ids = scenario.has_event_ids || operation.needs_event_ids();
        let mut ledger = Ledger::new(loss);
        if has_ids && operation != StreamOperation::IdAdded {
            ledger.begin_ids();
        }
        Rc::new(Self {
            seed: scenario.seed,
            operation,
            has_ids,
            loss,
            fault_period: to_wall_micros(faults.start)..to_wall_micros(faults.end),
            topics,
            history_stores,
            trace,
            random: Mutex::new(Random::for_purpose(scenario.seed, "stream clients")),
            ledger: Mutex::new(ledger),
            violation: Mutex::default(),
            removed_region: Cell::default(),
            definition_holds,
            due_faults: Mutex::default(),
        })
    }

    pub fn violation(&self) -> Option<String> {
        self.violation.lock().clone()
    }

    pub fn coverage(&self) -> MultiRegionCoverage {
        self.ledger.lock().coverage
    }

    /// Adds the faults that a script has asked for since the last call.
    pub fn add_due_faults(&self, mut faults: Vec<HostFault>) -> Vec<HostFault> {
        faults.append(&mut self.due_faults.lock());
        faults
    }

    /// Runs until the final checks or the first violation. Fails if a step takes too long.
    pub async fn run(self: Rc<Self>) -> HostResult {
        let violated = async {
            while self.violation().is_none() {
                sleep(PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            () = violated => Ok(()),
            result = Box::pin(self.run_to_end()) => result,
        }
    }

    async fn run_to_end(&self) -> HostResult {
        let revision = self.apply_definitions().await?;
        operator::wait_until_current(Duration::MAX, FORMATION_TIME).await?;
        if self.operation.is_scripted() {
            Box::pin(self.run_script(revision)).await?;
        } else {
            let run_region = |region| {
                join4(
                    self.run_producer(region),
                    self.run_writer(region),
                    self.run_reader(region),
                    self.run_duplicator(region),
                )
            };
            tokio::select! {
                biased;
                _ = join_all((0..REGIONS.len()).map(run_region)) => return Ok(()),
                result = Box::pin(self.run_operations()) => result?,
            }
        }
        self.check_totals().await;
        if self.removed_region.get().is_none() {
            operator::wait_until_current_since(Instant::now()).await?;
            if let Some(difference) = operator::compare_replicas(SHARDS).await? {
                self.report_violation(difference);
            }
        }
        if self.has_ids {
            // The totals also look right while a duplicate is still on its way.
            self.check_totals().await;
            if self.operation.has_history() {
                self.check_eventually(async || self.verify_table().await).await;
            }
        }
        Ok(())
    }

    /// Reports a violation unless all gateways come to serve the totals of all events so far.
    async fn check_totals(&self) {
        self.check_eventually(async || self.verify().await).await;
    }

    async fn check_eventually(&self, verify: impl AsyncFn() -> Result<()>) {
        let limit = if self.operation.is_scripted() { SCRIPT_CHECK_TIMEOUT } else { STEP_TIMEOUT };
        let started = Instant::now();
        while let Err(error) = Box::pin(verify()).await {
            if started.elapsed() > limit {
                self.report_violation(format!("the final check failed: {error:#}"));
                return;
            }
            sleep(PAUSE).await;
        }
    }

    fn report_violation(&self, violation: String) {
        self.violation.lock().get_or_insert(violation);
    }

    async fn run_producer(&self, region: usize) {
        let mut random = Random::for_purpose(self.seed, &format!("producer {region}"));
        let start = wall_micros();
        while self.violation().is_none() {
            self.publish_event(region, random.next_below(PARTITIONS.into()) as u32).await;
            if random.next_chance(REPLAY_PERCENT) {
                let from = random.next_in(start..wall_micros() + 1);
                let is_accepted = self.topics.replay(region, from, &mut random).await;
                self.ledger.lock().coverage.event_replays +=
                    usize::from(is_accepted.unwrap_or(false));
            }
            sleep(CLIENT_PAUSE / 2).await;
        }
    }

    async fn publish_event(&self, region: usize, partition: u32) {
        let time = self.draw_event_time();
        let number = self.ledger.lock().add_event(Sender::Topic, region, time);
        self.publish(number, partition).await;
    }

    /// Publishes an event to the topic of its region.
    async fn publish(&self, number: EventNumber, partition: u32) {
        let event = self.ledger.lock().events[number.0];
        let region = event.region;
        let mut record = serde_json::json!({ "at": event.time });
        for (field, value) in self.field_names().zip(event.values()) {
            record[field] = value.into();
        }
        let published = self.topics.publish(region, partition, record.to_string()).await;
        published.expect("simulated topics have no faults");
        self.ledger.lock().events[number.0].accepted_at = Some(wall_micros());
    }

    /// Sends each request twice, even if it has succeeded, and reads its events with its token.
    async fn run_writer(&self, region: usize) {
        while self.violation().is_none() && !self.is_destroyed(region) {
            let times = [(); EVENTS_PER_WRITE].map(|()| self.draw_event_time());
            let events =
                times.map(|time| self.ledger.lock().add_event(Sender::Client, region, time));
            let mut request = self.build_write(STREAM, &events);
            if self.draw(0..100) < ACK_ALL_PERCENT {
                request.set_ack(v1::Ack::All);
            }
            for reader in [region, self.pick_safe_region()] {
                let host = self.pick_host(region);
                if let Ok(response) = self.write(host, request.clone(), &events).await {
                    self.check_lookup(reader, &response.token, &events).await;
                }
            }
            sleep(CLIENT_PAUSE).await;
        }
    }

    async fn run_reader(&self, region: usize) {
        while self.violation().is_none() && !self.is_destroyed(region) {
            self.check_lookup(region, &[], &[]).await;
            sleep(CLIENT_PAUSE).await;
        }
    }

    /// The fields of the stream, in the order of an event's values.
    fn field_names(&self) -> impl Iterator<Item = &'static str> {
        let id_field: &[&str] = if self.has_ids { &[ID_FIELD] } else { &[] };
        EventNumber::FIELDS.into_iter().chain(id_field.iter().copied())
    }

    fn build_write(&self, target: &str, events: &[EventNumber]) -> v1::WriteRequest {
        let ledger = self.ledger.lock();
        let to_column = |(index, field): (usize, &str)| v1::Column {
            feature: field.into(),
            r#type: v1::Type::Int64.into(),
            i64: events.iter().map(|number| ledger.events[number.0].values()[index]).collect(),
            ..v1::Column::default()
        };
        let times = events.iter().map(|number| ledger.events[number.0].time.cast_signed());
        let rows = v1::ViewRows {
            view: target.into(),
            keys: Vec::new(),
            features: self.field_names().enumerate().map(to_column).collect(),
            event_times_us: times.collect(),
        };
        let mut issued_at = wall_micros();
        if self.operation == StreamOperation::IdAdded {
            // A stream ignores the ids in a request that is dated before it got its `event_id`.
            issued_at += REQUEST_ID_OFFSET.as_micros() as u64;
        }
        let request_id = new_request_id(issued_at, &mut self.random.lock());
        v1::WriteRequest {
            project: PROJECT.into(),
            request_id: request_id.into(),
            writes: vec![rows],
            ..v1::WriteRequest::default()
        }
    }

    /// Fails unless all events are acknowledged.
    async fn write(
        &self,
        host: Host,
        request: v1::WriteRequest,
        events: &[EventNumber],
    ) -> Result<v1::WriteResponse> {
        let mut gateway = FeatureServiceClient::new(connect(host)?);
        for number in events {
            self.ledger.lock().events[number.0].open_attempts += 1;
        }
        let response = call(request, CALL_TIMEOUT, |request| gateway.write(request)).await?;
        ensure!(response.accepted == events.len() as u64, "{response:?}");
        let mut ledger = self.ledger.lock();
        ledger.coverage.acknowledged_rows += events.len();
        for number in events {
            let event = &mut ledger.events[number.0];
            event.accepted_at.get_or_insert_with(wall_micros);
            event.is_replicated |= response.confirmed.len() > 1;
            if response.region == REGIONS[event.region] && response.forwarded_to.is_empty() {
                event.open_attempts -= 1;
            }
            if response.duplicates == 0 {
                event.outcome = Some(Outcome::Stored);
            } else if response.duplicates == response.accepted {
                event.outcome.get_or_insert(Outcome::Duplicate);
            }
        }
        Ok(response)
    }

    /// A lookup may fail because of a fault, but its answer must be right.
    async fn check_lookup(&self, region: usize, token: &[u8], token_events: &[EventNumber]) {
        let host = self.pick_host(region);
        let features = self.ledger.lock().features();
        let mut result = self.look_up(host, &features, token).await;
        if result.is_err() && features != Feature::INITIAL {
            // The gateway may not know the new views yet.
            result = self.look_up(host, &Feature::INITIAL, token).await;
        }
        let Ok(mut lookup) = result else { return };
        lookup.token_events = token_events.to_vec();
        let now = Duration::from_micros(lookup.answered_at).saturating_sub(EPOCH);
        self.trace.add_event_at(now, format_args!("{lookup:?}"));
        let checked = self.ledger.lock().check(&lookup);
        if let Err(error) = checked {
            let Lookup { revision, complete_until, .. } = lookup;
            self.report_violation(format!(
                "host {host} at {now:?} and revision {revision}, complete until \
                 {complete_until:?}, with the token of {token_events:?}: {error}"
            ));
        }
    }

    async fn look_up(&self, host: Host, features: &[Feature], token: &[u8]) -> Result<Lookup> {
        let key_count = self.ledger.lock().key_count();
        let mut names: Vec<_> = features.iter().map(|feature| feature.name().to_owned()).collect();
        if features.contains(&Feature::Added) {
            names.extend(SKETCHES.map(str::to_owned));
        }
        let request = v1::LookupRequest {
            project: PROJECT.into(),
            select: Some(Select::Features(v1::Features { names })),
            rows: ["user_id", "item_id"].map(|name| build_key_column(name, 0..key_count)).into(),
            token: token.to_vec().into(),
            on_unavailable: v1::OnUnavailable::Serve.into(),
            ..v1::LookupRequest::default()
        };
        let mut gateway = FeatureServiceClient::new(connect(host)?);
        let sent_at = wall_micros();
        let response = call(request, CALL_TIMEOUT / 3, |request| gateway.lookup(request)).await?;
        let mut columns = Vec::new();
        let mut sketch_mismatch = None;
        for (column, feature) in features.iter().enumerate() {
            let read_sum = |row| Some(calls::decode_value(&response, column, row)?.unwrap_or(0));
            columns.push((*feature, (0..key_count).map(read_sum).collect()));
            if *feature == Feature::Added
                && let Err(error) = Self::compare_sketches_with_sums(&response, column)
            {
                sketch_mismatch = Some(format!("host {host}: {error:#}"));
            }
        }
        // A retracted copy stays in the sketches until a build ends.
        if !self.has_ids
            && let Some(mismatch) = sketch_mismatch.take()
        {
            self.report_violation(mismatch);
        }
        Ok(Lookup {
            region: region_of_host(host),
            revision: response.revision,
            answered_at: wall_micros(),
            columns,
            sketch_mismatch,
            complete_until: calls::find_complete_times(&response, sent_at),
            has_unknown_staleness: response.staleness.iter().any(|claim| claim.micros.is_none()),
            ..Lookup::default()
        })
    }

    /// The [`SKETCHES`] are the last columns of the response.
    fn compare_sketches_with_sums(response: &v1::LookupResponse, sum_column: usize) -> Result<()> {
        let count_column = response.columns.len() - SKETCHES.len();
        for row in 0..response.row_count as usize {
            let Some(Some(sum)) = calls::decode_value(response, sum_column, row) else { continue };
            let distinct_count = calls::decode_value(response, count_column, row).flatten();
            let median = response.columns[count_column + 1].f64.get(row).copied();
            check_sketches(sum, distinct_count, median).with_context(|| format!("user {row}"))?;
        }
        Ok(())
    }

    /// Checks that all remaining gateways serve the final totals, and know their staleness again.
    async fn verify(&self) -> Result<()> {
        let features = self.ledger.lock().features();
        let mut lookups = Vec::new();
        for host in self.remaining_hosts() {
            let lookup = Lookup { is_final: true, ..self.look_up(host, &features, &[]).await? };
            self.ledger.lock().check(&lookup).with_context(|| format!("host {host}"))?;
            ensure!(!lookup.has_unknown_staleness, "the staleness of host {host} stays unknown");
            if let Some(mismatch) = lookup.sketch_mismatch {
                bail!(mismatch);
            }
            lookups.push(lookup);
        }
        self.ledger.lock().check_agreement(&lookups)
    }

    /// Repeats a step until it succeeds, or until it has had enough time without faults.
    async fn retry<T>(&self, step: &str, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        let deadline = wall_micros().max(self.fault_period.end) + STEP_TIMEOUT.as_micros() as u64;
        loop {
            match attempt().await {
                Err(_) if wall_micros() < deadline => sleep(PAUSE).await,
                result => return result.map_err(|error| anyhow!("{step} failed: {error:#}")),
            }
        }
    }

    fn is_destroyed(&self, region: usize) -> bool {
        self.loss.is_some_and(|loss| {
            loss.is_whole_region && loss.region == region && loss.at <= wall_micros()
        })
    }

    fn remaining_hosts(&self) -> Vec<Host> {
        (0..HOST_COUNT).map(Host).filter(|host| !self.is_destroyed(region_of_host(*host))).collect()
    }

    fn draw(&self, range: Range<u64>) -> u64 {
        self.random.lock().next_in(range)
    }

    /// All events are late, and some of them fall into the periods of the loads.
    fn draw_event_time(&self) -> u64 {
        if self.operation == StreamOperation::IdCutoff {
            return wall_micros() - self.draw(0..SECOND / 10);
        }
        let max_age = *self.random.lock().pick(&MAX_AGES) * SECOND;
        wall_micros() - self.draw(0..max_age)
    }

    /// Picks a host that gets new definitions, if the region has one.
    fn pick_host(&self, region: usize) -> Host {
        let is_informed = |host: &Host| !*self.definition_holds[host.0].borrow();
        let mut hosts: Vec<_> = hosts_in_region(region).filter(is_informed).collect();
        if hosts.is_empty() {
            hosts.extend(hosts_in_region(region));
        }
        *self.random.lock().pick(&hosts)
    }

    /// Picks a region that loses no data in this run.
    fn pick_safe_region(&self) -> usize {
        let is_safe = |region: &usize| self.loss.is_none_or(|loss| loss.region != *region);
        let regions: Vec<_> = (0..REGIONS.len()).filter(is_safe).collect();
        *self.random.lock().pick(&regions)
    }
}

fn to_wall_micros(since_start: Duration) -> u64 {
    (EPOCH + since_start).as_micros() as u64
}

fn build_key_column(name: &str, keys: impl IntoIterator<Item = usize>) -> v1::KeyColumn {
    let ints = keys.into_iter().map(|key| key as i64).collect();
    v1::KeyColumn { name: name.into(), ints, ..v1::KeyColumn::default() }
}

fn connect(host: Host) -> Result<Channel> {
    Ok(gateway_channel(&gateway_address(host))?)
}

/// Sends a request with a deadline, and gives up even if the gateway never answers.
async fn call<M, T, F>(message: M, limit: Duration, send: impl FnOnce(Request<M>) -> F) -> Result<T>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut request = Request::new(message);
    request.set_timeout(limit);
    Ok(timeout(limit + PAUSE, Box::pin(send(request))).await??.into_inner())
}
