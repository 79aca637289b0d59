//! Writes one part: attempts it in this region, or in other regions if this one has no primary,
//! until [`WriteAttempts`] decides that the response is final.

use super::{
    WriteRouter,
    part_attempt::{PartAttempt, deadline_response, no_primary_response, refused_response},
    region_response::RegionWriteResponse,
};
use crate::{
    metadata::region_view::WriteTarget,
    shard::PartWriteResponse,
    write::attempts::{RemainingTime, RetryDecision, WriteAttempts},
};
use gateway::write::writer::WriteBatch;
use proto::{
    hlc::Hlc,
    id::{RegionId, ShardId},
    reason::{ErrorReason, RequestError},
};
use replication::FencingToken;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

impl WriteRouter {
    /// Writes a part in the first of the given regions that accepts it.
    ///
    /// A request calls this for each of its shards. The large branches are boxed, so that these
    /// futures stay small.
    pub async fn write_part(
        &self,
        batch: &Arc<WriteBatch>,
        index: usize,
        after_hlc: Hlc,
        region_ids: &[RegionId],
    ) -> RegionWriteResponse {
        let own_region_id = self.region.id();
        if region_ids.is_empty() {
            return RegionWriteResponse::from_region(own_region_id, no_region_response());
        }
        let shard = batch.parts[index].shard;
        let reserved_for_others = match region_ids {
            [_] => Duration::ZERO,
            _ => self.time_for_other_regions(shard, self.remaining_time(batch)),
        };
        let mut attempts = WriteAttempts::new(region_ids.len());
        loop {
            let region = region_ids[attempts.region_index()];
            let target = self.region.write_target(shard);
            let part = PartAttempt {
                batch,
                index,
                fence: target.map_or(FencingToken::default(), |target| target.fence),
                after_hlc,
            };
            let mut region_write_response = if region == own_region_id {
                let response = self.attempt_in_own_region(part, target).await;
                self.record_primary_state(shard, &response);
                RegionWriteResponse::from_region(own_region_id, response)
            } else {
                let timeout = attempts.time_for_attempt(self.remaining_time(batch));
                Box::pin(self.forward(part, region, timeout)).await
            };
            if let PartWriteResponse::Written { .. } = region_write_response.response {
                return region_write_response;
            }
            let total = self.remaining_time(batch);
            let remaining = RemainingTime {
                total,
                primary_wait: match region == own_region_id {
                    true => total.saturating_sub(reserved_for_others),
                    false => Duration::ZERO,
                },
            };
            match attempts.record_response(region_write_response.response, remaining) {
                RetryDecision::Respond(response) => {
                    region_write_response.response = response;
                    return region_write_response;
                }
                RetryDecision::Retry { after } if region == own_region_id => {
                    Box::pin(self.region.wait_for_change(shard, target, after)).await;
                }
                RetryDecision::Retry { after } => sleep(after).await,
            }
        }
    }

    /// Sends a part once to its primary in this region. The outcome is unknown if another node
    /// becomes primary before the response.
    async fn attempt_in_own_region(
        &self,
        part: PartAttempt<'_>,
        target: Option<WriteTarget>,
    ) -> PartWriteResponse {
        let remaining = self.remaining_time(part.batch);
        let Some(WriteTarget { primary, .. }) = target else {
            return no_primary_response(part.shard(), "no node is its primary");
        };
        if remaining.is_zero() {
            return deadline_response();
        }
        let attempt = async {
            if primary.node == self.region.node_id() {
                self.shards.write(part, remaining).await
            } else {
                Box::pin(self.write_client.send(primary.node, part, remaining)).await
            }
        };
        tokio::select! {
            response = attempt => response,
            () = self.region.wait_for_other_primary(part.shard(), primary) => PartWriteResponse::Unknown,
        }
    }

    /// Forwards a part to another region.
    async fn forward(
        &self,
        part: PartAttempt<'_>,
        region: RegionId,
        timeout: Duration,
    ) -> RegionWriteResponse {
        match &self.other_regions {
            Some(cross_region) if !timeout.is_zero() => {
                cross_region.forwarder.forward(region, part, timeout).await
            }
            Some(_) | None => RegionWriteResponse::from_region(region, deadline_response()),
        }
    }

    /// How much of the remaining time is reserved for attempts in other regions.
    fn time_for_other_regions(&self, shard: ShardId, remaining: Duration) -> Duration {
        let now_micros = self.clock.now().monotonic_micros();
        let primary_wait = self
            .primary_outages
            .lock()
            .wait_limit(shard, remaining, now_micros);
        remaining.saturating_sub(primary_wait)
    }

    /// Records whether the shard has a primary in this region.
    fn record_primary_state(&self, shard: ShardId, response: &PartWriteResponse) {
        let has_no_primary = matches!(response, PartWriteResponse::Refused { error, .. } if error.reason == ErrorReason::NoPrimary);
        let mut outages = self.primary_outages.lock();
        match has_no_primary {
            true => outages.record_missing_primary(shard, self.clock.now().monotonic_micros()),
            false => outages.record_recovery(shard),
        }
    }
}

fn no_region_response() -> PartWriteResponse {
    let message = "no region that holds the view accepts writes now; see `atoll region list`";
    refused_response(RequestError::new(ErrorReason::NoPrimary, message))
}
