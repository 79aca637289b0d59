//! Tests that rows come from the cache while they are fresh enough, and are fetched again
//! otherwise.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use super::*;
use crate::deadline::Deadline;
use parking_lot::Mutex as Lock;
use proto::{
    environment::ClockReading,
    hlc::Hlc,
    id::{
        EntityId, FeatureId, Incarnation, ProjectId, RegionId, ResidencyId, Revision, RowSetId,
        SchemaVersion, Sequence, StreamId,
    },
    key::{EntityKey, KeyHash},
    schema::{Column, RowSchema},
    time::EventTime,
    token::StreamPosition,
};
use runtime::clock::SystemClock;

const CLUSTER: ClusterId = ClusterId(4);

/// A clock that the test advances.
#[derive(Clone)]
struct ManualClock(Arc<Lock<Duration>>);

impl Clock for ManualClock {
    fn now(&self) -> ClockReading {
        ClockReading { monotonic: *self.0.lock(), ..SystemClock.now() }
    }
}

struct CacheTest {
    cache: RemoteRowCache,
    clock: ManualClock,
    folder: tempfile::TempDir,
}

impl CacheTest {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let clock = ManualClock(Arc::new(Lock::new(Duration::from_secs(1_000))));
        let capacity = RemoteRowCacheCapacity { memory_bytes: 1 << 20, disk_bytes: 64 << 20 };
        let cache = RemoteRowCache::new(
            capacity,
            folder.path().join("cache"),
            Duration::from_secs(3_600),
            Arc::new(clock.clone()),
            CLUSTER,
        );
        Self { cache, clock, folder }
    }

    fn advance_clock(&self, seconds: u64) {
        *self.clock.0.lock() += Duration::from_secs(seconds);
    }

    fn now_micros(&self) -> u64 {
        self.clock.now().monotonic_micros()
    }
}

/// A lookup of these customers; the shard is the customer number modulo 2.
fn fetch(customers: std::ops::Range<i64>) -> Arc<FetchRequest> {
    let columns = vec![Column::new("int64".parse().unwrap())];
    let schema = Arc::new(RowSchema::new(RowSetId(1), SchemaVersion(1), columns));
    let mut group = EntityRead {
        entity: EntityId(1),
        keys: KeyBatch::default(),
        hashes: Vec::new(),
        shard_indexes: Vec::new(),
        views: vec![Arc::new(RowLayout::new(schema, [FeatureId(0)]))],
    };
    for number in customers {
        let mut key = EntityKey::new();
        key.push_number(number).unwrap();
        group.keys.push(&key);
        group.hashes.push(KeyHash(number as u64));
        group.shard_indexes.push((number % 2) as u16);
    }
    Arc::new(FetchRequest {
        project: ProjectId(1),
        revision: Revision(1),
        shards: vec![ShardId(10), ShardId(11)],
        groups: vec![group],
        token: Bytes::new(),
        max_staleness: None,
        deadline: Deadline(u64::MAX),
        memory: crate::admission::LookupMemory::default(),
        trace: None,
        replacement_ages: Vec::new(),
        needs_all_rows: false,
        time: Default::default(),
    })
}

fn origins() -> OriginRegions {
    OriginRegions {
        own_region: None,
        other_regions: vec![(RegionId(1), "eu".into())],
        excluded_regions: Vec::new(),
    }
}

/// The response of region eu. The value of each customer is its number, and customer 3 has no row.
fn response_to(fetch: &FetchRequest, complete_as_of: Option<u64>) -> FetchResponse {
    let group = &fetch.groups[0];
    let mut rows = StagedRows::with_capacity(Arc::clone(&group.views[0]), group.keys.len());
    for hash in &group.hashes {
        match hash.0 {
            3 => rows.push_absent(),
            number => rows.push_runs(&number.to_le_bytes(), EventTime::saturating(7)),
        }
    }
    let mut applied_token = ConsistencyToken::default();
    for shard in &fetch.shards {
        let stream = StreamId { origin: RegionId(1), shard: *shard, residency: ResidencyId(0) };
        let position = StreamPosition { incarnation: Incarnation(1), sequence: Sequence(9) };
        applied_token.advance(stream, position, Hlc(5));
    }
    let groups =
        vec![EntityRows { keys: (0..group.keys.len() as u32).collect(), views: vec![rows] }];
    FetchResponse {
        node_rows: vec![NodeRows { groups }],
        failed_shards: Vec::new(),
        is_stale: false,
        complete_as_of: vec![("eu".into(), complete_as_of.map(MonotonicInstant))],
        regions: vec!["eu".into()],
        excluded_regions: Vec::new(),
        token: applied_token,
        attempts: Vec::new(),
    }
}

