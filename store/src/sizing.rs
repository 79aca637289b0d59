//! Estimates the memory and disk space that rows need, for planning a cluster. The store uses the
//! same numbers itself.

use crate::{index, index_entry::stored_length, store::maintenance};
use proto::{codec::align16, entry, record};

/// The memory that an index entry needs at most, in bytes.
pub const INDEX_ROW_BYTES: u64 = index::ROW_BYTES_MAX;
/// The fraction of the index memory above which builds and replacements stop. Other writes stop later.
pub const INDEX_FULL_FRACTION: f64 = maintenance::GENERATION_INDEX_FRACTION;
/// The store compacts a segment if a smaller fraction of its bytes is live.
pub const COMPACTION_LIVE_FRACTION: f64 = maintenance::COMPACTION_LIVE_FRACTION;
/// The fraction of the disk that the store keeps free.
pub const DISK_RESERVE_FRACTION: f64 = maintenance::DISK_RESERVE_FRACTION;

/// What packing saves of a record's header, if the event time is within a day of the write time.
const PACKED_HEADER_SAVING: usize = 20;
/// The size of such a row in its hint file.
const HINT_ROW_BYTES: usize = 17;

/// The size of a row in memory and between nodes, if its key and its values have these sizes, in bytes.
pub const fn row_bytes(key: usize, values: usize) -> usize {
    align16(record::HEADER_BYTES + key + values)
}

/// The most that such a row takes on disk, with its hint. Zero bytes in its key and its values take an eighth.
pub const fn disk_row_bytes(key: usize, values: usize) -> usize {
    stored_length(record::HEADER_BYTES - PACKED_HEADER_SAVING + key + values) + HINT_ROW_BYTES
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
    fn row_is_smaller_on_disk_than_in_memory_even_with_its_hint() {
        assert_eq!(
            (disk_row_bytes(9, 100), row_bytes(9, 100), entry_bytes(9, 100)),
            (157, 160, 240)
        );
    }
}
