//! Tests how the reports of a region are read.

use super::*;
use serde_json::json;

#[test]
fn region_lags_while_staleness_is_unknown_or_entries_are_unsent() {
    let lag = |c: Json, entries: Json| json!({ "origins": { "a": "0.1s", "b": "0.3s", "c": c }, "outboxes": [{ "entries": entries }] });
    let current = lag(json!("1s"), json!(0));
    assert_eq!((find_unknown_staleness(&current), find_unsent_entries(&current)), (None, None));
    assert!(find_unknown_staleness(&lag(Json::Null, json!(0))).is_some());
    for entries in [json!(3), Json::Null] {
        assert!(find_unsent_entries(&lag(json!("1s"), entries)).is_some());
    }
}

#[test]
fn record_counts_are_parsed_from_metrics() {
    let line = "atoll_replication_records_total{origin=\"2\",direction=\"in\"} 3";
    let expected = "origin=\"2\",direction=\"in\"".to_owned();
    assert_eq!(parse_record_count(line), Some((expected, 3)));
    assert_eq!(parse_record_count("atoll_replication_records 3"), None);
}
