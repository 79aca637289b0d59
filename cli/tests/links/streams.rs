//! Replication of rows between three regions, over Kafka brokers and over direct links.

use super::{backups, deletions, foreign_records};
use serde_json::{Value as Json, json};
use shards::region_log::kafka::topic_name;
use std::collections::BTreeMap;
use test_harness::{
    broker::KafkaBroker,
    multi_region::{MultiRegionCluster, REGIONS, files_contain},
    process::wait_for,
};

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
views:
  - { name: state, entity: thing, features: [{ name: a, type: int64 }, { name: b, type: string }] }
  - { name: counts, entity: thing, features: [{ name: n, type: int64, combine: sum }] }
  - { name: kept_in_a, entity: thing, regions: [a], features: [{ name: s, type: string }] }
";
pub const NOON: &str = "2026-11-20T12:00:00Z";
const AN_HOUR_LATER: &str = "2026-11-20T13:00:00Z";
pub const IDS: i64 = 60;
/// A text that occurs in no other row.
const LOCAL_TEXT: &str = "kvq7 stays in one region xw3";
const REPLICATED_TEXT: &str = "jzt4 goes everywhere qp9";

pub fn kafka_settings(brokers: &[KafkaBroker]) -> String {
    kafka_settings_with(brokers, "")
}

/// Returns the settings of a cluster whose regions replicate over these brokers. Each region has
/// `more_lines` in its settings.
pub fn kafka_settings_with(brokers: &[KafkaBroker], more_lines: &str) -> String {
    let regions = REGIONS.iter().zip(brokers).map(|(region, broker)| {
        format!(
            "[[region]]\nname = \"{region}\"\ncopies = 2\n[region.kafka]\nbrokers = [\"{}\"]\npartitions = 4\nreplication = 1\n\
             retention = \"1h\"\nsecurity = \"plaintext\"\n{more_lines}",
            broker.address()
        )
    });
    let regions: String = regions.collect();
    format!("[cluster]\nname = \"lab\"\nshards = 8\ntransport = \"kafka\"\n{regions}")
}

pub fn direct_settings() -> String {
    let regions = REGIONS.map(|region| format!("[[region]]\nname = \"{region}\"\ncopies = 2\n"));
    format!("[cluster]\nname = \"lab\"\nshards = 8\ntransport = \"direct\"\n{}", regions.concat())
}

pub fn start_cluster(settings: &str) -> MultiRegionCluster {
    let cluster = MultiRegionCluster::start_with_settings(settings);
    define_common_views(&cluster);
    cluster
}

/// Applies the definitions that the tests of links share.
pub fn define_common_views(cluster: &MultiRegionCluster) {
    apply_definitions(cluster, DEFINITIONS, "counts:n");
}

/// Applies definitions, and waits until all nodes have them and each region can look up
/// `last_feature`, which is one of their features.
pub fn apply_definitions(cluster: &MultiRegionCluster, definitions: &str, last_feature: &str) {
    // The global group may still add voters of other regions, so its leader may change.
    let revision = wait_for("the definitions to be applied", || {
        let (status, response) = cluster.apply(0, definitions);
        (status == 200).then(|| response["revision"].as_u64().unwrap())
    });
    for region in 0..REGIONS.len() {
        // A primary that does not have the definitions yet rejects rows.
        wait_for("the definitions on all nodes", || {
            let revisions = cluster.metrics(region, "atoll_raft_revision{group=\"global\"}")?;
            revisions.iter().all(|found| *found >= revision).then_some(())
        });
        wait_for("the definitions", || {
            let (status, _) = lookup(cluster, region, last_feature, &json!({}));
            (status == 200).then_some(())
        });
    }
}

/// Writes rows of one view through a region's gateway, and returns the consistency token.
#[track_caller]
pub fn write_rows(
    cluster: &MultiRegionCluster,
    region: usize,
    view: &str,
    rows: Vec<Json>,
) -> String {
    let count = rows.len();
    let body = json!({ "project": "lab", "view": view, "rows": rows, "deadline": "30s" });
    let (status, response) = cluster.post(region, "/v1/write", &body);
    assert_eq!(status, 200, "{response}");
    assert_eq!(response["accepted"], json!(count), "{response}");
    response["token"].as_str().unwrap().to_owned()
}

