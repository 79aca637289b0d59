//! Finds the format and schema of a record's value or key, and reads it.

use crate::{
    SchemaReference, SkipReason, SourceRecord,
    avro::AvroEncoding,
    field_value::FieldValue,
    framing::{self, NamedSchema, RecordPart},
    hopsworks, invalid,
    record_schema::{DecodedContents, RecordSchema, parse_json, read_json},
};
use proto::{reason::RequestError, source::RecordFormat};
use std::{collections::BTreeMap, sync::Arc};

/// Why a record gives no row.
#[derive(Debug)]
pub enum RecordError {
    Refused(RequestError),
    SchemaNeeded(SchemaReference),
    Skipped(SkipReason),
}

/// Reads records with the schemas that are known so far.
#[derive(Debug, Clone)]
pub struct ContentsReader {
    pub format: RecordFormat,
    /// The schema of values that name none.
    pub fixed_schema: Option<Arc<RecordSchema>>,
    pub schemas: BTreeMap<SchemaReference, Arc<RecordSchema>>,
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
        Ok(framing::find_schema_in_prefix(value))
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
        let encoding = self.avro_encoding(record);
        if let Some(named) = self.find_schema(record, value)? {
            return self.read_named(named, encoding);
        }
        if let Some(schema) = &self.fixed_schema {
            let contents = schema.read(value, Some(&[]), encoding);
            return contents.map_err(|error| {
                invalid(format!(
                    "the value does not match the source's schema: {error}"
                ))
                .into()
            });
        }
        if matches!(self.format, RecordFormat::Avro | RecordFormat::Protobuf) {
            let message = "the record names no schema; give the source a schema";
            return Err(invalid(message).into());
        }
        read_json(value).map_err(|error| {
            let message = format!(
                "the value is not a JSON object and names no schema: {error}; if it has another format, give the source a schema"
            );
            invalid(message).into()
        })
    }

    fn read_named<'a>(
        &'a self,
        named: NamedSchema<'a>,
        encoding: AvroEncoding,
    ) -> Result<DecodedContents<'a>, RecordError> {
        let NamedSchema {
            reference,
            header_rest,
            contents,
        } = named;
        // JSON is read without its schema. No value of another format is a JSON object too.
        if contents.first() == Some(&b'{')
            && let Ok(contents) = read_json(contents)
        {
            return Ok(contents);
        }
        let schema = self.schemas.get(&reference);
        let schema = schema.ok_or(RecordError::SchemaNeeded(reference))?;
        let contents = schema.read(contents, header_rest, encoding);
        contents.map_err(|error| {
            invalid(format!("the value does not match {reference}: {error}")).into()
        })
    }

    /// Reads the key of a record, which is text or names its schema.
    pub fn read_key<'a>(
        &'a self,
        record: &SourceRecord<'a>,
    ) -> Result<FieldValue<'a>, RecordError> {
        let key = record.key.ok_or_else(|| invalid("the record has no key"))?;
        let named = framing::find_schema_in_headers(record, RecordPart::Key, key)?;
        if let Some(named) = named.or_else(|| framing::find_schema_in_prefix(key)) {
            let contents = self.read_named(named, AvroEncoding::Standard)?;
            return Ok(contents.value);
        }
        let text = std::str::from_utf8(key)
            .map_err(|_| invalid("the record's key is not text and names no schema"))?;
        let json = text.starts_with(['{', '"']).then(|| parse_json(key));
        Ok(match json {
            Some(Ok(contents)) => contents.value,
            _ => FieldValue::Text(text.into()),
        })
    }
}
