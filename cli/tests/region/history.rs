//! A region archives its writes in a real S3 server: each once, through kills and an outage, and without
//! erased keys. `clients/python/tests` reads such tables with other tools.

use history::{delta::DeltaTable, read_rows};
use net::object_location::ObjectLocation;
use object_store::aws::AmazonS3Builder;
use serde_json::{Value as Json, json};
use std::{
    collections::BTreeSet,
    fs,
    ops::DerefMut as _,
    path::{Path, PathBuf},
    sync::Arc,
};
use test_harness::{
    cluster::{ALL_ROLES, ClusterBuilder},
    multi_region::files_contain,
    node::NodeProcess,
    object_store_proxy::{ObjectStoreProxy, StoreFault},
    object_store_server::{ObjectStoreKind, ObjectStoreServer},
    process::{DEADLINE, wait_for},
    single_node::SingleNode,
    single_region::SingleRegionCluster,
};

const ROWS_PER_WRITE: i64 = 40;
const INTERVAL: &str = "history.interval = '1s'";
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

/// A region of one node, whose requests to the store pass a proxy.
fn start_behind_proxy(server: &ObjectStoreServer) -> (SingleRegionCluster, ObjectStoreProxy) {
    let proxy = ObjectStoreProxy::start(server.port());
    let store = server.region_settings("lab").replace(&server.endpoint(), &proxy.endpoint());
    let cluster = SingleRegionCluster::start_one_node_with(&store, |node| {
        node.configure(INTERVAL);
        node.environment.extend(server.environment());
    });
    (cluster, proxy)
}

/// Completes the history, and returns the URL of a view's table.
fn flush_url(node: &NodeProcess, view: &str) -> String {
    let status = &node.run_json(&["history", "flush"]).unwrap()[0];
    let table = status["tables"].as_array().unwrap().iter().find(|table| table["view"] == view);
    table.unwrap()["url"].as_str().unwrap().to_owned()
}

/// Completes the history, and returns the folder in which the server keeps the table of a view.
fn flush(cluster: &SingleRegionCluster, server: &ObjectStoreServer, view: &str) -> PathBuf {
    server.files().join(flush_url(&cluster[0], view).strip_prefix(&server.url("")).unwrap())
}

#[tokio::main(flavor = "current_thread")]
async fn read_table(folder: ObjectLocation) -> Vec<Json> {
    let table = DeltaTable::open(folder).await.unwrap();
    assert!(table.snapshot.version.is_some(), "there is no table in {}", table.folder.url());
    let mut rows = Vec::new();
    for name in table.snapshot.files.keys() {
        rows.extend(read_rows(table.folder.join(name).get().await.unwrap().unwrap()).unwrap());
    }
    rows
}

fn open_in_bucket(server: &ObjectStoreServer, url: &str) -> ObjectLocation {
    // This fails if another test has installed it.
    net::tls::install_provider();
    let settings = server.environment_with_endpoint().into_iter();
    let settings =
        settings.filter_map(|(name, value)| Some((name.to_lowercase().parse().ok()?, value)));
    let builder = settings
        .fold(AmazonS3Builder::new(), |builder, (name, value)| builder.with_config(name, value));
    let store = builder.with_url(server.url("")).with_allow_http(true).build().unwrap();
    ObjectLocation::in_store(Arc::new(store), &server.url(""))
        .join(url.strip_prefix(&server.url("")).unwrap())
}

/// Changes the same rows in each round, so that a baseline cannot replace a lost change.
#[derive(Default)]
struct Rounds(i64);

impl Rounds {
    fn write(&mut self, cluster: &SingleRegionCluster, node: usize) {
        let rows = (0..ROWS_PER_WRITE).map(|id| json!({ "id": id, "a": self.0 })).collect();
        let token = cluster.write_rows(node, "state", &rows);
        assert_eq!(cluster.lookup(node, &[0], &token)["features"][0]["values"], json!([self.0]));
        self.0 += 1;
    }

    fn assert_archived_once(&self, node: &NodeProcess, server: &ObjectStoreServer) {
        let url = flush_url(node, "state");
        let to_pair = |row: &Json| (row["a"].as_i64().unwrap(), row["id"].as_i64().unwrap());
        let mut archived: Vec<_> =
            read_table(open_in_bucket(server, &url)).iter().map(to_pair).collect();
        archived.sort_unstable();
        let written = (0..self.0).flat_map(|round| (0..ROWS_PER_WRITE).map(move |id| (round, id)));
        assert_eq!(archived, written.into_iter().collect::<Vec<_>>());
        let gaps = format!("{}gaps", url.split_once("views/").unwrap().0);
        assert_eq!(read_table(open_in_bucket(server, &gaps)), Vec::<Json>::new());
    }
}

fn wait_for_problem(node: &NodeProcess, problem: &str) {
    wait_for("the flush to name the problem", || {
        let flush = node.atoll(&["history", "flush", "--deadline", "1s"]);
        flush.expect_failure(1, &["not complete"]);
        flush.stdout.contains(problem).then_some(())
    });
}

