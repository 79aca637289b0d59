//! Three nodes on loopback with two replicas of each shard. Every node is also a gateway.

use crate::{
    CLOCK_LIBRARY, http,
    ports::free_ports,
    preload,
    process::{ChildProcess, atoll, wait_for},
};
use rustix::process::Signal;
use serde_json::{Value as Json, json};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Stdio,
};
use tempfile::TempDir;

const NODES: usize = 3;
/// The number of additional shards for entities with `copies: every_node`.
const REFERENCE_SHARDS: u64 = 4;
const CLOCK_LIBRARY_NAME: &str = "clock_offset";
/// Settings that a test adds to those of each node.
const MORE_SETTINGS: &str = "more.toml";
/// More bytes than any test writes. With a much larger limit, a store would refuse writes if the
/// tester's disk has less than 5 % of free space.
const NO_LIMIT: u64 = 4 << 30;
const CLUSTER: &str = r#"
[cluster]
name = "lab"
shards = 16
[[region]]
name = "eu"
copies = 2
min_in_sync = 1
"#;
const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
  - { name: place, keys: [{ name: code, type: string }], copies: every_node }
views:
  - { name: places, entity: place, features: [{ name: country, type: string }] }
  - { name: state, entity: thing, features: [{ name: a, type: int64 }, { name: b, type: string }] }
  - { name: short_lived, entity: thing, ttl: 1h, features: [{ name: a, type: int64 }] }
  - { name: extra, entity: thing, features: [{ name: c, type: float64 }] }
";

pub struct SingleRegionCluster {
    // The first field is dropped first, so the processes end before the folder is deleted.
    nodes: Vec<ChildProcess>,
    ports: Vec<u16>,
    durability: &'static str,
    dir: TempDir,
}

impl SingleRegionCluster {
    /// Starts three nodes, creates the cluster, applies the definitions and waits until the cluster
    /// is fully replicated.
    pub fn start() -> Self {
        Self::start_with_durability("fsync")
    }

    /// Starts a cluster with the given setting `store.durability`.
    pub fn start_with_durability(durability: &'static str) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), durability)
    }

    /// Starts a cluster whose clocks [`Self::set_clock`] can change.
    pub fn start_with_changeable_clocks() -> Self {
        let dir = tempfile::tempdir().unwrap();
        preload::build_library(CLOCK_LIBRARY_NAME, CLOCK_LIBRARY, dir.path()).unwrap();
        for node in 0..NODES {
            fs::write(clock_file(dir.path(), node), 0_i64.to_ne_bytes()).unwrap();
        }
        Self::start_in(dir, "fsync")
    }

