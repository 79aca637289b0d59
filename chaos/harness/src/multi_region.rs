//! Regions `a`, `b` and `c` on loopback. Each region has two nodes that store rows, with two
//! replicas of each shard, and a gateway that votes and stores no rows. All nodes have nodes of `a`
//! as seeds. Nodes of `c` also have nodes of their own region as seeds, so one of them can restart
//! while all other regions are stopped.

use crate::{
    cluster::{ClusterBuilder, Roles, TestCluster, VOTING_GATEWAY, VOTING_NODE},
    http,
    node::NodeProcess,
    process::{DEADLINE, wait_for},
};
use serde_json::{Value as Json, json};
use std::{fs, path::PathBuf};

pub const REGIONS: [&str; 3] = ["a", "b", "c"];
const NODES: [Roles; 3] = [VOTING_NODE, VOTING_NODE, VOTING_GATEWAY];
const GATEWAY: usize = 2;
/// The settings of the cluster, unless a test has others.
pub const CLUSTER: &str = r#"
[cluster]
name = "lab"
shards = 8
[[region]]
name = "a"
copies = 2
[[region]]
name = "b"
copies = 2
[[region]]
name = "c"
copies = 2
"#;

pub struct MultiRegionCluster(TestCluster);

impl MultiRegionCluster {
    /// Starts all nodes of all regions, creates the cluster and waits until each region is fully
    /// replicated.
    pub fn start() -> Self {
        Self::start_with_settings(CLUSTER)
    }

    /// Starts a cluster with the given cluster settings.
    pub fn start_with_settings(settings: &str) -> Self {
        Self::start_with(settings, |_| {})
    }

    /// Starts a cluster with the given cluster settings, and with nodes that the test changes.
    pub fn start_with(settings: &str, change: impl Fn(&mut NodeProcess)) -> Self {
        let builder = ClusterBuilder {
            regions: &REGIONS,
            nodes: &NODES,
            settings: "store.segment_bytes = '8MiB'",
            ..Default::default()
        };
        let mut cluster = Self(builder.build().unwrap());
        settings.clone_into(&mut cluster.0.config);
        cluster.0.iter_mut().for_each(change);
        for (region, seed_regions) in [&[0][..], &[0], &[0, 2]].into_iter().enumerate() {
            cluster.set_seeds(region, seed_regions);
        }
        cluster.0.start().unwrap();
        (0..REGIONS.len()).for_each(|region| cluster.wait_until_fully_replicated(region));
        cluster
    }

    fn set_seeds(&mut self, region: usize, seed_regions: &[usize]) {
        let seeds = seed_regions.iter().flat_map(|region| self.region(*region));
        let seeds: Vec<String> = seeds.map(NodeProcess::peer_address).collect();
        (0..NODES.len()).for_each(|node| self.node_mut(region, node).set_seeds(&seeds));
    }

    /// Starts the nodes of a region that was added to the cluster, and returns the region's index.
    pub fn start_region(&mut self, name: &str) -> usize {
        let region = self.0.len() / NODES.len();
        for (node, roles) in NODES.into_iter().enumerate() {
            self.0.add_node(&format!("{name}-{node}"), name, roles).unwrap();
        }
        self.set_seeds(region, &[0]);
        self.restart_region(region);
        region
    }

    /// The nodes of a region.
    pub fn region(&self, region: usize) -> &[NodeProcess] {
        &self.0[region * NODES.len()..][..NODES.len()]
    }

    pub fn node_mut(&mut self, region: usize, node: usize) -> &mut NodeProcess {
        &mut self.0[region * NODES.len() + node]
    }

    pub fn gateway(&self, region: usize) -> &NodeProcess {
        &self.region(region)[GATEWAY]
    }

    fn storage_nodes(&self, region: usize) -> impl Iterator<Item = &NodeProcess> {
        self.region(region)[..GATEWAY].iter()
    }

    /// Waits until a region's gateway is ready and reports two in-sync replicas of each shard.
    pub fn wait_until_fully_replicated(&self, region: usize) {
        self.gateway(region).wait_until_replicated(2, DEADLINE).unwrap();
    }

    /// Returns the logs of a region's nodes that store rows, since their last start.
    pub fn logs(&self, region: usize) -> String {
        self.storage_nodes(region).map(NodeProcess::read_log).collect()
    }

    pub fn kill(&mut self, region: usize, node: usize) {
        self.node_mut(region, node).kill();
    }

    pub fn kill_region(&mut self, region: usize) {
        (0..NODES.len()).for_each(|node| self.kill(region, node));
    }

    /// Kills a node if it runs, and starts it again.
    pub fn restart(&mut self, region: usize, node: usize) {
        self.node_mut(region, node).start().unwrap();
    }

    pub fn restart_region(&mut self, region: usize) {
        (0..NODES.len()).for_each(|node| self.restart(region, node));
    }

