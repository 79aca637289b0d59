//! The names of metrics that dashboards and alerts use.

use serde_json::json;
use test_harness::{http, single_node::SingleNode};

#[test]
fn metrics_have_the_names_that_dashboards_use() {
    let node = SingleNode::start();
    node.apply(
        "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64, default: 1 }] }]
",
    );
    node.write("state", json!([{ "id": 1, "a": 5 }]));
    let lookup_request =
        json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [1, 2] } });
    node.post_ok("/v1/lookup", &lookup_request);
    let (status, text) = http::get(node.http_port(), "/metrics").unwrap();
    assert_eq!(status, 200);
    for line in [
        r#"atoll_requests_total{method="lookup",code="OK"} 1"#,
        r#"atoll_lookup_values_total{status="PRESENT"} 1"#,
        r#"atoll_lookup_values_total{status="NOT_FOUND"} 1"#,
        r#"atoll_lookup_duration_seconds_count{project="lab",service=""} 1"#,
        "atoll_write_duration_seconds_count",
        "atoll_lookup_rows_count",
        "atoll_lookup_defaults_total",
        r#"atoll_lookup_hedges_total{result="won"} 0"#,
        "atoll_write_rows_total",
        r#"atoll_store_bytes{kind="live"}"#,
        "atoll_store_index_bytes ",
        r#"atoll_store_rows_read_total{tier="memory"} 1"#,
        r#"atoll_store_rows_read_total{tier="page_cache"} 0"#,
        r#"atoll_store_rows_read_total{tier="disk"} 0"#,
        "atoll_cache_evictions_total 0",
        r#"atoll_store_rows_read_total{tier="absent"} "#,
        r#"atoll_store_io_bytes_total{op="read"} "#,
        r#"atoll_store_io_bytes_total{op="write"} "#,
        "atoll_store_compaction_bytes_total 0",
        r#"atoll_catch_up_bytes_total{way="snapshot"} 0"#,
        r#"atoll_raft_is_leader{group="global"} 1"#,
        r#"atoll_raft_is_leader{group="region local"} 1"#,
        r#"atoll_raft_revision{group="global"} "#,
        r#"atoll_shard_role{role="primary"} 68"#,
        r#"atoll_shard_role{role="stopped"} 0"#,
        "atoll_in_sync_replicas 1",
        r#"atoll_replication_staleness_seconds{origin="local"} "#,
        "# TYPE atoll_replication_link_state gauge",
        "atoll_replication_outbox_bytes 0",
        "atoll_build_info",
    ] {
        let exists = text.lines().any(|metric| metric.starts_with(line));
        assert!(exists, "no line begins with {line}\n{text}");
    }
}

#[test]
fn served_value_ages_and_write_rejections_are_counted() {
    let node = SingleNode::start();
    node.apply(
        "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64 }] }]
",
    );
    let old_rows = json!([{ "id": 1, "a": 5, "event_time": "2020-01-01T00:00:00Z" }]);
    node.write("state", old_rows);
    let rows = json!([
        { "id": 2, "a": 5, "event_time": "2200-01-01T00:00:00Z" },
        { "id": 3, "a": 6, "event_time": "2200-01-01T00:00:00Z" },
    ]);
    let write_request = json!({ "project": "lab", "view": "state", "rows": rows });
    let (status, response) = node.post("/v1/write", &write_request);
    assert_eq!((status, &response["rejected"][0]["reason"]), (400, &json!("EVENT_TIME_IN_FUTURE")));
    let lookup_request =
        json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [1] } });
    // The gateway measures the first of every eight lookups.
    for _ in 0..9 {
        node.post_ok("/v1/lookup", &lookup_request);
    }
    let (_, text) = http::get(node.http_port(), "/metrics").unwrap();
    for line in [
        r#"atoll_write_rejections_total{reason="EVENT_TIME_IN_FUTURE"} 2"#,
        r#"atoll_served_value_age_seconds_count{project="lab",view="state"} 2"#,
        // The value is older than a month, which is the limit of the largest bucket.
        r#"atoll_served_value_age_seconds_bucket{le="2592000.0",project="lab",view="state"} 0"#,
    ] {
        assert!(text.lines().any(|metric| metric == line), "no line {line}\n{text}");
    }
}
