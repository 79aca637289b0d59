//! Simulates a cluster of three regions with real nodes under one seed. The replication streams run
//! directly between the regions, or through simulated brokers. All regions write the same rows.
//! Simulated time is exact, so each claimed staleness can be compared with the true one.

mod changelog;
mod coverage;
mod erasure;
pub mod events;
mod faults;
mod kafka_transport;
mod operator;
mod replacement;
mod residency;
mod streams;

use crate::{
    conflicts::{
        ConflictClient, ConflictWorkload, ConflictWorkloadConfig as Load, LoadEnvironment, REGIONS,
    },
    faults::{FaultSchedule, Host, HostFault},
    run::{self, EPOCH},
    shared_history,
    simulation::{
        self, DiskLossKind, HostClock, HostResult, NodeLog, NodeLogLine, RunTrace,
        SimulatedMachine, Simulation, SimulationError, TraceHash, TrafficInspector,
        brokers::{ScheduledBrokerFault, SimulatedBrokers},
        build_components,
        node::{
            self, multi_region_cluster_config, multi_region_node_config, node_name, run_in_region,
        },
        object_store::SimulatedObjectStore,
    },
};
use changelog::Changelog;
pub use coverage::MultiRegionCoverage;
pub use events::EventOperation;
use events::{EventFeed, EventFeedConfig, SimulatedTopics};
use faults::{DataLoss, RegionLoss};
use net::object_location::ObjectLocation;
use operator::MultiRegionOperator;
use peer::links::PlainLinkNetwork;
use proto::{
    injected_bug::{BugInjection, InjectedBug},
    limits::MAX_FUTURE,
};
use std::{
    cell::Cell,
    ops::Range,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use streams::StreamClients;
pub use streams::StreamOperation;
use tokio::sync::watch;

/// The number of nodes and of replicas per shard, by region. The first region continues when it
/// loses a node. The other regions do not answer until their node restarts.
const REGION_SIZES: [(usize, u8); REGIONS.len()] = [(3, 2), (1, 1), (1, 1)];
/// The number of nodes in all regions.
const HOST_COUNT: usize = 5;

/// The time when the first fault may occur. Until then the nodes form their regions, and the
/// regions connect.
const FORMATION_TIME: Duration = Duration::from_secs(12);
/// How long the load continues after the last fault.
const LOAD_AFTER_FAULTS: Duration = Duration::from_secs(2);
/// The deduplication window. It is longer than any client retries.
const DEDUPLICATION_WINDOW: Duration = Duration::from_secs(30);

/// How far the time of a node with a correct clock may differ from that of a client.
const CLOCK_RESOLUTION: Duration = Duration::from_millis(10);

/// The message that a node logs when the state of a region link changes.
const LINK_STATE_MESSAGE: &str = "a region link changed its state";

fn hosts_in_region(region: usize) -> impl Iterator<Item = Host> {
    let first: usize = REGION_SIZES[..region].iter().map(|(nodes, _)| nodes).sum();
    (first..first + REGION_SIZES[region].0).map(Host)
}

fn region_of_host(host: Host) -> usize {
    let contains_host = |region: &usize| hosts_in_region(*region).any(|other| other == host);
    (0..REGIONS.len()).find(contains_host).expect("each host is in a region")
}

/// A simulation of several regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MultiRegionScenario {
    /// Decides every random event.
    pub seed: u64,
    /// How long faults are injected.
    pub fault_duration: Duration,
    /// If set, only the aggregate view has clients, and it goes through this operation.
    pub event_operation: Option<EventOperation>,
    /// If set, only an event stream has clients, and it goes through this operation.
    pub stream_operation: Option<StreamOperation>,
    /// Whether that stream gets an `event_id` and duplicates, even if its operation needs neither.
    pub has_event_ids: bool,
    /// Whether the regions replicate through Kafka, whose brokers fail and lose records.
    pub has_kafka_transport: bool,
    /// The injected bug, if any.
    pub injected_bug: Option<InjectedBug>,
}

impl MultiRegionScenario {
    /// The default scenario of a seed.
    pub const fn from_seed(seed: u64) -> Self {
        Self {
            seed,
            fault_duration: Duration::from_secs(25),
            event_operation: None,
            stream_operation: None,
            has_event_ids: false,
            has_kafka_transport: false,
            injected_bug: None,
        }
    }

