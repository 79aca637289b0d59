//! Forwards parts of writes to other regions, and writes the parts that other regions forward. A
//! forwarded part is not forwarded again.
//!
//! A node does not know which nodes are primaries in another region, so it sends the part to any
//! node there. If the call fails, the outcome of the part follows the same rules as within a
//! region: see [`super::rpc`].

use super::{
    codec::{decode_forwarded, decode_part, encode_forwarded, encode_part},
    router::{
        PartAttempt, RegionWriteResponse, WriteRouter, no_primary_response, overloaded_response,
        refused_response,
    },
    rpc::{check_request, into_write_batch, response_for_call_error},
};
use crate::{
    peer::methods::{PeerCall, PeerCallHandler},
    region_link::other_regions::{CrossRegionCallKind, OtherRegions},
};
use async_trait::async_trait;
use bytes::Bytes;
use proto::id::{NodeId, RegionId};
use raft::registry::Catalog;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::{Semaphore, watch};
use transport::{
    components::Clock,
    peer::{Mesh, PeerCallError, PeerHandlerError, TrafficClass},
};

/// The maximum size, in KiB, of other regions' parts that are in progress on this node. Further
/// parts are refused.
const MAX_IN_FLIGHT_KIB: usize = 32 << 10;

/// Forwards parts to other regions.
#[derive(Clone)]
pub struct WriteForwarder {
    /// Sends the calls.
    pub mesh: Arc<Mesh>,
    /// Ranks the regions and their nodes.
    pub other_regions: OtherRegions,
}

impl WriteForwarder {
    /// Returns the regions in the order in which to try them, the nearest first.
    #[must_use]
    pub fn order_regions(&self, regions: &BTreeSet<RegionId>) -> Vec<RegionId> {
        self.other_regions.nearest_first(regions)
    }

    /// Forwards a part to a region and waits for the outcome.
    pub async fn forward(
        &self,
        region: RegionId,
        part: PartAttempt<'_>,
        timeout: Duration,
    ) -> RegionWriteResponse {
        // The other region must respond before this call times out. Its timeout is therefore
        // shorter by the round trip and a margin.
        let round_trip = self.other_regions.round_trip(region).unwrap_or_default();
        let remote_timeout = (timeout - timeout / 10)
            .saturating_sub(round_trip)
            .max(timeout / 2);
        let payload = match encode_part(
            part.batch,
            part.index,
            part.fence,
            part.after_hlc,
            remote_timeout,
        ) {
            Ok(payload) => payload,
            Err(request_error) => {
                return RegionWriteResponse::from_region(region, refused_response(request_error));
            }
        };
        let mut last_response = no_primary_response(
            part.shard(),
            &format!("the gateway knows no node of region {region}"),
        );
        for node in self.other_regions.nodes_to_call(region) {
            let (call, payload) = (PeerCall::ForwardWrite as u8, payload.clone());
            let response = self
                .mesh
                .call(node, TrafficClass::Request, call, payload, timeout);
            match response.await {
                Ok(response) => {
                    self.other_regions
                        .record_success(region, CrossRegionCallKind::Write);
                    return decode_region_response(&response, region, node);
                }
                // The part was not sent, or the other node could not accept it. Another node may
                // accept it.
                Err(
                    error @ (PeerCallError::AddressUnknown
                    | PeerCallError::NotSent
                    | PeerCallError::Failed(_)),
                ) => {
                    last_response = response_for_call_error(&error, node, part.shard());
                }
                Err(
                    error @ (PeerCallError::Busy
                    | PeerCallError::ConnectionLost
                    | PeerCallError::Deadline),
                ) => {
                    return RegionWriteResponse::from_region(
                        region,
                        response_for_call_error(&error, node, part.shard()),
                    );
                }
            }
        }
        self.other_regions.mark_unreachable(region);
        RegionWriteResponse::from_region(region, last_response)
    }
}

fn decode_region_response(response: &[u8], region: RegionId, node: NodeId) -> RegionWriteResponse {
    match decode_forwarded(response) {
        Ok((response, confirmed_regions)) => RegionWriteResponse {
            response,
            region,
            confirmed_regions,
        },
        Err(error) => {
            tracing::warn!(%node, %error, "the response to a forwarded part of a write cannot be decoded; its outcome is unknown");
            RegionWriteResponse::from_region(region, crate::shard::PartWriteResponse::Unknown)
        }
    }
}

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
    #[must_use]
    pub fn new(
        write_router: Arc<WriteRouter>,
        catalogs: watch::Receiver<Arc<Catalog>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            in_flight_kib: Semaphore::new(MAX_IN_FLIGHT_KIB),
            write_router,
            catalogs,
            clock,
        }
    }
}

#[async_trait]
impl PeerCallHandler for ForwardedWriteHandler {
    async fn call(&self, sender: NodeId, payload: Bytes) -> Result<Bytes, PeerHandlerError> {
        let message = decode_part(&payload).map_err(|error| {
            tracing::warn!(from = %sender, %error, "refusing a forwarded part of a write that cannot be decoded");
            PeerHandlerError(error.to_string())
        })?;
        let own_region_id = self.write_router.own_region_id();
        let kib =
            u32::try_from((payload.len() >> 10).max(1)).expect("the size of a part is limited");
        let (now, catalog) = (self.clock.now(), Arc::clone(&self.catalogs.borrow()));
        let response = match (
            self.in_flight_kib.try_acquire_many(kib),
            check_request(&message, &catalog, now),
        ) {
            (Err(_), _) => RegionWriteResponse::from_region(
                own_region_id,
                overloaded_response(
                    "this node has too many writes of other regions in progress; try again later",
                ),
            ),
            (Ok(_), Err(request_error)) => {
                RegionWriteResponse::from_region(own_region_id, refused_response(request_error))
            }
            (Ok(_permits), Ok(())) => {
                let after_hlc = message.after_hlc;
                let batch = Arc::new(into_write_batch(message, now));
                self.write_router
                    .write_in_own_region(&batch, after_hlc)
                    .await
            }
        };
        Ok(encode_forwarded(
            &response.response,
            &response.confirmed_regions,
        ))
    }
}

#[cfg(test)]
mod tests;
