//! Reads a batch of rows and passes them to a [`RowSink`].
//!
//! The read has several passes. Under each shard's read lock it finds the shard's keys in the
//! index. Without the locks it then passes on the records that are in the row cache, and after them
//! those in the system's page cache, whose checksum it verifies. Records never change, and no
//! segment is deleted meanwhile, so all rows of a shard reflect one applied position. Records that
//! are not in memory are left for [`Store::read_cold`], which may wait for the device and therefore
//! runs on another thread.

mod staging;

pub use staging::{RowState, StagedRow, StagingBuffer};

use crate::{
    cache::{BUCKET_PREFETCH_DISTANCE, RECORD_PREFETCH_DISTANCE, RecordId, to_prefetch},
    config::ROWS_PER_LOCK,
    disk::BatchRead,
    index::RowIndex,
    index_entry::{IndexEntry, RecordLocation},
    segment_table::TrackedSegment,
    state::ShardState,
    store::{Store, counters::ReadCounts},
    views::ViewNumber,
};
use proto::{
    id::{ShardId, ViewId},
    record::RecordView,
    time::EventTime,
};
use smallvec::SmallVec;
use std::{io, sync::Arc};

/// The number of rows that are read while the same locks are held.
const ROWS_PER_GROUP: usize = 64;

/// The largest number of rows of one shard whose index entries are prefetched.
const MAX_PREFETCHED_ENTRIES: usize = 1_024;

/// About how many bytes are read from the device at once. The records of a batch can be far larger
/// than what its sink keeps of them.
const COLD_READ_BYTES: usize = 2 << 20;

/// A request for one row.
#[derive(Debug, Clone, Copy)]
pub struct ReadRequest<'a> {
    /// The shard of the key.
    pub shard: ShardId,
    /// The index of the row's view in the batch's views.
    pub view_index: u16,
    /// The row's hash in the index: [`proto::key::KeyHash::with_view`].
    pub hash: u64,
    /// The canonical form of the key.
    pub key: &'a [u8],
}

/// Receives the rows of a batch. A row for which it receives nothing does not exist, unless its
/// shard is not in the store.
pub trait RowSink {
    /// A new batch with this number of requests begins.
    fn start_batch(&mut self, request_count: usize);
    /// The store has this shard, and the shard's rows reflect `state`.
    fn add_shard(&mut self, shard: ShardId, state: &ShardState);
    /// The record of a requested row, or its tombstone. Rows arrive in any order.
    fn add_record(&mut self, request_index: usize, record: &RecordView<'_>);
    /// A row cannot be read, or its shard waits for a new copy. It does not count as absent.
    fn add_damaged(&mut self, request_index: usize);
}

/// The locations of a row's possible records: nearly always one, and more where keys share a hash.
type RecordCandidates = SmallVec<[(Arc<TrackedSegment>, RecordLocation); 1]>;

/// The rows of a batch that are not in memory.
#[derive(Default)]
pub struct ColdRows(Vec<(usize, RecordCandidates)>);

impl ColdRows {
    /// Whether the whole batch was in memory.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The indexes of the requests that are still open.
    pub fn request_indexes(&self) -> impl Iterator<Item = usize> + '_ {
        self.0.iter().map(|(index, _)| *index)
    }
}

/// A view, resolved with the store's table of views.
struct ReadTarget {
    number: Option<ViewNumber>,
    expiry_watermark: EventTime,
}

/// A row with a single possible record.
struct IndexedRow {
    request_index: usize,
    location: RecordLocation,
}

/// What the index shows about a row, without reading the row's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowPresence {
    /// There is no committed row.
    Absent,
    /// The row has a single version that sets every feature, and no deletion. A write that sets
    /// every feature and has a later event time replaces it without reading it.
    Full(EventTime),
    /// The row must be read before the merge.
    Unknown,
}

/// The location of a row's committed record. It changes whenever the row does, and also when
/// compaction copies the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowLocation(Option<RecordId>);

