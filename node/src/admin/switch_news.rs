//! Delays the report of a finished replacement, build or undo until all nodes know of its switch.
//!
//! A node that has not heard of a switch serves the old rows as fresh. That is true until somebody
//! has been told that the new rows are served.

use crate::{endpoints::catalog_feed::CatalogFeed, node::Node};
use async_trait::async_trait;
use futures::future::join_all;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::id::{NodeId, Revision};
use registry::catalog::LastSwitch;
use serde::{Deserialize, Serialize};
use shards::shard::MAX_SILENCE;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Asks whether the callee knows a revision of the registry. It waits for a moment if it does not.
#[derive(Serialize, Deserialize)]
pub struct AwaitRevision(Revision);

impl Call for AwaitRevision {
    const NUMBER: u8 = 104;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = bool;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<AwaitRevision> for CatalogFeed {
    async fn call(
        &self,
        _: NodeId,
        AwaitRevision(revision): AwaitRevision,
    ) -> Result<bool, PeerHandlerError> {
        self.wait_for_revision(revision).await;
        Ok(self.current().revision() >= revision)
    }
}

impl Node {
    /// Waits until every node knows of the switch, or has been without news for so long that it reports
    /// the silence as staleness.
    pub(crate) async fn wait_until_switch_is_known(&self, switch: LastSwitch) {
        let age_millis = self.clock().now().wall_millis().saturating_sub(switch.at_millis);
        let longest_wait = MAX_SILENCE + self.global.catalog().max_offset();
        let wait = longest_wait.saturating_sub(Duration::from_millis(age_millis));
        if wait.is_zero() {
            return;
        }
        let deadline = Instant::now() + wait;
        let mut nodes: Vec<NodeId> = self.regional.latest().nodes.keys().copied().collect();
        nodes.retain(|node| *node != self.region.node_id());
        for region in self.region_directory.others() {
            nodes.extend(region.members.keys());
        }
        let request = AwaitRevision(switch.revision);
        let answers =
            join_all(nodes.iter().map(|node| self.mesh.call(*node, &request, wait))).await;
        if !answers.iter().all(|answer| matches!(answer, Ok(true))) {
            sleep_until(deadline).await;
        }
    }
}
