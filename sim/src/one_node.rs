//! Simulates one real node with its gateway. Clients write and look up rows while the node crashes,
//! loses power during a write, is paused and is partitioned from clients. Then the node crashes
//! once more, a client reads all rows back, and the checker checks the complete history.
//!
//! The seed determines everything. Each run uses a thread of [`crate::run::run_seeded`].

mod clients;
mod coverage;
mod faults;

pub use crate::outcome::RunError;
pub use coverage::OneNodeCoverage;

use crate::{
    faults::HostFault,
    outcome,
    random::Random,
    run,
    shared_history::SharedHistory,
    simulation::{
        self, DiskWrapper, HostClock, RunTrace, SimulatedMachine, Simulation, build_components,
        inject_power_losses,
        node::{GRPC_PORT, run_single},
    },
};
use clients::{run_load, set_up_and_read_back};
use std::{cell::Cell, sync::Arc, time::Duration};

/// The outcome of a run.
pub type OneNodeOutcome = outcome::RunOutcome<OneNodeCoverage>;

const NODE: &str = "node";
/// The number of clients that load the node.
const CLIENTS: u64 = 3;
/// How long after the load the node crashes for the last time. Until then, the responses of the
/// load have arrived.
const FINAL_CRASH_DELAY: Duration = Duration::from_secs(1);
/// The time limit for the final restart and for reading all rows back.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(30);

/// A simulation of one node.
#[derive(Clone)]
pub struct OneNodeScenario {
    /// Decides every random event.
    pub seed: u64,
    /// How long clients load the node.
    pub load_duration: Duration,
    /// Wraps the disk of the node. Tests use it to damage stored data.
    pub disk_wrapper: Option<DiskWrapper>,
}

impl OneNodeScenario {
    /// The default scenario of a seed.
    pub const fn from_seed(seed: u64) -> Self {
        Self { seed, load_duration: Duration::from_secs(12), disk_wrapper: None }
    }
}

/// Runs a scenario.
pub fn run(scenario: &OneNodeScenario) -> Result<OneNodeOutcome, RunError> {
    let trace = RunTrace::default();
    run::run_seeded(scenario.seed, || simulate(scenario, &trace))
}

fn simulate(scenario: &OneNodeScenario, trace: &RunTrace) -> Result<OneNodeOutcome, RunError> {
    let seed = scenario.seed;
    let mut machine = SimulatedMachine::new(seed);
    if let Some(disk_wrapper) = &scenario.disk_wrapper {
        machine = machine.with_disk_wrapper(Arc::clone(disk_wrapper));
    }
    let planned_faults = faults::generate(seed, scenario.load_duration, FINAL_CRASH_DELAY);
    let limit = scenario.load_duration + FINAL_CRASH_DELAY + READ_BACK_TIMEOUT;
    let mut simulation =
        Simulation::new(&simulation::SimulationConfig::from_seed(seed, limit), trace.clone());
    add_node(&mut simulation, seed, &machine);
    let shared_history = SharedHistory::default();
    for client in 0..CLIENTS {
        let load_client = run_load(seed, client, scenario.load_duration, shared_history.clone());
        simulation.add_client(&format!("client-{client}"), load_client);
    }
    let last_restart_at =
        planned_faults.schedule.events().last().map_or(scenario.load_duration, |end| end.at);
    let read_client =
        set_up_and_read_back(seed, machine.clone(), last_restart_at, shared_history.clone());
    simulation.add_client("reader", read_client);
    simulation.add_client(
        "power",
        inject_power_losses(planned_faults.power_losses, vec![machine.clone()]),
    );
    let crashes_with_lost_writes = Cell::new(0);
    let on_fault = |fault| {
        if let HostFault::Crash(_) = fault {
            let files_with_lost_writes = machine.crash();
            crashes_with_lost_writes
                .set(crashes_with_lost_writes.get() + usize::from(files_with_lost_writes > 0));
        }
    };
    if let Err(error) = simulation.run(&planned_faults.schedule, on_fault) {
        let history = shared_history.history();
        return Err(RunError::from_simulation_error(
            seed,
            &error,
            planned_faults.schedule,
            history.as_ref(),
        ));
    }
    let history = shared_history.history().expect("a run that finished has defined its views");
    let coverage = OneNodeCoverage::from_history(
        &history,
        &planned_faults.schedule,
        crashes_with_lost_writes.get(),
    );
    OneNodeOutcome::from_history(trace, history, planned_faults.schedule, coverage)
}

fn add_node(simulation: &mut Simulation, seed: u64, machine: &SimulatedMachine) {
    let clock = HostClock::default();
    let node_components = build_components(seed, NODE, &clock, Arc::new(machine.clone()));
    let machine = machine.clone();
    simulation.add_host(NODE, move || run_single(machine.clone(), node_components.clone()));
}

fn node_address() -> String {
    format!("{NODE}:{GRPC_PORT}")
}

fn client_random(seed: u64, client: u64) -> Random {
    Random::for_purpose(seed, &format!("pauses of client {client}"))
}
