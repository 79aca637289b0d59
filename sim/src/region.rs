//! Simulates a region of three real nodes with their gateways. Clients write and look up rows
//! through all gateways while nodes crash, lose power during a write, are paused, are partitioned
//! from each other one way or both ways, lose a disk, get an older volume and have wrong clocks.
//!
//! When all faults are healed, every shard must get in sync again and every gateway must accept
//! writes. Then all rows are read back through every gateway and from every disk, and the checker
//! checks the complete history, including the closed timestamps.
//!
//! The seed determines everything. Each run uses a thread of [`crate::run::run_seeded`].

mod archive;
mod clients;
mod closed_timestamp_log;
pub mod coverage;
mod disks;
mod fault_generator;
mod fault_triggers;
mod faults;
mod lying_disks;
mod operator;
mod scenario_driver;
mod scripted_scenarios;
mod sequential_faults;
mod status;
mod volume_faults;

pub use crate::outcome::{RegionOutcome, RunError};
pub use coverage::RareStateCounts;
pub use operator::{IN_SYNC_TIMEOUT, RESPONSE_TIMEOUT};

use crate::{
    faults::{Host, HostFault, VolumeFaultKind},
    history::{History, HistoryEvent, HistoryTime},
    random::Random,
    run,
    shared_history::{SCHEMA, SharedHistory},
    simulation::{
        self, DiskLossKind, HostClock, NodeLog, NodeLogLine, RunTrace, SimulatedMachine,
        Simulation, build_components, inject_power_losses,
        node::{self, region_cluster_config, region_node_config, run_in_region},
        object_store::SimulatedObjectStore,
    },
    workload::WorkloadSchema,
};
use ::node::{components::Components, config::Durability};
pub use fault_generator::{ScenarioName, UnknownScenarioError};
use fault_triggers::FaultTriggers;
use faults::NODES;
pub use faults::RegionFaults;
use net::object_location::ObjectLocation;
use proto::{
    injected_bug::{BugInjection, InjectedBug},
    limits::REQUEST_ID_WINDOW,
};
use scenario_driver::ScenarioDriver;
use scripted_scenarios::ScriptedScenario;
use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};
use volume_faults::{COPY_HOST, VolumeFaultContext};

/// A bug that a test injects to check that the simulation detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegionInjectedBug {
    /// A bug in the replication protocol.
    Replication(InjectedBug),
    /// A machine keeps the id of its store when its disk is lost.
    WipedDiskKeepsStoreId,
    /// No manifest tells a log that segments are missing.
    SegmentsAreNotListed,
    /// All disks report writes as synced, and lose them when the power fails after the load.
    SyncedWritesAreLost,
}

/// A simulation of one region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegionScenario {
    /// Decides every random event.
    pub seed: u64,
    pub load_duration: Duration,
    /// When a write is acknowledged.
    pub durability: Durability,
    /// The random or scripted fault scenario to repeat. `None` mixes random scenarios of all kinds.
    pub fault_scenario: Option<ScenarioName>,
    /// Whether the nodes archive their writes in an object store, which has faults too.
    pub has_archive: bool,
    /// The injected bug, if any.
    pub injected_bug: Option<RegionInjectedBug>,
}

impl RegionScenario {
    /// The default scenario of a seed. It takes about 60 simulated seconds, including the time to
    /// form and heal the region. In every fifth seed, writes are acknowledged when they are
    /// replicated in memory.
    pub const fn from_seed(seed: u64) -> Self {
        Self {
            seed,
            load_duration: Duration::from_secs(45),
            durability: if seed.is_multiple_of(5) {
                Durability::Replicated
            } else {
                Durability::Fsync
            },
            fault_scenario: None,
            has_archive: false,
            injected_bug: None,
        }
    }

    /// The scenario of a seed that repeats one random or scripted fault scenario. Scripted
    /// scenarios reach their critical moment quickly, so their load is shorter.
    pub fn with_scenario(seed: u64, scenario_name: ScenarioName) -> Self {
        let default_scenario = Self::from_seed(seed);
        Self {
            fault_scenario: Some(scenario_name),
            durability: Durability::Fsync,
            load_duration: scenario_name
                .find_scripted()
                .map_or(default_scenario.load_duration, |_| SCRIPTED_LOAD),
            ..default_scenario
        }
    }

    /// The number of replicas of each shard. With two replicas on three nodes, a third node can
    /// replace a failed one. With three replicas, every node has all shards.
    pub fn replicas_per_shard(&self) -> u8 {
        if let Some(script) = self.scripted_scenario() {
            script.replicas_per_shard
        } else if Random::for_purpose(self.seed, "copies").next_chance(50) {
            2
        } else {
            3
        }
    }

