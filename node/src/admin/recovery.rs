//! Implements `atoll recover`, with which an operator accepts the loss of shards or of a Raft group's majority.

mod lost_group;
pub mod lost_shards;
pub mod stream_losses;
