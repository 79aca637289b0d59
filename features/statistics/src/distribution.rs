//! A histogram whose bins follow the data, so that it needs no range in advance.
//!
//! Each bin has about the same number of values (an equi-depth histogram), and a frequent number gets
//! a bin of its own. The values of a wider bin are taken to be spread evenly. Merging two histograms
//! only concatenates their bins, which may then overlap until [`Distribution::compress`] runs.

use serde::{Deserialize, Serialize};

/// A distribution is compressed to a quarter of this many bins when it exceeds them.
const MAX_BINS: usize = 512;
/// The steps of the binary search for the size of a bin.
const SEARCH_STEPS: usize = 24;

/// `count` values from `low` to `high`, including both.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Bin {
    pub low: f32,
    pub high: f32,
    pub count: u64,
}

/// The approximate distribution of finite numbers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Distribution(Vec<Bin>);

/// A single number, or the range between two neighboring bounds, with its part of the bins.
#[derive(Debug, Clone, Copy)]
struct Segment {
    low: f32,
    high: f32,
    count: f64,
}

impl Bin {
    pub fn is_single_number(self) -> bool {
        self.low == self.high
    }
}

impl Distribution {
    /// Returns `None` if a bin is empty, is not finite, or ends before it begins.
    pub fn from_bins(bins: impl IntoIterator<Item = Bin>) -> Option<Self> {
        let mut distribution = Self::default();
        for Bin { low, high, count } in bins {
            if !low.is_finite() || !high.is_finite() || low > high || count == 0 {
                return None;
            }
            distribution.push(Bin { low: low + 0.0, high: high + 0.0, count });
        }
        Some(distribution)
    }

    /// The bins. They are sorted and do not overlap if [`Self::compress`] was the last change.
    pub fn bins(&self) -> &[Bin] {
        &self.0
    }

    pub fn count(&self) -> u64 {
        self.0.iter().fold(0, |sum, bin| sum.saturating_add(bin.count))
    }

    pub(crate) fn push(&mut self, bin: Bin) {
        self.0.push(bin);
        if self.0.len() > MAX_BINS {
            self.compress(MAX_BINS / 4);
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.0.extend_from_slice(&other.0);
        if self.0.len() > MAX_BINS {
            self.compress(MAX_BINS / 4);
        }
    }

    /// How many values are less than `bound`.
    pub fn count_below(&self, bound: f32) -> f64 {
        let part = |bin: &Bin| {
            if bound <= bin.low {
                0.0
            } else if bound >= bin.high {
                bin.count as f64
            } else {
                bin.count as f64 * width(bin.low, bound) / width(bin.low, bin.high)
            }
        };
        self.0.iter().map(part).sum()
    }

    /// How many values are at most `bound`.
    pub fn count_through(&self, bound: f32) -> f64 {
        let equal = self.0.iter().filter(|bin| bin.is_single_number() && bin.low == bound);
        self.count_below(bound) + equal.map(|bin| bin.count as f64).sum::<f64>()
    }

    /// For each share from 0 to 1, the number that this share of the values does not exceed.
    pub fn quantiles<const N: usize>(&self, shares: [f64; N]) -> Option<[f32; N]> {
        let segments = self.to_segments();
        let highest = segments.last()?.high;
        let total = self.count() as f64;
        Some(shares.map(|share| {
            let mut remaining = share * total;
            for Segment { low, high, count } in segments.iter().copied() {
                if remaining <= count {
                    return (f64::from(low) + width(low, high) * remaining / count) as f32;
                }
                remaining -= count;
            }
            highest
        }))
    }

    /// Sorts the bins, and combines neighbors until at most `max_bins` are left.
    pub fn compress(&mut self, max_bins: usize) {
        let mut segments = self.to_segments();
        if segments.len() > max_bins {
            let mut too_small = 0.0;
            let mut large_enough = 2.0 * self.count() as f64;
            for _ in 0..SEARCH_STEPS {
                let capacity = f64::midpoint(too_small, large_enough);
                if combine(&segments, capacity).nth(max_bins).is_some() {
                    too_small = capacity;
                } else {
                    large_enough = capacity;
                }
            }
            segments = combine(&segments, large_enough).collect();
        }
        // Rounding the running sum keeps the total exact.
        let mut sum = 0.0;
        let mut rounded_sum = 0;
        let to_bin = |Segment { low, high, count }| {
            sum += count;
            let count = f64::round(sum) as u64 - rounded_sum;
            rounded_sum += count;
            (count > 0).then_some(Bin { low, high, count })
        };
        self.0 = segments.into_iter().filter_map(to_bin).collect();
    }

    /// Cuts the bins at all of their bounds, so that none overlap.
    fn to_segments(&self) -> Vec<Segment> {
        let mut bounds: Vec<_> = self.0.iter().flat_map(|bin| [bin.low, bin.high]).collect();
        bounds.sort_unstable_by(f32::total_cmp);
        bounds.dedup();
        let index_of = |bound: f32| bounds.partition_point(|other| *other < bound);
        let mut at_bound = vec![0.0; bounds.len()];
        let mut after_bound = vec![0.0; bounds.len()];
        for bin in &self.0 {
            let first = index_of(bin.low);
            if bin.is_single_number() {
                at_bound[first] += bin.count as f64;
                continue;
            }
            let density = bin.count as f64 / width(bin.low, bin.high);
            for index in first..index_of(bin.high) {
                after_bound[index] += density * width(bounds[index], bounds[index + 1]);
            }
        }
        let mut segments = Vec::with_capacity(bounds.len());
        for (index, low) in bounds.iter().copied().enumerate() {
            if at_bound[index] > 0.0 {
                segments.push(Segment { low, high: low, count: at_bound[index] });
            }
            if after_bound[index] > 0.0 {
                segments.push(Segment { low, high: bounds[index + 1], count: after_bound[index] });
            }
        }
        segments
    }
}

/// Joins neighboring segments for as long as they have at most `capacity` values together.
fn combine(segments: &[Segment], capacity: f64) -> impl Iterator<Item = Segment> {
    let mut remaining = segments.iter().copied().peekable();
    std::iter::from_fn(move || {
        let mut joined = remaining.next()?;
        while let Some(next) = remaining.next_if(|next| joined.count + next.count <= capacity) {
            joined.high = next.high;
            joined.count += next.count;
        }
        Some(joined)
    })
}

fn width(low: f32, high: f32) -> f64 {
    f64::from(high) - f64::from(low)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, num::f32 as float, prelude::*};

