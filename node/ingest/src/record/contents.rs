//! Finds the format and schema of a record's value or key, and reads it.

use crate::record::{
    SchemaReference, SkipReason, SourceRecord,
    avro::AvroEncoding,
    column_defaults::ColumnDefaults,
    field_value::FieldValue,
    framing::{self, MessageHint, NamedSchema, RecordPart},
    hopsworks, invalid,
    record_schema::{ContentsFormat, DecodedContents, RecordSchema, parse_json, read_json},
};
use proto::{
    reason::RequestError,
    source::{KeyFormat, RecordFormat},
};
use std::{collections::BTreeMap, sync::Arc};

/// Why a record gives no row.
#[derive(Debug)]
pub enum RecordError {
    Refused(RequestError),
    /// The record has nothing for the view.
    Unrelated(RequestError),
    SchemaNeeded(SchemaReference),
    Skipped(SkipReason),
}

/// Reads records with the schemas that are known so far.
#[derive(Debug, Clone)]
pub struct ContentsReader {
    pub format: RecordFormat,
    /// The schema of values that name none.
    pub fixed_schema: Option<Arc<RecordSchema>>,
    pub key_format: KeyFormat,
    /// The schema of keys that name none.
    pub key_schema: Option<Arc<RecordSchema>>,
    pub has_registry: bool,
    /// Each schema from the registry, or the refusal of its records.
    pub schemas: BTreeMap<SchemaReference, Result<Arc<RecordSchema>, RequestError>>,
}

impl From<RequestError> for RecordError {
    fn from(error: RequestError) -> Self {
        Self::Refused(error)
    }
}

impl From<SkipReason> for RecordError {
    fn from(reason: SkipReason) -> Self {
        Self::Skipped(reason)
    }
}

