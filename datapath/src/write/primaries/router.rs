//! Sends the parts of a write to their shards' primaries, on this node or on others.
//!
//! The router repeats a part with the same request id until the outcome is known or the deadline
//! passes. If this region does not hold a part's views, or has no primary for its shard, the part
//! goes to another region.

use super::{
    batch_outcome,
    confirmations::ConfirmationWaiter,
    part_attempt::{self, LocalPrimaries, PartAttempt, deadline_response, no_primary_response},
    retry_policy::{RemainingTime, RetryDecision, WriteAttempts},
    rpc::{WriteClient, WriteForwarder},
};
use crate::{
    routing::region_view::{RegionView, WriteTarget},
    write::{
        event_ids::is_identified_event,
        writer::{
            AckLevel, EventOrigin, ShardWriter, SlowestShard, WriteBatch, WriteBatchOutcome,
            WriteRow,
        },
    },
};
use async_trait::async_trait;
use futures::future::join_all;
use parking_lot::Mutex;
use proto::{
    environment::Clock,
    hlc::Hlc,
    id::{ClusterId, RegionId, ResidencyId, ShardId},
    reason::{ErrorReason, RequestError},
    token::ConsistencyToken,
};
use registry::Catalog;
use replication::{FencingToken, failover::PrimaryOutageMap, write::WriteOutcome};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Semaphore, watch},
    time::sleep,
};

/// The maximum size of the rows, in KiB, whose writes are in progress in this gateway. Further
/// writes are refused.
const MAX_IN_FLIGHT_KIB: usize = 128 << 10;

/// Writes through the primaries of this region, or of other regions if this one has none.
pub struct WriteRouter {
    /// Has a permit for each KiB of rows whose writes may be in progress.
    in_flight_kib: Semaphore,
    cluster: ClusterId,
    region: RegionView,
    shards: Arc<dyn LocalPrimaries>,
    write_client: WriteClient,
    clock: Arc<dyn Clock>,
    max_offset: Duration,
    /// Since when each shard has no primary. This decides when its writes fail over to another
    /// region.
    primary_outages: Mutex<PrimaryOutageMap>,
    other_regions: Option<CrossRegionWrites>,
}

/// The components that the router needs to write in other regions.
pub struct CrossRegionWrites {
    /// The newest definitions. They tell which regions hold a view and accept writes.
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    /// Forwards parts to other regions.
    pub forwarder: WriteForwarder,
    /// Waits until other regions confirm this region's writes.
    pub confirmation_waiter: ConfirmationWaiter,
}

/// The regions that may accept rows of each residency, the preferred one first.
type AcceptingRegions = BTreeMap<ResidencyId, Vec<RegionId>>;

impl WriteRouter {
    /// Creates a router for a cluster with a single region.
    pub fn new(
        cluster: ClusterId,
        region: RegionView,
        shards: Arc<dyn LocalPrimaries>,
        write_client: WriteClient,
        clock: Arc<dyn Clock>,
        max_offset: Duration,
    ) -> Self {
        Self {
            in_flight_kib: Semaphore::new(MAX_IN_FLIGHT_KIB),
            cluster,
            region,
            shards,
            write_client,
            clock,
            max_offset,
            primary_outages: Mutex::default(),
            other_regions: None,
        }
    }

    /// Lets the router write in other regions too.
    #[must_use]
    pub fn with_other_regions(mut self, cross_region: CrossRegionWrites) -> Self {
        self.other_regions = Some(cross_region);
        self
    }

    /// The id of this region.
    pub(crate) fn own_region_id(&self) -> RegionId {
        self.region.id()
    }

