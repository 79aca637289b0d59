//! Reads a record directly from its bytes.

use super::{
    FLAG_ALL_VALUES, FLAG_DELETION, FLAG_ERASURE, FLAG_FULL, FLAG_MARK, HEADER_BYTES, MARK_BYTES,
    RecordKind, VERSION_BYTES,
};
use crate::{
    codec::{DecodeError, array_at},
    hlc::Hlc,
    id::{Position, RegionId, RowSetId, SchemaVersion},
    key::KeyHash,
    limits::ROW_BYTES,
    schema::RowSchema,
    time::EventTime,
    version::{CellVersion, ChangelogPosition, DeletionMark},
};

const fn malformed(fault: &'static str) -> DecodeError {
    DecodeError { format: "record", fault }
}

/// A record whose lengths were checked. [`RecordView::verify`] checks its checksum separately,
/// because bytes that never left memory need no such check.
#[derive(Debug, Clone, Copy)]
pub struct RecordView<'a> {
    bytes: &'a [u8],
    kind: RecordKind,
}

impl<'a> RecordView<'a> {
    /// Parses the record at the start of `bytes`; more bytes may follow.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        if bytes.len() < HEADER_BYTES {
            return Err(malformed("it ends within its header"));
        }
        let length = u32::from_le_bytes(array_at(bytes, 4)) as usize;
        if !(HEADER_BYTES..=ROW_BYTES).contains(&length) || !length.is_multiple_of(16) {
            return Err(malformed("its length is invalid"));
        }
        let bytes = bytes.get(..length).ok_or(malformed("it is truncated"))?;
        let kind = RecordKind::from_number(bytes[14]).ok_or(malformed("its kind is unknown"))?;
        let view = Self { bytes, kind };
        let deletion = if view.has_flag(FLAG_DELETION) { VERSION_BYTES } else { 0 };
        let mark = usize::from(view.has_flag(FLAG_MARK)) * MARK_BYTES;
        let header_end = view.deletion_offset() + deletion + mark;
        let cells_start = view.start_of_cells();
        let fits = header_end == cells_start
            && cells_start <= length
            && EventTime::from_micros(view.event_micros()).is_some();
        if fits { Ok(view) } else { Err(malformed("its fields do not match its length")) }
    }

    /// The record's bytes, including padding.
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The header without checksum, position and kind, and the bytes after it. They are the same wherever the row is
    /// stored.
    pub fn content(&self) -> ([u8; HEADER_BYTES], &'a [u8]) {
        let mut header: [u8; HEADER_BYTES] = array_at(self.bytes, 0);
        header[..4].fill(0);
        header[14] = 0;
        header[32..38].fill(0);
        (header, &self.bytes[HEADER_BYTES..])
    }

    /// Verifies the checksum.
    pub fn verify(&self) -> Result<(), DecodeError> {
        let stored = self.crc();
        if crc32c::crc32c(&self.bytes[4..]) == stored {
            Ok(())
        } else {
            Err(malformed("its checksum differs"))
        }
    }

    /// The stored checksum.
    pub fn crc(&self) -> u32 {
        u32::from_le_bytes(array_at(self.bytes, 0))
    }

    /// The view to which the row belongs.
    #[inline]
    pub fn row_set(&self) -> RowSetId {
        RowSetId(u32::from_le_bytes(array_at(self.bytes, 8)))
    }

    /// The schema version of the cells.
    #[inline]
    pub fn schema_version(&self) -> SchemaVersion {
        SchemaVersion(u16::from_le_bytes(array_at(self.bytes, 12)))
    }

    /// The record's role in its entry.
    pub const fn kind(&self) -> RecordKind {
        self.kind
    }

    #[inline]
    fn has_flag(&self, flag: u8) -> bool {
        self.bytes[15] & flag != 0
    }

    #[inline]
    fn event_micros(&self) -> i64 {
        i64::from_le_bytes(array_at(self.bytes, 16))
    }

    /// The largest version of the row's cells, or a tombstone's own version.
    #[inline]
    pub fn version(&self) -> CellVersion {
        CellVersion {
            event_time: EventTime::saturating(self.event_micros().cast_unsigned()),
            write_time: Hlc(u64::from_le_bytes(array_at(self.bytes, 24))),
            origin: RegionId(u16::from_le_bytes(array_at(self.bytes, 38))),
        }
    }

    /// The position of the entry that wrote the record, in its shard's log.
    pub fn position(&self) -> Position {
        let low = u32::from_le_bytes(array_at(self.bytes, 32));
        let high = u16::from_le_bytes(array_at(self.bytes, 36));
        Position(u64::from(high) << 32 | u64::from(low))
    }

    /// The canonical bytes of the entity key.
    #[inline]
    pub fn key(&self) -> &'a [u8] {
        &self.bytes[HEADER_BYTES..HEADER_BYTES + self.key_length()]
    }

    /// The hash under which an index stores the row.
    #[inline]
    pub fn index_hash(&self) -> u64 {
        KeyHash::from_canonical(self.key()).with_row_set(self.row_set())
    }

    #[inline]
    fn key_length(&self) -> usize {
        usize::from(u16::from_le_bytes(array_at(self.bytes, 40)))
    }

    #[inline]
    fn start_of_cells(&self) -> usize {
        usize::from(u16::from_le_bytes(array_at(self.bytes, 42)))
    }

    /// The number of versions in addition to the header's.
    #[inline]
    pub fn extra_versions(&self) -> usize {
        usize::from(u16::from_le_bytes(array_at(self.bytes, 44)))
    }

    /// The number of columns of the row's schema version.
    #[inline]
    pub fn columns(&self) -> usize {
        usize::from(u16::from_le_bytes(array_at(self.bytes, 46)))
    }

    /// Whether every feature is set, with one version, and no deletion is stored. A newer write of
    /// every feature can replace such a row without reading its cells.
    pub fn is_full(&self) -> bool {
        self.has_flag(FLAG_FULL)
    }

    /// Parses concatenated records, such as a page of a scan. It ends after the first error.
    pub fn parse_all(mut bytes: &'a [u8]) -> impl Iterator<Item = Result<Self, DecodeError>> {
        std::iter::from_fn(move || {
            let record = (!bytes.is_empty()).then(|| Self::parse(bytes))?;
            bytes = record.as_ref().map_or(&[], |record| &bytes[record.bytes().len()..]);
            Some(record)
        })
    }

    /// Whether the record is a [removal](super::UnsealedRecord::removal).
    pub fn is_removal(&self) -> bool {
        self.kind().is_tombstone() && self.version().event_time == EventTime::default()
    }

    /// Whether the record is the tombstone of an erasure, as it was written. Merging drops this flag.
    pub fn is_erasure(&self) -> bool {
        self.has_flag(FLAG_ERASURE)
    }

    /// Whether every column has a value, so that lookups need not read cell states.
    #[inline]
    pub fn is_all_values(&self) -> bool {
        self.has_flag(FLAG_ALL_VALUES)
    }

    #[inline]
    fn deletion_offset(&self) -> usize {
        HEADER_BYTES + self.key_length() + self.extra_versions() * VERSION_BYTES
    }

    /// The last deletion: a tombstone's own version, or the one stored beside the cells.
    pub fn deletion(&self) -> Option<CellVersion> {
        if self.kind.is_tombstone() {
            return Some(self.version());
        }
        self.has_flag(FLAG_DELETION).then(|| read_version(self.bytes, self.deletion_offset()))
    }

    /// Where the last deletion stands in a changelog, if it came from one.
    pub fn deletion_mark(&self) -> Option<DeletionMark> {
        let word = |index: usize| {
            let offset = self.start_of_cells() - MARK_BYTES + 8 * index;
            u64::from_le_bytes(array_at(self.bytes, offset))
        };
        (self.has_flag(FLAG_MARK) && self.deletion().is_some()).then(|| DeletionMark {
            position: ChangelogPosition { changelog: word(0), offset: word(1) },
            newest_raised: EventTime::saturating(word(2)),
        })
    }

    /// The row's version number `index`: 0 is the header's, the extra versions start at 1.
    pub(crate) fn version_number(&self, index: usize) -> Option<CellVersion> {
        if index == 0 {
            return Some(self.version());
        }
        let offset = HEADER_BYTES + self.key_length() + (index - 1) * VERSION_BYTES;
        (index <= self.extra_versions()).then(|| read_version(self.bytes, offset))
    }

    /// The offset of the fixed area in the record. Together with the column offsets of the row's
    /// schema, it locates every fixed-width value.
    #[inline]
    pub fn fixed_area_offset(&self) -> usize {
        let states = if self.is_all_values() { 0 } else { self.columns().div_ceil(4) };
        self.start_of_cells() + states + self.version_indexes_bytes()
    }

    #[inline]
    fn version_indexes_bytes(&self) -> usize {
        match self.extra_versions() {
            0 => 0,
            1..=255 => self.columns(),
            _ => 2 * self.columns(),
        }
    }

    /// The cells, decoded with `schema`, which must be the record's own schema.
    pub fn cells(&self, schema: &'a RowSchema) -> Result<RecordCells<'a>, DecodeError> {
        if self.kind.is_tombstone() {
            return Err(malformed("a tombstone has no cells"));
        }
        if schema.columns().len() != self.columns() || schema.version() != self.schema_version() {
            return Err(malformed("its columns do not match its schema"));
        }
        let fixed_offset = self.fixed_area_offset();
        let variable_offset = fixed_offset + schema.fixed_bytes();
        if variable_offset > self.bytes.len() {
            return Err(malformed("its fixed area is truncated"));
        }
        Ok(RecordCells { record: *self, schema, fixed_offset, variable_offset })
    }

    pub(super) fn states_offset(&self) -> usize {
        self.start_of_cells()
    }

    pub(super) fn version_indexes_offset(&self) -> usize {
        self.fixed_area_offset() - self.version_indexes_bytes()
    }
}

pub(super) fn read_version(bytes: &[u8], offset: usize) -> CellVersion {
    CellVersion {
        event_time: EventTime::saturating(u64::from_le_bytes(array_at(bytes, offset))),
        write_time: Hlc(u64::from_le_bytes(array_at(bytes, offset + 8))),
        origin: RegionId(u16::from_le_bytes(array_at(bytes, offset + 16))),
    }
}

/// A record's cells, with their schema.
#[derive(Debug, Clone, Copy)]
pub struct RecordCells<'a> {
    pub(super) record: RecordView<'a>,
    pub(super) schema: &'a RowSchema,
    pub(super) fixed_offset: usize,
    pub(super) variable_offset: usize,
}
