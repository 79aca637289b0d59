//! The calls and messages between nodes, and their encodings.

pub mod encoding;
pub mod message_header;
pub mod methods;
pub mod raft_groups;
pub mod reachability;
