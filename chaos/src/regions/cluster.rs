//! A cluster of three regions with real processes, on loopback or in a virtual network in which
//! regions can be isolated. Each region has two nodes that store two replicas of each shard, and a
//! third one that stores no rows. All nodes are gateways and voters. With the Kafka transport, each
//! region also has a broker.

use crate::{
    atoll_binary::find_atoll,
    cluster::NODE_SETTINGS,
    faults,
    full_disk::{DiskFiller, SmallFileSystems},
    virtual_network::{PacketLoss, VirtualNetwork},
};
use anyhow::{Context as _, Error, Result};
use parking_lot::Mutex;
use serde_json::Value as Json;
use sim::{
    conflicts::REGIONS,
    faults::{Host, HostFault},
};
use std::{collections::BTreeSet, ops::Deref, sync::Arc, time::Duration};
use test_harness::{
    broker::{KafkaBroker, TransportArgument},
    cluster::{ALL_ROLES, ClusterBuilder, Roles, TestCluster, VOTING_GATEWAY},
    node::NodeProcess,
    process::wait_until,
};

const NODES: [Roles; 3] = [ALL_ROLES, ALL_ROLES, VOTING_GATEWAY];
/// The index of the node that stores no rows. The commands of the run use its gateway. Nodes 0 and 1
/// store rows.
const GATEWAY_INDEX: usize = 2;
/// The index of the node in each region whose disk can be filled.
const SMALL_DISK_INDEX: usize = 0;
/// The limit of many shells and containers.
const MAX_OPEN_FILES: u32 = 1_024;
const REPLICAS_PER_SHARD: u8 = 2;
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// The current gRPC addresses of all nodes, by region.
pub type GatewayAddresses = Arc<Mutex<Vec<Vec<String>>>>;

/// A running cluster of three regions. It dereferences to its nodes, whose indexes are the numbers of
/// their hosts.
pub struct RegionCluster {
    // This field is declared first, because the processes must end before their disks are unmounted.
    nodes: TestCluster,
    gateways: GatewayAddresses,
    brokers: Vec<KafkaBroker>,
    network: Option<VirtualNetwork>,
    small_disks: Option<SmallFileSystems>,
}

impl Deref for RegionCluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.nodes
    }
}

fn hosts_in_region(region: usize) -> impl Iterator<Item = Host> {
    (0..NODES.len()).map(move |index| host(region, index))
}

/// The host of a region whose disk can be filled.
pub const fn small_disk_host(region: usize) -> Host {
    host(region, SMALL_DISK_INDEX)
}

const fn host(region: usize, index: usize) -> Host {
    Host(region * NODES.len() + index)
}

impl RegionCluster {
    /// Creates the cluster, and waits until each region is ready and fully replicated. With `network`,
    /// each region runs on its own host in that network. With `small_disks`, one node of each region
    /// has its data on one of these file systems.
    pub fn create(
        transport: TransportArgument,
        shard_count: u16,
        network: Option<VirtualNetwork>,
        small_disks: Option<SmallFileSystems>,
    ) -> Result<Self> {
        let start_broker = |(index, region): (usize, &&str)| {
            let options = network.as_ref().map(|network| network.broker_options(index));
            KafkaBroker::start_with(region, options.unwrap_or_default())
        };
        let brokers = match transport {
            TransportArgument::Direct => Vec::new(),
            TransportArgument::Kafka => {
                REGIONS.iter().enumerate().map(start_broker).collect::<Result<_>>()?
            }
        };
        let builder = ClusterBuilder {
            regions: &REGIONS,
            nodes: &NODES,
            shards: shard_count,
            copies: REPLICAS_PER_SHARD,
            brokers: &brokers,
            kafka_settings: "partitions = 8\nretention = '1h'",
            settings: NODE_SETTINGS,
            program: Some(find_atoll()?),
            ..Default::default()
        };
        let mut nodes = builder.build()?;
        for (region, nodes) in nodes.chunks_mut(NODES.len()).enumerate() {
            for node in &mut *nodes {
                node.limit_open_files(MAX_OPEN_FILES);
                node.make_clock_changeable()?;
                network.iter().for_each(|network| network.place_node(region, node));
            }
            if let Some(disks) = &small_disks {
                disks.place_node(region, &mut nodes[SMALL_DISK_INDEX]);
            }
        }
        let mut cluster = Self { nodes, gateways: Arc::default(), brokers, network, small_disks };
        cluster.publish_addresses();
        cluster.nodes.start()?;
        for region in 0..REGIONS.len() {
            cluster.wait_until_fully_replicated(region, START_TIMEOUT)?;
        }
        Ok(cluster)
    }

