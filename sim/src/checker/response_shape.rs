//! Checks the format of responses: each requested value has one status, and has a value only if the
//! status allows it.

use super::{
    calls::{AnsweredLookup, CallIndex},
    report::{CheckerReport, Invariant},
};
use crate::history::{
    FinalReadEvent, HistoryHeader, ReadCell, ReadCellStatus, RequestedCells, RowKey,
};
use proto::{id::FeatureId, value::TypedValue};

/// Which responses are well-formed and can be checked further, in the order of the calls.
#[derive(Debug)]
pub struct WellFormedResponses {
    pub lookups: Vec<bool>,
    pub final_reads: Vec<bool>,
}

pub fn check(
    calls: &CallIndex<'_>,
    header: &HistoryHeader,
    report: &mut CheckerReport,
) -> WellFormedResponses {
    report.counts.lookups = calls.lookups.len();
    report.counts.stale_lookups = calls.stale_count;
    report.counts.failed_lookups = calls.failed_count;
    report.counts.final_reads = calls.final_reads.len();
    let mut report_error = |at, call, error: Option<String>| {
        let is_well_formed = error.is_none();
        if let Some(message) = error {
            report.add(&[Invariant::OneStatusPerValue], at, call, message);
        }
        is_well_formed
    };
    let lookups = &calls.lookups;
    WellFormedResponses {
        lookups: lookups
            .iter()
            .map(|lookup| {
                report_error(
                    lookup.answered_at_micros,
                    Some(lookup.call),
                    find_lookup_error(lookup, header),
                )
            })
            .collect(),
        final_reads: calls
            .final_reads
            .iter()
            .map(|(at, read)| report_error(*at, None, find_final_read_error(read, header)))
            .collect(),
    }
}

fn find_lookup_error(lookup: &AnsweredLookup<'_>, header: &HistoryHeader) -> Option<String> {
    let requested_cells = &lookup.request.wanted;
    let rows = &lookup.values.rows;
    if requested_cells.len() != rows.len() {
        return Some(format!(
            "{} rows were requested, but {} returned",
            requested_cells.len(),
            rows.len()
        ));
    }
    requested_cells
        .iter()
        .zip(rows)
        .find_map(|(requested_cells, cells)| find_row_error(requested_cells, cells, header))
}

fn find_final_read_error(read: &FinalReadEvent, header: &HistoryHeader) -> Option<String> {
    find_row_error(&read.wanted, &read.cells, header)
        .map(|error| format!("final read of {}: {error}", read.replica))
}

fn find_row_error(
    requested_cells: &RequestedCells,
    cells: &[ReadCell],
    header: &HistoryHeader,
) -> Option<String> {
    if requested_cells.features.len() != cells.len() {
        let requested = requested_cells.features.len();
        let returned = cells.len();
        return Some(format!(
            "{}: {requested} values were requested, but {returned} returned",
            requested_cells.row
        ));
    }
    requested_cells.features.iter().zip(cells).find_map(|(feature, cell)| {
        let error = find_cell_error(&requested_cells.row, *feature, cell, header)?;
        Some(format!("{} feature {feature}: {error}", requested_cells.row))
    })
}

fn find_cell_error(
    row: &RowKey,
    feature: FeatureId,
    cell: &ReadCell,
    header: &HistoryHeader,
) -> Option<String> {
    let rule = header.view(row.view)?;
    let ty = rule.columns[usize::from(feature.0)].ty;
    let default = rule.defaults.iter().find(|(id, _)| *id == feature).map(|(_, value)| value);
    match (cell.status, &cell.value) {
        (ReadCellStatus::Present, None) => {
            Some("the status is PRESENT, but there is no value".to_owned())
        }
        (ReadCellStatus::Present, Some(value)) => TypedValue::decode(ty, value.as_slice())
            .err()
            .map(|error| format!("the value is not a valid {ty}: {error}")),
        (ReadCellStatus::NotFound | ReadCellStatus::OutsideMaxAge, Some(value))
            if Some(value) != default =>
        {
            Some(format!("{:?} with value {value}, which is not the view's default", cell.status))
        }
        (ReadCellStatus::NullValue | ReadCellStatus::Unavailable, Some(value)) => {
            Some(format!("{:?} with value {value}", cell.status))
        }
        (
            ReadCellStatus::NotFound
            | ReadCellStatus::NullValue
            | ReadCellStatus::OutsideMaxAge
            | ReadCellStatus::Unavailable,
            _,
        ) => None,
    }
}
