//! Sends heartbeats, starts elections and hands over the leadership, for one member of a group.
//!
//! A member that does not hear its leader first asks the others whether they have lost it too, as
//! with Raft's *pre-vote*. So one member with a bad connection, or a process that wakes up, never
//! deposes a healthy leader. [`ElectionTimer`] decides when to ask.
#![expect(
    clippy::disallowed_methods,
    reason = "a driver: its timers use tokio's clock, which the simulator pauses"
)]

use super::{
    config::RaftTiming,
    election_timer::{ElectionStep, ElectionTimer},
    log::RaftLog,
    network::{
        LeaderRequestError, MemberDescription, RaftMemberError, RaftPeerConnector, RaftRequest,
        RaftResponse,
    },
    runtime::RaftRng,
    types::{LogId, NO_NODE, PeerAddress, Types, Vote, to_node_id},
    validation::VoterValidation,
};
use openraft::{
    Raft, RaftMetrics, ServerState,
    raft::{AppendEntriesResponse, InstallSnapshotResponse, VoteRequest, VoteResponse},
};
use parking_lot::Mutex;
use proto::id::NodeId;
use rand::Rng;
use std::{
    cmp::Reverse,
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

/// Members wait up to this much longer than each other before they ask for an election.
const MAX_JITTER: Duration = Duration::from_millis(100);
/// During a leadership transfer, the target sends a pre-vote this long after its lease expires, and
/// retries at this interval, because the others may have heard the leader a little later.
const TAKE_OVER_INTERVAL: Duration = Duration::from_millis(20);
/// How often a member that has restarted asks the other voters until it is validated.
const VALIDATION_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Elections {
    raft: Raft<Types>,
    pub(super) log: RaftLog,
    connector: RaftPeerConnector,
    node: NodeId,
    timing: RaftTiming,
    timer: Mutex<ElectionTimer>,
    pub(super) validation: Mutex<VoterValidation>,
    started_at: Instant,
    /// Whether the member heard the leader, or voted for one, recently. openraft does not know: it
    /// names the last leader until the next election, even after a restart or without a majority.
    hears_leader: watch::Sender<bool>,
    /// Whether the member sends no heartbeats, so that the others accept a successor.
    is_handing_over: AtomicBool,
}

/// A message of another member that Raft is handling on this one.
pub(super) struct MessageInProgress<'a>(&'a Elections);

impl Drop for MessageInProgress<'_> {
    fn drop(&mut self) {
        self.0.timer.lock().finish_message();
    }
}

impl Elections {
    pub(super) fn new(
        raft: Raft<Types>,
        log: RaftLog,
        connector: RaftPeerConnector,
        node: NodeId,
        timing: RaftTiming,
    ) -> Self {
        let is_restart = log.last().is_some() || log.has_missing_segments();
        Self {
            validation: Mutex::new(VoterValidation::new(node, is_restart)),
            raft,
            log,
            connector,
            node,
            timing,
            timer: Mutex::new(ElectionTimer::new(timing, random_jitter())),
            started_at: Instant::now(),
            hears_leader: watch::Sender::new(false),
            is_handing_over: AtomicBool::new(false),
        }
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Records a message of the leader, or a vote for a new one.
    pub(super) fn record_leader(&self) {
        self.timer.lock().record_leader(self.now());
        self.hears_leader.send_if_modified(|hears_leader| !std::mem::replace(hears_leader, true));
    }

    /// Records that Raft handles a message of another member until the returned value is dropped.
    pub(super) fn begin_message(&self) -> MessageInProgress<'_> {
        self.timer.lock().begin_message();
        MessageInProgress(self)
    }

    /// Whether this member hears the leader, if it does not lead itself.
    pub(super) fn watch_leader(&self) -> watch::Receiver<bool> {
        self.hears_leader.subscribe()
    }

    /// Records that the connection to a member broke.
    pub(super) fn record_lost_connection(&self, node: NodeId) {
        if self.raft.metrics().borrow().current_leader == Some(node.0) {
            self.timer.lock().record_lost_connection();
        }
    }

