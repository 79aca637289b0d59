//! Sums of floats that have the same bits in whatever order the values are added.
//!
//! This is a binned sum, after Demmel and Nguyen, "Parallel Reproducible Summation", 2015. Think of each
//! float as a number in base 2^62. Its 53 bits then fit into two neighboring digits, whose positions are
//! called *bins*. We add the digits of each bin as integers, without carrying, and keep only the two
//! highest bins that any value has reached. Integers add up to the same in any order, so the result does
//! too, and a value and its negation always cancel.
//!
//! One of the two kept bins is even and the other one is odd, so each is a total of its own in a tile.

use std::cmp::Ordering;

const BIN_BITS: i32 = 62;
const BIN_BASE: f64 = (1_u64 << BIN_BITS) as f64;
/// The lowest bin whose unit is a float. Smaller values fit entirely into the bin below it.
const LOWEST_TOP_BIN: i32 = -17;
/// A total has its bin in so many low bits, and the sum of that bin's digits in the others.
const TAG_BITS: u32 = 6;
/// Makes the tag of every bin positive, because a total without values is 0.
const TAG_OFFSET: i32 = 20;

/// Which of the two bins of a sum a total stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BinParity {
    Even,
    Odd,
}

/// The total of one finite value.
pub(crate) fn to_total(value: f64, parity: BinParity) -> i128 {
    if value == 0.0 {
        return 0;
    }
    let exponent = (value.abs().to_bits() >> 52) as i32 - 1023;
    let top_bin = exponent.div_euclid(BIN_BITS);
    let scaled = value / unit_of(top_bin);
    if (top_bin % 2 == 0) == (parity == BinParity::Even) {
        pack(top_bin, scaled as i64)
    } else {
        pack(top_bin - 1, (scaled.fract() * BIN_BASE) as i64)
    }
}

/// Adds two totals of the same parity.
pub(crate) fn combine(one: i128, other: i128) -> i128 {
    match tag_of(one).cmp(&tag_of(other)) {
        Ordering::Less => other,
        Ordering::Greater => one,
        Ordering::Equal => one.wrapping_add(other - i128::from(tag_of(other))),
    }
}

/// The total of the negated values.
pub(crate) fn negate(total: i128) -> i128 {
    -(total >> TAG_BITS) << TAG_BITS | i128::from(tag_of(total))
}

/// The sum that the totals of both parities stand for.
pub(crate) fn to_sum(totals: [i128; 2]) -> f64 {
    let ([high, low], unit) = unpack(totals);
    (high as f64 + low as f64 / BIN_BASE) * unit
}

/// Floats that add up to the same sum without any rounding.
pub(crate) fn to_parts(totals: [i128; 2]) -> [[f64; 3]; 2] {
    let ([high, low], unit) = unpack(totals);
    [(high, 1.0), (low, BIN_BASE)].map(|(mut digits, divisor)| {
        std::array::from_fn(|_| {
            let part = digits as f64;
            digits -= part as i128;
            part / divisor * unit
        })
    })
}

/// The digits of the higher and the lower bin, and the unit of the higher one.
fn unpack([even, odd]: [i128; 2]) -> ([i128; 2], f64) {
    let (high, low) = if tag_of(even) > tag_of(odd) { (even, odd) } else { (odd, even) };
    ([high >> TAG_BITS, low >> TAG_BITS], unit_of(tag_of(high) - TAG_OFFSET))
}

fn pack(bin: i32, digit: i64) -> i128 {
    i128::from(digit) << TAG_BITS | i128::from(bin + TAG_OFFSET)
}

const fn tag_of(total: i128) -> i32 {
    (total & ((1 << TAG_BITS) - 1)) as i32
}

/// The value of the digit 1 in a bin.
fn unit_of(bin: i32) -> f64 {
    if bin <= LOWEST_TOP_BIN {
        // This power of two is subnormal, so it has no exponent field.
        return unit_of(LOWEST_TOP_BIN + 1) / BIN_BASE;
    }
    f64::from_bits(u64::from((bin * BIN_BITS + 1023).cast_unsigned()) << 52)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, num::f64 as floats, prelude::*};

    fn sum(values: &[f64]) -> f64 {
        let add = |parity| values.iter().map(|value| to_total(*value, parity)).fold(0, combine);
        to_sum([BinParity::Even, BinParity::Odd].map(add))
    }

    fn any_value() -> impl Strategy<Value = f64> {
        let finite = floats::POSITIVE | floats::NEGATIVE | floats::NORMAL | floats::SUBNORMAL;
        prop_oneof![finite, -2.0..2.0, -1e19..1e19]
    }

    #[test]
    fn small_values_are_not_lost_beside_large_ones() {
        let sums = [sum(&[]), sum(&[0.1; 10]), sum(&[1e16, 1.0, -1e16])];
        assert_eq!(sums.map(f64::to_bits), [0.0, 1.0, 1.0].map(f64::to_bits));
    }

    #[test]
    fn stored_totals_never_change() {
        let totals = [BinParity::Even, BinParity::Odd].map(|parity| to_total(-3.5, parity));
        assert_eq!(totals, [-3 * 64 + 20, -(1 << 61) * 64 + 19]);
    }

    proptest! {
        #[test]
        fn sum_of_one_value_is_that_value(value in any_value()) {
            prop_assert_eq!(sum(&[value]).to_bits(), value.to_bits());
        }

        #[test]
        fn order_changes_no_bit_and_negations_cancel(values in vec(any_value(), 0..8)) {
            let mut sorted = values.clone();
            sorted.sort_by(f64::total_cmp);
            prop_assert_eq!(sum(&sorted).to_bits(), sum(&values).to_bits());
            sorted.extend(values.iter().map(|value| -value));
            prop_assert_eq!(sum(&sorted).to_bits(), 0);
        }
    }
}
