//! The state of a shard in a lookup, and the state of an attempt.

use super::{
    BEHIND_PAUSE_MICROS, MAX_BEHIND_PAUSE_MICROS, MAX_REFUSED_PAUSE_MICROS, MAX_REFUSED_ROUNDS,
    REFUSED_PAUSE_MICROS, ReplicaCandidate, ResponseQuality,
};
use proto::id::NodeId;

#[derive(Debug)]
pub struct ShardFetch {
    /// Whether the consistency token names the shard.
    is_in_token: bool,
    candidates: Vec<ReplicaCandidate>,
    /// The nodes that were asked in the current round.
    asked_nodes: Vec<NodeId>,
    /// The number of attempts that the selector waits for.
    pub pending_attempts: usize,
    /// The first attempt with a good response.
    good_attempt: Option<usize>,
    /// The best attempt without a good response, and the quality of its response.
    fallback: Option<(usize, ResponseQuality)>,
    /// Whether a response in the current round was behind.
    is_behind: bool,
    rounds: u32,
    /// When the next round starts.
    pub retry_at_micros: Option<u64>,
    is_given_up: bool,
}

/// One request to one node for some shards.
#[derive(Debug)]
pub struct FetchAttempt {
    pub node: NodeId,
    pub shard_indexes: Vec<u16>,
    pub started_at_micros: u64,
    /// When the attempt is hedged. `None` if it was hedged already or must not be hedged.
    pub hedge_at_micros: Option<u64>,
    /// When the selector stops waiting for the attempt.
    pub give_up_at_micros: Option<u64>,
    /// Whether the selector waits for the attempt.
    pub is_pending: bool,
    /// Whether a response or an error arrived.
    pub has_ended: bool,
}

impl ShardFetch {
    pub fn new(is_in_token: bool) -> Self {
        Self {
            is_in_token,
            candidates: Vec::new(),
            asked_nodes: Vec::new(),
            pending_attempts: 0,
            good_attempt: None,
            fallback: None,
            is_behind: false,
            rounds: 0,
            retry_at_micros: None,
            is_given_up: false,
        }
    }

    /// Starts a round, in which every candidate may be asked again.
    pub fn start_round(&mut self, candidates: Vec<ReplicaCandidate>) {
        self.candidates = candidates;
        self.asked_nodes.clear();
        self.is_behind = false;
        self.rounds += 1;
        self.retry_at_micros = None;
    }

    /// The next candidate to ask. After a response that was behind, this is the primary, unless it
    /// was asked.
    pub fn next_candidate(&self) -> Option<ReplicaCandidate> {
        let is_unasked =
            |candidate: &&ReplicaCandidate| !self.asked_nodes.contains(&candidate.node);
        let mut unasked = self.candidates.iter().filter(is_unasked);
        let primary = unasked.clone().find(|candidate| candidate.is_primary);
        let first = unasked.next();
        primary.filter(|_| self.is_behind).or(first).copied()
    }

    /// Records that a candidate is asked. Returns whether the candidate may wait until it covers
    /// the token. It may if no node that can still be asked is likely to be further ahead.
    pub fn add_attempt(&mut self, candidate: &ReplicaCandidate) -> bool {
        self.asked_nodes.push(candidate.node);
        self.pending_attempts += 1;
        self.is_in_token && (candidate.is_primary || self.next_candidate().is_none())
    }

    pub fn record_response(&mut self, attempt: usize, quality: ResponseQuality) {
        if self.good_attempt.is_some() {
            return;
        }
        match quality {
            ResponseQuality::Good => self.good_attempt = Some(attempt),
            ResponseQuality::Refused => {}
            ResponseQuality::Behind => {
                self.is_behind = true;
                // Of two responses that are behind, the later one is fresher.
                if self
                    .fallback
                    .is_none_or(|(_, fallback)| fallback == ResponseQuality::Behind)
                {
                    self.fallback = Some((attempt, quality));
                }
            }
            ResponseQuality::Damaged => self.fallback = Some((attempt, quality)),
        }
    }

    /// Schedules the next round after all candidates failed, or gives up.
    pub fn schedule_next_round(&mut self, now_micros: u64, deadline_micros: u64) {
        let (first, max) = match self.is_behind {
            true => (2 * BEHIND_PAUSE_MICROS, MAX_BEHIND_PAUSE_MICROS),
            false => (REFUSED_PAUSE_MICROS, MAX_REFUSED_PAUSE_MICROS),
        };
        let doublings = self.rounds.saturating_sub(1).min(16);
        let pause = first.saturating_mul(1 << doublings).min(max);
        let is_needed = self.is_in_token && self.fallback.is_none();
        let can_improve = self.is_behind || is_needed || self.rounds < MAX_REFUSED_ROUNDS;
        if can_improve && now_micros + pause < deadline_micros {
            self.retry_at_micros = Some(now_micros + pause);
        } else {
            self.is_given_up = true;
        }
    }

    /// Whether the shard has no result, no pending attempt and no scheduled round, so that a
    /// candidate must be asked.
    pub fn is_idle(&self) -> bool {
        let needs_result = self.good_attempt.is_none() && !self.is_given_up;
        needs_result && self.pending_attempts == 0 && self.retry_at_micros.is_none()
    }

    /// Whether the shard has no result yet and exactly one pending attempt.
    pub fn has_one_pending_attempt(&self) -> bool {
        self.good_attempt.is_none() && self.pending_attempts == 1
    }

    pub fn is_settled(&self) -> bool {
        self.good_attempt.is_some() || (self.is_given_up && self.pending_attempts == 0)
    }

    pub fn best_attempt(&self) -> Option<usize> {
        self.good_attempt
            .or_else(|| self.fallback.map(|(attempt, _)| attempt))
    }
}

impl FetchAttempt {
    /// The earliest time at which the attempt must be hedged or given up.
    pub fn next_timeout(&self) -> Option<u64> {
        let times = [self.hedge_at_micros, self.give_up_at_micros];
        times.into_iter().flatten().min()
    }

    pub fn is_due_to_hedge(&self, now_micros: u64) -> bool {
        self.hedge_at_micros
            .is_some_and(|due_at| due_at <= now_micros)
    }

    pub fn is_due_to_give_up(&self, now_micros: u64) -> bool {
        self.give_up_at_micros
            .is_some_and(|due_at| due_at <= now_micros)
    }
}
