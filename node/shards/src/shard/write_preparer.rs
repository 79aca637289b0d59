//! Prepares the rows of writes before they reach the log thread, on the threads of their callers.
//!
//! To read, merge and encode a row costs much more than to check that its stored version has not
//! changed since. So the log thread only checks this. If a row has changed, or if a row is refused,
//! the log thread prepares the rows itself, and the newest versions are then in its memory.
//!
//! [`CommittedRows`] and [`PrimaryRows`] read the rows that a write is merged with: the first on
//! the thread of a caller, the second on the log thread.

use super::{
    pieces::fingerprint,
    prepare::{
        CurrentRows, IndexedRowKey, KnownRowState, PREFETCH_DISTANCE, PreparedPart, StoredRecord,
        ValidationContext, prefetch_cells, prepare,
    },
};
use bytes::Bytes;
use datapath::write::writer::{RowChange, WriteBatch, WritePart, WriteRow};
use proto::{
    environment::Clock,
    hlc::Hlc,
    id::{Position, RegionId, Revision, RowSetId, ShardId},
    injected_bug::BugInjection,
    reason::{ErrorReason, RequestError},
    time::EventTime,
    version::OrderBy,
};
use registry::Catalog;
use runtime::BlockingExecutor;
use smallvec::SmallVec;
use std::{cell::Cell, sync::Arc};
use store::{ReadRequest, RowLocation, RowState, StagingBuffer, Store, StoreWriter};
use tokio::sync::{Semaphore, watch};

/// The largest number of rows that are prepared on the thread of the caller, which also serves
/// lookups. It takes about a millisecond.
const MAX_INLINE_ROWS: usize = 32;
/// The same for rows that set all features and have at most `SMALL_ROW_BYTES`.
const MAX_INLINE_SMALL_ROWS: usize = 128;
const SMALL_ROW_BYTES: usize = 128;
/// How many larger parts, or parts with rows that are only on disk, are prepared at a time. The
/// limit leaves processor time to lookups.
const CONCURRENT_LARGE_PARTS: usize = 4;

/// Prepares the rows of writes; see the module.
pub struct WritePreparer {
    store: Arc<Store>,
    region: RegionId,
    catalogs: watch::Receiver<Arc<Catalog>>,
    clock: Arc<dyn Clock>,
    blocking: BlockingExecutor,
    large_parts: Semaphore,
    injected_bug: BugInjection,
}

/// The first rows of a part, as many as fit one log entry, and what they were prepared from.
pub struct PreparedWrite {
    pub(super) part: PreparedPart,
    /// The revision of the definitions.
    pub(super) revision: Revision,
    /// The event time that rows without one got. `None` if there are no such rows.
    pub(super) default_event_time: Option<EventTime>,
    /// The location of each row's stored version.
    pub(super) stored_rows: Vec<RowLocation>,
    /// The rows were checked against the erasures up to this position.
    pub(super) applied: Position,
}

/// Why a part was not prepared.
enum PrepareError {
    /// A stored row is only on disk.
    ColdRow,
    /// The log thread must prepare the part.
    NeedsLogThread,
}

/// The preparation of one part.
struct PrepareTask {
    store: Arc<Store>,
    region: RegionId,
    catalog: Arc<Catalog>,
    wall_millis: u64,
    batch: Arc<WriteBatch>,
    part_index: usize,
    injected_bug: BugInjection,
}

impl WritePreparer {
    pub fn new(
        store: Arc<Store>,
        region: RegionId,
        catalogs: watch::Receiver<Arc<Catalog>>,
        clock: Arc<dyn Clock>,
        executor: BlockingExecutor,
        injected_bug: BugInjection,
    ) -> Self {
        Self {
            store,
            region,
            catalogs,
            clock,
            blocking: executor,
            large_parts: Semaphore::new(CONCURRENT_LARGE_PARTS),
            injected_bug,
        }
    }

    /// Prepares the first rows of a part. Returns `None` if the log thread has to do it.
    pub async fn prepare(
        &self,
        batch: &Arc<WriteBatch>,
        part_index: usize,
    ) -> Option<PreparedWrite> {
        let task = PrepareTask {
            store: Arc::clone(&self.store),
            region: self.region,
            catalog: Arc::clone(&self.catalogs.borrow()),
            wall_millis: self.clock.now().wall_millis(),
            batch: Arc::clone(batch),
            part_index,
            injected_bug: self.injected_bug,
        };
        // An append depends on the one before it, and costs little.
        if appends_to_stream(&batch.parts[part_index], &task.catalog) {
            return None;
        }
        if task.is_short() {
            match task.run(DiskAccess::Forbidden) {
                Ok(prepared) => return Some(prepared),
                Err(PrepareError::ColdRow) => {}
                Err(PrepareError::NeedsLogThread) => return None,
            }
        }
        let permit = self.large_parts.acquire().await;
        let _permit = permit.expect("the semaphore is never closed");
        self.blocking.run(move || task.run(DiskAccess::Allowed).ok()).await
    }
}

