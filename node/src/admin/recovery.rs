//! Implements `atoll recover`, with which an operator accepts the loss of shards or of a Raft group's majority.

mod lost_group;
pub mod lost_shards;
mod source_pauses;
pub mod stream_losses;

use super::status::replica_positions::PositionCollector;
use crate::node::Node;
use datapath::error::ApiError;
use gateway::admin::{AdminCallHandler, AdminContext};
use std::sync::Arc;
use wire::v1;

/// Recovers shards and Raft groups that cannot recover by themselves.
pub struct RecoveryHandler {
    pub node: Arc<Node>,
    pub position_collector: PositionCollector,
}

impl AdminCallHandler<v1::RecoverRequest> for RecoveryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RecoverRequest,
    ) -> Result<v1::RecoverResponse, ApiError> {
        let v1::RecoverRequest { region, shards, group, accept_loss_of, .. } = &request;
        let mode = if accept_loss_of.is_empty() { "dry run" } else { "accepting data loss" };
        if group.is_empty() {
            context.note.write(format!("region {region}, shards {shards:?}, {mode}"));
            self.recover_shards(&request).await
        } else {
            context.note.write(format!("group {group}, {mode}"));
            self.recover_group(&request).await
        }
    }
}
