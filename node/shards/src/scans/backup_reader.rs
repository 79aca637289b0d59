//! Reads the parts of a backup. A part is all rows of one shard and residency at one log position,
//! including deletions. It comes from any node that holds them, in any region.
//!
//! Each part is one scan. The scan collects the locations of its rows at once and pins their
//! segments. So a backup never delays writes, compaction or the collection of tombstones.

use super::{
    PAGE_TIMEOUT, ScanHandler,
    codec::{ReplicaWatermarks, ShardScanRequest, ShardScanResponse},
};
use anyhow::bail;
use bytes::Bytes;
use datapath::{error::ApiError, routing::region_view::RegionView};
use futures::future::BoxFuture;
use metadata::{region_directory::RegionDirectory, registry_client::RegistryClient};
use peer::{Mesh, PeerCallError};
use proto::{
    id::{NodeId, Position, RegionId, ResidencyId, ShardId},
    reason::ErrorReason,
};
use std::sync::Arc;

const UNEXPECTED_RESPONSE: &str = "the node sent a response of an unexpected type";

/// Opens parts for backups.
#[derive(Clone)]
pub struct BackupReader {
    handler: Arc<ScanHandler>,
    region: RegionView,
    global: Arc<RegistryClient>,
    mesh: Arc<Mesh>,
    region_directory: RegionDirectory,
}

/// A part while it is read.
pub struct BackupPartReader {
    backup_reader: BackupReader,
    node: NodeId,
    session: u64,
    /// The region that the part is read from.
    pub region: RegionId,
    /// The position of that region's log at which the rows are read.
    pub applied: Position,
    /// The watermarks of all streams there, from before the scan began.
    pub watermarks: ReplicaWatermarks,
}

impl BackupReader {
    /// Creates a reader that uses `handler` if this node has the part, and otherwise calls other
    /// nodes over `mesh`.
    pub fn new(
        handler: Arc<ScanHandler>,
        region: RegionView,
        global: Arc<RegistryClient>,
        mesh: Arc<Mesh>,
        region_directory: RegionDirectory,
    ) -> Self {
        Self { handler, region, global, mesh, region_directory }
    }

    /// Opens a part on the first node that can read it. The primary of this region comes first if
    /// the region holds the part.
    pub fn open_part(
        &self,
        shard: ShardId,
        residency: ResidencyId,
    ) -> BoxFuture<'_, Result<BackupPartReader, ApiError>> {
        Box::pin(async move {
            let mut last_error = "this node knows no node that holds it".to_owned();
            for (region, node) in self.find_nodes(shard, residency) {
                match self.open_part_on(node, region, shard, residency).await {
                    Ok(part) => return Ok(part),
                    Err(error) => last_error = error.to_string(),
                }
            }
            let message = format!(
                "shard {shard} cannot be read now: {last_error}; retry this part from its beginning"
            );
            Err(ApiError::new(ErrorReason::NoPrimary, message))
        })
    }

    /// Finds the nodes that may have a part, in the order in which to try them, each with its
    /// region.
    fn find_nodes(&self, shard: ShardId, residency: ResidencyId) -> Vec<(RegionId, NodeId)> {
        let catalog = self.global.catalog();
        let regions = catalog.registry().residency_regions(residency);
        let own_region_id = self.region.id();
        let mut nodes = Vec::new();
        if regions.contains(&own_region_id) {
            let placement = self.region.placement();
            if let Some(config) = placement.shards.get(&shard) {
                let secondaries = config
                    .in_sync
                    .iter()
                    .map(|replica| replica.node)
                    .filter(|node| *node != config.primary.node);
                nodes.push((own_region_id, config.primary.node));
                nodes.extend(secondaries.map(|node| (own_region_id, node)));
            }
        }
        for region in regions.into_iter().filter(|region| *region != own_region_id) {
            let Some(region_members) = self.region_directory.members_of(region) else {
                continue;
            };
            let members = region_members.members.values();
            for member in members.filter(|member| member.store.is_some()) {
                self.mesh.suggest_address(member.node, &member.addresses.peer);
                nodes.push((region, member.node));
            }
        }
        nodes
    }

    async fn open_part_on(
        &self,
        node: NodeId,
        region: RegionId,
        shard: ShardId,
        residency: ResidencyId,
    ) -> anyhow::Result<BackupPartReader> {
        // The watermarks are read before the scan begins, so that the rows contain everything that
        // the watermarks cover.
        let watermarks =
            match self.send_request(node, ShardScanRequest::Watermarks { shard }).await? {
                ShardScanResponse::Watermarks(watermarks) => watermarks,
                ShardScanResponse::Failed(reason) => bail!(reason),
                ShardScanResponse::Opened { .. }
                | ShardScanResponse::Page(_)
                | ShardScanResponse::End => bail!(UNEXPECTED_RESPONSE),
            };
        let open = ShardScanRequest::OpenResidency { residency, shard };
        match self.send_request(node, open).await? {
            ShardScanResponse::Opened { session, applied } => Ok(BackupPartReader {
                backup_reader: self.clone(),
                node,
                session,
                region,
                applied,
                watermarks,
            }),
            ShardScanResponse::Failed(reason) => bail!(reason),
            ShardScanResponse::Watermarks(_)
            | ShardScanResponse::Page(_)
            | ShardScanResponse::End => bail!(UNEXPECTED_RESPONSE),
        }
    }

    async fn send_request(
        &self,
        node: NodeId,
        request: ShardScanRequest,
    ) -> Result<ShardScanResponse, PeerCallError> {
        if node == self.region.node_id() {
            return Ok(self.handler.handle(node, request).await);
        }
        self.mesh.call(node, &request, PAGE_TIMEOUT).await
    }
}

impl BackupPartReader {
    /// Returns the next page of records, or `None` at the end.
    pub fn next_page(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, ApiError>> {
        Box::pin(async move {
            let session = self.session;
            let reason = match self
                .backup_reader
                .send_request(self.node, ShardScanRequest::Next { session })
                .await
            {
                Ok(ShardScanResponse::Page(records)) => return Ok(Some(records)),
                Ok(ShardScanResponse::End) => return Ok(None),
                Ok(ShardScanResponse::Failed(reason)) => reason,
                Err(error) => error.to_string(),
                Ok(ShardScanResponse::Opened { .. } | ShardScanResponse::Watermarks(_)) => {
                    UNEXPECTED_RESPONSE.to_owned()
                }
            };
            let message =
                format!("reading the part ended early: {reason}; retry it from its beginning");
            Err(ApiError::new(ErrorReason::NotReady, message))
        })
    }
}
