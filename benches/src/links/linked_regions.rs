//! Two regions on this machine, a and b. Each region has one node, which stores the only replica of
//! each shard and is also voter and gateway. With the Kafka transport, each region also has a
//! broker.

use super::{
    config_files::{self, REGIONS},
    lag_probe,
    network_delay::{self, SimulatedNetwork},
    rows,
};
use crate::{machine::read_process_cpu, server_process::ServerProcess};
use anyhow::Context as _;
use client::gateway_client::GatewayClient;
use net::network::TcpNetwork;
use node::{
    InitError, InitOptions,
    components::SystemEntropy,
    config::{ClusterConfig, ListenSection},
    init,
};
use std::{
    fs,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};
use tempfile::TempDir;
use test_harness::{
    broker::{BrokerOptions, KafkaBroker, TransportArgument},
    ports,
};
use tokio::time::sleep;

/// One port each for gRPC, HTTP, peers, region links and gossip.
const NODE_PORTS: u16 = 5;
/// One port for the clients of the broker, and one for the broker itself.
const BROKER_PORTS: u16 = 2;
const INIT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Two running regions.
pub struct LinkedRegions {
    /// A client for each region's node.
    pub gateways: [Arc<GatewayClient>; 2],
    // This field is declared before the folder, because the processes must have ended before the
    // folder is deleted.
    nodes: Vec<ServerProcess>,
    brokers: Vec<KafkaBroker>,
    _folder: TempDir,
}

impl LinkedRegions {
    /// Starts both regions, and waits until rows are replicated. With `delay`, the network between
    /// the regions has this delay.
    pub async fn start(
        transport: TransportArgument,
        atoll: &Path,
        delay: Option<&SimulatedNetwork>,
    ) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("atoll-benches-").tempdir()?;
        let first_port = ports::find_free_ports(2 * (NODE_PORTS + BROKER_PORTS))?;
        let brokers = match transport {
            TransportArgument::Direct => Vec::new(),
            TransportArgument::Kafka => start_brokers(first_port + 2 * NODE_PORTS, delay).await?,
        };
        let listen = [first_port, first_port + NODE_PORTS].map(ListenSection::with_ports_from);
        let nodes = start_nodes(&listen, delay, atoll, folder.path()).await?;
        let addresses: Vec<String> = brokers.iter().map(KafkaBroker::address).collect();
        init_cluster(listen[0].peer, &config_files::build_cluster_config(transport, &addresses))
            .await?;
        let gateways = [connect_gateway(&listen[0])?, connect_gateway(&listen[1])?];
        rows::apply_definitions(&gateways[0]).await?;
        lag_probe::wait_until_linked(&gateways).await?;
        Ok(Self { gateways, nodes, brokers, _folder: folder })
    }

    /// Returns the name of each process, and the CPU time that it has used.
    pub fn read_cpu_times(&mut self) -> anyhow::Result<Vec<(String, Duration)>> {
        let mut times = Vec::new();
        for (node, region) in self.nodes.iter_mut().zip(REGIONS) {
            times.push((format!("region {region}"), node.read_cpu()?));
        }
        for (broker, region) in self.brokers.iter().zip(REGIONS) {
            times
                .push((format!("the broker of {region}"), read_process_cpu(broker.process_id()?)?));
        }
        Ok(times)
    }
}

/// Starts the node of each region. The nodes then wait for the creation of the cluster.
async fn start_nodes(
    listen: &[ListenSection; 2],
    delay: Option<&SimulatedNetwork>,
    atoll: &Path,
    folder: &Path,
) -> anyhow::Result<Vec<ServerProcess>> {
    let (mut nodes, mut seed) = (Vec::new(), None);
    for (region, listen) in REGIONS.into_iter().zip(listen) {
        let link = match delay {
            Some(delay) => network_delay::udp_proxy::start(listen.link, delay).await?,
            None => listen.link,
        };
        let file = folder.join(format!("{region}.toml"));
        let text = config_files::node(region, listen, link, seed, &folder.join(region));
        fs::write(&file, text)?;
        let arguments = [atoll.display().to_string(), listen.grpc.to_string()];
        nodes.push(ServerProcess::start("serve-atoll", &file, &arguments)?);
        seed = Some(listen.peer);
    }
    Ok(nodes)
}

/// Starts the broker of each region.
async fn start_brokers(
    first_port: u16,
    delay: Option<&SimulatedNetwork>,
) -> anyhow::Result<Vec<KafkaBroker>> {
    let mut brokers = Vec::new();
    let ports = (first_port..).step_by(usize::from(BROKER_PORTS));
    for (region, port) in REGIONS.into_iter().zip(ports) {
        let broker_address = SocketAddr::from(([127, 0, 0, 1], port));
        let client_address = match delay {
            Some(delay) => network_delay::kafka_proxy::start(broker_address, delay).await?,
            None => broker_address,
        };
        let options = BrokerOptions {
            port: Some(port),
            advertised_port: Some(client_address.port()),
            ..BrokerOptions::default()
        };
        brokers.push(KafkaBroker::start_with(region, options)?);
    }
    Ok(brokers)
}

/// Creates the cluster on the first node as soon as that node listens.
async fn init_cluster(address: SocketAddr, cluster: &ClusterConfig) -> anyhow::Result<()> {
    let (end, at) = (Instant::now() + INIT_TIMEOUT, address.to_string());
    let options = InitOptions { config: cluster.clone(), restore: None };
    loop {
        let result = init(&TcpNetwork, &SystemEntropy, &at, &options, INIT_TIMEOUT);
        match result.await {
            Ok(_) => return Ok(()),
            Err(InitError::Unreachable { .. }) if Instant::now() < end => sleep(RETRY_PAUSE).await,
            Err(error) => return Err(error).context("create the cluster"),
        }
    }
}

fn connect_gateway(node: &ListenSection) -> anyhow::Result<Arc<GatewayClient>> {
    let address = node.grpc.to_string().parse()?;
    Ok(Arc::new(GatewayClient::new(&[address], None)?))
}
