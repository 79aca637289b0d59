//! The way of a write from the gateway to the primaries of its shards. `router` sends each part to
//! this node, to another node or to another region (`rpc`), and `retry_policy` decides where and when
//! it is tried again. `forwarded_handler` receives the parts of other regions.

pub mod batch_outcome;
pub mod codec;
pub mod confirmations;
pub mod forwarded_handler;
pub mod part_attempt;
pub mod retry_policy;
pub mod router;
pub mod rpc;
