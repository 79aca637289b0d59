//! A random number generator (SplitMix64) that depends only on its seed.

pub struct Rng(u64);

impl Rng {
    pub const fn new(seed: u64) -> Self {
        Self(seed ^ 0x9e37_79b9_7f4a_7c15)
    }

    pub const fn next(&mut self) -> u64 {
        proto::random::split_mix(&mut self.0)
    }

    /// A number from `low` to `high`, both included.
    pub const fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.next() % (high - low + 1)
    }

    pub fn index(&mut self, length: usize) -> usize {
        (self.next() % length as u64) as usize
    }

    pub const fn chance_per_mille(&mut self, probability: u64) -> bool {
        self.next() % 1_000 < probability
    }

    pub fn pick<'a, T>(&mut self, values: &'a [T]) -> Option<&'a T> {
        let length = values.len().max(1);
        let index = self.index(length);
        values.get(index)
    }
}
