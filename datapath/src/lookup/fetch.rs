//! Step 3 of a lookup: reads the rows from replicas.
//!
//! The gateway says which rows it needs and which shards have them. The [`ReplicaReader`] chooses
//! the replicas, sends hedged requests, and waits until a replica satisfies the consistency token.

use super::staging::{ExceptionalRow, RowLayout, StagedRows};
use crate::{
    admission::LookupMemory,
    deadline::{Deadline, MonotonicInstant},
    trace::TraceContext,
};
use async_trait::async_trait;
use bytes::Bytes;
use proto::{
    id::{EntityId, NodeId, ProjectId, Revision, RowSetId, ShardId},
    key::{EntityKey, KeyHash},
    reason::RequestError,
    time::EventTime,
    token::ConsistencyToken,
};
use std::{sync::Arc, time::Duration};

/// Reads rows from replicas.
#[async_trait]
pub trait ReplicaReader: Send + Sync {
    /// Reads the rows and returns those that arrived by the deadline. A shard that fails does not
    /// fail the call. The call fails only if the request itself is invalid, so that no other
    /// replica and no retry would help.
    async fn request(&self, fetch: Arc<FetchRequest>) -> Result<FetchResponse, RequestError>;
}

/// The rows that one lookup reads.
#[derive(Debug, Clone)]
pub struct FetchRequest {
    pub project: ProjectId,
    /// The revision of the plan.
    pub revision: Revision,
    /// The shards to read, each once. All rows of a shard are read at the same applied position.
    pub shards: Vec<ShardId>,
    /// The rows to read, grouped by entity and residency.
    pub groups: Vec<EntityRead>,
    /// The gateway's clock: where the windows of aggregate views end.
    pub time: EventTime,
    /// The consistency token that the response must satisfy; empty if there is none.
    pub token: Bytes,
    /// The staleness limit.
    pub max_staleness: Option<Duration>,
    /// For each view that was replaced, how long ago that became complete. A replica that is staler may lack
    /// some of its rows. Only the gateway of the lookup checks that.
    pub replacement_ages: Vec<(RowSetId, Duration)>,
    /// Whether the lookup fails without all rows, so that it is worth retrying until the deadline.
    /// Only the gateway of the lookup does that.
    pub needs_all_rows: bool,
    pub deadline: Deadline,
    pub trace: Option<TraceContext>,
    /// Counts the rows as they are read.
    pub memory: LookupMemory,
}

/// The memory that reading a row needs besides its values: its request to the store, its location and
/// its event time.
const READ_BYTES_PER_ROW: usize = 64;

impl FetchRequest {
    /// The memory that is known before the rows are read: their bytes of fixed width, once staged and
    /// once encoded.
    pub fn planned_bytes(&self) -> usize {
        let group_bytes = |group: &EntityRead| {
            let row_bytes = group.views.iter().map(|layout| {
                let aggregate_bytes = layout
                    .aggregates()
                    .map_or(0, |aggregates| READ_BYTES_PER_ROW + aggregates.query.bytes_per_key());
                let state_bytes = layout.columns().len();
                2 * layout.row_bytes() + state_bytes + READ_BYTES_PER_ROW + aggregate_bytes
            });
            group.keys.len() * row_bytes.sum::<usize>()
        };
        self.groups.iter().map(group_bytes).sum()
    }
}

/// Keys of one entity, and the views to read for each of them. All views have the same residency.
#[derive(Debug, Clone, PartialEq)]
pub struct EntityRead {
    pub entity: EntityId,
    /// The keys. Replicas refer to them by their indexes.
    pub keys: KeyBatch,
    /// The hashes of the keys. [`KeyHash::with_row_set`] derives the hash for a view.
    pub hashes: Vec<KeyHash>,
    /// The shard of each key, as an index into [`FetchRequest::shards`].
    pub shard_indexes: Vec<u16>,
    /// The views and their columns.
    pub views: Vec<Arc<RowLayout>>,
}

/// The result of the fetch step.
#[derive(Debug)]
pub struct FetchResponse {
    /// The rows that each node returned. No key is in more than one of them. The values of a key
    /// that is in none are unavailable.
    pub node_rows: Vec<NodeRows>,
    /// The shards that could not be read, and why.
    pub failed_shards: Vec<(ShardId, RequestError)>,
    /// Whether the token or the staleness limit was not satisfied by the deadline.
    pub is_stale: bool,
    /// For each origin region, a time of this gateway's monotonic clock: the response contains
    /// every write that the origin acknowledged before it. `None` if it is unknown.
    pub complete_as_of: Vec<(String, Option<MonotonicInstant>)>,
    /// The regions whose replicas supplied rows, this gateway's region first.
    pub regions: Vec<String>,
    /// Regions that may have written some of the data but are evacuated or lost. The response
    /// reports no staleness for them.
    pub excluded_regions: Vec<String>,
    /// What the request's token had seen, and what the rows reflect.
    pub token: ConsistencyToken,
    /// The requests to nodes.
    pub attempts: Vec<FetchAttemptProfile>,
}

