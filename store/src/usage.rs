//! Counts the rows of each view and their bytes.

use crate::{index_entry::IndexEntry, views::ViewNumber};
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

/// The usage of each view in one index, by the number of the view.
#[derive(Debug, Default)]
pub(crate) struct ViewUsageTable(Vec<StorageUsage>);

impl ViewUsageTable {
    pub(crate) fn add(&mut self, entry: &IndexEntry) {
        let number = usize::from(entry.view_and_event_time.view().0);
        if number >= self.0.len() {
            self.0.resize(number + 1, StorageUsage::default());
        }
        self.0[number].rows += 1;
        self.0[number].bytes += entry.location.length() as u64;
    }

    /// Subtracts an entry that was added.
    pub(crate) fn subtract(&mut self, entry: &IndexEntry) {
        let usage = &mut self.0[usize::from(entry.view_and_event_time.view().0)];
        usage.rows -= 1;
        usage.bytes -= entry.location.length() as u64;
    }

    /// The views that have rows.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ViewNumber, StorageUsage)> {
        let numbered = (0..).map(ViewNumber).zip(self.0.iter().copied());
        numbered.filter(|(_, usage)| usage.rows > 0)
    }
}