    fn from_numbers(numbers: impl IntoIterator<Item = f32>) -> Distribution {
        let bins = numbers.into_iter().map(|number| Bin { low: number, high: number, count: 1 });
        Distribution::from_bins(bins).unwrap()
    }

    #[test]
    fn frequent_number_keeps_a_bin_of_its_own() {
        let mut distribution = from_numbers([0.0; 6].into_iter().chain([4.0, 1.0, 3.0, 2.0]));
        distribution.compress(3);
        let bin = |low, high, count| Bin { low, high, count };
        assert_eq!(distribution.bins(), [bin(0.0, 0.0, 6), bin(1.0, 2.0, 2), bin(3.0, 4.0, 2)]);
        assert_eq!((distribution.count_below(0.0), distribution.count_through(0.0)), (0.0, 6.0));
        assert_eq!(distribution.count_below(1.5), 7.0);
        assert_eq!(distribution.quantiles([0.5, 0.7, 1.0]), Some([0.0, 1.5, 4.0]));
    }

    #[test]
    fn narrow_range_far_from_zero_keeps_its_quantiles() {
        let mut latitudes = from_numbers((0..1_000_u16).map(|step| 52.5 + f32::from(step) / 1e4));
        latitudes.compress(12);
        let [median] = latitudes.quantiles([0.5]).unwrap();
        assert!((median - 52.55).abs() < 0.001, "{median}");
    }

    #[test]
    fn invalid_bins_are_refused() {
        for (low, high, count) in [(1.0, 0.0, 1), (f32::NAN, 1.0, 1), (0.0, 1.0, 0)] {
            assert_eq!(Distribution::from_bins([Bin { low, high, count }]), None);
        }
    }

    proptest! {
        #[test]
        fn merging_and_compressing_keep_the_count_and_the_order(
            parts in vec(vec(float::NORMAL | float::ZERO | float::SUBNORMAL | float::POSITIVE | float::NEGATIVE, 0..200), 1..6),
            max_bins in 1_usize..40,
        ) {
            let mut merged = Distribution::default();
            for numbers in &parts {
                let mut part = from_numbers(numbers.iter().copied());
                part.compress(max_bins);
                merged.merge(&part);
            }
            merged.compress(max_bins);
            prop_assert_eq!(merged.count(), parts.concat().len() as u64);
            prop_assert!(merged.bins().len() <= max_bins);
            prop_assert!(merged.bins().is_sorted_by(|one, next| one.high <= next.low));
        }
    }
}
