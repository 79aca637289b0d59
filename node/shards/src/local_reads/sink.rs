//! Stages the rows of a lookup, and counts their memory.
//!
//! The sink first stages whatever the key cache has. While the store has a shard locked, the sink
//! checks which of those keys are unchanged, and requests the rows of all others. At the end, it
//! offers the rows that it has read to the cache.

use super::{
    ReadWatermark, StoreRows,
    aggregates::AggregateSink,
    key_cache::{GroupCache, KeyCache, row_sets_of},
};
use aggregate::Layer;
use datapath::lookup::{
    fetch::{EntityRead, EntityRows, FetchRequest, NodeRows},
    replicas::node_fetch::KeySelection,
    staging::{ImportedRow, RowLayout, StagedCell, StagedRows},
};
use proto::{
    id::{RowSetId, ShardId},
    record::RecordView,
    schema::SchemaProvider,
    time::EventTime,
};
use registry::Catalog;
use std::{ops::Range, sync::Arc};
use store::{KeyChanges, ReadRequest, RowSelector, RowSink, ShardState, ShardVersion, Store};

/// Staged rows are counted again when they may have grown by this much.
const COUNT_STEP_BYTES: usize = 512 << 10;

/// Stages the rows of a lookup as the store reads them.
pub(super) struct LookupSink<'a> {
    fetch: &'a FetchRequest,
    catalog: &'a Catalog,
    groups: Vec<GroupSink<'a>>,
    /// The views of all groups.
    views: Vec<ViewSink<'a>>,
    row_sets: Vec<RowSetId>,
    keys: KeysByShard,
    /// The number of records to read, unless some cached keys have changed.
    expected_row_count: usize,
    /// For each request so far, where its record belongs.
    targets: Vec<RecordTarget>,
    /// For each shard of the fetch, the version that was read, unless the shard was unusable.
    versions: Vec<Option<ShardVersion>>,
    /// The shards that the store has, in ascending order.
    stored_shards: Vec<ShardId>,
    watermarks: Vec<ReadWatermark>,
    /// What this sink has added to the memory of the lookup.
    counted_bytes: usize,
    /// About how much the rows may have grown since they were counted.
    uncounted_bytes: usize,
    /// Whether the memory was refused. Further rows are then unavailable, and the lookup fails.
    is_refused: bool,
}

/// The selected keys of one entity group. Each has a row in all views of the group.
struct GroupSink<'a> {
    read: &'a EntityRead,
    /// For each row, the index of its key in `read`.
    keys: &'a [u32],
    /// The indexes in [`LookupSink::views`].
    views: Range<usize>,
    cache: Option<GroupCache<'a>>,
    /// For each row that was staged from the cache, the version of its entry. Empty without a cache.
    cached_versions: Vec<Option<ShardVersion>>,
}

/// The rows of one view.
struct ViewSink<'a> {
    layout: &'a RowLayout,
    /// The index of the view's row set. That of an aggregate view's overlays follows it.
    row_set_index: u16,
    rows: StagedRows,
    sources: Vec<RowSource>,
    aggregates: Option<AggregateSink<'a>>,
}

/// Where a staged row comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RowSource {
    /// The row is read from the store, which has returned nothing so far.
    Nothing,
    Record,
    Cache,
    /// The cache knows that the row does not exist.
    CachedAbsence,
}

#[derive(Clone, Copy)]
struct RecordTarget {
    view: u16,
    layer: Layer,
    row: u32,
}

impl<'a> LookupSink<'a> {
    /// Creates a sink for the selected keys, and stages the rows that `cache` has for them.
    pub(super) fn new(
        fetch: &'a FetchRequest,
        selection: &'a KeySelection,
        store: &Store,
        catalog: &'a Catalog,
        cache: &'a KeyCache,
    ) -> Self {
        let mut groups = Vec::with_capacity(fetch.groups.len());
        let view_count = fetch.groups.iter().map(|group| group.views.len()).sum();
        let mut views = Vec::with_capacity(view_count);
        let mut row_sets = Vec::with_capacity(2 * view_count);
        for (read, keys) in fetch.groups.iter().zip(selection.key_indexes()) {
            let first_view = views.len();
            for layout in &read.views {
                views.push(ViewSink::new(layout, row_sets.len(), keys.len(), fetch.time));
                row_sets.extend(row_sets_of(layout));
            }
            let mut group = GroupSink {
                read,
                keys,
                views: first_view..views.len(),
                cache: GroupCache::new(cache, read, store, fetch.time),
                cached_versions: Vec::new(),
            };
            group.stage_cached_rows(&mut views[first_view..], fetch.time);
            groups.push(group);
        }
        let expected_row_count = views.iter().map(ViewSink::count_records_to_read).sum();
        Self {
            fetch,
            catalog,
            groups,
            views,
            row_sets,
            keys: KeysByShard::new(fetch, selection),
            expected_row_count,
            targets: Vec::with_capacity(expected_row_count),
            versions: vec![None; fetch.shards.len()],
            stored_shards: Vec::with_capacity(fetch.shards.len()),
            watermarks: Vec::with_capacity(fetch.shards.len()),
            counted_bytes: 0,
            uncounted_bytes: 0,
            is_refused: false,
        }
    }

