//! Small catalogs for tests, which are made by applying definitions to a real registry.

use proto::{
    format::FormatRange,
    id::{ClusterId, ViewId},
    shard::{ShardHashAlgorithm, Sharding},
    time::EventTime,
};
use registry::{
    Catalog, Registry, RegistryCommand, RegistryOutcome, RegistryRequest, parse_yaml,
    region::{ClusterSettings, Durability, LinkTransport, RegionConfig},
};
use serde_json::{Value, json};
use std::sync::Arc;

/// Customers, items, and pairs of both.
const SHOP: &str = r#"
project: shop
entities:
  - { name: customer, keys: [{ name: customer_id, type: int64 }] }
  - { name: item, keys: [{ name: item, type: string }] }
  - name: customer_item
    keys: [{ name: customer_id, type: int64 }, { name: item, type: string }]
    part_of: none
    shard_by: [customer_id]
views:
  - name: activity
    entity: customer
    ttl: 1h
    features:
      - { name: orders, type: int64, default: 7 }
      - { name: spend, type: float64 }
      - { name: segment, type: string, default: new }
      - { name: small, type: int32 }
      - { name: active, type: bool }
      - { name: recent, type: "list<string>" }
      - { name: embedding, type: "vector<float32, 2>" }
      # later features
  - name: popularity
    entity: item
    features:
      - { name: views, type: int64, combine: sum }
      - { name: price, type: float32 }
      - { name: code, type: bytes }
      - { name: seen, type: timestamp }
  - { name: affinity, entity: customer_item, features: [{ name: bought, type: int64 }] }
services:
  - name: feed
    features: ["activity:orders", "popularity:views", "affinity:bought", "activity:spend", "popularity:price"]
  - { name: sizes, features: ["activity:small"] }
"#;

/// The initial shop, at revision 2. Revision 1 created the cluster.
pub fn shop() -> Catalog {
    after_applying(&[SHOP])
}

/// The next revision of the shop: the type of `small` is now int64, and there is a new feature
/// `level` with a default.
pub fn shop_widened() -> Catalog {
    let widened = SHOP
        .replace("small, type: int32", "small, type: int64")
        .replace("# later features", "- { name: level, type: int32, default: 3 }");
    after_applying(&[SHOP, &widened])
}

/// Defines an entity that is sharded by its first join key. Each key is a name and a type.
pub fn entity(name: &str, keys: &[(&str, &str)]) -> Value {
    let definitions: Vec<Value> = keys.iter().map(|(name, ty)| feature(name, ty)).collect();
    json!({ "name": name, "keys": definitions, "shard_by": [keys[0].0] })
}

pub fn feature(name: &str, ty: &str) -> Value {
    json!({ "name": name, "type": ty })
}

pub fn view(name: &str, entity: &Value, features: Vec<Value>) -> Value {
    json!({ "name": name, "entity": entity["name"], "features": features })
}

/// The text of a definition file for the project `shop`.
pub fn definitions(entities: &[Value], views: &[Value], services: &[(&str, &[&str])]) -> String {
    let services: Vec<Value> = services
        .iter()
        .map(|(name, features)| json!({ "name": name, "features": features }))
        .collect();
    json!({ "project": "shop", "entities": entities, "views": views, "services": services })
        .to_string()
}

pub fn catalog(entities: &[Value], views: &[Value], services: &[(&str, &[&str])]) -> Catalog {
    after_applying(&[definitions(entities, views, services)])
}

/// The catalog of a new cluster, after each of these files was applied in turn.
pub fn after_applying(files: &[impl AsRef<str>]) -> Catalog {
    let mut registry = new_registry();
    for file in files {
        apply_yaml(&mut registry, file.as_ref());
    }
    to_catalog(&registry)
}

/// Sets the expiry watermark of the first view, whatever its retention would allow.
pub fn with_expiry_watermark(catalog: &Catalog, watermark: EventTime) -> Catalog {
    let mut registry = catalog.registry().clone();
    Arc::make_mut(registry.views.get_mut(&ViewId(1)).unwrap()).expiry_watermark = watermark;
    to_catalog(&registry)
}

pub fn to_catalog(registry: &Registry) -> Catalog {
    Catalog::from_registry(registry, &Catalog::default())
}

/// A cluster with eight shards, and the regions `eu` and `us`.
pub fn new_registry() -> Registry {
    let settings = ClusterSettings {
        id: ClusterId(1),
        name: "test".into(),
        sharding: Sharding { shards: 8, seed: 5, algorithm: ShardHashAlgorithm::Xxh3Multiply },
        transport: LinkTransport::Direct,
        max_offset_millis: 500,
        max_future_millis: 300_000,
    };
    let region = |name: &str| RegionConfig {
        name: name.parse().unwrap(),
        copies: 2,
        min_in_sync: 1,
        durability: Durability::Fsync,
        kafka: None,
        objects: None,
    };
    let mut registry = Registry::default();
    let request = RegistryRequest::CreateCluster {
        settings,
        regions: vec![region("eu"), region("us")],
        security: None,
        format: FormatRange::SUPPORTED.newest,
    };
    apply(&mut registry, request);
    registry
}

pub fn apply(registry: &mut Registry, request: RegistryRequest) {
    let outcome = registry.apply(RegistryCommand {
        idempotency_key: None,
        author: "test".into(),
        at_millis: super::START_MICROS / 1_000,
        request,
    });
    assert!(matches!(outcome, RegistryOutcome::Done { changed: true, .. }), "{outcome:?}");
}

pub fn apply_yaml(registry: &mut Registry, text: &str) {
    let request = RegistryRequest::Apply {
        definitions: parse_yaml("shop.yaml", text).unwrap(),
        prune: false,
        expect_revision: None,
        breaking_changes: Default::default(),
        keeps_removed_rows: true,
    };
    apply(registry, request);
}
