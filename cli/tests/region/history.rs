//! A region archives its writes in a real S3 server: each once, through kills and an outage, and without
//! erased keys. `clients/python/tests` reads such tables with other tools.

use history::{delta::DeltaTable, read_rows};
use net::object_location::ObjectLocation;
use serde_json::{Value as Json, json};
use std::{
    fs,
    path::{Path, PathBuf},
};
use test_harness::{
    cluster::ClusterBuilder,
    multi_region::files_contain,
    object_store_server::{ObjectStoreKind, ObjectStoreServer},
    process::wait_for,
    single_node::SingleNode,
    single_region::SingleRegionCluster,
};

const ROWS_PER_WRITE: i64 = 40;
const DEFINITIONS: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64 }] }]
";

fn start_region(server: &ObjectStoreServer, settings: &str) -> SingleRegionCluster {
    SingleRegionCluster::start_with_region_settings(&server.region_settings("lab"), |node| {
        node.configure(settings);
        node.environment.extend(server.environment());
    })
}

/// Completes the history, and returns the folder in which the server keeps the table of a view.
fn flush(cluster: &SingleRegionCluster, server: &ObjectStoreServer, view: &str) -> PathBuf {
    let status = &cluster[0].run_json(&["history", "flush"]).unwrap()[0];
    let table = status["tables"].as_array().unwrap().iter().find(|table| table["view"] == view);
    let url = table.unwrap()["url"].as_str().unwrap();
    server.files().join(url.strip_prefix(&server.url("")).unwrap())
}

#[tokio::main(flavor = "current_thread")]
async fn read_table(folder: &Path) -> Vec<Json> {
    let location = ObjectLocation::parse(folder.to_str().unwrap()).unwrap();
    let snapshot = DeltaTable::open(location).await.unwrap().snapshot;
    assert!(snapshot.version.is_some(), "there is no table in {}", folder.display());
    let read = |name| read_rows(fs::read(folder.join(name)).unwrap().into()).unwrap();
    snapshot.files.keys().flat_map(read).collect()
}

#[test]
fn each_change_is_archived_once_through_kills_and_an_outage_of_the_store() {
    let Some(mut server) = ObjectStoreServer::start(ObjectStoreKind::S3) else {
        return;
    };
    let mut cluster = start_region(&server, "history.interval = '1s'");
    let mut written = Vec::new();
    // Each write changes the same rows, so a baseline cannot replace it.
    let mut write = |cluster: &SingleRegionCluster, node: usize| {
        let round = written.len() as i64 / ROWS_PER_WRITE;
        let rows = (0..ROWS_PER_WRITE).map(|id| json!({ "id": id, "a": round })).collect();
        let token = cluster.write_rows(node, "state", &rows);
        assert_eq!(cluster.lookup(node, &[0], &token)["features"][0]["values"], json!([round]));
        written.extend((0..ROWS_PER_WRITE).map(|id| (round, id)));
    };
    write(&cluster, 0);
    let table = flush(&cluster, &server, "state");

    // Each node dies with changes that are not archived, and one of them is the publisher.
    server.kill();
    for node in SingleRegionCluster::nodes() {
        write(&cluster, node);
        cluster[node].kill();
        write(&cluster, (node + 1) % 3);
        cluster.restart(node);
        cluster.wait_until_fully_replicated();
    }
    cluster[0]
        .atoll(&["history", "flush", "--deadline", "1s"])
        .expect_failure(1, &["not complete"]);
    server.restart();
    write(&cluster, 1);

    flush(&cluster, &server, "state");
    let to_pair = |row: &Json| (row["a"].as_i64().unwrap(), row["id"].as_i64().unwrap());
    let mut archived = Vec::from_iter(read_table(&table).iter().map(to_pair));
    archived.sort_unstable();
    assert_eq!(archived, written);
    assert_eq!(read_table(&table.join("../../../gaps")), Vec::<Json>::new());
}

