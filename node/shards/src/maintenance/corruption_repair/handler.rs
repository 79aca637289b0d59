//! Sends other nodes copies of the rows that are corrupt there.

use super::ROWS_PER_REQUEST;
use async_trait::async_trait;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::id::{NodeId, Position, ShardId};
use runtime::BlockingExecutor;
use serde::{Deserialize, Serialize};
use std::{io, sync::Arc};
use store::Store;
use tokio::sync::Semaphore;

/// The limit on the bytes of records in one response. The first record may exceed it. The caller
/// requests omitted rows again.
const RESPONSE_BYTES: usize = 4 << 20;

/// Rows of a shard, by hash and position.
#[derive(Debug, Serialize, Deserialize)]
pub struct RepairRequest {
    pub(super) shard: ShardId,
    pub(super) rows: Vec<(u64, Position)>,
}

/// Records, each with the index of its row in the request. They contain their own checksums.
pub(super) type RepairResponse = Vec<(u16, Vec<u8>)>;

/// Calls that are handled in parallel; others wait.
const CONCURRENT_CALLS: usize = 2;

/// Answers requests for copies of rows.
pub struct RepairHandler {
    store: Arc<Store>,
    blocking: BlockingExecutor,
    concurrency_limit: Semaphore,
}

impl RepairHandler {
    /// Creates a handler that reads the copies from this node's store.
    pub fn new(store: Arc<Store>, executor: BlockingExecutor) -> Self {
        Self { store, blocking: executor, concurrency_limit: Semaphore::new(CONCURRENT_CALLS) }
    }
}

impl Call for RepairRequest {
    const NUMBER: u8 = 9;
    const CLASS: TrafficClass = TrafficClass::Request;
    type Response = RepairResponse;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<RepairRequest> for RepairHandler {
    async fn call(
        &self,
        _: NodeId,
        request: RepairRequest,
    ) -> Result<RepairResponse, PeerHandlerError> {
        if request.rows.len() > ROWS_PER_REQUEST {
            return Err(PeerHandlerError(format!(
                "a repair requests at most {ROWS_PER_REQUEST} rows"
            )));
        }
        let _permit =
            self.concurrency_limit.acquire().await.expect("the semaphore is never closed");
        let store = Arc::clone(&self.store);
        let copies = self.blocking.run(move || read_copies(&store, &request)).await;
        copies.map_err(|error| PeerHandlerError(error.to_string()))
    }
}

/// Collects the requested copies. The store has only committed rows, so a copy is valid whatever
/// role this replica has in the shard.
fn read_copies(store: &Store, request: &RepairRequest) -> io::Result<RepairResponse> {
    let mut copies = Vec::new();
    let mut bytes = 0;
    for (index, (hash, position)) in (0..).zip(&request.rows) {
        for copy in store.find_record_copies(request.shard, *hash, *position)? {
            if bytes > 0 && bytes + copy.len() > RESPONSE_BYTES {
                return Ok(copies);
            }
            bytes += copy.len();
            copies.push((index, copy));
        }
    }
    Ok(copies)
}
