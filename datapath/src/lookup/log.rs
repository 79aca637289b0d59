//! Keeps a sample of the lookups of services with `log`, until the history takes them.
//!
//! A lookup only hands over the buffers that it no longer needs. If the history is behind, it is dropped,
//! and the history records the period as a gap.

use super::{
    EncodedResponse, FeatureSelection, assemble::GroupRows, fetch::KeyBatch, staging::StagedRows,
};
use bytes::Bytes;
use parking_lot::Mutex;
use proto::time::EventTime;
use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};
use tokio::sync::Notify;

/// What one lookup returned.
#[derive(Debug)]
pub struct LoggedLookup {
    pub service: String,
    /// The caller's name for the lookup. Empty if it gave none.
    pub request_id: String,
    /// When the lookup began. Windows, TTLs and expressions used this time.
    pub time: EventTime,
    /// When the lookup ended. It may have read writes that were made after `time`.
    pub end_time: EventTime,
    pub selection: Arc<FeatureSelection>,
    /// For each group of views in the selection.
    pub keys: Vec<LoggedKeys>,
    /// For each group, whether all rows of the response share its one row.
    pub is_shared: Vec<bool>,
    /// For each group except that of the computed features, the values as they were served. They
    /// include defaults. A matrix has rounded them afterwards.
    pub groups: Vec<GroupRows>,
    /// For each hidden input, the status of each row. Empty if all values are present.
    pub input_statuses: Vec<Bytes>,
    /// Whether defaults replaced missing values.
    pub includes_defaults: bool,
    /// Has the statuses and the staleness.
    pub response: EncodedResponse,
}

/// The key of each row of one group of views.
#[derive(Debug, Default)]
pub struct LoggedKeys {
    /// An incomplete key consists of the values that it has.
    pub keys: KeyBatch,
    /// For each row, the join keys without a value. The lowest bit stands for the first join key.
    pub null_bits: Vec<u8>,
}

impl LoggedLookup {
    fn estimate_bytes(&self) -> usize {
        let views = self.groups.iter().flat_map(|group| &group.views);
        let keys = self.keys.iter().map(|group| group.keys.total_bytes() + 12 * group.keys.len());
        let rows = views.map(|rows| size_of::<StagedRows>() + rows.estimate_encoded_bytes());
        let statuses = self.input_statuses.iter().map(Bytes::len);
        size_of::<Self>()
            + self.request_id.len()
            + self.response.message_bytes()
            + keys.chain(rows).chain(statuses).sum::<usize>()
    }
}

/// The times of the first and the last of some dropped lookups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DroppedPeriod {
    pub first: EventTime,
    pub last: EventTime,
}

/// A buffer of limited size.
#[derive(Debug)]
pub struct LookupLog {
    /// The lookups, and their bytes.
    buffer: Mutex<(Vec<LoggedLookup>, usize)>,
    max_bytes: usize,
    half_full: Notify,
    is_enabled: AtomicBool,
    /// Lookups that were sampled, and are not in the history.
    pub dropped: AtomicU64,
    /// Covers the dropped lookups for which the history has no gap yet.
    dropped_period: Mutex<Option<DroppedPeriod>>,
}

impl LookupLog {
    pub fn new(max_bytes: usize) -> Self {
        Self {
            buffer: Mutex::default(),
            max_bytes,
            half_full: Notify::new(),
            dropped: 0.into(),
            dropped_period: Mutex::default(),
            is_enabled: false.into(),
        }
    }

    /// Lookups are only logged once the region has a history.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    pub(super) fn push(&self, lookup: LoggedLookup) {
        let new_bytes = lookup.estimate_bytes();
        let (lookups, bytes) = &mut *self.buffer.lock();
        if *bytes + new_bytes > self.max_bytes {
            self.record_drop(1, DroppedPeriod { first: lookup.time, last: lookup.time });
            return;
        }
        lookups.push(lookup);
        *bytes += new_bytes;
        if *bytes > self.max_bytes / 2 {
            self.half_full.notify_one();
        }
    }

    pub async fn wait_until_half_full(&self) {
        self.half_full.notified().await;
    }

    pub fn take(&self) -> Vec<LoggedLookup> {
        mem::take(&mut *self.buffer.lock()).0
    }

    pub fn record_drop(&self, count: u64, period: DroppedPeriod) {
        self.dropped.fetch_add(count, Ordering::Relaxed);
        let mut known = self.dropped_period.lock();
        let known = known.get_or_insert(period);
        known.first = known.first.min(period.first);
        known.last = known.last.max(period.last);
    }

    /// If the caller cannot record the period as a gap, it hands it back to [`Self::record_drop`].
    pub fn take_dropped_period(&self) -> Option<DroppedPeriod> {
        self.dropped_period.lock().take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_period_covers_all_drops_since_it_was_taken() {
        let period = |first, last| DroppedPeriod {
            first: EventTime::saturating(first),
            last: EventTime::saturating(last),
        };
        let log = LookupLog::new(0);
        log.record_drop(1, period(7, 7));
        log.record_drop(2, period(3, 5));
        assert_eq!(log.take_dropped_period(), Some(period(3, 7)));
        assert_eq!(log.take_dropped_period(), None);
        assert_eq!(log.dropped.load(Ordering::Relaxed), 3);
    }
}
