//! Counts different ids in bounded memory, by keeping only their smallest hashes.

use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

/// The count is exact below this number. Above it, the typical error is less than 2 %.
const KEPT_HASHES: usize = 4_096;

#[derive(Debug, Default)]
pub struct DistinctIds {
    smallest: BTreeSet<u64>,
}

impl DistinctIds {
    pub(super) fn add(&mut self, id: &[u8]) {
        let hash = xxh3_64(id);
        if self.smallest.len() < KEPT_HASHES {
            self.smallest.insert(hash);
        } else if Some(&hash) < self.smallest.last() && self.smallest.insert(hash) {
            self.smallest.pop_last();
        }
    }

    pub fn estimate(&self) -> u64 {
        match self.smallest.last() {
            Some(largest) if self.smallest.len() == KEPT_HASHES => {
                (KEPT_HASHES as f64 * u64::MAX as f64 / *largest as f64) as u64
            }
            Some(_) | None => self.smallest.len() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_twice(id_count: u64) -> u64 {
        let mut ids = DistinctIds::default();
        (0..id_count).chain(0..id_count).for_each(|id| ids.add(&id.to_le_bytes()));
        ids.estimate()
    }

    #[test]
    fn few_ids_are_counted_exactly_and_many_closely() {
        assert_eq!([0, 1, 4_000].map(count_twice), [0, 1, 4_000]);
        assert!((95_000..105_000).contains(&count_twice(100_000)));
    }
}
