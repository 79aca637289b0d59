//! A write that no primary can accept gets a response by its deadline. This must be true while the
//! nodes with its shards are frozen, and after they were killed, when no new primaries can be
//! elected either.

use crate::settings::THREE_NODES;
use chaos::{clock::RunClock, cluster::Cluster};
use serde_json::{Value as Json, json};
use sim::faults::{Host, HostFault};
use std::{
    thread,
    time::{Duration, Instant},
};
use test_harness::http;

const DEFINITIONS: &str = "
project: lab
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
/// Enough keys that every shard has one.
const KEY_COUNT: usize = 200;
const DEADLINE: Duration = Duration::from_secs(2);
/// How late a response may be on a busy machine.
const TOLERANCE: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(40);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Writes through node 0. Returns the time until the response, its status and its body.
fn write(cluster: &Cluster) -> (Duration, u16, Json) {
    let rows: Json = (0..KEY_COUNT).map(|id| json!({ "id": id, "a": id })).collect();
    let deadline = format!("{}s", DEADLINE.as_secs());
    let body = json!({ "project": "lab", "view": "state", "rows": rows, "deadline": deadline });
    let started = Instant::now();
    let address = cluster[0].http_address();
    let (status, response) = http::post_to(address, "/v1/write", &body, CALL_TIMEOUT).unwrap();
    (started.elapsed(), status, response)
}

/// Returns the number of rows that were not written or have an unknown outcome, according to the
/// response.
fn count_unwritten_rows(status: u16, response: &Json) -> usize {
    let count = |name: &str| response[name].as_array().map_or(0, Vec::len);
    match status {
        200 => count("unknown") + count("rejected"),
        _ => KEY_COUNT,
    }
}

#[track_caller]
fn check_unwritten_response(cluster: &Cluster, condition: &str) {
    let (elapsed, status, response) = write(cluster);
    assert!(elapsed < DEADLINE + TOLERANCE, "{condition}: {elapsed:?}, {status}, {response}");
    assert!(count_unwritten_rows(status, &response) > 0, "{condition}: {status}, {response}");
    // Either the response has the outcome of each row, or the client knows that it may retry.
    assert!(
        response["unknown"].is_array() || [503, 504].contains(&status),
        "{condition}: {status}, {response}"
    );
}

#[test]
fn write_without_a_primary_is_answered_by_its_deadline() {
    let mut cluster = Cluster::create(THREE_NODES, RunClock::start()).unwrap();
    cluster[0].apply_definitions(DEFINITIONS).unwrap();
    let (_, status, response) = write(&cluster);
    assert_eq!((status, count_unwritten_rows(status, &response)), (200, 0), "{response}");
    for index in [1, 2] {
        cluster.inject(HostFault::Pause(Host(index))).unwrap();
    }
    check_unwritten_response(&cluster, "two nodes are frozen");
    check_unwritten_response(&cluster, "a moment later");
    thread::sleep(Duration::from_secs(4));
    check_unwritten_response(&cluster, "after their failure was detected");
    for index in [1, 2] {
        cluster.inject(HostFault::Crash(Host(index))).unwrap();
    }
    check_unwritten_response(&cluster, "two nodes are killed");
    check_unwritten_response(&cluster, "a moment later");
    for index in [1, 2] {
        cluster.start_node(index).unwrap();
    }
    cluster.wait_until_fully_replicated(RECOVERY_TIMEOUT).unwrap();
    let (_, status, response) = write(&cluster);
    assert_eq!((status, count_unwritten_rows(status, &response)), (200, 0), "{response}");
}
