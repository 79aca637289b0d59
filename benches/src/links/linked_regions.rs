//! Two regions on this machine, a and b. Each region has one node, which stores the only replica of
//! each shard and is also voter and gateway. With the Kafka transport, each region also has a
//! broker.

use super::{
    lag_probe,
    network_delay::{self, SimulatedNetwork},
    rows,
};
use crate::{machine::read_process_cpu, server_process::disable_log};
use client::gateway_client::GatewayClient;
use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};
use test_harness::{
    broker::{BrokerOptions, KafkaBroker, TransportArgument},
    cluster::{ALL_ROLES, ClusterBuilder, TestCluster},
    node::NodeProcess,
    ports,
};

/// The names of the regions. Rows are written in the first one and read in the second.
pub const REGIONS: [&str; 2] = ["a", "b"];
/// One port for the clients of the broker, and one for the broker itself.
const BROKER_PORTS: u16 = 2;

/// Two running regions.
pub struct LinkedRegions {
    /// A client for each region's node.
    pub gateways: [Arc<GatewayClient>; 2],
    nodes: TestCluster,
    brokers: Vec<KafkaBroker>,
}

impl LinkedRegions {
    /// Starts both regions, and waits until rows are replicated. With `delay`, the network between
    /// the regions has this delay.
    pub async fn start(
        transport: TransportArgument,
        atoll: &Path,
        delay: Option<&SimulatedNetwork>,
    ) -> anyhow::Result<Self> {
        let brokers = match transport {
            TransportArgument::Direct => Vec::new(),
            TransportArgument::Kafka => start_brokers(delay).await?,
        };
        let builder = ClusterBuilder {
            regions: &REGIONS,
            nodes: &[ALL_ROLES],
            shards: 64,
            copies: 1,
            brokers: &brokers,
            // This is longer than any run.
            kafka_settings: "retention = '24h'",
            program: Some(atoll),
            ..Default::default()
        };
        let mut nodes = builder.build()?;
        for node in nodes.iter_mut() {
            disable_log(node);
            if let Some(delay) = delay {
                let proxy = network_delay::udp_proxy::start(node.link_address(), delay).await?;
                node.configure(&format!("advertise.link = '{proxy}'"));
            }
        }
        nodes.start()?;
        let gateways = [connect_gateway(&nodes[0])?, connect_gateway(&nodes[1])?];
        rows::apply_definitions(&gateways[0]).await?;
        lag_probe::wait_until_linked(&gateways).await?;
        Ok(Self { gateways, nodes, brokers })
    }

    /// Returns the name of each process, and the CPU time that it has used.
    pub fn read_cpu_times(&self) -> anyhow::Result<Vec<(String, Duration)>> {
        let mut times = Vec::new();
        for (node, region) in self.nodes.iter().zip(REGIONS) {
            times.push((format!("region {region}"), read_process_cpu(node.process()?.id())?));
        }
        for (broker, region) in self.brokers.iter().zip(REGIONS) {
            times
                .push((format!("the broker of {region}"), read_process_cpu(broker.process_id()?)?));
        }
        Ok(times)
    }
}

/// Starts the broker of each region.
async fn start_brokers(delay: Option<&SimulatedNetwork>) -> anyhow::Result<Vec<KafkaBroker>> {
    let mut brokers = Vec::new();
    for region in REGIONS {
        let port = ports::find_free_ports(BROKER_PORTS)?;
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

fn connect_gateway(node: &NodeProcess) -> anyhow::Result<Arc<GatewayClient>> {
    let address = node.grpc_address().to_string().parse()?;
    Ok(Arc::new(GatewayClient::new(&[address], None)?))
}
