//! Answers "until when is this key erased?". Everything that brings data into a shard or into the history asks
//! here: writes, events, loads, restores, backfills, the rows of other regions, and repairs.
//!
//! [`Eraser`] removes the rows that were stored before their erasure arrived.

mod eraser;
pub(crate) mod late_deletions;
mod list_entries;
#[cfg(test)]
mod tests;

use crate::{
    local_reads::LocalShardReader,
    shard::{
        prepare::{CurrentRows, IndexedRowKey, KnownRowState, damaged},
        write_preparer::{CommittedRows, DiskAccess},
    },
};
pub use eraser::Eraser;
pub use list_entries::ListEntries;
use proto::{
    erasure::{Erasure, KeyDigest},
    hlc::Hlc,
    id::{Position, RowSetId, ShardId},
    key::KeyHash,
    reason::{ErrorReason, RequestError},
    record::RecordView,
};
use registry::catalog::{Catalog, CatalogView};
use serde::{Deserialize, Serialize};

/// An entry of an erasure list, and its position in the log of its shard.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ListedErasure {
    pub erasure: Erasure,
    pub position: Position,
    /// After an upgrade or a restore, this is later than the erasure. The time to remove the data counts from here.
    pub written_at: Hlc,
}

/// Finds the latest erasure or listed deletion of a key of `view`, or of the key's owner.
///
/// Fails with `DAMAGED` if an entry may exist and cannot be read, so the caller never admits data by mistake.
pub(crate) fn find_erasure(
    view: &CatalogView,
    key: &[u8],
    catalog: &Catalog,
    rows: &impl CurrentRows,
) -> Result<Option<Erasure>, RequestError> {
    if view.lists_of_keys().next().is_none() || !rows.may_have_erasures() {
        return Ok(None);
    }
    let find_in = |list: RowSetId, listed_key: &[u8]| {
        // Nearly all keys are not erased, and their hash shows that without the cost of a digest.
        if !rows.may_have_hash(list, KeyHash::from_canonical(listed_key).with_row_set(list)) {
            return Ok(None);
        }
        let sharding = catalog.sharding()?;
        let entity = &view.entity;
        let mut shard_hash = sharding.hash(entity.project, &entity.shard_key(key));
        if view.list_of_owners() != Some(list) && listed_key != key {
            // The owner is in another shard, and this one has a copy of its entry.
            shard_hash =
                sharding.copy_hash(sharding.shard_of_hash(shard_hash, entity.distribution));
        }
        let digest = KeyDigest::new(listed_key, shard_hash);
        read_entry(list, digest, catalog, rows).map(|entry| Some(entry?.erasure))
    };
    let mut found = None;
    for list in view.lists_of_keys() {
        found = combine(found, find_in(list, key)?);
    }
    if let Some(list) = view.local_list_of_owners() {
        found = combine(found, find_in(list, view.owner_key(key).as_bytes())?);
    }
    Ok(found)
}

/// See [`Erasure::combine`].
pub(crate) fn combine(one: Option<Erasure>, other: Option<Erasure>) -> Option<Erasure> {
    one.into_iter().chain(other).reduce(Erasure::combine)
}

/// Finds an erasure that only a tombstone knows so far, while the entity's list is inheriting.
pub(crate) fn find_unlisted_erasure(
    view: &CatalogView,
    key: &[u8],
    catalog: &Catalog,
    rows: &impl CurrentRows,
) -> Result<Option<Erasure>, RequestError> {
    if !view.may_have_unlisted_erasures() {
        return Ok(None);
    }
    let mut latest = None;
    for generation in catalog.generations_of(view) {
        let row_set = generation.row_set;
        let hash = KeyHash::from_canonical(key).with_row_set(row_set);
        let row = IndexedRowKey { row_set, hash, key };
        if matches!(rows.known_state(row), KnownRowState::Other)
            && let Some(bytes) = rows.read(row)?
        {
            let record = RecordView::parse(&bytes).map_err(damaged)?;
            latest = latest.max(catalog.unlisted_erasure(view, &record));
        }
    }
    Ok(latest)
}

pub(crate) fn read_entry(
    list: RowSetId,
    digest: KeyDigest,
    catalog: &Catalog,
    rows: &impl CurrentRows,
) -> Result<Option<ListedErasure>, RequestError> {
    let schema = find_view(list, catalog)?.newest_schema();
    let hash = digest.key_hash().with_row_set(list);
    let row = IndexedRowKey { row_set: list, hash, key: digest.as_bytes() };
    let Some(bytes) = rows.read(row)? else {
        return Ok(None);
    };
    let record = RecordView::parse(&bytes).map_err(damaged)?;
    let erasure = Erasure::from_record(&record, schema).map_err(damaged)?;
    Ok(Some(ListedErasure {
        erasure,
        position: record.position(),
        written_at: record.version().write_time,
    }))
}

fn find_view(id: RowSetId, catalog: &Catalog) -> Result<&CatalogView, RequestError> {
    catalog.view(id).map(|view| &**view).ok_or_else(|| {
        let message = "the definitions have not reached this node yet; try again";
        RequestError::new(ErrorReason::NotReady, message)
    })
}

/// These calls read committed rows and may wait for the disk. They fail if this node cannot read the shard.
impl LocalShardReader {
    /// Finds the latest erasure that concerns a canonical key of a view.
    pub fn find_erasure(
        &self,
        shard: ShardId,
        view: RowSetId,
        key: &[u8],
    ) -> Result<Option<Erasure>, RequestError> {
        let catalog = self.catalog();
        let view = find_view(view, &catalog)?;
        self.with_committed_rows(shard, |rows| {
            let unlisted = find_unlisted_erasure(view, key, &catalog, rows)?;
            Ok(combine(unlisted, find_erasure(view, key, &catalog, rows)?))
        })
    }

    /// Reads one entry of an erasure list.
    pub fn read_erasure(
        &self,
        shard: ShardId,
        list: RowSetId,
        digest: KeyDigest,
    ) -> Result<Option<ListedErasure>, RequestError> {
        self.with_committed_rows(shard, |rows| read_entry(list, digest, &self.catalog(), rows))
    }

    pub(crate) fn with_committed_rows<T>(
        &self,
        shard: ShardId,
        read: impl FnOnce(&CommittedRows<'_>) -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        self.with_rows(shard, DiskAccess::Allowed, read)
    }

    pub(crate) fn with_rows<T>(
        &self,
        shard: ShardId,
        access: DiskAccess,
        read: impl FnOnce(&CommittedRows<'_>) -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        let readable = self.begin_read(shard);
        let result = read(&CommittedRows::new(self.store(), shard, access));
        if readable.is_some_and(|readable| readable.is_unchanged()) {
            return result;
        }
        let message = format!("shard {shard} is moving; try again");
        Err(RequestError::new(ErrorReason::NotReady, message))
    }
}
