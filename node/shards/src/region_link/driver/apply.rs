//! Merges rows of other regions with the current rows, and appends the merged rows to the shard's
//! log. A repair merges the rows of other replicas in the same way.

use super::RegionLinks;
use crate::{
    erasure::{find_erasure, late_deletions::new_markers},
    region_link::{RowErasureCommand, RowMergeError, RowRepairCommand},
    shard::{
        ShardDriver,
        prepare::{CurrentRows, IndexedRowKey, KnownRowState},
        row_merge::{
            MergeConflict, MergeOptions, MergeOutcome, MergedRow, erase_stored_row, merge_row,
        },
        write_preparer::PrimaryRows,
    },
};
use bytes::Bytes;
use proto::{
    entry::Arrival,
    environment::ClockReading,
    hlc::Hlc,
    id::{RegionId, ResidencyId, RowSetId, ShardId, StreamKey},
    injected_bug::InjectedBug,
    limits::{ENTRY_BYTES, ROWS_PER_ENTRY},
    reason::RequestError,
    record::{RecordView, UnsealedRecord},
};
use registry::{catalog::CatalogView, state::ALL_REGIONS};
use replication::{
    MonotonicMicros, RemoteEntry, ReplicaEvent, ReplicaProtocol,
    limits::MAX_UNCOMMITTED_BYTES,
    link::{RegionCopy, can_repair},
};
use smallvec::SmallVec;
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

/// How long entries that could not be appended wait before they are read again.
pub(super) const RETRY_INTERVAL: MonotonicMicros = MonotonicMicros(250_000);
/// The shortest time between two conflicts that are logged.
const CONFLICT_LOG_INTERVAL: MonotonicMicros = MonotonicMicros(10_000_000);
/// The space that an entry needs besides its rows.
const ENTRY_OVERHEAD_BYTES: usize = 4_096;

/// Identifies a row by the hash of its entity key. Two entity keys may have the same hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HashedRowKey {
    view: RowSetId,
    hash: u64,
}

/// Merged rows that are not appended yet.
#[derive(Default)]
struct MergedRows {
    rows: Vec<UnsealedRecord>,
    /// Rows with cells that this region wrote and lost. They are sent to other regions again.
    recovered: Vec<SmallVec<UnsealedRecord, 2>>,
    bytes: usize,
    /// The index in `rows` of each merged row. `None` for recovered rows.
    row_indexes: BTreeMap<HashedRowKey, Option<usize>>,
}

/// The current rows of a shard, overlaid with one merged row that is not appended yet.
struct PendingRowOverlay<'a> {
    rows: PrimaryRows<'a>,
    newest: Option<&'a [u8]>,
}

impl CurrentRows for PendingRowOverlay<'_> {
    fn known_state(&self, row: IndexedRowKey<'_>) -> KnownRowState {
        match self.newest {
            Some(record) => KnownRowState::from_record(record),
            None => self.rows.known_state(row),
        }
    }

    fn read(&self, row: IndexedRowKey<'_>) -> Result<Option<Vec<u8>>, RequestError> {
        match self.newest {
            Some(record) => Ok(Some(record.to_vec())),
            None => self.rows.read(row),
        }
    }

    fn tombstone_watermark(&self) -> Hlc {
        self.rows.tombstone_watermark()
    }
}

impl MergedRows {
    fn has_capacity_for(&self, row: &MergedRow) -> bool {
        let records = self.rows.len() + 2 * self.recovered.len();
        records + 2 <= ROWS_PER_ENTRY
            && self.bytes + record_bytes(row) + ENTRY_OVERHEAD_BYTES <= ENTRY_BYTES
    }

    /// Whether the merged rows must be appended before `record` can be merged: its row is to be
    /// sent again, or another key has the same hash.
    fn must_append_first(&self, key: HashedRowKey, record: &RecordView<'_>) -> bool {
        let has_other_key = |index: &usize| {
            let merged = RecordView::parse(&self.rows[*index].bytes);
            merged.is_ok_and(|merged| merged.key() != record.key())
        };
        let row_index = self.row_indexes.get(&key);
        row_index.is_some_and(|index| index.as_ref().is_none_or(has_other_key))
    }

    fn newest(&self, key: HashedRowKey) -> Option<&[u8]> {
        let index = self.row_indexes.get(&key).copied().flatten()?;
        Some(&self.rows[index].bytes)
    }

