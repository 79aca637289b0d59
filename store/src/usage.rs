//! Counts the rows of each view and their bytes.

use crate::{index_entry::IndexEntry, views::ViewNumber};
use proto::{hlc::Hlc, hourly_count::HourlyCount, time::EventTime};
use std::ops::AddAssign;

/// A number of stored rows, and the size of their records. Tombstones count too, because they take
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

/// What an index has of one view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ViewContents {
    pub usage: StorageUsage,
    /// The part of the rows that are tombstones.
    pub tombstones: u64,
    /// Of all rows that the index has had since it was loaded.
    pub newest_event_time: Option<EventTime>,
}

/// The changes of a view's rows in one shard, since the store was opened.
#[derive(Debug, Default)]
pub(crate) struct WriteActivity {
    pub(crate) last: Hlc,
    pub(crate) rows: HourlyCount,
}

/// The contents of each view in one index, by the number of the view.
#[derive(Debug, Default)]
pub(crate) struct ViewUsageTable(Vec<ViewContents>);

impl ViewUsageTable {
    pub(crate) fn add(&mut self, entry: &IndexEntry) {
        let number = usize::from(entry.view_and_event_time.view().0);
        if number >= self.0.len() {
            self.0.resize(number + 1, ViewContents::default());
        }
        let contents = &mut self.0[number];
        contents.usage += StorageUsage { rows: 1, bytes: entry.location.length() as u64 };
        if entry.location.is_tombstone() {
            contents.tombstones += 1;
        } else {
            let event_time = Some(entry.view_and_event_time.event_time());
            contents.newest_event_time = contents.newest_event_time.max(event_time);
        }
    }

    /// Subtracts an entry that was added.
    pub(crate) fn subtract(&mut self, entry: &IndexEntry) {
        let contents = &mut self.0[usize::from(entry.view_and_event_time.view().0)];
        contents.usage.rows -= 1;
        contents.usage.bytes -= entry.location.length() as u64;
        contents.tombstones -= u64::from(entry.location.is_tombstone());
    }

    /// Forgets the view that had a number. It must have no rows.
    pub(crate) fn clear(&mut self, view: ViewNumber) {
        if let Some(contents) = self.0.get_mut(usize::from(view.0)) {
            *contents = ViewContents::default();
        }
    }

    pub(crate) fn get(&self, view: ViewNumber) -> ViewContents {
        self.0.get(usize::from(view.0)).copied().unwrap_or_default()
    }

    /// Raises each of `times`, whose indexes are the numbers of views, to the newest event time in this table.
    pub(crate) fn raise_event_times(&self, times: &mut [Option<EventTime>]) {
        for (time, contents) in times.iter_mut().zip(&self.0) {
            *time = contents.newest_event_time.max(*time);
        }
    }

    /// The views that have rows.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ViewNumber, StorageUsage)> {
        let numbered = (0..).map(ViewNumber).zip(self.0.iter().map(|contents| contents.usage));
        numbered.filter(|(_, usage)| usage.rows > 0)
    }
}
