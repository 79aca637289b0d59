//! Typed values, and the bytes in which any value is stored.
//!
//! [`TypedValue`] is for code that inspects single values, such as commands and tests. The hot
//! paths copy stored bytes and never build one.

use crate::{
    codec::{ByteReader, DecodeError},
    types::{ElementType, FeatureType, ScalarType},
};
use half::f16;
use std::cmp::Ordering;

/// One value of any type. Floats compare by their bits, so a NaN is preserved exactly and equals
/// itself.
#[derive(Debug, Clone)]
pub enum TypedValue {
    /// An explicitly written null.
    Null,
    /// `bool`
    Bool(bool),
    /// `int32`
    Int32(i32),
    /// `int64`
    Int64(i64),
    /// `float32`
    Float32(f32),
    /// `float64`
    Float64(f64),
    /// `string`
    String(String),
    /// `bytes`
    Bytes(Vec<u8>),
    /// `timestamp`: microseconds since 1970 UTC.
    Timestamp(i64),
    /// A list. Its elements have one scalar type, and none is null.
    List(Vec<TypedValue>),
    /// A vector of `float32`.
    Float32Vector(Vec<f32>),
    /// A vector of `float16`.
    Float16Vector(Vec<f16>),
    /// A vector of `int8`.
    Int8Vector(Vec<i8>),
}

/// A value does not have the type under which it is stored or requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected a value of type {expected}, got {given}")]
pub struct TypeMismatchError {
    /// The type of the feature or key.
    pub expected: FeatureType,
    /// The kind of the given value, for messages.
    pub given: &'static str,
}

impl TypedValue {
    /// The elements of a vector, as a lookup's request carries them. `None` for other values.
    pub fn to_float64_elements(&self) -> Option<Vec<f64>> {
        match self {
            Self::Float32Vector(items) => Some(items.iter().copied().map(f64::from).collect()),
            Self::Float16Vector(items) => Some(items.iter().copied().map(f64::from).collect()),
            Self::Int8Vector(items) => Some(items.iter().copied().map(f64::from).collect()),
            _ => None,
        }
    }

