//! Copies the events that a view had before its conversion from its old table into the table of
//! its stream. The old table stays until it expires, because older backups need it.
//!
//! Each commit adds the events of one old file together with the progress, so an import can stop at
//! any moment, and two leaders can run it at once. Events of the write API have no identity besides
//! their place in a file. The import therefore begins again if an erasure rewrites an old file.

mod rows;
#[cfg(test)]
mod tests;

use crate::registry::conversion::was_converted_at_once;
use anyhow::{Context as _, bail, ensure};
use history::{
    History, StreamReader,
    data_file::{DataFile, FileTag, has_events_of},
    delta::{Action, AddFile, Snapshot, Transaction},
    exists,
    gap::Gap,
    maintenance::{
        TableMaintenance,
        files::{archived_at, is_imported},
        publish_gaps,
    },
    open_root,
    publisher::MAX_COMMIT_ATTEMPTS,
    reading::{download, earliest_micros, list_files, read_erasures, read_gaps},
    run_in_background,
    stream_erasure::StreamErasures,
    stream_reader::{find_keeper, open_intact_table, stream_state},
    table::TableDefinition,
};
use net::object_location::ObjectLocation;
use proto::{
    event_stream::KafkaOffsets,
    id::{RegionId, SourceId},
    name::EVENT_TIME,
    time::EventTime,
};
use registry::{Catalog, catalog::CatalogView, region::Region};
use rows::{Converter, KafkaCut, SeenRecords, TooManyRecordsError};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// About 75 MB, which describe 500 million Kafka offsets. More offsets need several passes.
const MAX_PAGES: usize = 1 << 17;
const MAX_PASSES: u64 = 1 << 10;
/// If the store of an absent region still fails this long after the conversion, it counts as lost.
const STORE_PATIENCE: Duration = Duration::from_mins(10);

/// What the stream's table has got from one origin. A region without an object store reports the
/// default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImportedEvents {
    /// The events of the view's old load, unless this origin has none.
    pub load: Option<ImportedLoad>,
    /// The last imported records of the sources of which all records were imported.
    pub last_offsets: BTreeMap<SourceId, KafkaOffsets>,
    /// Whether the served totals may lack some of the events, because a restore has lost them.
    pub has_uncounted_events: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImportedLoad {
    pub event_count: u64,
    /// Rounded down to milliseconds.
    pub first_event: EventTime,
}

/// Imports the events that `origin` has accepted, which is this region or an absent one. It leaves out
/// the Kafka records after `checkpoints`. The caller has flushed the history since the conversion.
pub async fn import_events(
    history: &History,
    view: &CatalogView,
    stream: &CatalogView,
    origin: RegionId,
    checkpoints: &BTreeMap<SourceId, KafkaOffsets>,
    catalog: &Catalog,
) -> anyhow::Result<ImportedEvents> {
    let closed_at_millis =
        view.definition.imported_through_millis().context("the old table is still open")?;
    let state = stream_state(stream);
    let inherited = state.inherited.as_ref().context("the view was never converted")?;
    let last_offsets = if was_converted_at_once(&view.definition) {
        checkpoints.clone()
    } else {
        let noted = |source| inherited.last_offsets.get(source).cloned().unwrap_or_default();
        state.sources.iter().map(|source| (*source, noted(source))).collect()
    };
    let import = Import { history, catalog, view, stream, origin, closed_at_millis, last_offsets };
    let table = TableMaintenance::open(history, TableDefinition::for_view(stream, catalog)).await?;
    let mut target = Target::new(table, origin);
    if !target.progress.is_complete {
        import.run(&mut target).await?;
    }
    Ok(ImportedEvents {
        load: target.summarize_load(),
        last_offsets: import.find_offsets_without_checkpoint().await?,
        has_uncounted_events: target.progress.has_uncounted_events,
    })
}

/// One attempt to import the events of one origin.
struct Import<'a> {
    history: &'a History,
    catalog: &'a Catalog,
    view: &'a CatalogView,
    stream: &'a CatalogView,
    origin: RegionId,
    closed_at_millis: u64,
    /// See [`KafkaCut::last_offsets`].
    last_offsets: BTreeMap<SourceId, KafkaOffsets>,
}

/// The files of the old tables that an import reads, each with its folder.
struct OldFiles {
    /// The files with events of the origin, oldest first.
    own: Vec<(ObjectLocation, AddFile)>,
    /// The files with events of [`Converter::predecessors`].
    of_predecessors: Vec<(ObjectLocation, AddFile)>,
}

