//! Reads a batch of rows and passes them to a [`RowSink`].
//!
//! The read has several passes. Under each shard's read lock it finds the shard's keys in the
//! index. Without the locks it then passes on the records that are in the row cache, and after them
//! those in the system's page cache, whose checksum it verifies. Records never change, and no
//! segment is deleted meanwhile, so all rows of a shard reflect one applied position. Records that
//! are not in memory are left for [`Store::read_cold`], which may wait for the device and therefore
//! runs on another thread.
//!
//! Most callers list their rows in advance. A lookup has a cache of its own, and so is a
//! [`RowSelector`], which requests only the rows that have changed.

mod preload;
pub(crate) mod records;
mod staging;

use crate::{
    cache::{ROWS_PER_GROUP, RecordId, is_cacheable},
    config::ROWS_PER_LOCK,
    index::RowIndex,
    index_entry::RecordLocation,
    key_writes::KeyChanges,
    segment_table::TrackedSegment,
    shard::ShardRows,
    state::ShardState,
    store::{Store, counters::ReadCounts},
};
pub use preload::UncachedRows;
use proto::{
    id::{Position, RowSetId, ShardId},
    record::RecordView,
    time::EventTime,
};
use records::{ReadSource, RecordAddress, read_records};
use smallvec::SmallVec;
pub use staging::{RowState, StagedRow, StagingBuffer};
use std::{io, iter::repeat_n, ops::Range, sync::Arc};

/// The largest number of rows of one shard whose index entries are prefetched.
const MAX_PREFETCHED_ENTRIES: usize = 1_024;

/// A request for one row.
#[derive(Debug, Clone, Copy)]
pub struct ReadRequest<'a> {
    /// The shard of the key.
    pub shard: ShardId,
    /// The index of the row's row set in the batch's row sets.
    pub row_set_index: u16,
    /// The row's hash in the index: [`proto::key::KeyHash::with_row_set`].
    pub hash: u64,
    /// The canonical form of the key.
    pub key: &'a [u8],
}

/// Receives the rows of a batch. A row for which it receives nothing does not exist, unless its
/// shard is not in the store.
pub trait RowSink {
    /// The store has this shard, and the shard's rows reflect `state`.
    fn add_shard(&mut self, shard: ShardId, state: &ShardState);
    /// The record of a requested row, or its tombstone. Rows arrive in any order.
    fn add_record(&mut self, request_index: usize, record: &RecordView<'_>);
    /// A row cannot be read, or its shard waits for a new copy. It does not count as absent.
    fn add_damaged(&mut self, request_index: usize);
}

/// A sink that chooses the rows of each shard while that shard is locked. What it has cached and finds
/// unchanged therefore reflects the same position as the rows that it requests.
pub trait RowSelector<'a>: RowSink {
    /// The shards to read, in ascending order.
    fn shards(&self) -> &[ShardId];
    /// The row sets to which the requests refer.
    fn row_sets(&self) -> &[RowSetId];
    /// The number of keys in all shards.
    fn key_count(&self) -> usize;
    /// About how many rows will be requested in all shards.
    fn expected_row_count(&self) -> usize;
    /// Appends the requests for the shard with this index in [`Self::shards`]. `changes` is `None` if
    /// the shard waits for a new copy, so that nothing is known about its keys.
    fn select_rows(
        &mut self,
        shard_index: usize,
        changes: Option<KeyChanges<'_>>,
        requests: &mut Vec<ReadRequest<'a>>,
    );
}

/// The locations of a row's possible records: nearly always one, and more where keys share a hash.
type RecordCandidates = SmallVec<(Arc<TrackedSegment>, RecordLocation), 1>;

/// The rows of a batch that may not be in memory.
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

/// The requests of a batch, with their row sets.
struct Batch<'a> {
    requests: &'a [ReadRequest<'a>],
    row_sets: &'a [RowSetId],
    /// By the index of the row set.
    expiry_watermarks: SmallVec<EventTime, 4>,
}

