//! The data path: a lookup or a write, from its decoded request to the replicas and back.
//!
//! [`lookup`] and [`write`](mod@write) decide what each shard must do, reach the shards through [`routing`], and
//! build the response. [`admission`] rejects work that the process has no time or memory for.
//!
//! The crate `gateway` calls this one for its clients, and `ingest` calls it for Kafka records. The crate
//! `shards` is the other end: it implements the traits through which local replicas are read and written.
//! Time and randomness are injected, so that the same code runs in production and in the simulation.

pub mod admission;
pub mod api_method;
pub mod call_log;
pub mod deadline;
pub mod error;
pub mod keys;
pub mod lookup;
pub mod metrics;
pub mod routing;
pub mod scan;
pub mod switches;
pub mod trace;
pub mod traffic;
pub mod write;
