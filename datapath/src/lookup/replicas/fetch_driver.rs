//! Runs the fetch of one lookup: sends the requests that the replica selector decides on, and
//! passes the responses to it.

use super::{
    ReplicaFetcher, is_preferred,
    regions::{EligibleRegions, OriginRegions},
    replica_selector::{
        FetchCommand, ReplicaCandidate, ReplicaSelector, ResponseQuality, RoutingContext,
    },
    responses::AttemptResponse,
    routing_history::{DEFAULT_HEDGE_DELAY_MICROS, HedgeOutcome, Locality, RoutingHistory},
    rpc::FetchError,
};
use crate::lookup::{
    fetch::{FetchAttemptProfile, FetchRequest},
    replicas::node_fetch::{NodeFetchRequest, NodeFetchResponse},
};
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use proto::{
    id::{NodeId, RegionId, ShardId},
    reason::RequestError,
    token::ConsistencyToken,
};
use raft::placement::Placement;
use replication::failover::LookupTarget;
use smallvec::SmallVec;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::sleep;

/// An attempt that ended: its number, its request and the result.
type EndedAttempt = (usize, NodeFetchRequest, Result<Vec<NodeFetchResponse>, FetchError>);

/// The state of one fetch.
pub struct FetchDriver<'a> {
    replicas: &'a ReplicaFetcher,
    fetch: &'a Arc<FetchRequest>,
    origins: &'a OriginRegions,
    token: &'a ConsistencyToken,
    selector: ReplicaSelector,
    context: FetchRoutingContext<'a>,
    calls: FuturesUnordered<BoxFuture<'a, EndedAttempt>>,
    attempts: Vec<SentAttempt>,
    responses: Vec<Option<AttemptResponse>>,
    /// Whether this region's replicas were too far behind for some shards.
    was_behind: bool,
}

struct SentAttempt {
    node: NodeId,
    /// The region of the node; `None` for this region.
    region: Option<RegionId>,
    started_at_micros: u64,
    shard_count: usize,
    ended_at_micros: Option<u64>,
    /// Whether the node answers without waiting for a token. Only then the duration shows how fast
    /// the node is.
    measures_latency: bool,
    is_hedge: bool,
}

/// Supplies the selector with the candidates for each shard.
struct FetchRoutingContext<'a> {
    replicas: &'a ReplicaFetcher,
    fetch: &'a FetchRequest,
    origins: &'a OriginRegions,
    placement: Arc<Placement>,
    eligible_regions: &'a EligibleRegions,
    target: LookupTarget,
    /// The nodes to which requests for other regions are sent, one for each region.
    remote_nodes: BTreeMap<NodeId, RegionId>,
    /// Whether one of the remote nodes failed, so that another node of its region must be selected.
    has_failed_remote_node: bool,
    ranks: BTreeMap<NodeId, NodeRank>,
}

impl<'a> FetchDriver<'a> {
    /// Prepares a fetch without sending requests.
    pub fn new(
        replicas: &'a ReplicaFetcher,
        fetch: &'a Arc<FetchRequest>,
        origins: &'a OriginRegions,
        eligible_regions: &'a EligibleRegions,
        target: LookupTarget,
        token: &'a ConsistencyToken,
    ) -> Self {
        let token_names =
            |shard: &ShardId| token.streams().any(|(stream_id, _)| stream_id.shard == *shard);
        let is_in_token: Vec<bool> = fetch.shards.iter().map(token_names).collect();
        let mut selector = ReplicaSelector::new(&is_in_token, fetch.deadline.0);
        if fetch.needs_all_rows {
            selector.require_all_rows();
        }
        Self {
            replicas,
            fetch,
            origins,
            token,
            selector,
            context: FetchRoutingContext::new(replicas, fetch, origins, eligible_regions, target),
            calls: FuturesUnordered::new(),
            attempts: Vec::new(),
            responses: Vec::new(),
            was_behind: false,
        }
    }

