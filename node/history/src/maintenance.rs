//! Maintenance, on the leader of the regional group. For each table it erases keys, folds the changes that are
//! older than the view's `history`, merges small files, and deletes the files that nothing needs.
//!
//! A region touches only the files that it or a removed region wrote. Each step replaces files in one commit, so it can stop at
//! any moment, and two leaders can run it at once.
//!
//! This file carries out the steps, and `round` shows their order. The other submodules make
//! the decisions, without IO.

mod blanking;
mod compaction;
pub(crate) mod copy;
pub(crate) mod erasure;
pub mod files;
mod new_parts;
mod related;
mod retention;
mod round;
pub mod rows;
mod soft_delete;
#[cfg(test)]
mod tests;
pub(crate) mod unlinked_lookups;
mod vacuum;
mod widening;

use crate::{
    ErasureFile, History, HistoryConfig,
    batch::{BatchWriter, MANIFESTS, PendingRows},
    data_file::{DataFile, DataFileWriter, FileName, FileTag, read_batches},
    delta::{Action, AddFile, DeltaTable, Transaction},
    gap::{Baselines, Gap},
    publisher::MAX_COMMIT_ATTEMPTS,
    run_in_background,
    store_move::empty_cancelled_targets,
    table::TableDefinition,
};
use anyhow::{Context as _, bail};
use arrow_array::{BooleanArray, RecordBatch};
use arrow_select::filter::filter_record_batch;
use bytes::Bytes;
use compaction::Compaction;
use files::{FileOwner, FileSwap, Operation, SkipReason};
use net::object_location::ObjectLocation;
use new_parts::NewPart;
use proto::{
    backoff::Backoff,
    environment::Clock,
    id::{Revision, RowSetId, ViewId},
};
use raft::placement::archive::ArchiveCommand;
use registry::{Catalog, Registry, catalog::CatalogView};
use rows::{Erasures, Fold, FoldedBackfills};
use runtime::{BlockingExecutor, wait_for_next_period};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use vacuum::Vacuum;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PUBLISH_TIMEOUT: Duration = Duration::from_mins(1);
/// The first round waits this long at most, so that it does not slow down the start of the node.
const MAX_FIRST_WAIT: Duration = Duration::from_mins(1);
/// About the memory that one entry of an erasure list takes while it is applied.
const BYTES_PER_ERASURE: usize = 128;
/// The transaction in a table of events whose version is the millisecond of the last deletion that has removed some. The
/// totals in an older backup still contain them.
const EVENTS_DELETED_AT: &str = "atoll/events-deleted-at";
/// The transaction whose version is the millisecond at which maintenance found the table's view dropped.
const VIEW_DROPPED_AT: &str = "atoll/view-dropped-at";

pub(crate) async fn run(history: Arc<History>) -> anyhow::Result<()> {
    let period = history.config.grace_period() / 4;
    let mut next_round = Instant::now() + period.min(MAX_FIRST_WAIT);
    let mut next_copy = Instant::now();
    let mut copy_backoff = Backoff::new(CHECK_INTERVAL, period);
    let mut next_parts = Instant::now();
    let mut parts_backoff = Backoff::new(CHECK_INTERVAL, period);
    let mut recorded_revision = Revision(0);
    let mut widened_count = widening::count_widened_features(&history.shards.catalog());
    loop {
        sleep(next_round.saturating_duration_since(Instant::now()).min(CHECK_INTERVAL)).await;
        // Files are deleted by their age, so only a clock that agrees with the region's counts.
        if !history.regional.status().is_leader || !history.clock.now().may_assign_timestamps {
            wait_for_next_period(CHECK_INTERVAL).await;
            continue;
        }
        let is_restoring = history.shards.catalog().registry().restore_progress.is_some();
        if history.lacks_earlier_history() && !is_restoring && Instant::now() >= next_copy {
            copy::copy_tables(&history, Instant::now() + period).await?;
            next_copy = Instant::now() + copy_backoff.next_pause();
        }
        // Other programs can misread a table until its older files have the wider type.
        let previous_count = widened_count;
        widened_count = widening::count_widened_features(&history.shards.catalog());
        let mut parts = Vec::new();
        if Instant::now() >= next_parts {
            parts = history.list_new_parts().await?;
            if parts.is_empty() {
                parts_backoff.reset();
            }
        }
        if Instant::now() >= next_round || widened_count > previous_count || !parts.is_empty() {
            if let Err(error) = maintain_tables(&history, &parts, &mut recorded_revision).await {
                history.maintenance_problem.send_replace(Some(format!("{error:#}")));
                return Err(error);
            }
            next_round = Instant::now() + period;
            if !parts.is_empty() {
                next_parts = Instant::now() + parts_backoff.next_pause();
            }
        }
    }
}

