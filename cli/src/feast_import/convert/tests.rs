//! Converts registries that Feast wrote, including objects that Atoll does not support.

use super::*;
use crate::feast_import::registry::{
    FeastEntity, FeatureService, FeatureView, Field, OnDemandSpec, OnDemandView,
};
use prost::Message as _;

/// The registry of `deploy/dev/feast/repo`, written by the pinned version of Feast.
/// `deploy/dev/feast/record.sh` creates it again.
const REGISTRY: &[u8] = include_bytes!("../../../tests/feast/registry.db");

/// The registry of `deploy/dev/feast/shapes`.
const SHAPES: &[u8] = include_bytes!("../../../tests/feast/shapes.db");

fn recorded_registry() -> FeastRegistry {
    FeastRegistry::decode(REGISTRY).unwrap()
}

/// Feast's numbers of the scalar types. An array has the number of its elements plus 10.
const SCALAR_TYPES: [(&str, i32); 8] = [
    ("Bytes", 1),
    ("String", 2),
    ("Int32", 3),
    ("Int64", 4),
    ("Float64", 5),
    ("Float32", 6),
    ("Bool", 7),
    ("UnixTimestamp", 8),
];

#[test]
fn types_are_converted_as_the_documented_table_says() {
    let page = include_str!("../../../../docs/how-to/from-feast.md");
    let mut expected = Vec::new();
    for (name, number) in SCALAR_TYPES {
        expected.push((format!("| `{name}` | "), number, 0));
        expected.push((format!("| `Array({name})` | "), number + 10, 0));
    }
    expected.push(("| `Array(Float32)`, `vector_length=2` | ".to_owned(), 16, 2));
    let mut row_count = 0;
    for (start, value_type, vector_length) in expected {
        let field = Field { value_type, vector_length, ..Field::default() };
        let ty = feature_type(&field).unwrap();
        if let Some(row) = page.lines().find_map(|line| line.strip_prefix(&start)) {
            assert!(row.starts_with(&format!("`{ty}` | ")), "{start}{row}");
            row_count += 1;
        }
    }
    assert_eq!(row_count, 11);
}

#[test]
fn feast_registry_is_converted_to_valid_definitions() {
    let imported = convert(recorded_registry(), "shop");
    let yaml = serde_saphyr::to_string(&imported.definitions).unwrap();
    let files = registry::parse_yaml("defs.yaml", &yaml).unwrap();
    assert_eq!(files.len(), 1, "{yaml}");
    let json = serde_json::to_value(&imported.definitions).unwrap();
    let find = |list: &str, name: &str| -> Value {
        json[list].as_array().unwrap().iter().find(|object| object["name"] == name).unwrap().clone()
    };
    let activity = find("views", "customer_activity");
    assert_eq!(
        (&activity["ttl"], &activity["owner"], &activity["tags"]),
        (
            &json!("30d"),
            &json!("growth@shop.example"),
            &json!(["core=yes", "feast:name=customer_activity"])
        )
    );
    assert_eq!(
        activity["features"][0],
        json!({ "name": "orders_30d", "type": "int64", "description": "orders in the last 30 days" })
    );
    assert_eq!(find("views", "item_popularity")["ttl"], "1h");
    assert_eq!(find("views", "every_type").get("ttl"), None);
    let types = find("views", "every_type")["features"].clone();
    let types: Vec<&str> =
        types.as_array().unwrap().iter().map(|one| one["type"].as_str().unwrap()).collect();
    let expected = [
        "bool",
        "int32",
        "int64",
        "float32",
        "float64",
        "string",
        "bytes",
        "timestamp",
        "list<bool>",
        "list<int32>",
        "list<int64>",
        "list<float32>",
        "list<float64>",
        "list<string>",
    ];
    assert_eq!(types, expected);
    assert_eq!(
        find("entities", "customer_item")["keys"],
        json!([{ "name": "customer_id", "type": "int64" }, { "name": "stock_code", "type": "string" }])
    );
    assert_eq!(find("entities", "customer")["description"], "who buys");
    let service = find("services", "recommendations_v1");
    assert_eq!(service["features"].as_array().unwrap().len(), 4);
    assert_eq!(imported.notes.len(), 1, "{:?}", imported.notes);
    assert!(imported.notes[0].contains("customer and item"), "{:?}", imported.notes);
}

