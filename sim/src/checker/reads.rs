//! Checks all reads of a history in the order of their responses, one entity key at a time.

use super::{
    calls::{AnsweredLookup, CallIndex},
    cell::CellHistory,
    reading::{self, ObservedValue, ReadContext},
    report::CheckerReport,
    response_shape::WellFormedResponses,
};
use crate::history::{FinalReadEvent, HexBytes, HistoryHeader, ReadCell, RequestedCells};
use proto::id::{EntityId, FeatureId, ViewId};
use std::collections::BTreeMap;

/// An entity key. Its rows in all views share a shard and are read together.
type HistoryEntityKey = (EntityId, HexBytes);

/// The writes and cells of one entity key.
#[derive(Default)]
struct EntityKeyHistory {
    writes: BTreeMap<ViewId, Vec<usize>>,
    /// Each history is built when the cell is first read.
    cells: BTreeMap<(ViewId, FeatureId), CellHistory>,
}

pub fn check(
    calls: &CallIndex<'_>,
    header: &HistoryHeader,
    well_formed: &WellFormedResponses,
    report: &mut CheckerReport,
) {
    let mut groups = group_writes(calls, header);
    for (lookup, _) in calls
        .lookups
        .iter()
        .zip(&well_formed.lookups)
        .filter(|(_, is_well_formed)| **is_well_formed)
    {
        check_lookup(lookup, calls, header, &mut groups, report);
    }
    for ((at, read), _) in calls
        .final_reads
        .iter()
        .zip(&well_formed.final_reads)
        .filter(|(_, is_well_formed)| **is_well_formed)
    {
        check_final_read(*at, read, calls, header, &mut groups, report);
    }
}

fn group_writes(
    calls: &CallIndex<'_>,
    header: &HistoryHeader,
) -> BTreeMap<HistoryEntityKey, EntityKeyHistory> {
    let mut groups: BTreeMap<HistoryEntityKey, EntityKeyHistory> = BTreeMap::new();
    for (index, write) in calls.writes.iter().enumerate() {
        let row = &write.row.row;
        if let Some(rule) = header.view(row.view) {
            let key_history = groups.entry((rule.entity, row.key.clone())).or_default();
            key_history.writes.entry(row.view).or_default().push(index);
        }
    }
    groups
}

fn check_lookup(
    lookup: &AnsweredLookup<'_>,
    calls: &CallIndex<'_>,
    header: &HistoryHeader,
    groups: &mut BTreeMap<HistoryEntityKey, EntityKeyHistory>,
    report: &mut CheckerReport,
) {
    let context = ReadContext {
        header,
        call: Some(lookup.call),
        issued_at_micros: lookup.issued_at_micros,
        answered_at_micros: lookup.answered_at_micros,
        token: lookup.token.clone().filter(|_| !lookup.values.stale),
        // Times are truncated to microseconds, so two events with equal times may have happened in
        // either order. The claim therefore covers one microsecond less.
        complete_until_micros: largest_claimed_staleness(lookup)
            .and_then(|staleness| lookup.issued_at_micros.checked_sub(staleness.saturating_add(1))),
        is_final: false,
        returned_token: lookup
            .returned_token
            .clone()
            .filter(|_| lookup.answered_at_micros >= calls.loss_accepted_at_micros),
    };
    report.counts.token_lookups += usize::from(context.token.is_some());
    report.counts.staleness_claims += usize::from(context.complete_until_micros.is_some());
    let mut by_group: BTreeMap<HistoryEntityKey, Vec<(&RequestedCells, &[ReadCell])>> =
        BTreeMap::new();
    for (requested_cells, cells) in lookup.request.wanted.iter().zip(&lookup.values.rows) {
        if let Some(rule) = header.view(requested_cells.row.view) {
            let group = (rule.entity, requested_cells.row.key.clone());
            by_group.entry(group).or_default().push((requested_cells, cells));
        }
    }
    for (group, read) in by_group {
        check_entity_key(&context, groups.entry(group).or_default(), &read, calls, report);
    }
}

/// The largest claimed staleness in microseconds. `None` unless the response has a claim for every
/// origin.
fn largest_claimed_staleness(lookup: &AnsweredLookup<'_>) -> Option<u64> {
    lookup
        .values
        .staleness
        .iter()
        .map(|claim| claim.micros)
        .collect::<Option<Vec<u64>>>()?
        .into_iter()
        .max()
}

fn check_final_read(
    answered_at_micros: u64,
    read: &FinalReadEvent,
    calls: &CallIndex<'_>,
    header: &HistoryHeader,
    groups: &mut BTreeMap<HistoryEntityKey, EntityKeyHistory>,
    report: &mut CheckerReport,
) {
    let Some(rule) = header.view(read.wanted.row.view) else {
        return;
    };
    let context = ReadContext {
        header,
        call: None,
        issued_at_micros: read.began.0,
        answered_at_micros,
        token: None,
        complete_until_micros: None,
        is_final: true,
        returned_token: None,
    };
    let key_history = groups.entry((rule.entity, read.wanted.row.key.clone())).or_default();
    check_entity_key(&context, key_history, &[(&read.wanted, &read.cells)], calls, report);
}

fn check_entity_key(
    context: &ReadContext<'_>,
    key_history: &mut EntityKeyHistory,
    returned_rows: &[(&RequestedCells, &[ReadCell])],
    calls: &CallIndex<'_>,
    report: &mut CheckerReport,
) {
    let mut returned_cells = BTreeMap::new();
    for (requested_cells, cells) in returned_rows {
        let Some(rule) = context.header.view(requested_cells.row.view) else {
            continue;
        };
        for (feature, cell) in requested_cells.features.iter().zip(*cells) {
            let cell_key = (rule.view, *feature);
            key_history.cells.entry(cell_key).or_insert_with(|| {
                let writes = key_history
                    .writes
                    .get(&rule.view)
                    .into_iter()
                    .flatten()
                    .map(|index| (*index, &calls.writes[*index]));
                CellHistory::from_writes(rule, *feature, writes, context.header)
            });
            returned_cells.insert(cell_key, (&requested_cells.row, rule, cell));
        }
    }
    let mut observed_values: Vec<ObservedValue<'_>> = Vec::with_capacity(returned_cells.len());
    for (cell_key, cell) in &mut key_history.cells {
        if let Some((row, rule, read)) = returned_cells.get(cell_key).copied() {
            observed_values.push(ObservedValue { row, feature: cell_key.1, rule, read, cell });
        }
    }
    reading::check(context, &mut observed_values, report);
}
