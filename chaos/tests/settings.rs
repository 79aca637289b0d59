//! The cluster and the load that the short forms of the scenarios share.

use chaos::{
    cluster::ClusterShape, degraded_node::DegradedNodeOptions, faults::FaultTarget,
    load::LoadConfig,
};
use std::time::Duration;

/// If this environment variable is set, tests and faults that need Linux namespaces are skipped.
pub const WITHOUT_NAMESPACES: &str = "ATOLL_TESTS_WITHOUT_NAMESPACES";

pub const THREE_NODES: ClusterShape =
    ClusterShape { node_count: 3, replicas_per_shard: 2, shard_count: 16 };

pub const SINGLE_NODE: ClusterShape =
    ClusterShape { node_count: 1, replicas_per_shard: 1, shard_count: 4 };

pub const LOAD: LoadConfig = LoadConfig {
    seed: 1,
    mixed_clients_per_gateway: 1,
    persistent_writers_per_gateway: 1,
    key_count: 100,
    max_pause: Duration::from_millis(60),
    bulk_row_count: 1_000,
    bulk_readers_per_gateway: 1,
};

/// The options of a fault that degrades the leader of the region's Raft group.
pub fn degraded_leader() -> DegradedNodeOptions {
    DegradedNodeOptions {
        shape: THREE_NODES,
        load: LOAD,
        targets: vec![FaultTarget::Leader],
        baseline_duration: Duration::from_secs(2),
        fault_duration: Duration::from_secs(12),
        recovery_timeout: Duration::from_secs(120),
        output_dir: None,
    }
}
