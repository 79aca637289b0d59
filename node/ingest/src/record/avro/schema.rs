//! Avro schemas, parsed once and then followed by [`super::datum`].

use crate::record::{
    column_defaults::ColumnDefaults,
    connect::{SemanticType, find_semantic_type},
    encryption::{FieldLabel, read_tags},
    field_shape::FieldShape,
    field_value::FieldValue,
};
use anyhow::{Context as _, bail};
use proto::{lenient_json::remove_comments, time::TimeUnit};
use serde_json::Value as Json;
use std::{borrow::Cow, collections::BTreeMap};

/// The index of a type in its schema. Types refer to each other, also in circles.
pub(super) type TypeIndex = usize;

/// A parsed schema.
#[derive(Debug)]
pub struct AvroSchema {
    pub(super) types: Vec<AvroType>,
    /// For records with renamed fields: each former name, and the index of its field.
    pub(super) aliases: BTreeMap<TypeIndex, Vec<(String, usize)>>,
    /// For each record, the labels of its fields.
    labels: BTreeMap<TypeIndex, Vec<FieldLabel>>,
    pub defaults: ColumnDefaults,
    pub(super) root: TypeIndex,
    /// The root as Hopsworks' client writes it: lists, maps and records are serialized one by one and
    /// stored as nullable bytes, although the registered schema does not say so.
    pub(super) hopsworks_root: TypeIndex,
}

/// A type, with the meaning that its annotations give it.
#[derive(Debug, Clone)]
pub(super) enum AvroType {
    Null,
    Bool,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    Text,
    Fixed(usize),
    Enum(Vec<String>),
    List(TypeIndex),
    Map(TypeIndex),
    Union(Vec<TypeIndex>),
    Record(Vec<(String, TypeIndex)>),
    /// A number of this unit since 1970.
    Time(TimeUnit),
    /// The same without a zone.
    LocalTime(TimeUnit),
    /// The number of days since 1970.
    Date,
    /// A decimal number; `size` if it has a fixed number of bytes.
    Decimal {
        scale: i64,
        size: Option<usize>,
    },
    /// A decimal number that contains its own scale.
    BigDecimal,
    /// A UUID in 16 bytes.
    Uuid,
    /// A value of another type, serialized in nullable bytes.
    Serialized(TypeIndex),
}

