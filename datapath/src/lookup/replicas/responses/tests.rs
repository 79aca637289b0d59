//! Tests how the responses of replicas are read and merged.

use super::*;
use crate::{
    deadline::Deadline,
    lookup::{
        fetch::{EntityRead, EntityRows, KeyBatch},
        staging::{RowLayout, StagedRows},
    },
};
use bytes::Bytes;
use proto::{
    hlc::Hlc,
    id::{
        EntityId, FeatureId, Incarnation, ProjectId, ResidencyId, Revision, RowSetId,
        SchemaVersion, Sequence, ShardId, StreamId,
    },
    key::{EntityKey, KeyHash},
    schema::{Column, RowSchema},
    time::EventTime,
    token::StreamPosition,
};
use std::sync::Arc;

/// A lookup with one key in each of the shards 10, 11 and 12.
fn fetch(max_staleness_micros: Option<u64>) -> Arc<FetchRequest> {
    let columns = vec![Column::new("int64".parse().unwrap())];
    let schema = Arc::new(RowSchema::new(RowSetId(1), SchemaVersion(1), columns));
    let mut keys = KeyBatch::default();
    for number in 0..3 {
        let mut key = EntityKey::new();
        key.push_number(number).unwrap();
        keys.push(&key);
    }
    let group = EntityRead {
        entity: EntityId(1),
        keys,
        hashes: vec![KeyHash(0); 3],
        shard_indexes: vec![0, 1, 2],
        views: vec![Arc::new(RowLayout::new(schema, [FeatureId(0)]))],
    };
    Arc::new(FetchRequest {
        project: ProjectId(1),
        revision: Revision(1),
        shards: vec![ShardId(10), ShardId(11), ShardId(12)],
        groups: vec![group],
        token: Bytes::new(),
        max_staleness: max_staleness_micros.map(Duration::from_micros),
        deadline: Deadline(u64::MAX),
        memory: crate::admission::LookupMemory::default(),
        trace: None,
        replacement_ages: Vec::new(),
        needs_all_rows: false,
        time: Default::default(),
    })
}

fn applied_token(shard: u16, sequence: u64) -> ConsistencyToken {
    let mut token = ConsistencyToken::default();
    let stream = StreamId { origin: RegionId(1), shard: ShardId(shard), residency: ResidencyId(0) };
    let position = StreamPosition { incarnation: Incarnation(1), sequence: Sequence(sequence) };
    token.advance(stream, position, Hlc(sequence));
    token
}

const READ: ShardReadStatus = ShardReadStatus {
    is_read: true,
    coverage: TokenCoverage::Covered,
    staleness: Some(Duration::from_micros(30)),
    staleness_by_origin: Vec::new(),
};

/// The origins in a cluster with a single region.
fn single_region() -> OriginRegions {
    OriginRegions {
        own_region: Some("eu".into()),
        other_regions: Vec::new(),
        excluded_regions: Vec::new(),
    }
}

/// The origins in a cluster with two other regions.
fn three_regions() -> OriginRegions {
    OriginRegions {
        other_regions: vec![(RegionId(2), "us".into()), (RegionId(3), "ap".into())],
        ..single_region()
    }
}

/// The status of a shard that was read. Its staleness relative to regions 2 and 3 is `us` and
/// `ap` µs.
fn status_with_staleness(us: Option<u64>, ap: Option<u64>) -> ShardReadStatus {
    let staleness = |micros: Option<u64>| micros.map(Duration::from_micros);
    ShardReadStatus {
        staleness_by_origin: vec![(RegionId(3), staleness(ap)), (RegionId(2), staleness(us))],
        ..READ
    }
}

