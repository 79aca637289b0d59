//! Reports the state of the region: its nodes, its shards, and what a failure would cost.

pub mod failure_impact;
pub mod failure_tolerance;
mod nodes;
pub mod replica_moves;
pub mod replica_positions;
pub mod shard_counts;
pub mod shard_status;
pub mod warnings;
