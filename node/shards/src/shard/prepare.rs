//! Prepares the rows of a write at the shard's primary: turns them into records that only lack
//! their write time.
//!
//! This step also rejects rows with event times that are too far ahead or too old, and rows of
//! unknown schemas. It merges each row with the newest appended version of the row. A region does
//! this once: secondaries and restarted nodes never merge.

pub(crate) mod event_ids;
mod events;
pub(crate) mod retraction;
pub(crate) mod stream;

use crate::erasure::{combine, find_erasure, find_unlisted_erasure, read_entry};
use bytes::Bytes;
use datapath::write::{
    event_time_limits::{check_event_time, check_lateness, is_too_old},
    writer::{
        EventBatch, EventOrigin, RowChange, RowWrite, WriteContent, WriteRow, older_upsert_error,
    },
};
use prefetch_index::prefetch_index;
use proto::{
    changelog::{date_change, is_order_unknown},
    codec::DecodeError,
    erasure::{Erasure, ErasureKind, KeyDigest},
    event_stream::{StreamRowKey, StreamRowKind},
    format::ClusterFormat,
    hlc::Hlc,
    id::{Incarnation, RegionId, RowSetId},
    injected_bug::{BugInjection, InjectedBug},
    limits::ENTRY_BYTES,
    merge::merge,
    reason::{ErrorReason, RequestError},
    record::{
        EncodeError, RecordKind, RecordView, UNKNOWN_WRITE_TIME, UnsealedRecord, encode,
        encode_cells,
    },
    request::{RowRejection, RowSummary},
    row::{Cell, Row},
    schema::{Combine, RowSchema},
    time::EventTime,
    version::{CellVersion, OrderBy},
};
use registry::catalog::{Catalog, CatalogView, ViewKind};
use replication::write::{EntryCapacity, PreparedRow, WriteOrder};
use smallvec::SmallVec;
use std::{ops::ControlFlow, time::Duration};

/// How many rows ahead of the current one the cells are prefetched.
pub(super) const PREFETCH_DISTANCE: usize = 3;

/// The state of a row's newest appended record, as far as it is known without reading the record.
pub enum KnownRowState {
    /// The row does not exist.
    Absent,
    /// The row has every feature, with one version of this event time or an earlier one, and no deletion.
    Full(EventTime),
    /// The record must be read.
    Other,
}

impl KnownRowState {
    /// Derives the state from a record in memory.
    pub fn from_record(record: &[u8]) -> Self {
        match RecordView::parse(record) {
            Ok(record) if record.is_full() => Self::Full(record.version().event_time),
            Ok(_) | Err(_) => Self::Other,
        }
    }
}

/// The key under which a store finds a row.
#[derive(Debug, Clone, Copy)]
pub struct IndexedRowKey<'a> {
    pub row_set: RowSetId,
    /// The row's hash in the index.
    pub hash: u64,
    /// The canonical bytes of the entity key.
    pub key: &'a [u8],
}

impl<'a> IndexedRowKey<'a> {
    /// Returns the key of a record that the index stores under `hash`.
    pub(crate) fn from_record(record: &RecordView<'a>, hash: u64) -> Self {
        Self { row_set: record.row_set(), hash, key: record.key() }
    }

    pub(super) fn from_write(row: &'a WriteRow) -> Self {
        Self::in_row_set(row, row.row_set)
    }

    /// The row with the same entity key in another row set.
    fn in_row_set(row: &'a WriteRow, row_set: RowSetId) -> Self {
        Self { row_set, hash: row.hash.with_row_set(row_set), key: row.key.as_bytes() }
    }

    /// The stored rows that writes depend on: their own, and for events and patches the overlay too.
    pub(super) fn read_by(rows: &'a [WriteRow], catalog: &Catalog) -> impl Iterator<Item = Self> {
        rows.chunk_by(WriteRow::is_event_of_same_key).flat_map(|rows| {
            let row = &rows[0];
            let overlay = match row.content {
                WriteContent::Event(_)
                | WriteContent::Row(RowWrite { change: RowChange::Restore(_), .. }) => {
                    catalog.view(row.row_set).and_then(|view| view.overlay())
                }
                WriteContent::Row(_) => None,
            };
            [Self::from_write(row)]
                .into_iter()
                .chain(overlay.map(|overlay| Self::in_row_set(row, overlay)))
        })
    }
}

/// The newest record of a row, or `None` if the row does not exist.
pub type StoredRecord = Result<Option<Bytes>, RequestError>;

