//! The cells that a write sets in one row, in one buffer. So a row is hashed, sent and compared
//! without a look at its cells, however many it has.
//!
//! The buffer contains for each cell, in the order of the features' ids: the feature 2 | the length 4
//! | the value. A null has the length `u32::MAX`.

use crate::{
    codec::{ByteReader, DecodeError},
    id::FeatureId,
    row::CellValue,
};
use bytes::{Bytes, BytesMut};

const NULL: u32 = u32::MAX;
const HEAD_BYTES: usize = 6;
/// The maximum capacity that is reserved in advance.
const MAX_INITIAL_BYTES: usize = 128 << 10;

/// The cells that a write sets in one row.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CellList {
    count: u16,
    has_null: bool,
    bytes: Bytes,
}

impl CellList {
    /// Takes the bytes of `count` cells, whose form the caller has checked.
    pub fn from_checked_bytes(count: u16, bytes: Bytes) -> Self {
        let mut cells = Self { count, has_null: false, bytes };
        let has_null = cells.iter().any(|(_, value)| value.is_none());
        cells.has_null = has_null;
        cells
    }

    /// Like [`Self::from_checked_bytes`], but fails unless the bytes are exactly `count` cells.
    pub fn decode(count: u16, bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(&bytes, "cells");
        let mut has_null = false;
        for _ in 0..count {
            reader.u16()?;
            let length = reader.u32()?;
            if length == NULL {
                has_null = true;
            } else {
                reader.take(length as usize)?;
            }
        }
        reader.finish()?;
        Ok(Self { count, has_null, bytes })
    }

    /// The encoded cells.
    pub const fn as_bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The number of cells.
    pub const fn count(&self) -> u16 {
        self.count
    }

    /// Whether any cell is a null.
    pub const fn has_null(&self) -> bool {
        self.has_null
    }

    /// The size of all values together.
    pub fn value_bytes(&self) -> usize {
        self.bytes.len() - usize::from(self.count) * HEAD_BYTES
    }

    /// The cells with their stored bytes, or `None` for a null.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (FeatureId, Option<&[u8]>)> + Clone {
        let mut rest = &*self.bytes;
        std::iter::from_fn(move || {
            let (head, after) = rest.split_first_chunk::<HEAD_BYTES>()?;
            let [feature @ .., a, b, c, d] = *head;
            let length = u32::from_le_bytes([a, b, c, d]);
            let (value, after) = if length == NULL {
                (None, after)
            } else {
                let (value, after) = after.split_at(length as usize);
                (Some(value), after)
            };
            rest = after;
            Some((FeatureId(u16::from_le_bytes(feature)), value))
        })
    }

    /// The cells with values of their own, which share the buffer.
    pub fn to_values(&self) -> impl Iterator<Item = (FeatureId, CellValue)> {
        self.iter().map(move |(feature, value)| {
            let value = value.map(|value| CellValue::Value(self.bytes.slice_ref(value)));
            (feature, value.unwrap_or(CellValue::Null))
        })
    }
}

impl FromIterator<(FeatureId, CellValue)> for CellList {
    fn from_iter<I: IntoIterator<Item = (FeatureId, CellValue)>>(cells: I) -> Self {
        let mut builder = CellListBuilder::new(1, 1);
        for (feature, value) in cells {
            match value {
                CellValue::Null => builder.push(feature, None),
                CellValue::Value(bytes) => builder.push(feature, Some(&bytes)),
            }
        }
        builder.finish_row()
    }
}

/// Builds the lists of several rows in one buffer.
#[derive(Debug)]
pub struct CellListBuilder {
    count: u16,
    has_null: bool,
    bytes: BytesMut,
    /// The value that is being encoded.
    value: Vec<u8>,
}

impl CellListBuilder {
    /// Prepares lists for `rows` rows with up to `cells` cells each.
    pub fn new(rows: usize, cells: usize) -> Self {
        let expected_bytes = rows * cells * (HEAD_BYTES + 8);
        Self {
            count: 0,
            has_null: false,
            bytes: BytesMut::with_capacity(expected_bytes.min(MAX_INITIAL_BYTES)),
            value: Vec::new(),
        }
    }

    /// Adds a cell to the current row, with the stored bytes of its value, or `None` for a null.
    /// Features must be in the order of their ids.
    #[inline]
    pub fn push(&mut self, feature: FeatureId, value: Option<&[u8]>) {
        let length = value.map_or(NULL, |value| {
            u32::try_from(value.len()).expect("the size of a cell is limited")
        });
        self.bytes.extend_from_slice(&encode_head(feature, length));
        self.bytes.extend_from_slice(value.unwrap_or_default());
        self.has_null |= value.is_none();
        self.count += 1;
    }

    /// Like [`Self::push`], for a value of at most 8 bytes. A copy of constant length is faster.
    #[inline]
    pub fn push_number<const WIDTH: usize>(&mut self, feature: FeatureId, value: [u8; WIDTH]) {
        let mut cell = [0; HEAD_BYTES + 8];
        cell[..HEAD_BYTES].copy_from_slice(&encode_head(feature, WIDTH as u32));
        cell[HEAD_BYTES..HEAD_BYTES + WIDTH].copy_from_slice(&value);
        self.bytes.extend_from_slice(&cell[..HEAD_BYTES + WIDTH]);
        self.count += 1;
    }

    /// Like [`Self::push`], for the value that `encode` writes to an empty buffer.
    pub fn push_encoded<E>(
        &mut self,
        feature: FeatureId,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut value = std::mem::take(&mut self.value);
        value.clear();
        encode(&mut value)?;
        self.push(feature, Some(&value));
        self.value = value;
        Ok(())
    }

    /// Returns the cells of the current row and begins the next one.
    pub fn finish_row(&mut self) -> CellList {
        CellList {
            count: std::mem::take(&mut self.count),
            has_null: std::mem::take(&mut self.has_null),
            bytes: self.bytes.split().freeze(),
        }
    }

    /// Discards the cells of the current row.
    pub fn discard_row(&mut self) {
        self.count = 0;
        self.has_null = false;
        self.bytes.clear();
    }
}

#[inline]
fn encode_head(feature: FeatureId, length: u32) -> [u8; HEAD_BYTES] {
    let [a, b] = feature.0.to_le_bytes();
    let [c, d, e, f] = length.to_le_bytes();
    [a, b, c, d, e, f]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_one_buffer_have_their_own_cells() {
        let mut builder = CellListBuilder::new(2, 2);
        builder.push(FeatureId(0), Some(b"ab"));
        builder.push(FeatureId(7), None);
        let first = builder.finish_row();
        builder.push(FeatureId(1), Some(b"of an invalid row"));
        builder.discard_row();
        builder.push(FeatureId(3), Some(b""));
        let second = builder.finish_row();
        let cells: Vec<_> = first.iter().collect();
        assert_eq!(cells, [(FeatureId(0), Some(&b"ab"[..])), (FeatureId(7), None)]);
        assert_eq!(first.to_values().collect::<CellList>(), first);
        let cells: Vec<_> = second.iter().collect();
        assert_eq!((cells, second.count()), (vec![(FeatureId(3), Some(&b""[..]))], 1));
        assert_eq!(CellList::default().iter().count(), 0);
    }
}