    /// Asks the other voters for their votes and logs until [`VoterValidation`] has enough of them, or
    /// the group stops. `describe` returns this member's own description.
    pub(super) async fn validate(&self, describe: impl Fn() -> MemberDescription) {
        let RaftPeerConnector { network, group } = &self.connector;
        let mut calls = JoinSet::new();
        let mut asked = BTreeSet::new();
        let mut next_round = Instant::now();
        while self.raft.metrics().borrow().running_state.is_ok() {
            let own = describe();
            let peers = {
                let mut validation = self.validation.lock();
                validation.record(self.node, own);
                if validation.try_finish(self.now()) {
                    let silent = validation.silent_voters();
                    if !silent.is_empty() {
                        tracing::warn!(
                            %group,
                            ?silent,
                            "this node joins its metadata group without having compared its log with all voters"
                        );
                    }
                    return;
                }
                validation.peers()
            };
            // A voter that is slow to respond gets no second call, and delays no other one.
            if Instant::now() >= next_round {
                next_round = Instant::now() + VALIDATION_INTERVAL;
                for (node, peer) in peers.into_iter().filter(|(node, _)| asked.insert(*node)) {
                    let call = network.call(node, &peer, *group, RaftRequest::Describe);
                    let limit = self.timing.election;
                    calls.spawn(async move { (node, timeout(limit, call).await) });
                }
            }
            match timeout_at(next_round, calls.join_next()).await {
                Ok(Some(Ok((node, response)))) => {
                    asked.remove(&node);
                    if let Ok(Ok(RaftResponse::Describe(description))) = response {
                        self.validation.lock().record(node, description);
                    }
                }
                Ok(_) | Err(_) => sleep_until(next_round).await,
            }
        }
    }

    /// Refuses a request of a leader or candidate that may break a promise of an earlier run.
    pub(super) fn refuse_for_earlier_run(&self, request: &RaftRequest) -> Option<RaftResponse> {
        let mut validation = self.validation.lock();
        if validation.only_voter.is_some() && self.is_from_newer_member(request) {
            validation.record_newer_member();
        }
        if let RaftRequest::PreVote { last_log }
        | RaftRequest::Vote(VoteRequest { last_log_id: last_log, .. }) = request
        {
            validation.record_candidate(*last_log, self.now());
        }
        let higher_vote = |vote: &Vote| {
            let highest = validation.highest_vote();
            highest.filter(|highest| highest.leader_id > vote.leader_id)
        };
        match request {
            RaftRequest::Propose(_) if validation.only_voter.is_some() => {
                Some(RaftResponse::Propose(Err(LeaderRequestError::NotLeader { leader: None })))
            }
            RaftRequest::Append(_) if !validation.may_follow() => {
                Some(RaftResponse::Append(Err(RaftMemberError::Stopped)))
            }
            RaftRequest::Snapshot(_) if !validation.may_follow() => {
                Some(RaftResponse::Snapshot(Err(RaftMemberError::Stopped)))
            }
            RaftRequest::Append(request) => higher_vote(&request.vote)
                .map(|vote| RaftResponse::Append(Ok(AppendEntriesResponse::HigherVote(vote)))),
            RaftRequest::Snapshot(request) => higher_vote(&request.vote)
                .map(|vote| RaftResponse::Snapshot(Ok(InstallSnapshotResponse { vote }))),
            RaftRequest::Vote(request)
                if !validation.may_support(request.last_log_id, self.log.last(), self.now()) =>
            {
                Some(RaftResponse::Vote(Err(RaftMemberError::Stopped)))
            }
            RaftRequest::Vote(request) => higher_vote(&request.vote).map(|vote| {
                RaftResponse::Vote(Ok(VoteResponse {
                    vote,
                    vote_granted: false,
                    last_log_id: self.log.last(),
                }))
            }),
            _ => None,
        }
    }

    /// Whether a request shows a later leader or a longer log than this member has.
    fn is_from_newer_member(&self, request: &RaftRequest) -> bool {
        let is_later =
            |vote: &Vote| self.log.vote().is_none_or(|own| vote.leader_id > own.leader_id);
        match request {
            RaftRequest::Append(request) => is_later(&request.vote),
            RaftRequest::Snapshot(request) => is_later(&request.vote),
            RaftRequest::Vote(request) => request.last_log_id > self.log.last(),
            RaftRequest::PreVote { last_log } => *last_log > self.log.last(),
            _ => false,
        }
    }

    fn may_support(&self, last_log: Option<LogId>) -> bool {
        self.validation.lock().may_support(last_log, self.log.last(), self.now())
    }

