//! The rows of one batch of records: which of them must be written, what remains after an attempt,
//! and which records cannot be used. Pure.
//!
//! A deletion and the row that follows it become one change, so that no lookup sees the deletion.
//!
//! A busy key has many records in one batch, and each row of a key needs a log entry of its own. So a
//! row that another one hides completely is not written. If a row of such a key is refused, all rows
//! of the key are written in their order.
//!
//! No event hides another. Those of a key become adjacent, so that its primary adds them together. They
//! are never added up here: a batch that is read again has other bounds.

use datapath::write::{
    group::group,
    rows::RoutedRow,
    writer::{RowChange, RowWrite, WriteContent, WritePart, is_older_upsert_error},
};
use hashbrown::{HashTable, hash_table::Entry};
use proto::{
    cell_list::CellList,
    id::RowSetId,
    reason::{ErrorReason, RequestError},
    version::{ChangelogPosition, OrderBy},
};
use replication::{deduplication::WriteReceipt, write::WriteOutcome};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, HashSet},
    time::Duration,
};

/// A source stops after this many successive records that cannot be used. A wrong schema would
/// otherwise turn the whole topic into dead letters.
pub const MAX_CONSECUTIVE_REJECTIONS: usize = 100;

/// The change that one record makes in one view.
#[derive(Debug, Clone)]
pub struct RecordChange {
    /// The index of the record in its batch.
    pub record: usize,
    /// How the view decides which write wins.
    pub order: OrderBy,
    pub row: RoutedRow,
}

impl RecordChange {
    /// The change with its position, if it deletes the row.
    pub(super) fn deletion(&self) -> Option<&RowWrite> {
        self.row.row.content.as_row().filter(|write| write.change == RowChange::Delete)
    }

    fn is_new_upsert(&self) -> bool {
        self.row.row.content.as_row().is_some_and(|write| write.is_new_upsert)
    }

    /// See [`RowWrite::is_new_upsert`].
    pub(super) fn set_new_upsert(&mut self, is_new_upsert: bool) {
        if let WriteContent::Row(write) = &mut self.row.row.content {
            write.is_new_upsert = is_new_upsert;
        }
    }

    /// The hash of the key and the view.
    pub(super) fn hash(&self) -> u64 {
        self.row.row.hash.with_row_set(self.row.row.row_set)
    }
}

/// A record that a view refuses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordRefusal {
    pub view: RowSetId,
    pub error: RequestError,
}

/// The refused records of a batch, by their index. If several views refuse a record, the first
/// refusal counts.
pub type RefusalMap = BTreeMap<usize, RecordRefusal>;

/// The origin of a row that is written.
struct RowOrigin {
    /// The index of the record in its batch.
    record: usize,
    view: RowSetId,
    /// The hash of the key and the view.
    hash: u64,
    /// Whether the row stands for a deletion too.
    is_replacement: bool,
    is_event: bool,
}

/// Rows that a view has accepted and does not serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UnservedRows {
    /// The view has a newer event, or a later deletion.
    pub superseded: u64,
    /// They were older than the view's ttl when they arrived.
    pub expired: u64,
    /// An erasure blocks their keys.
    #[serde(default)]
    pub erased: u64,
    /// Their stream already had events with the same ids.
    #[serde(default)]
    pub duplicates: u64,
}

impl std::ops::AddAssign for UnservedRows {
    fn add_assign(&mut self, other: Self) {
        self.superseded += other.superseded;
        self.expired += other.expired;
        self.erased += other.erased;
        self.duplicates += other.duplicates;
    }
}

/// Rows that are written under one request id.
pub struct PendingWrite {
    /// The origin of each row, by the row's number.
    origins: Vec<RowOrigin>,
    /// The parts to send next. A repeated part keeps its number.
    parts: Vec<WritePart>,
    /// Whether an attempt with an unknown outcome may still write rows.
    may_be_written: bool,
    /// The hashes of keys with a row that is not written, because another one hides it.
    with_hidden_rows: HashSet<u64>,
    /// All changes of the keys in `with_hidden_rows`.
    changes_with_hidden_rows: Vec<RecordChange>,
    /// The hashes in `with_hidden_rows` with a row that was refused.
    uncovered: HashSet<u64>,
    /// The indexes of the records that are older than the `max_late` of a view.
    late_records: Vec<usize>,
    pub unserved: UnservedRows,
}

