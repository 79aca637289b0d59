//! The lists of a partial aggregate: its newest events.
//!
//! ```text
//! entries, a varint | each, the newest first: event time, as a difference from the previous one |
//! each field: a zigzag varint, or a length and bytes
//! ```

use crate::{
    event::Event,
    limits::{LIST_LENGTH, LIST_STRING_BYTES},
    number::from_ordered,
    schema::{EventFilter, Operand},
    window::Window,
};
use proto::{
    codec::{ByteReader, DecodeError, put_difference, put_varint},
    id::SchemaVersion,
    time::EventTime,
    types::ScalarType,
};
use smallvec::SmallVec;

/// The size of the longest varint.
const NUMBER_BYTES: usize = 10;

/// The newest `n` events that a filter selects in a window, of those with a value in all columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct List {
    pub(crate) filter: EventFilter,
    pub(crate) window: Window,
    pub(crate) n: usize,
    pub(crate) columns: Vec<(Operand, ScalarType)>,
    /// The version of the view that has added it.
    pub(crate) since: SchemaVersion,
}

/// An event in a list. Events with equal times are ordered by their values.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListEntry {
    time: EventTime,
    values: SmallVec<[ListValue; 2]>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ListValue {
    /// An ordered integer.
    Number(i64),
    Bytes(Box<[u8]>),
}

impl ListEntry {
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
    pub(crate) fn max_bytes(&self) -> usize {
        let value_bytes = |(operand, ty): &(Operand, ScalarType)| match (operand, ty.width()) {
            (Operand::EventTime, _) => 0,
            (Operand::Field(_), Some(_)) => NUMBER_BYTES,
            (Operand::Field(_), None) => 1 + LIST_STRING_BYTES,
        };
        2 + self.n * (NUMBER_BYTES + self.columns.iter().map(value_bytes).sum::<usize>())
    }

    /// The entry of an event, if the list takes it.
    pub(crate) fn entry_of(&self, event: &Event<'_>) -> Option<ListEntry> {
        let value = |(operand, ty): &(Operand, ScalarType)| match (operand, ty.width()) {
            (Operand::Field(field), None) => {
                // Only an event that precedes the list can have a longer one.
                let bytes = event.field(*field).filter(|bytes| bytes.len() <= LIST_STRING_BYTES);
                bytes.map(|bytes| ListValue::Bytes(bytes.into()))
            }
            _ => event.number(*operand, *ty).map(ListValue::Number),
        };
        event.matches(&self.filter).then_some(())?;
        Some(ListEntry {
            time: event.time,
            values: self.columns.iter().map(value).collect::<Option<_>>()?,
        })
    }

    /// Sorts entries, and drops those that the list does not have at `time` or later.
    pub(crate) fn keep_newest(&self, entries: &mut Vec<ListEntry>, time: EventTime) {
        let start = self.window.start(time);
        entries.retain(|entry| entry.time >= start);
        entries.sort_by(|one, other| other.cmp(one));
        entries.truncate(self.n);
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
                Ok(match (operand, ty.width()) {
                    (Operand::EventTime, _) => ListValue::Number(micros.cast_signed()),
                    (Operand::Field(_), Some(_)) => {
                        ListValue::Number(reader.difference(0)?.cast_signed())
                    }
                    (Operand::Field(_), None) => {
                        let length = reader.varint_as()?;
                        ListValue::Bytes(reader.take(length)?.into())
                    }
                })
            });
            let values = values.collect::<Result<_, DecodeError>>()?;
            entries.push(ListEntry { time: EventTime::saturating(micros), values });
        }
        Ok(())
    }

    /// Appends one column of the entries as the [stored bytes](proto::value::list_items) of a list.
    pub(crate) fn write_column(&self, entries: &[ListEntry], column: usize, out: &mut Vec<u8>) {
        let (_, ty) = self.columns[column];
        let values = || entries.iter().map(|entry| &entry.values[column]);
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
