//! Tests that only rows that match the request are used.

use super::*;
use proto::{
    id::{FeatureId, RowSetId, SchemaVersion},
    schema::{Column, RowSchema},
    time::EventTime,
};

/// Two groups: three keys in the shards 7, 9 and 7, and one key in shard 9.
fn fetch() -> FetchRequest {
    let columns = vec![Column::new("int64".parse().unwrap())];
    let schema = Arc::new(RowSchema::new(RowSetId(1), SchemaVersion(1), columns));
    let layout = Arc::new(RowLayout::new(schema, [FeatureId(0)]));
    let group = |entity, shard_indexes: &[u16]| {
        let mut keys = KeyBatch::default();
        for number in 0..shard_indexes.len() as i64 {
            let mut key = EntityKey::new();
            key.push_number(number).unwrap();
            keys.push(&key);
        }
        EntityRead {
            entity: EntityId(entity),
            keys,
            hashes: vec![KeyHash(0); shard_indexes.len()],
            shard_indexes: shard_indexes.to_vec(),
            views: vec![Arc::clone(&layout)],
        }
    };
    FetchRequest {
        project: ProjectId(1),
        revision: Revision(1),
        shards: vec![ShardId(7), ShardId(9)],
        groups: vec![group(1, &[0, 1, 0]), group(2, &[1])],
        token: Bytes::new(),
        max_staleness: None,
        deadline: Deadline(0),
        memory: LookupMemory::default(),
        trace: None,
        replacement_ages: Vec::new(),
        needs_all_rows: false,
        time: Default::default(),
    }
}

/// Rows whose value and event time are the number of their key.
fn rows(fetch: &FetchRequest, group: usize, keys: &[u32]) -> EntityRows {
    let layout = Arc::clone(&fetch.groups[group].views[0]);
    let mut staging = StagedRows::with_capacity(layout, keys.len());
    for key in keys {
        staging.push_runs(&u64::from(*key).to_le_bytes(), EventTime::saturating(u64::from(*key)));
    }
    EntityRows { keys: keys.to_vec(), views: vec![staging] }
}

fn new_node_rows(fetch: &FetchRequest, first: &[u32], second: &[u32]) -> NodeRows {
    NodeRows { groups: vec![rows(fetch, 0, first), rows(fetch, 1, second)] }
}

#[test]
fn rows_of_different_keys_are_kept() {
    let fetch = fetch();
    let both = vec![new_node_rows(&fetch, &[1], &[0]), new_node_rows(&fetch, &[0, 2], &[])];
    assert_eq!(validate_rows(both.clone(), &fetch), both);
}

#[test]
fn rows_of_wrong_shape_are_dropped() {
    let fetch = fetch();
    let valid_rows = new_node_rows(&fetch, &[0, 2], &[]);
    let mut invalid_rows = Vec::new();
    let mut add_damaged = |damage: &dyn Fn(&mut NodeRows)| {
        let mut damaged_rows = valid_rows.clone();
        damage(&mut damaged_rows);
        invalid_rows.push(damaged_rows);
    };
    add_damaged(&|part| part.groups.truncate(1));
    add_damaged(&|part| part.groups[0].keys = vec![2, 0]);
    add_damaged(&|part| part.groups[0].keys = vec![0, 0]);
    add_damaged(&|part| part.groups[0].keys = vec![0, 3]);
    add_damaged(&|part| part.groups[0].keys = vec![0]);
    add_damaged(&|part| part.groups[0].views.clear());
    add_damaged(&|part| part.groups[0].views[0].push_absent());
    for damaged_rows in invalid_rows {
        assert_eq!(validate_rows(vec![damaged_rows], &fetch), []);
    }
}

#[test]
fn rows_that_repeat_a_key_are_dropped() {
    let fetch = fetch();
    let rows_of_two_nodes =
        vec![new_node_rows(&fetch, &[0], &[]), new_node_rows(&fetch, &[0, 2], &[0])];
    let rows = validate_rows(rows_of_two_nodes, &fetch);
    assert_eq!(rows, [new_node_rows(&fetch, &[0], &[])]);
}

#[test]
fn retain_shards_removes_rows_of_other_shards() {
    let fetch = fetch();
    let mut rows = new_node_rows(&fetch, &[0, 1, 2], &[0]);
    rows.groups[0].views[0] = {
        let mut staging = StagedRows::with_capacity(Arc::clone(&fetch.groups[0].views[0]), 3);
        staging.push_absent();
        staging.push_runs(&5_u64.to_le_bytes(), EventTime::saturating(5));
        staging.push_unavailable();
        staging
    };
    assert_eq!(rows.shards_with_unavailable_rows(&fetch), [0]);
    let mut other = rows.clone();
    rows.retain_shards(&fetch, |index| index == 0);
    assert_eq!(rows.groups[0].keys, [0, 2]);
    let exceptions = [(0, ExceptionalRow::Absent), (1, ExceptionalRow::Unavailable)];
    assert_eq!(rows.groups[0].views[0].exceptional_rows(), exceptions);
    assert!(rows.groups[1].keys.is_empty() && rows.matches_request(&fetch));
    other.retain_shards(&fetch, |index| index == 1);
    assert_eq!(other.groups[0].keys, [1]);
    let staging = &other.groups[0].views[0];
    assert_eq!(staging.fixed_bytes(), 5_u64.to_le_bytes());
    assert_eq!(staging.times(), [EventTime::saturating(5)]);
    assert!(
        staging.exceptional_rows().is_empty()
            && other.shards_with_unavailable_rows(&fetch).is_empty()
    );
    assert_eq!(other.groups[1].keys, [0]);
}
