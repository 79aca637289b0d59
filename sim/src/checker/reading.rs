//! Checks one read of the views of an entity key: a state of the shard must exist that explains all
//! returned values.

use super::{
    cell::{CellHistory, CellWriteId},
    report::{CheckerReport, Invariant},
    token::ObservedPositions,
    write_order::{CellWrite, WrittenContent},
};
use crate::history::{
    CallId, HistoryHeader, HistoryOrderBy, ReadCell, ReadCellStatus, RowKey, ViewRule,
};
use proto::{id::FeatureId, value::TypedValue};
use std::{collections::BTreeSet, rc::Rc};

/// Why a read must contain a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadConstraint {
    Token,
    EarlierRead,
    ClaimedStaleness,
    FinalRead,
    SameWrite,
    AcknowledgedBefore,
}

/// The properties of a read that apply to all its values.
#[derive(Debug)]
pub struct ReadContext<'a> {
    pub header: &'a HistoryHeader,
    pub call: Option<CallId>,
    pub issued_at_micros: u64,
    pub answered_at_micros: u64,
    /// The token of the lookup; `None` if the response may miss writes that it covers.
    pub token: Option<Rc<ObservedPositions>>,
    /// The response must contain everything that was acknowledged up to this time, because of its
    /// claimed staleness.
    pub complete_until_micros: Option<u64>,
    /// Whether this is a final read.
    pub is_final: bool,
    /// The token that the response returned.
    pub returned_token: Option<Rc<ObservedPositions>>,
}

/// One returned value, with the history of its cell.
#[derive(Debug)]
pub struct ObservedValue<'a> {
    pub row: &'a RowKey,
    pub feature: FeatureId,
    pub rule: &'a ViewRule,
    pub read: &'a ReadCell,
    pub cell: &'a mut CellHistory,
}

/// What can explain a value: a write, or that the cell was never written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Explanation {
    Write(CellWriteId),
    NeverWritten,
}

/// A returned value with the explanations that are still possible.
struct ExplainedValue<'a, 'b> {
    value: &'b mut ObservedValue<'a>,
    explanations: Vec<Explanation>,
}