    /// Sends requests until every shard has a result, no better one is possible, or the deadline
    /// passes. Fails only with an error that no other replica could avoid.
    pub async fn run(&mut self) -> Result<(), RequestError> {
        let first = self.selector.start(self.now_micros(), &mut self.context);
        self.send_requests(first);
        while !self.selector.is_settled() && self.now_micros() < self.fetch.deadline.0 {
            let pause_micros = self.selector.next_timeout().saturating_sub(self.now_micros());
            let ended = tokio::select! {
                Some(ended) = self.calls.next() => Some(ended),
                () = sleep(Duration::from_micros(pause_micros)) => None,
            };
            let commands = match ended {
                Some((attempt, request, Ok(responses))) => {
                    self.handle_responses(attempt, request, responses)
                }
                Some((_, _, Err(FetchError::Refused(request_error)))) => return Err(request_error),
                Some((attempt, _, Err(error))) => self.handle_failure(attempt, &error),
                None => {
                    self.context.refresh_if_outdated();
                    self.selector.handle_timeout(self.now_micros(), &mut self.context)
                }
            };
            self.send_requests(commands);
        }
        Ok(())
    }

    /// Ends the fetch and updates the routing history. Returns the best attempt for each shard, the
    /// responses, and a profile of the attempts.
    pub fn finish(
        self,
    ) -> (Vec<Option<usize>>, Vec<Option<AttemptResponse>>, Vec<FetchAttemptProfile>) {
        let now_micros = self.now_micros();
        let best_attempts = self.selector.best_attempts();
        {
            let mut routing_history = self.replicas.routing_history.lock();
            for (node, started_at_micros) in self.selector.overdue_attempts() {
                routing_history.health.record_failure(node, started_at_micros, now_micros);
            }
            if let Some(limit) = self.fetch.max_staleness {
                let is_from_other_region =
                    |attempt: &usize| self.attempts[*attempt].region.is_some();
                let used_other_region = best_attempts.iter().flatten().any(is_from_other_region);
                match (used_other_region, self.was_behind) {
                    (true, true) => {
                        routing_history.lookup_failover.start_failover(limit, now_micros);
                    }
                    (false, false) => routing_history.lookup_failover.end_failover(limit),
                    (true, false) | (false, true) => {}
                }
            }
        }
        for (attempt, _) in
            self.attempts.iter().enumerate().filter(|(_, sent_attempt)| sent_attempt.is_hedge)
        {
            let outcome = if best_attempts.contains(&Some(attempt)) {
                HedgeOutcome::Won
            } else {
                HedgeOutcome::Lost
            };
            tracing::trace!(?outcome, "a hedged request ended");
            self.replicas.hedge_metrics.record_hedge(outcome);
        }
        let attempts = self.profile_attempts(&best_attempts);
        (best_attempts, self.responses, attempts)
    }

    fn profile_attempts(&self, best_attempts: &[Option<usize>]) -> Vec<FetchAttemptProfile> {
        let first_started_at_micros =
            self.attempts.first().map_or(0, |sent_attempt| sent_attempt.started_at_micros);
        let attempt = |(number, sent_attempt): (usize, &SentAttempt)| FetchAttemptProfile {
            node: sent_attempt.node,
            shard_count: sent_attempt.shard_count,
            sent_after_micros: sent_attempt
                .started_at_micros
                .saturating_sub(first_started_at_micros),
            elapsed_micros: sent_attempt.ended_at_micros.map(|ended_at_micros| {
                ended_at_micros.saturating_sub(sent_attempt.started_at_micros)
            }),
            is_hedge: sent_attempt.is_hedge,
            used_shard_count: best_attempts
                .iter()
                .filter(|best_attempt| **best_attempt == Some(number))
                .count(),
        };
        self.attempts.iter().enumerate().map(attempt).collect()
    }

    fn now_micros(&self) -> u64 {
        self.replicas.now_micros()
    }

    fn send_requests(&mut self, commands: Vec<FetchCommand>) {
        let now_micros = self.now_micros();
        for command in commands {
            debug_assert_eq!(
                command.attempt,
                self.attempts.len(),
                "attempts are numbered in the order of their commands"
            );
            let region = self.context.remote_nodes.get(&command.node).copied();
            self.attempts.push(SentAttempt {
                node: command.node,
                region,
                started_at_micros: now_micros,
                shard_count: command.shard_indexes.len(),
                ended_at_micros: None,
                measures_latency: command.wait_micros == 0,
                is_hedge: command.is_hedge,
            });
            self.responses.push(None);
            let token_wait = Duration::from_micros(command.wait_micros);
            let request =
                NodeFetchRequest::new(self.fetch, command.shard_indexes, self.token, token_wait);
            let remaining = Duration::from_micros(self.fetch.deadline.0.saturating_sub(now_micros));
            let replicas = self.replicas;
            let attempt = command.attempt;
            let node = command.node;
            self.calls.push(match region {
                Some(region) => Box::pin(async move {
                    let responses =
                        replicas.fetch_from_region(node, region, &request, remaining).await;
                    (attempt, request, responses)
                }),
                None if node == replicas.region.node_id() => Box::pin(async move {
                    let response = replicas.reader.fetch(&request).await;
                    let checked = request.fetch.memory.check().map_err(FetchError::from);
                    (attempt, request, checked.map(|()| vec![response]))
                }),
                None => Box::pin(async move {
                    let response = replicas.client.fetch(node, &request, remaining).await;
                    (attempt, request, response.map(|response| vec![response]))
                }),
            });
        }
    }