/// Runs one round. The store has the definitions of the views as of `recorded_revision`, or later ones.
async fn maintain_tables(
    history: &History,
    new_parts: &[NewPart],
    recorded_revision: &mut Revision,
) -> anyhow::Result<()> {
    let root = history.root()?;
    // A round finishes a part only if it sees all rows from before `part_of`.
    let paths = [TableDefinition::gaps().path];
    let is_flushed = new_parts.is_empty()
        || history.flush(history.now_millis() + 1, &paths, PUBLISH_TIMEOUT).await?;
    let new_parts = if is_flushed { new_parts } else { &[] };
    // Afterwards, no batch that began before this time can add a file to a table.
    let settled_before =
        history.now_millis().saturating_sub(to_millis(history.config.grace_period()));
    let placement =
        history.propose(ArchiveCommand::RefuseBefore { millis: settled_before }).await??;
    wait_until_published(history, placement.archive.last_batch).await?;

    // Rewritten files get the newest schema. A restored cluster can erase in them only if it finds that schema in the
    // store, and the publisher puts it there with any batch.
    let catalog = history.shards.catalog();
    if catalog.revision() > *recorded_revision {
        publish(history, PendingRows::default()).await?;
        *recorded_revision = catalog.revision();
    }

    let mut bytes =
        round::maintain_all(history, catalog, &placement.archive, settled_before, new_parts).await;
    let recorded = &history.regional.latest().archive.table_bytes;
    bytes.retain(|view, bytes| recorded.get(view).unwrap_or(&0) != bytes);
    if !bytes.is_empty() {
        history.propose(ArchiveCommand::RecordSizes { bytes }).await??;
    }
    let manifests = root.join(MANIFESTS);
    for name in manifests.list().await? {
        if vacuum::can_delete_manifest(&name, history.region, settled_before) {
            manifests.join(&name).delete().await?;
        }
    }
    // The operator may have deleted such a bucket, which must not count as a failure.
    let emptied = empty_cancelled_targets(root, history.cluster, history.now_millis()).await;
    if let Err(error) = emptied {
        tracing::warn!("the target of a cancelled move could not be emptied: {error:#}");
    }
    Ok(())
}

async fn wait_until_published(history: &History, batch: u64) -> anyhow::Result<()> {
    let mut placements = history.regional.watch();
    let published =
        placements.wait_for(|placement| placement.archive.waiting.range(..=batch).next().is_none());
    timeout(PUBLISH_TIMEOUT, published).await.context("maintenance waits for the publisher")??;
    Ok(())
}

/// Publishes the gaps that a step is about to leave in the table of a view.
pub async fn publish_gaps(history: &History, gaps: Vec<Gap>) -> anyhow::Result<()> {
    publish(history, PendingRows { gaps, ..PendingRows::default() }).await?;
    history.check_not_stuck(&TableDefinition::gaps().path)
}

async fn publish(history: &History, rows: PendingRows) -> anyhow::Result<()> {
    let mut batch = BatchWriter::begin(history);
    batch.write(rows).await?;
    let placement = batch.propose(Vec::new()).await??;
    wait_until_published(history, placement.archive.last_batch).await
}

/// The erasure lists and deletion lists that concern a view or a stream.
fn find_erasure_lists<'a>(view: &CatalogView, catalog: &'a Catalog) -> Vec<&'a CatalogView> {
    let ids = view.list_of_owners().into_iter().chain(view.lists_of_keys());
    let mut rules = catalog.registry().erasure_rules(&view.definition);
    rules.dedup_by_key(|rule| rule.list.row_set());
    let ids = ids.chain(rules.into_iter().map(|rule| rule.list.row_set()));
    ids.map(|id| &**catalog.view(id).expect("the registry never drops an erasure list")).collect()
}