    /// Drops the staged rows, and returns their memory to the lookup.
    pub(super) fn discard(self) {
        self.fetch.memory.release(self.counted_bytes);
    }

    /// Adds the growth of the staged rows to the memory of the lookup.
    fn count_memory(&mut self) {
        let count = |view: &ViewSink<'_>| {
            view.rows.unplanned_bytes()
                + view.aggregates.as_ref().map_or(0, AggregateSink::buffered_bytes)
        };
        // The buffers of aggregate views are freed at the end, but stay counted.
        let bytes = self.views.iter().map(count).sum::<usize>().max(self.counted_bytes);
        match self.fetch.memory.add(bytes - self.counted_bytes) {
            Ok(()) => (self.counted_bytes, self.uncounted_bytes) = (bytes, 0),
            Err(_) => self.is_refused = true,
        }
    }

    /// Returns the view of a request, the index of its row, and which of the row's records it reads.
    fn find_row(&mut self, request_index: usize) -> (&mut ViewSink<'a>, usize, Layer) {
        let RecordTarget { view, layer, row } = self.targets[request_index];
        let view = &mut self.views[usize::from(view)];
        view.sources[row as usize] = RowSource::Record;
        (view, row as usize, layer)
    }

    pub(super) fn finish(mut self) -> StoreRows {
        self.views.iter_mut().for_each(ViewSink::finish);
        self.count_memory();
        for group in &self.groups {
            group.fill_cache(&self.views[group.views.clone()], &self.versions);
        }
        let mut views = self.views.into_iter().map(|view| view.rows);
        let groups = self.groups.iter().map(|group| EntityRows {
            views: views.by_ref().take(group.views.len()).collect(),
            keys: group.keys.to_vec(),
        });
        let mut rows = NodeRows { groups: groups.collect() };
        let has_shard = |shard| self.stored_shards.binary_search(shard).is_ok();
        let has_shard: Vec<bool> = self.fetch.shards.iter().map(has_shard).collect();
        if has_shard.contains(&false) {
            rows.retain_shards(self.fetch, |index| has_shard[usize::from(index)]);
        }
        StoreRows { rows, has_shard, watermarks: self.watermarks }
    }
}

impl<'a> RowSelector<'a> for LookupSink<'a> {
    fn shards(&self) -> &[ShardId] {
        &self.keys.shards
    }

    fn row_sets(&self) -> &[RowSetId] {
        &self.row_sets
    }

    fn key_count(&self) -> usize {
        self.keys.rows.len()
    }

    fn expected_row_count(&self) -> usize {
        self.expected_row_count
    }

    fn select_rows(
        &mut self,
        shard_index: usize,
        changes: Option<KeyChanges<'_>>,
        requests: &mut Vec<ReadRequest<'a>>,
    ) {
        let shard = self.keys.shards[shard_index];
        let (index_in_fetch, key_rows) = self.keys.of_shard(shard_index);
        self.versions[index_in_fetch] = changes.map(KeyChanges::version);
        // These checks have a loop of their own, so that the CPU waits for their memory all at once.
        for &KeyRow { group, row } in key_rows {
            let group = &mut self.groups[usize::from(group)];
            group.discard_if_outdated(row as usize, changes, &mut self.views);
        }
        for &KeyRow { group, row } in key_rows {
            let GroupSink { read, keys, ref views, .. } = self.groups[usize::from(group)];
            let key = keys[row as usize] as usize;
            for view_index in views.clone() {
                let view = &self.views[view_index];
                if view.sources[row as usize] != RowSource::Nothing {
                    continue;
                }
                let layers = [Layer::Base, Layer::Overlay].into_iter().zip(view.row_set_index..);
                for (row_set, (layer, row_set_index)) in row_sets_of(view.layout).zip(layers) {
                    let hash = read.hashes[key].with_row_set(row_set);
                    requests.push(ReadRequest {
                        shard,
                        row_set_index,
                        hash,
                        key: read.keys.get(key),
                    });
                    self.targets.push(RecordTarget { view: view_index as u16, layer, row });
                }
            }
        }
    }
}

