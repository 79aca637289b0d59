//! Reads each event of a stream's table once, for builds, for recoveries and to check loads.

pub(crate) mod completeness;
mod distinct_ids;
pub(crate) mod field_columns;
pub(crate) mod load_effect;
mod recent_ids;
mod seen_events;
pub(crate) mod summaries;

use crate::{
    History, RegionRecord,
    data_file::{FileTag, read_selected_columns, times},
    delta::{AddFile, DeltaTable},
    exists, find_shared_folder, has_published, open_root,
    reading::{download, earliest_micros, first_known_micros, lacks_copy, latest_micros},
    run_in_background,
    store_move::check_not_moved,
    table::{LOAD_PART, LOG, OFFSET, TableDefinition},
};
use anyhow::{Context as _, bail, ensure};
use arrow_array::{RecordBatch, cast::AsArray as _, types::Int64Type};
use arrow_select::filter::filter_record_batch;
use net::object_location::ObjectLocation;
use proto::{
    event_stream::LoadId,
    id::{RegionId, Revision},
    name::{EVENT_TIME, KNOWN_TIME},
    time::EventTime,
};
use registry::{
    Catalog, Registry,
    catalog::CatalogView,
    state::View,
    stream::{
        Stream,
        ids::EventIds,
        load::{LoadRequest, LoadTimeline, Period},
    },
};
use runtime::BlockingExecutor;
use seen_events::SeenEvents;
use shards::background_pace::BackgroundPace;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::time::Instant;

/// A stream's table, as one region reads it. Flush the history before reading.
pub struct StreamReader {
    /// The region's own history, followed by those that contain the events of removed regions.
    pub(crate) roots: Vec<ObjectLocation>,
    pub(crate) table: TableDefinition,
    pub(crate) region: RegionId,
    /// Set if the stream has an `event_id`.
    pub(crate) ids: Option<EventIds>,
    /// The origins whose own archive may lack events of which other regions have copies.
    pub(crate) interrupted_origins: BTreeSet<RegionId>,
    pub(crate) blocking: BlockingExecutor,
    pub(crate) pace: Arc<BackgroundPace>,
}

/// A data file with events, as the table's log describes it.
pub(crate) struct EventFile {
    pub origin: RegionId,
    /// `None` for live events.
    pub load: Option<LoadId>,
    /// Contains the times of all events in the file.
    pub period: Period,
    pub event_count: u64,
    copied_by: Option<RegionId>,
    stored: (ObjectLocation, AddFile),
}

impl EventFile {
    fn new(folder: &ObjectLocation, file: AddFile) -> anyhow::Result<Self> {
        let region_of = |tag: FileTag| tag.get(&file).map(|id| RegionId(id as u16));
        let origin = region_of(FileTag::EventOrigin)
            .with_context(|| format!("the log names no origin for the file {}", file.path))?;
        let start = earliest_micros(&file, EVENT_TIME).map_or_default(to_time);
        let end = latest_micros(&file, EVENT_TIME).map_or(EventTime::MAX, |last| to_time(last + 1));
        Ok(Self {
            origin,
            load: FileTag::Load.get(&file).map(LoadId),
            period: Period { start, end },
            event_count: FileTag::Rows.get(&file).unwrap_or(0),
            copied_by: region_of(FileTag::CopyBy),
            stored: (folder.clone(), file),
        })
    }
}

impl StreamReader {
    /// Fails while the region is still copying the stream's table after a restore.
    pub async fn open(
        history: &History,
        stream: &CatalogView,
        catalog: &Catalog,
    ) -> anyhow::Result<Self> {
        let roots = vec![history.root()?.clone()];
        if history.lacks_earlier_history()
            && lacks_copy(&roots, stream, catalog, &[history.region].into()).await?
        {
            bail!(
                "the events from before the restore are not copied yet; see `atoll history status`"
            );
        }
        let absent =
            catalog.registry().regions.values().filter(|region| region.state.has_handed_over());
        let mut interrupted_origins: BTreeSet<_> = absent.map(|region| region.id).collect();
        if let Some(earlier) = &catalog.registry().earlier_history {
            interrupted_origins.extend(earlier.regions.values().map(|region| region.successor));
        }
        Ok(Self {
            roots,
            table: TableDefinition::for_view(stream, catalog),
            region: history.region,
            ids: stream.definition.event_ids().cloned(),
            interrupted_origins,
            blocking: history.blocking,
            pace: Arc::clone(history.background_pace()),
        })
    }

