//! Answers the gateway's queries about the cluster, which it serves over gRPC and HTTP.

use super::{
    erasures::ErasureHandler, history::HistoryHandler, lag::LagHandler, regions::RegionHandler,
    status::StatusHandler,
};
use datapath::{
    deadline::Deadline,
    error::ApiError,
    write::{backfill::BackfillBatch, erase::ListEntries},
};
use gateway::cluster::{ClusterBackend, ErasureRetention, SettledErasure};
use proto::id::ResidencyId;
use std::{collections::BTreeSet, sync::Arc};
use wire::v1;

/// Passes each query to the handler of its subject.
pub struct ClusterQueries {
    pub status: Arc<StatusHandler>,
    pub lag: Arc<LagHandler>,
    pub regions: Arc<RegionHandler>,
    pub history: Arc<HistoryHandler>,
    pub erasures: Arc<ErasureHandler>,
}

#[tonic::async_trait]
impl ClusterBackend for ClusterQueries {
    fn identity(&self) -> Result<v1::ClusterIdentity, ApiError> {
        self.status.identity()
    }

    async fn status(&self, _: v1::StatusRequest) -> Result<v1::StatusResponse, ApiError> {
        self.status.report_status().await
    }

    async fn shards(&self, request: v1::ShardsRequest) -> Result<v1::ShardsResponse, ApiError> {
        Ok(self.status.report_shards(request).await)
    }

    async fn lag(&self, _: v1::LagRequest) -> Result<v1::LagResponse, ApiError> {
        Ok(self.lag.report_lag().await)
    }

    fn regions(&self) -> Result<v1::ListRegionsResponse, ApiError> {
        Ok(self.regions.all_regions())
    }

    async fn backfill(&self, batch: BackfillBatch) -> Result<proto::request::RowSummary, ApiError> {
        self.history.add_to_history(batch).await
    }

    async fn settle_erasure(
        &self,
        entries: ListEntries,
        regions: &[String],
        deadline: Deadline,
    ) -> SettledErasure {
        self.erasures.wait_for_erasure(entries, regions, deadline).await
    }

    fn erasure_retention(&self, residencies: &BTreeSet<ResidencyId>) -> Vec<ErasureRetention> {
        self.erasures.list_retentions(residencies)
    }
}
