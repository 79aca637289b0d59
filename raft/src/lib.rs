//! Metadata that the cluster agrees on through Raft.
//!
//! `group` runs a state machine on openraft: its log and vote on the store's segments, snapshots as
//! checksummed files, and the applied state in sled. `placement` is the state machine of a region's
//! group, and the crate `registry` that of the global group. No rows pass through this crate.

pub mod placement;

pub mod group;
