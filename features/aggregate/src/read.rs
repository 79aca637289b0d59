//! Computes features from the rows of keys, at a replica.

use crate::{
    formula::{Dependencies, Formula, KeyValues},
    list::ListEntry,
    partial::{BaseId, PartialHeader, PartialView},
    schema::AggregateSchema,
    tiles::{TotalKind, TotalPlace},
    update::Layer,
    window::{Window, to_ticks},
};
use proto::{
    codec::DecodeError,
    id::{FeatureId, Revision},
    record::RecordView,
    row::EventWriter,
    time::EventTime,
};
use smallvec::SmallVec;
use std::{ops::Range, sync::Arc};

/// Some features of an aggregate view, and what must be read for them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AggregateQuery {
    pub(crate) schema: Arc<AggregateSchema>,
    pub(crate) formulas: Vec<Formula>,
    /// The windows that are read, each with its range in `reads`.
    pub(crate) windows: Vec<(Window, Range<usize>)>,
    /// The totals that are read, with their indexes in a tile.
    pub(crate) reads: Vec<(usize, TotalKind)>,
    /// For each of the schema's totals over a window that is read, its index in `reads`.
    pub(crate) read_indexes: Vec<usize>,
    /// The number of the schema's lists, or 0 if none is read.
    list_count: usize,
    /// The indexes of the lists that are read.
    pub(crate) read_lists: Vec<usize>,
    has_decay: bool,
    patch: Revision,
}

impl AggregateQuery {
    /// # Panics
    /// If the schema lacks one of the features.
    pub fn new(
        schema: Arc<AggregateSchema>,
        features: impl IntoIterator<Item = FeatureId>,
    ) -> Self {
        let formulas: Vec<_> =
            features.into_iter().map(|id| schema.features[usize::from(id.0)].0.clone()).collect();
        let Dependencies { window_totals, lists, has_decay } = Dependencies::of(&formulas);
        let mut needed: Vec<_> = window_totals.into_iter().collect();
        needed.sort_unstable_by_key(|index| (schema.window_totals[*index].window, *index));
        let mut windows = Vec::<(Window, Range<usize>)>::new();
        let mut reads = Vec::new();
        let mut read_indexes = vec![usize::MAX; schema.window_totals.len()];
        for (position, index) in needed.into_iter().enumerate() {
            let read = schema.window_totals[index];
            match windows.last_mut().filter(|(window, _)| *window == read.window) {
                Some((_, range)) => range.end += 1,
                None => windows.push((read.window, position..position + 1)),
            }
            reads.push((read.total, schema.totals[read.total].kind));
            read_indexes[index] = position;
        }
        let list_count = if lists.is_empty() { 0 } else { schema.lists.len() };
        let read_lists = lists.into_iter().collect();
        Self {
            schema,
            formulas,
            windows,
            reads,
            read_indexes,
            list_count,
            read_lists,
            has_decay,
            patch: Revision(0),
        }
    }

    /// Reads the totals as they are after the [patch](crate::apply_patch) with this cut.
    #[must_use]
    pub fn after_patch(self, patch: Revision) -> Self {
        Self { patch, ..self }
    }

    /// Revision 0 stands for the totals before any patch.
    pub const fn patch(&self) -> Revision {
        self.patch
    }

    /// Selects all features of a schema.
    pub fn for_all(schema: Arc<AggregateSchema>) -> Self {
        let features = (0..).map(FeatureId).take(schema.features.len());
        Self::new(schema, features)
    }

    /// Computes the features of one key from its records: the stored bytes of each, if it has a value.
    pub fn evaluate(
        &self,
        base: Option<&RecordView<'_>>,
        overlay: Option<&RecordView<'_>>,
        now: EventTime,
    ) -> Result<Vec<Option<Vec<u8>>>, ReadError> {
        let mut reader = AggregateReader::new(self, 1, now);
        let mut values = Vec::new();
        for (layer, record) in [(Layer::Base, base), (Layer::Overlay, overlay)] {
            record.map_or(Ok(()), |record| reader.add_record(0, layer, record))?;
        }
        reader.finish_key(0, |_, value| values.push(value.map(<[u8]>::to_vec)))?;
        Ok(values)
    }

