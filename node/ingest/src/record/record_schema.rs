//! A schema of any kind, parsed, and the contents that are read with it.

use crate::record::{
    avro::{AvroEncoding, AvroSchema},
    connect,
    field_shape::FieldShape,
    field_value::FieldValue,
    framing::MessageHint,
    lenient_json::parse_with_non_finite,
    protobuf::ProtobufSchema,
    schema_registry::{RegisteredSchema, SchemaKind},
};
use anyhow::bail;
use proto::{lenient_json::remove_comments, panic_guard::catch_decoder_panic};
use serde_json::Value as Json;
use std::fmt;

/// The format of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentsFormat {
    Json,
    /// JSON of Kafka Connect with its schema beside it.
    JsonWithSchema,
    Avro,
    Protobuf,
    /// One number or text, as Kafka's own serializers write it.
    Scalar,
}

impl fmt::Display for ContentsFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Json => "JSON",
            Self::JsonWithSchema => "JSON with its schema",
            Self::Avro => "Avro",
            Self::Protobuf => "Protobuf",
            Self::Scalar => "a single value",
        })
    }
}

/// The value or the key of a record.
#[derive(Debug)]
pub struct DecodedContents<'a> {
    pub format: ContentsFormat,
    pub value: FieldValue<'a>,
}

/// A parsed schema.
#[derive(Debug)]
pub enum RecordSchema {
    Avro(AvroSchema),
    Protobuf(ProtobufSchema),
    /// JSON is read without it. It only tells the types of fields.
    Json(Json),
    /// The schema cannot be used, for this reason.
    Invalid(anyhow::Error),
}

impl RecordSchema {
    /// Parses a schema that is not from a registry. Protobuf is the only kind that is not JSON.
    pub fn parse_fixed(text: &str) -> anyhow::Result<Self> {
        let parsed = catch_decoder_panic(|| {
            #[cfg(test)]
            crate::record::injected_panics::panic_at(text.as_bytes());
            if remove_comments(text).trim_start().starts_with(['{', '[', '"']) {
                AvroSchema::parse(text, []).map(Self::Avro)
            } else {
                ProtobufSchema::parse(text, []).map(Self::Protobuf)
            }
        });
        parsed?
    }

    /// Parses a registered schema.
    pub fn from_registered(schema: &RegisteredSchema) -> Self {
        catch_decoder_panic(|| Self::parse_registered(schema))
            .unwrap_or_else(|panic| Self::Invalid(panic.into()))
    }

    fn parse_registered(schema: &RegisteredSchema) -> Self {
        #[cfg(test)]
        crate::record::injected_panics::panic_at(schema.text.as_bytes());
        let imports =
            || schema.imports.iter().map(|import| (import.name.as_str(), import.text.as_str()));
        let parsed = match schema.kind {
            SchemaKind::Avro => {
                let texts = imports().map(|(_, text)| text);
                AvroSchema::parse(&schema.text, texts).map(Self::Avro)
            }
            SchemaKind::Protobuf => {
                ProtobufSchema::parse(&schema.text, imports()).map(Self::Protobuf)
            }
            SchemaKind::Json => {
                serde_json::from_str(&schema.text).map(Self::Json).map_err(Into::into)
            }
        };
        parsed.unwrap_or_else(Self::Invalid)
    }

