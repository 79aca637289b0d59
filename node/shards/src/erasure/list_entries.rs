//! Writes entries that the erasure lists lack, because they were lost or are older than the lists.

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
#[derive(Default)]
pub struct ListEntries(BTreeMap<RowSetId, BTreeMap<KeyDigest, Erasure>>);

impl ListEntries {
    pub fn add(&mut self, list: RowSetId, digest: KeyDigest, erasure: Erasure) {
        let latest = self.0.entry(list).or_default().entry(digest).or_insert(erasure);
        *latest = erasure.max(*latest);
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
