//! The tasks that act on the metadata: they report the state of this node to the Raft groups, pass
//! decisions to its shards, and do the work of the groups' leaders.

pub mod erasure_recovery;
pub mod period_serving;
pub mod placement_driver;
pub mod region_activation;
pub mod region_operations;
pub mod stream_build;
pub mod voter_manager;
