//! Forgets the members that will not return, on the leader of their region: gateways that have gone
//! silent, and nodes whose successors have started with an empty data directory.

use super::gossip::liveness::Liveness;
use crate::node::Node;
use anyhow::bail;
use metadata::group::MetadataGroup;
use proto::format::ClusterFormat;
use raft::placement::{Placement, PlacementCommand, PlacementOutcome, RegisteredNode};
use registry::Registry;
use runtime::{wait_for_next_period, workers::record_error};
use shards::shard::CopyExpiry;
use std::{sync::Arc, time::Duration};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A gateway that is silent for this long is dropped. If it still runs, it registers again.
const GATEWAY_EXPIRY: Duration = Duration::from_secs(30);

/// A node that stores rows or may vote is removed only if it has been silent for this long. Gossip needs
/// a few seconds to hear from a node for the first time.
const MIN_SILENCE: Duration = Duration::from_secs(5);

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs for as long as the node does.
pub async fn run((node, liveness): (Arc<Node>, Liveness)) {
    loop {
        node.regional.wait_until_leader().await;
        let placement = node.regional.latest();
        for member in placement.nodes.values() {
            let (command, reason) = if member.is_stateless() {
                let is_due = silence(&node, &liveness, member) >= gateway_expiry(&node, member);
                (
                    is_due.then(|| deregistration(member, &node.global.group().latest())),
                    "the gateway is silent",
                )
            } else {
                let is_due = find_successors(&placement, member)
                    .any(|successor| liveness.is_alive(successor.node))
                    && is_dispensable(&node, &liveness, member);
                let command = PlacementCommand::Remove { node: member.node };
                (is_due.then_some(command), "a new node has taken its name and its address")
            };
            let Some(command) = command else { continue };
            match propose(&node.regional, &command).await {
                Ok(()) => {
                    tracing::info!(node = member.name, id = %member.node, reason, "a node has left the region");
                }
                Err(error) => record_error(error),
            }
        }
        wait_for_next_period(CHECK_INTERVAL).await;
    }
}

/// No erasure waits for a forgotten gateway, so its copies of rows must have expired by then.
fn gateway_expiry(node: &Node, gateway: &RegisteredNode) -> Duration {
    if gateway.reference_store.is_none() {
        return GATEWAY_EXPIRY;
    }
    GATEWAY_EXPIRY.max(CopyExpiry::max_silence(node.store.settings().erase_within) + MIN_SILENCE)
}

/// The command that drops a gateway. In a secure cluster, its certificate is refused unless it returns.
pub fn deregistration(member: &RegisteredNode, registry: &Registry) -> PlacementCommand {
    let RegisteredNode { node, process_run, .. } = *member;
    if registry.access.authority.is_some() && registry.format >= ClusterFormat::SAFE_DEFAULTS {
        return PlacementCommand::Depart { node, process_run };
    }
    PlacementCommand::Deregister { node, process_run }
}

/// Proposes a command, and fails unless it was carried out.
pub async fn propose(
    regional: &MetadataGroup<Placement>,
    command: &PlacementCommand,
) -> anyhow::Result<()> {
    match regional.propose(command, PROPOSE_TIMEOUT).await?.outcome {
        PlacementOutcome::Done { .. } => Ok(()),
        PlacementOutcome::Refused { refusal, .. } => bail!(refusal),
    }
}

/// The other members with the same name and address. Only one of them can run.
pub fn find_successors<'a>(
    placement: &'a Placement,
    member: &'a RegisteredNode,
) -> impl Iterator<Item = &'a Arc<RegisteredNode>> {
    placement.nodes.values().filter(|other| {
        other.node != member.node
            && other.name == member.name
            && other.addresses.peer == member.addresses.peer
    })
}

/// Whether a member is silent, and its disk could be of no use to anybody: it has no vote and no replica,
/// and all shards have their copies elsewhere.
pub fn is_dispensable(node: &Node, liveness: &Liveness, member: &RegisteredNode) -> bool {
    let placement = node.regional.latest();
    let copies = placement.policy.map_or(usize::MAX, |policy| policy.copies.into());
    let voters = [node.regional.voters(), node.global.group().voters()];
    silence(node, liveness, member) >= MIN_SILENCE
        && placement.shards_of(member.node).next().is_none()
        && placement.shards.values().all(|config| config.in_sync.len() >= copies)
        && voters.iter().all(|voters| !voters.is_empty() && !voters.contains_key(&member.node))
}

fn silence(node: &Node, liveness: &Liveness, member: &RegisteredNode) -> Duration {
    let silent =
        liveness.node(member.node).filter(|state| !state.is_alive && member.node != node.me().node);
    let since = silent.map(|state| state.alive_at_micros.unwrap_or(state.known_since_micros));
    let now = node.components.clock.now().monotonic_micros();
    Duration::from_micros(since.map_or(0, |since| now.saturating_sub(since)))
}
