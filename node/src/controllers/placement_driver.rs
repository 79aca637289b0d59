//! Connects this node to the placement of its region. It passes the newest shard map to the shards,
//! sends proposals of primaries to the placement group and status reports to its voters, and runs
//! the controller, which acts on the leader only.

use crate::shard_list::format_shards;
use async_trait::async_trait;
use datapath::routing::region_view;
use metadata::group::MetadataGroup;
use peer::{
    Call, ConnectionEvent, Dispatcher, Handler, Json, Mesh, PeerHandlerError, TrafficClass,
};
use proto::{
    environment::Clock,
    id::{NodeId, ProcessRunId, ReplicaId, ShardId},
    state_machine::StateMachine,
};
use raft::{
    group::{PeerAddress, RaftGroupStatus},
    placement::{
        ControllerEffect, ControllerEvent, Placement, PlacementCommand, PlacementController,
        ShardChange, ShardConfig, ShardUpdate,
        controller::{
            ControllerConfig, DiskSpace, Leadership, NodeHealth, NodeStatusReport, ReplicaLogEnd,
        },
    },
};
use registry::Registry;
use replication::{ConfigProposal, ReplicaSetConfig};
use runtime::{
    wait_for_next_period,
    workers::{Workers, record_error, spawn_subtask},
};
use serde::{Deserialize, Serialize};
use shards::{
    region_link::stream_status::StreamStatusCache,
    shard::{LogThreadEvent, NodeReport, ShardProposal, ShardReport},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until, timeout},
};

/// How often a node reports its status, and how often the controller runs.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// The same for a node that is alone in its region and has nothing to place.
const LONE_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// If a disk sync takes longer than this, the node cannot accept writes and other nodes should
/// become primaries.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a proposal waits for a quorum.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A change of voters that takes longer than this is cancelled; the controller requests it again.
const CHANGE_VOTERS_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the leader checks the voters and their addresses.
const VOTER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of shards that one command may change.
const MAX_CHANGES: usize = 256;
/// The number of events about other nodes that may wait for the controller.
const NODE_EVENT_QUEUE_LENGTH: usize = 256;

/// Reports a node's status to a voter of its regional group.
#[derive(Serialize, Deserialize)]
struct StatusMessage(NodeStatusReport);

impl Call for StatusMessage {
    const NUMBER: u8 = 51;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = ();
    type Encoding = Json;
}

struct StatusReceiver(mpsc::Sender<ControllerEvent>);

#[async_trait]
impl Handler<StatusMessage> for StatusReceiver {
    async fn call(
        &self,
        from: NodeId,
        StatusMessage(report): StatusMessage,
    ) -> Result<(), PeerHandlerError> {
        if report.node != from {
            return Err(PeerHandlerError(format!("it has the status of node {}", report.node)));
        }
        // If the queue is full, the next report arrives soon.
        let _ = self.0.try_send(ControllerEvent::Report(report));
        Ok(())
    }
}

/// Connects the placement group, the controller and the node's shards.
#[derive(Clone)]
pub struct PlacementDriver {
    /// The placement group.
    pub group: MetadataGroup<Placement>,
    /// The registry, which sets the region's placement policy.
    pub global: MetadataGroup<Registry>,
    pub node: NodeId,
    /// Identifies this run of the process.
    pub process_run: ProcessRunId,
    pub shard_events: mpsc::Sender<LogThreadEvent>,
    /// The connections to the other nodes.
    pub mesh: Arc<Mesh>,
    pub clock: Arc<dyn Clock>,
    /// Whether this process is about to stop.
    pub is_stopping: watch::Receiver<bool>,
    /// Receives the shards' reports about replication streams.
    pub streams: StreamStatusCache,
}

/// How long changes of replica sets are collected for one line in the log. Most events, such as the
/// start of a node, change many shards.
const CHANGE_LOG_DELAY: Duration = Duration::from_secs(1);

/// The shards whose replica sets have changed since the last line in the log, with their primaries.
#[derive(Default)]
struct ConfigurationChanges {
    primaries: BTreeMap<ShardId, NodeId>,
    due: Option<Instant>,
}

impl ConfigurationChanges {
    fn add(&mut self, configurations: &[(ShardId, ReplicaSetConfig)]) {
        let changed = configurations.iter();
        self.primaries
            .extend(changed.map(|(shard, configuration)| (*shard, configuration.primary.node)));
        if !self.primaries.is_empty() && self.due.is_none() {
            self.due = Some(Instant::now() + CHANGE_LOG_DELAY);
        }
    }