/// Takes as many files from the end of `pending` as fit into memory, and returns their entries.
/// It takes either erasures or deletions.
async fn read_next_erasures(
    history: &History,
    pending: &mut Vec<ErasureFile>,
    table: &TableDefinition,
) -> anyhow::Result<Erasures> {
    let mut erasures = Erasures::for_table(table);
    erasures.are_deletions = pending.last().is_some_and(|file| file.has_deletions);
    let mut bytes = 0;
    while bytes < history.config.batch_bytes
        && let Some(file) = pending.pop_if(|file| file.has_deletions == erasures.are_deletions)
    {
        for (digest, erasure) in file.read(history.blocking).await? {
            erasures.add_listed(digest, erasure);
            bytes += BYTES_PER_ERASURE;
        }
    }
    Ok(erasures)
}

fn to_millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Says which rows stay. It gets the index of a file, the number of the first row in that file, and the rows.
type RowFilter = Arc<dyn Fn(usize, usize, &RecordBatch) -> BooleanArray + Send + Sync>;

/// The maintenance of one region's files in one table.
pub struct TableMaintenance {
    pub table: DeltaTable,
    pub definition: Arc<TableDefinition>,
    pub owner: FileOwner,
    pub config: HistoryConfig,
    pub clock: Arc<dyn Clock>,
    pub blocking: BlockingExecutor,
    /// Makes the names of new files unique.
    pub random: u64,
}

impl TableMaintenance {
    /// Fails for a stuck table, because the files in its backlog would look unused, and would miss erasures.
    pub async fn open(history: &History, definition: TableDefinition) -> anyhow::Result<Self> {
        history.check_not_stuck(&definition.path)?;
        let owner = FileOwner::new(history.region, &history.shards.catalog());
        Self::open_in(history, history.root()?, owner, definition).await
    }

