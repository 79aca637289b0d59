//! The nodes that were removed from the cluster. Their certificates are still valid, so each
//! connection is checked against this set.

use proto::id::NodeId;
use std::collections::BTreeSet;
use tokio::sync::watch;

/// The removed nodes that this process knows of, which may include its own. The set only grows.
/// Clones share it.
#[derive(Debug, Clone, Default)]
pub struct RemovedNodeSet(watch::Sender<BTreeSet<NodeId>>);

impl RemovedNodeSet {
    /// Refuses the node from now on, and closes the connections that it has opened.
    pub fn insert(&self, node: NodeId) {
        self.0.send_if_modified(|nodes| nodes.insert(node));
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.0.borrow().contains(&node)
    }

    /// Waits until the set contains the node.
    pub async fn wait_for(&self, node: NodeId) {
        let mut nodes = self.0.subscribe();
        let found = nodes.wait_for(|nodes| nodes.contains(&node)).await;
        drop(found.expect("this set owns the sender"));
    }
}
