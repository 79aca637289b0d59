//! Selects the replicas that answer each shard of one lookup, and decides when to hedge or retry.
//! Pure. `routing_history.rs` ranks the candidates, and says how long to wait before a hedge.
//!
//! Shards are identified by their index in the fetch. Each shard has a list of candidates in order
//! of preference. An *attempt* is one request to one node for some shards. For each shard, the
//! first good response is used.
//!
//! The slower attempt is not cancelled, because its read is mostly done by then. The gateway checks
//! `max_staleness` itself, because a replica does not know how long its response will travel.
//!
//! A response that is behind the request, or that lacks rows because they could not be read, is
//! only a fallback. After it the selector asks the primary, which has all acknowledged writes, or
//! else the next candidate. When all candidates of a shard have been asked, a new round may start
//! in which they can be asked again:
//!
//! - If a response was behind, the shard is retried until the deadline, because the missing entries
//!   are already being replicated.
//! - If a replica has not caught up with a recent replacement, the shard is retried until the
//!   deadline too. Its response has only the views that were not replaced, so it is the last resort.
//! - If no node could read the shard, it is retried once, because the shard map may just have
//!   changed. If the token names the shard, it is retried until the deadline, because the lookup
//!   cannot be answered without it.
//! - A lookup that fails without all rows retries any shard without a good response until the
//!   deadline, because a failover or a repair may end before then.

use proto::id::NodeId;
use std::collections::BTreeMap;

/// The maximum time for which a node waits until it covers a token. After that, another replica may
/// be further ahead.
pub const TOKEN_WAIT_MICROS: u64 = 50_000;
/// The pause before a shard is requested again because the response was behind. It doubles each
/// time up to the maximum.
const BEHIND_PAUSE_MICROS: u64 = 2_000;
const MAX_BEHIND_PAUSE_MICROS: u64 = 25_000;
/// The pause before a shard is requested again because no node could read it. It doubles each time
/// up to the maximum.
const REFUSED_PAUSE_MICROS: u64 = 25_000;
const MAX_REFUSED_PAUSE_MICROS: u64 = 200_000;
const MAX_REFUSED_ROUNDS: u32 = 2;

/// A node that may have a shard's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaCandidate {
    pub node: NodeId,
    pub is_primary: bool,
    /// How long to wait for this node before the request is hedged.
    pub hedge_after_micros: u64,
    /// Whether the node belongs to another region, whose replicas it reads. Such a node is asked
    /// only if this region cannot answer. It is not used as a hedge, and requests to it are not
    /// hedged, because a request to another region costs more than waiting for a slow disk.
    pub is_other_region: bool,
}

/// How good a response is for one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseQuality {
    /// The rows satisfy the request.
    Good,
    /// The rows are older than the requested token or staleness allows.
    Behind,
    /// Some rows could not be read.
    Damaged,
    /// The response lacks a view that was replaced, because the replica may not have all new rows yet.
    BeforeReplacement { is_recent: bool },
    /// The response has no usable rows of the shard.
    Refused,
}

/// Supplies the selector with candidates and the hedge budget.
pub trait RoutingContext {
    /// The nodes that may have the rows of a shard now, in order of preference. `index` is the
    /// shard's index in the fetch.
    fn candidates(&mut self, index: u16) -> Vec<ReplicaCandidate>;
    /// Takes a hedge from the budget, if there is one.
    fn try_take_hedge(&mut self) -> bool;
}

/// The command to request some shards from one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchCommand {
    pub attempt: usize,
    pub node: NodeId,
    /// The indexes of the shards, in ascending order.
    pub shard_indexes: Vec<u16>,
    /// How long the node may wait until it covers the token.
    pub wait_micros: u64,
    /// Whether an earlier attempt for these shards is still pending.
    pub is_hedge: bool,
}

/// The state of one lookup's fetch.
#[derive(Debug)]
pub struct ReplicaSelector {
    deadline_micros: u64,
    /// How many rounds a shard gets if no response suggests that waiting helps.
    max_rounds: u32,
    shards: Vec<ShardFetch>,
    attempts: Vec<FetchAttempt>,
}

