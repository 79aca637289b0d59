//! Encodes records.
//!
//! A row may be encoded before its write time is known. Its versions then have the write time
//! [`UNKNOWN_WRITE_TIME`], the encoder records their offsets, and [`set_write_time`] fills them in.
//! So rows are encoded outside the log thread, which only sets the write time and seals the record.

use super::{
    FLAG_ALL_VALUES, FLAG_DELETION, FLAG_ERASURE, FLAG_FULL, FLAG_MARK, HEADER_BYTES, MARK_BYTES,
    REGIONAL_VALUE_BYTES, RecordKind, RecordView, VERSION_BYTES,
};
use crate::{
    cell_list::CellList,
    codec::{align16, array_at},
    erasure::KeyDigest,
    hlc::Hlc,
    id::{FeatureId, Position, RegionId},
    limits::ROW_BYTES,
    row::{Cell, CellValue, PartialAggregate, RegionalValue, Row},
    schema::{Column, RowSchema},
    time::EventTime,
    version::{CellVersion, DeletionMark},
};
use smallvec::SmallVec;
use std::iter::repeat_n;

/// A write time that is not known yet. It is larger than every real one, just as the actual write
/// time will be larger than every timestamp that the log has seen, so merges decide the same way.
pub const UNKNOWN_WRITE_TIME: Hlc = Hlc(u64::MAX);

/// The version, the writer, `deleted_through` and the length of a partial aggregate.
const PARTIAL_HEADER_BYTES: usize = VERSION_BYTES + 4 + 8 + 4;

/// A record without position and checksum; [`seal`] adds them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsealedRecord {
    /// The record.
    pub bytes: Vec<u8>,
    /// The offsets of the versions whose write time is not known yet.
    pub unknown_time_offsets: SmallVec<u32, 2>,
}

impl UnsealedRecord {
    /// Flags a tombstone as that of an erasure.
    pub fn flag_as_erasure(&mut self) {
        self.bytes[15] |= FLAG_ERASURE;
    }

    /// A *removal* takes the row of an erased key out of the index, and leaves nothing in its place. It is a
    /// tombstone with the event time 0, and has only the key's digest, because it may stay on disk for long.
    pub fn removal(digest: KeyDigest, schema: &RowSchema) -> Self {
        let event_time = EventTime::default();
        let version = CellVersion { event_time, write_time: Hlc::ZERO, origin: RegionId(0) };
        encode(&Row::deleted(version), RecordKind::Tombstone, digest.as_bytes(), schema)
            .expect("a tombstone is small and not empty")
    }

    /// A copy of a tombstone that changes no row, and only tells the readers of the log about it.
    pub fn unindexed_tombstone(tombstone: &RecordView<'_>) -> Self {
        let mut bytes = tombstone.bytes().to_vec();
        bytes[14] = RecordKind::DeltaTombstone as u8;
        Self { bytes, unknown_time_offsets: SmallVec::new() }
    }
}

/// Why a row cannot be encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The row exceeds the size limit.
    #[error(
        "the row has {0} bytes, and the limit is {ROW_BYTES}; write fewer or smaller features to one view"
    )]
    TooLarge(usize),
    /// The row has neither cells nor a deletion.
    #[error("the row has neither cells nor a deletion, so there is nothing to store")]
    Empty,
}