    /// Generates the faults of this scenario without running it.
    pub fn schedule(&self) -> FaultSchedule {
        if self.is_scripted() {
            return FaultSchedule::new(Vec::new());
        }
        let has_loss = self.event_operation == Some(EventOperation::DataLoss)
            || self.stream_operation == Some(StreamOperation::DataLoss);
        let loss = has_loss.then(|| DataLoss::from_seed(self.seed));
        let schedule = faults::generate(self.seed, &self.fault_period(), loss.as_ref());
        if self.event_operation == Some(EventOperation::Skew) {
            faults::with_fast_clocks(&schedule, &self.fault_period())
        } else if self.stream_operation == Some(StreamOperation::RegionLoss) {
            RegionLoss::from_seed(self.seed).add_to(&schedule)
        } else {
            schedule
        }
    }

    /// Generates the faults of this scenario's brokers.
    pub fn broker_faults(&self) -> Vec<ScheduledBrokerFault> {
        if !self.has_kafka_transport {
            return Vec::new();
        }
        kafka_transport::generate_faults(self.seed, &self.fault_period())
    }

    fn is_scripted(&self) -> bool {
        self.stream_operation.is_some_and(StreamOperation::is_scripted)
    }

    /// Whether the aggregate view gets loads. The other runs of that view have no object store, so
    /// their totals must stay right without any build.
    const fn has_loads(&self) -> bool {
        matches!(self.event_operation, Some(EventOperation::NewWindows | EventOperation::Delete))
    }

    fn fault_period(&self) -> Range<Duration> {
        let duration =
            if self.is_scripted() { streams::scripts::FAULT_DURATION } else { self.fault_duration };
        FORMATION_TIME..FORMATION_TIME + duration
    }

    /// The object store of each region. The regions share one, unless a region is lost with its own.
    fn create_history_stores(&self) -> [Option<ObjectLocation>; REGIONS.len()] {
        // The faults of a script's store end before the stream exists.
        let first_second = Duration::ZERO..Duration::from_secs(1);
        let fault_period = if self.is_scripted() { first_second } else { self.fault_period() };
        let create = |index: usize| {
            let seed = self.seed.wrapping_add(index as u64);
            let store = SimulatedObjectStore::new(seed, fault_period.clone());
            ObjectLocation::in_store(Arc::new(store), "simulated:/")
        };
        if matches!(
            self.stream_operation,
            Some(StreamOperation::RegionLoss | StreamOperation::LostHistory)
        ) {
            return std::array::from_fn(|region| Some(create(region)));
        }
        let has_history =
            self.stream_operation.is_some_and(StreamOperation::has_history) || self.has_loads();
        let shared = has_history.then(|| create(0));
        REGIONS.map(|_| shared.clone())
    }

    fn event_feed_config(&self) -> EventFeedConfig {
        let mut clock_errors = [CLOCK_RESOLUTION; REGIONS.len()];
        for event in self.schedule().events() {
            if let HostFault::SetClock(host, millis) = event.fault {
                let error = &mut clock_errors[region_of_host(host)];
                *error =
                    (Duration::from_millis(millis.unsigned_abs()) + CLOCK_RESOLUTION).max(*error);
            }
        }
        EventFeedConfig {
            seed: self.seed,
            operation: self.event_operation,
            max_future: MAX_FUTURE,
            clock_errors,
            machine_clock: shared_history::wall_micros,
        }
    }

    const fn workload_config(&self) -> Load {
        Load {
            seed: self.seed,
            row_count: 60,
            writers_per_region: 1,
            rows_per_second: 60,
            rows_per_request: 10,
            probes_per_region_pair: 1,
            pause: Duration::from_millis(400),
        }
    }
}

/// The outcome of a run that violated no guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MultiRegionOutcome {
    /// The hash of everything that clients sent and received, and of all faults.
    pub hash: TraceHash,
    /// How often the run reached each state that tests require.
    pub coverage: MultiRegionCoverage,
}

/// Runs a scenario.
pub fn run(scenario: &MultiRegionScenario) -> Result<MultiRegionOutcome, MultiRegionError> {
    run_with_node_log(scenario).0
}

/// Runs a scenario and also returns the log lines of the nodes.
pub fn run_with_node_log(
    scenario: &MultiRegionScenario,
) -> (Result<MultiRegionOutcome, MultiRegionError>, Vec<NodeLogLine>) {
    let node_log = NodeLog::default();
    let outcome =
        run::run_seeded(scenario.seed, || node_log.record(|| simulate(scenario, &node_log)));
    (outcome, node_log.lines())
}