impl ReplicaSelector {
    /// Starts a lookup. `is_in_token` tells for each shard whether the consistency token names it.
    pub fn new(is_in_token: &[bool], deadline_micros: u64) -> Self {
        Self {
            deadline_micros,
            max_rounds: MAX_REFUSED_ROUNDS,
            shards: is_in_token.iter().map(|is_in_token| ShardFetch::new(*is_in_token)).collect(),
            attempts: Vec::new(),
        }
    }

    /// Retries each shard without a good response until the deadline.
    pub const fn require_all_rows(&mut self) {
        self.max_rounds = u32::MAX;
    }

    /// Returns the first requests.
    pub fn start(
        &mut self,
        now_micros: u64,
        context: &mut impl RoutingContext,
    ) -> Vec<FetchCommand> {
        let shard_indexes: Vec<u16> = (0..).zip(&self.shards).map(|(index, _)| index).collect();
        self.start_round(&shard_indexes, now_micros, context)
    }

    /// Handles the response to an attempt. `qualities` has an entry for each of its shards.
    pub fn handle_response(
        &mut self,
        attempt: usize,
        qualities: &[ResponseQuality],
        now_micros: u64,
    ) -> Vec<FetchCommand> {
        let shard_indexes = self.end_attempt(attempt);
        for (index, quality) in shard_indexes.iter().zip(qualities) {
            self.shards[usize::from(*index)].record_response(attempt, *quality);
        }
        self.ask_next_candidates(&shard_indexes, now_micros)
    }

    /// Handles an attempt that failed and will get no response.
    pub fn handle_failure(&mut self, attempt: usize, now_micros: u64) -> Vec<FetchCommand> {
        let shard_indexes = self.end_attempt(attempt);
        self.ask_next_candidates(&shard_indexes, now_micros)
    }

    /// When to call [`Self::handle_timeout`] next; at the latest at the deadline.
    pub fn next_timeout(&self) -> u64 {
        let attempts = self.attempts.iter().filter_map(FetchAttempt::next_timeout);
        let retries = self.shards.iter().filter_map(|fetch| fetch.retry_at_micros);
        attempts.chain(retries).min().unwrap_or(self.deadline_micros).min(self.deadline_micros)
    }

    /// Hedges slow attempts, stops waiting for overdue ones, and starts the retries that are due.
    pub fn handle_timeout(
        &mut self,
        now_micros: u64,
        context: &mut impl RoutingContext,
    ) -> Vec<FetchCommand> {
        let mut commands = Vec::new();
        for attempt in 0..self.attempts.len() {
            if self.attempts[attempt].is_due_to_hedge(now_micros) {
                commands.extend(self.hedge(attempt, now_micros, context));
            }
            if self.attempts[attempt].is_due_to_give_up(now_micros) {
                // A late response still counts, but the selector no longer waits for it.
                let shard_indexes = self.stop_waiting(attempt);
                commands.extend(self.ask_next_candidates(&shard_indexes, now_micros));
            }
        }
        let due_for_retry: Vec<u16> = (0..)
            .zip(&self.shards)
            .filter(|(_, fetch)| {
                fetch.retry_at_micros.is_some_and(|retry_at_micros| retry_at_micros <= now_micros)
            })
            .map(|(index, _)| index)
            .collect();
        commands.extend(self.start_round(&due_for_retry, now_micros, context));
        commands
    }

    /// Whether the result is final, because waiting longer cannot improve it.
    pub fn is_settled(&self) -> bool {
        self.shards.iter().all(ShardFetch::is_settled)
    }

    /// For each shard, the attempt whose response has the best rows so far.
    pub fn best_attempts(&self) -> Vec<Option<usize>> {
        self.shards.iter().map(ShardFetch::best_attempt).collect()
    }

