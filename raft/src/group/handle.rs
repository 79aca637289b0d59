//! The handle with which a node uses a group.
#![expect(
    clippy::disallowed_methods,
    reason = "a driver: call deadlines use tokio's clock, which the simulator pauses"
)]

mod only_voter;
mod rebuild;
mod voters;

use super::{
    RaftGroupConfig, RaftGroupStorage,
    elections::Elections,
    log::{DurableSnapshotIndex, LogStopHandle, MissingSegments, RaftLog},
    network::{
        LeaderRequestError, PeerNetwork, RaftCallError, RaftMemberError, RaftPeerConnector,
        RaftRequest, RaftResponse,
    },
    outcome::{AppliedCommand, ProposeError, RaftGroupError, RaftGroupStatus},
    snapshot::SnapshotFiles,
    state_machine::{ApplyCommand, CommittedState, StateCloser, StateMachineStore},
    types::{EncodedCommand, PeerAddress, RaftGroupId, Types, to_node_id},
    validation::OnlyVoterState,
};
use openraft::{
    Raft, ServerState,
    error::{CheckIsLeaderError, ClientWriteError, Fatal, ForwardToLeader, RaftError},
    raft::AppendEntriesResponse,
};
use proto::{
    id::NodeId,
    state_machine::{StateMachine, VersionedCommand},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use store::segment::SegmentLogConfig;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};

/// The size of a log segment on a disk that is nearly full. Most records have less than 1 KiB.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;
/// How long the leader works on a request that another member or node forwarded. It covers several
/// disk syncs on a busy machine, and is shorter than the timeout of the transport.
const FORWARDED_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A leader that has handed over its leadership still answers. One that is frozen or cut off never does.
const FORMER_LEADER_PATIENCE: Duration = Duration::from_secs(1);

/// This node's membership in a group. Clones refer to the same membership.
pub struct RaftGroup<S: StateMachine> {
    raft: Raft<Types>,
    id: RaftGroupId,
    node: NodeId,
    connector: RaftPeerConnector,
    settings: Arc<RaftGroupConfig>,
    elections: Arc<Elections>,
    committed: watch::Receiver<CommittedState<S>>,
    closer: StateCloser,
    log_stop: LogStopHandle,
    /// Why this member's state differs from that of the group, if it does.
    divergence: watch::Sender<Option<String>>,
}

impl<S: StateMachine> Clone for RaftGroup<S> {
    fn clone(&self) -> Self {
        Self {
            raft: self.raft.clone(),
            id: self.id,
            node: self.node,
            connector: self.connector.clone(),
            settings: Arc::clone(&self.settings),
            elections: Arc::clone(&self.elections),
            committed: self.committed.clone(),
            closer: self.closer.clone(),
            log_stop: self.log_stop.clone(),
            divergence: self.divergence.clone(),
        }
    }
}

fn raft_error(operation: &'static str) -> impl Fn(&dyn std::fmt::Display) -> RaftGroupError {
    move |reason| RaftGroupError::Raft { operation, error: reason.to_string() }
}

