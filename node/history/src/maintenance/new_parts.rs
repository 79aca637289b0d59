//! Applies the earlier erasures of an owner to the tables of an entity that has got `part_of`.
//!
//! These tables have no notices of those erasures, so readers cannot hide the erased rows. They wait
//! instead, and maintenance begins a round at once. It then leaves a note in the store.

use super::find_erasure_lists;
use crate::{
    History,
    table::{lookups_path, view_path},
};
use bytes::Bytes;
use net::object_location::ObjectLocation;
use proto::id::ViewId;
use registry::{Catalog, catalog::CatalogView, erasure_list::ErasureList};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

pub(super) const FOLDER: &str = "parts";
/// A report about the history must not hang with the store.
const NOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// The erasure list of an entity that is older than its `part_of`.
pub(super) type NewPart = Arc<ErasureList>;

impl History {
    /// The path of one of these tables that may still have rows of erased owners. No paths stand for
    /// all tables.
    pub async fn find_table_with_erased_parts(&self, paths: &[String]) -> Option<String> {
        let catalog = self.shards.catalog();
        for part in self.list_unconfirmed_parts(&catalog) {
            let tables = &self.regional.latest().archive.tables;
            if !part.owner.is_some_and(|owner| tables.contains(&ViewId(owner.0))) {
                continue;
            }
            let views = tables.iter().filter_map(|id| catalog.current_view(*id));
            let path = views
                .filter(|view| has_rows_of(view, &part, &catalog))
                .flat_map(|view| [view_path(view, &catalog), lookups_path(view, &catalog)])
                .find(|path| paths.is_empty() || paths.contains(path));
            if path.is_some()
                && !matches!(timeout(NOTE_TIMEOUT, self.has_note(&part)).await, Ok(Ok(true)))
            {
                return path;
            }
        }
        None
    }

    /// The parts whose tables no round has finished yet.
    pub(super) async fn list_new_parts(&self) -> anyhow::Result<Vec<NewPart>> {
        let mut parts = Vec::new();
        for part in self.list_unconfirmed_parts(&self.shards.catalog()) {
            if !self.has_note(&part).await? {
                parts.push(part);
            }
        }
        Ok(parts)
    }

    pub(super) async fn record_finished_part(&self, part: &ErasureList) -> anyhow::Result<()> {
        Ok(self.locate_note(part)?.put(Bytes::new()).await?)
    }

    fn list_unconfirmed_parts(&self, catalog: &Catalog) -> Vec<NewPart> {
        let registry = catalog.registry();
        if !registry.has_safe_defaults() {
            return Vec::new();
        }
        let finished = self.finished_parts.borrow();
        // A list describes its entity as it was at first.
        let is_new_part = |list: &&NewPart| list.owner.is_some() && list.entity.part_of.is_none();
        let parts = registry.entity_lists().filter(is_new_part);
        parts.filter(|part| !finished.contains(&part.row_set())).cloned().collect()
    }

    async fn has_note(&self, part: &ErasureList) -> anyhow::Result<bool> {
        let has_note = self.locate_note(part)?.get().await?.is_some();
        if has_note {
            self.finished_parts.send_if_modified(|parts| parts.insert(part.row_set()));
        }
        Ok(has_note)
    }

    fn locate_note(&self, part: &ErasureList) -> anyhow::Result<ObjectLocation> {
        Ok(self.root()?.join(&format!("{FOLDER}/{}-{}", self.region, part.entity.id)))
    }
}

/// A declared stream does not count, because erasures blank its events whatever `part_of` says.
pub(super) fn has_rows_of(view: &CatalogView, part: &ErasureList, catalog: &Catalog) -> bool {
    let stream = view.definition.stream.as_ref();
    !view.is_erasure_list()
        && stream.is_none_or(|stream| stream.owner_entity.is_some())
        && find_erasure_lists(view, catalog).iter().any(|list| list.row_set == part.row_set())
}
