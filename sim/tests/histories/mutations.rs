//! Damages histories of a correct cluster. Each public function returns the history that a certain
//! bug would cause, or `None` if the original history contains no case for this bug.

use super::model::{CLOCK_ERROR_MICROS, ModelRun, SCHEMA, WALL_AT_START, apply_entry, read_cells};
use proto::{id::FeatureId, reason::ErrorReason};
use sim::history::{
    CellBytes, HexBytes, HistoryEvent, LookupCallOutcome, LookupResponseEvent, LookupValues,
    ReadCell, ReadCellStatus, RecordedRowChange, RejectedRow, RequestedCells, RowKey,
    WriteCallOutcome, WriteResponseEvent,
};
use std::collections::{BTreeMap, BTreeSet};

pub type HistoryMutation = fn(&ModelRun) -> Option<ModelRun>;

/// A lookup that returned values.
struct IndexedLookup<'a> {
    index: usize,
    issued_at_micros: u64,
    requested_cells: &'a [RequestedCells],
    token: Option<&'a HexBytes>,
    values: &'a LookupValues,
}

fn find_lookups(run: &ModelRun) -> Vec<IndexedLookup<'_>> {
    let mut issued_lookups = BTreeMap::new();
    let mut found = Vec::new();
    for (index, entry) in run.entries.iter().enumerate() {
        match &entry.event {
            HistoryEvent::LookupIssued(lookup) => {
                issued_lookups.insert(lookup.call, (entry.at.0, lookup));
            }
            HistoryEvent::LookupAnswered(LookupResponseEvent {
                call,
                answer: LookupCallOutcome::Values(values),
            }) => {
                let (issued, lookup) = issued_lookups[call];
                let cells = &lookup.wanted[..];
                let token = lookup.token.as_ref();
                found.push(IndexedLookup {
                    index,
                    issued_at_micros: issued,
                    requested_cells: cells,
                    token,
                    values,
                });
            }
            _ => {}
        }
    }
    found
}

impl IndexedLookup<'_> {
    /// Returns each value with its row, its feature and its position in the response.
    fn values_with_position(
        &self,
    ) -> impl Iterator<Item = (&RowKey, FeatureId, &ReadCell, (usize, usize))> {
        self.requested_cells.iter().zip(&self.values.rows).enumerate().flat_map(
            |(row, (requested_cells, cells))| {
                requested_cells.features.iter().zip(cells).enumerate().map(
                    move |(column, (feature, cell))| {
                        (&requested_cells.row, *feature, cell, (row, column))
                    },
                )
            },
        )
    }
}

fn lookup_values_mut(run: &mut ModelRun, index: usize) -> &mut LookupValues {
    match &mut run.entries[index].event {
        HistoryEvent::LookupAnswered(LookupResponseEvent {
            answer: LookupCallOutcome::Values(values),
            ..
        }) => values,
        _ => unreachable!("the index is that of a lookup response"),
    }
}

/// Returns the ids of the acknowledged requests.
fn find_acknowledged_requests(run: &ModelRun) -> BTreeSet<proto::request::RequestId> {
    let mut requests_by_call = BTreeMap::new();
    let mut acknowledged = BTreeSet::new();
    for entry in &run.entries {
        match &entry.event {
            HistoryEvent::WriteIssued(write) => {
                requests_by_call.insert(write.call, write.request);
            }
            HistoryEvent::WriteAnswered(WriteResponseEvent {
                call,
                answer: WriteCallOutcome::Acknowledged(_),
            }) => {
                acknowledged.insert(requests_by_call[call]);
            }
            _ => {}
        }
    }
    acknowledged
}

