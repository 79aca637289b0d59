//! The one way to start a cluster of real processes: describe it with a [`ClusterBuilder`], change
//! single nodes if necessary, and start it.
//!
//! ```text
//! let mut cluster = ClusterBuilder { regions: &["a", "b"], ..Default::default() }.build()?;
//! cluster[0].configure("store.row_cache = '0'");
//! cluster.start()?;
//! ```

use crate::{broker::KafkaBroker, node::NodeProcess};
use anyhow::{Context as _, Result};
use std::{
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
};

/// The value of the setting `node.roles`.
pub type Roles = &'static [&'static str];
pub const ALL_ROLES: Roles = &["node", "gateway", "voter"];
pub const VOTING_NODE: Roles = &["node", "voter"];
pub const VOTING_GATEWAY: Roles = &["gateway", "voter"];

/// Describes a cluster named `lab`. The default is one region `eu` with three nodes.
#[derive(Clone)]
pub struct ClusterBuilder<'a> {
    pub regions: &'a [&'a str],
    /// The roles of each node of a region. The nodes of `eu` are named `eu-0`, `eu-1` and so on.
    pub nodes: &'a [Roles],
    pub shards: u16,
    /// The number of replicas of each shard in a region.
    pub copies: u8,
    /// Whether calls need tokens. Nodes then need tokens to join.
    pub is_secure: bool,
    /// A broker for each region. Without brokers, the regions are linked directly.
    pub brokers: &'a [KafkaBroker],
    /// More lines of each section `[region.kafka]`.
    pub kafka_settings: &'a str,
    /// Settings of each node, in TOML.
    pub settings: &'a str,
    /// The `atoll` binary, instead of the one in the build profile of this program.
    pub program: Option<&'a Path>,
}

impl Default for ClusterBuilder<'_> {
    fn default() -> Self {
        Self {
            regions: &["eu"],
            nodes: &[ALL_ROLES; 3],
            shards: 16,
            copies: 2,
            is_secure: false,
            brokers: &[],
            kafka_settings: "",
            settings: "",
            program: None,
        }
    }
}

impl ClusterBuilder<'_> {
    /// Creates the nodes, region by region, with all of them as seeds. None is started yet.
    pub fn build(&self) -> Result<TestCluster> {
        let mut cluster = TestCluster {
            config: self.format_config(),
            nodes: Vec::new(),
            settings: self.settings.to_owned(),
            program: self.program.map(Path::to_owned),
        };
        for region in self.regions {
            for (index, roles) in self.nodes.iter().enumerate() {
                cluster.add_node(&format!("{region}-{index}"), region, roles)?;
            }
        }
        cluster.use_all_nodes_as_seeds();
        Ok(cluster)
    }

    fn format_config(&self) -> String {
        let Self { shards, copies, kafka_settings, .. } = self;
        let secure = if self.is_secure { "secure = true\n" } else { "" };
        let transport = if self.brokers.is_empty() { "direct" } else { "kafka" };
        let mut text = format!(
            "[cluster]\nname = \"lab\"\nshards = {shards}\ntransport = {transport:?}\n{secure}"
        );
        for (index, region) in self.regions.iter().enumerate() {
            text += &format!("[[region]]\nname = {region:?}\ncopies = {copies}\n");
            if let Some(broker) = self.brokers.get(index).map(KafkaBroker::address) {
                text += &format!(
                    "[region.kafka]\nbrokers = [{broker:?}]\nsecurity = \"plaintext\"\n\
                     {kafka_settings}\n"
                );
            }
        }
        text
    }
}

/// The nodes of a cluster, which it dereferences to.
#[derive(Debug)]
pub struct TestCluster {
    /// The settings for `atoll init`.
    pub config: String,
    nodes: Vec<NodeProcess>,
    settings: String,
    program: Option<PathBuf>,
}

impl TestCluster {
    /// Starts all nodes, and creates the cluster at the first one. The others join a little later.
    pub fn start(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(NodeProcess::start)?;
        self.nodes[0].create_cluster(&self.config)
    }

    /// Adds a node without seeds, and returns its index. It is not started yet.
    pub fn add_node(&mut self, name: &str, region: &str, roles: Roles) -> Result<usize> {
        let mut node = NodeProcess::new(name, region)?;
        node.configure(&format!("cluster.name = \"lab\"\nnode.roles = {roles:?}"));
        node.configure(&self.settings);
        if let Some(program) = &self.program {
            node.program.clone_from(program);
        }
        self.nodes.push(node);
        Ok(self.nodes.len() - 1)
    }

    /// Gives each node the current addresses of all nodes as seeds, from its next start on.
    pub fn use_all_nodes_as_seeds(&mut self) {
        let seeds: Vec<String> = self.iter().map(NodeProcess::peer_address).collect();
        self.iter_mut().for_each(|node| node.set_seeds(&seeds));
    }

    /// The index of the node with this name.
    pub fn find_node(&self, name: &str) -> Result<usize> {
        let index = self.iter().position(|node| node.name() == name);
        index.with_context(|| format!("this run did not start a node {name:?}"))
    }

    /// The last log lines of every node, for error messages.
    pub fn log_tails(&self) -> String {
        self.iter().map(NodeProcess::log_tail).collect()
    }

    /// Copies the logs and the settings files of all nodes to `folder`.
    pub fn copy_logs(&self, folder: &Path) -> Result<()> {
        self.iter().try_for_each(|node| node.copy_logs(folder))
    }

    pub fn into_nodes(self) -> Vec<NodeProcess> {
        self.nodes
    }
}

impl Deref for TestCluster {
    type Target = [NodeProcess];

    fn deref(&self) -> &[NodeProcess] {
        &self.nodes
    }
}

impl DerefMut for TestCluster {
    fn deref_mut(&mut self) -> &mut [NodeProcess] {
        &mut self.nodes
    }
}