    /// The nodes and start times of the attempts that were hedged or given up and have not ended.
    /// Each of these nodes is at least that slow.
    pub fn overdue_attempts(&self) -> impl Iterator<Item = (NodeId, u64)> + '_ {
        let overdue =
            |attempt: &&FetchAttempt| !attempt.has_ended && attempt.hedge_at_micros.is_none();
        self.attempts
            .iter()
            .filter(overdue)
            .map(|attempt| (attempt.node, attempt.started_at_micros))
    }

    /// Starts a new round for some shards, in which every candidate may be asked again.
    fn start_round(
        &mut self,
        shard_indexes: &[u16],
        now_micros: u64,
        context: &mut impl RoutingContext,
    ) -> Vec<FetchCommand> {
        for index in shard_indexes {
            self.shards[usize::from(*index)].start_round(context.candidates(*index));
        }
        self.ask_next_candidates(shard_indexes, now_micros)
    }

    /// Asks the next candidate of each given shard that has no pending attempt.
    fn ask_next_candidates(&mut self, shard_indexes: &[u16], now_micros: u64) -> Vec<FetchCommand> {
        let mut shards_by_node: BTreeMap<NodeId, Vec<(u16, ReplicaCandidate)>> = BTreeMap::new();
        for index in shard_indexes {
            let shard = &mut self.shards[usize::from(*index)];
            if shard.is_idle() {
                match shard.next_candidate() {
                    Some(candidate) => {
                        let shards_of_node = shards_by_node.entry(candidate.node).or_default();
                        shards_of_node.push((*index, candidate));
                    }
                    None => {
                        shard.schedule_next_round(
                            now_micros,
                            self.deadline_micros,
                            self.max_rounds,
                        );
                    }
                }
            }
        }
        self.start_attempts(shards_by_node, now_micros, false)
    }

    /// Sends hedges for the shards of an attempt that have no result yet.
    fn hedge(
        &mut self,
        attempt: usize,
        now_micros: u64,
        context: &mut impl RoutingContext,
    ) -> Vec<FetchCommand> {
        self.attempts[attempt].hedge_at_micros = None;
        let mut shards_by_node: BTreeMap<NodeId, Vec<(u16, ReplicaCandidate)>> = BTreeMap::new();
        for index in &self.attempts[attempt].shard_indexes {
            let shard = &self.shards[usize::from(*index)];
            let next_candidate =
                shard.next_candidate().filter(|candidate| !candidate.is_other_region);
            if let Some(candidate) = next_candidate.filter(|_| shard.has_one_pending_attempt()) {
                let shards_of_node = shards_by_node.entry(candidate.node).or_default();
                shards_of_node.push((*index, candidate));
            }
        }
        if shards_by_node.is_empty() || !context.try_take_hedge() {
            return Vec::new();
        }
        self.start_attempts(shards_by_node, now_micros, true)
    }

    fn start_attempts(
        &mut self,
        shards_by_node: BTreeMap<NodeId, Vec<(u16, ReplicaCandidate)>>,
        now_micros: u64,
        is_hedge: bool,
    ) -> Vec<FetchCommand> {
        let mut commands = Vec::with_capacity(shards_by_node.len());
        for (node, shards) in shards_by_node {
            let attempt = self.attempts.len();
            let mut may_wait = true;
            for (index, candidate) in &shards {
                may_wait &= self.shards[usize::from(*index)].add_attempt(candidate);
            }
            let remaining_micros = self.deadline_micros.saturating_sub(now_micros);
            let wait_micros =
                if may_wait { TOKEN_WAIT_MICROS.min(remaining_micros / 2) } else { 0 };
            let is_other_region = shards.iter().any(|(_, candidate)| candidate.is_other_region);
            let hedge_after_micros =
                shards.iter().map(|(_, candidate)| candidate.hedge_after_micros).max();
            let hedge_after_micros = if is_other_region {
                0
            } else {
                wait_micros + hedge_after_micros.unwrap_or_default()
            };
            let shard_indexes: Vec<u16> = shards.iter().map(|(index, _)| *index).collect();
            self.attempts.push(FetchAttempt {
                node,
                shard_indexes: shard_indexes.clone(),
                started_at_micros: now_micros,
                hedge_at_micros: (!is_other_region).then_some(now_micros + hedge_after_micros),
                give_up_at_micros: Some(now_micros + hedge_after_micros.max(remaining_micros / 2)),
                is_pending: true,
                has_ended: false,
            });
            commands.push(FetchCommand { attempt, node, shard_indexes, wait_micros, is_hedge });
        }
        commands
    }

    /// Marks an attempt as ended and returns its shards.
    fn end_attempt(&mut self, attempt: usize) -> Vec<u16> {
        self.attempts[attempt].has_ended = true;
        self.stop_waiting(attempt)
    }

    /// Stops waiting for an attempt and returns its shards.
    fn stop_waiting(&mut self, attempt: usize) -> Vec<u16> {
        let attempt = &mut self.attempts[attempt];
        attempt.hedge_at_micros = None;
        attempt.give_up_at_micros = None;
        let shard_indexes = attempt.shard_indexes.clone();
        if std::mem::take(&mut attempt.is_pending) {
            for index in &shard_indexes {
                self.shards[usize::from(*index)].pending_attempts -= 1;
            }
        }
        shard_indexes
    }
}