/// Encodes `row` under `schema`. A row with cells becomes a record of kind `kind`; a row without
/// cells becomes the tombstone that corresponds to that kind.
pub fn encode(
    row: &Row,
    kind: RecordKind,
    key: &[u8],
    schema: &RowSchema,
) -> Result<UnsealedRecord, EncodeError> {
    let version = row.version().ok_or(EncodeError::Empty)?;
    if !row.has_cells() {
        let kind = match kind {
            RecordKind::Delta | RecordKind::DeltaTombstone | RecordKind::Events => {
                RecordKind::DeltaTombstone
            }
            RecordKind::Image | RecordKind::ImageAndDelta | RecordKind::Tombstone => {
                RecordKind::Tombstone
            }
        };
        let layout = RecordLayout::new(version, kind, 0);
        return write_record(layout, row.deletion_mark, key, schema, &[]);
    }
    let versions = VersionTable::collect(row, version);
    let mut layout = RecordLayout::new(version, kind, schema.columns().len());
    layout.extra_versions = versions.extra_versions();
    layout.deletion = row.deletion;
    let mut states = CellStateSummary::default();
    let cells = encode_row_cells(row, schema, &versions, &mut states, &mut layout);
    let is_latest = row.cells.iter().flatten().all(|cell| matches!(cell, Cell::Latest { .. }));
    if states.all_values {
        layout.flags |= FLAG_ALL_VALUES;
    }
    if states.all_set && versions.0.len() == 1 && row.deletion.is_none() && is_latest {
        layout.flags |= FLAG_FULL;
    }
    write_record(layout, row.deletion_mark, key, schema, &[&cells.fixed, &cells.variable])
}

/// Encodes a row of which all cells have the same version, without building a [`Row`]. The result is
/// that of [`encode`]. The caller has checked that the cells are features of `schema` and have their
/// widths. No feature of `schema` may combine regions.
pub fn encode_cells(
    cells: &CellList,
    version: CellVersion,
    kind: RecordKind,
    key: &[u8],
    schema: &RowSchema,
) -> Result<UnsealedRecord, EncodeError> {
    let column_count = schema.columns().len();
    let is_full = usize::from(cells.count()) == column_count;
    let has_all_values = is_full && !cells.has_null();
    let mut layout = RecordLayout::new(version, kind, column_count);
    if is_full {
        layout.flags |= FLAG_FULL;
    }
    let state_bytes = if has_all_values {
        layout.flags |= FLAG_ALL_VALUES;
        0
    } else {
        column_count.div_ceil(4)
    };
    let states_start = HEADER_BYTES + key.len();
    let fixed_start = states_start + state_bytes;
    let variable_start = fixed_start + schema.fixed_bytes();
    let max_variable_bytes = if schema.has_variable_columns() { cells.value_bytes() } else { 0 };
    let mut out = UnsealedRecord {
        bytes: Vec::with_capacity(align16(variable_start + max_variable_bytes)),
        unknown_time_offsets: SmallVec::new(),
    };
    write_header(&mut out, &layout, key.len(), states_start, 0, schema);
    let bytes = &mut out.bytes;
    bytes.extend_from_slice(key);
    bytes.resize(variable_start, 0);
    for (feature, value) in cells.iter() {
        let index = usize::from(feature.0);
        let offset = fixed_start + schema.offset(feature);
        if !has_all_values {
            bytes[states_start + index / 4] |= (1 + u8::from(value.is_none())) << (2 * (index % 4));
        }
        let Some(value) = value else { continue };
        if schema.has_variable_columns() && schema.columns()[index].is_variable() {
            bytes.extend_from_slice(value);
            let end = (bytes.len() - variable_start) as u32;
            bytes[offset..offset + 4].copy_from_slice(&end.to_le_bytes());
        } else {
            debug_assert_eq!(value.len(), schema.columns()[index].fixed_width());
            copy_value(value, &mut bytes[offset..offset + value.len()]);
        }
    }
    if !has_all_values && schema.has_variable_columns() {
        set_ends_of_empty_values(&mut bytes[fixed_start..variable_start], schema);
    }
    let length = align16(bytes.len());
    if length > ROW_BYTES {
        return Err(EncodeError::TooLarge(length));
    }
    bytes.resize(length, 0);
    bytes[4..8].copy_from_slice(&(length as u32).to_le_bytes());
    Ok(out)
}

/// A variable column without a value ends where the previous one ends.
fn set_ends_of_empty_values(fixed_area: &mut [u8], schema: &RowSchema) {
    let mut end = 0;
    for (feature, column) in (0..).map(FeatureId).zip(schema.columns()) {
        if column.is_variable() {
            let offset = schema.offset(feature);
            end = end.max(u32::from_le_bytes(array_at(fixed_area, offset)));
            fixed_area[offset..offset + 4].copy_from_slice(&end.to_le_bytes());
        }
    }
}

