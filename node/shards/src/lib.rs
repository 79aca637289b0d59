//! The data plane of a node: all code that moves rows. The crate `node` configures and starts it.
//!
//! The drivers of the protocols live in this crate. They carry out what the pure state machines of the
//! other crates decide. A driver that branches on epochs, quorums or freshness takes a decision that
//! belongs in one of those state machines.
//!
//! The release profile optimizes this crate fully, and `node` and `cli` only a little. Rust compiles a
//! generic function in the crate that calls it, and an `async fn` in the crate that polls it. So a task that
//! moves rows is spawned here, or returned as a boxed future.

pub mod backup;
pub mod hlc_bound;
pub mod local_reads;
pub mod region_log;

mod failpoint;
pub mod maintenance;
pub mod region_link;
pub mod scans;
pub mod shard;
pub mod snapshot_transfer;

/// The allocator of each program that contains a node. It is declared here, so that the calls to it are
/// optimized.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
