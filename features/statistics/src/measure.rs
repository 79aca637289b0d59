//! Turns a stored value of any type into the one number that stands for it in a histogram.

use half::f16;
use proto::{
    types::{ElementType, FeatureType, ScalarType},
    value::list_items,
};
use serde::{Deserialize, Serialize};

/// A string without categories is counted in one of this many groups, so that no text is kept.
const TEXT_GROUPS: u32 = 16;
/// The significant bits of a norm. With more, unit vectors would drift whenever somebody normalizes
/// them with other rounding errors.
const NORM_BITS: u32 = 8;
/// The significant bits of an age. With more, a date that many rows share would drift each second.
const AGE_BITS: u32 = 4;
/// The code of a string that is none of its feature's categories.
const UNKNOWN_CATEGORY: f64 = -1.0;

/// Which number stands for the values of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Measure {
    /// The number itself, or 0 and 1 for booleans.
    Value,
    /// The index of a string among its declared categories, or -1.
    Category,
    /// The CRC-32 of a string, modulo 16.
    Hash,
    /// The number of a list's items, or of bytes.
    Length,
    /// The Euclidean norm of a vector.
    Norm,
    /// How many seconds ago a timestamp was. The timestamps themselves would always drift.
    Age,
}

/// What a summary learns from one value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Observation {
    /// There is neither a value nor a default.
    Null,
    /// The value is NaN or infinite, or has such an element.
    NonFinite,
    Number(f32),
}

impl Measure {
    pub const ALL: [Self; 6] =
        [Self::Value, Self::Category, Self::Hash, Self::Length, Self::Norm, Self::Age];

    pub const fn for_column(ty: FeatureType, categories: &[String]) -> Self {
        match ty {
            FeatureType::Vector(..) => Self::Norm,
            FeatureType::List(_) | FeatureType::Scalar(ScalarType::Bytes) => Self::Length,
            FeatureType::Scalar(ScalarType::Timestamp) => Self::Age,
            FeatureType::Scalar(ScalarType::String) if categories.is_empty() => Self::Hash,
            FeatureType::Scalar(ScalarType::String) => Self::Category,
            FeatureType::Scalar(_) => Self::Value,
        }
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Value => "value",
            Self::Category => "category",
            Self::Hash => "hash",
            Self::Length => "length",
            Self::Norm => "norm",
            Self::Age => "age",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|measure| measure.as_str() == name)
    }
}

impl Observation {
    /// Measures the stored bytes of a value that was read at `now_micros`.
    pub fn new(
        ty: FeatureType,
        categories: &[String],
        value: Option<&[u8]>,
        now_micros: u64,
    ) -> Self {
        let Some(bytes) = value else { return Self::Null };
        let mut is_finite = true;
        let mut last = 0.0;
        let mut sum_of_squares = 0.0;
        visit_numbers(ty, bytes, |number| {
            is_finite &= number.is_finite();
            last = number;
            sum_of_squares += number * number;
        });
        if !is_finite {
            return Self::NonFinite;
        }
        let number = match Measure::for_column(ty, categories) {
            Measure::Value => last,
            Measure::Norm => round_to_bits(f64::sqrt(sum_of_squares), NORM_BITS),
            Measure::Age => round_to_bits((now_micros as f64 - last) / 1e6, AGE_BITS),
            Measure::Hash => f64::from(crc32fast::hash(bytes) % TEXT_GROUPS),
            Measure::Category => {
                let index = categories.iter().position(|category| category.as_bytes() == bytes);
                index.map_or(UNKNOWN_CATEGORY, |index| index as f64)
            }
            Measure::Length => match ty {
                FeatureType::List(scalar) => {
                    list_items(scalar, bytes).map_or(0, |items| items.len()) as f64
                }
                FeatureType::Scalar(_) | FeatureType::Vector(..) => bytes.len() as f64,
            },
        };
        // Adding zero turns -0 into 0, which would otherwise sort as another number.
        Self::Number((number as f32).clamp(f32::MIN, f32::MAX) + 0.0)
    }
}

/// Rounds a finite number to some significant bits, with halves away from zero.
const fn round_to_bits(number: f64, bits: u32) -> f64 {
    let last_kept_bit = 1_u64 << (f64::MANTISSA_DIGITS - bits);
    f64::from_bits((number.to_bits() + last_kept_bit / 2) & !(last_kept_bit - 1))
}

