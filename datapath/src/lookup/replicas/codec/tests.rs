//! Tests that requests and responses survive encoding, and that changed or truncated bytes are
//! rejected.

use super::*;
use crate::{
    lookup::staging::ExceptionalRow,
    routing::message_header::{HEADER_BYTES, damage_payload},
    trace::TraceContext,
};
use proptest::{prelude::*, sample::Index};
use proto::{
    hlc::Hlc,
    id::{Incarnation, ResidencyId, RowSetId, Sequence, StreamId},
    key::EntityKey,
    schema::{Column, RowSchema, SchemaMap},
    time::EventTime,
    token::StreamPosition,
};

const CLUSTER: ClusterId = ClusterId(77);

fn schema(view: u32) -> RowSchema {
    let columns = ["int64", "string", "float32"].map(|ty| Column::new(ty.parse().unwrap()));
    RowSchema::new(RowSetId(view), SchemaVersion(3), columns.to_vec())
}

fn schemas(views: &[u32]) -> SchemaMap {
    let mut schemas = SchemaMap::default();
    views.iter().for_each(|view| schemas.insert(schema(*view)));
    schemas
}

fn layouts(views: &[u32]) -> LayoutCache<SchemaMap> {
    LayoutCache::new(Arc::new(schemas(views)))
}

fn layout(view: u32, features: &[u16]) -> Arc<RowLayout> {
    let features = features.iter().copied().map(FeatureId);
    Arc::new(RowLayout::new(Arc::new(schema(view)), features))
}

fn group(entity: u32, shard_indexes: &[u16], views: Vec<Arc<RowLayout>>) -> EntityRead {
    let mut group = EntityRead {
        entity: EntityId(entity),
        keys: KeyBatch::default(),
        hashes: Vec::new(),
        shard_indexes: shard_indexes.to_vec(),
        views,
    };
    for number in 0..shard_indexes.len() as i64 {
        let mut key = EntityKey::new();
        key.push_number(number).unwrap();
        key.push_string("customer").unwrap();
        group.hashes.push(key.hash());
        group.keys.push(&key);
    }
    group
}

/// A lookup of shards 40, 50 and 60 with two views of one entity and one view of another.
fn fetch() -> Arc<FetchRequest> {
    Arc::new(FetchRequest {
        project: ProjectId(5),
        revision: Revision(8),
        shards: vec![ShardId(40), ShardId(50), ShardId(60)],
        groups: vec![
            group(1, &[0, 1, 2, 0], vec![layout(1, &[0, 2]), layout(2, &[1])]),
            group(2, &[2], vec![layout(3, &[0])]),
        ],
        token: Bytes::new(),
        max_staleness: None,
        deadline: Deadline(u64::MAX),
        memory: LookupMemory::default(),
        trace: Some(TraceContext::from_bytes(*b"0123456789abcdefghijklmno")),
        replacement_ages: Vec::new(),
        needs_all_rows: false,
        time: Default::default(),
    })
}

fn token(shards: &[u16]) -> ConsistencyToken {
    let mut token = ConsistencyToken::default();
    for shard in shards {
        let stream =
            StreamId { origin: RegionId(1), shard: ShardId(*shard), residency: ResidencyId(0) };
        let position = StreamPosition {
            incarnation: Incarnation(1),
            sequence: Sequence(u64::from(*shard) * 3),
        };
        token.advance(stream, position, Hlc(99));
    }
    token
}

/// A request for the first and the last shard.
fn sample_request() -> NodeFetchRequest {
    let token_wait = Duration::from_micros(750);
    NodeFetchRequest::new(&fetch(), vec![0, 2], &token(&[40, 50]), token_wait)
}

fn rows(layout: &Arc<RowLayout>, keys: usize) -> StagedRows {
    let mut rows = StagedRows::with_capacity(Arc::clone(layout), keys);
    for row in 0..keys {
        if layout.has_only_runs() && row > 0 {
            let bytes = vec![row as u8; layout.row_bytes()];
            rows.push_runs(&bytes, EventTime::saturating(row as u64 + 5));
        } else {
            rows.push_absent();
        }
    }
    rows
}

