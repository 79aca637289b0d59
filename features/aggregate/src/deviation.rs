//! The standard deviation of a sample, from totals that can be added up in any order.
//!
//! The squared deviations are the sum of the squares minus the square of the sum, divided by the count. For large
//! numbers with a small spread, both are nearly equal, so that only their rounding errors would remain. A view
//! therefore also adds up what rounding takes from each square, and such a difference is computed from all digits.

use crate::{float_sum, limits::HUGE_VALUE};

/// Smaller values count as 0 in a sum of squares, because their squares could underflow.
const SMALLEST_SQUARED_VALUE: f64 = 1e-150;
/// Beside a value of this size, the squares that count as 0 make no difference.
const SMALLEST_DEVIATING_VALUE: f64 = 1e-130;
/// A difference that is this share of its operands still has 40 correct bits.
const LARGEST_CANCELED_SHARE: f64 = 1.0 / 4_096.0;

/// What a window knows of its values.
pub(crate) struct Moments {
    pub(crate) count: f64,
    pub(crate) sum: f64,
    pub(crate) squares: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

/// The [bins](float_sum) of the values, of their rounded squares, and of those squares' errors.
pub(crate) type ExactSums = [[i128; 2]; 3];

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
        if min == max {
            return Some(0.0);
        }
        if !(SMALLEST_DEVIATING_VALUE..HUGE_VALUE).contains(&min.abs().max(max.abs())) {
            return None;
        }
        let mean = sum / count;
        let mut deviations = squares - sum * mean;
        if deviations < squares * LARGEST_CANCELED_SHARE
            && let Some(sums) = read_exact_sums()
        {
            deviations = add_deviations(count, mean, sums);
        }
        // The range of the values limits the true result from both sides.
        let squared_range = (max - min) * (max - min);
        let deviations = deviations.max(squared_range / 2.0).min(squared_range * count / 4.0);
        Some((deviations / (count - 1.0)).sqrt())
    }
}

/// Adds up the squared distances from the rounded `mean`, and then corrects for that rounding.
fn add_deviations(count: f64, mean: f64, sums: ExactSums) -> f64 {
    let [values, squares, errors] = sums.map(float_sum::to_parts);
    let [product, product_error] = multiply(count, mean);
    let excess = add_up(values.as_flattened().iter().copied().chain([-product, -product_error]));
    let subtracted = [product, product_error, 2.0 * excess].map(|factor| multiply(-mean, factor));
    let terms = [squares.as_flattened(), errors.as_flattened(), subtracted.as_flattened()];
    add_up(terms.into_iter().flatten().copied()) - excess * excess / count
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