    /// Waits until the changes should be logged; forever if there are none.
    async fn wait_until_due(&self) {
        match self.due {
            Some(due) => sleep_until(due).await,
            None => std::future::pending().await,
        }
    }

    /// Logs the changes in one line.
    fn log(&mut self, placement: &Placement) {
        let changes = std::mem::take(self);
        let mut shards_by_primary: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for (shard, primary) in &changes.primaries {
            shards_by_primary.entry(*primary).or_default().push(*shard);
        }
        let describe = |(node, shards): (&NodeId, &Vec<ShardId>)| {
            let name = placement.nodes.get(node).map_or("", |member| &member.name);
            format!("{name} ({node}): {}", format_shards(shards))
        };
        let primaries: Vec<String> = shards_by_primary.iter().map(describe).collect();
        tracing::info!(
            shards = changes.primaries.len(),
            primaries = primaries.join("; "),
            "the replica sets of shards have changed"
        );
    }
}

impl PlacementDriver {
    /// Starts the workers of the driver. `placements` receives each placement that is passed to the shards.
    pub fn start(
        self,
        proposals: mpsc::UnboundedReceiver<ShardProposal>,
        placements: watch::Sender<Arc<Placement>>,
        peers: &Dispatcher,
        workers: &Workers,
    ) {
        let (event_sender, node_events) = mpsc::channel(NODE_EVENT_QUEUE_LENGTH);
        peers.register(StatusReceiver(event_sender.clone()));
        peers.observe_connections(TrafficClass::Metadata, move |node, event| {
            if event == ConnectionEvent::Lost {
                // If the queue is full, the node's silence shows that it is lost.
                let _ = event_sender.try_send(ControllerEvent::ConnectionLost(node));
            }
        });

        workers.spawn_consumer("placement-feed", self.clone().follow_placement(placements));
        workers.spawn_consumer("shard-proposals", self.clone().propose_all(proposals));
        workers.spawn("regional-voters", self.clone(), Self::check_voters_periodically);
        workers.spawn_consumer("placement-controller", self.run_controller(node_events));
    }

