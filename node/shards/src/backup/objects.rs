//! Objects with rows: a header, followed by records in the store's format.
//!
//! ```text
//! magic "ATBR" | version 1 | 11 zero bytes | records one after the other, each a multiple of 16 bytes
//! ```

use super::manifest::BackupObject;
use bytes::{Bytes, BytesMut};
use net::object_location::{ObjectLocation, ObjectStoreError};
use proto::{codec::DecodeError, record::RecordView};

/// An object is complete at about this size. One object per concurrently read part is in memory.
pub const OBJECT_BYTES: usize = 16 << 20;
const ROWS: &str = "rows";
const HEADER: [u8; 16] = *b"ATBR\x01\0\0\0\0\0\0\0\0\0\0\0";

#[derive(Debug, thiserror::Error)]
pub enum BackupObjectError {
    #[error(transparent)]
    ObjectStore(#[from] ObjectStoreError),
    #[error("{0} is missing; use another backup")]
    Missing(String),
    /// The object differs from what was written.
    #[error("{name} is damaged ({error}); use another backup")]
    Damaged { name: String, error: String },
}

/// Collects the records of a part into objects.
#[derive(Debug, Default)]
pub struct RowObjectBuilder(BytesMut);

impl RowObjectBuilder {
    /// Adds records. Returns an object once one is complete.
    pub fn add(&mut self, records: &[u8]) -> Option<Bytes> {
        if self.0.is_empty() {
            self.0.extend_from_slice(&HEADER);
        }
        self.0.extend_from_slice(records);
        if self.0.len() >= OBJECT_BYTES { self.finish() } else { None }
    }

    /// Returns the last object, if there are records left.
    pub fn finish(&mut self) -> Option<Bytes> {
        (!self.0.is_empty()).then(|| self.0.split().freeze())
    }
}

/// Counts records that follow each other. Fails if one is damaged.
pub fn count_records(records: &[u8]) -> Result<u64, DecodeError> {
    let mut rest = records;
    let mut rows = 0;
    while !rest.is_empty() {
        let (_, length) = parse_checked_record(rest)?;
        rest = &rest[length..];
        rows += 1;
    }
    Ok(rows)
}

/// Parses and verifies the record at the start of `bytes`. Returns it with its length.
pub fn parse_checked_record(bytes: &[u8]) -> Result<(RecordView<'_>, usize), DecodeError> {
    let record = RecordView::parse(bytes)?;
    record.verify()?;
    Ok((record, record.bytes().len()))
}

/// Writes an object into a backup's folder.
pub async fn write_object(
    folder: &ObjectLocation,
    name: String,
    bytes: Bytes,
) -> Result<BackupObject, ObjectStoreError> {
    let object = BackupObject { bytes: bytes.len() as u64, crc32c: crc32c::crc32c(&bytes), name };
    folder.join(&object.name).put(bytes).await?;
    Ok(object)
}

/// Reads an object and verifies its length and checksum.
pub async fn read_object(
    folder: &ObjectLocation,
    object: &BackupObject,
) -> Result<Bytes, BackupObjectError> {
    let location = folder.join(&object.name);
    let content = location.get().await?;
    let bytes = content.ok_or_else(|| BackupObjectError::Missing(location.url().to_owned()))?;
    let error = if bytes.len() as u64 != object.bytes {
        format!("it has {} bytes, not {}", bytes.len(), object.bytes)
    } else if crc32c::crc32c(&bytes) != object.crc32c {
        "its checksum differs".to_owned()
    } else {
        return Ok(bytes);
    };
    Err(BackupObjectError::Damaged { name: location.url().to_owned(), error })
}

/// Reads and verifies an object with rows. Returns its records.
pub async fn read_row_object(
    folder: &ObjectLocation,
    object: &BackupObject,
) -> Result<Bytes, BackupObjectError> {
    let bytes = read_object(folder, object).await?;
    strip_header(&bytes).ok_or_else(|| BackupObjectError::Damaged {
        name: object.name.clone(),
        error: "this program does not support its format".into(),
    })
}

/// Returns the records of an object, or `None` if it does not start like an object with rows.
pub fn strip_header(bytes: &Bytes) -> Option<Bytes> {
    bytes.starts_with(&HEADER).then(|| bytes.slice(HEADER.len()..))
}

/// The name of an object with rows.
pub fn row_object_name(shard: u32, residency: u32, number: usize) -> String {
    format!("{ROWS}/{shard:05}-{residency:05}-{number:04}")
}