impl PrepareTask {
    /// Whether the caller's thread may run the task.
    fn is_short(&self) -> bool {
        let is_small = |row: &WriteRow| {
            let (Some(RowChange::Set(cells)), Some(view)) =
                (row.content.change(), self.catalog.view(row.row_set))
            else {
                return false;
            };
            usize::from(cells.count()) == view.newest_schema().columns().len()
                && cells.as_bytes().len() <= SMALL_ROW_BYTES
        };
        let rows = &self.batch.parts[self.part_index].rows;
        rows.len() <= MAX_INLINE_ROWS
            || rows.len() <= MAX_INLINE_SMALL_ROWS && rows.iter().all(is_small)
    }

    fn run(&self, access: DiskAccess) -> Result<PreparedWrite, PrepareError> {
        let part = &self.batch.parts[self.part_index];
        part.rows.iter().take(PREFETCH_DISTANCE).for_each(prefetch_cells);
        let applied = self.store.applied_position(part.shard);
        // A row that changes after this has another location when the log thread looks.
        let stored_rows = locate_rows(&self.store, part, &self.catalog);
        let stored_rows = stored_rows.ok_or(PrepareError::NeedsLogThread)?;
        let min_write_time = Hlc::from_millis(self.wall_millis);
        let context = ValidationContext {
            incarnation: None,
            catalog: &self.catalog,
            region: self.region,
            value_region: self.batch.value_region,
            events: self.batch.kind.as_events(),
            min_write_time,
            default_event_time: min_write_time.event_time(),
            injected_bug: self.injected_bug,
        };
        let mut rows = CommittedRows::new(&self.store, part.shard, access);
        rows.may_have_erasures = rows.may_have_erasures && self.may_have_erased_key(part);
        let mut prepared = prepare(&part.rows, &context, &rows);
        if rows.has_cold_row() && access == DiskAccess::Forbidden {
            return Err(PrepareError::ColdRow);
        }
        if !prepared.outcome.rejected.is_empty() {
            return Err(PrepareError::NeedsLogThread);
        }
        // The cells are still in the cache of this core.
        prepared.digest = Some(fingerprint(part, 0..prepared.row_count, &self.catalog));
        let has_default_event_time = part.rows.iter().any(|row| self.has_default_event_time(row));
        Ok(PreparedWrite {
            part: prepared,
            revision: self.catalog.revision(),
            default_event_time: has_default_event_time.then_some(context.default_event_time),
            stored_rows,
            applied,
        })
    }

    /// Probes the erasure lists for all rows at once. The index then prefetches its entries, which makes a probe
    /// several times cheaper than it is row by row.
    fn may_have_erased_key(&self, part: &WritePart) -> bool {
        let mut probes = Vec::with_capacity(part.rows.len());
        for rows in part.rows.chunk_by(|row, next| row.row_set == next.row_set) {
            let Some(view) = self.catalog.view(rows[0].row_set) else { continue };
            for list in view.lists_of_keys() {
                probes.extend(rows.iter().map(|row| (list, row.hash.with_row_set(list))));
            }
            if let Some(owner) = view.local_list_of_owners() {
                let keys = rows.iter().map(|row| view.owner_key(row.key.as_bytes()));
                probes.extend(keys.map(|key| (owner, key.hash().with_row_set(owner))));
            }
        }
        let locations = self.store.locate_rows(part.shard, &probes);
        locations.is_none_or(|found| found.iter().any(|location| *location != RowLocation::ABSENT))
    }

    fn has_default_event_time(&self, row: &WriteRow) -> bool {
        let view = self.catalog.view(row.row_set);
        let is_ordered = view.is_some_and(|view| view.definition.order_by == OrderBy::EventTime);
        row.event_time.is_none() && is_ordered
    }
}

pub(super) fn appends_to_stream(part: &WritePart, catalog: &Catalog) -> bool {
    part.rows.chunk_by(|row, next| row.row_set == next.row_set).any(|rows| {
        catalog.view(rows[0].row_set).is_some_and(|view| view.is_stream())
            && rows.iter().any(|row| row.content.is_event())
    })
}

/// The locations of the stored rows that a part depends on.
pub(super) fn locate_rows(
    store: &Store,
    part: &WritePart,
    catalog: &Catalog,
) -> Option<Vec<RowLocation>> {
    let mut rows = Vec::with_capacity(part.rows.len());
    let keys = IndexedRowKey::read_by(&part.rows, catalog);
    keys.for_each(|key| rows.push((key.row_set, key.hash)));
    store.locate_rows(part.shard, &rows)
}

/// The committed rows of one shard.
pub struct CommittedRows<'a> {
    store: &'a Store,
    shard: ShardId,
    access: DiskAccess,
    /// Whether a row was requested that is only on disk, without access to it.
    has_cold_row: Cell<bool>,
    may_have_erasures: bool,
}

/// Whether a reader may wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskAccess {
    Allowed,
    Forbidden,
}