    /// Decodes the consistency token of the request. The write gets a later HLC timestamp than
    /// everything that the token covers, and the token in the response covers both. A token whose
    /// timestamp is too far ahead of this node's clock is refused. Otherwise one faulty client
    /// would move the HLC of all nodes ahead.
    fn decode_token(&self, batch: &WriteBatch) -> Result<ConsistencyToken, RequestError> {
        if batch.token.is_empty() {
            return Ok(ConsistencyToken::default());
        }
        let token = ConsistencyToken::decode(&batch.token, self.cluster).map_err(|error| {
            RequestError::for_field(ErrorReason::TokenUnknown, "token", error.to_string())
        })?;
        let ahead = token.hlc().ahead_of(self.clock.now().wall_millis());
        if ahead <= self.max_offset {
            return Ok(token);
        }
        let message = format!(
            "the consistency token is dated {} ms ahead of this node's clock; correct the clocks",
            ahead.as_millis()
        );
        Err(RequestError::for_field(ErrorReason::TokenUnknown, "token", message))
    }

    /// Lists the regions that may accept each part of a batch. This region comes first if it holds
    /// the part's views and accepts writes.
    fn accepting_regions(&self, batch: &WriteBatch) -> AcceptingRegions {
        let own_region_id = self.region.id();
        let find_regions = |residency: ResidencyId| {
            let Some(cross_region) = &self.other_regions else {
                return vec![own_region_id];
            };
            let mut accepting =
                cross_region.catalogs.borrow().registry().writable_regions(residency);
            let own_region_accepts = accepting.remove(&own_region_id);
            // A build's barriers would mean nothing in another region.
            if matches!(batch.kind.event_origin(), Some(EventOrigin::WindowBuild { .. }))
                && batch.parts.iter().flat_map(|part| &part.rows).any(|row| row.content.is_event())
            {
                accepting.clear();
            }
            let others = cross_region.forwarder.order_regions(&accepting).into_iter();
            own_region_accepts.then_some(own_region_id).into_iter().chain(others).collect()
        };
        let mut accepting_regions = AcceptingRegions::new();
        for part in &batch.parts {
            accepting_regions.entry(part.residency).or_insert_with(|| find_regions(part.residency));
        }
        accepting_regions
    }

    /// Writes the parts of one shard one after the other, because later parts may build on earlier
    /// ones.
    async fn write_shard(
        &self,
        batch: &Arc<WriteBatch>,
        part_indexes: Vec<usize>,
        mut after_hlc: Hlc,
        accepting_regions: &AcceptingRegions,
        token: &Mutex<ConsistencyToken>,
    ) -> Vec<(usize, WriteOutcome)> {
        let mut responses = Vec::with_capacity(part_indexes.len());
        // The last part that the client may repeat, because its outcome is unknown or its refusal
        // is temporary. Later parts with rows of the same views are not sent. Otherwise a repeat
        // could give two rows with the same key write times in the wrong order, and the offsets of
        // later events would hide the earlier ones. A sequential sender repeats any part that can fit.
        let is_repeated = |response: &WriteOutcome| match response {
            WriteOutcome::Refused { error, .. } if batch.kind.is_sequential() => {
                error.reason != ErrorReason::TooLarge
            }
            _ => response.can_be_repeated(),
        };
        let mut repeatable: Option<(ResidencyId, WriteOutcome)> = None;
        for index in part_indexes {
            let part = &batch.parts[index];
            let earlier = repeatable.as_ref().filter(|(residency, _)| *residency == part.residency);
            let response = match earlier {
                Some((_, response)) => response.clone(),
                None => {
                    let region_ids = &accepting_regions[&part.residency];
                    self.write_part(batch, index, after_hlc, region_ids).await
                }
            };
            if is_repeated(&response) {
                repeatable = Some((part.residency, response.clone()));
            }
            batch_outcome::add_to_token(self.region.id(), &response, part.shard, &mut token.lock());
            if let WriteOutcome::Written { receipt, copies } = &response
                && copies.forwarded_to.is_some()
            {
                // The next part may be written in this region, whose HLC may be behind.
                after_hlc = after_hlc.max(receipt.hlc);
            }
            responses.push((index, response));
        }
        responses
    }