    /// How long nodes retain their log. In a third of the default scenarios, they retain it only
    /// for a short time.
    pub fn log_retention(&self) -> LogRetentionMode {
        let is_short =
            || Random::for_purpose(self.seed, "how long the log is kept").next_chance(33);
        match self.scripted_scenario() {
            Some(script) => script.log_retention,
            None if is_short() => LogRetentionMode::Short,
            None => LogRetentionMode::Production,
        }
    }

    /// Generates the faults of this scenario without running it.
    pub fn faults(&self) -> RegionFaults {
        if self.injected_bug == Some(RegionInjectedBug::SyncedWritesAreLost) {
            return lying_disks::plan_faults(&self.times());
        }
        match self.durability {
            Durability::Fsync => {
                fault_generator::generate(self.seed, &self.times(), self.fault_scenario)
            }
            Durability::Replicated => sequential_faults::generate(self.seed, &self.times()),
        }
    }

    fn scripted_scenario(&self) -> Option<ScriptedScenario> {
        self.fault_scenario.and_then(ScenarioName::find_scripted)
    }

    const fn bug_injection(&self) -> BugInjection {
        match self.injected_bug {
            // The validation of a restarted log is a second guard against a disk that lacks entries, and
            // would hide these three bugs.
            Some(RegionInjectedBug::Replication(bug @ InjectedBug::AppliedBeforeCommit)) => {
                BugInjection::with(InjectedBug::RestartedLogIsTrusted).and(bug)
            }
            Some(
                RegionInjectedBug::WipedDiskKeepsStoreId | RegionInjectedBug::SegmentsAreNotListed,
            ) => BugInjection::with(InjectedBug::RestartedLogIsTrusted),
            Some(RegionInjectedBug::Replication(bug)) => BugInjection::with(bug),
            Some(RegionInjectedBug::SyncedWritesAreLost) | None => BugInjection::NONE,
        }
    }

    fn times(&self) -> faults::FaultTimes {
        let end = FORMATION_TIME + self.load_duration;
        faults::FaultTimes {
            fault_period: FORMATION_TIME..end,
            final_crashes_at: end + FINAL_CRASHES_DELAY,
            healed_at: end + FINAL_CRASHES_DELAY + FINAL_CRASHES_DURATION,
        }
    }
}

/// How long nodes retain their log. They need the log to deduplicate requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogRetentionMode {
    /// As long as in production, which is longer than a run. A node with a new disk copies its data
    /// from the log.
    Production,
    /// So short that a node with a new disk needs a snapshot, but longer than any client retries.
    Short,
}

impl LogRetentionMode {
    const fn deduplication_window(self) -> Duration {
        match self {
            Self::Production => REQUEST_ID_WINDOW,
            Self::Short => SHORT_DEDUPLICATION_WINDOW,
        }
    }
}

/// The time when the first fault may occur. Until then the nodes form the region.
const FORMATION_TIME: Duration = Duration::from_secs(10);
/// The duration of the load in a scripted scenario.
const SCRIPTED_LOAD: Duration = Duration::from_secs(26);
/// Longer than the retries of a client plus the jumps of the clocks that determine write times.
const SHORT_DEDUPLICATION_WINDOW: Duration = Duration::from_secs(10);
/// The delay between the end of the load and the final crashes. Until then, the responses of the
/// load have arrived.
const FINAL_CRASHES_DELAY: Duration = Duration::from_secs(1);
const FINAL_CRASHES_DURATION: Duration = Duration::from_millis(700);
/// The maximum time that a client waits between two operations.
const MAX_CLIENT_PAUSE_MICROS: u64 = 60_000;

/// The names of all scripted scenarios. [`ScenarioName`] parses them.
pub fn scripted_scenario_names() -> impl Iterator<Item = &'static str> {
    scripted_scenarios::SCRIPTED_SCENARIOS.iter().map(|scenario| scenario.name)
}

/// Runs a scenario.
pub fn run(scenario: &RegionScenario) -> Result<RegionOutcome, RunError> {
    run_with_node_log(scenario).0
}

/// Runs a scenario and also returns the log lines of the nodes.
pub fn run_with_node_log(
    scenario: &RegionScenario,
) -> (Result<RegionOutcome, RunError>, Vec<NodeLogLine>) {
    let node_log = NodeLog::default();
    let outcome =
        run::run_seeded(scenario.seed, || node_log.record(|| simulate(scenario, &node_log)));
    (outcome, node_log.lines())
}