    /// Starts a cluster whose nodes have more settings, as TOML.
    pub fn start_with_settings(settings: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(MORE_SETTINGS), settings).unwrap();
        Self::start_in(dir, "fsync")
    }

    /// Sets the wall clock of a node this number of seconds ahead.
    pub fn set_clock(&self, node: usize, ahead_seconds: i64) {
        // The node has mapped the file into memory, so it must be overwritten in place.
        let file = File::options().write(true).open(clock_file(self.dir.path(), node));
        file.unwrap().write_all_at(&ahead_seconds.to_ne_bytes(), 0).unwrap();
    }

    /// Starts only nodes 0 and 1. Node 0 is the only voter.
    pub fn start_two_nodes() -> Self {
        let cluster = Self::start_nodes(tempfile::tempdir().unwrap(), "fsync", 2);
        cluster.wait_until_fully_replicated();
        cluster
    }

    /// Starts only node 0, which has no other seed. [`Self::add_node`] starts the others.
    pub fn start_one_node() -> Self {
        Self::start_nodes(tempfile::tempdir().unwrap(), "fsync", 1)
    }

    /// Starts one more node. All nodes that start from now on have it as a seed.
    pub fn add_node(&mut self) {
        self.ports.push(free_ports());
        let (dir, node) = (self.dir.path(), self.nodes.len());
        self.nodes.push(start_node(dir, node, &self.ports, self.durability, NO_LIMIT));
    }

    /// Starts a node that is only a gateway, after the three others. Returns its index.
    pub fn add_gateway(&mut self) -> usize {
        assert!(self.nodes.len() >= NODES);
        self.add_node();
        self.nodes.len() - 1
    }

    /// The exit status of a node whose process has ended.
    pub fn exit_status(&mut self, node: usize) -> Option<std::process::ExitStatus> {
        self.nodes[node].exit_status()
    }

    fn start_in(dir: TempDir, durability: &'static str) -> Self {
        let cluster = Self::start_nodes(dir, durability, NODES);
        cluster.wait_until_balanced();
        cluster
    }

    fn start_nodes(dir: TempDir, durability: &'static str, count: usize) -> Self {
        let ports: Vec<u16> = (0..count).map(|_| free_ports()).collect();
        let nodes =
            (0..count).map(|node| start_node(dir.path(), node, &ports, durability, NO_LIMIT));
        let cluster = Self { nodes: nodes.collect(), ports, durability, dir };
        cluster.init_cluster();
        cluster
    }

    /// Waits until the cluster is fully replicated and every node is a voter with its share of the
    /// shards. A node that starts late receives them only after some seconds.
    pub fn wait_until_balanced(&self) {
        wait_for("every node to vote and have its share of the shards", || {
            let status = self.run_command(0, &["status"]);
            let nodes = status["nodes"].as_array()?;
            let count = |node: &Json, name: &str| node[name].as_u64().unwrap();
            let replicas = |node| count(node, "primaries") + count(node, "secondaries");
            let most_replicas = nodes.iter().map(replicas).max()?;
            let has_share = |node| {
                replicas(node) + 1 >= most_replicas
                    && count(node, "primaries") > REFERENCE_SHARDS
                    && count(node, "joining_replicas") == 0
                    && node["is_voter"] == true
            };
            (nodes.len() == NODES && nodes.iter().all(has_share)).then_some(())
        });
        self.wait_until_fully_replicated();
    }

    /// Waits until every gateway is ready and reports two in-sync replicas of each shard.
    pub fn wait_until_fully_replicated(&self) {
        wait_for("two in-sync replicas of each shard", || {
            (0..self.nodes.len()).all(|node| self.is_fully_replicated(node)).then_some(())
        });
    }

    /// Starts a killed node again.
    pub fn restart(&mut self, node: usize) {
        self.restart_with_max_bytes(node, NO_LIMIT);
    }

    /// Starts a killed node again with the given setting `store.max_bytes`.
    pub fn restart_with_max_bytes(&mut self, node: usize, max_bytes: u64) {
        // After a signal, the process may still run and lock its data directory.
        self.nodes[node].kill();
        let (dir, ports) = (self.dir.path(), &self.ports);
        self.nodes[node] = start_node(dir, node, ports, self.durability, max_bytes);
    }

    /// Kills all nodes and changes all their ports, without starting them again. Each node gets the
    /// previous ports of the next one, except for the last node, whose ports are new.
    pub fn kill_all_and_change_ports(&mut self) {
        self.nodes.iter_mut().for_each(ChildProcess::kill);
        self.ports.rotate_left(1);
        self.ports[NODES - 1] = free_ports();
    }

    /// Copies a node's data directory at one instant, as a snapshot of its volume would. The copy is
    /// the node's data directory within the returned folder.
    pub fn snapshot_volume(&self, node: usize) -> TempDir {
        let copy = TempDir::new().unwrap();
        self.signal(node, Signal::STOP);
        // The signal may take a moment to stop all threads, and a file may vanish until then.
        wait_for("a copy of the data directory", || {
            let target = copy.path().join(format!("eu-{node}"));
            let _ = fs::remove_dir_all(&target);
            let mut command = std::process::Command::new("cp");
            let status = command.arg("-a").arg(self.data_dir(node)).arg(target).status();
            status.unwrap().success().then_some(())
        });
        self.signal(node, Signal::CONT);
        copy
    }

    /// Replaces the data directory of a killed node by a snapshot.
    pub fn restore_volume(&self, node: usize, snapshot: &TempDir) {
        fs::remove_dir_all(self.data_dir(node)).unwrap();
        fs::rename(snapshot.path().join(format!("eu-{node}")), self.data_dir(node)).unwrap();
    }

    /// Starts a second process of a node from a snapshot, at other ports. Its log is `eu-N.log` in
    /// the snapshot's folder.
    pub fn start_from_snapshot(&self, node: usize, snapshot: &TempDir) -> ChildProcess {
        let mut ports = self.ports.clone();
        ports[node] = free_ports();
        start_node(snapshot.path(), node, &ports, self.durability, NO_LIMIT)
    }

    fn init_cluster(&self) {
        let dir = self.dir.path();
        let cluster = dir.join("cluster.toml");
        fs::write(&cluster, CLUSTER).unwrap();
        let peer_address = format!("127.0.0.1:{}", self.ports[0] + 2);
        wait_for("the cluster to be created", || {
            let command =
                atoll().args(["init", "--at", &peer_address, "--config"]).arg(&cluster).output();
            command.unwrap().status.success().then_some(())
        });
        self.apply(DEFINITIONS);
    }

    /// Applies definitions.
    pub fn apply(&self, definitions: &str) {
        let file = self.dir.path().join("definitions.yaml");
        fs::write(&file, definitions).unwrap();
        let gateway = self.grpc_address(0);
        wait_for("the definitions to be applied", || {
            let command =
                atoll().args(["apply", "--yes", "--gateway", &gateway]).arg(&file).output();
            command.unwrap().status.success().then_some(())
        });
    }

    /// Whether a gateway is ready and reports two in-sync replicas of each shard.
    fn is_fully_replicated(&self, node: usize) -> bool {
        let ready = http::get(self.ports[node] + 1, "/readyz");
        if ready.is_none_or(|(status, _)| status != 200) {
            return false;
        }
        let is_in_sync = |replica: &&Json| replica["in_sync"] == true;
        let count_in_sync = |shard: &Json| {
            let replicas = shard["replicas"].as_array().unwrap();
            replicas.iter().filter(is_in_sync).count()
        };
        let in_sync_counts: Vec<usize> = self.shards(node).iter().map(count_in_sync).collect();
        !in_sync_counts.is_empty() && in_sync_counts.iter().all(|count| *count == 2)
    }

    /// Returns the output of `atoll shards` through a gateway, one record for each shard.
    pub fn shards(&self, node: usize) -> Vec<Json> {
        let output = atoll()
            .args(["shards", "--output", "json", "--gateway", &self.grpc_address(node)])
            .output()
            .unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let parse_shard = |line: &str| serde_json::from_str(line).unwrap();
        text.lines().map(parse_shard).collect()
    }

    /// Returns the output of `atoll lag` through a gateway.
    pub fn lag(&self, node: usize) -> Json {
        let gateway = self.grpc_address(node);
        let output =
            atoll().args(["lag", "--output", "json", "--gateway", &gateway]).output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Returns a node's data directory.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("eu-{node}"))
    }

    /// Returns a node's log since its last start.
    pub fn read_log(&self, node: usize) -> String {
        fs::read_to_string(self.dir.path().join(format!("eu-{node}.log"))).unwrap()
    }

    /// Returns a node's HTTP port.
    pub fn http_port(&self, node: usize) -> u16 {
        self.ports[node] + 1
    }

    /// Kills a node's process.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].kill();
    }

    /// Exports a view through a gateway, and returns the number of exported rows.
    pub fn count_exported_rows(&self, node: usize, view: &str) -> Json {
        let folder = self.dir.path().join(format!("{view}-{node}"));
        let output = atoll()
            .args(["export", "--project", "lab", "--view", view, "--to"])
            .arg(folder)
            .args(["--output", "json", "--gateway"])
            .arg(format!("127.0.0.1:{}", self.ports[node]))
            .output();
        let report = super::process::CommandOutput::from(output.unwrap()).expect_success();
        serde_json::from_str::<Json>(&report).unwrap()["rows"].clone()
    }

    /// Returns the indexes of all nodes.
    pub fn nodes() -> impl Iterator<Item = usize> {
        0..NODES
    }

    pub fn post(&self, node: usize, path: &str, body: &Json) -> Json {
        let (status, response) = self.try_post(node, path, body).expect("the gateway responds");
        assert_eq!(status, 200, "{response}");
        response
    }

    /// Sends a `POST` to a node and returns the status and body of the response, or `None` if the
    /// node does not respond.
    pub fn try_post(&self, node: usize, path: &str, body: &Json) -> Option<(u16, Json)> {
        http::post(self.ports[node] + 1, path, &body.to_string())
    }

    /// Runs a command through a node and returns the JSON that it prints. If it prints no JSON, the
    /// result contains the text of both output streams.
    pub fn run_command(&self, node: usize, arguments: &[&str]) -> Json {
        let output = atoll()
            .args(arguments)
            .args(["--output", "json", "--gateway", &self.grpc_address(node)])
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        serde_json::from_str(&text).unwrap_or_else(|_| {
            json!({
                "stdout": text, "stderr": String::from_utf8_lossy(&output.stderr),
            })
        })
    }

    /// Writes rows of a view through a node, and returns the consistency token.
    pub fn write_rows(&self, node: usize, view: &str, rows: &Json) -> Json {
        let body = json!({ "project": "lab", "view": view, "rows": rows, "deadline": "30s" });
        let response = self.post(node, "/v1/write", &body);
        let nothing = (&json!([]), &json!([]));
        assert_eq!((&response["rejected"], &response["unknown"]), nothing, "{response}");
        response["token"].clone()
    }

    /// Looks up all features of these ids through a node.
    pub fn lookup(&self, node: usize, ids: &[i64], token: &Json) -> Json {
        let mut body = json!({
            "project": "lab", "features": ["state:*", "extra:*"], "rows": { "id": ids },
            "deadline": "10s",
        });
        if !token.is_null() {
            body["token"] = token.clone();
        }
        self.post(node, "/v1/lookup", &body)
    }

    /// Returns a node's gRPC address.
    pub fn grpc_address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.ports[node])
    }

    pub fn signal(&self, node: usize, signal: Signal) {
        self.nodes[node].signal(signal);
    }
}

