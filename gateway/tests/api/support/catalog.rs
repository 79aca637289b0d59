//! Small catalogs for tests.

use datapath::catalog::{
    GatewayCatalog, GatewayEntity, GatewayFeature, GatewayJoinKey, GatewayProject,
    GatewayServiceColumn, GatewayView,
};
use proto::{
    id::{EntityId, FeatureId, ProjectId, RegionId, ResidencyId, Revision, SchemaVersion, ViewId},
    name::Name,
    schema::{Column, Combine, RowSchema},
    shard::{EntityDistribution, ShardHashAlgorithm, Sharding},
    types::FeatureType,
    value::TypedValue,
};
use registry::quota::Quota;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

pub fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// The definition of one feature.
#[derive(Clone)]
pub struct Definition {
    pub name: &'static str,
    pub ty: FeatureType,
    pub combine: Combine,
    pub default: Option<TypedValue>,
}

pub fn feature(name: &'static str, ty: &str) -> Definition {
    Definition { name, ty: ty.parse().unwrap(), combine: Combine::Latest, default: None }
}

pub fn with_default(name: &'static str, ty: &str, default: TypedValue) -> Definition {
    Definition { default: Some(default), ..feature(name, ty) }
}

pub fn combined(name: &'static str, ty: &str, combine: Combine) -> Definition {
    Definition { combine, ..feature(name, ty) }
}

pub fn entity(
    id: u32,
    text: &str,
    keys: &[(&str, &str)],
    shard_by: &[usize],
) -> Arc<GatewayEntity> {
    let keys = keys.iter().map(|(key, ty)| {
        let FeatureType::Scalar(ty) = ty.parse().unwrap() else { panic!("a key is a scalar") };
        GatewayJoinKey { name: name(key), ty }
    });
    Arc::new(GatewayEntity {
        id: EntityId(id),
        name: name(text),
        keys: keys.collect(),
        shard_by: shard_by.to_vec(),
        distribution: EntityDistribution::Sharded,
    })
}

pub fn view(
    id: u32,
    text: &str,
    entity: &Arc<GatewayEntity>,
    schema: u16,
    definitions: Vec<Definition>,
) -> GatewayView {
    let columns =
        definitions.iter().map(|feature| Column { ty: feature.ty, combine: feature.combine });
    let schema = RowSchema::new(ViewId(id), SchemaVersion(schema), columns.collect());
    let features: Vec<GatewayFeature> = definitions
        .iter()
        .map(|feature| GatewayFeature {
            categories: Vec::new(),
            name: name(feature.name),
            default: feature.default.as_ref().map(|value| value.encode(feature.ty).unwrap()),
            has_default_for_null: false,
            is_deprecated: false,
        })
        .collect();
    GatewayView {
        kind: Default::default(),
        definition: ViewId(id),
        id: ViewId(id),
        generations: Default::default(),
        role: None,
        name: name(text),
        version: 1,
        entity: Arc::clone(entity),
        ttl: None,
        residency: ResidencyId(0),
        schema: Arc::new(schema),
        feature_ids_by_former_name: Default::default(),
        feature_ids_by_name: features
            .iter()
            .zip(0..)
            .map(|(feature, id)| (feature.name.clone(), FeatureId(id)))
            .collect(),
        features,
    }
}

pub fn catalog(
    revision: u64,
    views: Vec<GatewayView>,
    services: &[(&str, &[&str])],
) -> GatewayCatalog {
    let mut project = GatewayProject {
        removed_views: Vec::new(),
        id: ProjectId(1),
        name: name("shop"),
        quota: Quota::default(),
        entities: BTreeMap::new(),
        views: BTreeMap::new(),
        services: BTreeMap::new(),
        logged_services: BTreeMap::new(),
    };
    for view in views {
        project.entities.insert(view.entity.name.clone(), Arc::clone(&view.entity));
        project.views.entry(view.name.clone()).or_default().push(Arc::new(view));
    }
    for (service, references) in services {
        let references: Vec<String> = references.iter().map(|text| (*text).to_owned()).collect();
        let columns: Vec<GatewayServiceColumn> = project.features(&references).unwrap();
        project.services.insert(name(service), columns);
    }
    GatewayCatalog {
        revision: Revision(revision),
        definitions_revision: Revision(revision),
        expiry_watermarks: BTreeMap::new(),
        sharding: Sharding { shards: 8, seed: 5, algorithm: ShardHashAlgorithm::Xxh3Multiply },
        regions: [("eu", 1), ("us", 2)].map(|(region, id)| (name(region), RegionId(id))).into(),
        projects: [(name("shop"), project)].into(),
        restore_message: None,
        is_secure: false,
    }
}

fn activity() -> Vec<Definition> {
    vec![
        with_default("orders", "int64", TypedValue::Int64(7)),
        feature("spend", "float64"),
        with_default("segment", "string", TypedValue::String("new".into())),
        feature("small", "int32"),
        feature("active", "bool"),
        feature("recent", "list<string>"),
        feature("embedding", "vector<float32, 2>"),
    ]
}

fn views(activity: GatewayView) -> Vec<GatewayView> {
    let item = entity(2, "item", &[("item", "string")], &[0]);
    let pair = entity(3, "customer_item", &[("customer_id", "int64"), ("item", "string")], &[0]);
    vec![
        GatewayView { ttl: Some(Duration::from_secs(3_600)), ..activity },
        view(
            2,
            "popularity",
            &item,
            1,
            vec![
                combined("views", "int64", Combine::Sum),
                feature("price", "float32"),
                feature("code", "bytes"),
                feature("seen", "timestamp"),
            ],
        ),
        view(3, "affinity", &pair, 1, vec![feature("bought", "int64")]),
    ]
}

const SERVICES: &[(&str, &[&str])] = &[(
    "feed",
    &[
        "activity:orders",
        "popularity:views",
        "affinity:bought",
        "activity:spend",
        "popularity:price",
    ],
)];

fn customer() -> Arc<GatewayEntity> {
    entity(1, "customer", &[("customer_id", "int64")], &[0])
}

/// The initial shop: customers, items, and pairs of both.
pub fn shop() -> GatewayCatalog {
    catalog(1, views(view(1, "activity", &customer(), 1, activity())), SERVICES)
}

/// The next revision of the shop: the type of `small` is now int64, and there is a new feature
/// `level` with a default.
pub fn shop_widened() -> GatewayCatalog {
    let mut features = activity();
    features[3].ty = "int64".parse().unwrap();
    features.push(with_default("level", "int32", TypedValue::Int32(3)));
    catalog(2, views(view(1, "activity", &customer(), 2, features)), SERVICES)
}
