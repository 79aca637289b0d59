//! Tests of placement: single rules, the controller's decisions, and a random model of a region.

mod balance;
mod controller;
mod drain;
mod model;
mod moves;
mod rules;
mod sources;

use super::state::{NodeAddresses, Placement, PlacementPolicy, RegisteredNode};
use super::{PlacementCommand, PlacementOutcome};
use proto::id::{NodeId, ProcessRunId, RegionId, ReplicaId, StoreId};

fn policy(shards: u16, copies: u8, min_in_sync: u8) -> PlacementPolicy {
    PlacementPolicy {
        region: RegionId(1),
        group_number: 1,
        shards,
        copies,
        min_in_sync,
        identified_by_process_run: false,
    }
}

fn registered_node(node: u64, store: u64, process_run: u64, zone: &str) -> RegisteredNode {
    RegisteredNode {
        node: NodeId(node),
        name: format!("n{node}"),
        process_run: ProcessRunId(process_run),
        store: Some(StoreId(store)),
        zone: zone.to_owned(),
        reference_store: None,
        can_vote: true,
        is_gateway: false,
        addresses: NodeAddresses::default(),
        draining: false,
        fewer_copies: false,
    }
}

fn replica(node: u64, store: u64) -> ReplicaId {
    ReplicaId { node: NodeId(node), store: StoreId(store), process_run: None }
}

/// A region with nodes 1.., stores 101.. and process runs 201.., each node in its own zone.
fn region(nodes: u64, policy: PlacementPolicy) -> Placement {
    let mut placement = Placement::default();
    apply_successfully(&mut placement, PlacementCommand::SetPolicy(policy));
    for node in 1..=nodes {
        apply_successfully(
            &mut placement,
            PlacementCommand::Register(registered_node(
                node,
                100 + node,
                200 + node,
                &format!("z{node}"),
            )),
        );
    }
    placement
}

fn apply_successfully(placement: &mut Placement, command: PlacementCommand) {
    let outcome = placement.apply(command);
    assert!(matches!(outcome, PlacementOutcome::Done { .. }), "{outcome:?}");
}
