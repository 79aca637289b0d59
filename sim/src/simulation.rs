//! The simulation of hosts and a network under one seed, with scheduled faults and a trace that
//! shows whether two runs were equal.
//!
//! turmoil runs the hosts and the network. This module adds the components of a node on turmoil's
//! network and clock, pauses of hosts, and a trace whose hash identifies the run.
//! [`crate::checker`] checks the recorded calls of clients.
//!
//! A simulated link loses no message until it is partitioned. turmoil does not retransmit lost
//! messages, so after a partition an old connection stays silent forever. Code that keeps
//! connections across a partition needs a keep-alive that closes them, in production as well as
//! here.

pub mod brokers;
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
pub use machine::{DiskLossKind, HostResult, SimulatedMachine, inject_power_losses};
pub use node_log::{NodeLog, NodeLogLine};
pub use trace::{RunTrace, TraceHash};
pub use traffic_inspector::{SearchPattern, TrafficInspector};
pub use traffic_meter::{Traffic, TrafficKind, TrafficMeter};
