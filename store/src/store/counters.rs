//! Counters of the store's work since it was opened. They are updated once per batch.

use crate::{disk::IoBytes, store::Store};
use std::sync::atomic::{AtomicU64, Ordering};

/// The counters as threads update them.
#[derive(Debug, Default)]
pub(crate) struct AtomicStoreCounters {
    rows_from_memory: AtomicU64,
    rows_from_page_cache: AtomicU64,
    rows_from_disk: AtomicU64,
    rows_absent: AtomicU64,
    compacted_bytes: AtomicU64,
}

/// The work of a store since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreCounters {
    /// Rows read from the store's row cache.
    pub rows_from_memory: u64,
    /// Rows read from the system's page cache.
    pub rows_from_page_cache: u64,
    /// Rows for which a read waited for the device.
    pub rows_from_disk: u64,
    /// Rows that the index does not contain.
    pub rows_absent: u64,
    /// Bytes of live records that compaction copied out of mostly dead segments.
    pub compacted_bytes: u64,
    /// Rows that the row cache evicted to free memory for others.
    pub cache_evictions: u64,
    /// Bytes read from and written to files.
    pub io: IoBytes,
}

/// The rows of a batch, by where they were found.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReadCounts {
    /// In the row cache.
    pub(crate) cached: usize,
    /// In the system's page cache.
    pub(crate) page_cached: usize,
    pub(crate) cold: usize,
    /// Not in the index.
    pub(crate) absent: usize,
}

impl AtomicStoreCounters {
    /// Adds the counts of one batch.
    pub(crate) fn record_reads(&self, rows: &ReadCounts) {
        for (counter, rows_in_batch) in [
            (&self.rows_absent, rows.absent),
            (&self.rows_from_memory, rows.cached),
            (&self.rows_from_page_cache, rows.page_cached),
            (&self.rows_from_disk, rows.cold),
        ] {
            if rows_in_batch > 0 {
                counter.fetch_add(rows_in_batch as u64, Ordering::Relaxed);
            }
        }
    }

    pub(crate) fn record_compaction(&self, bytes: u64) {
        self.compacted_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Store {
    /// The counters since the store was opened.
    pub fn counters(&self) -> StoreCounters {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        StoreCounters {
            rows_from_memory: load(&self.counters.rows_from_memory),
            rows_from_page_cache: load(&self.counters.rows_from_page_cache),
            rows_from_disk: load(&self.counters.rows_from_disk),
            rows_absent: load(&self.counters.rows_absent),
            compacted_bytes: load(&self.counters.compacted_bytes),
            cache_evictions: self.cache.evictions(),
            io: self.directory.disk().io_bytes(),
        }
    }
}
