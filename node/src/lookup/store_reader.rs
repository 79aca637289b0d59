//! Reads rows from this node's store for lookups: for its own gateway and for those of other nodes.

use gateway::lookup::{
    fetch::{EntityRead, EntityRows, FetchRequest, NodeRows},
    staging::StagedRows,
};
use proto::{
    id::{RegionId, ResidencyId, ShardId, ViewId},
    record::RecordView,
    schema::{RowSchema, SchemaProvider},
};
use raft::registry::Catalog;
use std::sync::Arc;
use store::{ReadRequest, RowSink, ShardState, Store, StoredWatermark};

/// Reads the rows of lookups from one store.
pub struct StoreReader(Arc<Store>);

/// The keys of a fetch that are to be read: their indexes in each group, in ascending order.
pub struct KeySelection(Vec<Vec<u32>>);

/// The result of reading a store.
pub struct StoreRows {
    /// The rows of the shards that the store has.
    pub rows: NodeRows,
    /// For each shard of the fetch, whether the store has it.
    pub has_shard: Vec<bool>,
    /// How far the rows reflect each replication stream.
    pub watermarks: Vec<ReadWatermark>,
}

/// How far a replication stream was applied to a shard when its rows were read.
#[derive(Debug, Clone, Copy)]
pub struct ReadWatermark {
    pub shard: ShardId,
    pub stream: (RegionId, ResidencyId),
    pub watermark: StoredWatermark,
}

impl KeySelection {
    /// Selects the keys in some shards. `is_selected` receives a shard's index in the fetch.
    pub fn from_shards(fetch: &FetchRequest, is_selected: impl Fn(u16) -> bool) -> Self {
        let select_keys = |group: &EntityRead| {
            let keys = group.shard_indexes.iter().zip(0..);
            let mut selected = Vec::with_capacity(group.shard_indexes.len());
            selected.extend(
                keys.filter(|(index, _)| is_selected(**index))
                    .map(|(_, key)| key),
            );
            selected
        };
        Self(fetch.groups.iter().map(select_keys).collect())
    }

    /// The indexes of the keys, by group.
    pub fn key_indexes(&self) -> &[Vec<u32>] {
        &self.0
    }
}

impl StoreReader {
    #[must_use]
    pub fn new(store: Arc<Store>) -> Self {
        Self(store)
    }

    #[must_use]
    pub fn store(&self) -> &Store {
        &self.0
    }

    /// Reads the rows from memory. Returns `None` if a row has to be read from disk; [`Self::read`]
    /// waits for that.
    pub fn read_cached(
        &self,
        fetch: &FetchRequest,
        selection: &KeySelection,
        catalog: &Catalog,
    ) -> Option<StoreRows> {
        let (requests, views) = new_requests(fetch, selection);
        let mut sink = LookupSink::new(fetch, selection, catalog);
        let cold = self.0.read_cached(&requests, &views, &mut sink);
        cold.is_empty().then(|| sink.finish(fetch, selection))
    }

    /// Reads the rows, and waits for the disk if necessary.
    pub fn read(
        &self,
        fetch: &FetchRequest,
        selection: &KeySelection,
        catalog: &Catalog,
    ) -> StoreRows {
        let (requests, views) = new_requests(fetch, selection);
        let mut sink = LookupSink::new(fetch, selection, catalog);
        self.0.read_batch(&requests, &views, &mut sink);
        sink.finish(fetch, selection)
    }
}

/// Creates the reads for one fetch, ordered by group, view and key, and the list of their views.
fn new_requests<'a>(
    fetch: &'a FetchRequest,
    selection: &KeySelection,
) -> (Vec<ReadRequest<'a>>, Vec<ViewId>) {
    let groups = || fetch.groups.iter().zip(&selection.0);
    let request_count = groups().map(|(group, keys)| group.views.len() * keys.len());
    let mut requests = Vec::with_capacity(request_count.sum());
    let mut views = Vec::new();
    for (group, keys) in groups() {
        for layout in &group.views {
            let view = layout.view();
            let view_index =
                u16::try_from(views.len()).expect("a lookup names at most 4,096 features");
            views.push(view);
            requests.extend(keys.iter().map(|key| {
                let index = *key as usize;
                ReadRequest {
                    shard: fetch.shards[usize::from(group.shard_indexes[index])],
                    view_index,
                    hash: group.hashes[index].with_view(view),
                    key: group.keys.get(index),
                }
            }));
        }
    }
    (requests, views)
}