    async fn open_in(
        history: &History,
        root: &ObjectLocation,
        owner: FileOwner,
        definition: TableDefinition,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            table: DeltaTable::open(root.join(&definition.path)).await?,
            definition: Arc::new(definition),
            owner,
            config: history.config,
            clock: Arc::clone(&history.clock),
            blocking: history.blocking,
            random: history.entropy.id(),
        })
    }

    /// Carries out the erasures that the table itself has, such as the deletions of an aggregate view. It removes
    /// their keys from all files of a view's changes and logged lookups, once the first erasure
    /// has waited long enough for others.
    async fn erase(&mut self, lookups: &mut Self, settled_before: u64) -> anyhow::Result<()> {
        let plan = erasure::plan(self.own_files(), self.config.erase_within, self.now_millis());
        let Some(plan) = self.log_if_skipped("erase", plan) else {
            return Ok(());
        };
        let mut erasures = Erasures::for_table(&self.definition);
        for file in &plan.with_erasures {
            erasures = self.scan(file, erasures, Erasures::add).await?;
        }
        let erasures = Arc::new(erasures);
        let keys = Arc::clone(&erasures);
        let filter: RowFilter = Arc::new(move |_, _, batch| keys.find_remaining_lookups(batch));
        lookups.delete_rows(lookups.own_files(), &filter).await?;
        let keys = Arc::clone(&erasures);
        let filter: RowFilter =
            Arc::new(move |_, _, batch| keys.find_remaining_or_unsettled(batch, settled_before));
        self.delete_rows(plan.without_erasures, &filter).await?;
        let (name, remaining) = self.rewrite(&plan.with_erasures, Some(&filter)).await?;
        let version = erasures.last_deletion_millis();
        if version > self.table.snapshot.transactions.get(EVENTS_DELETED_AT).copied().unwrap_or(0) {
            self.record(vec![Action::Txn(Transaction {
                app_id: EVENTS_DELETED_AT.into(),
                version,
            })])
            .await?;
        }
        self.commit_replacement(Operation::Delete, name, &plan.with_erasures, remaining).await
    }

    /// Another tool may have copied rows into a file of its own, as `OPTIMIZE` does. No erasure would reach those.
    async fn check_no_foreign_files(&self) -> anyhow::Result<()> {
        let is_foreign = |name: &String| {
            name.ends_with(".parquet")
                && !name.starts_with("_delta_log/")
                && FileName::parse(name).is_none_or(|parsed| format!("{parsed}.parquet") != *name)
        };
        if let Some(name) = self.table.folder.list().await?.into_iter().find(is_foreign) {
            bail!(
                "another tool has written {}, which may contain erased keys; delete that file",
                self.table.folder.join(&name).url()
            );
        }
        Ok(())
    }

    /// Commits transactions that say what the maintenance has done.
    async fn record(&mut self, actions: Vec<Action>) -> anyhow::Result<()> {
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            // A commit would create a table whose folder was deleted.
            if self.table.snapshot.version.is_none()
                || self.table.commit("DELETE", actions.clone(), self.now_millis()).await?
            {
                return Ok(());
            }
        }
        bail!("other writers keep committing to {}", self.table.folder.url())
    }

    /// Replaces each of the files that has a row which does not stay.
    async fn delete_rows(&mut self, files: Vec<AddFile>, filter: &RowFilter) -> anyhow::Result<()> {
        for file in files {
            if self.would_lose_rows(&file, filter).await? {
                self.replace(Operation::Delete, &[file], Some(filter)).await?;
            }
        }
        Ok(())
    }

    async fn would_lose_rows(&self, file: &AddFile, filter: &RowFilter) -> anyhow::Result<bool> {
        let filter = Arc::clone(filter);
        self.scan(file, false, move |has_row, batch| {
            *has_row |= filter(0, 0, batch).false_count() > 0;
        })
        .await
    }

    /// Drops the files of abandoned replacements, and of generations that ended before the view's `history`.
    async fn drop_generations(&mut self, view: ViewId, registry: &Registry) -> anyhow::Result<()> {
        let files = retention::select_obsolete_generations(self.own_files(), view, registry);
        self.drop_files(&files).await
    }

    /// Replaces the files that are older than `retention` by those of their rows that still decide a value.
    /// `record_gap` gets the time before which examples no longer have all their changes.
    async fn fold(
        &mut self,
        retention: Duration,
        backfills: FoldedBackfills,
        read_gaps: impl Future<Output = anyhow::Result<Vec<Gap>>>,
        record_gap: impl AsyncFnOnce(u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let plan = retention::plan_fold(self.own_files(), retention, self.now_millis());
        let Some(files) = self.log_if_skipped("fold", plan) else {
            return Ok(());
        };
        let row_counts: Vec<_> =
            files.iter().map(|file| FileTag::Rows.get(file).unwrap_or(0) as usize).collect();
        let mut fold = Fold::new(&self.definition, &row_counts, self.config.batch_bytes);
        let generation = files.first().and_then(files::generation_of).map(|id| RowSetId(id as u32));
        fold.baselines = Baselines::new(&read_gaps.await?, generation);
        fold.backfills = backfills;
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
        self.commit_replacement(Operation::Delete, name, &files, new_files).await
    }

    /// Drops the files of events that are older than `retention`. `record_gap` gets the time of the newest one.
    async fn drop_events(
        &mut self,
        retention: Duration,
        record_gap: impl AsyncFnOnce(u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let plan = retention::plan_event_expiry(self.own_files(), retention, self.now_millis());
        let Some(expiry) = self.log_if_skipped("drop events", plan) else {
            return Ok(());
        };
        record_gap(expiry.gap_end_millis).await?;
        self.drop_files(&expiry.files).await
    }

    /// Returns when maintenance first found the table's view dropped, which may be now.
    async fn record_drop(&mut self) -> anyhow::Result<u64> {
        if let Some(millis) = self.table.snapshot.transactions.get(VIEW_DROPPED_AT) {
            return Ok(*millis);
        }
        let version = self.now_millis();
        let dropped = Transaction { app_id: VIEW_DROPPED_AT.into(), version };
        self.record(vec![Action::Txn(dropped)]).await?;
        Ok(version)
    }

    /// Drops the files that were archived before a time.
    async fn clear(&mut self, before_millis: u64) -> anyhow::Result<()> {
        self.drop_files(&retention::select_archived_before(self.own_files(), before_millis)).await
    }

    async fn drop_files(&mut self, files: &[AddFile]) -> anyhow::Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        let name = self.new_name();
        self.commit_replacement(Operation::Delete, name, files, Vec::new()).await
    }

    /// Merges the small files of each period that has ended.
    async fn compact(&mut self) -> anyhow::Result<()> {
        for group in Compaction::new(&self.config, self.now_millis()).plan(self.own_files()) {
            self.replace(Operation::Optimize, &group, None).await?;
        }
        Ok(())
    }

    /// Deletes the files that the table dropped before a time, and those that it never got. The caller knows
    /// that no batch can still add a file that began before that time. Returns false if another commit came first.
    async fn vacuum(&mut self, settled_before: u64) -> anyhow::Result<bool> {
        let names = self.table.folder.list().await?;
        let now_millis = self.now_millis();
        let vacuum =
            Vacuum { owner: &self.owner, table_id: self.definition.id, settled_before, now_millis };
        if let Some(fence) = vacuum.plan_fence(&self.table.snapshot, &names)
            && !self.table.commit("VACUUM START", vec![fence], now_millis).await?
        {
            return Ok(false);
        }
        for name in names {
            match vacuum.check_deletion(&self.table.snapshot, &name) {
                Ok(()) => self.table.folder.join(&name).delete().await?,
                Err(reason) => tracing::trace!(name, ?reason, "a file of the history is kept"),
            }
        }
        Ok(true)
    }

    /// Deletes what is left of the uploads whose files can no longer be committed.
    async fn delete_unfinished_uploads(&self, settled_before: u64) -> anyhow::Result<()> {
        let owner = &self.owner;
        let is_abandoned = |name: &str| {
            FileName::parse(name)
                .is_some_and(|name| owner.owns(name) && name.began_at_millis < settled_before)
        };
        Ok(self.table.folder.delete_unfinished_uploads(&is_abandoned).await?)
    }

    async fn replace(
        &mut self,
        operation: Operation,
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
        let mut name = first_name;
        let mut new_files = Vec::new();
        let mut writer = DataFileWriter::new(&self.definition);
        for (index, file) in files.iter().enumerate() {
            let bytes = self.download(file).await?;
            let definition = Arc::clone(&self.definition);
            let filter = filter.cloned();
            let is_last = files::must_finish_file(files, index);
            let max_bytes = self.config.batch_bytes;
            let name = name.take();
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
                files::inherit_tags(&mut add, files, index);
                new_files.push(add);
            }
        }
        Ok((first_name, new_files))
    }

    /// Fails if another leader has replaced one of the old files, or may have deleted the new ones.
    async fn commit_replacement(
        &mut self,
        operation: Operation,
        name: FileName,
        old: &[AddFile],
        new: Vec<AddFile>,
    ) -> anyhow::Result<()> {
        const CONFLICT: &str = "the table has changed meanwhile; the next maintenance repeats this";
        let swap =
            FileSwap { operation, began_at_millis: name.began_at_millis, old: old.to_vec(), new };
        self.table.refresh().await?;
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            let now_millis = self.now_millis();
            let actions =
                swap.plan(&self.owner, &self.table.snapshot, now_millis).context(CONFLICT)?;
            if self.table.commit(operation.name(), actions, now_millis).await? {
                return Ok(());
            }
        }
        bail!(CONFLICT)
    }

    /// Passes the rows of a file to `visit`, in the background.
    async fn scan<S: Send + 'static>(
        &self,
        file: &AddFile,
        mut state: S,
        visit: impl Fn(&mut S, &RecordBatch) + Send + 'static,
    ) -> anyhow::Result<S> {
        let bytes = self.download(file).await?;
        let definition = Arc::clone(&self.definition);
        let scan = move || {
            for batch in read_batches(bytes, &definition.schema)? {
                visit(&mut state, &batch?);
            }
            Ok(state)
        };
        run_in_background(self.blocking, scan).await
    }

    pub async fn download(&self, file: &AddFile) -> anyhow::Result<Bytes> {
        // A copy would lose the columns that this node does not know.
        if FileTag::SchemaVersion.get(file) > Some(self.definition.schema_version.into()) {
            bail!("this node does not have the newest definitions yet");
        }
        let location = self.table.folder.join(&file.path);
        let advice = "put it back, or move the table's folder away, so that Atoll begins a new one";
        location.get().await?.with_context(|| format!("{} is missing; {advice}", location.url()))
    }

    fn log_if_skipped<T>(&self, step: &str, plan: Result<T, SkipReason>) -> Option<T> {
        if let Err(reason) = &plan {
            let path = &self.definition.path;
            tracing::debug!(path, step, ?reason, "the maintenance of the history skips a step");
        }
        plan.ok()
    }

    fn own_files(&self) -> Vec<AddFile> {
        self.owner.list_files(&self.table.snapshot)
    }

    fn own_bytes(&self) -> u64 {
        self.own_files().iter().map(|file| file.size).sum()
    }

    /// The first of up to 2^32 unused names.
    pub fn new_name(&mut self) -> FileName {
        self.random = self.random.wrapping_add(1 << 32);
        FileName {
            region: self.owner.region,
            began_at_millis: self.now_millis().max(self.owner.fence(&self.table.snapshot)),
            random: self.random,
        }
    }

    pub fn now_millis(&self) -> u64 {
        self.clock.now().wall_millis()
    }
}