/// Access to the current rows of a shard, including appended but uncommitted ones.
pub trait CurrentRows {
    /// Returns what is known about a row without reading it.
    fn known_state(&self, row: IndexedRowKey<'_>) -> KnownRowState;

    /// Reads the newest appended record of a row. Returns `None` only if the row does not exist; an
    /// unreadable row is an error.
    fn read(&self, row: IndexedRowKey<'_>) -> Result<Option<Vec<u8>>, RequestError>;

    /// Reads several rows. A store does that faster than one by one, because it takes its locks once
    /// and prefetches the records.
    fn read_all(&self, rows: &[IndexedRowKey<'_>]) -> Vec<StoredRecord> {
        rows.iter().map(|row| Ok(self.read(*row)?.map(Bytes::from))).collect()
    }

    /// The shard's tombstone watermark: tombstones up to this HLC timestamp may have been
    /// collected.
    fn tombstone_watermark(&self) -> Hlc;

    /// False if the erasure lists are known to have nothing about the rows at hand.
    fn may_have_erasures(&self) -> bool {
        true
    }

    /// False if an erasure list is known to have no entry with this hash.
    fn may_have_hash(&self, _list: RowSetId, _hash: u64) -> bool {
        true
    }
}

/// The rules for admitting rows.
pub struct ValidationContext<'a> {
    pub catalog: &'a Catalog,
    pub region: RegionId,
    /// The region whose regional value a write sets, for features with `combine`.
    pub value_region: RegionId,
    /// Set if events come from a topic.
    pub events: Option<EventBatch>,
    /// The shard's incarnation, which only the log thread knows.
    pub incarnation: Option<Incarnation>,
    /// The time by which event times are admitted. The primary's clock shows it, or has passed it
    /// when the rows are appended, unless the clock of an earlier primary was a little ahead.
    pub min_write_time: Hlc,
    /// The event time of rows without one.
    pub default_event_time: EventTime,
    pub injected_bug: BugInjection,
}

impl ValidationContext<'_> {
    fn event_origin(&self) -> Option<EventOrigin> {
        self.events.map(|events| events.origin)
    }

    fn find_erasure(
        &self,
        view: &CatalogView,
        key: &[u8],
        rows: &impl CurrentRows,
    ) -> Result<Option<Erasure>, RequestError> {
        let ignores_deletions = self.injected_bug.has(InjectedBug::DeletedEventsAccepted)
            && !view.deletion_lists.is_empty();
        if ignores_deletions || self.injected_bug.has(InjectedBug::WritesIgnoreErasures) {
            return Ok(None);
        }
        find_erasure(view, key, self.catalog, rows)
    }
}

/// The rows of a part that fit one entry.
#[derive(Debug, Default)]
pub struct PreparedPart {
    /// The number of rows that this entry covers, including rejected ones. The remaining rows need
    /// another entry.
    pub row_count: usize,
    pub rows: Vec<PreparedRow>,
    /// The outcome of the rows once they are committed.
    pub outcome: RowSummary,
    /// The largest write time for which the rows are admitted.
    pub max_write_time: Option<Hlc>,
    /// The digest of the rows that the entry covers, if it is already computed.
    pub digest: Option<u64>,
}

/// Prepares the first rows of a part, as many as fit one entry. No two of the rows may have the
/// same key, except for adjacent events.
pub fn prepare(
    rows: &[WriteRow],
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
) -> PreparedPart {
    let mut prepared = PreparedPart::default();
    let mut capacity = EntryCapacity::default();
    prepared.rows.reserve(rows.len());
    while let Some(row) = rows.get(prepared.row_count) {
        let write = match &row.content {
            WriteContent::Row(write) => write,
            WriteContent::Event(_) => {
                match events::prepare_keys(
                    rows,
                    context,
                    current_rows,
                    &mut prepared,
                    &mut capacity,
                ) {
                    ControlFlow::Continue(()) => continue,
                    ControlFlow::Break(()) => break,
                }
            }
        };
        rows.get(prepared.row_count + PREFETCH_DISTANCE).inspect(|later| prefetch_cells(later));
        let is_first = capacity.is_empty();
        let admitted = match admit_row(row, write, context, current_rows) {
            Ok(admitted) if capacity.reserve_row(&admitted.row) => Ok(admitted),
            Ok(admitted) if is_first => Err(too_large(&admitted.row)),
            Ok(_) => break,
            Err(error) => Err(error),
        };
        match admitted {
            Ok(admitted) => {
                if matches!(admitted.effect, RowEffect::OlderUpsert) {
                    let error = older_upsert_error();
                    let rejection = RowRejection { write: row.write, row: row.row, error };
                    if capacity.reserve_rejection(&rejection) {
                        prepared.outcome.rejected.push(rejection);
                    } else if !is_first {
                        break;
                    }
                }
                admitted.add_to(&mut prepared);
            }
            Err(error) => {
                let rejection = RowRejection { write: row.write, row: row.row, error };
                if !capacity.reserve_rejection(&rejection) {
                    break;
                }
                prepared.outcome.rejected.push(rejection);
            }
        }
        prepared.row_count += 1;
    }
    prepared
}

/// Asks the CPU to load the cells of a row. Those of a part's rows are scattered over their request.
pub(super) fn prefetch_cells(row: &WriteRow) {
    let bytes = row.content.cells().map_or(&[][..], |cells| cells.as_bytes());
    (0..bytes.len().min(1_024)).step_by(64).for_each(|offset| prefetch_index(bytes, offset));
}

/// Returns the error for a row that does not fit one entry together with its merged version. Both
/// must be in one entry, because they are replicated and committed together.
fn too_large(row: &PreparedRow) -> RequestError {
    let message = format!(
        "the row and its merged version take {} bytes together, but an entry holds at most {ENTRY_BYTES}; make the row smaller",
        row.bytes()
    );
    RequestError::new(ErrorReason::TooLarge, message)
}

/// A row that is admitted and encoded.
struct AdmittedRow {
    row: PreparedRow,
    effect: RowEffect,
    /// The largest write time for which the row is admitted.
    max_write_time: Option<Hlc>,
}

/// The effect of an admitted row on lookups.
enum RowEffect {
    /// Lookups reflect the row, except for this number of its values, which lost to newer ones.
    Served { lost_values: u32 },
    /// The row changed nothing, or is a deletion that left newer values. The stored data has this
    /// event time.
    Superseded { by: Option<EventTime>, lost_values: u32 },
    /// The row is a new upsert that changed nothing. The history gets it, and its sender is told.
    OlderUpsert,
    /// The row is older than the view's TTL or its expiry watermark.
    Expired,
    /// An erasure blocks the row's key.
    Erased,
}

const SERVED: RowEffect = RowEffect::Served { lost_values: 0 };

impl AdmittedRow {
    fn add_to(self, prepared: &mut PreparedPart) {
        let outcome = &mut prepared.outcome;
        outcome.accepted += 1;
        match self.effect {
            RowEffect::Served { lost_values } => outcome.superseded_values += lost_values,
            RowEffect::Superseded { by, lost_values } => {
                outcome.superseded += 1;
                outcome.superseded_values += lost_values;
                outcome.superseded_by = outcome.superseded_by.max(by);
            }
            RowEffect::OlderUpsert => outcome.superseded += 1,
            RowEffect::Expired => outcome.expired += 1,
            RowEffect::Erased => outcome.erased += 1,
        }
        prepared.rows.push(self.row);
        prepared.max_write_time = match (prepared.max_write_time, self.max_write_time) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
    }
}

fn find_view(id: RowSetId, catalog: &Catalog) -> Result<&CatalogView, RequestError> {
    catalog.view(id).map(|view| &**view).ok_or_else(|| {
        let message = format!("view {id} does not exist any more; refresh the definitions");
        RequestError::new(ErrorReason::UnknownView, message)
    })
}

fn admit_row(
    row: &WriteRow,
    write: &RowWrite,
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
) -> Result<AdmittedRow, RequestError> {
    let view = find_view(row.row_set, context.catalog)?;
    // A recovery knows less about an id than the row that has survived.
    if view.is_id_set() && current_rows.read(IndexedRowKey::from_write(row))?.is_some() {
        let row = PreparedRow { records: SmallVec::new(), order: WriteOrder::EventTime };
        return Ok(AdmittedRow { row, effect: SERVED, max_write_time: None });
    }
    if write.change == RowChange::Erase {
        if view.is_erasure_list() {
            return admit_list_entry(row, write, view, context, current_rows);
        }
        if view.is_stream() || view.entity.is_owner_key(row.key.as_bytes()) {
            return admit_erasure_of_owner(row, view, context);
        }
    }
    if let (ViewKind::Aggregate(aggregate), RowChange::Restore(record)) =
        (&view.kind, &write.change)
        && let Some(patch) = events::find_patch(record, context)?
    {
        return events::admit_patch(row, &patch, view, aggregate, context, current_rows);
    }
    match (&view.kind, &write.change) {
        (ViewKind::Rows | ViewKind::Stream(_), _)
        | (ViewKind::Aggregate(_), RowChange::Restore(_)) => {
            admit_change(row, write, view, context, current_rows)
        }
        (ViewKind::Aggregate(aggregate), RowChange::Delete | RowChange::Erase) => {
            events::admit_deletion(row, view, aggregate, context)
        }
        (ViewKind::Aggregate(_), RowChange::Set(_) | RowChange::Replace(_)) => {
            Err(wrong_kind(view, "events, and no rows"))
        }
    }
}

fn wrong_kind(view: &CatalogView, takes: &str) -> RequestError {
    let message = format!("view {} takes {takes}", view.definition.label());
    RequestError::new(ErrorReason::InvalidRequest, message)
}

/// Admits a change that the merge rule combines with the stored row.
fn admit_change(
    row: &WriteRow,
    write: &RowWrite,
    view: &CatalogView,
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
) -> Result<AdmittedRow, RequestError> {
    let order = match (view.definition.order_by, &write.change) {
        (OrderBy::EventTime, RowChange::Erase) => {
            WriteOrder::AfterWriteTime(context.catalog.erasure_lead())
        }
        (OrderBy::EventTime, RowChange::Set(_) | RowChange::Replace(_) | RowChange::Delete)
        | (_, RowChange::Restore(_)) => WriteOrder::EventTime,
        (OrderBy::WriteTime, _) => WriteOrder::WriteTime,
    };
    let mut version = new_version(row, order, context);
    // The offset says what a changelog's deletion removes, so its time cannot be too far ahead.
    let is_dated_by_offset = order == WriteOrder::EventTime
        && write.position.is_some()
        && write.change == RowChange::Delete;
    let mut max_write_time = None;
    if is_dated_by_offset {
        version.event_time = version.event_time.min(context.default_event_time);
        // Only its own time shows that a replayed deletion may have been collected.
        max_write_time = check_lateness(version.event_time, view, context.min_write_time)?;
    } else if order == WriteOrder::EventTime
        // The cluster that was backed up has already admitted its rows.
        && !matches!(write.change, RowChange::Restore(_))
        && let Some(event_time) = row.event_time
    {
        max_write_time =
            check_event_time(event_time, view, context.catalog, context.min_write_time)?;
    }
    let key = row.key.as_bytes();
    let listed = context.find_erasure(view, key, current_rows)?;
    // A repeated erasure needs its tombstone, which tells the history to erase the key again.
    if listed.is_some_and(Erasure::blocks_writes) && write.change != RowChange::Erase {
        let row = PreparedRow { records: SmallVec::new(), order };
        return Ok(AdmittedRow { row, effect: RowEffect::Erased, max_write_time });
    }
    let listed = listed.map(Erasure::without_block);
    let erasure = combine(listed, find_unlisted_erasure(view, key, context.catalog, current_rows)?);
    let lost_values = write.change.cells().map_or(0, |cells| cells.count().into());
    if let Some(erasure) = erasure
        && date_of_change(row, write, view, context).is_some_and(|date| erasure.covers(date))
    {
        let effect = RowEffect::Superseded { by: Some(erasure.through), lost_values };
        let row = PreparedRow { records: SmallVec::new(), order };
        return Ok(AdmittedRow { row, effect, max_write_time });
    }
    let mut served_time =
        row.event_time.filter(|_| order == WriteOrder::EventTime && write.change.cells().is_some());
    let mut has_stored_cells = false;
    let (mut records, mut effect) = match encode_new_row(row, write, view, version, current_rows)? {
        Some(record) => (SmallVec::from([record]), SERVED),
        None => {
            let mut sent = to_row(row, write, view, version, context.value_region)?;
            if matches!(write.change, RowChange::Restore(_))
                && sent.newest_write_time() == UNKNOWN_WRITE_TIME
            {
                sent = sent.map_regions(|_| context.region);
            }
            let schema = view.newest_schema();
            // A restored row whose cells are erased must not count as replacing the stored one.
            if let (RowChange::Restore(_), Some(erasure)) = (&write.change, erasure) {
                sent.drop_erased(erasure, schema);
            }
            let current = read_merged_row(row, view, &sent, current_rows)?
                .and_then(|current| without_erased(current, listed, schema));
            let is_purged = is_dated_by_offset && version.event_time < view.expiry_watermark;
            has_stored_cells = current.as_ref().is_some_and(Row::has_cells);
            let sent = order_by_offset(write, order, version, sent, current.as_ref())?;
            match sent.and_then(|sent| without_erased(sent, erasure, schema)) {
                Some(sent) if !is_purged => {
                    // A row that follows a deletion may have got a later event time.
                    served_time = served_time.and(sent.version()).map(|version| version.event_time);
                    encode_records(row, write, view, sent, current, current_rows)?
                }
                Some(_) | None => {
                    (SmallVec::new(), RowEffect::Superseded { by: None, lost_values })
                }
            }
        }
    };
    if write.change == RowChange::Erase
        && let Some(tombstone) = records.first_mut()
    {
        tombstone.flag_as_erasure();
    }
    if write.is_new_upsert
        && has_stored_cells
        && matches!(effect, RowEffect::Superseded { by, .. } if by.is_none_or(|by| by > version.event_time))
    {
        effect = RowEffect::OlderUpsert;
    } else if served_time.is_some_and(|time| is_too_old(time, view, context.min_write_time)) {
        effect = RowEffect::Expired;
    }
    Ok(AdmittedRow { row: PreparedRow { records, order }, effect, max_write_time })
}

/// The time by which an erasure judges a whole change. Returns `None` if the versions in its row decide.
fn date_of_change(
    row: &WriteRow,
    write: &RowWrite,
    view: &CatalogView,
    context: &ValidationContext<'_>,
) -> Option<EventTime> {
    let now = context.default_event_time;
    let stated = row.event_time.or_else(|| job_start(view)).unwrap_or(now);
    match (&write.change, view.definition.order_by) {
        (RowChange::Set(_) | RowChange::Replace(_), OrderBy::EventTime) => Some(stated),
        (RowChange::Set(_) | RowChange::Replace(_), OrderBy::WriteTime) => Some(stated.min(now)),
        (RowChange::Delete, OrderBy::WriteTime) => Some(now),
        (RowChange::Delete, OrderBy::EventTime) | (RowChange::Restore(_) | RowChange::Erase, _) => {
            None
        }
    }
}

/// The date of a replacement's rows without an event time. Its job may have read its input before an erasure, however
/// long it then takes to write.
fn job_start(view: &CatalogView) -> Option<EventTime> {
    let millis = view.generations.as_ref()?.replacement?.began_at_millis?;
    (view.replacement() == Some(view.row_set)).then(|| Hlc::from_millis(millis).event_time())
}

/// Returns `None` if an erasure leaves nothing of the row.
pub(super) fn without_erased(
    mut row: Row,
    erasure: Option<Erasure>,
    schema: &RowSchema,
) -> Option<Row> {
    let Some(erasure) = erasure else {
        return Some(row);
    };
    row.drop_erased(erasure, schema);
    (!row.is_empty()).then_some(row)
}

/// How far the entries of a list are dated ahead, and the notices that precede them.
fn lead_of(list: &CatalogView, catalog: &Catalog) -> Duration {
    if catalog.is_deletion_list(list) { catalog.deletion_lead() } else { catalog.erasure_lead() }
}

/// Adds a digest to an erasure list. The gateway has sent the token of the key's tombstones, so the entry is
/// dated no earlier than they are, and can take their place.
fn admit_list_entry(
    row: &WriteRow,
    write: &RowWrite,
    list: &CatalogView,
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
) -> Result<AdmittedRow, RequestError> {
    let catalog = context.catalog;
    let mut erasure = Erasure::dated(context.default_event_time.plus(lead_of(list, catalog)));
    if catalog.registry().format >= ClusterFormat::SAFE_DEFAULTS
        && !catalog.is_deletion_list(list)
        && let Some(digest) = KeyDigest::from_bytes(row.key.as_bytes())
    {
        erasure.kind = ErasureKind::Blocking;
        // A lift can be dated ahead too, and this erasure must replace it.
        if let Some(earlier) = read_entry(list.row_set, digest, catalog, current_rows)? {
            erasure.through = erasure.through.max(earlier.erasure.next_date());
        }
    }
    let entry = erasure.to_row(context.region);
    let current = read_merged_row(row, list, &entry, current_rows)?;
    let (records, effect) = encode_records(row, write, list, entry, current, current_rows)?;
    let row = PreparedRow { records, order: WriteOrder::EventTime };
    Ok(AdmittedRow { row, effect, max_write_time: None })
}

/// Tells the history of a stream, or of a view with `part_of`, that an owner was erased. No stored row has that key.
fn admit_erasure_of_owner(
    row: &WriteRow,
    view: &CatalogView,
    context: &ValidationContext<'_>,
) -> Result<AdmittedRow, RequestError> {
    let catalog = context.catalog;
    let mut lead = catalog.erasure_lead();
    if view.is_stream()
        && let StreamRowKind::Erasure { list, .. } =
            StreamRowKey::decode(row.key.as_bytes()).map_err(damaged)?.kind
        && let Some(list) = catalog.view(list)
    {
        lead = lead_of(list, catalog);
    }
    let order = WriteOrder::AfterWriteTime(lead);
    let notice = encode_erasure_notice(new_version(row, order, context), row.key.as_bytes(), view)?;
    let row = PreparedRow { records: SmallVec::from([notice]), order };
    Ok(AdmittedRow { row, effect: SERVED, max_write_time: None })
}

/// Encodes a record that changes no row, and makes training sets hide a key.
pub(super) fn encode_erasure_notice(
    version: CellVersion,
    key: &[u8],
    view: &CatalogView,
) -> Result<UnsealedRecord, RequestError> {
    let mut notice =
        encode_row(&Row::deleted(version), RecordKind::Delta, key, view.newest_schema())?;
    notice.flag_as_erasure();
    Ok(notice)
}

/// Reads the row that `sent` is merged with, if there is one and it matters.
fn read_merged_row(
    row: &WriteRow,
    view: &CatalogView,
    sent: &Row,
    current_rows: &impl CurrentRows,
) -> Result<Option<Row>, RequestError> {
    if sent.is_empty() {
        return Ok(None);
    }
    current_row(IndexedRowKey::from_write(row), view, sent, current_rows)
}

/// Lets a row of a changelog win or lose against deletions as its offset says. Returns `None` if it has
/// no effect.
fn order_by_offset(
    write: &RowWrite,
    order: WriteOrder,
    version: CellVersion,
    mut sent: Row,
    current: Option<&Row>,
) -> Result<Option<Row>, RequestError> {
    match write.position {
        Some(position) if order == WriteOrder::EventTime => {
            if current.is_some_and(|current| is_order_unknown(current, &sent, version, position)) {
                let message = "the record is a late update of a row that was deleted and then written in \
                     parts, so Atoll cannot tell whether its values are newer than the stored ones; \
                     send complete rows after a deletion, or send a key's updates in order";
                return Err(RequestError::new(ErrorReason::InvalidRequest, message));
            }
            Ok(date_change(current.unwrap_or(&Row::default()), sent, version, position))
        }
        // Write times follow the offsets. But a deletion with the version of its cells would hide them.
        Some(_) | None => {
            if matches!(write.change, RowChange::Replace(_)) {
                sent.deletion = current.and_then(Row::version);
            }
            Ok(Some(sent))
        }
    }
}

fn find_schema<'a>(row: &WriteRow, view: &'a CatalogView) -> Result<&'a RowSchema, RequestError> {
    view.schema(row.schema).ok_or_else(|| {
        RequestError::new(
            ErrorReason::RevisionChanged,
            format!(
                "view {} has no schema {}; refresh the definitions",
                view.definition.label(),
                row.schema
            ),
        )
    })
}

