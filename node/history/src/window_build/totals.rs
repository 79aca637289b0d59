//! Computes the totals of each key from encoded events, which usually are one bucket of a shuffle.
//!
//! ```text
//! an event in the shuffle: length of the key, a varint | key | event time 8 |
//! each field, a varint: 0 for null, or its length + 1, and then its bytes
//! ```

use aggregate::{BuiltKey, Event, WindowBuild};
use arrow_array::{Array as _, ArrayRef, BinaryArray, cast::AsArray as _};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer};
use hashbrown::{HashTable, hash_table::Entry};
use proto::{
    codec::{ByteReader, DecodeError, put_varint},
    id::FeatureId,
    key::EntityKey,
    time::EventTime,
    types::ScalarType,
};
use std::{collections::BTreeSet, ops::RangeInclusive};
use xxhash_rust::xxh3::xxh3_128;

/// What precedes the fields of an event in the shuffle.
pub(super) struct EventHeader<'a> {
    pub key: &'a [u8],
    pub time: EventTime,
}

impl<'a> EventHeader<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.key.len() as u64, out);
        out.extend_from_slice(self.key);
        out.extend_from_slice(&self.time.micros().to_le_bytes());
    }

    fn decode(reader: &mut ByteReader<'a>) -> Result<Self, DecodeError> {
        let key_length = reader.varint_as()?;
        Ok(Self { key: reader.take(key_length)?, time: EventTime::saturating(reader.u64()?) })
    }
}

/// Encodes the values of one field. Arrow's bytes of a value are also its stored bytes, except for booleans.
pub(crate) struct FieldEncoder {
    nulls: Option<NullBuffer>,
    values: FieldValues,
}

enum FieldValues {
    Bits(BooleanBuffer),
    FixedWidth { bytes: Buffer, width: usize },
    VariableWidth(BinaryArray),
}

impl FieldEncoder {
    pub fn new(column: &ArrayRef, ty: ScalarType) -> Self {
        let values = match ty {
            ScalarType::Bool => FieldValues::Bits(column.as_boolean().values().clone()),
            ScalarType::String => {
                FieldValues::VariableWidth(column.as_string::<i32>().clone().into())
            }
            ScalarType::Bytes => FieldValues::VariableWidth(column.as_binary::<i32>().clone()),
            ScalarType::Int32
            | ScalarType::Int64
            | ScalarType::Float32
            | ScalarType::Float64
            | ScalarType::Timestamp => {
                let width = ty.width().expect("numbers have a fixed width");
                let data = column.to_data();
                FieldValues::FixedWidth {
                    bytes: data.buffers()[0].slice(data.offset() * width),
                    width,
                }
            }
        };
        Self { nulls: column.nulls().cloned(), values }
    }

    /// The stored bytes of a value, or `None` for null.
    #[inline]
    pub fn value(&self, row: usize) -> Option<&[u8]> {
        if self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
            return None;
        }
        let value: &[u8] = match &self.values {
            FieldValues::Bits(bits) if bits.value(row) => &[1],
            FieldValues::Bits(_) => &[0],
            FieldValues::FixedWidth { bytes, width } => &bytes[row * width..][..*width],
            FieldValues::VariableWidth(values) => values.value(row),
        };
        Some(value)
    }

    pub fn encode(&self, row: usize, out: &mut Vec<u8>) {
        let Some(value) = self.value(row) else { return put_varint(0, out) };
        put_varint(value.len() as u64 + 1, out);
        // With a constant length, the copy is one instruction instead of a call.
        match value.len() {
            1 => out.push(value[0]),
            8 => out.extend_from_slice(&value[..8]),
            _ => out.extend_from_slice(value),
        }
    }
}

fn decode_field<'a>(reader: &mut ByteReader<'a>) -> Result<Option<&'a [u8]>, DecodeError> {
    let length = reader.varint_as::<usize>()?.checked_sub(1);
    length.map(|length| reader.take(length)).transpose()
}

pub(super) struct KeyTotals {
    hash: u128,
    pub key: EntityKey,
    pub events: BuiltKey,
}

impl KeyTotals {
    fn bytes(&self) -> usize {
        3 * size_of::<Self>() + self.key.as_bytes().len() + self.events.bytes()
    }
}

/// One pass over some events. It takes the keys with the smallest hashes of a range, as many as fit into its memory.
pub(super) struct Pass {
    hashes: RangeInclusive<u128>,
    keys: HashTable<KeyTotals>,
    bytes: usize,
    max_bytes: usize,
    /// The indexes of the fields that the encoded events contain, in ascending order.
    fields: Vec<usize>,
    pub lists_with_long_texts: BTreeSet<FeatureId>,
}

impl Pass {
    pub const fn new(hashes: RangeInclusive<u128>, max_bytes: usize, fields: Vec<usize>) -> Self {
        Self {
            hashes,
            keys: HashTable::new(),
            bytes: 0,
            max_bytes,
            fields,
            lists_with_long_texts: BTreeSet::new(),
        }
    }

