//! A process without the gateway role rejects lookups and writes on every HTTP path.

use crate::support::{GatewayHarness, catalog};
use gateway::{
    ClientTraffic, FeastConfig, GatewayConfig,
    access::{AccessRequirement, Permission},
};

const FRAME: &str = r#"{ "customer_id": [], "orders": [] }"#;

/// Returns a valid body for the endpoint.
fn body(path: &str) -> String {
    if path.ends_with("/get-online-features") {
        r#"{ "entities": { "customer_id": [1] }, "features": ["activity:orders"] }"#.to_owned()
    } else if path.ends_with("/push") {
        format!(r#"{{ "push_source_name": "activity", "df": {FRAME} }}"#)
    } else if path.ends_with("/write-to-online-store") {
        format!(r#"{{ "feature_view_name": "activity", "df": {FRAME} }}"#)
    } else if path.ends_with("/lookup") {
        r#"{ "project": "shop", "features": ["activity:orders"], "rows": { "customer_id": [1] } }"#
            .to_owned()
    } else if path.ends_with("/write") {
        r#"{ "project": "shop", "writes": [] }"#.to_owned()
    } else {
        r#"{ "project": "shop", "view": "activity", "keys": [] }"#.to_owned()
    }
}

#[tokio::test]
async fn no_http_path_serves_rows_without_the_gateway_role() {
    let harness = GatewayHarness::with_settings(
        catalog::shop(),
        GatewayConfig {
            client_traffic: ClientTraffic::Refused,
            feast: FeastConfig { project: Some("shop".to_owned()), ..FeastConfig::default() },
            ..GatewayConfig::default()
        },
    );
    let serves_rows = |requirement: AccessRequirement| {
        matches!(requirement, AccessRequirement::InProject(Permission::Read | Permission::Write))
    };
    let mut checked = 0;
    for endpoint in gateway::http::endpoints() {
        // A node answers administrative calls in each role.
        if !serves_rows(endpoint.requirement) || endpoint.path.starts_with("/v1/admin/") {
            continue;
        }
        checked += 1;
        let path = endpoint.path.replace("{project}", "shop");
        let (status, response) = harness.post(&path, &body(&path)).await;
        assert_eq!(status, 412, "{path}: {response}");
        let text = response.to_string();
        assert!(text.contains("NOT_A_GATEWAY"), "{path}: {text}");
    }
    assert_eq!(
        checked, 9,
        "lookup, write, delete, and the three Feast endpoints on two paths each"
    );
    let (status, _) = harness.get("/v1/status").await;
    assert_eq!(status, 200);
}
