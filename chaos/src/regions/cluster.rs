//! A cluster of three regions with real processes, on loopback or in a virtual network in which
//! regions can be isolated. Each region has two nodes that store two replicas of each shard, and a
//! third one that stores no rows. All nodes are gateways and voters. With the Kafka transport, each
//! region also has a broker.

use super::clocks::NodeClocks;
use crate::{
    atoll_binary::{AtollBinary, COMMAND_TIMEOUT},
    cluster::{ALL_ROLES, NodeHost, NodeProcess, NodeSpec, build_node_config},
    full_disk::{DiskFiller, SmallFileSystems},
    virtual_network::{PacketLoss, VirtualNetwork},
};
use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;
use serde_json::Value as Json;
use sim::conflicts::REGIONS;
use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;
use test_harness::{
    broker::{KafkaBroker, TransportArgument},
    http,
    process::CommandOutput,
};

/// The index of the node that stores no rows. The commands of the run use its gateway. Nodes 0 and 1
/// store rows.
const GATEWAY_INDEX: usize = 2;
/// The index of the node in each region whose disk can be filled.
pub const SMALL_DISK_INDEX: usize = 0;
/// The limit of many shells and containers.
const MAX_OPEN_FILES: u32 = 1_024;
const GATEWAY_ROLES: &[&str] = &["gateway", "voter"];
const REPLICAS_PER_SHARD: usize = 2;

const POLL: Duration = Duration::from_millis(250);
const START_TIMEOUT: Duration = Duration::from_secs(180);
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);

/// The region and the index of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegionNode {
    pub region: usize,
    pub index: usize,
}

/// The current gRPC addresses of all nodes, by region.
pub type GatewayAddresses = Arc<Mutex<Vec<Vec<String>>>>;

/// A running cluster of three regions.
pub struct RegionCluster {
    atoll: AtollBinary,
    transport: TransportArgument,
    clocks: NodeClocks,
    gateways: GatewayAddresses,
    // This field is declared before the folder, because the processes must have ended before the
    // folder is deleted.
    regions: Vec<Vec<NodeProcess>>,
    brokers: Vec<KafkaBroker>,
    network: Option<VirtualNetwork>,
    small_disks: Option<SmallFileSystems>,
    folder: TempDir,
}

impl RegionCluster {
    /// Creates the cluster, and waits until each region is ready and fully replicated. With `network`,
    /// each region runs on its own host in that network. With `small_disks`, one node of each region
    /// has its data on one of these file systems.
    pub fn create(
        atoll: AtollBinary,
        transport: TransportArgument,
        shard_count: u16,
        network: Option<VirtualNetwork>,
        small_disks: Option<SmallFileSystems>,
    ) -> Result<Self> {
        let host = |index| network.as_ref().map_or_else(NodeHost::loopback, |net| net.host(index));
        let folder = tempfile::Builder::new().prefix("atoll-chaos-").tempdir()?;
        let clocks = NodeClocks::build(folder.path())?;
        let brokers = match transport {
            TransportArgument::Direct => Vec::new(),
            TransportArgument::Kafka => REGIONS
                .iter()
                .enumerate()
                .map(|(index, region)| {
                    KafkaBroker::start_with(region, host(index).broker_options())
                })
                .collect::<Result<_>>()?,
        };
        let create_node = |node: RegionNode| {
            let name = format!("{}-{}", REGIONS[node.region], node.index);
            let mut host = host(node.region).with_max_open_files(MAX_OPEN_FILES);
            host = clocks.add_to(host, &name)?;
            if let (SMALL_DISK_INDEX, Some(disks)) = (node.index, &small_disks) {
                host = disks.add_to(host, node.region);
            }
            let spec = NodeSpec {
                name,
                region: REGIONS[node.region].to_owned(),
                roles: match node.index {
                    GATEWAY_INDEX => GATEWAY_ROLES,
                    _ => ALL_ROLES,
                },
            };
            NodeProcess::from_spec(spec, host, folder.path())
        };
        let regions = (0..REGIONS.len())
            .map(|region| {
                let nodes = (0..=GATEWAY_INDEX).map(|index| RegionNode { region, index });
                nodes.map(create_node).collect::<Result<Vec<_>>>()
            })
            .collect::<Result<_>>()?;
        let mut cluster = Self {
            atoll,
            transport,
            clocks,
            gateways: Arc::default(),
            regions,
            brokers,
            network,
            small_disks,
            folder,
        };
        for region in 0..REGIONS.len() {
            cluster.start_region(region)?;
        }
        cluster.initialize(shard_count)?;
        for region in 0..REGIONS.len() {
            cluster.wait_until_fully_replicated(region, START_TIMEOUT)?;
        }
        Ok(cluster)
    }

