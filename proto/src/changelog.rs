//! Orders the deletions and rows of a changelog, such as a partition of a Kafka topic, by their offsets.
//!
//! A deletion and the row after it are often dated by different clocks, and the merge rule knows only
//! versions. So the primary gives each change the event time with which it wins or loses as its offset
//! says, and a deletion stores its offset. Other regions and repairs merge the result as usual
//! (`docs/internals/streams.md`).

use crate::{
    row::{Cell, Row},
    time::EventTime,
    version::{CellVersion, ChangelogPosition, DeletionMark},
};
use std::{cmp::Ordering, time::Duration};

/// The smallest difference between two event times.
const TICK: Duration = Duration::from_micros(1);

/// Dates a change so that merging it into `stored` follows the order of the changelog. `change` has
/// cells, a deletion, or a deletion and the cells that follow it, all with `version`. `position` is that
/// of its deletion, if it has one.
///
/// Returns `None` if the change has no effect: it precedes the stored deletion, or is that deletion.
pub fn date_change(
    stored: &Row,
    mut change: Row,
    version: CellVersion,
    position: ChangelogPosition,
) -> Option<Row> {
    let last_deletion = stored
        .deletion
        .zip(stored.deletion_mark)
        .filter(|(_, mark)| mark.position.changelog == position.changelog)
        .map(|(deletion, mark)| (deletion.event_time, mark));
    let order = last_deletion.map(|(_, mark)| position.offset.cmp(&mark.position.offset));
    // The deletion of another writer has no offset, and may have replaced this one.
    let is_covered = |other: CellVersion| order.is_none() && version.event_time <= other.event_time;
    if order == Some(Ordering::Less) || change.deletion.and(stored.deletion).is_some_and(is_covered)
    {
        return None;
    }
    if change.deletion.take().is_some() && order != Some(Ordering::Equal) {
        let deleted_at = last_deletion.map(|(deleted_at, _)| deleted_at);
        return Some(date_deletion(stored, change, version, position, deleted_at));
    }
    match last_deletion {
        // This includes the event time that raised rows get, so that they are compared with this row.
        Some((deleted_at, mark)) if version.event_time <= deleted_at.plus(TICK) => {
            raise_row(stored, change, version, deleted_at, mark)
        }
        Some(_) | None => change.has_cells().then_some(change),
    }
}

/// Whether a late row would change a feature whose event time is lost, so that nobody can say which value is
/// newer. Of the rows that are dated just after a deletion, only the newest one leaves its event time behind.
pub fn is_order_unknown(
    stored: &Row,
    change: &Row,
    version: CellVersion,
    position: ChangelogPosition,
) -> bool {
    let (Some(deletion), Some(mark)) = (stored.deletion, stored.deletion_mark) else {
        return false;
    };
    let raised_time = deletion.event_time.plus(TICK);
    let is_late = mark.position.changelog == position.changelog
        && mark.position.offset < position.offset
        && change.deletion.is_none()
        && version.event_time < mark.newest_raised;
    // The newest raised row has written the deletion again, so the two share their write time.
    let is_undated = |version: CellVersion| {
        version.event_time == raised_time && version.write_time != deletion.write_time
    };
    is_late
        && change.cells.iter().zip(&stored.cells).any(|cells| match cells {
            (Some(Cell::Latest { content, .. }), Some(Cell::Latest { version, content: old })) => {
                is_undated(*version) && content != old
            }
            (Some(_), Some(old)) => is_undated(old.version()),
            (None, _) | (_, None) => false,
        })
}

/// Dates a deletion after all stored cells. If cells follow it, they keep their event time where they
/// can, and the deletion lies just before them.
fn date_deletion(
    stored: &Row,
    mut change: Row,
    version: CellVersion,
    position: ChangelogPosition,
    last_deleted_at: Option<EventTime>,
) -> Row {
    let mut mark = DeletionMark { position, newest_raised: EventTime::default() };
    let mut deleted_at = version.event_time;
    if change.has_cells() {
        mark.newest_raised = version.event_time;
        deleted_at = deleted_at.minus(TICK);
    }
    for (index, cell) in stored.cells.iter().enumerate() {
        let Some(cell) = cell else { continue };
        // A cell that is written again loses against the same event time with a later write time.
        let is_overwritten = matches!(change.cells.get(index), Some(Some(Cell::Latest { .. })));
        let time = cell.version().event_time;
        deleted_at = deleted_at.max(if is_overwritten { time.minus(TICK) } else { time });
    }
    let deleted_at = deleted_at.max(last_deleted_at.unwrap_or_default());
    set_event_times(&mut change, deleted_at.plus(TICK));
    with_deletion(change, version, deleted_at, mark)
}