/// Calls `visit` for each number in the stored bytes of a value. Strings and bytes have none.
pub fn visit_numbers(ty: FeatureType, bytes: &[u8], visit: impl FnMut(f64)) {
    fn decode<const WIDTH: usize>(
        bytes: &[u8],
        to_number: impl Fn([u8; WIDTH]) -> f64,
        visit: impl FnMut(f64),
    ) {
        bytes.as_chunks().0.iter().copied().map(to_number).for_each(visit);
    }
    let scalar = match ty {
        FeatureType::Scalar(scalar) | FeatureType::List(scalar) => scalar,
        FeatureType::Vector(ElementType::Float32, _) => ScalarType::Float32,
        FeatureType::Vector(ElementType::Float16, _) => {
            return decode(bytes, |bits| f16::from_le_bytes(bits).to_f64(), visit);
        }
        FeatureType::Vector(ElementType::Int8, _) => {
            return decode(bytes, |bits| i8::from_le_bytes(bits).into(), visit);
        }
    };
    match scalar {
        ScalarType::Bool => decode(bytes, |[byte]| byte.into(), visit),
        ScalarType::Int32 => decode(bytes, |bits| i32::from_le_bytes(bits).into(), visit),
        ScalarType::Int64 | ScalarType::Timestamp => {
            decode(bytes, |bits| i64::from_le_bytes(bits) as f64, visit);
        }
        ScalarType::Float32 => decode(bytes, |bits| f32::from_le_bytes(bits).into(), visit),
        ScalarType::Float64 => decode(bytes, f64::from_le_bytes, visit),
        ScalarType::String | ScalarType::Bytes => {}
    }
}

/// Rounds a number to the precision in which a type stores its floats. A number that would become
/// infinite or zero stays as it is.
pub fn round_like(ty: FeatureType, number: f64) -> f64 {
    let rounded = match ty {
        FeatureType::Scalar(ScalarType::Float32)
        | FeatureType::List(ScalarType::Float32)
        | FeatureType::Vector(ElementType::Float32, _) => f64::from(number as f32),
        FeatureType::Vector(ElementType::Float16, _) => f16::from_f64(number).to_f64(),
        FeatureType::Scalar(_) | FeatureType::List(_) | FeatureType::Vector(..) => number,
    };
    if rounded.is_normal() { rounded } else { number }
}

#[cfg(test)]
mod tests {
    use super::{Observation::*, *};
    use proto::value::TypedValue;

    fn observe(ty: &str, categories: &[&str], value: &TypedValue) -> Observation {
        let ty = ty.parse().unwrap();
        let categories: Vec<_> = categories.iter().map(ToString::to_string).collect();
        Observation::new(ty, &categories, Some(&value.encode(ty).unwrap()), 10_000_000)
    }

    #[test]
    fn each_type_has_one_number() {
        let text = |text: &str| TypedValue::String(text.into());
        let halves = vec![f16::from_f32(3.0), f16::from_f32(-4.0)];
        assert_eq!(observe("bool", &[], &TypedValue::Bool(true)), Number(1.0));
        assert_eq!(observe("int32", &[], &TypedValue::Int32(-7)), Number(-7.0));
        assert_eq!(observe("float64", &[], &TypedValue::Float64(1e300)), Number(f32::MAX));
        assert_eq!(observe("timestamp", &[], &TypedValue::Timestamp(7_500_000)), Number(2.5));
        assert_eq!(observe("string", &["a", "b"], &text("b")), Number(1.0));
        assert_eq!(observe("string", &["a", "b"], &text("c")), Number(-1.0));
        // The CRC-32 of this text is 0xcbf43926.
        assert_eq!(observe("string", &[], &text("123456789")), Number(6.0));
        assert_eq!(observe("list<string>", &[], &TypedValue::List(vec![text("ab")])), Number(1.0));
        let vector = TypedValue::Float16Vector(halves);
        assert_eq!(observe("vector<float16, 2>", &[], &vector), Number(5.0));
    }

    #[test]
    fn one_bad_element_makes_a_value_non_finite() {
        let vector = TypedValue::Float32Vector(vec![1.0, f32::NAN]);
        assert_eq!(observe("vector<float32, 2>", &[], &vector), NonFinite);
        let list = TypedValue::List(vec![TypedValue::Float64(f64::INFINITY)]);
        assert_eq!(observe("list<float64>", &[], &list), NonFinite);
    }
}
