//! A full disk. The store refuses writes and tells clients when to retry, and all other requests
//! succeed. When there is free space again, the store accepts writes.
//!
//! One test limits the store of a single node with the setting `store.max_bytes`, one limits the
//! stores of secondaries, and one uses a small file system. The last one needs permission to mount,
//! and is skipped otherwise.

use serde_json::{Value as Json, json};
use std::{
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    process::Stdio,
};
use tempfile::TempDir;
use test_harness::{
    http,
    ports::free_ports,
    process::{ChildProcess, atoll, wait_for},
    single_region::SingleRegionCluster,
    small_file_system::SmallFileSystem,
};

const CLUSTER: &str = "[cluster]\nname = \"lab\"\nshards = 4\n[[region]]\nname = \"eu\"\ncopies = 1\nmin_in_sync = 1\n";
const DEFINITIONS: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: blob, type: string }] }]
";
const MIB: u64 = 1 << 20;
/// The size of a row. Large rows fill the store quickly.
const ROW_BYTES: usize = 100 << 10;
const ROWS_PER_WRITE: i64 = 8;
/// The size of the small file system.
const FILE_SYSTEM_BYTES: u64 = 160 * MIB;
/// The free bytes with which a node must start.
const FREE_FOR_START: u64 = 10 * MIB;

/// This is less than the reserve of a store with segments of 8 MiB, so the store accepts no writes.
const LESS_THAN_RESERVE: u64 = 33 * MIB;

impl Drop for FullDiskNode {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = fs::read_to_string(self.dir.path().join("node.log"));
            eprintln!("the log of the node:\n{}", log.unwrap_or_default());
        }
    }
}

struct FullDiskNode {
    process: ChildProcess,
    dir: TempDir,
    data: PathBuf,
    port: u16,
}

impl FullDiskNode {
    fn start(data: Option<&Path>, max_bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data = data.map_or_else(|| dir.path().join("data"), |data| data.join("data"));
        let port = free_ports();
        let process = start_node(dir.path(), &data, port, max_bytes);
        let node = Self { process, dir, data, port };
        node.init_cluster();
        node
    }

    fn init_cluster(&self) {
        let cluster = self.write_file("cluster.toml", CLUSTER);
        let peer_address = format!("127.0.0.1:{}", self.port + 2);
        let run_until_success = |arguments: &[&str], file: &Path| {
            let command = atoll().args(arguments).arg(file).output().unwrap();
            command.status.success().then_some(())
        };
        wait_for("the cluster to be created", || {
            run_until_success(&["init", "--at", &peer_address, "--config"], &cluster)
        });
        let definitions = self.write_file("definitions.yaml", DEFINITIONS);
        let gateway = format!("127.0.0.1:{}", self.port);
        wait_for("the definitions to be applied", || {
            run_until_success(&["apply", "--yes", "--gateway", &gateway], &definitions)
        });
    }