#[test]
fn objects_of_other_projects_are_not_imported() {
    let imported = convert(recorded_registry(), "other");
    let json = serde_json::to_value(&imported.definitions).unwrap();
    assert_eq!(json, json!({ "project": "other", "entities": [], "views": [], "services": [] }));
}

/// Objects that cannot be converted completely.
fn unsupported_objects() -> FeastRegistry {
    let field =
        |name: &str, value_type| Field { name: name.into(), value_type, ..Default::default() };
    let view = |name: &str, entities: &[&str], features: Vec<Field>| FeatureView {
        spec: Some(ViewSpec {
            name: name.into(),
            project: "shop".into(),
            entities: entities.iter().map(|entity| (*entity).to_owned()).collect(),
            features,
            stream_source: Some(DataSource { name: "clicks".into(), ..Default::default() }),
            ..Default::default()
        }),
        meta: None,
    };
    let user = EntitySpec {
        name: "user".into(),
        project: "shop".into(),
        join_key: "User-Id".into(),
        value_type: 4,
        ..Default::default()
    };
    let service = ServiceSpec {
        name: "model".into(),
        project: "shop".into(),
        features: vec![
            Projection {
                view: "Clicks".into(),
                features: vec![field("a", 4), field("map", 20)],
                alias: "other".into(),
                ..Default::default()
            },
            Projection { view: "global".into(), ..Default::default() },
        ],
        ..Default::default()
    };
    let ratio = OnDemandSpec { name: "ratio".into(), project: "shop".into(), ..Default::default() };
    FeastRegistry {
        entities: vec![FeastEntity { spec: Some(user) }],
        feature_views: vec![
            view("Clicks", &["user"], vec![field("a", 4), field("map", 20)]),
            view("global", &["__dummy"], vec![field("a", 4)]),
        ],
        feature_services: vec![FeatureService { spec: Some(service) }],
        on_demand_feature_views: vec![OnDemandView { spec: Some(ratio) }],
        ..Default::default()
    }
}

#[test]
fn notes_list_everything_that_was_not_imported() {
    let imported = convert(unsupported_objects(), "shop");
    let expected = [
        "feature view \"Clicks\": feature \"map\" was not imported: its type, map, is not supported",
        "join key \"User-Id\" has the name \"user_id\" in Atoll; Feast's clients need no change",
        "feature view \"Clicks\" has the name \"clicks\" in Atoll; Feast's clients need no change",
        "feature view \"Clicks\": push to \"Clicks\" instead of its push source \"clicks\"",
        "feature view \"global\": push to \"global\" instead of its push source \"clicks\"",
        "on-demand feature view \"ratio\" was not imported: Feast's registry does not contain its source code",
        "feature service \"model\" was not imported: it reads \"map\" of \"Clicks\", which was not imported",
    ];
    assert_eq!(imported.notes, expected);
    assert!(imported.definitions.services.is_empty());
    let global = &imported.definitions.views[1];
    assert_eq!((&global["name"], global.get("entity")), (&json!("global"), None));
}

#[test]
fn views_with_one_name_in_atoll_are_both_left_out() {
    let mut registry = unsupported_objects();
    registry.feature_views.truncate(1);
    let mut twin = registry.feature_views[0].clone();
    twin.spec.as_mut().unwrap().name = "clicks".into();
    registry.feature_views.push(twin);
    let imported = convert(registry, "shop");
    assert!(imported.definitions.is_empty());
    let notes = imported.notes.iter().filter(|note| note.contains("also has the name clicks"));
    assert_eq!(notes.count(), 2, "{:?}", imported.notes);
}