pub fn drop_an_acknowledged_write(run: &ModelRun) -> Option<ModelRun> {
    let acknowledged = find_acknowledged_requests(run);
    let candidates =
        run.log.iter().enumerate().filter(|(_, entry)| acknowledged.contains(&entry.request));
    // The last writes are the ones that final reads show most often.
    for (index, _) in candidates.rev().take(40) {
        let mut state = BTreeMap::new();
        run.log
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != index)
            .for_each(|(_, entry)| apply_entry(entry, &mut state));
        let mut damaged = run.clone();
        let mut is_visible = false;
        for entry in &mut damaged.entries {
            let HistoryEvent::FinalRead(read) = &mut entry.event else {
                continue;
            };
            let now_micros = WALL_AT_START + read.began.0;
            let cells_without_write =
                read_cells(state.get(&read.wanted.row), &read.wanted, now_micros);
            // The write is missing for certain only if an older event time is returned. With equal
            // event times, the history does not always show the order of the write times.
            is_visible |= read.cells.iter().zip(&cells_without_write).any(|(before, after)| {
                before.event_time > after.event_time && before.event_time.is_some()
            });
            read.cells = cells_without_write;
        }
        if is_visible {
            return Some(damaged);
        }
    }
    None
}

/// Returns a value of the column's type that no client writes.
fn unwritten_value(cell: &ReadCell) -> CellBytes {
    match cell.value.as_ref().map(|value| value.as_slice().len()) {
        Some(8) => HexBytes::from_slice(&(-7_i64).to_le_bytes()),
        _ => HexBytes::from_slice(b"written by nobody"),
    }
}

pub fn change_a_value(run: &ModelRun) -> Option<ModelRun> {
    let lookups = find_lookups(run);
    let (lookup, (row, column), cell) = lookups.iter().find_map(|lookup| {
        let (.., cell, position) = lookup
            .values_with_position()
            .find(|(_, _, cell, _)| cell.status == ReadCellStatus::Present)?;
        Some((lookup, position, cell))
    })?;
    let mut damaged = run.clone();
    lookup_values_mut(&mut damaged, lookup.index).rows[row][column].value =
        Some(unwritten_value(cell));
    Some(damaged)
}

pub fn swap_two_reads(run: &ModelRun) -> Option<ModelRun> {
    let lookups = find_lookups(run);
    for (index, first) in lookups.iter().enumerate() {
        // The second lookup must carry the token that the first one returned.
        let later_lookups = &lookups[index + 1..];
        let pair = later_lookups
            .iter()
            .filter(|second| second.token.is_some() && second.token == first.values.token.as_ref())
            .find_map(|second| {
                if second.values.stale {
                    return None;
                }
                first.values_with_position().find_map(|(row, feature, earlier_cell, position)| {
                    let (.., later_cell, later_position) = second
                        .values_with_position()
                        .find(|other| (other.0, other.1) == (row, feature))?;
                    let is_newer = earlier_cell.event_time.is_some()
                        && later_cell.event_time > earlier_cell.event_time;
                    is_newer.then_some((second.index, position, later_position))
                })
            });
        if let Some((second, (row, column), (other_row, other_column))) = pair {
            let mut damaged = run.clone();
            let early = lookup_values_mut(&mut damaged, first.index).rows[row][column].clone();
            let late = std::mem::replace(
                &mut lookup_values_mut(&mut damaged, second).rows[other_row][other_column],
                early,
            );
            lookup_values_mut(&mut damaged, first.index).rows[row][column] = late;
            return Some(damaged);
        }
    }
    None
}