fn simulate(
    scenario: &MultiRegionScenario,
    node_log: &NodeLog,
) -> Result<MultiRegionOutcome, MultiRegionError> {
    let trace = RunTrace::default();
    let max_duration = scenario.fault_period().end + LOAD_AFTER_FAULTS + operator::CHECKS_TIMEOUT;
    let mut simulation = Simulation::new(
        &simulation::SimulationConfig::from_seed(scenario.seed, max_duration),
        trace.clone(),
    );
    let machine =
        |index: u64| SimulatedMachine::new(scenario.seed.wrapping_mul(37).wrapping_add(index));
    let machines: Vec<SimulatedMachine> = (0..HOST_COUNT as u64).map(machine).collect();
    let clocks: Vec<HostClock> = (0..HOST_COUNT).map(|_| HostClock::default()).collect();
    let inspector = residency::traffic_inspector();
    let changelog = Changelog::new();
    let events = EventFeed::new(scenario.event_feed_config());
    let holds: Vec<_> = (0..HOST_COUNT).map(|_| watch::Sender::new(false)).collect();
    let history_stores =
        add_nodes(scenario, &mut simulation, &machines, &clocks, &inspector, &changelog, &holds);
    let on_fault = |fault: HostFault| match fault {
        HostFault::Crash(host) => drop(machines[host.0].crash()),
        HostFault::LoseStore(host) => {
            machines[host.0].crash();
            machines[host.0].lose_disk(DiskLossKind::Store);
        }
        HostFault::SetClock(host, millis) => clocks[host.0].set_offset_micros(millis * 1_000),
        _ => {}
    };
    if let Some(operation) = scenario.stream_operation {
        let topics = SimulatedTopics::create(&changelog.topics);
        let clients =
            StreamClients::new(scenario, operation, topics, history_stores, holds, trace.clone());
        let mut coverage = simulate_stream(scenario, simulation, &clients, on_fault)?;
        coverage += MultiRegionCoverage::from_log(&node_log.lines());
        return Ok(MultiRegionOutcome { hash: trace.hash(), coverage });
    }
    let switches = Arc::<AtomicUsize>::default();
    let workload = add_clients(scenario, &mut simulation, &changelog, &events, &switches);
    let schedule = scenario.schedule();
    let result = simulation.run(&schedule, on_fault);
    // Dropping the simulation makes the nodes release their disks.
    drop(simulation);
    let lines = node_log.lines();
    let can_lose_records =
        scenario.has_kafka_transport || scenario.event_operation == Some(EventOperation::DataLoss);
    let violations = workload
        .take_violations()
        .into_iter()
        .chain(find_link_gap(&lines).filter(|_| !can_lose_records))
        .chain(
            residency::find_leaks(&inspector)
                .into_iter()
                .filter(|_| scenario.event_operation.is_none()),
        )
        .collect();
    if let Some(failure) =
        MultiRegionError::from_run(scenario.seed, result.err(), violations, schedule)
    {
        return Err(failure);
    }
    let coverage = MultiRegionCoverage {
        switches: switches.load(Ordering::Relaxed),
        ..MultiRegionCoverage::from_run(&workload, changelog.coverage(), events.coverage(), &lines)
    };
    coverage.add_to_trace(&workload, &trace);
    Ok(MultiRegionOutcome { hash: trace.hash(), coverage })
}

fn simulate_stream(
    scenario: &MultiRegionScenario,
    mut simulation: Simulation,
    clients: &Rc<StreamClients>,
    on_fault: impl FnMut(HostFault),
) -> Result<MultiRegionCoverage, MultiRegionError> {
    simulation.add_client("clients", Rc::clone(clients).run());
    let schedule = scenario.schedule();
    let result =
        simulation.run_with_filter(&schedule, |_, due| clients.add_due_faults(due), on_fault);
    let violations = clients.violation().into_iter().collect();
    match MultiRegionError::from_run(scenario.seed, result.err(), violations, schedule) {
        Some(failure) => Err(failure),
        None => Ok(clients.coverage()),
    }
}

/// Finds a link that reported a gap or needed a snapshot. The streams come from the logs of other
/// nodes, which have no gaps, so such a link handled events in the wrong order.
fn find_link_gap(lines: &[NodeLogLine]) -> Option<String> {
    let is_wrong = |(index, line): &(usize, &NodeLogLine)| {
        line.message == LINK_STATE_MESSAGE
            && match line.field("after") {
                Some("Gap") => true,
                Some("Snapshot") => !has_origin_begun_a_log_meanwhile(line, &lines[..*index]),
                _ => false,
            }
    };
    lines.iter().enumerate().find(is_wrong).map(|(_, line)| line.to_string())
}

