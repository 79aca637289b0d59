//! The rows of a shard in a hint file, in the order of their records. A row takes 12 bytes or a few more.
//!
//! ```text
//! varint: length / 4 × 8 + flags × 2 + whether a run begins |
//! only where a run begins: row set, position − previous position, offset − end of the previous record |
//! event time − previous event time | hash 8 | key check 2
//! ```
//! The records of a run have the same row set and position, and follow each other without a gap.

use super::HintRow;
use crate::index_entry::{
    ALIGNMENT, MAX_FILE_BYTES, MAX_STORED_BYTES, RecordFlags, RecordLocation, SegmentSlot,
};
use proto::{
    codec::{ByteReader, DecodeError, put_difference, put_varint},
    id::{Position, RowSetId, ShardId},
    time::EventTime,
};

/// What a row is compared with.
#[derive(Default)]
struct PreviousRow {
    row_set: u32,
    position: u64,
    end: u64,
    event_micros: u64,
}

impl From<&HintRow> for PreviousRow {
    fn from(row: &HintRow) -> Self {
        Self {
            row_set: row.row_set.0,
            position: row.position.0,
            end: row.location.end(),
            event_micros: row.event_time.micros(),
        }
    }
}

pub(super) fn encode(rows: &[HintRow], out: &mut Vec<u8>) {
    let mut previous = PreviousRow::default();
    for row in rows {
        let row_set = row.row_set.0;
        let position = row.position.0;
        let offset = row.location.offset();
        let begins_run =
            (row_set, position, offset) != (previous.row_set, previous.position, previous.end);
        let units = (row.location.length() / ALIGNMENT) as u64;
        put_varint(
            units << 3 | u64::from(row.location.flags().0) << 1 | u64::from(begins_run),
            out,
        );
        if begins_run {
            put_varint(row_set.into(), out);
            put_difference(position, previous.position, out);
            put_difference(offset, previous.end, out);
        }
        put_difference(row.event_time.micros(), previous.event_micros, out);
        out.extend_from_slice(&row.hash.to_le_bytes());
        out.extend_from_slice(&row.key_check.to_le_bytes());
        previous = PreviousRow::from(row);
    }
}

/// Decodes rows whose records are in the segment at `slot`.
pub(super) fn decode(
    bytes: &[u8],
    shard: ShardId,
    slot: SegmentSlot,
) -> Result<Vec<HintRow>, DecodeError> {
    let mut reader = ByteReader::new(bytes, "hint rows");
    let mut rows = Vec::with_capacity(bytes.len() / 12);
    let mut previous = PreviousRow::default();
    while !reader.rest().is_empty() {
        let first = reader.varint_as::<u32>()?;
        let mut row_set = previous.row_set;
        let mut position = previous.position;
        let mut offset = previous.end;
        if first & 1 == 1 {
            row_set = reader.varint_as()?;
            position = reader.difference(position)?;
            offset = reader.difference(offset)?;
        }
        let length = (first >> 3) as usize * ALIGNMENT;
        let is_addressable = offset < MAX_FILE_BYTES && offset.is_multiple_of(ALIGNMENT as u64);
        if !is_addressable || !(1..=MAX_STORED_BYTES).contains(&length) {
            return Err(reader.malformed("a location is out of range"));
        }
        let row = HintRow {
            shard,
            row_set: RowSetId(row_set),
            location: RecordLocation::new(slot, offset, length, RecordFlags(first as u8 >> 1 & 3)),
            position: Position(position),
            event_time: EventTime::saturating(reader.difference(previous.event_micros)?),
            hash: reader.u64()?,
            key_check: reader.u16()?,
        };
        previous = PreviousRow::from(&row);
        rows.push(row);
    }
    Ok(rows)
}
