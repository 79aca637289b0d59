//! Entity keys: their canonical bytes, and the hash under which the index stores them.
//!
//! Both are stored formats. The key's bytes hold, for each join key in the entity's order, a type
//! tag and the value: 8 bytes for integers, booleans and timestamps; a 16-bit length and the bytes
//! for strings and bytes. An int32 key has the same bytes as the int64 key of equal value.

use crate::{
    codec::{ByteReader, DecodeError},
    erasure::KeyDigest,
    id::RowSetId,
    limits::KEY_BYTES,
    types::ScalarType,
    value::TypedValue,
};
use smallvec::SmallVec;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

pub(crate) const TAG_NUMBER: u8 = 1;
const TAG_STRING: u8 = 2;
const TAG_BYTES: u8 = 3;
/// Begins a [`KeyDigest`], so that no key can be taken for one.
pub(crate) const TAG_DIGEST: u8 = 4;

/// The canonical bytes of an entity key. Keys of up to 40 bytes stay on the stack.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct EntityKey(SmallVec<u8, 40>);

/// Why values do not form a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The value does not have the join key's type: it is null, of another type, or of a type that
    /// no key can have.
    #[error("a join key of type {expected} cannot have {given} as its value")]
    WrongType {
        /// The join key's type.
        expected: &'static str,
        /// The type of the given value.
        given: &'static str,
    },
    /// The key has too many bytes.
    #[error(
        "a key may have {KEY_BYTES} bytes, and this one has more; use a shorter id or a hash of it"
    )]
    TooLong,
}

impl EntityKey {
    /// Creates an empty key, to which the join keys' values are then added.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a key from stored canonical bytes.
    pub fn from_canonical(bytes: &[u8]) -> Self {
        Self(SmallVec::from(bytes))
    }

    /// Creates a key from the values that a canonical key has at these indexes.
    pub fn from_values_at(key: &[u8], indexes: &[u8]) -> Self {
        let values = indexes.iter().filter_map(|index| split_values(key).nth(usize::from(*index)));
        Self(values.flatten().copied().collect())
    }

    /// The canonical bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Empties the key and keeps its memory for reuse.
    #[inline]
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Adds a join key with a value of 64 bits: bool (0 or 1), int32 (widened), int64, timestamp.
    #[inline]
    pub fn push_number(&mut self, number: i64) -> Result<(), KeyError> {
        self.0.push(TAG_NUMBER);
        self.0.extend_from_slice_copy(&number.to_le_bytes());
        self.check_length()
    }

    /// Adds a join key of type string.
    #[inline]
    pub fn push_string(&mut self, text: &str) -> Result<(), KeyError> {
        self.push_variable_length(TAG_STRING, text.as_bytes())
    }

    /// Adds a join key of type bytes.
    pub fn push_bytes(&mut self, bytes: &[u8]) -> Result<(), KeyError> {
        self.push_variable_length(TAG_BYTES, bytes)
    }

    /// Adds a join key of type `scalar` from the stored bytes of a cell.
    pub fn push_stored(&mut self, scalar: ScalarType, bytes: &[u8]) -> Result<(), KeyError> {
        let wrong_type = || KeyError::WrongType { expected: scalar.as_str(), given: "bytes" };
        match scalar {
            ScalarType::Bool => self.push_number(i64::from(bytes != [0])),
            ScalarType::Int32 => self.push_number(
                i32::from_le_bytes(*bytes.first_chunk().ok_or_else(wrong_type)?).into(),
            ),
            ScalarType::Int64 | ScalarType::Timestamp => {
                self.push_number(i64::from_le_bytes(*bytes.first_chunk().ok_or_else(wrong_type)?))
            }
            ScalarType::String => self.push_variable_length(TAG_STRING, bytes),
            ScalarType::Bytes => self.push_bytes(bytes),
            ScalarType::Float32 | ScalarType::Float64 => Err(wrong_type()),
        }
    }