/// Copies a value of fixed width. For the usual widths this is one instruction instead of a call.
#[inline]
fn copy_value(value: &[u8], target: &mut [u8]) {
    match value.len() {
        8 => target[..8].copy_from_slice(value),
        4 => target[..4].copy_from_slice(value),
        _ => target.copy_from_slice(value),
    }
}

/// Sets the write time of the versions that have none yet. In a view ordered by write time,
/// `event_time` is set as well.
pub fn set_write_time(
    encoded: &mut UnsealedRecord,
    write_time: Hlc,
    event_time: Option<EventTime>,
) {
    for offset in &encoded.unknown_time_offsets {
        let start = *offset as usize;
        if let Some(event_time) = event_time {
            encoded.bytes[start..start + 8].copy_from_slice(&event_time.micros().to_le_bytes());
        }
        encoded.bytes[start + 8..start + 16].copy_from_slice(&write_time.0.to_le_bytes());
    }
    encoded.unknown_time_offsets.clear();
}

/// Sets the log position and the checksum. The record is then final.
pub fn seal(record: &mut [u8], position: Position) {
    record[32..38].copy_from_slice(&position.0.to_le_bytes()[..6]);
    let crc = crc32c::crc32c(&record[4..]);
    record[..4].copy_from_slice(&crc.to_le_bytes());
}

/// The row's distinct versions; the header's is the first.
struct VersionTable(SmallVec<CellVersion, 4>);

impl VersionTable {
    fn collect(row: &Row, header: CellVersion) -> Self {
        let mut versions = SmallVec::new();
        versions.push(header);
        for cell in row.cells.iter().flatten() {
            let version = cell.version();
            if !versions.contains(&version) {
                versions.push(version);
            }
        }
        Self(versions)
    }

    fn extra_versions(&self) -> SmallVec<CellVersion, 4> {
        self.0[1..].into()
    }

    fn index_of(&self, version: CellVersion) -> usize {
        self.0
            .iter()
            .position(|own_version| *own_version == version)
            .expect("every cell's version was collected")
    }
}

struct CellStateSummary {
    all_values: bool,
    all_set: bool,
}

impl Default for CellStateSummary {
    fn default() -> Self {
        Self { all_values: true, all_set: true }
    }
}

struct RecordLayout {
    version: CellVersion,
    kind: RecordKind,
    flags: u8,
    column_count: usize,
    extra_versions: SmallVec<CellVersion, 4>,
    deletion: Option<CellVersion>,
    /// Offsets of the versions within cells that have no write time, from the start of the cells.
    inner_offsets: SmallVec<u32, 2>,
}

impl RecordLayout {
    fn new(version: CellVersion, kind: RecordKind, column_count: usize) -> Self {
        let extra_versions = SmallVec::new();
        let inner_offsets = SmallVec::new();
        Self {
            version,
            kind,
            flags: 0,
            column_count,
            extra_versions,
            deletion: None,
            inner_offsets,
        }
    }
}

/// The cells of a record.
struct EncodedCells {
    /// The states, the version indexes and the fixed area.
    fixed: SmallVec<u8, 16>,
    variable: Vec<u8>,
}

