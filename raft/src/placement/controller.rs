//! The controller on the leader of a regional group: it turns reports and time into proposals.
//!
//! The state machine checks every proposal. A wrong or late one changes nothing, because every
//! change contains the configuration that it was made for. The decisions here determine which replica
//! becomes primary, which one joins, and when. Safety depends on only one of them: no intact member
//! leaves an in-sync set before the primary has validated its log.

mod balance;
mod decide;
mod drain;
mod spread_replicas;
mod vote;

use super::{command::ShardUpdate, state::Placement};
use proto::id::{Epoch, Incarnation, NodeId, Position, ProcessRunId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The timeouts and limits of the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ControllerConfig {
    /// A node counts as lost after it was silent, or could not write, for this long.
    pub lost_after_millis: u64,
    /// The same for a node to which the connection broke: its process has probably ended.
    pub disconnected_lost_after_millis: u64,
    /// A new leader gives each node at least this long to report. Nodes report to all voters, so
    /// the leader knows which nodes were silent before it led. This time is for nodes that could
    /// not reach this voter before.
    pub first_report_millis: u64,
    /// A lost replica is replaced after this long. Most nodes return from a restart earlier.
    pub replace_after_millis: u64,
    /// Replicas and primaries are balanced after every shard was fully replicated for this long.
    pub balance_after_millis: u64,
    /// The number of replicas that move at the same time to balance the load, and off each draining
    /// node.
    pub max_moves: usize,
    /// The number of primaries that draining nodes hand over in one round.
    pub max_hand_overs: usize,
    /// How long a planned move waits until the archive has passed the snapshot of a new replica. It is
    /// limited, so that nodes can be drained while the object store is away.
    pub archive_wait_millis: u64,
    /// A joiner that is silent for this long is removed.
    pub joiner_lost_after_millis: u64,
    /// How long the controller waits for more nodes before it creates the shards.
    pub creation_delay_millis: u64,
    /// A proposal without a response may be repeated after this long.
    pub proposal_timeout_millis: u64,
    /// A voter that is silent for this long may be replaced.
    pub voter_lost_after_millis: u64,
    /// A longer time between two ticks means that this node itself paused, so other nodes do not
    /// count as silent for it.
    pub own_pause_millis: u64,
    /// The limit for proposals in progress.
    pub max_proposals: usize,
}

impl Default for ControllerConfig {
    fn default() -> Self {
        Self {
            lost_after_millis: 1_300,
            disconnected_lost_after_millis: 500,
            first_report_millis: 400,
            replace_after_millis: 5_000,
            balance_after_millis: 5_000,
            max_moves: 4,
            max_hand_overs: 4,
            archive_wait_millis: 600_000,
            joiner_lost_after_millis: 10_000,
            creation_delay_millis: 2_000,
            proposal_timeout_millis: 2_000,
            voter_lost_after_millis: 60_000,
            own_pause_millis: 600,
            max_proposals: 256,
        }
    }
}

/// An input of the controller.
#[derive(Debug, Clone)]
pub enum ControllerEvent {
    /// This node started or stopped leading the group.
    LeadershipChanged(Leadership),
    /// A newer state is committed.
    Committed(Arc<Placement>),
    /// A node reported its status; several times a second.
    Report(NodeStatusReport),
    /// The connection to a node broke.
    ConnectionLost(NodeId),
    /// A proposal about a shard succeeded or failed.
    ProposalCompleted(ShardId),
    /// The present voters of the group; also sent after a change of them failed.
    Voters(BTreeSet<NodeId>),
    /// Time passed; several times a second.
    Tick,
}

/// Whether this node leads the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leadership {
    Leader,
    Follower,
}

/// The status of a node. It is only sent between nodes of the same release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatusReport {
    pub node: NodeId,
    pub process_run: ProcessRunId,
    pub health: NodeHealth,
    /// The ends of the node's logs, for the shards of which it has data.
    pub logs: BTreeMap<ShardId, ReplicaLogEnd>,
    /// The shards of which the disk has lost durable data.
    #[serde(default)]
    pub damaged: BTreeSet<ShardId>,
    #[serde(default)]
    pub disk_space: DiskSpace,
    /// Whether the node still loads indexes after its start. It can accept writes only for the loaded shards.
    #[serde(default)]
    pub is_loading: bool,
}

/// Whether a node's disk has space for new writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskSpace {
    #[default]
    Enough,
    /// Rows have filled the disk. The other nodes are probably close to their limits too, so the
    /// node keeps its replicas and their writes are refused.
    NearlyFull,
    /// Other files have filled the disk. This is a fault of one machine, so the node leaves the
    /// in-sync sets.
    FilledByOtherFiles,
}

/// Whether a node's store accepts writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeHealth {
    /// It accepts writes.
    Writable,
    /// It accepts no writes, because its disk is slow or failed.
    NotWritable,
    /// It accepts writes as a secondary. Its clock is wrong, so other replicas should become
    /// primary.
    WrongClock,
    /// It accepts writes, but the process is about to stop. Other replicas should become primary,
    /// and nothing should wait for this node.
    Stopping,
}

