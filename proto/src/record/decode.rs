//! Decodes single cells of a record, and complete rows for the merge rule.

use super::{REGIONAL_VALUE_BYTES, RecordCells, RecordView, VERSION_BYTES, view::read_version};
use crate::{
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{FeatureId, RegionId},
    row::{Cell, CellValue, EventWriter, PartialAggregate, RegionalValue, Row},
    schema::{Column, Combine, RowSchema},
    time::EventTime,
    version::CellVersion,
};
use bytes::Bytes;
use smallvec::SmallVec;

/// The state of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellState {
    /// The cell was never set.
    NotSet,
    /// The cell has a value.
    Value,
    /// The cell is an explicitly written null.
    Null,
}

const fn malformed(fault: &'static str) -> DecodeError {
    DecodeError { format: "record", fault }
}

impl<'a> RecordCells<'a> {
    /// The state of a feature's cell.
    pub fn state(&self, feature: FeatureId) -> Result<CellState, DecodeError> {
        if self.record.is_all_values() {
            return Ok(CellState::Value);
        }
        let index = usize::from(feature.0);
        let byte = self.record.bytes()[self.record.states_offset() + index / 4];
        match byte >> (2 * (index % 4)) & 3 {
            0 => Ok(CellState::NotSet),
            1 => Ok(CellState::Value),
            2 => Ok(CellState::Null),
            _ => Err(malformed("a cell's state is unknown")),
        }
    }

    /// The version of a feature's cell. If the feature combines regions, the largest version of its
    /// regional values.
    pub fn version(&self, feature: FeatureId) -> Result<CellVersion, DecodeError> {
        let column = usize::from(feature.0);
        let offset = self.record.version_indexes_offset();
        let bytes = self.record.bytes();
        let index = match self.record.extra_versions() {
            0 => 0,
            1..=255 => usize::from(bytes[offset + column]),
            _ => usize::from(u16::from_le_bytes([
                bytes[offset + 2 * column],
                bytes[offset + 2 * column + 1],
            ])),
        };
        self.record.version_number(index).ok_or(malformed("a cell refers to a missing version"))
    }

    /// The stored bytes of a feature's cell. Without a value, they are zeros or empty.
    #[inline]
    pub fn bytes(&self, feature: FeatureId) -> Result<&'a [u8], DecodeError> {
        let column = &self.schema.columns()[usize::from(feature.0)];
        let offset = self.fixed_offset + self.schema.offset(feature);
        let fixed = &self.record.bytes()[offset..offset + column.fixed_width()];
        if !column.is_variable() {
            return Ok(fixed);
        }
        let end = self.variable_end(feature);
        let start = self.variable_start(feature);
        let variable_area = &self.record.bytes()[self.variable_offset..];
        variable_area.get(start..end).ok_or(malformed("a variable-length cell ends outside it"))
    }

    /// The cells of fixed width, each at its [offset](RowSchema::offset).
    #[inline]
    pub fn fixed_area(&self) -> &'a [u8] {
        &self.record.bytes()[self.fixed_offset..self.variable_offset]
    }

    fn variable_end(&self, feature: FeatureId) -> usize {
        let offset = self.fixed_offset + self.schema.offset(feature);
        let end = self.record.bytes()[offset..].first_chunk().expect("the fixed area was checked");
        u32::from_le_bytes(*end) as usize
    }

    fn variable_start(&self, feature: FeatureId) -> usize {
        let earlier_columns = &self.schema.columns()[..usize::from(feature.0)];
        earlier_columns.iter().rposition(Column::is_variable).map_or(0, |index| {
            self.variable_end(FeatureId(
                u16::try_from(index).expect("a column's index has 16 bits"),
            ))
        })
    }

    /// The regional values of a feature that combines regions.
    pub fn regional_values(
        &self,
        feature: FeatureId,
    ) -> Result<SmallVec<RegionalValue, 1>, DecodeError> {
        let bytes = self.bytes(feature)?;
        if bytes.len() % REGIONAL_VALUE_BYTES != 0 {
            return Err(malformed("a regional value is truncated"));
        }
        let width = self.schema.columns()[usize::from(feature.0)].ty.width();
        let width =
            width.filter(|width| *width <= 8).ok_or(malformed("its type cannot combine"))?;
        let (values, _) = bytes.as_chunks::<REGIONAL_VALUE_BYTES>();
        values.iter().map(|value| decode_regional_value(value, width)).collect()
    }

    fn cell(&self, feature: FeatureId, record_bytes: &Bytes) -> Result<Option<Cell>, DecodeError> {
        let state = self.state(feature)?;
        if state == CellState::NotSet {
            return Ok(None);
        }
        if self.schema.has_aggregates() {
            let own = |partial: PartialAggregate<&[u8]>| {
                let PartialAggregate { writer, version, deleted_through, bytes } = partial;
                PartialAggregate {
                    writer,
                    version,
                    deleted_through,
                    bytes: record_bytes.slice_ref(bytes),
                }
            };
            return Ok(Some(Cell::Aggregates(
                self.record.partials()?.into_iter().map(own).collect(),
            )));
        }
        if self.schema.columns()[usize::from(feature.0)].combine != Combine::Latest {
            let values = self.regional_values(feature)?;
            return if values.is_empty() {
                Err(malformed("a set cell has no regional value"))
            } else {
                Ok(Some(Cell::Regional(values)))
            };
        }
        let content = match state {
            CellState::Null | CellState::NotSet => CellValue::Null,
            CellState::Value => CellValue::Value(record_bytes.slice_ref(self.bytes(feature)?)),
        };
        Ok(Some(Cell::Latest { version: self.version(feature)?, content }))
    }
}

