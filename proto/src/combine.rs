//! Combines the regional values of a feature to one, for lookups and training sets alike.

use crate::{
    schema::Combine,
    types::{FeatureType, ScalarType},
};

/// Combines values of type `ty`. Each value is in the low bytes of a word of 8 bytes. Returns
/// `None` if there are no values.
///
/// The values are ordered by region, so that floating-point sums are the same everywhere. Integer
/// sums saturate at the limits of the type. If one value is NaN, the result is NaN.
pub fn combine(
    ty: FeatureType,
    method: Combine,
    values: impl Iterator<Item = [u8; 8]>,
) -> Option<[u8; 8]> {
    let FeatureType::Scalar(scalar) = ty else {
        return None;
    };
    match scalar {
        ScalarType::Bool => combine_integers(method, values.map(|word| i64::from(word[0])), 0, 1),
        ScalarType::Int32 => combine_integers(
            method,
            values.map(read_int32),
            i64::from(i32::MIN),
            i64::from(i32::MAX),
        ),
        ScalarType::Int64 | ScalarType::Timestamp => {
            combine_integers(method, values.map(i64::from_le_bytes), i64::MIN, i64::MAX)
        }
        ScalarType::Float32 => {
            combine_floats(method, values.map(|word| f64::from(read_float32(word)))).map(|float| {
                let mut word = [0; 8];
                // Narrowing the sum of float32 values rounds once; minimum and maximum are exact.
                word[..4].copy_from_slice(&(float as f32).to_le_bytes());
                word
            })
        }
        ScalarType::Float64 => {
            combine_floats(method, values.map(f64::from_le_bytes)).map(f64::to_le_bytes)
        }
        ScalarType::String | ScalarType::Bytes => None,
    }
}

fn read_int32(word: [u8; 8]) -> i64 {
    i64::from(i32::from_le_bytes([word[0], word[1], word[2], word[3]]))
}

fn read_float32(word: [u8; 8]) -> f32 {
    f32::from_le_bytes([word[0], word[1], word[2], word[3]])
}

fn combine_integers(
    method: Combine,
    mut values: impl Iterator<Item = i64>,
    min: i64,
    max: i64,
) -> Option<[u8; 8]> {
    let first = values.next()?;
    let result = match method {
        Combine::Latest => return None,
        Combine::Min => values.fold(first, i64::min),
        Combine::Max => values.fold(first, i64::max),
        Combine::Sum => {
            let sum: i128 = i128::from(first) + values.map(i128::from).sum::<i128>();
            let sum = sum.clamp(i128::from(min), i128::from(max));
            i64::try_from(sum).expect("it was clamped to 64 bits")
        }
    };
    Some(result.to_le_bytes())
}

fn combine_floats(method: Combine, mut values: impl Iterator<Item = f64>) -> Option<f64> {
    let first = values.next()?;
    let choose = |current: f64, candidate: f64, is_better: bool| {
        if !current.is_nan() && (candidate.is_nan() || is_better) { candidate } else { current }
    };
    match method {
        Combine::Latest => None,
        Combine::Sum => Some(values.fold(first, |sum, value| sum + value)),
        Combine::Min => {
            Some(values.fold(first, |minimum, value| choose(minimum, value, value < minimum)))
        }
        Combine::Max => {
            Some(values.fold(first, |maximum, value| choose(maximum, value, value > maximum)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(ty: &str, method: Combine, values: &[i64], expected: Option<i64>) {
        let words = values.iter().map(|value| value.to_le_bytes());
        let combined = combine(ty.parse().unwrap(), method, words).map(|word| match ty {
            "int32" => read_int32(word),
            _ => i64::from_le_bytes(word),
        });
        assert_eq!(combined, expected, "{ty} {method:?} {values:?}");
    }

    #[test]
    fn integers_combine_without_overflow() {
        check("int64", Combine::Sum, &[], None);
        check("int64", Combine::Sum, &[i64::MAX, 1, -2], Some(i64::MAX - 1));
        check("int64", Combine::Sum, &[i64::MAX, 1], Some(i64::MAX));
        check("int64", Combine::Min, &[3, -4, 5], Some(-4));
        check("int32", Combine::Sum, &[i64::from(i32::MAX), 5], Some(i64::from(i32::MAX)));
        check("timestamp", Combine::Max, &[3, -4, 5], Some(5));
    }

    #[test]
    fn nan_in_one_regional_value_is_the_result() {
        for method in [Combine::Sum, Combine::Min, Combine::Max] {
            for values in [[1.0, f64::NAN], [f64::NAN, 1.0]] {
                let words = values.iter().map(|value| value.to_le_bytes());
                let combined =
                    combine(FeatureType::Scalar(ScalarType::Float64), method, words).unwrap();
                assert!(f64::from_le_bytes(combined).is_nan());
            }
        }
    }
}
