//! The nodes that were removed from the cluster. Their certificates are still valid, so each
//! connection is checked against this set.

use proto::id::NodeId;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// Why a node is refused. The greater reason prevails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Removal {
    /// It is a gateway that has left. Its machine may join again under another id.
    Retired,
    /// An operator has removed it, so its machine must stay out.
    Permanent,
}

/// The removed nodes that this process knows of, which may include its own. The set only grows.
/// Clones share it.
#[derive(Debug, Clone, Default)]
pub struct RemovedNodeSet(watch::Sender<BTreeMap<NodeId, Removal>>);

impl RemovedNodeSet {
    /// Refuses the node from now on, and closes the connections that it has opened.
    pub fn insert(&self, node: NodeId, removal: Removal) {
        self.0.send_if_modified(|nodes| {
            let is_new = nodes.get(&node) < Some(&removal);
            if is_new {
                nodes.insert(node, removal);
            }
            is_new
        });
    }

    pub fn find(&self, node: NodeId) -> Option<Removal> {
        self.0.borrow().get(&node).copied()
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.find(node).is_some()
    }

    /// Waits until the set contains the node.
    pub async fn wait_for(&self, node: NodeId) -> Removal {
        let mut nodes = self.0.subscribe();
        let found = nodes.wait_for(|nodes| nodes.contains_key(&node)).await;
        found.expect("this set owns the sender")[&node]
    }
}
