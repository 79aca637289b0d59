//! Copies the history from before a restore into this region's tables. The old tables are only read, because their
//! cluster may still be running.
//!
//! One commit adds all rows that one old region had in a table, together with a transaction that says so. Training sets
//! look for that transaction. The copy is a step of the maintenance, so no erasure is applied to a table meanwhile.

mod lookups;
mod share;
mod stream;
mod translation;

use super::{
    EVENTS_DELETED_AT, RowFilter, TableMaintenance,
    erasure::AppliedErasures,
    files::{archived_at, generation_of, inherit_tags},
    publish_gaps, read_next_erasures,
    rows::Erasures,
    unlinked_lookups,
};
use crate::{
    ErasureFile, History,
    data_file::{DataFile, DataFileWriter, FileName, FileTag},
    delta::{Action, AddFile, DeltaTable, Metadata, Snapshot, Transaction},
    gap::{Baseline, Gap, RESTORE},
    publisher::{MAX_COMMIT_ATTEMPTS, complete_through_id},
    reading::read_gaps,
    run_in_background,
    store_move::open_present_folder,
    table::{TableDefinition, TableId, list_paths_to_read},
    view_record::read_cutover,
};
use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use proto::id::{RegionId, ViewId};
use raft::placement::archive::{ArchiveCommand, CopyState};
use registry::{
    Catalog,
    catalog::CatalogView,
    earlier_history::{EarlierHistory, EarlierRegion, EarlierView, HistoryFolder},
};
use share::Share;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;
use translation::Translation;

const FLUSH_TIMEOUT: Duration = Duration::from_mins(1);
/// The Kafka records of a view go to its stream from at most this long before its cutover.
const CUTOVER_LEAD_MILLIS: u64 = 60_000;

/// The transaction in a table that says that it has the files of this region of the old cluster.
pub fn copy_transaction_id(old_region: RegionId) -> String {
    format!("atoll/copied/region-{old_region}")
}

/// Copies tables until all are done or have failed, and records the outcome. It returns early once it has copied a table
/// after `pause_at`, so that the other steps of the maintenance get their turn.
pub(super) async fn copy_tables(history: &History, pause_at: Instant) -> anyhow::Result<()> {
    // The publisher creates the tables.
    history.flush(history.now_millis() + 1, &["gaps".into()], FLUSH_TIMEOUT).await?;
    let catalog = history.shards.catalog();
    let earlier = catalog.registry().earlier_history.as_ref().context("nothing was restored")?;
    let restored_at_millis = earlier.restored_at_millis.context("the restore is not complete")?;
    let mut state = CopyState::Complete;
    let views: Vec<_> = earlier.views.keys().filter_map(|id| catalog.current_view(*id)).collect();
    for view in views {
        for (id, copier) in earlier.assign_copies(&view.definition, catalog.registry()) {
            if copier != history.region || view.history().is_none() {
                continue;
            }
            let region = &earlier.regions[&id];
            let copy = TableCopy {
                history,
                catalog: &catalog,
                earlier,
                restored_at_millis,
                view,
                id,
                region,
            };
            match copy.run().await {
                Ok(true) if Instant::now() > pause_at => return Ok(()),
                Ok(_) => {}
                Err(error) => {
                    let what = format!("the history of view {}", view.definition.label());
                    state = report_failure(&what, &error);
                }
            }
        }
    }
    match lookups::copy_all(history, &catalog, earlier, restored_at_millis, pause_at).await {
        Ok(lookups::Progress::Complete) => {}
        Ok(lookups::Progress::Paused) => return Ok(()),
        Err(error) if state == CopyState::Complete => {
            state = report_failure("the logged lookups", &error);
        }
        // The failure of a view's changes matters more, and probably has the same cause.
        Err(_) => {}
    }
    history.propose(ArchiveCommand::RecordCopy(state)).await??;
    Ok(())
}

fn report_failure(what: &str, error: &anyhow::Error) -> CopyState {
    let problem = format!("{what} from before the restore cannot be copied: {error:#}");
    tracing::warn!("{problem}");
    CopyState::Failed(problem)
}

/// The copy of one old region's files of one view.
struct TableCopy<'a> {
    history: &'a History,
    catalog: &'a Catalog,
    earlier: &'a Arc<EarlierHistory>,
    restored_at_millis: u64,
    view: &'a CatalogView,
    /// The id of the region in the old cluster.
    id: RegionId,
    region: &'a EarlierRegion,
}

