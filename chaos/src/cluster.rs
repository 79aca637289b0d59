//! A cluster of real processes on loopback, in one region. `atoll init` creates the cluster on the
//! first node, and the others join it through their seeds. Scenarios then inject faults into single
//! nodes.
//!
//! A node is identified by its index, starting at 0. [`Timeline`] records when each node served,
//! because the checks of lookups depend on it.

mod host;
mod node_process;
mod state;

pub use host::NodeHost;
pub use node_process::{ALL_ROLES, NodeProcess, NodeSpec, ProcessState};
pub use state::{ClusterState, GroupOutput, NodeOutput, ReplicaOutput, ShardOutput};

use crate::{
    atoll_binary::{AtollBinary, COMMAND_TIMEOUT},
    availability_checker::{ServingChange, Timeline},
    clock::RunClock,
};
use anyhow::{Context as _, Result, bail, ensure};
use node_process::REGION;
use rustix::process::Signal;
use std::{
    fmt::Write as _,
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;
use test_harness::process::CommandOutput;

const POLL: Duration = Duration::from_millis(50);
/// How long a node may take to start, to create the cluster, or to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The size of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterShape {
    /// Number of nodes. Each node is in its own zone and has all roles.
    pub node_count: usize,
    /// Number of replicas of each shard.
    pub replicas_per_shard: u8,
    /// Number of shards.
    pub shard_count: u16,
}

/// A running cluster. When it is dropped, its processes are killed and its files are deleted.
pub struct Cluster {
    atoll: AtollBinary,
    shape: ClusterShape,
    clock: RunClock,
    timeline: Timeline,
    // This field is declared before the folder, because the processes must have ended before the
    // folder is deleted.
    nodes: Vec<NodeProcess>,
    folder: TempDir,
}

impl Cluster {
    /// Creates a cluster on loopback, and waits until every node is ready and every shard is fully
    /// replicated.
    pub fn create(atoll: AtollBinary, shape: ClusterShape, clock: RunClock) -> Result<Self> {
        Self::create_on_hosts(atoll, shape, clock, vec![NodeHost::loopback(); shape.node_count])
    }

    /// Like [`Self::create`], with one host for each node.
    pub fn create_on_hosts(
        atoll: AtollBinary,
        shape: ClusterShape,
        clock: RunClock,
        hosts: Vec<NodeHost>,
    ) -> Result<Self> {
        ensure!(
            hosts.len() == shape.node_count,
            "{} hosts were given for {} nodes",
            hosts.len(),
            shape.node_count
        );
        let folder = tempfile::Builder::new().prefix("atoll-chaos-").tempdir()?;
        let nodes = hosts
            .into_iter()
            .enumerate()
            .map(|(index, host)| NodeProcess::new(index, host, folder.path()))
            .collect::<Result<Vec<_>>>()?;
        let timeline = Timeline::new(shape.node_count);
        let mut cluster = Self { atoll, shape, clock, timeline, nodes, folder };
        cluster.create_on_first_node().context("initialize the cluster")?;
        for index in 1..shape.node_count {
            cluster.start_node(index)?;
        }
        cluster.wait_until_fully_replicated(START_TIMEOUT)?;
        Ok(cluster)
    }

