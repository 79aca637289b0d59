//! Selects the events from which a build computes one generation of a stream's view.

mod rivals;
#[cfg(test)]
pub(super) mod tests;

use super::{EarlierEvents, EventSink, Selection, totals::EventHeader};
use crate::{
    History,
    reading::read_gaps,
    stream_erasure::StreamErasures,
    stream_reader::{
        EventFile, StreamReader, VisibleEvents,
        completeness::Completeness,
        field_columns::{FieldReader, FieldValues},
        numbers, stream_state,
    },
    table::{LOG, OFFSET, ORIGIN, REVISION},
};
use aggregate::{AggregateSchema, WindowBuild};
use anyhow::{Context as _, ensure};
use arrow_array::{Array as _, RecordBatch};
use columns::put_value;
use proto::{
    event_stream::LoadId,
    id::{FeatureId, RegionId, Revision, SchemaVersion},
    injected_bug::{BugInjection, InjectedBug},
    key::EntityKey,
    time::EventTime,
    types::ScalarType,
};
use registry::{
    Catalog,
    catalog::CatalogView,
    stream::{build::SLICE_COUNT, load::Period},
};
use rivals::Rivals;
use std::{collections::BTreeSet, ops::Range, sync::Arc};
use store::disk::Disk;
use xxhash_rust::xxh3::xxh3_128;

/// A generation is built whole, so all its totals belong to the first version of its schema.
pub const STREAM_BUILD_VERSION: SchemaVersion = SchemaVersion(1);
const HASHES_PER_SLICE: u128 = u128::MAX / SLICE_COUNT as u128 + 1;

/// The share of a build that one node computes in one scan.
pub struct BuildShare {
    /// The generation that is being built.
    pub view: Arc<CatalogView>,
    pub origin: RegionId,
    pub slices: BTreeSet<u8>,
}

/// Says which events of a stream count, and which of their fields are read.
pub(super) struct StreamSelection {
    reader: StreamReader,
    visible: VisibleEvents,
    /// `None` if the stream has no ids.
    rivals: Option<Rivals>,
    /// `None` if no key was erased.
    erasures: Option<StreamErasures>,
    /// The followers deliver the live events of this revision and of later ones.
    cut: Revision,
    /// The end of the last gap that the build has taken into account, in milliseconds since 1970.
    last_gap_end: Option<u64>,
    /// One bit for each slice to compute.
    slices: u16,
    columns: Vec<String>,
    fields: FieldReader,
    key_fields: Vec<(FeatureId, ScalarType)>,
    value_fields: Vec<FeatureId>,
    /// Only an injected bug skips the events in which one of these columns is null.
    required_columns: Vec<String>,
}

/// The events of one batch that count, in the form that a shuffle takes.
#[derive(Default)]
struct EncodedEvents {
    records: Vec<u8>,
    /// In the order of the rows.
    places: Vec<EventPlace>,
}

struct EventPlace {
    row: usize,
    key_hash: u128,
    bytes: Range<usize>,
}

impl EarlierEvents {
    /// Prepares a share of the build of a stream's view. The caller has written the barriers, and
    /// has flushed the history afterwards.
    ///
    /// # Errors
    /// [`BuildBlockedError`](crate::BuildBlockedError) if the history lacks events.
    pub async fn open_stream(
        history: &History,
        disk: Arc<dyn Disk>,
        share: &BuildShare,
        catalog: &Catalog,
    ) -> anyhow::Result<Self> {
        let origin = share.origin;
        let stream = find_stream(&share.view, catalog)?;
        if share.slices.contains(&0)
            && catalog.registry().has_unblanked_keys(&share.view.definition)
        {
            history.blank_erased_events(stream, catalog).await?;
        }
        let time = EventTime::saturating(history.clock.now().wall_micros);
        let mut completeness = Completeness::new(&share.view, time);
        let mut reader = StreamReader::open(history, stream, catalog).await?;
        if let Err(error) = reader.include_store_of(origin, history, stream, catalog).await {
            let name = catalog.registry().regions[&origin].settings.name.as_str();
            tracing::warn!("the history of region {name} cannot be read: {error:#}");
            let left_at = catalog.registry().regions[&origin].state_revision;
            completeness.add_unreadable_store(
                name,
                find_disruption(stream, left_at, catalog).unwrap_or(time),
            );
        }
        reader.include_stores_with_rivals(history, stream, catalog).await;
        let files = reader.list_files().await?;
        // A gap is published before the change of files that it describes.
        let mut gaps = read_gaps(&reader.roots, stream.definition.id).await?;
        gaps.retain(|gap| gap.origin == origin);
        gaps.iter().for_each(|gap| completeness.add_gap(gap));
        let mut events = StreamSelection::new(reader, share, catalog, time)?;
        events.last_gap_end = gaps.iter().map(|gap| gap.end_millis).max();
        let surplus = events.reader.count_surplus_rows(origin, &events.visible, &files).await?;
        completeness.add_unselected_events(catalog.erasure_lead());
        completeness.add_lost_loads(origin, &events.visible, &files, &surplus);
        let lacks_before_millis = completeness.check(|time| window_start(&share.view, time))?;

        let erasures = StreamErasures::read(history, stream, catalog).await?;
        events.erasures = Some(erasures).filter(|erasures| !erasures.is_empty());
        events.inject(history.injected_bug, stream, catalog);
        let max_bytes = 2 * history.config.batch_bytes;
        let selection = Selection::new(events, share, time, max_bytes);
        Ok(Self::new(history, disk, selection, lacks_before_millis))
    }