/// In alphabetical order, because the order in which `feast apply` writes views is arbitrary.
const NOTES: &[&str] = &[
    on_demand::CAVEATS[0],
    "entities User and item of feature view \"both\" became one entity \"user_item\" with several keys; give it a `part_of` if you erase people",
    "entity \"User\" has the name \"user\" in Atoll; Feast's clients need no change",
    "entity \"User_item\" has the name \"user_item\" in Atoll; Feast's clients need no change",
    "feature \"Count\" has the name \"count\" in Atoll; Feast's clients need no change",
    "feature \"event_time\" has the name \"event_time_\" in Atoll; Feast's clients need no change",
    "feature service \"model\" was not imported: it reads \"profile\" of \"Clicks\", which was not imported",
    "feature service \"nothing\" was not imported: it reads \"only_maps\", which was not imported",
    "feature view \"Clicks\" has the name \"clicks\" in Atoll; Feast's clients need no change",
    "feature view \"Clicks\": feature \"colours\" was not imported: its type, set, is not supported",
    "feature view \"Clicks\": feature \"profile\" was not imported: its type, map, is not supported",
    "feature view \"Clicks\": feature \"session\" was not imported: its type, uuid, is not supported",
    "feature view \"Clicks\": feature \"settings\" was not imported: its type, json, is not supported",
    "feature view \"Clicks\": push to \"Clicks\" instead of its push source \"clicks_push\"",
    "feature view \"only_maps\" was not imported: none of its features could be imported",
    "feature view \"only_maps\": feature \"m\" was not imported: its type, map, is not supported",
    "feature view \"scores\" was not imported: its join key \"score\" has type double, which keys cannot have",
    "join key \"UserId\" has the name \"userid\" in Atoll; Feast's clients need no change",
    "label view \"labels\" was not imported: labels serve training, not lookups",
    "on-demand feature view \"more\" was converted to computed features",
    "project \"OddShapes\" has the name \"oddshapes\" in Atoll; Feast's clients need no change",
    on_demand::CAVEATS[1],
    "the entity of feature view \"pairs\" was named \"user_item_2\", because \"user_item\" has other keys or types",
];

#[test]
fn registry_with_unusual_objects_is_converted() {
    let mut imported = convert(FeastRegistry::decode(SHAPES).unwrap(), "OddShapes");
    imported.notes.sort();
    assert_eq!(imported.notes, NOTES);
    let yaml = serde_saphyr::to_string(&imported.definitions).unwrap();
    registry::parse_yaml("defs.yaml", &yaml).unwrap();
    let json = serde_json::to_value(&imported.definitions).unwrap();
    let expected = json!([
        { "name": "moment", "keys": [{ "name": "at", "type": "timestamp" }] },
        { "name": "user", "keys": [{ "name": "userid", "type": "int64" }], "owner": "me@shop.example" },
        {
            "name": "user_item",
            "keys": [{ "name": "userid", "type": "int64" }, { "name": "sku", "type": "string" }],
        },
        { "name": "user_item_2", "keys": [{ "name": "pair", "type": "string" }] },
    ]);
    assert_eq!(json["entities"], expected);
    let clicks =
        json["views"].as_array().unwrap().iter().find(|view| view["name"] == "clicks").unwrap();
    let expected = json!({
        "name": "clicks", "entity": "user", "ttl": "5400s", "tags": ["core", "feast:name=Clicks"],
        "features": [
            { "name": "count", "type": "int64", "description": "(in Feast: Count)" },
            { "name": "event_time_", "type": "timestamp", "description": "(in Feast: event_time)" },
            { "name": "embedding", "type": "vector<float32, 4>" },
            { "name": "seen", "type": "list<timestamp>" },
        ],
    });
    assert_eq!(*clicks, expected);
    let expected = json!([{
        "name": "more",
        "tags": ["feast:name=more"],
        "features": [],
        "request": [{ "name": "extra", "type": "int64" }],
        "inputs": ["request:extra"],
        "computed": [{ "name": "more", "expression": "request:extra + 1" }],
    }]);
    assert_eq!(json["services"], expected);
}

#[test]
fn alias_and_join_key_map_become_a_role() {
    let mut registry = FeastRegistry::decode(SHAPES).unwrap();
    let services = registry.feature_services.iter_mut().filter_map(|service| service.spec.as_mut());
    let service = services.into_iter().find(|service| service.name == "model").unwrap();
    service.features.retain(|part| part.view == "pairs");
    service.features[0].alias = "Other".into();
    let json = serde_json::to_value(&convert(registry, "OddShapes").definitions).unwrap();
    let role = &json["services"][0]["features"][0];
    assert_eq!(
        (&role["as"], &role["keys"]),
        (&json!("other"), &json!({ "pair": "couple" })),
        "{json}"
    );
    assert!(role["features"].as_str().unwrap().starts_with("pairs:"));
}
