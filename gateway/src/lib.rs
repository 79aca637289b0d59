//! The gateway: a lookup or a write from its request to the calls of the replicas, and back.
//!
//! `grpc` and `http` are the protocols for clients. `lookup` and `write` decide what each shard must
//! do and build the response; their modules `replicas` and `primaries` reach the shards. Listeners,
//! time and randomness are injected, so that the same code runs in production and in the simulation.

pub mod access;
pub mod admission;
mod api_method;
pub mod deadline;
pub mod error;
pub mod listeners;
pub mod routing;
pub(crate) use proto::suggestion;

pub mod catalog;
mod keys;

pub mod lookup;
pub mod scan;
pub mod write;

pub mod admin;
pub mod cluster;
mod erase;
mod metrics;
pub mod registry;
mod service;
pub mod traffic;

pub use service::{
    ClientTraffic, FeastCompatibility, FeastConfig, Gateway, GatewayConfig, GatewayDependencies,
    Readiness,
};

mod body_time_limit;
pub mod call_log;
pub mod grpc;
pub mod http;
pub mod local_client;
pub mod trace;
