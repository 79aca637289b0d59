//! The `schema` scenario: feature definitions change while one node is frozen. Rows that were
//! written before the change must stay readable, both through nodes that use the old revision and
//! through nodes that use the new one.

use crate::{availability_checker::FAILOVER_PERIOD, cluster::Cluster, report::RunReport};
use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value as Json, json};
use sim::faults::{Host, HostFault};
use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
    thread::{self, ScopedJoinHandle},
    time::{Duration, Instant},
};
use test_harness::{http, node::NodeProcess};

const DEFINITIONS_HEAD: &str = "
project: shapes
entities:
  - name: thing
    keys: [{ name: id, type: int64 }]
views:
  - name: state
    version: 1
    entity: thing
    features:
";
const OLD_FEATURES: &str = "
      - { name: count, type: int32 }
      - { name: label, type: string }
";
const NEW_FEATURES: &str = "
      - { name: count, type: int64 }
      - { name: label, type: string, deprecated: true }
      - { name: score, type: float64, default: 0.5 }
";
/// Number of rows that are written before the change and never again. Most shards have at least one
/// of them.
const OLD_ROW_COUNT: u64 = 100;
/// The key of a row that is written after the change.
const NEW_ROW_KEY: u64 = 1_000;
/// The key of a row that is written through the frozen node immediately after it resumes.
const LATE_ROW_KEY: u64 = 2_000;
const EVENT_TIME: &str = "2024-03-01T10:00:00Z";
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may take to learn of the definitions that were applied while it was frozen.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long all gateways are read before the change.
const READ_DURATION_BEFORE_CHANGE: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);

/// The registry revision that a response is based on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResponseRevision {
    Old,
    New,
}

/// The results of the reads through one gateway.
#[derive(Debug, Default)]
struct ReaderCounts {
    old_revision: usize,
    new_revision: usize,
    failed: usize,
    wrong: Vec<String>,
}

/// Changes definitions while the last node is frozen. Meanwhile, reads through all nodes continue.
pub fn run(cluster: &mut Cluster, recovery_timeout: Duration) -> Result<RunReport> {
    let mut report = RunReport::default();
    cluster[0].apply_definitions(&format!("{DEFINITIONS_HEAD}{OLD_FEATURES}"))?;
    let rows: Json = (0..OLD_ROW_COUNT)
        .map(|id| json!({ "id": id, "event_time": EVENT_TIME, "count": count_of(id), "label": label_of(id) }))
        .collect();
    for index in 0..cluster.len() {
        write_rows(cluster, index, &rows).with_context(|| format!("write through node {index}"))?;
    }
    let addresses: Vec<SocketAddr> = cluster.iter().map(NodeProcess::http_address).collect();
    let stop = AtomicBool::new(false);
    let (changed, read_results) = thread::scope(|scope| {
        let readers: Vec<_> = addresses
            .iter()
            .map(|address| scope.spawn(|| read_until_stopped(*address, &stop)))
            .collect();
        let change_result = change_definitions(cluster, &mut report);
        stop.store(true, Ordering::Release);
        let read_results = readers.into_iter().map(ScopedJoinHandle::join);
        (change_result, read_results.collect::<Vec<_>>())
    });
    changed?;
    for (index, counts) in read_results.into_iter().enumerate() {
        let Ok(counts) = counts else { bail!("a reader panicked") };
        check_reader_counts(index, counts, &mut report);
    }
    cluster.wait_until_fully_replicated(recovery_timeout)?;
    for index in 0..addresses.len() {
        check_both_revisions(cluster, index)
            .with_context(|| format!("read through node {index}"))?;
        report.print(format!("node {index}: read rows of both revisions"));
    }
    Ok(report)
}

