//! The gateway: the API that clients call.
//!
//! `grpc` and `http` decode requests and encode responses, and `access` checks who may do what. Both
//! protocols call [`Gateway`], which passes lookups and writes on to the crate `datapath`. Listeners,
//! time and randomness are injected, so that the same code runs in production and in the simulation.

pub mod access;
pub mod listeners;

pub mod scan;

pub mod admin;
pub mod cluster;
pub mod erasure_receipt;
pub mod registry;
mod service;
pub mod traces;

pub use service::{
    ClientTraffic, FeastCompatibility, FeastConfig, Gateway, GatewayConfig, GatewayDependencies,
    Observers, Readiness,
};

mod body_time_limit;
pub mod grpc;
pub mod http;
pub mod local_client;
mod message_json;
