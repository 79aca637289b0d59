//! Distinguishes rows that a replica has lost from rows that are still in transit.
//!
//! Replicas are rarely at the same position, because entries arrive all the time. But if all of
//! them have everything with an HLC timestamp at or below some value, they must agree on every row
//! without newer cells. A tombstone that one replica has collected must also lie below that value,
//! so that all replicas have already applied it. Otherwise no row can be compared.

use proto::{
    hlc::Hlc,
    injected_bug::{BugInjection, InjectedBug},
    tombstone::TombstoneWatermarks,
};
use serde::{Deserialize, Serialize};

/// A row of one replica, as a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RowDigest {
    /// The digest of the row's cells and their versions; 0 if it has none.
    pub digest: u64,
    /// The largest HLC timestamp in the row, including its tombstone.
    pub newest: Hlc,
}

/// The result of comparing one row on several replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowDifference {
    /// The rows are equal.
    Equal,
    /// The rows differ, but some of their data may be in transit.
    InTransit,
    /// The rows differ, and no data in transit will change that.
    Different,
}

/// Compares rows of several replicas. See the module.
#[derive(Debug, Clone, Copy)]
pub struct RowComparer {
    through: Hlc,
    injected_bug: BugInjection,
}

impl RowComparer {
    /// Creates a comparer for replicas with these watermarks.
    ///
    /// A replica's `complete` must be from before its first row was read, and its `collected` from
    /// after its last row was read.
    pub fn from_watermarks(
        replicas: impl IntoIterator<Item = TombstoneWatermarks>,
        injected_bug: BugInjection,
    ) -> Self {
        let mut complete = Hlc(u64::MAX);
        let mut collected = Hlc::ZERO;
        for replica in replicas {
            complete = complete.min(replica.complete);
            collected = collected.max(replica.collected);
        }
        let can_compare =
            complete >= collected || injected_bug.has(InjectedBug::CollectedCountsAsLost);
        let through = if can_compare { complete } else { Hlc::ZERO };
        Self { through, injected_bug }
    }

    /// Only rows without anything newer than this can be compared; none if it is zero.
    pub const fn through(&self) -> Hlc {
        self.through
    }

    /// Compares a row. `row_digests` has one element per replica, the default if the replica has
    /// nothing of the row.
    pub fn compare_row(&self, row_digests: &[RowDigest]) -> RowDifference {
        let mut digests = row_digests.iter().map(|row_digest| row_digest.digest);
        let first = digests.next();
        if digests.all(|digest| Some(digest) == first) {
            return RowDifference::Equal;
        }
        let newest = row_digests.iter().map(|row_digest| row_digest.newest).max();
        let is_covered = newest.is_some_and(|newest| newest <= self.through);
        if is_covered || self.injected_bug.has(InjectedBug::InTransitCountsAsLost) {
            RowDifference::Different
        } else {
            RowDifference::InTransit
        }
    }
}

/// Whether rows from replicas that had everything through `through` may still be merged into a
/// replica whose log has collected tombstones through `collected`. Otherwise they could restore
/// rows that were deleted since.
pub fn can_repair(through: Hlc, collected: Hlc) -> bool {
    through >= collected
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watermarks(complete: u64, collected: u64) -> TombstoneWatermarks {
        TombstoneWatermarks { complete: Hlc(complete), collected: Hlc(collected) }
    }

    fn row_digest(digest: u64, newest: u64) -> RowDigest {
        RowDigest { digest, newest: Hlc(newest) }
    }

    #[test]
    fn rows_differ_only_if_all_replicas_must_have_the_data() {
        let comparer =
            RowComparer::from_watermarks([watermarks(10, 2), watermarks(8, 4)], BugInjection::NONE);
        assert_eq!(comparer.through(), Hlc(8));
        let compare = |digests: &[RowDigest]| comparer.compare_row(digests);
        assert_eq!(compare(&[row_digest(1, 3), row_digest(1, 3)]), RowDifference::Equal);
        assert_eq!(compare(&[row_digest(1, 3), row_digest(2, 8)]), RowDifference::Different);
        assert_eq!(compare(&[row_digest(1, 3), RowDigest::default()]), RowDifference::Different);
        assert_eq!(compare(&[row_digest(1, 3), row_digest(2, 9)]), RowDifference::InTransit);
        assert_eq!(compare(&[row_digest(1, 3), row_digest(0, 9)]), RowDifference::InTransit);
    }

    #[test]
    fn rows_are_not_compared_if_a_replica_may_have_collected_a_missing_tombstone() {
        let comparer =
            RowComparer::from_watermarks([watermarks(10, 9), watermarks(8, 4)], BugInjection::NONE);
        assert_eq!(comparer.through(), Hlc::ZERO);
        assert_eq!(
            comparer.compare_row(&[row_digest(1, 3), RowDigest::default()]),
            RowDifference::InTransit
        );
        assert!(can_repair(Hlc(5), Hlc(5)) && !can_repair(Hlc(5), Hlc(6)));
    }
}
