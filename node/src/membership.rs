//! How a node creates or joins a cluster, gets its certificate, and learns which nodes are alive.

pub mod address_exchange;
pub mod clock_offsets;
pub mod cluster_format;
pub mod cluster_init;
pub mod cluster_join;
pub mod departures;
pub mod enrollment;
pub mod gossip;
pub mod node_registration;
pub mod node_removal;
pub mod reachability;
pub mod safe_stop;
pub mod survey;
