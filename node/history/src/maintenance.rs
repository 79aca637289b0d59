//! Maintenance, on the leader of the regional group. For each table it erases keys, folds the changes that are
//! older than the view's `history`, merges small files, and deletes the files that nothing needs.
//!
//! A region touches only the files that it or a removed region wrote. Each step replaces files in one commit, so it can stop at
//! any moment, and two leaders can run it at once.

pub(crate) mod rows;
#[cfg(test)]
mod tests;

use crate::{
    History, HistoryConfig,
    batch::{BatchWriter, Gap, MANIFESTS, PendingRows},
    data_file::{DataFile, DataFileWriter, FileName, FileTag, read_batches},
    delta::{Action, AddFile, DeltaTable, TOMBSTONE_MILLIS, Transaction},
    list_removed_regions,
    publisher::MAX_COMMIT_ATTEMPTS,
    run_in_background,
    table::{TableDefinition, TableId},
};
use anyhow::{Context as _, bail};
use arrow_array::{BooleanArray, RecordBatch};
use arrow_select::filter::filter_record_batch;
use bytes::Bytes;
use proto::{
    environment::Clock,
    id::{RegionId, ViewId},
};
use raft::placement::archive::ArchiveCommand;
use registry::Registry;
use rows::{Erasures, Fold};
use runtime::{BlockingExecutor, workers::record_error};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

const LEADER_CHECK_INTERVAL: Duration = Duration::from_mins(1);
const PUBLISH_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) async fn run(history: Arc<History>) -> anyhow::Result<()> {
    let period = history.config.grace_period() / 4;
    let mut last_run: Option<Instant> = None;
    loop {
        sleep(period.min(LEADER_CHECK_INTERVAL)).await;
        let is_due = last_run.is_none_or(|at| at.elapsed() >= period);
        // Files are deleted by their age, so only a clock that agrees with the region's counts.
        if is_due
            && history.regional.status().is_leader
            && history.clock.now().may_assign_timestamps
        {
            maintain_tables(&history).await?;
            last_run = Some(Instant::now());
        }
    }
}

async fn maintain_tables(history: &History) -> anyhow::Result<()> {
    let (root, config) = (history.root()?, history.config);
    // Afterwards, no batch that began before this time can add a file to a table.
    let settled_before = history.now_millis().saturating_sub(to_millis(config.grace_period()));
    let placement =
        history.propose(ArchiveCommand::RefuseBefore { millis: settled_before }).await??;
    wait_until_published(history, placement.archive.last_batch).await?;

    let catalog = history.shards.catalog();
    let views = placement.archive.tables.iter().copied().map(TableId::View);
    let tables = [TableId::Gaps, TableId::Delays].into_iter().chain(views);
    for definition in tables.filter_map(|id| TableDefinition::find(id, &catalog)) {
        let path = definition.path.clone();
        let maintain = async {
            let mut maintenance = TableMaintenance::open(history, definition).await?;
            if let TableId::View(id) = maintenance.definition.id {
                let view = catalog.current_view(id).expect("its table was found in this catalog");
                let (retention, lookups) =
                    (view.view.history(), TableDefinition::for_lookups(view, &catalog));
                let mut lookups = TableMaintenance::open(history, lookups).await?;
                maintenance.erase(&mut lookups).await?;
                maintenance.drop_generations(id, catalog.registry()).await?;
                let expired_before =
                    retention.map(|it| history.now_millis().saturating_sub(to_millis(it)));
                lookups.clear(expired_before.unwrap_or(settled_before)).await?;
                lookups.compact().await?;
                lookups.vacuum(settled_before).await?;
                let record_gap = async |end_millis| {
                    let reason = "its changes are older than the `history` of the view";
                    let gap = Gap {
                        view: id,
                        origin: history.region,
                        shard: None,
                        start_millis: Some(0),
                        end_millis,
                        reason,
                    };
                    record_gap(history, gap).await
                };
                match retention {
                    Some(retention) => match &view.view.aggregation {
                        Some(aggregation) => {
                            maintenance
                                .drop_events(retention + aggregation.retention, record_gap)
                                .await?;
                        }
                        None => maintenance.fold(retention, record_gap).await?,
                    },
                    // Only the shards that have skipped the view get a gap when its history returns.
                    None if placement
                        .archive
                        .positions
                        .values()
                        .all(|it| it.skipped_views.contains(&view.view.id)) =>
                    {
                        maintenance.clear(settled_before).await?;
                    }
                    None => {}
                }
            }
            maintenance.compact().await?;
            maintenance.vacuum(settled_before).await
        };
        // One table must not delay the erasures in the others.
        if let Err(error) = maintain.await {
            tracing::warn!(path, "the maintenance of a table of the history failed: {error:#}");
            record_error(error.context(format!("maintain {path}")));
        }
    }
    let manifests = root.join(MANIFESTS);
    for name in manifests.list().await? {
        if FileName::parse(&name)
            .is_some_and(|it| it.region == history.region && it.began_at_millis < settled_before)
        {
            manifests.join(&name).delete().await?;
        }
    }
    Ok(())
}

