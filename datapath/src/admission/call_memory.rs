//! The limits on memory that all calls of a node share.

use super::{
    memory::{MAX_PENDING_RESPONSE_BYTES, PendingRequests, PendingResponses},
    scans::MAX_SCANS,
};
use proto::environment::Clock;
use std::sync::Arc;

/// The memory that the calls of a node share.
#[derive(Clone)]
pub struct CallMemory {
    pub requests: PendingRequests,
    pub responses: Arc<PendingResponses>,
    /// The number of scans that may run at once.
    pub max_scans: usize,
}

impl CallMemory {
    /// The limits of a node with plenty of memory.
    pub fn largest(clock: &Arc<dyn Clock>) -> Self {
        Self {
            requests: PendingRequests::default(),
            responses: PendingResponses::new(MAX_PENDING_RESPONSE_BYTES, Arc::clone(clock)),
            max_scans: MAX_SCANS,
        }
    }
}