/// A table of the old cluster, and the files in it that may have rows for this copy.
struct Source {
    table: DeltaTable,
    files: Vec<AddFile>,
}

impl Source {
    fn list_written_by(&self, region: RegionId) -> impl Iterator<Item = &AddFile> {
        self.files.iter().filter(move |file| share::writer_of(file) == Some(region))
    }

    /// About the size of a region's copy.
    fn bytes_written_by(&self, region: RegionId) -> u64 {
        self.list_written_by(region).map(|file| file.size).sum()
    }
}

impl TableCopy<'_> {
    /// Returns false if the table had the files already.
    async fn run(&self) -> anyhow::Result<bool> {
        let definition = TableDefinition::for_view(self.view, self.catalog);
        let Some(mut target) = self.open_target(definition).await? else {
            return Ok(false);
        };
        self.copy_delays().await?;
        let began = target.new_name();
        let mut copies = Vec::new();
        let gaps = match self.open_source(&target.definition).await? {
            None if self.region.was_removed => Vec::new(),
            None => vec![
                self.new_gap(0, "the cluster was restored, and its earlier table was not found"),
            ],
            Some(_) if self.earlier_view().was_turned_off => {
                vec![self.new_gap(
                    0,
                    "the cluster was restored, and its earlier history had been turned off",
                )]
            }
            Some(mut source) if self.view.is_stream() => {
                source.files = self.list_stream_files(&source);
                copies = self.copy_stream(&source, &mut target).await?;
                self.list_gaps(&source, 0).await?
            }
            Some(source) if self.has_unknown_switches(&source) => {
                vec![self.new_gap(0, "the cluster was restored, and the old cluster had not recorded when the view was replaced")]
            }
            Some(source) => {
                let last_deletion_millis =
                    self.copy_changes(&source, &mut target, &mut copies).await?;
                self.list_gaps(&source, last_deletion_millis).await?
            }
        };
        publish_gaps(self.history, gaps).await?;
        self.commit(&mut target, began, &copies).await?;
        let bytes = BTreeMap::from([(self.view_id(), target.own_bytes())]);
        self.history.propose(ArchiveCommand::RecordSizes { bytes }).await??;
        Ok(true)
    }

    fn view_id(&self) -> ViewId {
        self.view.definition.id
    }

    fn earlier_view(&self) -> &EarlierView {
        &self.earlier.views[&self.view_id()]
    }

    /// Returns `None` if the table has the files already.
    async fn open_target(
        &self,
        definition: TableDefinition,
    ) -> anyhow::Result<Option<TableMaintenance>> {
        let target = TableMaintenance::open(self.history, definition).await?;
        let snapshot = &target.table.snapshot;
        ensure!(snapshot.version.is_some(), "{} does not exist yet", target.table.folder.url());
        Ok((!snapshot.transactions.contains_key(&copy_transaction_id(self.id))).then_some(target))
    }

    async fn open_source(&self, definition: &TableDefinition) -> anyhow::Result<Option<Source>> {
        let Some(folder) = &self.region.folder else {
            return Ok(None);
        };
        let root = open_present_folder(folder).await?;
        // `atoll restore` has found the folder, so it may be on a volume that this node lacks.
        ensure!(crate::exists(&root).await?, "this node finds no history in {}", folder.url);
        let table = DeltaTable::open(root.join(&definition.path)).await?;
        let files = share::list_files(self.earlier, self.id, &table.snapshot);
        Ok(table.snapshot.version.is_some().then_some(Source { table, files }))
    }

    fn has_unknown_switches(&self, source: &Source) -> bool {
        self.earlier_view().switches.is_none()
            && source.table.snapshot.files.values().any(|file| generation_of(file).is_some())
    }

    /// Later changes are left out. Those with features that the backup does not define could not be read here.
    fn copied_through_millis(&self, source: &Source) -> u64 {
        let schema = source.table.snapshot.metadata.as_ref().map(Metadata::schema_version);
        if schema > Some(self.earlier_view().schema.0) && !self.view.is_stream() {
            self.earlier.backup_began_millis
        } else {
            self.restored_at_millis
        }
    }

    /// The delays say what the lookups of one region saw, so only the successor of that region needs them.
    async fn copy_delays(&self) -> anyhow::Result<()> {
        if self.region.successor == self.history.region
            && let Some(mut target) = self.open_target(TableDefinition::delays()).await?
            && let Some(source) = self.open_source(&target.definition).await?
        {
            let began = target.new_name();
            let mut copies = Vec::new();
            for file in &source.files {
                let earlier = Arc::clone(self.earlier);
                let share = Share::new(&earlier, self.id, |_| true);
                let translate = move |bytes, writer: &mut _| {
                    translation::copy_delays(&earlier, &share, bytes, writer)
                };
                copies.extend(self.copy_file(&source, file, &mut target, translate).await?);
            }
            self.commit(&mut target, began, &copies).await?;
        }
        Ok(())
    }

    /// Uploads the files without their erased rows. Returns when a deletion last removed events that no erasure covers.
    async fn copy_changes(
        &self,
        source: &Source,
        target: &mut TableMaintenance,
        copies: &mut Vec<AddFile>,
    ) -> anyhow::Result<u64> {
        let definition = Arc::clone(&target.definition);
        self.history.check_space(source.bytes_written_by(self.id))?;
        let mut lists = self.list_erasure_files().await?;
        let mut erasures = read_next_erasures(self.history, &mut lists, &definition).await?;
        self.add_erasures_in_table(source, &definition, &mut erasures).await?;
        let through_millis = self.copied_through_millis(source);
        let copies_of_view =
            self.earlier.assign_copies(&self.view.definition, self.catalog.registry());
        let translation = Arc::new(Translation::new(
            self.earlier,
            Share::new(self.earlier, self.id, |id| copies_of_view.contains_key(&id)),
            self.view,
            &definition,
            erasures,
            through_millis,
        ));
        for file in &source.files {
            // No example needs a generation that was never served.
            let Some(generation) = translation.find_generation(file) else {
                continue;
            };
            let translation = Arc::clone(&translation);
            let schema = FileTag::SchemaVersion.get(file);
            let translate =
                move |bytes, writer: &mut _| translation.copy(bytes, schema, generation, writer);
            if let Some(mut copy) = self.copy_file(source, file, target, translate).await? {
                if generation != self.view_id().first_generation() {
                    FileTag::Generation.set(&mut copy, generation.0.into());
                }
                copies.push(copy);
            }
        }
        let recorded = source.table.snapshot.transactions.get(EVENTS_DELETED_AT).copied();
        let last_deletion_millis = translation.last_deletion_millis().max(recorded.unwrap_or(0));
        drop(translation);
        // The entries that did not fit into memory need further passes.
        while !lists.is_empty() {
            let erasures = read_next_erasures(self.history, &mut lists, &definition).await?;
            let filter: RowFilter = Arc::new(move |_, _, batch| erasures.find_remaining(batch));
            remove_rows(target, copies, &filter).await?;
        }
        Ok(last_deletion_millis)
    }

    /// Lists the erasures of this cluster, and then those of the related ones, which may not have reached this region
    /// yet. The newest come last and are read first, because the old table may still have their tombstones.
    async fn list_erasure_files(&self) -> anyhow::Result<Vec<ErasureFile>> {
        let mut files = Vec::new();
        let mut related_files = Vec::new();
        for list in super::find_erasure_lists(self.view, self.catalog) {
            files.extend(ErasureFile::list(self.history.root()?, list, self.catalog).await?);
            related_files.extend(self.list_related_erasure_files(list).await?);
        }
        related_files.sort_by_key(|entries| archived_at(&entries.file));
        files.extend(related_files);
        Ok(files)
    }

    async fn list_related_erasure_files(
        &self,
        list: &CatalogView,
    ) -> anyhow::Result<Vec<ErasureFile>> {
        let was_found =
            |folder: &&HistoryFolder| !self.earlier.missing_urls.contains(&folder.full_url());
        let folders: BTreeMap<_, _> = self
            .earlier
            .related
            .iter()
            .filter(was_found)
            .map(|folder| (folder.full_url(), folder))
            .collect();
        let mut files = Vec::new();
        for folder in folders.values() {
            files.extend(
                ErasureFile::list(&open_present_folder(folder).await?, list, self.catalog).await?,
            );
        }
        Ok(files)
    }

    async fn add_erasures_in_table(
        &self,
        source: &Source,
        definition: &TableDefinition,
        erasures: &mut Erasures,
    ) -> anyhow::Result<()> {
        for file in source.table.snapshot.files.values() {
            if FileTag::ErasedAt.get(file).is_some() {
                let batches =
                    translation::read_without_features(download(source, file).await?, definition)?;
                let known = std::mem::take(erasures);
                *erasures =
                    crate::reading::scan(self.history.blocking, batches, known, Erasures::add)
                        .await?;
            }
        }
        Ok(())
    }

    /// Returns `None` if no row of the file remains. The copy counts as being as old as the file, for the retention.
    async fn copy_file(
        &self,
        source: &Source,
        file: &AddFile,
        target: &mut TableMaintenance,
        translate: impl FnOnce(Bytes, &mut DataFileWriter) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<Option<AddFile>> {
        let bytes = download(source, file).await?;
        let mut writer = DataFileWriter::new(&target.definition);
        let name = target.new_name();
        let copy = run_in_background(self.history.blocking, move || {
            translate(bytes, &mut writer)?;
            writer.finish(name)
        });
        let Some(DataFile { mut add, bytes }) =
            copy.await.with_context(|| format!("read {}", file.path))?
        else {
            return Ok(None);
        };
        target.table.folder.join(&add.path).put(bytes).await?;
        inherit_tags(&mut add, std::slice::from_ref(file), 0);
        Ok(Some(add))
    }

    /// Returns the gaps that the old table had, and those that the restore adds.
    async fn list_gaps(
        &self,
        source: &Source,
        last_deletion_millis: u64,
    ) -> anyhow::Result<Vec<Gap>> {
        let roots = match &self.region.folder {
            Some(folder) => vec![open_present_folder(folder).await?],
            None => Vec::new(),
        };
        let old_gaps = read_gaps(&roots, self.view_id()).await?;
        let mut gaps: Vec<_> =
            old_gaps.into_iter().filter_map(|gap| self.translate_gap(gap)).collect();
        if self.region.was_copying {
            let gap = self.new_gap(
                0,
                "the cluster was restored again before it had copied its earlier history",
            );
            gaps.push(Gap { end_millis: self.earlier.previous_restore_millis, ..gap });
        }
        if self.region.was_removed {
            return Ok(gaps);
        }
        let mut complete_through_millis = self.complete_through_millis(source).await?;
        // If the old cluster converted the view after the backup, this table ends there.
        if self.view.as_aggregate().is_some()
            && let Some(root) = roots.first()
            && let Some(cutover_millis) = read_cutover(root, self.view_id(), self.id).await?
        {
            let end_millis = cutover_millis.saturating_sub(CUTOVER_LEAD_MILLIS);
            complete_through_millis =
                complete_through_millis.min(end_millis.max(self.earlier.backup_began_millis));
        }
        let mut last = self.new_gap(complete_through_millis, RESTORE);
        // For a stream, another reason keeps a build from replacing the backup's totals with smaller ones.
        if self.view.definition.events().is_some()
            && self.has_backed_up_events_since(complete_through_millis)
        {
            last.reason =
                "the cluster was restored from a backup whose last events were not archived".into();
        } else if self.view.definition.events().is_some() {
            if last_deletion_millis > self.earlier.backup_began_millis {
                last.reason = "the cluster was restored from a backup that has events which were deleted later".into();
            } else {
                let generation = self.view_id().first_generation();
                last.baseline = Some(Baseline {
                    generation,
                    micros: last.end_micros(),
                    tombstone_watermark: Baseline::KEEPS_ALL_DELETIONS,
                });
            }
        }
        gaps.push(last);
        Ok(gaps)
    }

    async fn complete_through_millis(&self, source: &Source) -> anyhow::Result<u64> {
        let end_millis = match self.region.complete_through_millis {
            Some(millis) => millis,
            None => self.find_end_without_record(source).await?,
        };
        let mut paths = list_paths_to_read(self.view, self.catalog);
        paths.push(TableDefinition::delays().path);
        let stuck_since =
            paths.iter().filter_map(|path| self.region.stuck_tables.get(path).copied());
        Ok(stuck_since.fold(end_millis, u64::min).min(self.copied_through_millis(source)))
    }

    /// Without a record, a history says where its tables end only if it had several regions. Otherwise each node is taken to have
    /// archived within an interval before the newest file, and `atoll restore` warns of that.
    async fn find_end_without_record(&self, source: &Source) -> anyhow::Result<u64> {
        let gaps = self.open_source(&TableDefinition::gaps()).await?;
        let declared = gaps.and_then(|gaps| {
            gaps.table.snapshot.transactions.get(&complete_through_id(self.id)).copied()
        });
        let interval_millis = self.history.config.batch_interval().as_millis() as u64;
        Ok(declared.unwrap_or_else(|| {
            let newest = source.list_written_by(self.id).map(archived_at).max();
            newest.unwrap_or(0).saturating_sub(interval_millis)
        }))
    }

    fn has_backed_up_events_since(&self, millis: u64) -> bool {
        self.earlier.last_events.iter().any(|event| {
            event.origin == self.id
                && event.residency == self.view.definition.residency
                && event.write_time.millis() >= millis
        })
    }

    fn translate_gap(&self, mut gap: Gap) -> Option<Gap> {
        if gap.start_millis > Some(self.restored_at_millis) {
            return None;
        }
        gap.origin = self.earlier.regions.get(&gap.origin).unwrap_or(self.region).successor;
        gap.end_millis = gap.end_millis.min(self.restored_at_millis);
        if self.view.definition.events().is_none() {
            gap.baseline = gap.baseline.and_then(|baseline| {
                let generation = *self.earlier_view().generations.get(&baseline.generation)?;
                Some(Baseline { generation, ..baseline })
            });
        }
        Some(gap)
    }

    fn new_gap(&self, start_millis: u64, reason: &'static str) -> Gap {
        let gap =
            Gap::until(self.view_id(), self.region.successor, self.restored_at_millis, reason);
        Gap { start_millis: Some(start_millis), ..gap }
    }

    /// Fails if another leader has maintained the table since it was opened. That leader may have deleted the copies, or
    /// applied an erasure that they lack.
    async fn commit(
        &self,
        target: &mut TableMaintenance,
        began: FileName,
        copies: &[AddFile],
    ) -> anyhow::Result<()> {
        let app_id = copy_transaction_id(self.id);
        let scope = AppliedErasures::scope(&target.owner, &target.definition);
        let scopes = [unlinked_lookups::name_scope(&scope), scope];
        let read_applied = |snapshot: &Snapshot| {
            scopes.each_ref().map(|scope| AppliedErasures::read(scope, snapshot))
        };
        let applied = read_applied(&target.table.snapshot);
        target.table.refresh().await?;
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            let snapshot = &target.table.snapshot;
            if snapshot.transactions.contains_key(&app_id) {
                return Ok(());
            }
            // Only a table of logged lookups begins with its first rows.
            let is_new =
                snapshot.version.is_none() && matches!(target.definition.id, TableId::Lookups(_));
            ensure!(
                (snapshot.version.is_some() || is_new)
                    && began.began_at_millis >= target.owner.fence(snapshot)
                    && applied == read_applied(snapshot),
                "the table has changed meanwhile"
            );
            let mut actions: Vec<_> = copies.iter().cloned().map(Action::Add).collect();
            if is_new {
                let id = self.history.entropy.bits();
                let metadata = Metadata::new(&target.definition, id, self.history.now_millis());
                actions.insert(0, Action::MetaData(metadata));
            }
            actions.push(Action::Txn(Transaction { app_id: app_id.clone(), version: 1 }));
            if target.table.commit("WRITE", actions, self.history.now_millis()).await? {
                return Ok(());
            }
        }
        bail!("other writers keep committing to {}", target.table.folder.url())
    }
}

/// Rewrites uploaded copies that no commit lists yet.
async fn remove_rows(
    target: &mut TableMaintenance,
    copies: &mut Vec<AddFile>,
    filter: &RowFilter,
) -> anyhow::Result<()> {
    for file in std::mem::take(copies) {
        if target.would_lose_rows(&file, filter).await? {
            let (_, remaining) = target.rewrite(std::slice::from_ref(&file), Some(filter)).await?;
            copies.extend(remaining);
            target.table.folder.join(&file.path).delete().await?;
        } else {
            copies.push(file);
        }
    }
    Ok(())
}

async fn download(source: &Source, file: &AddFile) -> anyhow::Result<Bytes> {
    let location = source.table.folder.join(&file.path);
    location.get().await?.with_context(|| format!("{} is missing", location.url()))
}
