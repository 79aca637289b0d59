//! A full disk. The store refuses writes and tells clients when to retry, and all other requests
//! succeed. When there is free space again, the store accepts writes.
//!
//! One test limits the store of a single node with the setting `store.max_bytes`, one limits the
//! stores of secondaries, and one uses a small file system. The last one needs permission to mount,
//! and is skipped otherwise.

use serde_json::{Value as Json, json};
use std::{fs::File, io::Write as _, path::Path};
use test_harness::{
    cluster::{ALL_ROLES, ClusterBuilder},
    http,
    node::NodeProcess,
    process::{DEADLINE, wait_for},
    single_region::SingleRegionCluster,
    small_file_system::SmallFileSystem,
};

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

struct FullDiskNode(NodeProcess);

impl FullDiskNode {
    fn start(file_system: Option<&Path>, max_bytes: u64) -> Self {
        let settings = &format!("[store]\nsegment_bytes = '4MiB'\nmax_bytes = '{max_bytes}'");
        let builder = ClusterBuilder {
            nodes: &[ALL_ROLES],
            shards: 4,
            copies: 1,
            settings,
            ..Default::default()
        };
        let mut cluster = builder.build().unwrap();
        if let Some(file_system) = file_system {
            cluster[0].data_dir = file_system.join("data");
        }
        cluster.start().unwrap();
        cluster[0].apply_definitions_with_retries(DEFINITIONS).unwrap();
        Self(cluster.into_nodes().remove(0))
    }

    fn restart(&mut self, max_bytes: u64) {
        self.0.configure(&format!("store.max_bytes = '{max_bytes}'"));
        self.0.start().unwrap();
        self.0.wait_until_ready(DEADLINE).unwrap();
    }

    fn post(&self, path: &str, body: &Json) -> (u16, Json) {
        http::post(self.0.http_port(), path, &body.to_string()).expect("the gateway responds")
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
        let definitions =
            DEFINITIONS.replace("type: string }", "type: string }, { name: more, type: int64 }");
        self.0.apply_definitions(&definitions).unwrap();
    }

    fn read_warnings(&self) -> String {
        self.0.atoll(&["status"]).stdout
    }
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

#[test]
fn replacement_without_space_for_both_copies_fails_and_changes_nothing() {
    let node = FullDiskNode::start(None, 48 * MIB);
    assert!(node.write_batch(0));
    let blob = "y".repeat(ROW_BYTES);
    let lines: String = (1_000..1_400).map(|id| format!("{id},{blob}\n")).collect();
    let file = node.0.write_file("night.csv", &format!("id,blob\n{lines}"));
    let load = node.0.atoll(&[
        "load",
        "--project=lab",
        "--view=state",
        "--replace",
        "--file",
        file.to_str().unwrap(),
    ]);
    assert!(
        load.status == Some(1)
            && ["was not replaced", "NEARLY_FULL"].iter().all(|text| load.stderr.contains(text)),
        "{}",
        load.stderr
    );
    node.check_reads(ROWS_PER_WRITE);
    node.0
        .atoll(&["view", "cancel", "state", "--project=lab"])
        .expect_failure(1, &["is not being replaced"]);
    // Their segments stay for ten more minutes, for repeated requests.
    let live_bytes = || node.0.fetch_metric::<u64>("atoll_store_bytes{kind=\"live\"}");
    wait_for("the new rows to be dropped", || live_bytes().filter(|bytes| *bytes < MIB));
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
    wait_for("a warning", || node.read_warnings().contains("eu-0 is nearly full").then_some(()));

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
        cluster[node].kill();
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
        cluster[node].kill();
        cluster.restart(node);
        cluster.wait_until_fully_replicated();
    }
    wait_for("all writes to be accepted", || (write_rows(&cluster, 3) == ROWS).then_some(()));
}
