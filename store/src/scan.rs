//! Reads the rows of one shard at one applied position. Exports, backups, copies between regions, consistency checks,
//! samples and snapshots all use this scan.
//!
//! A scan begins with a [copy-on-write clone](ViewIndex) of the index, and pins the segments. That is all that it
//! does under the shard's lock. It then lists the rows, at 16 bytes each, and reads them in the order in which they
//! lie on disk, whatever is written or compacted meanwhile.

use crate::{
    hash_ranges::{HashRangeSet, hash_range_of},
    index::RowSetIndex,
    index_entry::IndexEntry,
    read::records::{RecordAddress, read_records},
    segment_table::TrackedSegment,
    state::ShardState,
    store::Store,
};
use bytes::Bytes;
use proto::{
    id::{Position, RowSetId, ShardId},
    key::KeyHash,
    time::EventTime,
};
use std::{collections::BTreeSet, io, sync::Arc};

/// A sample looks at this many times its rows at most, to find recent ones.
const SAMPLE_CANDIDATES: usize = 64;
/// A record is rarely more than this many times as large as its stored form.
const TYPICAL_UNPACKED_FACTOR: usize = 2;

/// Why a scan cannot begin or continue.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// The shard does not exist here, or its rows cannot be used.
    #[error("shard {0} is incomplete on this node; read it from another replica")]
    Incomplete(ShardId),
    /// A row is corrupt.
    #[error(
        "a row of shard {0} is damaged; repair it first or read the shard from another replica"
    )]
    Damaged(ShardId),
    /// The disk failed.
    #[error("reading rows failed: {0}; retry")]
    Disk(#[from] io::Error),
}

/// A cursor over rows of one shard; see the module.
pub struct RowSetScan {
    store: Arc<Store>,
    shard: ShardId,
    state: ShardState,
    /// Empty once their rows are listed.
    indexes: Vec<RowSetIndex>,
    /// The row set of each index.
    row_sets: Vec<RowSetId>,
    keys: Option<BTreeSet<KeyHash>>,
    /// By slot. Their files stay readable even if compaction deletes them.
    segments: Vec<Option<Arc<TrackedSegment>>>,
    /// The rows to read, the next one last.
    rows: Vec<IndexEntry>,
    ranges: HashRangeSet,
    includes_tombstones: bool,
    is_row_set_by_row_set: bool,
    sample: Option<Sample>,
}

struct Sample {
    row_set: RowSetId,
    since: EventTime,
    remaining_rows: usize,
}

impl Store {
    /// Starts a scan of all rows of `row_set` in `shard`.
    pub fn scan_row_set(
        self: &Arc<Self>,
        shard: ShardId,
        row_set: RowSetId,
    ) -> Result<RowSetScan, ScanError> {
        self.begin_scan(shard, |other| other == row_set)
    }

    /// Starts a scan of all rows of `row_sets` in `shard`.
    pub fn scan_row_sets(
        self: &Arc<Self>,
        shard: ShardId,
        row_sets: BTreeSet<RowSetId>,
    ) -> Result<RowSetScan, ScanError> {
        self.begin_scan(shard, |row_set| row_sets.contains(&row_set))
    }

    /// Starts a scan of at most `row_count` rows with event times from `since` on. Their hashes choose them, so
    /// they are as good as random.
    pub fn sample_row_set(
        self: &Arc<Self>,
        shard: ShardId,
        row_set: RowSetId,
        row_count: usize,
        since: EventTime,
    ) -> Result<RowSetScan, ScanError> {
        let sample = Some(Sample { row_set, since, remaining_rows: row_count });
        Ok(RowSetScan { sample, ..self.scan_row_set(shard, row_set)? })
    }

    pub(crate) fn begin_scan(
        self: &Arc<Self>,
        shard: ShardId,
        is_selected: impl Fn(RowSetId) -> bool,
    ) -> Result<RowSetScan, ScanError> {
        let indexed_shard = self.shard(shard).ok_or(ScanError::Incomplete(shard))?;
        let rows = indexed_shard.rows.read();
        if !rows.is_usable() {
            return Err(ScanError::Incomplete(shard));
        }
        let selected = rows.index.row_sets().filter(|(row_set, _)| is_selected(*row_set));
        let (row_sets, indexes) = selected.map(|(row_set, index)| (row_set, index.clone())).unzip();
        Ok(RowSetScan {
            store: Arc::clone(self),
            shard,
            state: rows.state.clone(),
            indexes,
            row_sets,
            keys: None,
            segments: self.segments.by_slot(),
            rows: Vec::new(),
            ranges: HashRangeSet::ALL,
            includes_tombstones: false,
            is_row_set_by_row_set: false,
            sample: None,
        })
    }
}

impl RowSetScan {
    /// The applied position that the rows reflect.
    pub const fn applied_position(&self) -> Position {
        self.state.commit.position
    }

    /// The state of the shard at that position.
    pub(crate) const fn state(&self) -> &ShardState {
        &self.state
    }

    /// Includes tombstones. A caller that merges the rows needs them, since otherwise deleted rows
    /// would reappear.
    #[must_use]
    pub fn with_tombstones(self) -> Self {
        Self { includes_tombstones: true, ..self }
    }