impl<S: StateMachine> RaftGroup<S> {
    /// Starts the member with its data on disk.
    pub async fn start(
        id: RaftGroupId,
        node: NodeId,
        apply_command: ApplyCommand<S>,
        storage: RaftGroupStorage,
        settings: RaftGroupConfig,
        network: Arc<dyn PeerNetwork>,
    ) -> Result<Self, RaftGroupError> {
        let RaftGroupStorage { disk, directory, applied, blocking } = storage;
        let (log, machine) = {
            let RaftGroupConfig { segment_bytes, first_segment_bytes, .. } = settings;
            let missing_segments = if settings.is_only_voter_confirmed_by_node {
                MissingSegments::Refetch
            } else {
                MissingSegments::Refuse
            };
            let open = move || -> Result<_, RaftGroupError> {
                disk.create_dir(&directory)?;
                let durable_snapshot = DurableSnapshotIndex::default();
                let log_files = format!("{directory}/log");
                let log_settings = SegmentLogConfig {
                    segment_bytes,
                    small_segment_bytes: SMALL_SEGMENT_BYTES.min(segment_bytes),
                    first_segment_bytes,
                    spare_count: 1,
                    ..SegmentLogConfig::new(log_files)
                };
                let log = RaftLog::open(
                    Arc::clone(&disk),
                    log_settings,
                    durable_snapshot.clone(),
                    missing_segments,
                    blocking,
                )?;
                let snapshots = SnapshotFiles::open(disk, format!("{directory}/snapshot"), id)?;
                let machine = StateMachineStore::<S>::open(
                    apply_command,
                    snapshots,
                    applied,
                    durable_snapshot,
                    log.last(),
                    blocking,
                )?;
                Ok((log, machine))
            };
            blocking.run(open).await?
        };
        let config = settings.to_openraft_config(id.to_string());
        let config =
            Arc::new(config.validate().map_err(|error| raft_error("check the settings")(&error))?);
        let connector = RaftPeerConnector { network, group: id };
        let committed = machine.watch();
        let closer = machine.closer();
        let log_stop = log.stop_handle();
        let voter_count = log.voter_count().unwrap_or_else(|| machine.voter_count());
        let needs_confirmation = voter_count == 1 && settings.is_only_voter_confirmed_by_node;
        if voter_count > 1 || needs_confirmation {
            log.give_up_leadership(node.0);
        }
        let raft = Raft::new(node.0, config, connector.clone(), log.clone(), machine).await;
        let raft = raft.map_err(|error| raft_error("start the group")(&error))?;
        let peers = connector.clone();
        let timing = settings.timing;
        let elections = Arc::new(Elections::new(raft.clone(), log, peers, node, timing));
        elections.validation.lock().only_voter =
            needs_confirmation.then_some(OnlyVoterState::Unconfirmed);
        if settings.is_disk_trusted && !needs_confirmation {
            elections.validation.lock().trust_disk();
        }
        let group = Self {
            raft,
            id,
            node,
            connector,
            settings: Arc::new(settings),
            elections,
            committed,
            closer,
            log_stop,
            divergence: watch::Sender::new(None),
        };
        // The metrics name the voters only after openraft has handled its first message.
        group.is_initialized().await?;
        let validation = &group.elections.validation;
        validation.lock().record(node, group.describe());
        let member = group.clone();
        tokio::spawn(async move {
            member.elections.validate(|| member.describe()).await;
            let elections = Arc::clone(&member.elections);
            drop(member);
            elections.run().await;
        });
        Ok(group)
    }

    /// Whether segments of this member's log were missing when it started. It has been a member
    /// before, even if it is not initialized.
    pub fn has_missing_segments(&self) -> bool {
        self.elections.log.has_missing_segments()
    }

    /// Initializes the group with its first voters. Exactly one node does this once; another
    /// attempt returns an error and changes nothing.
    pub async fn initialize(
        &self,
        voters: BTreeMap<NodeId, PeerAddress>,
    ) -> Result<(), RaftGroupError> {
        if self.has_missing_segments() {
            let reason =
                "segments of its raft log are missing; put the files back, or restore a backup";
            return Err(raft_error("initialize the group")(&reason));
        }
        let voters: BTreeMap<u64, PeerAddress> =
            voters.into_iter().map(|(node, peer)| (node.0, peer)).collect();
        self.raft
            .initialize(voters)
            .await
            .map_err(|error| raft_error("initialize the group")(&error))
    }

    /// Whether the group is initialized, as far as this member knows.
    pub async fn is_initialized(&self) -> Result<bool, RaftGroupError> {
        self.raft
            .is_initialized()
            .await
            .map_err(|error| raft_error("check whether the group is initialized")(&error))
    }

    pub fn id(&self) -> RaftGroupId {
        self.id
    }

    /// Subscribes to the committed state.
    pub fn watch(&self) -> watch::Receiver<CommittedState<S>> {
        self.committed.clone()
    }

    /// The newest committed state on this node. Does not wait.
    pub fn committed_state(&self) -> CommittedState<S> {
        self.committed.borrow().clone()
    }

    /// Proposes a command, through this member or the leader, within `timeout`.
    pub async fn propose(
        &self,
        command: &S::Command,
        timeout: Duration,
    ) -> Result<AppliedCommand<S::Outcome>, ProposeError> {
        let payload = EncodedCommand(command.encode());
        let bytes = payload.0.len();
        let limit = self.settings.max_command_bytes();
        if bytes > limit {
            return Err(ProposeError::TooLarge { bytes, limit });
        }
        let deadline = Instant::now() + timeout;
        let request = RaftRequest::Propose(payload);
        let RaftResponse::Propose(Ok((index, outcome))) =
            self.call_leader(request, deadline).await?
        else {
            return Err(ProposeError::NoLeader);
        };
        Ok(AppliedCommand { index, outcome: serde_json::from_slice(outcome.0.as_bytes())? })
    }

