//! A backup of three regions that is made through one region's gateway and restored into a new
//! cluster with a single region.

use serde_json::{Value as Json, json};
use std::fs;
use test_harness::{
    http,
    multi_region::MultiRegionCluster,
    node::NodeProcess,
    process::{DEADLINE, atoll, wait_for},
};

/// The definitions of a view that only region `a` stores.
const LOCAL_VIEW_DEFINITIONS: &str = "
project: home
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
views:
  - { name: secrets, entity: thing, regions: [a], features: [{ name: x, type: int64 }] }
";
/// The settings of a cluster with one region and one replica per shard.
const ONE_REGION: &str = "[cluster]\nname = \"again\"\n[[region]]\nname = \"a\"\ncopies = 1\n";

fn run_command(arguments: &[&str]) -> Json {
    let output = atoll().args(arguments).args(["--output", "json"]).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Backs the cluster up and restores the backup into a new cluster. Checks there that `features` of
/// project `lab` have the expected values for all `ids`. Sums include the values of regions that
/// the new cluster lacks.
pub fn check_backup_and_restore(
    cluster: &MultiRegionCluster,
    ids: i64,
    features: &[(&str, &dyn Fn(i64) -> Json)],
) {
    // The global group may have no leader yet, because its leader's node may have been stopped.
    wait_for("the definitions to be applied", || {
        let (status, _) = cluster.apply(0, LOCAL_VIEW_DEFINITIONS);
        (status == 200).then_some(())
    });
    let rows: Vec<Json> = (0..ids).map(|id| json!({ "id": id, "x": id + 1 })).collect();
    let body = json!({ "project": "home", "view": "secrets", "rows": rows, "deadline": "30s" });
    let (status, response) = cluster.post(0, "/v1/write", &body);
    assert_eq!((status, &response["accepted"]), (200, &json!(ids)), "{response}");

    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    let settings = folder.path().join("one.toml");
    let backup = backup.to_str().unwrap();
    let file = settings.to_str().unwrap();
    wait_for("region c to know the view", || {
        let (_, output) = cluster.run(2, &["registry", "list", "--project", "home"]);
        output.contains("secrets").then_some(())
    });
    // Region `c` does not store the view `secrets`, so its gateway reads the rows from region `a`.
    run_command(&["backup", "--to", backup, "--gateway", &cluster.grpc_address(2)]);
    fs::write(&settings, ONE_REGION).unwrap();
    let mut node = NodeProcess::start_unjoined("a");
    let gateway = format!("127.0.0.1:{}", node.grpc_port());
    let peer_address = node.peer_address();
    let restore = [
        "restore",
        "--from",
        backup,
        "--gateway",
        &gateway,
        "--at",
        &peer_address,
        "--config",
        file,
    ];
    assert_eq!(run_command(&restore)["shards"], 64);
    node.wait_until_ready(DEADLINE).unwrap();
    let check_values = |project: &str, feature: &str, expected: &dyn Fn(i64) -> Json| {
        let id_list: Vec<i64> = (0..ids).collect();
        let body = json!({ "project": project, "features": [feature], "rows": { "id": id_list } });
        let (_, response) = http::post(node.http_port(), "/v1/lookup", &body.to_string()).unwrap();
        let expected: Vec<Json> = (0..ids).map(expected).collect();
        assert_eq!(response["features"][0]["values"], json!(expected), "{feature}");
    };
    for (feature, expected) in features {
        check_values("lab", feature, expected);
    }
    check_values("home", "secrets:x", &|id| json!(id + 1));
}
