//! The node process that `atoll serve` runs. Each folder is a subject, and `start` connects them.
//!
//! Drivers live in this crate. They carry out what the pure state machines of the other crates
//! decide. A driver that branches on epochs, quorums or freshness takes a decision that belongs in
//! one of those state machines.

mod admin;
mod background_tasks;
pub mod backup;
pub mod clock;
pub mod config;
mod controllers;
mod dispatcher;
mod endpoints;
mod failpoint;
mod ingest;
mod lookup;
mod maintenance;
mod membership;
mod metadata;
mod metrics;
mod peer;
mod region_link;
mod scans;
pub mod shard;
mod shard_list;
mod snapshot_transfer;
mod start;
mod start_error;
mod write;

pub use membership::cluster_init::{InitError, InitOptions, InitializedCluster, init};
pub use start::{running_node::RunningNode, single, start, start_single};
pub use start_error::StartError;

#[cfg(test)]
#[path = "../../proto/tests/mutations/mod.rs"]
mod mutations;
