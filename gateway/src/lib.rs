//! The gateway: handles lookups and writes from request to response, over gRPC and HTTP.
//!
//! `lookup` and `write` decide what to request from each shard and build the response; `grpc` and
//! `http` are the protocols for clients. This crate does not know which node holds a shard or how
//! to reach that node: [`lookup::fetch::ReplicaReader`] and [`write::writer`] do.
//! Listeners, time and randomness are injected, so that the same code runs in production and in the
//! simulation.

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

pub mod cluster;
mod erase;
mod metrics;
pub mod registry;
mod service;

pub use service::{
    ClientTraffic, FeastCompatibility, FeastConfig, Gateway, GatewayConfig, GatewayDependencies,
    Readiness,
};

mod body_time_limit;
pub mod call_log;
pub mod grpc;
pub mod http;
pub mod trace;