fn clock_file(dir: &Path, node: usize) -> PathBuf {
    dir.join(format!("eu-{node}.clock"))
}

fn start_node(
    dir: &Path,
    node: usize,
    ports: &[u16],
    durability: &str,
    max_bytes: u64,
) -> ChildProcess {
    let address = |node: usize, offset: u16| format!("\"127.0.0.1:{}\"", ports[node] + offset);
    let seeds: Vec<String> = (0..ports.len()).map(|node| address(node, 2)).collect();
    let listen = ["grpc", "http", "peer", "link", "gossip"];
    let listen: Vec<String> = listen
        .iter()
        .zip(0..)
        .map(|(listener, offset)| format!("{listener} = {}", address(node, offset)))
        .collect();
    let name = format!("eu-{node}");
    let roles: &[&str] = if node < NODES { &["node", "gateway", "voter"] } else { &["gateway"] };
    let settings = format!(
        "[cluster]\nname = \"lab\"\nseeds = [{}]\n[node]\nname = \"{name}\"\nregion = \"eu\"\nzone = \"{name}\"\n\
         roles = {roles:?}\ndata_dir = {:?}\n[store]\nsegment_bytes = \"8MiB\"\n\
         durability = \"{durability}\"\nmax_bytes = \"{max_bytes}\"\n[listen]\n{}\n",
        seeds.join(", "),
        dir.join(&name),
        listen.join("\n"),
    );
    let more_settings = fs::read_to_string(dir.join(MORE_SETTINGS)).unwrap_or_default();
    let file = dir.join(format!("{name}.toml"));
    fs::write(&file, settings + &more_settings).unwrap();
    let mut command = atoll();
    command
        .args(["serve", "--config"])
        .arg(file)
        .env("ATOLL_LOG__SLOW_LOOKUP", "1us")
        .env("ATOLL_LOG__SLOW_WRITE", "1us")
        // Without a cache, every row is read from disk, so a damaged row has an effect at once.
        .env("ATOLL_STORE__ROW_CACHE", "0")
        .stdout(Stdio::null())
        .stderr(File::create(dir.join(format!("{name}.log"))).unwrap());
    let clock_library = dir.join(CLOCK_LIBRARY_NAME).with_extension("so");
    if clock_library.exists() {
        command.env("LD_PRELOAD", clock_library).env("CHAOS_CLOCK_OFFSET", clock_file(dir, node));
    }
    ChildProcess::spawn(&mut command)
}

impl Drop for SingleRegionCluster {
    /// A failed test shows how the logs of its nodes end, since the folder is deleted.
    fn drop(&mut self) {
        for node in (0..self.nodes.len()).filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.dir.path().join(format!("eu-{node}.log")))
                .unwrap_or_default();
            // These nodes log every request as slow.
            let lines: Vec<&str> = log.lines().filter(|line| !line.contains("slow")).collect();
            eprintln!("log of eu-{node}:\n{}", lines[lines.len().saturating_sub(80)..].join("\n"));
        }
    }
}
