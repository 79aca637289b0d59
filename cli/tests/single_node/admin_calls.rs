//! The administrative calls over HTTP.

use serde_json::{Value as Json, json};
use std::{
    io::{self, Write as _},
    net::TcpStream,
};
use test_harness::{http, single_node::SingleNode};

#[test]
fn command_and_http_list_the_same_workers_and_none_has_failed() {
    let node = SingleNode::start();
    let names = |response: &Json| {
        let workers = response["workers"].as_array().unwrap();
        assert!(
            workers.iter().all(|worker| worker["state"] == "running" || worker["state"] == "done"),
            "{response}"
        );
        workers.iter().map(|worker| worker["name"].to_string()).collect::<Vec<_>>()
    };
    let over_http = names(&node.post_ok("/v1/admin/ListWorkers", &json!({})));
    assert!(over_http.contains(&r#""compaction""#.to_owned()), "{over_http:?}");
    let output = node.atoll(&["status", "--workers", "--output", "json"]);
    assert_eq!(names(&serde_json::from_str(&output.stdout).unwrap()), over_http);
}

#[test]
fn change_over_http_takes_effect_and_is_audited() {
    let node = SingleNode::start();
    node.apply("project: lab\nentities: [{ name: thing, keys: [{ name: id, type: int64 }] }]");
    node.post_ok(
        "/v1/admin/SetQuota",
        &json!({ "quota": { "project": "lab", "lookups_per_second": 70 } }),
    );
    let quotas = node.post_ok("/v1/admin/ListQuotas", &json!({})).to_string();
    assert!(quotas.contains(r#""lookups_per_second":70"#), "{quotas}");
    let entry = &node.post_ok("/v1/admin/AuditLog", &json!({ "limit": 1 }))["entries"][0];
    assert_eq!(
        (&entry["method"], &entry["outcome"]),
        (&json!("POST /v1/admin/SetQuota"), &json!("done"))
    );

    // With HTTP/1.0, the body has no chunks.
    let mut stream = TcpStream::connect(("127.0.0.1", node.http_port())).unwrap();
    stream.write_all(b"POST /v1/admin/BackUpPart HTTP/1.0\r\ncontent-length: 0\r\n\r\n").unwrap();
    let pages = io::read_to_string(stream).unwrap();
    let last_page: Json = serde_json::from_str(pages.lines().last().unwrap()).unwrap();
    assert!(last_page["end"].is_object(), "{pages}");
}

#[test]
fn unknown_field_large_request_and_page_of_another_site_are_refused() {
    let node = SingleNode::start();
    let reason = |headers: &str, body: &str| {
        let (_, response) =
            http::post_with(node.http_port(), "/v1/admin/ListSources", headers, body).unwrap();
        response["error"]["reason"].as_str().unwrap_or("none").to_owned()
    };
    assert_eq!(reason("", ""), "none");
    assert_eq!(reason("", r#"{"projects": "lab"}"#), "INVALID_REQUEST");
    assert_eq!(reason("", r#"{"project": "lab", "project": ""}"#), "INVALID_REQUEST");
    assert_eq!(reason("", &" ".repeat(300_000)), "TOO_LARGE");
    assert_eq!(reason("origin: http://localhost\r\n", ""), "none");
    assert_eq!(reason("origin: http://other.example\r\n", ""), "FORBIDDEN");
    assert_eq!(reason("sec-fetch-site: cross-site\r\n", ""), "FORBIDDEN");
}