    /// Also reads the object store with the events of an absent region, unless this region's table
    /// is known to contain them all. Fails if that store is needed and cannot be read.
    pub async fn include_store_of(
        &mut self,
        origin: RegionId,
        history: &History,
        stream: &CatalogView,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        let registry = catalog.registry();
        let state = stream_state(stream);
        let keeper = find_keeper(&stream.definition, origin, registry);
        let needs_imports = needs_imported_events(stream, catalog, history.now_millis());
        let heir = state.inherited.as_ref().and_then(|old| old.imported_by.get(&origin).copied());
        if let Some(heir) = heir.filter(|_| needs_imports) {
            let keeper_of_import = find_keeper(&stream.definition, heir, registry);
            self.add_store(keeper_of_import, history, registry).await?;
        }
        // Imported events have no copies.
        let has_all_copies =
            state.complete_archives.contains(&self.region) && (heir.is_some() || !needs_imports);
        let is_needed = if registry.regions[&origin].state.holds_data() {
            // This region may have missed copies where a shard needed a baseline. For a removed origin, a gap says so.
            let placement = history.regional.latest();
            let mut positions = placement.archive.positions.values();
            !has_all_copies || positions.any(|position| position.baseline_micros.is_some())
        } else {
            // The operator has chosen to restore the cluster without the history of its regions.
            let was_skipped = registry.earlier_history.is_none()
                && Some(registry.regions[&origin].state_revision) <= state.restored_at;
            // Without any disruption, the origin was removed before the stream began.
            !has_all_copies && state.disrupted_at > Revision(0) && !was_skipped
        };
        if is_needed { self.add_store(keeper, history, registry).await } else { Ok(()) }
    }

    /// Also reads all that the other regions have archived, if the stream has ids and was ever disrupted.
    /// One table may then lack a copy that has won, or an event whose repeats the shards drop.
    pub(crate) async fn include_stores_with_rivals(
        &mut self,
        history: &History,
        stream: &CatalogView,
        catalog: &Catalog,
    ) {
        let state = stream_state(stream);
        if state.ids.is_none() || state.damaged_at == Revision(0) {
            return;
        }
        let registry = catalog.registry();
        self.interrupted_origins.extend(registry.regions.keys());
        for region in stream.regions.iter().map(|id| &registry.regions[id]) {
            // No build may depend on the store of another region.
            if let Err(error) = self.add_store(region.id, history, registry).await {
                let name = &region.settings.name;
                tracing::warn!("the history of region {name} cannot be read: {error:#}");
            }
        }
    }

    async fn add_store(
        &mut self,
        keeper: RegionId,
        history: &History,
        registry: &Registry,
    ) -> anyhow::Result<()> {
        if keeper == self.region {
            return Ok(());
        }
        let objects = registry.regions[&keeper].settings.objects.as_ref();
        let root = open_root(objects, history.default_store.as_ref(), history.cluster)?;
        if find_shared_folder(&self.roots, &root, keeper).await?.is_none() {
            ensure!(
                exists(&root).await? && has_published(&root, keeper).await?,
                "{} contains no history of region {}",
                root.url(),
                registry.regions[&keeper].settings.name
            );
            self.roots.push(root);
        }
        Ok(())
    }

    /// Lists the newest files first, because a compaction may replace those during a long scan.
    pub(crate) async fn list_files(&self) -> anyhow::Result<Vec<EventFile>> {
        let mut files = Vec::new();
        for root in &self.roots {
            let DeltaTable { folder, snapshot } =
                open_intact_table(root, &self.table.path, self.region).await?;
            for file in snapshot.files.into_values() {
                // The notices of erasures have files of their own.
                if FileTag::ErasedAt.get(&file).is_none() {
                    files.push(EventFile::new(&folder, file)?);
                }
            }
        }
        files.retain(|file| {
            file.copied_by.is_none_or(|archiver| archiver == self.region)
                || self.interrupted_origins.contains(&file.origin)
        });
        files.sort_by_cached_key(|file| Reverse(first_known_micros(&file.stored.1)));
        Ok(files)
    }

