//! The process that `atoll serve` runs: its settings, its membership in the cluster, the controllers,
//! and what operators see and do. `start` connects them with the gateway, the shards and the sources.

mod admin;
pub mod components;
pub mod config;
mod controllers;
pub mod data_dir;
mod endpoints;
mod kubernetes;
mod membership;
mod metrics;
mod monitoring;
mod node;
mod shard_list;
mod start;
mod start_error;
pub mod storage;

pub use config::single;
pub use membership::cluster_init::{
    InitError, InitOptions, InitOverrides, InitializedCluster, init,
};
pub use monitoring::{Subject, SummaryFiles};
pub use start::{
    check_settings,
    running_node::{NodeFailure, RunningNode},
    start, start_single,
};
pub use start_error::{NodeRemovedError, StartError};
