//! Every kind of object store is used as users do: by exports, loads and backups, and with the
//! settings of a region, whose snapshots are stored there.

use super::export::run_command;
use bytes::Bytes;
use net::object_location::ObjectLocation;
use object_store::aws::AmazonS3Builder;
use serde_json::{Value as Json, json};
use std::{env, fs, process::Command, sync::Arc};
use test_harness::{
    object_store_proxy::{ObjectStoreProxy, StoreFault},
    object_store_server::{ObjectStoreKind, ObjectStoreServer},
    process::{CommandOutput, DEADLINE, atoll},
    single_node::SingleNode,
};

/// The Python client's `test_cloud_stores.py` tests `gs://`, through a proxy.
const STORES: [ObjectStoreKind; 3] =
    [ObjectStoreKind::S3, ObjectStoreKind::S3OverTls, ObjectStoreKind::Azure];

const DEFINITIONS: &str = "
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64 }] }]
";
const ROWS: u64 = 100;

/// Looks up all rows of a project.
fn lookup_all(node: &SingleNode, project: &str) -> Json {
    let ids: Vec<u64> = (0..ROWS).collect();
    let body = json!({ "project": project, "features": ["state:a"], "rows": { "id": ids }, "event_times": true });
    node.post_ok("/v1/lookup", &body)["features"].clone()
}

#[test]
fn exports_and_backups_in_each_object_store_can_be_read_again() {
    let node = SingleNode::start();
    node.apply(&format!("project: lab{DEFINITIONS}"));
    let rows: Vec<Json> = (0..ROWS).map(|id| json!({ "id": id, "a": id * 10 })).collect();
    node.write("state", json!(rows));
    let expected = lookup_all(&node, "lab");
    let servers = STORES.into_iter().filter_map(ObjectStoreServer::start);
    for (number, server) in servers.enumerate() {
        let environment = server.environment_with_endpoint();
        let run = |node: &SingleNode, arguments: &str| {
            let arguments: Vec<&str> = arguments.split(' ').collect();
            run_command(node, &environment, &arguments)
        };
        let export = server.url("exports/state");
        let backup = server.url("backups/1");
        let copy = format!("copy_{number}");
        node.apply(&format!("project: {copy}{DEFINITIONS}"));
        let export_arguments = format!("export --project lab --view state --to {export}");
        run(&node, &export_arguments).expect_success();
        let load_from = format!("load --project {copy} --view state --file");
        run(&node, &format!("{load_from} {export}")).expect_success();
        assert_eq!(lookup_all(&node, &copy), expected, "{export}");
        let missing_file = server.url("missing.csv");
        run(&node, &format!("{load_from} {missing_file}"))
            .expect_failure(1, &[&missing_file, "_ENDPOINT"]);

        run(&node, &format!("backup --to {backup}")).expect_success();
        run(&node, &format!("backup verify {backup}")).expect_success();
        let mut new_node = SingleNode::start();
        run(&new_node, &format!("restore --from {backup}")).expect_success();
        new_node.wait_until_ready(DEADLINE).unwrap();
        assert_eq!(lookup_all(&new_node, "lab"), expected, "{backup}");
    }
}

#[test]
fn backup_with_a_customer_key_cannot_be_read_without_it() {
    let Some(server) = ObjectStoreServer::start(ObjectStoreKind::SeaweedFs) else {
        return;
    };
    server.write_first_object();
    let node = SingleNode::start();
    node.apply(&format!("project: lab{DEFINITIONS}"));
    node.write("state", json!([{ "id": 1, "a": 10 }]));
    let backup = server.url("backups/1");
    let key = "A".repeat(43) + "=";
    let other_key = "Q".repeat(43) + "=";
    let run = |kind: Option<&str>, key: Option<&str>, arguments: &[&str]| {
        let mut environment = server.environment_with_endpoint();
        let variables =
            [("AWS_SERVER_SIDE_ENCRYPTION", kind), ("AWS_SSE_CUSTOMER_KEY_BASE64", key)];
        environment.extend(
            variables.iter().filter_map(|(name, value)| Some((name.to_string(), (*value)?.into()))),
        );
        run_command(&node, &environment, arguments)
    };
    let create = ["backup", "--to", &backup];
    let verify = ["backup", "verify", &backup];
    run(None, Some(&key), &create).expect_failure(1, &["would be ignored", "=sse-c"]);
    run(Some("sse-c"), Some(&key), &create).expect_success();
    run(Some("sse-c"), Some(&key), &verify).expect_success();
    run(Some("sse-c"), Some(&other_key), &verify).expect_failure(1, &["cannot use", &backup]);
    run(None, None, &verify).expect_failure(1, &["cannot use", &backup]);
}

