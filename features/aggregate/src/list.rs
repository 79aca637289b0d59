//! The lists of a partial aggregate: its newest events, its newest distinct values, or a histogram
//! for each hop.
//!
//! ```text
//! entries, a varint | each, the newest first: event time, as a difference from the previous one |
//! each field: a zigzag varint, or a length and bytes
//! ```

pub(crate) mod swept;

use crate::{
    event::Event,
    filter::EventFilter,
    function::Operand,
    histogram::{self, Histogram},
    limits::{CLOCK_MARGIN, LIST_LENGTH, LIST_STRING_BYTES},
    number::{from_ordered, is_float, to_float},
    schema::Precision,
    window::Window,
};
use proto::{
    codec::{ByteReader, DecodeError, put_difference, put_varint},
    id::{FeatureId, SchemaVersion},
    time::EventTime,
    types::ScalarType,
};
use ring::digest::{SHA256, digest};
use smallvec::SmallVec;
use std::{cmp::Reverse, time::Duration};

/// The size of the longest varint.
const NUMBER_BYTES: usize = 10;
/// A distinct count replaces strings of at least this length with so many bytes of their SHA-256.
const HASH_BYTES: usize = 16;

/// What the entries of a list are. Only a list of events can have several columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListKind {
    /// The newest `n` events.
    Events,
    /// The newest event with each value, for the newest `n` values. A value that is dropped would
    /// leave the window before the others do, so no later lookup misses it.
    DistinctValues,
    /// The same, but long strings are hashed, because only the number of entries is read.
    DistinctHashes,
    /// One entry for each hop that has events, with their encoded [`Histogram`]. Here `n` only says
    /// how many events a build collects before it merges them.
    Histograms,
}

impl ListKind {
    /// Whether lookups return a summary of the entries, instead of their values.
    pub(crate) const fn is_sketch(self) -> bool {
        matches!(self, Self::DistinctHashes | Self::Histograms)
    }
}

/// Keeps the events that a filter selects in a window, of those with a value in all columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct List {
    pub(crate) kind: ListKind,
    pub(crate) filter: EventFilter,
    pub(crate) window: Window,
    pub(crate) n: usize,
    pub(crate) columns: Vec<(Operand, ScalarType)>,
    pub(crate) precision: Precision,
    /// The version of the view that has added it.
    pub(crate) since: SchemaVersion,
}

/// An event in a list. Events with equal times are ordered by their values.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListEntry {
    time: EventTime,
    pub(crate) values: ListValues,
}

type ListValues = SmallVec<ListValue, 2>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ListValue {
    /// An ordered integer.
    Number(i64),
    Bytes(Box<[u8]>),
}

/// Adds up entries of a list of histograms.
pub(crate) fn merge_histograms(entries: &[ListEntry]) -> Histogram {
    Histogram::merge(entries.iter().map(|entry| match &entry.values[0] {
        ListValue::Bytes(bytes) => &bytes[..],
        ListValue::Number(_) => unreachable!("a histogram is stored as bytes"),
    }))
}

impl ListEntry {
    fn from_histogram(time: EventTime, histogram: &Histogram) -> Self {
        Self { time, values: SmallVec::from([ListValue::Bytes(histogram.encode())]) }
    }

    /// The memory that it takes.
    pub(crate) fn bytes(&self) -> usize {
        let value_bytes = |value: &ListValue| match value {
            ListValue::Number(_) => 0,
            ListValue::Bytes(bytes) => bytes.len(),
        };
        let spilled = if self.values.spilled() { size_of_val(&self.values[..]) } else { 0 };
        size_of::<Self>() + spilled + self.values.iter().map(value_bytes).sum::<usize>()
    }
}

impl List {
    /// The size of a full list, if events may be `max_future` ahead.
    pub(crate) fn max_bytes(&self, max_future: Duration, precision: Precision) -> usize {
        let string_bytes = match self.kind {
            ListKind::Events | ListKind::DistinctValues => LIST_STRING_BYTES,
            ListKind::DistinctHashes => HASH_BYTES,
            ListKind::Histograms => {
                let reach = self.window.length() + max_future + CLOCK_MARGIN;
                let hop_count = reach.div_duration_f64(self.window.hop()) as usize + 2;
                let bounds = usize::from(precision == Precision::Full) * histogram::BOUNDS_BYTES;
                return 2 + hop_count * (NUMBER_BYTES + histogram::FULL_BYTES + bounds);
            }
        };
        let value_bytes = |(operand, ty): &(Operand, ScalarType)| match (operand, ty.width()) {
            (Operand::EventTime, _) => 0,
            (Operand::Field(_), Some(_)) => NUMBER_BYTES,
            (Operand::Field(_), None) => 1 + string_bytes,
        };
        2 + self.n * (NUMBER_BYTES + self.columns.iter().map(value_bytes).sum::<usize>())
    }