#[test]
fn erased_key_leaves_all_files_of_the_bucket() {
    let Some(server) = ObjectStoreServer::start(ObjectStoreKind::S3) else {
        return;
    };
    let cluster = start_region(&server, "store.erase_within = '16s'");
    let rows = json!([{ "code": "forget-me", "country": "x" }, { "code": "kept", "country": "y" }]);
    cluster.write_rows(0, "places", &rows);
    flush(&cluster, &server, "places");
    cluster.write_rows(1, "places", &rows);
    let changes = flush(&cluster, &server, "places");
    let lookups = PathBuf::from(changes.to_str().unwrap().replace("/views/", "/lookups/"));
    // All files count, also those that a table no longer lists. One may be deleted meanwhile.
    let has_key = |table: &Path, code: &str| {
        let entries = fs::read_dir(table).into_iter().flatten();
        let files = entries.filter_map(|it| fs::read(it.ok()?.path()).ok());
        files.flat_map(|bytes| read_rows(bytes.into()).unwrap()).any(|row| row["code"] == code)
    };
    assert!(has_key(&changes, "forget-me"));
    cluster.apply("{ project: lab, services: [{ name: map, features: ['places:*'], log: 100% }] }");
    let lookup =
        json!({ "project": "lab", "service": "map", "rows": { "code": ["forget-me", "kept"] } });
    // Under load, a node may drop a lookup: it has only two seconds to archive it.
    wait_for("a logged lookup", || {
        cluster.try_post(0, "/v1/lookup", &lookup);
        (lookups.join("_delta_log").exists() && has_key(&lookups, "forget-me")).then_some(())
    });

    let erase = ["erase", "--project", "lab", "--entity", "place", "code=forget-me"];
    cluster[2].atoll(&erase).expect_success();
    flush(&cluster, &server, "places");
    for table in [changes, lookups] {
        wait_for("the key to leave the files", || (!has_key(&table, "forget-me")).then_some(()));
        assert!(has_key(&table, "kept"));
    }
    assert!(!files_contain(server.files(), "forget-me"));
}

#[test]
fn missing_store_and_missing_permission_are_reported_and_writes_go_on() {
    let Some(server) = ObjectStoreServer::start(ObjectStoreKind::S3) else {
        return;
    };
    let store = server.region_settings("lab");
    for (store, problem) in [("", "see `object_store` in cluster.toml"), (&store, "403")] {
        let nodes = &ClusterBuilder::default().nodes[..1];
        let builder = ClusterBuilder { nodes, copies: 1, ..Default::default() };
        let mut cluster = builder.build().unwrap();
        cluster.config += store;
        cluster[0].environment.extend(server.environment());
        cluster[0].environment.insert("AWS_SECRET_ACCESS_KEY".into(), "wrong".into());
        cluster.start().unwrap();
        cluster[0].apply_definitions_with_retries(DEFINITIONS).unwrap();
        let file = cluster[0].write_file("rows.csv", "id,a\n1,1\n");
        let load =
            ["load", "--project", "lab", "--view", "state", "--file", file.to_str().unwrap()];
        cluster[0].atoll(&load).expect_success();

        wait_for("the flush to name the problem", || {
            let flush = cluster[0].atoll(&["history", "flush", "--deadline", "1s"]);
            flush.expect_failure(1, &["not complete"]);
            flush.stdout.contains(problem).then_some(())
        });
        let status = cluster[0].atoll(&["status"]).expect_success();
        assert_eq!(status.contains("there is no history"), store.is_empty(), "{status}");
    }
}

#[test]
fn single_node_archives_writes_and_backfills_in_its_data_directory() {
    let mut node = SingleNode::start();
    node.apply(DEFINITIONS);
    node.write("state", json!([{ "id": 1, "a": 10 }]));
    node.kill_and_restart();
    let past = "id,a,event_time,seen\n2,20,2024-01-01T00:00:00Z,2024-01-03T00:00:00Z\n";
    let file = node.write_file("past.csv", past);
    let load = ["load", "--project", "lab", "--view", "state", "--file", file.to_str().unwrap()];
    let load = |more: &[&str]| node.atoll(&[&load[..], more].concat());
    load(&["--backfill"]).expect_failure(2, &["--known-time", "--known-after"]);
    load(&["--backfill", "--known-time", "seen"]).expect_success();
    assert_eq!(node.row("state", 2), node.row("state", 3));

    let status = &node.run_json(&["history", "flush"]).unwrap()[0];
    let url = status["tables"][0]["url"].as_str().unwrap();
    let table = Path::new(url.trim_start_matches("file://"));
    assert!(table.starts_with(&node.data_dir), "{url}");
    let mut rows = read_table(table);
    rows.sort_by_key(|row| row["id"].as_i64());
    let summary = Vec::from_iter(rows.iter().map(|row| json!([row["a"], row["_backfill"]])));
    assert_eq!(summary, [json!([10, false]), json!([20, true])]);
    assert_eq!(rows[1]["_known_time"], 1_704_240_000_000_000_i64);
}
