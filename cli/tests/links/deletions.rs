//! Deleted rows stay deleted: their tombstones are collected only when no region can restore the
//! rows any more.

use super::{
    foreign_records,
    streams::{IDS, apply_definitions, build_rows, direct_settings, wait_for_values, write_rows},
};
use kafka::BrokerConfig;
use serde_json::{Value as Json, json};
use shards::region_log::kafka::{KafkaWriter, topic_name};
use std::{thread, time::Duration};
use test_harness::{
    broker::KafkaBroker,
    multi_region::{MultiRegionCluster, REGIONS},
    process::{CommandOutput, atoll, wait_for},
};

/// With this `max_late`, tombstones are collected a few seconds after they have reached all
/// regions.
const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
views:
  - { name: visits, entity: thing, max_late: 4s, features: [{ name: a, type: int64 }] }
  - { name: notes, entity: thing, features: [{ name: text, type: string }] }
";
const DELETED_IDS: std::ops::Range<i64> = 0..20;
const ERASED_ID: i64 = 33;

fn erase(cluster: &MultiRegionCluster, arguments: &[&str]) -> CommandOutput {
    let mut command = atoll();
    command.args(["erase", "--project", "lab", "--entity", "thing"]);
    command.args(["--output", "json", "--gateway", &cluster.grpc_address(0)]);
    command.args(arguments).arg(format!("id={ERASED_ID}"));
    command.output().unwrap().into()
}

/// Returns the number of tombstones that the nodes of these regions store.
fn count_tombstones(cluster: &MultiRegionCluster, regions: &[usize]) -> Option<u64> {
    let metric = |region: &usize| cluster.metrics(*region, "atoll_store_tombstones");
    let counts: Option<Vec<Vec<u64>>> = regions.iter().map(metric).collect();
    Some(counts?.into_iter().flatten().sum())
}

#[test]
fn tombstones_remain_while_a_region_lags_and_deleted_rows_stay_deleted() {
    let mut cluster = MultiRegionCluster::start_with_settings(&direct_settings());
    apply_definitions(&cluster, DEFINITIONS, "notes:text");
    let visits = build_rows(0..60, |id| json!({ "a": id }));
    let visits = json!({ "project": "lab", "view": "visits", "rows": visits, "deadline": "30s" });
    // A write that takes longer than `max_late` to arrive is refused.
    wait_for("visits that are not late", || {
        let response = cluster.post(0, "/v1/write", &visits).1;
        (response["accepted"] == 60).then_some(())
    });
    write_rows(&cluster, 1, "notes", build_rows(0..60, |id| json!({ "text": id.to_string() })));
    wait_for_values(&cluster, "notes:text", |id| json!(id.to_string()));
    wait_for_values(&cluster, "visits:a", |id| json!(id));
    cluster.kill_region(2);
    let keys: Vec<Json> = DELETED_IDS.map(|id| json!({ "id": id })).collect();
    let delete = json!({ "project": "lab", "view": "visits", "keys": keys });
    let (status, response) = cluster.post(0, "/v1/delete", &delete);
    assert_eq!((status, &response["accepted"]), (200, &json!(20)), "{response}");
    // The global group may have no leader yet, because the leader may have been in the stopped
    // region.
    let first_output = wait_for("an erasure to start", || {
        let output = erase(&cluster, &["--deadline", "3s"]);
        output.stderr.contains("not confirmed").then_some(output)
    });
    let receipt: Json = serde_json::from_str(&first_output.stdout).unwrap();
    assert_eq!(receipt["complete"], false);
    let id = receipt["id"].as_str().unwrap();
    // The election may have used up the time in which the running regions would have confirmed.
    let output = wait_for("the running regions to confirm the erasure", || {
        let output = erase(&cluster, &["--deadline", "3s", "--id", id]);
        output.stderr.contains("not confirmed by c yet").then_some(output)
    });
    output.expect_failure(1, &["not confirmed by c", "same command again"]);
    // This is three times the time after which tombstones are collected in a cluster without lag.
    thread::sleep(Duration::from_secs(15));
    // Each of the two running regions has two replicas. Each replica has tombstones of the deleted
    // rows. The erased key has none, because the erasure list keeps it out.
    assert_eq!(count_tombstones(&cluster, &[0, 1]), Some(4 * 20));
    cluster.restart_region(2);
    cluster.wait_until_fully_replicated(2);
    // The voters of region `c` join the global group again, so its leader may change.
    let receipt = wait_for("a complete receipt", || {
        let output = erase(&cluster, &["--id", id]);
        (output.status == Some(0)).then_some(output.stdout)
    });
    let receipt: Json = serde_json::from_str(&receipt).unwrap();
    assert_eq!(receipt["regions"].as_array().unwrap().len(), REGIONS.len());
    assert_eq!(receipt["complete"], true);
    wait_for("all regions to collect the tombstones of deletions", || {
        (count_tombstones(&cluster, &[0, 1, 2])? == 0).then_some(())
    });
    let is_deleted = |id: i64| DELETED_IDS.contains(&id) || id == ERASED_ID;
    wait_for_values(&cluster, "visits:a", |id| if is_deleted(id) { Json::Null } else { json!(id) });
    wait_for_values(&cluster, "notes:text", |id| {
        if id == ERASED_ID { Json::Null } else { json!(id.to_string()) }
    });
}

/// Sends the records that wrote deleted rows once more, as if a reader read an old segment of the
/// topic again. At this time, the tombstones of the rows are already collected.
pub fn check_old_records_restore_no_rows(cluster: &MultiRegionCluster, broker: &KafkaBroker) {
    const ALL_REGIONS: [usize; 3] = [0, 1, 2];
    apply_definitions(cluster, DEFINITIONS, "notes:text");
    let visits = build_rows(DELETED_IDS, |id| json!({ "a": id }));
    let visits = json!({ "project": "lab", "view": "visits", "rows": visits, "deadline": "30s" });
    wait_for("visits that are not late", || {
        let response = cluster.post(0, "/v1/write", &visits).1;
        (response["accepted"] == DELETED_IDS.end).then_some(())
    });
    let expected = |id: i64| if DELETED_IDS.contains(&id) { json!(id) } else { Json::Null };
    wait_for_values(cluster, "visits:a", expected);
    let topic = topic_name("lab", REGIONS[0], None);
    let old_records = foreign_records::read_entries(broker, &topic);
    let initial_count = wait_for("all nodes' metrics", || count_tombstones(cluster, &ALL_REGIONS));
    let keys: Vec<Json> = DELETED_IDS.map(|id| json!({ "id": id })).collect();
    let delete = json!({ "project": "lab", "view": "visits", "keys": keys });
    assert_eq!(cluster.post(0, "/v1/delete", &delete).0, 200);
    wait_for("the tombstones to be written", || {
        (count_tombstones(cluster, &ALL_REGIONS)? > initial_count).then_some(())
    });
    wait_for("the tombstones to be collected", || {
        (count_tombstones(cluster, &ALL_REGIONS)? <= initial_count).then_some(())
    });
    let mut writer = KafkaWriter::open(&BrokerConfig::plaintext(broker.address()), &topic).unwrap();
    for (partition, _, record) in &old_records {
        foreign_records::send_record(&mut writer, *partition, record);
    }
    // Each partition now contains new rows after the old records. When these rows have arrived, the
    // old records have been read.
    let row = |id: i64| json!({ "text": format!("after {id}") });
    write_rows(cluster, 0, "notes", build_rows(0..IDS, row));
    wait_for_values(cluster, "notes:text", |id| json!(format!("after {id}")));
    wait_for_values(cluster, "visits:a", |_| Json::Null);
}
