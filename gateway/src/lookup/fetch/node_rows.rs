//! The rows that one node returned, and the check that they match the request. Rows of the wrong
//! shape must never lead to wrong values.

use super::{EntityRead, FetchRequest};
use crate::lookup::staging::{ExceptionalRow, StagedRows};

/// The rows from one node. They are complete for each shard that the node answered.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeRows {
    /// For each group of the request, the rows that this node returned.
    pub groups: Vec<EntityRows>,
}

/// The rows of some keys of one group, in all its views.
#[derive(Debug, Clone, PartialEq)]
pub struct EntityRows {
    /// The indexes of the keys in the group, in ascending order.
    pub keys: Vec<u32>,
    /// For each view of the group, one row per key.
    pub views: Vec<StagedRows>,
}

impl NodeRows {
    /// Removes the rows of some shards. `should_retain` receives the index of a shard in
    /// [`FetchRequest::shards`], and returns whether its rows stay.
    pub fn retain_shards(
        &mut self,
        request: &FetchRequest,
        mut should_retain: impl FnMut(u16) -> bool,
    ) {
        for (rows, group) in self.groups.iter_mut().zip(&request.groups) {
            let mut is_retained = |key: &u32| should_retain(group.shard_indexes[*key as usize]);
            if rows.keys.iter().all(&mut is_retained) {
                continue;
            }
            let flags_by_row: Vec<bool> = rows.keys.iter().map(is_retained).collect();
            let mut remaining_flags = flags_by_row.iter();
            rows.keys
                .retain(|_| *remaining_flags.next().expect("one for each key"));
            for staging in &mut rows.views {
                staging.retain_rows(&flags_by_row);
            }
        }
    }

    /// Returns the indexes of the shards in which at least one row could not be read.
    #[must_use]
    pub fn shards_with_unavailable_rows(&self, request: &FetchRequest) -> Vec<u16> {
        let mut shard_indexes = Vec::new();
        for (rows, group) in self.groups.iter().zip(&request.groups) {
            let exceptions = rows.views.iter().flat_map(StagedRows::exceptional_rows);
            let unavailable = exceptions
                .filter(|(_, exception)| *exception == ExceptionalRow::Unavailable)
                .map(|(row, _)| group.shard_indexes[rows.keys[*row as usize] as usize]);
            shard_indexes.extend(unavailable);
        }
        shard_indexes.sort_unstable();
        shard_indexes.dedup();
        shard_indexes
    }

    /// Returns whether the shape of these rows matches `request`. It does not check their content.
    #[must_use]
    pub fn matches_request(&self, request: &FetchRequest) -> bool {
        self.groups.len() == request.groups.len()
            && self
                .groups
                .iter()
                .zip(&request.groups)
                .all(|(rows, group)| rows.matches_group(group))
    }
}

impl EntityRows {
    fn matches_group(&self, group: &EntityRead) -> bool {
        let is_in_group = |key: &u32| (*key as usize) < group.keys.len();
        self.keys.is_sorted_by(|a, b| a < b)
            && self.keys.last().is_none_or(is_in_group)
            && self.views.len() == group.views.len()
            && self
                .views
                .iter()
                .zip(&group.views)
                .all(|(staging, layout)| {
                    staging.layout() == layout && staging.row_count() == self.keys.len()
                })
    }
}

/// The rows that match the request, and the keys without a row.
#[derive(Debug)]
pub struct ValidatedRows {
    pub node_rows: Vec<NodeRows>,
    pub missing_keys: Vec<Vec<u32>>,
}

/// Drops the rows of a node if they do not match the request or repeat a key of another node.
pub fn validate_rows(mut node_rows: Vec<NodeRows>, fetch: &FetchRequest) -> ValidatedRows {
    let mut received: Vec<Vec<bool>> = fetch
        .groups
        .iter()
        .map(|group| vec![false; group.keys.len()])
        .collect();
    node_rows.retain(|rows| {
        let is_valid = rows.matches_request(fetch) && has_only_new_keys(rows, &received);
        if is_valid {
            mark_received(rows, &mut received);
        } else {
            tracing::error!("dropped the rows of a replica because they do not match the request");
        }
        is_valid
    });
    let missing_keys = received
        .iter()
        .map(|received_keys| find_missing(received_keys))
        .collect();
    ValidatedRows {
        node_rows,
        missing_keys,
    }
}

