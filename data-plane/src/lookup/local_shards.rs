//! Reads rows of this node's shards from the store, for its own gateway and for other nodes. A
//! response has the applied positions and the staleness of each shard.

mod sink;

use crate::shard::{self, ReplicaStatusMap, ShardStatusTable};
use gateway::lookup::fetch::{EntityRead, FetchRequest, NodeRows};
use proto::{
    hlc::Hlc,
    id::{RegionId, ShardId, StreamId, StreamKey, ViewId},
    token::{ConsistencyToken, StreamPosition},
};
use raft::{group::BlockingExecutor, registry::Catalog};
use replication::{
    streams::StreamHead,
    token::{TokenCoverage, check_coverage},
};
use sink::LookupSink;
use std::{sync::Arc, time::Duration};
use store::{ReadRequest, Store, StoredWatermark};
use tokio::{sync::watch, time::sleep};
use transport::components::Clock;

/// How often a read that waits for a token checks the shards again.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The maximum number of attempts to read, if shards are reset meanwhile. After that, the response
/// has no rows.
const MAX_READS: usize = 4;

/// The part of a fetch that one node answers: some of the shards, with all of their keys.
pub struct NodeFetchRequest {
    /// The complete fetch of the lookup.
    pub fetch: Arc<FetchRequest>,
    /// The shards, as indexes into the fetch, in ascending order.
    pub shard_indexes: Vec<u16>,
    /// The keys of these shards.
    pub selection: KeySelection,
    /// The consistency token that the rows must cover.
    pub token: ConsistencyToken,
    /// How long the node may wait until it covers the token.
    pub token_wait: Duration,
}

/// A node's response to a fetch.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeFetchResponse {
    pub rows: NodeRows,
    /// The status of each requested shard.
    pub shards: Vec<ShardReadStatus>,
    /// The applied positions of these shards, as a token.
    pub token: ConsistencyToken,
}

/// The status of one shard on the answering node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardReadStatus {
    /// Whether the response has the shard's rows. If not, the node does not hold the shard or
    /// cannot read it now.
    pub is_read: bool,
    /// Whether the rows cover the token.
    pub coverage: TokenCoverage,
    /// The staleness relative to the answering region: the rows have every write that this region
    /// acknowledged longer ago. `None` means unknown.
    pub staleness: Option<Duration>,
    /// The staleness relative to each other region. It is unknown for a region that is not listed.
    pub staleness_by_origin: Vec<(RegionId, Option<Duration>)>,
}

impl NodeFetchRequest {
    /// Requests some shards of a fetch.
    #[must_use]
    pub fn new(
        fetch: &Arc<FetchRequest>,
        shard_indexes: Vec<u16>,
        token: &ConsistencyToken,
        token_wait: Duration,
    ) -> Self {
        let mut is_selected = vec![false; fetch.shards.len()];
        for index in &shard_indexes {
            is_selected[usize::from(*index)] = true;
        }
        Self {
            selection: KeySelection::from_shards(fetch, |index| is_selected[usize::from(index)]),
            token: filter_token(token, fetch, &shard_indexes),
            fetch: Arc::clone(fetch),
            shard_indexes,
            token_wait,
        }
    }

    /// Requests all shards of a fetch.
    #[must_use]
    pub fn all(fetch: &Arc<FetchRequest>, token: &ConsistencyToken, token_wait: Duration) -> Self {
        let shard_indexes = (0..).zip(&fetch.shards).map(|(index, _)| index).collect();
        Self::new(fetch, shard_indexes, token, token_wait)
    }

    pub fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        let indexes = self.shard_indexes.iter();
        indexes.map(|index| self.fetch.shards[usize::from(*index)])
    }
}

/// Reduces a token to the streams of some shards, because the node does not need the others.
fn filter_token(
    token: &ConsistencyToken,
    fetch: &FetchRequest,
    shard_indexes: &[u16],
) -> ConsistencyToken {
    let mut filtered = ConsistencyToken::default();
    if token.is_empty() {
        return filtered;
    }
    let shards = shard_indexes.iter().map(|index| fetch.shards[usize::from(*index)]);
    let shards: std::collections::BTreeSet<ShardId> = shards.collect();
    for (stream, position) in token.streams().filter(|(stream, _)| shards.contains(&stream.shard)) {
        filtered.advance(stream, position, token.hlc());
    }
    filtered
}

/// Shows that a shard was readable before a read. After the read, [`Self::is_unchanged`] tells
/// whether the rows are complete.
pub struct ReadableShard {
    table: ShardStatusTable,
    reset_count: u64,
}

impl ReadableShard {
    /// Whether no shard of this node was reset since. If one was, the rows may be incomplete, and
    /// the caller must read again.
    #[must_use]
    pub fn is_unchanged(&self) -> bool {
        self.table.reset_count() == self.reset_count
    }
}

