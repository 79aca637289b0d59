//! Computes the totals of each key from encoded events, which usually are one bucket of a shuffle.
//!
//! ```text
//! an event in the shuffle: index of its view, a varint | length of the key, a varint | key | event time 8 |
//! each field, as `columns::put_value` writes it
//! ```

use super::Selection;
use aggregate::{BuiltKey, Event, WindowBuild};
use columns::read_value;
use hashbrown::{HashTable, hash_table::Entry};
use proto::{
    codec::{ByteReader, DecodeError, put_varint},
    id::FeatureId,
    key::EntityKey,
    time::EventTime,
};
use std::{collections::BTreeSet, ops::RangeInclusive};
use xxhash_rust::xxh3::xxh3_128;

/// What precedes the fields of an event in the shuffle.
pub(super) struct EventHeader<'a> {
    /// The index among the views of the build.
    pub view: usize,
    pub key: &'a [u8],
    pub time: EventTime,
}

impl<'a> EventHeader<'a> {
    /// The time of a header without an event, which only names a key that needs a row.
    pub const NO_EVENT: EventTime = EventTime::MAX;

    /// Identifies the view and the key. The view has no effect on the slice or the bucket.
    pub fn hash(&self) -> u128 {
        xxh3_128(self.key) ^ self.view as u128
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.view as u64, out);
        put_varint(self.key.len() as u64, out);
        out.extend_from_slice(self.key);
        out.extend_from_slice(&self.time.micros().to_le_bytes());
    }

    pub fn decode(reader: &mut ByteReader<'a>) -> Result<Self, DecodeError> {
        let view = reader.varint_as()?;
        let key_length = reader.varint_as()?;
        Ok(Self { view, key: reader.take(key_length)?, time: EventTime::saturating(reader.u64()?) })
    }
}

pub(super) struct KeyTotals {
    hash: u128,
    pub view: usize,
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
    /// Each list comes with the index of its view.
    pub lists_with_long_texts: BTreeSet<(usize, FeatureId)>,
}

impl Pass {
    pub const fn new(hashes: RangeInclusive<u128>, max_bytes: usize) -> Self {
        Self {
            hashes,
            keys: HashTable::new(),
            bytes: 0,
            max_bytes,
            lists_with_long_texts: BTreeSet::new(),
        }
    }

    /// `builds` has an entry for each view of the selection.
    pub fn add_events(
        &mut self,
        encoded: &[u8],
        selection: &Selection,
        builds: &[WindowBuild<'_>],
    ) -> anyhow::Result<()> {
        let mut reader = ByteReader::new(encoded, "shuffled events");
        let mut fields = Vec::new();
        while !reader.rest().is_empty() {
            let header = EventHeader::decode(&mut reader)?;
            fields.clear();
            if header.time != EventHeader::NO_EVENT {
                for field in &selection.stream.views[header.view].value_fields {
                    fields.resize(field.0.into(), None);
                    fields.push(read_value(&mut reader)?);
                }
            }
            self.add(&header, &fields, &builds[header.view]);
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
        let hash = header.hash();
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
                    view: header.view,
                    key: EntityKey::from_canonical(header.key),
                    events: BuiltKey::default(),
                })
                .into_mut(),
        };
        if header.time != EventHeader::NO_EVENT {
            let event = Event::archived(header.time, fields.iter().copied());
            build.add(&mut key.events, &event);
            let lists = build.list_long_texts(&event);
            self.lists_with_long_texts.extend(lists.map(|list| (header.view, list)));
        }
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
        ArrayRef, BinaryArray, BooleanArray, Float32Array, Float64Array, Int32Array, Int64Array,
        StringArray, TimestampMicrosecondArray,
    };
    use columns::{ColumnReader, put_value};
    use proto::types::{FeatureType, ScalarType};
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
            let values = ColumnReader::new(&column.slice(1, 2));
            let mut encoded = Vec::new();
            put_value(values.value(0), &mut encoded);
            put_value(values.value(1), &mut encoded);
            let mut reader = ByteReader::new(&encoded, "fields");
            assert_eq!(read_value(&mut reader).unwrap(), None, "{ty:?}");
            assert_eq!(read_value(&mut reader).unwrap(), Some(&expected[..]), "{ty:?}");
        }
    }
}