    fn remaining_time(&self, batch: &WriteBatch) -> Duration {
        Duration::from_micros(batch.deadline.0.saturating_sub(self.clock.now().monotonic_micros()))
    }

    /// Waits until other regions have the rows that this region accepted, if the request asks for
    /// it.
    async fn wait_for_other_regions(&self, batch: &WriteBatch, responses: &mut [WriteOutcome]) {
        let own_region_id = self.region.id();
        let Some(cross_region) =
            self.other_regions.as_ref().filter(|_| batch.ack != AckLevel::Region)
        else {
            return;
        };
        let positions = batch_outcome::last_positions(own_region_id, &batch.parts, responses);
        if positions.is_empty() {
            return;
        }
        let confirmation =
            cross_region.confirmation_waiter.wait(&positions, batch.ack, batch.deadline);
        let confirmed_regions = confirmation.await;
        for response in responses {
            if let WriteOutcome::Written { copies, .. } = response
                && copies.forwarded_to.is_none()
            {
                copies.confirmed_by.extend(&confirmed_regions);
            }
        }
    }

    /// Writes a part that another region forwarded. It is not forwarded again.
    pub(crate) async fn write_in_own_region(
        &self,
        batch: &Arc<WriteBatch>,
        after_hlc: Hlc,
    ) -> WriteOutcome {
        let own_region_ids = [self.region.id()];
        let mut responses = [self.write_part(batch, 0, after_hlc, &own_region_ids).await];
        self.wait_for_other_regions(batch, &mut responses).await;
        let [response] = responses;
        response
    }

    fn region_name(&self, region: RegionId) -> Option<String> {
        if region == self.region.id() {
            return Some(self.region.name());
        }
        let catalog = self.other_regions.as_ref()?.catalogs.borrow();
        let known_region = catalog.registry().regions.get(&region)?;
        Some(known_region.settings.name.to_string())
    }
}

