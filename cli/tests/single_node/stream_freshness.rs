//! A stream with a `freshness` is reported when its events stop, or never begin.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value as Json, json};
use test_harness::{process::wait_for, single_node::SingleNode};

const DEFINITIONS: &str = "
project: lab
entities: [{ name: user, keys: [{ name: id, type: int64 }] }]
streams:
  - { name: taps, freshness: 1h, fields: [{ name: id, type: int64 }] }
  - { name: silent, freshness: 1s, fields: [{ name: id, type: int64 }] }
views:
  - { name: tapped, entity: user, stream: taps, features: [{ name: all, aggregate: count, window: 1d }] }
";

#[track_caller]
fn wait_for_state(node: &SingleNode, stream: &str, state: &str) -> Json {
    wait_for(&format!("stream {stream} to be {state}"), || {
        let status = node.run_json(&["status"]).ok()?;
        let mut reports = status[0]["freshness"].as_array()?.iter();
        reports.find(|report| report["view"] == stream && report["state"] == state).cloned()
    })
}

/// Whether the condition of `AtollViewNotFresh` holds.
fn has_late_metrics(node: &SingleNode, stream: &str) -> bool {
    let read = |name: &str| -> f64 {
        node.fetch_metric(&format!("{name}{{project=\"lab\",view=\"{stream}\"}}")).unwrap()
    };
    read("atoll_view_event_age_seconds") > read("atoll_view_freshness_seconds")
}

#[test]
fn status_metrics_and_console_report_a_silent_stream() {
    let mut node = SingleNode::start();
    node.apply(DEFINITIONS);
    assert_eq!(wait_for_state(&node, "taps", "empty")["is_stream"], true);
    assert!(!has_late_metrics(&node, "taps"));
    wait_for_state(&node, "silent", "late");
    assert!(has_late_metrics(&node, "silent"));
    let overview = node.get("/console/").unwrap();
    assert!(overview.contains("stream silent is late: it has had no event"), "{overview}");

    let write_tap = |hours_ago| {
        let time = Timestamp::now() - SignedDuration::from_hours(hours_ago);
        node.write("taps", json!([{ "id": 1, "event_time": time.to_string() }]));
    };
    write_tap(2);
    wait_for_state(&node, "taps", "late");
    assert!(has_late_metrics(&node, "taps"));
    let lateness = "atoll_stream_lateness_seconds_total{project=\"lab\",stream=\"taps\"}";
    assert!(node.fetch_metric::<f64>(lateness).unwrap() >= 7_200.0);
    write_tap(0);
    wait_for_state(&node, "taps", "fresh");
    assert!(!has_late_metrics(&node, "taps"));

    node.terminate();
    node.restart();
    wait_for_state(&node, "taps", "fresh");
}