    /// The kind of this value, for messages.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "a bool",
            Self::Int32(_) => "an int32",
            Self::Int64(_) => "an int64",
            Self::Float32(_) => "a float32",
            Self::Float64(_) => "a float64",
            Self::String(_) => "a string",
            Self::Bytes(_) => "bytes",
            Self::Timestamp(_) => "a timestamp",
            Self::List(_) => "a list",
            Self::Float32Vector(_) => "a vector of float32",
            Self::Float16Vector(_) => "a vector of float16",
            Self::Int8Vector(_) => "a vector of int8",
        }
    }

    /// The bytes in which a cell of type `ty` stores the value. Null has none: the cell's state
    /// says that it is null.
    pub fn encode(&self, ty: FeatureType) -> Result<Vec<u8>, TypeMismatchError> {
        let mut out = Vec::with_capacity(ty.width().unwrap_or(16));
        self.encode_into(ty, &mut out)?;
        Ok(out)
    }

    /// Appends the bytes of [`Self::encode`] to `out`. After an error, `out` may contain a part of
    /// them.
    pub fn encode_into(&self, ty: FeatureType, out: &mut Vec<u8>) -> Result<(), TypeMismatchError> {
        let mismatch = || TypeMismatchError { expected: ty, given: self.kind() };
        match (ty, self) {
            (FeatureType::Scalar(scalar), value) => {
                value.encode_scalar(scalar, out).ok_or_else(mismatch)
            }
            (FeatureType::List(scalar), Self::List(items)) => {
                encode_list(scalar, items, out).ok_or_else(mismatch)
            }
            (FeatureType::Vector(ElementType::Float32, dimension), Self::Float32Vector(items)) => {
                encode_vector(dimension, items, f32::to_le_bytes, out).ok_or_else(mismatch)
            }
            (FeatureType::Vector(ElementType::Float16, dimension), Self::Float16Vector(items)) => {
                encode_vector(dimension, items, f16::to_le_bytes, out).ok_or_else(mismatch)
            }
            (FeatureType::Vector(ElementType::Int8, dimension), Self::Int8Vector(items)) => {
                encode_vector(dimension, items, i8::to_le_bytes, out).ok_or_else(mismatch)
            }
            (FeatureType::List(_) | FeatureType::Vector(..), _) => Err(mismatch()),
        }
    }

    fn encode_scalar(&self, scalar: ScalarType, out: &mut Vec<u8>) -> Option<()> {
        match (scalar, self) {
            (ScalarType::Bool, Self::Bool(value)) => out.push(u8::from(*value)),
            (ScalarType::Int32, Self::Int32(value)) => out.extend(value.to_le_bytes()),
            (ScalarType::Int64, Self::Int64(value))
            | (ScalarType::Timestamp, Self::Timestamp(value)) => {
                out.extend(value.to_le_bytes());
            }
            (ScalarType::Float32, Self::Float32(value)) => {
                out.extend(value.to_bits().to_le_bytes());
            }
            (ScalarType::Float64, Self::Float64(value)) => {
                out.extend(value.to_bits().to_le_bytes());
            }
            (ScalarType::String, Self::String(value)) => out.extend(value.as_bytes()),
            (ScalarType::Bytes, Self::Bytes(value)) => out.extend(value),
            _ => return None,
        }
        Some(())
    }

    /// Decodes the stored bytes of a cell of type `ty`.
    pub fn decode(ty: FeatureType, bytes: &[u8]) -> Result<Self, DecodeError> {
        let malformed = |fault| DecodeError { format: "cell", fault };
        if ty.width().is_some_and(|width| width != bytes.len()) {
            return Err(malformed("its length does not match its type"));
        }
        match ty {
            FeatureType::Scalar(scalar) => decode_scalar(scalar, bytes),
            FeatureType::List(scalar) => list_items(scalar, bytes)?
                .into_iter()
                .map(|item| decode_scalar(scalar, item))
                .collect::<Result<_, _>>()
                .map(Self::List),
            FeatureType::Vector(element, _) => Ok(decode_vector(element, bytes)),
        }
    }

    fn tag(&self) -> u8 {
        match self {
            Self::Null => 0,
            Self::Bool(_) => 1,
            Self::Int32(_) => 2,
            Self::Int64(_) => 3,
            Self::Float32(_) => 4,
            Self::Float64(_) => 5,
            Self::String(_) => 6,
            Self::Bytes(_) => 7,
            Self::Timestamp(_) => 8,
            Self::List(_) => 9,
            Self::Float32Vector(_) => 10,
            Self::Float16Vector(_) => 11,
            Self::Int8Vector(_) => 12,
        }
    }
}

impl PartialEq for TypedValue {
    fn eq(&self, other: &Self) -> bool {
        if self.tag() != other.tag() {
            return false;
        }
        match (self, other) {
            (Self::Bool(a), Self::Bool(b)) => a == b,
            (Self::Int32(a), Self::Int32(b)) => a == b,
            (Self::Int64(a), Self::Int64(b)) | (Self::Timestamp(a), Self::Timestamp(b)) => a == b,
            (Self::Float32(a), Self::Float32(b)) => a.to_bits() == b.to_bits(),
            (Self::Float64(a), Self::Float64(b)) => a.to_bits() == b.to_bits(),
            (Self::String(a), Self::String(b)) => a == b,
            (Self::Bytes(a), Self::Bytes(b)) => a == b,
            (Self::List(a), Self::List(b)) => a == b,
            (Self::Float32Vector(a), Self::Float32Vector(b)) => {
                a.iter().map(|x| x.to_bits()).eq(b.iter().map(|x| x.to_bits()))
            }
            (Self::Float16Vector(a), Self::Float16Vector(b)) => {
                a.iter().map(|x| x.to_bits()).eq(b.iter().map(|x| x.to_bits()))
            }
            (Self::Int8Vector(a), Self::Int8Vector(b)) => a == b,
            (left, _) => matches!(left, Self::Null),
        }
    }
}