impl Batch<'_> {
    fn row_set_of(&self, request_index: usize) -> RowSetId {
        self.row_sets[usize::from(self.requests[request_index].row_set_index)]
    }

    /// Whether a record is that of the requested row. Keys can share a hash.
    fn is_requested(&self, request_index: usize, record: &RecordView<'_>) -> bool {
        record.key() == self.requests[request_index].key
            && record.row_set() == self.row_set_of(request_index)
    }

    /// Passes on the record of a requested row, unless it has expired and only waits for the sweep.
    fn pass_on(&self, request_index: usize, record: &RecordView<'_>, sink: &mut impl RowSink) {
        let row_set_index = usize::from(self.requests[request_index].row_set_index);
        if record.version().event_time >= self.expiry_watermarks[row_set_index] {
            sink.add_record(request_index, record);
        }
    }
}

/// A row with a single possible record.
struct IndexedRow {
    request_index: usize,
    location: RecordLocation,
}

/// One search in the index of a shard.
struct IndexSearch {
    request_index: usize,
    row_set: RowSetId,
    hash: u64,
}

impl IndexSearch {
    fn new(request_index: usize, request: &ReadRequest<'_>, row_sets: &[RowSetId]) -> Self {
        let row_set = row_sets[usize::from(request.row_set_index)];
        Self { request_index, row_set, hash: request.hash }
    }
}

/// The estimated size of a read. A key can have rows in several row sets.
#[derive(Clone, Copy)]
struct ReadSize {
    keys: usize,
    rows: usize,
}

/// The rows of a batch that the index has.
struct FoundRows {
    with_one_record: Vec<IndexedRow>,
    with_candidates: Vec<(usize, RecordCandidates)>,
}

/// What the index shows about a row, without reading the row's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowPresence {
    /// There is no committed row.
    Absent,
    /// The row has a single version that sets every feature, and no deletion. Its event time is this one or
    /// earlier. A write that sets every feature and has a later one replaces the row without reading it.
    Full(EventTime),
    /// The row must be read before the merge.
    Unknown,
}

/// The location of a row's committed record. It changes whenever the row does, and also when
/// compaction copies the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowLocation(u64);

impl RowLocation {
    /// That of a row without a record.
    pub const ABSENT: Self = Self(0);
}

/// Returns the location of a row, if it has one. The outer `None` means that several rows of the
/// row set have this hash.
fn find_only_location(
    index: &RowIndex,
    row_set: RowSetId,
    hash: u64,
) -> Option<Option<RecordLocation>> {
    let Some(index) = index.row_set(row_set) else {
        return Some(None);
    };
    let mut locations = index.find(hash);
    let location = locations.next();
    (location.is_none() || locations.next().is_none()).then_some(location)
}

impl Store {
    /// Looks a row up in the index, without reading its record. The caller must check the
    /// uncommitted entries first, with [`crate::StoreWriter::newest_uncommitted`].
    pub fn check_presence(&self, shard: ShardId, row_set: RowSetId, hash: u64) -> RowPresence {
        let Some(shard) = self.shard(shard) else {
            return RowPresence::Absent;
        };
        let rows = shard.rows.read();
        if !rows.is_usable() {
            return RowPresence::Unknown;
        }
        match find_only_location(&rows.index, row_set, hash) {
            Some(None) => RowPresence::Absent,
            Some(Some(location)) if location.is_full() => RowPresence::Full(
                self.segments.lock_slots().get(location.slot()).newest_event_time(row_set),
            ),
            Some(Some(_)) | None => RowPresence::Unknown,
        }
    }