pub fn build_rows(ids: std::ops::Range<i64>, row: impl Fn(i64) -> Json) -> Vec<Json> {
    let with_id = |id: i64| {
        let mut row = row(id);
        row["id"] = json!(id);
        row
    };
    ids.map(with_id).collect()
}

/// Looks up one feature of all ids through a region's gateway.
fn lookup(
    cluster: &MultiRegionCluster,
    region: usize,
    feature: &str,
    options: &Json,
) -> (u16, Json) {
    let ids: Vec<i64> = (0..IDS).collect();
    let mut body = json!({
        "project": "lab", "features": [feature], "rows": { "id": ids }, "deadline": "10s",
    });
    for (key, value) in options.as_object().unwrap() {
        body[key] = value.clone();
    }
    cluster.post(region, "/v1/lookup", &body)
}

pub fn read_values(cluster: &MultiRegionCluster, region: usize, feature: &str) -> Vec<Json> {
    let (status, response) = lookup(cluster, region, feature, &json!({}));
    assert_eq!(status, 200, "{response}");
    response["features"][0]["values"].as_array().unwrap().clone()
}

/// Waits until all regions return the expected values.
#[track_caller]
pub fn wait_for_values(
    cluster: &MultiRegionCluster,
    feature: &str,
    expected: impl Fn(i64) -> Json,
) {
    let expected: Vec<Json> = (0..IDS).map(expected).collect();
    for (region, name) in REGIONS.iter().enumerate() {
        let mut found_values = Vec::new();
        wait_for(&format!("{feature} in region {name}"), || {
            found_values = read_values(cluster, region, feature);
            (found_values == expected).then_some(())
        });
    }
}

/// Waits until each region reports the staleness of its rows from every region. Returns the reports
/// by region.
fn wait_for_staleness(cluster: &MultiRegionCluster) -> BTreeMap<usize, Json> {
    let read_complete_staleness = |region| {
        let (_, response) = lookup(cluster, region, "state:a", &json!({}));
        let origins = response["staleness"]["origins"].as_object()?.clone();
        let is_complete = origins.len() == REGIONS.len() && origins.values().all(Json::is_string);
        is_complete.then_some(Json::Object(origins))
    };
    let reports = (0..REGIONS.len()).map(|region| {
        let mut staleness = Json::Null;
        wait_for("the staleness of all origins", || {
            staleness = read_complete_staleness(region)?;
            Some(())
        });
        (region, staleness)
    });
    reports.collect()
}

/// Checks replication of rows, conflicting writes, counts, staleness and consistency tokens.
fn check_streams(cluster: &MultiRegionCluster) {
    // Each region writes a third of the ids. Then two regions write the same feature of all ids,
    // and in every region the value with the latest event time remains.
    for region in 0..REGIONS.len() {
        let first_id = region as i64 * 20;
        let row = |id: i64| json!({ "a": id * 10, "event_time": NOON });
        write_rows(cluster, region, "state", build_rows(first_id..first_id + 20, row));
    }
    wait_for_values(cluster, "state:a", |id| json!(id * 10));
    let older_rows = build_rows(0..IDS, |_| json!({ "b": "late", "event_time": NOON }));
    let newer_row = |id| json!({ "b": format!("new {id}"), "event_time": AN_HOUR_LATER });
    write_rows(cluster, 1, "state", build_rows(0..IDS, newer_row));
    write_rows(cluster, 2, "state", older_rows);
    wait_for_values(cluster, "state:b", |id| json!(format!("new {id}")));
    // A later write of one feature does not change the other.
    wait_for_values(cluster, "state:a", |id| json!(id * 10));
    // The counts of all regions add up.
    for (region, count) in [1_i64, 10, 100].into_iter().enumerate() {
        let row = |id: i64| json!({ "n": id * count, "event_time": NOON });
        write_rows(cluster, region, "counts", build_rows(0..IDS, row));
    }
    wait_for_values(cluster, "counts:n", |id| json!(id * 111));
    println!("staleness: {:?}", wait_for_staleness(cluster));
    assert_eq!(write_and_get_confirming_regions(cluster, "all", "30s"), REGIONS);
    let confirming_regions = write_and_get_confirming_regions(cluster, "one_other", "30s");
    assert!(
        confirming_regions.len() >= 2 && confirming_regions[0] == "a",
        "{confirming_regions:?}"
    );
    assert_eq!(write_and_get_confirming_regions(cluster, "region", "30s"), ["a"]);
    // With the token of a write in one region, a lookup in another region returns this write or a
    // newer one.
    for round in 0..20 {
        let row = |_| json!({ "a": round, "event_time": AN_HOUR_LATER });
        let token = write_rows(cluster, round % 3, "state", build_rows(0..IDS, row));
        let options = json!({ "token": token });
        let (status, response) = lookup(cluster, (round + 1) % 3, "state:a", &options);
        assert_eq!(status, 200, "{response}");
        let values = response["features"][0]["values"].as_array().unwrap();
        assert!(values.iter().all(|value| value == &json!(round)), "round {round}: {response}");
    }
}