/// The response to a request sent at 1,000 µs; each row has `value`.
fn response_with(
    fetch: &Arc<FetchRequest>,
    shard_indexes: &[u16],
    shards: &[ShardReadStatus],
    value: u64,
) -> AttemptResponse {
    let layout = &fetch.groups[0].views[0];
    let mut rows = StagedRows::with_capacity(Arc::clone(layout), shard_indexes.len());
    let mut keys = Vec::new();
    for (index, shard) in shard_indexes.iter().zip(shards) {
        if shard.is_read {
            rows.push_runs(&value.to_le_bytes(), EventTime::saturating(1));
            keys.push(u32::from(*index));
        }
    }
    let groups = vec![EntityRows { keys, views: vec![rows] }];
    let response = NodeFetchResponse {
        rows: NodeRows { groups },
        shards: shards.to_vec(),
        token: applied_token(10, value),
    };
    let request = NodeFetchRequest::new(
        fetch,
        shard_indexes.to_vec(),
        &ConsistencyToken::default(),
        Duration::ZERO,
    );
    AttemptResponse::new(response, request, 1_000)
}

#[test]
fn staleness_counts_from_the_request_and_is_the_maximum_of_all_shards() {
    let fetch = fetch(None);
    let with_staleness =
        |micros| ShardReadStatus { staleness: Some(Duration::from_micros(micros)), ..READ };
    let origins = single_region();
    let mut merger = ResponseMerger::new(&fetch, &origins, &ConsistencyToken::default());
    merger
        .add(response_with(&fetch, &[0, 2], &[with_staleness(30), with_staleness(400)], 1), |_| {
            true
        });
    merger.add(response_with(&fetch, &[1], &[with_staleness(50)], 2), |_| true);
    let fetched = merger.finish();
    let expected = [("eu".to_owned(), Some(MonotonicInstant(600)))];
    assert_eq!(fetched.complete_as_of, expected);
    assert!(!fetched.is_stale && fetched.failed_shards.is_empty());
}

#[test]
fn staleness_is_unknown_if_that_of_one_shard_is() {
    let fetch = fetch(None);
    let unknown = ShardReadStatus { staleness: None, ..READ };
    let complete_as_of = |shards: &[ShardReadStatus; 3]| {
        let origins = single_region();
        let mut merger = ResponseMerger::new(&fetch, &origins, &ConsistencyToken::default());
        merger.add(response_with(&fetch, &[0, 1, 2], shards, 1), |_| true);
        merger.finish().complete_as_of[0].1
    };
    assert_eq!(complete_as_of(&[READ; 3]), Some(MonotonicInstant(970)));
    assert_eq!(complete_as_of(&[READ, unknown, READ]), None);
    let unread = ShardReadStatus { is_read: false, ..READ };
    assert_eq!(complete_as_of(&[READ, unread, READ]), None);
}

#[test]
fn merged_response_has_the_rows_of_the_selected_attempt_for_each_shard() {
    let fetch = fetch(None);
    let origins = single_region();
    let mut merger = ResponseMerger::new(&fetch, &origins, &ConsistencyToken::default());
    merger.add(response_with(&fetch, &[0, 1, 2], &[READ; 3], 7), |index| index == 1);
    merger.add(response_with(&fetch, &[0, 2], &[READ; 2], 8), |index| index != 1);
    let fetched = merger.finish();
    let keys: Vec<_> = fetched.node_rows.iter().map(|part| &part.groups[0].keys).collect();
    assert_eq!(keys, [&vec![1], &vec![0, 2]]);
    let values: Vec<_> =
        fetched.node_rows.iter().map(|part| part.groups[0].views[0].fixed_bytes()[0]).collect();
    assert_eq!(values, [7, 8]);
    assert_eq!(fetched.token, applied_token(10, 8));
}

