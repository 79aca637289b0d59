//! Selects the events from which a build computes the views of a stream.

mod rivals;
#[cfg(test)]
pub(super) mod tests;

use super::{EarlierEvents, EventSink, Selection, changed_keys::ChangedKeys, totals::EventHeader};
use crate::{
    reading::read_gaps,
    stream_erasure::StreamErasures,
    stream_reader::{
        EventFile, StreamReader, VisibleEvents,
        field_columns::{FieldReader, FieldValues},
        intersect, numbers, stream_state,
    },
    table::{LOG, OFFSET, ORIGIN, REVISION},
};
use aggregate::{AggregateSchema, WindowBuild};
use anyhow::{Context as _, ensure};
use arrow_array::{Array as _, RecordBatch};
use columns::put_value;
use proto::{
    event_stream::LoadId,
    id::{FeatureId, Revision, SchemaVersion},
    injected_bug::{BugInjection, InjectedBug},
    key::EntityKey,
    time::EventTime,
    types::ScalarType,
};
use registry::{
    Catalog,
    catalog::CatalogView,
    stream::{
        build::SLICE_COUNT,
        load::{LoadTimeline, Period},
    },
};
use rivals::Rivals;
use std::{collections::BTreeSet, ops::Range, sync::Arc};

/// A generation is built whole, so all its totals belong to the first version of its schema.
pub const STREAM_BUILD_VERSION: SchemaVersion = SchemaVersion(1);
const HASHES_PER_SLICE: u128 = u128::MAX / SLICE_COUNT as u128 + 1;

/// What one view takes from each event.
pub(super) struct ViewFields {
    view: Arc<CatalogView>,
    pub schema: Arc<AggregateSchema>,
    /// Earlier events count in none of its windows.
    earliest: EventTime,
    fields: FieldReader,
    key_fields: Vec<(FeatureId, ScalarType)>,
    /// In ascending order.
    pub value_fields: Vec<FeatureId>,
}

/// Says which events of a stream count, and which of their fields are read.
#[derive(Clone)]
pub(super) struct StreamSelection {
    reader: Arc<StreamReader>,
    stream: Arc<CatalogView>,
    pub views: Arc<[ViewFields]>,
    visible: VisibleEvents,
    /// `None` if the stream has no ids.
    rivals: Option<Rivals>,
    /// `None` if no key was erased.
    pub erasures: Option<Arc<StreamErasures>>,
    /// The followers deliver the live events of this revision and of later ones.
    pub cut: Revision,
    /// The end of the last gap that the build has taken into account, in milliseconds since 1970.
    pub last_gap_end: Option<u64>,
    /// One bit for each slice to compute.
    slices: u16,
    /// If set, only the events of these keys count.
    pub changed_keys: Option<Arc<ChangedKeys>>,
    columns: Vec<String>,
    /// Only an injected bug skips the events in which one of these columns is null.
    required_columns: Vec<String>,
}

/// The events of one batch that count, in the form that a shuffle takes.
#[derive(Default)]
struct EncodedEvents {
    records: Vec<u8>,
    /// Ordered by view, and then by row.
    places: Vec<EventPlace>,
}

struct EventPlace {
    row: usize,
    key_hash: u128,
    bytes: Range<usize>,
}

impl EarlierEvents {
    /// Whether [`Self::next`] has returned all rows of one of the share's slices.
    pub fn has_passed_slice(&self, slice: u8) -> bool {
        self.next_hash.is_none_or(|hash| slice < slice_of(hash))
    }
}

impl ViewFields {
    fn new(view: &Arc<CatalogView>, time: EventTime) -> anyhow::Result<Self> {
        let feed = view.feed().context("the view has no stream")?;
        let stream = feed.stream.stream.as_ref().context("the view has no stream")?;
        let schema = schema_of(view);
        let value_fields = schema.used_fields();
        let mut used: BTreeSet<_> = value_fields.iter().chain(&feed.key_fields).copied().collect();
        used.extend(stream.ids.iter().map(|ids| ids.field));
        let type_of = |id: &FeatureId| (*id, stream.events.fields[usize::from(id.0)].ty);
        Ok(Self {
            view: Arc::clone(view),
            schema: Arc::clone(schema),
            earliest: window_start(view, time),
            fields: FieldReader::new(&stream.events, used, &feed.build.expressions),
            key_fields: feed.key_fields.iter().map(type_of).collect(),
            value_fields: value_fields.into_iter().collect(),
        })
    }
}

impl StreamSelection {
    /// Selects the events of a whole build. All views must be built with the same cut.
    pub fn new(
        reader: Arc<StreamReader>,
        views: &[Arc<CatalogView>],
        slices: &BTreeSet<u8>,
        catalog: &Catalog,
        time: EventTime,
    ) -> anyhow::Result<Self> {
        let first = views.first().context("the build has no views")?;
        let feed = first.feed().context("the view has no stream")?;
        let stream = find_stream(first, catalog)?;
        let state = stream_state(stream);
        let views = views.iter().map(|view| ViewFields::new(view, time));
        let views = views.collect::<anyhow::Result<Arc<[_]>>>()?;
        let mut columns = VisibleEvents::COLUMNS.map(str::to_owned).to_vec();
        columns.push(REVISION.to_owned());
        if state.ids.is_some() {
            columns.extend([ORIGIN, LOG, OFFSET].map(str::to_owned));
        }
        columns.extend(views.iter().flat_map(|view| view.fields.list_columns()));
        for rule in catalog.registry().erasure_rules(&feed.stream) {
            if views
                .iter()
                .any(|view| !rule.blanked_fields.is_disjoint(view.fields.stored_fields()))
            {
                let name_of =
                    |id: &FeatureId| state.events.fields[usize::from(id.0)].name.to_string();
                columns.extend(rule.key_inputs.iter().map(name_of));
            }
        }
        let reach = find_reach(views.iter().map(|view| &view.view), time);
        Ok(Self {
            reader,
            stream: Arc::clone(stream),
            views,
            visible: VisibleEvents::new(state, &feed.loads, reach),
            rivals: Rivals::new(state, &feed.loads, reach),
            erasures: None,
            cut: first.running_patch().unwrap_or(feed.build.revision),
            last_gap_end: None,
            slices: slices.iter().fold(0, |bits, slice| bits | (1_u16 << *slice)),
            changed_keys: None,
            columns,
            required_columns: Vec::new(),
        })
    }