fn encode_vector<T: Copy, const N: usize>(
    dimension: u32,
    items: &[T],
    to_bytes: impl Fn(T) -> [u8; N],
    out: &mut Vec<u8>,
) -> Option<()> {
    if items.len() != dimension as usize {
        return None;
    }
    items.iter().for_each(|item| out.extend(to_bytes(*item)));
    Some(())
}

fn encode_list(scalar: ScalarType, items: &[TypedValue], out: &mut Vec<u8>) -> Option<()> {
    if scalar.width().is_some() {
        return items.iter().try_for_each(|item| item.encode_scalar(scalar, out));
    }
    let mut joined = Vec::new();
    out.extend(u32::try_from(items.len()).ok()?.to_le_bytes());
    for item in items {
        item.encode_scalar(scalar, &mut joined)?;
        out.extend(u32::try_from(joined.len()).ok()?.to_le_bytes());
    }
    out.extend(joined);
    Some(())
}

/// The stored bytes of a list's elements. Fixed-width elements are stored one after the other;
/// strings and bytes follow a count and the end offset of each.
pub fn list_items(scalar: ScalarType, bytes: &[u8]) -> Result<Vec<&[u8]>, DecodeError> {
    let malformed = |fault| DecodeError { format: "list cell", fault };
    if let Some(width) = scalar.width() {
        let is_complete = bytes.len().is_multiple_of(width);
        return if is_complete {
            Ok(bytes.chunks_exact(width).collect())
        } else {
            Err(malformed("an element is truncated"))
        };
    }
    let mut reader = ByteReader::new(bytes, "list cell");
    let count = reader.u32()? as usize;
    let mut ends = ByteReader::new(
        reader.take(count.checked_mul(4).ok_or(malformed("its element count is too large"))?)?,
        "list cell",
    );
    let joined = reader.rest();
    let mut items = Vec::with_capacity(count);
    let mut start = 0;
    for _ in 0..count {
        let end = ends.u32()? as usize;
        items.push(joined.get(start..end).ok_or(malformed("an element ends outside it"))?);
        start = end;
    }
    if start == joined.len() { Ok(items) } else { Err(malformed("it has bytes past its end")) }
}

fn decode_scalar(scalar: ScalarType, bytes: &[u8]) -> Result<TypedValue, DecodeError> {
    let mut reader = ByteReader::new(bytes, "cell");
    Ok(match scalar {
        ScalarType::Bool => match reader.u8()? {
            0 => TypedValue::Bool(false),
            1 => TypedValue::Bool(true),
            _ => return Err(reader.malformed("a bool is neither 0 nor 1")),
        },
        ScalarType::Int32 => TypedValue::Int32(i32::from_le_bytes(reader.array()?)),
        ScalarType::Int64 => TypedValue::Int64(i64::from_le_bytes(reader.array()?)),
        ScalarType::Float32 => TypedValue::Float32(f32::from_bits(reader.u32()?)),
        ScalarType::Float64 => TypedValue::Float64(f64::from_bits(reader.u64()?)),
        ScalarType::Timestamp => TypedValue::Timestamp(i64::from_le_bytes(reader.array()?)),
        ScalarType::String => std::str::from_utf8(bytes)
            .map(|text| TypedValue::String(text.to_owned()))
            .map_err(|_| reader.malformed("a string is not UTF-8"))?,
        ScalarType::Bytes => TypedValue::Bytes(bytes.to_vec()),
    })
}

