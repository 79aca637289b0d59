//! The merge rule: one total, pure function for primaries, region links, snapshots, repair and
//! tests.
//!
//! Of two cells, the one with the larger version wins; with equal versions, the one with the larger
//! canonical bytes. A deletion hides every cell whose version is not larger than its own. The
//! result does not depend on order, grouping or repetition, so all replicas that received the same
//! writes have the same row.

use crate::{
    id::RegionId,
    row::{Cell, CellValue, PartialAggregate, RegionalValue, Row},
    schema::{Column, RowSchema},
    value::canonical_order,
    version::CellVersion,
};
use smallvec::SmallVec;
use std::cmp::Ordering;

/// Merges two rows of one key under one schema.
pub fn merge(left: Row, right: Row, schema: &RowSchema) -> Row {
    let (deletion, deletion_mark) =
        (left.deletion, left.deletion_mark).max((right.deletion, right.deletion_mark));
    let (mut longer, shorter) = if left.cells.len() >= right.cells.len() {
        (left.cells, right.cells)
    } else {
        (right.cells, left.cells)
    };
    for (index, other) in shorter.into_iter().enumerate() {
        let column = &schema.columns()[index];
        longer[index] = merge_optional_cells(longer[index].take(), other, column);
    }
    let mut merged = Row { deletion, deletion_mark, cells: longer };
    merged.drop_deleted();
    merged
}

/// Counts the cells and regional values for which the rows have versions of different regions. One
/// of the two versions loses the merge.
pub fn count_conflicts(left: &Row, right: &Row) -> usize {
    let count_conflict =
        |left: &CellVersion, right: &CellVersion| usize::from(left.origin != right.origin);
    let count_in_cell = |left: &Cell, right: &Cell| match (left, right) {
        (Cell::Regional(left), Cell::Regional(right)) => left
            .iter()
            .flat_map(|value| {
                right
                    .iter()
                    .filter(|other| other.region == value.region)
                    .map(|other| count_conflict(&value.version, &other.version))
            })
            .sum(),
        // Only one region at a time writes a partial aggregate.
        (Cell::Aggregates(_), _) => 0,
        (left, right) => count_conflict(&left.version(), &right.version()),
    };
    left.cells
        .iter()
        .zip(&right.cells)
        .filter_map(|(left, right)| Some(count_in_cell(left.as_ref()?, right.as_ref()?)))
        .sum()
}

/// Returns the cells and the deletion of `merged` that region `origin` wrote and that `before` does
/// not have.
pub fn changes_from_region(before: &Row, merged: &Row, origin: RegionId) -> Row {
    let is_new = |version: &CellVersion, previous: Option<CellVersion>| {
        version.origin == origin && previous != Some(*version)
    };
    let mut changes = merged.clone();
    changes.retain_deletion(|version| is_new(version, before.deletion));
    for (index, cell) in changes.cells.iter_mut().enumerate() {
        let old_cell = before.cells.get(index).and_then(Option::as_ref);
        let has_changes = match cell {
            Some(Cell::Latest { version, .. }) => is_new(version, old_cell.map(Cell::version)),
            Some(Cell::Regional(values)) => {
                let old_version = |region| match old_cell {
                    Some(Cell::Regional(old)) => {
                        old.iter().find(|value| value.region == region).map(|value| value.version)
                    }
                    Some(Cell::Latest { .. } | Cell::Aggregates(_)) | None => None,
                };
                values.retain(|value| is_new(&value.version, old_version(value.region)));
                !values.is_empty()
            }
            Some(Cell::Aggregates(partials)) => {
                partials.retain(|partial| {
                    partial.version.origin == origin && !before.partials().contains(partial)
                });
                !partials.is_empty()
            }
            None => false,
        };
        if !has_changes {
            *cell = None;
        }
    }
    changes.trim_empty_cells();
    changes
}

fn merge_optional_cells(left: Option<Cell>, right: Option<Cell>, column: &Column) -> Option<Cell> {
    match (left, right) {
        (Some(left), Some(right)) => Some(merge_cells(left, right, column)),
        (left, right) => left.or(right),
    }
}