fn simulate(scenario: &RegionScenario, node_log: &NodeLog) -> Result<RegionOutcome, RunError> {
    let seed = scenario.seed;
    let region = SimulatedRegion::new(scenario);
    let trace = RunTrace::default();
    let mut simulation = Simulation::new(
        &simulation::SimulationConfig::from_seed(seed, region.max_duration()),
        trace.clone(),
    );
    region.add_nodes(&mut simulation);
    let scenario_driver = ScenarioDriver::new(
        region.machines.clone(),
        node_log.clone(),
        region.disk_loss_kind(DiskLossKind::Store),
        Rc::clone(&region.rare_states),
    );
    region.add_volume_fault(&mut simulation, node_log, &scenario_driver);
    region.add_clients(&mut simulation, node_log, &scenario_driver);
    let schedule = region.planned_faults.schedule.clone();
    let isolated_primary_count = Rc::<RefCell<usize>>::default();
    let mut triggers = FaultTriggers::new(
        region.planned_faults.triggers.clone(),
        region.machines.clone(),
        node_log.clone(),
        Rc::clone(&isolated_primary_count),
    );
    let select_faults = |now, due: Vec<HostFault>| {
        let due = due.into_iter().filter(|fault| region.is_fault_allowed(*fault, now));
        let triggered_faults = triggers.take_due_faults(now);
        due.chain(triggered_faults).chain(scenario_driver.take_faults()).collect()
    };
    let result =
        simulation.run_with_filter(&schedule, select_faults, |fault| region.apply_fault(fault));
    let end_time = HistoryTime(u64::try_from(simulation.elapsed().as_micros()).unwrap_or(u64::MAX));
    // Dropping the simulation makes the nodes release their disks.
    drop(simulation);
    let lines = node_log.lines();
    let history = region.history(end_time, &lines);
    if let Err(error) = result {
        // After a failed run a disk may be unreadable. The calls of clients are checked
        // nevertheless.
        let history = history.ok().or_else(|| region.shared_history.history());
        return Err(RunError::from_simulation_error(seed, &error, schedule, history.as_ref()));
    }
    let mut counts = RareStateCounts::from_log(&lines);
    counts += &RareStateCounts::from_faults(&region.planned_faults);
    counts.add(coverage::PRIMARY_ISOLATED_WHILE_IN_SYNC_SET_GREW, *isolated_primary_count.borrow());
    counts += &region.rare_states.borrow();
    counts.add_derived_states();
    let mut history = history?;
    if let Some(tables) = region.tables.take() {
        let summary = tables.check(&history);
        let summary =
            summary.map_err(|error| RunError::Archive { seed, violation: error.to_string() })?;
        history.push(end_time, HistoryEvent::Note(summary)).expect("only client calls are limited");
    }
    RegionOutcome::from_history(&trace, history, schedule, counts)
}

/// The parts of a simulated region that survive crashes of its nodes.
struct SimulatedRegion {
    scenario: RegionScenario,
    fault_times: faults::FaultTimes,
    planned_faults: RegionFaults,
    machines: Vec<SimulatedMachine>,
    clocks: Vec<HostClock>,
    shared_history: SharedHistory,
    rare_states: Rc<RefCell<RareStateCounts>>,
    crash_guard: sequential_faults::CrashGuard,
    object_store: Option<SimulatedObjectStore>,
    /// The archive, once the operator has read it.
    tables: Rc<RefCell<Option<archive::Tables>>>,
}

impl SimulatedRegion {
    fn new(scenario: &RegionScenario) -> Self {
        let times = scenario.times();
        let machine =
            |index: u64| SimulatedMachine::new(scenario.seed.wrapping_mul(31).wrapping_add(index));
        Self {
            scenario: *scenario,
            planned_faults: scenario.faults(),
            object_store: scenario
                .has_archive
                .then(|| SimulatedObjectStore::new(scenario.seed, times.fault_period.clone())),
            tables: Rc::default(),
            fault_times: times,
            machines: (0..NODES as u64).map(machine).collect(),
            clocks: (0..NODES).map(|_| HostClock::default()).collect(),
            shared_history: SharedHistory::default(),
            rare_states: Rc::default(),
            crash_guard: sequential_faults::CrashGuard::default(),
        }
    }

    /// The time at which the run fails if clients are still running.
    fn max_duration(&self) -> Duration {
        self.fault_times.healed_at
            + 2 * IN_SYNC_TIMEOUT
            + 6 * RESPONSE_TIMEOUT
            + archive::FLUSH_TIMEOUT
            + Duration::from_secs(10)
    }

