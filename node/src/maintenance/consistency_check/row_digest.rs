//! Computes the digest of a row. Replicas with the same row get the same digest, whichever way the
//! row reached them. Pure.

use proto::record::{RecordKind, RecordView, encode};
use raft::registry::catalog::CatalogView;
use replication::link::RowDigest;
use xxhash_rust::xxh3::Xxh3;

/// Hashes the cells and versions in the view's newest schema, not the stored bytes. A row that lies
/// entirely below the expiry watermark of its view has the digest 0.
pub(super) fn digest_row(record: &RecordView<'_>, view: &CatalogView) -> Result<RowDigest, String> {
    let version = record.schema_version();
    let schema = view.schema(version).ok_or_else(|| {
        let label = view.view.label();
        format!("this node does not have schema {version} of view {label} yet; try again")
    })?;
    let newest = view.newest_schema();
    let row = record.to_row(schema).map_err(|error| error.to_string())?;
    let mut row = row.widened(schema, newest);
    let newest_write_time = row.newest_write_time();
    row.drop_expired(view.view.expiry_watermark);
    // Each replica collects tombstones in its own time, so collectable ones are left out.
    if view.view.longest_lateness().is_some() {
        row.deletion = None;
    }
    let digest = match row.is_empty() {
        true => 0,
        false => {
            // The log position and the checksum differ between replicas, so they are left out.
            let encoded = encode(&row, RecordKind::Image, record.key(), newest);
            let encoded = encoded.map_err(|error| error.to_string())?;
            let mut hasher = Xxh3::new();
            hasher.update(&view.view.id.0.to_le_bytes());
            hasher.update(&encoded.bytes);
            // 0 means that there is no row.
            hasher.digest().max(1)
        }
    };
    Ok(RowDigest {
        digest,
        newest: newest_write_time,
    })
}
