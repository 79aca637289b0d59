//! Waits for the clocks of other nodes.

use crate::node::Node;
use std::time::Duration;
use tokio::time::sleep;

/// Waits until this node's clock shows a time, in milliseconds since 1970.
pub async fn wait_for_clock(node: &Node, millis: u64) {
    loop {
        let remaining = millis.saturating_sub(node.clock().now().wall_millis());
        if remaining == 0 {
            return;
        }
        sleep(Duration::from_millis(remaining)).await;
    }
}

/// Whether the cluster has one node, so that there is no other clock or replica to wait for.
pub fn is_only_node(node: &Node) -> bool {
    node.global.catalog().registry().regions.len() == 1 && node.regional.latest().nodes.len() == 1
}