    /// Whether the event passes the filter, and has a value for each column.
    pub(crate) fn selects(&self, event: &Event<'_>) -> bool {
        self.columns.iter().all(|(operand, _)| event.has_value(*operand))
            && event.matches(&self.filter)
    }

    /// The fields whose texts the list keeps only up to [`LIST_STRING_BYTES`].
    pub(crate) fn text_fields(&self) -> impl Iterator<Item = FeatureId> {
        self.columns.iter().filter_map(|(operand, ty)| match operand {
            Operand::Field(field) if ty.width().is_none() && !self.kind.is_sketch() => Some(*field),
            Operand::Field(_) | Operand::EventTime => None,
        })
    }

    /// The field whose text is too long, if the list leaves out an event that it selects.
    pub(crate) fn find_long_text(&self, event: &Event<'_>) -> Option<FeatureId> {
        let is_long = |text: &[u8]| text.len() > LIST_STRING_BYTES;
        let field = self.text_fields().find(|field| event.field(*field).is_some_and(is_long))?;
        self.selects(event).then_some(field)
    }

    /// The entry of an event, if the list takes it.
    pub(crate) fn entry_of(&self, event: &Event<'_>) -> Option<ListEntry> {
        if self.kind == ListKind::Histograms {
            let histogram = Histogram::of(self.sample_of(event)?, self.precision);
            return Some(ListEntry::from_histogram(self.window.round(event.time), &histogram));
        }
        if !event.matches(&self.filter) {
            return None;
        }
        let values = self.columns.iter().map(|(operand, ty)| self.value_of(event, *operand, *ty));
        Some(ListEntry { time: event.time, values: values.collect::<Option<_>>()? })
    }

    /// Whether a further copy of an event changes what lookups return.
    pub(crate) const fn counts_copies(&self) -> bool {
        matches!(self.kind, ListKind::Events | ListKind::Histograms)
    }

    /// Takes an event out of all entries of its writer. An older event that it has pushed out need
    /// not come back, because the other writer's copy would push it out again.
    pub(crate) fn retract(&self, event: &Event<'_>, entries: &mut Vec<ListEntry>) {
        match self.kind {
            ListKind::Events => {
                let retracted = self.entry_of(event);
                let index = entries.iter().position(|entry| Some(entry) == retracted.as_ref());
                if let Some(index) = index {
                    entries.remove(index);
                }
            }
            ListKind::Histograms => {
                let hop = self.window.round(event.time);
                if let Some(value) = self.sample_of(event)
                    && let Some(entry) = entries.iter_mut().find(|entry| entry.time == hop)
                {
                    let mut histogram = merge_histograms(std::slice::from_ref(entry));
                    histogram.remove_value(value);
                    *entry = ListEntry::from_histogram(hop, &histogram);
                }
            }
            ListKind::DistinctValues | ListKind::DistinctHashes => {}
        }
    }

    /// The value that an event adds to a list of histograms, if any.
    fn sample_of(&self, event: &Event<'_>) -> Option<f64> {
        if !event.matches(&self.filter) {
            return None;
        }
        let (operand, ty) = self.columns[0];
        Some(to_float(ty, event.number(operand, ty)?))
    }

    fn value_of(&self, event: &Event<'_>, operand: Operand, ty: ScalarType) -> Option<ListValue> {
        let (Operand::Field(field), None) = (operand, ty.width()) else {
            let number = event.number(operand, ty)?;
            // As in SQL, -0.0 is not distinct from 0.0.
            let is_zero =
                self.kind != ListKind::Events && is_float(ty) && to_float(ty, number) == 0.0;
            return Some(ListValue::Number(if is_zero { 0 } else { number }));
        };
        let bytes = event.field(field)?;
        if self.kind == ListKind::DistinctHashes && bytes.len() >= HASH_BYTES {
            return Some(ListValue::Bytes(digest(&SHA256, bytes).as_ref()[..HASH_BYTES].into()));
        }
        (bytes.len() <= LIST_STRING_BYTES).then(|| ListValue::Bytes(bytes.into()))
    }

    /// Sorts and merges entries, and drops those that the list does not have at `time` or later.
    pub(crate) fn keep_newest(&self, entries: &mut Vec<ListEntry>, time: EventTime) {
        self.drop_expired(entries, time);
        match self.kind {
            ListKind::Events => {}
            ListKind::DistinctValues | ListKind::DistinctHashes => {
                entries.sort_unstable_by(|one, other| {
                    one.values.cmp(&other.values).then(other.time.cmp(&one.time))
                });
                entries.dedup_by(|older, newest| older.values == newest.values);
            }
            ListKind::Histograms => {
                entries.sort_by_key(|entry| Reverse(entry.time));
                let hops = entries.chunk_by_mut(|one, other| one.time == other.time);
                for hop in hops.filter(|hop| hop.len() > 1) {
                    hop[0] = ListEntry::from_histogram(hop[0].time, &merge_histograms(hop));
                }
                entries.dedup_by_key(|entry| entry.time);
                return;
            }
        }
        entries.sort_by(|one, other| other.cmp(one));
        entries.truncate(self.n);
    }

