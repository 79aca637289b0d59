//! Finds out how a record names its schema: in a header, or in the first bytes of its value.

use crate::record::{SchemaId, SchemaReference, SourceRecord};
use proto::reason::{ErrorReason, RequestError};
use uuid::Uuid;

/// The part of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordPart {
    Key,
    Value,
}

/// The schema that a record names, and the contents without that name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NamedSchema<'a> {
    pub reference: SchemaReference,
    pub message: MessageHint<'a>,
    pub contents: &'a [u8],
}

/// Where a record says which message of its schema it is, if that schema is Protobuf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageHint<'a> {
    /// In front of its contents.
    Prefix,
    /// In Confluent's header, which ends with these indexes.
    Indexes(&'a [u8]),
    /// In the header of Apicurio 2, which has this name.
    Name(&'a [u8]),
}

impl MessageHint<'_> {
    /// Nowhere, so it is the first message.
    pub const FIRST: Self = Self::Indexes(&[]);
}

/// The size of the prefix of Confluent's serializers: a zero and the schema's id.
const PREFIX_BYTES: usize = 5;
/// The size of the prefix of AWS Glue's serializers: a version, a kind of compression, and a UUID.
const GLUE_PREFIX_BYTES: usize = 18;

/// The header `name` of a record, if it has a value. The last one counts, because a stream processor copies
/// the headers of its input, and its serializer appends its own.
pub fn find_header<'a>(record: &SourceRecord<'a>, name: &str) -> Option<&'a [u8]> {
    let found = record.headers.iter().rfind(|(header, _)| *header == name);
    found.and_then(|(_, value)| *value)
}

/// Finds the schema that a header names. As in [`find_header`], the last such header counts.
pub fn find_schema_in_headers<'a>(
    record: &SourceRecord<'a>,
    part: RecordPart,
    contents: &'a [u8],
) -> Result<Option<NamedSchema<'a>>, RequestError> {
    let names = match part {
        RecordPart::Key => ["__key_schema_id", "apicurio.key.contentId", "apicurio.key.globalId"],
        RecordPart::Value => {
            ["__value_schema_id", "apicurio.value.contentId", "apicurio.value.globalId"]
        }
    };
    let [confluent, _, global_id] = names;
    let last = record.headers.iter().rfind(|(header, _)| names.contains(header));
    let Some(&(header, Some(name))) = last else {
        return Ok(None);
    };
    let invalid =
        |message: &str| RequestError::for_field(ErrorReason::InvalidRequest, header, message);
    if header == global_id {
        let message = "the record names its schema by Apicurio's globalId, which only Apicurio's own interface knows; set apicurio.registry.use-id=contentId in its producer, or give the source a schema";
        return Err(invalid(message));
    }
    let found = if header == confluent {
        read_schema_name(name).map(|(id, rest)| (id, MessageHint::Indexes(rest)))
    } else {
        let id = <[u8; 8]>::try_from(name).ok().map(u64::from_be_bytes);
        let id = id.and_then(|id| u32::try_from(id).ok());
        id.map(|id| (SchemaId::Number(id), find_message_of_apicurio(record, part)))
    };
    let (id, message) = found.ok_or_else(|| invalid("the header does not name a schema"))?;
    Ok(Some(NamedSchema { reference: SchemaReference { id, part }, message, contents }))
}

/// The serializers of the key and of the value add the same header, each after the id of its schema.
fn find_message_of_apicurio<'a>(record: &SourceRecord<'a>, part: RecordPart) -> MessageHint<'a> {
    let id_header = match part {
        RecordPart::Key => "apicurio.key.contentId",
        RecordPart::Value => "apicurio.value.contentId",
    };
    let after_id = record.headers.iter().rev().take_while(|(header, _)| *header != id_header);
    let found = after_id.filter(|(header, _)| *header == "apicurio.protobuf.type").last();
    let name = found.and_then(|(_, name)| *name);
    name.map_or(MessageHint::FIRST, MessageHint::Name)
}

/// Finds the schema that the first bytes name. Contents in text never begin with a zero.
pub fn find_schema_in_prefix(contents: &[u8], part: RecordPart) -> Option<NamedSchema<'_>> {
    let (prefix, rest) = contents.split_at_checked(PREFIX_BYTES)?;
    let (id, _) = read_schema_name(prefix).filter(|_| prefix[0] == 0)?;
    // Registries count from 1. Five zeros are the start of a small number in eight bytes.
    if id == SchemaId::Number(0) {
        return None;
    }
    let reference = SchemaReference { id, part };
    Some(NamedSchema { reference, message: MessageHint::Prefix, contents: rest })
}

/// Names the format of contents that could not be read, if they begin like one that Atoll does not read.
pub fn describe_unsupported_format(contents: &[u8]) -> Option<&'static str> {
    Some(match contents {
        [3, 0 | 5, ..] if contents.len() >= GLUE_PREFIX_BYTES => {
            "the prefix of AWS Glue Schema Registry, which Atoll does not support; use Confluent's serializers, or write JSON"
        }
        [0xc3, 1, ..] => {
            "Avro's single-object encoding, which Atoll does not support; write plain Avro, and give the source a schema"
        }
        [b'O', b'b', b'j', 1, ..] => {
            "Avro's container format, which Atoll does not support; write plain Avro, and give the source a schema"
        }
        [0, 0, 0, 0, 0, _, _, _, _, _, ..] => {
            "Apicurio's prefix with an id of 8 bytes, which Atoll does not support; set apicurio.registry.as-confluent=true and apicurio.registry.use-id=contentId in its producer"
        }
        _ => return None,
    })
}

/// Reads a zero and an id of 4 bytes, or a one and a GUID of 16 bytes, and returns the bytes after
/// it.
fn read_schema_name(name: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (version, rest) = name.split_first()?;
    match version {
        0 => {
            let (id, rest) = rest.split_first_chunk()?;
            Some((SchemaId::Number(u32::from_be_bytes(*id)), rest))
        }
        1 => {
            let (guid, rest) = rest.split_first_chunk()?;
            Some((SchemaId::Guid(Uuid::from_bytes(*guid)), rest))
        }
        _ => None,
    }
}

/// Reads the name of the message that Apicurio writes before Protobuf contents, and returns the contents.
/// The name is the only field of a small message, which follows its length.
pub fn read_message_name(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let [length @ 0..=0x7f, 0x0a, name_length, rest @ ..] = bytes else {
        return None;
    };
    if length.checked_sub(2) != Some(*name_length) {
        return None;
    }
    let (name, rest) = rest.split_at_checked(usize::from(*name_length))?;
    // Indexes may follow. No message begins with a byte below 8, which would be its field 0.
    match rest {
        [0..=7, ..] => Some((name, read_message_indexes(rest)?.1)),
        _ => Some((name, rest)),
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
