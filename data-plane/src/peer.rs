//! The calls and messages between nodes, and their encodings.

pub mod message_header;

pub mod raft_groups;
pub mod reachability;
pub mod row_encoding;
