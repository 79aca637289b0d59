//! Metadata that the cluster agrees on through Raft.
//!
//! `registry` (global group) and `placement` (one group per region) are pure state machines with
//! versioned commands. `regions` evaluates the progress of operations on regions. `group` runs
//! either state machine on openraft: log and vote on the store's segments, snapshots as checksummed
//! files, applied state in sled. No rows pass through this crate.

pub mod placement;

pub mod group;
