//! Disks that lose data: a whole store, or a byte of one row.

use serde_json::{Value as Json, json};
use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};
use test_harness::{http, process::wait_for, single_region::SingleRegionCluster};

const ROWS: i64 = 200;
const FILLER_BYTES: usize = 100 << 10;

fn state_rows(ids: &[i64], round: i64) -> Json {
    let row = |id: &i64| json!({ "id": id, "a": id * 1_000 + round, "b": format!("{id}/{round}") });
    ids.iter().map(row).collect()
}

/// Checks through one node the rows that were written in `round`. The lookup needs the token of the
/// write: without it, a secondary may answer that does not have the rows yet.
#[track_caller]
fn check_rows(cluster: &SingleRegionCluster, reader: usize, ids: &[i64], round: i64, token: &Json) {
    let response = cluster.lookup(reader, ids, token);
    let column = |index: usize| &response["features"][index]["values"];
    let a: Vec<i64> = ids.iter().map(|id| id * 1_000 + round).collect();
    let b: Vec<String> = ids.iter().map(|id| format!("{id}/{round}")).collect();
    assert_eq!(
        (column(0), column(1)),
        (&json!(a), &json!(b)),
        "by node {reader}, with statuses {} and {}",
        response["features"][0]["statuses"],
        response["features"][1]["statuses"]
    );
}

/// Returns whether each shard has two in-sync replicas with all entries that the primary committed.
fn is_caught_up(cluster: &SingleRegionCluster) -> bool {
    let is_shard_caught_up = |shard: &Json| {
        let replicas = shard["replicas"].as_array().unwrap();
        // Read replicas do not count, because writes do not wait for them.
        let replicas: Vec<&Json> =
            replicas.iter().filter(|replica| replica["role"] != "read_replica").collect();
        let committed = shard["committed"].as_u64();
        let names: BTreeSet<&str> =
            replicas.iter().filter_map(|replica| replica["node"].as_str()).collect();
        committed.is_some()
            && names.len() == 2
            && replicas.len() == 2
            && replicas.iter().all(|replica| {
                replica["in_sync"] == true && replica["position"].as_u64() >= committed
            })
    };
    cluster.shards(0).iter().all(is_shard_caught_up)
}

fn has_in_sync_replica(cluster: &SingleRegionCluster, name: &str) -> bool {
    let shards = cluster.shards(0);
    shards
        .iter()
        .flat_map(|shard| shard["replicas"].as_array().unwrap())
        .any(|replica| replica["node"] == name && replica["in_sync"] == true)
}

#[test]
fn node_with_lost_store_becomes_a_new_replica_without_data_loss() {
    let mut cluster = SingleRegionCluster::start();
    let ids: Vec<i64> = (0..ROWS).collect();
    let first_token = cluster.write_rows(0, "state", &state_rows(&ids, 1));
    let store = cluster[2].data_dir.join("store");
    let read_store_id = || fs::read_to_string(store.join("ID")).unwrap();
    let old_id = read_store_id();

    // The restart is so fast that the cluster does not notice it and still lists the old store as
    // in sync.
    cluster[2].kill();
    fs::remove_dir_all(&store).unwrap();
    cluster.restart(2);
    wait_for("the node to create a new store", || store.join("ID").exists().then_some(()));
    assert_ne!(
        read_store_id(),
        old_id,
        "the new store must have another id, because it lacks acknowledged writes"
    );
    check_rows(&cluster, 0, &ids, 1, &first_token);
    let second_token = cluster.write_rows(1, "state", &state_rows(&ids, 2));
    wait_for("two caught-up replicas of each shard", || is_caught_up(&cluster).then_some(()));
    assert!(has_in_sync_replica(&cluster, "eu-2"), "node eu-2 must have in-sync replicas again");
    for reader in SingleRegionCluster::nodes() {
        check_rows(&cluster, reader, &ids, 2, &second_token);
    }
    // The new replica has all rows of the killed node.
    cluster[0].kill();
    check_rows(&cluster, 2, &ids, 2, &second_token);
}

/// Returns the segments of a store that contain these bytes, with the offset of each occurrence.
fn find_in_segments(store: &Path, needle: &[u8]) -> Vec<(PathBuf, u64)> {
    let mut occurrences = Vec::new();
    for file in fs::read_dir(store).unwrap() {
        let path = file.unwrap().path();
        let is_segment = path.extension().is_some_and(|kind| kind == "log" || kind == "base");
        // A compaction may have deleted the file since it was listed.
        let Some(bytes) = is_segment.then(|| fs::read(&path).ok()).flatten() else {
            continue;
        };
        let matches =
            bytes.windows(needle.len()).enumerate().filter(|(_, window)| *window == needle);
        occurrences.extend(matches.map(|(index, _)| (path.clone(), index as u64)));
    }
    occurrences
}

