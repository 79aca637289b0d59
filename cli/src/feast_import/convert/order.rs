//! Writes the fields of definitions in the order in which people read them: the name first, the
//! features last.

use serde::{Serialize, Serializer, ser::SerializeMap as _};
use serde_json::Value;

const ORDER: [&str; 16] = [
    "name",
    "type",
    "expression",
    "keys",
    "entity",
    "ttl",
    "owner",
    "description",
    "tags",
    "features",
    "request",
    "inputs",
    "connection",
    "query",
    "event_time",
    "start",
];

/// Serializes definitions with their fields in that order.
pub fn serialize<S: Serializer>(definitions: &[Value], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(definitions.iter().map(OrderedYaml))
}

struct OrderedYaml<'a>(&'a Value);

impl Serialize for OrderedYaml<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Object(fields) => {
                let mut fields: Vec<(&String, &Value)> = fields.iter().collect();
                let position = |name: &str| ORDER.iter().position(|known| *known == name);
                fields.sort_by_key(|(name, _)| position(name).unwrap_or(ORDER.len()));
                let mut map = serializer.serialize_map(Some(fields.len()))?;
                for (name, value) in fields {
                    map.serialize_entry(name, &Self(value))?;
                }
                map.end()
            }
            Value::Array(items) => serializer.collect_seq(items.iter().map(Self)),
            plain => plain.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::DefinitionFileBuilder;
    use serde_json::json;

    #[test]
    fn definition_starts_with_its_name() {
        let definitions = DefinitionFileBuilder {
            project: "shop".into(),
            entities: vec![json!({ "keys": [{ "type": "int64", "name": "id" }], "name": "user" })],
            views: Vec::new(),
            services: Vec::new(),
        };
        let yaml = serde_saphyr::to_string(&definitions).unwrap();
        let expected =
            "project: shop\nentities:\n- name: user\n  keys:\n  - name: id\n    type: int64\n";
        assert!(yaml.starts_with(expected), "{yaml}");
    }
}