fn decode_vector(element: ElementType, bytes: &[u8]) -> TypedValue {
    match element {
        ElementType::Float32 => TypedValue::Float32Vector(
            bytes.as_chunks().0.iter().map(|item| f32::from_le_bytes(*item)).collect(),
        ),
        ElementType::Float16 => TypedValue::Float16Vector(
            bytes.as_chunks().0.iter().map(|item| f16::from_le_bytes(*item)).collect(),
        ),
        ElementType::Int8 => {
            TypedValue::Int8Vector(bytes.iter().map(|byte| byte.cast_signed()).collect())
        }
    }
}

/// Converts a stored value of type `from` to type `to`, if they are equal or `to` is wider without
/// loss.
///
/// It widens a float32 by its bits, which preserves a NaN's payload.
pub fn widen(from: FeatureType, to: FeatureType, bytes: &[u8]) -> Option<Vec<u8>> {
    if from == to {
        return Some(bytes.to_vec());
    }
    if !from.widens_to(to) {
        return None;
    }
    let bits: [u8; 4] = bytes.try_into().ok()?;
    Some(match from {
        FeatureType::Scalar(ScalarType::Int32) => {
            i64::from(i32::from_le_bytes(bits)).to_le_bytes().to_vec()
        }
        _ => widen_float_bits(u32::from_le_bytes(bits)).to_le_bytes().to_vec(),
    })
}

/// Converts a value that was widened back to the narrower type `to`, for readers that still expect
/// it. Floats are rounded. Returns `None` if the value does not fit.
pub fn narrow(to: FeatureType, bytes: [u8; 8]) -> Option<[u8; 4]> {
    if to == FeatureType::Scalar(ScalarType::Int32) {
        let number = i32::try_from(i64::from_le_bytes(bytes)).ok()?;
        return Some(number.to_le_bytes());
    }
    let wide = f64::from_le_bytes(bytes);
    let narrow = wide as f32;
    (narrow.is_finite() || !wide.is_finite()).then(|| narrow.to_le_bytes())
}

/// Converts the bits of a float32 to those of the float64 of equal value. A NaN keeps its sign and
/// payload.
pub fn widen_float_bits(bits: u32) -> u64 {
    let float = f32::from_bits(bits);
    if !float.is_nan() {
        return f64::from(float).to_bits();
    }
    let sign = u64::from(bits >> 31) << 63;
    sign | (0x7ff << 52) | (u64::from(bits & 0x007f_ffff) << 29)
}