fn has_only_new_keys(node_rows: &NodeRows, received: &[Vec<bool>]) -> bool {
    let mut groups = node_rows.groups.iter().zip(received);
    groups.all(|(rows, received_keys)| !rows.keys.iter().any(|key| received_keys[*key as usize]))
}

fn mark_received(node_rows: &NodeRows, received: &mut [Vec<bool>]) {
    for (rows, received_keys) in node_rows.groups.iter().zip(received) {
        rows.keys
            .iter()
            .for_each(|key| received_keys[*key as usize] = true);
    }
}

fn find_missing(received: &[bool]) -> Vec<u32> {
    let missing = received
        .iter()
        .zip(0..)
        .filter(|(is_received, _)| !**is_received);
    missing.map(|(_, key)| key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        environment::Deadline,
        lookup::{fetch::KeyBatch, layout::RowLayout},
    };
    use proto::{
        id::{EntityId, FeatureId, ProjectId, Revision, SchemaVersion, ShardId, ViewId},
        key::{EntityKey, KeyHash},
        schema::{Column, RowSchema},
        time::EventTime,
    };
    use std::sync::Arc;

    /// Two groups: three keys in the shards 7, 9 and 7, and one key in shard 9.
    fn fetch() -> FetchRequest {
        let columns = vec![Column::new("int64".parse().unwrap())];
        let schema = Arc::new(RowSchema::new(ViewId(1), SchemaVersion(1), columns));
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
            token: bytes::Bytes::new(),
            max_staleness: None,
            deadline: Deadline(0),
            trace: None,
        }
    }

    /// Rows whose value and event time are the number of their key.
    fn rows(fetch: &FetchRequest, group: usize, keys: &[u32]) -> EntityRows {
        let layout = Arc::clone(&fetch.groups[group].views[0]);
        let mut staging = StagedRows::with_capacity(layout, keys.len());
        for key in keys {
            staging.push_runs(
                &u64::from(*key).to_le_bytes(),
                EventTime::saturating(u64::from(*key)),
            );
        }
        EntityRows {
            keys: keys.to_vec(),
            views: vec![staging],
        }
    }

    fn new_node_rows(fetch: &FetchRequest, first: &[u32], second: &[u32]) -> NodeRows {
        NodeRows {
            groups: vec![rows(fetch, 0, first), rows(fetch, 1, second)],
        }
    }

    #[test]
    fn keys_that_no_node_returned_are_missing() {
        let fetch = fetch();
        let rows = validate_rows(vec![new_node_rows(&fetch, &[0, 2], &[])], &fetch);
        assert_eq!(rows.node_rows.len(), 1);
        assert_eq!(rows.missing_keys, [vec![1], vec![0]]);
        let both = vec![
            new_node_rows(&fetch, &[1], &[0]),
            new_node_rows(&fetch, &[0, 2], &[]),
        ];
        assert_eq!(
            validate_rows(both, &fetch).missing_keys,
            [vec![], Vec::<u32>::new()]
        );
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
            let rows = validate_rows(vec![damaged_rows], &fetch);
            assert!(rows.node_rows.is_empty());
            assert_eq!(rows.missing_keys, [vec![0, 1, 2], vec![0]]);
        }
    }

    #[test]
    fn rows_that_repeat_a_key_are_dropped() {
        let fetch = fetch();
        let rows_of_two_nodes = vec![
            new_node_rows(&fetch, &[0], &[]),
            new_node_rows(&fetch, &[0, 2], &[0]),
        ];
        let rows = validate_rows(rows_of_two_nodes, &fetch);
        assert_eq!(rows.node_rows, [new_node_rows(&fetch, &[0], &[])]);
        assert_eq!(rows.missing_keys, [vec![1, 2], vec![0]]);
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
        let exceptions = [
            (0, ExceptionalRow::Absent),
            (1, ExceptionalRow::Unavailable),
        ];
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
}