fn encode_row_cells(
    row: &Row,
    schema: &RowSchema,
    versions: &VersionTable,
    states: &mut CellStateSummary,
    layout: &mut RecordLayout,
) -> EncodedCells {
    let column_count = schema.columns().len();
    let mut state_bits: SmallVec<u8, 16> = repeat_n(0, column_count.div_ceil(4)).collect();
    let mut indexes = Vec::new();
    let mut fixed: SmallVec<u8, 16> = repeat_n(0, schema.fixed_bytes()).collect();
    let mut variable = Vec::new();
    let mut unknown_time_offsets: SmallVec<u32, 2> = SmallVec::new();
    let mut fixed_offset = 0;
    for (column_index, column) in schema.columns().iter().enumerate() {
        let cell = row.cells.get(column_index).and_then(Option::as_ref);
        let state = cell_state(cell);
        state_bits[column_index / 4] |= state << (2 * (column_index % 4));
        states.all_values &= state == 1;
        states.all_set &= state != 0;
        let index = cell.map_or(0, |cell| versions.index_of(cell.version()));
        match versions.0.len() {
            1 => {}
            2..=256 => indexes.push(index as u8),
            _ => indexes.extend((index as u16).to_le_bytes()),
        }
        let fixed = &mut fixed[fixed_offset..fixed_offset + column.fixed_width()];
        encode_cell(cell, column, fixed, &mut variable, &mut unknown_time_offsets);
        fixed_offset += column.fixed_width();
    }
    let mut cells = if states.all_values { SmallVec::new() } else { state_bits };
    cells.reserve_exact(indexes.len() + fixed.len());
    cells.extend_from_slice_copy(&indexes);
    cells.extend_from_slice_copy(&fixed);
    let before_variable = cells.len() as u32;
    layout.inner_offsets =
        unknown_time_offsets.iter().map(|offset| offset + before_variable).collect();
    EncodedCells { fixed: cells, variable }
}

/// A cell with regional values always counts as a value, so that lookups decode it.
fn cell_state(cell: Option<&Cell>) -> u8 {
    match cell {
        None => 0,
        Some(Cell::Latest { content: CellValue::Null, .. }) => 2,
        Some(
            Cell::Latest { content: CellValue::Value(_), .. }
            | Cell::Regional(_)
            | Cell::Aggregates(_),
        ) => 1,
    }
}

fn encode_cell(
    cell: Option<&Cell>,
    column: &Column,
    fixed: &mut [u8],
    variable: &mut Vec<u8>,
    unknown_time_offsets: &mut SmallVec<u32, 2>,
) {
    match cell {
        Some(Cell::Latest { content: CellValue::Value(bytes), .. }) if !column.is_variable() => {
            fixed.copy_from_slice(bytes);
        }
        Some(Cell::Latest { content: CellValue::Value(bytes), .. }) => {
            variable.extend_from_slice(bytes);
        }
        Some(Cell::Regional(values)) => values
            .iter()
            .for_each(|value| encode_regional_value(value, variable, unknown_time_offsets)),
        Some(Cell::Aggregates(partials)) => {
            variable.reserve(
                partials.iter().map(|partial| PARTIAL_HEADER_BYTES + partial.bytes.len()).sum(),
            );
            partials
                .iter()
                .for_each(|partial| encode_partial(partial, variable, unknown_time_offsets));
        }
        Some(Cell::Latest { content: CellValue::Null, .. }) | None => {}
    }
    if column.is_variable() {
        fixed.copy_from_slice(&(variable.len() as u32).to_le_bytes());
    }
}

fn encode_regional_value(
    regional_value: &RegionalValue,
    out: &mut Vec<u8>,
    unknown_time_offsets: &mut SmallVec<u32, 2>,
) {
    let start = out.len();
    let (state, value): (u32, &[u8]) = match &regional_value.content {
        CellValue::Value(bytes) => (1, bytes),
        CellValue::Null => (2, &[]),
    };
    out.extend(regional_value.region.0.to_le_bytes());
    out.extend(regional_value.version.origin.0.to_le_bytes());
    out.extend(state.to_le_bytes());
    if regional_value.version.write_time == UNKNOWN_WRITE_TIME {
        unknown_time_offsets.push(out.len() as u32);
    }
    out.extend(regional_value.version.event_time.micros().to_le_bytes());
    out.extend(regional_value.version.write_time.0.to_le_bytes());
    out.extend_from_slice(value);
    out.resize(start + REGIONAL_VALUE_BYTES, 0);
}