    fn add_nodes(&self, simulation: &mut Simulation) {
        let replicas_per_shard = self.scenario.replicas_per_shard();
        for (index, machine) in self.machines.iter().enumerate() {
            let host = node::node_name(index);
            let storage = Arc::new(machine.clone());
            let mut node_components =
                build_components(self.scenario.seed, &host, &self.clocks[index], storage);
            node_components.injected_bug = self.scenario.bug_injection();
            node_components.history_store = self
                .object_store
                .clone()
                .map(|store| ObjectLocation::in_store(Arc::new(store), archive::STORE_URL));
            let machine = machine.clone();
            let durability = self.scenario.durability;
            let dedup_window = self.scenario.log_retention().deduplication_window();
            simulation.add_host(&host, move || {
                // A node with an empty disk joins the others, even if it is the first node.
                let creates_region = index == 0 && !machine.is_wiped();
                let config = creates_region.then(|| region_cluster_config(replicas_per_shard));
                let settings = region_node_config(index, NODES, durability, dedup_window);
                run_in_region(machine.clone(), settings, config, node_components.clone())
            });
        }
    }

    /// Adds the host of a second process, or the client that damages a volume.
    fn add_volume_fault(
        &self,
        simulation: &mut Simulation,
        node_log: &NodeLog,
        driver: &ScenarioDriver,
    ) {
        if self.scenario.injected_bug == Some(RegionInjectedBug::SyncedWritesAreLost) {
            let client = lying_disks::lose_writes(self.machines.clone(), self.scenario.times());
            simulation.add_client("lying-disks", client);
        }
        let Some(fault) = self.planned_faults.volume_fault else {
            return;
        };
        let context = VolumeFaultContext {
            fault,
            injected_bug: self.scenario.injected_bug,
            machine: self.machines[fault.host.0].clone(),
            node_log: node_log.clone(),
            rare_states: Rc::clone(&self.rare_states),
        };
        if fault.kind != VolumeFaultKind::SecondProcess {
            return simulation.add_client("volumes", context.damage_volume());
        }
        let scenario = self.scenario;
        let driver = driver.clone();
        let window = scenario.log_retention().deduplication_window();
        let (_, host) = COPY_HOST;
        simulation.add_host(host, move || {
            let config = region_node_config(fault.host.0, NODES, scenario.durability, window);
            let components = move |copy| Components {
                injected_bug: scenario.bug_injection(),
                ..build_components(scenario.seed, host, &HostClock::default(), Arc::new(copy))
            };
            context.clone().run_copy(config, components, driver.clone())
        });
    }

    /// The views to define. With an injected bug, no tombstones are collected, because the log
    /// entries that a primary writes for their collection could hide the effect of the bug. Only
    /// the view `Notes` has a `max_late`, without which tombstones are never collected.
    fn schema(&self) -> WorkloadSchema {
        let max_late = SCHEMA.notes_max_late.filter(|_| self.scenario.injected_bug.is_none());
        WorkloadSchema { notes_max_late: max_late, ..SCHEMA }
    }

    fn add_clients(
        &self,
        simulation: &mut Simulation,
        node_log: &NodeLog,
        scenario_driver: &ScenarioDriver,
    ) {
        let seed = self.scenario.seed;
        let shared = || self.shared_history.clone();
        let script = self.scenario.scripted_scenario();
        for index in 0..NODES {
            let pauses = self.planned_faults.client_pauses.iter();
            let pauses_of_client = pauses.filter(|pause| pause.client == index);
            let schedule = clients::ClientSchedule {
                until: self.fault_times.fault_period.end,
                pauses: pauses_of_client.map(|pause| pause.span.clone()).collect(),
                max_pause_micros: MAX_CLIENT_PAUSE_MICROS,
                scenario_driver: script.map(|_| scenario_driver.clone()),
            };
            let load = clients::run_load(seed, index, schedule, shared());
            simulation.add_client(&format!("client-{}", index + 1), load);
        }
        if let Some(script) = script {
            let fault_period = self.fault_times.fault_period.clone();
            let run_script = scenario_driver::run_scenario(
                scenario_driver.clone(),
                script.script,
                seed,
                fault_period,
            );
            simulation.add_client("scenario-driver", run_script);
        }
        let look_up_rows = clients::look_up_all_rows(seed, self.lookup_times(), shared());
        simulation.add_client("full-reader", look_up_rows);
        let times = operator::OperatorTimes {
            formed_by: FORMATION_TIME,
            healed_at: self.fault_times.healed_at,
            schema: self.schema(),
        };
        let operator = operator::operate(
            seed,
            self.machines[0].clone(),
            times,
            shared(),
            Rc::clone(&self.rare_states),
        );
        let object_store = self.object_store.clone();
        let tables = Rc::clone(&self.tables);
        simulation.add_client("operator", async move {
            operator.await?;
            if let Some(store) = object_store {
                tables.replace(Some(archive::read_tables(&store).await?));
            }
            Ok(())
        });
        let power =
            inject_power_losses(self.planned_faults.power_losses.clone(), self.machines.clone());
        simulation.add_client("power", power);
        if self.scenario.durability == Durability::Replicated {
            let watch_status =
                self.crash_guard.clone().poll_status(self.fault_times.final_crashes_at);
            simulation.add_client("crash-guard", watch_status);
        }
        if let Some(disk_loss) = self.planned_faults.lost_disk {
            let kind = self.disk_loss_kind(if disk_loss.is_store_only {
                DiskLossKind::Store
            } else {
                DiskLossKind::Everything
            });
            let disk_loss_client = operator::lose_disk(operator::DiskLossContext {
                disk_loss,
                loss_kind: kind,
                machine: self.machines[disk_loss.host.0].clone(),
                node_log: node_log.clone(),
                rare_states: Rc::clone(&self.rare_states),
            });
            simulation.add_client("disks", disk_loss_client);
        }
    }

