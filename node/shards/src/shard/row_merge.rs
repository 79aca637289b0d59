//! Merges rows of another region with the rows that are stored here. The result does not depend on
//! where and when rows are merged.

use super::prepare::{
    CurrentRows, IndexedRowKey, current_row, damaged, encode_erasure_notice, encode_row,
    without_erased,
};
use crate::erasure::late_deletions::find_lost_update;
use proto::{
    erasure::{Erasure, KeyDigest},
    id::RegionId,
    merge::{changes_from_region, count_conflicts, merge},
    reason::{ErrorReason, RequestError},
    record::{RecordKind, RecordView, UnsealedRecord},
    row::Row,
    version::{CellVersion, OrderBy},
};
use registry::catalog::{CatalogView, ViewKind};
use replication::link::RegionCopy;
use smallvec::SmallVec;

/// The outcome of merging a received row.
#[derive(Default)]
pub struct MergeOutcome {
    /// The row to store. `None` if nothing changes.
    pub row: Option<MergedRow>,
    /// Set if the received row and the stored row have conflicting versions.
    pub conflict: Option<MergeConflict>,
    /// See [`find_lost_update`].
    pub lost_update: Option<CellVersion>,
}

/// Two regions wrote the same cells, so one version of each of them is lost.
pub struct MergeConflict {
    pub cell_count: usize,
    pub existing: CellVersion,
    pub incoming: CellVersion,
}

/// A merged row, ready to be stored.
pub enum MergedRow {
    /// The new version of the row.
    Row(UnsealedRecord),
    /// The new version of the row. It has cells that this region itself wrote and lost. They must
    /// be sent to other regions again, so these are the records of an entry of this region's own
    /// stream.
    Recovered(SmallVec<UnsealedRecord, 2>),
}

/// Options for merging rows.
#[derive(Clone, Copy, Default)]
pub struct MergeOptions<'a> {
    /// This region, if other regions may still have writes that this region lost.
    pub recovering_region: Option<RegionId>,
    /// The copy that contains the row, if cells that the copy lacks must be deleted.
    pub complete_copy: Option<&'a RegionCopy>,
    /// Whether to return the row even if it does not change.
    pub always_write: bool,
    /// The erasure of the row's key.
    pub erasure: Option<Erasure>,
}

/// Handles a stored row that a copy lacks: deletes the cells that the copy's source once had.
/// Returns `None` if there are none.
pub fn remove_cells_deleted_at_source(
    record: &RecordView<'_>,
    view: &CatalogView,
    hash: u64,
    rows: &impl CurrentRows,
    copy: &RegionCopy,
    erasure: Option<Erasure>,
) -> Result<Option<UnsealedRecord>, RequestError> {
    let key = IndexedRowKey::from_record(record, hash);
    let empty_row = Row::default();
    // Nothing is ever deleted from an erasure list, so the source has lost an entry that it lacks.
    let current = current_row(key, view, &empty_row, rows)?.filter(|_| !view.is_erasure_list());
    let Some(current) = current.and_then(|row| without_erased(row, erasure, view.newest_schema()))
    else {
        return Ok(None);
    };
    let Some(deletion) = current.infer_deletion(&empty_row, |version| copy.covers(version)) else {
        return Ok(None);
    };
    let remaining = merge(current, Row::deleted(deletion), view.newest_schema());
    encode_row(&remaining, RecordKind::Image, record.key(), view.newest_schema()).map(Some)
}

