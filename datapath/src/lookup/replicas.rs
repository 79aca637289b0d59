//! The fetch step of a lookup: from its plan to the rows of the replicas.
//!
//! - Usually this process has all rows in memory. `regions` says which regions may answer and which
//!   count for the staleness, `node_fetch` reads the rows, and `responses` checks and merges them.
//! - Otherwise `fetch_driver` asks the replicas that `replica_selector` selects, in the order that
//!   `routing_history` suggests. `rpc` has both ends of such a fetch, and `codec` its format.
//! - `cross_region` fetches rows from other regions, and `remote_row_cache` keeps them.

mod codec;
mod cross_region;
mod fetch_driver;
pub mod node_fetch;
mod regions;
mod remote_row_cache;
mod replica_selector;
pub mod replica_status;
mod responses;
mod routing_history;
mod rpc;

use crate::{
    lookup::{
        fetch::{FetchRequest, FetchResponse, NodeRows, ReplicaReader},
        replicas::{
            node_fetch::{LocalReplicas, NodeFetchRequest},
            replica_status::ReplicaStatus,
        },
    },
    routing::{other_regions::OtherRegions, region_view::RegionView},
};
use async_trait::async_trait;
pub use cross_region::CrossRegionFetchHandler;
use fetch_driver::FetchDriver;
use futures::future::try_join_all;
use parking_lot::Mutex;
use proto::{
    environment::Clock,
    id::{ClusterId, ShardId},
    reason::{ErrorReason, RequestError},
    token::ConsistencyToken,
};
use regions::{EligibleRegions, OriginRegions};
pub use remote_row_cache::{RemoteRowCache, RemoteRowCacheCapacity};
use replication::{MonotonicMicros, ReplicaRole, failover::LookupTarget};
pub use responses::may_lack_replacement;
pub(super) use responses::merge_fetch_responses;
use responses::{AttemptResponse, ResponseMerger};
pub use routing_history::HedgeMetrics;
use routing_history::RoutingHistory;
pub use rpc::{FetchClient, FetchHandler};
use std::{sync::Arc, time::Duration};

/// The maximum staleness at which the read replica in this process is preferred over other
/// replicas. Closed timestamps arrive every 250 ms, so a read replica that keeps up stays well
/// below it.
pub const MAX_READ_REPLICA_STALENESS: Duration = Duration::from_secs(2);

/// Fetches rows from the region's replicas, or from other regions.
pub struct ReplicaFetcher {
    cluster: ClusterId,
    region: RegionView,
    reader: Arc<dyn LocalReplicas>,
    client: FetchClient,
    other_regions: OtherRegions,
    clock: Arc<dyn Clock>,
    routing_history: Mutex<RoutingHistory>,
    hedge_metrics: HedgeMetrics,
    /// `None` if caching remote rows is disabled.
    remote_row_cache: Option<RemoteRowCache>,
}

#[async_trait]
impl ReplicaReader for ReplicaFetcher {
    async fn request(&self, fetch: Arc<FetchRequest>) -> Result<FetchResponse, RequestError> {
        let token = self.decode_token(&fetch)?;
        let catalog = self.reader.catalog();
        let own_region_id = self.region.id();
        let target = {
            let mut routing_history = self.routing_history.lock();
            routing_history.budget.add_lookup();
            routing_history.lookup_failover.select_target(fetch.max_staleness, self.now_micros())
        };
        if target == LookupTarget::LocalRegion
            && regions::own_region_has_all_rows(&fetch, &catalog, own_region_id)
        {
            let origins =
                OriginRegions::for_fetch(&fetch, &catalog, own_region_id, self.region.name());
            if let Some(response) = self.fetch_from_memory(&fetch, &origins, &token) {
                self.end_failover(fetch.max_staleness);
                return Ok(response);
            }
        }
        let parts = regions::split_by_residency(&fetch, &catalog, own_region_id)?;
        let responses = parts.iter().map(|(fetch, regions)| {
            let origins =
                OriginRegions::for_fetch(fetch, &catalog, own_region_id, self.region.name());
            self.read_with_cache(fetch, origins, regions, target, &token)
        });
        let mut responses = try_join_all(responses).await?;
        match responses.len() {
            1 => Ok(responses.remove(0)),
            _ => Ok(merge_fetch_responses(responses)),
        }
    }
}

impl ReplicaFetcher {
    /// Creates a fetcher without a cache for remote rows. It prefers the replicas in this process,
    /// then those on other nodes of the region, and then those in other regions.
    pub fn new(
        cluster: ClusterId,
        region: RegionView,
        reader: Arc<dyn LocalReplicas>,
        client: FetchClient,
        other_regions: OtherRegions,
        clock: Arc<dyn Clock>,
        hedge_metrics: HedgeMetrics,
    ) -> Self {
        Self {
            cluster,
            region,
            reader,
            client,
            other_regions,
            clock,
            routing_history: Mutex::default(),
            hedge_metrics,
            remote_row_cache: None,
        }
    }