/// The end of one shard's log on one node. Its order determines which log is the longest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct ReplicaLogEnd {
    pub incarnation: Incarnation,
    /// The epoch of the last entry.
    pub epoch: Epoch,
    /// The position of the last entry.
    pub position: Position,
    /// The commit point, if the log is validated: it is known to have everything that earlier process
    /// runs acknowledged. That stays true until the process ends.
    #[serde(default)]
    pub validated_commit: Option<Position>,
}

/// An action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControllerEffect {
    /// Propose this change, and report [`ControllerEvent::ProposalCompleted`] whatever the outcome
    /// is. All changes of one step can be proposed together.
    ChangeShard(ShardUpdate),
    /// Change the group's voters to these, and report [`ControllerEvent::Voters`] whatever the
    /// outcome is.
    SetVoters(BTreeSet<NodeId>),
}

/// The last report of a node, with times taken from earlier reports.
#[derive(Debug, Clone)]
struct LastNodeReport {
    report: NodeStatusReport,
    /// When the node reported last.
    reported_at_millis: u64,
    /// When the node's present process run reported first.
    first_report_millis: u64,
    /// When the node last reported that it accepts writes. If its process run never did, when that
    /// run reported first.
    writable_at_millis: u64,
    /// Whether the connection to the node broke after this report.
    connection_is_lost: bool,
}

/// Decides which nodes hold the replicas and primaries of each shard; see the module documentation.
#[derive(Debug)]
pub struct PlacementController {
    settings: ControllerConfig,
    placement: Arc<Placement>,
    leading_since_millis: Option<u64>,
    /// Since when this node has received reports without having been paused itself.
    receiving_since_millis: Option<u64>,
    last_tick_millis: u64,
    reports: BTreeMap<NodeId, LastNodeReport>,
    /// The shards with a proposal in progress, and when it was made.
    proposed_at_millis: BTreeMap<ShardId, u64>,
    /// The shards with fewer replicas than configured, and since when.
    under_replicated_since_millis: BTreeMap<ShardId, u64>,
    /// The shards with a member that may lack unarchived entries, and since when.
    archive_awaited_since_millis: BTreeMap<ShardId, u64>,
    /// Since when every shard is fully replicated.
    fully_replicated_since_millis: Option<u64>,
    voters: BTreeSet<NodeId>,
    voters_proposed_at_millis: Option<u64>,
}

impl PlacementController {
    /// Creates a controller that does not lead.
    pub fn new(settings: ControllerConfig) -> Self {
        Self {
            settings,
            placement: Arc::default(),
            leading_since_millis: None,
            receiving_since_millis: None,
            last_tick_millis: 0,
            reports: BTreeMap::new(),
            proposed_at_millis: BTreeMap::new(),
            under_replicated_since_millis: BTreeMap::new(),
            archive_awaited_since_millis: BTreeMap::new(),
            fully_replicated_since_millis: None,
            voters: BTreeSet::new(),
            voters_proposed_at_millis: None,
        }
    }

    /// Handles an event at a time of this node's monotonic clock.
    pub fn step(
        &mut self,
        now_millis: u64,
        event: ControllerEvent,
        effects: &mut Vec<ControllerEffect>,
    ) {
        match event {
            ControllerEvent::LeadershipChanged(Leadership::Leader) => {
                self.leading_since_millis.get_or_insert(now_millis);
            }
            ControllerEvent::LeadershipChanged(Leadership::Follower) => {
                // The outcomes of the proposals no longer matter to this node: another node leads
                // now.
                self.leading_since_millis = None;
                self.proposed_at_millis.clear();
                self.under_replicated_since_millis.clear();
                self.archive_awaited_since_millis.clear();
                self.fully_replicated_since_millis = None;
                self.voters_proposed_at_millis = None;
            }
            ControllerEvent::Committed(placement) => {
                if placement.revision >= self.placement.revision {
                    self.placement = placement;
                }
            }
            ControllerEvent::Report(report) => self.record_report(now_millis, report),
            ControllerEvent::ConnectionLost(node) => {
                if let Some(report) = self.reports.get_mut(&node) {
                    report.connection_is_lost = true;
                }
            }
            ControllerEvent::ProposalCompleted(shard) => {
                self.proposed_at_millis.remove(&shard);
            }
            ControllerEvent::Voters(voters) => {
                self.voters = voters;
                self.voters_proposed_at_millis = None;
            }
            ControllerEvent::Tick => {
                let was_paused = now_millis.saturating_sub(self.last_tick_millis)
                    >= self.settings.own_pause_millis;
                self.last_tick_millis = now_millis;
                if was_paused {
                    self.receiving_since_millis = Some(now_millis);
                    let leading = self.leading_since_millis.as_mut();
                    leading.into_iter().for_each(|since| *since = now_millis);
                }
                if let Some(since) = self.leading_since_millis {
                    self.decide(now_millis, since, effects);
                }
            }
        }
    }