/// Writes all ids through region `a` with the acknowledgement level `ack`, and returns the regions
/// that confirmed the write.
#[track_caller]
fn write_and_get_confirming_regions(
    cluster: &MultiRegionCluster,
    ack: &str,
    deadline: &str,
) -> Vec<String> {
    let row = |id: i64| json!({ "a": id, "event_time": "2026-11-20T12:30:00Z" });
    let rows = build_rows(0..IDS, row);
    let body = json!({ "project": "lab", "view": "state", "rows": rows, "ack": ack, "deadline": deadline });
    let (status, response) = cluster.post(0, "/v1/write", &body);
    assert_eq!(status, 200, "{response}");
    assert_eq!(
        (&response["accepted"], &response["unknown"]),
        (&json!(IDS), &json!([])),
        "{response}"
    );
    let region_names = response["confirmed"].as_array().unwrap();
    let mut names: Vec<String> =
        region_names.iter().map(|name| name.as_str().unwrap().into()).collect();
    names.sort();
    names
}

/// Rows of a view that only region `a` stores appear in no topic and in no file of another region.
fn check_local_rows_stay_in_their_region(cluster: &MultiRegionCluster, brokers: &[KafkaBroker]) {
    let local_row = |_| json!({ "s": LOCAL_TEXT, "event_time": NOON });
    write_rows(cluster, 0, "kept_in_a", build_rows(0..10, local_row));
    let replicated_row = |_| json!({ "b": REPLICATED_TEXT, "event_time": "2026-11-20T13:30:00Z" });
    write_rows(cluster, 0, "state", build_rows(0..IDS, replicated_row));
    wait_for_values(cluster, "state:b", |_| json!(REPLICATED_TEXT));
    let broker_stores =
        |broker: &KafkaBroker, word| files_contain(broker.folder().to_owned(), word);
    assert!(
        broker_stores(&brokers[0], REPLICATED_TEXT),
        "the search must find rows that were replicated"
    );
    assert!(!brokers.iter().any(|broker| broker_stores(broker, LOCAL_TEXT)));
    let regions_with_text = [0, 1, 2].map(|region| cluster.files_contain(region, LOCAL_TEXT));
    assert_eq!(regions_with_text, [true, false, false]);
}

/// Waits until a region reports that replication from region `a` is blocked, and why: in `atoll
/// status`, in `atoll lag`, in a metric and in the log.
pub fn wait_for_blocked_replication(
    cluster: &MultiRegionCluster,
    region: usize,
    direction: &str,
    metric_label: &str,
    reason: &str,
) {
    let sentence = format!("! replication {direction} is blocked for ");
    for command in ["status", "lag"] {
        wait_for(&format!("atoll {command} to show {reason:?}"), || {
            let (_, output) = cluster.run(region, &[command]);
            let mut lines = output.lines();
            let is_reported = |line: &str| line.starts_with(&sentence) && line.contains(reason);
            lines.any(is_reported).then_some(())
        });
    }
    let metric =
        format!("atoll_replication_blocked_streams{{origin=\"a\",reason=\"{metric_label}\"}}");
    wait_for(&metric, || cluster.metrics(region, &metric));
    wait_for(&format!("the log to contain {reason:?}"), || {
        cluster.logs(region).contains(reason).then_some(())
    });
}