async fn wait_until_published(history: &History, batch: u64) -> anyhow::Result<()> {
    let mut placements = history.regional.watch();
    let published = placements.wait_for(|it| it.archive.waiting.range(..=batch).next().is_none());
    timeout(PUBLISH_TIMEOUT, published).await.context("maintenance waits for the publisher")??;
    Ok(())
}

async fn record_gap(history: &History, gap: Gap) -> anyhow::Result<()> {
    let mut batch = BatchWriter::begin(history);
    batch.write(PendingRows { gaps: vec![gap.to_row()], ..PendingRows::default() }).await?;
    let placement = batch.propose(Vec::new()).await??;
    wait_until_published(history, placement.archive.last_batch).await
}

fn to_millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

fn archived_at(file: &AddFile) -> u64 {
    FileTag::ArchivedAt.get(file).unwrap_or(file.modification_time)
}

fn generation_of(file: &AddFile) -> Option<u64> {
    FileTag::Generation.get(file)
}

/// Says which rows stay. It gets the index of a file, the number of the first row in that file, and the rows.
type RowFilter = Arc<dyn Fn(usize, usize, &RecordBatch) -> BooleanArray + Send + Sync>;

/// The maintenance of one region's files in one table.
struct TableMaintenance {
    table: DeltaTable,
    definition: Arc<TableDefinition>,
    region: RegionId,
    removed_regions: BTreeSet<RegionId>,
    config: HistoryConfig,
    clock: Arc<dyn Clock>,
    blocking: BlockingExecutor,
    /// Makes the names of new files unique.
    random: u64,
}

impl TableMaintenance {
    async fn open(history: &History, definition: TableDefinition) -> anyhow::Result<Self> {
        Ok(Self {
            table: DeltaTable::open(history.root()?.join(&definition.path)).await?,
            definition: Arc::new(definition),
            region: history.region,
            removed_regions: list_removed_regions(&history.shards.catalog()),
            config: history.config,
            clock: Arc::clone(&history.clock),
            blocking: history.blocking,
            random: history.entropy.id(),
        })
    }

    /// Removes erased keys from all files of a view's changes and logged lookups, once the first erasure
    /// has waited long enough for others.
    async fn erase(&mut self, lookups: &mut Self) -> anyhow::Result<()> {
        let (with_erasures, others): (Vec<_>, Vec<_>) =
            self.own_files().into_iter().partition(|file| FileTag::ErasedAt.get(file).is_some());
        let due_before = self.now_millis().saturating_sub(to_millis(self.config.erase_within / 4));
        if !with_erasures.iter().any(|file| FileTag::ErasedAt.get(file) <= Some(due_before)) {
            return Ok(());
        }
        let mut erasures = Erasures::new(self.definition.key_count);
        for file in &with_erasures {
            erasures = self.scan(file, erasures, Erasures::add).await?;
        }
        let erasures = Arc::new(erasures);
        let keys = Arc::clone(&erasures);
        let filter: RowFilter = Arc::new(move |_, _, batch| keys.find_remaining_lookups(batch));
        lookups.delete_rows(lookups.own_files(), &filter).await?;
        let filter: RowFilter = Arc::new(move |_, _, batch| erasures.find_remaining(batch));
        self.delete_rows(others, &filter).await?;
        // The erasures go last, and together: they hide the rows until then, and say what is left to do.
        self.replace("DELETE", &with_erasures, Some(&filter)).await
    }