    /// Adds a join key of type `scalar`.
    pub fn push(&mut self, scalar: ScalarType, value: &TypedValue) -> Result<(), KeyError> {
        match (scalar, value) {
            (ScalarType::Bool, TypedValue::Bool(flag)) => self.push_number(i64::from(*flag)),
            (ScalarType::Int32, TypedValue::Int32(number)) => self.push_number(i64::from(*number)),
            (ScalarType::Int64, TypedValue::Int64(number))
            | (ScalarType::Timestamp, TypedValue::Timestamp(number)) => self.push_number(*number),
            (ScalarType::String, TypedValue::String(text)) => self.push_string(text),
            (ScalarType::Bytes, TypedValue::Bytes(bytes)) => self.push_bytes(bytes),
            _ => Err(KeyError::WrongType { expected: scalar.as_str(), given: value.kind() }),
        }
    }

    #[inline]
    fn push_variable_length(&mut self, tag: u8, bytes: &[u8]) -> Result<(), KeyError> {
        let length = u16::try_from(bytes.len()).map_err(|_| KeyError::TooLong)?;
        if self.0.len() + 3 + bytes.len() > KEY_BYTES {
            return Err(KeyError::TooLong);
        }
        let [low, high] = length.to_le_bytes();
        self.0.reserve(3 + bytes.len());
        self.0.extend([tag, low, high]);
        self.0.extend_from_slice_copy(bytes);
        Ok(())
    }

    fn check_length(&self) -> Result<(), KeyError> {
        if self.0.len() > KEY_BYTES { Err(KeyError::TooLong) } else { Ok(()) }
    }

    /// The key's values. `scalars` are the types of its join keys.
    pub fn values(&self, scalars: &[ScalarType]) -> Result<Vec<TypedValue>, DecodeError> {
        let mut values = Vec::with_capacity(scalars.len());
        read_values(&self.0, scalars, |_, value| values.push(value))?;
        Ok(values)
    }

    /// The key's values without knowledge of its join keys' types: every number becomes an int64.
    pub fn untyped_values(&self) -> Result<Vec<TypedValue>, DecodeError> {
        let mut reader = ByteReader::new(&self.0, "key");
        let mut values = Vec::new();
        while let Some(tag) = reader.rest().first() {
            let scalar = match *tag {
                TAG_NUMBER => ScalarType::Int64,
                TAG_STRING => ScalarType::String,
                TAG_BYTES => ScalarType::Bytes,
                _ => return Err(reader.malformed("a value has an unknown type tag")),
            };
            values.push(read_value(&mut reader, scalar)?);
        }
        Ok(values)
    }

    /// The hash that all views share for this key.
    pub fn hash(&self) -> KeyHash {
        KeyHash::from_canonical(&self.0)
    }
}

/// The bytes of each value in a canonical key, with its tag. It ends at the first malformed value.
pub fn split_values(mut key: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = match *key {
            [TAG_NUMBER, ..] => 9,
            [TAG_STRING | TAG_BYTES, low, high, ..] => {
                3 + usize::from(u16::from_le_bytes([low, high]))
            }
            _ => return None,
        };
        key.split_off(..length)
    })
}

/// The values of a canonical key as cells store them. `scalars` must be the types of its join keys.
pub fn stored_values(
    key: &[u8],
    scalars: impl Iterator<Item = ScalarType>,
) -> impl Iterator<Item = &[u8]> {
    // Each value begins with its tag. Numbers are little-endian, and other values have a length.
    split_values(key).zip(scalars).map(|(value, scalar)| match scalar {
        ScalarType::Bool => &value[1..2],
        ScalarType::Int32 | ScalarType::Float32 => &value[1..5],
        ScalarType::Int64 | ScalarType::Float64 | ScalarType::Timestamp => &value[1..],
        ScalarType::String | ScalarType::Bytes => &value[3..],
    })
}