impl RowSink for LookupSink<'_> {
    fn add_shard(&mut self, shard: ShardId, state: &ShardState) {
        self.stored_shards.push(shard);
        let streams = state.streams.iter();
        self.watermarks.extend(streams.map(|(stream, watermark)| ReadWatermark {
            shard,
            stream: *stream,
            watermark: *watermark,
        }));
    }

    /// Stages a row. A row that cannot be decoded is unavailable, never absent.
    fn add_record(&mut self, request_index: usize, record: &RecordView<'_>) {
        if self.uncounted_bytes > COUNT_STEP_BYTES {
            if !self.is_refused {
                self.count_memory();
            }
            if self.is_refused {
                return self.add_damaged(request_index);
            }
        }
        let catalog = self.catalog;
        let (view, row, layer) = self.find_row(request_index);
        if let Some(aggregates) = &mut view.aggregates {
            aggregates.add(row, layer, Some(record));
            // An entry of a list takes up to this many times its encoded size.
            self.uncounted_bytes += 32 * record.bytes().len();
            return;
        }
        if record.kind().is_tombstone() {
            view.rows.set_absent(row);
            return;
        }
        let layout = view.layout;
        let schema = if layout.schema().version() == record.schema_version() {
            Some(&**layout.schema())
        } else {
            catalog.schema(record.row_set(), record.schema_version())
        };
        let Some(schema) = schema else {
            tracing::warn!(view = %record.row_set(), schema = %record.schema_version(), "a row has an unknown schema version and is unavailable");
            view.rows.set_unavailable(row);
            return;
        };
        if let Err(error) = view.rows.set_record(row, record, schema) {
            tracing::error!(view = %record.row_set(), %error, "a row does not match its schema and is unavailable");
            view.rows.set_unavailable(row);
        }
        let cell_bytes = layout.columns().len() * size_of::<StagedCell>();
        self.uncounted_bytes += record.bytes().len() + cell_bytes;
    }

    fn add_damaged(&mut self, request_index: usize) {
        let (view, row, layer) = self.find_row(request_index);
        match &mut view.aggregates {
            Some(aggregates) => aggregates.add(row, layer, None),
            None => view.rows.set_unavailable(row),
        }
    }
}