/// The order that decides between values of equal versions: the stored bytes, widened to 64 bits if
/// the type can widen. So the decision is the same before and after a feature is widened.
pub fn canonical_order(ty: FeatureType, left: &[u8], right: &[u8]) -> Ordering {
    let widened = match ty {
        FeatureType::Scalar(ScalarType::Int32) => FeatureType::Scalar(ScalarType::Int64),
        FeatureType::Scalar(ScalarType::Float32) => FeatureType::Scalar(ScalarType::Float64),
        _ => return left.cmp(right),
    };
    widen(ty, widened, left).cmp(&widen(ty, widened, right))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check_round_trip(ty: &str, value: TypedValue) {
        let ty = ty.parse().unwrap();
        let bytes = value.encode(ty).unwrap();
        assert_eq!(TypedValue::decode(ty, &bytes), Ok(value));
    }

    #[test]
    fn values_of_every_type_round_trip() {
        check_round_trip("bool", TypedValue::Bool(true));
        check_round_trip("int32", TypedValue::Int32(i32::MIN));
        check_round_trip("int64", TypedValue::Int64(i64::MAX));
        check_round_trip("float32", TypedValue::Float32(f32::from_bits(0x7f80_0001)));
        check_round_trip("float64", TypedValue::Float64(f64::NEG_INFINITY));
        check_round_trip("string", TypedValue::String("päivää".into()));
        check_round_trip("bytes", TypedValue::Bytes(vec![0, 255]));
        check_round_trip("timestamp", TypedValue::Timestamp(-5));
        check_round_trip(
            "list<int64>",
            TypedValue::List(vec![TypedValue::Int64(1), TypedValue::Int64(-1)]),
        );
        check_round_trip(
            "list<string>",
            TypedValue::List(vec![
                TypedValue::String(String::new()),
                TypedValue::String("b".into()),
            ]),
        );
        check_round_trip("list<bytes>", TypedValue::List(vec![]));
        check_round_trip("vector<float32, 2>", TypedValue::Float32Vector(vec![1.0, f32::NAN]));
        check_round_trip("vector<float16, 1>", TypedValue::Float16Vector(vec![f16::from_f32(0.5)]));
        check_round_trip("vector<int8, 3>", TypedValue::Int8Vector(vec![-128, 0, 127]));
    }

    #[test]
    fn value_of_another_type_is_refused_with_both_types_named() {
        let error = TypedValue::Int64(1).encode("int32".parse().unwrap()).unwrap_err();
        assert_eq!(error.to_string(), "expected a value of type int32, got an int64");
        assert!(
            TypedValue::Int8Vector(vec![1]).encode("vector<int8, 2>".parse().unwrap()).is_err()
        );
        assert!(
            TypedValue::List(vec![TypedValue::Null])
                .encode("list<int64>".parse().unwrap())
                .is_err()
        );
    }

    #[test]
    fn widened_nan_keeps_its_payload() {
        let signalling = 0xff80_0001_u32;
        assert_eq!(widen_float_bits(signalling), 0xfff0_0000_2000_0000);
        assert!(f64::from_bits(widen_float_bits(signalling)).is_nan());
    }

    proptest! {
        #[test]
        fn ties_are_decided_equally_before_and_after_widening(left: i32, right: i32, a: u32, b: u32) {
            let int32 = "int32".parse().unwrap();
            let int64 = "int64".parse().unwrap();
            let float32 = "float32".parse().unwrap();
            let float64 = "float64".parse().unwrap();
            for (narrow, wide, x, y) in [
                (int32, int64, left.to_le_bytes(), right.to_le_bytes()),
                (float32, float64, a.to_le_bytes(), b.to_le_bytes()),
            ] {
                let wide_x = widen(narrow, wide, &x).unwrap();
                let wide_y = widen(narrow, wide, &y).unwrap();
                prop_assert_eq!(canonical_order(narrow, &x, &y), canonical_order(wide, &wide_x, &wide_y));
            }
        }

        #[test]
        fn narrowing_reverses_widening_and_refuses_what_does_not_fit(int: i32, float: f32, wide: i64) {
            let int32 = "int32".parse().unwrap();
            let int64 = "int64".parse().unwrap();
            let float32 = "float32".parse().unwrap();
            let float64 = "float64".parse().unwrap();
            for (from, to, bytes) in [(int32, int64, int.to_le_bytes()), (float32, float64, float.to_le_bytes())] {
                let widened = widen(from, to, &bytes).unwrap().try_into().unwrap();
                prop_assert_eq!(narrow(from, widened), Some(bytes));
            }
            let narrowed = narrow(int32, wide.to_le_bytes()).map(|bytes| i64::from(i32::from_le_bytes(bytes)));
            prop_assert_eq!(narrowed, i32::try_from(wide).ok().map(i64::from));
            prop_assert_eq!(narrow(float32, 1e39_f64.to_le_bytes()), None);
        }

        #[test]
        fn widening_keeps_distinct_floats_distinct(a: u32, b: u32) {
            prop_assert_eq!(a == b, widen_float_bits(a) == widen_float_bits(b));
        }

        #[test]
        fn decoding_any_bytes_never_panics(bytes: Vec<u8>, which in 0..8_usize) {
            let scalar = ScalarType::ALL[which];
            let _ = TypedValue::decode(FeatureType::Scalar(scalar), &bytes);
            let _ = TypedValue::decode(FeatureType::List(scalar), &bytes);
        }
    }
}
