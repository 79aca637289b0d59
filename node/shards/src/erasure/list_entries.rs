//! Writes given entries to the erasure lists: lost ones, those that are older than the lists, lifts,
//! and the copies that parts need of their owners' entries.

use crate::backup::restore::RestoreWriter;
use anyhow::Context as _;
use datapath::write::writer::BatchKind;
use proto::{
    erasure::{Erasure, KeyDigest},
    id::RowSetId,
    limits::ROWS_PER_WRITE,
};
use registry::Catalog;
use std::collections::BTreeMap;

/// The latest erasure of each key, by list.
#[derive(Debug, Default)]
pub struct ListEntries(BTreeMap<RowSetId, BTreeMap<KeyDigest, Erasure>>);

impl ListEntries {
    pub fn add(&mut self, list: RowSetId, digest: KeyDigest, erasure: Erasure) {
        let latest = self.0.entry(list).or_default().entry(digest).or_insert(erasure);
        *latest = erasure.max(*latest);
    }

    /// Adds the copies of an entry for the parts of its entity that are stored in other shards.
    pub fn add_copies(
        &mut self,
        list: RowSetId,
        digest: KeyDigest,
        erasure: Erasure,
        catalog: &Catalog,
    ) {
        let Ok(sharding) = catalog.sharding() else { return };
        for part in catalog.registry().lists_of_distant_parts(list) {
            for copy in part.address_copies(digest, *sharding) {
                self.add(part.row_set(), copy, erasure);
            }
        }
    }

    pub fn into_lists(self) -> BTreeMap<RowSetId, BTreeMap<KeyDigest, Erasure>> {
        self.0
    }

    pub async fn write(self, writer: &RestoreWriter, catalog: &Catalog) -> anyhow::Result<()> {
        let origin = writer.region.id();
        for (list, entries) in self.0 {
            let list = catalog.view(list).context("a list is not in the catalog")?;
            let rows: Vec<_> = entries
                .into_iter()
                .map(|(digest, erasure)| (digest.to_key(), erasure.to_row(origin)))
                .collect();
            for rows in rows.chunks(ROWS_PER_WRITE) {
                writer.write_cells(list, rows, BatchKind::Request).await?;
            }
        }
        Ok(())
    }
}
