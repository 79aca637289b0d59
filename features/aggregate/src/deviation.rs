//! The standard deviation of a sample, from totals that can be added up in any order.
//!
//! The squared deviations are the sum of the squares minus the square of the sum, divided by the count. For large
//! numbers with a small spread, both are nearly equal, so that only their rounding errors would remain. A view
//! therefore also adds up what rounding takes from each square, and such a difference is computed from all digits.
//! An `int64` may not even fit into a float, so its exact sums are integers.

use crate::{float_sum, limits::HUGE_VALUE};

/// Smaller values count as 0 in a sum of squares, because their squares could underflow.
const SMALLEST_SQUARED_VALUE: f64 = 1e-150;
/// Beside a value of this size, the squares that count as 0 make no difference.
const SMALLEST_DEVIATING_VALUE: f64 = 1e-130;
/// A difference that is this share of its operands still has 40 correct bits.
const LARGEST_CANCELED_SHARE: f64 = 1.0 / 4_096.0;
/// Below this estimate, the squared deviations of integers fit into 128 bits. Above it, the estimate is good enough.
const LARGEST_INTEGER_DEVIATIONS: f64 = (1_u128 << 126) as f64;

/// What a window knows of its values.
pub(crate) struct Moments {
    pub(crate) count: f64,
    pub(crate) sum: f64,
    pub(crate) squares: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

pub(crate) enum ExactSums {
    /// The [bins](float_sum) of the values, of their rounded squares, and of those squares' errors.
    Floats([[i128; 2]; 3]),
    /// `squares` has only the lowest 128 bits of its sum.
    Integers { sum: i128, squares: i128 },
}

/// What a value adds to the sum of squares, and what rounding has taken from that.
pub(crate) fn square(value: f64) -> [f64; 2] {
    let is_in_range = (SMALLEST_SQUARED_VALUE..HUGE_VALUE).contains(&value.abs());
    if is_in_range { multiply(value, value) } else { [0.0; 2] }
}

impl Moments {
    pub(crate) fn standard_deviation(
        &self,
        read_exact_sums: impl FnOnce() -> Option<ExactSums>,
    ) -> Option<f64> {
        let &Self { count, sum, squares, min, max } = self;
        if count < 2.0 {
            return None;
        }
        let mean = sum / count;
        let mut deviations = squares - sum * mean;
        let exact_sums =
            if deviations < squares * LARGEST_CANCELED_SHARE { read_exact_sums() } else { None };
        match exact_sums {
            Some(ExactSums::Floats(sums)) => deviations = add_deviations(count, mean, sums),
            Some(ExactSums::Integers { sum, squares })
                if deviations < LARGEST_INTEGER_DEVIATIONS =>
            {
                // `min` and `max` may be rounded, so they must not limit this result.
                return Some((add_integer_deviations(count, sum, squares) / (count - 1.0)).sqrt());
            }
            Some(ExactSums::Integers { .. }) | None => {}
        }
        if min == max {
            return Some(0.0);
        }
        if !(SMALLEST_DEVIATING_VALUE..HUGE_VALUE).contains(&min.abs().max(max.abs())) {
            return None;
        }
        // The range of the values limits the true result from both sides.
        let squared_range = (max - min) * (max - min);
        let deviations = deviations.max(squared_range / 2.0).min(squared_range * count / 4.0);
        Some((deviations / (count - 1.0)).sqrt())
    }
}

/// Adds up the squared distances from the rounded `mean`, and then corrects for that rounding.
fn add_deviations(count: f64, mean: f64, sums: [[i128; 2]; 3]) -> f64 {
    let [values, squares, errors] = sums.map(float_sum::to_parts);
    let [product, product_error] = multiply(count, mean);
    let excess = add_up(values.as_flattened().iter().copied().chain([-product, -product_error]));
    let subtracted = [product, product_error, 2.0 * excess].map(|factor| multiply(-mean, factor));
    let terms = [squares.as_flattened(), errors.as_flattened(), subtracted.as_flattened()];
    add_up(terms.into_iter().flatten().copied()) - excess * excess / count
}

/// Like [`add_deviations`], with the integer that is nearest to the mean. The overflows of the terms cancel.
fn add_integer_deviations(count: f64, sum: i128, squares: i128) -> f64 {
    let whole_count = count as i128;
    let center = sum.wrapping_add(whole_count / 2).div_euclid(whole_count);
    let excess = sum.wrapping_sub(center.wrapping_mul(whole_count));
    let distances = squares.wrapping_sub(center.wrapping_mul(sum.wrapping_add(excess)));
    let excess = excess as f64;
    distances.cast_unsigned() as f64 - excess * excess / count
}

/// A rounded product and its error, whose sum is exact.
fn multiply(one: f64, other: f64) -> [f64; 2] {
    let product = one * other;
    [product, one.mul_add(other, -product)]
}

/// Adds as if floats had three times as many bits. Each level collects the rounding errors of the one before.
fn add_up(terms: impl Iterator<Item = f64>) -> f64 {
    let mut levels = [0.0_f64; 3];
    for mut term in terms {
        for level in &mut levels {
            let sum = *level + term;
            let added = sum - *level;
            term = (*level - (sum - added)) + (term - added);
            *level = sum;
        }
    }
    levels[0] + levels[1] + levels[2]
}