/// What to do after an attempt to write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// Every row was written or refused.
    Complete,
    /// Retry the remaining parts under the same request id.
    Retry { after: Duration, error: RequestError },
    /// Retry the remaining parts under a new request id, since the present one has expired. No later
    /// batch was sent, so the order of writes stays the same.
    RetryWithNewId,
    /// Another node reads the partition now.
    Fenced,
}

/// The pause before an attempt is repeated, unless the response says otherwise.
const REPEAT_AFTER: Duration = Duration::from_millis(100);

impl PendingWrite {
    /// Prepares changes, in the order of their records.
    pub fn new(mut changes: Vec<RecordChange>) -> Self {
        if changes.first().is_some_and(|first| first.row.row.content.is_event()) {
            changes.sort_by_cached_key(RecordChange::hash);
            return Self::for_rows(changes);
        }
        let hidden = hide_rows(&changes);
        let mut changes_with_hidden_rows = Vec::new();
        if !hidden.keys.is_empty() {
            let has_hidden_rows = |change: &&RecordChange| hidden.keys.contains(&change.hash());
            changes_with_hidden_rows.extend(changes.iter().filter(has_hidden_rows).cloned());
            let mut fates = hidden.fates.into_iter();
            changes.retain_mut(|change| match fates.next().expect("each change has one") {
                ChangeFate::Written => true,
                ChangeFate::Hidden => false,
                ChangeFate::JoinedWithDeletion(position) => {
                    let row = &mut change.row.row;
                    let cells = row.content.cells().expect("only rows join a deletion");
                    let change = RowChange::Replace(cells.clone());
                    row.content =
                        WriteContent::Row(RowWrite { change, position, is_new_upsert: false });
                    true
                }
            });
        }
        Self {
            with_hidden_rows: hidden.keys,
            changes_with_hidden_rows,
            unserved: UnservedRows { superseded: hidden.late_count, ..UnservedRows::default() },
            ..Self::for_rows(changes)
        }
    }

    fn for_rows(changes: Vec<RecordChange>) -> Self {
        let mut origins = Vec::with_capacity(changes.len());
        let to_row = |mut change: RecordChange| {
            change.row.row.row = origins.len() as u32;
            origins.push(RowOrigin {
                record: change.record,
                view: change.row.row.row_set,
                hash: change.hash(),
                is_event: change.row.row.content.is_event(),
                is_replacement: matches!(
                    change.row.row.content.change(),
                    Some(RowChange::Replace(_))
                ),
            });
            change.row
        };
        let rows = changes.into_iter().map(to_row).collect();
        Self {
            origins,
            parts: group(rows),
            may_be_written: false,
            with_hidden_rows: HashSet::new(),
            changes_with_hidden_rows: Vec::new(),
            uncovered: HashSet::new(),
            late_records: Vec::new(),
            unserved: UnservedRows::default(),
        }
    }

    /// After this write: all rows of the keys of which a refused row may have hidden others.
    pub fn superseded_rows_to_resend(self) -> Option<Self> {
        let mut changes = self.changes_with_hidden_rows;
        changes.retain(|change| self.uncovered.contains(&change.hash()));
        changes.iter_mut().for_each(|change| change.set_new_upsert(false));
        (!changes.is_empty()).then(|| Self::for_rows(changes))
    }

    /// Whether an earlier attempt may still write rows. Then no other reader may start, because its
    /// rows could reach their shards first.
    pub const fn may_be_written(&self) -> bool {
        self.may_be_written
    }

    /// The parts to send next.
    pub fn parts(&self) -> &[WritePart] {
        &self.parts
    }

    /// The indexes of the records that were not written because of a view's `max_late`.
    pub fn late_records(&self) -> &[usize] {
        &self.late_records
    }

    /// Takes the parts to send. Their outcomes go to [`Self::record_outcomes`].
    pub fn take_parts(&mut self) -> Vec<WritePart> {
        std::mem::take(&mut self.parts)
    }

