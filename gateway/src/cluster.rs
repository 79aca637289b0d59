//! The interface through which the gateway forwards calls about the cluster: its nodes, and where
//! its shards are.

pub mod json;
pub mod lag_json;

use async_trait::async_trait;
use datapath::{
    deadline::Deadline,
    error::ApiError,
    write::{backfill::BackfillBatch, erase::ListEntries},
};
use proto::{id::ResidencyId, request::RowSummary};
use std::{collections::BTreeSet, time::Duration};
use wire::v1;

/// Answers calls about the cluster.
#[async_trait]
pub trait ClusterBackend: Send + Sync {
    /// Names the cluster and this region.
    fn identity(&self) -> Result<v1::ClusterIdentity, ApiError>;

    /// Reports on regions, nodes and Raft groups, and which data could still be lost.
    async fn status(&self, request: v1::StatusRequest) -> Result<v1::StatusResponse, ApiError>;
    /// Returns the shard map of the region.
    async fn shards(&self, request: v1::ShardsRequest) -> Result<v1::ShardsResponse, ApiError>;
    /// Lists the regions of the cluster, and their gateways as far as they are known.
    fn regions(&self) -> Result<v1::ListRegionsResponse, ApiError>;
    /// Reports how stale reads can be, by the region that accepted the writes.
    async fn lag(&self, request: v1::LagRequest) -> Result<v1::LagResponse, ApiError>;
    /// Lists the regions that hold or cache views with these residencies, and how long bytes of
    /// erased rows can remain in their files.
    fn erasure_retention(&self, residencies: &BTreeSet<ResidencyId>) -> Vec<ErasureRetention>;
    /// Waits until these regions, which have the entries of an erasure list, have removed the rows of their keys, and
    /// until the history has the entries. It returns by the deadline.
    async fn settle_erasure(
        &self,
        entries: ListEntries,
        regions: &[String],
        deadline: Deadline,
    ) -> SettledErasure;

    /// Adds past changes to the region's history, and returns when its tables have them. Counts the
    /// rows that it left out because their keys were erased.
    async fn backfill(&self, batch: BackfillBatch) -> Result<RowSummary, ApiError>;
}

/// How long bytes of erased rows can remain in a region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasureRetention {
    pub region: String,
    /// How long they remain on the disks of the region's nodes.
    pub disk_retention: Duration,
    /// How long they remain in the topics of the region's Kafka cluster, if it has one.
    pub topic_retention: Option<Duration>,
    /// How long they remain in the region's history, if it has one.
    pub history_retention: Option<Duration>,
    /// Set if the region holds no rows of these views itself: how long its cache can still return
    /// rows of other regions.
    pub cache_retention: Option<Duration>,
}

/// What was known about an erasure when its receipt was issued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettledErasure {
    /// The regions in which lookups no longer return the rows.
    pub confirmed: Vec<String>,
    pub is_archived: bool,
}