fn decode_regional_value(bytes: &[u8], width: usize) -> Result<RegionalValue, DecodeError> {
    let mut reader = ByteReader::new(bytes, "regional value");
    let region = RegionId(reader.u16()?);
    let origin = RegionId(reader.u16()?);
    let state = reader.u32()?;
    let event_time = EventTime::saturating(reader.u64()?);
    let write_time = Hlc(reader.u64()?);
    let value = reader.take(8)?;
    let content = match state {
        1 => CellValue::Value(Bytes::copy_from_slice(&value[..width])),
        2 => CellValue::Null,
        _ => return Err(reader.malformed("its state is unknown")),
    };
    Ok(RegionalValue { region, version: CellVersion { event_time, write_time, origin }, content })
}

impl<'a> RecordView<'a> {
    /// The partial aggregates of a record of an aggregate view, ordered by writer.
    pub fn partials(&self) -> Result<SmallVec<PartialAggregate<&'a [u8]>, 4>, DecodeError> {
        let mut partials = SmallVec::new();
        if self.kind().is_tombstone() {
            return Ok(partials);
        }
        let cells = self.bytes().get(self.fixed_area_offset()..).unwrap_or_default();
        let mut reader = ByteReader::new(cells, "record");
        let length = reader.u32()? as usize;
        let mut reader = ByteReader::new(reader.take(length)?, "record");
        while !reader.rest().is_empty() {
            let version = read_version(reader.take(VERSION_BYTES)?, 0);
            let writer = EventWriter::from_number(reader.u32()?);
            let deleted_through = EventTime::saturating(reader.u64()?);
            let length = reader.u32()? as usize;
            partials.push(PartialAggregate {
                writer,
                version,
                deleted_through,
                bytes: reader.take(length)?,
            });
        }
        if partials.is_empty() || !partials.is_sorted_by(|one, next| one.writer < next.writer) {
            return Err(malformed(
                "its partial aggregates are missing or not in the order of their writers",
            ));
        }
        Ok(partials)
    }

    /// Decodes the row. `schema` is the record's own schema.
    pub fn to_row(&self, schema: &RowSchema) -> Result<Row, DecodeError> {
        let copy = Bytes::copy_from_slice(self.bytes());
        RecordView::parse(&copy)?.to_row_sharing(&copy, schema)
    }

    /// Like [`Self::to_row`], but the values refer to `buffer` instead of a copy.
    ///
    /// # Panics
    /// If the record was not parsed from `buffer`.
    pub fn to_row_sharing(&self, buffer: &Bytes, schema: &RowSchema) -> Result<Row, DecodeError> {
        if self.kind().is_tombstone() {
            return Ok(Row { deletion_mark: self.deletion_mark(), ..Row::deleted(self.version()) });
        }
        let cells = self.cells(schema)?;
        let features = (0..self.columns()).map(|index| FeatureId(index as u16));
        let mut row = Row {
            deletion: self.deletion(),
            deletion_mark: self.deletion_mark(),
            cells: features.map(|feature| cells.cell(feature, buffer)).collect::<Result<_, _>>()?,
        };
        row.trim_empty_cells();
        Ok(row)
    }
}
