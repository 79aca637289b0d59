//! The way of a write from the gateway to the primaries of its shards. `router` sends each part to
//! this node, to another node (`rpc`) or to another region (`forwarding`).

pub mod attempts;
mod batch_outcome;
pub mod codec;
pub mod confirmations;
pub mod forwarding;
pub mod part_attempt;
pub mod router;
pub mod rpc;
