//! Merges rows of another region with the rows that are stored here. The result does not depend on
//! where and when rows are merged.

use super::prepare::{CurrentRows, IndexedRowKey, current_row, encode_row};
use proto::{
    id::RegionId,
    merge::{changes_from_region, count_conflicts, merge},
    reason::{ErrorReason, RequestError},
    record::{RecordKind, RecordView, UnsealedRecord},
    row::Row,
    version::CellVersion,
};
use registry::catalog::CatalogView;
use replication::link::RegionCopy;
use smallvec::{SmallVec, smallvec};

/// The outcome of merging a received row.
#[derive(Default)]
pub struct MergeOutcome {
    /// The row to store. `None` if nothing changes.
    pub row: Option<MergedRow>,
    /// Set if the received row and the stored row have conflicting versions.
    pub conflict: Option<MergeConflict>,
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
    Recovered(SmallVec<[UnsealedRecord; 2]>),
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
}

/// Handles a stored row that a copy lacks: deletes the cells that the copy's source once had.
/// Returns `None` if there are none.
pub fn remove_cells_deleted_at_source(
    record: &RecordView<'_>,
    view: &CatalogView,
    hash: u64,
    rows: &impl CurrentRows,
    copy: &RegionCopy,
) -> Result<Option<UnsealedRecord>, RequestError> {
    let key = IndexedRowKey::from_record(record, hash);
    let empty_row = Row::default();
    let Some(current) = current_row(key, view, &empty_row, rows)? else {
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
    let damaged = |error: proto::codec::DecodeError| {
        RequestError::new(ErrorReason::Damaged, error.to_string())
    };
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
    received.drop_expired(view.definition.expiry_watermark);
    if received.is_empty() {
        return Ok(MergeOutcome::default());
    }
    let key = IndexedRowKey::from_record(record, hash);
    let current = current_row(key, view, &received, rows)?.unwrap_or_default();
    let conflict = find_conflict(&current, &received);
    if let Some(copy) = options.complete_copy {
        let deletion = current.infer_deletion(&received, |version| copy.covers(version));
        if deletion > received.deletion {
            received.deletion = deletion;
            received.deletion_mark = None;
        }
    }
    let mut merged = merge(current.clone(), received, newest_schema);
    merged.drop_expired(view.definition.expiry_watermark);
    let is_unchanged = merged == current;
    if is_unchanged && !options.always_write {
        return Ok(MergeOutcome { row: None, conflict });
    }
    let to_record = |row: &Row, kind| encode_row(row, kind, record.key(), newest_schema);
    let recovered_changes = options
        .recovering_region
        .map(|own_region_id| changes_from_region(&current, &merged, own_region_id));
    merged.collect_deletion(rows.tombstone_watermark(), view.definition.longest_lateness());
    if is_unchanged && merged.is_empty() {
        return Ok(MergeOutcome { row: None, conflict });
    }
    let row = match recovered_changes.filter(|changes| !changes.is_empty()) {
        None => MergedRow::Row(to_record(&merged, RecordKind::Image)?),
        Some(changes) if changes == merged => {
            MergedRow::Recovered(smallvec![to_record(&merged, RecordKind::ImageAndDelta)?])
        }
        Some(changes) => MergedRow::Recovered(smallvec![
            to_record(&changes, RecordKind::Delta)?,
            to_record(&merged, RecordKind::Image)?
        ]),
    };
    Ok(MergeOutcome { row: Some(row), conflict })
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
