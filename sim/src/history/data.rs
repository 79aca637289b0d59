//! Times, values and keys of a history.
//!
//! A value is stored as the bytes of its cell, which are exact for every type, including NaN.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use proto::{id::ViewId, key::EntityKey};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use smallvec::SmallVec;
use std::fmt;

/// A point in time: microseconds of the test harness's monotonic clock since the history began.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct HistoryTime(pub u64);

impl fmt::Display for HistoryTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06} s", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// Bytes that are printed and serialized in hexadecimal. Up to 16 bytes need no heap allocation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct HexBytes(SmallVec<u8, 16>);

/// The bytes of a cell's value. The type of the column says how to decode them.
pub type CellBytes = HexBytes;

/// An encoded consistency token.
pub type TokenBytes = HexBytes;

impl HexBytes {
    pub fn from_slice(bytes: &[u8]) -> Self {
        Self(SmallVec::from(bytes))
    }

    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for HexBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, f)
    }
}

impl fmt::Debug for HexBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for HexBytes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'a> Deserialize<'a> for HexBytes {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        match HEXLOWER_PERMISSIVE.decode(text.as_bytes()) {
            Ok(bytes) => Ok(Self(bytes.into())),
            Err(_) => Err(D::Error::custom(format_args!("{text:?} is not hexadecimal bytes"))),
        }
    }
}

/// The key of one row: a view and an entity key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RowKey {
    pub view: ViewId,
    /// The canonical bytes of the entity key.
    pub key: HexBytes,
}

impl RowKey {
    pub fn new(view: ViewId, key: &EntityKey) -> Self {
        Self { view, key: HexBytes::from_slice(key.as_bytes()) }
    }
}

impl fmt::Display for RowKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "view {} key {}", self.view, self.key)
    }
}

/// Serializes ids in the text form in which logs and commands show them, instead of as numbers.
///
/// Use it with `#[serde(with = "text")]` on any type that implements `Display` and `FromStr`.
pub(super) mod text {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};
    use std::{fmt::Display, str::FromStr};

    pub fn serialize<T: Display, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub fn deserialize<'a, T, D>(from: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
        D: Deserializer<'a>,
    {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_serialize_as_hexadecimal_text() {
        let bytes = HexBytes::from_slice(&[0, 127, 255]);
        assert_eq!(serde_json::to_string(&bytes).unwrap(), "\"007fff\"");
        assert_eq!(serde_json::from_str::<HexBytes>("\"007fff\"").unwrap(), bytes);
        for wrong in ["\"0\"", "\"0g\"", "\"é\"", "\"+1\"", "7"] {
            assert!(serde_json::from_str::<HexBytes>(wrong).is_err(), "{wrong}");
        }
    }
}
