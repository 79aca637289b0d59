//! Generates `docs/reference/metrics.md` from the metrics that a node serves.

use serde_json::json;
use test_harness::{
    http,
    reference_page::{self, format_table},
    single_node::SingleNode,
};

/// The sections of the page. A metric is in the first one that has a part of its name.
const SECTIONS: [(&str, &[&str]); 10] = [
    ("Models and data", &["_model_", "atoll_batch_", "atoll_service_", "atoll_check_"]),
    (
        "Calls",
        &[
            "_requests",
            "_lookup_",
            "_served_",
            "_write_",
            "_calls",
            "_admission_",
            "_pending_",
            "_traces_",
        ],
    ),
    ("Store", &["_store_", "_cache_", "atoll_view_", "_backup_", "_background_"]),
    ("History", &["_history_", "_erasure_", "_window_"]),
    ("Streams", &["atoll_stream_"]),
    ("Kafka topics that feed views", &["_ingest_"]),
    ("Replication within the region", &["_shard", "_in_sync_", "_catch_up_", "_divergent_"]),
    ("Replication between regions", &["_replication_", "_merge_", "_region_"]),
    ("Metadata and clocks", &["_raft_", "_clock_"]),
    ("Process", &["process_", "_build_", "_certificate_", "_worker_"]),
];

/// Only a series shows labels. These metrics may have none on a single node: they need other nodes,
/// other regions, a topic, a stream, a certificate, a backup, a window build, a `freshness`, a `batch`,
/// checks or a model.
const LABELS_WITHOUT_SERIES: [(&str, &[&str]); 33] = [
    ("atoll_batch_overdue_seconds", &["project", "view"]),
    ("atoll_check_failing_features", &["project", "view"]),
    ("atoll_check_violations", &["project", "view", "feature", "check"]),
    ("atoll_model_drift", &["project", "service", "model", "version"]),
    ("atoll_model_drifted_columns", &["project", "service", "model", "version"]),
    ("atoll_service_missing_ratio", &["project", "service", "view"]),
    ("atoll_certificate_expiry_timestamp_seconds", &[]),
    ("atoll_clock_offset_seconds", &["peer"]),
    ("atoll_ingest_lag_seconds", &["source"]),
    ("atoll_ingest_newest_event_age_seconds", &["source"]),
    ("atoll_ingest_records", &["source", "result"]),
    ("atoll_ingest_unserved_rows", &["source", "reason"]),
    ("atoll_merge_conflicts", &["view"]),
    ("atoll_region_calls", &["region", "kind"]),
    ("atoll_region_round_trip_seconds", &["region"]),
    ("atoll_replication_blocked_streams", &["origin", "reason"]),
    ("atoll_replication_link_state", &["origin", "state"]),
    ("atoll_replication_records", &["origin", "direction", "result"]),
    ("atoll_replication_staleness_seconds", &["origin"]),
    ("atoll_shard_messages_ignored", &["reason"]),
    ("atoll_stream_backlog_events", &["project", "stream"]),
    ("atoll_stream_cutoff_timestamp_seconds", &["project", "stream"]),
    ("atoll_stream_duplicates", &["project", "stream"]),
    ("atoll_stream_events", &["project", "stream"]),
    ("atoll_stream_ids", &["project", "stream"]),
    ("atoll_stream_lateness_seconds", &["project", "stream"]),
    ("atoll_stream_newest_event_age_seconds", &["project", "stream"]),
    ("atoll_stream_retractions", &["project", "stream"]),
    ("atoll_view_event_age_seconds", &["project", "view"]),
    ("atoll_view_freshness_seconds", &["project", "view"]),
    ("atoll_view_unmatched_filters", &["project", "view"]),
    ("atoll_backup_age_seconds", &["state"]),
    ("atoll_window_build_age_seconds", &["project", "view"]),
];

#[test]
fn reference_page_is_current() {
    let metrics = scrape_after_requests();
    let mut rows: Vec<_> = metrics.split("# HELP ").skip(1).map(format_metric).collect();
    rows.sort();
    let mut text = String::new();
    for (title, parts) in SECTIONS {
        let is_in_section = |row: &mut [String; 4]| parts.iter().any(|part| row[0].contains(part));
        let section: Vec<_> = rows.extract_if(.., is_in_section).collect();
        let table = format_table(["Metric", "Type", "Labels", "Description"], &section);
        text += &format!("## {title}\n\n{table}");
    }
    assert!(rows.is_empty(), "add these metrics to SECTIONS: {rows:?}");
    reference_page::check("metrics.md", &text);
}

/// The requests create the series whose labels are names of definitions.
fn scrape_after_requests() -> String {
    let node = SingleNode::start();
    node.apply(
        "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64, default: 1 }] }]
",
    );
    let rows = json!([{ "id": 1, "a": 5, "event_time": "2020-01-01T00:00:00Z" }]);
    node.write("state", rows);
    for id in [1, 2] {
        let request = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [id] } });
        node.post_ok("/v1/lookup", &request);
    }
    http::get(node.http_port(), "/metrics").unwrap().1
}

/// `family` has the lines `NAME HELP` and `# TYPE NAME TYPE`, and then its series.
fn format_metric(family: &str) -> [String; 4] {
    let mut lines = family.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
    let listed = LABELS_WITHOUT_SERIES.iter().find(|(metric, _)| *metric == name);
    let labels = match (lines.find(|line| !line.starts_with('#')), listed) {
        (Some(series), _) => parse_labels(series),
        (None, Some((_, labels))) => labels.to_vec(),
        (None, None) => panic!("{name} has no series; add it to LABELS_WITHOUT_SERIES"),
    };
    let labels: Vec<_> = labels.iter().map(|label| format!("`{label}`")).collect();
    let ending = if kind == "counter" { "_total" } else { "" };
    [
        format!("`{name}{ending}`"),
        kind.to_owned(),
        labels.join(", "),
        help.trim_end_matches('.').to_owned(),
    ]
}

/// The first series of a histogram is its sum, which has no label `le`.
fn parse_labels(series: &str) -> Vec<&str> {
    series
        .split(['{', ','])
        .filter_map(|label| label.split_once('='))
        .map(|(label, _)| label)
        .collect()
}