    pub fn add_events(&mut self, encoded: &[u8], build: &WindowBuild<'_>) -> anyhow::Result<()> {
        let mut reader = ByteReader::new(encoded, "shuffled events");
        let mut fields = vec![None; self.fields.last().map_or(0, |last| last + 1)];
        while !reader.rest().is_empty() {
            let header = EventHeader::decode(&mut reader)?;
            for index in &self.fields {
                fields[*index] = decode_field(&mut reader)?;
            }
            self.add(&header, &fields, build);
        }
        Ok(())
    }

    /// The hash at which the next pass begins; `None` after the last one.
    pub const fn next_hash(&self) -> Option<u128> {
        self.hashes.end().checked_add(1)
    }

    pub fn into_keys(self) -> impl Iterator<Item = KeyTotals> {
        // The order of a hash table depends on the processor, and a simulation must not.
        let mut keys: Vec<_> = self.keys.into_iter().collect();
        keys.sort_unstable_by_key(|key| key.hash);
        keys.into_iter()
    }

    fn add(&mut self, header: &EventHeader<'_>, fields: &[Option<&[u8]>], build: &WindowBuild<'_>) {
        let hash = xxh3_128(header.key);
        if !self.hashes.contains(&hash) {
            return;
        }
        let key = match self.keys.entry(hash as u64, |key| key.hash == hash, |key| key.hash as u64)
        {
            Entry::Occupied(entry) => {
                self.bytes -= entry.get().bytes();
                entry.into_mut()
            }
            Entry::Vacant(entry) => entry
                .insert(KeyTotals {
                    hash,
                    key: EntityKey::from_canonical(header.key),
                    events: BuiltKey::default(),
                })
                .into_mut(),
        };
        let event = Event::archived(header.time, fields.iter().copied());
        build.add(&mut key.events, &event);
        build.note_long_text(&event, &mut self.lists_with_long_texts);
        self.bytes += key.bytes();
        self.leave_excess_keys();
    }

    /// If the memory is full, leaves the quarter of the keys with the largest hashes to the next pass.
    fn leave_excess_keys(&mut self) {
        while self.bytes > self.max_bytes && self.keys.len() > 1 {
            let mut hashes: Vec<_> = self.keys.iter().map(|key| key.hash).collect();
            let (_, &mut first_left, _) = hashes.select_nth_unstable(self.keys.len() * 3 / 4);
            self.keys.retain(|key| key.hash < first_left);
            self.bytes = self.keys.iter().map(KeyTotals::bytes).sum();
            self.hashes = *self.hashes.start()..=first_left - 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::read_scalar;
    use arrow_array::{
        BooleanArray, Float32Array, Float64Array, Int32Array, Int64Array, StringArray,
        TimestampMicrosecondArray,
    };
    use proto::types::FeatureType;
    use std::sync::Arc;

    #[test]
    fn fields_of_each_type_get_the_bytes_that_a_write_would_give_them() {
        let columns: [(ScalarType, ArrayRef); 8] = [
            (ScalarType::Bool, Arc::new(BooleanArray::from(vec![Some(false), None, Some(true)]))),
            (ScalarType::Int32, Arc::new(Int32Array::from(vec![Some(1), None, Some(-2)]))),
            (ScalarType::Int64, Arc::new(Int64Array::from(vec![Some(1), None, Some(-2)]))),
            (ScalarType::Float32, Arc::new(Float32Array::from(vec![Some(1.0), None, Some(-2.5)]))),
            (ScalarType::Float64, Arc::new(Float64Array::from(vec![Some(1.0), None, Some(-2.5)]))),
            (
                ScalarType::Timestamp,
                Arc::new(TimestampMicrosecondArray::from(vec![Some(1), None, Some(2)])),
            ),
            (ScalarType::String, Arc::new(StringArray::from(vec![Some("a"), None, Some("bc")]))),
            (
                ScalarType::Bytes,
                Arc::new(BinaryArray::from_opt_vec(vec![Some(b"a"), None, Some(b"bc")])),
            ),
        ];
        for (ty, column) in columns {
            let mut expected = Vec::new();
            read_scalar(&column, 2, ty)
                .encode_into(FeatureType::Scalar(ty), &mut expected)
                .unwrap();
            let encoder = FieldEncoder::new(&column.slice(1, 2), ty);
            let mut encoded = Vec::new();
            encoder.encode(0, &mut encoded);
            encoder.encode(1, &mut encoded);
            let mut reader = ByteReader::new(&encoded, "fields");
            assert_eq!(decode_field(&mut reader).unwrap(), None, "{ty:?}");
            assert_eq!(decode_field(&mut reader).unwrap(), Some(&expected[..]), "{ty:?}");
        }
    }
}
