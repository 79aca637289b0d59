//! Checks that all surviving replicas return the same values at the end of a run. Also counts
//! acknowledged rows without a final read.

use super::{
    calls::CallIndex,
    report::{CheckerReport, Invariant},
};
use crate::history::{ReadCell, ReadCellStatus, RowKey};
use proto::id::FeatureId;
use std::collections::{BTreeMap, BTreeSet};

pub fn check(calls: &CallIndex<'_>, report: &mut CheckerReport) {
    let mut first_reads: BTreeMap<(&RowKey, FeatureId), (&str, &ReadCell)> = BTreeMap::new();
    for (at, read) in &calls.final_reads {
        for (feature, cell) in read.wanted.features.iter().zip(&read.cells) {
            let (first_replica, first_cell) =
                *first_reads.entry((&read.wanted.row, *feature)).or_insert((&read.replica, cell));
            if !are_compatible(first_cell, cell) {
                let row = &read.wanted.row;
                let replica = &read.replica;
                let message = format!(
                    "{row} feature {feature} is {} on {first_replica}, but {} on {replica}",
                    describe_cell(first_cell),
                    describe_cell(cell)
                );
                report.add(&[Invariant::ReplicasConverge], *at, None, message);
            }
        }
    }
    let read_rows: BTreeSet<&RowKey> = first_reads.into_keys().map(|(row, _)| row).collect();
    let rows: BTreeSet<&RowKey> = calls
        .writes
        .iter()
        .filter(|write| write.acknowledged_at_micros.is_some())
        .map(|write| &write.row.row)
        .collect();
    report.counts.rows_without_final_read = rows.difference(&read_rows).count();
}

/// Whether two final reads agree. If a value expires between two reads, only its status differs,
/// and each status was checked on its own. Unavailable values were already reported.
fn are_compatible(left: &ReadCell, right: &ReadCell) -> bool {
    match (left.status, right.status) {
        (ReadCellStatus::Unavailable, _) | (_, ReadCellStatus::Unavailable) => true,
        (ReadCellStatus::OutsideMaxAge, ReadCellStatus::Present | ReadCellStatus::NullValue)
        | (ReadCellStatus::Present | ReadCellStatus::NullValue, ReadCellStatus::OutsideMaxAge) => {
            true
        }
        _ => left == right,
    }
}

fn describe_cell(cell: &ReadCell) -> String {
    let value = cell.value.as_ref().map_or(String::new(), |value| format!(" {value}"));
    let time = cell.event_time.map_or(String::new(), |time| format!(" of {}", time.micros()));
    format!("{:?}{value}{time}", cell.status)
}