/// Applies the new definitions while the last node is frozen, writes rows with them, and waits
/// until the last node uses them too.
fn change_definitions(cluster: &mut Cluster, report: &mut RunReport) -> Result<()> {
    let frozen_node = cluster.len() - 1;
    thread::sleep(READ_DURATION_BEFORE_CHANGE);
    cluster.inject(HostFault::Pause(Host(frozen_node)))?;
    thread::sleep(FAILOVER_PERIOD);
    cluster[0]
        .apply_definitions(&format!("{DEFINITIONS_HEAD}{NEW_FEATURES}"))
        .context("apply definitions while a node is frozen")?;
    // Only the node that applied the definitions is sure to use them at once.
    wait_for_new_definitions(cluster, 1, report);
    let new_row = json!([{ "id": NEW_ROW_KEY, "event_time": EVENT_TIME, "count": i64::MAX, "label": "new", "score": 2.5 }]);
    write_rows(cluster, 1, &new_row).context("write a row with the new definitions")?;
    cluster.inject(HostFault::Resume(Host(frozen_node)))?;
    let old_row =
        json!([{ "id": LATE_ROW_KEY, "event_time": EVENT_TIME, "count": 5, "label": "late" }]);
    write_rows(cluster, frozen_node, &old_row).context("write through the node that was frozen")?;
    wait_for_new_definitions(cluster, frozen_node, report);
    Ok(())
}

fn wait_for_new_definitions(cluster: &Cluster, node: usize, report: &mut RunReport) {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while !matches!(read_old_rows(cluster[node].http_address()), Ok(Ok(ResponseRevision::New))) {
        if Instant::now() > deadline {
            report.add_violation(format!(
                "node {node} still uses the old definitions after {CATCH_UP_TIMEOUT:?}"
            ));
            break;
        }
        thread::sleep(POLL);
    }
}

/// Reads again and again until `stop` is set. After that one more read must succeed or time out.
fn read_until_stopped(address: SocketAddr, stop: &AtomicBool) -> ReaderCounts {
    let mut counts = ReaderCounts::default();
    let mut stopped_at: Option<Instant> = None;
    loop {
        if stop.load(Ordering::Acquire) {
            stopped_at.get_or_insert_with(Instant::now);
        }
        let revision = read_old_rows(address);
        let is_successful = revision.is_ok();
        match revision {
            Ok(Ok(ResponseRevision::Old)) => counts.old_revision += 1,
            Ok(Ok(ResponseRevision::New)) => counts.new_revision += 1,
            Ok(Err(wrong)) => counts.wrong.push(wrong),
            Err(_) => counts.failed += 1,
        }
        if stopped_at.is_some_and(|at| is_successful || at.elapsed() > CATCH_UP_TIMEOUT) {
            return counts;
        }
        thread::sleep(POLL);
    }
}

fn check_reader_counts(index: usize, counts: ReaderCounts, report: &mut RunReport) {
    let ReaderCounts { old_revision: before, new_revision: after, failed: unanswered, wrong } =
        counts;
    report.print(format!(
        "reads through node {index}: {before} with the old revision, {after} with the new one, {unanswered} failed"
    ));
    if before == 0 || after == 0 {
        report.add_violation(format!("node {index} was not read with both revisions"));
    }
    if let Some(first) = wrong.first() {
        report.add_violation(format!(
            "{} reads through node {index} returned wrong values: {first}",
            wrong.len()
        ));
    }
}

fn count_of(id: u64) -> i64 {
    i64::from(i32::MAX) - id as i64
}

fn label_of(id: u64) -> Json {
    if id.is_multiple_of(3) { Json::Null } else { json!(format!("row {id}")) }
}

/// Reads the old rows. Returns the revision of the response, or a description of wrong values. An
/// outer error means that the lookup failed.
fn read_old_rows(address: SocketAddr) -> Result<Result<ResponseRevision, String>> {
    let ids: Vec<u64> = (0..OLD_ROW_COUNT).collect();
    let features = ["state:count", "state:label"];
    let body = json!({ "project": "shapes", "features": features, "rows": { "id": ids } });
    let (status, response) = http::post_to(address, "/v1/lookup", &body, CALL_TIMEOUT)?;
    ensure!(status == 200, "{status}: {response}");
    let [counts, labels] = [0, 1].map(|index| &response["features"][index]);
    Ok(check_columns(counts, labels, &ids))
}

