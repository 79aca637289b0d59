//! The simulation of hosts and a network under one seed, with scheduled faults and a trace that
//! shows whether two runs were equal.
//!
//! turmoil runs the hosts and the network. This module adds the components of a node on turmoil's
//! network and clock, pauses of hosts, and a trace whose hash identifies the run. It also makes
//! sure that two runs of a seed are equal. [`crate::checker`] checks the recorded calls of clients.
//!
//! A simulated link loses no message until it is partitioned. turmoil does not retransmit lost
//! messages, so after a partition an old connection stays silent forever. Code that keeps
//! connections across a partition needs a keep-alive that closes them, in production as well as
//! here.

mod components;
mod datagrams;
mod hosts;
mod links;
mod machine;
pub mod node;
mod node_log;
pub mod object_store;
mod trace;
mod traffic_inspector;
mod traffic_meter;
mod unsynced_writes;

pub use components::{HostClock, SeededEntropy, SimNetwork, build_components};
pub use datagrams::SimDatagrams;
pub use hosts::{Simulation, SimulationConfig, SimulationError};
pub use machine::{DiskLossKind, DiskWrapper, HostResult, SimulatedMachine, inject_power_losses};
pub use node_log::{NodeLog, NodeLogLine};
pub use trace::{RunTrace, TraceHash};
pub use traffic_inspector::{SearchPattern, TrafficInspector};
pub use traffic_meter::{Traffic, TrafficKind, TrafficMeter};

use crate::run;

/// Two runs of one seed had different traces.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "seed {seed}: the two runs differ from event {event} on\n  first:  {first}\n  second: {second}"
)]
pub struct TraceMismatchError {
    pub seed: u64,
    /// The index of the first event that differs between the runs.
    pub event: usize,
    /// The event in the first run, or `the end` if the trace is shorter.
    pub first: String,
    /// The event in the second run, or `the end` if the trace is shorter.
    pub second: String,
}

/// Runs `simulate` twice under `seed`, each time on a new thread, and compares the traces.
pub fn check_determinism(
    seed: u64,
    simulate: impl Fn(u64, RunTrace) + Send + Sync,
) -> Result<TraceHash, TraceMismatchError> {
    let run_once = || {
        let trace = RunTrace::default();
        run::run_seeded(seed, || simulate(seed, trace.clone()));
        trace
    };
    let (first, second) = (run_once(), run_once());
    if first.hash() == second.hash() {
        return Ok(first.hash());
    }
    let (first, second) = (first.lines(), second.lines());
    let first_difference =
        first.iter().zip(&second).take_while(|(first, second)| first == second).count();
    let event_at = |lines: &[String]| {
        lines.get(first_difference).cloned().unwrap_or_else(|| "the end".to_owned())
    };
    Err(TraceMismatchError {
        seed,
        event: first_difference,
        first: event_at(&first),
        second: event_at(&second),
    })
}