fn response_to(request: &NodeFetchRequest, is_read: [bool; 2]) -> NodeFetchResponse {
    let is_key_read = |index: &u16| is_read[request.shard_indexes.binary_search(index).unwrap()];
    let groups =
        request.fetch.groups.iter().zip(request.selection.key_indexes()).map(|(group, keys)| {
            let keys: Vec<u32> = keys
                .iter()
                .copied()
                .filter(|key| is_key_read(&group.shard_indexes[*key as usize]))
                .collect();
            let views = group.views.iter().map(|layout| rows(layout, keys.len()));
            EntityRows { views: views.collect(), keys }
        });
    let shard = |is_read, coverage, staleness| ShardReadStatus {
        is_read,
        coverage,
        staleness,
        staleness_by_origin: vec![
            (RegionId(2), staleness),
            (RegionId(3), Some(Duration::from_secs(7))),
        ],
    };
    NodeFetchResponse {
        rows: NodeRows { groups: groups.collect() },
        shards: vec![
            shard(is_read[0], TokenCoverage::NotYet, Some(Duration::from_micros(9))),
            shard(is_read[1], TokenCoverage::Lost, None),
        ],
        token: token(&[40, 60]),
    }
}

#[test]
fn request_survives_encoding() {
    let request = sample_request();
    let bytes = encode_request(&request, CLUSTER);
    let decoded_request = decode_request(&bytes, CLUSTER, &layouts(&[1, 2, 3])).unwrap();
    let fetch = &decoded_request.request.fetch;
    assert_eq!((fetch.project, fetch.revision), (ProjectId(5), Revision(8)));
    assert_eq!(fetch.trace, self::fetch().trace);
    assert_eq!(fetch.shards, [ShardId(40), ShardId(60)]);
    assert_eq!(
        decoded_request.request.token,
        token(&[40]),
        "the token has only the requested shards"
    );
    assert_eq!(decoded_request.request.token_wait, request.token_wait);
    assert_eq!(decoded_request.known_views, [vec![true, true], vec![true]]);
    let sent = &request.fetch.groups[0];
    let received = &fetch.groups[0];
    assert_eq!((received.entity, &received.views), (sent.entity, &sent.views));
    assert_eq!(received.shard_indexes, [0, 1, 0]);
    for (index, key) in [0, 2, 3].into_iter().enumerate() {
        assert_eq!(received.keys.get(index), sent.keys.get(key));
        assert_eq!(received.hashes[index], sent.hashes[key]);
    }
    assert_eq!(fetch.groups[1].shard_indexes, [1]);
}

#[test]
fn response_survives_encoding_for_any_set_of_read_shards() {
    let request = sample_request();
    let known_views = [vec![true, true], vec![true]];
    for is_read in [[true, true], [true, false], [false, true], [false, false]] {
        let response = response_to(&request, is_read);
        let bytes = encode_response(&response, &known_views, CLUSTER);
        let read = decode_response(&bytes, &request, CLUSTER).unwrap();
        assert_eq!(read, DecodedResponse::Rows(response));
        let DecodedResponse::Rows(read) = read else { unreachable!() };
        assert!(read.rows.matches_request(&request.fetch));
    }
}

#[test]
fn values_are_unavailable_if_the_callee_does_not_know_the_schema() {
    let request = sample_request();
    let bytes = encode_request(&request, CLUSTER);
    let decoded_request = decode_request(&bytes, CLUSTER, &layouts(&[2, 3])).unwrap();
    assert_eq!(decoded_request.known_views, [vec![false, true], vec![true]]);
    let response = response_to(&decoded_request.request, [true, true]);
    let bytes = encode_response(&response, &decoded_request.known_views, CLUSTER);
    let DecodedResponse::Rows(read) = decode_response(&bytes, &request, CLUSTER).unwrap() else {
        panic!("expected rows");
    };
    assert!(read.rows.matches_request(&request.fetch));
    let unavailable = (0..3).map(|row| (row, ExceptionalRow::Unavailable));
    let unavailable: Vec<_> = unavailable.collect();
    assert_eq!(read.rows.groups[0].views[0].exceptional_rows(), unavailable);
    assert_eq!(read.rows.groups[0].views[1], response.rows.groups[0].views[0]);
    assert_eq!(read.rows.shards_with_unavailable_rows(&request.fetch), [0, 2]);
}