    /// Publishes each newer placement, and sends the shards the configurations that have changed.
    async fn follow_placement(self, placements: watch::Sender<Arc<Placement>>) {
        let mut states = self.group.watch();
        let mut sent: Arc<Placement> = Arc::default();
        let mut changes = ConfigurationChanges::default();
        loop {
            let placement = Arc::clone(&states.borrow_and_update());
            let configurations = changed_configurations(&sent, &placement);
            sent = Arc::clone(&placement);
            changes.add(&configurations);
            placements.send_replace(placement);
            if !configurations.is_empty()
                && self
                    .shard_events
                    .send(LogThreadEvent::Configurations(configurations))
                    .await
                    .is_err()
            {
                return;
            }
            let changed = tokio::select! {
                changed = states.changed() => changed,
                () = changes.wait_until_due() => {
                    changes.log(&sent);
                    states.changed().await
                }
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Proposes the configurations that primaries request. Those that arrive together become one
    /// command: if a node fails, all primaries with a replica there propose at the same time. Each
    /// command has its own task, so that one that waits for a quorum does not delay others. A
    /// primary repeats a proposal without effect.
    async fn propose_all(self, mut proposals: mpsc::UnboundedReceiver<ShardProposal>) {
        let mut queued = Vec::new();
        while proposals.recv_many(&mut queued, MAX_CHANGES).await > 0 {
            let placement = self.group.latest();
            let to_update = |ShardProposal { shard, proposal, committed }| {
                let config = placement.shards.get(&shard)?;
                Some(ShardUpdate {
                    shard,
                    expected: Some((proposal.expected.incarnation, proposal.expected.epoch)),
                    change: to_shard_change(config, &proposal),
                    committed,
                })
            };
            let changes: Vec<ShardUpdate> = queued.drain(..).filter_map(to_update).collect();
            if !changes.is_empty() {
                spawn_subtask(propose_changes(self.group.clone(), changes));
            }
        }
    }

    /// Runs [`maintain_voters`] while this node leads the group. Nodes that join receive the
    /// addresses of the voters from the group.
    async fn check_voters_periodically(self) {
        loop {
            wait_for_next_period(VOTER_CHECK_INTERVAL).await;
            self.group.wait_until_leader().await;
            let peers = peer_addresses(&self.group.latest(), &self.group.status().voters);
            maintain_voters(&self.group, &peers).await;
        }
    }

    async fn run_controller(self, mut node_events: mpsc::Receiver<ControllerEvent>) {
        let mut controller = PlacementController::new(ControllerConfig::default());
        let (completion_sender, mut completions) = mpsc::unbounded_channel();
        let mut next_report = Instant::now();
        let mut placements = self.group.watch();
        let mut is_stopping = self.is_stopping.clone();
        let mut was_leader = false;
        let mut known_leader = None;
        loop {
            let mut events = Vec::new();
            tokio::select! {
                // A new leader replaces lost primaries at once.
                () = self.group.wait_until_leader(), if !was_leader => {
                    was_leader = true;
                    next_report = Instant::now();
                }
                Ok(()) = placements.changed() => {
                    next_report = next_report.min(Instant::now() + REPORT_INTERVAL);
                }
                // Reports at once: until then other nodes still rely on this one.
                Ok(()) = is_stopping.changed() => next_report = Instant::now(),
                () = sleep_until(next_report) => match self.collect_report().await {
                    Some(report) => {
                        next_report = Instant::now() + self.report_interval();
                        let status = self.group.status();
                        was_leader = status.is_leader;
                        log_new_leader(&status, &mut known_leader);
                        events.extend(self.report_status(report));
                    }
                    None => return,
                },
                Some(event) = node_events.recv() => events.push(event),
                Some(event) = completions.recv() => events.push(event),
            }
            let now_millis = self.clock.now().monotonic_micros() / 1_000;
            let mut effects = Vec::new();
            for event in events {
                controller.step(now_millis, event, &mut effects);
            }
            self.execute(effects, &completion_sender);
        }
    }

    fn report_interval(&self) -> Duration {
        let placement = self.group.latest();
        let shards = placement.policy.map(|policy| usize::from(policy.shards));
        if placement.nodes.len() == 1 && shards == Some(placement.shards.len()) {
            LONE_REPORT_INTERVAL
        } else {
            REPORT_INTERVAL
        }
    }

    /// Sends this node's report to the voters, and returns the events that tell this node's
    /// controller the current state.
    fn report_status(&self, report: NodeStatusReport) -> [ControllerEvent; 5] {
        self.send_report(&report);
        let status = self.group.status();
        if status.is_leader {
            self.update_policy();
        }
        let leadership = if status.is_leader { Leadership::Leader } else { Leadership::Follower };
        [
            ControllerEvent::LeadershipChanged(leadership),
            ControllerEvent::Voters(status.voters),
            ControllerEvent::Committed(self.group.latest()),
            ControllerEvent::Report(report),
            ControllerEvent::Tick,
        ]
    }

    /// Sends the report to all voters, so that a new leader knows the status of the nodes.
    fn send_report(&self, report: &NodeStatusReport) {
        let message = StatusMessage(report.clone());
        for (voter, peer) in self.group.voters().iter().filter(|(voter, _)| **voter != self.node) {
            self.mesh.suggest_address(*voter, &peer.address);
            // A lost report is harmless; the next one follows soon.
            self.mesh.send(*voter, &message);
        }
    }

    /// Proposes a new placement policy if the registry has changed it. Runs on the leader only.
    fn update_policy(&self) {
        let placement = self.group.latest();
        let Some(current) = placement.policy else {
            return;
        };
        let policy = metadata::placement_policy(&self.global.latest(), current.region);
        let Some(policy) = policy
            .filter(|policy| *policy != current && policy.group_number == current.group_number)
        else {
            return;
        };
        let group = self.group.clone();
        spawn_subtask(async move {
            let result = group.propose(&PlacementCommand::SetPolicy(policy), PROPOSE_TIMEOUT).await;
            if let Err(error) = result {
                tracing::debug!(%error, "the region's placement policy could not be updated from the registry; retrying");
                record_error(error);
            }
        });
    }

    /// Starts tasks that carry out the effects of the controller and report their completion.
    fn execute(
        &self,
        effects: Vec<ControllerEffect>,
        completion_sender: &mpsc::UnboundedSender<ControllerEvent>,
    ) {
        let mut changes = Vec::new();
        for effect in effects {
            match effect {
                ControllerEffect::ChangeShard(update) => changes.push(update),
                ControllerEffect::SetVoters(voters) => {
                    let group = self.group.clone();
                    let completion_sender = completion_sender.clone();
                    spawn_subtask(async move {
                        let peers = peer_addresses(&group.latest(), &voters);
                        change_voters(&group, peers).await;
                        // The controller stops only with the process.
                        let _ =
                            completion_sender.send(ControllerEvent::Voters(group.status().voters));
                    });
                }
            }
        }
        if changes.is_empty() {
            return;
        }
        let group = self.group.clone();
        let completion_sender = completion_sender.clone();
        spawn_subtask(async move {
            let shards: Vec<ShardId> = changes.iter().map(|update| update.shard).collect();
            propose_changes(group, changes).await;
            for shard in shards {
                let _ = completion_sender.send(ControllerEvent::ProposalCompleted(shard));
            }
        });
    }

    /// Creates this node's status report; `None` once its shards have stopped. If the shards do not
    /// answer in time, the disk is stuck, and the report says that the node cannot accept writes.
    async fn collect_report(&self) -> Option<NodeStatusReport> {
        let (reply, report) = oneshot::channel();
        let request = async {
            self.shard_events.send(LogThreadEvent::Report(reply)).await.ok()?;
            report.await.ok()
        };
        match timeout(SYNC_TIMEOUT, request).await {
            Ok(report) => {
                let report = report?;
                self.streams.update(&report, &self.global.latest());
                Some(self.status_report(&report))
            }
            Err(_) => {
                self.streams.clear();
                Some(self.not_writable_report())
            }
        }
    }

    fn not_writable_report(&self) -> NodeStatusReport {
        NodeStatusReport {
            node: self.node,
            process_run: self.process_run,
            health: NodeHealth::NotWritable,
            logs: BTreeMap::new(),
            damaged: BTreeSet::new(),
            disk_space: DiskSpace::Enough,
            is_loading: false,
        }
    }

    fn status_report(&self, report: &NodeReport) -> NodeStatusReport {
        let log_end = |report: &ShardReport| {
            let incarnation = report.fence.incarnation;
            let end = report.end;
            (
                report.shard,
                ReplicaLogEnd {
                    incarnation,
                    epoch: end.epoch,
                    position: end.position,
                    validated_commit: report.is_validated.then_some(report.committed.position),
                },
            )
        };
        let damaged = report.shards.iter().filter(|shard| shard.is_damaged);
        NodeStatusReport {
            node: self.node,
            process_run: self.process_run,
            health: match report.disk_busy_for > SYNC_TIMEOUT {
                true => NodeHealth::NotWritable,
                false if *self.is_stopping.borrow() => NodeHealth::Stopping,
                false if !self.clock.now().may_assign_timestamps => NodeHealth::WrongClock,
                false => NodeHealth::Writable,
            },
            logs: report.shards.iter().map(log_end).collect(),
            damaged: damaged.map(|report| report.shard).collect(),
            disk_space: report.disk_space,
            is_loading: report.is_loading,
        }
    }
}

/// The configurations that differ from those in an earlier placement. The read replicas of a shard
/// may also change because nodes were added or removed.
fn changed_configurations(
    previous: &Placement,
    placement: &Placement,
) -> Vec<(ShardId, ReplicaSetConfig)> {
    let differs = |(shard, config): &(&ShardId, &Arc<ShardConfig>)| {
        let previous_config = previous.shards.get(shard);
        previous_config.is_none_or(|previous_config| {
            let is_same = Arc::ptr_eq(previous_config, config) || previous_config == *config;
            !is_same
                || region_view::read_replicas(**shard, previous_config, previous)
                    != region_view::read_replicas(**shard, config, placement)
        })
    };
    placement
        .shards
        .iter()
        .filter(differs)
        .map(|(shard, config)| (*shard, region_view::configuration(*shard, config, placement)))
        .collect()
}

/// Changes the voters of a group. Succeeds on the leader only.
pub async fn change_voters<S: StateMachine>(
    group: &MetadataGroup<S>,
    mut voters: BTreeMap<NodeId, PeerAddress>,
) {
    let Some(member) = group.member() else {
        return;
    };
    let status = member.status();
    let stays = |node: NodeId| voters.contains_key(&node);
    // A leader that removes itself can no longer be elected. If it loses the leadership before the others
    // have that entry, they cannot be elected either, because its log is longer. So a voter that stays
    // takes over, and requests this change again. If there is none, the new voters are added first.
    if !stays(status.node) {
        if status.voters.iter().copied().any(stays) {
            group.transfer_leadership(stays).await;
            return;
        }
        voters.extend(member.voters());
    }
    set_voters(group, voters).await;
}

/// Like [`change_voters`], but a leader that is not among the voters always removes itself.
pub async fn set_voters<S: StateMachine>(
    group: &MetadataGroup<S>,
    voters: BTreeMap<NodeId, PeerAddress>,
) {
    let Some(member) = group.member() else {
        return;
    };
    let voter_ids = voters.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match timeout(CHANGE_VOTERS_TIMEOUT, member.change_voters(voters)).await {
        Ok(Ok(())) => {
            tracing::info!(group = %group.id(), voters = %voter_ids, "the voters of a metadata group were changed");
        }
        Ok(Err(error)) => {
            tracing::warn!(group = %group.id(), %error, "the voters of a metadata group could not be changed");
            record_error(error);
        }
        Err(_) => {
            tracing::warn!(group = %group.id(), "the change of voters in a metadata group timed out");
        }
    }
}

/// Completes an interrupted change of voters, and records the new addresses of voters in their group.
/// Succeeds on the leader only.
pub async fn maintain_voters<S: StateMachine>(
    group: &MetadataGroup<S>,
    peers: &BTreeMap<NodeId, PeerAddress>,
) {
    let Some(member) = group.member() else {
        return;
    };
    let update = async {
        member.complete_voter_change().await?;
        member.update_addresses(peers).await
    };
    if let Ok(Err(error)) = timeout(CHANGE_VOTERS_TIMEOUT, update).await {
        tracing::debug!(group = %group.id(), %error, "the voters could not be updated; retrying");
        record_error(error);
    }
}

/// Logs the leader of the regional group if it has changed; 0 stands for none. The simulation reads these lines.
fn log_new_leader(status: &RaftGroupStatus, known: &mut Option<(NodeId, u64)>) {
    let leader = status.leader.unwrap_or(NodeId(0));
    let term = status.term;
    if known.replace((leader, term)) != Some((leader, term)) {
        tracing::debug!(%leader, term, "the regional group has a new leader");
    }
}

async fn propose_changes(group: MetadataGroup<Placement>, changes: Vec<ShardUpdate>) {
    let count = changes.len();
    let command = PlacementCommand::ChangeMany { changes };
    if let Err(error) = group.propose(&command, PROPOSE_TIMEOUT).await {
        tracing::debug!(count, %error, "changes of shard configurations have no known outcome");
        record_error(error);
    }
}

fn peer_addresses(
    placement: &Placement,
    voters: &BTreeSet<NodeId>,
) -> BTreeMap<NodeId, PeerAddress> {
    let peer = |node: &NodeId| {
        let member = placement.nodes.get(node)?;
        Some((
            *node,
            PeerAddress { address: member.addresses.peer.clone(), location: member.zone.clone() },
        ))
    };
    voters.iter().filter_map(peer).collect()
}

/// Converts a primary's proposal, which has a complete configuration, to the single change that the
/// placement group accepts.
fn to_shard_change(config: &ShardConfig, proposal: &ConfigProposal) -> ShardChange {
    let process_run = proposal.primary.process_run;
    if config.primary.node == proposal.primary.node && config.process_run != process_run {
        return ShardChange::Restart { process_run };
    }
    let is_successor = |member: &&ReplicaId| member.node == proposal.primary.node;
    if config.primary.node != proposal.primary.node
        && let Some(successor) = config.in_sync.iter().find(is_successor)
    {
        return ShardChange::Promote {
            new_primary: *successor,
            process_run,
            removed: BTreeSet::new(),
        };
    }
    let proposed: BTreeSet<ReplicaId> = proposal.in_sync.iter().copied().collect();
    if let Some(joiner) = proposed.difference(&config.in_sync).next() {
        return ShardChange::Grow { joiner: *joiner };
    }
    let leavers: BTreeSet<ReplicaId> = config.in_sync.difference(&proposed).copied().collect();
    match (leavers.first(), leavers.len()) {
        (None, _) => ShardChange::Renew { process_run },
        (Some(leaver), 1) => ShardChange::Shrink { leaver: *leaver },
        (Some(_), _) => ShardChange::Leave { leavers },
    }
}

#[cfg(test)]
mod tests;
