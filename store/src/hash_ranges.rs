//! Divides the rows of a shard into hash ranges and records when each range was last written. A
//! reader that caches data derived from a range uses this to check whether the data is still valid.

use proto::id::Position;
use serde::{Deserialize, Serialize};

/// The number of hash ranges in a shard.
pub const HASH_RANGES: usize = 256;

/// The hash range of a row, from its hash in the index.
pub const fn hash_range_of(hash: u64) -> u8 {
    (hash >> 56) as u8
}

/// A set of a shard's hash ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HashRangeSet(pub [u64; HASH_RANGES / 64]);

impl HashRangeSet {
    /// All hash ranges.
    pub const ALL: Self = Self([u64::MAX; HASH_RANGES / 64]);

    /// Whether the set contains this hash range.
    pub const fn contains(self, range: u8) -> bool {
        self.0[range as usize / 64] >> (range % 64) & 1 == 1
    }

    /// Whether the set is empty.
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// The hash ranges in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..=u8::MAX).filter(move |range| self.contains(*range))
    }
}

impl FromIterator<u8> for HashRangeSet {
    fn from_iter<I: IntoIterator<Item = u8>>(ranges: I) -> Self {
        let mut set = Self::default();
        for range in ranges {
            set.0[usize::from(range) / 64] |= 1 << (range % 64);
        }
        set
    }
}

/// The position of the last write to each hash range of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HashRangeWrites {
    /// The write group that last reset the shard. Positions from before a reset cannot be compared
    /// with later ones.
    pub reset_group: u64,
    /// Empty if nothing was written since the store was opened or the shard was reset.
    positions: Vec<Position>,
}

impl HashRangeWrites {
    /// Whether the rows of a range are the same as when the shard was applied through position
    /// `applied_position`.
    pub fn is_unchanged_since(&self, range: u8, applied_position: Position) -> bool {
        let position = self.positions.get(usize::from(range));
        position.is_none_or(|position| *position <= applied_position)
    }

    pub(crate) fn record_write(&mut self, hash: u64, position: Position) {
        if self.positions.is_empty() {
            self.positions = vec![Position(0); HASH_RANGES];
        }
        self.positions[usize::from(hash_range_of(hash))] = position;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_unchanged_until_a_row_in_it_is_written() {
        let mut writes = HashRangeWrites::default();
        assert!(writes.is_unchanged_since(7, Position(0)));
        let hash = 7 << 56;
        assert_eq!(hash_range_of(hash), 7);
        writes.record_write(hash, Position(12));
        assert!(
            !writes.is_unchanged_since(7, Position(11))
                && writes.is_unchanged_since(7, Position(12))
        );
        assert!(writes.is_unchanged_since(8, Position(0)));
    }
}