    fn add(&mut self, key: HashedRowKey, row: MergedRow) {
        self.bytes += record_bytes(&row);
        match (row, self.row_indexes.get(&key)) {
            (MergedRow::Row(row), Some(Some(index))) => {
                let replaced = mem::replace(&mut self.rows[*index], row);
                self.bytes -= replaced.bytes.len();
            }
            (MergedRow::Row(row), _) => {
                self.row_indexes.insert(key, Some(self.rows.len()));
                self.rows.push(row);
            }
            (MergedRow::Recovered(records), _) => {
                self.row_indexes.insert(key, None);
                self.recovered.push(records);
            }
        }
    }
}

fn record_bytes(row: &MergedRow) -> usize {
    match row {
        MergedRow::Row(row) => row.bytes.len(),
        MergedRow::Recovered(records) => records.iter().map(|record| record.bytes.len()).sum(),
    }
}

/// The source of received rows.
#[derive(Debug, Clone, Copy)]
pub(super) struct RowOrigin<'a> {
    pub(super) shard: ShardId,
    /// The region from which the rows were received.
    pub(super) origin: RegionId,
    pub(super) residency: ResidencyId,
    /// The largest write time of the rows.
    pub(super) hlc: Hlc,
    /// The copy that contains the rows, if cells that the copy lacks must be deleted.
    pub(super) complete_copy: Option<&'a RegionCopy>,
    /// Whether rows are appended even if they do not change, because secondaries may lack them.
    pub(super) always_write: bool,
}

impl RegionLinks {
    /// Appends the transport position at which reading of a stream continues to the shard's log.
    pub(super) fn append_transport_position(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        stream: StreamKey,
        position: u64,
    ) {
        // The position implies that everything before it is in the log.
        self.append_batch(shards, shard, stream);
        let incoming_stream = self.incoming_stream(shard, stream);
        if incoming_stream.is_some_and(|incoming_stream| incoming_stream.retry_at.is_some()) {
            return;
        }
        let remote = RemoteEntry::transport_position(stream.origin, stream.residency, position);
        shards.step(shard, ReplicaEvent::Remote(remote));
    }

