//! The schemas of the registry's JSON responses, which `crate::registry::json` builds.

use super::super::operation::{list as list_of, object as object_of};
use serde_json::{Value, json};

fn text() -> Value {
    json!({ "type": "string" })
}

fn texts() -> Value {
    list_of(&text())
}

fn text_or_null() -> Value {
    json!({ "type": ["string", "null"] })
}

fn number() -> Value {
    json!({ "type": "integer", "minimum": 0 })
}

fn change_schema() -> Value {
    object_of(&[
        ("action", json!({ "enum": ["create", "alter", "deprecate", "remove"] })),
        ("project", text()),
        ("object", text()),
        ("field", text()),
        ("from", text_or_null()),
        ("to", text_or_null()),
        ("breaks_readers", json!({ "type": "boolean" })),
        ("read_by", texts()),
        ("summary", text()),
    ])
}

/// How the records of a source become rows of a view.
fn mapping_schema() -> Value {
    let field = ["name", "type", "field", "field_type", "problem"].map(|name| (name, text()));
    object_of(&[
        ("project", text()),
        ("source", text()),
        ("view", text()),
        ("format", text()),
        ("fields", list_of(&object_of(&field))),
        ("warnings", texts()),
    ])
}

/// The response of plan.
pub fn plan_schema() -> Value {
    let error = object_of(&[("reason", text()), ("field", text()), ("message", text())]);
    object_of(&[
        ("base_revision", number()),
        ("breaks_readers", json!({ "type": "boolean" })),
        ("changes", list_of(&change_schema())),
        ("unlisted", texts()),
        ("errors", list_of(&error)),
        ("mappings", list_of(&mapping_schema())),
        ("warnings", texts()),
    ])
}

/// The response of apply.
pub fn apply_schema() -> Value {
    object_of(&[("revision", number()), ("changes", list_of(&change_schema()))])
}

/// The response of the history.
pub fn history_schema() -> Value {
    let entry = object_of(&[
        ("revision", number()),
        ("applied_at", text_or_null()),
        ("author", text()),
        ("changes", texts()),
    ]);
    object_of(&[("entries", list_of(&entry))])
}

/// One object of the registry.
pub fn object_schema() -> Value {
    object_of(&[
        ("object", json!({ "enum": ["project", "entity", "view", "service"] })),
        ("project", text()),
        ("name", text()),
        ("revision", number()),
        ("changed_revision", json!({ "type": ["integer", "null"] })),
        ("summary", text()),
        ("read_by", texts()),
        ("columns", texts()),
        ("definition", json!({ "type": ["object", "null"], "additionalProperties": true })),
    ])
}

/// A list of objects.
pub fn list_schema() -> Value {
    object_of(&[("revision", number()), ("objects", list_of(&object_schema()))])
}