    /// Returns the location of each row's committed record, without reading the records. `rows` has
    /// the row set and the hash of each. `None` if only the records tell which row is meant, or if the
    /// shard cannot be read.
    pub fn locate_rows(
        &self,
        shard: ShardId,
        rows: &[(RowSetId, u64)],
    ) -> Option<Vec<RowLocation>> {
        let Some(shard) = self.shard(shard) else {
            return Some(vec![RowLocation::ABSENT; rows.len()]);
        };
        let mut locations = Vec::with_capacity(rows.len());
        for chunk in rows.chunks(ROWS_PER_LOCK) {
            let shard_rows = shard.rows.read();
            if !shard_rows.is_usable() {
                return None;
            }

            let segments = self.segments.lock_slots();
            for (row_set, hash) in chunk {
                if let Some(index) = shard_rows.index.row_set(*row_set) {
                    index.prefetch(*hash);
                }
            }
            for (row_set, hash) in chunk {
                let to_row_location = |location: RecordLocation| {
                    RowLocation(location.address_in(segments.get(location.slot()).segment.id))
                };
                let location = find_only_location(&shard_rows.index, *row_set, *hash)?;
                locations.push(location.map_or(RowLocation::ABSENT, to_row_location));
            }
        }
        Some(locations)
    }

    /// Reads all rows, and waits for the device where necessary. Returns how many rows came from
    /// the device.
    pub fn read_batch(
        &self,
        requests: &[ReadRequest<'_>],
        row_sets: &[RowSetId],
        sink: &mut StagingBuffer,
    ) -> usize {
        let batch = self.new_batch(requests, row_sets);
        let uncached = self.start_listed_read(&batch, sink);
        self.read_segments(&batch, &uncached, sink).cold
    }

    /// Reads rows that are in memory, and returns the others for [`Self::read_cold`].
    pub fn read_cached(
        &self,
        requests: &[ReadRequest<'_>],
        row_sets: &[RowSetId],
        sink: &mut StagingBuffer,
    ) -> ColdRows {
        let batch = self.new_batch(requests, row_sets);
        let uncached = self.start_listed_read(&batch, sink);
        self.read_page_cache(&batch, uncached, sink)
    }

    /// Like [`Self::read_batch`], for the rows that `selector` requests.
    pub fn read_selected<'a>(&self, selector: &mut impl RowSelector<'a>) -> usize {
        let row_sets = selector.row_sets().to_vec();
        let mut requests = Vec::new();
        let (batch, uncached) = self.start_selected_read(&mut requests, &row_sets, selector);
        self.read_segments(&batch, &uncached, selector).cold
    }

    /// Like [`Self::read_selected`], but gives up at a row that is only on disk. Returns whether all
    /// rows were in memory.
    pub fn read_selected_from_memory<'a>(&self, selector: &mut impl RowSelector<'a>) -> bool {
        let row_sets = selector.row_sets().to_vec();
        let mut requests = Vec::new();
        let (batch, uncached) = self.start_selected_read(&mut requests, &row_sets, selector);
        self.read_page_cache(&batch, uncached, selector).is_empty()
    }