impl AvroSchema {
    /// Parses a schema. `imports` are the texts of the schemas that it refers to, each after those
    /// that it needs itself.
    pub fn parse<'a>(
        text: &str,
        imports: impl IntoIterator<Item = &'a str>,
    ) -> anyhow::Result<Self> {
        let mut parser = SchemaParser::default();
        for import in imports {
            parser.parse_text(import)?;
        }
        let root = parser.parse_text(text)?;
        let hopsworks_root = parser.add_hopsworks_root(root);
        let SchemaParser { types, aliases, labels, defaults, .. } = parser;
        Ok(Self { types, aliases, labels, defaults, root, hopsworks_root })
    }

    /// The type of the field at `path`, if the schema has it.
    pub fn field_shape(&self, path: &[&str]) -> Option<FieldShape> {
        let ty = self.without_null(*self.find_types(path).first()?);
        Some(FieldShape { ty: self.type_name(ty), samples: self.samples(ty) })
    }

    /// The names and tags of the field at `path`, in each record that may contain it.
    pub fn find_labels(&self, path: &[&str]) -> Vec<FieldLabel> {
        let Some((name, parents)) = path.split_last() else {
            return Vec::new();
        };
        let parents = self.find_types(parents);
        parents
            .iter()
            .flat_map(|ty| self.alternatives(ty))
            .filter_map(|ty| self.labels.get(ty)?.get(self.find_field_index(*ty, name)?))
            .cloned()
            .collect()
    }

    /// The types that the field at `path` has in the alternatives of its parents.
    fn find_types(&self, path: &[&str]) -> Vec<TypeIndex> {
        let mut candidates = vec![self.root];
        for name in path {
            let alternatives = candidates.iter().flat_map(|ty| self.alternatives(ty));
            let mut fields: Vec<_> =
                alternatives.filter_map(|ty| self.find_field(*ty, name)).collect();
            fields.sort_unstable();
            fields.dedup();
            candidates = fields;
        }
        candidates
    }

    fn alternatives<'a>(&'a self, ty: &'a TypeIndex) -> &'a [TypeIndex] {
        match &self.types[*ty] {
            AvroType::Union(alternatives) => alternatives,
            _ => std::slice::from_ref(ty),
        }
    }

    /// The type of a record's field, or of any entry of a map.
    fn find_field(&self, ty: TypeIndex, name: &str) -> Option<TypeIndex> {
        match &self.types[ty] {
            AvroType::Map(value) => Some(*value),
            AvroType::Record(fields) => Some(fields[self.find_field_index(ty, name)?].1),
            _ => None,
        }
    }

    /// Finds a record's field, also by a former name.
    fn find_field_index(&self, ty: TypeIndex, name: &str) -> Option<usize> {
        let AvroType::Record(fields) = &self.types[ty] else {
            return None;
        };
        let mut aliases = self.aliases.get(&ty).into_iter().flatten();
        let index = fields.iter().position(|(field, _)| field == name);
        index.or_else(|| Some(aliases.find(|(alias, _)| alias == name)?.1))
    }

    /// The only alternative of a union besides null; else the type itself.
    fn without_null(&self, ty: TypeIndex) -> TypeIndex {
        let AvroType::Union(alternatives) = &self.types[ty] else {
            return ty;
        };
        let mut values =
            alternatives.iter().filter(|ty| !matches!(self.types[**ty], AvroType::Null));
        match (values.next(), values.next()) {
            (Some(only), None) => *only,
            _ => ty,
        }
    }

    fn type_name(&self, ty: TypeIndex) -> String {
        match &self.types[ty] {
            AvroType::Null => "null".to_owned(),
            AvroType::Bool => "boolean".to_owned(),
            AvroType::Int => "int".to_owned(),
            AvroType::Long => "long".to_owned(),
            AvroType::Float => "float".to_owned(),
            AvroType::Double => "double".to_owned(),
            AvroType::Bytes | AvroType::Fixed(_) => "bytes".to_owned(),
            AvroType::Text => "string".to_owned(),
            AvroType::Enum(_) => "enum".to_owned(),
            // An element can contain the list itself.
            AvroType::List(item) => match &self.types[self.without_null(*item)] {
                AvroType::List(_) | AvroType::Union(_) => "array".to_owned(),
                _ => format!("array of {}", self.type_name(self.without_null(*item))),
            },
            AvroType::Map(_) => "map".to_owned(),
            AvroType::Union(_) => "union".to_owned(),
            AvroType::Record(_) => "record".to_owned(),
            AvroType::Time(unit) => format!("timestamp in {}", unit.as_str()),
            AvroType::LocalTime(unit) => format!("local timestamp in {}", unit.as_str()),
            AvroType::Date => "date".to_owned(),
            AvroType::Decimal { scale, .. } => format!("decimal with scale {scale}"),
            AvroType::BigDecimal => "big-decimal".to_owned(),
            AvroType::Uuid => "uuid".to_owned(),
            AvroType::Serialized(ty) => self.type_name(*ty),
        }
    }

    fn samples(&self, ty: TypeIndex) -> Vec<FieldValue<'static>> {
        match &self.types[ty] {
            AvroType::Null => vec![FieldValue::Null],
            AvroType::Bool => vec![FieldValue::Bool(true)],
            AvroType::Int => vec![FieldValue::Integer(i32::MAX.into())],
            AvroType::Long => vec![FieldValue::Integer(0), FieldValue::Integer(i64::MAX)],
            AvroType::Float => vec![FieldValue::Float32(1.0), FieldValue::Float32(0.5)],
            AvroType::Double => vec![FieldValue::Float64(1.0), FieldValue::Float64(0.5)],
            AvroType::Bytes | AvroType::Fixed(_) => FieldShape::bytes_samples(),
            AvroType::Text => FieldShape::text_samples(),
            AvroType::Enum(symbols) => {
                symbols.iter().map(|symbol| FieldValue::Text(Cow::Owned(symbol.clone()))).collect()
            }
            AvroType::List(item) => match &self.types[self.without_null(*item)] {
                AvroType::List(_) | AvroType::Union(_) | AvroType::Record(_) => {
                    vec![FieldValue::List(vec![FieldValue::Record(Vec::new())])]
                }
                _ => FieldShape::list_samples(self.samples(self.without_null(*item))),
            },
            AvroType::Union(alternatives) => alternatives
                .iter()
                .filter(|ty| !matches!(self.types[**ty], AvroType::Null | AvroType::Union(_)))
                .flat_map(|ty| self.samples(*ty))
                .collect(),
            AvroType::Record(fields) if fields.iter().any(|(name, _)| name == "scale") => {
                FieldShape::decimal_samples(1)
            }
            AvroType::Map(_) | AvroType::Record(_) => vec![FieldValue::Record(Vec::new())],
            AvroType::Time(_) | AvroType::Date => vec![FieldValue::Timestamp(0)],
            AvroType::LocalTime(_) => vec![FieldValue::LocalTime(0)],
            AvroType::Decimal { scale, .. } => FieldShape::decimal_samples(*scale),
            AvroType::BigDecimal => FieldShape::decimal_samples(1),
            AvroType::Uuid => vec![FieldValue::Uuid(uuid::Uuid::max())],
            AvroType::Serialized(ty) => self.samples(*ty),
        }
    }
}