/// The state of one shard in a lookup.
#[derive(Debug)]
struct ShardFetch {
    /// Whether the consistency token names the shard.
    is_in_token: bool,
    candidates: Vec<ReplicaCandidate>,
    /// The nodes that were asked in the current round.
    asked_nodes: Vec<NodeId>,
    /// The number of attempts that the selector waits for.
    pending_attempts: usize,
    /// The first attempt with a good response.
    good_attempt: Option<usize>,
    /// The best attempt without a good response, and the quality of its response.
    fallback: Option<(usize, ResponseQuality)>,
    /// Whether a response in the current round was behind.
    is_behind: bool,
    /// Whether a replica has answered that had not caught up with a recent replacement.
    awaits_replacement: bool,
    /// The latest attempt whose response lacks a replaced view.
    last_resort: Option<usize>,
    rounds: u32,
    /// When the next round starts.
    retry_at_micros: Option<u64>,
    is_given_up: bool,
}

/// One request to one node for some shards.
#[derive(Debug)]
struct FetchAttempt {
    node: NodeId,
    shard_indexes: Vec<u16>,
    started_at_micros: u64,
    /// When the attempt is hedged. `None` if it was hedged already or must not be hedged.
    hedge_at_micros: Option<u64>,
    /// When the selector stops waiting for the attempt.
    give_up_at_micros: Option<u64>,
    /// Whether the selector waits for the attempt.
    is_pending: bool,
    /// Whether a response or an error arrived.
    has_ended: bool,
}

impl ShardFetch {
    fn new(is_in_token: bool) -> Self {
        Self {
            is_in_token,
            candidates: Vec::new(),
            asked_nodes: Vec::new(),
            pending_attempts: 0,
            good_attempt: None,
            fallback: None,
            is_behind: false,
            awaits_replacement: false,
            last_resort: None,
            rounds: 0,
            retry_at_micros: None,
            is_given_up: false,
        }
    }

    /// Starts a round, in which every candidate may be asked again.
    fn start_round(&mut self, candidates: Vec<ReplicaCandidate>) {
        self.candidates = candidates;
        self.asked_nodes.clear();
        self.is_behind = false;
        self.rounds += 1;
        self.retry_at_micros = None;
    }

    /// The next candidate to ask. After a response that was behind, this is the primary, unless it
    /// was asked.
    fn next_candidate(&self) -> Option<ReplicaCandidate> {
        let is_unasked =
            |candidate: &&ReplicaCandidate| !self.asked_nodes.contains(&candidate.node);
        let mut unasked = self.candidates.iter().filter(is_unasked);
        let primary = unasked.clone().find(|candidate| candidate.is_primary);
        let first = unasked.next();
        primary.filter(|_| self.is_behind).or(first).copied()
    }