    /// A number that changes whenever the start of a window moves. Until then, equal rows have
    /// equal features. `None` if a feature decays, and so changes all the time.
    pub fn period(&self, now: EventTime) -> Option<u64> {
        let of_lists = self.read_lists.iter().map(|list| self.schema.lists[*list].window);
        let windows = self.windows.iter().map(|(window, _)| *window).chain(of_lists);
        let starts = windows.map(|window| u64::from(to_ticks(window.start(now))));
        (!self.has_decay).then(|| starts.sum())
    }

    /// About how much memory a reader needs for each key, without its lists and its overlay.
    pub fn bytes_per_key(&self) -> usize {
        size_of::<KeyState>() + self.reads.len() * size_of::<i128>()
    }
}

/// Why the features of a key cannot be computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error("the overlay of a key has arrived before its base")]
    MissingBase,
}

type PartialViews<'a> = SmallVec<PartialView<'a>, 3>;

/// What a key's rows have shown besides their totals.
#[derive(Debug, Clone, Default)]
struct KeyState {
    bases: SmallVec<(EventWriter, BaseId), 4>,
    deletion: EventTime,
    /// Where the record of its overlay is in [`AggregateReader::overlays`].
    overlay: Option<usize>,
}

/// Computes the features of several keys, whose records arrive in any order. Keys are numbered from 0.
#[derive(Debug)]
pub struct AggregateReader<'a> {
    query: &'a AggregateQuery,
    now: EventTime,
    /// The start of each window of the query, in ticks.
    starts: SmallVec<u32, 8>,
    /// Where the partial aggregate that is being read has the schema's totals.
    places: Vec<TotalPlace>,
    keys: Vec<KeyState>,
    /// The totals of one key after the other.
    totals: Vec<i128>,
    /// The lists of one key after the other.
    lists: Vec<Vec<ListEntry>>,
    /// The encoded size of these lists, which covers their strings and histograms.
    list_bytes: usize,
    /// Overlays are small. They are copied, and wait here until it is known which of them count.
    overlays: Vec<u8>,
}

impl<'a> AggregateReader<'a> {
    /// Creates a reader for windows that end at `now`.
    pub fn new(query: &'a AggregateQuery, key_count: usize, now: EventTime) -> Self {
        let start = |(window, _): &(Window, _)| to_ticks(window.start(now));
        Self {
            query,
            now,
            starts: query.windows.iter().map(start).collect(),
            places: vec![TotalPlace::default(); query.schema.totals.len()],
            keys: vec![KeyState::default(); key_count],
            totals: vec![0; key_count * query.reads.len()],
            lists: vec![Vec::new(); key_count * query.list_count],
            list_bytes: 0,
            overlays: Vec::new(),
        }
    }

    /// Adds one more key without records, and returns its number.
    pub fn add_key(&mut self) -> usize {
        self.keys.push(KeyState::default());
        self.totals.resize(self.keys.len() * self.query.reads.len(), 0);
        self.lists.resize(self.keys.len() * self.query.list_count, Vec::new());
        self.keys.len() - 1
    }

    /// Where the windows end.
    pub const fn now(&self) -> EventTime {
        self.now
    }

    /// The memory of the records and lists that wait for [`Self::finish_key`].
    pub fn buffered_bytes(&self) -> usize {
        let entries: usize = self.lists.iter().map(Vec::capacity).sum();
        self.overlays.len() + self.list_bytes + entries * size_of::<ListEntry>()
    }

