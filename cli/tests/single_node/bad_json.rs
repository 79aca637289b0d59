//! Request bodies that are not valid JSON, or not the JSON that the endpoint expects.

use super::bad_requests::NodeWithRow;
use serde_json::json;
use test_harness::{http::post, single_node::check_refusal};

#[test]
fn malformed_json_is_refused_with_line_and_column() {
    let node_with_row = NodeWithRow::new();
    let post_text =
        |path: &str, body: &str| post(node_with_row.node.http_port(), path, body).unwrap();
    for path in ["/v1/lookup", "/v1/write", "/v1/delete", "/v1/registry/plan", "/v1/registry/apply"]
    {
        let (status, response) = post_text(path, "{\n  ,\n}");
        check_refusal(status, &response, 400, "INVALID_REQUEST", &["JSON", "line 2", "column"]);
        let (status, response) = post_text(path, "");
        check_refusal(status, &response, 400, "INVALID_REQUEST", &["JSON"]);
        let (status, response) = post_text(path, "{\n  \"projekt\": \"lab\"\n}");
        check_refusal(status, &response, 400, "INVALID_REQUEST", &["projekt", "line 2"]);
    }
    let (status, response) = post_text(
        "/v1/write",
        r#"{ "project": "lab", "view": "state", "rows": [{ "id": 1, "id": 2 }] }"#,
    );
    check_refusal(status, &response, 400, "INVALID_REQUEST", &["id", "twice"]);
    let (status, response) = post_text("/v1/lookups", "{}");
    check_refusal(status, &response, 404, "INVALID_REQUEST", &["/v1/lookups"]);
    let request =
        json!({ "project": "lab", "view": "state", "rows": [{ "id": 1 }], "request_id": "17" });
    node_with_row.node.expect_refusal("/v1/write", &request, 400, "INVALID_REQUEST", &["7"]);
    node_with_row.check_row_is_unchanged();
}
