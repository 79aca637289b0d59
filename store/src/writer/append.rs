//! Appends entries: checks that they continue the log, forms write groups, and queues the entries
//! as uncommitted.

use super::{StoreWriter, split_into_groups};
use crate::{
    error::EntryAppendError,
    group_prefix::LogGroupPrefix,
    segment::{self, WriteGroupLocation},
    segment_table::TrackedSegment,
    stored_form::{EntryRows, pack_entry},
    uncommitted::UncommittedEntry,
};
use bytes::Bytes;
use proto::{
    entry::{EntryHeader, EntryView},
    id::{LogPosition, Position, ShardId},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

/// The result of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendReceipt {
    /// The entries are durable once the log is synced through this group.
    pub group: u64,
}

struct CheckedEntry {
    header: EntryHeader,
    bytes: Bytes,
    stored: Vec<u8>,
    rows: EntryRows,
}

/// The stored form of entries that this store created.
fn pack_internal(entries: &[Bytes]) -> Vec<Vec<u8>> {
    let parse = |entry| EntryView::parse(entry).expect("the builder writes valid entries");
    entries.iter().map(|entry| pack_entry(&parse(entry)).0).collect()
}

impl StoreWriter {
    /// Appends entries of any shards. Each entry must follow the last one of its shard. If it comes
    /// from another store, the caller has verified it. The entries are only in memory until the next write.
    pub fn append(&mut self, entries: &[Bytes]) -> Result<AppendReceipt, EntryAppendError> {
        let checked = self.check_entries(entries)?;
        let groups = split_into_groups(checked.iter().map(|entry| entry.stored.len()));
        let mut remaining = checked.into_iter();
        let mut group = self.log.last_group();
        for range in groups {
            let appended = range.start;
            let batch: Vec<CheckedEntry> = remaining.by_ref().take(range.len()).collect();
            group = self
                .append_checked(batch)
                .map_err(|error| EntryAppendError::Log { error, appended })?;
        }
        Ok(AppendReceipt { group })
    }

    /// Appends the entries of one group and queues them as uncommitted.
    fn append_checked(
        &mut self,
        entries: Vec<CheckedEntry>,
    ) -> Result<u64, segment::GroupAppendError> {
        let parts: Vec<&[u8]> = entries.iter().map(|entry| entry.stored.as_slice()).collect();
        let (tracked, location) = self.append_group(&parts)?;
        tracked.lifecycle.lock().uncommitted_entries += entries.len() as u64;
        let mut offset = location.payload_offset;
        for entry in entries {
            let length = entry.stored.len() as u64;
            self.queue_uncommitted(entry, Arc::clone(&tracked), offset, location.number);
            offset += length;
        }
        Ok(location.number)
    }

    fn queue_uncommitted(
        &mut self,
        entry: CheckedEntry,
        segment: Arc<TrackedSegment>,
        offset: u64,
        group: u64,
    ) {
        let CheckedEntry { header, bytes, stored, rows } = entry;
        self.store.tail.lock().push(header.shard, header.position, bytes.clone());
        self.store.shard_or_new(header.shard);
        let shard = self.shards.entry(header.shard).or_default();
        shard.last = LogPosition { epoch: header.epoch, position: header.position };
        let stored_bytes = stored.len();
        shard.uncommitted.push(UncommittedEntry {
            header,
            bytes,
            segment,
            offset,
            stored_bytes,
            group,
            rows,
        });
    }

    /// Checks all entries before the first one is appended.
    fn check_entries(&self, entries: &[Bytes]) -> Result<Vec<CheckedEntry>, EntryAppendError> {
        let mut last_positions = BTreeMap::<ShardId, Position>::new();
        let mut checked = Vec::with_capacity(entries.len());
        for entry in entries {
            let row_set = EntryView::parse(entry)?;
            let header = *row_set.header();
            let last = last_positions
                .entry(header.shard)
                .or_insert_with(|| self.log_end(header.shard).position);
            if header.position != last.next() || !header.kind.is_replicated() {
                return Err(EntryAppendError::OutOfOrder {
                    shard: header.shard,
                    last: *last,
                    position: header.position,
                });
            }
            *last = header.position;
            let (stored, rows) = pack_entry(&row_set);
            checked.push(CheckedEntry { header, bytes: entry.clone(), stored, rows });
        }
        Ok(checked)
    }

    /// Appends entries that concern only this store and are not replicated.
    pub(crate) fn append_internal(
        &mut self,
        entries: &[Bytes],
    ) -> Result<(Arc<TrackedSegment>, WriteGroupLocation), segment::GroupAppendError> {
        self.append_group(&pack_internal(entries).iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    /// Appends one group of stored entries, together with the commit points that are not logged yet. If the group
    /// starts a new segment, the states of all shards precede it.
    pub(crate) fn append_group(
        &mut self,
        parts: &[&[u8]],
    ) -> Result<(Arc<TrackedSegment>, WriteGroupLocation), segment::GroupAppendError> {
        let commits =
            self.unlogged_commits.iter().map(|(shard, position)| (*shard, *position)).collect();
        let prefix = LogGroupPrefix { commits }.encode();
        let payload_bytes = parts.iter().map(|part| part.len()).sum();
        if self.log.would_start_segment(prefix.len(), payload_bytes) {
            self.start_segment_with_head(Some((prefix.len(), payload_bytes)))?;
        }
        let location = self.log.append(&prefix, parts, parts.len() as u32)?;
        self.unlogged_commits.clear();
        let tracked = self.current_segment();
        tracked.lifecycle.lock().last_group = location.number;
        let progress = &self.store.progress;
        progress.appended_group.store(location.number, Ordering::Release);
        progress.last_commit_group.store(location.number, Ordering::Release);
        Ok((tracked, location))
    }

    /// `next` has the sizes of the prefix and the payload of the group that follows. If that did not fit too, it would
    /// begin a segment without a head, and a restart would not find the states of the shards.
    pub(super) fn start_segment_with_head(
        &mut self,
        next: Option<(usize, usize)>,
    ) -> Result<(), segment::GroupAppendError> {
        let head = pack_internal(&self.segment_head());
        let prefix = LogGroupPrefix::default().encode();
        let ranges = split_into_groups(head.iter().map(Vec::len));
        let sizes = ranges
            .iter()
            .map(|range| (prefix.len(), head[range.clone()].iter().map(Vec::len).sum()));
        self.log.start_segment_for_groups(sizes.chain(next))?;
        for range in ranges {
            let parts: Vec<&[u8]> = head[range].iter().map(AsRef::as_ref).collect();
            let location = self.log.append(&prefix, &parts, parts.len() as u32)?;
            self.current_segment().lifecycle.lock().last_group = location.number;
        }
        let head = self.log.last_group();
        for tracked in self.store.segments.all() {
            let mut lifecycle = tracked.lifecycle.lock();
            if lifecycle.end.is_some() && lifecycle.uncommitted_entries == 0 {
                lifecycle.covered_by_group.get_or_insert(head);
            }
        }
        Ok(())
    }
}