    /// The state after everything that was committed before this call.
    pub async fn read_linearizable(
        &self,
        timeout: Duration,
    ) -> Result<CommittedState<S>, ProposeError> {
        let deadline = Instant::now() + timeout;
        let index = match self.call_leader(RaftRequest::ReadIndex, deadline).await {
            Ok(RaftResponse::ReadIndex(Ok(index))) => index,
            // A read request without a response has no effect, so the caller may retry.
            Ok(_) | Err(ProposeError::OutcomeUnknown) => return Err(ProposeError::NoLeader),
            Err(error) => return Err(error),
        };
        let mut committed = self.committed.clone();
        let has_applied = |state: &CommittedState<S>| state.index() >= index;
        match timeout_at(deadline, committed.wait_for(has_applied)).await {
            Ok(Ok(_)) => Ok(self.committed_state()),
            Ok(Err(_)) => Err(ProposeError::Stopped("its state was closed".into())),
            Err(_) => Err(ProposeError::NoLeader),
        }
    }

    /// Sends a request to the leader, and follows changes of the leader until the deadline. A
    /// request that was sent and has no response is not sent again.
    async fn call_leader(
        &self,
        request: RaftRequest,
        deadline: Instant,
    ) -> Result<RaftResponse, ProposeError> {
        loop {
            let declined = match self.call_leader_once(&request, deadline).await? {
                RaftResponse::Propose(Err(declined)) | RaftResponse::ReadIndex(Err(declined)) => {
                    declined
                }
                response => return Ok(response),
            };
            match declined {
                LeaderRequestError::TimedOut => return Err(ProposeError::OutcomeUnknown),
                LeaderRequestError::Stopped(error) => return Err(ProposeError::Stopped(error)),
                LeaderRequestError::NotLeader { .. } => self.wait_for_new_leader(deadline).await?,
            }
        }
    }

    async fn call_leader_once(
        &self,
        request: &RaftRequest,
        deadline: Instant,
    ) -> Result<RaftResponse, ProposeError> {
        let response = self.handle_until(request.clone(), deadline).await;
        let leader = match &response {
            RaftResponse::Propose(Err(LeaderRequestError::NotLeader { leader: Some(leader) }))
            | RaftResponse::ReadIndex(Err(LeaderRequestError::NotLeader {
                leader: Some(leader),
            })) if leader.0 != self.node => leader.clone(),
            _ => return Ok(response),
        };
        let RaftPeerConnector { network, group } = &self.connector;
        let call = network.call(leader.0, &leader.1, *group, request.clone());
        let result = tokio::select! {
            biased;
            result = timeout_at(deadline, call) => result.ok(),
            () = self.wait_until_replaced(leader.0) => None,
        };
        match result {
            Some(Ok(response)) => Ok(response),
            Some(Err(RaftCallError::Unreachable(..))) => Ok(response),
            // A read has no effect, so the next leader can answer it.
            None if matches!(request, RaftRequest::ReadIndex) => Ok(response),
            Some(Err(RaftCallError::Failed(..))) | None => Err(ProposeError::OutcomeUnknown),
        }
    }

    /// Returns once another member leads, and `leader` has had time to answer its last requests.
    async fn wait_until_replaced(&self, leader: NodeId) {
        let mut metrics = self.raft.metrics();
        let is_other = |current: u64| to_node_id(current) != leader;
        let is_replaced =
            metrics.wait_for(|now| now.current_leader.is_some_and(is_other)).await.is_ok();
        if is_replaced {
            sleep(FORMER_LEADER_PATIENCE).await;
        }
    }

    /// Waits for a new leader, at most for one heartbeat interval. It ignores all other changes:
    /// openraft updates its metrics after each request, so the request itself would otherwise end
    /// the wait.
    async fn wait_for_new_leader(&self, deadline: Instant) -> Result<(), ProposeError> {
        let mut metrics = self.raft.metrics();
        let previous_leader = metrics.borrow().current_leader;
        let wait_end = deadline.min(Instant::now() + self.settings.timing.heartbeat);
        let changed = metrics.wait_for(|now| now.current_leader != previous_leader);
        if let Ok(Err(_)) = timeout_at(wait_end, changed).await {
            return Err(ProposeError::Stopped("it was shut down".into()));
        }
        if Instant::now() >= deadline { Err(ProposeError::NoLeader) } else { Ok(()) }
    }

