//! Reports the state of the cluster and carries out operators' commands.
//!
//! Each subject has a module with its handlers, which answer both clients and other nodes. `calls`
//! says which handler answers which call, and `start/admin_startup.rs` creates them.

pub mod access;
pub mod backfills;
pub mod backups;
pub mod calls;
pub mod cluster_backend;
pub mod definitions;
pub mod diagnostics;
pub mod erasures;
pub mod history;
pub mod lag;
pub mod members;
pub mod monitoring;
pub mod node_operations;
pub mod recovery;
pub mod regions;
pub mod replacements;
pub mod status;
pub mod streams;
pub mod switch_news;
#[cfg(test)]
pub(crate) mod test_fixtures;
pub mod training_plan;
pub mod upgrade;

use crate::node::Node;
use proto::id::NodeId;
use raft::placement::Placement;
use std::time::Duration;

/// How long a report waits for a node. A person waits for it, so a node that takes longer is shown as such.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The node's name; its id if it is not a member of this region.
pub(crate) fn node_name(node: NodeId, placement: &Placement) -> String {
    let member = placement.nodes.get(&node);
    member.map_or_else(|| node.to_string(), |member| member.name.clone())
}

fn own_name(node: &Node) -> String {
    node_name(node.region.node_id(), &node.region.placement())
}

/// Marks a dry run in the audit log.
const fn dry_run_suffix(dry_run: bool) -> &'static str {
    if dry_run { " (dry run)" } else { "" }
}