impl ContentsReader {
    /// Finds the schema that a value names, in its headers or its first bytes. Values in text and
    /// values with the source's own schema name none.
    pub fn find_schema<'a>(
        &self,
        record: &SourceRecord<'a>,
        value: &'a [u8],
    ) -> Result<Option<NamedSchema<'a>>, RequestError> {
        if matches!(self.format, RecordFormat::Long | RecordFormat::Double | RecordFormat::String) {
            return Ok(None);
        }
        let in_headers = framing::find_schema_in_headers(record, RecordPart::Value, value);
        if self.fixed_schema.is_some() {
            return Ok(in_headers.unwrap_or_default());
        }
        let in_headers = in_headers?;
        if in_headers.is_some() {
            return Ok(in_headers);
        }
        if self.avro_encoding(record) == AvroEncoding::Hopsworks {
            return hopsworks::find_schema(record, value).map(Some);
        }
        Ok(framing::find_schema_in_prefix(value, RecordPart::Value))
    }

    fn avro_encoding(&self, record: &SourceRecord<'_>) -> AvroEncoding {
        if self.format == RecordFormat::Hopsworks || hopsworks::is_from_hopsworks(record) {
            AvroEncoding::Hopsworks
        } else {
            AvroEncoding::Standard
        }
    }

    /// Reads the value of a record.
    pub fn read_value<'a>(
        &'a self,
        record: &SourceRecord<'a>,
        value: &'a [u8],
    ) -> Result<DecodedContents<'a>, RecordError> {
        if let Some(value) = read_scalar(self.format, value)? {
            let format = ContentsFormat::Scalar;
            return Ok(DecodedContents { format, value });
        }
        let encoding = self.avro_encoding(record);
        if let Some(named) = self.find_schema(record, value)? {
            return self.read_named(named, encoding);
        }
        self.read_unnamed(value, encoding)
            .map_err(|error| name_format(error, "value", value).into())
    }

    /// Whether the schema of a record's value gives a column this default. Debezium's Protobuf schemas
    /// are not searched. This parses JSON again, so it is not meant for every record.
    pub fn is_default(
        &self,
        record: &SourceRecord<'_>,
        column: &str,
        value: &FieldValue<'_>,
    ) -> bool {
        let contents = record.value.unwrap_or_default();
        let schema = match self.find_schema(record, contents) {
            Ok(Some(named)) => {
                self.schemas.get(&named.reference).and_then(|schema| schema.as_ref().ok())
            }
            Ok(None) | Err(_) => self.fixed_schema.as_ref(),
        };
        match schema.map(|schema| &**schema) {
            Some(RecordSchema::Avro(schema)) => schema.defaults.contains(column, value),
            Some(RecordSchema::Json(schema)) => ColumnDefaults::of(schema).contains(column, value),
            Some(RecordSchema::Protobuf(_) | RecordSchema::Invalid(_)) => false,
            None => serde_json::from_slice::<serde_json::Value>(contents)
                .is_ok_and(|json| ColumnDefaults::of(&json["schema"]).contains(column, value)),
        }
    }

    fn read_unnamed<'a>(
        &'a self,
        value: &'a [u8],
        encoding: AvroEncoding,
    ) -> Result<DecodedContents<'a>, RequestError> {
        if let Some(schema) = &self.fixed_schema {
            let contents = schema.read(value, MessageHint::FIRST, encoding);
            return contents.map_err(|error| {
                invalid(format!("the value does not match the source's schema: {error}"))
            });
        }
        if matches!(self.format, RecordFormat::Avro | RecordFormat::Protobuf) {
            let message = "the record names no schema; give the source a schema";
            return Err(invalid(message));
        }
        read_json(value).map_err(|error| {
            let advice = match value {
                [b'{', ..] => "correct its producer",
                _ if std::str::from_utf8(value).is_ok_and(is_plain_text) => {
                    "if it is one text or number, set format: string and take the feature from $value"
                }
                _ if value.len() == 8 => {
                    "if it is one number in 8 bytes, set format: long or double and take the feature from $value"
                }
                _ => "if it has another format, give the source a schema",
            };
            let message = format!("the value is not a JSON object and names no schema: {error}; {advice}");
            invalid(message)
        })
    }

    fn read_named<'a>(
        &'a self,
        named: NamedSchema<'a>,
        encoding: AvroEncoding,
    ) -> Result<DecodedContents<'a>, RecordError> {
        let NamedSchema { reference, message, contents } = named;
        // Even JSON waits for its schema if there is a registry, because the schema may encrypt fields.
        let schema = match self.schemas.get(&reference) {
            Some(Err(refusal)) => return Err(refusal.clone().into()),
            Some(Ok(schema)) => Some(schema),
            None if self.has_registry => return Err(RecordError::SchemaNeeded(reference)),
            None => None,
        };
        // No value of another format is a JSON object too.
        if contents.first() == Some(&b'{')
            && let Ok(contents) = read_json(contents)
        {
            return Ok(contents);
        }
        let schema = schema.ok_or(RecordError::SchemaNeeded(reference))?;
        let contents = schema.read(contents, message, encoding);
        contents.map_err(|error| {
            invalid(format!("the value does not match {reference}: {error}")).into()
        })
    }

    /// Reads the key of a record.
    pub fn read_key<'a>(
        &'a self,
        record: &SourceRecord<'a>,
    ) -> Result<FieldValue<'a>, RecordError> {
        let key = record.key.ok_or_else(|| invalid("the record has no key"))?;
        Ok(match self.key_format {
            KeyFormat::String => FieldValue::Text(read_text(key, "key")?.into()),
            KeyFormat::Long => FieldValue::Integer(i64::from_be_bytes(read_array(key, "key")?)),
            KeyFormat::Integer => {
                FieldValue::Integer(i32::from_be_bytes(read_array(key, "key")?).into())
            }
            KeyFormat::KafkaStreamsWindow => read_windowed_key(key)?,
            KeyFormat::Auto | KeyFormat::Json | KeyFormat::Avro | KeyFormat::Protobuf => {
                self.read_structured_key(record, key)?
            }
        })
    }

    /// The number of a key that [`Self::read_key`] would read as a text of digits. `None` says nothing.
    pub fn read_digits_of_key(&self, record: &SourceRecord<'_>) -> Option<i64> {
        let is_text = matches!(self.key_format, KeyFormat::Auto | KeyFormat::String)
            && self.key_schema.is_none()
            && record.headers.is_empty();
        let digits = record.key.filter(|key| is_text && !key.is_empty())?;
        digits.iter().try_fold(0_i64, |number, digit| {
            number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into())
        })
    }

    fn read_structured_key<'a>(
        &'a self,
        record: &SourceRecord<'a>,
        key: &'a [u8],
    ) -> Result<FieldValue<'a>, RecordError> {
        let named = framing::find_schema_in_headers(record, RecordPart::Key, key)?;
        let in_prefix = || {
            framing::find_schema_in_prefix(key, RecordPart::Key)
                .filter(|_| self.key_schema.is_none())
        };
        if let Some(named) = named.or_else(in_prefix) {
            let contents = self.read_named(named, AvroEncoding::Standard);
            return contents.map(|contents| contents.value).map_err(|error| match error {
                RecordError::Refused(error) => {
                    invalid(error.message.replacen("the value", "the key", 1)).into()
                }
                other => other,
            });
        }
        self.read_unnamed_key(key).map_err(|error| name_format(error, "key", key).into())
    }

    fn read_unnamed_key<'a>(&'a self, key: &'a [u8]) -> Result<FieldValue<'a>, RequestError> {
        if let Some(schema) = &self.key_schema {
            let contents = schema.read(key, MessageHint::FIRST, AvroEncoding::Standard);
            let mismatch =
                |error| invalid(format!("the key does not match the source's key_schema: {error}"));
            return Ok(contents.map_err(mismatch)?.value);
        }
        if self.key_format == KeyFormat::Json {
            let contents = parse_json(key)
                .map_err(|error| invalid(format!("the key is not JSON: {error}")))?;
            return Ok(contents.value);
        }
        let text = std::str::from_utf8(key).ok();
        let text = text.filter(|text| self.key_format == KeyFormat::Auto && is_plain_text(text));
        let text = text.ok_or_else(|| {
            let hint = match key.len() {
                8 => ", such as key_format: long for the 8 bytes of Kafka's LongSerializer",
                4 => ", such as key_format: integer for the 4 bytes of Kafka's IntegerSerializer",
                _ => "",
            };
            invalid(format!("the record's key is not text and names no schema; set key_format or key_schema in the source{hint}"))
        })?;
        let json = text.starts_with(['{', '"']).then(|| parse_json(key));
        Ok(match json {
            Some(Ok(contents)) => contents.value,
            _ => FieldValue::Text(text.into()),
        })
    }

    /// Whether keys may be Avro without a prefix, like the values. Such a key can look like any text:
    /// the number 25 is the text "2".
    pub fn are_keys_ambiguous(&self) -> bool {
        self.key_format == KeyFormat::Auto
            && self.key_schema.is_none()
            && matches!(self.fixed_schema.as_deref(), Some(RecordSchema::Avro(_)))
    }
}

