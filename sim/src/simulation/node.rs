//! Runs a real node with its gateway as the software of a simulated host, and builds its
//! configuration.

use super::machine::SimulatedMachine;
use node::{
    RunningNode, StartError,
    components::Components,
    config::{AdvertiseSection, ByteSize, ClusterConfig, Durability, NodeConfig, RegionSection},
    single,
};
use proto::name::Name;
use std::{future::pending, path::Path, time::Duration};

/// The gRPC port of a node.
pub const GRPC_PORT: u16 = 6570;
/// The number of shards of a simulated cluster. It is small so that every shard gets enough load.
pub const SHARDS: u16 = 8;
/// Far below the production value, so that the small entries of the workload fill several segments
/// in one run.
const SEGMENT_BYTES: u64 = 64 << 10;
/// Small enough that rows are evicted and read from disk again.
const ROW_CACHE_BYTES: u64 = 32 << 10;

/// The configuration of a node that is a cluster by itself.
pub fn single_node_config() -> (NodeConfig, ClusterConfig) {
    let (mut node, mut config) = single::config(Path::new("a simulated machine"), GRPC_PORT);
    node.store.segment_bytes.0 = SEGMENT_BYTES;
    node.store.row_cache = Some(ByteSize(ROW_CACHE_BYTES));
    // If the run has an archive, it gets many batches, and files are merged and deleted.
    node.history.interval.0 = Duration::from_secs(1);
    node.history.compact_every.0 = Duration::from_secs(8);
    // Statistics take part in no guarantee, and would only slow the runs down.
    node.statistics.enabled = false;
    config.cluster.shards = SHARDS;
    (node, config)
}

/// The configuration of a simulated node's store.
pub fn store_config() -> store::StoreConfig {
    store::StoreConfig { segment_bytes: SEGMENT_BYTES, ..store::StoreConfig::default() }
}

/// The name of the node with this index. It is also the name of its host.
pub fn node_name(index: usize) -> String {
    format!("node-{}", index + 1)
}

/// The configuration of the node with this index in a region with `node_count` nodes, each in a zone of
/// its own. Every node is a gateway and a Raft voter. Nodes may delete log entries that are older
/// than `dedup_window`.
pub fn region_node_config(
    index: usize,
    node_count: usize,
    durability: Durability,
    dedup_window: Duration,
) -> NodeConfig {
    let (mut node, _) = single_node_config();
    node.store.durability = durability;
    node.store.deduplication_window.0 = dedup_window;
    let name = node_name(index);
    let other_nodes = (0..node_count).filter(|other| *other != index);
    node.cluster.seeds =
        other_nodes.map(|other| format!("{}:{}", node_name(other), GRPC_PORT + 2)).collect();
    node.advertise = advertise_host(&name);
    node.node.zone = format!("zone-{}", index + 1);
    node.node.name = name;
    node
}

/// The addresses of a node on this host.
pub fn advertise_host(host: &str) -> AdvertiseSection {
    let address = |offset: u16| Some(format!("{host}:{}", GRPC_PORT + offset));
    AdvertiseSection {
        grpc: address(0),
        http: address(1),
        peer: address(2),
        link: address(3),
        gossip: address(4),
    }
}

/// The configuration of the node with this index in a cluster of several regions. It knows the
/// nodes of all regions.
pub fn multi_region_node_config(
    index: usize,
    node_count: usize,
    region: &str,
    dedup_window: Duration,
) -> NodeConfig {
    let mut node = region_node_config(index, node_count, Durability::Fsync, dedup_window);
    node.node.region = region_name(region);
    node
}

/// The configuration with which the first node creates a cluster of several regions. `regions`
/// contains the name and the number of replicas per shard of each region.
pub fn multi_region_cluster_config(regions: &[(&str, u8)]) -> ClusterConfig {
    let (_, mut config) = single_node_config();
    let region = |(name, copies): &(&str, u8)| RegionSection {
        copies: *copies,
        min_in_sync: Some(1),
        ..RegionSection::with_name(region_name(name))
    };
    config.regions = regions.iter().map(region).collect();
    config
}

fn region_name(region: &str) -> Name {
    Name::new(region).expect("the region names of the simulation are valid")
}

/// The configuration with which the first node creates a region, with `copies` replicas of each
/// shard.
pub fn region_cluster_config(copies: u8) -> ClusterConfig {
    let (_, mut config) = single_node_config();
    config.regions[0].copies = copies;
    config.regions[0].min_in_sync = Some(1);
    config
}

/// Runs a node of a region until its host crashes. With `cluster_config` it creates the region if
/// its machine is empty; without `cluster_config` it joins the other nodes.
pub async fn run_in_region(
    machine: SimulatedMachine,
    node_config: NodeConfig,
    cluster_config: Option<ClusterConfig>,
    components: Components,
) -> Result<(), Box<dyn std::error::Error>> {
    let started = match cluster_config {
        Some(config) => node::start_single(node_config, config, components).await,
        None => node::start(node_config, components).await,
    };
    run_until_crash(machine, started).await
}

/// A guarantee is violated in a way that no client's history shows.
#[derive(Debug, thiserror::Error)]
pub enum NodeViolationError {
    /// One of the node's own invariants was violated.
    #[error("the node stopped itself: {0}")]
    Stopped(String),
    #[error("a second process of a node did not stop")]
    SecondProcess,
}

/// If the node stops itself while its machine loses power, the host waits for the crash. If the node
/// stops itself at any other time, the run fails.
async fn run_until_crash(
    machine: SimulatedMachine,
    started: Result<RunningNode, StartError>,
) -> Result<(), Box<dyn std::error::Error>> {
    let stop_error: Box<dyn std::error::Error> = match started {
        Ok(mut running) => {
            NodeViolationError::Stopped(running.wait_for_failure().await.to_string()).into()
        }
        Err(error) => error.into(),
    };
    if machine.is_failing() { pending().await } else { Err(stop_error) }
}
