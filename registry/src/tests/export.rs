//! An export, applied to an empty cluster, gives the same registry, whatever history led to it.

use super::*;
use crate::{Catalog, definition::DefinitionFile};
use proptest::{option, prelude::*, sample::select};
use serde_json::{Value as Json, json};

/// A change of the registry: a file with whether it prunes, or a rollback by some revisions.
#[derive(Debug, Clone)]
enum Step {
    Apply(Json, bool),
    Rollback(u64),
}

fn setting(values: Json) -> impl Strategy<Value = Option<Json>> {
    option::weighted(0.3, select(values.as_array().unwrap().clone()))
}

/// An object that has some of these fields, each with one of its listed values.
fn object(required: Json, optional: Json) -> impl Strategy<Value = Json> {
    let optional = optional.as_object().unwrap().clone();
    let values: Vec<_> = optional.values().cloned().map(setting).collect();
    values.prop_map(move |values| {
        let mut object = required.clone();
        for (field, value) in optional.keys().zip(values) {
            if let Some(value) = value {
                object[field] = value;
            }
        }
        object
    })
}

fn file() -> impl Strategy<Value = Json> {
    let feature = |name: &str| {
        option::weighted(0.8, object(
            json!({ "name": name, "type": "int32" }),
            json!({ "type": ["int64"], "default": [0, 7], "deprecated": [true, false], "name": [format!("new_{name}")], "description": ["text"] }),
        ).prop_map(|mut feature| {
            if let Some(former) = feature["name"].as_str().unwrap().strip_prefix("new_") {
                feature["renamed_from"] = former.into();
            }
            feature
        }))
    };
    let source = object(
        json!({ "name": "sales", "topic": "sales", "region": "eu" }),
        json!({ "key_format": ["long"], "time_zone": ["UTC", "Asia/Tokyo"], "start": ["latest"], "schema": ["\"long\""], "brokers": ["lab"] }),
    );
    let view = object(
        json!({ "name": "stock", "entity": "item" }),
        json!({
            "version": [2], "ttl": ["1h", "none"], "owner": ["me"], "tags": [["core"]],
            "from": [{ "source": "sales", "missing": null, "where": { "kind": ["sale", 3] } }, { "source": "sales", "tombstones": "ignore" }],
        }),
    );
    let service = |name: &str| {
        option::of(object(
            json!({ "name": name, "features": ["stock:*"] }),
            json!({ "features": [["stock:a"], ["stock@1:b", "stock:c"]], "owner": ["me"] }),
        ))
    };
    let features = ["a", "b", "c"].map(feature);
    let services = ["first", "second", "third"].map(service);
    (source, view, features, services).prop_map(|(source, mut view, features, services)| {
        view["features"] = features.into_iter().flatten().collect();
        json!({
            "project": "shop", "entities": [{ "name": "item", "keys": [{ "name": "sku", "type": "int64" }] }],
            "sources": [source], "views": [view], "services": services.into_iter().flatten().collect::<Vec<_>>(),
        })
    })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => (file(), prop::bool::weighted(0.2)).prop_map(|(file, prune)| Step::Apply(file, prune)),
        1 => (1_u64..3).prop_map(Step::Rollback),
    ]
}

fn export(registry: &Registry) -> Option<DefinitionFile> {
    registry.export(registry.project("shop")?)
}

/// What each service returns: the name and type of each column, and the feature that it is read from.
fn served_columns(registry: &Registry) -> Vec<String> {
    let catalog = Catalog::from_registry(registry, &Catalog::default());
    let mut columns = Vec::new();
    for (name, service) in &catalog.project("shop").unwrap().services {
        columns.extend(service.columns.iter().map(|column| {
            let view = column.source.view().unwrap().definition.label();
            format!("{} {} {} {view} {}", name, column.label, column.ty, column.feature)
        }));
    }
    columns
}

proptest! {
    #[test]
    fn export_gives_an_empty_cluster_the_same_registry(steps in prop::collection::vec(step(), 1..8)) {
        let mut registry = empty_registry();
        for step in steps {
            // Some steps are refused, and change nothing.
            match step {
                Step::Apply(file, prune) if parse_yaml("shop.yaml", &file.to_string()).is_ok() => {
                    let _ = apply_with(&mut registry, &file.to_string(), prune);
                }
                Step::Apply(..) => {}
                Step::Rollback(count) => {
                    let revision = registry.revision.0.saturating_sub(count);
                    rollback(&mut registry, revision);
                }
            }
        }
        let exported = export(&registry);
        prop_assume!(exported.is_some());
        let text = serde_json::to_string(&exported).unwrap();
        let mut copy = empty_registry();
        prop_assert_eq!(apply(&mut copy, &text).err(), None, "{}", text);
        prop_assert_eq!(export(&copy), exported);
        prop_assert_eq!(served_columns(&copy), served_columns(&registry));
        prop_assert_eq!(apply_with(&mut registry, &text, true), Ok(Vec::new()));
    }
}
