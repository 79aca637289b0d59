//! Placement: the state machine of a regional Raft group, and the controller on the group's leader.
//!
//! The state contains the nodes of the region and, for each shard, its incarnation, epoch, primary
//! and in-sync set. Every change of a shard is a compare-and-set on (incarnation, epoch). The
//! controller proposes changes based on the nodes' reports, and primaries propose their own in-sync
//! sets. There is no IO, clock or async code here.

pub mod archive;
pub mod source;
pub mod state;

mod apply;
pub mod command;
mod state_entries;

pub mod controller;
pub mod dry_run;
pub mod voters;

pub use command::{PlacementCommand, PlacementOutcome, ShardChange, ShardUpdate};
pub use controller::{ControllerEffect, ControllerEvent, PlacementController};
pub use state::{Placement, RegisteredNode, ShardConfig};

#[cfg(test)]
mod tests;