/// Checks the values of one read together.
pub fn check(
    context: &ReadContext<'_>,
    values: &mut [ObservedValue<'_>],
    report: &mut CheckerReport,
) {
    let mut explained_values = Vec::with_capacity(values.len());
    for value in values {
        report.counts.values += 1;
        if value.read.status == ReadCellStatus::Unavailable {
            check_unavailable(context, value, report);
            continue;
        }
        let Some(explanations) = find_explanations(context, value, report) else {
            continue;
        };
        if let Some(explanations) = apply_constraints(context, value, explanations, report) {
            explained_values.push(ExplainedValue { value, explanations });
        }
    }
    propagate_certain_writes(context, &mut explained_values, report);
    record_observations(context, explained_values);
}

fn check_unavailable(
    context: &ReadContext<'_>,
    observed: &ObservedValue<'_>,
    report: &mut CheckerReport,
) {
    report.counts.unavailable += 1;
    if context.is_final {
        report_violation(
            &[Invariant::AvailableAfterHealing],
            context,
            observed,
            "the value must be available after all faults were healed",
            report,
        );
    }
}

/// Returns the explanations of a value on its own, or reports a violation if there is none.
fn find_explanations(
    context: &ReadContext<'_>,
    observed: &ObservedValue<'_>,
    report: &mut CheckerReport,
) -> Option<Vec<Explanation>> {
    let matching_writes = find_matching_writes(context, observed);
    if observed.read.status == ReadCellStatus::NotFound {
        let mut explanations = matching_writes;
        explanations.push(Explanation::NeverWritten);
        return Some(explanations);
    }
    if matching_writes.is_empty() {
        let message = match observed.read.status {
            ReadCellStatus::OutsideMaxAge => "no client had written to this cell",
            _ => "no client had written this value",
        };
        report_violation(&[Invariant::NoInventedData], context, observed, message, report);
        return None;
    }
    let is_possible_at_this_age = |explanation: &Explanation| match explanation {
        Explanation::Write(id) => can_have_status(context, observed, observed.cell.write(*id)),
        Explanation::NeverWritten => true,
    };
    let explanations: Vec<Explanation> =
        matching_writes.into_iter().filter(is_possible_at_this_age).collect();
    if explanations.is_empty() {
        match observed.read.status {
            ReadCellStatus::OutsideMaxAge => {
                report_violation(
                    &[Invariant::OneStatusPerValue],
                    context,
                    observed,
                    "no write of the cell is past its TTL",
                    report,
                );
            }
            _ => report_violation(
                &[Invariant::NoExpiredValues],
                context,
                observed,
                "the value is past its TTL",
                report,
            ),
        }
        return None;
    }
    Some(explanations)
}

/// Returns the writes that were sent before the response arrived and wrote what was read.
fn find_matching_writes(
    context: &ReadContext<'_>,
    observed: &ObservedValue<'_>,
) -> Vec<Explanation> {
    let cell = &observed.cell;
    let candidates: Vec<CellWriteId> = match (observed.read.status, &observed.read.value) {
        (ReadCellStatus::Present, Some(value)) => {
            cell.writes_with_content(&WrittenContent::Value(value.clone())).to_vec()
        }
        (ReadCellStatus::NullValue, _) => cell.writes_with_content(&WrittenContent::Null).to_vec(),
        (ReadCellStatus::NotFound, _) => {
            cell.writes_with_content(&WrittenContent::Deleted).to_vec()
        }
        (ReadCellStatus::OutsideMaxAge, _) => cell.writes_with_any_value().collect(),
        (ReadCellStatus::Present, None) | (ReadCellStatus::Unavailable, _) => Vec::new(),
    };
    let has_event_time = |write: &CellWrite| match (
        observed.read.status,
        observed.rule.order_by,
        observed.read.event_time,
    ) {
        // The time of a missing value and the write time of a value say nothing about the
        // client's event time.
        (ReadCellStatus::NotFound, ..) | (_, HistoryOrderBy::WriteTime, _) | (.., None) => true,
        (_, HistoryOrderBy::EventTime, Some(time)) => write.order_micros == time.micros(),
    };
    let is_match = |id: &CellWriteId| {
        let write = cell.write(*id);
        write.issued_at_micros <= context.answered_at_micros && has_event_time(write)
    };
    candidates.into_iter().filter(is_match).map(Explanation::Write).collect()
}

/// Whether a value of this write can have the status that was read, for any time that the gateway's
/// clock may have shown.
fn can_have_status(
    context: &ReadContext<'_>,
    observed: &ObservedValue<'_>,
    write: &CellWrite,
) -> bool {
    let (earliest, latest) = context.wall_clock_range();
    let expiry_times = match (observed.rule.order_by, observed.read.event_time) {
        (HistoryOrderBy::WriteTime, Some(write_time)) => (write_time.micros(), write_time.micros()),
        _ => write.ttl_start_range,
    };
    match (observed.rule.ttl, observed.read.status) {
        (None, status) => status != ReadCellStatus::OutsideMaxAge,
        (Some(ttl), ReadCellStatus::OutsideMaxAge) => expiry_times.0.saturating_add(ttl) < latest,
        (Some(ttl), _) => expiry_times.1.saturating_add(ttl) >= earliest,
    }
}

impl ReadContext<'_> {
    /// The earliest and the latest wall clock time at which the gateway may have compared the
    /// values of this read with the TTL.
    fn wall_clock_range(&self) -> (u64, u64) {
        let wall = |time: u64| self.header.wall_at_start.saturating_add(time);
        let error = self.header.clock_error;
        (
            wall(self.issued_at_micros).saturating_sub(error),
            wall(self.answered_at_micros).saturating_add(error),
        )
    }
}