    /// Adds one of the two records of a key. After an error, the key's features are unknown.
    pub fn add_record(
        &mut self,
        key: usize,
        layer: Layer,
        record: &RecordView<'_>,
    ) -> Result<(), DecodeError> {
        if layer == Layer::Overlay {
            self.keys[key].overlay = Some(self.overlays.len());
            self.overlays.extend_from_slice(record.bytes());
            return Ok(());
        }
        self.keys[key].deletion = record.deletion().map_or_default(|deletion| deletion.event_time);
        let mut views = PartialViews::new();
        for partial in record.partials()? {
            let view = PartialView::parse(partial.bytes)?;
            let PartialHeader { mut base, span, .. } = view.header;
            if span.counts_in(self.query.patch) {
                views.push(view);
            } else if !span.is_emptied() {
                // The overlay of a replaced base is obsolete too.
                base = BaseId::LAST;
            }
            self.keys[key].bases.push((partial.writer, base));
        }
        self.add_partials(key, &views)
    }

    fn add_partials(
        &mut self,
        key: usize,
        partials: &[PartialView<'_>],
    ) -> Result<(), DecodeError> {
        let AggregateQuery { schema, windows, reads, list_count, read_lists, .. } = self.query;
        // Each tile is a cache miss. If all are found first, they are loaded at the same time.
        let mut tiles = SmallVec::<&[u8], 24>::new();
        for partial in partials {
            tiles.extend(self.starts.iter().map(|start| partial.tiles.find(*start)));
        }
        let totals = &mut self.totals[key * reads.len()..][..reads.len()];
        let mut tiles = tiles.iter();
        for partial in partials {
            partial.tiles.locate(&mut self.places);
            for ((_, range), tile) in
                windows.iter().zip(&mut tiles).filter(|(_, tile)| !tile.is_empty())
            {
                for (total, (index, kind)) in
                    totals[range.clone()].iter_mut().zip(&reads[range.clone()])
                {
                    *total = kind.combine(*total, self.places[*index].read(tile));
                }
            }
            if *list_count > 0 {
                let lists = &mut self.lists[key * list_count..][..*list_count];
                self.list_bytes +=
                    partial.append_lists(schema, lists, |list| read_lists.contains(&list))?;
            }
        }
        Ok(())
    }

    fn add_overlay(&mut self, key: usize, record: &[u8]) -> Result<(), ReadError> {
        let schema = &*self.query.schema;
        let mut views = PartialViews::new();
        for partial in RecordView::parse(record)?.partials()? {
            let view = PartialView::parse(partial.bytes)?;
            let state = &self.keys[key];
            let base = state.bases.iter().find(|(writer, _)| *writer == partial.writer);
            let base = base.map(|(_, id)| *id);
            let own_base = view.header.base;
            if base == Some(own_base) {
                views.push(view);
                continue;
            }
            // Its base was replaced by one that contains it, or was deleted, or has expired.
            let is_obsolete = base > Some(own_base)
                || partial.deleted_through < state.deletion
                || own_base.time() < schema.forgotten_before
                || own_base.time().plus(schema.max_base_age())
                    < schema.longest_window().start(self.now);
            if !is_obsolete {
                return Err(ReadError::MissingBase);
            }
        }
        Ok(self.add_partials(key, &views)?)
    }

    /// Computes the features of a key, once, after all its records were added. A key without records has
    /// no events. `emit` receives the index of each feature in the query, and its stored bytes; `None` if
    /// the feature has no value, like the average of no events.
    pub fn finish_key(
        &mut self,
        key: usize,
        emit: impl FnMut(usize, Option<&[u8]>),
    ) -> Result<(), ReadError> {
        if let Some(start) = self.keys[key].overlay {
            let overlays = std::mem::take(&mut self.overlays);
            let added = self.add_overlay(key, &overlays[start..]);
            self.overlays = overlays;
            added?;
        }
        let query = self.query;
        let lists = &mut self.lists[key * query.list_count..][..query.list_count];
        for list in &query.read_lists {
            query.schema.lists[*list].finish(&mut lists[*list], self.now);
        }
        let values = KeyValues {
            schema: &query.schema,
            now: self.now,
            read_indexes: &query.read_indexes,
            totals: &self.totals[key * query.reads.len()..],
            lists,
        };
        values.emit(&query.formulas, emit);
        Ok(())
    }
}