fn check_columns(counts: &Json, labels: &Json, ids: &[u64]) -> Result<ResponseRevision, String> {
    let revision = match counts["type"].as_str() {
        Some("int32") => ResponseRevision::Old,
        Some("int64") => ResponseRevision::New,
        other => return Err(format!("count has type {other:?}")),
    };
    let expected_column =
        |value: &dyn Fn(u64) -> Json| ids.iter().map(|id| value(*id)).collect::<Json>();
    let expected = [
        (
            counts,
            expected_column(&|id| json!(count_of(id))),
            expected_column(&|_| json!("PRESENT")),
        ),
        (
            labels,
            expected_column(&label_of),
            expected_column(&|id| match label_of(id) {
                Json::Null => json!("NULL_VALUE"),
                _ => json!("PRESENT"),
            }),
        ),
    ];
    for (column, values, statuses) in expected {
        if column["values"] != values || column["statuses"] != statuses {
            return Err(format!("{column}"));
        }
    }
    Ok(revision)
}

/// Reads rows of both revisions when all nodes use the new definitions.
fn check_both_revisions(cluster: &Cluster, index: usize) -> Result<()> {
    let address = cluster[index].http_address();
    let revision = read_old_rows(address)?;
    ensure!(revision == Ok(ResponseRevision::New), "{revision:?}");
    let features = ["state:count", "state:label", "state:score"];
    let body = json!({ "project": "shapes", "features": features, "rows": { "id": [1, NEW_ROW_KEY, LATE_ROW_KEY] } });
    let (_, response) = http::post_to(address, "/v1/lookup", &body, CALL_TIMEOUT)?;
    let columns = response["features"].as_array().cloned().unwrap_or_default();
    let values: Json = columns.iter().map(|column| column["values"].clone()).collect();
    let expected = json!([[count_of(1), i64::MAX, 5], ["row 1", "new", "late"], [0.5, 2.5, 0.5]]);
    ensure!(values == expected, "{response}");
    Ok(())
}

/// Writes rows, and retries while some of them have an unknown outcome.
fn write_rows(cluster: &Cluster, index: usize, rows: &Json) -> Result<()> {
    let address = cluster[index].http_address();
    let body = json!({ "project": "shapes", "view": "state", "rows": rows });
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let response = http::post_to(address, "/v1/write", &body, CALL_TIMEOUT);
        let reason = match &response {
            Ok((200, body_json)) if body_json["unknown"] == json!([]) => {
                ensure!(body_json["rejected"] == json!([]), "{body_json}");
                return Ok(());
            }
            Ok((400, body_json)) if body_json["unknown"].get(0).is_some() => body_json.to_string(),
            Ok((status @ 400..=428, body_json)) => bail!("{status}: {body_json}"),
            _ => format!("{response:?}"),
        };
        ensure!(
            Instant::now() < deadline,
            "the outcome of some rows is still unknown after {CATCH_UP_TIMEOUT:?}: {reason}"
        );
        thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn columns(ty: &str, first_count: &Json) -> (Json, Json) {
        let counts = json!({
            "type": ty, "values": [first_count, count_of(1)], "statuses": ["PRESENT", "PRESENT"],
        });
        let labels = json!({
            "type": "string", "values": [null, "row 1"], "statuses": ["NULL_VALUE", "PRESENT"],
        });
        (counts, labels)
    }

    #[test]
    fn read_has_one_revision_or_is_wrong() {
        let check_first_count = |ty, first: Json| {
            let (counts, labels) = columns(ty, &first);
            check_columns(&counts, &labels, &[0, 1])
        };
        assert_eq!(check_first_count("int32", json!(i32::MAX)), Ok(ResponseRevision::Old));
        assert_eq!(check_first_count("int64", json!(i32::MAX)), Ok(ResponseRevision::New));
        assert!(check_first_count("int64", json!(0)).is_err());
        assert!(check_first_count("float64", json!(i32::MAX)).is_err());
    }
}
