//! Compares the published JSON Schema with the parser. The schema accepts every file that the
//! parser accepts, and refuses all errors that a schema can express.

use super::{SHOP, parse_yaml};
use crate::definition::json_schema;
use jsonschema::Validator;
use serde_json::Value;

fn validator() -> Validator {
    jsonschema::validator_for(&json_schema()).unwrap()
}

fn documents(yaml: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(yaml).unwrap()
}

#[track_caller]
fn check_accepted(validator: &Validator, yaml: &str) {
    parse_yaml("accepted.yaml", yaml).unwrap();
    for document in documents(yaml) {
        if let Err(error) = validator.validate(&document) {
            panic!("the schema refuses a valid file: {error} in\n{yaml}");
        }
    }
}

#[track_caller]
fn check_refused(validator: &Validator, yaml: &str) {
    assert!(parse_yaml("refused.yaml", yaml).is_err(), "the parser accepts: {yaml}");
    let documents = documents(yaml);
    let is_accepted = documents.iter().all(|document| validator.is_valid(document));
    assert!(!is_accepted, "the schema accepts: {yaml}");
}

/// Returns a definition file with one view that contains `line`.
fn view(line: &str) -> String {
    format!(
        "project: p\nentities: [{{ name: e, keys: [{{ name: k, type: int64 }}] }}]\nviews:\n  - name: v\n    \
         entity: e\n    {line}\n    features: [{{ name: f, type: int64 }}]\n"
    )
}

fn feature(text: &str) -> String {
    view("version: 1").replace("{ name: f, type: int64 }", text)
}

fn service(text: &str) -> String {
    format!("{}services: [{text}]\n", view("version: 1"))
}

/// Returns a definition file with one source.
fn source(text: &str) -> String {
    format!("project: p\nsources: [{text}]\n")
}

#[test]
fn published_schema_is_current() {
    let published = include_str!("../../../docs/reference/definitions.schema.json");
    let present = serde_json::to_string_pretty(&json_schema()).unwrap();
    assert!(
        published.trim_end() == present,
        "docs/reference/definitions.schema.json is outdated; replace it with:\n{present}\n"
    );
}

#[test]
fn reference_explains_every_key_of_a_definition_file() {
    let page = include_str!("../../../docs/reference/definitions.md");
    let schema = json_schema();
    let definitions = schema["$defs"].as_object().unwrap().values();
    for properties in definitions.filter_map(|definition| definition["properties"].as_object()) {
        for key in properties.keys() {
            assert!(
                page.contains(&format!("`{key}`")),
                "docs/reference/definitions.md does not explain the key {key}"
            );
        }
    }
}

const EXAMPLES: [(&str, &str); 7] = [
    ("activity", include_str!("../../../examples/shop/activity.yaml")),
    ("computed activity", include_str!("../../../examples/stream/activity.yaml")),
    ("articles", include_str!("../../../examples/shop/articles.yaml")),
    ("customers", include_str!("../../../examples/shop/customers.yaml")),
    ("items", include_str!("../../../examples/shop/items.yaml")),
    ("services", include_str!("../../../examples/shop/services.yaml")),
    ("purchases", include_str!("../../../examples/stream/purchases.yaml")),
];

#[test]
fn every_example_validates() {
    let validator = validator();
    for (name, text) in EXAMPLES {
        let head = "# yaml-language-server: $schema=../../docs/reference/definitions.schema.json";
        assert!(text.starts_with(head), "{name} names no schema");
        check_accepted(&validator, text);
    }
}

