//! The merge rule from a client's point of view: the value with the latest event time wins, in any
//! order of arrival.

use serde_json::{Value as Json, json};
use test_harness::single_node::SingleNode;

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
      - { name: b, type: string }
      - { name: c, type: float64 }
";

fn start_node() -> SingleNode {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    node
}

/// Returns an event time in the past that ends with `second`.
fn event_time(second: u32) -> String {
    format!("2024-03-01T10:00:{second:02}Z")
}

fn absent_row() -> Json {
    let not_found = json!([null, "NOT_FOUND", null]);
    json!({ "a": not_found, "b": not_found, "c": not_found })
}

fn present_value(value: impl Into<Json>, second: u32) -> Json {
    json!([value.into(), "PRESENT", event_time(second)])
}

/// Returns the numbers of accepted and of superseded rows in the response to a write.
fn read_counts(response: &Json) -> (u64, u64) {
    (response["accepted"].as_u64().unwrap(), response["superseded"].as_u64().unwrap())
}

#[test]
fn older_event_after_a_newer_one_is_accepted_and_superseded() {
    let mut node = start_node();
    let newer_response = node.write(
        "state",
        json!([{ "id": 1, "event_time": event_time(20), "a": 2, "b": "new", "c": 2.5 }]),
    );
    assert_eq!(read_counts(&newer_response), (1, 0));
    let older_response = node.write(
        "state",
        json!([{ "id": 1, "event_time": event_time(10), "a": 1, "b": "old", "c": 1.5 }]),
    );
    assert_eq!(read_counts(&older_response), (1, 1));
    let expected = json!({ "a": present_value(2, 20), "b": present_value("new", 20), "c": present_value(2.5, 20) });
    assert_eq!(node.row("state", 1), expected);
    node.kill_and_restart();
    assert_eq!(node.row("state", 1), expected);
}

#[test]
fn partial_update_changes_only_its_features_and_their_event_times() {
    let mut node = start_node();
    node.write(
        "state",
        json!([{ "id": 1, "event_time": event_time(10), "a": 1, "b": "x", "c": 0.5 }]),
    );
    node.write("state", json!([{ "id": 1, "event_time": event_time(20), "b": "y" }]));
    // This update is older than `b` and newer than `c`, so it changes only `c`.
    let response =
        node.write("state", json!([{ "id": 1, "event_time": event_time(15), "b": "z", "c": 1.5 }]));
    assert_eq!(read_counts(&response), (1, 0));
    let expected = json!({ "a": present_value(1, 10), "b": present_value("y", 20), "c": present_value(1.5, 15) });
    assert_eq!(node.row("state", 1), expected);
    node.kill_and_restart();
    assert_eq!(node.row("state", 1), expected);
}

#[test]
fn null_is_stored_as_a_value_and_a_missing_feature_is_not() {
    let node = start_node();
    node.write("state", json!([{ "id": 1, "event_time": event_time(10), "a": 1, "b": "x" }]));
    node.write("state", json!([{ "id": 1, "event_time": event_time(20), "a": null }]));
    let expected = json!({ "a": [null, "NULL_VALUE", event_time(20)], "b": present_value("x", 10), "c": [null, "NOT_FOUND", null] });
    assert_eq!(node.row("state", 1), expected);
}

#[test]
fn rows_with_the_same_key_in_one_request_are_merged_in_order() {
    let node = start_node();
    let response = node.write(
        "state",
        json!([
            { "id": 1, "event_time": event_time(10), "a": 1, "b": "first" },
            { "id": 2, "event_time": event_time(10), "a": 7 },
            { "id": 1, "event_time": event_time(10), "a": 2 },
            { "id": 1, "event_time": event_time(10), "a": 3 },
            { "id": 1, "event_time": event_time(9), "a": 4 },
        ]),
    );
    assert_eq!(read_counts(&response), (5, 1));
    let expected = json!({ "a": present_value(3, 10), "b": present_value("first", 10), "c": [null, "NOT_FOUND", null] });
    assert_eq!(node.row("state", 1), expected);
}