    /// Handles a request from another member.
    pub async fn handle_request(&self, request: RaftRequest) -> RaftResponse {
        self.handle_until(request, Instant::now() + FORWARDED_REQUEST_TIMEOUT).await
    }

    async fn handle_until(&self, request: RaftRequest, deadline: Instant) -> RaftResponse {
        let refusal = self.refuse_former_group(&request);
        if let Some(refusal) = refusal.or_else(|| self.elections.refuse_for_earlier_run(&request)) {
            return refusal;
        }
        match request {
            RaftRequest::Describe => RaftResponse::Describe(self.describe()),
            RaftRequest::Rebuild { address, commands } => {
                let rebuilt = self.rebuild(address, commands).await;
                RaftResponse::Rebuild(rebuilt.map_err(|error| error.to_string()))
            }
            RaftRequest::Append(request) => {
                if let Err(error) = self.elections.log.check_committed_entries(&request) {
                    self.divergence.send_replace(Some(error.to_string()));
                    return RaftResponse::Append(Err(RaftMemberError::Stopped));
                }
                let _in_progress = self.elections.begin_message();
                let response = self.raft.append_entries(request).await;
                if !matches!(response, Err(_) | Ok(AppendEntriesResponse::HigherVote(_))) {
                    self.elections.record_leader();
                }
                RaftResponse::Append(response.map_err(Into::into))
            }
            RaftRequest::Vote(request) => {
                let _in_progress = self.elections.begin_message();
                let response = self.raft.vote(request).await;
                if matches!(&response, Ok(vote) if vote.vote_granted) {
                    self.elections.record_leader();
                }
                RaftResponse::Vote(response.map_err(Into::into))
            }
            RaftRequest::PreVote { last_log } => {
                RaftResponse::PreVote(self.elections.handle_pre_vote(last_log))
            }
            RaftRequest::TakeLeadership => {
                RaftResponse::TakeLeadership(self.elections.take_leadership().await)
            }
            RaftRequest::Snapshot(request) => {
                let _in_progress = self.elections.begin_message();
                let vote = request.vote;
                let response = self.raft.install_snapshot(request).await;
                if matches!(&response, Ok(installed) if installed.vote == vote) {
                    self.elections.record_leader();
                }
                RaftResponse::Snapshot(response.map_err(Into::into))
            }
            RaftRequest::Propose(payload) => {
                RaftResponse::Propose(self.append_command(payload, deadline).await)
            }
            RaftRequest::ReadIndex => RaftResponse::ReadIndex(self.read_index(deadline).await),
        }
    }