/// Region `b` receives no entries from region `a`. When its own rows may be too stale for a lookup,
/// region `a` answers the lookup.
fn check_failover_to_a_fresher_region(cluster: &MultiRegionCluster) {
    let expected: Vec<Json> = (0..IDS).map(|id| json!(id)).collect();
    let response = wait_for("region a to answer for region b", || {
        let (status, response) = lookup(cluster, 1, "state:a", &json!({ "max_staleness": "3s" }));
        // On a busy machine, no region may be fresh enough for some time. The gateway then returns
        // 409.
        if status != 409 {
            assert_eq!(status, 200, "{response}");
        }
        let is_from_a = response["region"] == "a" || response["fetched_from"] == json!(["a"]);
        // At first some shards of region `b` are fresh enough to answer. They may lack the latest
        // writes.
        let is_complete = is_from_a && response["features"][0]["values"] == json!(expected);
        is_complete.then_some(response)
    });
    assert_eq!(response["stale"], false, "{response}");
}

/// A primary of region `a` is killed. Rows that are written after this must still reach all
/// regions.
fn write_after_primary_kill(cluster: &mut MultiRegionCluster) {
    cluster.wait_until_fully_replicated(0);
    cluster.kill(0, 0);
    let row = |id: i64| json!({ "a": -id, "event_time": "2026-11-20T15:00:00Z" });
    write_rows(cluster, 0, "state", build_rows(0..30, row));
}

/// Region `c` is stopped while the broker of region `b` loses records that `c` has not read. Region
/// `c` then copies the rows.
fn check_copy_after_log_loss(cluster: &mut MultiRegionCluster, brokers: &[KafkaBroker]) {
    cluster.kill_region(2);
    let row = |id: i64| json!({ "a": id + 7, "event_time": "2026-11-20T16:00:00Z" });
    write_rows(cluster, 1, "state", build_rows(0..IDS, row));
    wait_for("the broker to store all entries", || {
        let lag = cluster.get(1, "/v1/lag");
        let outboxes = lag["outboxes"].as_array()?;
        let is_drained = outboxes.iter().all(|outbox| outbox["entries"] == json!(0));
        (!outboxes.is_empty() && is_drained).then_some(())
    });
    brokers[1].restart_empty().unwrap();
    let row = |id: i64| json!({ "a": id + 8, "event_time": "2026-11-20T17:00:00Z" });
    write_rows(cluster, 1, "state", build_rows(0..10, row));
    cluster.restart_region(2);
    cluster.wait_until_fully_replicated(2);
    wait_for_values(cluster, "state:a", |id| json!(if id < 10 { id + 8 } else { id + 7 }));
    println!("staleness after a copy: {:?}", wait_for_staleness(cluster));
}

/// The only node with the newest rows of region `a` loses its disk. Region `a` restores those rows
/// that other regions received.
fn check_recovery_after_disk_loss(cluster: &mut MultiRegionCluster) {
    cluster.kill(0, 1);
    cluster.region(0)[1].delete_data().unwrap();
    cluster.restart(0, 0);
    cluster.accept_loss(0);
    cluster.restart(0, 1);
    cluster.wait_until_fully_replicated(0);
    wait_for_values(cluster, "state:a", |id| json!(if id < 30 { -id } else { id }));
    println!("staleness after a loss: {:?}", wait_for_staleness(cluster));
}

