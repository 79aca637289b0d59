//! The state of the other nodes according to gossip: whether they are alive, and the information
//! that they publish.
//!
//! It may be out of date, so correctness must not depend on it. Use it only to choose between
//! correct options, such as which replica to try first or which node to show as reachable.

use super::node_info::{NodeInfo, NodeUsage};
use proto::id::NodeId;
use registry::catalog::LastSwitch;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// How long a new member may take until its first heartbeat arrives. Until then it is joining and
/// not lost.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of one node according to gossip.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeLiveness {
    /// Whether heartbeats arrived recently.
    pub is_alive: bool,
    /// A counter that the node raises whenever it gossips.
    pub heartbeat: u64,
    /// Whether that counter has changed since the previous update of the liveness.
    pub has_new_heartbeat: bool,
    /// When the node was last alive, by this node's monotonic clock. `None` if it never was.
    pub alive_at_micros: Option<u64>,
    /// When this node first saw the other one, as a member or by its heartbeat.
    pub known_since_micros: u64,
    /// The latest information from the node.
    pub info: Arc<NodeInfo>,
}

/// The liveness of all nodes. Cheap to clone.
#[derive(Clone)]
pub struct Liveness(watch::Receiver<Arc<BTreeMap<NodeId, NodeLiveness>>>);

impl Liveness {
    pub(super) fn new(livenesses: watch::Receiver<Arc<BTreeMap<NodeId, NodeLiveness>>>) -> Self {
        Self(livenesses)
    }

    /// Whether a node is alive. An unknown node is not.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.0.borrow().get(&node).is_some_and(|liveness| liveness.is_alive)
    }

    /// Whether a member is so new to this node that its first heartbeat may still be on its way.
    pub fn is_joining(&self, node: NodeId, now_micros: u64) -> bool {
        let timeout_micros = JOIN_TIMEOUT.as_micros() as u64;
        self.0.borrow().get(&node).is_none_or(|liveness| {
            let known_for_micros = now_micros.saturating_sub(liveness.known_since_micros);
            liveness.alive_at_micros.is_none() && known_for_micros < timeout_micros
        })
    }

    /// The nodes that are alive and reported that their disks are nearly full.
    pub fn nearly_full_nodes(&self) -> BTreeSet<NodeId> {
        let livenesses = self.0.borrow();
        livenesses
            .iter()
            .filter(|(_, liveness)| liveness.is_alive && liveness.info.usage.is_nearly_full)
            .map(|(node, _)| *node)
            .collect()
    }

    /// The usage of the nodes that are alive, including this one.
    pub fn usages(&self) -> BTreeMap<NodeId, NodeUsage> {
        let livenesses = self.0.borrow();
        livenesses
            .iter()
            .filter(|(_, liveness)| liveness.is_alive)
            .map(|(node, liveness)| (*node, liveness.info.usage.clone()))
            .collect()
    }

    /// The largest [`NodeUsage::load_pause_percent`] of the nodes that are alive.
    pub fn longest_load_pause_percent(&self) -> u64 {
        let livenesses = self.0.borrow();
        let alive = livenesses.values().filter(|liveness| liveness.is_alive);
        alive.map(|liveness| liveness.info.usage.load_pause_percent).max().unwrap_or(0)
    }

    /// The newest [`NodeUsage::last_switch`] of the nodes that are alive.
    pub fn last_switch(&self) -> Option<LastSwitch> {
        let livenesses = self.0.borrow();
        let alive = livenesses.values().filter(|liveness| liveness.is_alive);
        alive.filter_map(|liveness| liveness.info.usage.last_switch).max()
    }

    /// Whether the last update has brought a new heartbeat of another node that stores rows and is
    /// alive. Gateways do not count, because two that were cut off together still hear each other.
    pub fn has_heard_of_stores(&self, own_node: NodeId) -> bool {
        let livenesses = self.0.borrow();
        let mut others = livenesses.iter().filter(|(node, _)| **node != own_node);
        others.any(|(_, liveness)| {
            liveness.is_alive && liveness.has_new_heartbeat && liveness.info.stores_rows()
        })
    }

    /// Waits for the next update. Returns false if gossip has stopped.
    pub async fn wait_for_change(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }

    /// The state of a node, if it is known.
    pub fn node(&self, node: NodeId) -> Option<NodeLiveness> {
        self.0.borrow().get(&node).cloned()
    }
}