    /// Records the outcomes of the parts that were sent, and adds refused rows to `refusals`.
    pub fn record_outcomes(
        &mut self,
        sent: &[WritePart],
        outcomes: Vec<WriteOutcome>,
        refusals: &mut RefusalMap,
    ) -> AttemptOutcome {
        let mut next = AttemptOutcome::Complete;
        let mut outcomes = outcomes.into_iter();
        for part in sent {
            // A missing outcome is an unknown outcome.
            match outcomes.next().unwrap_or(WriteOutcome::Unknown) {
                WriteOutcome::Written { receipt: WriteReceipt { outcome, .. }, .. } => {
                    self.unserved.superseded += u64::from(outcome.superseded);
                    self.unserved.expired += u64::from(outcome.expired);
                    self.unserved.erased += u64::from(outcome.erased);
                    self.unserved.duplicates += u64::from(outcome.duplicates);
                    for rejection in outcome.rejected {
                        self.refuse_row(rejection.row, rejection.error, refusals);
                    }
                }
                WriteOutcome::Refused { error, .. }
                    if error.reason == ErrorReason::TooLarge && part.rows.len() == 1 =>
                {
                    self.refuse_row(part.rows[0].row, error, refusals);
                }
                WriteOutcome::Refused { error, retry_after } => {
                    next = next.combine(AttemptOutcome::for_refused_part(error, retry_after));
                    self.parts.push(part.clone());
                }
                WriteOutcome::Unknown => {
                    self.may_be_written = true;
                    let message = "the rows were not acknowledged in time";
                    let error = RequestError::new(ErrorReason::Deadline, message);
                    let after = Duration::ZERO;
                    next = next.combine(AttemptOutcome::Retry { after, error });
                    self.parts.push(part.clone());
                }
            }
        }
        next
    }

    fn refuse_row(&mut self, row: u32, error: RequestError, refusals: &mut RefusalMap) {
        let Some(origin) = self.origins.get(row as usize) else {
            return;
        };
        // The view's `max_late` excludes the row. A topic may have many such records, and nothing is
        // wrong with them. But an event from before its stream's cutoff is missing until it is loaded.
        if error.reason == ErrorReason::EventTimeTooOld && !origin.is_event {
            self.late_records.push(origin.record);
            if origin.is_replacement {
                self.uncovered.insert(origin.hash);
            }
            return;
        }
        // An older upsert was written, and the rows that it hides are older still.
        if self.with_hidden_rows.contains(&origin.hash) && !is_older_upsert_error(&error) {
            self.uncovered.insert(origin.hash);
        }
        let refusal = RecordRefusal { view: origin.view, error };
        refusals.entry(origin.record).or_insert(refusal);
    }
}

impl AttemptOutcome {
    fn for_refused_part(error: RequestError, retry_after: Option<Duration>) -> Self {
        match error.reason {
            ErrorReason::RevisionChanged => Self::Fenced,
            ErrorReason::RequestIdExpired => Self::RetryWithNewId,
            _ => Self::Retry { after: retry_after.unwrap_or(REPEAT_AFTER), error },
        }
    }

    /// Combines the decisions about two parts of one request.
    fn combine(self, other: Self) -> Self {
        match (self, other) {
            (Self::Fenced, _) | (_, Self::Fenced) => Self::Fenced,
            (Self::RetryWithNewId, _) | (_, Self::RetryWithNewId) => Self::RetryWithNewId,
            (Self::Retry { after, error }, Self::Retry { after: other, .. }) => {
                Self::Retry { after: after.max(other), error }
            }
            (repeat @ Self::Retry { .. }, Self::Complete)
            | (Self::Complete, repeat @ Self::Retry { .. }) => repeat,
            (Self::Complete, Self::Complete) => Self::Complete,
        }
    }
}

/// What becomes of a change.
#[derive(Clone, Copy)]
enum ChangeFate {
    Written,
    Hidden,
    /// It is written together with the deletion at this position.
    JoinedWithDeletion(Option<ChangelogPosition>),
}

/// The changes of a batch that need not be written.
struct HiddenRows {
    /// The fate of each change.
    fates: Vec<ChangeFate>,
    /// The hashes of the keys with a hidden change.
    keys: HashSet<u64>,
    /// How many changes are hidden by an earlier record with a newer event.
    late_count: u64,
}