#[async_trait]
impl ShardWriter for WriteRouter {
    async fn write(&self, batch: Arc<WriteBatch>) -> WriteBatchOutcome {
        let request_token = match self.decode_token(&batch) {
            Ok(token) => token,
            Err(error) => return batch_outcome::refuse_all(&batch, &error),
        };
        let kib = (part_attempt::size_bytes(&batch) >> 10).clamp(1, MAX_IN_FLIGHT_KIB);
        let kib = u32::try_from(kib).expect("the limit is less than 2^32");
        let Ok(_permits) = self.in_flight_kib.try_acquire_many(kib) else {
            let error = RequestError::new(
                ErrorReason::Overloaded,
                "this gateway has too many writes in progress; try again later",
            );
            return batch_outcome::refuse_all(&batch, &error);
        };
        let mut part_indexes_by_shard: BTreeMap<ShardId, Vec<usize>> = BTreeMap::new();
        for (index, part) in batch.parts.iter().enumerate() {
            part_indexes_by_shard.entry(part.shard).or_default().push(index);
        }
        let after_hlc = request_token.hlc();
        let accepting_regions = self.accepting_regions(&batch);
        let token = Mutex::new(request_token);
        let started_at = self.clock.now().monotonic;
        let batch_ref = &batch;
        let accepting_regions = &accepting_regions;
        let token_ref = &token;
        let writes = part_indexes_by_shard.into_iter().map(|(shard, part_indexes)| async move {
            let responses =
                self.write_shard(batch_ref, part_indexes, after_hlc, accepting_regions, token_ref);
            (responses.await, self.clock.now().monotonic.saturating_sub(started_at), shard)
        });
        let written_shards = join_all(writes).await;
        let slowest = written_shards.iter().max_by_key(|(_, elapsed, _)| *elapsed);
        let slowest = slowest.map(|(_, elapsed, shard)| SlowestShard {
            shard: *shard,
            primary: self.region.write_target(*shard).map(|target| target.primary.node),
            elapsed: *elapsed,
        });
        let mut indexed_responses: Vec<(usize, WriteOutcome)> =
            written_shards.into_iter().flat_map(|(responses, ..)| responses).collect();
        indexed_responses.sort_unstable_by_key(|(index, _)| *index);
        let mut responses: Vec<WriteOutcome> =
            indexed_responses.into_iter().map(|(_, response)| response).collect();
        self.wait_for_other_regions(&batch, &mut responses).await;
        let mut outcome = batch_outcome::merge_responses(self.region.id(), responses, |region| {
            self.region_name(region)
        });
        outcome.slowest = slowest;
        let token = token.into_inner();
        if !token.is_empty() {
            outcome.token = token.encode(self.cluster).into();
        }
        outcome
    }
}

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
    ) -> WriteOutcome {
        let own_region_id = self.region.id();
        if region_ids.is_empty() {
            return no_region_response();
        }
        let shard = batch.parts[index].shard;
        // Only the region of the first attempt knows a repeated request, and events without ids would
        // count in each.
        let lacks_id = |row: &WriteRow| row.content.is_event() && !is_identified_event(&row.key);
        let has_events = || batch.parts[index].rows.iter().any(lacks_id);
        let fixed_region = region_ids.iter().copied().min_by_key(|id| (*id != own_region_id, *id));
        let region_ids =
            if region_ids.len() > 1 && has_events() { fixed_region.as_slice() } else { region_ids };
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
            let outcome = if region == own_region_id {
                let response = self.attempt_in_own_region(part, target).await;
                self.record_primary_state(shard, &response);
                response
            } else {
                let timeout = attempts.time_for_attempt(self.remaining_time(batch));
                Box::pin(self.forward(part, region, timeout)).await
            };
            if let WriteOutcome::Written { .. } = outcome {
                return outcome;
            }
            let total = self.remaining_time(batch);
            let remaining = RemainingTime {
                total,
                primary_wait: if region == own_region_id {
                    total.saturating_sub(reserved_for_others)
                } else {
                    Duration::ZERO
                },
            };
            match attempts.record_response(outcome, remaining) {
                RetryDecision::Respond(outcome) => return outcome,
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
    ) -> WriteOutcome {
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
            () = self.region.wait_for_other_primary(part.shard(), primary) => WriteOutcome::Unknown,
        }
    }

    /// Forwards a part to another region.
    async fn forward(
        &self,
        part: PartAttempt<'_>,
        region: RegionId,
        timeout: Duration,
    ) -> WriteOutcome {
        match &self.other_regions {
            Some(cross_region) if !timeout.is_zero() => {
                cross_region.forwarder.forward(region, part, timeout).await
            }
            Some(_) | None => deadline_response(),
        }
    }

    /// How much of the remaining time is reserved for attempts in other regions.
    fn time_for_other_regions(&self, shard: ShardId, remaining: Duration) -> Duration {
        let now_micros = self.clock.now().monotonic_micros();
        let primary_wait = self.primary_outages.lock().wait_limit(shard, remaining, now_micros);
        remaining.saturating_sub(primary_wait)
    }

    /// Records whether the shard has a primary in this region.
    fn record_primary_state(&self, shard: ShardId, response: &WriteOutcome) {
        let has_no_primary = matches!(response, WriteOutcome::Refused { error, .. } if error.reason == ErrorReason::NoPrimary);
        let mut outages = self.primary_outages.lock();
        if has_no_primary {
            outages.record_missing_primary(shard, self.clock.now().monotonic_micros());
        } else {
            outages.record_recovery(shard);
        }
    }
}

fn no_region_response() -> WriteOutcome {
    let message = "no region that holds the view accepts writes now; see `atoll region list`";
    WriteOutcome::refused(RequestError::new(ErrorReason::NoPrimary, message))
}