/// The version of a row that is written. It lacks the write time.
fn new_version(row: &WriteRow, order: WriteOrder, context: &ValidationContext<'_>) -> CellVersion {
    let event_time = match order {
        WriteOrder::EventTime => row.event_time.unwrap_or(context.default_event_time),
        // A placeholder until the write time is known. It exceeds every stored event time, so the
        // row counts as the newest.
        WriteOrder::WriteTime | WriteOrder::AfterWriteTime(_) | WriteOrder::WriteTimeFrom(_) => {
            EventTime::MAX
        }
    };
    CellVersion { event_time, write_time: UNKNOWN_WRITE_TIME, origin: context.region }
}

/// Encodes a row that needs no merge with a stored one, directly from the write. Most rows of a bulk
/// load are new, and of rows with many features this is much faster. Returns `None` if the row must
/// be merged, or if its features need more care.
fn encode_new_row(
    row: &WriteRow,
    write: &RowWrite,
    view: &CatalogView,
    version: CellVersion,
    current_rows: &impl CurrentRows,
) -> Result<Option<UnsealedRecord>, RequestError> {
    let schema = view.newest_schema();
    let RowChange::Set(cells) = &write.change else {
        return Ok(None);
    };
    if row.schema != schema.version() || schema.combines_regions() {
        return Ok(None);
    }
    let key = IndexedRowKey::from_write(row);
    let is_new = match current_rows.known_state(key) {
        KnownRowState::Absent => true,
        KnownRowState::Full(_) if usize::from(cells.count()) < schema.columns().len() => false,
        KnownRowState::Full(bound) if version.event_time > bound => true,
        // The row itself may be older than its bound. That is cheaper to find out than to merge it.
        KnownRowState::Full(_) => current_rows.read(key)?.is_some_and(|stored| {
            matches!(KnownRowState::from_record(&stored), KnownRowState::Full(time) if version.event_time > time)
        }),
        KnownRowState::Other => false,
    };
    if !is_new || cells.count() == 0 {
        return Ok(None);
    }
    let kind = RecordKind::ImageAndDelta;
    encode_cells(cells, version, kind, row.key.as_bytes(), schema).map(Some).map_err(encode_error)
}

