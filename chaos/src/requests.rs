//! The `requests` scenario: a repeated write request must get the response of the first attempt. It
//! is repeated through the same gateway, through another one, after failovers to new primaries, and
//! through nodes that rejoined.

use crate::{cluster::Cluster, report::RunReport};
use anyhow::{Result, bail, ensure};
use serde_json::{Value as Json, json};
use sim::faults::{Host, HostFault};
use std::{
    thread,
    time::{Duration, Instant},
};
use test_harness::http;
use uuid::Uuid;

const DEFINITIONS: &str = "
project: repeats
entities:
  - name: thing
    keys: [{ name: id, type: int64 }]
views:
  - name: state
    version: 1
    entity: thing
    features:
      - { name: a, type: int64 }
";
/// Enough keys that most shards have one.
const KEY_COUNT: usize = 100;
/// The key of the row that already has a newer event when the request is sent for the first time.
const SUPERSEDED_KEY: usize = 2;
/// The key of the row whose event time is too far in the future.
const REJECTED_KEY: usize = 7;
const FIRST_EVENT_TIME: &str = "2024-03-01T10:00:00Z";
const LATER_EVENT_TIME: &str = "2024-03-02T10:00:00Z";
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a write is retried while some of its rows have an unknown outcome.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(100);

/// Sends a request, repeats it across `kill_count` failovers, and compares the responses.
pub fn run(
    cluster: &mut Cluster,
    kill_count: usize,
    recovery_timeout: Duration,
) -> Result<RunReport> {
    let mut report = RunReport::default();
    cluster[0].apply_definitions(DEFINITIONS)?;
    let newer = json!([{ "id": SUPERSEDED_KEY, "event_time": LATER_EVENT_TIME, "a": -1 }]);
    write_with_retries(cluster, 0, &build_body(&Uuid::now_v7(), newer))?;
    let request = build_body(&Uuid::now_v7(), build_request_rows());
    let first = write_with_retries(cluster, 0, &request)?;
    let expected = json!({
        "accepted": KEY_COUNT - 1, "superseded": 1,
        "rejected": [[REJECTED_KEY, "EVENT_TIME_IN_FUTURE"]], "unknown": [],
    });
    if comparable_fields(&first) != expected {
        report.add_violation(format!("unexpected first response: {first}"));
    }
    // This write supersedes all rows. If a repeated request were applied again, its response would
    // show that.
    write_with_retries(
        cluster,
        0,
        &build_body(
            &Uuid::now_v7(),
            build_rows(KEY_COUNT, LATER_EVENT_TIME, |id| id as i64 + 1_000),
        ),
    )?;
    let mut repeat = |cluster: &Cluster, index: usize, description: &str| -> Result<()> {
        let repeated = write_with_retries(cluster, index, &request)?;
        if comparable_fields(&repeated) == comparable_fields(&first) {
            report.print(format!("{description}: same response as the first"));
        } else {
            report.add_violation(format!(
                "{description}: response {repeated}, but the first was {first}"
            ));
        }
        Ok(())
    };
    repeat(cluster, 0, "repeated through the same gateway")?;
    repeat(cluster, 1, "repeated through another gateway")?;
    for _ in 0..kill_count {
        let state = cluster.fetch_state()?;
        let most_primaries = state.nodes.iter().max_by_key(|node| node.primaries);
        let victim = most_primaries.map_or("", |node| &node.name).to_owned();
        let index = cluster.find_node(&victim)?;
        cluster.inject(HostFault::Crash(Host(index)))?;
        let other = (index + 1) % cluster.len();
        repeat(
            cluster,
            other,
            &format!("after {victim} was killed, answered by the new primaries"),
        )?;
        cluster.start_node(index)?;
        cluster.wait_until_fully_replicated(recovery_timeout)?;
        repeat(cluster, index, &format!("through {victim} after it rejoined"))?;
    }
    for index in 0..cluster.len() {
        if let Some(difference) = find_difference(cluster, index)? {
            report.add_violation(format!("through node {index}: {difference}"));
        }
    }
    Ok(report)
}

fn build_rows(count: usize, event_time: &str, value: impl Fn(usize) -> i64) -> Json {
    let row = |id: usize| json!({ "id": id, "event_time": event_time, "a": value(id) });
    (0..count).map(row).collect()
}

fn build_request_rows() -> Json {
    let mut rows = build_rows(KEY_COUNT, FIRST_EVENT_TIME, |id| id as i64);
    rows[REJECTED_KEY]["event_time"] = json!("2199-01-01T00:00:00Z");
    rows
}

fn build_body(id: &Uuid, rows: Json) -> Json {
    json!({ "project": "repeats", "view": "state", "request_id": id.to_string(), "rows": rows })
}

/// The fields that must be equal in every response. The number of replicas that have the write may
/// differ.
fn comparable_fields(response: &Json) -> Json {
    let rejected: Vec<Json> = response["rejected"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|row| json!([row["row"], row["reason"]]))
        .collect();
    json!({
        "accepted": response["accepted"], "superseded": response["superseded"],
        "rejected": rejected, "unknown": response["unknown"],
    })
}

/// Sends a write until every row has a known outcome, and returns the response.
fn write_with_retries(cluster: &Cluster, index: usize, body: &Json) -> Result<Json> {
    let address = cluster[index].http_address();
    let deadline = Instant::now() + WRITE_TIMEOUT;
    loop {
        let response = http::post_to(address, "/v1/write", body, CALL_TIMEOUT);
        let last_problem = match response {
            Ok((200, response)) if response["unknown"] == json!([]) => return Ok(response),
            Ok((400, response)) if response["unknown"].get(0).is_some() => response.to_string(),
            Ok((status, response)) if (400..500).contains(&status) && status != 429 => {
                bail!("the write failed with status {status}: {response}")
            }
            Ok((_, response)) => response.to_string(),
            Err(error) => format!("{error:#}"),
        };
        ensure!(
            Instant::now() < deadline,
            "the outcome of some rows is still unknown after {WRITE_TIMEOUT:?}: {last_problem}"
        );
        thread::sleep(POLL);
    }
}

/// Reads all rows. If they differ from the last write, returns a description of the difference.
fn find_difference(cluster: &Cluster, index: usize) -> Result<Option<String>> {
    let ids: Vec<usize> = (0..KEY_COUNT).collect();
    let body = json!({ "project": "repeats", "features": ["state:a"], "rows": { "id": ids } });
    let address = cluster[index].http_address();
    let (status, response) = http::post_to(address, "/v1/lookup", &body, CALL_TIMEOUT)?;
    ensure!(status == 200, "a lookup failed with status {status}: {response}");
    let expected: Json = ids.iter().map(|id| expected_value(*id)).collect();
    let values = &response["features"][0]["values"];
    Ok((*values != expected).then(|| format!("unexpected values: {values}")))
}

/// Returns the value of the last write, which every row must have. This includes the row with the
/// newer event: the last write has the same event time and was sent later.
const fn expected_value(id: usize) -> i64 {
    id as i64 + 1_000
}
