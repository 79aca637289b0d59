//! Decides when a tombstone may be collected, and infers a deletion whose tombstone was collected.
//!
//! A tombstone hides older cells. Once nothing older can arrive, it hides nothing, and each region
//! and replica may collect it at its own time without a change of any response. The shard's
//! *tombstone watermark* is the HLC timestamp up to which nothing more arrives; `replication::link`
//! determines it.

use crate::{
    hlc::Hlc,
    row::{Cell, Row},
    version::CellVersion,
};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::time::Duration;

/// The watermarks that a shard's log records about its tombstones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TombstoneWatermarks {
    /// The log has everything from all streams with a timestamp at or below this one.
    pub complete: Hlc,
    /// The tombstone watermark: the log of every region has everything with a timestamp at or below
    /// this one.
    pub collected: Hlc,
}

impl CellVersion {
    /// Whether the tombstone of this version may be collected when the tombstone watermark is
    /// `watermark`. The view's events arrive at most `max_late` after their event time; without such a
    /// limit, an older event may always arrive.
    ///
    /// Every write with a timestamp above the watermark has a newer event time than this tombstone,
    /// so the write wins with or without it.
    pub fn is_collectable(&self, watermark: Hlc, max_late: Option<Duration>) -> bool {
        max_late.is_some_and(|late| {
            self.write_time <= watermark && self.event_time < watermark.event_time().minus(late)
        })
    }
}

impl Row {
    /// Removes the tombstone that the row stores beside its cells, if it is collectable. The
    /// tombstone of a row without cells is removed together with the row.
    pub fn collect_deletion(&mut self, watermark: Hlc, max_late: Option<Duration>) {
        if self.has_cells() {
            self.retain_deletion(|deletion| !deletion.is_collectable(watermark, max_late));
        }
    }

    /// Infers the deletion that `replica_row`, another replica's version of this row, must have applied.
    /// It is the largest version among the cells that are missing in `replica_row` although that replica
    /// had received them (`was_received`). Merging this deletion into the row removes exactly the
    /// missing cells.
    pub fn infer_deletion(
        &self,
        replica_row: &Self,
        was_received: impl Fn(&CellVersion) -> bool,
    ) -> Option<CellVersion> {
        let missing = self.cells.iter().enumerate().flat_map(|(index, cell)| {
            let other = replica_row.cells.get(index).and_then(Option::as_ref);
            cell.iter().flat_map(move |cell| missing_versions(cell, other))
        });
        missing.filter(was_received).max()
    }
}

/// The versions in `cell` that `replica_cell` does not have.
fn missing_versions(cell: &Cell, replica_cell: Option<&Cell>) -> SmallVec<CellVersion, 1> {
    match (cell, replica_cell) {
        (Cell::Latest { version, .. }, None) => SmallVec::from([*version]),
        // The tombstones of an aggregate view are never collected, so no deletion needs to be inferred.
        (Cell::Latest { .. }, Some(_)) | (Cell::Aggregates(_), _) => SmallVec::new(),
        (Cell::Regional(values), replica_cell) => {
            let has = |region| match replica_cell {
                Some(Cell::Regional(others)) => others.iter().any(|other| other.region == region),
                Some(Cell::Latest { .. } | Cell::Aggregates(_)) | None => false,
            };
            values.iter().filter(|value| !has(value.region)).map(|value| value.version).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{FeatureId, RegionId},
        row::{CellValue, RegionalValue},
        time::EventTime,
    };

    const SECOND: Duration = Duration::from_secs(1);

    /// A version with both times in milliseconds.
    fn version(event: u64, write: u64) -> CellVersion {
        CellVersion {
            event_time: EventTime::saturating(event * 1_000),
            write_time: Hlc::from_millis(write),
            origin: RegionId(1),
        }
    }

    fn latest(version: CellVersion) -> Cell {
        let content = CellValue::Null;
        Cell::Latest { version, content }
    }

    #[test]
    fn tombstone_is_collectable_once_nothing_older_can_arrive() {
        let deletion = version(5_000, 5_000);
        let is_collectable =
            |watermark, late| deletion.is_collectable(Hlc::from_millis(watermark), late);
        assert!(
            !is_collectable(4_999, Some(Duration::ZERO)),
            "the tombstone itself may not have arrived"
        );
        assert!(
            !is_collectable(6_000, Some(SECOND)),
            "an event of 5 s may arrive with a write time of 6 s"
        );
        assert!(is_collectable(6_001, Some(SECOND)));
        assert!(!is_collectable(u64::MAX >> 20, None), "events may arrive arbitrarily late");
        let ahead = version(9_000, 5_000);
        assert!(!ahead.is_collectable(Hlc::from_millis(6_001), Some(SECOND)));
        assert!(ahead.is_collectable(Hlc::from_millis(10_001), Some(SECOND)));
    }

    #[test]
    fn cells_missing_in_an_up_to_date_replica_were_deleted() {
        let mut own_row = Row::default();
        own_row.set(FeatureId(0), latest(version(10, 10)));
        own_row.set(FeatureId(1), latest(version(20, 40)));
        let empty_row = Row::default();
        let deletion = |copy: &Row, complete| {
            own_row.infer_deletion(copy, |version| version.write_time.millis() <= complete)
        };
        assert_eq!(deletion(&empty_row, 9), None, "the cell may not have arrived there");
        assert_eq!(deletion(&empty_row, 39), Some(version(10, 10)));
        assert_eq!(deletion(&empty_row, 40), Some(version(20, 40)));
        let mut copy = Row::default();
        copy.set(FeatureId(1), latest(version(30, 30)));
        assert_eq!(deletion(&copy, 40), Some(version(10, 10)));
    }

    #[test]
    fn missing_regional_values_are_found_one_by_one() {
        let regional_value = |region, at| RegionalValue {
            region: RegionId(region),
            version: version(at, at),
            content: CellValue::Null,
        };
        let row = |values| {
            let mut row = Row::default();
            row.set(FeatureId(0), Cell::Regional(values));
            row
        };
        let own_row = row(SmallVec::from([regional_value(1, 10), regional_value(2, 20)]));
        let copy = row(SmallVec::from([regional_value(2, 30)]));
        assert_eq!(own_row.infer_deletion(&copy, |_| true), Some(version(10, 10)));
        assert_eq!(own_row.infer_deletion(&own_row, |_| true), None);
    }
}
