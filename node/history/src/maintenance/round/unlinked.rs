//! The step of a round that removes the [logged lookups](UnlinkedLookups) which no erased key leads to.

use super::{Round, Tables};
use crate::maintenance::{
    RowFilter, TableMaintenance,
    erasure::{self, AppliedErasures},
    unlinked_lookups::{self, UnlinkedLookups, find_last_block},
};
use registry::catalog::CatalogView;
use std::sync::Arc;

impl Round<'_> {
    /// The erasures of any entity of the project can concern these lookups, so the table records its
    /// progress apart from that with the view's own keys.
    pub(super) async fn remove_unlinked_lookups(
        &mut self,
        tables: &Tables,
        view: &CatalogView,
        lookups: &mut TableMaintenance,
    ) -> anyhow::Result<()> {
        if lookups.table.snapshot.version.is_none() {
            return Ok(());
        }
        let scope = unlinked_lookups::name_scope(&self.name_scope(tables, &lookups.definition)?);
        let mut applied = AppliedErasures::read(&scope, &lookups.table.snapshot);
        let catalog = Arc::clone(&self.catalog);
        let mut lists = Vec::new();
        let mut entries = Vec::new();
        for list in catalog.registry().entity_lists() {
            if list.entity.project != view.definition.project {
                continue;
            }
            let table = catalog.view(list.row_set());
            let table = table.expect("the registry never drops an erasure list");
            let files = self.list_own_files_of(table).await?;
            lists.push((list, erasure::select_since(files, applied.through)));
            entries.extend_from_slice(files);
        }
        if self.are_entries_due(&erasure::select_since(&entries, applied.through), None) {
            let mut unlinked = UnlinkedLookups::new(self.history.config.erase_within);
            for (list, new_files) in lists {
                if let Some(millis) = find_last_block(new_files, self.history.blocking).await? {
                    unlinked.add(list, millis, self.history.region, &catalog);
                }
            }
            let awaits_build = unlinked.awaits_build();
            let filter: RowFilter = Arc::new(move |_, _, batch| unlinked.find_remaining(batch));
            lookups.delete_rows(lookups.own_files(), &filter).await?;
            if !awaits_build {
                let dropped = lookups.table.snapshot.removed.values();
                let dropped_at = dropped.map(|file| file.deletion_timestamp).max();
                applied = applied.advance(self.settled_before, dropped_at);
                lookups.record(applied.to_actions(&scope)).await?;
            }
        }
        self.add_pending(&entries, applied);
        Ok(())
    }
}