/// A second, independent hash of a key, which stores keep in their hint files. With it a restart
/// distinguishes two keys that share a [`KeyHash`] without reading their records.
pub fn key_check(key: &[u8]) -> u16 {
    KeyDigest::from_bytes(key).map_or_else(|| crc32c::crc32c(key) as u16, KeyDigest::key_check)
}

/// The largest key that is hashed in one call.
const SHORT_KEY_BYTES: usize = 120;

/// Returns the xxh3 hash of `prefix` and `key` as if they were one. For short keys it copies both,
/// because the hasher for data in pieces takes ten times as long.
pub(crate) fn hash_with_prefix<const PREFIX: usize>(
    seed: u64,
    prefix: [u8; PREFIX],
    key: &[u8],
) -> u64 {
    if key.len() > SHORT_KEY_BYTES {
        let mut hasher = Xxh3::with_seed(seed);
        hasher.update(&prefix);
        hasher.update(key);
        return hasher.digest();
    }
    let mut bytes = [0; SHORT_KEY_BYTES + 8];
    bytes[..PREFIX].copy_from_slice(&prefix);
    bytes[PREFIX..PREFIX + key.len()].copy_from_slice(key);
    xxh3_64_with_seed(&bytes[..PREFIX + key.len()], seed)
}

/// Passes the index and the value of each join key in the canonical bytes of a key to `visit`.
#[inline]
pub fn read_values(
    key: &[u8],
    scalars: &[ScalarType],
    mut visit: impl FnMut(usize, TypedValue),
) -> Result<(), DecodeError> {
    let mut reader = ByteReader::new(key, "key");
    for (index, scalar) in scalars.iter().enumerate() {
        visit(index, read_value(&mut reader, *scalar)?);
    }
    reader.finish()
}

#[inline]
fn read_value(reader: &mut ByteReader<'_>, scalar: ScalarType) -> Result<TypedValue, DecodeError> {
    let tag = reader.u8()?;
    if tag == TAG_NUMBER {
        let number = i64::from_le_bytes(reader.array()?);
        let to_int32 =
            || i32::try_from(number).map_err(|_| reader.malformed("an int32 is out of range"));
        return match scalar {
            ScalarType::Bool => Ok(TypedValue::Bool(number != 0)),
            ScalarType::Int32 => to_int32().map(TypedValue::Int32),
            ScalarType::Int64 => Ok(TypedValue::Int64(number)),
            ScalarType::Timestamp => Ok(TypedValue::Timestamp(number)),
            ScalarType::Float32 | ScalarType::Float64 | ScalarType::String | ScalarType::Bytes => {
                Err(reader.malformed("a value does not have its join key's type"))
            }
        };
    }
    let length = reader.u16()?;
    let bytes = reader.take(usize::from(length))?;
    match (tag, scalar) {
        (TAG_STRING, ScalarType::String) => std::str::from_utf8(bytes)
            .map(|text| TypedValue::String(text.to_owned()))
            .map_err(|_| reader.malformed("a string is not UTF-8")),
        (TAG_BYTES, ScalarType::Bytes) => Ok(TypedValue::Bytes(bytes.to_vec())),
        _ => Err(reader.malformed("a value does not have its join key's type")),
    }
}

/// The hash of a key. It is computed once per key; each view's hash derives from it. A record
/// contains all that its hash depends on, so the log need not store hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// Hashes the canonical bytes of a key. A digest has the hash of the key that it stands for.
    pub fn from_canonical(key: &[u8]) -> Self {
        KeyDigest::from_bytes(key).map_or_else(|| Self(xxh3_64(key)), KeyDigest::key_hash)
    }

    /// The hash under which the index stores this key's row in `view`. It is a bijection for each
    /// view, so two keys of one view collide only if their key hashes collide.
    pub const fn with_row_set(self, row_set: RowSetId) -> u64 {
        mix(self.0 ^ salt_of(row_set), MIX_FACTOR)
    }

    /// The inverse of [`Self::with_row_set`]: finds the hash of a key from that of one of its rows.
    pub const fn from_row_hash(row_hash: u64, row_set: RowSetId) -> Self {
        Self(mix(row_hash, INVERSE_MIX_FACTOR) ^ salt_of(row_set))
    }
}

