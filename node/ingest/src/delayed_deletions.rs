//! Delays deletions for a moment, in case their row follows in the next batch. Pure.
//!
//! Flink sends a deletion before each update of some queries. Both become one change if they are in one
//! batch, so that no lookup finds the row missing. Other rows do not wait for a delayed deletion, but the
//! checkpoint does.

use super::{batch::RecordChange, decoder::DecodedBatch};
use crate::topic::TopicRecord;
use std::collections::{BTreeSet, HashSet};

/// How long a deletion waits for its row. A producer may send the two in different requests.
const DELAY_MICROS: u64 = 1_000_000;
/// A deletion also stops waiting after this many further offsets. That limits how many are delayed.
const DELAY_OFFSETS: u64 = 1_000;

/// The deletions of one partition that are read and not written, in the order of their offsets.
#[derive(Default)]
pub struct DelayedDeletions(Vec<DelayedRecord>);

struct DelayedRecord {
    record: TopicRecord,
    /// Its deletion in each view.
    changes: Vec<RecordChange>,
    until_micros: u64,
}

/// The records that a batch has exchanged with [`DelayedDeletions`].
#[derive(Default)]
pub struct DeletionExchange {
    /// The indexes of the batch's records that are delayed now.
    pub delayed: BTreeSet<usize>,
    /// Earlier records that are written with the batch. Their indexes follow those of its own records.
    pub released: Vec<TopicRecord>,
}

impl DelayedDeletions {
    /// The offset of the oldest deletion. The checkpoint must not pass it.
    pub fn first_offset(&self) -> Option<u64> {
        self.0.first().map(|delayed| delayed.record.offset)
    }

    /// The monotonic time at which the oldest deletion has waited long enough.
    pub fn deadline_micros(&self) -> Option<u64> {
        self.0.first().map(|delayed| delayed.until_micros)
    }

    /// Takes the deletions that no row follows out of a batch. Puts those in front of it that have waited
    /// long enough, or whose key it writes.
    pub fn exchange(
        &mut self,
        records: &[TopicRecord],
        batch: &mut DecodedBatch,
        now_micros: u64,
    ) -> DeletionExchange {
        let is_deletion = |change: &RecordChange| change.deletion().is_some();
        if self.0.is_empty() && !batch.changes.iter().any(is_deletion) {
            return DeletionExchange::default();
        }
        let first_delayed_offset =
            records.last().map_or(0, |last| last.offset.saturating_sub(DELAY_OFFSETS));
        let mut written_keys = HashSet::new();
        let mut exchange = DeletionExchange::default();
        let mut new_records = Vec::new();
        for changes in batch.changes.chunk_by(|one, next| one.record == next.record).rev() {
            let index = changes[0].record;
            let can_wait = |change| is_deletion(change) && !written_keys.contains(&change.hash());
            if changes.iter().all(can_wait)
                && records[index].offset >= first_delayed_offset
                && !batch.refusals.contains_key(&index)
            {
                exchange.delayed.insert(index);
                new_records.push(DelayedRecord {
                    record: records[index].clone(),
                    changes: changes.to_vec(),
                    until_micros: now_micros + DELAY_MICROS,
                });
            } else {
                written_keys.extend(changes.iter().map(RecordChange::hash));
            }
        }
        batch.changes.retain(|change| !exchange.delayed.contains(&change.record));
        let is_due = |delayed: &mut DelayedRecord| {
            delayed.until_micros <= now_micros
                || delayed.record.offset < first_delayed_offset
                || delayed.changes.iter().any(|change| written_keys.contains(&change.hash()))
        };
        let mut released_changes = Vec::new();
        for delayed in self.0.extract_if(.., is_due) {
            let record = records.len() + exchange.released.len();
            released_changes.extend(
                delayed.changes.into_iter().map(|change| RecordChange { record, ..change }),
            );
            exchange.released.push(delayed.record);
        }
        batch.changes.splice(..0, released_changes);
        self.0.extend(new_records.into_iter().rev());
        exchange
    }
}