/// Whether a replica of the link's origin was installed from a snapshot while the link was behind. The log of that
/// replica begins at the snapshot. If it becomes the primary, only a copy can bring the link the earlier entries.
fn has_origin_begun_a_log_meanwhile(link: &NodeLogLine, earlier: &[NodeLogLine]) -> bool {
    let has_same = |line: &NodeLogLine, field| line.field(field) == link.field(field);
    let was_live = |line: &NodeLogLine| {
        line.message == LINK_STATE_MESSAGE
            && line.host == link.host
            && ["shard", "origin", "residency"].into_iter().all(|field| has_same(line, field))
            && line.field("before") == Some("Live")
    };
    let origin = link.number_field("origin").expect("the line names the origin") as usize - 1;
    let is_installation = |line: &NodeLogLine| {
        line.message == "a snapshot is installed"
            && has_same(line, "shard")
            && hosts_in_region(origin).any(|host| node_name(host.0) == line.host)
    };
    !was_live(link) && earlier.iter().rev().take_while(|line| !was_live(line)).any(is_installation)
}

/// Returns the object store of each region.
fn add_nodes(
    scenario: &MultiRegionScenario,
    simulation: &mut Simulation,
    machines: &[SimulatedMachine],
    clocks: &[HostClock],
    inspector: &TrafficInspector,
    changelog: &Changelog,
    definition_holds: &[watch::Sender<bool>],
) -> [Option<ObjectLocation>; REGIONS.len()] {
    let regions: Vec<(&str, u8)> =
        REGIONS.iter().zip(REGION_SIZES).map(|(name, (_, copies))| (*name, copies)).collect();
    let mut cluster_config = multi_region_cluster_config(&regions);
    if scenario.event_operation == Some(EventOperation::Skew) {
        cluster_config.cluster.max_offset.0 = faults::MAX_CLOCK_SKEW;
    }
    if scenario.stream_operation.is_some() {
        cluster_config.cluster.shards = streams::SHARDS;
    }
    if scenario.has_kafka_transport {
        kafka_transport::configure(&mut cluster_config);
    }
    let brokers = SimulatedBrokers::new(scenario.broker_faults());
    let history_stores = scenario.create_history_stores();
    for (index, machine) in machines.iter().enumerate() {
        let host = node_name(index);
        let storage = Arc::new(machine.clone());
        let mut node_components = build_components(scenario.seed, &host, &clocks[index], storage);
        let stream_operation = scenario.stream_operation;
        if stream_operation.is_some() {
            node_components.definition_hold = Some(definition_holds[index].subscribe());
        } else {
            node_components.network = inspector.network(&host);
            node_components.links = Arc::new(PlainLinkNetwork(inspector.network(&host)));
        }
        node_components.topics = Arc::new(changelog.topics.clone());
        node_components.region_brokers = brokers.for_host(&clocks[index]);
        node_components.history_store.clone_from(&history_stores[region_of_host(Host(index))]);
        node_components.injected_bug =
            scenario.injected_bug.map_or(BugInjection::NONE, BugInjection::with);
        let machine = machine.clone();
        let config = (index == 0).then(|| cluster_config.clone());
        let region = REGIONS[region_of_host(Host(index))];
        simulation.add_host(&host, move || {
            let mut settings =
                multi_region_node_config(index, HOST_COUNT, region, DEDUPLICATION_WINDOW);
            if let Some(operation) = stream_operation {
                settings.history.interval.0 = operation.archive_interval();
                if operation.is_scripted() {
                    // Merging files would apply an erasure before a build has to.
                    settings.history.compact_every.0 = operator::CHECKS_TIMEOUT;
                }
            }
            run_in_region(machine.clone(), settings, config.clone(), node_components.clone())
        });
    }
    history_stores
}