    fn write_file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }

    fn restart(&mut self, max_bytes: u64) {
        self.process.kill();
        self.process = start_node(self.dir.path(), &self.data, self.port, max_bytes);
        wait_for("the node to be ready", || {
            let ready = http::get(self.port + 1, "/readyz");
            ready.filter(|(status, _)| *status == 200)
        });
    }

    fn post(&self, path: &str, body: &Json) -> (u16, Json) {
        http::post(self.port + 1, path, &body.to_string()).expect("the gateway responds")
    }

    /// Writes a batch of rows whose ids start at `first_id`. Returns whether all rows were
    /// accepted. Fails if a row is refused for another reason than `NEARLY_FULL`.
    fn write_batch(&self, first_id: i64) -> bool {
        let blob = "x".repeat(ROW_BYTES);
        let row = |id| json!({ "id": id, "blob": format!("{id}{blob}") });
        let rows: Vec<Json> = (first_id..first_id + ROWS_PER_WRITE).map(row).collect();
        let body = json!({ "project": "lab", "view": "state", "rows": rows, "deadline": "20s" });
        let (status, response) = self.post("/v1/write", &body);
        match status {
            200 => {
                let rejected = response["rejected"].as_array().unwrap();
                let is_nearly_full = rejected.iter().all(|row| row["reason"] == "NEARLY_FULL");
                assert!(is_nearly_full && response["unknown"] == json!([]), "{response}");
                rejected.is_empty()
            }
            429 => {
                assert_eq!(response["error"]["reason"], "NEARLY_FULL", "{response}");
                false
            }
            _ => panic!("{status}: {response}"),
        }
    }

    /// Writes rows with ids from `first_id` on until the store is nearly full. Returns the next id.
    fn write_until_full(&self, first_id: i64) -> i64 {
        let mut next_id = first_id;
        while self.write_batch(next_id) {
            next_id += ROWS_PER_WRITE;
            assert!(next_id < 10_000, "the store is never full");
        }
        next_id
    }

    /// Checks that the accepted rows can be read.
    fn check_reads(&self, row_count: i64) {
        let ids: Vec<i64> = (0..row_count).step_by(7).collect();
        let body = json!({ "project": "lab", "features": ["state:blob"], "rows": { "id": ids } });
        let (status, response) = self.post("/v1/lookup", &body);
        assert_eq!(status, 200, "{response}");
        let statuses = response["features"][0]["statuses"].as_array().unwrap();
        assert!(statuses.iter().all(|status| status == "PRESENT"), "{statuses:?}");
    }

    /// Checks that the accepted rows can be read and that definitions can still be changed.
    fn check_reads_and_definitions(&self, row_count: i64) {
        self.check_reads(row_count);
        let gateway = format!("127.0.0.1:{}", self.port);
        let definitions =
            DEFINITIONS.replace("type: string }", "type: string }, { name: more, type: int64 }");
        let file = self.write_file("more.yaml", &definitions);
        let output =
            atoll().args(["apply", "--yes", "--gateway", &gateway]).arg(file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fn read_warnings(&self) -> String {
        let gateway = format!("127.0.0.1:{}", self.port);
        let output = atoll().args(["status", "--gateway", &gateway]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }
}

fn start_node(dir: &Path, data: &Path, port: u16, max_bytes: u64) -> ChildProcess {
    let settings = format!(
        "[cluster]\nname = \"lab\"\n[node]\nname = \"eu-1\"\nregion = \"eu\"\nzone = \"a\"\n\
         roles = [\"node\", \"gateway\", \"voter\"]\ndata_dir = {data:?}\n\
         [store]\nsegment_bytes = \"4MiB\"\nmax_bytes = \"{max_bytes}\"\n[listen]\n"
    );
    let listen = ["grpc", "http", "peer", "link", "gossip"].iter().zip(port..);
    let listen: String =
        listen.map(|(listener, port)| format!("{listener} = \"127.0.0.1:{port}\"\n")).collect();
    let file = dir.join("node.toml");
    fs::write(&file, settings + &listen).unwrap();
    let log = File::options().create(true).append(true).open(dir.join("node.log"));
    let mut command = atoll();
    command.args(["serve", "--config"]).arg(file).stdout(Stdio::null()).stderr(log.unwrap());
    ChildProcess::spawn(&mut command)
}

#[test]
fn writes_are_refused_near_max_bytes_and_accepted_after_it_is_raised() {
    let mut node = FullDiskNode::start(None, 48 * MIB);
    let row_count = node.write_until_full(0);
    assert!(row_count > ROWS_PER_WRITE);
    node.check_reads_and_definitions(row_count);
    node.restart(96 * MIB);
    wait_for("writes to be accepted", || node.write_batch(row_count).then_some(()));
    node.check_reads_and_definitions(row_count + ROWS_PER_WRITE);
}

/// Writes a file that takes all free space.
fn fill(file_system: &SmallFileSystem) -> File {
    let mut file = File::create(file_system.path().join("ballast")).unwrap();
    for chunk_bytes in [1 << 20, 1 << 12] {
        while file.write_all(&vec![0; chunk_bytes]).is_ok() {}
    }
    file
}

#[test]
fn writes_are_refused_on_a_full_disk_and_accepted_after_space_is_freed() {
    let folder = tempfile::tempdir().unwrap();
    let file_system = match SmallFileSystem::mount(folder.path().join("small"), FILE_SYSTEM_BYTES) {
        Ok(file_system) => file_system,
        Err(error) => return test_harness::skip(&format!("{error:#}").replace('\n', " ")),
    };
    let mut node = FullDiskNode::start(Some(file_system.path()), 100 << 30);
    for batch in 0..4 {
        assert!(node.write_batch(batch * ROWS_PER_WRITE), "the file system has free space");
    }
    let row_count = 4 * ROWS_PER_WRITE;
    let other_file = fill(&file_system);
    wait_for("writes to be refused", || (!node.write_batch(0)).then_some(()));
    node.check_reads_and_definitions(row_count);
    wait_for("a warning", || node.read_warnings().contains("eu-1 is nearly full").then_some(()));

    let file_bytes = other_file.metadata().unwrap().len();
    other_file.set_len(file_bytes - FREE_FOR_START).unwrap();
    node.restart(100 << 30);
    node.check_reads(row_count);
    assert!(!node.write_batch(0), "the disk is still nearly full");

    other_file.set_len(0).unwrap();
    wait_for("writes to be accepted", || node.write_batch(row_count).then_some(()));
    node.check_reads_and_definitions(row_count + ROWS_PER_WRITE);
    drop(node);
}

const ROWS: i64 = 200;

/// Writes the same rows through node 0, and returns the number of accepted rows. Fails if a row is
/// refused for another reason than `NEARLY_FULL`.
fn write_rows(cluster: &SingleRegionCluster, value: i64) -> i64 {
    let rows: Vec<Json> =
        (0..ROWS).map(|id| json!({ "id": id, "a": value, "b": "thing" })).collect();
    let body = json!({ "project": "lab", "view": "state", "rows": rows, "deadline": "20s" });
    let (status, response) = cluster.try_post(0, "/v1/write", &body).expect("the gateway responds");
    if status == 429 {
        assert_eq!(response["error"]["reason"], "NEARLY_FULL", "{response}");
        return 0;
    }
    assert_eq!(status, 200, "{response}");
    let rejected = response["rejected"].as_array().unwrap();
    let is_nearly_full = rejected.iter().all(|row| row["reason"] == "NEARLY_FULL");
    assert!(is_nearly_full && response["unknown"] == json!([]), "{response}");
    response["accepted"].as_i64().unwrap()
}

#[test]
fn primary_refuses_writes_while_its_secondaries_are_full() {
    let mut cluster = SingleRegionCluster::start();
    assert_eq!(write_rows(&cluster, 1), ROWS);
    // At least one of the two replicas of each shard is on one of these nodes.
    for node in [1, 2] {
        cluster.kill(node);
        cluster.restart_with_max_bytes(node, LESS_THAN_RESERVE);
        cluster.wait_until_fully_replicated();
    }
    wait_for("all writes to be refused", || (write_rows(&cluster, 2) == 0).then_some(()));
    let shards = cluster.shards(0);
    let primaries_on_first_node = shards.iter().filter(|shard| shard["primary"] == "eu-0");
    assert!(
        primaries_on_first_node.count() > 0,
        "node eu-0 has free space and must be a primary: {shards:?}"
    );

    let ids: Vec<i64> = (0..ROWS).collect();
    let response = cluster.lookup(0, &ids, &Json::Null);
    let statuses = response["features"][0]["statuses"].as_array().unwrap();
    let are_present = statuses.iter().all(|status| status == "PRESENT");
    assert!(are_present, "{statuses:?}");

    for node in [1, 2] {
        cluster.kill(node);
        cluster.restart(node);
        cluster.wait_until_fully_replicated();
    }
    wait_for("all writes to be accepted", || (write_rows(&cluster, 3) == ROWS).then_some(()));
}
