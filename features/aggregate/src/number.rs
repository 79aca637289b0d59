//! Values of fixed width as integers with the same order, and integers in as few bytes as they need.

use proto::{codec::array_at, types::ScalarType};

pub(crate) const fn is_float(ty: ScalarType) -> bool {
    matches!(ty, ScalarType::Float32 | ScalarType::Float64)
}

pub(crate) const fn is_number(ty: ScalarType) -> bool {
    is_float(ty) || matches!(ty, ScalarType::Int32 | ScalarType::Int64)
}

/// Converts the stored bytes of a value of fixed width to an integer with the same order.
pub(crate) fn to_ordered(ty: ScalarType, bytes: &[u8]) -> i64 {
    match ty {
        ScalarType::Bool => bytes[0].into(),
        ScalarType::Int32 => i32::from_le_bytes(array_at(bytes, 0)).into(),
        ScalarType::Int64 | ScalarType::Timestamp => i64::from_le_bytes(array_at(bytes, 0)),
        ScalarType::Float32 | ScalarType::Float64 => {
            let bits = read_signed(bytes, bytes.len()) as i64;
            reverse_negative_floats(ty, bits)
        }
        ScalarType::String | ScalarType::Bytes => unreachable!("{ty:?} has no fixed width"),
    }
}

/// The reverse of [`to_ordered`]. The stored bytes are the first ones of the result.
pub(crate) fn from_ordered(ty: ScalarType, number: i64) -> [u8; 8] {
    reverse_negative_floats(ty, number).to_le_bytes()
}

/// The bits of a negative float grow as the float falls. Applied twice, this changes nothing.
const fn reverse_negative_floats(ty: ScalarType, bits: i64) -> i64 {
    match ty {
        ScalarType::Float32 if bits < 0 => bits ^ i32::MAX as i64,
        ScalarType::Float64 if bits < 0 => bits ^ i64::MAX,
        _ => bits,
    }
}

/// The value of a number of [`to_ordered`], rounded if it is a large integer.
pub(crate) fn to_float(ty: ScalarType, number: i64) -> f64 {
    let bytes = from_ordered(ty, number);
    match ty {
        ScalarType::Float32 => f32::from_le_bytes(array_at(&bytes, 0)).into(),
        ScalarType::Float64 => f64::from_le_bytes(bytes),
        _ => number as f64,
    }
}

/// The bytes that a number needs in two's complement. Zero needs none.
pub(crate) const fn signed_width(number: i128) -> usize {
    let bits = i128::BITS - (number ^ number >> (i128::BITS - 1)).leading_zeros() + 1;
    if number == 0 { 0 } else { bits.div_ceil(8) as usize }
}

/// Reads a little-endian number of `width` bytes, at most 16, from the start of `bytes`.
#[inline]
pub(crate) fn read_signed(bytes: &[u8], width: usize) -> i128 {
    match (width, bytes.first_chunk()) {
        (0, _) => 0,
        (1..=8, Some(word)) => {
            let unused = 64 - 8 * width;
            (i64::from_le_bytes(*word) << unused >> unused).into()
        }
        _ => {
            let mut word = [0; 16];
            word[16 - width..].copy_from_slice(&bytes[..width]);
            i128::from_le_bytes(word) >> (128 - 8 * width)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn width_leaves_space_for_the_sign() {
        let numbers = [0, 1, -1, 127, 128, -128, -129, i64::MAX.into(), i128::MIN];
        assert_eq!(numbers.map(signed_width), [0, 1, 1, 1, 2, 1, 2, 8, 16]);
    }

    proptest! {
        #[test]
        fn number_survives_in_its_width_whatever_follows(number in any::<i128>(), shift in 0..128_u32, following in 0..9_usize) {
            let width = signed_width(number >> shift);
            let number = number >> shift;
            let bytes = [&number.to_le_bytes()[..width], &vec![0xa5; following]].concat();
            prop_assert_eq!(read_signed(&bytes, width), number);
        }

        #[test]
        fn floats_keep_their_order_and_their_bits(one: f32, other: f32) {
            let narrow = [one, other].map(|number| to_ordered(ScalarType::Float32, &number.to_le_bytes()));
            let wide = [one, other].map(|number| to_ordered(ScalarType::Float64, &f64::from(number).to_le_bytes()));
            for (ty, [left, right]) in [(ScalarType::Float32, narrow), (ScalarType::Float64, wide)] {
                prop_assert_eq!(left.cmp(&right), one.total_cmp(&other));
                prop_assert_eq!(to_float(ty, left).to_bits(), f64::from(one).to_bits());
            }
        }
    }
}