fn add_clients(
    scenario: &MultiRegionScenario,
    simulation: &mut Simulation,
    changelog: &Arc<Changelog>,
    events: &Arc<EventFeed>,
    switches: &Arc<AtomicUsize>,
) -> Arc<ConflictWorkload> {
    let (start, started) = watch::channel(false);
    let (stop, stop_signal) = watch::channel(false);
    let next_gateway = AtomicUsize::new(0);
    let environment = LoadEnvironment {
        clock: shared_history::clock(),
        wall_at_start: u64::try_from(EPOCH.as_micros()).unwrap_or(u64::MAX),
        // The clients of a region use its gateways in turn.
        connect: Arc::new(move |region| {
            let turn = next_gateway.fetch_add(1, Ordering::Relaxed);
            let host = hosts_in_region(region).nth(turn % REGION_SIZES[region].0);
            let host = host.expect("a region has hosts");
            Ok(shared_history::gateway_channel(&gateway_address(host))?)
        }),
        stop: stop_signal,
    };
    let workload = ConflictWorkload::new(scenario.workload_config(), environment);
    let running_clients = Rc::<Cell<usize>>::default();
    let has_loss = scenario.event_operation == Some(EventOperation::DataLoss);
    let has_erasures = scenario.event_operation.is_none() || has_loss;
    let erasures = Arc::new(erasure::Erasures::new(if has_loss { 2 } else { 1 }));
    let mut clients: Vec<ConflictClient> = vec![
        Box::pin(
            Arc::clone(events)
                .run_producer(Arc::clone(&workload), SimulatedTopics::create(&changelog.topics)),
        ),
        Box::pin(Arc::clone(events).run_client(Arc::clone(&workload))),
        Box::pin(Arc::clone(events).run_reader(Arc::clone(&workload))),
    ];
    if scenario.event_operation.is_some() {
        clients.push(Box::pin(Arc::clone(events).run_operations(Arc::clone(&workload), *scenario)));
        if has_erasures {
            clients.push(Box::pin(Arc::clone(&erasures).run_replays(Arc::clone(&workload))));
            clients.push(Box::pin(Arc::clone(&erasures).run_erasures(Arc::clone(&workload))));
        }
    } else {
        let other_clients: [ConflictClient; 7] = [
            Box::pin(residency::run_client(Arc::clone(&workload))),
            Box::pin(Arc::clone(changelog).run_producer(Arc::clone(&workload))),
            Box::pin(Arc::clone(changelog).run_reader(Arc::clone(&workload))),
            Box::pin(replacement::run_job(Arc::clone(&workload), Arc::clone(switches))),
            Box::pin(replacement::run_reader(Arc::clone(&workload))),
            Box::pin(Arc::clone(&erasures).run_replays(Arc::clone(&workload))),
            Box::pin(Arc::clone(&erasures).run_erasures(Arc::clone(&workload))),
        ];
        clients.splice(..0, workload.clients().into_iter().chain(other_clients));
    }
    for (number, client) in clients.into_iter().enumerate() {
        running_clients.set(running_clients.get() + 1);
        let started = started.clone();
        let working = Rc::clone(&running_clients);
        simulation
            .add_client(&format!("client-{}", number + 1), run_client(client, started, working));
    }
    let operator = MultiRegionOperator {
        load_end: scenario.fault_period().end + LOAD_AFTER_FAULTS,
        workload: Arc::clone(&workload),
        changelog: Arc::clone(changelog),
        has_only_events: scenario.event_operation.is_some(),
        events: Arc::clone(events),
        erasures: has_erasures.then_some(erasures),
        start_load: start,
        stop_load: stop,
        running_clients,
    };
    simulation.add_client("operator", operator.run());
    workload
}

/// Waits until the load starts, and then runs a client of the workload.
async fn run_client(
    client: ConflictClient,
    mut started: watch::Receiver<bool>,
    running_clients: Rc<Cell<usize>>,
) -> HostResult {
    started.wait_for(|is_started| *is_started).await?;
    client.await?;
    running_clients.set(running_clients.get() - 1);
    Ok(())
}

/// The gRPC address of a node's gateway.
fn gateway_address(host: Host) -> String {
    format!("{}:{}", node_name(host.0), node::GRPC_PORT)
}

/// A run of several regions failed.
#[derive(Debug, thiserror::Error)]
#[error("seed {seed}: {message}\n{schedule}")]
pub struct MultiRegionError {
    seed: u64,
    message: String,
    /// Whether a guarantee was violated. Otherwise the run did not reach an expected state in time.
    is_violation: bool,
    schedule: FaultSchedule,
}

impl MultiRegionError {
    /// Returns the error of a run, or `None` if the simulation finished and there are no
    /// violations.
    fn from_run(
        seed: u64,
        simulation_error: Option<SimulationError>,
        violations: Vec<String>,
        schedule: FaultSchedule,
    ) -> Option<Self> {
        let is_violation = !violations.is_empty()
            || simulation_error.as_ref().is_some_and(SimulationError::is_violation);
        let simulation_message = simulation_error.map(|stopped| stopped.to_string());
        let messages: Vec<String> = violations.into_iter().chain(simulation_message).collect();
        (!messages.is_empty()).then(|| Self {
            seed,
            message: messages.join("\n"),
            is_violation,
            schedule,
        })
    }

    /// The first violation. Returns `None` if the run only failed to recover in time.
    pub fn violation(&self) -> Option<&str> {
        self.message.lines().next().filter(|_| self.is_violation)
    }
}