    /// Starts the first node without seeds and creates the cluster on it. Shards get their replicas
    /// only a little later, when other nodes have had time to join, so this function does not wait
    /// for them.
    fn create_on_first_node(&mut self) -> Result<()> {
        let config = build_node_config(&self.nodes[0], &[]);
        self.start_process(0, &config)?;
        let cluster_file = self.file_path("cluster.toml");
        fs::write(&cluster_file, build_cluster_config(&self.shape))?;
        let address = self.nodes[0].peer_address();
        let cluster_file = cluster_file.display().to_string();
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let arguments = ["init", "--config", &cluster_file, "--at", &address];
            let output = self.atoll.run(arguments, COMMAND_TIMEOUT)?;
            match output.status {
                Some(0) => return Ok(()),
                _ if Instant::now() < deadline && self.nodes[0].check_running()? => {
                    thread::sleep(POLL);
                }
                _ => bail!("atoll init failed: {}{}", output.stderr, self.nodes[0].log_tail()),
            }
        }
    }

    fn start_process(&mut self, index: usize, config: &str) -> Result<()> {
        self.nodes[index].spawn(&self.atoll, config)
    }

    /// Starts a node that is not running. If it has its data, it continues as the same node.
    /// Otherwise it joins the cluster as a new node.
    pub fn start_node(&mut self, index: usize) -> Result<()> {
        let config = build_node_config(&self.nodes[index], &self.seeds_of(index));
        self.start_process(index, &config)
    }

    /// Starts a process from [`NodeProcess::twin_in`], with the seeds of the node `index`.
    pub fn start_twin(&self, index: usize, twin: &mut NodeProcess) -> Result<()> {
        twin.spawn(&self.atoll, &build_node_config(twin, &self.seeds_of(index)))
    }

    fn seeds_of(&self, index: usize) -> Vec<String> {
        let others = (0..self.nodes.len()).filter(|other| *other != index);
        others.map(|other| self.nodes[other].peer_address()).collect()
    }

    /// Waits until a node is ready for traffic, and records the time.
    pub fn wait_until_ready(&mut self, index: usize, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        let mut problem;
        loop {
            match self.nodes[index].not_ready_reason()? {
                None => break,
                Some(reason) => problem = reason,
            }
            if Instant::now() >= deadline {
                let log_tail = self.nodes[index].log_tail();
                bail!("node {index} is not ready after {timeout:?}: {problem}{log_tail}");
            }
            thread::sleep(POLL);
        }
        self.record_change(index, ServingChange::Started);
        Ok(())
    }

    /// Adds a node without starting it. When it starts, it joins through its seeds.
    pub fn add_stopped_node(&mut self) -> Result<usize> {
        let index = self.nodes.len();
        self.nodes.push(NodeProcess::new(index, NodeHost::loopback(), self.folder.path())?);
        Ok(index)
    }

    /// Sends SIGTERM to a node, like a service manager, and waits until its process has ended.
    pub fn stop(&mut self, index: usize, timeout: Duration) -> Result<()> {
        self.record_change(index, ServingChange::Stopping);
        self.nodes[index].stop(timeout)
    }

    /// Records that a node was removed from the cluster for good.
    pub fn record_removal(&mut self, index: usize) {
        self.record_change(index, ServingChange::Removed);
    }

    /// Sends SIGKILL to a node.
    pub fn kill(&mut self, index: usize) -> Result<()> {
        self.record_change(index, ServingChange::Stopping);
        self.nodes[index].kill()
    }

    /// Sends SIGSTOP to a node.
    pub fn freeze(&mut self, index: usize) -> Result<()> {
        self.record_change(index, ServingChange::Stopping);
        self.nodes[index].freeze()
    }

    /// Records that a node is about to be isolated from the others. It counts as stopped until
    /// [`Self::wait_until_ready`] succeeds.
    pub fn record_isolation(&mut self, index: usize) {
        self.record_change(index, ServingChange::Stopping);
    }

    /// Sends SIGCONT to a frozen node.
    pub fn resume(&mut self, index: usize) -> Result<()> {
        self.nodes[index].resume()
    }

    /// Deletes the data directory of a node that is not running.
    pub fn delete_data(&mut self, index: usize) -> Result<()> {
        let folder = self.nodes[index].data_dir();
        fs::remove_dir_all(&folder).with_context(|| format!("remove {}", folder.display()))
    }

    /// Waits until every node is ready and every shard has all its replicas in sync.
    pub fn wait_until_fully_replicated(&mut self, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        for index in 0..self.nodes.len() {
            if self.is_running(index) && self.timeline.is_stopped(index) {
                self.wait_until_ready(index, remaining())?;
            }
        }
        let mut last_problem = String::from("no gateway was queried");
        while !remaining().is_zero() {
            match self.find_replication_problem() {
                Ok(None) => return Ok(()),
                Ok(Some(reason)) => last_problem = reason,
                Err(error) => last_problem = format!("{error:#}"),
            }
            thread::sleep(5 * POLL);
        }
        bail!("the cluster is not fully replicated after {timeout:?}: {last_problem}")
    }

    /// Returns the reason why a running gateway reports that the cluster is not fully replicated.
    /// Returns `None` if all gateways report that it is.
    pub fn find_replication_problem(&self) -> Result<Option<String>> {
        for index in (0..self.nodes.len()).filter(|index| self.is_running(*index)) {
            let state = self.fetch_state_from(index)?;
            if let Some(reason) = state.find_problem(&self.shape) {
                return Ok(Some(format!("node {index} reports: {reason}")));
            }
        }
        Ok(None)
    }

    /// Whether a node has a process that is not frozen.
    pub fn is_running(&self, index: usize) -> bool {
        self.nodes[index].state() == ProcessState::Running
    }

    /// The state of the cluster, as the gateway of one node reports it.
    pub fn fetch_state_from(&self, index: usize) -> Result<ClusterState> {
        let status =
            self.run_command(index, &["status", "--output", "json"])?.parse_json_lines()?;
        let shards =
            self.run_command(index, &["shards", "--output", "json"])?.parse_json_lines()?;
        ClusterState::parse(status, shards)
    }

    /// The state of the cluster, as a node that serves reports it.
    pub fn fetch_state(&self) -> Result<ClusterState> {
        let serving = (0..self.nodes.len()).find(|index| !self.timeline.is_stopped(*index));
        self.fetch_state_from(serving.context("no node serves")?)
    }

    /// Runs an `atoll` command that calls the gateway of one node.
    pub fn run_command(&self, index: usize, arguments: &[&str]) -> Result<CommandOutput> {
        self.run_command_with_timeout(index, arguments, COMMAND_TIMEOUT)
    }

    /// Like [`Self::run_command`], with another timeout.
    pub fn run_command_with_timeout(
        &self,
        index: usize,
        arguments: &[&str],
        timeout: Duration,
    ) -> Result<CommandOutput> {
        let gateway = self.nodes[index].grpc_address();
        let arguments_with_gateway = arguments.iter().copied().chain(["--gateway", &gateway]);
        self.atoll.run(arguments_with_gateway, timeout)
    }

    /// Applies feature definitions (YAML) through one node.
    pub fn apply_definitions(&self, index: usize, definitions: &str) -> Result<()> {
        let file = self.file_path("definitions.yaml");
        fs::write(&file, definitions)?;
        let file = file.display().to_string();
        self.run_command(index, &["apply", "--yes", &file])?.into_stdout()?;
        Ok(())
    }

    /// The path of a file in the temporary folder of the run.
    pub fn file_path(&self, name: &str) -> std::path::PathBuf {
        self.folder.path().join(name)
    }

    pub fn nodes(&self) -> &[NodeProcess] {
        &self.nodes
    }

    pub const fn shape(&self) -> &ClusterShape {
        &self.shape
    }

    /// The periods in which each node served.
    pub const fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// The index of the node with this name.
    pub fn find_node(&self, name: &str) -> Result<usize> {
        let index = self.nodes.iter().position(|node| node.name() == name);
        index.with_context(|| {
            format!("the cluster reports a node {name:?} that this run did not start")
        })
    }

    /// The last log lines of every node, for error messages.
    pub fn log_tails(&self) -> String {
        self.nodes.iter().map(NodeProcess::log_tail).collect()
    }

    /// Copies the logs and the configuration files of all nodes to `folder`.
    pub fn copy_logs(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder)?;
        for node in &self.nodes {
            for file in node.artifact_files() {
                if let Some(name) = file.file_name().filter(|_| file.exists()) {
                    fs::copy(&file, folder.join(name))?;
                }
            }
        }
        Ok(())
    }

    fn record_change(&mut self, index: usize, change: ServingChange) {
        self.timeline.record(self.clock.now(), index, change);
    }

    /// Sends a signal to a node without recording a change.
    pub fn send_signal(&self, index: usize, signal: Signal) -> Result<()> {
        self.nodes[index].send_signal(signal)
    }
}