/// Returns the index entry of a row, if it has one. The outer `None` means that several rows of the
/// view have this hash.
fn find_only_entry(
    index: &RowIndex,
    view: Option<ViewNumber>,
    hash: u64,
) -> Option<Option<IndexEntry>> {
    let mut entries =
        index.iter_hash(hash).filter(|entry| Some(entry.view_and_event_time.view()) == view);
    let entry = entries.next().copied();
    entries.next().is_none().then_some(entry)
}

impl Store {
    /// Looks a row up in the index, without reading its record. The caller must check the
    /// uncommitted entries first, with [`crate::StoreWriter::newest_uncommitted`].
    pub fn check_presence(&self, shard: ShardId, view: ViewId, hash: u64) -> RowPresence {
        let Some(shard) = self.shard(shard) else {
            return RowPresence::Absent;
        };
        let rows = shard.rows.read();
        if !rows.is_usable() {
            return RowPresence::Unknown;
        }
        let view = self.views.read().find_number(view);
        match find_only_entry(&rows.index, view, hash) {
            Some(None) => RowPresence::Absent,
            Some(Some(entry))
                if entry.location.is_full()
                    && entry.view_and_event_time.view() != ViewNumber::SHARED =>
            {
                RowPresence::Full(entry.view_and_event_time.event_time())
            }
            Some(Some(_)) | None => RowPresence::Unknown,
        }
    }

    /// Returns the location of each row's committed record, without reading the records. `rows` has
    /// the view and the hash of each. `None` if only the records tell which row is meant, or if the
    /// shard cannot be read.
    pub fn locate_rows(&self, shard: ShardId, rows: &[(ViewId, u64)]) -> Option<Vec<RowLocation>> {
        let Some(shard) = self.shard(shard) else {
            return Some(vec![RowLocation(None); rows.len()]);
        };
        let mut locations = Vec::with_capacity(rows.len());
        let rows_by_view = rows.chunk_by(|row, next| row.0 == next.0);
        for chunk in rows_by_view.flat_map(|rows| rows.chunks(ROWS_PER_LOCK)) {
            let shard_rows = shard.rows.read();
            if !shard_rows.is_usable() {
                return None;
            }
            let view = self.views.read().find_number(chunk[0].0);
            chunk.iter().for_each(|(_, hash)| shard_rows.index.prefetch(*hash));
            for (_, hash) in chunk {
                let to_record_id = |entry: IndexEntry| {
                    let segment = self.segments.segment_id(entry.location.slot());
                    RecordId::new(*hash, segment, entry.location)
                };
                let entry = find_only_entry(&shard_rows.index, view, *hash)?;
                locations.push(RowLocation(entry.map(to_record_id)));
            }
        }
        Some(locations)
    }