    /// Replaces each of the files that has a row which does not stay.
    async fn delete_rows(&mut self, files: Vec<AddFile>, filter: &RowFilter) -> anyhow::Result<()> {
        for file in files {
            let filter_of_scan = Arc::clone(filter);
            let find_row = move |has_row: &mut bool, batch: &RecordBatch| {
                *has_row |= filter_of_scan(0, 0, batch).false_count() > 0;
            };
            if self.scan(&file, false, find_row).await? {
                self.replace("DELETE", &[file], Some(filter)).await?;
            }
        }
        Ok(())
    }

    /// Drops the files of abandoned replacements, and of generations that ended before the view's `history`.
    async fn drop_generations(&mut self, view: ViewId, registry: &Registry) -> anyhow::Result<()> {
        let needed = match registry.generations.get(&view) {
            Some(all) => all.switches().map(|it| it.generation).chain(all.stored()).collect(),
            None => BTreeSet::from([view]),
        };
        let mut files = self.own_files();
        files.retain(|file| {
            let generation = generation_of(file).map_or(view, |id| ViewId(id as u32));
            // This node may not know a new one yet.
            generation < registry.next_ids.view && !needed.contains(&generation)
        });
        self.drop_files(&files).await
    }

    /// Replaces the files that are older than `retention` by those of their rows that still decide a value.
    /// `record_gap` gets the time before which examples no longer have all their changes.
    async fn fold(
        &mut self,
        retention: Duration,
        record_gap: impl AsyncFnOnce(u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (now, retention) = (self.now_millis(), to_millis(retention));
        let mut files = self.own_files();
        files.retain(|file| archived_at(file) + retention <= now);
        // Each fold reads all earlier winners again, so it waits for a tenth of the retention.
        let is_due = |file: &AddFile| {
            FileTag::Folded.get(file).is_none() && archived_at(file) + retention / 10 * 11 <= now
        };
        // No row replaces one of another generation. The next maintenance takes the next one.
        let Some(generation) = files.iter().find(|file| is_due(file)).map(generation_of) else {
            return Ok(());
        };
        files.retain(|file| generation_of(file) == generation);
        let row_counts =
            Vec::from_iter(files.iter().map(|file| FileTag::Rows.get(file).unwrap_or(0) as usize));
        let mut fold = Fold::new(&self.definition, &row_counts, self.config.batch_bytes);
        while fold.begin_pass() {
            for (index, file) in files.iter().enumerate() {
                fold.begin_file(index);
                fold = self.scan(file, fold, Fold::add).await?;
            }
            fold = run_in_background(self.blocking, move || Ok(fold.end_pass())).await?;
        }
        if let Some(millis) = fold.last_replacement_millis() {
            record_gap(millis).await?;
        }
        let filter: RowFilter =
            Arc::new(move |file, row, batch| fold.find_remaining(file, row, batch.num_rows()));
        let (name, mut new_files) = self.rewrite(&files, Some(&filter)).await?;
        new_files.iter_mut().for_each(|file| FileTag::Folded.set(file, 1));
        self.commit_replacement("DELETE", name, &files, new_files).await
    }

    /// Drops the files of events that are older than `retention`. `record_gap` gets the time of the newest one.
    async fn drop_events(
        &mut self,
        retention: Duration,
        record_gap: impl AsyncFnOnce(u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (now, retention) = (self.now_millis(), to_millis(retention));
        let mut files = self.own_files();
        // A file with an erasure stays until that is carried out.
        files.retain(|file| {
            archived_at(file) + retention <= now && FileTag::ErasedAt.get(file).is_none()
        });
        // Each time adds a gap, so it waits for a tenth of the retention.
        let is_due =
            files.first().is_some_and(|oldest| archived_at(oldest) + retention / 10 * 11 <= now);
        let Some(newest) = files.last().filter(|_| is_due) else {
            return Ok(());
        };
        record_gap(archived_at(newest)).await?;
        self.drop_files(&files).await
    }

    /// Drops the files that were archived before a time. Of a view with `history: none`, newer ones may be
    /// from a history that was just turned on again.
    async fn clear(&mut self, before_millis: u64) -> anyhow::Result<()> {
        let mut files = self.own_files();
        files.retain(|file| archived_at(file) < before_millis);
        self.drop_files(&files).await
    }

    async fn drop_files(&mut self, files: &[AddFile]) -> anyhow::Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        let name = self.new_name();
        self.commit_replacement("DELETE", name, files, Vec::new()).await
    }

    /// Merges the small files of each period that has ended.
    async fn compact(&mut self) -> anyhow::Result<()> {
        let period = to_millis(self.config.compact_every).max(1);
        let mut periods = BTreeMap::<(u64, Option<u64>), Vec<AddFile>>::new();
        for file in self.own_files() {
            if file.size < self.config.batch_bytes as u64 && FileTag::Folded.get(&file).is_none() {
                periods
                    .entry((archived_at(&file) / period, generation_of(&file)))
                    .or_default()
                    .push(file);
            }
        }
        periods.split_off(&(self.now_millis() / period, None));
        for files in periods.values().filter(|files| files.len() > 1) {
            self.replace("OPTIMIZE", files, None).await?;
        }
        Ok(())
    }

    /// Deletes the files that the table dropped before a time, and those that it never got. The caller knows
    /// that no batch can still add a file that began before that time.
    async fn vacuum(&mut self, settled_before: u64) -> anyhow::Result<()> {
        let names = self.table.folder.list().await?;
        let is_old = |name: &String| {
            FileName::parse(name)
                .is_some_and(|it| self.is_own(it) && it.began_at_millis < settled_before)
        };
        let mut names = Vec::from_iter(names.into_iter().filter(is_old));
        // Without its log, every file of the table would look unused. But logged lookups get their table
        // only with their first accepted batch, and the files of refused ones may have erased keys.
        let has_log = self.table.snapshot.version.is_some();
        if !has_log && !matches!(self.definition.id, TableId::Lookups(_)) {
            return Ok(());
        }
        let is_listed = |table: &DeltaTable, name: &String| {
            table.snapshot.files.contains_key(name) || table.snapshot.removed.contains_key(name)
        };
        // Such a file may belong to a replacement that a former leader is about to commit.
        if has_log
            && names.iter().any(|name| !is_listed(&self.table, name))
            && self.fence() < settled_before
        {
            let fence =
                Action::Txn(Transaction { app_id: self.fence_id(), version: settled_before });
            if !self.table.commit("VACUUM START", vec![fence], self.now_millis()).await? {
                return Ok(());
            }
        }
        let snapshot = &self.table.snapshot;
        let dropped_before = settled_before.max(self.now_millis().saturating_sub(TOMBSTONE_MILLIS));
        names.retain(|name| {
            !snapshot.files.contains_key(name)
                && snapshot
                    .removed
                    .get(name)
                    .is_none_or(|file| file.deletion_timestamp < dropped_before)
        });
        for name in names {
            self.table.folder.join(&name).delete().await?;
        }
        Ok(())
    }

    async fn replace(
        &mut self,
        operation: &str,
        files: &[AddFile],
        filter: Option<&RowFilter>,
    ) -> anyhow::Result<()> {
        let (name, new_files) = self.rewrite(files, filter).await?;
        self.commit_replacement(operation, name, files, new_files).await
    }

    /// Copies the rows of files into new ones, and uploads these. Returns them with the name of the first.
    async fn rewrite(
        &mut self,
        files: &[AddFile],
        filter: Option<&RowFilter>,
    ) -> anyhow::Result<(FileName, Vec<AddFile>)> {
        let first_name = self.new_name();
        let (mut name, mut new_files) = (first_name, Vec::new());
        let mut writer = DataFileWriter::new(&self.definition);
        for (index, file) in files.iter().enumerate() {
            let (bytes, definition, filter) =
                (self.download(file).await?, Arc::clone(&self.definition), filter.cloned());
            // A file has rows of one generation.
            let is_last = files.get(index + 1).map(generation_of) != Some(generation_of(file));
            let (max_bytes, name) = (self.config.batch_bytes, name.take());
            let copy = move || {
                let mut first_row = 0;
                for batch in read_batches(bytes, &definition.schema)? {
                    let batch = batch?;
                    match &filter {
                        Some(filter) => writer.write(&filter_record_batch(
                            &batch,
                            &filter(index, first_row, &batch),
                        )?)?,
                        None => writer.write(&batch)?,
                    }
                    first_row += batch.num_rows();
                }
                if is_last || writer.size_bytes() >= max_bytes {
                    return Ok((DataFileWriter::new(&definition), writer.finish(name)?));
                }
                Ok((writer, None))
            };
            let complete;
            (writer, complete) = run_in_background(self.blocking, copy).await?;
            if let Some(DataFile { mut add, bytes }) = complete {
                self.table.folder.join(&add.path).put(bytes).await?;
                FileTag::ArchivedAt
                    .set(&mut add, files[..=index].iter().map(archived_at).max().unwrap_or(0));
                if let Some(generation) = generation_of(file) {
                    FileTag::Generation.set(&mut add, generation);
                }
                if files.iter().all(|file| FileTag::Folded.get(file).is_some()) {
                    FileTag::Folded.set(&mut add, 1);
                }
                new_files.push(add);
            }
        }
        Ok((first_name, new_files))
    }

    /// Fails if another leader has replaced one of the old files, or may have deleted the new ones.
    async fn commit_replacement(
        &mut self,
        operation: &str,
        name: FileName,
        old: &[AddFile],
        new: Vec<AddFile>,
    ) -> anyhow::Result<()> {
        let data_change = operation != "OPTIMIZE";
        let removals =
            old.iter().map(|file| Action::Remove(file.to_removal(self.now_millis(), data_change)));
        let additions = new.into_iter().map(|file| Action::Add(AddFile { data_change, ..file }));
        let actions = Vec::from_iter(removals.chain(additions));
        self.table.refresh().await?;
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            let has_old_files =
                old.iter().all(|file| self.table.snapshot.files.contains_key(&file.path));
            if !has_old_files || name.began_at_millis < self.fence() {
                break;
            }
            if self.table.commit(operation, actions.clone(), self.now_millis()).await? {
                return Ok(());
            }
        }
        bail!("the table has changed meanwhile; the next maintenance repeats this")
    }

