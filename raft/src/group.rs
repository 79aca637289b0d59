//! A Raft group: a state machine that runs on openraft, and the handle with which a node uses it.
//!
//! Atoll runs two kinds of groups: the registry across all regions, and the placement within each
//! region. This module is a driver: the state machines interpret the commands, and openraft elects
//! leaders and commits entries. The module provides the log and the vote on the store's segments,
//! snapshots as files, the applied state on disk, and the interfaces (network, blocking IO, task
//! spawning, randomness) that the simulator replaces.

pub mod runtime;
pub mod types;

pub mod log;
pub mod snapshot;

pub mod applied;
pub mod state_machine;

pub mod network;

mod client;
mod config;
mod election_timer;
mod elections;
mod handle;
mod outcome;
mod validation;

pub use client::RaftGroupClient;
pub use config::{RaftGroupConfig, RaftGroupStorage, RaftTiming};
pub use handle::RaftGroup;
pub use network::{PeerNetwork, RaftCallError, RaftRequest, RaftResponse};
pub use outcome::{AppliedCommand, ProposeError, RaftGroupError, RaftGroupStatus};
pub use types::{PeerAddress, RaftGroupId};

/// What to do about a node whose metadata is damaged.
const REPLACE_ADVICE: &str = "if the cluster has other voters, check with `atoll status` that other nodes have in-sync replicas of this node's shards, then empty the node's directory, so that it joins as a new one (in a secure cluster, with a new join token); if this node is the only voter, as with `atoll serve --single`, keep the directory, and put back a copy of it or restore a backup into another one";

#[cfg(test)]
mod tests;