/// Converts a write to a row with the view's newest schema.
fn to_row(
    row: &WriteRow,
    write: &RowWrite,
    view: &CatalogView,
    version: CellVersion,
    value_region: RegionId,
) -> Result<Row, RequestError> {
    let cells = match &write.change {
        RowChange::Delete | RowChange::Erase => return Ok(Row::deleted(version)),
        RowChange::Set(cells) | RowChange::Replace(cells) => cells,
        RowChange::Restore(record) => {
            return decode_restored_row(record, find_schema(row, view)?, view);
        }
    };
    let schema = find_schema(row, view)?;
    let mut sent_row = Row {
        deletion: matches!(write.change, RowChange::Replace(_)).then_some(version),
        ..Row::default()
    };
    for (feature, content) in cells.to_values() {
        let combine = schema.column(feature).map_or(Combine::Latest, |column| column.combine);
        sent_row.set(feature, Cell::new(version, content, combine, value_region));
    }
    Ok(sent_row.widened(schema, view.newest_schema()))
}

/// Decodes a row of a backup. The row keeps the versions that it had there.
fn decode_restored_row(
    record: &[u8],
    schema: &RowSchema,
    view: &CatalogView,
) -> Result<Row, RequestError> {
    let record = RecordView::parse(record).map_err(damaged)?;
    let row = record.to_row(schema).map_err(damaged)?;
    let mut row = row.widened(schema, view.newest_schema());
    row.drop_expired(view.expiry_watermark);
    Ok(row)
}

