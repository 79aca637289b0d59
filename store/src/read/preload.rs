//! Brings stored rows into the page cache before they are merged, so that the thread that merges them does not wait
//! for the device.

use super::records::{RecordAddress, read_records};
use crate::{
    cache::RecordId, index_entry::RecordLocation, segment_table::TrackedSegment, store::Store,
};
use proto::{id::ShardId, record::RecordView};
use std::sync::Arc;

/// Stored rows that a merge will read, and that the row cache lacks.
#[derive(Default)]
pub struct UncachedRows(Vec<(Arc<TrackedSegment>, RecordLocation)>);

impl UncachedRows {
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the stored rows that `records` will be merged with. It does not wait for the disk.
    pub fn add<'a>(
        &mut self,
        store: &Store,
        shard: ShardId,
        records: impl IntoIterator<Item = RecordView<'a>>,
    ) {
        let Some(shard) = store.shard(shard) else { return };
        for record in records {
            let row_set = record.row_set();
            let hash = record.index_hash();
            let rows = shard.rows.read();
            for location in rows.index.find(row_set, hash) {
                let tracked = store.segments.get(location.slot());
                let is_replaced = record.is_full()
                    && location.is_full()
                    && record.version().event_time > tracked.newest_event_time(row_set);
                if !is_replaced
                    && !store.cache.contains(RecordId::new(hash, tracked.segment.id, location))
                {
                    self.0.push((tracked, location));
                }
            }
        }
    }

    /// Reads the rows, and waits for the device. The merge itself reports those that cannot be read.
    pub fn load(mut self) {
        self.0.sort_unstable_by_key(|(_, location)| location.disk_order());
        let addresses =
            self.0.iter().map(|&(ref tracked, location)| RecordAddress { tracked, location });
        read_records(&addresses.into_iter().collect::<Vec<_>>(), |_, _, _| {});
    }
}