/// The configuration file for `atoll init`.
pub fn build_cluster_config(shape: &ClusterShape) -> String {
    let ClusterShape { replicas_per_shard: copies, shard_count: shards, .. } = shape;
    format!(
        "[cluster]\nname = \"chaos\"\nshards = {shards}\n\n\
         [[region]]\nname = \"{REGION}\"\ncopies = {copies}\nmin_in_sync = 1\n"
    )
}

/// The configuration file for `atoll serve`.
pub fn build_node_config(node: &NodeProcess, seeds: &[String]) -> String {
    let mut text = format!("[cluster]\nname = \"chaos\"\nseeds = {seeds:?}\n\n");
    let NodeSpec { name, region, roles } = node.spec();
    let data = node.data_dir();
    // The cache is full after some minutes, so that memory that grows later is a leak.
    text.push_str("[store]\nrow_cache = \"64MiB\"\n");
    if node.host().small_filesystem().is_some() {
        // The store reserves disk space in units of segments, so a small disk needs small segments.
        text.push_str("segment_bytes = \"4MiB\"\n\n");
    }
    let _ = writeln!(
        text,
        "[node]\nname = \"{name}\"\nregion = \"{region}\"\nzone = \"zone-{name}\"\n\
         roles = {roles:?}\ndata_dir = {:?}\n\n[listen]",
        data.display().to_string()
    );
    for (index, key) in ["grpc", "http", "peer", "link", "gossip"].iter().enumerate() {
        let port = node.first_port() + index as u16;
        let _ = writeln!(text, "{key} = \"{}:{port}\"", node.address());
    }
    if !node.address().is_loopback() {
        text.push_str("allow_insecure = true\n");
    }
    text
}
