//! Seeded random numbers (SplitMix64). They do not depend on a library version, so a schedule that
//! was printed with its seed stays reproducible.
//!
//! Equal seeds always give equal numbers: do not use them for secrets or as a source of entropy.

use std::ops::Range;

/// A generator of random numbers. A clone repeats the same numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Random {
    state: u64,
}

impl Random {
    pub const fn from_seed(seed: u64) -> Self {
        Self { state: seed }
    }

    /// Creates a generator for one purpose. Generators for different purposes are independent: if
    /// one purpose draws more numbers, the others still get the same ones.
    pub fn for_purpose(seed: u64, purpose: &str) -> Self {
        Self::from_seed(xxhash_rust::xxh3::xxh3_64_with_seed(purpose.as_bytes(), seed))
    }

    /// The seed with which [`Self::from_seed`] continues after the last number.
    pub const fn state(&self) -> u64 {
        self.state
    }

    pub const fn next_u64(&mut self) -> u64 {
        proto::random::split_mix(&mut self.state)
    }

    pub fn next_u128(&mut self) -> u128 {
        u128::from(self.next_u64()) << 64 | u128::from(self.next_u64())
    }

    /// A number below `bound`.
    ///
    /// # Panics
    /// If `bound` is 0.
    pub fn next_below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "no number is below 0");
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// A number in `range`, which must not be empty.
    pub fn next_in(&mut self, range: Range<u64>) -> u64 {
        range.start + self.next_below(range.end - range.start)
    }

    /// Returns true in `percent` of 100 cases.
    pub fn next_chance(&mut self, percent: u64) -> bool {
        self.next_below(100) < percent
    }

    /// Picks one of `items`, which must not be empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        let index = self.next_below(items.len() as u64) as usize;
        &items[index]
    }

    /// Returns a number below `bound`. Small numbers are far more frequent, as some keys are
    /// written more often than others.
    pub fn next_skewed(&mut self, bound: u64) -> u64 {
        let upper = 1 + self.next_below(bound);
        self.next_below(upper)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_a_seed_never_change() {
        let mut random = Random::from_seed(7);
        assert_eq!(
            [random.next_u64(), random.next_u64()],
            [0x63cb_e1e4_5932_0dd7, 0x044c_3cd7_f43c_661c]
        );
        assert_eq!(
            Random::for_purpose(7, "faults").next_u64(),
            Random::for_purpose(7, "faults").next_u64()
        );
        assert_ne!(
            Random::for_purpose(7, "faults").next_u64(),
            Random::for_purpose(7, "load").next_u64()
        );
    }

    #[test]
    fn numbers_stay_within_bounds_and_reach_them() {
        let mut random = Random::from_seed(1);
        let numbers: Vec<u64> = (0..1_000).map(|_| random.next_in(3..7)).collect();
        for number in 3..7 {
            assert!(numbers.contains(&number));
        }
        assert!(numbers.iter().all(|number| (3..7).contains(number)));
        let low = (0..1_000).filter(|_| random.next_skewed(100) < 25).count();
        assert!(low > 450, "{low} of 1,000 lie in the first quarter");
    }
}
