//! Notices when a deletion takes later events with it, because it has reached their region late.
//!
//! That region has added those events to totals that contain the deleted ones, and such totals can
//! only be dropped whole. The primary that drops them first logs a [marker](KeyDigest::marker) in
//! the view's deletion list, which leads to a build. Each region keeps its markers to itself.

use super::read_entry;
use crate::{
    local_reads::LocalShardReader,
    shard::prepare::{CurrentRows, encode_row},
};
use proto::{
    erasure::{Erasure, ErasureKind, KeyDigest},
    id::{RowSetId, ShardId},
    reason::RequestError,
    record::{RecordKind, UnsealedRecord},
    row::{Cell, Row},
    version::CellVersion,
};
use registry::catalog::{Catalog, CatalogView};

/// Finds the version of totals in these rows of one key that a deletion drops, although they were
/// updated after it. The events that follow a blocking erasure are meant to be lost.
pub(crate) fn find_lost_update(rows: &[&Row], erasure: Option<Erasure>) -> Option<CellVersion> {
    let listed = match erasure {
        Some(Erasure { kind: ErasureKind::Dated, through }) => Some(through),
        Some(_) => return None,
        None => None,
    };
    let tombstones = rows.iter().filter_map(|row| Some(row.deletion?.event_time));
    let deleted_through = tombstones.chain(listed).max()?;
    let partials = rows.iter().flat_map(|row| row.partials());
    partials
        .filter(|partial| partial.deleted_through < deleted_through)
        .map(|partial| partial.version)
        .find(|version| version.event_time > deleted_through)
}

/// Returns the markers that the log needs before it drops the totals of `lost_update`. They cover all
/// generations, because a running build may have added up the same events without knowing of the deletion.
pub(crate) fn new_markers(
    view: &CatalogView,
    shard: ShardId,
    lost_update: CellVersion,
    catalog: &Catalog,
    rows: &impl CurrentRows,
) -> Result<Vec<UnsealedRecord>, RequestError> {
    let list = view.deletion_lists.first().and_then(|list| catalog.view(*list));
    let Some(list) = list.filter(|_| catalog.registry().has_safe_defaults()) else {
        return Ok(Vec::new());
    };
    let mut marker = Erasure::dated(lost_update.event_time).to_row(lost_update.origin);
    if let [Some(Cell::Latest { version, .. })] = &mut marker.cells[..] {
        *version = lost_update;
    }
    let mut records = Vec::new();
    for generation in catalog.generations_of(view) {
        let digest = marker_of(generation.row_set, shard, catalog)?;
        if read_entry(list.row_set, digest, catalog, rows)?.is_none() {
            records.push(encode_row(
                &marker,
                RecordKind::Image,
                digest.as_bytes(),
                list.newest_schema(),
            )?);
        }
    }
    Ok(records)
}

fn marker_of(
    generation: RowSetId,
    shard: ShardId,
    catalog: &Catalog,
) -> Result<KeyDigest, RequestError> {
    Ok(KeyDigest::marker(generation, catalog.sharding()?.copy_hash(shard)))
}

impl LocalShardReader {
    /// Whether a deletion has taken later events from this generation of a view in a shard. This may
    /// wait for the disk, and fails if this node cannot read the shard.
    pub fn has_lost_later_events(
        &self,
        shard: ShardId,
        view: &CatalogView,
    ) -> Result<bool, RequestError> {
        let Some(&list) = view.deletion_lists.first() else { return Ok(false) };
        let marker = marker_of(view.row_set, shard, &self.catalog())?;
        Ok(self.read_erasure(shard, list, marker)?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        hlc::Hlc,
        id::RegionId,
        row::{EventWriter, PartialAggregate},
        time::EventTime,
    };

    fn version(micros: u64) -> CellVersion {
        CellVersion {
            event_time: EventTime::saturating(micros),
            write_time: Hlc(1),
            origin: RegionId(1),
        }
    }

    fn totals(deleted_through: u64, updated_at: u64) -> Row {
        Row::from_partial(PartialAggregate {
            writer: EventWriter::Region(RegionId(1)),
            version: version(updated_at),
            deleted_through: EventTime::saturating(deleted_through),
            bytes: bytes::Bytes::new(),
        })
    }

    #[test]
    fn events_are_lost_only_if_their_totals_began_before_the_deletion_and_changed_after_it() {
        let tombstone = Row::deleted(version(10));
        let entry = Erasure::dated(EventTime::saturating(10));
        for (row, lost) in
            [(totals(0, 11), Some(version(11))), (totals(0, 10), None), (totals(10, 11), None)]
        {
            assert_eq!(find_lost_update(&[&row, &tombstone], None), lost);
            assert_eq!(find_lost_update(&[&row], Some(entry)), lost);
            assert_eq!(find_lost_update(&[&row], None), None);
        }
        let block = Erasure { kind: ErasureKind::Blocking, ..entry };
        assert_eq!(find_lost_update(&[&totals(0, 11), &tombstone], Some(block)), None);
    }
}