impl Import<'_> {
    async fn run(&self, target: &mut Target) -> anyhow::Result<()> {
        let history = self.history;
        let mut roots = Vec::new();
        let mut gaps = Vec::new();
        if self.view.definition.history().is_some() {
            roots.push(history.root()?.clone());
            if !self.add_store_of(self.origin, &mut roots).await? {
                gaps.extend(self.describe_lost_store());
            }
            for region in self.list_predecessors() {
                self.add_store_of(region, &mut roots).await?;
            }
        } else {
            gaps.push(self.new_gap(self.closed_at_millis, "the view had `history: none`"));
        }

        let old_table = TableDefinition::for_view(self.view, self.catalog);
        history.check_not_stuck(&old_table.path)?;
        let mut files = Vec::new();
        for root in &roots {
            let table = open_intact_table(root, &old_table.path, history.region).await?;
            let listed = table.snapshot.files.into_values();
            files.extend(listed.map(|file| (table.folder.clone(), file)));
        }
        let converter = Arc::new(self.new_converter(old_table, &files).await?);
        let files = OldFiles::select(files, &converter);
        if target.progress.steps == 0 && !files.own.is_empty() {
            history.check_space(files.own.iter().map(|(_, file)| file.size).sum())?;
        }
        target.copy_files(&files, &converter, MAX_PAGES).await?;

        history.check_not_stuck(&TableDefinition::gaps().path)?;
        for gap in read_gaps(&roots, self.view.definition.id).await? {
            if gap.origin == self.origin && gap.start_millis <= Some(self.closed_at_millis) {
                let end_millis = gap.end_millis.min(self.closed_at_millis);
                gaps.push(Gap { view: self.stream.definition.id, end_millis, ..gap });
            }
        }
        if !gaps.is_empty() {
            publish_gaps(history, gaps).await?;
        }
        target.commit(Progress { is_complete: true, ..target.progress }, &[], u64::MAX).await
    }

    /// Adds the store with the old events of a region. Returns false if that store is lost.
    async fn add_store_of(
        &self,
        region: RegionId,
        roots: &mut Vec<ObjectLocation>,
    ) -> anyhow::Result<bool> {
        let history = self.history;
        let registry = self.catalog.registry();
        let keeper = find_keeper(&self.view.definition, region, registry);
        if keeper == history.region {
            return Ok(true);
        }
        let settings = &registry.regions[&keeper].settings;
        let default_store = history.default_store.as_ref();
        let Ok(root) = open_root(settings.objects.as_ref(), default_store, history.cluster) else {
            return Ok(false);
        };
        if history::find_shared_folder(roots, &root, keeper).await?.is_some() {
            return Ok(true);
        }
        let find = async {
            anyhow::Ok(exists(&root).await? && history::has_published(&root, keeper).await?)
        };
        let is_found = match find.await {
            Ok(is_found) => is_found,
            Err(error) if history.age_of(self.closed_at_millis) < STORE_PATIENCE => {
                return Err(error.context(format!("read the history of region {}", settings.name)));
            }
            Err(error) => {
                tracing::warn!("the history of region {} is given up: {error:#}", settings.name);
                false
            }
        };
        roots.extend(is_found.then_some(root));
        Ok(is_found)
    }

    /// Returns `None` if the origin had left before the view began.
    fn describe_lost_store(&self) -> Option<Gap> {
        let registry = self.catalog.registry();
        let left_at = registry.regions[&self.origin].state_revision;
        let later = registry.history.iter().filter(|entry| entry.revision >= left_at);
        let end_millis = later.map(|entry| entry.at_millis).fold(self.closed_at_millis, u64::min);
        (left_at >= self.view.definition.revisions.created)
            .then(|| self.new_gap(end_millis, "a region has left, and its tables cannot be read"))
    }

    /// The regions that were removed before the origin, if the view has events with offsets.
    fn list_predecessors(&self) -> Vec<RegionId> {
        let regions = &self.catalog.registry().regions;
        let rank = |region: &Region| (region.state.holds_data(), region.state_revision, region.id);
        let has_offsets = !stream_state(self.stream).topics.is_empty()
            || self.view.as_aggregate().is_some_and(|view| view.definition.load.is_some());
        regions
            .values()
            .filter(|region| has_offsets && !region.state.holds_data())
            .filter(|region| rank(region) < rank(&regions[&self.origin]))
            .map(|region| region.id)
            .collect()
    }

    async fn new_converter(
        &self,
        old_table: TableDefinition,
        files: &[(ObjectLocation, AddFile)],
    ) -> anyhow::Result<Converter> {
        let history = self.history;
        let state = stream_state(self.stream);
        let inherited = state.inherited.as_ref().context("the view was never converted")?;
        let aggregation = self.view.definition.aggregation.as_ref();
        let cutover = aggregation.and_then(|view| view.conversion.as_ref()?.cutover_millis);
        let cut = KafkaCut {
            last_offsets: self.last_offsets.clone(),
            cutover_micros: cutover.unwrap_or(self.closed_at_millis).cast_signed() * 1_000,
        };
        let new_table = TableDefinition::for_view(self.stream, self.catalog);
        let has_changed_state =
            self.catalog.registry().regions[&self.origin].state_revision > inherited.converted_at;
        let writes_copies = has_changed_state && self.has_begun_elsewhere(&new_table).await?;
        Ok(Converter {
            deletions: read_erasures(files, &old_table, history.blocking).await?,
            erasures: StreamErasures::read(history, self.stream, self.catalog).await?,
            old_table,
            new_table,
            origin: self.origin,
            predecessors: self.list_predecessors(),
            writes_copies,
            cut,
        })
    }

    /// Whether another store has a part of this import, because the origin has left or returned.
    async fn has_begun_elsewhere(&self, table: &TableDefinition) -> anyhow::Result<bool> {
        let regions = &self.catalog.registry().regions;
        let mut roots = vec![self.history.root()?.clone()];
        for &region in regions.keys() {
            self.add_store_of(region, &mut roots).await?;
        }
        let files = list_files(&roots[1..], table).await?;
        let has_begun = files.iter().any(|(_, file)| is_import_of(file, self.origin));
        // Readers look for repeats only among the events of removed regions.
        let origin = &regions[&self.origin];
        ensure!(
            !has_begun || !origin.state.holds_data(),
            "region {} was evacuated or has rejoined while its events were being copied; take that \
             step back until the conversion has ended",
            origin.settings.name
        );
        Ok(has_begun)
    }

    /// A source has no checkpoint after a restore, or if it has left the view, to which it may return.
    async fn find_offsets_without_checkpoint(
        &self,
    ) -> anyhow::Result<BTreeMap<SourceId, KafkaOffsets>> {
        let state = stream_state(self.stream);
        if state.topics.values().all(|source| self.last_offsets.contains_key(source)) {
            return Ok(BTreeMap::new());
        }
        let reader = StreamReader::open(self.history, self.stream, self.catalog).await?;
        let mut offsets = reader.find_last_offsets().await?;
        offsets.retain(|source, _| !self.last_offsets.contains_key(source));
        Ok(offsets)
    }

    fn new_gap(&self, end_millis: u64, reason: &'static str) -> Gap {
        Gap::until(self.stream.definition.id, self.origin, end_millis, reason)
    }
}