    /// Passes on the rows that are in the page cache. It stops at the first row that is only on disk,
    /// because each such attempt costs as much as ten rows in the page cache.
    fn read_page_cache(
        &self,
        batch: &Batch<'_>,
        mut uncached: Vec<(usize, RecordCandidates)>,
        sink: &mut impl RowSink,
    ) -> ColdRows {
        let mut stored = Vec::new();
        let mut buffer = Vec::new();
        let mut read_row = |(request_index, candidates): &&(usize, RecordCandidates)| {
            let mut row = RowReader::new(self, batch, *request_index);
            for &(ref tracked, location) in candidates {
                let address = RecordAddress { tracked, location };
                match address.read_cached(&mut stored) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                    read => row.add_candidate(address, read.map(|()| &*stored), &mut buffer),
                }
            }
            row.finish(&buffer, sink);
            buffer.clear();
            true
        };
        let page_cached = uncached.iter().take_while(&mut read_row).count();
        uncached.drain(..page_cached);
        self.counters.record_reads(&ReadCounts { page_cached, ..ReadCounts::default() });
        ColdRows(uncached)
    }

    /// Reads the rows that [`Self::read_cached`] has left. It waits for the device. The requests and
    /// row sets must be the same.
    pub fn read_cold(
        &self,
        requests: &[ReadRequest<'_>],
        row_sets: &[RowSetId],
        cold: ColdRows,
        sink: &mut impl RowSink,
    ) {
        self.read_segments(&self.new_batch(requests, row_sets), &cold.0, sink);
    }

    fn new_batch<'a>(
        &self,
        requests: &'a [ReadRequest<'a>],
        row_sets: &'a [RowSetId],
    ) -> Batch<'a> {
        let table = self.row_sets.read();
        let watermarks =
            row_sets.iter().map(|row_set| table.purge_policy(*row_set).expiry_watermark);
        Batch { requests, row_sets, expiry_watermarks: watermarks.collect() }
    }

    fn read_segments(
        &self,
        batch: &Batch<'_>,
        rows: &[(usize, RecordCandidates)],
        sink: &mut impl RowSink,
    ) -> ReadCounts {
        let mut counts = ReadCounts::default();
        let mut buffer = Vec::new();
        let mut single = Vec::with_capacity(rows.len());
        for (request_index, candidates) in rows {
            let addresses = candidates
                .iter()
                .map(|&(ref tracked, location)| RecordAddress { tracked, location });
            if candidates.len() == 1 {
                single.extend(addresses.map(|address| (*request_index, address)));
                continue;
            }
            let mut row = RowReader::new(self, batch, *request_index);
            for address in addresses {
                row.add_candidate(address, Ok(&address.read().unwrap_or_default()), &mut buffer);
            }
            row.finish(&buffer, sink);
            counts.cold += 1;
        }
        single.sort_unstable_by_key(|(index, address)| (address.location.disk_order(), *index));
        let addresses: Vec<_> = single.iter().map(|(_, address)| *address).collect();
        read_records(&addresses, |index, stored, source| {
            let mut row = RowReader::new(self, batch, single[index].0);
            buffer.clear();
            row.add_candidate(addresses[index], stored, &mut buffer);
            row.finish(&buffer, sink);
            match source {
                ReadSource::PageCache => counts.page_cached += 1,
                ReadSource::Device => counts.cold += 1,
            }
        });
        self.counters.record_reads(&counts);
        counts
    }

    /// Finds the rows of a batch in the index, and passes on those in the row cache. Returns the
    /// locations of the other rows that may exist.
    fn start_listed_read(
        &self,
        batch: &Batch<'_>,
        sink: &mut StagingBuffer,
    ) -> Vec<(usize, RecordCandidates)> {
        sink.start_batch(batch.requests.len());
        let order = order_by_shard(batch.requests);
        let by_shard: Vec<_> = order.chunk_by(|(one, _), (other, _)| one == other).collect();
        let shards: Vec<_> = by_shard.iter().map(|same_shard| same_shard[0].0).collect();
        // The segments must stay until the rows are read.
        let _pin = self.segments.pin();
        let size = ReadSize { keys: order.len(), rows: order.len() };
        let found = self.look_up(&shards, size, sink, |_, shard_index, _, searches| {
            for &(_, index) in by_shard[shard_index] {
                searches.push(IndexSearch::new(index, &batch.requests[index], batch.row_sets));
            }
        });
        self.read_row_cache(batch, found, sink)
    }

    /// Like [`Self::start_listed_read`], but lets `selector` add the requests. Also returns their batch.
    fn start_selected_read<'b, 'a: 'b>(
        &self,
        requests: &'b mut Vec<ReadRequest<'a>>,
        row_sets: &'b [RowSetId],
        selector: &mut impl RowSelector<'a>,
    ) -> (Batch<'b>, Vec<(usize, RecordCandidates)>) {
        let shards = selector.shards().to_vec();
        let size = ReadSize { keys: selector.key_count(), rows: selector.expected_row_count() };
        requests.reserve(size.rows);
        let _pin = self.segments.pin();
        let found =
            self.look_up(&shards, size, selector, |selector, shard_index, rows, searches| {
                let first = requests.len();
                selector.select_rows(shard_index, rows.key_changes(), requests);
                for (index, request) in requests.iter().enumerate().skip(first) {
                    searches.push(IndexSearch::new(index, request, row_sets));
                }
            });
        let batch = self.new_batch(requests, row_sets);
        let uncached = self.read_row_cache(&batch, found, selector);
        (batch, uncached)
    }

    /// Passes on the records that are in the row cache, and returns the locations of the others.
    fn read_row_cache(
        &self,
        batch: &Batch<'_>,
        found: FoundRows,
        sink: &mut impl RowSink,
    ) -> Vec<(usize, RecordCandidates)> {
        let requests = batch.requests;
        let FoundRows { with_one_record: indexed_rows, with_candidates: mut uncached } = found;
        let segments = self.segments.lock_slots();
        let absent = requests.len() - indexed_rows.len() - uncached.len();
        let mut cached = 0;
        let hash_of = |row: &IndexedRow| requests[row.request_index].hash;
        self.cache.read_each(&indexed_rows, hash_of, |row, cache| {
            let tracked = segments.get(row.location.slot());
            // Cached records were verified before.
            let bytes = cache.read(RecordId::new(hash_of(row), tracked.segment.id, row.location));
            let record = bytes.and_then(|bytes| RecordView::parse(bytes).ok());
            if let Some(record) =
                record.filter(|record| batch.is_requested(row.request_index, record))
            {
                batch.pass_on(row.request_index, &record, sink);
                cached += 1;
            } else {
                let candidates = SmallVec::from([(Arc::clone(tracked), row.location)]);
                uncached.push((row.request_index, candidates));
            }
        });
        self.counters.record_reads(&ReadCounts { cached, absent, ..ReadCounts::default() });
        uncached
    }

    /// Finds rows in the index, those of each shard under one lock. `shards` is in ascending order, and
    /// `list_searches` appends the searches for the shard with the given index in it.
    fn look_up<Sink: RowSink>(
        &self,
        shards: &[ShardId],
        size: ReadSize,
        sink: &mut Sink,
        mut list_searches: impl FnMut(&mut Sink, usize, &ShardRows, &mut Vec<IndexSearch>),
    ) -> FoundRows {
        let mut stored_shards = Vec::with_capacity(shards.len());
        let shard_table = self.shards.read();
        for (index, id) in shards.iter().enumerate() {
            let shard = shard_table.get(usize::from(id.0)).and_then(Clone::clone);
            stored_shards.extend(shard.map(|shard| (index, shard)));
        }
        drop(shard_table);
        let mut found = FoundRows {
            with_one_record: Vec::with_capacity(size.rows),
            with_candidates: Vec::new(),
        };
        let mut searches = Vec::with_capacity(size.rows.min(MAX_PREFETCHED_ENTRIES));
        // Taking a lock stalls the CPU until its pending memory reads finish. So the shards of about
        // `ROWS_PER_GROUP` keys are locked together, in ascending order. A writer locks only one shard.
        let shards_per_group = (ROWS_PER_GROUP * stored_shards.len() / size.keys.max(1)).max(1);
        for group in stored_shards.chunks(shards_per_group) {
            let guards: SmallVec<_, ROWS_PER_GROUP> =
                group.iter().map(|(_, shard)| shard.rows.read()).collect();
            let mut ranges = SmallVec::<Range<usize>, ROWS_PER_GROUP>::new();
            searches.clear();
            for ((shard_index, _), rows) in group.iter().zip(&guards) {
                let first = searches.len();
                list_searches(sink, *shard_index, rows, &mut searches);
                ranges.push(first..searches.len());
            }
            // Each prefetch first follows several pointers. In a short loop of its own, the CPU
            // follows those of several shards at once.
            for (range, rows) in ranges.iter().zip(&guards) {
                for search in searches[range.clone()].iter().take(MAX_PREFETCHED_ENTRIES) {
                    if let Some(index) = rows.index.row_set(search.row_set) {
                        index.prefetch(search.hash);
                    }
                }
            }
            for ((_, shard), rows) in group.iter().zip(&guards) {
                sink.add_shard(shard.id, &rows.state);
            }
            for (range, rows) in ranges.into_iter().zip(&guards) {
                for search in &searches[range] {
                    if rows.is_usable() {
                        self.search_index(&rows.index, search, &mut found);
                    } else {
                        sink.add_damaged(search.request_index);
                    }
                }
            }
        }
        found
    }

    #[inline]
    fn search_index(&self, index: &RowIndex, search: &IndexSearch, found: &mut FoundRows) {
        let IndexSearch { request_index, row_set, hash } = *search;
        let Some(index) = index.row_set(row_set) else { return };
        let mut locations = index.find(hash).fuse();
        match (locations.next(), locations.next()) {
            (None, _) => {}
            (Some(location), None) => {
                found.with_one_record.push(IndexedRow { request_index, location });
            }
            (Some(first), Some(second)) => {
                let all = [first, second].into_iter().chain(locations);
                let candidates = all.map(|location| (self.segments.get(location.slot()), location));
                found.with_candidates.push((request_index, candidates.collect()));
            }
        }
    }
}

