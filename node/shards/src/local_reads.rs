//! Reads rows of this node's shards from the store, for its own gateway and for other nodes. A
//! response has the applied positions and the staleness of each shard.

mod aggregates;
mod key_cache;
mod sink;

use crate::shard::{self, ShardStatusTable};
use async_trait::async_trait;
use datapath::lookup::{
    cache_counts::CacheCounts,
    fetch::{FetchRequest, NodeRows},
    replicas::{
        node_fetch::{
            KeySelection, LocalReplicas, NodeFetchRequest, NodeFetchResponse, ShardReadStatus,
        },
        replica_status::{ReplicaStatus, ReplicaStatusMap},
    },
    staging::RowLayout,
};
use key_cache::KeyCache;
use proto::{
    environment::Clock,
    hlc::Hlc,
    id::{ShardId, StreamId, StreamKey},
    time::EventTime,
    token::{ConsistencyToken, StreamPosition},
};
use registry::{Catalog, catalog::LastSwitch};
use replication::{
    MonotonicMicros, ReplicaRole,
    streams::StreamHead,
    token::{TokenCoverage, check_coverage},
};
use runtime::BlockingExecutor;
use sink::LookupSink;
use std::{sync::Arc, time::Duration};
use store::{Store, StoredWatermark};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

/// How often a read that waits for a token checks the shards again.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The maximum number of attempts to read, if shards are reset meanwhile. After that, the response
/// has no rows.
const MAX_READS: usize = 4;

/// Shows that a shard was readable before a read. After the read, [`Self::is_unchanged`] tells
/// whether the rows are complete.
pub struct ReadableShard {
    table: ShardStatusTable,
    reset_count: u64,
}

impl ReadableShard {
    /// Whether no shard of this node was reset since. If one was, the rows may be incomplete, and
    /// the caller must read again.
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
    key_cache: Arc<KeyCache>,
    /// Replicas that are staler than this are not read.
    max_staleness: Option<Duration>,
}

#[async_trait]
impl LocalReplicas for LocalShardReader {
    fn replica_statuses(&self) -> Arc<ReplicaStatusMap> {
        self.table.read()
    }

    fn catalog(&self) -> Arc<Catalog> {
        Self::catalog(self)
    }

    fn fetch_cached(&self, request: &NodeFetchRequest) -> Option<NodeFetchResponse> {
        let reset_count = self.table.reset_count();
        // The status is taken before the read, so the rows are at least as new as it says.
        let status_before_read = self.read_statuses(request);
        let selection = status_before_read.select_readable(request);
        let read = self.read_from_memory(&request.fetch, &selection)?;
        let is_complete = self.table.reset_count() == reset_count;
        is_complete.then(|| self.build_response(request, &status_before_read, read))
    }

    async fn fetch(&self, request: &NodeFetchRequest) -> NodeFetchResponse {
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
            let reader = self.clone();
            let fetch = Arc::clone(&request.fetch);
            let started = Instant::now();
            let (read, cold_rows) =
                self.blocking.run(move || reader.read_rows(&fetch, &selection)).await;
            self.table.background_pace().record_read(cold_rows, started.elapsed());
            if remaining_reads == 0 || self.table.reset_count() == reset_count {
                return self.build_response(request, &status_before_read, read);
            }
            remaining_reads -= 1;
        }
    }
}

impl LocalShardReader {
    /// Reads the shards that are readable according to `table`.
    pub fn new(
        store: Arc<Store>,
        table: ShardStatusTable,
        catalogs: watch::Receiver<Arc<Catalog>>,
        clock: Arc<dyn Clock>,
        blocking: BlockingExecutor,
        key_cache_bytes: u64,
    ) -> Self {
        let key_cache = Arc::new(KeyCache::new(key_cache_bytes));
        Self { store, table, catalogs, clock, blocking, key_cache, max_staleness: None }
    }

    /// For a gateway, which discards its copies at this staleness. After a pause of the process, a
    /// lookup could otherwise come first, and return rows that were erased meanwhile.
    pub fn with_max_staleness(self, max_staleness: Option<Duration>) -> Self {
        Self { max_staleness, ..self }
    }