impl OldFiles {
    fn select(mut files: Vec<(ObjectLocation, AddFile)>, converter: &Converter) -> Self {
        files.sort_by_cached_key(|(_, file)| (archived_at(file), file.path.clone()));
        let mut of_predecessors = files.clone();
        of_predecessors.retain(|(_, file)| {
            converter.predecessors.iter().any(|region| has_events_of(file, *region))
        });
        files.retain(|(_, file)| has_events_of(file, converter.origin));
        Self { own: files, of_predecessors }
    }

    /// The version of a Delta transaction must fit a signed integer.
    fn fingerprint(&self) -> u64 {
        let names = self.own.iter().map(|(_, file)| file.path.as_bytes());
        names.fold(0, |hash, name| xxh3_64_with_seed(name, hash)) >> 1
    }
}

/// How far the import of one origin is. The stream's table records this as transactions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Progress {
    /// See [`OldFiles::fingerprint`].
    fingerprint: u64,
    /// Zero before the import has begun.
    pass_count: u64,
    /// How many files are done, counting each one again in every pass.
    steps: u64,
    has_uncounted_events: bool,
    /// From then on, builds may rely on the imported files, so the import never begins again.
    is_complete: bool,
}

impl Progress {
    fn transaction_ids(origin: RegionId) -> [String; 5] {
        ["fingerprint", "passes", "steps", "uncounted", "complete"]
            .map(|name| format!("atoll/imported/region-{origin}/{name}"))
    }

    fn read(origin: RegionId, table: &Snapshot) -> Self {
        let [fingerprint, pass_count, steps, uncounted, complete] = Self::transaction_ids(origin)
            .map(|id| table.transactions.get(&id).copied().unwrap_or(0));
        Self {
            fingerprint,
            pass_count,
            steps,
            has_uncounted_events: uncounted > 0,
            is_complete: complete > 0,
        }
    }

    fn to_actions(self, origin: RegionId) -> Vec<Action> {
        let versions = [
            self.fingerprint,
            self.pass_count,
            self.steps,
            self.has_uncounted_events.into(),
            self.is_complete.into(),
        ];
        let transactions = Self::transaction_ids(origin).into_iter().zip(versions);
        transactions.map(|(app_id, version)| Action::Txn(Transaction { app_id, version })).collect()
    }
}

/// The stream's table, while it gets the events of one origin.
struct Target {
    files: TableMaintenance,
    origin: RegionId,
    /// As this attempt has read or committed it last.
    progress: Progress,
}

