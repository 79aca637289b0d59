//! Estimates the memory and disk space that rows need, for planning a cluster. The store uses the
//! same numbers itself.

use crate::{index, store::maintenance};
use proto::{codec::align16, entry, record};

/// The memory that an index entry needs at most, in bytes. Keys are spread evenly, so all tables of
/// a shard grow at about the same time, and half of each table is empty just after it grew.
pub const INDEX_ROW_BYTES: u64 = index::ROW_BYTES_MAX;
/// The fraction of the index memory above which the store refuses new keys.
pub const INDEX_FULL_FRACTION: f64 = maintenance::MAX_INDEX_QUARTERS as f64 / 4.0;
/// The store compacts a segment if a smaller fraction of its bytes is live.
pub const COMPACTION_LIVE_FRACTION: f64 = maintenance::COMPACTION_LIVE_FRACTION;
/// The fraction of the disk that the store keeps free.
pub const DISK_RESERVE_FRACTION: f64 = maintenance::DISK_RESERVE_FRACTION;

/// The size of a stored row whose key and values have these sizes, in bytes.
pub const fn row_bytes(key: usize, values: usize) -> usize {
    align16(record::HEADER_BYTES + key + values)
}

/// The size of a log entry with this single row, in bytes. The entry is also what other replicas
/// receive.
pub const fn entry_bytes(key: usize, values: usize) -> usize {
    entry::HEADER_BYTES + row_bytes(key, values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_entry_needs_no_more_memory_than_designed() {
        // Each of 8,192 buckets takes 24 bytes and one byte of the hash; 3,584 of them are full.
        assert_eq!(INDEX_ROW_BYTES, (25 * 8_192_u64).div_ceil(3_584));
        assert_eq!(row_bytes(9, 100), 160);
        assert_eq!(entry_bytes(9, 100), 240);
    }
}