    /// Passes the rows of a file to `visit`, in the background.
    async fn scan<S: Send + 'static>(
        &self,
        file: &AddFile,
        mut state: S,
        visit: impl Fn(&mut S, &RecordBatch) + Send + 'static,
    ) -> anyhow::Result<S> {
        let (bytes, definition) = (self.download(file).await?, Arc::clone(&self.definition));
        let scan = move || {
            for batch in read_batches(bytes, &definition.schema)? {
                visit(&mut state, &batch?);
            }
            Ok(state)
        };
        run_in_background(self.blocking, scan).await
    }

    async fn download(&self, file: &AddFile) -> anyhow::Result<Bytes> {
        // A copy would lose the columns that this node does not know.
        if FileTag::SchemaVersion.get(file) > Some(self.definition.schema_version.into()) {
            bail!("this node does not have the newest definitions yet");
        }
        let location = self.table.folder.join(&file.path);
        let advice = "put it back, or move the table's folder away, so that Atoll begins a new one";
        location.get().await?.with_context(|| format!("{} is missing; {advice}", location.url()))
    }

    fn is_own(&self, name: FileName) -> bool {
        name.region == self.region || self.removed_regions.contains(&name.region)
    }

    /// The region's files, oldest first.
    fn own_files(&self) -> Vec<AddFile> {
        let is_own =
            |file: &&AddFile| FileName::parse(&file.path).is_some_and(|name| self.is_own(name));
        let mut files = Vec::from_iter(self.table.snapshot.files.values().filter(is_own).cloned());
        files.sort_by_key(archived_at);
        files
    }

    /// New files that began before this time may have been deleted as unused.
    fn fence(&self) -> u64 {
        self.table.snapshot.transactions.get(&self.fence_id()).copied().unwrap_or(0)
    }

    fn fence_id(&self) -> String {
        format!("atoll/region-{}/vacuum", self.region)
    }

    /// The first of up to 2^32 unused names.
    fn new_name(&mut self) -> FileName {
        self.random = self.random.wrapping_add(1 << 32);
        FileName {
            region: self.region,
            began_at_millis: self.now_millis().max(self.fence()),
            random: self.random,
        }
    }

    fn now_millis(&self) -> u64 {
        self.clock.now().wall_millis()
    }
}
