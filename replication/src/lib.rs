//! Replication of a shard, within a region and between regions.
//!
//! - Within a region: which replica appends, which entries are committed, and how a replica catches
//!   up.
//! - Between regions: the links that carry a shard's replication streams, and the choice of another
//!   region for requests that this region cannot answer.
//!
//! All protocols are pure. A [`ReplicaProtocol`] is a plain struct whose `step` takes the time, one
//! event and a list for effects. This crate has no clock, IO, randomness or async runtime:
//! durability is an event, sending is an effect. A driver owns one [`ReplicaProtocol`] for each
//! shard of its node and carries out the effects in the order in which it receives them.
//!
//! This crate does not interpret rows (entries pass through as bytes with a parsed header), does
//! not read the registry, does not choose primaries (the placement controller does, with a
//! committed [`ReplicaSetConfig`]), and does not transport records between regions (Kafka and QUIC
//! do).
//!
//! `docs/internals/replication-within-a-region.md` explains the rules. Each rule prevents a
//! fault that `tests/model.rs` finds when the rule is removed.

pub mod clock_monitor;
pub mod configuration;
pub mod limits;

pub mod deduplication;
pub mod entry;
pub mod streams;

mod checkpoint;
mod log;

pub mod context;
pub mod effect;
pub mod event;
pub mod message;
pub mod remote;
pub mod write;

mod log_receiver;
mod replica_core;

mod asynchronous;
mod idle;
mod primary;
mod read_status;
pub mod replica;
mod secondary;

pub mod closed_timestamps;
pub mod token;

pub mod link;

pub mod failover;

pub mod codec;

pub use checkpoint::{RecoveredLog, ShardCheckpoint};
pub use configuration::{ConfigProposal, FencingToken, PrimaryId, ReplicaSetConfig};
pub use context::{InFlightBudget, MonotonicMicros, StepContext, StepTime};
pub use effect::{InvariantViolation, LogWriteId, ReplicaEffect};
pub use entry::LogEntry;
pub use event::{ReadLogResponse, ReplicaEvent, StreamCommand};
pub use message::{IgnoreReason, ReplicaMessage};
pub use remote::RemoteEntry;
pub use replica::ReplicaProtocol;
pub use replica_core::{ReplicaRole, ShardReplicaId};