/// Dates a row just after the deletion that it follows.
fn raise_row(
    stored: &Row,
    mut change: Row,
    version: CellVersion,
    deleted_at: EventTime,
    mark: DeletionMark,
) -> Option<Row> {
    set_event_times(&mut change, deleted_at.plus(TICK));
    if version.event_time >= mark.newest_raised && change.has_cells() {
        let mark = DeletionMark { newest_raised: version.event_time, ..mark };
        return Some(with_deletion(change, version, deleted_at, mark));
    }
    // A late event sets only the features that no newer one has set.
    for (cell, stored_cell) in change.cells.iter_mut().zip(&stored.cells) {
        if stored_cell.is_some() {
            *cell = None;
        }
    }
    change.trim_empty_cells();
    change.has_cells().then_some(change)
}

fn with_deletion(row: Row, version: CellVersion, event_time: EventTime, mark: DeletionMark) -> Row {
    Row { deletion: Some(CellVersion { event_time, ..version }), deletion_mark: Some(mark), ..row }
}

fn set_event_times(row: &mut Row, event_time: EventTime) {
    for cell in row.cells.iter_mut().flatten() {
        match cell {
            Cell::Latest { version, .. } => version.event_time = event_time,
            Cell::Regional(values) => {
                for value in values {
                    value.version.event_time = event_time;
                }
            }
            Cell::Aggregates(_) => unreachable!("no changelog feeds an aggregate view"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        hlc::Hlc,
        id::{FeatureId, RegionId, RowSetId, SchemaVersion},
        merge::merge,
        row::CellValue,
        schema::{Column, RowSchema},
    };
    use proptest::prelude::*;

    /// A record of a changelog: its event time, and whether it is a deletion. A row's value is its offset.
    type Record = (u64, bool);

    /// A primary with one row, and all that it has shipped to other regions.
    #[derive(Default)]
    struct Primary {
        row: Row,
        shipped: Vec<Row>,
    }

    fn schema() -> RowSchema {
        let columns = vec![Column::new("bytes".parse().unwrap())];
        RowSchema::new(RowSetId(1), SchemaVersion(1), columns)
    }

    fn value(row: &Row) -> Option<usize> {
        match row.cell(FeatureId(0))? {
            Cell::Latest { content: CellValue::Value(bytes), .. } => Some(bytes[0].into()),
            other => panic!("{other:?}"),
        }
    }

    impl Primary {
        fn version(&self, event_time: u64) -> CellVersion {
            CellVersion {
                event_time: EventTime::saturating(event_time),
                write_time: Hlc(self.shipped.len() as u64 + 1),
                origin: RegionId(1),
            }
        }

        /// Writes the records from an offset. If `are_pairs_joined`, a deletion and the row after it are
        /// one change. Returns whether the row existed after each change.
        fn read(&mut self, records: &[Record], mut offset: usize, are_pairs_joined: bool) -> bool {
            let mut has_existed = true;
            while let Some((_, is_deletion)) = records.get(offset) {
                let is_pair = are_pairs_joined
                    && *is_deletion
                    && records.get(offset + 1).is_some_and(|next| !next.1);
                let last = offset + usize::from(is_pair);
                let version = self.version(records[last].0);
                let mut change = Row { deletion: is_deletion.then_some(version), ..Row::default() };
                if !records[last].1 {
                    let content = CellValue::Value(vec![last as u8].into());
                    change.set(FeatureId(0), Cell::Latest { version, content });
                }
                let position = ChangelogPosition { changelog: 1, offset: offset as u64 };
                if let Some(change) = date_change(&self.row, change, version, position) {
                    self.row = merge(self.row.clone(), change.clone(), &schema());
                    self.shipped.push(change);
                }
                has_existed &= self.row.has_cells();
                offset = last + 1;
            }
            has_existed
        }
    }

    /// Of the rows after the last deletion, the one with the latest event time, and of those the last.
    fn expected_value(records: &[Record]) -> Option<usize> {
        let newest = records
            .iter()
            .enumerate()
            .rev()
            .take_while(|(_, (_, is_deletion))| !is_deletion)
            .max_by_key(|(offset, (time, _))| (*time, *offset));
        newest.map(|(offset, _)| offset)
    }

    #[test]
    fn row_that_follows_its_deletion_at_once_keeps_its_event_time() {
        let mut primary = Primary::default();
        primary.read(&[(10, false), (900, true), (10, false)], 0, true);
        assert_eq!(value(&primary.row), Some(2));
        assert_eq!(primary.row.version().unwrap().event_time.micros(), 10);
    }

    #[test]
    fn late_row_is_not_raised_above_a_row_just_after_the_deletion() {
        let mut primary = Primary::default();
        primary.read(&[(4, true), (5, false), (1, false)], 0, false);
        assert_eq!(value(&primary.row), Some(1));
    }

    #[test]
    fn deletion_of_another_writer_hides_older_rows_of_the_changelog() {
        let records = [(10, false), (20, true), (10, false), (30, true), (11, false)];
        for are_pairs_joined in [false, true] {
            let mut primary = Primary::default();
            primary.read(&records[..3], 0, are_pairs_joined);
            let erasure = Row::deleted(primary.version(100));
            primary.row = merge(primary.row.clone(), erasure.clone(), &schema());
            primary.read(&records, 0, are_pairs_joined);
            assert_eq!(primary.row, erasure);
        }
    }

    #[test]
    fn replay_keeps_what_was_written_after_the_deletion_of_another_writer() {
        let records = [(10, false), (20, true), (11, false)];
        for are_pairs_joined in [false, true] {
            let mut primary = Primary::default();
            primary.read(&records, 0, are_pairs_joined);
            let mut other = Row::deleted(primary.version(30));
            let version = primary.version(40);
            let content = CellValue::Value(vec![99].into());
            other.set(FeatureId(0), Cell::Latest { version, content });
            primary.row = merge(primary.row.clone(), other.clone(), &schema());
            primary.read(&records, 0, are_pairs_joined);
            assert_eq!(primary.row, other);
        }
    }

    proptest! {
        /// After a deletion at time 6, each update sets the features of a bit mask to its offset.
        #[test]
        fn partial_updates_after_a_deletion_are_ordered_for_each_feature_or_refused(
            updates in prop::collection::vec((1_u64..10, 1_u8..4), 1..8),
        ) {
            let columns = vec![Column::new("bytes".parse().unwrap()); 2];
            let schema = RowSchema::new(RowSetId(1), SchemaVersion(1), columns);
            let mut primary = Primary::default();
            primary.read(&[(6, true)], 0, false);
            let mut expected = [None; 2];
            for (offset, (time, mask)) in (1_u8..).zip(updates.iter().copied()) {
                let version = primary.version(time);
                let features = (0..2_u16).filter(|feature| mask >> feature & 1 == 1);
                let mut change = Row::default();
                for feature in features.clone() {
                    let content = CellValue::Value(vec![offset].into());
                    change.set(FeatureId(feature), Cell::Latest { version, content });
                }
                let position = ChangelogPosition { changelog: 1, offset: offset.into() };
                if is_order_unknown(&primary.row, &change, version, position) {
                    prop_assert!(updates.iter().any(|(_, mask)| *mask != 3), "all rows are complete");
                    continue;
                }
                if let Some(change) = date_change(&primary.row, change, version, position) {
                    primary.row = merge(primary.row.clone(), change.clone(), &schema);
                    primary.shipped.push(change);
                }
                for feature in features {
                    let newest = &mut expected[usize::from(feature)];
                    *newest = Some((time, offset)).max(*newest);
                    let content = CellValue::Value(vec![newest.unwrap().1].into());
                    let cell = primary.row.cell(FeatureId(feature));
                    let is_newest = matches!(cell, Some(Cell::Latest { content: found, .. }) if *found == content);
                    prop_assert!(is_newest, "{cell:?} instead of {content:?}");
                }
            }
        }

        #[test]
        fn first_reading_replays_and_other_regions_reach_the_same_value(
            records in prop::collection::vec((1_u64..8, prop::bool::weighted(0.3)), 1..12),
            replay_from in 0_usize..12,
            are_pairs_joined: [bool; 2],
        ) {
            let mut primary = Primary::default();
            let expected = expected_value(&records);
            primary.read(&records, 0, are_pairs_joined[0]);
            prop_assert_eq!(value(&primary.row), expected);

            let has_existed = primary.read(&records, replay_from, are_pairs_joined[1]);
            prop_assert_eq!(value(&primary.row), expected);
            prop_assert!(has_existed || expected.is_none());

            let merge = |row, change: &Row| merge(row, change.clone(), &schema());
            let other_region = primary.shipped.iter().rev().fold(Row::default(), merge);
            prop_assert_eq!(other_region, primary.row);
        }
    }
}
