//! Tests the registry through its public interface: definition files are the input, plans and
//! catalogs the output.

mod access;
mod aggregate_functions;
mod aggregates;
mod batch_sources;
mod computed;
mod definitions;
mod erasure_lists;
mod event_ids;
mod expected_revisions;
mod export;
mod feature_order;
mod generations;
mod history;
mod lookup_fields;
mod private_streams;
mod proposals;
mod quota;
mod renames;
mod repeated_requests;
mod replay;
mod restore;
mod roles;
mod rules;
mod schema;
mod sources;
mod stores;
mod stream_fields;
mod streams;

use super::{
    command::{BreakingChanges, RegistryCommand, RegistryOutcome, RegistryRequest},
    parse_yaml,
    plan::OmittedObjects,
    region::{ClusterSettings, Durability, LinkTransport, RegionConfig},
    state::Registry,
};
use proto::{
    format::ClusterFormat,
    id::{ClusterId, Revision},
    name::Name,
    reason::{ErrorReason, RequestError},
    shard::{ShardHashAlgorithm, Sharding},
};

/// A short example of a definition file.
const SHOP: &str = r#"
project: shop
entities:
  - name: customer
    keys: [{ name: customer_id, type: int64 }]
  - name: customer_item
    keys: [{ name: customer_id, type: int64 }, { name: item, type: string }]
    shard_by: [customer_id]
  - name: article
    keys: [{ name: url, type: string }]
    copies: every_node
views:
  - name: activity
    entity: customer
    ttl: 30d
    regions: [eu]
    tags: [core]
    features:
      - { name: orders, type: int32, default: 0, description: "orders in the last 30 days" }
      - { name: views, type: int64, combine: sum }
      - { name: embedding, type: "vector<float32, 4>" }
services:
  - name: model_v1
    features: ["activity:*"]
"#;

fn region(name: &str) -> RegionConfig {
    RegionConfig {
        name: Name::new(name).unwrap(),
        copies: 2,
        min_in_sync: 1,
        durability: Durability::Fsync,
        kafka: None,
        objects: None,
    }
}

fn command(request: RegistryRequest) -> RegistryCommand {
    RegistryCommand {
        idempotency_key: None,
        author: "a person".into(),
        at_millis: 1_700_000_000_000,
        request,
    }
}

fn cluster_creation() -> RegistryCommand {
    let sharding = Sharding { shards: 64, seed: 7, algorithm: ShardHashAlgorithm::Xxh3Multiply };
    let cluster = ClusterSettings {
        id: ClusterId(1),
        name: "shop-prod".into(),
        sharding,
        transport: LinkTransport::Direct,
        max_offset_millis: 500,
        max_future_millis: 300_000,
    };
    command(RegistryRequest::CreateCluster {
        settings: cluster,
        regions: vec![region("eu"), region("us")],
        security: None,
        format: ClusterFormat::EVENT_STREAMS,
    })
}

fn empty_registry() -> Registry {
    let mut registry = Registry::default();
    let outcome = registry.apply(cluster_creation());
    assert!(matches!(outcome, RegistryOutcome::Done { changed: true, .. }), "{outcome:?}");
    registry
}

fn registry_in_format(format: ClusterFormat) -> Registry {
    let mut registry = empty_registry();
    raise_format(&mut registry, format);
    registry
}

fn raise_format(registry: &mut Registry, format: ClusterFormat) {
    registry.apply(command(RegistryRequest::RaiseFormat { format }));
}

fn apply_with(
    registry: &mut Registry,
    yaml: &str,
    prune: bool,
) -> Result<Vec<String>, Vec<RequestError>> {
    let definitions = parse_yaml("shop.yaml", yaml).unwrap();
    let planned = registry
        .plan(&definitions, if prune { OmittedObjects::Remove } else { OmittedObjects::Keep });
    let expect_revision = Some(registry.revision);
    match registry.apply(command(RegistryRequest::Apply {
        definitions,
        prune,
        expect_revision,
        breaking_changes: BreakingChanges::Allowed,
        keeps_removed_rows: true,
    })) {
        RegistryOutcome::Done { plan, .. } => {
            let applied = plan.unwrap();
            assert_eq!(applied, planned, "the plan that was shown is applied");
            Ok(applied.changes.iter().map(ToString::to_string).collect())
        }
        RegistryOutcome::Refused { refusals, .. } => {
            assert_eq!(refusals, planned.refusals);
            Err(refusals)
        }
    }
}

fn apply(registry: &mut Registry, yaml: &str) -> Result<Vec<String>, Vec<RequestError>> {
    apply_with(registry, yaml, false)
}

fn shop_registry() -> Registry {
    let mut registry = empty_registry();
    apply(&mut registry, SHOP).unwrap();
    registry
}

/// Checks that a change is refused for `reason`, with a message that contains all of `words`.
fn check_refused(registry: &mut Registry, yaml: &str, reason: ErrorReason, words: &[&str]) {
    let before = registry.clone();
    let refusals = apply(registry, yaml).unwrap_err();
    assert_eq!(refusals[0].reason, reason, "{refusals:?}");
    for word in words {
        assert!(refusals[0].message.contains(word), "{word:?} is not in {:?}", refusals[0].message);
    }
    assert_eq!(*registry, before, "a refused change changes nothing");
}

fn rollback(registry: &mut Registry, to: u64) -> RegistryOutcome {
    registry.apply(command(RegistryRequest::Rollback {
        target_revision: Revision(to),
        expect_revision: None,
        breaking_changes: BreakingChanges::Allowed,
    }))
}
