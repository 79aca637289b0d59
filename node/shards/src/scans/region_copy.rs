//! Copies rows of a shard from another region, for a region link whose transport no longer has the
//! records that the link needs. Copied rows are merged; they replace nothing. Rows that the other
//! region deleted, and whose tombstones it collected, are deleted here too, unless this region is
//! known to have those deletions.

mod from_object_store;

use super::{
    PAGE_BYTES, PAGE_TIMEOUT,
    codec::{ReplicaWatermarks, ShardScanRequest, ShardScanResponse, StreamWatermark},
    stored_snapshot::StoredSnapshot,
};
use crate::{
    region_link::{
        CopiedStreamPosition, RegionCopyCommand, RegionCopyError, RegionCopyEvent, RegionLinkEvent,
        kafka_region_logs::KafkaRegionLogs,
    },
    shard::LogThreadEvent,
};
use bytes::Bytes;
use metadata::region_directory::RegionDirectory;
use parking_lot::Mutex;
use peer::{Mesh, PeerCallError};
use proto::{
    codec::DecodeError,
    id::{ClusterId, NodeId, RowSetId},
    record::RecordView,
};
use registry::Catalog;
use replication::link::{AppliedWatermark, RegionCopy};
use runtime::{
    BlockingExecutor,
    workers::{Workers, record_error, spawn_subtask},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use store::Store;
use tokio::{
    sync::{Semaphore, mpsc, oneshot, watch},
    time::sleep,
};

/// The limit on concurrent copies. Each has pages in memory and occupies the log thread.
const MAX_CONCURRENT_COPIES: usize = 2;
/// How many times a copy is attempted before the link receives the failure. A busy node refuses
/// only for a moment.
const MAX_COPY_ATTEMPTS: usize = 5;
const COPY_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How many times a page is sent to a log that refuses it.
const MAX_PAGE_ATTEMPTS: usize = 20;
const PAGE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How many times the fetcher checks whether all entries from before a copy are committed.
const MAX_BEGIN_ATTEMPTS: usize = 50;
const BEGIN_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Fetches the copies that region links request.
#[derive(Clone)]
pub struct RegionCopyFetcher {
    mesh: Arc<Mesh>,
    region_directory: RegionDirectory,
    catalogs: watch::Receiver<Arc<Catalog>>,
    shard_events: mpsc::Sender<LogThreadEvent>,
    store: Arc<Store>,
    blocking: BlockingExecutor,
    in_progress: Arc<Mutex<BTreeSet<RegionCopyCommand>>>,
    copy_permits: Arc<Semaphore>,
    cluster: ClusterId,
    /// The Kafka logs of all regions, if they retain the records that follow a snapshot.
    kafka: Option<KafkaRegionLogs>,
    /// For each command, when the snapshot began that was last merged from an object store, in
    /// microseconds.
    last_merged_snapshots: Arc<Mutex<BTreeMap<RegionCopyCommand, u64>>>,
}

/// Where the rows of a copy are read from.
enum CopySource<'a> {
    /// A node of the source region.
    Node(NodeId),
    /// The object store of the source region.
    Stored(&'a StoredSnapshot),
}

/// The moments at which the watermarks of the source are read: before the first row and after the
/// last one.
#[derive(Clone, Copy)]
enum CopyBoundary {
    Before,
    After,
}

impl RegionCopyFetcher {
    /// Creates a fetcher that copies over `mesh` from nodes of other regions, for the shards in
    /// this node's store.
    pub fn new(
        mesh: Arc<Mesh>,
        region_directory: RegionDirectory,
        catalogs: watch::Receiver<Arc<Catalog>>,
        shard_events: mpsc::Sender<LogThreadEvent>,
        store: Arc<Store>,
        executor: BlockingExecutor,
        kafka: Option<KafkaRegionLogs>,
    ) -> Self {
        let cluster = mesh.local_node().cluster.cluster();
        Self {
            cluster: cluster.expect("region links start only on a node that belongs to a cluster"),
            kafka,
            last_merged_snapshots: Arc::default(),
            mesh,
            region_directory,
            catalogs,
            shard_events,
            store,
            blocking: executor,
            in_progress: Arc::default(),
            copy_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_COPIES)),
        }
    }

    /// Runs the fetcher until the node stops.
    pub fn start(self, commands: mpsc::Receiver<RegionCopyCommand>, workers: &Workers) {
        workers.spawn_consumer("region-copies", self.run(commands));
    }

    /// Fetches copies until the node stops. A link repeats its command if the copy failed.
    pub async fn run(self, mut commands: mpsc::Receiver<RegionCopyCommand>) {
        while let Some(command) = commands.recv().await {
            if !self.in_progress.lock().insert(command) {
                continue;
            }
            let fetcher = self.clone();
            spawn_subtask(async move {
                fetcher.fetch(command).await;
                fetcher.in_progress.lock().remove(&command);
            });
        }
    }

    async fn fetch(&self, command: RegionCopyCommand) {
        let shard = command.shard;
        let source_region = command.source_region.0;
        let mut last_error = String::new();
        for _ in 0..MAX_COPY_ATTEMPTS {
            let Ok(permit) = self.copy_permits.acquire().await else {
                return;
            };
            match self.fetch_from_any(command).await {
                Ok(rows) => {
                    tracing::info!(%shard, source_region, rows, "merged a copy from another region");
                    return;
                }
                // This node no longer leads the shard in the same epoch. The current leader
                // requests its own copy.
                Err(RegionCopyError::Superseded) => return,
                Err(error) => last_error = error.to_string(),
            }
            drop(permit);
            sleep(COPY_RETRY_DELAY).await;
        }
        tracing::warn!(%shard, source_region, reason = last_error, "copying rows from another region failed; the region link tries again later");
        record_error(last_error);
        // Nobody receives this if the node no longer leads the shard.
        let _ = self.send_event(command, RegionCopyEvent::Failed).await;
    }

    /// Copies from the object store of the source region, or else from the first of its nodes that
    /// can provide the copy. Returns the number of rows.
    async fn fetch_from_any(&self, command: RegionCopyCommand) -> Result<usize, RegionCopyError> {
        let shard = command.shard;
        let source_region = command.source_region.0;
        match self.fetch_from_object_store(command).await {
            Some(Ok(rows)) => {
                tracing::info!(%shard, source_region, "copied rows from the region's object store");
                return Ok(rows);
            }
            Some(Err(RegionCopyError::Superseded)) => return Err(RegionCopyError::Superseded),
            Some(Err(error)) => {
                let reason = error.to_string();
                tracing::warn!(%shard, source_region, reason, "a snapshot in an object store cannot be used; copying from a node instead");
            }
            None => {}
        }
        let Some(region_members) = self.region_directory.members_of(command.source_region) else {
            return Err(RegionCopyError::UnknownNodes);
        };
        let store_nodes = region_members.members.values().filter(|member| member.store.is_some());
        let mut last_error = RegionCopyError::NoStoreNodes;
        for member in store_nodes {
            self.mesh.suggest_address(member.node, &member.addresses.peer);
            match self.fetch_from(&CopySource::Node(member.node), command).await {
                Ok(rows) => return Ok(rows),
                Err(RegionCopyError::Superseded) => return Err(RegionCopyError::Superseded),
                Err(error) => {
                    last_error =
                        RegionCopyError::Node { node: member.node, error: Box::new(error) };
                }
            }
        }
        Err(last_error)
    }

    /// Copies all rows of the command's residency from one source. Returns the number of rows.
    async fn fetch_from(
        &self,
        source: &CopySource<'_>,
        command: RegionCopyCommand,
    ) -> Result<usize, RegionCopyError> {
        let watermarks = self.source_watermarks(source, command, CopyBoundary::Before).await?;
        let catalog = Arc::clone(&self.catalogs.borrow());
        // The watermarks may cover views that this node does not know yet.
        if catalog.revision() < watermarks.revision {
            return Err(RegionCopyError::MissingDefinitions);
        }
        let own_watermarks = self.store.tombstone_watermarks(command.shard);
        let origins = watermarks.streams.iter().map(|watermark| watermark.origin).collect();
        let copy = RegionCopy::begin(own_watermarks, watermarks.deletions, origins)?;
        let copy = Arc::new(copy);
        let streams = streams_after_copy(command, &watermarks, &copy);
        let requested_stream = streams.iter().find(|stream| stream.origin == command.origin);
        let Some(requested_stream) = requested_stream else {
            return Err(RegionCopyError::MissingStream);
        };
        // Until it knows the new incarnation, the source may still apply entries of the lost one.
        let incarnation = requested_stream.watermark.stream_position.incarnation;
        if command.origin == self.region_directory.region()
            && incarnation < command.fence.incarnation
        {
            return Err(RegionCopyError::UnknownIncarnation);
        }
        if copy.removes_missing_rows() {
            self.begin_sweep(command, &copy).await?;
        }
        let views: Vec<RowSetId> = catalog
            .views()
            .filter(|view| view.definition.residency == command.residency && !view.is_overlay())
            .map(|view| view.row_set)
            .collect();
        let mut rows = 0;
        for view in views {
            rows += self.fetch_view(source, command, view, &copy).await?;
        }
        let source_watermarks =
            self.source_watermarks(source, command, CopyBoundary::After).await?.deletions;
        let deletions = copy.finish(source_watermarks)?;
        let event = RegionCopyEvent::Complete { streams, tombstone_watermarks: deletions, copy };
        self.send_event(command, event).await?;
        Ok(rows)
    }

    /// Announces that rows missing at the source are about to be deleted. The shard accepts this
    /// once all earlier entries are committed, which takes a moment.
    async fn begin_sweep(
        &self,
        command: RegionCopyCommand,
        copy: &Arc<RegionCopy>,
    ) -> Result<(), RegionCopyError> {
        let mut outcome = Ok(());
        for _ in 0..MAX_BEGIN_ATTEMPTS {
            outcome = self.send_event(command, RegionCopyEvent::Begin(Arc::clone(copy))).await;
            if matches!(outcome, Ok(()) | Err(RegionCopyError::Superseded)) {
                break;
            }
            sleep(BEGIN_RETRY_DELAY).await;
        }
        outcome
    }

    /// Returns the watermarks of all streams of the shard at the source.
    async fn source_watermarks(
        &self,
        source: &CopySource<'_>,
        command: RegionCopyCommand,
        boundary: CopyBoundary,
    ) -> Result<ReplicaWatermarks, RegionCopyError> {
        let shard = command.shard;
        let node = match (source, boundary) {
            (CopySource::Node(node), _) => *node,
            (CopySource::Stored(stored), CopyBoundary::Before) => {
                return Ok(stored.watermarks_before.clone());
            }
            (CopySource::Stored(stored), CopyBoundary::After) => {
                return Ok(stored.watermarks_after.clone());
            }
        };
        match self.send_request(node, &ShardScanRequest::Watermarks { shard }).await? {
            ShardScanResponse::Watermarks(watermarks) => Ok(watermarks),
            ShardScanResponse::Failed(reason) => Err(RegionCopyError::Source { reason }),
            ShardScanResponse::Opened { .. }
            | ShardScanResponse::Page(_)
            | ShardScanResponse::End => Err(RegionCopyError::UnexpectedResponse),
        }
    }

    /// Merges all rows of a view, and deletes the local rows that the source does not have if the
    /// copy requires it. Returns the number of merged rows.
    async fn fetch_view(
        &self,
        source: &CopySource<'_>,
        command: RegionCopyCommand,
        view: RowSetId,
        copy: &Arc<RegionCopy>,
    ) -> Result<usize, RegionCopyError> {
        let mut hashes = match source {
            CopySource::Node(node) => self.fetch_session(*node, command, view, copy).await?,
            CopySource::Stored(stored) => {
                self.merge_stored_view(stored, command, view, copy).await?
            }
        };
        let rows = hashes.len();
        if copy.removes_missing_rows() {
            hashes.sort_unstable();
            self.send_missing_rows(command, view, copy, &hashes).await?;
        }
        Ok(rows)
    }

    /// Merges all rows that a node has of a view, and returns their key hashes.
    async fn fetch_session(
        &self,
        node: NodeId,
        command: RegionCopyCommand,
        view: RowSetId,
        copy: &Arc<RegionCopy>,
    ) -> Result<Vec<u64>, RegionCopyError> {
        let shard = command.shard;
        let session = match self
            .send_request(node, &ShardScanRequest::OpenCopy { view, shard })
            .await?
        {
            ShardScanResponse::Opened { session, .. } => session,
            ShardScanResponse::Failed(reason) => return Err(RegionCopyError::Source { reason }),
            ShardScanResponse::Page(_)
            | ShardScanResponse::Watermarks(_)
            | ShardScanResponse::End => {
                return Err(RegionCopyError::UnexpectedResponse);
            }
        };
        let fetched = self.fetch_pages(node, session, command, copy).await;
        if fetched.is_err() {
            // Without this, the session would occupy one of the node's few sessions until it times
            // out.
            let _ = self.send_request(node, &ShardScanRequest::Close { session }).await;
        }
        fetched
    }

    /// Merges all rows of a session and returns their key hashes.
    async fn fetch_pages(
        &self,
        node: NodeId,
        session: u64,
        command: RegionCopyCommand,
        copy: &Arc<RegionCopy>,
    ) -> Result<Vec<u64>, RegionCopyError> {
        let mut hashes = Vec::new();
        loop {
            match self.send_request(node, &ShardScanRequest::Next { session }).await? {
                ShardScanResponse::Page(page) => {
                    hashes.extend(self.row_hashes(&page)?);
                    self.send_page(command, &page, copy).await?;
                }
                ShardScanResponse::End => return Ok(hashes),
                ShardScanResponse::Failed(reason) => {
                    return Err(RegionCopyError::Source { reason });
                }
                ShardScanResponse::Opened { .. } | ShardScanResponse::Watermarks(_) => {
                    return Err(RegionCopyError::UnexpectedResponse);
                }
            }
        }
    }

    /// Passes a page to the shard, and tries again while the log is busy.
    async fn send_page(
        &self,
        command: RegionCopyCommand,
        page: &Bytes,
        copy: &Arc<RegionCopy>,
    ) -> Result<(), RegionCopyError> {
        let mut outcome = Ok(());
        for _ in 0..MAX_PAGE_ATTEMPTS {
            let page = page.clone();
            let copy = Arc::clone(copy);
            let rows = RegionCopyEvent::Rows { page, copy };
            outcome = self.send_event(command, rows).await;
            if matches!(outcome, Ok(()) | Err(RegionCopyError::Superseded)) {
                break;
            }
            sleep(PAGE_RETRY_DELAY).await;
        }
        outcome
    }

    /// Sends the shard the local rows that the copy does not have. This needs 8 bytes of memory for
    /// each row of the copy, which is less than the index uses.
    async fn send_missing_rows(
        &self,
        command: RegionCopyCommand,
        view: RowSetId,
        copy: &Arc<RegionCopy>,
        copied_hashes: &[u64],
    ) -> Result<(), RegionCopyError> {
        let store = Arc::clone(&self.store);
        let executor = self.blocking;
        let shard = command.shard;
        let mut scan = executor.run(move || store.scan_row_set(shard, view)).await?;
        loop {
            let read_page = move || {
                let page = scan.next_records(PAGE_BYTES);
                (scan, page)
            };
            let (next_scan, page) = executor.run(read_page).await;
            scan = next_scan;
            let Some(page) = page? else {
                return Ok(());
            };
            let rows: Vec<Bytes> = records(&page)
                .zip(self.row_hashes(&page)?)
                .filter(|(_, hash)| copied_hashes.binary_search(hash).is_err())
                .map(|(record, _)| page.slice_ref(record.bytes()))
                .collect();
            if !rows.is_empty() {
                let copy = Arc::clone(copy);
                let event = RegionCopyEvent::MissingAtSource { rows, copy };
                self.send_event(command, event).await?;
            }
        }
    }

    /// Verifies the records of a page and returns the hashes of their rows in the index.
    fn row_hashes(&self, page: &Bytes) -> Result<Vec<u64>, DecodeError> {
        verify_records(page)?;
        Ok(records(page).map(|record| record.index_hash()).collect())
    }

    async fn send_request(
        &self,
        node: NodeId,
        request: &ShardScanRequest,
    ) -> Result<ShardScanResponse, PeerCallError> {
        self.mesh.call(node, request, PAGE_TIMEOUT).await
    }

    /// Passes an event to the shard and waits until it is processed, so that only one page at a
    /// time is in memory.
    async fn send_event(
        &self,
        command: RegionCopyCommand,
        event: RegionCopyEvent,
    ) -> Result<(), RegionCopyError> {
        let (done, outcome) = oneshot::channel();
        let input = RegionLinkEvent::CopyProgress { command, event, reply: done };
        input.preload_rows(&self.store, self.blocking).await;
        self.shard_events
            .send(LogThreadEvent::Link(input))
            .await
            .map_err(|_| RegionCopyError::Stopped)?;
        outcome.await.map_err(|_| RegionCopyError::Stopped)?
    }
}

