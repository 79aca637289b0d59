//! The JSON Schemas of the fields in definition files, with the rules that a schema can express.
//!
//! `validate` and `planner` check the others: duplicate names, defaults that do not fit their types,
//! references to missing objects. Tests compare the schema with the parser.

use aggregate::AggregateFunction;
use proto::limits::{FEATURES_PER_LOOKUP, KEYS_PER_ENTITY, NAME_BYTES, REGIONS};
use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::json;

pub(super) const MAX_LABEL_BYTES: usize = 256;
pub(super) const MAX_FORMER_NAMES: usize = 16;
/// Each response with columns lists them.
pub(super) const MAX_CATEGORIES: usize = 1_024;
pub(super) const MAX_TAGS: usize = 32;
/// The limit of Kafka for the name of a topic.
pub(super) const TOPIC_BYTES: usize = 249;
/// This leaves room for the suffix of a restored copy.
pub(super) const DEAD_LETTER_TOPIC_BYTES: usize = 200;
const SCALARS: &str = "bool|int32|int64|float32|float64|string|bytes|timestamp";
const VECTORS: &str = "vector< *(float32|float16|int8) *, *[1-9][0-9]{0,4} *>";

fn name_pattern() -> String {
    format!("[a-z][a-z0-9_]{{0,{}}}", NAME_BYTES - 1)
}

pub(super) fn name(_: &mut SchemaGenerator) -> Schema {
    let pattern = format!("^{}$", name_pattern());
    json_schema!({ "type": "string", "pattern": pattern, "not": { "const": "event_time" } })
}

pub(super) fn list(items: &Schema, min_items: usize, max_items: usize) -> Schema {
    json_schema!({ "type": "array", "items": items, "minItems": min_items, "maxItems": max_items })
}

fn or_null(schema: &Schema) -> Schema {
    json_schema!({ "anyOf": [schema, { "type": "null" }] })
}

pub(super) fn key_type(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": ["bool", "int32", "int64", "string", "bytes", "timestamp"] })
}

pub(super) fn scalar_type(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": SCALARS.split('|').collect::<Vec<_>>() })
}

pub(super) fn categories(_: &mut SchemaGenerator) -> Schema {
    let category = json_schema!({ "type": "string", "maxLength": MAX_LABEL_BYTES });
    let mut categories = list(&category, 1, MAX_CATEGORIES);
    categories.insert("uniqueItems".into(), json!(true));
    or_null(&categories)
}

pub(super) fn shard_by(generator: &mut SchemaGenerator) -> Schema {
    let mut names = list(&name(generator), 1, KEYS_PER_ENTITY);
    names.insert("uniqueItems".into(), json!(true));
    or_null(&names)
}

pub(super) fn former_names(generator: &mut SchemaGenerator) -> Schema {
    let name = name(generator);
    json_schema!({ "anyOf": [name, list(&name, 0, MAX_FORMER_NAMES)] })
}

pub(super) fn column_types(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object", "additionalProperties": feature_type(generator) })
}

pub(super) fn copies(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": ["sharded", "every_node"] })
}

pub(super) fn order_by(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": ["event_time", "write_time", null] })
}

pub(super) fn combine(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": ["latest", "sum", "min", "max", null] })
}

pub(super) fn aggregate_function(_: &mut SchemaGenerator) -> Schema {
    let functions: Vec<_> = AggregateFunction::all().map(Some).chain([None]).collect();
    json_schema!({ "enum": functions })
}

pub(super) fn fraction(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": ["number", "null"], "minimum": 0, "maximum": 1 })
}

pub(super) fn conditions(_: &mut SchemaGenerator) -> Schema {
    let values = json!({
        "type": ["string", "number", "boolean", "array", "null"],
        "items": { "type": ["string", "number", "boolean"] },
    });
    let comparisons = json!({
        "type": "object",
        "propertyNames": { "enum": ["=", "!=", "<", "<=", ">", ">="] },
        "additionalProperties": values,
    });
    json_schema!({ "type": "object", "additionalProperties": { "anyOf": [values, comparisons] } })
}

pub(super) fn ratio(generator: &mut SchemaGenerator) -> Schema {
    or_null(&list(&name(generator), 2, 2))
}

pub(super) fn feature_type(_: &mut SchemaGenerator) -> Schema {
    let pattern = format!("^({SCALARS}|list< *({SCALARS}) *>|{VECTORS})$");
    json_schema!({ "type": "string", "pattern": pattern })
}