#[derive(Default)]
struct SchemaParser {
    defaults: ColumnDefaults,
    types: Vec<AvroType>,
    aliases: BTreeMap<TypeIndex, Vec<(String, usize)>>,
    labels: BTreeMap<TypeIndex, Vec<FieldLabel>>,
    /// Records, enums and fixed types by their full names.
    names: BTreeMap<String, TypeIndex>,
}

impl SchemaParser {
    fn parse_text(&mut self, text: &str) -> anyhow::Result<TypeIndex> {
        let json: Json = serde_json::from_str(&remove_comments(text))?;
        self.defaults.add(&json);
        self.parse(&json, "")
    }

    fn add(&mut self, ty: AvroType) -> TypeIndex {
        self.types.push(ty);
        self.types.len() - 1
    }

    fn parse(&mut self, json: &Json, namespace: &str) -> anyhow::Result<TypeIndex> {
        match json {
            Json::String(name) => self.parse_name(name, namespace),
            Json::Array(alternatives) => {
                let alternatives = alternatives
                    .iter()
                    .map(|json| self.parse(json, namespace))
                    .collect::<Result<_, _>>()?;
                Ok(self.add(AvroType::Union(alternatives)))
            }
            Json::Object(_) => self.parse_object(json, namespace),
            _ => bail!("{json} is not a type"),
        }
    }

    fn parse_name(&mut self, name: &str, namespace: &str) -> anyhow::Result<TypeIndex> {
        if let Some(primitive) = primitive_type(name) {
            return Ok(self.add(primitive));
        }
        let known = [full_name(name, namespace), name.to_owned()];
        let known = known.iter().find_map(|name| self.names.get(name));
        known.copied().with_context(|| format!("the type {name:?} is not defined"))
    }

    fn parse_object(&mut self, json: &Json, namespace: &str) -> anyhow::Result<TypeIndex> {
        let ty = &json["type"];
        let Some(name) = ty.as_str() else {
            return self.parse(ty, namespace);
        };
        match name {
            "record" | "error" | "enum" | "fixed" => self.parse_named(json, name, namespace),
            "array" => {
                let item = self.parse(&json["items"], namespace)?;
                Ok(self.add(AvroType::List(item)))
            }
            "map" => {
                let value = self.parse(&json["values"], namespace)?;
                Ok(self.add(AvroType::Map(value)))
            }
            _ => {
                let index = self.parse_name(name, namespace)?;
                if primitive_type(name).is_some() {
                    self.types[index] = with_meaning(self.types[index].clone(), json);
                }
                Ok(index)
            }
        }
    }

    fn parse_named(&mut self, json: &Json, kind: &str, outer: &str) -> anyhow::Result<TypeIndex> {
        let name = json["name"].as_str().context("a type has no name")?;
        let namespace = match (name.rsplit_once('.'), json["namespace"].as_str()) {
            (Some((namespace, _)), _) | (None, Some(namespace)) => namespace,
            (None, None) => outer,
        };
        // Fields can refer to the record itself, so it gets its index before them.
        let index = self.add(AvroType::Null);
        self.names.insert(full_name(name, namespace), index);
        let text = |json: &Json| json.as_str().map(str::to_owned);
        let list = |key: &str| {
            let list = json[key].as_array();
            list.with_context(|| format!("the type {name:?} has no {key}"))
        };
        let ty = match kind {
            "enum" => AvroType::Enum(list("symbols")?.iter().filter_map(text).collect()),
            "fixed" => {
                let size = json["size"].as_u64().and_then(|size| size.try_into().ok());
                let size = size.with_context(|| format!("the type {name:?} has no size"))?;
                with_meaning(AvroType::Fixed(size), json)
            }
            _ => {
                let aliases = find_aliases(list("fields")?);
                if !aliases.is_empty() {
                    self.aliases.insert(index, aliases);
                }
                let record = full_name(name, namespace);
                let labels = list("fields")?.iter().map(|field| FieldLabel {
                    full_name: format!("{record}.{}", field["name"].as_str().unwrap_or_default()),
                    tags: read_tags(field),
                });
                self.labels.insert(index, labels.collect());
                let fields = list("fields")?.iter().map(|field| {
                    let name = text(&field["name"]).context("a field has no name")?;
                    anyhow::Ok((name, self.parse(&field["type"], namespace)?))
                });
                AvroType::Record(fields.collect::<Result<_, _>>()?)
            }
        };
        self.types[index] = ty;
        Ok(index)
    }