    /// Whether [`Self::next`] has returned all rows of one of the share's slices.
    pub fn has_passed_slice(&self, slice: u8) -> bool {
        self.next_hash.is_none_or(|hash| slice < slice_of(hash))
    }
}

impl Selection {
    fn new(events: StreamSelection, share: &BuildShare, time: EventTime, max_bytes: usize) -> Self {
        Self {
            view: Arc::clone(&share.view),
            schema: Arc::clone(schema_of(&share.view)),
            origin: share.origin,
            time,
            max_bytes,
            stream: Arc::new(events),
        }
    }
}

impl StreamSelection {
    fn new(
        reader: StreamReader,
        share: &BuildShare,
        catalog: &Catalog,
        time: EventTime,
    ) -> anyhow::Result<Self> {
        let feed = share.view.feed().context("the view has no stream")?;
        let stream = stream_state(find_stream(&share.view, catalog)?);
        let field_of = |id: &FeatureId| &stream.events.fields[usize::from(id.0)];
        let value_fields = schema_of(&share.view).used_fields();
        let mut used: BTreeSet<_> = value_fields.iter().chain(&feed.key_fields).copied().collect();
        let mut columns = VisibleEvents::COLUMNS.map(str::to_owned).to_vec();
        columns.push(REVISION.to_owned());
        if let Some(ids) = &stream.ids {
            used.insert(ids.field);
            columns.extend([ORIGIN, LOG, OFFSET].map(str::to_owned));
        }
        let fields = FieldReader::new(&stream.events, used, &feed.build.expressions);
        columns.extend(fields.list_columns());
        for rule in catalog.registry().erasure_rules(&feed.stream) {
            if !rule.blanked_fields.is_disjoint(fields.stored_fields()) {
                columns.extend(rule.key_inputs.iter().map(|id| field_of(id).name.to_string()));
            }
        }
        let reach = Period { start: window_start(&share.view, time), end: EventTime::MAX };
        Ok(Self {
            reader,
            visible: VisibleEvents::new(stream, &feed.loads, reach),
            rivals: Rivals::new(stream, &feed.loads, reach),
            erasures: None,
            cut: feed.build.revision,
            last_gap_end: None,
            slices: share.slices.iter().fold(0, |bits, slice| bits | (1_u16 << *slice)),
            columns,
            fields,
            key_fields: feed.key_fields.iter().map(|id| (*id, field_of(id).ty)).collect(),
            value_fields: value_fields.into_iter().collect(),
            required_columns: Vec::new(),
        })
    }

    fn inject(&mut self, bugs: BugInjection, stream: &CatalogView, catalog: &Catalog) {
        let state = stream_state(stream);
        if bugs.has(InjectedBug::OverlappingLoadsAddUp) {
            for load in state.loads.iter().filter(|load| load.counts_at(self.cut)) {
                self.visible.periods.insert(Some(load.request.id), vec![load.request.period]);
            }
        }
        if bugs.has(InjectedBug::BuildReadsPastCut) {
            self.cut = Revision(u64::MAX);
        }
        if bugs.has(InjectedBug::BuildIgnoresIds) {
            self.rivals = None;
        }
        if bugs.has(InjectedBug::BuildIgnoresErasures) {
            self.erasures = None;
        }
        if bugs.has(InjectedBug::ErasureDeletesEvents) {
            let rules = catalog.registry().erasure_rules(&stream.definition);
            for id in rules.iter().flat_map(|rule| &rule.key_fields) {
                self.required_columns.push(state.events.fields[usize::from(id.0)].name.to_string());
            }
            self.columns.extend_from_slice(&self.required_columns);
        }
    }

    pub const fn has_ids(&self) -> bool {
        self.rivals.is_some()
    }

    const fn has_slice(&self, slice: u8) -> bool {
        self.slices & (1 << slice) != 0
    }

    /// The first hash from `hash` on that belongs to one of the slices.
    pub fn skip_other_slices(&self, hash: u128) -> Option<u128> {
        let slice = (slice_of(hash)..SLICE_COUNT).find(|slice| self.has_slice(*slice))?;
        Some(hash.max(u128::from(slice) * HASHES_PER_SLICE))
    }