/// Each node dies with changes that are not archived, and one of them is the publisher.
fn check_outage(kind: ObjectStoreKind, min_lag_seconds: f64) {
    let Some(mut server) = ObjectStoreServer::start(kind) else {
        return;
    };
    let mut cluster = start_region(&server, INTERVAL);
    let mut rounds = Rounds::default();
    rounds.write(&cluster, 0);
    rounds.assert_archived_once(&cluster[0], &server);

    server.kill();
    for node in SingleRegionCluster::nodes() {
        rounds.write(&cluster, node);
        cluster[node].kill();
        rounds.write(&cluster, (node + 1) % 3);
        cluster.restart(node);
        cluster.wait_until_fully_replicated();
    }
    loop {
        let flush = cluster[0].atoll(&["history", "flush", "--deadline", "1s"]);
        flush.expect_failure(1, &["not complete"]);
        if cluster[2].fetch_metric::<f64>("atoll_history_lag_seconds").unwrap() >= min_lag_seconds {
            break;
        }
        SingleRegionCluster::nodes().for_each(|node| rounds.write(&cluster, node));
    }
    server.restart();
    rounds.write(&cluster, 1);
    rounds.assert_archived_once(&cluster[0], &server);
}

#[test]
fn each_change_is_archived_once_through_kills_and_an_outage_of_the_store() {
    check_outage(ObjectStoreKind::S3, 0.0);
}

/// That is longer than the store's client repeats a request.
#[test]
fn seaweedfs_is_away_for_four_minutes_and_gets_each_change_once() {
    check_outage(ObjectStoreKind::SeaweedFs, 240.0);
}

#[test]
fn node_is_killed_at_each_step_and_archives_each_change_once() {
    const DATA_FILE: &[&str] = &["PUT", "/views/lab/state", ".parquet"];
    const COMMIT: &[&str] = &["PUT", "/views/lab/state", "_delta_log"];
    let Some(server) = ObjectStoreServer::start(ObjectStoreKind::S3) else {
        return;
    };
    let (mut cluster, proxy) = start_behind_proxy(&server);
    let mut rounds = Rounds::default();
    rounds.assert_archived_once(&cluster[0], &server);
    for step in [
        StoreFault::HoldRequest(DATA_FILE),
        StoreFault::HoldResponse(DATA_FILE),
        // The manifest is stored, and the batch is not accepted yet.
        StoreFault::HoldResponse(&["PUT", "/batches/part-"]),
        // It is accepted, and not published yet.
        StoreFault::HoldRequest(&["GET", "/batches/part-"]),
        StoreFault::HoldRequest(COMMIT),
        // The table has it, and the group does not know that yet.
        StoreFault::HoldResponse(COMMIT),
    ] {
        proxy.set_fault(step);
        rounds.write(&cluster, 0);
        wait_for(&format!("{step:?}"), || proxy.has_held().then_some(()));
        cluster[0].kill();
        proxy.set_fault(StoreFault::None);
        cluster.restart(0);
        cluster[0].wait_until_ready(DEADLINE).unwrap();
        rounds.assert_archived_once(&cluster[0], &server);
    }
}

#[test]
fn full_bucket_and_ignored_put_if_absent_are_reported_and_lose_no_change() {
    let Some(server) = ObjectStoreServer::start(ObjectStoreKind::S3) else {
        return;
    };
    let (mut cluster, proxy) = start_behind_proxy(&server);
    let mut rounds = Rounds::default();
    for (fault, problem) in [
        (StoreFault::Full, "QuotaExceeded"),
        (StoreFault::IgnorePutIfAbsent, "ignores put-if-absent"),
    ] {
        // A leader tests the store before it publishes.
        cluster[0].kill();
        proxy.set_fault(fault);
        cluster.restart(0);
        cluster[0].wait_until_ready(DEADLINE).unwrap();
        rounds.write(&cluster, 0);
        wait_for_problem(&cluster[0], problem);
        rounds.write(&cluster, 0);
    }
    proxy.set_fault(StoreFault::None);
    rounds.assert_archived_once(&cluster[0], &server);
}