/// Replaces the error of a key or value whose format Atoll does not read, because its advice would not help.
fn name_format(error: RequestError, part: &str, contents: &[u8]) -> RequestError {
    let format = framing::describe_unsupported_format(contents);
    format.map_or(error, |format| invalid(format!("the {part} has {format}")))
}

/// Binary numbers and Avro's strings are often valid UTF-8, but have control characters.
fn is_plain_text(text: &str) -> bool {
    text.bytes().all(|byte| byte >= b' ' || byte.is_ascii_whitespace())
}

/// Reads a value of one of Kafka's own serializers. `None` for other formats.
fn read_scalar(format: RecordFormat, value: &[u8]) -> Result<Option<FieldValue<'_>>, RequestError> {
    Ok(Some(match format {
        RecordFormat::Long => FieldValue::Integer(i64::from_be_bytes(read_array(value, "value")?)),
        RecordFormat::Double => {
            FieldValue::Float64(f64::from_be_bytes(read_array(value, "value")?))
        }
        RecordFormat::String => FieldValue::Text(read_text(value, "value")?.into()),
        RecordFormat::Auto
        | RecordFormat::Json
        | RecordFormat::Avro
        | RecordFormat::Protobuf
        | RecordFormat::Debezium
        | RecordFormat::Hopsworks => return Ok(None),
    }))
}

/// Reads a text that is followed by the start of its window, in milliseconds.
fn read_windowed_key(key: &[u8]) -> Result<FieldValue<'_>, RequestError> {
    let parts = key.split_last_chunk();
    let (text, start) =
        parts.ok_or_else(|| invalid("the key is too short to end with the start of a window"))?;
    let text = read_text(text, "key")?;
    if !is_plain_text(text) {
        return Err(invalid(
            "the windowed key is not a text and the start of a time window; map it to a plain key in the producer",
        ));
    }
    let start = i64::from_be_bytes(*start).saturating_mul(1_000);
    Ok(FieldValue::Record(vec![
        ("key".into(), FieldValue::Text(text.into())),
        ("window_start".into(), FieldValue::Timestamp(start)),
    ]))
}

fn read_text<'a>(bytes: &'a [u8], part: &str) -> Result<&'a str, RequestError> {
    std::str::from_utf8(bytes).map_err(|_| {
        invalid(format!("the {part} is not a text in UTF-8; correct its format in the source"))
    })
}

fn read_array<const N: usize>(bytes: &[u8], part: &str) -> Result<[u8; N], RequestError> {
    let length = bytes.len();
    bytes.try_into().map_err(|_| {
        invalid(format!(
            "the {part} has {length} bytes instead of {N}; correct its format in the source"
        ))
    })
}
