//! The shards of a node: their log and replicas, the links to other regions, scans and maintenance.
//!
//! The drivers of the protocols live in this crate. They carry out what the pure state machines of
//! `replication` decide. A driver that branches on epochs, quorums or freshness takes a decision that
//! belongs in one of those state machines.

pub mod background_pace;
pub mod backup;
pub mod erasure;
pub mod event_stream;
pub mod hlc_bound;
pub mod local_reads;
pub mod region_log;

mod failpoint;
pub mod maintenance;
pub mod move_pace;
pub mod region_link;
pub mod scans;
pub mod shard;
pub mod snapshot_transfer;

/// The allocator of each program that contains a node.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
