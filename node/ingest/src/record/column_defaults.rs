//! The defaults of a table's columns, which Debezium puts both into its schemas and into the columns
//! that the database has left out of a deleted row.

use crate::record::field_value::FieldValue;
use serde::Deserialize as _;
use serde_json::Value as Json;

/// The names and defaults of all fields in a schema, at any depth.
#[derive(Debug, Default)]
pub struct ColumnDefaults(Vec<(String, Json)>);

impl ColumnDefaults {
    pub fn of(schema: &Json) -> Self {
        let mut defaults = Self::default();
        defaults.add(schema);
        defaults
    }

    /// Adds those of an Avro schema, a JSON schema, or a schema of Kafka Connect.
    pub fn add(&mut self, schema: &Json) {
        match schema {
            Json::Array(items) => items.iter().for_each(|item| self.add(item)),
            Json::Object(entries) => {
                let fields = schema["fields"].as_array().into_iter().flatten();
                let fields = fields.filter_map(|field| {
                    Some((field["field"].as_str().or(field["name"].as_str())?, field))
                });
                let properties = schema["properties"].as_object().into_iter().flatten();
                for (name, field) in fields.chain(properties.map(|(name, field)| (&**name, field)))
                {
                    // A JSON schema describes a nullable field as a choice.
                    let choices = field["oneOf"].as_array().into_iter().flatten();
                    let defaults = choices.chain([field]).map(|choice| &choice["default"]);
                    for default in defaults.filter(|default| !default.is_null()) {
                        self.0.push((name.to_owned(), default.clone()));
                    }
                }
                entries.values().for_each(|value| self.add(value));
            }
            Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => {}
        }
    }

    pub fn contains(&self, column: &str, value: &FieldValue<'_>) -> bool {
        self.0.iter().any(|(name, default)| {
            name == column
                && FieldValue::deserialize(default).is_ok_and(|default| default == *value)
        })
    }
}
