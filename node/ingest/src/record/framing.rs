//! Finds out how a record names its schema: in a header, or in the first bytes of its value.

use crate::record::{SchemaReference, SourceRecord};
use proto::reason::{ErrorReason, RequestError};
use uuid::Uuid;

/// The part of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordPart {
    Key,
    Value,
}

/// The schema that a record names, and the contents without that name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NamedSchema<'a> {
    pub reference: SchemaReference,
    /// The bytes after the name in its header. In Protobuf, they say which message it is. `None` if
    /// the name is in front of the contents.
    pub header_rest: Option<&'a [u8]>,
    pub contents: &'a [u8],
}

/// The size of the prefix of Confluent's serializers: a zero and the schema's id.
const PREFIX_BYTES: usize = 5;

/// The header `name` of a record, if it has a value.
pub fn find_header<'a>(record: &SourceRecord<'a>, name: &str) -> Option<&'a [u8]> {
    let found = record.headers.iter().find(|(header, _)| *header == name);
    found.and_then(|(_, value)| *value)
}

/// Finds the schema that a header names.
pub fn find_schema_in_headers<'a>(
    record: &SourceRecord<'a>,
    part: RecordPart,
    contents: &'a [u8],
) -> Result<Option<NamedSchema<'a>>, RequestError> {
    let (confluent, content_id, global_id) = match part {
        RecordPart::Key => ("__key_schema_id", "apicurio.key.contentId", "apicurio.key.globalId"),
        RecordPart::Value => {
            ("__value_schema_id", "apicurio.value.contentId", "apicurio.value.globalId")
        }
    };
    let invalid = |header: &str, message: &str| {
        RequestError::for_field(ErrorReason::InvalidRequest, header, message)
    };
    if let Some(name) = find_header(record, confluent) {
        let (reference, rest) = read_schema_name(name)
            .ok_or_else(|| invalid(confluent, "the header does not name a schema"))?;
        return Ok(Some(NamedSchema { reference, header_rest: Some(rest), contents }));
    }
    if let Some(id) = find_header(record, content_id) {
        let id = <[u8; 8]>::try_from(id).ok().map(u64::from_be_bytes);
        let id = id.and_then(|id| u32::try_from(id).ok());
        let id = id.ok_or_else(|| invalid(content_id, "the header does not name a schema"))?;
        return Ok(Some(NamedSchema {
            reference: SchemaReference::Id(id),
            header_rest: Some(&[]),
            contents,
        }));
    }
    if find_header(record, global_id).is_some() {
        let message = "the record names its schema by Apicurio's globalId, which only Apicurio's own interface knows; set apicurio.registry.use-id=contentId in its producer, or give the source a schema";
        return Err(invalid(global_id, message));
    }
    Ok(None)
}

/// Finds the schema that the first bytes name. Contents in text never begin with a zero.
pub fn find_schema_in_prefix(contents: &[u8]) -> Option<NamedSchema<'_>> {
    let (prefix, rest) = contents.split_at_checked(PREFIX_BYTES)?;
    let (reference, _) = read_schema_name(prefix).filter(|_| prefix[0] == 0)?;
    // Registries count from 1. Five zeros are the start of a small number in eight bytes.
    if reference == SchemaReference::Id(0) {
        return None;
    }
    Some(NamedSchema { reference, header_rest: None, contents: rest })
}

/// Reads a zero and an id of 4 bytes, or a one and a GUID of 16 bytes, and returns the bytes after
/// it.
fn read_schema_name(name: &[u8]) -> Option<(SchemaReference, &[u8])> {
    let (version, rest) = name.split_first()?;
    match version {
        0 => {
            let (id, rest) = rest.split_first_chunk()?;
            Some((SchemaReference::Id(u32::from_be_bytes(*id)), rest))
        }
        1 => {
            let (guid, rest) = rest.split_first_chunk()?;
            Some((SchemaReference::Guid(Uuid::from_bytes(*guid)), rest))
        }
        _ => None,
    }
}

/// Reads which message of its schema a Protobuf record is: the indexes of the message and those
/// around it. Returns the bytes after them. Without indexes, it is the first message.
pub fn read_message_indexes(bytes: &[u8]) -> Option<(Vec<usize>, &[u8])> {
    const MAX_DEPTH: usize = 32;
    if bytes.is_empty() {
        return Some((vec![0], bytes));
    }
    let (count, mut rest) = read_number(bytes)?;
    if count == 0 {
        return Some((vec![0], rest));
    }
    if count > MAX_DEPTH {
        return None;
    }
    let mut indexes = Vec::with_capacity(count);
    for _ in 0..count {
        let (index, after) = read_number(rest)?;
        indexes.push(index);
        rest = after;
    }
    Some((indexes, rest))
}

/// Reads a small integer as Protobuf writes it with `sint32`.
fn read_number(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut number = 0;
    for (index, byte) in bytes.iter().enumerate().take(4) {
        number |= usize::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            let is_positive = number.is_multiple_of(2);
            return is_positive.then_some((number / 2, &bytes[index + 1..]));
        }
    }
    None
}