    /// Passes each event of the files to `visit` once, in batches with the id of their load. A
    /// batch has all columns of the table, but only those in `columns` are certain to be filled.
    pub(crate) async fn scan<State, Visit>(
        &self,
        files: Vec<EventFile>,
        columns: &[String],
        state: State,
        visit: Visit,
    ) -> anyhow::Result<State>
    where
        State: Send + 'static,
        Visit: Fn(&mut State, RecordBatch, Option<LoadId>) -> anyhow::Result<()>,
        Visit: Clone + Send + 'static,
    {
        let classes_with_copies: BTreeSet<_> = files
            .iter()
            .filter(|file| file.copied_by.is_some() || self.roots.len() > 1)
            .map(|file| (file.origin, file.load))
            .collect();
        self.scan_files(files, classes_with_copies, columns, state, visit).await
    }

    /// Like [`Self::scan`], but passes an event as often as it was archived. That needs no memory
    /// for the events of earlier files.
    pub(crate) async fn scan_with_repeats<State, Visit>(
        &self,
        files: Vec<EventFile>,
        columns: &[String],
        state: State,
        visit: Visit,
    ) -> anyhow::Result<State>
    where
        State: Send + 'static,
        Visit: Fn(&mut State, RecordBatch, Option<LoadId>) -> anyhow::Result<()>,
        Visit: Clone + Send + 'static,
    {
        self.scan_files(files, BTreeSet::new(), columns, state, visit).await
    }

    /// Leaves out the repeated events of the origins and loads in `classes_with_copies`.
    async fn scan_files<State, Visit>(
        &self,
        files: Vec<EventFile>,
        classes_with_copies: BTreeSet<(RegionId, Option<LoadId>)>,
        columns: &[String],
        mut state: State,
        visit: Visit,
    ) -> anyhow::Result<State>
    where
        State: Send + 'static,
        Visit: Fn(&mut State, RecordBatch, Option<LoadId>) -> anyhow::Result<()>,
        Visit: Clone + Send + 'static,
    {
        let mut seen = SeenEvents::default();
        for EventFile { origin, load, stored, .. } in files {
            let may_repeat = classes_with_copies.contains(&(origin, load));
            let table = self.table_of_any_schema();
            let bytes = download(&stored, &table).await?;
            let mut columns = columns.to_vec();
            if may_repeat {
                columns.extend([LOG, OFFSET].map(str::to_owned));
            }
            let visit = visit.clone();
            let read = move || {
                for batch in read_selected_columns(bytes, &table.schema, Some(&columns))? {
                    let mut batch = batch?;
                    if may_repeat {
                        let is_new =
                            seen.insert_all(numbers(&batch, LOG), numbers(&batch, OFFSET))?;
                        batch = filter_record_batch(&batch, &is_new)?;
                    }
                    visit(&mut state, batch, load)?;
                }
                Ok((state, seen))
            };
            let started = Instant::now();
            (state, seen) = run_in_background(self.blocking, read).await?;
            self.pace.rest(started).await;
        }
        Ok(state)
    }

    /// Fields are only added, so the files of a newer schema can be read as well.
    fn table_of_any_schema(&self) -> TableDefinition {
        TableDefinition { schema_version: u16::MAX, ..self.table.clone() }
    }
}

/// A deleted table has no gap until the publisher notices, and must not pass for an empty one.
pub async fn open_intact_table(
    root: &ObjectLocation,
    path: &str,
    region: RegionId,
) -> anyhow::Result<DeltaTable> {
    let record = RegionRecord::read(root, region).await?;
    let table = DeltaTable::open(root.join(path)).await?;
    check_not_moved(root).await?;
    let are_current: Vec<Option<bool>> = record
        .iter()
        .flat_map(|record| record.list_committed_batches(path))
        .filter(|(_, batch)| *batch > 0)
        .map(|(writer, batch)| Some(*table.snapshot.transactions.get(&writer)? >= batch))
        .collect();
    // A table that was begun again knows only the region's present writer.
    let has_all_batches = are_current.is_empty()
        || are_current.contains(&Some(true)) && !are_current.contains(&Some(false));
    ensure!(
        has_all_batches,
        "the table {} has lost commits; put its files back, or load the events again",
        table.folder.url()
    );
    Ok(table)
}

/// The region whose store has the files of an origin. After a restore, it may be another one.
pub fn find_keeper(view: &View, origin: RegionId, registry: &Registry) -> RegionId {
    let copier = registry.earlier_history.as_ref().and_then(|earlier| {
        let mut copiers = earlier.assign_copies(view, registry).into_iter();
        copiers.find(|(old, _)| earlier.regions[old].successor == origin)
    });
    copier.map_or(origin, |(_, copier)| copier)
}

