//! Reads fixed-size little-endian fields. All stored formats build on it. Messages that use serde
//! find [`bytes_field`] here.

use std::ops::Range;

/// The bytes do not match their format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed {format}: {fault}")]
pub struct DecodeError {
    /// The format that was being decoded.
    pub format: &'static str,
    /// What is wrong with it.
    pub fault: &'static str,
}

/// Reads fields one after the other, and never past the end.
#[derive(Debug, Clone, Copy)]
pub struct ByteReader<'a> {
    rest: &'a [u8],
    format: &'static str,
}

impl<'a> ByteReader<'a> {
    /// Starts at the first byte of `bytes`. Errors name `format`.
    pub const fn new(bytes: &'a [u8], format: &'static str) -> Self {
        Self { rest: bytes, format }
    }

    /// The next `count` bytes.
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let (head, rest) =
            self.rest.split_at_checked(count).ok_or_else(|| self.malformed("it ends too early"))?;
        self.rest = rest;
        Ok(head)
    }

    /// The next `N` bytes as an array.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, rest) =
            self.rest.split_first_chunk().ok_or_else(|| self.malformed("it ends too early"))?;
        self.rest = rest;
        Ok(*head)
    }

    /// The next byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// The next 2 bytes.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    /// The next 4 bytes.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    /// The next 8 bytes.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    /// The next number of [`put_varint`].
    #[inline]
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.u8()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(self.malformed("a number is too long"))
    }

    /// Like [`Self::varint`], for a number that must fit `T`.
    #[inline]
    pub fn varint_as<T: TryFrom<u64>>(&mut self) -> Result<T, DecodeError> {
        T::try_from(self.varint()?).map_err(|_| self.malformed("a number is too large"))
    }

    /// The next number of [`put_difference`] with the same `base`.
    #[inline]
    pub fn difference(&mut self, base: u64) -> Result<u64, DecodeError> {
        let zigzag = self.varint()?;
        Ok(base.wrapping_add(zigzag >> 1 ^ (zigzag & 1).wrapping_neg()))
    }

    /// The remaining bytes.
    pub const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Creates an error about this format.
    pub const fn malformed(&self, fault: &'static str) -> DecodeError {
        DecodeError { format: self.format, fault }
    }

    /// Checks that no bytes remain.
    pub fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.malformed("it has bytes past its end")) }
    }
}

/// Appends a number in groups of 7 bits, the lowest first (LEB128).
#[inline]
pub fn put_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends `number` as its distance from `base`, which is short if they are close (zigzag encoding).
#[inline]
pub fn put_difference(number: u64, base: u64, out: &mut Vec<u8>) {
    let difference = number.wrapping_sub(base);
    put_varint(difference << 1 ^ (difference >> 63).wrapping_neg(), out);
}

/// A decoded item with the range of its bytes, or a corrupt range with the error.
pub type DecodedRange<T> = (Range<usize>, Result<T, DecodeError>);

/// Decodes items that are stored one after the other, and skips corrupt ranges: it continues at the
/// next item that can be decoded, which it looks for at every `step`-th byte. `read` returns an
/// item and its length, which is not 0.
pub fn decode_skipping_corruption<'a, T>(
    bytes: &'a [u8],
    step: usize,
    read: impl Fn(&'a [u8]) -> Result<(T, usize), DecodeError>,
) -> impl Iterator<Item = DecodedRange<T>> {
    let mut offset = 0;
    std::iter::from_fn(move || {
        let start = offset;
        let rest = bytes.get(start..).filter(|rest| !rest.is_empty())?;
        let decoded = match read(rest) {
            Ok((item, length)) => {
                offset = start + length;
                Ok(item)
            }
            Err(error) => {
                let mut offsets = (start + step..bytes.len()).step_by(step);
                let next = offsets.find(|next| read(&bytes[*next..]).is_ok());
                offset = next.unwrap_or(bytes.len());
                Err(error)
            }
        };
        Some((start..offset, decoded))
    })
}

/// The `N` bytes at offset `offset`. For formats whose length was checked when they were parsed.
#[inline]
pub fn array_at<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    *bytes[offset..].first_chunk().expect("the length was checked when the format was parsed")
}

/// Rounds `length` up to a multiple of 16, the alignment of stored records.
pub const fn align16(length: usize) -> usize {
    (length + 15) & !15
}

/// Encodes a field of type `Bytes` or `Vec<u8>` in one piece, with `#[serde(with = "bytes_field")]`.
/// By default, serde handles a vector byte by byte.
pub mod bytes_field {
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>, T: From<Vec<u8>>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| bytes.to_vec().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An item of length `n` consists of `n` bytes of value `n`.
    fn read_item(bytes: &[u8]) -> Result<(u8, usize), DecodeError> {
        let length = usize::from(bytes[0]);
        let fits = length > 0 && bytes.len() >= length;
        if fits && bytes[..length].iter().all(|byte| *byte == bytes[0]) {
            Ok((bytes[0], length))
        } else {
            Err(ByteReader::new(bytes, "item").malformed("it is not an item"))
        }
    }

    #[track_caller]
    fn check_decoded(bytes: &[u8], expected: &[(Range<usize>, Option<u8>)]) {
        let found: Vec<_> = decode_skipping_corruption(bytes, 1, read_item)
            .map(|(range, item)| (range, item.ok()))
            .collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn items_after_corruption_are_decoded() {
        check_decoded(&[], &[]);
        check_decoded(&[2, 2, 1], &[(0..2, Some(2)), (2..3, Some(1))]);
        check_decoded(&[3, 9, 3, 2, 2], &[(0..3, None), (3..5, Some(2))]);
        check_decoded(&[1, 0, 9], &[(0..1, Some(1)), (1..3, None)]);
    }
}
