//! Scans all rows of a view in one shard, for exports, copies to other regions and backups. The
//! shard may be on this node or on another one.
//!
//! A scan of another node's shard is a session on that node. The caller opens it and reads it page
//! by page. The session ends with the last page, or when it is idle for too long. Until then, the
//! log segments that it reads stay on disk.

mod backup_reader;
mod codec;
mod computed_rows;
mod handler;
mod region_copy;
mod snapshot_uploader;
pub mod stored_snapshot;

use crate::local_reads::LocalShardReader;
use async_trait::async_trait;
pub use backup_reader::{BackupPartReader, BackupReader};
use bytes::Bytes;
use codec::{ShardScanRequest, ShardScanResponse};
pub use computed_rows::FeatureScan;
use datapath::{
    error::ApiError,
    routing::region_view::RegionView,
    scan::{RecordStream, ViewScanner},
};
pub use handler::ScanHandler;
use peer::{Mesh, TrafficClass};
use proto::{
    id::{NodeId, Position, RowSetId, ShardId},
    reason::ErrorReason,
    schema::SchemaProvider,
};
pub use region_copy::RegionCopyFetcher;
use runtime::BlockingExecutor;
pub use snapshot_uploader::SnapshotUploader;
use std::{sync::Arc, time::Duration};
use store::Store;

/// The approximate size of a page. Each export has a few pages in memory.
const PAGE_BYTES: usize = 1 << 20;
/// How long another node may take to return one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Scans the shards of this region, on whichever node they are.
pub struct ShardScanner {
    store: Arc<Store>,
    reader: LocalShardReader,
    region: RegionView,
    mesh: Arc<Mesh>,
    blocking: BlockingExecutor,
}

impl ShardScanner {
    /// Creates a scanner that reads this node's `store` if `reader` reports the shard as readable,
    /// and otherwise scans other nodes.
    pub fn new(
        store: Arc<Store>,
        reader: LocalShardReader,
        region: RegionView,
        mesh: Arc<Mesh>,
        executor: BlockingExecutor,
    ) -> Self {
        Self { store, reader, region, mesh, blocking: executor }
    }

    /// The nodes that hold an in-sync replica of a shard, its primary first.
    fn in_sync_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        let placement = self.region.placement();
        let Some(config) = placement.shards.get(&shard) else {
            return Vec::new();
        };
        let primary = config.primary.node;
        let secondaries =
            config.in_sync.iter().map(|replica| replica.node).filter(|node| *node != primary);
        [primary].into_iter().chain(secondaries).collect()
    }

    async fn scan_local(&self, view: RowSetId, shard: ShardId) -> Option<LocalScan> {
        let readable = self.reader.begin_read(shard)?;
        let store = Arc::clone(&self.store);
        let scan = move || store.scan_row_set(shard, view);
        let scan = self.blocking.run(scan).await.ok()?;
        let catalog = self.reader.catalog();
        let now = self.reader.now();
        let scan = FeatureScan::new(scan, &self.store, shard, view, &catalog, now);
        readable.is_unchanged().then_some(LocalScan {
            scan: Some(scan),
            applied: Position(0),
            blocking: self.blocking,
        })
    }
}

#[async_trait]
impl ViewScanner for ShardScanner {
    async fn scan(
        &self,
        view: RowSetId,
        shard: ShardId,
    ) -> Result<Box<dyn RecordStream>, ApiError> {
        let me = self.region.node_id();
        let catalog = self.reader.catalog();
        if catalog.was_removed(view) {
            let message =
                "the view was removed or replaced, and this gateway does not know that yet";
            return Err(ApiError::new(ErrorReason::RevisionChanged, message));
        }
        let catalog_view = catalog.view(view);
        if catalog_view.is_some_and(|view| !view.regions.contains(&self.region.id())) {
            let message =
                "this region does not hold the view; export it through a region that does";
            return Err(ApiError::new(ErrorReason::NotHeldHere, message));
        }
        let mut last_error = "no node of the region has an in-sync replica".to_owned();
        for node in self.in_sync_nodes(shard) {
            if node == me {
                if let Some(records) = self.scan_local(view, shard).await {
                    return Ok(Box::new(records));
                }
                continue;
            }
            let remote =
                RemoteScan { node, mesh: Arc::clone(&self.mesh), session: 0, applied: Position(0) };
            match remote.open(view, shard).await {
                Ok(records) => return Ok(Box::new(records)),
                Err(failure) => last_error = failure.message,
            }
        }
        let message = format!(
            "shard {shard} cannot be scanned now: {last_error}; retry this part from its beginning"
        );
        Err(ApiError::new(ErrorReason::NoPrimary, message))
    }

    fn schemas(&self) -> Arc<dyn SchemaProvider + Send + Sync> {
        self.reader.catalog()
    }
}

/// A scan of this node's store.
struct LocalScan {
    /// `None` while a page is being read, and after an error.
    scan: Option<FeatureScan>,
    applied: Position,
    blocking: BlockingExecutor,
}

#[async_trait]
impl RecordStream for LocalScan {
    fn applied(&self) -> Position {
        self.scan.as_ref().map_or(self.applied, |scan| scan.rows.applied_position())
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        self.applied = self.applied();
        let Some(mut scan) = self.scan.take() else {
            return Err(scan_error("an earlier read failed"));
        };
        let read = move || {
            let records = scan.next_records(PAGE_BYTES);
            (scan, records)
        };
        let (scan, records) = self.blocking.run(read).await;
        let records = records.map_err(|error| scan_error(&error.to_string()))?;
        self.scan = Some(scan);
        Ok(records)
    }
}

fn scan_error(reason: &str) -> ApiError {
    let message =
        format!("the scan of a shard ended early: {reason}; retry this part from its beginning");
    ApiError::new(ErrorReason::NotReady, message)
}

/// A scan of another node's store.
struct RemoteScan {
    node: NodeId,
    mesh: Arc<Mesh>,
    session: u64,
    applied: Position,
}

impl RemoteScan {
    async fn open(mut self, view: RowSetId, shard: ShardId) -> Result<Self, ApiError> {
        match self.send_request(ShardScanRequest::Open { view, shard }).await? {
            ShardScanResponse::Opened { session, applied } => {
                self.session = session;
                self.applied = applied;
                Ok(self)
            }
            ShardScanResponse::Failed(reason) => Err(scan_error(&reason)),
            ShardScanResponse::Page(_)
            | ShardScanResponse::Watermarks(_)
            | ShardScanResponse::End => {
                Err(scan_error("the node sent a response of an unexpected type"))
            }
        }
    }

    async fn send_request(&self, request: ShardScanRequest) -> Result<ShardScanResponse, ApiError> {
        self.mesh
            .call_on(TrafficClass::Request, self.node, &request, PAGE_TIMEOUT)
            .await
            .map_err(|error| scan_error(&error.to_string()))
    }
}

#[async_trait]
impl RecordStream for RemoteScan {
    fn applied(&self) -> Position {
        self.applied
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        let session = self.session;
        match self.send_request(ShardScanRequest::Next { session }).await? {
            ShardScanResponse::Page(records) => Ok(Some(records)),
            ShardScanResponse::End => Ok(None),
            ShardScanResponse::Failed(reason) => Err(scan_error(&reason)),
            ShardScanResponse::Opened { .. } | ShardScanResponse::Watermarks(_) => {
                Err(scan_error("the node sent a response of an unexpected type"))
            }
        }
    }
}