fn merge_cells(left: Cell, right: Cell, column: &Column) -> Cell {
    match (left, right) {
        (
            Cell::Latest { version: left_version, content: left_content },
            Cell::Latest { version: right_version, content: right_content },
        ) => {
            let (version, content) =
                if is_below(left_version, &left_content, right_version, &right_content, column) {
                    (right_version, right_content)
                } else {
                    (left_version, left_content)
                };
            Cell::Latest { version, content }
        }
        (Cell::Regional(a), Cell::Regional(b)) => {
            Cell::Regional(merge_regional_values(a, b, column))
        }
        (Cell::Aggregates(a), Cell::Aggregates(b)) => Cell::Aggregates(merge_partials(a, b)),
        (Cell::Latest { .. } | Cell::Regional(_) | Cell::Aggregates(_), _) => {
            unreachable!("the kind of a cell never changes within a view version")
        }
    }
}

/// Keeps the newest partial aggregate of each writer. It contains the earlier ones, so nothing is added up.
fn merge_partials(
    mut left: Vec<PartialAggregate>,
    right: Vec<PartialAggregate>,
) -> Vec<PartialAggregate> {
    for other in right {
        match left.binary_search_by_key(&other.writer, |partial| partial.writer) {
            Err(index) => left.insert(index, other),
            Ok(index) => {
                let partial = &mut left[index];
                if (partial.version, &partial.bytes) < (other.version, &other.bytes) {
                    *partial = other;
                }
            }
        }
    }
    left
}

fn merge_regional_values(
    mut left: SmallVec<RegionalValue, 1>,
    right: SmallVec<RegionalValue, 1>,
    column: &Column,
) -> SmallVec<RegionalValue, 1> {
    for other in right {
        match left.binary_search_by_key(&other.region, |value| value.region) {
            Err(index) => left.insert(index, other),
            Ok(index) => {
                let value = &mut left[index];
                if is_below(value.version, &value.content, other.version, &other.content, column) {
                    *value = other;
                }
            }
        }
    }
    left
}

/// Whether the left value loses against the right one.
fn is_below(
    left_version: CellVersion,
    left: &CellValue,
    right_version: CellVersion,
    right: &CellValue,
    column: &Column,
) -> bool {
    let order = left_version.cmp(&right_version);
    order.then_with(|| content_order(left, right, column)) == Ordering::Less
}

