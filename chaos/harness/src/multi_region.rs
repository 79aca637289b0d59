//! Regions `a`, `b` and `c` on loopback. Each region has two nodes that store rows, with two
//! replicas of each shard, and a gateway that votes and stores no rows. All nodes have nodes of `a`
//! as seeds. Nodes of `c` also have nodes of their own region as seeds, so one of them can restart
//! while all other regions are stopped.

use crate::{
    http,
    ports::free_ports,
    process::{ChildProcess, atoll, wait_for},
};
use rustix::process::Signal;
use serde_json::{Value as Json, json};
use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Command, Stdio},
};
use tempfile::TempDir;

pub const REGIONS: [&str; 3] = ["a", "b", "c"];
/// The number of nodes in a region. Nodes 0 and 1 store rows, and node 2 is the gateway.
const NODES: usize = 3;
const GATEWAY: usize = 2;
/// The settings of the cluster, unless a test has others.
pub const CLUSTER: &str = r#"
[cluster]
name = "lab"
shards = 8
[[region]]
name = "a"
[[region]]
name = "b"
[[region]]
name = "c"
"#;

/// The folder of all nodes, and options that all nodes share.
struct TestFiles {
    dir: TempDir,
    nodes: TestNodeOptions,
}

/// Settings that a test adds to all nodes.
#[derive(Default)]
pub struct TestNodeOptions {
    /// Additional lines of the section `[store]`.
    pub store: &'static str,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
}

impl Drop for TestFiles {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // The nodes' logs explain a failure better than the failed assertion.
            self.dir.disable_cleanup(true);
            eprintln!("the nodes' files remain in {}", self.dir.path().display());
        }
    }
}

struct RegionProcesses {
    name: String,
    nodes: Vec<ChildProcess>,
    ports: Vec<u16>,
}

pub struct MultiRegionCluster {
    // The first field is dropped first, so the processes end before the folder is deleted.
    regions: Vec<RegionProcesses>,
    files: TestFiles,
}

impl MultiRegionCluster {
    /// Starts all nodes of all regions, creates the cluster and waits until each region is fully
    /// replicated.
    pub fn start() -> Self {
        Self::start_with_settings(CLUSTER)
    }

    /// Starts a cluster with the given cluster settings.
    pub fn start_with_settings(settings: &str) -> Self {
        Self::start_with_options(settings, TestNodeOptions::default())
    }

