//! A running node, from opening its data directory to serving requests on its listeners.
//!
//! `start` carries out the steps in order. The other modules are its parts, in the order in which
//! it uses them.

pub mod hlc_bound;

mod message_header;
mod peer_dispatcher;
mod peer_methods;

mod address_exchange;
mod clock_offsets;
mod cluster_init;
mod cluster_join;
mod confirmations;
mod connection_limits;
mod consistency_check;
mod debug_bundle;
mod enrollment;
mod metadata;
mod metadata_group;
mod metadata_state;
mod monitored_clock;
mod node_registration;
mod region_directory;
mod voter_manager;

mod other_regions;
mod registry_client;

mod corruption_repair;
mod expiry;
pub mod ingest;
mod kafka_region_logs;
mod placement_driver;
mod region_activation;
mod region_operations;
mod region_view;
pub mod shards;
mod store_maintenance;
mod stream_status;

pub mod gossip;

mod access_guard;
mod admin;
mod audit_log;
mod catalog_feed;
mod direct_transport;
mod explain;
mod fetch;
mod gateway_runtime;
mod gateway_tls;
mod registry_handler;
mod replica_fetcher;
mod restore;
mod store_reader;
mod write_attempts;
mod write_codec;
mod write_forwarding;
mod write_router;
mod write_rpc;

mod metrics;
mod readiness;
mod running_node;
mod server_listeners;
mod shard_scans;
pub mod single;
mod snapshot_transfer;
mod start;

pub use cluster_init::{InitError, InitOptions, InitializedCluster, init};
pub use running_node::RunningNode;
pub use start::{StartError, start, start_single};