/// Whether the windows of a converted view still reach the events from its old table.
fn needs_imported_events(stream: &CatalogView, catalog: &Catalog, now_millis: u64) -> bool {
    let passed_at = catalog.registry().converted_view_of(&stream.definition).and_then(|view| {
        Some(
            view.imported_through_millis()?
                + view.aggregation.as_ref()?.retention.as_millis() as u64,
        )
    });
    passed_at > Some(now_millis)
}

/// Says which events of a period count, given the loads of one revision.
#[derive(Clone)]
pub(crate) struct VisibleEvents {
    /// The ordered periods that each load supplies. `None` stands for the live events.
    pub periods: BTreeMap<Option<LoadId>, Vec<Period>>,
    pub requests: BTreeMap<LoadId, LoadRequest>,
}

impl VisibleEvents {
    /// The columns that [`Self::list_rows`] reads.
    pub const COLUMNS: [&'static str; 3] = [EVENT_TIME, KNOWN_TIME, LOAD_PART];

    pub fn new(stream: &Stream, timeline: &LoadTimeline, within: Period) -> Self {
        let mut periods = BTreeMap::from([(None, list_live_periods(timeline, within))]);
        for (period, load) in timeline.periods() {
            if let Some(period) = intersect(period, within) {
                periods.entry(Some(load)).or_default().push(period);
            }
        }
        let requests = stream
            .loads
            .iter()
            .filter(|load| periods.contains_key(&Some(load.request.id)))
            .map(|load| (load.request.id, load.request.clone()))
            .collect();
        Self { periods, requests }
    }

    pub fn periods_of(&self, load: Option<LoadId>) -> &[Period] {
        self.periods.get(&load).map_or_default(Vec::as_slice)
    }

    pub fn may_be_in(&self, file: &EventFile) -> bool {
        self.periods_of(file.load).iter().any(|period| intersect(*period, file.period).is_some())
    }

    /// Lists the rows of a batch that count, with their event times.
    pub fn list_rows(
        &self,
        batch: &RecordBatch,
        load: Option<LoadId>,
    ) -> impl Iterator<Item = (usize, EventTime)> {
        let periods = self.periods_of(load);
        let request = load.and_then(|load| self.requests.get(&load));
        let known_times = micros(batch, KNOWN_TIME);
        let parts = numbers(batch, LOAD_PART);
        let rows = micros(batch, EVENT_TIME).iter().copied().map(to_time).enumerate();
        rows.filter(move |(row, time)| {
            let next = periods.partition_point(|period| period.end <= *time);
            periods.get(next).is_some_and(|period| period.contains(*time))
                && request.is_none_or(|request| {
                    request.includes(parts[*row].cast_unsigned(), to_time(known_times[*row]))
                })
        })
    }
}

/// The parts of a period that no load covers, in order.
fn list_live_periods(timeline: &LoadTimeline, within: Period) -> Vec<Period> {
    let mut periods = Vec::new();
    let mut start = within.start;
    for (loaded, _) in timeline.periods() {
        periods.extend(intersect(Period { start, end: loaded.start }, within));
        start = loaded.end;
    }
    periods.extend(intersect(Period { start, end: within.end }, within));
    periods
}

pub(crate) fn intersect(one: Period, other: Period) -> Option<Period> {
    let period = Period { start: one.start.max(other.start), end: one.end.min(other.end) };
    (period.start < period.end).then_some(period)
}

/// Whether a live event was accepted before its stream got an id. Lookups have counted all copies
/// of such an event.
pub(crate) const fn precedes_ids(known_micros: i64, ids: &EventIds) -> bool {
    known_micros.cast_unsigned() / 1_000 < ids.since_millis
}

pub fn stream_state(stream: &CatalogView) -> &Stream {
    stream.definition.stream.as_ref().expect("the caller passes a stream")
}

pub fn numbers<'a>(batch: &'a RecordBatch, column: &str) -> &'a [i64] {
    batch.column_by_name(column).expect("the table has it").as_primitive::<Int64Type>().values()
}

pub(crate) fn micros<'a>(batch: &'a RecordBatch, column: &str) -> &'a [i64] {
    times(batch, column).expect("the table has it")
}

const fn to_time(micros: i64) -> EventTime {
    EventTime::saturating(micros.cast_unsigned())
}
