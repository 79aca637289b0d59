//! Snapshots in an object store. A region was stopped for so long that the log of another region no
//! longer contains all missing records. It loads a snapshot of that region instead.

use super::streams::{
    IDS, build_rows, define_common_views, kafka_settings_with, wait_for_values, write_rows,
};
use serde_json::json;
use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};
use test_harness::{
    broker::KafkaBroker,
    multi_region::{MultiRegionCluster, REGIONS},
    object_store_server::{ObjectStoreKind, ObjectStoreServer},
    process::wait_for,
};

/// With this setting, the nodes start a new snapshot every few seconds.
const STORE: &str = "store.erase_within = \"24s\"";

/// Returns the start time of the newest snapshot of each shard of a region, from the name of its
/// manifest, or `None` for a shard without a snapshot.
fn newest_snapshots(objects: &Path, region: &str) -> Vec<Option<u64>> {
    let list_entries = |path: PathBuf| -> Vec<PathBuf> {
        fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
    };
    let clusters = list_entries(objects.join("snapshots"));
    let shards = clusters.iter().flat_map(|path| list_entries(path.join(region)));
    let start_micros = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.strip_suffix(".json")?.to_owned();
        name.parse().ok()
    };
    shards.map(|shard| list_entries(shard).into_iter().filter_map(start_micros).max()).collect()
}

/// Waits until each shard of region `a` has a snapshot that started after this call.
fn wait_for_snapshots(objects: &Path) {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let now = now.unwrap().as_micros() as u64;
    wait_for("new snapshots of all shards", || {
        let newest = newest_snapshots(objects, REGIONS[0]);
        let are_new = newest.iter().all(|started| *started > Some(now));
        (newest.len() >= 8 && are_new).then_some(())
    });
}

#[test]
fn region_restores_snapshots_when_the_log_lacks_records() {
    let started_brokers = ["a", "b", "c"].map(KafkaBroker::start);
    let Some(brokers) = started_brokers.into_iter().collect::<Option<Vec<_>>>() else {
        return;
    };
    let Some(s3) = ObjectStoreServer::start(ObjectStoreKind::S3) else {
        return;
    };
    let region_settings = format!(
        "[region.object_store]\nurl = \"{}\"\nendpoint = \"{}\"\n",
        s3.url("lab"),
        s3.endpoint()
    );
    let mut cluster =
        MultiRegionCluster::start_with(&kafka_settings_with(&brokers, &region_settings), |node| {
            node.configure(STORE);
            node.environment.extend(s3.environment());
        });
    define_common_views(&cluster);
    let state_rows = |value: i64| build_rows(0..IDS, |id| json!({ "a": id * value }));
    write_rows(&cluster, 0, "state", state_rows(1));
    wait_for_values(&cluster, "state:a", |id| json!(id));

    cluster.kill_region(2);
    write_rows(&cluster, 0, "state", state_rows(2));
    brokers[0].delete_records().unwrap();
    // The log still contains the entries after the snapshot and some earlier ones.
    write_rows(&cluster, 0, "state", state_rows(3));
    std::thread::sleep(Duration::from_secs(4));
    write_rows(&cluster, 0, "state", state_rows(4));
    wait_for_snapshots(&s3.files().join("lab"));
    write_rows(&cluster, 0, "counts", build_rows(0..IDS, |id| json!({ "n": id })));
    cluster.restart_region(2);
    cluster.wait_until_fully_replicated(2);
    wait_for_values(&cluster, "state:a", |id| json!(id * 4));
    wait_for_values(&cluster, "counts:n", |id| json!(id));
    let logs = cluster.logs(2);
    assert!(logs.contains("copied rows from the region's object store"), "{logs}");
}