    /// Tells the nodes and the clients the current addresses.
    fn publish_addresses(&mut self) {
        self.nodes.use_all_nodes_as_seeds();
        let addresses = |nodes: &[NodeProcess]| {
            nodes.iter().map(|node| node.grpc_address().to_string()).collect()
        };
        *self.gateways.lock() = self.chunks(NODES.len()).map(addresses).collect();
    }

    pub fn inject(&mut self, fault: HostFault) -> Result<()> {
        faults::inject(&mut self.nodes, fault)
    }

    /// Injects a fault into each node of a region.
    pub fn inject_in_region(
        &mut self,
        region: usize,
        fault: impl Fn(Host) -> HostFault,
    ) -> Result<()> {
        hosts_in_region(region).try_for_each(|host| self.inject(fault(host)))
    }

    /// Sends SIGTERM to a node, and waits until its process has ended.
    pub fn stop(&mut self, host: Host, timeout: Duration) -> Result<()> {
        self.nodes[host.0].stop(timeout).map(drop)
    }

    /// Starts the nodes again whose processes ended by themselves, and returns a description of each.
    pub fn restart_ended_nodes(&mut self) -> Result<Vec<String>> {
        let mut descriptions = Vec::new();
        for node in self.nodes.iter_mut() {
            if let Err(error) = node.check_running() {
                descriptions.push(format!("{error:#}"));
                node.start()?;
            }
        }
        Ok(descriptions)
    }

    /// Lets all nodes of a region that is not running use other ports.
    pub fn change_ports(&mut self, region: usize) -> Result<()> {
        hosts_in_region(region).try_for_each(|host| self.nodes[host.0].change_ports())?;
        self.publish_addresses();
        Ok(())
    }

    /// Fills the disk of the [`small_disk_host`] of a region.
    pub fn fill_disk(&self, region: usize) -> Result<DiskFiller> {
        let disks = self.small_disks.as_ref();
        let disks = disks.context("the cluster was created without small file systems")?;
        disks.fill(region)
    }

    pub fn broker(&self, region: usize) -> Result<&KafkaBroker> {
        let broker = self.brokers.get(region);
        broker.context("there are no brokers with the direct transport")
    }

    /// Drops all packets between a region and the other regions. Clients can still reach all
    /// regions.
    pub fn isolate_region(&self, region: usize) -> Result<()> {
        self.network()?.drop_packets(region, PacketLoss::Both)
    }

    /// Restores the network between all regions.
    pub fn reconnect_regions(&self) -> Result<()> {
        self.network()?.stop_dropping_packets()
    }

    fn network(&self) -> Result<&VirtualNetwork> {
        let net = self.network.as_ref();
        net.context(
            "the cluster was created without a virtual network, so regions cannot be isolated",
        )
    }

    /// The current addresses of all gateways. They change with [`Self::change_ports`].
    pub fn gateway_addresses(&self) -> GatewayAddresses {
        Arc::clone(&self.gateways)
    }

    /// The gateway of a region that the commands of the run use.
    pub fn gateway(&self, region: usize) -> &NodeProcess {
        &self[host(region, GATEWAY_INDEX).0]
    }

    /// Waits until a region is ready and all replicas of its shards are in sync.
    pub fn wait_until_fully_replicated(&self, region: usize, timeout: Duration) -> Result<()> {
        self.gateway(region).wait_until_replicated(REPLICAS_PER_SHARD.into(), timeout)
    }

    /// Waits until a region knows its staleness with respect to each region.
    pub fn wait_until_staleness_known(&self, region: usize, timeout: Duration) -> Result<()> {
        self.wait_for_lag(region, timeout, find_unknown_staleness)
    }

    /// Waits until a region knows its staleness and has sent all its entries to the other regions.
    pub fn wait_until_caught_up(&self, region: usize, timeout: Duration) -> Result<()> {
        self.wait_for_lag(region, timeout, |lag| {
            find_unknown_staleness(lag).or_else(|| find_unsent_entries(lag))
        })
    }