/// Reads this node's shards. Clones read the same shards.
#[derive(Clone)]
pub struct LocalShardReader {
    store: Arc<Store>,
    table: ShardStatusTable,
    catalogs: watch::Receiver<Arc<Catalog>>,
    clock: Arc<dyn Clock>,
    blocking: BlockingExecutor,
}

impl LocalShardReader {
    /// Reads the shards that are readable according to `table`.
    #[must_use]
    pub fn new(
        store: Arc<Store>,
        table: ShardStatusTable,
        catalogs: watch::Receiver<Arc<Catalog>>,
        clock: Arc<dyn Clock>,
        blocking: BlockingExecutor,
    ) -> Self {
        Self { store, table, catalogs, clock, blocking }
    }

    /// The current status of the node's replicas.
    #[must_use]
    pub fn replica_statuses(&self) -> Arc<ReplicaStatusMap> {
        self.table.read()
    }

    /// Prepares a read of a shard. Returns `None` if the shard is not readable here now.
    #[must_use]
    pub fn begin_read(&self, shard: ShardId) -> Option<ReadableShard> {
        let readable =
            ReadableShard { reset_count: self.table.reset_count(), table: self.table.clone() };
        let statuses = self.replica_statuses();
        let is_readable = statuses.get(shard).is_some_and(|status| status.is_readable);
        is_readable.then_some(readable)
    }

    /// The newest definitions that this node knows.
    #[must_use]
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalogs.borrow())
    }

    /// Answers from memory. Returns `None` if a row must be read from the disk, or if a shard was
    /// reset meanwhile.
    #[must_use]
    pub fn fetch_cached(&self, request: &NodeFetchRequest) -> Option<NodeFetchResponse> {
        let reset_count = self.table.reset_count();
        // The status is taken before the read, so the rows are at least as new as it says.
        let status_before_read = self.read_statuses(request);
        let selection = status_before_read.select_readable(request);
        let read = read_from_memory(&self.store, &request.fetch, &selection, &self.catalog())?;
        let is_complete = self.table.reset_count() == reset_count;
        is_complete.then(|| self.build_response(request, &status_before_read, read))
    }

    /// Answers when the shards cover the token, or when the request's waiting time has passed.
    pub async fn fetch(&self, request: &NodeFetchRequest) -> NodeFetchResponse {
        self.wait_for_token(request).await;
        if let Some(response) = self.fetch_cached(request) {
            return response;
        }
        let mut remaining_reads = MAX_READS;
        loop {
            let reset_count = self.table.reset_count();
            let status_before_read = self.read_statuses(request);
            let selection = match remaining_reads {
                0 => KeySelection::from_shards(&request.fetch, |_| false),
                _ => status_before_read.select_readable(request),
            };
            let (store, fetch, catalog) =
                (Arc::clone(&self.store), Arc::clone(&request.fetch), self.catalog());
            let read = move || read_rows(&store, &fetch, &selection, &catalog);
            let read = self.blocking.run(read).await;
            if remaining_reads == 0 || self.table.reset_count() == reset_count {
                return self.build_response(request, &status_before_read, read);
            }
            remaining_reads -= 1;
        }
    }

    async fn wait_for_token(&self, request: &NodeFetchRequest) {
        let deadline = self.now_micros() + request.token_wait.as_micros() as u64;
        let is_not_covered =
            |shard| self.token_coverage(&request.token, shard) == TokenCoverage::NotYet;
        while request.shards().any(is_not_covered) && self.now_micros() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn now_micros(&self) -> u64 {
        self.clock.now().monotonic_micros()
    }

    fn read_statuses(&self, request: &NodeFetchRequest) -> ShardStatusBeforeRead {
        ShardStatusBeforeRead {
            statuses: self.table.read(),
            coverages: request
                .shards()
                .map(|shard| self.token_coverage(&request.token, shard))
                .collect(),
        }
    }

    fn build_response(
        &self,
        request: &NodeFetchRequest,
        status_before_read: &ShardStatusBeforeRead,
        read: StoreRows,
    ) -> NodeFetchResponse {
        let now = self.now_micros();
        let shard = |(index, coverage): (&u16, &TokenCoverage)| {
            let status = status_before_read.statuses.get(request.fetch.shards[usize::from(*index)]);
            ShardReadStatus {
                is_read: read.has_shard[usize::from(*index)],
                coverage: *coverage,
                staleness: status.and_then(|status| status.staleness(now)),
                staleness_by_origin: status
                    .map_or_else(Vec::new, |status| status.staleness_by_region(now).collect()),
            }
        };
        let shards = request.shard_indexes.iter().zip(&status_before_read.coverages).map(shard);
        NodeFetchResponse {
            shards: shards.collect(),
            token: self.applied_token(&read.watermarks),
            rows: read.rows,
        }
    }

    /// Whether the applied entries of a shard cover a token. The worst result of all its streams
    /// counts.
    fn token_coverage(&self, token: &ConsistencyToken, shard: ShardId) -> TokenCoverage {
        let mut worst = TokenCoverage::Covered;
        for (stream, position) in token.streams().filter(|(stream, _)| stream.shard == shard) {
            match check_coverage(self.head(stream).as_ref(), position) {
                TokenCoverage::Covered => {}
                TokenCoverage::NotYet => worst = TokenCoverage::NotYet,
                TokenCoverage::Lost => return TokenCoverage::Lost,
            }
        }
        worst
    }

    fn head(&self, stream: StreamId) -> Option<StreamHead> {
        let watermark = self.store.applied_watermark(stream.shard, stream.into())?;
        let start = self.store.stream_start(stream.shard, stream.into());
        Some(shard::stream_head(&watermark, start.as_deref()))
    }

    /// The token of a response whose rows reflect the streams up to these watermarks.
    fn applied_token(&self, watermarks: &[ReadWatermark]) -> ConsistencyToken {
        let mut token = ConsistencyToken::with_capacity(watermarks.len());
        // A log that is far ahead of the clock must not move the clocks of other nodes.
        let adoptable_millis =
            self.clock.now().wall_millis() + self.catalogs.borrow().max_offset().as_millis() as u64;
        for ReadWatermark { shard, stream: StreamKey { origin, residency }, watermark } in
            watermarks
        {
            let stream = StreamId { origin: *origin, shard: *shard, residency: *residency };
            let position =
                StreamPosition { incarnation: watermark.incarnation, sequence: watermark.sequence };
            let hlc = watermark.hlc.min(Hlc::from_millis(adoptable_millis));
            token.advance(stream, position, hlc);
        }
        token
    }
}