#[test]
fn accepted_files_match_the_schema() {
    let validator = validator();
    check_accepted(&validator, SHOP);
    for line in [
        "ttl: none",
        "ttl: 1500ms",
        "ttl: 1h30m",
        "purge_after: 7d",
        "purge_after: 1.5d",
        "order_by: write_time",
        "max_late: 1h",
        "regions: all",
        "regions: [eu, us]",
        "remote_reads: cache",
        "owner: somebody",
        "owner: null",
        "description: \"\"",
        "tags: [a, b]",
        "freshness: 10m",
        "version: 65535",
        "from: { source: s }",
        "from: { source: s, event_time: { field: a.ts, unit: ms }, keys: { k: id }, features: { f: \"a b\" } }",
        "from: { source: s, nulls: absent, tombstones: ignore }",
    ] {
        check_accepted(&validator, &view(line));
    }
    for text in [
        "{ name: s, topic: Shop.activity-v1 }",
        "{ name: s, topic: t, region: eu, brokers: Main, format: avro, registry: r, schema: \"{}\", start: 2026-11-20T10:00:00Z }",
    ] {
        check_accepted(&validator, &source(text));
    }
    for text in [
        "{ name: f, type: \"list<string>\", default: [a, b] }",
        "{ name: f, type: \"vector<float16, 2>\", default: [0.5, 1] }",
        "{ name: f, type: float64, default: null }",
        "{ name: f, type: float64, default: \"NaN\" }",
        "{ name: f, type: bool, default: true, deprecated: true, description: x }",
        "{ name: f, type: timestamp, combine: max }",
    ] {
        check_accepted(&validator, &feature(text));
    }
    for text in [
        "{ name: s, features: [\"v:*\"] }",
        "{ name: s, inputs: ['v:f'], computed: [{ name: c, expression: 'v:f', default: 0 }] }",
        "{ name: s, features: ['v:f'], request: [{ name: r, type: 'vector<int8, 2>' }] }",
        "{ name: s, features: ['v:f', { features: 'v:f', as: r, keys: { k: 'v:f' } }] }",
        "{ name: s, features: [\"v@1:f\"], owner: me, tags: [a], description: d }",
        "{ name: s, features: [\"v:*\"], columns: [\"v@1:f\"] }",
    ] {
        check_accepted(&validator, &service(text));
    }
}

#[test]
fn refused_files_do_not_match_the_schema() {
    let validator = validator();
    for line in [
        "tlt: 30d",
        "ttl: 30 days",
        "ttl: 30",
        "ttl: 1h30",
        "purge_after: none",
        "order_by: time",
        "version: 0",
        "version: 65536",
        "version: one",
        "regions: []",
        "regions: some",
        "regions: [Eu]",
        "remote_reads: store",
        "owner: [a]",
        "tags: core",
        "tags: [\"\"]",
        "tags: [a, a]",
        "from: s",
        "from: { source: s, nulls: zero }",
        "from: { source: s, event_time: { field: ts, unit: min } }",
    ] {
        check_refused(&validator, &view(line));
    }
    for text in [
        "{ name: s }",
        "{ name: s, topic: \"a b\" }",
        "{ name: s, topic: t, format: xml }",
        "{ name: s, topic: t, start: yesterday }",
    ] {
        check_refused(&validator, &source(text));
    }
    for text in [
        "{ name: F, type: int64 }",
        "{ name: event_time, type: int64 }",
        "{ name: f }",
        "{ type: int64 }",
        "{ name: f, type: int }",
        "{ name: f, type: \"list<list<int64>>\" }",
        "{ name: f, type: \"vector<float64, 3>\" }",
        "{ name: f, type: \"vector<int8, 0>\" }",
        "{ name: f, type: int64, combine: mean }",
        "{ name: f, type: int64, deprecated: 1 }",
        "{ name: f, type: string, default: { a: b } }",
        "",
    ] {
        check_refused(&validator, &feature(text));
    }
    for text in [
        "{ name: s }",
        "{ name: s, features: [] }",
        "{ name: s, inputs: ['v:f'], computed: [] }",
        "{ name: s, computed: [{ name: c }] }",
        "{ name: s, features: ['v:f'], request: [{ name: r, type: 'list<int64>' }] }",
        "{ name: s, features: [{ features: 'v:f', as: r, keys: { k: 'v@1:f' } }] }",
        "{ name: s, features: [\"v\"] }",
        "{ name: s, features: [\"v@0:f\"] }",
        "{ name: s, features: [\"v:f\", \"v:f\"] }",
        "{ name: s, features: [\"v:*\"], columns: [\"v:f\"] }",
        "{ name: s, features: [\"v:*\"], columns: [\"v@1:*\"] }",
    ] {
        check_refused(&validator, &service(text));
    }
    for text in [
        "project: P\n",
        "project: [p]\n",
        "project: p\nentity: []\n",
        "project: p\nentities: [{ name: e, keys: [] }]\n",
        "project: p\nentities: [{ name: e, keys: [{ name: k, type: float64 }] }]\n",
        "project: p\nentities: [{ name: e, keys: [{ name: k, type: int64 }], copies: two }]\n",
        "project: p\nentities: [{ name: e, keys: [{ name: k, type: int64 }], shard_by: [] }]\n",
        "project: p\nentities: [{ name: e, keys: [{ name: k, type: int64 }], shard_by: [k, k] }]\n",
        "[]\n",
    ] {
        check_refused(&validator, text);
    }
}