fn list_snapshot_attachments(store: &Path) -> BTreeSet<PathBuf> {
    fs::read_dir(store)
        .unwrap()
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|kind| kind == "carried"))
        .collect()
}

fn read_metric(cluster: &SingleRegionCluster, node: usize, name: &str) -> f64 {
    let (_, text) = http::get(cluster[node].http_port(), "/metrics").unwrap();
    let line = text.lines().find(|line| line.starts_with(name));
    let line = line.unwrap_or_else(|| panic!("{name} in {text}"));
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn corrupt_row_is_read_and_repaired_from_another_replica() {
    let mut cluster = SingleRegionCluster::start();
    let needle = "a value that occurs only once";
    cluster.write_rows(0, "state", &json!([{ "id": 7, "a": 7, "b": needle }]));
    // Writes enough rows after this one that its segment is complete and has a hint file.
    for first_id in (1_000..1_300).step_by(20) {
        let filler = "x".repeat(FILLER_BYTES);
        let row = |id: i64| json!({ "id": id, "b": filler });
        let rows: Json = (first_id..first_id + 20).map(row).collect();
        cluster.write_rows(0, "state", &rows);
    }
    let is_in_complete_segment = |node: usize| {
        let occurrences =
            find_in_segments(&cluster[node].data_dir.join("store"), needle.as_bytes());
        let are_hinted = occurrences.iter().all(|(path, _)| path.with_extension("hint").exists());
        !occurrences.is_empty() && are_hinted
    };
    let replica_nodes = wait_for("the row to be in complete segments of two nodes", || {
        let replica_nodes: Vec<usize> =
            SingleRegionCluster::nodes().filter(|node| is_in_complete_segment(*node)).collect();
        (replica_nodes.len() == 2).then_some(replica_nodes)
    });
    let corrupt_node = replica_nodes[0];
    let healthy_node = replica_nodes[1];
    let store = cluster[corrupt_node].data_dir.join("store");
    let initial_attachments = list_snapshot_attachments(&store);
    for (path, offset) in find_in_segments(&store, needle.as_bytes()) {
        let file = fs::File::options().write(true).open(path).unwrap();
        file.write_all_at(b"A", offset).unwrap();
    }

    let expected = (json!(needle), json!("PRESENT"));
    assert_eq!(lookup_value_and_status(&cluster, corrupt_node), expected, "from the other replica");
    let repaired_metric = "atoll_store_repairs_total{result=\"repaired\"}";
    wait_for("the row to be repaired", || {
        (read_metric(&cluster, corrupt_node, repaired_metric) >= 1.0).then_some(())
    });
    assert!(read_metric(&cluster, corrupt_node, "atoll_store_corrupt_rows_total") >= 1.0);
    assert_eq!(
        list_snapshot_attachments(&store),
        initial_attachments,
        "the shard must not be copied from a new snapshot"
    );
    cluster[healthy_node].kill();
    assert_eq!(lookup_value_and_status(&cluster, corrupt_node), expected, "from the repaired row");
}

fn lookup_value_and_status(cluster: &SingleRegionCluster, node: usize) -> (Json, Json) {
    let response = cluster.lookup(node, &[7], &Json::Null);
    (response["features"][1]["values"][0].clone(), response["features"][1]["statuses"][0].clone())
}

#[test]
fn accepting_loss_requires_a_majority_of_voters() {
    let mut cluster = SingleRegionCluster::start();
    // At first, node 0 has a replica of every shard.
    wait_for("a shard with replicas only on nodes 1 and 2", || {
        let shards = cluster.shards(0);
        let mut replicas = shards.iter().map(|shard| shard["replicas"].to_string());
        let is_not_on_node_0 = |replicas: String| !replicas.contains("eu-0");
        replicas.any(is_not_on_node_0).then_some(())
    });
    wait_for("three voters that gossip reports as alive", || {
        let status = cluster.run_command(0, &["status"]);
        let voters = status["nodes"]
            .as_array()?
            .iter()
            .filter(|node| node["state"] == "serving" && node["is_voter"] == true);
        (voters.count() == 3).then_some(())
    });
    // The command follows at once, while gossip still reports both nodes as alive.
    cluster[1].kill();
    cluster[2].kill();
    let arguments = ["recover", "--region", "eu", "--accept-loss", "--cluster", "lab"];
    let output = cluster.run_command(0, &arguments).to_string();
    for words in ["1 of its 3 voters answer", "eu-1", "eu-2", "Nothing was changed"] {
        assert!(output.contains(words), "no {words} in {output}");
    }
    // The refused command has no later effect: after a restart, the rows of both nodes are
    // available again.
    cluster.restart(1);
    cluster.restart(2);
    cluster.wait_until_fully_replicated();
    let shards = cluster.shards(0);
    assert!(shards.iter().all(|shard| shard["incarnation"] == 1), "{shards:?}");
}
