//! Stages the rows of a lookup as the store reads them, and counts their memory.

use super::{
    ReadWatermark, StoreRows,
    aggregates::{AggregateCache, AggregateSink},
};
use datapath::{
    admission::LookupMemory,
    lookup::{
        fetch::{EntityRows, FetchRequest, NodeRows},
        replicas::node_fetch::KeySelection,
        staging::{StagedCell, StagedRows},
    },
};
use proto::{
    id::ShardId,
    record::RecordView,
    schema::{RowSchema, SchemaProvider},
};
use registry::Catalog;
use std::sync::Arc;
use store::{ReadRequest, RowLocation, RowSink, ShardState};

/// Staged rows are counted again when they may have grown by this much.
const COUNT_STEP_BYTES: usize = 512 << 10;

/// Stages the rows of a lookup as the store reads them.
pub(super) struct LookupSink<'a> {
    catalog: &'a Catalog,
    /// The views of all groups.
    views: Vec<ViewSink<'a>>,
    /// For each request, whether the store has returned its row.
    is_staged: Vec<bool>,
    /// The shards that the store has, in ascending order.
    shards: Vec<ShardId>,
    watermarks: Vec<ReadWatermark>,
    memory: &'a LookupMemory,
    /// What this sink has added to `memory`.
    counted_bytes: usize,
    /// About how much the rows may have grown since they were counted.
    uncounted_bytes: usize,
    /// Whether `memory` refused. Further rows are then unavailable, and the lookup fails.
    is_refused: bool,
}

/// The rows of one view.
struct ViewSink<'a> {
    /// The index of the request for the first row.
    first_request: usize,
    schema: &'a RowSchema,
    rows: StagedRows,
    /// Set for an aggregate view, which has two requests for each row.
    aggregates: Option<AggregateSink<'a>>,
}

impl<'a> LookupSink<'a> {
    pub(super) fn new(
        fetch: &'a FetchRequest,
        selection: &KeySelection,
        requests: &'a [ReadRequest<'a>],
        catalog: &'a Catalog,
        cache: &'a AggregateCache,
    ) -> Self {
        let mut views = Vec::new();
        let mut first_request = 0;
        for (group, keys) in fetch.groups.iter().zip(selection.key_indexes()) {
            for layout in &group.views {
                let bases = &requests[first_request..][..keys.len()];
                let aggregates = AggregateSink::new(layout, bases, cache, fetch.time);
                let request_count = keys.len() * (1 + usize::from(aggregates.is_some()));
                views.push(ViewSink {
                    aggregates,
                    first_request,
                    schema: layout.schema(),
                    rows: StagedRows::unfilled(Arc::clone(layout), keys.len()),
                });
                first_request += request_count;
            }
        }
        Self {
            catalog,
            views,
            is_staged: Vec::new(),
            shards: Vec::with_capacity(fetch.shards.len()),
            watermarks: Vec::with_capacity(fetch.shards.len()),
            memory: &fetch.memory,
            counted_bytes: 0,
            uncounted_bytes: 0,
            is_refused: false,
        }
    }

    /// Drops the staged rows, and returns their memory to the lookup.
    pub(super) fn discard(self) {
        self.memory.release(self.counted_bytes);
    }

    /// Adds the growth of the staged rows to the memory of the lookup.
    fn count_memory(&mut self) {
        let count = |view: &ViewSink<'_>| {
            view.rows.unplanned_bytes()
                + view.aggregates.as_ref().map_or(0, AggregateSink::buffered_bytes)
        };
        // The buffers of aggregate views are freed at the end, but stay counted.
        let bytes = self.views.iter().map(count).sum::<usize>().max(self.counted_bytes);
        match self.memory.add(bytes - self.counted_bytes) {
            Ok(()) => (self.counted_bytes, self.uncounted_bytes) = (bytes, 0),
            Err(_) => self.is_refused = true,
        }
    }

    /// Returns the view of a request, and the index of its row.
    fn find_row(&mut self, request_index: usize) -> (&mut ViewSink<'a>, usize) {
        self.is_staged[request_index] = true;
        let next_view = self.views.partition_point(|view| view.first_request <= request_index);
        let view = &mut self.views[next_view - 1];
        let row = request_index - view.first_request;
        (view, row)
    }

    pub(super) fn finish(mut self, fetch: &FetchRequest, selection: &KeySelection) -> StoreRows {
        for ViewSink { first_request, rows, aggregates, .. } in &mut self.views {
            if let Some(aggregates) = aggregates.take() {
                aggregates.finish(rows);
                continue;
            }
            for row in 0..rows.row_count() {
                if !self.is_staged[*first_request + row] {
                    rows.set_absent(row);
                }
            }
            rows.sort_exceptional_rows();
        }
        self.count_memory();
        let mut views = self.views.into_iter().map(|view| view.rows);
        let groups =
            fetch.groups.iter().zip(selection.key_indexes()).map(|(group, keys)| EntityRows {
                views: views.by_ref().take(group.views.len()).collect(),
                keys: keys.clone(),
            });
        let mut rows = NodeRows { groups: groups.collect() };
        let has_shard = |shard| self.shards.binary_search(shard).is_ok();
        let has_shard: Vec<bool> = fetch.shards.iter().map(has_shard).collect();
        if has_shard.contains(&false) {
            rows.retain_shards(fetch, |index| has_shard[usize::from(index)]);
        }
        StoreRows { rows, has_shard, watermarks: self.watermarks }
    }
}

impl RowSink for LookupSink<'_> {
    fn start_batch(&mut self, request_count: usize) {
        self.is_staged = vec![false; request_count];
    }

    fn add_shard(&mut self, shard: ShardId, state: &ShardState) {
        self.shards.push(shard);
        let streams = state.streams.iter();
        self.watermarks.extend(streams.map(|(stream, watermark)| ReadWatermark {
            shard,
            stream: *stream,
            watermark: *watermark,
        }));
    }

    fn may_know_rows(&self) -> bool {
        self.views.iter().any(|view| view.aggregates.is_some())
    }

    fn find_known_rows(&mut self, locations: &[Option<RowLocation>], is_known: &mut [bool]) {
        for ViewSink { first_request, aggregates, rows, .. } in &mut self.views {
            if let Some(aggregates) = aggregates {
                let is_known = &mut is_known[*first_request..];
                aggregates.stage_cached(rows, &locations[*first_request..], is_known);
            }
        }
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
        let (view, row) = self.find_row(request_index);
        if let Some(aggregates) = &mut view.aggregates {
            aggregates.add(row, Some(record));
            // An entry of a list takes up to this many times its encoded size.
            self.uncounted_bytes += 32 * record.bytes().len();
            return;
        }
        if record.kind().is_tombstone() {
            view.rows.set_absent(row);
            return;
        }
        let schema = if view.schema.version() == record.schema_version() {
            Some(view.schema)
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
        let cell_bytes = view.rows.layout().columns().len() * size_of::<StagedCell>();
        self.uncounted_bytes += record.bytes().len() + cell_bytes;
    }

    fn add_damaged(&mut self, request_index: usize) {
        let (view, row) = self.find_row(request_index);
        match &mut view.aggregates {
            Some(aggregates) => aggregates.add(row, None),
            None => view.rows.set_unavailable(row),
        }
    }
}
