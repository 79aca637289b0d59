//! Runs Atoll's production code in a deterministic simulation and checks recorded histories.
//!
//! These modules also test real processes: [`history`] records the calls of clients, [`checker`]
//! reports which guarantees a history violates, [`workload`] generates requests, [`client`] sends
//! them, [`conflicts`] writes the same rows in several regions and [`faults`] describes fault
//! schedules.
//!
//! These modules run simulated nodes under one seed: [`entropy`] replaces the kernel's randomness
//! and clocks for a thread, [`run`] runs each simulation on its own thread, [`simulation`] has the
//! hosts and the network, [`region`] simulates a region of three nodes,
//! [`regions`] a cluster of three regions, [`scale`] a large one, and [`gateways`] a region with
//! many gateways that keep read replicas.
//!
//! Decisions about replication, reads and writes are made by production code only, never by this
//! crate.

pub mod random;

pub mod history;

pub mod checker;

pub mod workload;

pub mod client;

pub mod conflicts;

pub mod faults;

pub mod entropy;
pub mod run;
pub mod simulation;

mod outcome;
mod shared_history;

pub use outcome::{RunError, StopCause};

pub mod gateways;
pub mod region;
pub mod regions;
pub mod scale;