/// Finds out for each change whether it must be written. Compares each one only with the last one of
/// its key that must be written. That covers successive updates of a key.
fn hide_rows(changes: &[RecordChange]) -> HiddenRows {
    let mut fates = vec![ChangeFate::Written; changes.len()];
    let mut keys = HashSet::new();
    let mut late_count = 0;
    let mut last_by_hash: HashTable<(u64, usize)> = HashTable::with_capacity(changes.len());
    for (index, change) in changes.iter().enumerate() {
        let hash = change.hash();
        let entry = last_by_hash.entry(hash, |(other, _)| *other == hash, |(hash, _)| *hash);
        if let Entry::Occupied(last) = &entry {
            let (_, last) = *last.get();
            match compare(&changes[last], change) {
                Coverage::Neither => {}
                Coverage::LaterHidesEarlier => {
                    keys.insert(hash);
                    fates[index] = match (changes[last].deletion(), change.deletion()) {
                        (_, Some(_)) => ChangeFate::Written,
                        (Some(earlier), None) => ChangeFate::JoinedWithDeletion(earlier.position),
                        (None, None) => fates[last],
                    };
                    fates[last] = ChangeFate::Hidden;
                }
                Coverage::EarlierHidesLater => {
                    keys.insert(hash);
                    fates[index] = ChangeFate::Hidden;
                    late_count += 1;
                    continue;
                }
            }
        }
        entry.insert((hash, index));
    }
    HiddenRows { fates, keys, late_count }
}

/// Which of two changes of one row has no effect.
enum Coverage {
    LaterHidesEarlier,
    EarlierHidesLater,
    Neither,
}

fn compare(earlier: &RecordChange, later: &RecordChange) -> Coverage {
    if earlier.row.row.key != later.row.row.key {
        // The hashes of two keys collided.
        return Coverage::Neither;
    }
    // Offsets order a deletion, whatever its event time.
    let (Some(earlier_cells), Some(later_cells)) =
        (earlier.row.row.content.cells(), later.row.row.content.cells())
    else {
        return Coverage::LaterHidesEarlier;
    };
    let is_newer = match (earlier.order, earlier.row.row.event_time, later.row.row.event_time) {
        // Write times increase in the order of the rows.
        (OrderBy::WriteTime, _, _) | (OrderBy::EventTime, None, None) => true,
        (OrderBy::EventTime, Some(earlier), Some(later)) => later >= earlier,
        // The primary dates one of them.
        (OrderBy::EventTime, _, _) => return Coverage::Neither,
    };
    let (winner, loser) =
        if is_newer { (later_cells, earlier_cells) } else { (earlier_cells, later_cells) };
    match (covers(winner, loser), is_newer) {
        (true, true) => Coverage::LaterHidesEarlier,
        // The primary must see an upsert to report it.
        (true, false) if !later.is_new_upsert() => Coverage::EarlierHidesLater,
        (true, false) | (false, _) => Coverage::Neither,
    }
}

/// Whether newer cells leave none of the older ones. Both are in the order of the features' ids.
fn covers(newer: &CellList, older: &CellList) -> bool {
    let mut newer = newer.iter();
    older.iter().all(|(feature, _)| newer.any(|(other, _)| other == feature))
}

/// Counts successive records that cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ConsecutiveRejections(usize);

impl ConsecutiveRejections {
    /// Continues the count with a batch. Returns the index of the first record of the run in this
    /// batch if the source must stop: this record and those after it are read again later. Records
    /// that change nothing do not count, and neither do the first `accepted` ones.
    pub fn continue_with(&mut self, results: &[RecordResult], accepted: usize) -> Option<usize> {
        let mut first_of_run = 0;
        for (index, result) in results.iter().enumerate() {
            if index < accepted {
                first_of_run = index + 1;
                continue;
            }
            match result {
                RecordResult::Written | RecordResult::Deleted => {
                    self.0 = 0;
                    first_of_run = index + 1;
                }
                RecordResult::Refused => self.0 += 1,
                RecordResult::Skipped => {}
            }
            if self.0 >= MAX_CONSECUTIVE_REJECTIONS {
                return Some(first_of_run);
            }
        }
        None
    }
}

/// What became of a record, in all views together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordResult {
    /// It changes nothing.
    Skipped,
    /// It deleted a row.
    Deleted,
    /// It set features of a row, unless it is older than what the view has.
    Written,
    /// It cannot be used.
    Refused,
}

impl RecordResult {
    pub const ALL: [Self; 4] = [Self::Skipped, Self::Deleted, Self::Written, Self::Refused];

    /// The label in metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Skipped => "skipped",
            Self::Deleted => "deleted",
            Self::Written => "written",
            Self::Refused => "refused",
        }
    }
}

#[cfg(test)]
mod tests;
