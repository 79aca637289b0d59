//! The encoding of staged rows in the response of one node to another.
//!
//! ```text
//! rows 4 | length of the variable bytes 4 | exceptional rows 4 | flags 4 (1 truncated, 2 states)
//! event times, 8 per row | rows, with the row size of the layout | variable bytes
//! with the flag: the state of each cell 1 (0 not set, 1 null, 2 value)
//! each exceptional row: row 4 | kind 1 (0 absent, 1 unavailable, 2 cells)
//!   each cell: kind 1 (0 not set, 1 null, 2 value, 3 regional values) | event time 8, or regional values:
//!     count 2 | each: event time 8 | 1 with a value | value 8
//! ```
//!
//! All numbers are little endian. This encoding is never stored, and both sides know the layout
//! from the request.

use super::{ExceptionalRow, RowLayout, StagedCell, StagedRegionalValue, StagedRows};
use proto::{
    codec::{ByteReader, DecodeError},
    record::CellState,
    time::EventTime,
};
use std::sync::Arc;

const IS_TRUNCATED: u32 = 1;
const HAS_CELL_STATES: u32 = 2;

const ABSENT: u8 = 0;
const UNAVAILABLE: u8 = 1;
const CELLS: u8 = 2;

const NOT_SET: u8 = 0;
const NULL: u8 = 1;
const VALUE: u8 = 2;
const REGIONAL: u8 = 3;

impl StagedRows {
    /// Returns the size of the encoded rows without the exceptional ones.
    pub fn estimate_encoded_bytes(&self) -> usize {
        let values = self.fixed_bytes.len() + self.variable_bytes.len();
        8 * self.times.len() + values + self.cell_states.len()
    }

    /// Appends the encoded rows to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let encode_length = |length: usize| {
            u32::try_from(length).expect("a response is limited to 64 MiB").to_le_bytes()
        };
        out.extend(encode_length(self.row_count()));
        out.extend(encode_length(self.variable_bytes.len()));
        out.extend(encode_length(self.exceptional_rows.len()));
        let truncated = if self.is_truncated { IS_TRUNCATED } else { 0 };
        let states = if self.cell_states.is_empty() { 0 } else { HAS_CELL_STATES };
        out.extend((truncated | states).to_le_bytes());
        self.times.iter().for_each(|time| encode_time(*time, out));
        out.extend_from_slice(&self.fixed_bytes);
        out.extend_from_slice(&self.variable_bytes);
        out.extend(self.cell_states.iter().map(|state| match state {
            CellState::NotSet => NOT_SET,
            CellState::Null => NULL,
            CellState::Value => VALUE,
        }));
        for (row, exception) in &self.exceptional_rows {
            out.extend(row.to_le_bytes());
            match exception {
                ExceptionalRow::Absent => out.push(ABSENT),
                ExceptionalRow::Unavailable => out.push(UNAVAILABLE),
                ExceptionalRow::Cells(cells) => {
                    out.push(CELLS);
                    cells.iter().for_each(|cell| encode_cell(cell, out));
                }
            }
        }
    }

    /// Decodes rows of `layout` from `bytes`, which must not contain anything else.
    pub fn decode(layout: Arc<RowLayout>, bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "staged rows");
        let [row_count, variable_length, exceptional_row_count] =
            [reader.u32()?, reader.u32()?, reader.u32()?].map(|count| count as usize);
        let flags = reader.u32()?;
        let times = reader.take(row_count.saturating_mul(8))?;
        let fixed_bytes = reader.take(row_count.saturating_mul(layout.row_bytes()))?.to_vec();
        let variable_bytes = reader.take(variable_length)?.to_vec();
        let cell_count = match flags & HAS_CELL_STATES {
            0 => 0,
            _ => row_count.saturating_mul(layout.columns().len()),
        };
        let cell_states = decode_cell_states(&mut reader, cell_count)?;
        let times =
            times.as_chunks().0.iter().map(|time| EventTime::saturating(u64::from_le_bytes(*time)));
        let mut staging = Self {
            layout,
            times: times.collect(),
            fixed_bytes,
            variable_bytes,
            cell_states,
            exceptional_rows: Vec::new(),
            is_truncated: flags & IS_TRUNCATED != 0,
        };
        for _ in 0..exceptional_row_count {
            let row = reader.u32()?;
            let is_ascending = staging.exceptional_rows.last().is_none_or(|(last, _)| *last < row);
            if !is_ascending || row as usize >= row_count {
                return Err(reader.malformed("the exceptional rows are not in ascending order"));
            }
            let exception = decode_exceptional_row(&mut reader, staging.layout.columns().len())?;
            staging.exceptional_rows.push((row, exception));
        }
        reader.finish()?;
        Ok(staging)
    }
}

