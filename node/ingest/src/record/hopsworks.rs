//! The records of Hopsworks' client, which are told by their headers.

use crate::record::{
    SchemaReference, SourceRecord,
    framing::{MessageHint, NamedSchema, find_header},
};
use proto::reason::{ErrorReason, RequestError};

/// The header with the id of the feature group's schema.
const SCHEMA_ID: &str = "subjectId";

/// Whether Hopsworks' client sent the record.
pub fn is_from_hopsworks(record: &SourceRecord<'_>) -> bool {
    find_header(record, "featureGroupId").is_some() && find_header(record, SCHEMA_ID).is_some()
}

/// Whether the record deletes its row. Its features are null then.
pub fn is_deletion(record: &SourceRecord<'_>) -> bool {
    is_from_hopsworks(record) && find_header(record, "operation") == Some(&b"delete"[..])
}

/// Whether the record is only for Hopsworks' offline store. Older clients write `0`.
pub fn is_only_offline(record: &SourceRecord<'_>) -> bool {
    let storage = find_header(record, "storage");
    is_from_hopsworks(record) && matches!(storage, Some(b"offline" | b"0"))
}

/// Finds the schema of a record by its header.
pub fn find_schema<'a>(
    record: &SourceRecord<'a>,
    contents: &'a [u8],
) -> Result<NamedSchema<'a>, RequestError> {
    let id =
        find_header(record, SCHEMA_ID).and_then(|id| std::str::from_utf8(id).ok()?.parse().ok());
    let id = id.ok_or_else(|| {
        let message = "the record of Hopsworks' client has no schema id; give the source the schema of the feature group";
        RequestError::for_field(ErrorReason::InvalidRequest, SCHEMA_ID, message)
    })?;
    Ok(NamedSchema {
        reference: SchemaReference::of_value(id),
        message: MessageHint::FIRST,
        contents,
    })
}
