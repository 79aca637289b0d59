//! Answers scan requests of other nodes from this node's store.

use super::{
    FeatureScan, PAGE_BYTES,
    codec::{ReplicaWatermarks, ShardScanRequest, ShardScanResponse, StreamWatermark},
};
use crate::local_reads::LocalShardReader;
use async_trait::async_trait;
use parking_lot::Mutex;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    environment::Clock,
    id::{NodeId, RowSetId, ShardId, StreamKey},
    token::StreamPosition,
};
use runtime::BlockingExecutor;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use store::{RowSetScan, Store, StoredWatermark};

/// The limit on open sessions of all other nodes together. Each pins segments and has the locations
/// of a shard's rows in memory.
const MAX_SESSIONS: usize = 32;
/// A session without requests for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Answers scan requests of other nodes, and has their open sessions.
pub struct ScanHandler {
    store: Arc<Store>,
    reader: LocalShardReader,
    clock: Arc<dyn Clock>,
    blocking: BlockingExecutor,
    sessions: Mutex<ScanSessions>,
}

#[derive(Default)]
struct ScanSessions {
    /// The number of the session that was opened last.
    last_number: u64,
    by_number: BTreeMap<u64, ScanSession>,
}

struct ScanSession {
    /// The node that opened the session.
    owner: NodeId,
    last_used_micros: u64,
    /// `None` while a page is being read.
    scan: Option<FeatureScan>,
}

impl ScanHandler {
    /// Creates a handler that scans this node's `store` if `reader` reports the shard as readable.
    pub fn new(
        store: Arc<Store>,
        reader: LocalShardReader,
        clock: Arc<dyn Clock>,
        executor: BlockingExecutor,
    ) -> Self {
        Self { store, reader, clock, blocking: executor, sessions: Mutex::default() }
    }

    fn now_micros(&self) -> u64 {
        self.clock.now().monotonic_micros()
    }

    pub(super) async fn handle(
        &self,
        from: NodeId,
        request: ShardScanRequest,
    ) -> ShardScanResponse {
        match request {
            ShardScanRequest::Watermarks { shard } => self.watermarks(shard).await,
            ShardScanRequest::Open { view, shard } => {
                let catalog = self.reader.catalog();
                let lacks_features = catalog.view(view).is_some_and(|known| {
                    known.features.iter().any(|(feature, _)| !known.is_available(feature))
                });
                if lacks_features || catalog.was_removed(view) {
                    return other_definitions();
                }
                let now = self.reader.now();
                let with_features =
                    |scan| FeatureScan::new(scan, &self.store, shard, view, &catalog, now);
                self.open_scan(from, shard, BTreeSet::from([view]), with_features).await
            }
            ShardScanRequest::OpenCopy { view, shard } => {
                let catalog = self.reader.catalog();
                // A replica can have rows of a new generation before it knows where its overlays are.
                let is_known = catalog.view(view).is_some() || catalog.was_removed(view);
                if !is_known && !view.is_erasure_list() {
                    return other_definitions();
                }
                let overlay = catalog.view(view).and_then(|view| view.overlay());
                let views = [view].into_iter().chain(overlay).collect();
                self.open_scan(from, shard, views, |scan| {
                    FeatureScan::stored(scan.with_tombstones().row_set_by_row_set())
                })
                .await
            }
            ShardScanRequest::OpenResidency { residency, shard } => {
                let catalog = self.reader.catalog();
                let views = catalog
                    .views()
                    .filter(|view| view.definition.residency == residency)
                    .map(|view| view.row_set)
                    .collect();
                self.open_scan(from, shard, views, |scan| {
                    FeatureScan::stored(scan.with_tombstones())
                })
                .await
            }
            ShardScanRequest::Next { session } => self.read_page(from, session).await,
            ShardScanRequest::Close { session } => {
                let sessions = &mut self.sessions.lock().by_number;
                if sessions.get(&session).is_some_and(|scan_session| scan_session.owner == from) {
                    sessions.remove(&session);
                }
                ShardScanResponse::End
            }
        }
    }

    async fn open_scan(
        &self,
        from: NodeId,
        shard: ShardId,
        views: BTreeSet<RowSetId>,
        configure: impl FnOnce(RowSetScan) -> FeatureScan,
    ) -> ShardScanResponse {
        let Some(readable) = self.reader.begin_read(shard) else {
            return unreadable(shard);
        };
        if !self.has_capacity() {
            return ShardScanResponse::Failed(
                "the node already serves as many scans as it may; try again later".into(),
            );
        }
        let store = Arc::clone(&self.store);
        let scan = move || store.scan_row_sets(shard, views);
        match self.blocking.run(scan).await {
            Ok(_) if !readable.is_unchanged() => unreadable(shard),
            Ok(scan) => self.add_session(from, configure(scan)),
            Err(error) => ShardScanResponse::Failed(error.to_string()),
        }
    }