    /// Starts a cluster with the given cluster settings and node options.
    pub fn start_with_options(settings: &str, nodes: TestNodeOptions) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let files = TestFiles { dir, nodes };
        let ports: Vec<Vec<u16>> =
            REGIONS.iter().map(|_| (0..NODES).map(|_| free_ports()).collect()).collect();
        let regions = REGIONS.iter().zip(&ports).map(|(region, region_ports)| RegionProcesses {
            name: (*region).to_owned(),
            nodes: (0..NODES)
                .map(|node| {
                    let seeds = seed_ports(region, &ports[0], region_ports);
                    start_node(&files, region, node, region_ports[node], &seeds)
                })
                .collect(),
            ports: region_ports.clone(),
        });
        let cluster = Self { regions: regions.collect(), files };
        cluster.init_cluster(settings);
        for region in 0..REGIONS.len() {
            cluster.wait_until_fully_replicated(region);
        }
        cluster
    }

    fn init_cluster(&self, settings: &str) {
        let file = self.files.dir.path().join("cluster.toml");
        fs::write(&file, settings).unwrap();
        let peer_address = format!("127.0.0.1:{}", self.regions[0].ports[0] + 2);
        wait_for("the cluster to be created", || {
            let mut command = atoll();
            let init = command.args(["init", "--at", &peer_address, "--config"]).arg(&file);
            init.output().unwrap().status.success().then_some(())
        });
    }

    /// Waits until a region's gateway is ready and reports two in-sync replicas of each shard.
    pub fn wait_until_fully_replicated(&self, region: usize) {
        wait_for("two in-sync replicas of each shard", || {
            self.is_fully_replicated(region).then_some(())
        });
    }

    /// Whether a region's gateway is ready and reports two in-sync replicas of each shard.
    fn is_fully_replicated(&self, region: usize) -> bool {
        let ready = http::get(self.http_port(region), "/readyz");
        if ready.is_none_or(|(status, _)| status != 200) {
            return false;
        }
        let is_in_sync = |replica: &&Json| replica["in_sync"] == true;
        let shards = self.run_json(region, &["shards"]);
        !shards.is_empty()
            && shards.iter().all(|shard| {
                let replicas = shard["replicas"].as_array().unwrap();
                replicas.iter().filter(is_in_sync).count() == 2
            })
    }

    /// Returns the logs of a region's nodes that store rows, since their last start.
    pub fn logs(&self, region: usize) -> String {
        let file_name = |node| format!("{}-{node}.log", REGIONS[region]);
        let read_log =
            |node| fs::read_to_string(self.files.dir.path().join(file_name(node))).unwrap();
        (0..GATEWAY).map(read_log).collect()
    }

    /// Kills all processes of a region.
    pub fn kill_region(&mut self, region: usize) {
        for node in &mut self.regions[region].nodes {
            node.kill();
        }
    }

    /// Starts all killed nodes of a region again.
    pub fn restart_region(&mut self, region: usize) {
        for node in 0..NODES {
            self.restart(region, node);
        }
    }

    /// Starts a killed node again.
    pub fn restart(&mut self, region: usize, node: usize) {
        self.restart_with_failpoint(region, node, None);
    }

    /// Starts a killed node again with a failpoint that ends its process. See
    /// `node/shards/src/failpoint.rs`.
    pub fn restart_with_failpoint(&mut self, region: usize, node: usize, failpoint: Option<&str>) {
        let first_region_ports = self.regions[0].ports.clone();
        let RegionProcesses { name, nodes, ports } = &mut self.regions[region];
        let seeds = seed_ports(name, &first_region_ports, ports);
        let mut command = serve_command(&self.files, name, node, ports[node], &seeds);
        if let Some(failpoint) = failpoint {
            command.env("ATOLL_FAILPOINT", failpoint);
        }
        nodes[node] = ChildProcess::spawn(&mut command);
    }

    /// Whether a process ended on its own.
    pub fn has_ended(&mut self, region: usize, node: usize) -> bool {
        self.regions[region].nodes[node].exit_status().is_some()
    }

    /// Starts the nodes of a region that was added to the cluster, and returns the region's index.
    pub fn start_region(&mut self, name: &str) -> usize {
        let ports: Vec<u16> = (0..NODES).map(|_| free_ports()).collect();
        let first_region_ports = &self.regions[0].ports;
        let start =
            |node: usize| start_node(&self.files, name, node, ports[node], first_region_ports);
        let region = RegionProcesses {
            name: name.to_owned(),
            nodes: (0..NODES).map(start).collect(),
            ports: ports.clone(),
        };
        self.regions.push(region);
        self.regions.len() - 1
    }

    /// Kills a process.
    pub fn kill(&mut self, region: usize, node: usize) {
        self.regions[region].nodes[node].kill();
    }

    /// Deletes the data directory of a killed node.
    pub fn delete_data(&self, region: usize, node: usize) {
        let name = format!("{}-{node}", REGIONS[region]);
        fs::remove_dir_all(self.files.dir.path().join(name)).unwrap();
    }

    /// Returns the files of a node's store with this extension.
    pub fn store_files(&self, region: usize, node: usize, extension: &str) -> Vec<PathBuf> {
        let name = format!("{}-{node}", REGIONS[region]);
        let files = fs::read_dir(self.files.dir.path().join(name).join("store"));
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
        let mut has_recovered = false;
        wait_for("the loss to be accepted", || {
            let mut command = atoll();
            command.args(["recover", "--region", REGIONS[region], "--accept-loss"]);
            command.args(["--cluster", "lab", "--gateway", &self.grpc_address(region)]);
            let output = command.output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            // The region may not have noticed yet that the node is unreachable.
            has_recovered |= text.contains("done: incarnation");
            (has_recovered && output.status.success()).then_some(())
        });
    }

    /// Returns the HTTP port of a region's gateway.
    pub fn http_port(&self, region: usize) -> u16 {
        self.regions[region].ports[GATEWAY] + 1
    }

    /// Returns the value of a metric at each node of a region that stores rows.
    pub fn metrics(&self, region: usize, name: &str) -> Option<Vec<u64>> {
        let read_metric = |port: &u16| {
            let (_, text) = http::get(port + 1, "/metrics")?;
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line?.parse().ok()
        };
        self.regions[region].ports[..GATEWAY].iter().map(read_metric).collect()
    }

    /// Returns the text of `/metrics` of each node of a region that stores rows.
    pub fn metrics_pages(&self, region: usize) -> Vec<Option<String>> {
        let read_page = |port: &u16| http::get(port + 1, "/metrics").map(|(_, text)| text);
        self.regions[region].ports[..GATEWAY].iter().map(read_page).collect()
    }

    /// Returns the gRPC address of a region's gateway.
    pub fn grpc_address(&self, region: usize) -> String {
        format!("127.0.0.1:{}", self.regions[region].ports[GATEWAY])
    }

    /// Runs a command through a region's gateway and returns the JSON records that it prints, one
    /// on each line.
    pub fn run_json(&self, region: usize, arguments: &[&str]) -> Vec<Json> {
        let output = atoll()
            .args(arguments)
            .args(["--output", "json", "--gateway", &self.grpc_address(region)])
            .output();
        // A failed command prints no records.
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Runs `atoll verify` through a region's gateway. Returns whether all replicas of all regions
    /// are equal, and the output.
    pub fn verify(&self, region: usize) -> (bool, String) {
        self.run(region, &["verify"])
    }

    /// Runs a command through a region's gateway. Returns whether it succeeded, and its output.
    pub fn run(&self, region: usize, arguments: &[&str]) -> (bool, String) {
        let mut command = atoll();
        let command = command.args(arguments);
        let command = command.args(["--gateway", &self.grpc_address(region)]);
        let output = command.output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8(text).unwrap())
    }

    /// Whether a file of a region's nodes contains a word.
    pub fn files_contain(&self, region: usize, word: &str) -> bool {
        let mut folders = (0..NODES)
            .map(|node| self.files.dir.path().join(format!("{}-{node}", REGIONS[region])));
        folders.any(|folder| files_contain(folder, word))
    }

    /// Applies definitions through a region's gateway, and returns the status and body of the
    /// response.
    pub fn apply(&self, region: usize, text: &str) -> (u16, Json) {
        self.try_apply(region, text).expect("the gateway responds")
    }

    /// Applies definitions. Returns `None` if the gateway does not respond.
    pub fn try_apply(&self, region: usize, text: &str) -> Option<(u16, Json)> {
        let body = json!({ "files": [{ "name": "lab.yaml", "text": text }] });
        let path = "/v1/registry/apply";
        http::post(self.http_port(region), path, &body.to_string())
    }

    /// Sends a signal to a process.
    pub fn signal(&self, region: usize, node: usize, signal: Signal) {
        self.regions[region].nodes[node].signal(signal);
    }

    /// Like [`MultiRegionCluster::post`], but returns `None` if the gateway does not respond.
    pub fn try_post(&self, region: usize, path: &str, body: &Json) -> Option<(u16, Json)> {
        http::post(self.http_port(region), path, &body.to_string())
    }

    /// Sends a `POST` to a region's gateway, and returns the status and body of the response.
    pub fn post(&self, region: usize, path: &str, body: &Json) -> (u16, Json) {
        let response = http::post(self.http_port(region), path, &body.to_string());
        response.expect("the gateway responds")
    }

    /// Sends a `GET` to a region's gateway, and returns the body of the response.
    pub fn get(&self, region: usize, path: &str) -> Json {
        let (status, text) = http::get(self.http_port(region), path).expect("the gateway responds");
        assert_eq!(status, 200, "{text}");
        serde_json::from_str(&text).unwrap()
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

fn seed_ports(region: &str, first_region_ports: &[u16], region_ports: &[u16]) -> Vec<u16> {
    match region {
        "c" => [first_region_ports, region_ports].concat(),
        _ => first_region_ports.to_vec(),
    }
}

fn start_node(
    files: &TestFiles,
    region: &str,
    node: usize,
    port: u16,
    seeds: &[u16],
) -> ChildProcess {
    ChildProcess::spawn(&mut serve_command(files, region, node, port, seeds))
}

fn serve_command(
    files: &TestFiles,
    region: &str,
    node: usize,
    port: u16,
    seeds: &[u16],
) -> Command {
    let (dir, store) = (files.dir.path(), files.nodes.store);
    let name = format!("{region}-{node}");
    let seeds: Vec<String> =
        seeds.iter().map(|port| format!("\"127.0.0.1:{}\"", port + 2)).collect();
    let listen = ["grpc", "http", "peer", "link", "gossip"];
    let listen: Vec<String> = listen
        .iter()
        .zip(port..)
        .map(|(listener, port)| format!("{listener} = \"127.0.0.1:{port}\""))
        .collect();
    let roles = match node {
        GATEWAY => r#"["gateway", "voter"]"#,
        _ => r#"["node", "voter"]"#,
    };
    let settings = format!(
        "[cluster]\nname = \"lab\"\nseeds = [{}]\n[node]\nname = \"{name}\"\nregion = \"{region}\"\nzone = \
         \"{name}\"\nroles = {roles}\ndata_dir = {:?}\n[store]\nsegment_bytes = \"8MiB\"\n{store}\n[listen]\n{}\n",
        seeds.join(", "),
        dir.join(&name),
        listen.join("\n"),
    );
    let file = dir.join(format!("{name}.toml"));
    fs::write(&file, settings).unwrap();
    let mut command = atoll();
    command
        .args(["serve", "--config"])
        .arg(file)
        .envs(files.nodes.environment.iter().cloned())
        .stdout(Stdio::null())
        .stderr(File::create(dir.join(format!("{name}.log"))).unwrap());
    command
}
