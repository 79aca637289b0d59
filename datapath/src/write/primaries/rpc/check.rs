//! Checks that a part from another node matches this node's definitions. Pure.
//!
//! The hash and the shard of a row follow from its key. A row that is stored with a wrong hash
//! could never be found again. The primary therefore computes both again.

use crate::write::{
    primaries::codec::PartWriteMessage,
    writer::{RowChange, WriteContent, WriteRow},
};
use proto::{
    erasure::KeyDigest,
    event_stream::StreamRowKey,
    id::ShardId,
    key::EntityKey,
    reason::{ErrorReason, RequestError},
    record::RecordView,
    schema::RowSchema,
    shard::Sharding,
    types::ScalarType,
};
use registry::{Catalog, catalog::CatalogView};

/// Refuses the part with the reason `NotReady` if this node does not have its definitions yet, and
/// with `Internal` if the sender computed another hash, shard or schema.
pub fn check_part(message: &PartWriteMessage, catalog: &Catalog) -> Result<(), RequestError> {
    let record = catalog.cluster_settings().ok_or_else(not_ready)?;
    for row in &message.part.rows {
        let view = catalog.view(row.row_set).ok_or_else(not_ready)?;
        let schema = view.schema(row.schema).ok_or_else(not_ready)?;
        let is_consistent = view.definition.project == message.project
            && view.definition.residency == message.part.residency
            && row.key.hash() == row.hash
            && shard_of(view, &row.key, &record.sharding) == Some(message.part.shard);
        if !is_consistent || !matches_schema(row, view, schema) {
            return Err(mismatch_error(row, view));
        }
    }
    Ok(())
}

/// The shard of an entity key; `None` if the key does not match the view's entity.
pub fn shard_of(view: &CatalogView, key: &EntityKey, sharding: &Sharding) -> Option<ShardId> {
    let entity = &view.entity;
    if view.is_stream() || view.is_id_set() {
        let stream = view.ids_of_stream.unwrap_or(view.row_set);
        return Some(StreamRowKey::decode(key.as_bytes()).ok()?.partition.shard(stream, sharding));
    }
    if view.is_erasure_list() {
        let digest = KeyDigest::from_bytes(key.as_bytes())?;
        return Some(sharding.shard_of_hash(digest.shard_hash(), entity.distribution));
    }
    if !entity.is_owner_key(key.as_bytes()) {
        let types: Vec<ScalarType> = entity.keys.iter().map(|key| key.ty).collect();
        key.values(&types).ok()?;
    }
    let shard_key = entity.shard_key(key.as_bytes());
    Some(sharding.shard_of(view.definition.project, &shard_key, entity.distribution))
}

fn matches_schema(row: &WriteRow, view: &CatalogView, schema: &RowSchema) -> bool {
    let write = match &row.content {
        WriteContent::Row(write) => write,
        // The primary checks the fields.
        WriteContent::Event(_) => return schema.has_aggregates() || view.is_stream(),
    };
    let cells = match &write.change {
        RowChange::Set(cells) | RowChange::Replace(cells) => cells,
        RowChange::Delete | RowChange::Erase => return true,
        RowChange::Restore(record) => return is_valid_record(record, row),
    };
    cells.iter().all(|(feature, value)| {
        let width = schema.column(feature).map(|column| column.ty.width());
        width.is_some_and(|width| match (width, value) {
            (Some(width), Some(value)) => width == value.len(),
            (None, _) | (_, None) => true,
        })
    })
}

/// Whether the checksum of a record is correct and the record belongs to the row.
fn is_valid_record(record: &[u8], row: &WriteRow) -> bool {
    let Ok(record) = RecordView::parse(record) else {
        return false;
    };
    record.verify().is_ok()
        && record.row_set() == row.row_set
        && record.schema_version() == row.schema
        && record.key() == row.key.as_bytes()
}

fn not_ready() -> RequestError {
    let message = "the definitions of these rows have not reached the shard's primary yet";
    RequestError::new(ErrorReason::NotReady, message)
}

fn mismatch_error(row: &WriteRow, view: &CatalogView) -> RequestError {
    let message = format!(
        "gateway and primary disagree on the shard or the schema of row {} of view {}; run the same release on all nodes",
        row.row,
        view.definition.label()
    );
    RequestError::new(ErrorReason::Internal, message)
}
