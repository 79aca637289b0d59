//! This node's view of a metadata group: as a voter, or through the voters.
//!
//! The newest committed state counts, whatever its source. A voter receives it from Raft. Other
//! nodes, and voters without a leader, poll a peer for it. So adding or removing nodes changes no
//! Raft membership, and no lookup waits for consensus.

mod last_report;
mod only_voter;
mod rebuild;

pub use last_report::LastReportFile;
pub use rebuild::RebuildPlan;

use super::state_feed::{
    EncodedState, GroupInfo, MetadataStateRequest, MetadataStateResponse, SentStates, StateCaller,
};
use crate::raft_groups::MeshRaftNetwork;
use async_trait::async_trait;
use futures::future::join_all;
use parking_lot::Mutex;
use peer::{Handler, Mesh, PeerHandlerError};
use proto::{
    format::FormatRange,
    id::{NodeId, Revision},
    state_machine::{StateMachine, VersionedCommand as _},
};
use raft::{
    group::{
        AppliedCommand, PeerAddress, ProposeError, RaftGroup, RaftGroupClient, RaftGroupConfig,
        RaftGroupId, RaftGroupStatus,
    },
    placement::Placement,
};
use registry::Registry;
use runtime::{
    wait_for_next_period,
    workers::{Workers, record_error},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

/// How long a peer may wait for a newer state before it answers that there is none.
const POLL_WAIT: Duration = Duration::from_secs(2);
/// If a peer does not answer within this time, the next one is polled.
const POLL_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause before the voters are called again with a proposal, if none of them leads the group.
const PROPOSE_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How often a node without a leader looks for a peer to poll.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a task waits for a change of the group's status before it checks everything again.
const STATUS_WAIT: Duration = Duration::from_secs(600);

/// The longest time that a request may wait for a newer state.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// A metadata group as this node sees it. Clones share their state.
pub struct MetadataGroup<S: StateMachine>(Arc<MetadataGroupState<S>>);

struct MetadataGroupState<S: StateMachine> {
    id: RaftGroupId,
    me: NodeId,
    own_address: PeerAddress,
    member: Option<RaftGroup<S>>,
    newest: watch::Sender<Arc<S>>,
    group_info: Mutex<GroupInfo>,
    /// The term of the current leader, if that leader has lost its majority.
    term_without_majority: Mutex<Option<u64>>,
    /// When a poll last reached a voter that has a leader.
    polled_voter_at: Mutex<Option<Instant>>,
    /// The nodes to poll if no voter answers.
    nodes_with_state: Mutex<BTreeMap<NodeId, PeerAddress>>,
    last_report: LastReportFile<S>,
    /// The nodes that have polled this one while it was unconfirmed as the only voter.
    followers: Mutex<BTreeMap<NodeId, PeerAddress>>,
    sent_states: SentStates,
    /// The entries that this node has received last.
    received_state: Mutex<Option<Arc<EncodedState>>>,
    mesh: Arc<Mesh>,
    client: RaftGroupClient,
}

/// A request for a newer state.
struct StateQuery {
    caller: Option<StateCaller>,
    known: Revision,
    /// How long the peer may wait for a newer state.
    wait: Duration,
    timeout: Duration,
}

impl StateQuery {
    /// Asks only for the voters and the leader.
    fn without_state(timeout: Duration) -> Self {
        Self { caller: None, known: Revision(u64::MAX), wait: Duration::ZERO, timeout }
    }
}

impl<S: StateMachine> Clone for MetadataGroup<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: StateMachine> MetadataGroup<S> {
    /// Follows group `id`. `member` is this node's Raft member, if the node may vote.
    pub fn start(
        id: RaftGroupId,
        member: Option<RaftGroup<S>>,
        own_address: PeerAddress,
        last_report: LastReportFile<S>,
        mesh: &Arc<Mesh>,
        workers: &Workers,
    ) -> Self {
        let state = member.as_ref().map(|member| member.committed_state().state);
        let network = Arc::new(MeshRaftNetwork(Arc::clone(mesh)));
        let group = Self(Arc::new(MetadataGroupState {
            id,
            me: mesh.local_node().node,
            member,
            newest: watch::Sender::new(state.unwrap_or_default()),
            group_info: Mutex::default(),
            term_without_majority: Mutex::default(),
            polled_voter_at: Mutex::default(),
            nodes_with_state: Mutex::default(),
            own_address,
            last_report,
            followers: Mutex::default(),
            sent_states: SentStates::default(),
            received_state: Mutex::default(),
            mesh: Arc::clone(mesh),
            client: RaftGroupClient::new(
                network,
                id,
                RaftGroupConfig::default().max_command_bytes(),
            ),
        }));
        if group.0.member.is_some() {
            workers.spawn_consumer(format!("{id}-state"), group.clone().follow_member());
            workers.spawn(format!("{id}-majority"), group.clone(), Self::monitor_majority);
        }
        workers.spawn(format!("{id}-follower"), group.clone(), Self::follow_peers);
        group
    }

    pub fn id(&self) -> RaftGroupId {
        self.0.id
    }

    /// This node's Raft member, if the node may vote.
    pub fn member(&self) -> Option<&RaftGroup<S>> {
        self.0.member.as_ref()
    }

    /// The newest committed state that this node has received. Never waits.
    pub fn latest(&self) -> Arc<S> {
        Arc::clone(&self.0.newest.borrow())
    }

    /// Follows the newest committed state.
    pub fn watch(&self) -> watch::Receiver<Arc<S>> {
        self.0.newest.subscribe()
    }

    /// Sends a command to the group's leader, and returns its outcome.
    pub async fn propose(
        &self,
        command: &S::Command,
        timeout: Duration,
    ) -> Result<AppliedCommand<S::Outcome>, ProposeError> {
        // A node that cannot read a committed command has to stop.
        let required = command.required_format();
        let used = self.0.mesh.local_node().cluster.format();
        if required > used.unwrap_or(FormatRange::SUPPORTED.oldest) {
            return Err(ProposeError::NeedsFormat(required));
        }
        let deadline = Instant::now() + timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if let Some(group) = self.voting_member() {
                return group.propose(command, remaining).await;
            }
            // The voters may change meanwhile, and this node may become one itself.
            let GroupInfo { voters, leader, .. } = self.0.group_info.lock().clone();
            let client = &self.0.client;
            let attempt = client.propose::<S>(&voters, leader, command, remaining);
            match attempt.await {
                Err(ProposeError::NoLeader) if Instant::now() + PROPOSE_RETRY_PAUSE < deadline => {
                    sleep(PROPOSE_RETRY_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Waits until each of `nodes` has received a revision, or until the timeout. Nodes that are
    /// down never receive it.
    pub async fn wait_until_received_by(
        &self,
        nodes: BTreeSet<NodeId>,
        revision: Revision,
        timeout: Duration,
    ) {
        let request = MetadataStateRequest {
            group: self.0.id,
            known: Revision(revision.0.saturating_sub(1)),
            held_for: timeout,
            caller: None,
            base: None,
        };
        // Any response or error ends the wait for a node.
        join_all(nodes.into_iter().map(|node| self.0.mesh.call(node, &request, timeout))).await;
    }

    /// The voters, as far as this node knows.
    pub fn voters(&self) -> BTreeMap<NodeId, PeerAddress> {
        match self.voting_member() {
            Some(group) => group.voters(),
            None => self.0.group_info.lock().voters.clone(),
        }
    }

    /// Calls the voters and returns those that answer in time, with this node if it votes. Gossip
    /// cannot tell this: it reports a node as alive for seconds after it has stopped.
    pub async fn find_answering_voters(&self, timeout: Duration) -> BTreeSet<NodeId> {
        let calls = self.voters().into_keys().map(|voter| async move {
            let answers = voter == self.0.me
                || (self.query_peer(voter, StateQuery::without_state(timeout)).await).is_some();
            answers.then_some(voter)
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// The status of the group, as far as this node knows.
    pub fn status(&self) -> RaftGroupStatus {
        if let Some(group) = self.voting_member() {
            let mut status = group.status();
            status.has_quorum &= *self.0.term_without_majority.lock() != Some(status.term);
            return status;
        }
        let group_info = self.0.group_info.lock().clone();
        RaftGroupStatus {
            node: self.0.me,
            term: group_info.term,
            leader: group_info.leader,
            is_leader: false,
            has_quorum: group_info.leader.is_some(),
            voters: group_info.voters.into_keys().collect(),
            learners: BTreeSet::new(),
            last_index: 0,
            applied_index: self.latest().revision().0,
            snapshot_index: 0,
            purged_index: 0,
            stop_reason: None,
        }
    }

    /// Replaces this node's information about the group with a peer's report, unless it names no
    /// voters.
    pub fn update_info(&self, group_info: GroupInfo) {
        if !group_info.voters.is_empty() {
            *self.0.group_info.lock() = group_info;
        }
    }

    /// Sets the nodes that have a recent state, whether they vote or not. They allow this node to
    /// start while no voter can be reached.
    pub fn set_nodes_with_state(&self, nodes: &BTreeMap<NodeId, PeerAddress>) {
        let mut known_addresses = self.0.nodes_with_state.lock();
        *known_addresses = nodes.clone();
        known_addresses.remove(&self.0.me);
    }

    /// Whether this node knows a voter to poll, or has a leader itself.
    pub fn is_reachable(&self) -> bool {
        self.has_leader() || !self.0.group_info.lock().voters.is_empty()
    }

    /// Whether a change would reach this node within seconds. The reports of nodes without a vote do
    /// not count, because two of them that were cut off together can repeat an old leader to each other.
    pub fn is_in_contact_with_quorum(&self) -> bool {
        let polled_voter_at = *self.0.polled_voter_at.lock();
        polled_voter_at.is_some_and(|at| at.elapsed() < POLL_TIMEOUT)
            || self.voting_member().is_some() && self.status().has_quorum
    }

    /// Forgets the voters and the leader, because no voter answered.
    fn clear_info(&self) {
        *self.0.group_info.lock() = GroupInfo::default();
    }

    /// The state of the group, as this node reports it to others.
    pub fn info(&self) -> GroupInfo {
        let status = self.status();
        if self.member().is_some_and(RaftGroup::has_doubtful_voters) {
            // Other voters would conclude that they were removed.
            return GroupInfo::default();
        }
        GroupInfo {
            voters: self.voters(),
            // A leader that has lost its majority does not count as one.
            leader: status.leader.filter(|_| status.has_quorum),
            term: status.term,
        }
    }

    /// Waits until this node leads the group; forever if it may not vote.
    pub async fn wait_until_leader(&self) {
        match &self.0.member {
            Some(group) => group.wait_until_leader().await,
            None => std::future::pending().await,
        }
    }

    /// Lets another voter that is eligible lead the group, if this node leads it.
    pub async fn transfer_leadership(&self, is_eligible: impl Fn(NodeId) -> bool) {
        if let Some(group) = &self.0.member
            && group.status().is_leader
            && group.transfer_leadership(is_eligible).await
        {
            tracing::info!(group = %self.0.id, "another node leads the metadata group now");
        }
    }

    /// Waits until this node's Raft member fails; forever if there is none.
    pub async fn wait_for_failure(&self) -> String {
        match &self.0.member {
            Some(group) => group.wait_for_failure().await,
            None => std::future::pending().await,
        }
    }

    /// Stops this node's Raft member.
    pub async fn stop(&self) {
        if let Some(group) = &self.0.member {
            group.stop().await;
        }
    }

    /// This node's Raft member, if it is a voter. Its own state decides, unless it has no leader
    /// and peers report that it is no longer a voter.
    fn voting_member(&self) -> Option<&RaftGroup<S>> {
        let group = self.0.member.as_ref()?;
        let status = group.status();
        if !status.voters.contains(&self.0.me) {
            return None;
        }
        let group_info = self.0.group_info.lock();
        let is_removed =
            !group_info.voters.is_empty() && !group_info.voters.contains_key(&self.0.me);
        (status.leader.is_some() || !is_removed).then_some(group)
    }

    /// Whether this node votes in the group, and knows a leader.
    fn has_leader(&self) -> bool {
        self.0
            .member
            .as_ref()
            .map(RaftGroup::status)
            .is_some_and(|own_status| own_status.follows_leader())
    }

    async fn wait_until_without_leader(&self) {
        if let Some(member) = &self.0.member {
            let has_no_leader = |status: &RaftGroupStatus| !status.follows_leader();
            member.wait_for_status(STATUS_WAIT, has_no_leader).await;
        }
    }

    fn update_latest(&self, state: Arc<S>) {
        self.0.newest.send_if_modified(|latest| {
            let is_newer = state.revision() > latest.revision();
            if is_newer {
                *latest = state;
            }
            is_newer
        });
    }

    async fn follow_member(self) {
        let Some(member) = &self.0.member else {
            return;
        };
        let mut states = member.watch();
        loop {
            let state = Arc::clone(&states.borrow_and_update().state);
            self.update_latest(state);
            if states.changed().await.is_err() {
                return;
            }
        }
    }

    /// Polls peers for newer states while this node's Raft member has no leader.
    async fn follow_peers(self) {
        let mut next = 0;
        let mut failures = 0;
        loop {
            let voters = self.other_voters();
            let peer_to_poll = voters.iter().nth(next % voters.len().max(1));
            let Some((node, peer)) = peer_to_poll.filter(|_| !self.has_leader()) else {
                if voters.is_empty() {
                    self.poll_nodes_with_state().await;
                }
                self.wait_until_without_leader().await;
                sleep(CHECK_INTERVAL).await;
                continue;
            };
            self.0.mesh.suggest_address(*node, &peer.address);
            if self.poll_peer(*node).await {
                failures = 0;
                continue;
            }
            next += 1;
            failures += 1;
            if failures > 2 * voters.len() {
                // All voters may have been replaced meanwhile; the seeds know the current ones.
                self.clear_info();
                self.poll_nodes_with_state().await;
                failures = 0;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Polls each of the nodes with a recent state once.
    async fn poll_nodes_with_state(&self) {
        let nodes = std::mem::take(&mut *self.0.nodes_with_state.lock());
        for (node, peer) in nodes {
            self.0.mesh.suggest_address(node, &peer.address);
            self.poll_peer(node).await;
        }
    }

    /// The voters except this node.
    fn other_voters(&self) -> BTreeMap<NodeId, PeerAddress> {
        let mut voters = self.0.group_info.lock().voters.clone();
        if voters.is_empty()
            && let Some(member) = &self.0.member
        {
            voters = member.voters();
        }
        voters.remove(&self.0.me);
        voters
    }

    /// Polls one peer. Returns false if the peer does not answer or has no leader itself.
    async fn poll_peer(&self, node: NodeId) -> bool {
        let query = StateQuery {
            known: self.latest().revision(),
            wait: POLL_WAIT,
            timeout: POLL_TIMEOUT,
            caller: Some(StateCaller::Follower(self.0.own_address.clone())),
        };
        let Some((group_info, state)) = self.query_peer(node, query).await else {
            return false;
        };
        let peer_has_leader = group_info.leader.is_some();
        self.update_info(group_info.clone());
        if let Some(state) = state {
            self.update_latest(Arc::new(state));
        }
        if peer_has_leader && group_info.voters.contains_key(&node) {
            *self.0.polled_voter_at.lock() = Some(Instant::now());
        }
        if peer_has_leader && !group_info.voters.contains_key(&self.0.me) {
            self.0.last_report.update(group_info, self.latest()).await;
        }
        peer_has_leader
    }

    /// Requests a peer's report about the group, with the state if it is newer than the known one.
    async fn query_peer(&self, node: NodeId, query: StateQuery) -> Option<(GroupInfo, Option<S>)> {
        let mut base = self.0.received_state.lock().clone();
        let request = MetadataStateRequest {
            base: base.as_ref().map(|base| base.digest),
            group: self.0.id,
            known: query.known,
            held_for: query.wait,
            caller: query.caller,
        };
        match self.0.mesh.call(node, &request, query.timeout).await.ok()?.into_parts(&mut base) {
            Ok((group_info, state)) => {
                if state.is_some() {
                    *self.0.received_state.lock() = base;
                }
                Some((group_info, state))
            }
            Err(error) => {
                tracing::warn!(%node, %error, "the metadata from a peer cannot be decoded");
                record_error(error);
                None
            }
        }
    }
}

const MAJORITY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl<S: StateMachine> MetadataGroup<S> {
    /// Records the term of a leader that has lost its majority. Followers that reach such a leader
    /// cannot notice it. Only the leader itself knows, so this calls it.
    async fn monitor_majority(self) {
        let Some(member) = &self.0.member else {
            return;
        };
        let has_other_leader =
            |status: &RaftGroupStatus| status.leader.is_some_and(|leader| leader != self.0.me);
        loop {
            wait_for_next_period(MAJORITY_CHECK_INTERVAL).await;
            member.wait_for_status(STATUS_WAIT, has_other_leader).await;
            let term = self.find_term_without_majority().await;
            *self.0.term_without_majority.lock() = term;
        }
    }

    async fn find_term_without_majority(&self) -> Option<u64> {
        let status = self.0.member.as_ref()?.status();
        let leader = status.leader.filter(|leader| *leader != self.0.me)?;
        let query = StateQuery::without_state(MAJORITY_CHECK_INTERVAL);
        // If the leader does not answer, an election replaces it.
        let (group_info, _) = self.query_peer(leader, query).await?;
        (group_info.leader.is_none() && group_info.term == status.term).then_some(status.term)
    }
}

/// Answers requests for newer states.
pub struct MetadataStateHandler {
    /// The global group with the registry.
    pub global: MetadataGroup<Registry>,
    /// The regional group with the placement.
    pub regional: MetadataGroup<Placement>,
}

#[async_trait]
impl Handler<MetadataStateRequest> for MetadataStateHandler {
    async fn call(
        &self,
        from: NodeId,
        request: MetadataStateRequest,
    ) -> Result<MetadataStateResponse, PeerHandlerError> {
        if request.group == self.global.id() {
            Ok(respond(&self.global, from, request).await)
        } else if request.group == self.regional.id() {
            Ok(respond(&self.regional, from, request).await)
        } else {
            Err(PeerHandlerError(format!("this node is not a member of group {}", request.group)))
        }
    }
}

async fn respond<S: StateMachine>(
    group: &MetadataGroup<S>,
    from: NodeId,
    request: MetadataStateRequest,
) -> MetadataStateResponse {
    let is_follower = request.caller.is_some();
    match request.caller {
        Some(StateCaller::OnlyVoter(stored)) => {
            return group.answer_only_voter(stored, request.known);
        }
        Some(StateCaller::Follower(address)) => group.record_follower(from, address),
        None => {}
    }
    let mut states = group.watch();
    let is_newer = |state: &Arc<S>| state.revision() > request.known;
    let wait = request.held_for.min(MAX_WAIT);
    let newer = match timeout(wait, states.wait_for(is_newer)).await {
        Ok(Ok(state)) => Some(Arc::clone(&state)),
        // There is no newer state, or the node is stopping.
        Ok(Err(_)) | Err(_) => None,
    };
    match newer.as_deref() {
        Some(state) if is_follower => {
            group.0.sent_states.respond(group.info(), state, request.base)
        }
        state => MetadataStateResponse::new(group.info(), state),
    }
}