/// One request to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchAttemptProfile {
    pub node: NodeId,
    /// The number of requested shards.
    pub shard_count: usize,
    /// Microseconds from the first request until this one was sent.
    pub sent_after_micros: u64,
    /// Microseconds until the node responded or the request failed. `None` if neither had happened
    /// when the lookup continued.
    pub elapsed_micros: Option<u64>,
    /// Whether the request was sent while another one was still running.
    pub is_hedge: bool,
    /// The number of shards for which the lookup used this node's rows.
    pub used_shard_count: usize,
}

/// Entity keys in their canonical encoding, concatenated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyBatch {
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

/// The space for a key. Most keys are shorter: numbers, ids or URLs.
const USUAL_KEY_BYTES: usize = 96;

impl KeyBatch {
    /// Creates an empty batch with capacity for `count` keys of usual size.
    pub fn with_capacity(count: usize) -> Self {
        Self { bytes: Vec::with_capacity(count * USUAL_KEY_BYTES), ends: Vec::with_capacity(count) }
    }

    #[inline]
    pub fn push(&mut self, key: &EntityKey) {
        self.push_canonical(key.as_bytes());
    }

    /// Adds a key that is already in its canonical encoding.
    #[inline]
    pub fn push_canonical(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.ends.push(u32::try_from(self.bytes.len()).expect("10,000 keys of 1 KiB fit"));
    }

    /// Returns the size of all keys together.
    pub fn total_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns whether the batch is empty.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the canonical encoding of the key with this index.
    ///
    /// # Panics
    /// If there are fewer keys.
    #[inline]
    pub fn get(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        &self.bytes[start as usize..self.ends[index] as usize]
    }

    /// Iterates over the canonical encodings in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|index| self.get(index))
    }
}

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
    /// The sum of [`StagedRows::unplanned_bytes`].
    pub fn unplanned_bytes(&self) -> usize {
        self.groups.iter().flat_map(|rows| &rows.views).map(StagedRows::unplanned_bytes).sum()
    }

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
            rows.keys.retain(|_| *remaining_flags.next().expect("one for each key"));
            for staging in &mut rows.views {
                staging.retain_rows(&flags_by_row);
            }
        }
    }

    /// Makes the rows of one view unavailable in some shards, whose indexes are in ascending order.
    pub fn withhold_view(&mut self, request: &FetchRequest, view: RowSetId, shard_indexes: &[u16]) {
        for (rows, group) in self.groups.iter_mut().zip(&request.groups) {
            let is_withheld = |row: usize| {
                shard_indexes.binary_search(&group.shard_indexes[rows.keys[row] as usize]).is_ok()
            };
            for (staged, layout) in rows.views.iter_mut().zip(&group.views) {
                if layout.row_set() == view {
                    staged.withhold_rows(is_withheld);
                }
            }
        }
    }

    /// Returns the indexes of the shards in which at least one row could not be read.
    pub fn shards_with_unavailable_rows(&self, request: &FetchRequest) -> Vec<u16> {
        let mut shard_indexes = Vec::new();
        for (rows, group) in self.groups.iter().zip(&request.groups) {
            let unavailable = rows
                .views
                .iter()
                .flat_map(StagedRows::exceptional_rows)
                .filter(|(_, exception)| *exception == ExceptionalRow::Unavailable)
                .map(|(row, _)| group.shard_indexes[rows.keys[*row as usize] as usize]);
            shard_indexes.extend(unavailable);
        }
        shard_indexes.sort_unstable();
        shard_indexes.dedup();
        shard_indexes
    }

    /// Returns whether the shape of these rows matches `request`. It does not check their content.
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
            && self.views.iter().zip(&group.views).all(|(staging, layout)| {
                staging.layout() == layout && staging.row_count() == self.keys.len()
            })
    }
}

/// Drops the rows of a node if they do not match the request or repeat a key of another node.
/// Rows of the wrong shape must never lead to wrong values.
pub(super) fn validate_rows(mut node_rows: Vec<NodeRows>, fetch: &FetchRequest) -> Vec<NodeRows> {
    let mut received: Vec<Vec<bool>> =
        fetch.groups.iter().map(|group| vec![false; group.keys.len()]).collect();
    node_rows.retain(|rows| {
        let is_valid = rows.matches_request(fetch) && has_only_new_keys(rows, &received);
        if is_valid {
            mark_received(rows, &mut received);
        } else {
            tracing::error!("dropped the rows of a replica because they do not match the request");
        }
        is_valid
    });
    node_rows
}

fn has_only_new_keys(node_rows: &NodeRows, received: &[Vec<bool>]) -> bool {
    node_rows
        .groups
        .iter()
        .zip(received)
        .all(|(rows, received_keys)| !rows.keys.iter().any(|key| received_keys[*key as usize]))
}

fn mark_received(node_rows: &NodeRows, received: &mut [Vec<bool>]) {
    for (rows, received_keys) in node_rows.groups.iter().zip(received) {
        rows.keys.iter().for_each(|key| received_keys[*key as usize] = true);
    }
}

#[cfg(test)]
mod tests;