#[test]
fn server_with_a_certificate_of_an_unknown_authority_is_refused() {
    let Some(server) = ObjectStoreServer::start(ObjectStoreKind::S3OverTls) else {
        return;
    };
    let mut environment = server.environment_with_endpoint();
    environment.retain(|(name, _)| name != "SSL_CERT_FILE");
    let mut command = atoll();
    let command = command.args(["backup", "verify", &server.url("backups/1")]);
    let output = command.envs(environment).output().unwrap();
    CommandOutput::from(output).expect_failure(1, &["certificate", "AWS_ENDPOINT_URL"]);
}

#[tokio::test]
async fn conditional_write_is_repeated_after_a_conflict() {
    let Some(server) = ObjectStoreServer::start(ObjectStoreKind::S3) else {
        return;
    };
    // This fails if another test has installed it.
    net::tls::install_provider();
    let proxy = ObjectStoreProxy::start(server.port());
    let mut builder = AmazonS3Builder::new().with_url(server.url("")).with_allow_http(true);
    for (name, value) in server.environment() {
        if let Ok(key) = name.to_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let store = builder.with_endpoint(proxy.endpoint()).build().unwrap();
    let object = ObjectLocation::in_store(Arc::new(store), "s3://test").join("commit");
    proxy.set_fault(StoreFault::ConflictOnce);
    assert!(object.put_if_absent("first".into()).await.unwrap());
    assert!(!object.put_if_absent("second".into()).await.unwrap());
    assert_eq!(object.get().await.unwrap().unwrap(), "first");
}

/// The variables that tell a child process of the next test which folder to use.
const URL_VARIABLE: &str = "ATOLL_TEST_URL";
const ENDPOINT_VARIABLE: &str = "ATOLL_TEST_ENDPOINT";

#[tokio::test]
async fn region_settings_give_access_to_each_object_store() {
    if let Ok(url) = env::var(URL_VARIABLE) {
        let endpoint = env::var(ENDPOINT_VARIABLE).unwrap();
        let location = ObjectLocation::open_at(&url, Some(&endpoint), None).unwrap();
        return check_operations(&location).await;
    }
    let folder = tempfile::tempdir().unwrap();
    check_operations(&ObjectLocation::parse(folder.path().to_str().unwrap()).unwrap()).await;
    for server in STORES.into_iter().filter_map(ObjectStoreServer::start) {
        // Credentials come only from the environment, so each store needs a process of its own.
        let output = Command::new(env::current_exe().unwrap())
            .args(["--exact", "--nocapture"])
            .arg("single_node::object_stores::region_settings_give_access_to_each_object_store")
            .envs(server.environment())
            .env(URL_VARIABLE, server.url("lab"))
            .env(ENDPOINT_VARIABLE, server.endpoint())
            // The settings of a region take precedence over the environment.
            .env("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:1")
            .env("AZURE_STORAGE_ENDPOINT", "http://127.0.0.1:1")
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("1 passed"), "{}: {text}", server.endpoint());
    }
}

/// Writes, lists, reads and deletes objects, as the nodes of a region do with its snapshots.
async fn check_operations(folder: &ObjectLocation) {
    assert_eq!(folder.join("a").get().await.unwrap(), None);
    let small = Bytes::from_static(b"c");
    folder.join("b/c").put(small).await.unwrap();
    // This object is uploaded in three parts.
    let large = Bytes::from(vec![7; 17 << 20]);
    folder.join("a").put(large.clone()).await.unwrap();
    assert_eq!(folder.list().await.unwrap(), ["a", "b/c"]);
    assert!(folder.join("a").get().await.unwrap() == Some(large));
    let copy = tempfile::NamedTempFile::new().unwrap();
    folder.join("b/c").download(copy.as_file()).await.unwrap();
    assert_eq!(fs::read_to_string(copy.path()).unwrap(), "c");
    folder.join("a").delete().await.unwrap();
    folder.join("a").delete().await.unwrap();
    assert_eq!(folder.list().await.unwrap(), ["b/c"]);
}