    /// Reads all rows, and waits for the device where necessary.
    pub fn read_batch(
        &self,
        requests: &[ReadRequest<'_>],
        views: &[ViewId],
        sink: &mut impl RowSink,
    ) {
        let cold = self.read_cached(requests, views, sink);
        if !cold.is_empty() {
            self.read_cold(requests, views, cold, sink);
        }
    }

    /// Reads the rows that are in memory, and returns the others for [`Self::read_cold`].
    pub fn read_cached(
        &self,
        requests: &[ReadRequest<'_>],
        views: &[ViewId],
        sink: &mut impl RowSink,
    ) -> ColdRows {
        sink.start_batch(requests.len());
        let (uncached, mut counts) = self.read_row_cache(requests, views, sink);
        let mut cold = ColdRows::default();
        let mut buffer = Vec::new();
        for (request_index, candidates) in uncached {
            let request = &requests[request_index];
            let mut newest = NewestRecord::default();
            let is_cold = candidates.iter().any(|(tracked, location)| {
                buffer.resize(location.length(), 0);
                let file = tracked.segment.file();
                let result = file.and_then(|file| file.read_cached(location.offset(), &mut buffer));
                if let Err(error) = &result
                    && error.kind() == io::ErrorKind::WouldBlock
                {
                    return true;
                }
                let bytes = result.map(|()| &*buffer);
                self.check_candidate(request, views, tracked, *location, bytes, &mut newest);
                false
            });
            if is_cold {
                counts.page_cached -= 1;
                counts.cold += 1;
                cold.0.push((request_index, candidates));
            } else {
                newest.pass_on(request_index, sink);
            }
        }
        self.counters.record_reads(&counts);
        cold
    }

    /// Reads the rows that [`Self::read_cached`] did not find in memory. It waits for the device.
    /// The requests and views must be the same.
    pub fn read_cold(
        &self,
        requests: &[ReadRequest<'_>],
        views: &[ViewId],
        cold: ColdRows,
        sink: &mut impl RowSink,
    ) {
        let mut bytes = 0;
        let is_last_of_read = |(_, candidates): &(usize, RecordCandidates)| {
            let lengths = candidates.iter().map(|(_, location)| location.length());
            bytes += lengths.sum::<usize>();
            let is_last = bytes >= COLD_READ_BYTES;
            if is_last {
                bytes = 0;
            }
            is_last
        };
        for rows in cold.0.split_inclusive(is_last_of_read) {
            self.read_from_device(requests, views, rows, sink);
        }
    }

    fn read_from_device(
        &self,
        requests: &[ReadRequest<'_>],
        views: &[ViewId],
        rows: &[(usize, RecordCandidates)],
        sink: &mut impl RowSink,
    ) {
        let mut newest_records: Vec<(usize, NewestRecord)> = Vec::with_capacity(rows.len());
        let mut pending_candidates = Vec::new();
        let mut reads = Vec::new();
        for &(request_index, ref candidates) in rows {
            let row = newest_records.len();
            newest_records.push((request_index, NewestRecord::default()));
            for &(ref tracked, location) in candidates {
                let file = tracked.segment.file().map(Arc::clone);
                match file {
                    Ok(file) => {
                        reads.push(BatchRead {
                            tag: pending_candidates.len(),
                            file,
                            file_number: tracked.segment.id.0,
                            offset: location.offset(),
                            buffer: vec![0; location.length()],
                            result: Ok(()),
                        });
                        pending_candidates.push((row, tracked, location));
                    }
                    Err(error) => {
                        let (request, newest) =
                            (&requests[request_index], &mut newest_records[row].1);
                        self.check_candidate(request, views, tracked, location, Err(error), newest);
                    }
                }
            }
        }
        self.directory.disk().read_batch(&mut reads);
        for read in reads {
            let (row, tracked, location) = &pending_candidates[read.tag];
            let (request_index, newest) = &mut newest_records[*row];
            let bytes = read.result.map(|()| read.buffer.as_slice());
            let request = &requests[*request_index];
            self.check_candidate(request, views, tracked, *location, bytes, newest);
        }
        for (request_index, newest) in newest_records {
            newest.pass_on(request_index, sink);
        }
    }

    /// Finds all keys in the index and passes on the records that are in the row cache. Returns the
    /// locations of the other rows that may exist.
    fn read_row_cache(
        &self,
        requests: &[ReadRequest<'_>],
        views: &[ViewId],
        sink: &mut impl RowSink,
    ) -> (Vec<(usize, RecordCandidates)>, ReadCounts) {
        // The segments must stay until the rows are read.
        let _pin = self.segments.pin();
        let (indexed_rows, mut uncached) = self.look_up(requests, views, sink);
        let segments = self.segments.lock_slots();
        let mut cached = 0;
        for rows in indexed_rows.chunks(ROWS_PER_GROUP) {
            let hash_of = |row: &IndexedRow| requests[row.request_index].hash;
            let cache = self.cache.reader(rows.iter().map(hash_of));
            for (index, row) in rows.iter().enumerate() {
                for later in to_prefetch(rows, index, BUCKET_PREFETCH_DISTANCE) {
                    cache.prefetch_bucket(hash_of(later));
                }
                for later in to_prefetch(rows, index, RECORD_PREFETCH_DISTANCE) {
                    cache.prefetch_record(hash_of(later), later.location.length());
                }
                let request = &requests[row.request_index];
                let tracked = segments.get(row.location.slot());
                // Cached records were verified before.
                let bytes =
                    cache.read(RecordId::new(request.hash, tracked.segment.id, row.location));
                let record = bytes.and_then(|bytes| RecordView::parse(bytes).ok());
                if let Some(record) = record.filter(|record| is_requested(record, request, views)) {
                    sink.add_record(row.request_index, &record);
                    cached += 1;
                } else {
                    let candidates = SmallVec::from([(Arc::clone(tracked), row.location)]);
                    uncached.push((row.request_index, candidates));
                }
            }
        }
        let counts = ReadCounts {
            cached,
            page_cached: uncached.len(),
            cold: 0,
            absent: requests.len() - cached - uncached.len(),
        };
        (uncached, counts)
    }

    /// Finds all keys in the index, those of each shard under one lock. Returns the rows with one
    /// possible record, and those with several.
    fn look_up(
        &self,
        requests: &[ReadRequest<'_>],
        views: &[ViewId],
        sink: &mut impl RowSink,
    ) -> (Vec<IndexedRow>, Vec<(usize, RecordCandidates)>) {
        let targets = self.resolve_views(views);
        let order = order_by_shard(requests);
        let mut shards = Vec::with_capacity(order.len().min(ROWS_PER_GROUP));
        let shard_table = self.shards.read();
        for same_shard in order.chunk_by(|(one, _), (other, _)| one == other) {
            let shard = shard_table.get(usize::from(same_shard[0].0.0));
            shards.extend(shard.and_then(Clone::clone).map(|shard| (shard, same_shard)));
        }
        drop(shard_table);
        let mut indexed_rows = Vec::with_capacity(requests.len());
        let mut rows_with_candidates = Vec::new();
        // Taking a lock stalls the CPU until its pending memory reads finish. So the shards of about
        // `ROWS_PER_GROUP` rows are locked together, in ascending order. A writer locks only one shard.
        let shards_per_group = (ROWS_PER_GROUP * shards.len() / order.len().max(1)).max(1);
        for group in shards.chunks(shards_per_group) {
            let guards: SmallVec<[_; ROWS_PER_GROUP]> =
                group.iter().map(|(shard, _)| shard.rows.read()).collect();
            for ((_, same_shard), rows) in group.iter().zip(&guards) {
                for (_, request_index) in same_shard.iter().take(MAX_PREFETCHED_ENTRIES) {
                    rows.index.prefetch(requests[*request_index].hash);
                }
            }
            for ((shard, _), rows) in group.iter().zip(&guards) {
                sink.add_shard(shard.id, &rows.state);
            }
            for ((_, same_shard), rows) in group.iter().zip(&guards) {
                for &(_, request_index) in *same_shard {
                    if !rows.is_usable() {
                        sink.add_damaged(request_index);
                        continue;
                    }
                    let request = &requests[request_index];
                    let target = &targets[usize::from(request.view_index)];
                    let mut locations = find_locations(&rows.index, request.hash, target);
                    match (locations.next(), locations.next()) {
                        (None, _) => {}
                        (Some(location), None) => {
                            indexed_rows.push(IndexedRow { request_index, location });
                        }
                        (Some(first), Some(second)) => {
                            let all = [first, second].into_iter().chain(locations);
                            let candidates =
                                all.map(|location| (self.segments.get(location.slot()), location));
                            rows_with_candidates.push((request_index, candidates.collect()));
                        }
                    }
                }
            }
        }
        (indexed_rows, rows_with_candidates)
    }

    fn resolve_views(&self, views: &[ViewId]) -> SmallVec<[ReadTarget; 4]> {
        let table = self.views.read();
        let target = |view: &ViewId| ReadTarget {
            number: table.find_number(*view),
            expiry_watermark: table.purge_policy(*view).expiry_watermark,
        };
        views.iter().map(target).collect()
    }

    /// Verifies a record that was read, and adds it to `newest` if it belongs to the requested row.
    fn check_candidate(
        &self,
        request: &ReadRequest<'_>,
        views: &[ViewId],
        tracked: &Arc<TrackedSegment>,
        location: RecordLocation,
        bytes: io::Result<&[u8]>,
        newest: &mut NewestRecord,
    ) {
        let verified = match bytes {
            Ok(bytes) => self.verify_record(request.shard, request.hash, tracked, location, bytes),
            Err(_) => {
                self.record_corruption(request.shard, request.hash, tracked);
                None
            }
        };
        let Some(record) = verified else {
            // The corrupt record may be the requested row, so the row does not count as absent.
            newest.has_damaged_candidate = true;
            return;
        };
        if is_requested(&record, request, views) {
            newest.add(&record);
            let id = RecordId::new(request.hash, tracked.segment.id, location);
            self.cache.on_read(id, record.bytes());
        } else {
            self.record_shared_hash(request, views, &record);
        }
    }

    /// Records that two keys of one view share a hash. From then on, commits distinguish their rows
    /// by key.
    fn record_shared_hash(
        &self,
        request: &ReadRequest<'_>,
        views: &[ViewId],
        record: &RecordView<'_>,
    ) {
        if record.view() == views[usize::from(request.view_index)]
            && let Some(shard) = self.shard(request.shard)
        {
            let known = shard.rows.read().shared_hashes.contains(&request.hash);
            if !known {
                shard.rows.write().shared_hashes.insert(request.hash);
            }
        }
    }
}

/// The newest record of one row among its candidates.
#[derive(Default)]
struct NewestRecord {
    /// Empty if no candidate belongs to the row.
    bytes: Vec<u8>,
    has_damaged_candidate: bool,
}

impl NewestRecord {
    fn add(&mut self, record: &RecordView<'_>) {
        let known = RecordView::parse(&self.bytes);
        if known.is_ok_and(|known| known.position() >= record.position()) {
            return;
        }
        self.bytes.clear();
        self.bytes.extend_from_slice(record.bytes());
    }

    fn pass_on(&self, request_index: usize, sink: &mut impl RowSink) {
        match RecordView::parse(&self.bytes) {
            Ok(record) => sink.add_record(request_index, &record),
            Err(_) if self.has_damaged_candidate => sink.add_damaged(request_index),
            Err(_) => {}
        }
    }
}

/// Returns the shard and the index of each request, ordered by shard. It counts the requests of each
/// shard, which is faster than sorting.
fn order_by_shard(requests: &[ReadRequest<'_>]) -> Vec<(ShardId, usize)> {
    let shards = || requests.iter().map(|request| usize::from(request.shard.0));
    let (first, last) = (shards().min().unwrap_or(0), shards().max().unwrap_or(0));
    let mut starts: SmallVec<[usize; 128]> = SmallVec::from_elem(0, last - first + 2);
    let starts = starts.as_mut_slice();
    shards().for_each(|shard| starts[shard - first + 1] += 1);
    (1..starts.len()).for_each(|index| starts[index] += starts[index - 1]);
    let mut order = vec![(ShardId(0), 0); requests.len()];
    for (index, request) in requests.iter().enumerate() {
        let start = &mut starts[usize::from(request.shard.0) - first];
        order[*start] = (request.shard, index);
        *start += 1;
    }
    order
}

/// Whether a record is that of the requested row. Keys can share a hash.
fn is_requested(record: &RecordView<'_>, request: &ReadRequest<'_>, views: &[ViewId]) -> bool {
    record.key() == request.key && record.view() == views[usize::from(request.view_index)]
}

/// The locations of the rows with this view and hash.
fn find_locations(
    index: &RowIndex,
    hash: u64,
    target: &ReadTarget,
) -> impl Iterator<Item = RecordLocation> {
    let entries_of_view = index.iter_hash(hash).filter(|entry| {
        Some(entry.view_and_event_time.view()) == target.number
            && entry.view_and_event_time.event_time() >= target.expiry_watermark
    });
    entries_of_view.map(|entry| entry.location).fuse()
}