#[test]
fn rows_larger_than_a_message_are_reported_as_too_large() {
    let request = sample_request();
    let mut large = response_to(&request, [true, true]);
    let layout = Arc::clone(large.rows.groups[1].views[0].layout());
    let row = vec![1; layout.row_bytes()];
    let mut rows = StagedRows::with_capacity(layout, 0);
    for _ in 0..MESSAGE_BYTES / 16 + 1 {
        rows.push_runs(&row, EventTime::default());
    }
    large.rows.groups[1].views[0] = rows;
    let bytes = encode_response(&large, &[vec![true, true], vec![true]], CLUSTER);
    assert!(bytes.len() < 64);
    assert_eq!(decode_response(&bytes, &request, CLUSTER), Ok(DecodedResponse::TooLarge));
}

#[test]
fn changed_or_truncated_messages_are_rejected() {
    let node_fetch_request = sample_request();
    let request = encode_request(&node_fetch_request, CLUSTER);
    let known_views = [vec![true, true], vec![true]];
    let response =
        encode_response(&response_to(&node_fetch_request, [true, true]), &known_views, CLUSTER);
    let layouts = layouts(&[1, 2, 3]);
    check_rejects_changes(&request, |bytes| decode_request(bytes, CLUSTER, &layouts).is_ok());
    check_rejects_changes(&response, |bytes| {
        decode_response(bytes, &node_fetch_request, CLUSTER).is_ok()
    });
}

/// Checks that `can_read` accepts the complete bytes, and no truncated or changed ones.
fn check_rejects_changes(bytes: &Bytes, can_read: impl Fn(&[u8]) -> bool) {
    assert!(can_read(bytes));
    for index in 0..bytes.len() {
        assert!(!can_read(&bytes[..index]), "truncated to {index}");
        for bit in 0..8 {
            let mut damaged = bytes.to_vec();
            damaged[index] ^= 1 << bit;
            assert!(!can_read(&damaged), "bit {bit} of byte {index}");
        }
    }
}

/// A faulty sender may compute a valid checksum over invalid bytes; the reader must not panic.
#[test]
fn invalid_bytes_with_a_valid_checksum_never_panic() {
    let node_fetch_request = sample_request();
    let request = encode_request(&node_fetch_request, CLUSTER);
    let known_views = [vec![true, true], vec![true]];
    let response =
        encode_response(&response_to(&node_fetch_request, [true, true]), &known_views, CLUSTER);
    let layouts = layouts(&[1, 2, 3]);
    for bytes in [&request, &response] {
        for index in HEADER_BYTES..bytes.len() {
            for byte in [0, 1, 0x7f, 0xff] {
                let mut damaged = bytes.to_vec();
                damaged[index] = byte;
                let damaged = finish_message(damaged);
                let _ = decode_request(&damaged, CLUSTER, &layouts);
                if let Ok(DecodedResponse::Rows(read)) =
                    decode_response(&damaged, &node_fetch_request, CLUSTER)
                {
                    assert!(read.rows.matches_request(&node_fetch_request.fetch), "byte {index}");
                }
            }
        }
    }
}

#[test]
fn damaged_messages_with_a_valid_checksum_are_decoded_or_rejected() {
    let asked = sample_request();
    let request = encode_request(&asked, CLUSTER);
    let cache = layouts(&[1, 2, 3]);
    let known_views = [vec![true, true], vec![true]];
    let response = response_to(&asked, [true, true]);
    let response = encode_response(&response, &known_views, CLUSTER);
    proptest!(ProptestConfig::with_cases(10_000), |(changes: [(Index, u8); 2])| {
        drop(decode_request(&damage_payload(&request, &changes), CLUSTER, &cache));
        let response = damage_payload(&response, &changes);
        if let Ok(DecodedResponse::Rows(read)) = decode_response(&response, &asked, CLUSTER) {
            assert!(read.rows.matches_request(&asked.fetch), "rows for other keys");
        }
    });
}