fn encode_partial(
    partial: &PartialAggregate,
    out: &mut Vec<u8>,
    unknown_time_offsets: &mut SmallVec<u32, 2>,
) {
    write_version(partial.version, out, unknown_time_offsets);
    out.extend(partial.writer.to_number().to_le_bytes());
    out.extend(partial.deleted_through.micros().to_le_bytes());
    out.extend((partial.bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(&partial.bytes);
}

fn write_record(
    mut layout: RecordLayout,
    mark: Option<DeletionMark>,
    key: &[u8],
    schema: &RowSchema,
    cell_areas: &[&[u8]],
) -> Result<UnsealedRecord, EncodeError> {
    let deletion_bytes = if layout.deletion.is_some() { VERSION_BYTES } else { 0 };
    let mut start =
        HEADER_BYTES + key.len() + layout.extra_versions.len() * VERSION_BYTES + deletion_bytes;
    if mark.is_some() {
        layout.flags |= FLAG_MARK;
        start += MARK_BYTES;
    }
    let length = align16(start + cell_areas.iter().map(|area| area.len()).sum::<usize>());
    if length > ROW_BYTES {
        return Err(EncodeError::TooLarge(length));
    }
    let mut out =
        UnsealedRecord { bytes: Vec::with_capacity(length), unknown_time_offsets: SmallVec::new() };
    write_header(&mut out, &layout, key.len(), start, length, schema);
    out.bytes.extend_from_slice(key);
    for version in layout.extra_versions.iter().chain(&layout.deletion) {
        write_version(*version, &mut out.bytes, &mut out.unknown_time_offsets);
    }
    if let Some(mark) = mark {
        let position = mark.position;
        let words = [position.changelog, position.offset, mark.newest_raised.micros()];
        out.bytes.extend(words.into_iter().flat_map(u64::to_le_bytes));
    }
    out.unknown_time_offsets.extend(layout.inner_offsets.iter().map(|index| index + start as u32));
    cell_areas.iter().for_each(|area| out.bytes.extend_from_slice(area));
    out.bytes.resize(length, 0);
    Ok(out)
}

fn write_header(
    out: &mut UnsealedRecord,
    layout: &RecordLayout,
    key_length: usize,
    cells_start: usize,
    record_length: usize,
    schema: &RowSchema,
) {
    let CellVersion { event_time, write_time, origin } = layout.version;
    if write_time == UNKNOWN_WRITE_TIME {
        out.unknown_time_offsets.push(16);
    }
    let flags = layout.flags | if layout.deletion.is_some() { FLAG_DELETION } else { 0 };
    let mut header = [0; HEADER_BYTES];
    header[4..8].copy_from_slice(&(record_length as u32).to_le_bytes());
    header[8..12].copy_from_slice(&schema.row_set().0.to_le_bytes());
    header[12..14].copy_from_slice(&schema.version().0.to_le_bytes());
    header[14..16].copy_from_slice(&[layout.kind as u8, flags]);
    header[16..24].copy_from_slice(&event_time.micros().to_le_bytes());
    header[24..32].copy_from_slice(&write_time.0.to_le_bytes());
    header[38..40].copy_from_slice(&origin.0.to_le_bytes());
    let counts = [key_length, cells_start, layout.extra_versions.len(), layout.column_count];
    for (field, count) in header[40..].as_chunks_mut().0.iter_mut().zip(counts) {
        let count = u16::try_from(count).expect("keys, versions and columns are limited");
        *field = count.to_le_bytes();
    }
    out.bytes.extend_from_slice(&header);
}

fn write_version(
    CellVersion { event_time, write_time, origin }: CellVersion,
    out: &mut Vec<u8>,
    unknown_time_offsets: &mut SmallVec<u32, 2>,
) {
    if write_time == UNKNOWN_WRITE_TIME {
        unknown_time_offsets.push(out.len() as u32);
    }
    out.extend(event_time.micros().to_le_bytes());
    out.extend(write_time.0.to_le_bytes());
    out.extend(origin.0.to_le_bytes());
}