    fn initialize(&self, shard_count: u16) -> Result<()> {
        let file = self.file_path("cluster.toml");
        fs::write(&file, self.build_cluster_config(shard_count))?;
        let (file, at) = (file.display().to_string(), self.regions[0][0].peer_address());
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let arguments = ["init", "--config", &file, "--at", &at];
            let output = self.atoll.run(arguments, COMMAND_TIMEOUT)?;
            if output.status == Some(0) {
                return Ok(());
            }
            let log_tail = self.regions[0][0].log_tail();
            ensure!(Instant::now() < deadline, "atoll init failed: {}{log_tail}", output.stderr);
            thread::sleep(POLL);
        }
    }

    fn build_cluster_config(&self, shard_count: u16) -> String {
        let transport = match self.transport {
            TransportArgument::Direct => "direct",
            TransportArgument::Kafka => "kafka",
        };
        let mut text = format!(
            "[cluster]\nname = \"chaos\"\nshards = {shard_count}\ntransport = \"{transport}\"\n"
        );
        for (index, region) in REGIONS.iter().enumerate() {
            let _ =
                write!(text, "[[region]]\nname = \"{region}\"\ncopies = {REPLICAS_PER_SHARD}\n");
            if let Some(broker) = self.brokers.get(index) {
                let _ = write!(
                    text,
                    "[region.kafka]\nbrokers = [\"{}\"]\npartitions = 8\nreplication = 1\n\
                     retention = \"1h\"\nsecurity = \"plaintext\"\n",
                    broker.address()
                );
            }
        }
        text
    }

    /// Starts a node. If it has its data, it continues as the same node. Otherwise it joins the
    /// cluster as a new node.
    pub fn start_node(&mut self, node: RegionNode) -> Result<()> {
        let RegionNode { region, index } = node;
        let all = self.regions.iter().flatten();
        let own_address = self.regions[region][index].peer_address();
        let seeds = all.map(NodeProcess::peer_address).filter(|seed| *seed != own_address);
        // The first node, on which the cluster is created, gets seeds as well: after a restart
        // without data it must join the others.
        let config = build_node_config(&self.regions[region][index], &seeds.collect::<Vec<_>>());
        self.regions[region][index].spawn(&self.atoll, &config)
    }

    /// Starts all nodes of a region that are not running.
    pub fn start_region(&mut self, region: usize) -> Result<()> {
        let addresses_of_region = |nodes: &Vec<NodeProcess>| -> Vec<String> {
            nodes.iter().map(NodeProcess::grpc_address).collect()
        };
        *self.gateways.lock() = self.regions.iter().map(addresses_of_region).collect();
        (0..self.regions[region].len())
            .try_for_each(|index| self.start_node(RegionNode { region, index }))
    }

    /// Starts the nodes again whose processes ended by themselves, and returns a description of each.
    pub fn restart_ended_nodes(&mut self) -> Result<Vec<String>> {
        let mut descriptions = Vec::new();
        for region in 0..self.regions.len() {
            for index in 0..self.regions[region].len() {
                if let Err(error) = self.regions[region][index].check_running() {
                    descriptions.push(format!("{error:#}"));
                    self.start_node(RegionNode { region, index })?;
                }
            }
        }
        Ok(descriptions)
    }

    /// Lets all nodes of a region that is not running use other ports.
    pub fn change_ports(&mut self, region: usize) -> Result<()> {
        self.regions[region].iter_mut().try_for_each(NodeProcess::change_ports)
    }

    /// Kills all processes of a region with SIGKILL.
    pub fn kill_region(&mut self, region: usize) -> Result<()> {
        self.regions[region].iter_mut().try_for_each(NodeProcess::kill)
    }

    pub fn node_mut(&mut self, node: RegionNode) -> &mut NodeProcess {
        &mut self.regions[node.region][node.index]
    }

    /// All nodes of all regions.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeProcess> {
        self.regions.iter().flatten()
    }

    /// Sets the clock of a node this number of seconds ahead of the machine's clock.
    pub fn set_clock(&self, node: RegionNode, ahead_seconds: i64) -> Result<()> {
        let name = self.regions[node.region][node.index].name();
        self.clocks.set_offset(name, ahead_seconds)
    }

    /// Sets the clocks of all nodes of a region this number of seconds ahead of the machine's clock.
    pub fn set_clocks(&self, region: usize, ahead_seconds: i64) -> Result<()> {
        (0..self.regions[region].len())
            .try_for_each(|index| self.set_clock(RegionNode { region, index }, ahead_seconds))
    }

    /// Fills the disk of the node with the index [`SMALL_DISK_INDEX`] in a region.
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

    /// The gRPC address of the gateway in a region that the commands of the run use.
    fn gateway_address(&self, region: usize) -> String {
        self.regions[region][GATEWAY_INDEX].grpc_address()
    }

    /// Waits until a region is ready and all replicas of its shards are in sync.
    pub fn wait_until_fully_replicated(&self, region: usize, timeout: Duration) -> Result<()> {
        self.wait_until(region, timeout, "fully replicated", Self::find_replication_problem)
    }

    /// Waits until a region knows its staleness with respect to each region.
    pub fn wait_until_staleness_known(&self, region: usize, timeout: Duration) -> Result<()> {
        self.wait_until(region, timeout, "able to report its staleness", |cluster, region| {
            Ok(find_unknown_staleness(&cluster.fetch_lag(region)?))
        })
    }

    /// Waits until a region knows its staleness and has sent all its entries to the other regions.
    pub fn wait_until_caught_up(&self, region: usize, timeout: Duration) -> Result<()> {
        self.wait_until(region, timeout, "up to date", |cluster, region| {
            let lag = cluster.fetch_lag(region)?;
            Ok(find_unknown_staleness(&lag).or_else(|| find_unsent_entries(&lag)))
        })
    }

    fn wait_until(
        &self,
        region: usize,
        timeout: Duration,
        expected_state: &str,
        find_problem: impl Fn(&Self, usize) -> Result<Option<String>>,
    ) -> Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            let reason = match find_problem(self, region) {
                Ok(None) => return Ok(()),
                Ok(Some(reason)) => reason,
                Err(error) => format!("{error:#}"),
            };
            let name = REGIONS[region];
            ensure!(
                Instant::now() < deadline,
                "region {name} is not {expected_state} after {timeout:?}: {reason}"
            );
            thread::sleep(POLL);
        }
    }

    fn find_replication_problem(&self, region: usize) -> Result<Option<String>> {
        let ready = http::get_from(self.http_address(region), "/readyz", HTTP_TIMEOUT)?;
        if ready.status != 200 {
            return Ok(Some(ready.body));
        }
        let shards =
            self.run_command(region, &["shards", "--output", "json"])?.parse_json_lines()?;
        let incomplete_shard =
            shards.iter().find(|shard| count_in_sync_replicas(shard) < REPLICAS_PER_SHARD);
        Ok(match incomplete_shard {
            Some(shard) => Some(format!("shard {} has too few replicas in sync", shard["shard"])),
            None if shards.is_empty() => Some("no shard has replicas yet".into()),
            None => None,
        })
    }

    fn fetch_lag(&self, region: usize) -> Result<Json> {
        let response = http::get_from(self.http_address(region), "/v1/lag", HTTP_TIMEOUT)?;
        serde_json::from_str(&response.body).context("parse the replication lag")
    }

    fn http_address(&self, region: usize) -> std::net::SocketAddr {
        self.regions[region][GATEWAY_INDEX].http_address()
    }

    /// Runs an `atoll` command against the gateway of a region.
    pub fn run_command(&self, region: usize, arguments: &[&str]) -> Result<CommandOutput> {
        self.run_command_with_timeout(region, arguments, COMMAND_TIMEOUT)
    }

    /// Like [`Self::run`], with another timeout.
    pub fn run_command_with_timeout(
        &self,
        region: usize,
        arguments: &[&str],
        timeout: Duration,
    ) -> Result<CommandOutput> {
        let gateway = self.gateway_address(region);
        let arguments_with_gateway = arguments.iter().copied().chain(["--gateway", &gateway]);
        self.atoll.run(arguments_with_gateway, timeout)
    }

    /// Applies definitions, retries until a leader accepts them, and waits until each region knows
    /// them.
    pub fn apply_definitions(&self, definitions: &str, project: &str) -> Result<()> {
        let file = self.file_path("definitions.yaml");
        fs::write(&file, definitions)?;
        let file = file.display().to_string();
        self.run_until_success(0, &["apply", "--yes", &file])?;
        let list = ["registry", "list", "--project", project, "--object", "view"];
        (0..REGIONS.len()).try_for_each(|region| self.run_until_success(region, &list))
    }

    fn run_until_success(&self, region: usize, arguments: &[&str]) -> Result<()> {
        self.wait_until(region, START_TIMEOUT, "ready for a command", |cluster, region| {
            let output = cluster.run_command(region, arguments)?;
            Ok((output.status != Some(0)).then_some(output.stderr))
        })
    }

    /// The counts of replication records that each running node reports, by the labels of the
    /// metric.
    pub fn fetch_record_counts(&self) -> Vec<(String, u64)> {
        let lines = self.fetch_metrics().into_iter().flat_map(|(name, text)| {
            let lines: Vec<(String, u64)> = text.lines().filter_map(parse_record_count).collect();
            lines
                .into_iter()
                .filter(|(_, count)| *count > 0)
                .map(move |(labels, count)| (format!("{name} {labels}"), count))
        });
        lines.collect()
    }

    /// The number of rows for which the background consistency checks found a permanent difference.
    pub fn fetch_divergent_row_count(&self) -> u64 {
        let found = self.fetch_metrics().into_iter().filter_map(|(_, text)| {
            let count =
                text.lines().find_map(|line| line.strip_prefix("atoll_divergent_rows_total "));
            count?.parse::<u64>().ok()
        });
        found.sum()
    }

    fn fetch_metrics(&self) -> Vec<(String, String)> {
        let texts = self.regions.iter().flatten().filter_map(|node| {
            let response = http::get_from(node.http_address(), "/metrics", HTTP_TIMEOUT).ok()?;
            Some((node.name().to_owned(), response.body))
        });
        texts.collect()
    }

    /// The path of a file in the temporary folder of the run.
    pub fn file_path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Copies the logs and the configuration files of all nodes to `folder`.
    pub fn copy_logs(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder)?;
        for file in self.regions.iter().flatten().flat_map(NodeProcess::artifact_files) {
            if let Some(name) = file.file_name().filter(|_| file.exists()) {
                fs::copy(&file, folder.join(name))?;
            }
        }
        Ok(())
    }

    /// Returns the node that leads a Raft group, according to the gateway of a region. The group is
    /// `global` or that of the region itself, for example `region a`.
    pub fn find_leader(&self, region: usize, group: &str) -> Result<RegionNode> {
        // On a busy machine, the group may be electing a leader.
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            match self.find_current_leader(region, group) {
                Err(_) if Instant::now() < deadline => thread::sleep(POLL),
                result => return result,
            }
        }
    }

    fn find_current_leader(&self, region: usize, group: &str) -> Result<RegionNode> {
        let status =
            self.run_command(region, &["status", "--output", "json"])?.parse_json_lines()?;
        let found = status
            .iter()
            .filter_map(|status| status["groups"].as_array())
            .flatten()
            .find(|status| status["group"] == group);
        let leader = found.and_then(|status| status["leader"].as_str());
        let leader = leader.with_context(|| format!("the Raft group {group:?} has no leader"))?;
        // The name of another region's node begins with its region: `b/b-1`.
        let name = leader.rsplit('/').next();
        let mut nodes = (0..REGIONS.len())
            .flat_map(|region| (0..=GATEWAY_INDEX).map(move |index| RegionNode { region, index }));
        let node = nodes.find(|node| Some(self.regions[node.region][node.index].name()) == name);
        node.with_context(|| format!("this run did not start the leader {leader:?}"))
    }

    /// Returns the node that is the primary of the most shards in a region.
    pub fn find_busiest_node(&self, region: usize) -> Result<RegionNode> {
        let shards =
            self.run_command(region, &["shards", "--output", "json"])?.parse_json_lines()?;
        let primary_count = |node: &NodeProcess| {
            shards.iter().filter(|shard| shard["primary"] == node.name()).count()
        };
        let nodes = 0..GATEWAY_INDEX;
        let found = nodes.max_by_key(|node| primary_count(&self.regions[region][*node]));
        match found {
            Some(index) => Ok(RegionNode { region, index }),
            None => bail!("region {} has no nodes", REGIONS[region]),
        }
    }
}

fn count_in_sync_replicas(shard: &Json) -> usize {
    shard["replicas"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|replica| replica["in_sync"] == true)
        .count()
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