/// The rows of one shard as its primary sees them.
pub struct PrimaryRows<'a> {
    /// Has the uncommitted rows.
    writer: &'a StoreWriter,
    committed: CommittedRows<'a>,
    has_uncommitted_erasure: bool,
}

impl<'a> CommittedRows<'a> {
    pub fn new(store: &'a Store, shard: ShardId, access: DiskAccess) -> Self {
        Self {
            store,
            shard,
            access,
            has_cold_row: Cell::new(false),
            may_have_erasures: store.may_have_erasures(shard),
        }
    }

    pub const fn has_cold_row(&self) -> bool {
        self.has_cold_row.get()
    }
}

impl<'a> PrimaryRows<'a> {
    pub fn new(writer: &'a StoreWriter, shard: ShardId) -> Self {
        Self {
            writer,
            committed: CommittedRows::new(writer.store(), shard, DiskAccess::Allowed),
            has_uncommitted_erasure: writer
                .has_erasure_after(shard, writer.store().applied_position(shard)),
        }
    }
}

impl CurrentRows for CommittedRows<'_> {
    fn may_have_erasures(&self) -> bool {
        self.may_have_erasures
    }

    fn may_have_hash(&self, list: RowSetId, hash: u64) -> bool {
        self.store.check_presence(self.shard, list, hash) != store::RowPresence::Absent
    }

    fn known_state(&self, row: IndexedRowKey<'_>) -> KnownRowState {
        match self.store.check_presence(self.shard, row.row_set, row.hash) {
            store::RowPresence::Absent => KnownRowState::Absent,
            store::RowPresence::Full(event_time) => KnownRowState::Full(event_time),
            store::RowPresence::Unknown => KnownRowState::Other,
        }
    }

    fn tombstone_watermark(&self) -> Hlc {
        self.store.tombstone_watermarks(self.shard).collected
    }

    fn read(&self, row: IndexedRowKey<'_>) -> Result<Option<Vec<u8>>, RequestError> {
        let record = self.read_all(&[row]).pop().expect("each row has a result");
        Ok(record?.map(Vec::from))
    }

    fn read_all(&self, rows: &[IndexedRowKey<'_>]) -> Vec<StoredRecord> {
        let mut row_sets = SmallVec::<RowSetId, 4>::new();
        let to_request = |&IndexedRowKey { row_set, hash, key }| {
            let index = row_sets.iter().position(|known| *known == row_set).unwrap_or_else(|| {
                row_sets.push(row_set);
                row_sets.len() - 1
            });
            ReadRequest { shard: self.shard, row_set_index: index as u16, hash, key }
        };
        let requests: SmallVec<_, 2> = rows.iter().map(to_request).collect();
        let mut staging = StagingBuffer::new();
        let cold = self.store.read_cached(&requests, &row_sets, &mut staging);
        match self.access {
            _ if cold.is_empty() => {}
            DiskAccess::Allowed => self.store.read_cold(&requests, &row_sets, cold, &mut staging),
            // The caller discards what it makes of these rows.
            DiskAccess::Forbidden => self.has_cold_row.set(true),
        }
        let to_record = |(state, record)| match state {
            RowState::Missing => Ok(None),
            RowState::Found | RowState::Deleted => Ok(Some(record)),
            RowState::Damaged => {
                let message = "the stored row is damaged and waits for repair from another replica; try again";
                Err(RequestError::new(ErrorReason::Damaged, message))
            }
        };
        staging.into_records().map(to_record).collect()
    }
}

impl CurrentRows for PrimaryRows<'_> {
    fn may_have_erasures(&self) -> bool {
        self.has_uncommitted_erasure || self.committed.may_have_erasures
    }

    fn may_have_hash(&self, list: RowSetId, hash: u64) -> bool {
        self.has_uncommitted_erasure || self.committed.may_have_hash(list, hash)
    }

    fn known_state(&self, row: IndexedRowKey<'_>) -> KnownRowState {
        match self.newest_uncommitted(row) {
            Some(record) => KnownRowState::from_record(&record),
            None => self.committed.known_state(row),
        }
    }

    fn tombstone_watermark(&self) -> Hlc {
        self.committed.tombstone_watermark()
    }

    fn read(&self, row: IndexedRowKey<'_>) -> Result<Option<Vec<u8>>, RequestError> {
        match self.newest_uncommitted(row) {
            Some(record) => Ok(Some(record.to_vec())),
            None => self.committed.read(row),
        }
    }

    fn read_all(&self, rows: &[IndexedRowKey<'_>]) -> Vec<StoredRecord> {
        let mut records = self.committed.read_all(rows);
        for (row, record) in rows.iter().zip(&mut records) {
            if let Some(uncommitted) = self.newest_uncommitted(*row) {
                *record = Ok(Some(uncommitted));
            }
        }
        records
    }
}

impl PrimaryRows<'_> {
    fn newest_uncommitted(&self, row: IndexedRowKey<'_>) -> Option<Bytes> {
        let IndexedRowKey { row_set, hash, key } = row;
        self.writer.newest_uncommitted(self.committed.shard, row_set, hash, key)
    }
}