#[test]
fn shard_that_does_not_cover_its_token_makes_the_response_stale() {
    let fetch = fetch(None);
    let origins = single_region();
    let merge_statuses = |token: &ConsistencyToken, shards: &[ShardReadStatus; 3]| {
        let mut merger = ResponseMerger::new(&fetch, &origins, token);
        merger.add(response_with(&fetch, &[0, 1, 2], shards, 1), |_| true);
        let fetched = merger.finish();
        (fetched.is_stale, fetched.failed_shards.len())
    };
    let not_yet = ShardReadStatus { coverage: TokenCoverage::NotYet, ..READ };
    let lost = ShardReadStatus { coverage: TokenCoverage::Lost, ..READ };
    let unread = ShardReadStatus { is_read: false, ..READ };
    let token = applied_token(11, 5);
    assert_eq!(merge_statuses(&token, &[READ; 3]), (false, 0));
    assert_eq!(merge_statuses(&token, &[READ, not_yet, READ]), (true, 0));
    assert_eq!(merge_statuses(&token, &[READ, lost, READ]), (true, 0));
    assert_eq!(merge_statuses(&token, &[READ, unread.clone(), READ]), (true, 1));
    assert_eq!(merge_statuses(&token, &[unread, READ, READ]), (false, 1));
}

#[test]
fn quality_depends_on_rows_staleness_and_token_coverage() {
    let qualities = |limit, shards: &[ShardReadStatus; 3], now| {
        response_with(&fetch(limit), &[0, 1, 2], shards, 1).evaluate(&single_region(), now)
    };
    let good = ResponseQuality::Good;
    let unknown = ShardReadStatus { staleness: None, ..READ };
    assert_eq!(qualities(None, &[READ, unknown.clone(), READ], 9_000), [good; 3]);
    assert_eq!(qualities(Some(100), &[READ; 3], 1_070), [good; 3]);
    assert_eq!(qualities(Some(100), &[READ; 3], 1_071), [ResponseQuality::Behind; 3]);
    let with_unknown = qualities(Some(100), &[READ, unknown, READ], 1_000);
    assert_eq!(with_unknown, [good, ResponseQuality::Behind, good]);
    let unread = ShardReadStatus {
        is_read: false,
        coverage: TokenCoverage::NotYet,
        staleness: None,
        staleness_by_origin: Vec::new(),
    };
    let lost = ShardReadStatus { coverage: TokenCoverage::Lost, ..READ };
    let mixed = qualities(None, &[unread, lost, READ], 1_000);
    assert_eq!(mixed, [ResponseQuality::Refused, good, good]);
}

#[test]
fn staleness_relative_to_each_origin_is_the_maximum_of_all_shards() {
    let fetch = fetch(None);
    let origins = three_regions();
    let complete_as_of = |shards: &[ShardReadStatus; 3]| {
        let mut merger = ResponseMerger::new(&fetch, &origins, &ConsistencyToken::default());
        merger.add(response_with(&fetch, &[0, 1, 2], shards, 1), |_| true);
        merger.finish().complete_as_of
    };
    let expected = |us: Option<u64>, ap: Option<u64>| {
        let instant = |at: Option<u64>| at.map(MonotonicInstant);
        let named = [("eu", Some(970)), ("us", us), ("ap", ap)];
        named.map(|(name, at)| (name.to_owned(), instant(at)))
    };
    let fresh = status_with_staleness(Some(5), Some(100));
    let stale = status_with_staleness(Some(300), Some(7));
    let all = [fresh.clone(), stale.clone(), fresh.clone()];
    assert_eq!(complete_as_of(&all), expected(Some(700), Some(900)));
    let unknown = [fresh.clone(), status_with_staleness(None, Some(7)), stale.clone()];
    assert_eq!(complete_as_of(&unknown), expected(None, Some(900)));
    // A node of an earlier release does not report other origins, so their staleness is
    // unknown.
    assert_eq!(complete_as_of(&[fresh, READ, stale]), expected(None, None));
}

