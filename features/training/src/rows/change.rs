//! One row of a view's history, and its parts in a record.

use crate::{
    error::Result,
    record::{put_number, read_number},
    table::{Numbers, Table},
};
use arrow_array::{Array as _, BooleanArray};
use arrow_buffer::{BooleanBuffer, ScalarBuffer};
use columns::{put_value, read_value};
use proto::{
    backfill::{BackfillMark, BackfillRules},
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    name::{EVENT_TIME, KNOWN_TIME},
};

/// Stands for the time of a backfill that has none, and so is older than all others.
pub(super) const NO_BACKFILL_TIME: i64 = -1;

/// Precedes the features that a change leaves as they are. No value begins with it, because its length would be 0
/// with a continuation.
const NOT_SET: [u8; 2] = [0x80, 0];

/// What a change does to one feature: nothing, or it sets a value or null.
pub(super) type Cell<'a> = Option<Option<&'a [u8]>>;

#[inline]
pub(super) fn put_cell(cell: Cell<'_>, out: &mut Vec<u8>) {
    match cell {
        Some(value) => put_value(value, out),
        None => out.extend_from_slice(&NOT_SET),
    }
}

#[inline]
pub(super) fn read_cell<'a>(
    reader: &mut ByteReader<'a>,
) -> std::result::Result<Cell<'a>, DecodeError> {
    if reader.rest().starts_with(&NOT_SET) {
        return reader.take(NOT_SET.len()).map(|_| None);
    }
    read_value(reader).map(Some)
}

/// Of two changes, the one with the larger version wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Version {
    pub event_time: i64,
    /// Backfills of one event time are ordered by their known times, and then by when they were made.
    written: i64,
    backfill_time: i64,
    write_time: i64,
    origin: i64,
    pub is_deletion: bool,
}

impl Version {
    pub fn encode(self, base: i64, out: &mut Vec<u8>) {
        put_number(self.event_time, base, out);
        put_number(self.written, base, out);
        for number in [self.backfill_time, self.write_time, self.origin, self.is_deletion.into()] {
            put_number(number, 0, out);
        }
    }

    pub fn decode(reader: &mut ByteReader<'_>, base: i64) -> Result<Self> {
        Ok(Self {
            event_time: read_number(reader, base)?,
            written: read_number(reader, base)?,
            backfill_time: read_number(reader, 0)?,
            write_time: read_number(reader, 0)?,
            origin: read_number(reader, 0)?,
            is_deletion: read_number(reader, 0)? != 0,
        })
    }
}

/// A row of the history without its key and its features.
#[derive(Debug, Clone, Copy)]
pub(super) struct Change {
    pub event_time: i64,
    pub known: i64,
    pub write_time: i64,
    pub backfill_time: i64,
    /// When a baseline repeated the change, or else its known time.
    pub repeated_at: i64,
    pub origin: i64,
    pub shard: i64,
    pub value_region: i64,
    pub generation: i64,
    pub is_deletion: bool,
    pub is_backfill: bool,
    pub replaces: bool,
}

impl Change {
    pub const fn version(&self) -> Version {
        let written_at = Hlc(self.write_time.cast_unsigned()).millis().cast_signed() * 1_000;
        Version {
            event_time: self.event_time,
            written: if self.is_backfill { self.known } else { written_at },
            backfill_time: self.backfill_time,
            write_time: self.write_time,
            origin: self.origin,
            is_deletion: self.is_deletion,
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let times =
            [self.event_time, self.known, self.write_time, self.backfill_time, self.repeated_at];
        let places = [self.origin, self.shard, self.value_region, self.generation];
        for number in times.into_iter().chain(places) {
            put_number(number, 0, out);
        }
        out.extend([self.is_deletion, self.is_backfill, self.replaces].map(u8::from));
    }

    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Self> {
        Ok(Self {
            event_time: read_number(reader, 0)?,
            known: read_number(reader, 0)?,
            write_time: read_number(reader, 0)?,
            backfill_time: read_number(reader, 0)?,
            repeated_at: read_number(reader, 0)?,
            origin: read_number(reader, 0)?,
            shard: read_number(reader, 0)?,
            value_region: read_number(reader, 0)?,
            generation: read_number(reader, 0)?,
            is_deletion: reader.u8()? != 0,
            is_backfill: reader.u8()? != 0,
            replaces: reader.u8()? != 0,
        })
    }
}

/// The columns of a batch from which each [`Change`] is read.
pub(super) struct ChangeColumns {
    event_times: ScalarBuffer<i64>,
    known_times: ScalarBuffer<i64>,
    write_times: Numbers,
    backfill_times: Numbers,
    baseline_times: Option<Numbers>,
    origins: Numbers,
    shards: Numbers,
    value_regions: Numbers,
    generations: Numbers,
    first_generation: i64,
    deletions: BooleanBuffer,
    backfills: BooleanBuffer,
    replacements: BooleanArray,
}

impl ChangeColumns {
    pub fn new(table: Table<'_>, first_generation: i64) -> Result<Self> {
        let baseline_times = table.has("_baseline_time").then(|| table.numbers("_baseline_time"));
        Ok(Self {
            event_times: table.times(EVENT_TIME)?,
            known_times: table.times(KNOWN_TIME)?,
            write_times: table.numbers("_write_time")?,
            backfill_times: table.numbers("_backfill_time")?,
            baseline_times: baseline_times.transpose()?,
            origins: table.numbers("_origin")?,
            shards: table.numbers("_shard")?,
            value_regions: table.numbers("_value_region")?,
            generations: table.numbers("_generation")?,
            first_generation,
            deletions: table.flags("_deleted")?,
            backfills: table.flags("_backfill")?,
            replacements: table.optional_flags("_replaces")?,
        })
    }

    /// Returns `None` unless the row is from a backfill.
    #[inline]
    pub fn mark(&self, row: usize) -> Option<BackfillMark> {
        let replaces = || self.replacements.is_valid(row).then(|| self.replacements.value(row));
        self.backfills
            .value(row)
            .then(|| BackfillMark::new(self.backfill_times.get(row), replaces()))
    }

    #[inline]
    pub fn get(&self, row: usize, rules: &BackfillRules) -> Change {
        let known = self.known_times[row];
        let baseline_time = self.baseline_times.as_ref().and_then(|times| times.get(row));
        Change {
            event_time: self.event_times[row],
            known,
            write_time: self.write_times.get(row).unwrap_or(0),
            backfill_time: self.backfill_times.get(row).unwrap_or(NO_BACKFILL_TIME),
            repeated_at: baseline_time.unwrap_or(known),
            origin: self.origins.get(row).unwrap_or(-1),
            shard: self.shards.get(row).unwrap_or(-1),
            value_region: self.value_regions.get(row).unwrap_or(-1),
            generation: self.generations.get(row).unwrap_or(self.first_generation),
            is_deletion: self.deletions.value(row),
            is_backfill: self.backfills.value(row),
            replaces: self.mark(row).is_some_and(|mark| rules.replaces(mark)),
        }
    }
}