    fn record_report(&mut self, now_millis: u64, report: NodeStatusReport) {
        let previous = self
            .reports
            .get(&report.node)
            .filter(|last_node_report| last_node_report.report.process_run == report.process_run);
        let writable_at_millis = match (report.health, previous) {
            (NodeHealth::Writable | NodeHealth::WrongClock | NodeHealth::Stopping, _)
            | (NodeHealth::NotWritable, None) => now_millis,
            (NodeHealth::NotWritable, Some(last_node_report)) => {
                last_node_report.writable_at_millis
            }
        };
        let first_report_millis =
            previous.map_or(now_millis, |last_node_report| last_node_report.first_report_millis);
        let last_node_report = LastNodeReport {
            reported_at_millis: now_millis,
            first_report_millis,
            writable_at_millis,
            connection_is_lost: false,
            report,
        };
        self.reports.insert(last_node_report.report.node, last_node_report);
    }

    /// The earliest time from which the controller counts how long a node is silent or unable to
    /// write. A leader that is new, or was paused, first has to receive reports.
    fn unavailability_start_millis(&self, leading_since_millis: u64) -> u64 {
        let settings = &self.settings;
        let counted_before_leading =
            settings.lost_after_millis.saturating_sub(settings.first_report_millis);
        let receiving_since_millis = self.receiving_since_millis.unwrap_or(leading_since_millis);
        leading_since_millis.saturating_sub(counted_before_leading).max(receiving_since_millis)
    }

    /// How long a process run of a node was silent or unable to write. Only the time after the
    /// given start counts.
    fn unavailable_millis(
        &self,
        now_millis: u64,
        unavailability_start_millis: u64,
        node: NodeId,
        process_run: ProcessRunId,
    ) -> u64 {
        let last_writable_millis = match self.reports.get(&node) {
            Some(report) if report.report.process_run == process_run => report.writable_at_millis,
            // Another process run has reported since, so this one had ended by then.
            Some(report) => report.first_report_millis,
            None => 0,
        };
        now_millis.saturating_sub(last_writable_millis.max(unavailability_start_millis))
    }

    /// How long a node may be silent or unable to write before it counts as lost.
    fn lost_after_millis(&self, node: NodeId) -> u64 {
        let report = self.reports.get(&node);
        if report.is_some_and(|report| report.connection_is_lost) {
            self.settings.disconnected_lost_after_millis
        } else {
            self.settings.lost_after_millis
        }
    }

    /// Whether a node can take part now: it reported recently, can write, and has registered its
    /// present process run.
    fn is_healthy(&self, now_millis: u64, node: NodeId) -> bool {
        let Some(report) = self.reports.get(&node) else {
            return false;
        };
        let registered = self
            .placement
            .nodes
            .get(&node)
            .is_some_and(|member| member.process_run == report.report.process_run);
        registered
            && matches!(report.report.health, NodeHealth::Writable | NodeHealth::WrongClock)
            && now_millis.saturating_sub(report.reported_at_millis) < self.lost_after_millis(node)
    }

    /// Whether this process run of a node reported that it is about to stop.
    fn is_stopping(&self, node: NodeId, process_run: ProcessRunId) -> bool {
        let report = self.reports.get(&node);
        report.is_some_and(|report| {
            report.report.process_run == process_run && report.report.health == NodeHealth::Stopping
        })
    }

    /// Whether a node reported that its clock is wrong. It cannot assign write times then.
    fn has_wrong_clock(&self, node: NodeId) -> bool {
        let report = self.reports.get(&node);
        report.is_some_and(|report| report.report.health == NodeHealth::WrongClock)
    }

    fn reports_that_it_cannot_write(&self, node: NodeId) -> bool {
        self.reports
            .get(&node)
            .is_some_and(|report| report.report.health == NodeHealth::NotWritable)
    }

    fn is_loading(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.report.is_loading)
    }

    /// Whether a node's disk has space for a shard of which it has no data.
    fn has_disk_space(&self, node: NodeId) -> bool {
        self.disk_space(node) == DiskSpace::Enough
    }

    fn disk_space(&self, node: NodeId) -> DiskSpace {
        let report = self.reports.get(&node);
        report.map_or(DiskSpace::Enough, |report| report.report.disk_space)
    }

    /// Whether a replica's data of a shard is damaged and must not be used.
    fn is_damaged(&self, replica: ReplicaId, shard: ShardId) -> bool {
        let report = self.reports.get(&replica.node);
        report.is_some_and(|report| report.report.damaged.contains(&shard))
    }

    fn log_end(&self, replica: ReplicaId, shard: ShardId) -> ReplicaLogEnd {
        let report = self.reports.get(&replica.node);
        report.and_then(|report| report.report.logs.get(&shard)).copied().unwrap_or_default()
    }
}
