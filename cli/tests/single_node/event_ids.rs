//! A stream with an `event_id` counts each event once, however it is repeated.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value as Json, json};
use test_harness::{
    http,
    node::NodeProcess,
    process::wait_for,
    single_node::{SingleNode, check_rejection},
};

const WITHOUT_ID: &str = "
project: lab
entities: [{ name: user, keys: [{ name: id, type: int64 }] }]
streams:
  - name: orders
    # settings
    fields:
      - { name: order_id, type: string }
      - { name: id, type: int64 }
      - { name: value, type: int64 }
views:
  - name: spending
    entity: user
    stream: orders
    features: [{ name: total, aggregate: sum, of: value, window: 30d }]
";

fn with_id(max_late: &str) -> String {
    WITHOUT_ID.replace("# settings", &format!("event_id: order_id\n    max_late: {max_late}"))
}

fn start(definitions: &str) -> SingleNode {
    let node = SingleNode::start();
    node.apply(definitions);
    node
}

fn order_at(order_id: &str, value: i64, time: Timestamp) -> Json {
    json!({ "order_id": order_id, "id": 1, "value": value, "event_time": time.to_string() })
}

fn order(order_id: &str, value: i64) -> Json {
    order_at(order_id, value, Timestamp::now())
}

fn to_request(events: &[Json]) -> Json {
    json!({ "project": "lab", "view": "orders", "rows": events })
}

/// Writes events that must all be accepted, and returns how many of them were duplicates.
#[track_caller]
fn write(node: &SingleNode, events: &[Json]) -> Json {
    let response = node.write("orders", json!(events));
    assert_eq!(response["accepted"], events.len(), "{response}");
    response["duplicates"].clone()
}

fn read_total(node: &SingleNode) -> Json {
    node.row("spending", 1)["total"][0].clone()
}

fn read_metric(node: &NodeProcess, name: &str) -> Option<f64> {
    node.fetch_metric(&format!("atoll_stream_{name}{{project=\"lab\",stream=\"orders\"}}"))
}

#[track_caller]
fn wait_for_metric(node: &NodeProcess, name: &str, value: u32) {
    wait_for(&format!("{name} to be {value}"), || {
        (read_metric(node, name) == Some(value.into())).then_some(())
    });
}

#[test]
fn first_copy_of_an_event_counts_whoever_repeats_it() {
    let mut node = start(&with_id("24h"));
    let mut request = to_request(&[order("a", 1), order("b", 10), order("a", 1_000)]);
    let first = node.post_ok("/v1/write", &request);
    assert_eq!([&first["accepted"], &first["duplicates"]], [3, 1], "{first}");
    assert_eq!(write(&node, &[order("b", 1_000), order("c", 100)]), 1);
    assert_eq!(read_total(&node), 111);
    for (name, value) in
        [("events_total", 3), ("duplicates_total", 2), ("ids", 3), ("backlog_events", 0)]
    {
        wait_for_metric(&node, name, value);
    }
    assert!(read_metric(&node, "newest_event_age_seconds").is_some());

    // A retry of the request gets the answer of the first attempt.
    request["request_id"] = first["request_id"].clone();
    assert_eq!(node.post_ok("/v1/write", &request)["duplicates"], 1);

    node.kill_and_restart();
    let file = node.write_file("again.jsonl", &format!("{}\n{}\n", order("a", 1), order("c", 100)));
    let file = file.to_str().unwrap();
    let output = node.atoll(&["write", "--project", "lab", "--stream", "orders", "--file", file]);
    let output = output.expect_success();
    assert!(output.contains("accepted 2") && output.contains("duplicates 2"), "{output}");
    assert_eq!(read_total(&node), 111);

    let page = node.get("/console/projects/lab/streams/orders").unwrap();
    assert!(page.contains("Ids kept for"), "{page}");
    let listed = node.atoll(&["registry", "list", "--project", "lab"]).expect_success();
    for text in [listed, node.get("/metrics").unwrap()] {
        assert!(!text.contains("event_ids@"), "the ids are shown as a view: {text}");
    }
}

