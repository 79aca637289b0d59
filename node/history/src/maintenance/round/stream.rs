//! The steps of a round that only streams and their views have.

use super::{EXPIRED, Round, Tables, view_path};
use crate::{
    data_file::FileTag,
    delta::{Action, Transaction},
    gap::Gap,
    maintenance::{
        TableMaintenance,
        erasure::{self, AppliedErasures},
        files::archived_at,
        publish_gaps, retention, to_millis,
    },
    reading::earliest_micros,
    stream_erasure::StreamErasures,
    table::LOOKUP_TIME,
};
use proto::id::{RegionId, RowSetId};
use registry::{catalog::CatalogView, stream::load::INHERITED_LOAD};
use std::{collections::BTreeSet, sync::Arc};

impl Round<'_> {
    /// Blanks the events of erased keys once the first erasure has waited long enough for others.
    /// Files that have missed an earlier erasure do not wait.
    pub(super) async fn erase_in_stream(
        &mut self,
        tables: &Tables,
        stream: &CatalogView,
        table: &mut TableMaintenance,
    ) -> anyhow::Result<()> {
        let history = self.history;
        let entries = self.list_erasure_files(stream).await?;
        let erasures = StreamErasures::read(history, stream, &self.catalog).await?;
        let entry_count = erasures.entry_count;
        let scope = self.name_scope(tables, &table.definition)?;
        let mut applied = AppliedErasures::read(&scope, &table.table.snapshot);
        let pending = erasure::select_since(&entries, applied.through);
        let are_notices_due =
            erasure::plan(table.own_files(), history.config.erase_within, history.now_millis())
                .is_ok();
        // The tags in a related cluster's table count the entries of that cluster's lists.
        let has_own_tags = tables.related.is_none();

        let mut unchanged = Vec::new();
        if are_notices_due || self.is_of_new_part(stream) || self.are_entries_due(&pending, None) {
            self.record_last_erasures(stream, table).await?;
            let are_lookups_removed = self.erase_in_views_of(tables, stream).await;
            let notices_before = self.find_notice_cutoff(are_lookups_removed);
            unchanged = table.blank_all(erasures, notices_before).await?;
            let dropped_at =
                table.table.snapshot.removed.values().map(|file| file.deletion_timestamp).max();
            applied = applied.advance(self.settled_before, dropped_at);
            table.record(applied.to_actions(&scope)).await?;
        } else if has_own_tags {
            let mut outdated = table.own_event_files();
            outdated.retain(|file| {
                FileTag::AppliedEntries
                    .get(file)
                    .is_none_or(|count| count != entry_count && pending.is_empty())
            });
            unchanged = table.blank_files(outdated, &Arc::new(erasures)).await?;
        }
        if has_own_tags {
            table.record_applied_entries(unchanged, entry_count).await?;
        }
        self.add_pending(&entries, applied);
        if !entries.is_empty()
            && let Err(error) = table.check_no_foreign_files().await
        {
            self.report(&table.definition.path, error);
        }
        Ok(())
    }

    /// Removes the erased keys from the logged lookups of a stream's views, and returns whether all of
    /// them succeeded. A view that fails must not delay the erasure of the events.
    async fn erase_in_views_of(&mut self, tables: &Tables, stream: &CatalogView) -> bool {
        let id = stream.definition.id;
        self.blanked_streams.insert(id);
        let mut have_all_succeeded = true;
        for view in tables.views.iter().filter(|view| view.definition.stream_id() == Some(id)) {
            if let Err(error) = self.erase_in_view(tables, view).await {
                self.report(&view_path(view, &self.catalog), error);
                have_all_succeeded = false;
            }
        }
        have_all_succeeded
    }

    /// Notes in a stream's table when a key of each entity was last erased. Once the notices are
    /// removed, this tells readers of logged lookups which builds may have served erased values.
    async fn record_last_erasures(
        &mut self,
        stream: &CatalogView,
        table: &mut TableMaintenance,
    ) -> anyhow::Result<()> {
        let catalog = Arc::clone(&self.catalog);
        let region = self.history.region;
        let mut actions = Vec::new();
        for rule in catalog.registry().erasure_rules(&stream.definition) {
            let list = catalog.view(rule.list.row_set());
            let list = list.expect("the registry never drops an erasure list");
            let files = self.list_own_files_of(list).await?.iter();
            let last_erasure = files.map(|entries| archived_at(&entries.file)).max();
            let app_id = format!("atoll/region-{region}/last-erasure/{}", rule.label);
            let recorded = table.table.snapshot.transactions.get(&app_id).copied();
            if let Some(version) = last_erasure.filter(|_| last_erasure > recorded) {
                actions.push(Action::Txn(Transaction { app_id, version }));
            }
        }
        if actions.is_empty() { Ok(()) } else { table.record(actions).await }
    }

    /// Drops abandoned loads, and the events that no example within the stream's `history` needs.
    pub(super) async fn expire_stream(
        &self,
        own: &Tables,
        stream: &CatalogView,
        table: &mut TableMaintenance,
    ) -> anyhow::Result<()> {
        let id = stream.definition.id;
        // The record of a dropped stream lacks its later loads, and its views are dropped too.
        let mut views: Vec<&Arc<CatalogView>> = own.views.iter().collect();
        if self.catalog.current_view(id).is_some() {
            self.drop_abandoned_loads(stream, table).await?;
            views = self.catalog.views().collect();
        }
        let longest_window = views
            .into_iter()
            .filter(|view| view.definition.stream_id() == Some(id))
            .filter_map(|view| Some(view.as_aggregate()?.definition.retention))
            .max();
        let history =
            self.catalog.registry().training_history(&stream.definition).unwrap_or_default();
        let age = history + longest_window.unwrap_or_default();
        let plan = retention::plan_event_expiry(table.own_files(), age, table.now_millis());
        let Some(expiry) = table.log_if_skipped("drop events", plan) else {
            return Ok(());
        };
        let origins: BTreeSet<_> =
            expiry.files.iter().filter_map(|file| FileTag::EventOrigin.get(file)).collect();
        let gaps: Vec<_> = origins
            .into_iter()
            .map(|origin| Gap::until(id, RegionId(origin as u16), expiry.gap_end_millis, EXPIRED))
            .collect();
        publish_gaps(self.history, gaps).await?;
        table.drop_files(&expiry.files).await
    }

    async fn drop_abandoned_loads(
        &self,
        stream: &CatalogView,
        table: &mut TableMaintenance,
    ) -> anyhow::Result<()> {
        let registry = self.catalog.registry();
        let listed: BTreeSet<_> = stream
            .definition
            .stream
            .iter()
            .flat_map(|state| &state.loads)
            .map(|load| load.request.id.0)
            // The registry lists this load only when its import has ended.
            .chain([INHERITED_LOAD.0])
            .collect();
        let last_change = registry.history.back();
        let listed_at = last_change.map_or(0, |change| change.at_millis).min(table.now_millis());
        let mut files = table.own_files();
        // These files tell training sets that the old cluster has served loads which its backup lacks.
        if let Some(earlier) = &registry.earlier_history {
            files.retain(|file| Some(archived_at(file)) > earlier.restored_at_millis);
        }
        table.drop_files(&retention::select_abandoned_loads(files, listed, listed_at)).await
    }

    /// A logged list of an article's last readers does not say whose erasure concerns it. So the
    /// lookups of such a view go with the build that has served them.
    pub(super) async fn drop_lookups_of_earlier_builds(
        &mut self,
        tables: &Tables,
        view: &CatalogView,
        lookups: &mut TableMaintenance,
    ) -> anyhow::Result<()> {
        let mut files = lookups.own_files();
        if files.is_empty() || !self.may_serve_erased_values(view).await? {
            return Ok(());
        }
        let is_served = tables.related.is_none()
            && self.catalog.registry().views.contains_key(&view.definition.id);
        // The deadline for the logged lookups does not wait for a late build either.
        let served = self.catalog.current_view(view.definition.id).and_then(|served| served.feed());
        let is_overdue = served.is_some_and(|feed| !feed.withheld_features.is_empty());
        if let Some(generations) = view.generations.as_ref().filter(|_| is_served && !is_overdue) {
            let switched_millis =
                generations.current.at_millis + 2 * to_millis(self.catalog.max_offset());
            files.retain(|file| {
                earliest_micros(file, LOOKUP_TIME) < Some(switched_millis.cast_signed() * 1_000)
            });
        }
        lookups.drop_files(&files).await
    }

    /// Whether a key was erased whose values this view loses only with a build.
    pub(super) async fn may_serve_erased_values(
        &mut self,
        view: &CatalogView,
    ) -> anyhow::Result<bool> {
        let Some(stream) = view.definition.stream_id() else { return Ok(false) };
        let catalog = Arc::clone(&self.catalog);
        let registry = catalog.registry();
        let lists: Vec<RowSetId> = if registry.stored_view(stream).is_some()
            && registry.entities.contains_key(&view.entity.id)
        {
            let rules = registry.erasure_rules_needing_build(&view.definition);
            rules.iter().map(|rule| rule.list.row_set()).collect()
        } else {
            // The rules are no longer known, so any erasure in the project counts.
            let lists = registry.entity_lists();
            lists
                .filter(|list| list.entity.project == view.definition.project)
                .map(|list| list.row_set())
                .collect()
        };
        for list in lists {
            let list = catalog.view(list).expect("the registry never drops an erasure list");
            if !self.list_own_files_of(list).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