    /// Whether a process ended on its own.
    pub fn has_ended(&mut self, region: usize, node: usize) -> bool {
        self.node_mut(region, node).exit_status().is_some()
    }

    /// Returns the files of a node's store with this extension.
    pub fn store_files(&self, region: usize, node: usize, extension: &str) -> Vec<PathBuf> {
        let files = fs::read_dir(self.region(region)[node].data_dir.join("store"));
        files
            .into_iter()
            .flatten()
            .flatten()
            .map(|file| file.path())
            .filter(|file| {
                file.extension().is_some_and(|file_extension| file_extension == extension)
            })
            .collect()
    }

    /// Accepts that rows of a region are lost, because no replica has them any more.
    pub fn accept_loss(&self, region: usize) {
        self.accept_loss_with(region, &["--keep-sources-running"]);
    }

    /// Like [`Self::accept_loss`], with only these further options of `atoll recover`.
    pub fn accept_loss_with(&self, region: usize, options: &[&str]) {
        let mut has_recovered = false;
        wait_for("the loss to be accepted", || {
            let recover =
                ["recover", "--accept-loss", "--cluster=lab", "--region", REGIONS[region]];
            let output = self.gateway(region).atoll(&[&recover[..], options].concat());
            // The region may not have noticed yet that the node is unreachable.
            has_recovered |= output.stdout.contains("done: incarnation");
            (has_recovered && output.status == Some(0)).then_some(())
        });
    }

    /// Returns the value of a metric at each node of a region that stores rows.
    pub fn metrics(&self, region: usize, name: &str) -> Option<Vec<u64>> {
        self.storage_nodes(region).map(|node| node.fetch_metric(name)).collect()
    }

    /// Returns the text of `/metrics` of each node of a region that stores rows.
    pub fn metrics_pages(&self, region: usize) -> Vec<Option<String>> {
        self.storage_nodes(region).map(|node| node.get("/metrics").ok()).collect()
    }

    /// Returns the gRPC address of a region's gateway.
    pub fn grpc_address(&self, region: usize) -> String {
        self.gateway(region).grpc_address().to_string()
    }

    /// Runs a command through a region's gateway and returns the JSON records that it prints, one
    /// on each line.
    pub fn run_json(&self, region: usize, arguments: &[&str]) -> Vec<Json> {
        // A failed command prints no records.
        let text = self.gateway(region).atoll(&[arguments, &["--output", "json"]].concat()).stdout;
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Runs `atoll verify` through a region's gateway. Returns whether all replicas of all regions
    /// are equal, and the output.
    pub fn verify(&self, region: usize) -> (bool, String) {
        self.run(region, &["verify"])
    }

    /// Runs a command through a region's gateway. Returns whether it succeeded, and its output.
    pub fn run(&self, region: usize, arguments: &[&str]) -> (bool, String) {
        let output = self.gateway(region).atoll(arguments);
        (output.status == Some(0), output.stdout + &output.stderr)
    }

    /// Whether a file of a region's nodes contains a word.
    pub fn files_contain(&self, region: usize, word: &str) -> bool {
        self.region(region).iter().any(|node| files_contain(node.data_dir.clone(), word))
    }

    /// Applies definitions through a region's gateway, and returns the status and body of the
    /// response.
    pub fn apply(&self, region: usize, text: &str) -> (u16, Json) {
        self.try_apply(region, text).expect("the gateway responds")
    }

    /// Applies definitions. Returns `None` if the gateway does not respond.
    pub fn try_apply(&self, region: usize, text: &str) -> Option<(u16, Json)> {
        let body = json!({ "files": [{ "name": "lab.yaml", "text": text }] });
        self.try_post(region, "/v1/registry/apply", &body)
    }

    /// Like [`MultiRegionCluster::post`], but returns `None` if the gateway does not respond.
    pub fn try_post(&self, region: usize, path: &str, body: &Json) -> Option<(u16, Json)> {
        http::post(self.gateway(region).http_port(), path, &body.to_string())
    }

    /// Sends a `POST` to a region's gateway, and returns the status and body of the response.
    pub fn post(&self, region: usize, path: &str, body: &Json) -> (u16, Json) {
        self.try_post(region, path, body).expect("the gateway responds")
    }

    /// Sends a `GET` to a region's gateway, and returns the body of the response.
    pub fn get(&self, region: usize, path: &str) -> Json {
        serde_json::from_str(&self.gateway(region).get(path).unwrap()).unwrap()
    }
}

/// Whether a file below a folder contains a word.
pub fn files_contain(folder: PathBuf, word: &str) -> bool {
    let mut pending = vec![folder];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            let entries = fs::read_dir(&path).unwrap();
            pending.extend(entries.map(|entry| entry.unwrap().path()));
        } else {
            // A file may be deleted during the search. It counts as empty.
            let bytes = fs::read(&path).unwrap_or_default();
            if String::from_utf8_lossy(&bytes).contains(word) {
                return true;
            }
        }
    }
    false
}
