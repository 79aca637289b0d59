//! Copies the erasures and deletions that release 0.2.0 kept only as tombstones into the erasure lists.
//!
//! The leader of the global group reads all rows once, as a backup does, for the erasures of entities.
//! The leader of each region does the same for the deletions in aggregate views.

use crate::registry::{InheritedDeletions, regions_with_unlisted_deletions};
use anyhow::{Context as _, ensure};
use metadata::group::MetadataGroup;
use proto::{erasure::Erasure, record::RecordView};
use raft::placement::Placement;
use registry::{Catalog, RegistryRequest, catalog::CatalogView};
use shards::{backup::restore::RestoreWriter, erasure::ListEntries, scans::BackupReader};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::time::{Instant, sleep};

#[derive(Clone)]
pub struct ErasureInheritor {
    pub regional: MetadataGroup<Placement>,
    pub reader: BackupReader,
    pub writer: RestoreWriter,
}

impl ErasureInheritor {
    pub async fn run(self) -> anyhow::Result<()> {
        let mut catalogs = self.writer.global.catalogs();
        loop {
            catalogs.wait_for(|catalog| has_inheriting_lists(catalog)).await?;
            let began = Instant::now();
            while has_inheriting_lists(&self.writer.global.catalog()) {
                for result in [self.inherit_deletions().await, self.inherit_erasures().await] {
                    crate::report_failure(result, began);
                }
                sleep(crate::RETRY_PAUSE).await;
            }
        }
    }

    async fn inherit_erasures(&self) -> anyhow::Result<()> {
        let global = &self.writer.global;
        let catalog = global.catalog();
        let has_work = catalog.registry().entity_lists().any(|list| list.is_inheriting);
        if !has_work || !global.group().status().is_leader {
            return Ok(());
        }
        let residencies: BTreeSet<_> = catalog
            .views()
            .filter(|view| view.may_have_unlisted_erasures() && !view.regions.is_empty())
            .map(|view| view.definition.residency)
            .collect();
        let sharding = catalog.sharding()?;
        for residency in residencies {
            for shard in sharding.shard_ids() {
                let mut part = self.reader.open_part(shard, residency).await?;
                while let Some(page) = part.next_page().await? {
                    let mut entries = ListEntries::default();
                    for record in RecordView::parse_all(&page) {
                        let record = record?;
                        if let Some(view) = catalog.view(record.row_set())
                            && let Some(list) = &view.erasure_list
                            && let Some(erasure) = catalog.unlisted_erasure(view, &record)
                        {
                            let digest = view.entity.digest(record.key(), sharding);
                            entries.add(list.row_set(), digest, erasure);
                        }
                    }
                    entries.write(&self.writer, &catalog).await?;
                }
            }
        }
        global.change("atoll", None, RegistryRequest::RecordInheritedErasures).await?;
        tracing::info!("the erasure lists have the erasures from before the upgrade");
        Ok(())
    }

    /// Until a view is converted, a node of release 0.3.0 could add a tombstone without an entry.
    async fn inherit_deletions(&self) -> anyhow::Result<()> {
        if !self.regional.status().is_leader {
            return Ok(());
        }
        let catalog = self.writer.global.catalog();
        let registry = catalog.registry();
        let region = self.writer.region.id();
        let is_due = |view: &&Arc<CatalogView>| {
            let definition = &view.definition;
            view.as_aggregate().is_some()
                && view.row_set == definition.id.first_generation()
                && (!definition.is_unconverted() || !registry.views.contains_key(&definition.id))
                && regions_with_unlisted_deletions(registry, definition).contains(&region)
        };
        let due: BTreeMap<_, _> =
            catalog.views().filter(is_due).map(|view| (view.row_set, view)).collect();
        if due.is_empty() {
            return Ok(());
        }
        let sharding = catalog.sharding()?;
        let residencies: BTreeSet<_> = due.values().map(|view| view.definition.residency).collect();
        for residency in residencies {
            for shard in sharding.shard_ids() {
                let mut part = self.reader.open_part(shard, residency).await?;
                ensure!(part.region == region, "shard {shard} cannot be read in this region now");
                while let Some(page) = part.next_page().await? {
                    let mut entries = ListEntries::default();
                    for record in RecordView::parse_all(&page) {
                        let record = record?;
                        if let Some(view) = due.get(&record.row_set())
                            && let Some(deletion) = record.deletion()
                            && !record.is_removal()
                        {
                            let list = registry.deletion_list(&view.definition);
                            let list = list.context("a view has no deletion list")?.row_set();
                            // The view's totals record its own deletions, so the entry can judge them.
                            let erasure = Erasure::dated(deletion.event_time);
                            entries.add(list, view.entity.digest(record.key(), sharding), erasure);
                        }
                    }
                    entries.write(&self.writer, &catalog).await?;
                }
            }
        }
        let views = due.values().map(|view| view.definition.id).collect();
        let request = InheritedDeletions { region, views }.into();
        self.writer.global.change("atoll", None, request).await?;
        Ok(())
    }
}

fn has_inheriting_lists(catalog: &Catalog) -> bool {
    let registry = catalog.registry();
    registry.restore_progress.is_none()
        && registry.erasure_lists.values().any(|list| list.is_inheriting)
}
