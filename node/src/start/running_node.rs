//! A running node, and how it stops.

use crate::{
    kubernetes::stateful_set::StatefulSet,
    membership::{departures, enrollment::GatewayRetirement, safe_stop::SafeStop},
    start::give_up_secrets,
    start_error::{GatewayRetiredError, NodeRemovedError},
    storage::NodeStorage,
};
use futures::future::join;
use gateway::Readiness;
use history::RegionHistory;
use metadata::MetadataGroups;
use peer::security::{Removal, RemovedNodeSet};
use raft::placement::RegisteredNode;
use runtime::workers::{STOP_TIMEOUT, Workers};
use shards::shard::LogThreadEvent;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::timeout,
};

/// How long a stop waits until other nodes are primaries of this node's shards. This covers a few
/// rounds of the controller and the group's log, including an election.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it then waits until the other nodes know the new primaries. Nodes that are down never
/// respond.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a stop waits until other nodes lead the metadata groups. Their voters accept another
/// leader after the lease of the present one.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stop waits until the regional group has accepted the logged lookups.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a node has to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeFailure {
    /// An operator removed the node. [`RunningNode::stop`] deletes its secrets.
    #[error(transparent)]
    Removed(NodeRemovedError),
    #[error("{0}")]
    Fault(String),
}

/// A running node.
pub struct RunningNode {
    /// The address of the gRPC listener.
    pub grpc: SocketAddr,
    /// The address of the HTTP listener.
    pub http: SocketAddr,
    pub(crate) readiness: watch::Receiver<Readiness>,
    pub(crate) shard_events: mpsc::Sender<LogThreadEvent>,
    /// Receives a value when the shard driver has ended: the error, if there was one.
    pub(crate) shards_end: watch::Receiver<Option<Option<String>>>,
    /// Receives a reason if the node must stop because its registration was refused for good.
    pub(crate) registration_failure: watch::Receiver<Option<String>>,
    pub(crate) is_stopping: watch::Sender<bool>,
    /// The node as it has registered.
    pub(crate) member: RegisteredNode,
    pub(crate) retirement: Option<Box<GatewayRetirement>>,
    pub(crate) stop_within: Duration,
    pub(crate) safe_stop: SafeStop,
    pub(crate) stateful_set: Option<StatefulSet>,
    pub(crate) removed_nodes: RemovedNodeSet,
    pub(crate) history: Arc<RegionHistory>,
    pub(crate) workers: Workers,
    pub(crate) groups: MetadataGroups,
    pub(crate) storage: Arc<dyn NodeStorage>,
}

impl RunningNode {
    /// Why the node is not ready for traffic; `None` if it is.
    pub fn not_ready_reason(&self) -> Option<String> {
        match &*self.readiness.borrow() {
            Readiness::Ready | Readiness::CatchingUp(_) => None,
            Readiness::NotReady(reason) => Some(reason.clone()),
        }
    }

    /// Waits until the node has to stop, and returns the reason.
    pub async fn wait_for_failure(&mut self) -> NodeFailure {
        let removed_nodes = self.removed_nodes.clone();
        let node = self.member.node;
        tokio::select! {
            biased;
            removal = removed_nodes.wait_for(node) => match removal {
                Removal::Permanent => NodeFailure::Removed(NodeRemovedError(node)),
                // As a fault, it makes a supervisor start the gateway again.
                Removal::Retired => NodeFailure::Fault(GatewayRetiredError(node).to_string()),
            },
            reason = self.wait_for_fault() => NodeFailure::Fault(reason),
        }
    }

    async fn wait_for_fault(&mut self) -> String {
        let shards_failure = async {
            let end = self.shards_end.wait_for(Option::is_some).await;
            end.ok()
                .and_then(|end| end.clone().flatten())
                .unwrap_or_else(|| "the shards stopped unexpectedly".into())
        };
        let registration_failure = async {
            match self.registration_failure.wait_for(Option::is_some).await {
                Ok(reason) => reason.clone().unwrap_or_default(),
                // The sender is dropped when the node's tasks stop.
                Err(_) => std::future::pending().await,
            }
        };
        // `wait_for_failure` wakes up with each change of its group. In a task, that does not wake
        // the main thread.
        let mut group_failures = JoinSet::new();
        let global = self.groups.global.clone();
        let regional = self.groups.regional.clone();
        group_failures
            .spawn(async move { format!("the global group: {}", global.wait_for_failure().await) });
        group_failures.spawn(async move {
            format!("the regional group: {}", regional.wait_for_failure().await)
        });
        tokio::select! {
            error = shards_failure => error,
            error = registration_failure => error,
            Some(Ok(error)) = group_failures.join_next() => error,
        }
    }