    /// Selects the events that count within a period, given some loads.
    pub fn within(&self, period: Period, loads: &LoadTimeline) -> Self {
        let state = stream_state(&self.stream);
        let rivals = self.rivals.as_ref().and_then(|_| Rivals::new(state, loads, period));
        Self { visible: VisibleEvents::new(state, loads, period), rivals, ..self.clone() }
    }

    /// Leaves out all events beyond these periods, which must be in order. They remain rivals.
    pub fn only_in(mut self, periods: &[Period]) -> Self {
        for visible in self.visible.periods.values_mut() {
            let overlaps = |own: &Period| {
                let own = *own;
                periods.iter().filter_map(move |period| intersect(own, *period))
            };
            *visible = visible.iter().flat_map(overlaps).collect();
        }
        self
    }

    /// The most events that a scan can find.
    pub fn count_at_most(&self, files: &[EventFile]) -> u64 {
        files.iter().filter(|file| self.visible.may_be_in(file)).map(|file| file.event_count).sum()
    }

    pub fn inject(&mut self, bugs: BugInjection, catalog: &Catalog) {
        let stream = &Arc::clone(&self.stream);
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
    pub fn erased_through(&self, view: usize, key: &EntityKey) -> EventTime {
        let erasures = self.erasures.as_ref();
        erasures
            .and_then(|erasures| erasures.erased_through(&self.views[view].view, key.as_bytes()))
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
            let builds = selection.builds();
            let EncodedEvents { records, places } =
                events.encode_events(&events.blank(batch)?, load);
            // The shuffle's writes miss the processor's cache. In a loop of their own, they
            // overlap.
            places.into_iter().try_for_each(|place| {
                sink(state, place.key_hash, &records[place.bytes], &selection, &builds)
            })
        };
        self.reader.scan(files, &self.columns, state, visit).await
    }

    /// Lists the files of all origins. Fails if the origin of the build has got a new gap.
    async fn list_files(&self, selection: &Selection) -> anyhow::Result<Vec<EventFile>> {
        let files = self.reader.list_files().await?;
        let gaps = read_gaps(&self.reader.roots, self.stream.definition.id).await?;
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
        let revisions = numbers(batch, REVISION);
        let is_counted = |(row, _): &(usize, EventTime)| {
            let is_from_follower = load.is_none() && revisions[*row].cast_unsigned() >= self.cut.0;
            !is_from_follower
                && !self.required_columns.iter().any(|name| batch[name.as_str()].is_null(*row))
        };
        let rows: Vec<_> = self.visible.list_rows(batch, load).filter(is_counted).collect();
        let mut events = EncodedEvents::default();
        events.places.reserve(rows.len() * self.views.len());
        for (index, view) in self.views.iter().enumerate() {
            view.fields.read(batch, |fields| self.encode_fields(index, fields, &rows, &mut events));
        }
        events
    }

    fn encode_fields(
        &self,
        view: usize,
        fields: &FieldValues<'_>,
        rows: &[(usize, EventTime)],
        EncodedEvents { records, places }: &mut EncodedEvents,
    ) {
        let ViewFields { earliest, key_fields, value_fields, .. } = &self.views[view];
        let mut key = EntityKey::new();
        for &(row, time) in rows {
            // A follower also skips the events whose key is null or too long.
            if time < *earliest || !fields.fill_key(&mut key, key_fields, row) {
                continue;
            }
            let header = EventHeader { view, key: key.as_bytes(), time };
            let key_hash = header.hash();
            if !self.has_slice(slice_of(key_hash))
                || self.changed_keys.as_ref().is_some_and(|keys| !keys.contains(key_hash))
            {
                continue;
            }
            let start = records.len();
            header.encode(records);
            for field in value_fields {
                put_value(fields.value(*field, row), records);
            }
            places.push(EventPlace { row, key_hash, bytes: start..records.len() });
        }
    }
}

const fn slice_of(key_hash: u128) -> u8 {
    (key_hash / HASHES_PER_SLICE) as u8
}

fn schema_of(view: &CatalogView) -> &Arc<AggregateSchema> {
    &view.as_aggregate().expect("only aggregate views are built").stored.schema
}

pub(super) fn window_start(view: &CatalogView, time: EventTime) -> EventTime {
    WindowBuild::new(schema_of(view), STREAM_BUILD_VERSION, time).earliest_event_time()
}

/// The times of the events that count in some window of these views.
pub(super) fn find_reach<'a>(
    views: impl IntoIterator<Item = &'a Arc<CatalogView>>,
    time: EventTime,
) -> Period {
    let start = views.into_iter().map(|view| window_start(view, time)).min();
    Period { start: start.unwrap_or(time), end: EventTime::MAX }
}

pub(super) fn find_stream<'a>(
    view: &CatalogView,
    catalog: &'a Catalog,
) -> anyhow::Result<&'a Arc<CatalogView>> {
    let stream = view.definition.stream_id().and_then(|id| catalog.current_view(id));
    stream.context("the view's stream was removed")
}