/// Finds the record of one requested row among its candidates.
struct RowReader<'a> {
    store: &'a Store,
    batch: &'a Batch<'a>,
    request_index: usize,
    /// The position of the row's newest record, and its start in the buffer.
    newest: Option<(Position, usize)>,
    has_damaged_candidate: bool,
}

impl<'a> RowReader<'a> {
    const fn new(store: &'a Store, batch: &'a Batch<'a>, request_index: usize) -> Self {
        Self { store, batch, request_index, newest: None, has_damaged_candidate: false }
    }

    /// Verifies a record that was read, and appends it to `buffer`.
    fn add_candidate(
        &mut self,
        address: RecordAddress<'_>,
        stored: io::Result<&[u8]>,
        buffer: &mut Vec<u8>,
    ) {
        let ReadRequest { shard, hash, .. } = self.batch.requests[self.request_index];
        let start = buffer.len();
        let stored = stored.unwrap_or_default();
        let Some(record) = self.store.verify_record(shard, hash, address, stored, buffer) else {
            // The corrupt record may be the requested row, so the row does not count as absent.
            self.has_damaged_candidate = true;
            return;
        };
        if self.batch.is_requested(self.request_index, &record) {
            self.newest = self.newest.max(Some((record.position(), start)));
            if is_cacheable(record.row_set()) {
                let id = RecordId::new(hash, address.tracked.segment.id, address.location);
                self.store.cache.on_read(id, record.bytes());
            }
        } else if let Some(shard) = self.store.shard(shard) {
            // Two keys share the hash. From now on, commits distinguish their rows by key.
            let is_known = shard.rows.read().shared_hashes.contains(&hash);
            if !is_known {
                shard.rows.write().shared_hashes.insert(hash);
            }
        }
    }

    fn finish(self, buffer: &[u8], sink: &mut impl RowSink) {
        if let Some((_, start)) = self.newest {
            let record = RecordView::parse(&buffer[start..]).expect("the record was verified");
            self.batch.pass_on(self.request_index, &record, sink);
        } else if self.has_damaged_candidate {
            sink.add_damaged(self.request_index);
        }
    }
}

/// Returns the shard and the index of each request, ordered by shard. It counts the requests of each
/// shard, which is faster than sorting.
fn order_by_shard(requests: &[ReadRequest<'_>]) -> Vec<(ShardId, usize)> {
    let shards = || requests.iter().map(|request| usize::from(request.shard.0));
    let first = shards().min().unwrap_or(0);
    let last = shards().max().unwrap_or(0);
    let mut starts: SmallVec<usize, 128> = repeat_n(0, last - first + 2).collect();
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