/// Removes the explanations that contradict the writes that the read must contain. Reports a
/// violation and returns `None` if no explanation remains.
fn apply_constraints(
    context: &ReadContext<'_>,
    observed: &ObservedValue<'_>,
    explanations: Vec<Explanation>,
    report: &mut CheckerReport,
) -> Option<Vec<Explanation>> {
    let cell = &observed.cell;
    let token = context.token.as_deref();
    let required_writes = [
        (
            ReadConstraint::Token,
            token.and_then(|token| cell.latest_covered_by(token, context.answered_at_micros)),
        ),
        (ReadConstraint::EarlierRead, token.and_then(|token| cell.latest_observed_by(token))),
        (
            ReadConstraint::ClaimedStaleness,
            context.complete_until_micros.and_then(|until| cell.latest_acknowledged_by(until)),
        ),
        (
            ReadConstraint::FinalRead,
            context
                .is_final
                .then(|| cell.latest_acknowledged_by(context.issued_at_micros))
                .flatten(),
        ),
    ];
    let mut explanations = explanations;
    report.counts.bounded_values +=
        usize::from(required_writes.iter().any(|(_, write)| write.is_some()));
    for (constraint, required) in required_writes {
        let Some(required) = required else { continue };
        explanations =
            keep_compatible(context, observed, explanations, constraint, required, report)?;
    }
    Some(explanations)
}

fn keep_compatible(
    context: &ReadContext<'_>,
    observed: &ObservedValue<'_>,
    explanations: Vec<Explanation>,
    constraint: ReadConstraint,
    required: CellWriteId,
    report: &mut CheckerReport,
) -> Option<Vec<Explanation>> {
    let required_write = observed.cell.write(required);
    let is_compatible = |explanation: &Explanation| match explanation {
        Explanation::Write(id) => {
            observed.cell.order_rule.can_show(observed.cell.write(*id), required_write)
        }
        // If the required write is a deletion, that deletion or a later one is the explanation.
        Explanation::NeverWritten => can_be_purged(context, observed.rule, required_write),
    };
    let compatible: Vec<Explanation> = explanations.into_iter().filter(is_compatible).collect();
    if compatible.is_empty() {
        report_missing_write(context, observed, constraint, required_write, report);
        return None;
    }
    Some(compatible)
}

/// Whether the row of `write` may be deleted because it is below the view's expiry watermark. The
/// watermark is at least the TTL and the grace period in the past.
fn can_be_purged(context: &ReadContext<'_>, rule: &ViewRule, write: &CellWrite) -> bool {
    let (Some(ttl), Some(grace)) = (rule.ttl, rule.purge_after) else {
        return false;
    };
    write.ttl_start_range.0.saturating_add(ttl).saturating_add(grace) < context.wall_clock_range().1
}

fn report_missing_write(
    context: &ReadContext<'_>,
    observed: &ObservedValue<'_>,
    constraint: ReadConstraint,
    required_write: &CellWrite,
    report: &mut CheckerReport,
) {
    let (invariant, reason) = match constraint {
        ReadConstraint::Token => (Invariant::ReadYourWrites, "its token covers"),
        ReadConstraint::EarlierRead => {
            (Invariant::MonotonicReads, "an earlier read, whose token it carries, showed")
        }
        ReadConstraint::ClaimedStaleness => {
            (Invariant::StalenessIsUpperBound, "the claimed staleness includes")
        }
        ReadConstraint::FinalRead => (Invariant::NoLostWrites, "a final read must return"),
        ReadConstraint::SameWrite => {
            (Invariant::NoInventedData, "another value of this read comes from the same write as")
        }
        ReadConstraint::AcknowledgedBefore => (
            Invariant::NoLostWrites,
            "the write that this read returns was sent after the acknowledgement of",
        ),
    };
    let mut violated = vec![invariant];
    match (observed.read.status, &required_write.content) {
        (ReadCellStatus::NotFound, _) => violated.push(Invariant::OneStatusPerValue),
        (_, WrittenContent::Deleted) => violated.push(Invariant::NoResurrectedData),
        (_, WrittenContent::Null | WrittenContent::Value(_)) => {}
    }
    let reason = format!("{reason} {}", describe_write(required_write, observed));
    report_violation(&violated, context, observed, &reason, report);
}

