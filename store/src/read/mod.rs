//! Reads a batch of rows and passes them to a [`RowSink`].
//!
//! The read has several passes. Under each shard's read lock it finds the shard's keys in the
//! index. Without the locks it then passes on the records that are in the row cache, and after them
//! those in the system's page cache, whose checksum it verifies. Records never change, and no
//! segment is deleted meanwhile, so all rows of a shard reflect one applied position. Records that
//! are not in memory are left for [`Store::read_cold`], which may wait for the device and therefore
//! runs on another thread.

mod preload;
pub(crate) mod records;
mod staging;

use crate::{
    cache::{ROWS_PER_GROUP, RecordId, is_cacheable},
    config::ROWS_PER_LOCK,
    index::RowIndex,
    index_entry::RecordLocation,
    segment_table::TrackedSegment,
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
use std::{io, sync::Arc};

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
    /// A new batch with this number of requests begins.
    fn start_batch(&mut self, request_count: usize);
    /// The store has this shard, and the shard's rows reflect `state`.
    fn add_shard(&mut self, shard: ShardId, state: &ShardState);
    /// Whether [`Self::find_known_rows`] is called.
    fn may_know_rows(&self) -> bool {
        false
    }
    /// Gets the location of each requested row before any record, or `None` if several rows have its hash. Sets the flag
    /// of each request whose record the sink knows already, and does not need.
    fn find_known_rows(&mut self, _locations: &[Option<RowLocation>], _is_known: &mut [bool]) {}
    /// The record of a requested row, or its tombstone. Rows arrive in any order.
    fn add_record(&mut self, request_index: usize, record: &RecordView<'_>);
    /// A row cannot be read, or its shard waits for a new copy. It does not count as absent.
    fn add_damaged(&mut self, request_index: usize);
}

/// The locations of a row's possible records: nearly always one, and more where keys share a hash.
type RecordCandidates = SmallVec<[(Arc<TrackedSegment>, RecordLocation); 1]>;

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
    expiry_watermarks: SmallVec<[EventTime; 4]>,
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

    /// Bytes that differ between any two records while the store is open.
    pub const fn to_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }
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
        sink: &mut impl RowSink,
    ) -> usize {
        let batch = self.new_batch(requests, row_sets);
        let uncached = self.read_row_cache(&batch, sink);
        self.read_segments(&batch, &uncached, sink).cold
    }

    /// Reads rows that are in memory, and returns the others for [`Self::read_cold`]. It stops at the first row that
    /// is only on disk, because each such attempt costs as much as ten rows in the page cache.
    pub fn read_cached(
        &self,
        requests: &[ReadRequest<'_>],
        row_sets: &[RowSetId],
        sink: &mut impl RowSink,
    ) -> ColdRows {
        let batch = self.new_batch(requests, row_sets);
        let mut uncached = self.read_row_cache(&batch, sink);
        let mut stored = Vec::new();
        let mut buffer = Vec::new();
        let mut read_row = |(request_index, candidates): &&(usize, RecordCandidates)| {
            let mut row = RowReader::new(self, &batch, *request_index);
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

    /// Finds all keys in the index and passes on the records that are in the row cache. Returns the
    /// locations of the other rows that may exist.
    fn read_row_cache(
        &self,
        batch: &Batch<'_>,
        sink: &mut impl RowSink,
    ) -> Vec<(usize, RecordCandidates)> {
        let requests = batch.requests;
        sink.start_batch(requests.len());
        // The segments must stay until the rows are read.
        let _pin = self.segments.pin();
        let (mut indexed_rows, mut uncached) = self.look_up(batch, sink);
        let segments = self.segments.lock_slots();
        let absent = requests.len() - indexed_rows.len() - uncached.len();
        if sink.may_know_rows() {
            let mut locations = vec![Some(RowLocation::ABSENT); requests.len()];
            uncached.iter().for_each(|(index, _)| locations[*index] = None);
            for IndexedRow { request_index, location } in &indexed_rows {
                let segment = segments.get(location.slot()).segment.id;
                locations[*request_index] = Some(RowLocation(location.address_in(segment)));
            }
            let mut is_known = vec![false; requests.len()];
            sink.find_known_rows(&locations, &mut is_known);
            indexed_rows.retain(|row| !is_known[row.request_index]);
        }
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

    /// Finds all keys in the index, those of each shard under one lock. Returns the rows with one
    /// possible record, and those with several.
    fn look_up(
        &self,
        batch: &Batch<'_>,
        sink: &mut impl RowSink,
    ) -> (Vec<IndexedRow>, Vec<(usize, RecordCandidates)>) {
        let requests = batch.requests;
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
                    if let Some(index) = rows.index.row_set(batch.row_set_of(*request_index)) {
                        index.prefetch(requests[*request_index].hash);
                    }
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
                    let Some(index) = rows.index.row_set(batch.row_set_of(request_index)) else {
                        continue;
                    };
                    let mut locations = index.find(requests[request_index].hash).fuse();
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