/// Verifies the checksums of all records of a page.
fn verify_records(page: &Bytes) -> Result<(), DecodeError> {
    let mut rest = &page[..];
    while !rest.is_empty() {
        let record = RecordView::parse(rest)?;
        record.verify()?;
        rest = &rest[record.bytes().len()..];
    }
    Ok(())
}

/// Splits a page of verified records.
fn records(page: &Bytes) -> impl Iterator<Item = RecordView<'_>> {
    let mut rest = &page[..];
    std::iter::from_fn(move || {
        let record = (!rest.is_empty())
            .then(|| RecordView::parse(rest).expect("the page was verified before"))?;
        rest = &rest[record.bytes().len()..];
        Some(record)
    })
}

/// Returns the streams that continue after the copy. Normally that is only the requested one. If
/// rows missing at the source are deleted, it is all streams of the residency: the tombstones of
/// these rows no longer exist, so an older event of another stream could restore deleted values.
fn streams_after_copy(
    command: RegionCopyCommand,
    watermarks: &ReplicaWatermarks,
    copy: &RegionCopy,
) -> Vec<CopiedStreamPosition> {
    let is_selected = |watermark: &&StreamWatermark| {
        watermark.residency == command.residency
            && (watermark.origin == command.origin || copy.removes_missing_rows())
    };
    let to_copied_stream = |watermark: &StreamWatermark| CopiedStreamPosition {
        origin: watermark.origin,
        watermark: AppliedWatermark {
            stream_position: watermark.stream_position,
            hlc: watermark.hlc,
            // The source region's own stream is read from its shard log, so the position is that of
            // the log.
            transport_position: if watermark.origin == command.source_region {
                watermarks.applied.0
            } else {
                watermark.transport_position
            },
        },
        start: watermark.start.clone(),
    };
    watermarks.streams.iter().filter(is_selected).map(to_copied_stream).collect()
}
