//! Writes the rows of a backup into this cluster. They are ordinary writes that retain their
//! versions, so they reach all replicas and all regions.

mod row_routing;
pub mod view_rows;

use async_trait::async_trait;
use bytes::Bytes;
use datapath::{
    deadline::Deadline,
    error::ApiError,
    routing::region_view::RegionView,
    write::{
        group::group,
        rows::RoutedRow,
        writer::{AckLevel, BatchKind, ShardWriter, WriteBatch},
    },
};
use futures::future::BoxFuture;
use metadata::{region_directory::RegionDirectory, registry_client::RegistryClient};
use peer::{Call, Handler, Mesh, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    codec::bytes_field,
    environment::{Clock, Entropy},
    id::{NodeId, ProjectId, RegionId},
    reason::ErrorReason,
    request::RequestId,
};
use registry::{Catalog, restore::RestoreProgress};
use replication::{deduplication::WriteReceipt, write::WriteOutcome};
use row_routing::{RoutedRows, route_rows};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// How long rows may take to become durable.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a call to another region may take; slightly longer than a write there.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(25);

/// Records for another region. Its response is the number of their rows.
#[derive(Serialize, Deserialize)]
pub struct ForwardedRecords {
    backup: String,
    #[serde(with = "bytes_field")]
    records: Bytes,
}

/// Writes rows of a backup. Clones share their state.
#[derive(Clone)]
pub struct RestoreWriter {
    /// Writes to the shards of this region.
    pub writer: Arc<dyn ShardWriter>,
    /// The registry, which has the definitions and the state of the restore.
    pub global: Arc<RegistryClient>,
    pub region: RegionView,
    /// The connections to nodes of other regions.
    pub mesh: Arc<Mesh>,
    /// The nodes of other regions.
    pub region_directory: RegionDirectory,
    pub clock: Arc<dyn Clock>,
    /// Creates request ids.
    pub entropy: Arc<dyn Entropy>,
}

impl RestoreWriter {
    /// Writes concatenated records of a backup, and returns the number of rows. Sends rows that
    /// this region does not hold to a region that does.
    pub fn write_records<'a>(
        &'a self,
        backup: &'a str,
        records: &'a Bytes,
    ) -> BoxFuture<'a, Result<u64, ApiError>> {
        Box::pin(async move {
            let routed_rows = self.route_records(backup, records)?;
            let copied = routed_rows.erasure_copies.write(self, &self.global.catalog()).await;
            copied.map_err(|error| ApiError::new(ErrorReason::NotReady, format!("{error:#}")))?;
            let mut rows = routed_rows.skipped;
            for (region, records) in routed_rows.other_regions {
                rows += self.send_to_region(region, backup, records.freeze()).await?;
            }
            Ok(rows + self.write_rows(routed_rows.own_region).await?)
        })
    }

    fn route_records(&self, backup: &str, records: &Bytes) -> Result<RoutedRows, ApiError> {
        let catalog = self.global.catalog();
        let progress = find_restore(&catalog, backup)?;
        route_rows(records, &catalog, progress, self.region.id())
            .map_err(|error| ApiError::new(ErrorReason::InvalidRequest, error.to_string()))
    }

    async fn send_to_region(
        &self,
        region: RegionId,
        backup: &str,
        records: Bytes,
    ) -> Result<u64, ApiError> {
        let call = ForwardedRecords { backup: backup.to_owned(), records };
        let region_members = self.region_directory.members_of(region);
        let members =
            region_members.iter().flat_map(|region_members| region_members.members.values());
        let mut last_error = "this node knows none of its nodes yet".to_owned();
        for member in members.filter(|member| member.store.is_some()) {
            self.mesh.suggest_address(member.node, &member.addresses.peer);
            match self.mesh.call(member.node, &call, FORWARD_TIMEOUT).await {
                Ok(rows) => return Ok(rows),
                Err(error) => last_error = error.to_string(),
            }
        }
        let message = format!(
            "rows that only region {region} holds cannot be sent there: {last_error}; try again"
        );
        Err(ApiError::new(ErrorReason::NotReady, message))
    }

    /// Writes the rows, one project after the other.
    async fn write_rows(&self, rows: Vec<(ProjectId, RoutedRow)>) -> Result<u64, ApiError> {
        let count = rows.len() as u64;
        let mut remaining = rows;
        while let Some((project, _)) = remaining.first() {
            let project = *project;
            let (project_rows, others) =
                remaining.into_iter().partition(|(row_project, _)| *row_project == project);
            remaining = others;
            self.write_project(
                project,
                project_rows.into_iter().map(|(_, row)| row).collect(),
                BatchKind::Request,
            )
            .await?;
        }
        Ok(count)
    }

    async fn write_project(
        &self,
        project: ProjectId,
        rows: Vec<RoutedRow>,
        kind: BatchKind,
    ) -> Result<(), ApiError> {
        let now = self.clock.now();
        let batch = WriteBatch {
            project,
            revision: self.global.catalog().revision(),
            id: RequestId::from_parts(now.wall_millis(), self.entropy.bits()),
            ack: AckLevel::Region,
            token: Bytes::new(),
            value_region: self.region.id(),
            deadline: Deadline(now.monotonic_micros() + WRITE_TIMEOUT.as_micros() as u64),
            trace: None,
            kind,
            parts: group(rows),
        };
        let outcome = self.writer.write(Arc::new(batch)).await;
        outcome.parts.into_iter().try_for_each(check_outcome)
    }
}

/// Checks that all rows are durable. If not, the caller sends them again, which is safe because a
/// restored row can be written twice.
fn check_outcome(part: WriteOutcome) -> Result<(), ApiError> {
    match part {
        WriteOutcome::Written { receipt: WriteReceipt { outcome, .. }, .. } => {
            match outcome.rejected.into_iter().next() {
                Some(rejection) => Err(rejection.error.into()),
                None => Ok(()),
            }
        }
        WriteOutcome::Refused { error, retry_after } => {
            Err(ApiError { retry_after, ..error.into() })
        }
        WriteOutcome::Unknown => {
            let message = "restored rows were not durable in time; send them again";
            Err(ApiError::new(ErrorReason::Deadline, message))
        }
    }
}

fn find_restore<'a>(catalog: &'a Catalog, backup: &str) -> Result<&'a RestoreProgress, ApiError> {
    let progress = catalog.registry().restore_progress.as_deref();
    progress
        .filter(|progress| progress.source.id == backup && progress.has_definitions())
        .ok_or_else(|| {
            let message =
                "this node knows no running restore of this backup; start one with `atoll restore`";
            ApiError::new(ErrorReason::NotReady, message)
        })
}

/// Writes rows that other regions send because only this region holds them.
pub struct RestoreHandler(pub RestoreWriter);

impl Call for ForwardedRecords {
    const NUMBER: u8 = 35;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = u64;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ForwardedRecords> for RestoreHandler {
    async fn call(
        &self,
        _: NodeId,
        ForwardedRecords { backup, records }: ForwardedRecords,
    ) -> Result<u64, PeerHandlerError> {
        let to_peer_error = |error: ApiError| PeerHandlerError(error.message);

        let routed_rows = self.0.route_records(&backup, &records).map_err(to_peer_error)?;
        if !routed_rows.other_regions.is_empty() {
            return Err(PeerHandlerError("this region does not hold the rows either".into()));
        }
        let written = self.0.write_rows(routed_rows.own_region).await;
        Ok(written.map_err(to_peer_error)? + routed_rows.skipped)
    }
}