    fn handle_responses(
        &mut self,
        attempt: usize,
        request: NodeFetchRequest,
        responses: Vec<NodeFetchResponse>,
    ) -> Vec<FetchCommand> {
        let now_micros = self.now_micros();
        self.attempts[attempt].ended_at_micros = Some(now_micros);
        let sent_attempt = &self.attempts[attempt];
        if sent_attempt.measures_latency {
            let latency_micros = now_micros.saturating_sub(sent_attempt.started_at_micros);
            self.replicas
                .routing_history
                .lock()
                .health
                .record_response(sent_attempt.node, latency_micros);
        }
        let region = sent_attempt.region;
        let response = AttemptResponse::from_region(
            region,
            responses,
            request,
            sent_attempt.started_at_micros,
        );
        let qualities = response.evaluate(self.origins, now_micros);
        match region {
            None => self.was_behind |= qualities.contains(&ResponseQuality::Behind),
            Some(_) if qualities.contains(&ResponseQuality::Good) => {}
            Some(_) => self.replicas.routing_history.lock().lookup_failover.record_wasted_call(),
        }
        self.responses[attempt] = Some(response);
        self.selector.handle_response(attempt, &qualities, now_micros)
    }

    fn handle_failure(&mut self, attempt: usize, error: &FetchError) -> Vec<FetchCommand> {
        let now_micros = self.now_micros();
        self.attempts[attempt].ended_at_micros = Some(now_micros);
        let sent_attempt = &self.attempts[attempt];
        tracing::debug!(node = %sent_attempt.node, %error, "fetch from a node failed");
        if let Some(region) = sent_attempt.region {
            self.replicas.other_regions.record_node_failure(region, sent_attempt.node);
            self.context.has_failed_remote_node = true;
        }
        let routing_history: &Mutex<RoutingHistory> = &self.replicas.routing_history;
        routing_history.lock().health.record_failure(
            sent_attempt.node,
            sent_attempt.started_at_micros,
            now_micros,
        );
        self.selector.handle_failure(attempt, now_micros)
    }
}

impl<'a> FetchRoutingContext<'a> {
    fn new(
        replicas: &'a ReplicaFetcher,
        fetch: &'a FetchRequest,
        origins: &'a OriginRegions,
        eligible_regions: &'a EligibleRegions,
        target: LookupTarget,
    ) -> Self {
        let placement = replicas.region.placement();
        let mut context = Self {
            replicas,
            fetch,
            origins,
            placement,
            eligible_regions,
            target,
            remote_nodes: BTreeMap::new(),
            has_failed_remote_node: false,
            ranks: BTreeMap::new(),
        };
        context.refresh();
        context
    }

    /// Selects the remote nodes again, and ranks all nodes.
    fn refresh(&mut self) {
        let remote_nodes = if self.eligible_regions.includes_own_region
            && !self.replicas.routing_history.lock().lookup_failover.can_try_other_region()
        {
            Vec::new()
        } else {
            self.replicas
                .select_remote_nodes(&self.eligible_regions.other_regions, self.fetch.deadline)
        };
        let node_ids: Vec<NodeId> = remote_nodes.iter().map(|(node, _)| *node).collect();
        self.ranks = self.replicas.rank_nodes(&self.placement, &node_ids);
        self.remote_nodes = remote_nodes.into_iter().collect();
        self.has_failed_remote_node = false;
    }

    /// Refreshes the context if the shard map changed or a remote node failed.
    fn refresh_if_outdated(&mut self) {
        let placement = self.replicas.region.placement();
        if !Arc::ptr_eq(&placement, &self.placement) || self.has_failed_remote_node {
            self.placement = placement;
            self.refresh();
        }
    }

    /// Returns this node if it can read a shard, and whether it should only be the last choice. For
    /// other nodes this is unknown before they are asked, but in-sync replicas can nearly always be
    /// read.
    fn own_candidate(&self, shard: ShardId) -> Option<(bool, NodeId)> {
        let statuses = self.replicas.reader.replica_statuses();
        let status = statuses.get(shard).filter(|status| status.is_readable)?;
        let is_last_choice = !is_preferred(
            status,
            self.fetch.max_staleness,
            self.origins,
            self.replicas.now_micros(),
        );
        Some((is_last_choice, self.replicas.region.node_id()))
    }
}

