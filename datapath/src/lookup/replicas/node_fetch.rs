//! The part of a fetch that one node answers, and the replicas in this process that answer it.

use crate::lookup::{
    fetch::{EntityRead, FetchRequest, NodeRows},
    replicas::replica_status::ReplicaStatusMap,
};
use async_trait::async_trait;
use proto::{
    id::{RegionId, ShardId},
    token::ConsistencyToken,
};
use registry::Catalog;
use replication::token::TokenCoverage;
use std::{sync::Arc, time::Duration};

/// The replicas in this process.
#[async_trait]
pub trait LocalReplicas: Send + Sync {
    /// Their current status.
    fn replica_statuses(&self) -> Arc<ReplicaStatusMap>;

    /// The newest definitions that this node knows.
    fn catalog(&self) -> Arc<Catalog>;

    /// Answers from memory. Returns `None` if a row must be read from the disk, or if a shard was reset meanwhile.
    fn fetch_cached(&self, request: &NodeFetchRequest) -> Option<NodeFetchResponse>;

    /// Answers when the shards cover the token, or when the request's waiting time has passed.
    async fn fetch(&self, request: &NodeFetchRequest) -> NodeFetchResponse;
}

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
    pub fn all(fetch: &Arc<FetchRequest>, token: &ConsistencyToken, token_wait: Duration) -> Self {
        let shard_indexes = (0..).zip(&fetch.shards).map(|(index, _)| index).collect();
        Self::new(fetch, shard_indexes, token, token_wait)
    }

    pub fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.shard_indexes.iter().map(|index| self.fetch.shards[usize::from(*index)])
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
    let shards: std::collections::BTreeSet<ShardId> =
        shard_indexes.iter().map(|index| fetch.shards[usize::from(*index)]).collect();
    for (stream, position) in token.streams().filter(|(stream, _)| shards.contains(&stream.shard)) {
        filtered.advance(stream, position, token.hlc());
    }
    filtered
}

/// The keys of a fetch that are to be read: their indexes in each group, in ascending order.
pub struct KeySelection(Vec<Vec<u32>>);

impl KeySelection {
    /// Selects the keys in some shards. `is_selected` receives a shard's index in the fetch.
    pub fn from_shards(fetch: &FetchRequest, is_selected: impl Fn(u16) -> bool) -> Self {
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
