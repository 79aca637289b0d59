//! Writes the parts of writes that other regions forward. A forwarded part is not forwarded again.
//! The sender is [`super::rpc::WriteForwarder`].

use super::{
    codec::decode_part,
    part_attempt::overloaded_response,
    router::WriteRouter,
    rpc::{ForwardPart, ForwardedOutcome, check_request, into_write_batch},
};
use crate::routing::row_encoding::EncodedRows;
use async_trait::async_trait;
use peer::{Handler, PeerHandlerError};
use proto::{environment::Clock, id::NodeId};
use registry::Catalog;
use replication::write::WriteOutcome;
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::{Semaphore, watch};

/// The maximum size, in KiB, of other regions' parts that are in progress on this node. Further
/// parts are refused.
const MAX_IN_FLIGHT_KIB: usize = 32 << 10;

/// Writes the parts that gateways in other regions forward to this region.
pub struct ForwardedWriteHandler {
    /// Has a permit for each KiB of parts that may be in progress.
    in_flight_kib: Semaphore,
    write_router: Arc<WriteRouter>,
    catalogs: watch::Receiver<Arc<Catalog>>,
    clock: Arc<dyn Clock>,
}

impl ForwardedWriteHandler {
    /// Creates the handler that accepts parts from other regions.
    pub fn new(
        write_router: Arc<WriteRouter>,
        catalogs: watch::Receiver<Arc<Catalog>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { in_flight_kib: Semaphore::new(MAX_IN_FLIGHT_KIB), write_router, catalogs, clock }
    }
}

#[async_trait]
impl Handler<ForwardPart> for ForwardedWriteHandler {
    async fn call(
        &self,
        sender: NodeId,
        part: ForwardPart,
    ) -> Result<ForwardedOutcome, PeerHandlerError> {
        let payload = part.bytes();
        let message = decode_part(payload).map_err(|error| {
            tracing::warn!(from = %sender, %error, "refusing a forwarded part of a write that cannot be decoded");
            PeerHandlerError(error.to_string())
        })?;
        let own_region_id = self.write_router.own_region_id();
        let kib =
            u32::try_from((payload.len() >> 10).max(1)).expect("the size of a part is limited");
        let now = self.clock.now();
        let catalog = Arc::clone(&self.catalogs.borrow());
        let response = match (
            self.in_flight_kib.try_acquire_many(kib),
            check_request(&message, &catalog, now),
        ) {
            (Err(_), _) => overloaded_response(
                "this node has too many writes of other regions in progress; try again later",
            ),
            (Ok(_), Err(request_error)) => WriteOutcome::refused(request_error),
            (Ok(_permits), Ok(())) => {
                let after_hlc = message.after_hlc;
                let batch = Arc::new(into_write_batch(message, now));
                self.write_router.write_in_own_region(&batch, after_hlc).await
            }
        };
        let regions = match &response {
            WriteOutcome::Written { copies, .. } => copies.regions(own_region_id),
            WriteOutcome::Refused { .. } | WriteOutcome::Unknown => BTreeSet::new(),
        };
        Ok((response, regions))
    }
}

#[cfg(test)]
mod tests;