impl GroupSink<'_> {
    /// `views` are those of this group.
    fn stage_cached_rows(&mut self, views: &mut [ViewSink<'_>], now: EventTime) {
        let Some(cache) = &self.cache else { return };
        self.cached_versions = vec![None; self.keys.len()];
        cache.read_each(self.keys, |row, version, mut exported| {
            self.cached_versions[row] = Some(version);
            for index in &cache.views {
                let view = &mut views[*index];
                view.sources[row] = match view.rows.import_row(row, &mut exported, now) {
                    ImportedRow::Filled => RowSource::Cache,
                    ImportedRow::Absent => RowSource::CachedAbsence,
                    ImportedRow::Omitted => RowSource::Nothing,
                };
            }
        });
    }

    /// Empties the rows of a key again if they came from the cache, and the key may have changed.
    #[inline]
    fn discard_if_outdated(
        &mut self,
        row: usize,
        changes: Option<KeyChanges<'_>>,
        all_views: &mut [ViewSink<'_>],
    ) {
        let Some(&Some(version)) = self.cached_versions.get(row) else { return };
        let hash = self.read.hashes[self.keys[row] as usize];
        if changes.is_some_and(|changes| changes.is_unchanged_since(hash, version)) {
            return;
        }
        self.cached_versions[row] = None;
        for view in &mut all_views[self.views.clone()] {
            view.rows.clear_row(row);
            view.sources[row] = RowSource::Nothing;
        }
    }

    /// Offers the keys that were not cached. `views` are those of this group, and `versions` those
    /// of the fetch's shards.
    fn fill_cache(&self, views: &[ViewSink<'_>], versions: &[Option<ShardVersion>]) {
        let Some(cache) = &self.cache else { return };
        let cached_rows = || cache.views.iter().map(|index| &views[*index].rows);
        let mut buffer = Vec::new();
        let mut misses = 0;
        for (row, key) in self.keys.iter().enumerate() {
            if self.cached_versions[row].is_some() {
                continue;
            }
            misses += 1;
            if let Some(version) = versions[usize::from(self.read.shard_indexes[*key as usize])]
                && !cached_rows().any(|rows| rows.is_unavailable(row))
            {
                cache.offer(*key, version, &mut buffer, |out| {
                    cached_rows().for_each(|rows| rows.export_row(row, out));
                });
            }
        }
        cache.counts().add(self.keys.len() - misses, misses);
    }
}

impl<'a> ViewSink<'a> {
    fn new(
        layout: &'a Arc<RowLayout>,
        row_set_index: usize,
        row_count: usize,
        now: EventTime,
    ) -> Self {
        let aggregates = layout.aggregates();
        Self {
            layout,
            row_set_index: u16::try_from(row_set_index)
                .expect("a lookup names at most 4,096 features"),
            rows: StagedRows::unfilled(Arc::clone(layout), row_count),
            sources: vec![RowSource::Nothing; row_count],
            aggregates: aggregates.map(|layout| AggregateSink::new(layout, row_count, now)),
        }
    }

    fn count_records_to_read(&self) -> usize {
        let uncached = self.sources.iter().filter(|source| **source == RowSource::Nothing);
        uncached.count() * row_sets_of(self.layout).count()
    }

    /// Stages the rows that are left after all records have arrived.
    fn finish(&mut self) {
        let sources = self.sources.iter().enumerate();
        if let Some(aggregates) = self.aggregates.take() {
            let read_rows = sources.filter(|(_, source)| **source != RowSource::Cache);
            return aggregates.finish(&mut self.rows, read_rows.map(|(row, _)| row));
        }
        for (row, source) in sources {
            match source {
                RowSource::Nothing | RowSource::CachedAbsence => self.rows.set_absent(row),
                RowSource::Record | RowSource::Cache => {}
            }
        }
        self.rows.sort_exceptional_rows();
    }
}

/// The row of a key in its group.
#[derive(Clone, Copy, Default)]
struct KeyRow {
    group: u16,
    row: u32,
}

/// The selected keys of all groups, ordered by shard.
struct KeysByShard {
    /// The shards with selected keys, in ascending order.
    shards: Vec<ShardId>,
    /// For each of these shards, its index in the fetch.
    indexes_in_fetch: Vec<usize>,
    /// For each shard of the fetch, where its keys are in `rows`.
    ranges: Vec<Range<usize>>,
    rows: Vec<KeyRow>,
}

impl KeysByShard {
    /// Counts the keys of each shard, which is faster than sorting them.
    fn new(fetch: &FetchRequest, selection: &KeySelection) -> Self {
        let groups = || fetch.groups.iter().zip(selection.key_indexes());
        let shard_of = |read: &EntityRead, key: u32| usize::from(read.shard_indexes[key as usize]);
        let mut counts = vec![0; fetch.shards.len()];
        for (read, keys) in groups() {
            for key in keys {
                counts[shard_of(read, *key)] += 1;
            }
        }
        let mut key_count = 0;
        let mut ranges = Vec::with_capacity(counts.len());
        for count in &counts {
            ranges.push(key_count..key_count);
            key_count += count;
        }
        let mut rows = vec![KeyRow::default(); key_count];
        for (group, (read, keys)) in (0..).zip(groups()) {
            for (row, key) in (0..).zip(keys) {
                let range = &mut ranges[shard_of(read, *key)];
                rows[range.end] = KeyRow { group, row };
                range.end += 1;
            }
        }
        let mut order = Vec::with_capacity(counts.len());
        order.extend(fetch.shards.iter().copied().zip(0..).filter(|(_, index)| counts[*index] > 0));
        order.sort_unstable_by_key(|(shard, _)| *shard);
        let (shards, indexes_in_fetch) = order.into_iter().unzip();
        Self { shards, indexes_in_fetch, ranges, rows }
    }

    /// Returns the index in the fetch and the keys of the shard with this index in [`Self::shards`].
    fn of_shard(&self, index: usize) -> (usize, &[KeyRow]) {
        let index_in_fetch = self.indexes_in_fetch[index];
        (index_in_fetch, &self.rows[self.ranges[index_in_fetch].clone()])
    }
}