fn count_misses(cache_lookup: &CacheLookup) -> usize {
    let misses = cache_lookup.misses.as_ref();
    misses.map_or(0, |misses| misses.fetch.groups[0].keys.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_rows_are_served_with_their_staleness_until_they_are_too_old() {
    let test = CacheTest::new();
    let request = fetch(0..6);
    let first = test.cache.lookup(&request, &origins()).await;
    assert!(first.hits.is_none());
    assert_eq!(count_misses(&first), 6);
    let fetched_at = test.now_micros();
    // Only four of the six customers are cached.
    let cached_request = fetch(0..4);
    test.cache.insert(&cached_request, &response_to(&cached_request, Some(fetched_at))).await;

    test.advance_clock(9);
    let cache_lookup = test.cache.lookup(&request, &origins()).await;
    let misses = cache_lookup.misses.unwrap();
    assert_eq!(misses.fetch.groups[0].hashes, [KeyHash(4), KeyHash(5)]);
    let hits = cache_lookup.hits.unwrap();
    assert_eq!(hits.complete_as_of, [("eu".to_owned(), Some(MonotonicInstant(fetched_at)))]);
    assert_eq!(hits.regions, ["eu"]);
    let expected = response_to(&cached_request, Some(fetched_at));
    assert_eq!((&hits.node_rows, &hits.token), (&expected.node_rows, &expected.token));
    // The keys of the fetched rows are indexes in the full lookup.
    let fetched = misses.expand_to_full_fetch(response_to(&misses.fetch, Some(test.now_micros())));
    assert_eq!(fetched.node_rows[0].groups[0].keys, [4, 5]);
    assert!(fetched.node_rows[0].matches_request(&request));

    test.advance_clock(2);
    assert_eq!(count_misses(&test.cache.lookup(&request, &origins()).await), 6);
    let with_max_staleness = |seconds| {
        Arc::new(FetchRequest {
            max_staleness: Some(Duration::from_secs(seconds)),
            ..(*request).clone()
        })
    };
    assert_eq!(count_misses(&test.cache.lookup(&with_max_staleness(3_600), &origins()).await), 2);
    assert_eq!(count_misses(&test.cache.lookup(&with_max_staleness(5), &origins()).await), 6);
    test.advance_clock(60);
    assert_eq!(count_misses(&test.cache.lookup(&with_max_staleness(3_600), &origins()).await), 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_staleness_tokens_and_new_origins_bypass_the_cache() {
    let test = CacheTest::new();
    let request = fetch(0..2);
    test.cache.insert(&request, &response_to(&request, None)).await;
    assert_eq!(count_misses(&test.cache.lookup(&request, &origins()).await), 2);
    test.cache.insert(&request, &response_to(&request, Some(test.now_micros()))).await;
    assert_eq!(count_misses(&test.cache.lookup(&request, &origins()).await), 0);
    let with_token =
        Arc::new(FetchRequest { token: Bytes::from_static(b"token"), ..(*request).clone() });
    assert_eq!(count_misses(&test.cache.lookup(&with_token, &origins()).await), 2);
    let mut more_origins = origins();
    more_origins.other_regions.push((RegionId(2), "us".into()));
    assert_eq!(count_misses(&test.cache.lookup(&request, &more_origins).await), 2);
    // The files are recreated, so that bytes of erased rows disappear.
    assert!(test.folder.path().join("cache").exists());
    test.advance_clock(1_801);
    let response = response_to(&request, Some(test.now_micros()));
    test.cache.insert(&request, &response).await;
    assert_eq!(count_misses(&test.cache.lookup(&request, &origins()).await), 0);
}