    fn wait_for_lag(
        &self,
        region: usize,
        timeout: Duration,
        find_problem: fn(&Json) -> Option<String>,
    ) -> Result<()> {
        wait_until(&format!("region {}", REGIONS[region]), timeout, || {
            let lag = serde_json::from_str(&self.gateway(region).get("/v1/lag")?)?;
            find_problem(&lag).map_or(Ok(()), |problem| Err(Error::msg(problem)))
        })
    }

    /// Applies definitions, and waits until each region knows them.
    pub fn apply_definitions(&self, definitions: &str, project: &str) -> Result<()> {
        self.gateway(0).apply_definitions_with_retries(definitions)?;
        let list = ["registry", "list", "--project", project, "--object", "view"];
        (0..REGIONS.len()).try_for_each(|region| {
            let list_views = || self.gateway(region).run_json(&list).map(drop);
            wait_until("each region to know the definitions", START_TIMEOUT, list_views)
        })
    }

    /// The counts of replication records that each running node reports, by the labels of the
    /// metric.
    pub fn fetch_record_counts(&self) -> Vec<(String, u64)> {
        let counts = self.iter().flat_map(|node| {
            let page = node.get("/metrics").unwrap_or_default();
            let counts =
                page.lines().filter_map(parse_record_count).filter(|(_, count)| *count > 0);
            counts
                .map(|(labels, count)| (format!("{} {labels}", node.name()), count))
                .collect::<Vec<_>>()
        });
        counts.collect()
    }

    /// The number of rows for which the background consistency checks found a permanent difference.
    pub fn fetch_divergent_row_count(&self) -> u64 {
        self.iter().filter_map(|node| node.fetch_metric::<u64>("atoll_divergent_rows_total")).sum()
    }

    /// Returns the node that leads a Raft group, according to the gateway of a region. The group is
    /// `global` or that of the region itself, for example `region a`.
    pub fn find_leader(&self, region: usize, group: &str) -> Result<Host> {
        // On a busy machine, the group may be electing a leader.
        wait_until(&format!("a leader of the Raft group {group:?}"), START_TIMEOUT, || {
            let status = self.gateway(region).run_json(&["status"])?;
            let groups = status.iter().filter_map(|status| status["groups"].as_array());
            let found = groups.flatten().find(|status| status["group"] == group);
            // The name of another region's node begins with its region: `b/b-1`.
            let leader = found.and_then(|status| status["leader"].as_str()?.rsplit('/').next());
            self.find_node(leader.context("it has none")?).map(Host)
        })
    }

    /// Returns the node that is the primary of the most shards in a region.
    pub fn find_busiest_node(&self, region: usize) -> Result<Host> {
        let shards = self.gateway(region).run_json(&["shards"])?;
        let count_primaries = |host: &Host| {
            shards.iter().filter(|shard| shard["primary"] == self[host.0].name()).count()
        };
        let hosts = hosts_in_region(region).take(GATEWAY_INDEX);
        Ok(hosts.max_by_key(count_primaries).expect("a region has nodes"))
    }
}

/// If a region does not know its staleness with respect to all regions, returns a description of
/// those that it knows.
fn find_unknown_staleness(lag: &Json) -> Option<String> {
    let known: BTreeSet<&str> = lag["origins"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, staleness)| staleness.is_string())
        .map(|(origin, _)| origin.as_str())
        .collect();
    (known.len() < REGIONS.len())
        .then(|| format!("its staleness is only known for {known:?}: {lag}"))
}

/// If a region has entries that it has not sent yet, returns a description of them.
fn find_unsent_entries(lag: &Json) -> Option<String> {
    let pending =
        lag["outboxes"].as_array().into_iter().flatten().find(|outbox| outbox["entries"] != 0);
    pending.map(|outbox| format!("it has unsent entries: {}", outbox["entries"]))
}

/// Parses the labels and the value of a metric line that counts replication records.
fn parse_record_count(line: &str) -> Option<(String, u64)> {
    let series = line.strip_prefix("atoll_replication_records_total{")?;
    let (labels, count) = series.split_once("} ")?;
    Some((labels.to_owned(), count.parse().ok()?))
}

#[cfg(test)]
mod tests;