/// Encodes the records of a row: the sent row and, if it differs, the merged row. If the write
/// changes nothing, no record is indexed.
fn encode_records(
    row: &WriteRow,
    write: &RowWrite,
    view: &CatalogView,
    sent: Row,
    current: Option<Row>,
    current_rows: &impl CurrentRows,
) -> Result<(SmallVec<UnsealedRecord, 2>, RowEffect), RequestError> {
    // A row of a backup is empty if all its cells are below the expiry watermark.
    if sent.is_empty() {
        return Ok((SmallVec::new(), RowEffect::Expired));
    }
    let schema = view.newest_schema();
    let to_record = |content: &Row, kind| encode_row(content, kind, row.key.as_bytes(), schema);
    let Some(current) = current else {
        return Ok((SmallVec::from([to_record(&sent, RecordKind::ImageAndDelta)?]), SERVED));
    };
    let mut merged = merge(current.clone(), sent.clone(), schema);
    merged.drop_expired(view.expiry_watermark);
    let lost_values = count_lost_values(&sent, &merged);
    let superseded =
        || RowEffect::Superseded { by: latest_event_time(&merged, &sent), lost_values };
    if merged == current {
        let effect = superseded();
        return Ok((SmallVec::from([to_record(&sent, RecordKind::Delta)?]), effect));
    }
    let effect = if matches!(write.change, RowChange::Delete) && merged.has_cells() {
        superseded()
    } else {
        RowEffect::Served { lost_values }
    };
    merged.collect_deletion(current_rows.tombstone_watermark(), view.definition.longest_lateness());
    if merged == sent {
        return Ok((SmallVec::from([to_record(&sent, RecordKind::ImageAndDelta)?]), effect));
    }
    Ok((
        SmallVec::from([
            to_record(&sent, RecordKind::Delta)?,
            to_record(&merged, RecordKind::Image)?,
        ]),
        effect,
    ))
}