    fn add_hopsworks_root(&mut self, root: TypeIndex) -> TypeIndex {
        let AvroType::Record(mut fields) = self.types[root].clone() else {
            return root;
        };
        for (_, ty) in &mut fields {
            let is_complex = |ty: &TypeIndex| {
                matches!(
                    self.types[*ty],
                    AvroType::List(_) | AvroType::Map(_) | AvroType::Record(_)
                )
            };
            let has_complex_alternative = match &self.types[*ty] {
                AvroType::Union(alternatives) => alternatives.iter().any(is_complex),
                _ => is_complex(ty),
            };
            if has_complex_alternative {
                *ty = self.add(AvroType::Serialized(*ty));
            }
        }
        self.add(AvroType::Record(fields))
    }
}

/// The former names of a record's fields that no field has now, each with the index of its field.
fn find_aliases(fields: &[Json]) -> Vec<(String, usize)> {
    let aliases = fields.iter().enumerate().flat_map(|(index, field)| {
        field["aliases"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(move |name| Some((name.as_str()?.to_owned(), index)))
    });
    aliases.filter(|(alias, _)| fields.iter().all(|field| field["name"] != *alias)).collect()
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        return name.to_owned();
    }
    format!("{namespace}.{name}")
}

fn primitive_type(name: &str) -> Option<AvroType> {
    Some(match name {
        "null" => AvroType::Null,
        "boolean" => AvroType::Bool,
        "int" => AvroType::Int,
        "long" => AvroType::Long,
        "float" => AvroType::Float,
        "double" => AvroType::Double,
        "bytes" => AvroType::Bytes,
        "string" => AvroType::Text,
        _ => return None,
    })
}

/// Gives a type the meaning of its annotations, if they fit it. Others are ignored, as Avro demands.
fn with_meaning(ty: AvroType, json: &Json) -> AvroType {
    let logical = json["logicalType"].as_str().unwrap_or_default();
    let connect = json["connect.name"].as_str().and_then(find_semantic_type);
    let size = match ty {
        AvroType::Fixed(size) => Some(size),
        _ => None,
    };
    match (&ty, logical, connect) {
        (AvroType::Long, "timestamp-millis", _) => AvroType::Time(TimeUnit::Milliseconds),
        (AvroType::Long, "timestamp-micros", _) => AvroType::Time(TimeUnit::Microseconds),
        (AvroType::Long, "timestamp-nanos", _) => AvroType::Time(TimeUnit::Nanoseconds),
        (AvroType::Long, "local-timestamp-millis", _) => {
            AvroType::LocalTime(TimeUnit::Milliseconds)
        }
        (AvroType::Long, "local-timestamp-micros", _) => {
            AvroType::LocalTime(TimeUnit::Microseconds)
        }
        (AvroType::Long, "local-timestamp-nanos", _) => AvroType::LocalTime(TimeUnit::Nanoseconds),
        (AvroType::Long, _, Some(SemanticType::Time(unit))) => AvroType::Time(unit),
        (AvroType::Long, _, Some(SemanticType::LocalTime(unit))) => AvroType::LocalTime(unit),
        (AvroType::Int, "date", _) | (AvroType::Int, _, Some(SemanticType::Date)) => AvroType::Date,
        (AvroType::Bytes | AvroType::Fixed(_), "decimal", _) => {
            AvroType::Decimal { scale: json["scale"].as_i64().unwrap_or(0), size }
        }
        (AvroType::Bytes, "big-decimal", _) => AvroType::BigDecimal,
        (AvroType::Fixed(16), "uuid", _) => AvroType::Uuid,
        _ => ty,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_schemas_are_refused_with_the_reason() {
        for (text, reason) in [
            ("{", "EOF while parsing"),
            (r#""Click""#, "the type \"Click\" is not defined"),
            (r#"{"type": "record", "name": "Click"}"#, "has no fields"),
            (r#"{"type": "fixed", "name": "Id"}"#, "has no size"),
            ("7", "7 is not a type"),
        ] {
            let error = AvroSchema::parse(text, []).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn names_are_found_in_their_namespace_and_in_imports() {
        let user = r#"{"type": "record", "name": "User", "namespace": "shop", "fields": [{"name": "id", "type": "long"}]}"#;
        let click = r#"{"type": "record", "name": "shop.Click", "fields": [
            {"name": "user", "type": ["null", "User"]},
            {"name": "next", "type": ["null", "shop.Click"]}]}"#;
        let schema = AvroSchema::parse(click, [user]).unwrap();
        assert_eq!(schema.field_shape(&["user", "id"]).unwrap().ty, "long");
        let path = ["next", "next", "user"];
        assert_eq!(schema.field_shape(&path).unwrap().ty, "record");
        assert!(schema.field_shape(&["user", "name"]).is_none());
    }
}
