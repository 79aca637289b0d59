//! A project that stores too much: the limit of the index, and quotas on stored rows and bytes.

use serde_json::{Value as Json, json};
use std::ops::Range;
use test_harness::{http, process::wait_for, single_node::SingleNode};

const LAB: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64 }] }]
";

/// Writes rows, and returns the reason and the message if one is refused.
fn write(node: &SingleNode, project: &str, ids: Range<u64>) -> Result<(), String> {
    let rows: Json = ids.map(|id| json!({ "id": id, "a": 1 })).collect();
    let request = json!({ "project": project, "view": "state", "rows": rows });
    let (_, response) = node.post("/v1/write", &request);
    let mut refusals = [&response["error"], &response["rejected"][0]].into_iter();
    match refusals.find(|refusal| refusal.is_object()) {
        Some(refusal) => Err(format!("{} {}", refusal["reason"], refusal["message"])),
        None => Ok(()),
    }
}

fn read_warnings(node: &SingleNode) -> String {
    let status = node.atoll(&["status"]).expect_success();
    status.lines().filter(|line| line.starts_with('!')).collect()
}

fn wait_for_warning(node: &SingleNode, words: &str) {
    wait_for(words, || read_warnings(node).contains(words).then_some(()));
}

#[test]
fn full_index_is_announced_and_accepts_keys_again_when_a_view_is_removed() {
    let node = SingleNode::start_with(|mut command| {
        command.env("ATOLL_STORE__INDEX_MEMORY", "400KiB");
        command
    });
    node.apply(LAB);
    node.apply(&LAB.replace("lab", "other"));
    write(&node, "other", 0..10_000).unwrap();
    write(&node, "other", 10_000..13_000).unwrap();
    wait_for_warning(&node, "the index of local-1 will soon be full");
    write(&node, "lab", 0..1).unwrap();

    let mut batches = (13..30).map(|thousand| thousand * 1_000..(thousand + 1) * 1_000);
    assert!(batches.any(|ids| write(&node, "other", ids).is_err()));
    let refusal = write(&node, "lab", 1..2).unwrap_err();
    assert!(refusal.contains("NEARLY_FULL"), "{refusal}");
    wait_for_warning(&node, "the index of local-1 is full");

    let without_views = node.write_file("other.yaml", "project: other\n");
    let path = without_views.to_str().unwrap();
    node.atoll(&["apply", path, "--prune", "--break-readers", "--yes"]).expect_success();
    node.atoll(&["view", "purge", "state", "--project", "other"]).expect_success();
    wait_for("new keys to be accepted", || write(&node, "lab", 1..2).ok());
    wait_for("the warning to end", || (!read_warnings(&node).contains("the index")).then_some(()));
}

#[test]
fn quota_limits_the_stored_rows_and_bytes_of_one_project() {
    let node = SingleNode::start();
    node.apply(LAB);
    node.apply(&LAB.replace("lab", "other"));
    let set_quota =
        |limit, amount| node.atoll(&["quota", "set", "lab", limit, amount]).expect_success();
    assert!(set_quota("--stored-rows", "100").contains("limited to 100 stored rows"));
    write(&node, "lab", 0..100).unwrap();
    write(&node, "lab", 0..50).unwrap();
    write(&node, "other", 0..300).unwrap();
    let (_, metrics) = http::get(node.http_port(), "/metrics").unwrap();
    for line in [
        r#"atoll_store_project_rows{project="lab",replica="primary"} 100"#,
        r#"atoll_store_project_rows{project="other",replica="primary"} 300"#,
    ] {
        assert!(metrics.lines().any(|actual| actual == line), "{line}\n{metrics}");
    }
    let series = r#"atoll_store_project_bytes{project="lab",replica="primary"} "#;
    let bytes = metrics.lines().find_map(|line| line.strip_prefix(series)).unwrap();
    // A packed row is a few bytes longer if its two times differ.
    assert!((2_800..=4_000).contains(&bytes.parse().unwrap()), "{bytes}");

    wait_for_warning(&node, "project lab has reached its quota of 100 stored rows");
    let quotas = node.atoll(&["quota", "list"]).expect_success();
    assert!(quotas.contains("100 of 100") && quotas.contains(&format!("{bytes} of -")), "{quotas}");
    let mut new_ids = (100..).map(|id| id..id + 1);
    let mut write_new_key = || write(&node, "lab", new_ids.next().unwrap());
    let refusal = wait_for("a new key to be refused", || write_new_key().err());
    assert!(refusal.contains("QUOTA") && refusal.contains("100 stored rows"), "{refusal}");
    write(&node, "lab", 0..100).unwrap();
    write(&node, "other", 300..400).unwrap();

    set_quota("--stored-bytes", "2KB");
    let refusal = wait_for("an update to be refused", || write(&node, "lab", 0..1).err());
    assert!(refusal.contains("2000 stored bytes"), "{refusal}");
    let deletion = json!({ "project": "lab", "view": "state", "keys": [{ "id": 1 }] });
    assert_eq!(node.post_ok("/v1/delete", &deletion)["accepted"], 1);
    let erase = ["erase", "--project", "lab", "--entity", "thing", "id=99999"];
    node.atoll(&erase).expect_success();

    set_quota("--stored-bytes", "none");
    set_quota("--stored-rows", "1M");
    wait_for("a new key to be accepted", || write_new_key().ok());
}

#[test]
fn server_with_few_rows_takes_at_most_20_mb() {
    let node = SingleNode::start();
    node.apply(LAB);
    write(&node, "lab", 0..100).unwrap();
    let usage = std::process::Command::new("du").arg("-sk").arg(&node.data_dir).output().unwrap();
    let usage = String::from_utf8(usage.stdout).unwrap();
    let kib: u64 = usage.split_whitespace().next().unwrap().parse().unwrap();
    assert!(kib << 10 <= 20_000_000, "{usage}");
}