    /// Caches rows that are fetched from other regions, if their views allow it.
    #[must_use]
    pub fn with_remote_row_cache(mut self, remote_row_cache: Option<RemoteRowCache>) -> Self {
        self.remote_row_cache = remote_row_cache;
        self
    }

    fn now_micros(&self) -> u64 {
        self.clock.now().monotonic_micros()
    }

    fn decode_token(&self, fetch: &FetchRequest) -> Result<ConsistencyToken, RequestError> {
        if fetch.token.is_empty() {
            return Ok(ConsistencyToken::default());
        }
        ConsistencyToken::decode(&fetch.token, self.cluster).map_err(|error| {
            RequestError::for_field(ErrorReason::TokenUnknown, "token", error.to_string())
        })
    }

    /// Answers the lookup from the memory of this process. Returns `None` if rows are missing there,
    /// or if another replica may be fresher.
    fn fetch_from_memory(
        &self,
        fetch: &Arc<FetchRequest>,
        origins: &OriginRegions,
        token: &ConsistencyToken,
    ) -> Option<FetchResponse> {
        let statuses = self.reader.replica_statuses();
        let started_at_micros = self.now_micros();
        let is_usable = |shard: &ShardId| {
            statuses.get(*shard).is_some_and(|status| {
                status.is_readable
                    && is_preferred(status, fetch.max_staleness, origins, started_at_micros)
            })
        };
        if !fetch.shards.iter().all(is_usable) {
            return None;
        }
        let request = NodeFetchRequest::all(fetch, token, Duration::ZERO);
        let response =
            AttemptResponse::new(self.reader.fetch_cached(&request)?, request, started_at_micros);
        if !response.satisfies_request(origins, self.now_micros()) {
            return None;
        }
        let best_attempts = vec![Some(0); fetch.shards.len()];
        Some(self.merge_responses(fetch, origins, token, &best_attempts, vec![Some(response)]))
    }

    /// Merges the responses of all attempts. `best_attempts` names the attempt that supplies the
    /// rows of each shard.
    fn merge_responses(
        &self,
        fetch: &FetchRequest,
        origins: &OriginRegions,
        token: &ConsistencyToken,
        best_attempts: &[Option<usize>],
        responses: Vec<Option<AttemptResponse>>,
    ) -> FetchResponse {
        let mut merger = ResponseMerger::new(fetch, origins, token);
        for (attempt, response) in responses.into_iter().enumerate() {
            if let Some(response) = response {
                merger.add(response, |index| best_attempts[usize::from(index)] == Some(attempt));
            }
        }
        merger.finish()
    }

    /// Reads views with the same residency. Rows that may be cached are looked up in the cache
    /// first.
    async fn read_with_cache(
        &self,
        fetch: &Arc<FetchRequest>,
        origins: OriginRegions,
        regions: &EligibleRegions,
        target: LookupTarget,
        token: &ConsistencyToken,
    ) -> Result<FetchResponse, RequestError> {
        let Some(cache) = self.remote_row_cache.as_ref().filter(|_| regions.is_cacheable) else {
            return self.read(fetch, origins, regions, target, token).await;
        };
        let cached = cache.lookup(fetch, &origins).await;
        let mut responses: Vec<FetchResponse> = cached.hits.into_iter().collect();
        let cached_rows = responses.iter().flat_map(|response| &response.node_rows);
        fetch.memory.add(cached_rows.map(NodeRows::unplanned_bytes).sum())?;
        if let Some(misses) = cached.misses {
            let response = self.read(&misses.fetch, origins, regions, target, token).await?;
            cache.insert(&misses.fetch, &response).await;
            responses.push(misses.expand_to_full_fetch(response));
        }
        match responses.len() {
            1 => Ok(responses.remove(0)),
            _ => Ok(merge_fetch_responses(responses)),
        }
    }

    /// Reads views with the same residency from replicas.
    async fn read(
        &self,
        fetch: &Arc<FetchRequest>,
        origins: OriginRegions,
        regions: &EligibleRegions,
        target: LookupTarget,
        token: &ConsistencyToken,
    ) -> Result<FetchResponse, RequestError> {
        let mut driver = FetchDriver::new(self, fetch, &origins, regions, target, token);
        driver.run().await?;
        let (best_attempts, responses, attempts) = driver.finish();
        let mut response = self.merge_responses(fetch, &origins, token, &best_attempts, responses);
        response.attempts = attempts;
        Ok(response)
    }