#[test]
fn events_without_an_id_or_from_before_the_cutoff_are_rejected() {
    let node = start(&with_id("1h"));
    let mut without_id = order("", 1_000);
    for (id, other) in [(json!(""), "a"), (Json::Null, "b")] {
        without_id["order_id"] = id;
        let request = to_request(&[order(other, 1), without_id.clone()]);
        check_rejection(&node.post_ok("/v1/write", &request), 1, "MISSING_KEY", "order_id");
    }

    let minutes_ago = |minutes| Timestamp::now() - SignedDuration::from_mins(minutes);
    let late = [order_at("c", 10, minutes_ago(30)), order_at("d", 100, minutes_ago(61))];
    let response = node.post_ok("/v1/write", &to_request(&late));
    check_rejection(&response, 1, "EVENT_TIME_TOO_OLD", "event_time");
    assert!(response["rejected"][0]["message"].to_string().contains("load"), "{response}");
    assert_eq!(read_total(&node), 12);
    let cutoff = read_metric(&node, "cutoff_timestamp_seconds").unwrap() as i64;
    assert!((minutes_ago(90).as_second()..=minutes_ago(60).as_second()).contains(&cutoff));

    // The advice works, and a load counts its own duplicates once too.
    let file = node.write_file("late.jsonl", &format!("{0}\n{0}\n", late[1]));
    let load = "load --project lab --stream orders --known-after 5s --event-time event_time --file";
    let arguments: Vec<_> = load.split(' ').chain(file.to_str()).collect();
    node.atoll(&arguments).expect_success();
    assert_eq!(read_total(&node), 112);
}

#[test]
fn ids_are_dropped_after_the_cutoff_has_passed_them() {
    let node = start(&with_id("24h"));
    let event = [order("a", 1)];
    write(&node, &event);
    wait_for_metric(&node, "ids", 1);
    node.apply(&with_id("1s"));
    wait_for_metric(&node, "ids", 0);

    // The forgotten id must not count again, even if the stream could now keep it.
    node.apply(&with_id("24h"));
    let (_, response) = node.post("/v1/write", &to_request(&event));
    check_rejection(&response, 0, "EVENT_TIME_TOO_OLD", "event_time");
    assert_eq!(read_total(&node), 1);
}

#[test]
fn id_that_is_added_later_applies_to_new_events_and_stays() {
    let node = start(WITHOUT_ID);
    assert_eq!(write(&node, &[order("a", 1), order("a", 1)]), 0);
    node.apply(&with_id("24h"));
    assert_eq!(write(&node, &[order("b", 10), order("b", 10)]), 1);
    assert_eq!(read_total(&node), 12);

    let other_id = with_id("24h").replace("event_id: order_id", "event_id: value");
    let error = node.apply_definitions(&other_id).unwrap_err();
    assert!(format!("{error:#}").contains("event_id cannot change"), "{error:#}");
    node.apply(WITHOUT_ID);
    assert_eq!(write(&node, &[order("b", 10)]), 1);
    assert_eq!(read_total(&node), 12);
}

#[test]
fn restored_cluster_with_other_shards_knows_the_ids_of_its_backup() {
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().to_str().unwrap();
    let events: Vec<_> = (0..50).map(|number| order(&number.to_string(), 1)).collect();
    let node = start(&with_id("24h"));
    write(&node, &events);
    node.atoll(&["backup", "--to", backup]).expect_success();
    drop(node);

    // The history was in the old node's data directory, so only the backup can supply the ids.
    let restored = NodeProcess::start_unjoined("local");
    let restore = ["restore", "--from", backup, "--shards", "7", "--skip-old-history"];
    restored.atoll(&restore).expect_success();
    let post = |path: &str, body: &Json| {
        let (status, response) = http::post(restored.http_port(), path, &body.to_string())?;
        (status == 200).then_some(response)
    };
    // Shards can refuse events while the stream recovers, and ids make it safe to repeat them.
    let write_all = |events: &[Json]| {
        wait_for("a complete write", || {
            let response = post("/v1/write", &to_request(events))?;
            (response["accepted"] == events.len()).then_some(response)
        })
    };
    assert_eq!(write_all(&events)["duplicates"], 50);
    write_all(&[order("new", 100)]);
    let lookup = json!({ "project": "lab", "features": ["spending:total"], "rows": { "id": [1] } });
    let found = wait_for("the totals", || post("/v1/lookup", &lookup));
    assert_eq!(found["features"][0]["values"], json!([150]));
}