    /// Returns all rows of a row set before those of the next larger id, and not all in the order of the disk.
    #[must_use]
    pub fn row_set_by_row_set(self) -> Self {
        Self { is_row_set_by_row_set: true, ..self }
    }

    /// Limits the scan to the keys with these hashes. Its cost then depends only on their number.
    #[must_use]
    pub fn with_keys(self, keys: BTreeSet<KeyHash>) -> Self {
        Self { keys: Some(keys), ..self }
    }

    /// Limits the scan to some of the shard's hash ranges.
    #[must_use]
    pub fn with_hash_ranges(self, ranges: HashRangeSet) -> Self {
        Self { ranges, ..self }
    }

    /// The next records, concatenated, about `bytes` bytes of them; `None` at the end. It may wait for the disk.
    pub fn next_records(&mut self, bytes: usize) -> Result<Option<Bytes>, ScanError> {
        if !self.indexes.is_empty() {
            self.list_rows();
        }
        let mut records = Vec::new();
        while records.len() < bytes && !self.rows.is_empty() {
            let mut stored_bytes = (bytes - records.len()) / TYPICAL_UNPACKED_FACTOR;
            let fits = |row: &&IndexEntry| {
                let rest = stored_bytes.checked_sub(row.location.length());
                rest.inspect(|rest| stored_bytes = *rest).is_some()
            };
            let max_rows = self.sample.as_ref().map_or(usize::MAX, |sample| sample.remaining_rows);
            let count = self.rows.iter().rev().take(max_rows).take_while(fits).count().max(1);
            self.read_rows(count, &mut records)?;
        }
        Ok((!records.is_empty()).then(|| records.into()))
    }

    fn segment(&self, row: &IndexEntry) -> &TrackedSegment {
        let tracked = self.segments[row.location.slot().0 as usize].as_ref();
        tracked.expect("the segments were pinned together with the index")
    }

    /// Lists the rows, and lets go of the indexes and of the segments without any of them.
    fn list_rows(&mut self) {
        let indexes = std::mem::take(&mut self.indexes);
        let is_selected = |row: &IndexEntry| {
            self.ranges.contains(hash_range_of(row.hash))
                && (self.includes_tombstones || !row.location.is_tombstone())
        };
        let mut rows = Vec::new();
        if let Some(Sample { row_set, since, remaining_rows }) = self.sample {
            let selected = indexes.iter().flat_map(RowSetIndex::iter).filter(is_selected);
            let recent =
                selected.filter(|row| self.segment(row).newest_event_time(row_set) >= since);
            rows.extend(recent.take(remaining_rows.saturating_mul(SAMPLE_CANDIDATES)));
        } else if let Some(keys) = &self.keys {
            for (row_set, index) in self.row_sets.iter().zip(&indexes) {
                for hash in keys.iter().map(|key| key.with_row_set(*row_set)) {
                    let found = index.find(hash).map(|location| IndexEntry { hash, location });
                    rows.extend(found.filter(is_selected));
                }
            }
            rows.sort_unstable_by_key(|row| row.location.disk_order());
        } else {
            rows.reserve(indexes.iter().map(RowSetIndex::len).sum());
            for indexes in indexes.chunks(if self.is_row_set_by_row_set { 1 } else { usize::MAX }) {
                let first = rows.len();
                indexes
                    .iter()
                    .flat_map(RowSetIndex::iter)
                    .filter(is_selected)
                    .for_each(|row| rows.push(row));
                rows[first..].sort_unstable_by_key(|row| row.location.disk_order());
            }
        }
        rows.reverse();
        let mut is_needed = vec![false; self.segments.len()];
        rows.iter().for_each(|row| is_needed[row.location.slot().0 as usize] = true);
        for (segment, is_needed) in self.segments.iter_mut().zip(is_needed) {
            segment.take_if(|_| !is_needed);
        }
        self.rows = rows;
    }

    /// Appends the next `count` rows to `records`. After an error, the same rows are next.
    fn read_rows(&mut self, count: usize, records: &mut Vec<u8>) -> Result<(), ScanError> {
        let rest = self.rows.len() - count;
        let address = |row| RecordAddress { tracked: self.segment(row), location: row.location };
        let addresses: Vec<_> = self.rows[rest..].iter().rev().map(address).collect();
        let since = self.sample.as_ref().map_or(EventTime::default(), |sample| sample.since);
        let mut result = Ok(());
        let mut found = 0;
        read_records(&addresses, |index, stored, _| {
            let hash = self.rows[self.rows.len() - 1 - index].hash;
            let start = records.len();
            let record = stored.map_err(ScanError::Disk).and_then(|stored| {
                let record =
                    self.store.verify_record(self.shard, hash, addresses[index], stored, records);
                record.ok_or(ScanError::Damaged(self.shard))
            });
            match record {
                Ok(record) if record.version().event_time >= since => found += 1,
                Ok(_) => records.truncate(start),
                Err(error) => result = Err(error),
            }
        });
        result?;
        self.rows.truncate(rest);
        if let Some(sample) = &mut self.sample {
            sample.remaining_rows -= found;
            if sample.remaining_rows == 0 {
                self.rows.clear();
            }
        }
        Ok(())
    }
}