/// The consistency check compares a view that only one region stores within that region. `atoll
/// explain` shows the row of each replica.
fn check_replicas(cluster: &MultiRegionCluster) {
    let local_row = |_| json!({ "s": "stays here", "event_time": NOON });
    write_rows(cluster, 0, "kept_in_a", build_rows(0..10, local_row));
    wait_for("all replicas to be equal", || {
        let (equal, output) = cluster.verify(1);
        assert!(!output.contains("differed between replicas"), "{output}");
        equal.then_some(())
    });
    let explain_replicas = |view: &str| {
        let arguments = ["explain", "--project", "lab", "--view", view, "id=5"];
        let mut responses = cluster.run_json(2, &arguments);
        responses.remove(0)["replicas"].take().as_array().unwrap().clone()
    };
    let counts = wait_for("all six replicas to respond", || {
        let mut counts = explain_replicas("counts");
        // A lost node that was not removed does not respond, and a busy node may not respond in
        // time.
        counts.retain(|replica| replica["error"].is_null());
        (counts.len() == 6).then_some(counts)
    });
    for replica in counts {
        let regional_values = replica["cells"].as_array().unwrap();
        let value_by_region = |cell: &Json| (cell["value_region"].clone(), cell["value"].clone());
        let expected =
            [("a", 5), ("b", 50), ("c", 500)].map(|(region, n)| (json!(region), json!(n)));
        assert_eq!(regional_values.iter().map(value_by_region).collect::<Vec<_>>(), expected);
    }
    let regions: Vec<Json> = explain_replicas("kept_in_a")
        .into_iter()
        .filter(|replica| replica["cells"] != json!([]))
        .map(|replica| replica["region"].clone())
        .collect();
    assert_eq!(regions, ["a", "a"]);
}

/// Starts a broker for each region. Returns `None` if Kafka is not installed.
fn start_brokers() -> Option<Vec<KafkaBroker>> {
    let brokers: Vec<KafkaBroker> =
        REGIONS.iter().map(|region| KafkaBroker::start(region)).collect::<Option<_>>()?;
    // Something has asked the brokers of two regions for their topics before Atoll needs them.
    for (region, broker) in REGIONS.iter().zip(&brokers[..2]) {
        broker.create_topic_by_lookup(&topic_name("lab", region, None));
    }
    Some(brokers)
}

#[test]
fn replication_over_kafka_recovers_from_lost_brokers_and_records() {
    let Some(mut brokers) = start_brokers() else {
        return;
    };
    let mut cluster = start_cluster(&kafka_settings(&brokers));
    check_streams(&cluster);
    check_local_rows_stay_in_their_region(&cluster, &brokers);
    deletions::check_old_records_restore_no_rows(&cluster, &brokers[0]);
    // A killed broker does not stop writes. They reach other regions when the broker runs again.
    brokers[0].kill().unwrap();
    // The write cannot reach other regions. It is durable in this region, and the response lists
    // only this region as confirmed.
    assert_eq!(write_and_get_confirming_regions(&cluster, "one_other", "8s"), ["a"]);
    let row = |id: i64| json!({ "a": id, "event_time": "2026-11-20T14:00:00Z" });
    write_rows(&cluster, 0, "state", build_rows(0..IDS, row));
    check_failover_to_a_fresher_region(&cluster);
    // A node that starts while the broker is stopped serves requests and logs that it waits for the
    // broker.
    cluster.kill(0, 1);
    cluster.restart(0, 1);
    cluster.wait_until_fully_replicated(0);
    wait_for("the node to report its unreachable broker", || {
        let message = "the log of this region cannot be opened for writing";
        cluster.logs(0).contains(message).then_some(())
    });
    wait_for_blocked_replication(&cluster, 0, "to b, c", "log_unavailable", "Connection refused");
    wait_for_blocked_replication(&cluster, 1, "from a", "disconnected", "Connection refused");
    write_after_primary_kill(&mut cluster);
    brokers[0].restart().unwrap();
    wait_for_values(&cluster, "state:a", |id| json!(if id < 30 { -id } else { id }));
    check_copy_after_log_loss(&mut cluster, &brokers);
    foreign_records::check_foreign_records(&cluster, &brokers[0]);
    drop(cluster);
    brokers.clear();
}

#[test]
fn rows_reach_all_regions_over_direct_links() {
    let mut cluster = start_cluster(&direct_settings());
    check_streams(&cluster);
    let row = |id: i64| json!({ "a": id, "event_time": "2026-11-20T14:00:00Z" });
    write_rows(&cluster, 0, "state", build_rows(0..IDS, row));
    write_after_primary_kill(&mut cluster);
    let expected = |id: i64| json!(if id < 30 { -id } else { id });
    wait_for_values(&cluster, "state:a", expected);
    check_recovery_after_disk_loss(&mut cluster);
    check_replicas(&cluster);
    let expected_count = |id: i64| json!(id * 111);
    backups::check_backup_and_restore(
        &cluster,
        IDS,
        &[("state:a", &expected), ("counts:n", &expected_count)],
    );
}
