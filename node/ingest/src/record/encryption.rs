//! Finds the fields that Confluent's serializers encrypt. Ciphertext has the type of its field, so only the
//! rules of the registered schema tell it from a value.

use crate::record::{
    mapping::RecordPath, record_schema::RecordSchema, schema_registry::RegisteredSchema,
};
use serde::Deserialize;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// The property of a field with its tags, in Avro and in JSON Schema.
const TAGS: &str = "confluent:tags";

/// What a registry stores beside a schema, as far as it concerns encryption.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SchemaRules {
    rule_set: Option<RuleSet>,
    metadata: Option<Metadata>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RuleSet {
    domain_rules: Option<Vec<Rule>>,
    encoding_rules: Option<Vec<Rule>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct Rule {
    #[serde(rename = "type")]
    kind: Option<String>,
    /// It applies to the fields with one of these tags, or to all fields if it has none.
    tags: Option<Vec<String>>,
    disabled: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct Metadata {
    /// Further tags of the fields whose full names match a pattern.
    tags: Option<BTreeMap<String, Vec<String>>>,
}

/// What the rules know a field by.
#[derive(Debug, Clone)]
pub struct FieldLabel {
    /// The name with that of its record, such as `shop.User.email`.
    pub full_name: String,
    pub tags: Vec<String>,
}

impl SchemaRules {
    fn find_rules(&self, kind: &'static str) -> impl Iterator<Item = &Rule> {
        self.rule_set
            .iter()
            .flat_map(|set| [&set.domain_rules, &set.encoding_rules])
            .flatten()
            .flatten()
            .filter(move |rule| rule.kind.as_deref() == Some(kind) && rule.disabled != Some(true))
    }

    fn encrypts(&self, field: &FieldLabel) -> bool {
        let patterns = self.metadata.iter().filter_map(|metadata| metadata.tags.as_ref()).flatten();
        let tags: Vec<&String> = patterns
            .filter(|(pattern, _)| matches_pattern(pattern, &field.full_name))
            .flat_map(|(_, tags)| tags)
            .chain(&field.tags)
            .collect();
        self.find_rules("ENCRYPT").any(|rule| {
            let wanted = rule.tags.as_deref().unwrap_or_default();
            wanted.is_empty() || wanted.iter().any(|tag| tags.contains(&tag))
        })
    }
}

impl RegisteredSchema {
    /// Whether records contain ciphertext at `path`. `parsed` is this schema.
    pub(crate) fn is_encrypted(&self, parsed: &RecordSchema, path: &RecordPath) -> bool {
        if self.rules.find_rules("ENCRYPT_PAYLOAD").next().is_some() {
            return true;
        }
        if self.rules.find_rules("ENCRYPT").next().is_none() {
            return false;
        }
        let names: Vec<&str> = path.names.iter().map(String::as_str).collect();
        let in_change_event = [&["after"][..], &names].concat();
        // The tags of a map apply to its entries, so each parent counts too.
        [names, in_change_event].iter().any(|names| {
            (1..=names.len())
                .flat_map(|length| self.find_labels(parsed, &names[..length]))
                .any(|label| self.rules.encrypts(&label))
        })
    }

    fn find_labels(&self, parsed: &RecordSchema, path: &[&str]) -> Vec<FieldLabel> {
        match parsed {
            RecordSchema::Avro(schema) => schema.find_labels(path),
            RecordSchema::Protobuf(schema) => schema.find_labels(path),
            RecordSchema::Json(_) => self.find_json_labels(path),
            RecordSchema::Invalid(_) => Vec::new(),
        }
    }

    /// JSON Schema has many ways to nest an object, so each property with the field's name counts.
    fn find_json_labels(&self, path: &[&str]) -> Vec<FieldLabel> {
        let texts = self.imports.iter().map(|import| &import.text).chain([&self.text]);
        let schemas: Vec<Json> = texts.filter_map(|text| serde_json::from_str(text).ok()).collect();
        let mut pending: Vec<&Json> = schemas.iter().collect();
        let mut labels = Vec::new();
        while let Some(json) = pending.pop() {
            if let Some(field) = path.last().and_then(|name| json["properties"].get(*name)) {
                let full_name = format!("$.{}", path.join("."));
                labels.push(FieldLabel { full_name, tags: read_tags(field) });
            }
            pending.extend(json.as_array().into_iter().flatten());
            pending.extend(json.as_object().into_iter().flat_map(serde_json::Map::values));
        }
        labels
    }
}

/// Reads the tags of a field in an Avro schema or a JSON Schema.
pub fn read_tags(field: &Json) -> Vec<String> {
    let tags = field[TAGS].as_array().into_iter().flatten();
    tags.filter_map(Json::as_str).map(str::to_owned).collect()
}

/// In a pattern, `?` stands for one character of a name, `*` for any number, and `**` for dots too.
fn matches_pattern(pattern: &str, full_name: &str) -> bool {
    let pattern = pattern.replace("**.*", "**");
    let mut symbols = pattern.chars().peekable();
    let letters: Vec<char> = full_name.chars().collect();
    // Whether the pattern so far matches the start of the name with each length.
    let mut is_match = vec![false; letters.len() + 1];
    is_match[0] = true;
    while let Some(symbol) = symbols.next() {
        if symbol == '*' {
            let takes_dots = symbols.next_if_eq(&'*').is_some();
            for (index, letter) in letters.iter().enumerate() {
                is_match[index + 1] |= is_match[index] && (takes_dots || *letter != '.');
            }
        } else {
            for (index, letter) in letters.iter().enumerate().rev() {
                let is_same = *letter == symbol || (symbol == '?' && *letter != '.');
                is_match[index + 1] = is_match[index] && is_same;
            }
            is_match[0] = false;
        }
    }
    is_match[letters.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_stars_of_a_pattern_stand_for_dots() {
        for pattern in ["shop.User.email", "**.email", "shop.*.e?ail", "**.*", "shop.User.e*"] {
            assert!(matches_pattern(pattern, "shop.User.email"), "{pattern}");
        }
        for pattern in ["*.email", "email", "shop.User?email", "**.mail", "shop.User"] {
            assert!(!matches_pattern(pattern, "shop.User.email"), "{pattern}");
        }
    }
}