    /// Moves this member to the highest term in which it may have voted, so that it becomes a
    /// candidate only in a later one. Returns whether it has that term now.
    async fn reach_highest_term(&self) -> bool {
        let term = |vote: Option<Vote>| vote.map_or(0, |vote| vote.leader_id.term);
        let highest = term(self.validation.lock().highest_vote());
        if term(self.log.vote()) >= highest {
            return true;
        }
        let request = VoteRequest::new(Vote::new(highest, NO_NODE), self.log.last());
        matches!(self.raft.vote(request).await, Ok(vote) if vote.vote_granted)
    }

    /// Sends heartbeats while this member leads, and starts elections while it follows, until the
    /// group stops.
    pub(super) async fn run(&self) {
        let mut metrics = self.raft.metrics();
        loop {
            let has_role = |now: &RaftMetrics<u64, PeerAddress>| {
                now.state != ServerState::Learner || now.running_state.is_err()
            };
            let state = match metrics.wait_for(has_role).await {
                Ok(now) if now.running_state.is_ok() => now.state,
                Ok(_) | Err(_) => return,
            };
            match state {
                ServerState::Leader => self.lead().await,
                ServerState::Follower | ServerState::Candidate => self.follow().await,
                ServerState::Learner | ServerState::Shutdown => return,
            }
        }
    }

    /// Sends a heartbeat, and waits until the next one is due. A member that is alone waits until
    /// another one is added.
    async fn lead(&self) {
        self.timer.lock().suspend();
        let needs_heartbeats = |now: &RaftMetrics<u64, PeerAddress>| {
            let mut members = now.membership_config.membership().nodes();
            members.any(|(id, _)| *id != self.node.0)
                || now.state != ServerState::Leader
                || now.running_state.is_err()
        };
        let mut metrics = self.raft.metrics();
        let Ok(is_running) =
            metrics.wait_for(needs_heartbeats).await.map(|now| now.running_state.is_ok())
        else {
            return;
        };
        if is_running && !self.is_handing_over.load(Ordering::Relaxed) {
            // This fails only if the group stops meanwhile, which openraft logs as an error.
            let _ = self.raft.trigger().heartbeat().await;
        }
        sleep(self.timing.heartbeat).await;
    }

    /// Makes the next step towards an election, if one is necessary.
    async fn follow(&self) {
        if self.other_voters().is_empty() {
            // A group that was just initialized, or a leader that restarts, needs no help.
            let mut metrics = self.raft.metrics();
            let leads = metrics.wait_for(|now| now.state == ServerState::Leader);
            // A new member may have heard of the other voters meanwhile.
            if timeout(self.timing.lease, leads).await.is_err() && self.other_voters().is_empty() {
                self.elect().await;
            }
            return;
        }
        let step = self.timer.lock().check(self.now());
        match step {
            ElectionStep::WaitUntil(until) => sleep_until(self.started_at + until).await,
            ElectionStep::StartPreVote => {
                self.hears_leader
                    .send_if_modified(|hears_leader| std::mem::replace(hears_leader, false));
                // A late message of the leader may have arrived while the others responded.
                if self.run_pre_vote().await && self.has_lost_leader() {
                    self.elect().await;
                }
                let pause = self.timing.heartbeat + random_jitter();
                self.timer.lock().postpone_attempt(self.now(), pause);
            }
        }
    }

    fn has_lost_leader(&self) -> bool {
        self.timer.lock().has_lost_leader(self.now())
    }

