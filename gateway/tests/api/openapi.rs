//! Checks that `/openapi.json` describes exactly the endpoints that are served.

use crate::support::{GatewayHarness, openapi};
use gateway::access::AccessRequirement;
use proto::reason::ErrorReason;
use serde_json::{Value, json};

#[tokio::test]
async fn api_description_is_served_and_lists_every_route_once() {
    let harness = GatewayHarness::new();
    let (status, text) = harness.get("/openapi.json").await;
    let document: Value = serde_json::from_str(&text).unwrap();
    assert_eq!((status, &document["openapi"]), (200, &json!("3.1.0")));
    let endpoints = gateway::http::endpoints();
    let paths = document["paths"].as_object().unwrap().values();
    let operation_count: usize = paths.map(|item| item.as_object().unwrap().len()).sum();
    assert_eq!(operation_count, endpoints.len());
    for endpoint in endpoints {
        let operation = &document["paths"][endpoint.path][endpoint.method.to_lowercase()];
        assert!(operation["operationId"].is_string(), "{}", endpoint.path);
    }
}

/// The API description states the same access requirements that the gateway enforces.
#[test]
fn operations_document_their_access_requirements_and_errors() {
    for endpoint in gateway::http::endpoints() {
        let operation = openapi::operation(endpoint.method, endpoint.path).unwrap();
        let is_open = endpoint.requirement == AccessRequirement::Open;
        let expected_security = if is_open { json!([]) } else { json!([{ "token": [] }]) };
        assert_eq!(operation["security"], expected_security, "{}", endpoint.path);
        for status in ["401", "403"] {
            let error_response = &operation["responses"][status];
            assert_eq!(error_response.is_null(), is_open, "{} {status}", endpoint.path);
            if !is_open {
                let schema = &error_response["content"]["application/json"]["schema"];
                assert_eq!(schema["$ref"], "#/components/schemas/Error");
            }
        }
    }
    let schemes = &gateway::http::document()["components"]["securitySchemes"];
    assert_eq!(schemes["token"]["scheme"], "bearer");
}

#[test]
fn every_error_reason_is_documented() {
    let document = gateway::http::document();
    let documented =
        &document["components"]["schemas"]["ErrorDetails"]["properties"]["reason"]["enum"];
    let all: Vec<&str> = ErrorReason::ALL.iter().map(|reason| reason.as_str()).collect();
    assert_eq!(documented, &json!(all));
}

#[tokio::test]
async fn every_documented_endpoint_is_served() {
    let harness = GatewayHarness::new();
    for endpoint in gateway::http::endpoints() {
        let path = endpoint.path.replace("{project}", "shop").replace("{name}", "activity");
        let (status, text) = match endpoint.method {
            "GET" => harness.get(&path).await,
            _ => {
                let (status, response) = harness.post(&path, "{}").await;
                (status, response.to_string())
            }
        };
        assert!(status != 405 && !text.contains("there is no endpoint at /"), "{path}: {text}");
    }
}

#[test]
fn every_example_matches_its_schema() {
    let mut count = 0;
    let mut check = |content: &Value| {
        let Some(examples) = content["examples"].as_object() else {
            return;
        };
        for example in examples.values() {
            count += 1;
            let violations = openapi::violations(&content["schema"], &example["value"]);
            assert_eq!(violations, Vec::<String>::new(), "{example}");
        }
    };
    for endpoint in gateway::http::endpoints() {
        let operation = openapi::operation(endpoint.method, endpoint.path).unwrap();
        check(&operation["requestBody"]["content"]["application/json"]);
        check(&operation["responses"]["200"]["content"]["application/json"]);
    }
    assert!(count >= 12, "{count}");
}

#[test]
fn undocumented_fields_and_statuses_fail_the_check() {
    let check_exchange = |sent: &'static str, status: u16, response: &'static str| {
        std::panic::catch_unwind(|| {
            openapi::check("POST", "/v1/registry/apply", sent, status, response);
        })
    };
    let sent = r#"{"files": []}"#;
    let response = r#"{"revision": 1, "changes": []}"#;
    check_exchange(sent, 200, response).unwrap();
    check_exchange(sent, 202, response).unwrap_err();
    check_exchange(sent, 200, r#"{"revision": 1, "changes": [], "more": 1}"#).unwrap_err();
    check_exchange(sent, 200, r#"{"revision": 1}"#).unwrap_err();
    check_exchange(r#"{"files": [], "more": 1}"#, 200, response).unwrap_err();
    check_exchange(sent, 404, r#"{"error": {"code": "NOT_FOUND"}}"#).unwrap_err();
}

#[tokio::test]
async fn cluster_endpoints_return_the_cluster_state() {
    let harness = GatewayHarness::new();
    let get_json = async |path: &str| -> Value {
        let (status, text) = harness.get(path).await;
        assert_eq!(status, 200, "{text}");
        serde_json::from_str(&text).unwrap()
    };
    let status = get_json("/v1/status").await;
    assert_eq!(
        (&status["cluster_name"], &status["warnings"][0]),
        (&json!("shop-prod"), &json!("1 voter"))
    );
    assert_eq!(get_json("/v1/shards").await["shards"][0]["committed"], 7);
    let topology = get_json("/v1/topology").await;
    assert_eq!(topology["regions"][0]["state"], "active");
    assert_eq!(topology["gateways"][0]["node"], "eu-1");
    let lag = get_json("/v1/lag").await;
    assert_eq!(lag["origins"], json!({ "eu": "0.25s", "us": null }));
    assert_eq!(lag["links"]["us"]["shards"]["replay"], 1);
}