    /// Merges received rows with the current rows. Returns the merged rows that fit one entry, for
    /// the caller to append. If there are more, the first ones are appended here. They are merged
    /// again if the last entry fails.
    pub(super) fn merge_rows<'a>(
        &mut self,
        shards: &mut ShardDriver,
        source: &RowOrigin<'_>,
        records: impl Iterator<Item = RecordView<'a>>,
    ) -> Result<Vec<UnsealedRecord>, RowMergeError> {
        self.check_can_append(shards, source.shard)?;
        let (entries, mut rows): (Vec<_>, Vec<_>) =
            records.partition(|record| record.row_set().is_erasure_list());
        // The merged row need not show an erasure, but this region's history must learn of it.
        let is_erasure =
            |record: &RecordView<'_>| record.is_erasure() && record.kind().is_tombstone();
        let notices = rows.iter().filter(|record| is_erasure(record));
        self.append_in_entries(
            shards,
            source,
            notices.map(UnsealedRecord::unindexed_tombstone).collect(),
        )?;
        rows.retain(|record| {
            let view = || shards.catalog().view(record.row_set());
            !(is_erasure(record)
                && view()
                    .is_some_and(|view| view.is_stream() || view.entity.is_owner_key(record.key())))
        });
        let rows = self.settle_event_ids(shards, source, rows)?;
        // No row may follow an erasure in the log without having been checked against it.
        let last_rows = self.merge_records(shards, source, rows)?;
        if entries.is_empty() {
            return Ok(last_rows);
        }
        self.append_merged_rows(shards, source, last_rows)?;
        self.merge_records(shards, source, entries)
    }

    fn merge_records(
        &mut self,
        shards: &mut ShardDriver,
        source: &RowOrigin<'_>,
        records: Vec<RecordView<'_>>,
    ) -> Result<Vec<UnsealedRecord>, RowMergeError> {
        let shard = source.shard;
        let recovering_region = self.may_miss_own_writes(shards, shard).then_some(self.region);
        let mut merged_rows = MergedRows::default();
        let catalog = Arc::clone(shards.catalog());
        for record in records {
            // A removed view has no rows.
            let Some(view) = catalog.view(record.row_set()) else {
                continue;
            };
            let hash = record.index_hash();
            let key = HashedRowKey { view: record.row_set(), hash };
            // The history takes chunks of events from the log, so a deletion must not replace one.
            let hides_chunk = view.is_stream()
                && record.kind().is_tombstone()
                && merged_rows.newest(key).is_some();
            if hides_chunk || merged_rows.must_append_first(key, &record) {
                self.append_all(shards, source, mem::take(&mut merged_rows))?;
            }
            let overlay = PendingRowOverlay {
                rows: PrimaryRows::new(shards.writer(), shard),
                newest: merged_rows.newest(key),
            };
            let erasure = find_erasure(view, record.key(), &catalog, &overlay.rows)?;
            let options = MergeOptions {
                erasure: erasure
                    .filter(|_| !self.injected_bug.has(InjectedBug::LinksIgnoreErasures)),
                recovering_region,
                complete_copy: source.complete_copy,
                always_write: source.always_write,
            };
            let MergeOutcome { row, conflict, lost_update } =
                merge_row(&record, view, hash, &overlay, options)?;
            if let Some(version) = lost_update {
                let markers = new_markers(view, shard, version, &catalog, &overlay.rows)?;
                self.append_merged_rows(shards, source, markers)?;
            }
            if let Some(conflict) = conflict
                && !(view.is_erasure_list() || view.is_stream() || view.is_id_set())
            {
                self.record_conflict(shards, view, &conflict);
            }
            let Some(row) = row else {
                continue;
            };
            if !merged_rows.has_capacity_for(&row) {
                self.append_all(shards, source, mem::take(&mut merged_rows))?;
            }
            merged_rows.add(key, row);
        }
        let last_rows = mem::take(&mut merged_rows.rows);
        self.append_all(shards, source, merged_rows)?;
        Ok(last_rows)
    }

    /// The arrival, now, of writes that their origin accepted from `first` on. While this region
    /// answers no lookups, it has none: the whole past of a region that joins would count as delayed.
    pub(super) fn arrival(&self, shards: &ShardDriver, first: Hlc) -> Option<Arrival> {
        let region = shards.catalog().registry().regions.get(&self.region)?;
        region.state.serves_lookups().then(|| Arrival {
            first_accepted_millis: first.millis(),
            arrived_millis: shards.now().wall_millis(),
        })
    }

    /// Counts a conflict, and logs one from time to time.
    fn record_conflict(
        &mut self,
        shards: &ShardDriver,
        view: &CatalogView,
        conflict: &MergeConflict,
    ) {
        let MergeConflict { cell_count, existing, incoming } = *conflict;
        self.counters.add_conflicts(view.row_set, cell_count as u64);
        let now = shards.monotonic();
        if now < self.next_conflict_log_at {
            return;
        }
        self.next_conflict_log_at = now.plus(CONFLICT_LOG_INTERVAL);
        tracing::info!(
            view = view.definition.label(),
            cells = cell_count,
            existing_region = existing.origin.0,
            existing_event_micros = existing.event_time.micros(),
            incoming_region = incoming.origin.0,
            incoming_event_micros = incoming.event_time.micros(),
            "two regions wrote the same row; the newer version of each cell wins"
        );
    }

    /// Appends all merged rows. Rows with recovered cells become entries of this region's own stream.
    fn append_all(
        &mut self,
        shards: &mut ShardDriver,
        source: &RowOrigin<'_>,
        rows: MergedRows,
    ) -> Result<(), RowMergeError> {
        self.append_merged_rows(shards, source, rows.rows)?;
        if rows.recovered.is_empty() {
            return Ok(());
        }
        self.reissue_rows(shards, source, rows.recovered)
    }

    /// Appends merged rows as one entry. The entry does not advance the position of a stream.
    pub(super) fn append_merged_rows(
        &mut self,
        shards: &mut ShardDriver,
        source: &RowOrigin<'_>,
        rows: Vec<UnsealedRecord>,
    ) -> Result<(), RowMergeError> {
        if rows.is_empty() {
            return Ok(());
        }
        let RowOrigin { shard, origin, residency, hlc, .. } = *source;
        let remote = RemoteEntry::from_merged_rows(origin, residency, hlc, rows);
        shards.step(shard, ReplicaEvent::Remote(remote));
        self.check_can_append(shards, shard)
    }

    /// Like [`Self::append_merged_rows`], for rows that may need several entries.
    pub(super) fn append_in_entries(
        &mut self,
        shards: &mut ShardDriver,
        source: &RowOrigin<'_>,
        rows: Vec<UnsealedRecord>,
    ) -> Result<(), RowMergeError> {
        let mut entry_rows = Vec::new();
        let mut bytes = ENTRY_OVERHEAD_BYTES;
        for row in rows {
            if entry_rows.len() == ROWS_PER_ENTRY || bytes + row.bytes.len() > ENTRY_BYTES {
                self.append_merged_rows(shards, source, mem::take(&mut entry_rows))?;
                bytes = ENTRY_OVERHEAD_BYTES;
            }
            bytes += row.bytes.len();
            entry_rows.push(row);
        }
        self.append_merged_rows(shards, source, entry_rows)
    }

    /// Removes what the erasure lists cover from the stored rows with the keys of some records.
    pub(super) fn erase_rows(&mut self, shards: &mut ShardDriver, command: RowErasureCommand) {
        let result = self.append_removals(shards, command.shard, &command.records);
        // The requester may no longer exist.
        let _ = command.reply.send(result);
    }

    fn append_removals(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        records: &[Bytes],
    ) -> Result<(), RowMergeError> {
        self.check_can_append(shards, shard)?;
        let catalog = Arc::clone(shards.catalog());
        let rows = PrimaryRows::new(shards.writer(), shard);
        let mut removals = Vec::new();
        let mut marked = BTreeSet::new();
        for record in records {
            let record = RecordView::parse(record)?;
            if let Some(view) = catalog.view(record.row_set())
                && let Some(erasure) = find_erasure(view, record.key(), &catalog, &rows)?
            {
                let (records, lost_update) = erase_stored_row(&record, view, erasure, &rows)?;
                if let Some(version) = lost_update.filter(|_| marked.insert(view.definition.id)) {
                    removals.extend(new_markers(view, shard, version, &catalog, &rows)?);
                }
                removals.extend(records);
            }
        }
        let source = RowOrigin {
            shard,
            origin: self.region,
            residency: ALL_REGIONS,
            hlc: shards.replica(shard).map_or(Hlc::ZERO, ReplicaProtocol::largest_hlc),
            complete_copy: None,
            always_write: false,
        };
        self.append_in_entries(shards, &source, removals)
    }

    pub(super) fn check_can_append(
        &self,
        shards: &ShardDriver,
        shard: ShardId,
    ) -> Result<(), RowMergeError> {
        let can_append = shards.replica(shard).is_some_and(ReplicaProtocol::can_append);
        if !can_append {
            return Err(RowMergeError::CannotAppend);
        }
        if !shards.store().is_loaded(shard) {
            shards.store().load_next(shard);
            return Err(RowMergeError::NotLoaded);
        }
        // The rest of the budget is for writes of this region.
        if shards.uncommitted_bytes() > MAX_UNCOMMITTED_BYTES / 4 {
            return Err(RowMergeError::TooManyUncommittedBytes);
        }
        Ok(())
    }

    /// Repairs rows that differ permanently between replicas. The primary merges the versions of
    /// all replicas and logs every merged row, even if its own row does not change, so that the
    /// secondaries get the same row.
    pub(super) fn repair_rows(&mut self, shards: &mut ShardDriver, command: RowRepairCommand) {
        let merged = self.merge_replica_rows(shards, &command);
        // The requester may no longer exist.
        let _ = command.reply.send(merged);
    }

    fn merge_replica_rows(
        &mut self,
        shards: &mut ShardDriver,
        command: &RowRepairCommand,
    ) -> Result<(), RowMergeError> {
        let shard = command.shard;
        let collected = shards.store().tombstone_watermarks(shard).collected;
        if self.paused_shards.contains(&shard) || !can_repair(command.through, collected) {
            return Err(RowMergeError::TombstonesCollected);
        }
        let (records, hlc) = parse_page(&command.records, shards.now(), shards.max_offset())?;
        let source = RowOrigin {
            shard,
            origin: self.region,
            residency: command.residency,
            hlc,
            complete_copy: None,
            always_write: true,
        };
        let last_rows = self.merge_rows(shards, &source, records.into_iter())?;
        self.append_merged_rows(shards, &source, last_rows)
    }
}

/// Parses the records of a page. Also returns their largest write time.
pub(super) fn parse_page(
    page: &Bytes,
    now: ClockReading,
    max_offset: Duration,
) -> Result<(Vec<RecordView<'_>>, Hlc), RowMergeError> {
    let mut records = Vec::new();
    let mut rest = &page[..];
    let mut hlc = Hlc::ZERO;
    while !rest.is_empty() {
        let record = RecordView::parse(rest)?;
        hlc = hlc.max(record.version().write_time);
        rest = &rest[record.bytes().len()..];
        records.push(record);
    }
    if hlc.ahead_of(now.wall_millis()) > max_offset {
        return Err(RowMergeError::WriteTimeAhead);
    }
    Ok((records, hlc))
}
