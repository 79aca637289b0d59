//! Consistency tokens cover the switch to a view's new rows.

use crate::support::{
    GatewayHarness, START_MICROS,
    catalog::{after_applying, new_registry, to_catalog},
    clients::{ints, lookup},
};
use proto::{
    conversion::value_text::encode_bytes,
    id::{ClusterId, Revision, RowSetId, ViewId},
    token::ConsistencyToken,
};
use registry::{
    Catalog, RegistryCommand, RegistryRequest, generation::GenerationChange, parse_yaml,
};
use serde_json::{Value, json};
use wire::v1;

const DEFINITIONS: &str = "project: shop
entities: [{ name: item, keys: [{ name: id, type: int64 }] }]
views: [{ name: sales, entity: item, features: [{ name: units, type: int64 }] }]";

/// A gateway in which item 1 has 7 units, and the catalog in which an empty generation has replaced that.
async fn gateway_before_a_switch() -> (GatewayHarness, Catalog) {
    let before = after_applying(&[DEFINITIONS]);
    let mut registry = before.registry().clone();
    for change in [
        GenerationChange::Begin { lease_millis: 60_000 },
        GenerationChange::Complete { generation: RowSetId(2), complete_at_millis: 0 },
    ] {
        registry.apply(RegistryCommand {
            idempotency_key: None,
            author: "test".into(),
            at_millis: START_MICROS / 1_000,
            request: RegistryRequest::ChangeGeneration { view: ViewId(1), change },
        });
    }
    let harness = GatewayHarness::with_catalog(before);
    harness.write_rows("sales", json!([{ "id": 1, "units": 7 }])).await;
    (harness, to_catalog(&registry))
}

fn token_with(switch: Option<Revision>) -> Vec<u8> {
    let mut token = ConsistencyToken::default();
    if let Some(switch) = switch {
        token.record_switch(switch);
    }
    token.encode(ClusterId(1))
}

async fn look_up(harness: &GatewayHarness, mut fields: Value) -> Value {
    fields["project"] = "shop".into();
    fields["features"] = json!(["sales:units"]);
    fields["rows"] = json!({ "id": [1] });
    harness.post("/v1/lookup", &fields.to_string()).await.1
}

#[tokio::test]
async fn tokens_of_lookups_and_writes_name_the_last_switch() {
    let (harness, after) = gateway_before_a_switch().await;
    let expected = encode_bytes(&token_with(Some(after.revision())));
    harness.set_catalog(after);
    harness.rows.add_catalog_schemas();
    harness.rows.on_next_read(|_, response| response.token = ConsistencyToken::default());
    assert_eq!(look_up(&harness, json!({})).await["token"], expected);

    let writes = json!([{ "view": "sales", "rows": [{ "id": 1, "units": 8 }] }]);
    let token = encode_bytes(&token_with(None));
    let body = json!({ "project": "shop", "token": token, "writes": writes });
    let (_, response) = harness.post("/v1/write", &body.to_string()).await;
    assert_eq!(response["token"], expected, "{response}");
}

#[tokio::test(start_paused = true)]
async fn gateway_that_has_missed_the_switch_of_a_token_reports_the_old_rows_as_stale() {
    let (harness, after) = gateway_before_a_switch().await;
    let token = encode_bytes(&token_with(Some(after.revision())));
    let refused = look_up(&harness, json!({ "token": token })).await;
    assert_eq!(refused["error"]["reason"], "STALE", "{refused}");
    assert!(refused.to_string().contains("switch to new rows"), "{refused}");

    let served = look_up(&harness, json!({ "token": token, "on_stale": "serve" })).await;
    assert_eq!(served["stale"], true, "{served}");
    assert_eq!(served["features"][0]["values"], json!([7]));
}

#[tokio::test(start_paused = true)]
async fn lookup_waits_for_the_switch_of_its_token_and_then_reads_the_new_rows() {
    let (harness, after) = gateway_before_a_switch().await;
    let token = encode_bytes(&token_with(Some(after.revision())));
    let mut lookup = Box::pin(look_up(&harness, json!({ "token": token })));
    assert!(futures::poll!(&mut lookup).is_pending());
    harness.set_catalog(after);
    let response = lookup.await;
    assert_eq!(response["features"][0]["values"], json!([null]), "{response}");
}

#[tokio::test]
async fn view_that_a_missed_switch_may_have_created_is_stale_instead_of_unknown() {
    let before = after_applying(&[&DEFINITIONS.replace("name: sales", "name: returns")]);
    let token = token_with(Some(Revision(before.revision().0 + 1)));
    let harness = GatewayHarness::with_catalog(before);
    let refused = look_up(&harness, json!({ "token": encode_bytes(&token) })).await;
    assert_eq!(refused["error"]["reason"], "STALE", "{refused}");

    let request = v1::LookupRequest {
        token: token.into(),
        ..lookup(&["sales:units"], vec![], vec![ints("id", &[1])])
    };
    let refused = harness.client().await.lookup(request).await.unwrap_err();
    assert!(refused.message().contains("switch to new rows"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn lookup_with_a_staleness_limit_starts_again_after_a_switch() {
    let (harness, after) = gateway_before_a_switch().await;
    harness.rows.block_reads();
    let mut lookup = Box::pin(look_up(&harness, json!({ "max_staleness": "1s" })));
    assert!(futures::poll!(&mut lookup).is_pending());
    harness.set_catalog(after);
    assert!(futures::poll!(&mut lookup).is_pending());
    harness.rows.resume_reads();
    let response = lookup.await;
    assert_eq!(response["features"][0]["values"], json!([null]), "{response}");
}

#[test]
fn removal_and_new_version_of_a_view_are_switches_but_a_new_view_is_not() {
    let last_switch = |files: &[&str]| {
        let mut registry = new_registry();
        for file in files {
            let request = RegistryRequest::Apply {
                definitions: parse_yaml("shop.yaml", file).unwrap(),
                prune: true,
                expect_revision: None,
                breaking_changes: Default::default(),
                keeps_removed_rows: true,
            };
            let author = "test".into();
            registry.apply(RegistryCommand {
                idempotency_key: None,
                author,
                at_millis: 1,
                request,
            });
        }
        to_catalog(&registry).last_switch().map(|switch| switch.revision.0)
    };
    let renamed = DEFINITIONS.replace("name: sales", "name: returns");
    let next_version = DEFINITIONS.replace(
        "views: [",
        "views: [{ name: sales, version: 2, entity: item, features: [{ name: a, type: bool }] }, ",
    );
    assert_eq!(last_switch(&[DEFINITIONS]), None);
    assert_eq!(last_switch(&[DEFINITIONS, &renamed]), Some(3));
    assert_eq!(last_switch(&[DEFINITIONS, &renamed, DEFINITIONS]), Some(4));
    assert_eq!(last_switch(&[DEFINITIONS, &next_version]), Some(3));

    let (without_view, _) = DEFINITIONS.split_once("views:").unwrap();
    assert_eq!(last_switch(&[DEFINITIONS, without_view]), Some(3));
    assert_eq!(last_switch(&[DEFINITIONS, without_view, DEFINITIONS]), Some(4));
}
