//! The settings and limits of the store.

use crate::segment::{SegmentDisposal, SegmentLogConfig};
use proto::{
    hlc::Hlc,
    limits::{ERASE_WITHIN, REQUEST_ID_WINDOW},
};
use std::time::Duration;

/// The largest write group, in bytes. A larger group would delay every entry that waits for its
/// sync.
pub(crate) const GROUP_BYTES: usize = 1 << 20;
/// The number of rows that are applied to a shard's index under one lock, while its readers wait.
/// An entry with more rows is still applied at once.
pub(crate) const ROWS_PER_LOCK: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreConfig {
    /// The directory of the store on its disk.
    pub directory: String,
    /// The size of a segment file. It must be at least 2 MiB, since the largest entry must fit.
    pub segment_bytes: u64,
    /// See [`SegmentLogConfig::first_segment_bytes`].
    pub first_segment_bytes: u64,
    /// The number of spare segment files to prepare.
    pub spare_count: usize,
    /// The largest total size of all files. The file system's own limit applies too.
    pub max_bytes: u64,
    /// The memory for the index. Above three quarters of it, the store refuses new keys.
    pub index_memory_bytes: u64,
    /// The memory for cached rows. At 0, rows are read through the system's page cache.
    pub row_cache_bytes: u64,
    /// The memory for the newest log entries, which secondaries and region links read.
    pub tail_bytes: u64,
    /// The largest size of log segments that are retained only for log consumers. Beyond it,
    /// consumers are dropped.
    pub log_retention_bytes: u64,
    /// How long request ids are remembered. A request that is retried later than that, and after a
    /// restart, is carried out twice.
    pub deduplication_window: Duration,
    /// How many requests of that window are recovered, for all shards together.
    pub max_recent_requests: usize,
    /// The time at which the store is opened. The deduplication window counts back from there, or
    /// from the newest HLC timestamp in the log if that is earlier.
    pub opened_at: Hlc,
    /// How long the bytes of overwritten or deleted rows may stay on the disk.
    pub erase_within: Duration,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            directory: "store".to_owned(),
            segment_bytes: 64 << 20,
            first_segment_bytes: 0,
            spare_count: 2,
            max_bytes: u64::MAX,
            index_memory_bytes: 4 << 30,
            row_cache_bytes: 0,
            tail_bytes: 64 << 20,
            log_retention_bytes: 16 << 30,
            deduplication_window: REQUEST_ID_WINDOW,
            max_recent_requests: usize::MAX,
            opened_at: Hlc(u64::MAX),
            erase_within: ERASE_WITHIN,
        }
    }
}

impl StoreConfig {
    pub(crate) fn segment_log_config(&self) -> SegmentLogConfig {
        SegmentLogConfig {
            segment_bytes: self.segment_bytes,
            first_segment_bytes: self.first_segment_bytes,
            spare_count: self.spare_count,
            disposal: SegmentDisposal::Deleted,
            ..SegmentLogConfig::new(self.directory.clone())
        }
    }
}

/// The start of the deduplication window if the log's newest HLC timestamp is `newest`.
pub(crate) fn window_start(newest: Hlc, window: Duration) -> Hlc {
    let window = u64::try_from(window.as_millis()).unwrap_or(u64::MAX);
    Hlc::from_millis(newest.millis().saturating_sub(window))
}