/// The number of cells of `sent` that are not in `merged`.
fn count_lost_values(sent: &Row, merged: &Row) -> u32 {
    let is_lost = |(index, cell): &(usize, &Option<Cell>)| match (
        cell,
        merged.cells.get(*index).and_then(Option::as_ref),
    ) {
        (None, _) => false,
        (Some(Cell::Regional(sent)), Some(Cell::Regional(merged))) => {
            !sent.iter().any(|value| merged.contains(value))
        }
        (Some(cell), merged) => merged != Some(cell),
    };
    sent.cells.iter().enumerate().filter(is_lost).count() as u32
}

/// The latest event time of what `stored` has for the features of `sent`. A deletion concerns all
/// features.
fn latest_event_time(stored: &Row, sent: &Row) -> Option<EventTime> {
    let is_concerned = |index: usize| {
        sent.deletion.is_some() || sent.cells.get(index).is_some_and(Option::is_some)
    };
    stored
        .cells
        .iter()
        .enumerate()
        .filter(|(index, _)| is_concerned(*index))
        .filter_map(|(_, cell)| cell.as_ref().map(Cell::version))
        .chain(stored.deletion)
        .map(|version| version.event_time)
        .max()
}

pub(crate) fn encode_row(
    row: &Row,
    kind: RecordKind,
    key: &[u8],
    schema: &RowSchema,
) -> Result<UnsealedRecord, RequestError> {
    encode(row, kind, key, schema).map_err(encode_error)
}