    /// Reduces the entries of all writers to what a lookup at `now` reads.
    pub(crate) fn finish(&self, entries: &mut Vec<ListEntry>, now: EventTime) {
        if self.kind != ListKind::Histograms {
            return self.keep_newest(entries, now);
        }
        self.drop_expired(entries, now);
        // Several percentiles may read the list, so the hops are added up only once.
        if entries.len() > 1 {
            entries[0] = ListEntry::from_histogram(now, &merge_histograms(entries));
            entries.truncate(1);
        }
    }

    fn drop_expired(&self, entries: &mut Vec<ListEntry>, time: EventTime) {
        let start = self.window.start(time);
        entries.retain(|entry| entry.time >= start);
    }

    /// Whether a field of this type is stored as a length and bytes.
    fn stores_bytes(&self, ty: ScalarType) -> bool {
        ty.width().is_none() || self.kind == ListKind::Histograms
    }

    pub(crate) fn encode(&self, entries: &[ListEntry], out: &mut Vec<u8>) {
        put_varint(entries.len() as u64, out);
        let mut previous = 0;
        for entry in entries {
            put_difference(entry.time.micros(), previous, out);
            previous = entry.time.micros();
            for (value, (operand, _)) in entry.values.iter().zip(&self.columns) {
                match value {
                    ListValue::Number(_) if *operand == Operand::EventTime => {}
                    ListValue::Number(number) => put_difference(number.cast_unsigned(), 0, out),
                    ListValue::Bytes(bytes) => {
                        put_varint(bytes.len() as u64, out);
                        out.extend_from_slice(bytes);
                    }
                }
            }
        }
    }

    /// Appends the entries of an encoded list to `entries`.
    pub(crate) fn decode(
        &self,
        reader: &mut ByteReader<'_>,
        entries: &mut Vec<ListEntry>,
    ) -> Result<(), DecodeError> {
        let count = reader.varint_as::<usize>()?;
        let mut micros = 0;
        entries.reserve(count.min(LIST_LENGTH));
        for _ in 0..count {
            micros = reader.difference(micros)?;
            let values = self.columns.iter().map(|(operand, ty)| {
                Ok(match operand {
                    Operand::EventTime => ListValue::Number(micros.cast_signed()),
                    Operand::Field(_) if self.stores_bytes(*ty) => {
                        let length = reader.varint_as()?;
                        ListValue::Bytes(reader.take(length)?.into())
                    }
                    Operand::Field(_) => ListValue::Number(reader.difference(0)?.cast_signed()),
                })
            });
            let values = values.collect::<Result<_, DecodeError>>()?;
            entries.push(ListEntry { time: EventTime::saturating(micros), values });
        }
        Ok(())
    }

    /// Moves the reader past an encoded list.
    pub(crate) fn skip(&self, reader: &mut ByteReader<'_>) -> Result<(), DecodeError> {
        for _ in 0..reader.varint()? {
            reader.varint()?;
            for (operand, ty) in &self.columns {
                if self.stores_bytes(*ty) {
                    let length = reader.varint_as()?;
                    reader.take(length)?;
                } else if *operand != Operand::EventTime {
                    reader.varint()?;
                }
            }
        }
        Ok(())
    }

    /// Appends one column of the entries as the [stored bytes](proto::value::list_items) of a list.
    pub(crate) fn write_column<'a>(
        &self,
        entries: impl ExactSizeIterator<Item = &'a ListEntry> + Clone,
        column: usize,
        out: &mut Vec<u8>,
    ) {
        let (_, ty) = self.columns[column];
        let values = || entries.clone().map(|entry| &entry.values[column]);
        if ty.width().is_none() {
            out.extend((entries.len() as u32).to_le_bytes());
            let mut end = 0;
            for value in values() {
                if let ListValue::Bytes(bytes) = value {
                    end += bytes.len() as u32;
                }
                out.extend(end.to_le_bytes());
            }
        }
        for value in values() {
            match value {
                ListValue::Number(number) => {
                    out.extend_from_slice(&from_ordered(ty, *number)[..ty.width().unwrap_or(0)]);
                }
                ListValue::Bytes(bytes) => out.extend_from_slice(bytes),
            }
        }
    }
}
