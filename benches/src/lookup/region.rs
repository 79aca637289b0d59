//! Starts a region of several processes: nodes that store rows, and a gateway that stores none.

use crate::server_process::ServerProcess;
use anyhow::bail;
use cli::demo::members::ClusterLayout;
use client::gateway_client::GatewayClient;
use std::{
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};
use test_harness::ports::find_free_ports;
use tokio::time::sleep;
use wire::v1;

/// Number of nodes that store rows.
pub const NODE_COUNT: u16 = 3;
const REPLICAS_PER_SHARD: usize = 2;
/// More ports than a region uses.
const REGION_PORTS: u16 = 200;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the processes of a region. The gateway is the last one.
pub fn start(data_dir: &Path) -> anyhow::Result<Vec<ServerProcess>> {
    let first_port = find_free_ports(REGION_PORTS)?;
    layout(first_port, NODE_COUNT)
        .members()
        .into_iter()
        .map(|member| ServerProcess::member(data_dir, first_port, NODE_COUNT, &member.to_string()))
        .collect()
}

/// Returns the layout of a region with this number of nodes. Its gateway listens on `port`.
pub const fn layout(port: u16, nodes: u16) -> ClusterLayout {
    let regions = 1;
    ClusterLayout { port, regions, nodes }
}

/// Waits until every shard is fully replicated, so that no replica is being copied during a
/// measurement.
pub async fn wait_until_fully_replicated(gateway: SocketAddr) -> anyhow::Result<()> {
    let gateways = GatewayClient::new(&[gateway.to_string().parse()?], None)?;
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        let request = v1::ShardsRequest { shards: vec![] };
        let response = gateways.shards(request, Duration::from_secs(5)).await?;
        let is_fully_replicated = |shard: &v1::ShardStatus| {
            shard.replicas.iter().filter(|replica| replica.in_sync).count() >= REPLICAS_PER_SHARD
        };
        if !response.shards.is_empty() && response.shards.iter().all(is_fully_replicated) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            bail!(
                "not every shard has {REPLICAS_PER_SHARD} replicas in sync after {RECOVERY_TIMEOUT:?}"
            );
        }
        sleep(Duration::from_millis(100)).await;
    }
}