#[test]
fn partial_update_older_than_a_deletion_does_not_restore_the_row() {
    let mut node = start_node();
    node.write(
        "state",
        json!([{ "id": 1, "event_time": event_time(10), "a": 1, "b": "x", "c": 0.5 }]),
    );
    node.delete("state", &[1], &event_time(20));
    assert_eq!(node.row("state", 1), absent_row());
    let late_response =
        node.write("state", json!([{ "id": 1, "event_time": event_time(15), "a": 9 }]));
    assert_eq!(read_counts(&late_response), (1, 1));
    assert_eq!(node.row("state", 1), absent_row());
    // A newer update creates the row again, with only the features that it contains. The tombstone
    // still supersedes late updates.
    node.write("state", json!([{ "id": 1, "event_time": event_time(30), "b": "again" }]));
    let late_response =
        node.write("state", json!([{ "id": 1, "event_time": event_time(19), "a": 9, "c": 9.0 }]));
    assert_eq!(read_counts(&late_response), (1, 1));
    let not_found = json!([null, "NOT_FOUND", null]);
    let expected = json!({ "a": not_found, "b": present_value("again", 30), "c": not_found });
    assert_eq!(node.row("state", 1), expected);
    node.kill_and_restart();
    assert_eq!(node.row("state", 1), expected);
}

#[test]
fn later_write_wins_between_update_and_deletion_with_equal_event_times() {
    let node = start_node();
    node.write("state", json!([{ "id": 1, "event_time": event_time(20), "a": 1 }]));
    node.delete("state", &[1], &event_time(20));
    assert_eq!(node.row("state", 1), absent_row());
    let late_response =
        node.write("state", json!([{ "id": 1, "event_time": event_time(20), "a": 2 }]));
    // With equal event times the later write wins, so the update creates the row again.
    assert_eq!(read_counts(&late_response), (1, 0));
    assert_eq!(node.row("state", 1)["a"], present_value(2, 20));
}

#[test]
fn deletion_removes_only_cells_that_are_not_newer() {
    let node = start_node();
    node.write("state", json!([{ "id": 1, "event_time": event_time(10), "a": 1, "b": "x" }]));
    node.write("state", json!([{ "id": 1, "event_time": event_time(30), "c": 0.5 }]));
    node.delete("state", &[1], &event_time(20));
    let not_found = json!([null, "NOT_FOUND", null]);
    assert_eq!(
        node.row("state", 1),
        json!({ "a": not_found, "b": not_found, "c": present_value(0.5, 30) })
    );
}

/// A write or deletion of a row. Each event has a different event time.
enum RowEvent {
    Set(&'static str),
    Delete,
}

/// Returns all permutations of `0..count`.
fn permutations(count: usize) -> Vec<Vec<usize>> {
    if count == 0 {
        return vec![Vec::new()];
    }
    let longer = permutations(count - 1).into_iter().flat_map(|order| {
        (0..count).map(move |index| {
            let mut order = order.clone();
            order.insert(index, count - 1);
            order
        })
    });
    longer.collect()
}

#[test]
fn same_events_in_any_order_and_repeated_give_the_same_rows() {
    let mut node = start_node();
    let events = [
        RowEvent::Set(r#"{ "a": 1, "b": "one", "c": 1.0 }"#),
        RowEvent::Set(r#"{ "a": 2 }"#),
        RowEvent::Delete,
        RowEvent::Set(r#"{ "b": "four", "c": null }"#),
        RowEvent::Set(r#"{ "b": "five" }"#),
    ];
    let orders = permutations(events.len());
    // There is one row for each order of the events. In each step, every row receives the next
    // event of its order. Then all events are repeated in reverse order.
    let steps = (0..events.len()).chain((0..events.len()).rev());
    for step in steps {
        for (event_index, event) in events.iter().enumerate() {
            let rows = (0..).zip(&orders).filter(|(_, order)| order[step] == event_index);
            let ids: Vec<u64> = rows.map(|(id, _)| id).collect();
            let time = event_time(u32::try_from(event_index).unwrap() + 1);
            match event {
                RowEvent::Delete => _ = node.delete("state", &ids, &time),
                RowEvent::Set(features) => {
                    let row = |id: &u64| {
                        let mut row: Json = serde_json::from_str(features).unwrap();
                        row["id"] = json!(id);
                        row["event_time"] = json!(time);
                        row
                    };
                    node.write("state", ids.iter().map(row).collect());
                }
            }
        }
    }
    let expected = json!({
        "a": [null, "NOT_FOUND", null], "b": present_value("five", 5), "c": [null, "NULL_VALUE", event_time(4)],
    });
    let ids: Vec<u64> = (0..).take(orders.len()).collect();
    for _ in 0..2 {
        for (row, order) in node.rows("state", &ids).into_iter().zip(&orders) {
            assert_eq!(row, expected, "{order:?}");
        }
        node.kill_and_restart();
    }
}