    async fn append_command(
        &self,
        payload: EncodedCommand,
        deadline: Instant,
    ) -> Result<(u64, EncodedCommand), LeaderRequestError> {
        match timeout_at(deadline, self.raft.client_write(payload)).await {
            Ok(Ok(written)) => Ok((written.log_id.index, written.data)),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                Err(not_leader(to))
            }
            Ok(Err(error)) => Err(LeaderRequestError::Stopped(error.to_string())),
            Err(_) => Err(LeaderRequestError::TimedOut),
        }
    }

    async fn read_index(&self, deadline: Instant) -> Result<u64, LeaderRequestError> {
        match timeout_at(deadline, self.raft.get_read_log_id()).await {
            Ok(Ok((read, _))) => Ok(read.map_or(0, |log_id| log_id.index)),
            Ok(Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(to)))) => {
                Err(not_leader(to))
            }
            Ok(Err(RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_)))) => {
                Err(LeaderRequestError::NotLeader { leader: None })
            }
            Ok(Err(error)) => Err(LeaderRequestError::Stopped(error.to_string())),
            Err(_) => Err(LeaderRequestError::TimedOut),
        }
    }

    /// Records that the connection to another member broke. If it led the group, the group elects
    /// another leader sooner.
    pub fn record_lost_connection(&self, member: NodeId) {
        self.elections.record_lost_connection(member);
    }

    /// Lets another voter that is eligible lead the group, if this member leads it. Returns whether
    /// another one leads now. The present leader continues meanwhile.
    pub async fn transfer_leadership(&self, is_eligible: impl Fn(NodeId) -> bool) -> bool {
        self.elections.transfer_leadership(is_eligible).await
    }

    /// The status of the group, as this member sees it.
    pub fn status(&self) -> RaftGroupStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let index = |log_id: Option<super::types::LogId>| log_id.map_or(0, |log_id| log_id.index);
        let is_leader = metrics.state == ServerState::Leader;
        let hears_leader = *self.elections.watch_leader().borrow();
        let leader = metrics.current_leader.map(to_node_id);
        let leader = leader.filter(|leader| *leader == self.node || hears_leader);
        // A leader that lost its quorum still considers itself the leader, and so does one that has
        // restarted and not reached any other voter yet.
        let is_recent =
            |millis: u64| Duration::from_millis(millis) < self.settings.timing.election * 2;
        let has_quorum = if is_leader {
            metrics.millis_since_quorum_ack.is_some_and(is_recent)
        } else {
            leader.is_some()
        };
        RaftGroupStatus {
            node: self.node,
            term: metrics.current_term,
            leader,
            is_leader,
            has_quorum,
            voters: membership.voter_ids().map(to_node_id).collect(),
            learners: membership.learner_ids().map(to_node_id).collect(),
            last_index: metrics.last_log_index.unwrap_or(0),
            applied_index: index(metrics.last_applied),
            snapshot_index: index(metrics.snapshot),
            purged_index: index(metrics.purged),
            stop_reason: metrics.running_state.as_ref().err().map(ToString::to_string),
        }
    }

    /// Waits until `is_reached` returns true for the status. Returns `None` on timeout.
    pub async fn wait_for_status(
        &self,
        timeout: Duration,
        is_reached: impl Fn(&RaftGroupStatus) -> bool,
    ) -> Option<RaftGroupStatus> {
        let mut metrics = self.raft.metrics();
        let mut leader = self.elections.watch_leader();
        let deadline = Instant::now() + timeout;
        loop {
            let status = self.status();
            if is_reached(&status) {
                return Some(status);
            }
            let changed = async {
                tokio::select! {
                    biased;
                    changed = metrics.changed() => changed,
                    changed = leader.changed() => changed,
                }
            };
            // Once the group has stopped, the metrics do not change any more.
            timeout_at(deadline, changed).await.ok()?.ok()?;
        }
    }

    /// Waits until this member leads the group.
    pub async fn wait_until_leader(&self) {
        let mut metrics = self.raft.metrics();
        let is_leader = metrics.wait_for(|now| now.state == ServerState::Leader);
        if is_leader.await.is_err() {
            // The group has stopped.
            std::future::pending::<()>().await;
        }
    }

    /// Waits until the group stops because of an error, such as an unsupported command or a failed
    /// disk. The node must then stop.
    pub async fn wait_for_failure(&self) -> String {
        let mut divergence = self.divergence.subscribe();
        let diverges = async {
            // This member owns the sender, so the wait cannot fail.
            let reason = divergence.wait_for(Option::is_some).await;
            reason.ok().and_then(|reason| reason.clone()).unwrap_or_default()
        };
        tokio::select! {
            biased;
            reason = diverges => reason,
            reason = self.wait_for_fatal_error() => reason,
        }
    }

    async fn wait_for_fatal_error(&self) -> String {
        let mut metrics = self.raft.metrics();
        loop {
            let fatal = metrics.borrow_and_update().running_state.clone().err();
            match fatal {
                Some(Fatal::Stopped) => return std::future::pending().await,
                Some(fatal) => return fatal.to_string(),
                None if metrics.changed().await.is_err() => return "the group has stopped".into(),
                None => {}
            }
        }
    }

    /// Requests a snapshot. The group builds it in the background.
    pub async fn snapshot(&self) -> Result<(), RaftGroupError> {
        let result = self.raft.trigger().snapshot().await;
        result.map_err(|error| raft_error("make a snapshot")(&error))
    }

    /// Stops the member and closes its applied state.
    pub async fn stop(&self) {
        self.log_stop.stop_waiting();
        self.closer.stop_waiting();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, group = %self.id, "the raft group did not shut down cleanly");
        }
        self.closer.close().await;
    }
}

fn not_leader(forward: ForwardToLeader<u64, PeerAddress>) -> LeaderRequestError {
    LeaderRequestError::NotLeader {
        leader: forward.leader_id.map(to_node_id).zip(forward.leader_node),
    }
}