#[test]
fn drained_node_hands_over_only_what_is_archived() {
    let Some(server) = ObjectStoreServer::start(ObjectStoreKind::S3) else {
        return;
    };
    let (mut cluster, proxy) = start_behind_proxy(&server);
    let mut rounds = Rounds::default();
    rounds.write(&cluster, 0);
    rounds.assert_archived_once(&cluster[0], &server);
    proxy.set_fault(StoreFault::Full);
    rounds.write(&cluster, 0);
    rounds.write(&cluster, 0);

    let new = cluster.deref_mut().add_node("eu-1", "eu", ALL_ROLES).unwrap();
    cluster[new].environment.extend(server.environment());
    cluster.use_all_nodes_as_seeds();
    cluster.restart(new);
    cluster.wait_until_fully_replicated();
    let drain = ["node", "drain", "eu-0", "--fewer-copies", "--wait"];
    cluster[new].atoll(&[&drain[..], &["3s"]].concat()).expect_failure(1, &[]);
    proxy.set_fault(StoreFault::None);
    cluster[new].atoll(&[&drain[..], &["50s"]].concat()).expect_success();
    rounds.write(&cluster, new);
    rounds.assert_archived_once(&cluster[new], &server);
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
        let files = entries.filter_map(|entry| fs::read(entry.ok()?.path()).ok());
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
    let receipt = &cluster[2].run_json(&erase).unwrap()[0]["regions"][0];
    assert!(receipt["erased_from_history_by"].is_string(), "{receipt}");
    flush(&cluster, &server, "places");
    for table in [&changes, &lookups] {
        wait_for("the key to leave the files", || (!has_key(table, "forget-me")).then_some(()));
        assert!(has_key(table, "kept"));
    }
    // The history has forgotten the erasure, but the shard's primary has not.
    let past =
        "code,country,event_time\nforget-me,x,2024-01-01T00:00:00Z\nold,z,2024-01-01T00:00:00Z\n";
    for node in cluster.iter() {
        let file = node.write_file("past.csv", past);
        let load =
            ["load", "--project", "lab", "--view", "places", "--backfill", "--known-after", "1h"];
        let summary = node.run_json(&[&load[..], &["--file", file.to_str().unwrap()]].concat());
        assert_eq!(summary.unwrap()[0]["erased"], 1);
    }
    assert!(has_key(&changes, "old") && !has_key(&changes, "forget-me"));
    assert!(!files_contain(server.files(), "forget-me"));
}

#[test]
fn reader_of_logged_lookups_finds_a_gap_for_a_node_that_stays_down() {
    let Some(server) = ObjectStoreServer::start(ObjectStoreKind::S3) else {
        return;
    };
    let mut cluster = start_region(&server, "");
    cluster.apply("{ project: lab, services: [{ name: map, features: ['places:*'], log: 100% }] }");
    let url = flush_url(&cluster[0], "places");
    let (root, table) = url.split_once("views/").unwrap();
    let marks = server.files().join(root.strip_prefix(&server.url("")).unwrap()).join("logging/1");
    wait_for("a mark of each node", || {
        let names = fs::read_dir(&marks).ok()?.filter_map(|entry| Some(entry.ok()?.file_name()));
        let nodes: BTreeSet<_> =
            names.filter_map(|name| Some(name.to_str()?.split_once('-')?.0.to_owned())).collect();
        (nodes.len() == 3).then_some(())
    });

    cluster[2].kill();
    let request = json!({ "project": "lab", "tables": [format!("lookups/{table}"), "gaps"] });
    let gaps = wait_for("the gap", || {
        cluster.try_post(0, "/v1/admin/FlushHistory", &request);
        let gaps = read_table(open_in_bucket(&server, &format!("{root}gaps")));
        (!gaps.is_empty()).then_some(gaps)
    });
    assert_eq!(gaps[0]["view_id"], 0);
    assert!(gaps[0]["reason"].as_str().unwrap().contains("crashed"), "{gaps:?}");
}

#[test]
fn missing_store_and_missing_permission_are_reported_and_writes_go_on() {
    let Some(server) = ObjectStoreServer::start(ObjectStoreKind::S3) else {
        return;
    };
    let store = server.region_settings("lab");
    for (store, problem) in [("", "atoll region set-object-store"), (&store, "403")] {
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

        wait_for_problem(&cluster[0], problem);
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

    let url = flush_url(&node, "state");
    assert!(Path::new(url.trim_start_matches("file://")).starts_with(&node.data_dir), "{url}");
    let mut rows = read_table(ObjectLocation::parse(&url).unwrap());
    rows.sort_by_key(|row| row["id"].as_i64());
    let summary: Vec<_> = rows.iter().map(|row| json!([row["a"], row["_backfill"]])).collect();
    assert_eq!(summary, [json!([10, false]), json!([20, true])]);
    assert_eq!(rows[1]["_known_time"], 1_704_240_000_000_000_i64);

    // A restored cluster has the old changes as an earlier generation. Its own rows keep their versions, and are known
    // from the restore.
    let backup = node.file("backup");
    node.atoll(&["backup", "--to", backup.to_str().unwrap()]).expect_success();
    let restored = SingleNode::start();
    restored.atoll(&["restore", "--from", backup.to_str().unwrap()]).expect_success();
    let restored_rows = read_table(ObjectLocation::parse(&flush_url(&restored, "state")).unwrap());
    let (mut copied, restored_rows): (Vec<_>, Vec<_>) =
        restored_rows.into_iter().partition(|row| row["_generation"].is_number());
    copied.sort_by_key(|row| row["id"].as_i64());
    for row in &mut copied {
        row.as_object_mut().unwrap().remove("_generation");
    }
    assert_eq!(copied, rows);
    let [row] = &restored_rows[..] else { panic!("{restored_rows:?}") };
    assert_eq!((&row["a"], &row["_write_time"]), (&rows[0]["a"], &rows[0]["_write_time"]));
    assert!(row["_known_time"].as_i64() > rows[0]["_known_time"].as_i64());
}