pub(crate) fn damaged(error: DecodeError) -> RequestError {
    RequestError::new(ErrorReason::Damaged, error.to_string())
}

fn encode_error(error: EncodeError) -> RequestError {
    RequestError::new(ErrorReason::TooLarge, error.to_string())
}

/// Returns the current row, or `None` if it does not exist or `new_row` replaces it completely.
pub(super) fn current_row(
    key: IndexedRowKey<'_>,
    view: &CatalogView,
    new_row: &Row,
    current_rows: &impl CurrentRows,
) -> Result<Option<Row>, RequestError> {
    match current_rows.known_state(key) {
        KnownRowState::Absent => return Ok(None),
        KnownRowState::Full(event_time)
            if replaces_full_row(new_row, view.newest_schema(), event_time) =>
        {
            return Ok(None);
        }
        KnownRowState::Full(_) | KnownRowState::Other => {}
    }
    let Some(bytes) = current_rows.read(key)? else {
        return Ok(None);
    };

    let record = RecordView::parse(&bytes).map_err(damaged)?;
    if record.is_full()
        && replaces_full_row(new_row, view.newest_schema(), record.version().event_time)
    {
        return Ok(None);
    }
    decode_stored_row(&bytes.into(), view)
}

/// Converts a stored record to a row with the view's newest schema. Returns `None` if it has expired.
fn decode_stored_row(bytes: &Bytes, view: &CatalogView) -> Result<Option<Row>, RequestError> {
    let record = RecordView::parse(bytes).map_err(damaged)?;
    let schema = view.schema(record.schema_version()).ok_or_else(|| {
        let message = format!(
            "this node does not know schema {} of view {}, which the stored row has",
            record.schema_version(),
            view.definition.label()
        );
        RequestError::new(ErrorReason::RevisionChanged, message)
    })?;
    let mut current = record
        .to_row_sharing(bytes, schema)
        .map_err(damaged)?
        .widened(schema, view.newest_schema());
    current.drop_expired(view.expiry_watermark);
    Ok((!current.is_empty()).then_some(current))
}

/// Whether `row` replaces a full row with this event time: it sets every feature to a newer value,
/// and no feature combines regions. All cells of a written row have one version; the cells of a
/// copied row have their own.
fn replaces_full_row(row: &Row, schema: &RowSchema, event_time: EventTime) -> bool {
    let is_newer = |cell: &Option<Cell>| match cell {
        Some(Cell::Latest { version, .. }) => version.event_time > event_time,
        Some(Cell::Regional(_) | Cell::Aggregates(_)) | None => false,
    };
    row.cells.len() == schema.columns().len() && row.cells.iter().all(is_newer)
}

#[cfg(test)]
pub mod tests;