    /// The newest definitions that this node knows.
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalogs.borrow())
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Counts how often the finished rows of a key with windows were cached.
    pub fn key_cache_counts(&self) -> &Arc<CacheCounts> {
        &self.key_cache.counts
    }

    /// Prepares a read of a shard. Returns `None` if the shard is not readable here now.
    pub fn begin_read(&self, shard: ShardId) -> Option<ReadableShard> {
        let readable =
            ReadableShard { reset_count: self.table.reset_count(), table: self.table.clone() };
        let statuses = self.replica_statuses();
        let is_readable = statuses.get(shard).is_some_and(|status| status.is_readable);
        is_readable.then_some(readable)
    }

    /// Returns `None` if a row has to be read from disk; [`Self::read_rows`] waits for that.
    fn read_from_memory(
        &self,
        fetch: &FetchRequest,
        selection: &KeySelection,
    ) -> Option<StoreRows> {
        let catalog = self.catalog();
        let mut sink = LookupSink::new(fetch, selection, &self.store, &catalog, &self.key_cache);
        if !self.store.read_selected_from_memory(&mut sink) {
            sink.discard();
            return None;
        }
        Some(sink.finish())
    }

    /// Also returns how many rows came from the device.
    fn read_rows(&self, fetch: &FetchRequest, selection: &KeySelection) -> (StoreRows, usize) {
        let catalog = self.catalog();
        let mut sink = LookupSink::new(fetch, selection, &self.store, &catalog, &self.key_cache);
        let cold_rows = self.store.read_selected(&mut sink);
        (sink.finish(), cold_rows)
    }

    async fn wait_for_token(&self, request: &NodeFetchRequest) {
        let deadline = self.now_micros() + request.token_wait.as_micros() as u64;
        let is_not_covered =
            |shard| self.token_coverage(&request.token, shard) == TokenCoverage::NotYet;
        while request.shards().any(is_not_covered) && self.now_micros() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The time at which windows end.
    pub(crate) fn now(&self) -> EventTime {
        EventTime::saturating(self.clock.now().wall_micros)
    }

    fn now_micros(&self) -> u64 {
        self.clock.now().monotonic_micros()
    }

    fn read_statuses(&self, request: &NodeFetchRequest) -> ShardStatusBeforeRead {
        // A gateway that has missed a replacement must not take the dropped rows for missing ones.
        let is_dropped = {
            let catalog = self.catalogs.borrow();
            let mut layouts = request.fetch.groups.iter().flat_map(|group| &group.views);
            layouts.any(|layout| catalog.was_removed(layout.row_set()))
        };
        let to_time = |limit: Duration| {
            MonotonicMicros(self.now_micros().saturating_sub(limit.as_micros() as u64))
        };
        ShardStatusBeforeRead {
            min_complete_as_of: self.max_staleness.map(to_time),
            statuses: if is_dropped { Arc::default() } else { self.table.read() },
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
        let reports = self.table.switch_reports();
        let missed_switch = self.age_of_missed_switch(&request.fetch, reports.switch);
        // After a pause or an outage, a gateway's own copy can catch up before its registry does, and no
        // other node takes part in its lookups that could notice a switch. Such a switch would be later
        // than the replacements that the gateway knows, so their ages limit the staleness.
        let replacement_ages = request.fetch.replacement_ages.iter().map(|(_, age)| *age);
        let time_without_news = replacement_ages.fold(reports.time_without_news(), Duration::min);
        let least_staleness = |status: &ReplicaStatus| match status.role {
            ReplicaRole::ReadReplica => missed_switch.max(time_without_news),
            _ => missed_switch,
        };
        let shard = |(index, coverage): (&u16, &TokenCoverage)| {
            let status = status_before_read.statuses.get(request.fetch.shards[usize::from(*index)]);
            ShardReadStatus {
                is_read: read.has_shard[usize::from(*index)],
                coverage: *coverage,
                staleness: status
                    .and_then(|status| Some(status.staleness(now)?.max(least_staleness(status)))),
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

    /// If the gateway reads replaced rows or a replaced version of a view, because it has not heard
    /// of the switch yet, returns how long ago that was. Its response is at least that stale.
    fn age_of_missed_switch(&self, fetch: &FetchRequest, reported: Option<LastSwitch>) -> Duration {
        let catalog = self.catalogs.borrow();
        // If only other nodes know of a switch, it may concern any view.
        let known_revision = catalog.revision().max(fetch.revision);
        let unknown = reported.filter(|switch| switch.revision > known_revision);
        if unknown.is_none() && catalog.definitions_revision() <= fetch.revision {
            return Duration::ZERO;
        }
        let find_missed_switch = |layout: &Arc<RowLayout>| {
            let generations = catalog.view(layout.row_set())?.generations.as_ref()?;
            let retired = generations.retired.iter().map(|retired| &retired.switch);
            let switches = generations.switches().chain(retired);
            let missed = switches.filter(|switch| switch.revision > fetch.revision);
            let is_replaced = generations.current.generation != layout.row_set()
                || generations.current.patch.is_some_and(|patch| patch > layout.patch());
            missed.map(|switch| switch.at_millis).min().filter(|_| is_replaced)
        };
        let find_missed_version = |layout: &Arc<RowLayout>| {
            let view = &catalog.view(layout.row_set())?.definition;
            Some(catalog.find_version_switch(view, fetch.revision)?.at_millis)
        };
        let layouts = || fetch.groups.iter().flat_map(|group| &group.views);
        let missed = layouts()
            .filter_map(find_missed_switch)
            .chain(layouts().filter_map(find_missed_version));
        missed.chain(unknown.map(|switch| switch.at_millis)).min().map_or(
            Duration::ZERO,
            |at_millis| {
                Duration::from_millis(self.clock.now().wall_millis().saturating_sub(at_millis))
            },
        )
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

    /// The end of a stream in this node's committed log, or `None` if it has no entry there.
    pub fn head(&self, stream: StreamId) -> Option<StreamHead> {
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
    min_complete_as_of: Option<MonotonicMicros>,
    coverages: Vec<TokenCoverage>,
}

impl ShardStatusBeforeRead {
    /// Selects the keys of the requested shards that are readable.
    fn select_readable(&self, request: &NodeFetchRequest) -> KeySelection {
        let mut is_selected = vec![false; request.fetch.shards.len()];
        for (index, shard) in request.shard_indexes.iter().zip(request.shards()) {
            let status = self.statuses.get(shard);
            is_selected[usize::from(*index)] = status.is_some_and(|status| {
                status.is_readable && status.complete_as_of >= self.min_complete_as_of
            });
        }
        KeySelection::from_shards(&request.fetch, |index| is_selected[usize::from(index)])
    }
}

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

#[cfg(test)]
mod tests;