    /// Returns the watermarks of a shard's streams. A scan that is opened afterwards contains
    /// everything that they cover.
    async fn watermarks(&self, shard: ShardId) -> ShardScanResponse {
        let Some(readable) = self.reader.begin_read(shard) else {
            return unreadable(shard);
        };
        let store = Arc::clone(&self.store);
        let revision = self.reader.catalog().revision();
        let read_watermarks = move || {
            // These are read first. So the streams' watermarks include everything at or below them.
            let applied = store.applied_position(shard);
            let deletions = store.tombstone_watermarks(shard);
            let stream_watermarks = store.applied_watermarks(shard).into_iter();
            let to_stream_watermark =
                |(stream, watermark): (StreamKey, StoredWatermark)| StreamWatermark {
                    origin: stream.origin,
                    residency: stream.residency,
                    stream_position: StreamPosition {
                        incarnation: watermark.incarnation,
                        sequence: watermark.sequence,
                    },
                    hlc: watermark.hlc,
                    start: store.stream_start(shard, stream).unwrap_or_default(),
                    transport_position: watermark.transport_position,
                };
            let streams = stream_watermarks.map(to_stream_watermark).collect();
            ShardScanResponse::Watermarks(ReplicaWatermarks {
                revision,
                applied,
                streams,
                deletions,
            })
        };
        let response = self.blocking.run(read_watermarks).await;
        if readable.is_unchanged() { response } else { unreadable(shard) }
    }

    /// Closes idle sessions, and returns whether one more may be opened.
    fn has_capacity(&self) -> bool {
        let oldest = self.now_micros().saturating_sub(IDLE_TIMEOUT.as_micros() as u64);
        let sessions = &mut self.sessions.lock().by_number;
        sessions.retain(|_, session| session.scan.is_none() || session.last_used_micros >= oldest);
        sessions.len() < MAX_SESSIONS
    }

    fn add_session(&self, owner: NodeId, scan: FeatureScan) -> ShardScanResponse {
        let applied = scan.rows.applied_position();
        let last_used_micros = self.now_micros();
        let mut sessions = self.sessions.lock();
        sessions.last_number += 1;
        let number = sessions.last_number;
        let session = ScanSession { owner, last_used_micros, scan: Some(scan) };
        sessions.by_number.insert(number, session);
        ShardScanResponse::Opened { session: number, applied }
    }

    /// Reads the next page of a session. The session ends with the last page or an error.
    async fn read_page(&self, from: NodeId, number: u64) -> ShardScanResponse {
        let idle_scan = {
            let mut sessions = self.sessions.lock();
            let session = sessions.by_number.get_mut(&number);
            let session = session.filter(|session| session.owner == from);
            session.and_then(|session| session.scan.take())
        };
        let Some(mut scan) = idle_scan else {
            return ShardScanResponse::Failed("the node no longer has this scan session".into());
        };
        let read = move || {
            let records = scan.next_records(PAGE_BYTES);
            (scan, records)
        };
        let (scan, records) = self.blocking.run(read).await;
        let last_used_micros = self.now_micros();
        let sessions = &mut self.sessions.lock().by_number;
        match records {
            Ok(Some(records)) => {
                if let Some(session) = sessions.get_mut(&number) {
                    session.scan = Some(scan);
                    session.last_used_micros = last_used_micros;
                }
                ShardScanResponse::Page(records)
            }
            Ok(None) => {
                sessions.remove(&number);
                ShardScanResponse::End
            }
            Err(error) => {
                sessions.remove(&number);
                ShardScanResponse::Failed(error.to_string())
            }
        }
    }
}

fn other_definitions() -> ShardScanResponse {
    ShardScanResponse::Failed("the node has older or newer definitions of the view".into())
}

fn unreadable(shard: ShardId) -> ShardScanResponse {
    ShardScanResponse::Failed(format!("the node cannot read shard {shard} now"))
}

impl Call for ShardScanRequest {
    const NUMBER: u8 = 10;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = ShardScanResponse;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ShardScanRequest> for ScanHandler {
    async fn call(
        &self,
        from: NodeId,
        request: ShardScanRequest,
    ) -> Result<ShardScanResponse, PeerHandlerError> {
        Ok(self.handle(from, request).await)
    }
}