pub(super) fn request_type(_: &mut SchemaGenerator) -> Schema {
    let pattern = format!("^({SCALARS}|{VECTORS})$");
    json_schema!({ "type": "string", "pattern": pattern })
}

pub(super) fn version(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "integer", "minimum": 1, "maximum": u16::MAX, "default": 1 })
}

/// A text of this pattern, alone or with a role.
fn reference(pattern: &str, generator: &mut SchemaGenerator) -> Schema {
    let text = json_schema!({ "type": "string", "pattern": pattern });
    let name = name(generator);
    let column_pattern = format!("^{0}:{0}$", name_pattern());
    let source = json_schema!({ "anyOf": [name, { "type": "string", "pattern": column_pattern }] });
    let keys =
        json_schema!({ "type": "object", "propertyNames": name, "additionalProperties": source });
    json_schema!({ "anyOf": [text, {
        "type": "object",
        "properties": { "features": text, "as": name, "keys": keys },
        "required": ["features", "as"],
        "additionalProperties": false,
    }] })
}

pub(super) fn references(generator: &mut SchemaGenerator) -> Schema {
    let name = name_pattern();
    let pattern = format!("^{name}(@[1-9][0-9]{{0,4}})?:(\\*|{name})$");
    let mut references = list(&reference(&pattern, generator), 0, FEATURES_PER_LOOKUP);
    references.insert("uniqueItems".into(), json!(true));
    references
}

pub(super) fn columns(generator: &mut SchemaGenerator) -> Schema {
    let name = name_pattern();
    let pattern = format!("^{name}@[1-9][0-9]{{0,4}}:{name}$");
    or_null(&list(&reference(&pattern, generator), 0, FEATURES_PER_LOOKUP))
}

pub(super) fn optional_name(generator: &mut SchemaGenerator) -> Schema {
    or_null(&name(generator))
}

pub(super) fn topic(_: &mut SchemaGenerator) -> Schema {
    let pattern = format!("^[a-zA-Z0-9._-]{{1,{TOPIC_BYTES}}}$");
    json_schema!({ "type": "string", "pattern": pattern })
}

pub(super) fn dead_letter_topic(_: &mut SchemaGenerator) -> Schema {
    let pattern = format!("^[a-zA-Z0-9][a-zA-Z0-9._-]{{0,{}}}$", DEAD_LETTER_TOPIC_BYTES - 1);
    json_schema!({ "type": ["string", "null"], "pattern": pattern })
}

pub(super) fn record_format(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": ["auto", "json", "avro", "protobuf", "debezium", "hopsworks", "long", "double", "string", null] })
}

pub(super) fn key_format(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": [
        "auto", "json", "string", "long", "integer", "avro", "protobuf", "kafka_streams_window", null,
    ] })
}

pub(super) fn filters(_: &mut SchemaGenerator) -> Schema {
    let value = json!({ "type": ["string", "integer", "boolean"] });
    let values = json!({ "type": "array", "items": value });
    json_schema!({ "type": "object", "additionalProperties": { "anyOf": [value, values] } })
}

pub(super) fn missing_handling(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": ["keep", "null", null] })
}

pub(super) fn source_start(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": ["string", "null"], "pattern": "^(earliest|latest|[0-9]{4}-.+)$" })
}

pub(super) fn fields(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "propertyNames": name(generator),
        "additionalProperties": { "type": "string" },
    })
}

pub(super) fn null_handling(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": ["value", "absent"] })
}

pub(super) fn tombstone_handling(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": ["delete", "ignore"] })
}

pub(super) fn time_unit(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "enum": ["s", "ms", "us", "ns", null] })
}

pub(super) fn regions(generator: &mut SchemaGenerator) -> Schema {
    let mut names = list(&name(generator), 1, REGIONS);
    names.insert("uniqueItems".into(), json!(true));
    json_schema!({ "anyOf": [{ "const": "all" }, names] })
}

pub(super) fn tags(_: &mut SchemaGenerator) -> Schema {
    let tag = json_schema!({ "type": "string", "minLength": 1, "maxLength": MAX_LABEL_BYTES });
    let mut tags = list(&tag, 0, MAX_TAGS);
    tags.insert("uniqueItems".into(), json!(true));
    or_null(&tags)
}