    /// Ends a failover to another region, because this region was fresh enough for the lookup.
    fn end_failover(&self, max_staleness: Option<Duration>) {
        if let Some(max_staleness) = max_staleness {
            self.routing_history.lock().lookup_failover.end_failover(max_staleness);
        }
    }
}

/// Whether this process's replica is as good a choice as any other replica in the region.
///
/// The primary always is, because no other replica in the region has writes that it lacks. A
/// secondary is, unless its staleness relative to any region exceeds `max_staleness`. The same
/// holds for an idle replica: only a restarted primary, which still has all its rows, is readable
/// while it is idle. (A stopped replica is never readable.) Read replicas and joining replicas may
/// be far behind, because no write waits for them. A joining replica therefore answers only if no
/// other replica does, and so does a read replica that is too stale.
fn is_preferred(
    status: &ReplicaStatus,
    max_staleness: Option<Duration>,
    origins: &OriginRegions,
    now_micros: u64,
) -> bool {
    let is_within = |complete_as_of: Option<MonotonicMicros>, limit_micros: u128| {
        complete_as_of.is_some_and(|complete_as_of| {
            u128::from(now_micros.saturating_sub(complete_as_of.0)) <= limit_micros
        })
    };
    let is_fresh_enough = || {
        let mut others =
            origins.other_regions.iter().map(|(region, _)| status.origin_complete_as_of(*region));
        let limit_micros = max_staleness.map(|limit| limit.as_micros());
        limit_micros.is_none_or(|limit_micros| {
            is_within(status.complete_as_of, limit_micros)
                && others.all(|complete_as_of| is_within(complete_as_of, limit_micros))
        })
    };
    match status.role {
        ReplicaRole::Primary => true,
        ReplicaRole::Secondary | ReplicaRole::Idle | ReplicaRole::Stopped => is_fresh_enough(),
        ReplicaRole::ReadReplica => {
            is_within(status.complete_as_of, MAX_READ_REPLICA_STALENESS.as_micros())
                && is_fresh_enough()
        }
        ReplicaRole::Joining => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::RegionId;

    const NOW_MICROS: u64 = 10_000_000;

    /// The status of a replica. Its staleness is `own` µs relative to its own region, and `other`
    /// µs relative to region 2.
    fn replica_status(role: ReplicaRole, own: u64, other: Option<u64>) -> ReplicaStatus {
        ReplicaStatus {
            role,
            is_readable: true,
            complete_as_of: Some(MonotonicMicros(NOW_MICROS - own)),
            origins: vec![(
                RegionId(2),
                other.map(|staleness| MonotonicMicros(NOW_MICROS - staleness)),
            )],
        }
    }

    #[track_caller]
    fn check(
        status: &ReplicaStatus,
        max_staleness_micros: Option<u64>,
        other_regions: &[u16],
        expected: bool,
    ) {
        let origins = OriginRegions {
            own_region: Some("eu".into()),
            excluded_regions: Vec::new(),
            other_regions: other_regions.iter().map(|id| (RegionId(*id), id.to_string())).collect(),
        };
        let max_staleness = max_staleness_micros.map(Duration::from_micros);
        let actual = is_preferred(status, max_staleness, &origins, NOW_MICROS);
        assert_eq!(actual, expected, "{status:?} {max_staleness:?}");
    }

    #[test]
    fn secondary_is_preferred_while_it_is_fresh_enough_relative_to_each_origin() {
        let secondary = replica_status(ReplicaRole::Secondary, 50, Some(700));
        check(&secondary, None, &[2], true);
        check(&secondary, Some(700), &[2], true);
        check(&secondary, Some(699), &[2], false);
        check(&secondary, Some(699), &[], true);
        check(&secondary, Some(49), &[], false);
        check(&secondary, Some(700), &[2, 3], false);
        let unknown = replica_status(ReplicaRole::Secondary, 50, None);
        check(&unknown, Some(u64::MAX), &[2], false);
        check(&unknown, None, &[2], true);
    }

    #[test]
    fn primary_is_always_preferred_and_joining_or_stale_read_replicas_never() {
        check(&replica_status(ReplicaRole::Primary, 50, None), Some(1), &[2], true);
        check(&replica_status(ReplicaRole::Joining, 1, Some(1)), None, &[], false);
        let read_replica = |staleness| replica_status(ReplicaRole::ReadReplica, staleness, Some(1));
        check(&read_replica(2_000_000), None, &[], true);
        check(&read_replica(2_000_001), None, &[], false);
        check(&read_replica(500), Some(499), &[], false);
    }
}