fn decode_cell_states(
    reader: &mut ByteReader<'_>,
    count: usize,
) -> Result<Vec<CellState>, DecodeError> {
    let bytes = reader.take(count)?;
    if bytes.iter().max().is_some_and(|largest| *largest > VALUE) {
        return Err(reader.malformed("the state of a cell is unknown"));
    }
    let decode = |byte: &u8| match *byte {
        NOT_SET => CellState::NotSet,
        NULL => CellState::Null,
        _ => CellState::Value,
    };
    Ok(bytes.iter().map(decode).collect())
}

fn encode_time(time: EventTime, out: &mut Vec<u8>) {
    out.extend(time.micros().to_le_bytes());
}

fn decode_time(reader: &mut ByteReader<'_>) -> Result<EventTime, DecodeError> {
    reader.u64().map(EventTime::saturating)
}

fn encode_cell(cell: &StagedCell, out: &mut Vec<u8>) {
    match cell {
        StagedCell::NotSet => out.push(NOT_SET),
        StagedCell::Null(time) => {
            out.push(NULL);
            encode_time(*time, out);
        }
        StagedCell::Value(time) => {
            out.push(VALUE);
            encode_time(*time, out);
        }
        StagedCell::Regional(regional_values) => {
            out.push(REGIONAL);
            out.extend(
                u16::try_from(regional_values.len())
                    .expect("there is one value per region")
                    .to_le_bytes(),
            );
            for regional in regional_values {
                encode_time(regional.time, out);
                out.push(u8::from(regional.value.is_some()));
                out.extend(regional.value.unwrap_or_default());
            }
        }
    }
}

fn decode_exceptional_row(
    reader: &mut ByteReader<'_>,
    column_count: usize,
) -> Result<ExceptionalRow, DecodeError> {
    match reader.u8()? {
        ABSENT => Ok(ExceptionalRow::Absent),
        UNAVAILABLE => Ok(ExceptionalRow::Unavailable),
        CELLS => (0..column_count)
            .map(|_| decode_cell(reader))
            .collect::<Result<_, _>>()
            .map(ExceptionalRow::Cells),
        _ => Err(reader.malformed("the kind of an exceptional row is unknown")),
    }
}

fn decode_cell(reader: &mut ByteReader<'_>) -> Result<StagedCell, DecodeError> {
    match reader.u8()? {
        NOT_SET => Ok(StagedCell::NotSet),
        NULL => decode_time(reader).map(StagedCell::Null),
        VALUE => decode_time(reader).map(StagedCell::Value),
        REGIONAL => {
            let count = reader.u16()?;
            (0..count)
                .map(|_| decode_regional_value(reader))
                .collect::<Result<_, _>>()
                .map(StagedCell::Regional)
        }
        _ => Err(reader.malformed("the kind of a cell is unknown")),
    }
}

fn decode_regional_value(reader: &mut ByteReader<'_>) -> Result<StagedRegionalValue, DecodeError> {
    let time = decode_time(reader)?;
    let has_value = reader.u8()? == 1;
    let value = reader.array()?;
    Ok(StagedRegionalValue { time, value: has_value.then_some(value) })
}