    /// Reads the contents of a record.
    pub fn read<'a>(
        &'a self,
        contents: &'a [u8],
        hint: MessageHint<'a>,
        encoding: AvroEncoding,
    ) -> anyhow::Result<DecodedContents<'a>> {
        let (format, value) = match self {
            Self::Avro(schema) => {
                (ContentsFormat::Avro, schema.read(contents, encoding).map_err(anyhow::Error::msg)?)
            }
            Self::Protobuf(schema) => {
                let (message, contents) = schema.find_message(contents, hint)?;
                (ContentsFormat::Protobuf, schema.read(contents, message)?)
            }
            Self::Json(_) => return read_json(contents),
            Self::Invalid(error) => bail!("the schema is invalid: {error}"),
        };
        Ok(DecodedContents { format, value })
    }

    /// The type of the field at `path`, if the schema has it.
    pub fn field_shape(&self, path: &[&str]) -> Option<FieldShape> {
        match self {
            Self::Avro(schema) => schema.field_shape(path),
            Self::Protobuf(schema) => schema.field_shape(path),
            Self::Json(schema) => {
                let mut field = schema;
                for name in path {
                    field = without_null(schema, field)?.get("properties")?.get(name)?;
                }
                describe_json(schema, without_null(schema, field)?)
            }
            Self::Invalid(_) => None,
        }
    }
}

/// Follows a reference, and takes the only alternative that is not null.
fn without_null<'a>(schema: &'a Json, field: &'a Json) -> Option<&'a Json> {
    if let Some(path) = field.get("$ref").and_then(Json::as_str) {
        return schema.pointer(path.strip_prefix('#')?);
    }
    let alternatives = field.get("oneOf").or_else(|| field.get("anyOf"));
    let Some(alternatives) = alternatives.and_then(Json::as_array) else {
        return Some(field);
    };
    let mut values = alternatives.iter().filter(|one| one["type"] != "null");
    values.next().filter(|_| values.next().is_none())
}

fn find_json_type(field: &Json) -> Option<&str> {
    match &field["type"] {
        Json::Array(types) => types.iter().find(|ty| *ty != "null")?.as_str(),
        ty => ty.as_str(),
    }
}

fn describe_json(schema: &Json, field: &Json) -> Option<FieldShape> {
    let ty = find_json_type(field)?;
    let samples = match ty {
        "boolean" => vec![FieldValue::Bool(true)],
        "integer" => vec![FieldValue::Integer(0), FieldValue::Integer(i64::MAX)],
        "number" => vec![FieldValue::Float64(1.0), FieldValue::Float64(0.5)],
        "string" => FieldShape::text_samples(),
        "array" => {
            // No feature is a list of lists, and such a type may contain itself.
            let item = without_null(schema, field.get("items")?)
                .filter(|item| find_json_type(item) != Some("array"))?;
            FieldShape::list_samples(describe_json(schema, item)?.samples)
        }
        _ => vec![FieldValue::Record(Vec::new())],
    };
    let ty = ty.to_owned();
    Some(FieldShape { ty, samples })
}

/// Reads a JSON object.
pub fn read_json(bytes: &[u8]) -> anyhow::Result<DecodedContents<'_>> {
    let contents = parse_json(bytes)?;
    match contents.value {
        FieldValue::Record(_) => Ok(contents),
        value => bail!("{value} is not an object"),
    }
}

pub fn parse_json(bytes: &[u8]) -> Result<DecodedContents<'_>, serde_json::Error> {
    #[cfg(test)]
    crate::record::injected_panics::panic_at(bytes);
    // One check of the whole text is faster than the parser's checks of each string.
    let parsed: Result<FieldValue<'_>, _> = match std::str::from_utf8(bytes) {
        Ok(text) => serde_json::from_str(text),
        Err(_) => serde_json::from_slice(bytes),
    };
    let value = match parsed {
        Ok(value) => value,
        Err(error) => parse_with_non_finite(bytes).ok_or(error)?,
    };
    Ok(if connect::has_schema(&value) {
        DecodedContents {
            format: ContentsFormat::JsonWithSchema,
            value: connect::apply_schema(value),
        }
    } else {
        DecodedContents { format: ContentsFormat::Json, value }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn json_array_that_contains_itself_has_no_shape() {
        let tree = json!({ "type": "array", "items": { "$ref": "#/properties/tree" } });
        let schema = RecordSchema::Json(json!({ "properties": { "tree": tree } }));
        assert!(schema.field_shape(&["tree"]).is_none());
    }
}
