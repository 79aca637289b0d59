//! Calls administrative commands for several operations.

use super::OperationsRun;
use anyhow::{Context as _, Result};
use serde::Deserialize;
use test_harness::process::COMMAND_TIMEOUT;

/// A node in the output of `atoll node list`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct NodeListEntry {
    pub id: String,
    pub name: String,
    /// The state of the node, such as `drained`.
    pub state: String,
    /// The number of shards that have their primary on the node.
    pub primaries: u32,
    /// The number of shards that have a secondary on the node.
    pub secondaries: u32,
    /// Number of replicas on the node that are catching up.
    pub joining_replicas: u32,
}

impl NodeListEntry {
    /// The number of in-sync replicas on the node.
    pub const fn in_sync_replicas(&self) -> u32 {
        self.primaries + self.secondaries
    }
}

impl OperationsRun<'_> {
    /// Returns a running node other than `excluded`.
    pub(super) fn find_other_running_node(&self, excluded: usize) -> Result<usize> {
        let found = self.cluster.running_nodes().find(|index| *index != excluded);
        found.context("no other node is running")
    }

    /// Returns the nodes of the region, as the first running node that responds reports them.
    pub(super) fn list_nodes(&self) -> Result<Vec<NodeListEntry>> {
        let mut last_error = None;
        for index in self.cluster.running_nodes() {
            match self.cluster[index].run_json(&["node", "list"]) {
                Ok(lines) => {
                    let nodes = serde_json::from_value(lines.into());
                    return nodes.context("parse the output of atoll node list");
                }
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.context("no node is running")?)
    }

    /// Returns the output of `atoll status`, for error messages.
    pub(super) fn cluster_status(&self) -> String {
        let running_node = self.cluster.running_nodes().next();
        let output = running_node
            .and_then(|index| self.cluster[index].run(&["status"], COMMAND_TIMEOUT).ok());
        output.map_or_else(String::new, |output| output.stdout)
    }
}
