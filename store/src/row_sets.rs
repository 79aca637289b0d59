//! The data of row sets that the store needs: their expiry watermarks, and the longest lateness of their events. The
//! definitions of views are in the registry.

use proto::{hlc::Hlc, id::RowSetId, time::EventTime};
use std::{collections::BTreeMap, time::Duration};

/// The policies of row sets. A removed row set keeps its watermark for ever.
#[derive(Debug, Clone, Default)]
pub(crate) struct RowSetTable(BTreeMap<RowSetId, PurgePolicy>);

/// Which rows and tombstones of a row set can be purged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PurgePolicy {
    /// Rows with an earlier event time no longer exist. [`EventTime::MAX`] if the row set was dropped.
    pub(crate) expiry_watermark: EventTime,
    /// The longest time after its event time at which a row may still arrive. If there is no limit
    /// (`None`), tombstones are never collected.
    pub(crate) longest_lateness: Option<Duration>,
}

impl PurgePolicy {
    /// Whether the event time of a tombstone allows to collect it. Its write time must allow it too.
    pub(crate) fn may_collect(self, event_time: EventTime, tombstone_watermark: Hlc) -> bool {
        let limit = |lateness| tombstone_watermark.event_time().minus(lateness);
        self.longest_lateness.is_some_and(|lateness| event_time < limit(lateness))
    }
}

impl RowSetTable {
    pub(crate) fn purge_policy(&self, row_set: RowSetId) -> PurgePolicy {
        self.0.get(&row_set).copied().unwrap_or_default()
    }

    pub(crate) fn raise_expiry_watermark(&mut self, row_set: RowSetId, watermark: EventTime) {
        let policy = self.0.entry(row_set).or_default();
        policy.expiry_watermark = policy.expiry_watermark.max(watermark);
    }

    pub(crate) fn set_longest_lateness(&mut self, row_set: RowSetId, max_late: Option<Duration>) {
        self.0.entry(row_set).or_default().longest_lateness = max_late;
    }

    /// The row sets with a policy.
    pub(crate) fn ids(&self) -> impl Iterator<Item = RowSetId> {
        self.0.keys().copied()
    }

    /// The expiry watermarks that are set, by row set.
    pub(crate) fn expiry_watermarks(&self) -> Vec<(RowSetId, EventTime)> {
        let watermarks = self.0.iter().map(|(row_set, policy)| (*row_set, policy.expiry_watermark));
        watermarks.filter(|(_, watermark)| *watermark > EventTime::default()).collect()
    }
}