impl Target {
    fn new(files: TableMaintenance, origin: RegionId) -> Self {
        Self { progress: Progress::read(origin, &files.table.snapshot), files, origin }
    }

    /// Doubles the number of passes until the offsets of one pass fit into `max_pages`.
    async fn copy_files(
        &mut self,
        files: &OldFiles,
        converter: &Arc<Converter>,
        max_pages: usize,
    ) -> anyhow::Result<()> {
        let fingerprint = files.fingerprint();
        let mut pass_count = self.progress.pass_count.max(1);
        loop {
            if (fingerprint, pass_count) != (self.progress.fingerprint, self.progress.pass_count) {
                let beginning = Progress { fingerprint, pass_count, ..Progress::default() };
                self.commit(beginning, &[], u64::MAX).await?;
            }
            if self.progress.steps == pass_count * files.own.len() as u64 {
                return Ok(());
            }
            match self.finish_pass(files, converter, max_pages).await {
                Err(error) if error.is::<TooManyRecordsError>() && pass_count < MAX_PASSES => {
                    pass_count *= 2;
                }
                result => result?,
            }
        }
    }

    async fn finish_pass(
        &mut self,
        files: &OldFiles,
        converter: &Arc<Converter>,
        max_pages: usize,
    ) -> anyhow::Result<()> {
        let pass = self.progress.steps / files.own.len() as u64;
        let (done, remaining) = files.own.split_at(self.progress.steps as usize % files.own.len());
        let mut seen = SeenRecords::new(pass, self.progress.pass_count, max_pages);
        let earlier = [
            (files.of_predecessors.as_slice(), converter.predecessors.clone()),
            (done, vec![self.origin]),
        ];
        for (earlier_files, origins) in earlier {
            for file in earlier_files {
                let bytes = download(file, &converter.old_table).await?;
                let converter = Arc::clone(converter);
                let origins = origins.clone();
                let mark = move || {
                    converter.mark_records(bytes, &origins, &mut seen)?;
                    Ok(seen)
                };
                seen = run_in_background(self.files.blocking, mark).await?;
            }
        }
        for file in remaining {
            let bytes = download(file, &converter.old_table).await?;
            let converter = Arc::clone(converter);
            let old = file.1.clone();
            let name = self.files.new_name();
            let convert = move || Ok((converter.convert(bytes, &old, name, &mut seen)?, seen));
            let result;
            (result, seen) = run_in_background(self.files.blocking, convert).await?;
            let mut added = Vec::new();
            for DataFile { add, bytes } in result.files {
                self.files.table.folder.join(&add.path).put(bytes).await?;
                added.push(add);
            }
            let mut next = self.progress;
            next.steps += 1;
            next.has_uncounted_events |= result.has_uncounted_events;
            self.commit(next, &added, name.began_at_millis).await?;
        }
        Ok(())
    }

    /// Adds files whose names have this time. Going back to no steps removes all imported files.
    async fn commit(
        &mut self,
        next: Progress,
        added: &[AddFile],
        began_at_millis: u64,
    ) -> anyhow::Result<()> {
        self.files.table.refresh().await?;
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            let table = &self.files.table;
            ensure!(table.snapshot.version.is_some(), "{} does not exist yet", table.folder.url());
            ensure!(
                Progress::read(self.origin, &table.snapshot) == self.progress
                    && began_at_millis >= self.files.owner.fence(&table.snapshot),
                "{} has changed meanwhile, so the step is repeated",
                table.folder.url()
            );
            let now_millis = self.files.now_millis();
            let mut actions = next.to_actions(self.origin);
            actions.extend(added.iter().cloned().map(Action::Add));
            if next.steps == 0 {
                for file in self.list_imported() {
                    actions.push(Action::Remove(file.to_removal(now_millis, true)));
                }
            }
            if self.files.table.commit("WRITE", actions, now_millis).await? {
                self.progress = next;
                return Ok(());
            }
        }
        bail!("other writers keep committing to {}", self.files.table.folder.url())
    }

    fn list_imported(&self) -> Vec<&AddFile> {
        let files = self.files.table.snapshot.files.values();
        files.filter(|file| is_import_of(file, self.origin)).collect()
    }

    fn summarize_load(&self) -> Option<ImportedLoad> {
        let mut files = self.list_imported();
        files.retain(|file| FileTag::Load.get(file).is_some());
        let first = files.iter().filter_map(|file| earliest_micros(file, EVENT_TIME)).min()?;
        Some(ImportedLoad {
            event_count: files.iter().filter_map(|file| FileTag::Rows.get(file)).sum(),
            first_event: EventTime::saturating(first.cast_unsigned()),
        })
    }
}

fn is_import_of(file: &AddFile, origin: RegionId) -> bool {
    is_imported(file) && FileTag::EventOrigin.get(file) == Some(u64::from(origin.0))
}
