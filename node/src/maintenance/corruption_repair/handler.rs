//! Sends other nodes copies of the rows that are corrupt there.

use super::codec::{RESPONSE_BYTES, RepairRequest, decode_request, encode_response};
use crate::peer::dispatcher::PeerCallHandler;
use async_trait::async_trait;
use bytes::Bytes;
use proto::id::NodeId;
use raft::group::BlockingExecutor;
use std::{io, sync::Arc};
use store::Store;
use tokio::sync::Semaphore;
use transport::peer::PeerHandlerError;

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
    #[must_use]
    pub fn new(store: Arc<Store>, executor: BlockingExecutor) -> Self {
        Self {
            store,
            blocking: executor,
            concurrency_limit: Semaphore::new(CONCURRENT_CALLS),
        }
    }
}

#[async_trait]
impl PeerCallHandler for RepairHandler {
    async fn call(&self, _: NodeId, payload: Bytes) -> Result<Bytes, PeerHandlerError> {
        let request =
            decode_request(&payload).map_err(|error| PeerHandlerError(error.to_string()))?;
        let _permit = self
            .concurrency_limit
            .acquire()
            .await
            .expect("the semaphore is never closed");
        let store = Arc::clone(&self.store);
        let copies = self
            .blocking
            .run(move || read_copies(&store, &request))
            .await;
        let copies = copies.map_err(|error| PeerHandlerError(error.to_string()))?;
        Ok(encode_response(&copies))
    }
}

/// Collects the requested copies. The store has only committed rows, so a copy is valid whatever
/// role this replica has in the shard.
fn read_copies(store: &Store, request: &RepairRequest) -> io::Result<Vec<(u16, Vec<u8>)>> {
    let (mut copies, mut bytes) = (Vec::new(), 0);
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