pub fn restore_deleted_row(run: &ModelRun) -> Option<ModelRun> {
    let acknowledged = find_acknowledged_requests(run);
    let rows = || {
        run.log
            .iter()
            .filter(|entry| acknowledged.contains(&entry.request))
            .flat_map(|entry| &entry.rows)
            .map(|(row, _)| row)
    };
    let mut damaged = run.clone();
    let reads = damaged.entries.iter_mut().filter_map(|entry| match &mut entry.event {
        HistoryEvent::FinalRead(read) if read.wanted.row.view == SCHEMA.notes => Some(read),
        _ => None,
    });
    for read in reads {
        let writes_of_row = || rows().filter(|row| row.row == read.wanted.row);
        let last_event_time = writes_of_row().map(|row| row.event_time).max();
        let is_last = |row: &&proto::time::EventTime| Some(**row) == last_event_time;
        let is_deleted = writes_of_row()
            .filter(|row| is_last(&&row.event_time))
            .all(|row| row.change == RecordedRowChange::Delete);
        for (index, cell) in read.cells.iter_mut().enumerate() {
            let feature = FeatureId(index as u16);
            let older_value = writes_of_row().find_map(|row| match &row.change {
                RecordedRowChange::Set(cells) if Some(row.event_time) < last_event_time => {
                    let (_, value) = cells.iter().find(|(id, _)| *id == feature)?;
                    Some((value.clone()?, row.event_time))
                }
                _ => None,
            });
            if let Some((value, time)) =
                older_value.filter(|_| is_deleted && cell.status == ReadCellStatus::NotFound)
            {
                let value = Some(value);
                let event_time = Some(time);
                *cell = ReadCell { status: ReadCellStatus::Present, value, event_time };
                return Some(damaged);
            }
        }
    }
    None
}

pub fn show_an_expired_value(run: &ModelRun) -> Option<ModelRun> {
    let ttl = SCHEMA.ttl.as_micros() as u64;
    for lookup in find_lookups(run) {
        for (key, feature, cell, (row, column)) in lookup.values_with_position() {
            let Some(time) =
                cell.event_time.filter(|_| cell.status == ReadCellStatus::OutsideMaxAge)
            else {
                continue;
            };
            let is_certainly_expired =
                time.micros() + ttl + CLOCK_ERROR_MICROS < WALL_AT_START + lookup.issued_at_micros;
            let written_value =
                run.log.iter().flat_map(|entry| &entry.rows).find_map(|(write, _)| {
                    let RecordedRowChange::Set(cells) = &write.change else {
                        return None;
                    };
                    let is_same_write = write.row == *key && write.event_time == time;
                    let (_, value) =
                        cells.iter().find(|(id, _)| is_same_write && *id == feature)?;
                    value.clone()
                });
            if let Some(value) = written_value.filter(|_| is_certainly_expired) {
                let mut damaged = run.clone();
                let cell = &mut lookup_values_mut(&mut damaged, lookup.index).rows[row][column];
                cell.status = ReadCellStatus::Present;
                cell.value = Some(value);
                return Some(damaged);
            }
        }
    }
    None
}

/// Returns a predicate that is true for rows without any deletion. The acknowledged values of such
/// rows never disappear.
fn build_never_deleted(run: &ModelRun) -> impl Fn(&RowKey) -> bool {
    let deleted: BTreeSet<RowKey> = run
        .entries
        .iter()
        .filter_map(|entry| match &entry.event {
            HistoryEvent::WriteIssued(write) => Some(&write.rows),
            _ => None,
        })
        .flatten()
        .filter(|row| row.change == RecordedRowChange::Delete)
        .map(|row| row.row.clone())
        .collect();
    move |row| !deleted.contains(row)
}

pub fn claim_less_staleness(run: &ModelRun) -> Option<ModelRun> {
    let is_never_deleted = build_never_deleted(run);
    let lookups = find_lookups(run);
    let stale_lookup = lookups.iter().find(|lookup| {
        let is_acknowledged = |row: &RowKey, feature: FeatureId| {
            run.entries.iter().take(lookup.index).any(|entry| {
                matches!(&entry.event, HistoryEvent::WriteIssued(write) if write.rows.iter().any(|row_write| {
                    row_write.row == *row
                        && matches!(&row_write.change, RecordedRowChange::Set(cells)
                            if cells.iter().any(|(id, _)| *id == feature))
                        && is_acknowledged_before(run, write.request, lookup.issued_at_micros)
                }))
            })
        };
        let mut not_found = lookup.values_with_position().filter(|(_, _, cell, _)| cell.status == ReadCellStatus::NotFound);
        lookup.token.is_none()
            && not_found.any(|(row, feature, ..)| is_never_deleted(row) && is_acknowledged(row, feature))
    })?;
    let mut damaged = run.clone();
    lookup_values_mut(&mut damaged, stale_lookup.index).staleness[0].micros = Some(0);
    Some(damaged)
}