    /// The time through which the key's events were left out because of an erasure, or zero.
    pub fn erased_through(&self, view: &CatalogView, key: &EntityKey) -> EventTime {
        let erasures = self.erasures.as_ref();
        erasures
            .and_then(|erasures| erasures.erased_through(view, key.as_bytes()))
            .unwrap_or_default()
    }

    /// Reads the table's files, and passes each event that counts to `sink`, whatever its id.
    pub(super) async fn scan<State: Send + 'static>(
        self: &Arc<Self>,
        selection: Arc<Selection>,
        state: State,
        sink: EventSink<State>,
    ) -> anyhow::Result<State> {
        let mut files = self.list_files(&selection).await?;
        files.retain(|file| file.origin == selection.origin && self.visible.may_be_in(file));
        let events = Arc::clone(self);
        let visit = move |state: &mut State, batch: RecordBatch, load: Option<LoadId>| {
            let build = selection.build();
            let EncodedEvents { records, places } =
                events.encode_events(&events.blank(batch)?, load);
            // The shuffle's writes miss the processor's cache. In a loop of their own, they
            // overlap.
            places
                .into_iter()
                .try_for_each(|place| sink(state, place.key_hash, &records[place.bytes], &build))
        };
        self.reader.scan(files, &self.columns, state, visit).await
    }

    /// Lists the files of all origins. Fails if the origin of the build has got a new gap.
    async fn list_files(&self, selection: &Selection) -> anyhow::Result<Vec<EventFile>> {
        let files = self.reader.list_files().await?;
        let stream = selection.view.definition.stream_id().expect("the view has a stream");
        let gaps = read_gaps(&self.reader.roots, stream).await?;
        ensure!(
            gaps.iter()
                .all(|gap| gap.origin != selection.origin
                    || Some(gap.end_millis) <= self.last_gap_end),
            "the history has lost events during the build, which therefore begins again"
        );
        Ok(files)
    }

    fn blank(&self, batch: RecordBatch) -> anyhow::Result<RecordBatch> {
        match &self.erasures {
            Some(erasures) => erasures.blank(batch),
            None => Ok(batch),
        }
    }

    /// Takes a blanked batch from the origin of the build.
    fn encode_events(&self, batch: &RecordBatch, load: Option<LoadId>) -> EncodedEvents {
        self.fields.read(batch, |fields| self.encode_fields(batch, fields, load))
    }

    fn encode_fields(
        &self,
        batch: &RecordBatch,
        fields: &FieldValues<'_>,
        load: Option<LoadId>,
    ) -> EncodedEvents {
        let revisions = numbers(batch, REVISION);
        let mut key = EntityKey::new();
        let mut records = Vec::new();
        let mut places = Vec::with_capacity(batch.num_rows());
        for (row, time) in self.visible.list_rows(batch, load) {
            let is_from_follower = load.is_none() && revisions[row].cast_unsigned() >= self.cut.0;
            if is_from_follower
                || self.required_columns.iter().any(|name| batch[name.as_str()].is_null(row))
            {
                continue;
            }
            // A follower also skips the events whose key is null or too long.
            let has_key = fields.fill_key(&mut key, &self.key_fields, row);
            let hash = xxh3_128(key.as_bytes());
            if !has_key || !self.has_slice(slice_of(hash)) {
                continue;
            }
            let start = records.len();
            EventHeader { key: key.as_bytes(), time }.encode(&mut records);
            for field in &self.value_fields {
                put_value(fields.value(*field, row), &mut records);
            }
            places.push(EventPlace { row, key_hash: hash, bytes: start..records.len() });
        }
        EncodedEvents { records, places }
    }
}

const fn slice_of(key_hash: u128) -> u8 {
    (key_hash / HASHES_PER_SLICE) as u8
}

fn schema_of(view: &CatalogView) -> &Arc<AggregateSchema> {
    &view.as_aggregate().expect("only aggregate views are built").stored.schema
}

fn window_start(view: &CatalogView, time: EventTime) -> EventTime {
    WindowBuild::new(schema_of(view), STREAM_BUILD_VERSION, time).earliest_event_time()
}

fn find_stream<'a>(
    view: &CatalogView,
    catalog: &'a Catalog,
) -> anyhow::Result<&'a Arc<CatalogView>> {
    let stream = view.definition.stream_id().and_then(|id| catalog.current_view(id));
    stream.context("the view's stream was removed")
}

/// A time at or after both the stream's last disruption and the revision in which a region left.
fn find_disruption(
    stream: &CatalogView,
    left_at: Revision,
    catalog: &Catalog,
) -> Option<EventTime> {
    let revision = stream_state(stream).disrupted_at.max(left_at);
    let later = catalog.registry().history.iter().filter(|entry| entry.revision >= revision);
    later.map(|entry| EventTime::saturating(entry.at_millis * 1_000)).min()
}