    fn other_voters(&self) -> Vec<(NodeId, PeerAddress)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let voters = membership.voter_ids().filter(|id| *id != self.node.0);
        let peer = |id| Some((to_node_id(id), membership.get_node(&id)?.clone()));
        voters.filter_map(peer).collect()
    }

    /// Asks the other voters whether they would elect this member. Returns whether a majority
    /// agrees.
    async fn run_pre_vote(&self) -> bool {
        if !self.may_support(self.log.last()) {
            return false;
        }
        let others = self.other_voters();
        let majority = others.len().div_ceil(2) + 1;
        let mut calls = JoinSet::new();
        for (node, peer) in others {
            let request = RaftRequest::PreVote { last_log: self.log.last() };
            let RaftPeerConnector { network, group } = &self.connector;
            calls.spawn(network.call(node, &peer, *group, request));
        }
        let mut supporters = 1;
        let count_supporters = async {
            while supporters < majority
                && let Some(response) = calls.join_next().await
            {
                if matches!(response, Ok(Ok(RaftResponse::PreVote(true)))) {
                    supporters += 1;
                }
            }
        };
        // Members that are down do not respond.
        let _ = timeout(self.timing.lease, count_supporters).await;
        supporters >= majority
    }

    /// Whether this member would vote for a candidate with this last log entry.
    pub(super) fn handle_pre_vote(&self, candidate_last_log: Option<LogId>) -> bool {
        if self.log.last() > candidate_last_log || !self.may_support(candidate_last_log) {
            return false;
        }
        let (state, since_quorum) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow();
            (metrics.state, metrics.millis_since_quorum_ack)
        };
        if state == ServerState::Leader {
            let has_lost_quorum = |millis| Duration::from_millis(millis) > self.timing.election;
            return self.is_handing_over.load(Ordering::Relaxed)
                || since_quorum.is_some_and(has_lost_quorum);
        }
        let supports = self.has_lost_leader();
        if supports {
            let pause = self.timing.heartbeat;
            self.timer.lock().postpone_attempt(self.now(), pause);
        }
        supports
    }

    /// Becomes a candidate, and waits for the outcome. Returns whether this member leads now.
    pub(super) async fn elect(&self) -> bool {
        if !self.may_support(self.log.last()) || !self.reach_highest_term().await {
            return false;
        }
        let mut metrics = self.raft.metrics();
        let (term, previous_leader) = {
            let metrics = metrics.borrow();
            (metrics.current_term, metrics.current_leader)
        };
        tracing::info!(
            group = %self.connector.group,
            previous_leader = ?previous_leader.map(to_node_id),
            "this node starts an election in a metadata group"
        );
        // It votes for itself, so it supports no other candidate for a while.
        self.timer.lock().record_leader(self.now());
        if self.raft.trigger().elect().await.is_err() {
            return false;
        }
        let is_decided = |now: &RaftMetrics<u64, PeerAddress>| {
            now.running_state.is_err() || (now.current_term > term && now.current_leader.is_some())
        };
        // Each vote takes a disk sync. Another attempt would make the votes of this one useless.
        let decided = timeout(self.timing.election, metrics.wait_for(is_decided)).await;
        matches!(decided, Ok(Ok(now)) if now.current_leader == Some(self.node.0))
    }

    /// Lets another voter that is eligible lead the group, if this member leads it. Returns whether
    /// another one leads now.
    pub(super) async fn transfer_leadership(&self, is_eligible: impl Fn(NodeId) -> bool) -> bool {
        let mut candidates = self.successors();
        candidates.retain(|(node, _)| is_eligible(*node));
        if candidates.is_empty() {
            return false;
        }
        // The others vote for a successor only after the lease.
        self.is_handing_over.store(true, Ordering::Relaxed);
        let mut metrics = self.raft.metrics();
        let mut has_successor = false;
        for (node, peer) in candidates {
            let RaftPeerConnector { network, group } = &self.connector;
            let call = network.call(node, &peer, *group, RaftRequest::TakeLeadership);
            let _ = timeout(self.timing.election * 2, call).await;
            let other_leads = |now: &RaftMetrics<u64, PeerAddress>| {
                now.current_leader.is_some_and(|leader| leader != self.node.0)
            };
            let successor = metrics.wait_for(other_leads);
            has_successor = matches!(timeout(self.timing.heartbeat, successor).await, Ok(Ok(_)));
            if has_successor {
                break;
            }
        }
        self.is_handing_over.store(false, Ordering::Relaxed);
        has_successor
    }

    /// The other voters, those with the longest logs first. Empty if this member does not lead.
    fn successors(&self) -> Vec<(NodeId, PeerAddress)> {
        let replicated = self.raft.metrics().borrow().replication.clone();
        let Some(replicated) = replicated else {
            return Vec::new();
        };
        let mut voters = self.other_voters();
        voters.sort_by_key(|(node, _)| Reverse(replicated.get(&node.0).copied().flatten()));
        voters
    }

    /// Becomes leader on request of the present one. Returns whether this member leads now.
    pub(super) async fn take_leadership(&self) -> bool {
        let deadline = self.now() + self.timing.election;
        loop {
            let lease_end = self.timer.lock().lease_end();
            let attempt_at = lease_end.max(self.now()) + TAKE_OVER_INTERVAL;
            if attempt_at > deadline {
                return false;
            }
            sleep_until(self.started_at + attempt_at).await;
            // A candidate that is not elected would depose the present leader all the same.
            if self.run_pre_vote().await {
                return self.elect().await;
            }
        }
    }
}

fn random_jitter() -> Duration {
    let millis = MAX_JITTER.as_millis() as u64;
    Duration::from_millis(RaftRng.gen_range(0..millis))
}