fn is_acknowledged_before(
    run: &ModelRun,
    request: proto::request::RequestId,
    before_micros: u64,
) -> bool {
    let calls: BTreeSet<_> = run
        .entries
        .iter()
        .filter_map(|entry| match &entry.event {
            HistoryEvent::WriteIssued(write) if write.request == request => Some(write.call),
            _ => None,
        })
        .collect();
    run.entries.iter().any(|entry| match &entry.event {
        HistoryEvent::WriteAnswered(WriteResponseEvent {
            call,
            answer: WriteCallOutcome::Acknowledged(_),
        }) => entry.at.0 + 1 < before_micros && calls.contains(call),
        _ => false,
    })
}

pub fn report_failure_as_missing(run: &ModelRun) -> Option<ModelRun> {
    let is_never_deleted = build_never_deleted(run);
    let lookups = find_lookups(run);
    for (index, lookup) in lookups.iter().enumerate() {
        if lookup.token.is_none() || lookup.values.stale {
            continue;
        }
        // An earlier response with the same token contained the value, so it certainly exists.
        let known_cells: BTreeSet<_> = lookups[..index]
            .iter()
            .filter(|other| other.values.token.as_ref() == lookup.token)
            .flat_map(IndexedLookup::values_with_position)
            .filter(|(_, _, cell, _)| cell.status == ReadCellStatus::Present)
            .map(|(row, feature, ..)| (row, feature))
            .collect();
        let known_cell = lookup.values_with_position().find(|(row, feature, ..)| {
            is_never_deleted(row) && known_cells.contains(&(*row, *feature))
        });
        if let Some((.., (row, column))) = known_cell {
            let mut damaged = run.clone();
            let missing =
                ReadCell { status: ReadCellStatus::NotFound, value: None, event_time: None };
            lookup_values_mut(&mut damaged, lookup.index).rows[row][column] = missing;
            return Some(damaged);
        }
    }
    None
}

pub fn answer_retry_differently(run: &ModelRun) -> Option<ModelRun> {
    let mut requests_by_call = BTreeMap::new();
    let mut answered_requests = BTreeSet::new();
    for (index, entry) in run.entries.iter().enumerate() {
        match &entry.event {
            HistoryEvent::WriteIssued(write) => {
                requests_by_call.insert(write.call, write.request);
            }
            HistoryEvent::WriteAnswered(WriteResponseEvent {
                call,
                answer: WriteCallOutcome::Acknowledged(acknowledgement),
            }) if !answered_requests.insert(requests_by_call[call]) => {
                let mut different_acknowledgement = acknowledgement.clone();
                different_acknowledgement
                    .rejected
                    .push(RejectedRow { row: 0, reason: ErrorReason::TooLarge });
                let outcome = WriteCallOutcome::Acknowledged(different_acknowledgement);
                let mut damaged = run.clone();
                damaged.entries[index].event = HistoryEvent::WriteAnswered(WriteResponseEvent {
                    call: *call,
                    answer: outcome,
                });
                return Some(damaged);
            }
            _ => {}
        }
    }
    None
}

pub fn change_value_on_one_replica(run: &ModelRun) -> Option<ModelRun> {
    let mut damaged = run.clone();
    let present_cell = damaged.entries.iter_mut().rev().find_map(|entry| match &mut entry.event {
        HistoryEvent::FinalRead(read) => {
            read.cells.iter_mut().find(|cell| cell.status == ReadCellStatus::Present)
        }
        _ => None,
    });
    let cell = present_cell?;
    cell.value = Some(unwritten_value(cell));
    Some(damaged)
}