impl RoutingContext for FetchRoutingContext<'_> {
    fn candidates(&mut self, index: u16) -> Vec<ReplicaCandidate> {
        let shard = self.fetch.shards[usize::from(index)];
        let own_node = self.replicas.region.node_id();
        let config = self.placement.shards.get(&shard);
        let config = config.filter(|_| self.eligible_regions.includes_own_region);
        let in_sync = config.into_iter().flat_map(|config| &config.in_sync);
        let joining = config.into_iter().flat_map(|config| &config.joining);
        let in_sync = in_sync.map(|replica| (false, replica.node));
        let joining = joining.map(|replica| (true, replica.node));
        let others = in_sync.chain(joining).filter(|(_, node)| *node != own_node);
        let own = self.own_candidate(shard).filter(|_| self.eligible_regions.includes_own_region);
        let remote_nodes = self.remote_nodes.keys().map(|node| (false, *node));
        // A node that was just added to the region has no rank yet.
        let lowest_rank =
            NodeRank { order: usize::MAX, hedge_after_micros: DEFAULT_HEDGE_DELAY_MICROS };
        // During a failover, other regions are asked first.
        let is_later = |node: &NodeId| {
            self.target == LookupTarget::OtherRegion && !self.remote_nodes.contains_key(node)
        };
        let primary = config.map(|config| config.primary.node);
        let mut candidates: SmallVec<(bool, bool, usize, ReplicaCandidate), 4> = others
            .chain(own)
            .chain(remote_nodes)
            .map(|(is_last_choice, node)| {
                let rank = self.ranks.get(&node).copied().unwrap_or(lowest_rank);
                let candidate = ReplicaCandidate {
                    node,
                    is_primary: primary == Some(node),
                    hedge_after_micros: rank.hedge_after_micros,
                    is_other_region: self.remote_nodes.contains_key(&node),
                };
                (is_later(&node), is_last_choice, rank.order, candidate)
            })
            .collect();
        candidates.sort_unstable_by_key(|(is_later, is_last_choice, order, candidate)| {
            (*is_later, *is_last_choice, *order, candidate.node)
        });
        candidates.into_iter().map(|(.., candidate)| candidate).collect()
    }

    fn try_take_hedge(&mut self) -> bool {
        let is_allowed = self.replicas.routing_history.lock().budget.try_take();
        if !is_allowed {
            self.replicas.hedge_metrics.record_denied();
        }
        is_allowed
    }
}

/// How a lookup uses a node.
#[derive(Debug, Clone, Copy)]
struct NodeRank {
    /// 0 is the preferred node.
    order: usize,
    /// How long to wait for the node before a request is hedged.
    hedge_after_micros: u64,
}

impl ReplicaFetcher {
    /// Ranks the nodes for this lookup: all nodes of this region, and `remote_nodes`, which are one
    /// node of each other region with the nearest region first.
    fn rank_nodes(
        &self,
        placement: &Placement,
        remote_nodes: &[NodeId],
    ) -> BTreeMap<NodeId, NodeRank> {
        let own_node = self.region.node_id();
        let zone = placement.nodes.get(&own_node).map(|member| &member.zone);
        let locality = |node: NodeId| match placement.nodes.get(&node) {
            _ if node == own_node => Locality::Process,
            Some(member) if Some(&member.zone) == zone => Locality::Zone,
            Some(_) | None => Locality::Region,
        };
        let nodes = placement
            .nodes
            .keys()
            .copied()
            .filter(|node| *node != own_node)
            .chain([own_node])
            .map(|node| (node, locality(node)));
        let regions = remote_nodes.iter().copied().zip((0..).map(Locality::OtherRegion));
        let mut routing_history = self.routing_history.lock();
        let is_member = |node| {
            node == own_node || placement.nodes.contains_key(&node) || remote_nodes.contains(&node)
        };
        routing_history.health.retain(is_member);
        let order =
            routing_history.health.order_by_preference(nodes.chain(regions), self.now_micros());
        let rank = |(node, order)| {
            let hedge_after_micros = routing_history.health.hedge_after_micros(node);
            (node, NodeRank { order, hedge_after_micros })
        };
        order.into_iter().zip(0..).map(rank).collect()
    }
}
