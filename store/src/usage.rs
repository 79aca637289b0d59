//! Counts the rows of each row set and their bytes.

use crate::index_entry::RecordLocation;
use proto::{hlc::Hlc, hourly_count::HourlyCount, time::EventTime};
use std::ops::AddAssign;

/// A number of stored rows, and the size of their records on disk. Tombstones count too, because they take
/// the same memory in the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StorageUsage {
    pub rows: u64,
    pub bytes: u64,
}

impl AddAssign for StorageUsage {
    fn add_assign(&mut self, other: Self) {
        self.rows += other.rows;
        self.bytes += other.bytes;
    }
}

impl From<RecordLocation> for StorageUsage {
    fn from(location: RecordLocation) -> Self {
        Self { rows: 1, bytes: location.length() as u64 }
    }
}

/// What an index has of one row set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RowSetContents {
    pub usage: StorageUsage,
    /// The part of the rows that are tombstones.
    pub tombstones: u64,
    /// Of all rows that the index has had since it was loaded.
    pub newest_event_time: Option<EventTime>,
}

/// The changes of a row set's rows in one shard, since the store was opened.
#[derive(Debug, Default)]
pub(crate) struct WriteActivity {
    pub(crate) last: Hlc,
    pub(crate) rows: HourlyCount,
}

impl RowSetContents {
    pub(crate) fn add(&mut self, location: RecordLocation) {
        self.usage += location.into();
        self.tombstones += u64::from(location.is_tombstone());
    }

    /// Subtracts a row that was added.
    pub(crate) fn subtract(&mut self, location: RecordLocation) {
        self.usage.rows -= 1;
        self.usage.bytes -= location.length() as u64;
        self.tombstones -= u64::from(location.is_tombstone());
    }
}