const MIX_FACTOR: u64 = 0xd6e8_feb8_6659_fd93;
/// Its product with [`MIX_FACTOR`] is 1, modulo 2^64.
const INVERSE_MIX_FACTOR: u64 = 0xcfee_444d_8b59_a89b;

const fn salt_of(row_set: RowSetId) -> u64 {
    (row_set.0 as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Each shift undoes itself, so mixing again with the inverse factor restores the bits.
const fn mix(mut bits: u64, factor: u64) -> u64 {
    bits = (bits ^ (bits >> 32)).wrapping_mul(factor);
    bits = (bits ^ (bits >> 32)).wrapping_mul(factor);
    bits ^ (bits >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn canonical_bytes_and_hashes_are_stable() {
        let mut key = EntityKey::new();
        key.push(ScalarType::Int64, &TypedValue::Int64(17_850)).unwrap();
        key.push(ScalarType::String, &TypedValue::String("85123A".into())).unwrap();
        assert_eq!(key.as_bytes(), b"\x01\xba\x45\0\0\0\0\0\0\x02\x06\x0085123A");
        assert_eq!(key.hash().0, 0x6284_fb33_a21b_093a);
        assert_eq!(key.hash().with_row_set(RowSetId(3)), 0x870c_0c6d_aff1_4882);
    }

    #[test]
    fn int32_key_equals_the_int64_key_of_equal_value() {
        let mut narrow = EntityKey::new();
        let mut wide = EntityKey::new();
        narrow.push(ScalarType::Int32, &TypedValue::Int32(-7)).unwrap();
        wide.push(ScalarType::Int64, &TypedValue::Int64(-7)).unwrap();
        assert_eq!(narrow, wide);
    }

    #[test]
    fn keys_that_are_too_long_or_of_wrong_types_are_refused() {
        assert_eq!(EntityKey::new().push_string(&"x".repeat(KEY_BYTES)), Err(KeyError::TooLong));
        assert!(EntityKey::new().push(ScalarType::Int64, &TypedValue::String("1".into())).is_err());
        assert!(EntityKey::new().push(ScalarType::String, &TypedValue::Null).is_err());
    }

    proptest! {
        #[test]
        fn hash_of_a_row_leads_back_to_the_hash_of_its_key(hash: u64, row_set: u32) {
            let row_hash = KeyHash(hash).with_row_set(RowSetId(row_set));
            prop_assert_eq!(KeyHash::from_row_hash(row_hash, RowSetId(row_set)), KeyHash(hash));
        }

        #[test]
        fn hash_does_not_depend_on_the_pieces(seed: u64, key in prop::collection::vec(any::<u8>(), 0..260)) {
            let prefix = [1, 2, 3, 4];
            let joined = [&prefix[..], &key].concat();
            prop_assert_eq!(hash_with_prefix(seed, prefix, &key), xxh3_64_with_seed(&joined, seed));
        }

        #[test]
        fn keys_round_trip_and_differ_where_their_values_differ(a: (i64, String, Vec<u8>), b: (i64, String, Vec<u8>)) {
            let types = [ScalarType::Int64, ScalarType::String, ScalarType::Bytes];
            let build = |(number, text, bytes): &(i64, String, Vec<u8>)| {
                let mut key = EntityKey::new();
                key.push_number(*number).unwrap();
                key.push_string(text).unwrap();
                key.push_bytes(bytes).unwrap();
                key
            };
            let left = build(&a);
            let right = build(&b);
            prop_assert_eq!(left == right, a == b);
            let values = left.values(&types).unwrap();
            prop_assert_eq!(&left.untyped_values().unwrap(), &values);
            prop_assert_eq!(values, vec![TypedValue::Int64(a.0), TypedValue::String(a.1), TypedValue::Bytes(a.2)]);
        }
    }
}