    /// Keeps serving until the region can do without this node, for at most `node.stop_within`. A pod
    /// that its `StatefulSet` no longer wants is drained first.
    pub async fn wait_until_dispensable(&self) {
        // If all nodes of the region are stopping, its group has no quorum by the time of `stop`.
        warn_of_lost_lookups(self.history.archive_lookups(LOOKUPS_TIMEOUT).await);
        let wait = async {
            match &self.stateful_set {
                Some(set) => set.prepare_stop(&self.member, &self.groups, &self.safe_stop).await,
                None => self.safe_stop.wait_until_safe().await,
            }
        };
        if !self.stop_within.is_zero() && timeout(self.stop_within, wait).await.is_err() {
            tracing::warn!(
                "the region still needs this node after node.stop_within; it stops anyway"
            );
        }
        self.safe_stop.mark_as_leaving();
    }

    /// Hands over this node's shards to other primaries, and then the metadata groups that it leads
    /// to other leaders, so that nothing waits until the other nodes detect that this one has
    /// stopped. Calls are served meanwhile. Gives up after a while, as there may be no other node
    /// to take over.
    pub async fn hand_over(&self) {
        self.hand_over_shards().await;
        let MetadataGroups { global, regional, .. } = &self.groups;
        let leaderships =
            join(regional.transfer_leadership(|_| true), global.transfer_leadership(|_| true));
        if timeout(LEADERSHIP_TIMEOUT, leaderships).await.is_err() {
            tracing::warn!("no other node leads this node's metadata groups yet; it stops anyway");
        }
    }

    async fn hand_over_shards(&self) {
        self.is_stopping.send_replace(true);
        let me = self.member.node;
        let mut placements = self.groups.regional.watch();
        let handed_over =
            placements.wait_for(|placement| placement.shards_to_hand_over(me).next().is_none());
        match timeout(HAND_OVER_TIMEOUT, handed_over).await {
            Ok(_) => {
                tracing::info!(
                    "other nodes are primaries of all shards of this node; it stops now"
                );
            }
            Err(_) => tracing::warn!(
                "some shards of this node have no other primary yet; it stops anyway"
            ),
        }
        // If this node leads the placement group, the other nodes learn about its last commits with
        // the next heartbeat.
        let placement = self.groups.regional.latest();
        let others = placement.nodes.keys().filter(|node| **node != me).copied().collect();
        let notified =
            self.groups.regional.wait_until_received_by(others, placement.revision, NOTIFY_TIMEOUT);
        notified.await;
    }

    /// Stops as a crash would, for simulations in which the process continues: nothing more is
    /// written, and no other node is notified. The caller must have stopped the node's tasks
    /// together with their runtime.
    pub async fn simulate_crash(self) {
        let (reply, _) = oneshot::channel();
        // The shards have their own thread, which holds the disk and the ports for other regions.
        let _ = self.shard_events.send(LogThreadEvent::Stop(reply)).await;
        let mut shards_end = self.shards_end.clone();
        let _ = timeout(STOP_TIMEOUT, shards_end.wait_for(Option::is_some)).await;
    }

    /// Stops the node: accepts no new calls, completes and syncs the running ones, and closes the
    /// files.
    pub async fn stop(mut self) {
        self.workers.stop_servers().await;
        warn_of_lost_lookups(self.history.archive_last_lookups(LOOKUPS_TIMEOUT).await);
        self.workers.stop().await;
        if self.member.is_stateless() && *self.is_stopping.borrow() {
            // If this fails, the region's leader drops the gateway after a while.
            let command = departures::deregistration(&self.member, &self.groups.global.latest());
            if let Err(error) = departures::propose(&self.groups.regional, &command).await {
                tracing::info!(%error, "this gateway could not leave its region");
            } else if let Some(retirement) = &self.retirement
                && let Err(error) = retirement.run(&self.groups.global, &*self.storage).await
            {
                tracing::warn!(id = %self.member.node, %error, "the certificate of this gateway may still be valid");
            }
        }
        let (reply, stopped) = oneshot::channel();
        let stop = LogThreadEvent::Stop(reply);
        if self.shard_events.send(stop).await.is_ok() {
            // A disk that hangs must not block the process. Writes that it did not sync were not
            // acknowledged.
            let _ = timeout(STOP_TIMEOUT, stopped).await;
        }
        let mut shards_end = self.shards_end.clone();
        let _ = timeout(STOP_TIMEOUT, shards_end.wait_for(Option::is_some)).await;
        self.groups.regional.stop().await;
        self.groups.global.stop().await;
        // No task can write a secret any more.
        if let Some(removal) = self.removed_nodes.find(self.member.node)
            && let Err(error) = give_up_secrets(&*self.storage, removal)
        {
            tracing::error!(%error, "this node was removed but could not delete its secrets; delete its data directory");
        }
        drop(self.storage);
    }
}

fn warn_of_lost_lookups(archived: anyhow::Result<()>) {
    if let Err(error) = archived {
        tracing::warn!("this node may lose its last logged lookups: {error:#}");
    }
}