/// Applies what one value proves to the other values. If the state certainly contains a write, it
/// also contains the rest of that write's row and, with one region, everything that was
/// acknowledged before the write was sent.
fn propagate_certain_writes(
    context: &ReadContext<'_>,
    explained_values: &mut Vec<ExplainedValue<'_, '_>>,
    report: &mut CheckerReport,
) {
    let mut processed = BTreeSet::new();
    loop {
        let certain_writes =
            explained_values.iter().filter_map(|open| match open.explanations[..] {
                [Explanation::Write(id)] => {
                    let write = open.value.cell.write(id);
                    Some((write.write_index, write.issued_at_micros))
                }
                _ => None,
            });
        let Some(next) =
            certain_writes.collect::<BTreeSet<_>>().difference(&processed).next().copied()
        else {
            return;
        };
        processed.insert(next);
        explained_values
            .retain_mut(|open| apply_certain_write(context, open, next.0, next.1, report));
    }
}

fn apply_certain_write(
    context: &ReadContext<'_>,
    explained: &mut ExplainedValue<'_, '_>,
    write_index: usize,
    issued_at_micros: u64,
    report: &mut CheckerReport,
) -> bool {
    let latest_earlier_micros =
        issued_at_micros.checked_sub(1).filter(|_| context.header.regions <= 1);
    let required_writes = [
        (ReadConstraint::SameWrite, explained.value.cell.find_write(write_index)),
        (
            ReadConstraint::AcknowledgedBefore,
            latest_earlier_micros
                .and_then(|until| explained.value.cell.latest_acknowledged_by(until)),
        ),
    ];
    for (constraint, required) in required_writes {
        let Some(required) = required else { continue };
        let explanations = std::mem::take(&mut explained.explanations);
        match keep_compatible(context, explained.value, explanations, constraint, required, report)
        {
            Some(explanations) => explained.explanations = explanations,
            None => return false,
        }
    }
    true
}

/// Records the writes that later reads with this read's token must contain. Every remaining
/// explanation may be true, so the earliest one is recorded.
fn record_observations(context: &ReadContext<'_>, explained_values: Vec<ExplainedValue<'_, '_>>) {
    let Some(token) = &context.returned_token else {
        return;
    };
    for ExplainedValue { value: observed, explanations } in explained_values {
        let ids = explanations.iter().map(|explanation| match explanation {
            Explanation::Write(id) => Some(*id),
            Explanation::NeverWritten => None,
        });
        // Writes are sorted from latest to earliest, so the earliest has the largest index.
        if let Some(earliest) =
            ids.collect::<Option<Vec<_>>>().and_then(|ids| ids.into_iter().max())
        {
            observed.cell.record_observation(earliest, token);
        }
    }
}

fn report_violation(
    violated: &[Invariant],
    context: &ReadContext<'_>,
    observed: &ObservedValue<'_>,
    reason: &str,
    report: &mut CheckerReport,
) {
    let read = &observed.read;
    let value = match &read.value {
        Some(value) => describe_content(&WrittenContent::Value(value.clone()), observed),
        None => String::new(),
    };
    let time = read.event_time.map_or(String::new(), |time| format!(" of {}", time.micros()));
    let message = format!(
        "{} feature {} was read as {:?} {value}{time}, but {reason}",
        observed.row, observed.feature, read.status
    );
    report.add(violated, context.answered_at_micros, context.call, message);
}

fn describe_write(write: &CellWrite, observed: &ObservedValue<'_>) -> String {
    let content = describe_content(&write.content, observed);
    format!("{content} of {} (write sent at {} us)", write.order_micros, write.issued_at_micros)
}

fn describe_content(content: &WrittenContent, observed: &ObservedValue<'_>) -> String {
    match content {
        WrittenContent::Deleted => "a deletion".to_owned(),
        WrittenContent::Null => "null".to_owned(),
        WrittenContent::Value(value) => {
            let ty = observed.rule.columns[usize::from(observed.feature.0)].ty;
            TypedValue::decode(ty, value.as_slice())
                .map_or_else(|_| value.to_string(), |value| format!("{value:?}"))
        }
    }
}