/// The status of the shards before they were read.
struct ShardStatusBeforeRead {
    statuses: Arc<ReplicaStatusMap>,
    coverages: Vec<TokenCoverage>,
}

impl ShardStatusBeforeRead {
    /// Selects the keys of the requested shards that are readable.
    fn select_readable(&self, request: &NodeFetchRequest) -> KeySelection {
        let mut is_selected = vec![false; request.fetch.shards.len()];
        for (index, shard) in request.shard_indexes.iter().zip(request.shards()) {
            let status = self.statuses.get(shard);
            is_selected[usize::from(*index)] = status.is_some_and(|status| status.is_readable);
        }
        KeySelection::from_shards(&request.fetch, |index| is_selected[usize::from(index)])
    }
}

/// The keys of a fetch that are to be read: their indexes in each group, in ascending order.
pub struct KeySelection(Vec<Vec<u32>>);

/// The result of reading a store.
struct StoreRows {
    /// The rows of the shards that the store has.
    rows: NodeRows,
    /// For each shard of the fetch, whether the store has it.
    has_shard: Vec<bool>,
    /// How far the rows reflect each replication stream.
    watermarks: Vec<ReadWatermark>,
}

/// How far a replication stream was applied to a shard when its rows were read.
#[derive(Debug, Clone, Copy)]
struct ReadWatermark {
    shard: ShardId,
    stream: StreamKey,
    watermark: StoredWatermark,
}

impl KeySelection {
    /// Selects the keys in some shards. `is_selected` receives a shard's index in the fetch.
    fn from_shards(fetch: &FetchRequest, is_selected: impl Fn(u16) -> bool) -> Self {
        let select_keys = |group: &EntityRead| {
            let keys = group.shard_indexes.iter().zip(0..);
            let mut selected = Vec::with_capacity(group.shard_indexes.len());
            selected.extend(keys.filter(|(index, _)| is_selected(**index)).map(|(_, key)| key));
            selected
        };
        Self(fetch.groups.iter().map(select_keys).collect())
    }

    /// The indexes of the keys, by group.
    pub fn key_indexes(&self) -> &[Vec<u32>] {
        &self.0
    }
}

/// Reads the rows from memory. Returns `None` if a row has to be read from disk; [`read_rows`]
/// waits for that.
fn read_from_memory(
    store: &Store,
    fetch: &FetchRequest,
    selection: &KeySelection,
    catalog: &Catalog,
) -> Option<StoreRows> {
    let (requests, views) = new_requests(fetch, selection);
    let mut sink = LookupSink::new(fetch, selection, catalog);
    let cold = store.read_cached(&requests, &views, &mut sink);
    if !cold.is_empty() {
        sink.discard();
        return None;
    }
    Some(sink.finish(fetch, selection))
}

/// Reads the rows, and waits for the disk if necessary.
fn read_rows(
    store: &Store,
    fetch: &FetchRequest,
    selection: &KeySelection,
    catalog: &Catalog,
) -> StoreRows {
    let (requests, views) = new_requests(fetch, selection);
    let mut sink = LookupSink::new(fetch, selection, catalog);
    store.read_batch(&requests, &views, &mut sink);
    sink.finish(fetch, selection)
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

#[cfg(test)]
mod tests;