/// Merges a received row with the current row. An unreadable current row is an error, and is never
/// treated as absent.
pub fn merge_row(
    record: &RecordView<'_>,
    view: &CatalogView,
    hash: u64,
    rows: &impl CurrentRows,
    options: MergeOptions<'_>,
) -> Result<MergeOutcome, RequestError> {
    let schema_version = record.schema_version();
    let schema = view.schema(schema_version).ok_or_else(|| {
        let message = format!(
            "view {} has no schema {schema_version} on this node yet",
            view.definition.label()
        );
        RequestError::new(ErrorReason::RevisionChanged, message)
    })?;
    let newest_schema = view.newest_schema();
    let mut received = record.to_row(schema).map_err(damaged)?.widened(schema, newest_schema);
    received.drop_expired(view.expiry_watermark);
    let lost_update = find_lost_update(&[&received], options.erasure);
    let mut received = without_erased(received, options.erasure, newest_schema).unwrap_or_default();
    if received.is_empty() {
        return Ok(MergeOutcome { lost_update, ..MergeOutcome::default() });
    }
    let key = IndexedRowKey::from_record(record, hash);
    let current = current_row(key, view, &received, rows)?.unwrap_or_default();
    let lost_update = lost_update.or(find_lost_update(&[&current, &received], options.erasure));
    let current = without_erased(current, options.erasure, newest_schema).unwrap_or_default();
    let conflict = find_conflict(&current, &received);
    if let Some(copy) = options.complete_copy {
        let deletion = current.infer_deletion(&received, |version| copy.covers(version));
        if deletion > received.deletion {
            received.deletion = deletion;
            received.deletion_mark = None;
        }
    }
    let mut merged = merge(current.clone(), received, newest_schema);
    merged.drop_expired(view.expiry_watermark);
    let is_unchanged = merged == current;
    if is_unchanged && !options.always_write {
        return Ok(MergeOutcome { row: None, conflict, lost_update });
    }
    let to_record = |row: &Row, kind| encode_row(row, kind, record.key(), newest_schema);
    let recovered_changes = options
        .recovering_region
        .map(|own_region_id| changes_from_region(&current, &merged, own_region_id));
    merged.collect_deletion(rows.tombstone_watermark(), view.definition.longest_lateness());
    if is_unchanged && merged.is_empty() {
        return Ok(MergeOutcome { row: None, conflict, lost_update });
    }
    let row = match recovered_changes.filter(|changes| !changes.is_empty()) {
        None => MergedRow::Row(to_record(&merged, RecordKind::Image)?),
        Some(changes) if changes == merged => {
            MergedRow::Recovered(SmallVec::from([to_record(&merged, RecordKind::ImageAndDelta)?]))
        }
        Some(changes) => MergedRow::Recovered(SmallVec::from([
            to_record(&changes, RecordKind::Delta)?,
            to_record(&merged, RecordKind::Image)?,
        ])),
    };
    Ok(MergeOutcome { row: Some(row), conflict, lost_update })
}

/// Returns the records that take what an erasure covers out of the stored row with the key of `record`,
/// and the result of [`find_lost_update`].
pub fn erase_stored_row(
    record: &RecordView<'_>,
    view: &CatalogView,
    erasure: Erasure,
    rows: &impl CurrentRows,
) -> Result<(SmallVec<UnsealedRecord, 2>, Option<CellVersion>), RequestError> {
    let key = IndexedRowKey::from_record(record, record.index_hash());
    let schema = view.newest_schema();
    let stored = current_row(key, view, &Row::default(), rows)?.unwrap_or_default();
    let mut remaining = stored.clone();
    remaining.drop_erased(erasure, schema);
    let mut records: SmallVec<_, _> = SmallVec::from([if remaining.is_empty() {
        UnsealedRecord::removal(KeyDigest::new(key.key, 0), schema)
    } else {
        encode_row(&remaining, RecordKind::Image, key.key, schema)?
    }]);
    // Training sets know of the erasure from its tombstone. But that has not reached these cells, and in a view
    // that is ordered by write time it is dated too early for the writes that were still on their way.
    // A block also removes later rows, which a region has accepted before it knew of the block.
    let newest =
        stored.version().into_iter().chain(stored.deletion).map(|version| version.event_time);
    let through = newest.filter(|time| erasure.covers(*time)).fold(erasure.through, Ord::max);
    let is_news = match view.kind {
        ViewKind::Rows => {
            through > erasure.through
                || remaining.cells != stored.cells
                || view.definition.order_by == OrderBy::WriteTime
        }
        ViewKind::Aggregate(_) => remaining.cells != stored.cells && !erasure.is_inherited(),
        ViewKind::Stream(_) => false,
    };
    if is_news {
        let version = CellVersion { event_time: through, ..record.version() };
        records.push(encode_erasure_notice(version, key.key, view)?);
    }
    Ok((records, find_lost_update(&[&stored], Some(erasure))))
}

fn find_conflict(existing: &Row, incoming: &Row) -> Option<MergeConflict> {
    let cell_count = count_conflicts(existing, incoming);
    let (existing_version, incoming_version) = existing.version().zip(incoming.version())?;
    (cell_count > 0).then_some(MergeConflict {
        cell_count,
        existing: existing_version,
        incoming: incoming_version,
    })
}