#[test]
fn quality_depends_on_the_largest_staleness_of_all_origins() {
    let quality = |limit, shard: ShardReadStatus| {
        let qualities =
            response_with(&fetch(limit), &[0], &[shard], 1).evaluate(&three_regions(), 1_000);
        qualities[0]
    };
    let limit = Some(100);
    let status = |us, ap| status_with_staleness(Some(us), Some(ap));
    assert_eq!(quality(limit, status(100, 100)), ResponseQuality::Good);
    assert_eq!(quality(limit, status(101, 5)), ResponseQuality::Behind);
    assert_eq!(quality(limit, status(5, 101)), ResponseQuality::Behind);
    assert_eq!(quality(limit, status_with_staleness(None, Some(5))), ResponseQuality::Behind);
    assert_eq!(quality(limit, READ), ResponseQuality::Behind);
    assert_eq!(quality(None, status_with_staleness(None, None)), ResponseQuality::Good);
}

fn token_of_shards(shards: &[u16]) -> ConsistencyToken {
    let mut token = ConsistencyToken::default();
    for shard in shards {
        let stream =
            StreamId { origin: RegionId(1), shard: ShardId(*shard), residency: ResidencyId(0) };
        let position = StreamPosition { incarnation: Incarnation(1), sequence: Sequence(7) };
        token.advance(stream, position, Hlc(9));
    }
    token
}

fn fetch_response(
    shard: u16,
    region: &str,
    complete_as_of: &[(&str, Option<u64>)],
) -> FetchResponse {
    let complete_as_of = complete_as_of.iter();
    FetchResponse {
        node_rows: Vec::new(),
        failed_shards: Vec::new(),
        is_stale: shard == 2,
        complete_as_of: complete_as_of
            .map(|(origin, at)| ((*origin).to_owned(), at.map(MonotonicInstant)))
            .collect(),
        regions: vec![region.to_owned()],
        excluded_regions: vec!["ap".to_owned()],
        token: token_of_shards(&[shard]),
        attempts: Vec::new(),
    }
}

#[test]
fn merged_response_has_the_largest_staleness_relative_to_each_origin() {
    let first = fetch_response(1, "us", &[("us", Some(9)), ("eu", Some(5)), ("sa", None)]);
    let second = fetch_response(2, "eu", &[("eu", Some(3)), ("sa", Some(8)), ("af", Some(1))]);
    let merged = merge_fetch_responses(vec![first, second]);
    let complete_as_of: Vec<_> =
        merged.complete_as_of.iter().map(|(origin, at)| (&**origin, at.map(|at| at.0))).collect();
    let expected = [("us", Some(9)), ("eu", Some(3)), ("sa", None), ("af", Some(1))];
    assert_eq!(complete_as_of, expected);
    assert!(merged.is_stale);
    assert_eq!(merged.regions, ["us", "eu"]);
    assert_eq!(merged.excluded_regions, ["ap"]);
    assert_eq!(merged.token, token_of_shards(&[1, 2]));
}

#[test]
fn replica_that_may_lack_rows_of_a_replacement_is_not_good_enough() {
    use ResponseQuality::{BeforeReplacement, Good};
    let awaited = BeforeReplacement { is_recent: true };
    let cut_off = BeforeReplacement { is_recent: false };
    let shards = [Some(Duration::from_secs(1)), Some(Duration::from_hours(3)), None]
        .map(|staleness| ShardReadStatus { staleness, ..READ });
    for (replacement_age, expected) in [
        (None, [Good, Good, Good]),
        (Some(Duration::from_secs(2)), [Good, awaited, awaited]),
        (Some(Duration::from_mins(1)), [Good, cut_off, cut_off]),
        (Some(Duration::from_hours(2)), [Good, cut_off, Good]),
    ] {
        let replacement_ages = replacement_age.map(|age| (RowSetId(1), age)).into_iter().collect();
        let fetch =
            Arc::new(FetchRequest { replacement_ages, ..FetchRequest::clone(&fetch(None)) });
        assert_eq!(
            response_with(&fetch, &[0, 1, 2], &shards, 7).evaluate(&single_region(), 1_000),
            expected
        );
    }
}