    /// Which data a machine loses with its disk. An injected bug may replace `without_bug`.
    fn disk_loss_kind(&self, without_bug: DiskLossKind) -> DiskLossKind {
        match self.scenario.injected_bug {
            Some(RegionInjectedBug::WipedDiskKeepsStoreId) => DiskLossKind::StoreButNotItsId,
            Some(
                RegionInjectedBug::Replication(_)
                | RegionInjectedBug::SegmentsAreNotListed
                | RegionInjectedBug::SyncedWritesAreLost,
            )
            | None => without_bug,
        }
    }

    /// Times shortly after each fault, at which a client looks up all rows.
    fn lookup_times(&self) -> Vec<Duration> {
        let mut random = Random::for_purpose(self.scenario.seed, "when all is looked at");
        let mut times: Vec<Duration> = self
            .planned_faults
            .schedule
            .events()
            .iter()
            .filter(|event| self.fault_times.fault_period.contains(&event.at))
            .filter(|event| !matches!(event.fault, HostFault::SetClock(..)))
            .map(|event| event.at + Duration::from_micros(random.next_in(10_000..1_500_000)))
            .collect();
        times.sort();
        times
    }

    /// Whether a fault may be injected at `now`. If writes are only replicated in memory, a host
    /// may crash only while all shards are fully replicated.
    fn is_fault_allowed(&self, fault: HostFault, now: Duration) -> bool {
        self.scenario.durability == Durability::Fsync || self.crash_guard.is_allowed(fault, now)
    }

    /// Applies a fault to the disks and clocks of the hosts.
    fn apply_fault(&self, fault: HostFault) {
        match fault {
            HostFault::Crash(host) if host == COPY_HOST.0 => {}
            HostFault::Crash(Host(host))
            | HostFault::LoseDisk(Host(host))
            | HostFault::LoseStore(Host(host)) => {
                let files_with_lost_writes = self.machines[host].crash();
                self.rare_states
                    .borrow_mut()
                    .add(coverage::UNSYNCED_WRITES_LOST, usize::from(files_with_lost_writes > 0));
            }
            HostFault::SetClock(Host(host), millis) => {
                self.clocks[host].set_offset_micros(millis * 1_000);
            }
            HostFault::Restart(_)
            | HostFault::Partition(..)
            | HostFault::Repair(..)
            | HostFault::PartitionOneWay(..)
            | HostFault::RepairOneWay(..)
            | HostFault::SlowNetwork(..)
            | HostFault::EndSlowNetwork(..)
            | HostFault::Pause(_)
            | HostFault::Resume(_) => {}
        }
    }

    /// The complete history: the calls that clients recorded, the closed timestamps that nodes
    /// logged, and the content of the disks at the end.
    fn history(
        &self,
        end_time: HistoryTime,
        log_lines: &[NodeLogLine],
    ) -> Result<History, RunError> {
        let Some(mut history) = self.shared_history.history() else {
            return Err(RunError::NotFormed { seed: self.scenario.seed });
        };
        let events = disks::read_disks(&self.machines);
        let events = events.map_err(|disks::UnreadableDiskError { host, reason }| {
            RunError::Disk { seed: self.scenario.seed, host, reason }
        })?;
        let closed_timestamps =
            closed_timestamp_log::parse_closed_timestamps(log_lines).map(HistoryEvent::Closed);
        for event in events.into_iter().chain(closed_timestamps) {
            history
                .push(end_time, event)
                .expect("the size limit of a history applies only to client calls");
        }
        Ok(history)
    }
}
