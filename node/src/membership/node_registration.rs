//! Registers this node in its region's placement, and passes the addresses of the region's nodes to
//! the mesh.

use super::cluster_join::find_groups_through_seeds;
use crate::{
    config::{NodeConfig, NodeRole},
    node::Node,
};
use metadata::group::MetadataGroup;
use peer::{LocalNode, Mesh, security::describe_second_process};
use proto::id::StoreId;
use raft::placement::{
    Placement, PlacementCommand, PlacementOutcome,
    command::PlacementError,
    state::{NodeAddresses, RegisteredNode},
};
use runtime::workers::record_error;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

const VOTER_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long one attempt to register waits for a quorum.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How often the registration is checked if the placement does not change.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the seeds are called while this node knows no peer of a metadata group.
const SEED_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// This node's entry in the region's placement.
pub fn own_member(settings: &NodeConfig, me: &LocalNode, store: StoreId) -> RegisteredNode {
    let has_role = |role| settings.node.roles.contains(&role);
    RegisteredNode {
        node: me.node,
        name: settings.node.name.clone(),
        process_run: me.process_run,
        store: has_role(NodeRole::Node).then_some(store),
        reference_store: has_role(NodeRole::Reference).then_some(store),
        zone: settings.node.zone.clone(),
        can_vote: has_role(NodeRole::Voter),
        is_gateway: has_role(NodeRole::Gateway),
        addresses: own_addresses(settings),
        draining: false,
        fewer_copies: false,
    }
}

pub fn own_addresses(settings: &NodeConfig) -> NodeAddresses {
    let listen = &settings.listen;
    let advertise = settings.advertise.clone();
    let advertised_or_listen = |advertised: Option<String>, listen: std::net::SocketAddr| {
        advertised.unwrap_or_else(|| listen.to_string())
    };
    NodeAddresses {
        grpc: settings.grpc_address(),
        http: advertised_or_listen(advertise.http, listen.http),
        peer: settings.peer_address(),
        link: advertised_or_listen(advertise.link, listen.link),
        gossip: advertised_or_listen(advertise.gossip, listen.gossip),
    }
}

/// Registers the node whenever the placement has no current entry for it. If the node's store was
/// retired, or another process has taken its place, the node has to stop; `failure` then receives
/// the reason.
pub async fn maintain_registration(
    regional: MetadataGroup<Placement>,
    own_node: RegisteredNode,
    me: LocalNode,
    failure: watch::Sender<Option<String>>,
) {
    let mut states = regional.watch();
    let mut was_registered = false;
    let process_runs = me.security.process_runs();
    loop {
        let placement = Arc::clone(&states.borrow_and_update());
        if is_current(&placement, &own_node) {
            was_registered = true;
            // Checks again after a change or after the interval.
            let _ = timeout(CHECK_INTERVAL, states.changed()).await;
            continue;
        }
        let registered = placement.nodes.get(&own_node.node);
        // The other process may have acknowledged writes that this one lacks.
        if let Some(other) = registered.filter(|member| member.process_run != own_node.process_run)
            && was_registered
            && process_runs.is_enforced()
        {
            let reason = format!("it has registered at {}", other.addresses.peer);
            failure.send_replace(Some(describe_second_process(own_node.node, &reason)));
            return;
        }
        let command = PlacementCommand::RegisterAfter {
            previous: registered.map(|registered| registered.process_run),
            node: own_node.clone(),
        };
        match regional.propose(&command, PROPOSE_TIMEOUT).await {
            Ok(applied) => match applied.outcome {
                PlacementOutcome::Done { .. } => {
                    let registered = states.wait_for(|placement| is_current(placement, &own_node));
                    if let Ok(Ok(_)) = timeout(PROPOSE_TIMEOUT, registered).await {
                        was_registered = true;
                        tracing::info!(node = %own_node.node, "this node is registered in its region");
                    }
                }
                PlacementOutcome::Refused {
                    refusal: refusal @ PlacementError::StoreRetired(_),
                    ..
                } => {
                    failure.send_replace(Some(refusal.to_string()));
                    return;
                }
                // The node stops once it has lost its votes, see `node_removal`.
                PlacementOutcome::Refused { refusal: PlacementError::NodeRemoved(_), .. } => return,
                PlacementOutcome::Refused { refusal, .. } => {
                    record_error(&refusal);
                    tracing::info!(%refusal, "the registration of this node was refused; retrying");
                    sleep(RETRY_INTERVAL).await;
                }
            },
            Err(error) => {
                record_error(&error);
                tracing::info!(%error, "this node could not be registered yet; retrying");
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Whether the placement has a current entry for the node. Operators control draining, so those
/// fields are ignored.
fn is_current(placement: &Placement, own_node: &RegisteredNode) -> bool {
    placement.nodes.get(&own_node.node).is_some_and(|registered| {
        let own_node = RegisteredNode {
            draining: registered.draining,
            fewer_copies: registered.fewer_copies,
            ..own_node.clone()
        };
        **registered == own_node
    })
}

/// Passes the addresses of the region's nodes to the mesh, and follows their changes.
pub async fn update_mesh_addresses(regional: MetadataGroup<Placement>, mesh: Arc<Mesh>) {
    let mut states = regional.watch();
    let me = mesh.local_node().node;
    loop {
        let placement = Arc::clone(&states.borrow_and_update());
        let mut preferred = BTreeMap::new();
        for member in placement.nodes.values().filter(|member| member.node != me) {
            let mut addresses = member.addresses.list_peer_addresses().into_iter();
            preferred.extend(addresses.next().map(|address| (member.node, address)));
            addresses.for_each(|address| mesh.suggest_address(member.node, &address));
        }
        mesh.set_addresses(preferred);
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// Tells the mesh which nodes vote.
pub async fn update_mesh_voters(node: Arc<Node>) {
    loop {
        let regional = node.regional.voters();
        let global = node.global.group().voters();
        // The mesh treats all nodes as voters if it knows none.
        let are_known = !regional.is_empty() && !global.is_empty();
        let voters = regional.into_keys().chain(global.into_keys());
        node.mesh.set_voters(voters.filter(|_| are_known).collect());
        runtime::wait_for_next_period(VOTER_CHECK_INTERVAL).await;
    }
}

/// Calls the seeds while this node knows no peer of a metadata group.
pub async fn run_group_discovery(node: Arc<Node>) {
    let global = node.global.group();
    let regional = &node.regional;
    loop {
        sleep(SEED_RETRY_INTERVAL).await;
        if global.is_reachable() && regional.is_reachable() {
            continue;
        }
        match find_groups_through_seeds(&node.settings, &node.components, node.me()).await {
            Ok(join_response) => {
                global.set_nodes_with_state(join_response.nodes_with_registry());
                global.update_info(join_response.global());
                regional.update_info(join_response.regional());
            }
            Err(reason) => {
                record_error(&reason);
                tracing::debug!(%reason, "no seed returned peers of the metadata groups");
            }
        }
    }
}