/// The order of values with equal versions; null is below every value.
fn content_order(left: &CellValue, right: &CellValue, column: &Column) -> Ordering {
    match (left, right) {
        (CellValue::Value(left), CellValue::Value(right)) => {
            canonical_order(column.ty, left, right)
        }
        (CellValue::Null, CellValue::Null) => Ordering::Equal,
        (CellValue::Null, CellValue::Value(_)) => Ordering::Less,
        (CellValue::Value(_), CellValue::Null) => Ordering::Greater,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        hlc::Hlc,
        id::{FeatureId, RowSetId, SchemaVersion, SourceId},
        row::EventWriter,
        schema::Combine,
        time::EventTime,
    };
    use proptest::prelude::*;
    use smallvec::SmallVec;

    fn schema(first: &str) -> RowSchema {
        let columns = vec![
            Column::new(first.parse().unwrap()),
            Column::new("string".parse().unwrap()),
            Column { ty: "int64".parse().unwrap(), combine: Combine::Sum },
        ];
        RowSchema::new(RowSetId(1), SchemaVersion(1), columns)
    }

    fn version(event: u64, write: u64, origin: u16) -> CellVersion {
        CellVersion {
            event_time: EventTime::saturating(event),
            write_time: Hlc(write),
            origin: RegionId(origin),
        }
    }

    fn cell(event: u64, value: i64) -> Cell {
        let content = CellValue::Value(value.to_le_bytes().to_vec().into());
        Cell::Latest { version: version(event, 1, 1), content }
    }

    fn row_of(feature: u16, cell: Cell) -> Row {
        let mut row = Row::default();
        row.set(FeatureId(feature), cell);
        row
    }

    #[test]
    fn older_event_after_a_newer_one_changes_nothing() {
        let newer = row_of(0, cell(20, 2));
        assert_eq!(merge(newer.clone(), row_of(0, cell(10, 1)), &schema("int64")), newer);
    }

    #[test]
    fn changes_of_one_region_are_separated_from_a_merge() {
        let regional_value = |region, event, origin| RegionalValue {
            region: RegionId(region),
            version: version(event, 1, origin),
            content: CellValue::Null,
        };
        let mut before = row_of(0, cell(10, 1));
        before.set(FeatureId(2), Cell::Regional(SmallVec::from([regional_value(1, 10, 1)])));
        let mut row = row_of(0, cell(20, 2));
        let other_origin = Cell::Latest { version: version(30, 1, 2), content: CellValue::Null };
        row.set(FeatureId(1), other_origin);
        row.set(
            FeatureId(2),
            Cell::Regional(SmallVec::from([
                regional_value(1, 10, 1),
                regional_value(2, 10, 1),
                regional_value(3, 10, 2),
            ])),
        );
        row.deletion = Some(version(5, 1, 1));
        let merged = merge(before.clone(), row, &schema("int64"));

        let mut expected = row_of(0, cell(20, 2));
        expected.set(FeatureId(2), Cell::Regional(SmallVec::from([regional_value(2, 10, 1)])));
        expected.deletion = Some(version(5, 1, 1));
        assert_eq!(changes_from_region(&before, &merged, RegionId(1)), expected);
        assert!(changes_from_region(&merged, &merged, RegionId(1)).is_empty());
        assert_eq!(
            count_conflicts(&before, &merged),
            0,
            "values of different regions do not conflict"
        );
        let other = row_of(1, cell(7, 7));
        assert_eq!(count_conflicts(&other, &merged), 1);
    }

    #[test]
    fn partial_update_keeps_the_other_features() {
        let text =
            Cell::Latest { version: version(5, 1, 1), content: CellValue::Value("a".into()) };
        let merged = merge(row_of(1, text.clone()), row_of(0, cell(10, 1)), &schema("int64"));
        assert_eq!(
            (merged.cell(FeatureId(0)), merged.cell(FeatureId(1))),
            (Some(&cell(10, 1)), Some(&text))
        );
    }

    #[test]
    fn deletion_remains_after_a_later_partial_update() {
        let deleted = Row::deleted(version(100, 1, 1));
        let rewritten = merge(deleted, row_of(0, cell(110, 1)), &schema("int64"));
        let late = merge(rewritten.clone(), row_of(0, cell(90, 2)), &schema("int64"));
        assert_eq!(late, rewritten);
        let equal =
            merge(Row::deleted(version(100, 1, 1)), row_of(0, cell(100, 3)), &schema("int64"));
        assert_eq!(
            equal,
            Row::deleted(version(100, 1, 1)),
            "the deletion wins if the versions are equal"
        );
    }

    /// A row with a partial aggregate that was written at `time`.
    fn partial(source: u32, time: u64, deleted_through: u64) -> Row {
        Row::from_partial(PartialAggregate {
            writer: EventWriter::Source(SourceId(source)),
            version: version(time, time, 1),
            deleted_through: EventTime::saturating(deleted_through),
            bytes: vec![time as u8].into(),
        })
    }

    fn aggregate_schema() -> RowSchema {
        RowSchema::for_aggregates(RowSetId(1), SchemaVersion(1))
    }

    #[test]
    fn deletion_hides_a_later_partial_aggregate_that_began_before_it() {
        let deleted = Row::deleted(version(100, 90, 2));
        let rows = [partial(1, 120, 0), partial(2, 120, 100), deleted.clone()];
        let expected = Row { deletion: deleted.deletion, ..partial(2, 120, 100) };
        assert_eq!(merge_all(&rows, &aggregate_schema()), expected);
    }

    /// Partial aggregates whose `deleted_through` grows with their versions, and deletions.
    fn aggregate_rows() -> impl Strategy<Value = Row> {
        prop_oneof![
            4 => (0..3_u32, 1..12_u64).prop_map(|(source, time)| {
                partial(source, time, (time - 1) / (2 + u64::from(source)) * 2)
            }),
            1 => (0..9_u64).prop_map(|time| Row::deleted(version(time, 0, 2))),
        ]
    }

    fn versions() -> impl Strategy<Value = CellVersion> {
        (0..4_u64, 0..3_u64, 0..3_u16)
            .prop_map(|(event, write, origin)| version(event, write, origin))
    }

    fn contents(width: usize) -> impl Strategy<Value = CellValue> {
        prop_oneof![
            1 => Just(CellValue::Null),
            4 => prop::collection::vec(prop_oneof![Just(0_u8), Just(1), Just(255)], width)
                .prop_map(|bytes| CellValue::Value(bytes.into())),
        ]
    }

    fn latest(width: usize) -> impl Strategy<Value = Option<Cell>> {
        prop::option::of(
            (versions(), contents(width))
                .prop_map(|(version, content)| Cell::Latest { version, content }),
        )
    }

    fn regional_cells() -> impl Strategy<Value = Option<Cell>> {
        prop::collection::btree_map(0..3_u16, (versions(), contents(8)), 0..3).prop_map(|map| {
            let regional_value = |(region, (version, content))| RegionalValue {
                region: RegionId(region),
                version,
                content,
            };
            let values: SmallVec<RegionalValue, 1> = map.into_iter().map(regional_value).collect();
            (!values.is_empty()).then_some(Cell::Regional(values))
        })
    }

    /// Valid rows: no cell is at or below the row's own deletion.
    fn rows(width: usize) -> impl Strategy<Value = Row> {
        (prop::option::weighted(0.3, versions()), latest(width), latest(1), regional_cells())
            .prop_map(|(deletion, first, second, third)| {
                let mut row =
                    Row { deletion_mark: None, deletion, cells: vec![first, second, third] };
                row.retain(|version| deletion.is_none_or(|deletion| *version > deletion));
                row
            })
    }

    fn merge_all(rows: &[Row], schema: &RowSchema) -> Row {
        rows.iter().cloned().fold(Row::default(), |merged, row| merge(merged, row, schema))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn merging_does_not_depend_on_order_grouping_or_repetition(
            rows in prop::collection::vec(rows(8), 1..6),
            picks in prop::collection::vec(any::<prop::sample::Index>(), 0..6),
            split in any::<prop::sample::Index>(),
        ) {
            let schema = schema("int64");
            let expected = merge_all(&rows, &schema);
            let mut shuffled: Vec<Row> = picks.iter().map(|pick| pick.get(&rows).clone()).collect();
            shuffled.extend(rows.iter().rev().cloned());
            prop_assert_eq!(&merge_all(&shuffled, &schema), &expected);
            let (head, tail) = shuffled.split_at(split.index(shuffled.len()));
            let grouped = merge(merge_all(tail, &schema), merge_all(head, &schema), &schema);
            prop_assert_eq!(&grouped, &expected);
            prop_assert_eq!(&merge(expected.clone(), expected.clone(), &schema), &expected);
        }

        #[test]
        fn merging_partial_aggregates_does_not_depend_on_order_grouping_or_repetition(
            (rows, shuffled) in prop::collection::vec(aggregate_rows(), 1..8)
                .prop_flat_map(|rows| (Just(rows.clone()), Just([&rows[..], &rows].concat()).prop_shuffle())),
            split in any::<prop::sample::Index>(),
        ) {
            let schema = aggregate_schema();
            let (head, tail) = shuffled.split_at(split.index(shuffled.len()));
            let grouped = merge(merge_all(tail, &schema), merge_all(head, &schema), &schema);
            prop_assert_eq!(grouped, merge_all(&rows, &schema));
        }

        #[test]
        fn no_version_ever_regresses(left in rows(8), right in rows(8)) {
            let merged = merge(left.clone(), right.clone(), &schema("int64"));
            prop_assert!(merged.deletion >= left.deletion.max(right.deletion));
            for feature in (0..2).map(FeatureId) {
                let before = left.cell(feature).map(Cell::version).max(right.cell(feature).map(Cell::version));
                let after = merged.cell(feature).map(Cell::version).max(merged.deletion);
                prop_assert!(after >= before);
            }
        }

        #[test]
        fn widening_before_or_after_a_merge_gives_the_same_row(left in rows(4), right in rows(4)) {
            let narrow = schema("int32");
            let wide = RowSchema::new(RowSetId(1), SchemaVersion(2), schema("int64").columns().to_vec());
            let after = merge(left.clone(), right.clone(), &narrow).widened(&narrow, &wide);
            let before = merge(left.widened(&narrow, &wide), right.widened(&narrow, &wide), &wide);
            prop_assert_eq!(after, before);
        }

        #[test]
        fn dropping_expired_cells_before_or_after_a_merge_gives_the_same_row(
            left in rows(8), right in rows(8), watermark in 0..4_u64,
        ) {
            let watermark = EventTime::saturating(watermark);
            let mut after = merge(left.clone(), right.clone(), &schema("int64"));
            after.drop_expired(watermark);
            let mut left = left;
            let mut right = right;
            left.drop_expired(watermark);
            right.drop_expired(watermark);
            prop_assert_eq!(merge(left, right, &schema("int64")), after);
        }
    }
}