/// Stages the rows of a lookup as the store reads them.
struct LookupSink<'a> {
    catalog: &'a Catalog,
    /// The views of all groups.
    views: Vec<ViewSink<'a>>,
    /// For each request, whether the store has returned its row.
    is_staged: Vec<bool>,
    /// The shards that the store has, in ascending order.
    shards: Vec<ShardId>,
    watermarks: Vec<ReadWatermark>,
}

/// The rows of one view.
struct ViewSink<'a> {
    /// The index of the request for the first row.
    first_request: usize,
    schema: &'a RowSchema,
    rows: StagedRows,
}

impl<'a> LookupSink<'a> {
    fn new(fetch: &'a FetchRequest, selection: &KeySelection, catalog: &'a Catalog) -> Self {
        let mut views = Vec::new();
        let mut first_request = 0;
        for (group, keys) in fetch.groups.iter().zip(&selection.0) {
            for layout in &group.views {
                views.push(ViewSink {
                    first_request,
                    schema: layout.schema(),
                    rows: StagedRows::unfilled(Arc::clone(layout), keys.len()),
                });
                first_request += keys.len();
            }
        }
        Self {
            catalog,
            views,
            is_staged: Vec::new(),
            shards: Vec::with_capacity(fetch.shards.len()),
            watermarks: Vec::with_capacity(fetch.shards.len()),
        }
    }

    /// Returns the view of a request, and the index of its row.
    fn find_row(&mut self, request_index: usize) -> (&mut ViewSink<'a>, usize) {
        self.is_staged[request_index] = true;
        let next_view = self
            .views
            .partition_point(|view| view.first_request <= request_index);
        let view = &mut self.views[next_view - 1];
        let row = request_index - view.first_request;
        (view, row)
    }

    fn finish(mut self, fetch: &FetchRequest, selection: &KeySelection) -> StoreRows {
        for ViewSink {
            first_request,
            rows,
            ..
        } in &mut self.views
        {
            for row in 0..rows.row_count() {
                if !self.is_staged[*first_request + row] {
                    rows.set_absent(row);
                }
            }
            rows.sort_exceptional_rows();
        }
        let mut views = self.views.into_iter().map(|view| view.rows);
        let groups = fetch.groups.iter().zip(&selection.0);
        let groups = groups.map(|(group, keys)| EntityRows {
            views: views.by_ref().take(group.views.len()).collect(),
            keys: keys.clone(),
        });
        let mut rows = NodeRows {
            groups: groups.collect(),
        };
        let has_shard = |shard| self.shards.binary_search(shard).is_ok();
        let has_shard: Vec<bool> = fetch.shards.iter().map(has_shard).collect();
        if has_shard.contains(&false) {
            rows.retain_shards(fetch, |index| has_shard[usize::from(index)]);
        }
        StoreRows {
            rows,
            has_shard,
            watermarks: self.watermarks,
        }
    }
}

impl RowSink for LookupSink<'_> {
    fn start_batch(&mut self, request_count: usize) {
        self.is_staged = vec![false; request_count];
    }

    fn add_shard(&mut self, shard: ShardId, state: &ShardState) {
        self.shards.push(shard);
        let streams = state.streams.iter();
        self.watermarks
            .extend(streams.map(|(stream, watermark)| ReadWatermark {
                shard,
                stream: *stream,
                watermark: *watermark,
            }));
    }

    /// Stages a row. A row that cannot be decoded is unavailable, never absent.
    fn add_record(&mut self, request_index: usize, record: &RecordView<'_>) {
        let catalog = self.catalog;
        let (view, row) = self.find_row(request_index);
        if record.kind().is_tombstone() {
            view.rows.set_absent(row);
            return;
        }
        let schema = match view.schema.version() == record.schema_version() {
            true => Some(view.schema),
            false => catalog.schema(record.view(), record.schema_version()),
        };
        let Some(schema) = schema else {
            tracing::warn!(view = %record.view(), schema = %record.schema_version(), "a row has an unknown schema version and is unavailable");
            view.rows.set_unavailable(row);
            return;
        };
        if let Err(error) = view.rows.set_record(row, record, schema) {
            tracing::error!(view = %record.view(), %error, "a row does not match its schema and is unavailable");
            view.rows.set_unavailable(row);
        }
    }

    fn add_damaged(&mut self, request_index: usize) {
        let (view, row) = self.find_row(request_index);
        view.rows.set_unavailable(row);
    }
}