    /// Records that a candidate is asked. Returns whether the candidate may wait until it covers
    /// the token. It may if no node that can still be asked is likely to be further ahead.
    fn add_attempt(&mut self, candidate: &ReplicaCandidate) -> bool {
        self.asked_nodes.push(candidate.node);
        self.pending_attempts += 1;
        self.is_in_token && (candidate.is_primary || self.next_candidate().is_none())
    }

    fn record_response(&mut self, attempt: usize, quality: ResponseQuality) {
        if self.good_attempt.is_some() {
            return;
        }
        match quality {
            ResponseQuality::Good => self.good_attempt = Some(attempt),
            ResponseQuality::Refused => {}
            ResponseQuality::BeforeReplacement { is_recent } => {
                self.awaits_replacement |= is_recent;
                self.last_resort = Some(attempt);
            }
            ResponseQuality::Behind => {
                self.is_behind = true;
                // Of two responses that are behind, the later one is fresher.
                if self.fallback.is_none_or(|(_, fallback)| fallback == ResponseQuality::Behind) {
                    self.fallback = Some((attempt, quality));
                }
            }
            ResponseQuality::Damaged => self.fallback = Some((attempt, quality)),
        }
    }

    /// Schedules the next round after all candidates failed, or gives up.
    fn schedule_next_round(&mut self, now_micros: u64, deadline_micros: u64, max_rounds: u32) {
        let (first, max) = if self.is_behind {
            (2 * BEHIND_PAUSE_MICROS, MAX_BEHIND_PAUSE_MICROS)
        } else {
            (REFUSED_PAUSE_MICROS, MAX_REFUSED_PAUSE_MICROS)
        };
        // A `Backoff` does not fit, because the kind of pause can change with each round.
        let doublings = self.rounds.saturating_sub(1).min(16);
        let pause = first.saturating_mul(1 << doublings).min(max);
        let is_needed = (self.is_in_token || self.awaits_replacement) && self.fallback.is_none();
        // A deposed primary first answers behind the token, and then refuses until the shard map changes.
        let awaits_token =
            self.is_in_token && matches!(self.fallback, Some((_, ResponseQuality::Behind)));
        let can_improve = self.is_behind || is_needed || awaits_token || self.rounds < max_rounds;
        if can_improve && now_micros + pause < deadline_micros {
            self.retry_at_micros = Some(now_micros + pause);
        } else {
            self.is_given_up = true;
        }
    }

    /// Whether the shard has no result, no pending attempt and no scheduled round, so that a
    /// candidate must be asked.
    fn is_idle(&self) -> bool {
        let needs_result = self.good_attempt.is_none() && !self.is_given_up;
        needs_result && self.pending_attempts == 0 && self.retry_at_micros.is_none()
    }

    /// Whether the shard has no result yet and exactly one pending attempt.
    fn has_one_pending_attempt(&self) -> bool {
        self.good_attempt.is_none() && self.pending_attempts == 1
    }

    fn is_settled(&self) -> bool {
        self.good_attempt.is_some() || (self.is_given_up && self.pending_attempts == 0)
    }

    fn best_attempt(&self) -> Option<usize> {
        self.good_attempt.or_else(|| self.fallback.map(|(attempt, _)| attempt)).or(self.last_resort)
    }
}

impl FetchAttempt {
    /// The earliest time at which the attempt must be hedged or given up.
    fn next_timeout(&self) -> Option<u64> {
        let times = [self.hedge_at_micros, self.give_up_at_micros];
        times.into_iter().flatten().min()
    }

    fn is_due_to_hedge(&self, now_micros: u64) -> bool {
        self.hedge_at_micros.is_some_and(|due_at| due_at <= now_micros)
    }

    fn is_due_to_give_up(&self, now_micros: u64) -> bool {
        self.give_up_at_micros.is_some_and(|due_at| due_at <= now_micros)
    }
}

#[cfg(test)]
mod tests;
