//! Which nodes of the region answer this node's own calls. Pure.
//!
//! Gossip cannot tell that. Heartbeats also arrive through third nodes, and from nodes that receive
//! nothing from this one.

use proto::id::{NodeId, ProcessRunId};
use raft::placement::{Placement, RegisteredNode};
use std::collections::{BTreeMap, BTreeSet};

/// A node is unreachable once all calls have failed for this long. A restart of a connection or a
/// busy moment takes less.
const UNREACHABLE_AFTER_MICROS: u64 = 4_000_000;

/// How a call to another node ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReachabilityOutcome {
    Answer,
    /// The node's machine refused the connection, so its process does not run.
    Refusal,
    /// Nothing came back. The node, its machine or the network may have failed.
    Silence,
}

/// The nodes whose last call failed.
#[derive(Debug, Clone, Default)]
pub struct ReachabilityMap(BTreeMap<NodeId, ProbeFailures>);

/// The consecutive failed calls to one process.
#[derive(Debug, Clone, Copy)]
struct ProbeFailures {
    process_run: ProcessRunId,
    first_micros: u64,
    last_micros: u64,
    last_outcome: ReachabilityOutcome,
}

impl ReachabilityMap {
    /// Records how a call to a member ended.
    pub fn record(
        &mut self,
        member: &RegisteredNode,
        outcome: ReachabilityOutcome,
        now_micros: u64,
    ) {
        let earlier = self.0.remove(&member.node);
        if outcome == ReachabilityOutcome::Answer {
            return;
        }
        let earlier = earlier.filter(|failures| failures.process_run == member.process_run);
        let failures = ProbeFailures {
            process_run: member.process_run,
            first_micros: earlier.map_or(now_micros, |failures| failures.first_micros),
            last_micros: now_micros,
            last_outcome: outcome,
        };
        self.0.insert(member.node, failures);
    }

    /// Forgets the nodes that are no longer members.
    pub fn retain_members(&mut self, placement: &Placement) {
        self.0.retain(|node, _| placement.nodes.contains_key(node));
    }

    /// The members that have not answered for some seconds.
    pub fn unreachable_nodes(&self, placement: &Placement) -> BTreeSet<NodeId> {
        placement
            .nodes
            .values()
            .filter(|member| self.lasting_failure(member).is_some())
            .map(|member| member.node)
            .collect()
    }

    /// Whether the region may be continuing without the node `me`: it reaches no other node that
    /// stores rows or may vote. That is ruled out if all of them are known to have stopped.
    pub fn is_cut_off(&self, placement: &Placement, me: NodeId) -> bool {
        let peers = || {
            placement
                .nodes
                .values()
                .filter(|member| member.node != me)
                .filter(|member| member.store.is_some() || member.can_vote)
                .map(|member| self.lasting_failure(member))
        };
        peers().all(|failure| failure.is_some())
            && peers().any(|failure| failure == Some(ReachabilityOutcome::Silence))
    }

    /// The last outcome of a member that is unreachable. Failures of an earlier process do not count.
    fn lasting_failure(&self, member: &RegisteredNode) -> Option<ReachabilityOutcome> {
        let failures = self.0.get(&member.node)?;
        let failed_for_micros = failures.last_micros.saturating_sub(failures.first_micros);
        let is_lasting = failures.process_run == member.process_run
            && failed_for_micros >= UNREACHABLE_AFTER_MICROS;
        is_lasting.then_some(failures.last_outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::{ReachabilityOutcome::*, *};
    use proto::id::StoreId;
    use raft::placement::state::NodeAddresses;
    use std::sync::Arc;

    const ME: NodeId = NodeId(1);
    /// This node has only the role gateway.
    const GATEWAY: u64 = 9;

    fn member(number: u64) -> RegisteredNode {
        RegisteredNode {
            node: NodeId(number),
            name: format!("eu-{number}"),
            process_run: ProcessRunId(1),
            store: (number != GATEWAY).then_some(StoreId(number)),
            zone: "a".into(),
            reference_store: None,
            can_vote: number != GATEWAY,
            is_gateway: true,
            addresses: NodeAddresses::default(),
            draining: false,
            fewer_copies: false,
        }
    }

    fn region(numbers: &[u64]) -> Placement {
        let entry = |number: &u64| (NodeId(*number), Arc::new(member(*number)));
        Placement { nodes: numbers.iter().map(entry).collect(), ..Placement::default() }
    }

    #[test]
    fn node_is_unreachable_while_calls_to_its_current_process_keep_failing() {
        let mut placement = region(&[1, 2]);
        let mut map = ReachabilityMap::default();
        let mut count_after = |outcome, second: u64| {
            map.record(&member(2), outcome, second * 1_000_000);
            map.unreachable_nodes(&placement).len()
        };
        assert_eq!(count_after(Silence, 10), 0);
        assert_eq!(count_after(Silence, 13), 0);
        assert_eq!(count_after(Refusal, 14), 1);
        assert_eq!(count_after(Answer, 15), 0);
        assert_eq!(count_after(Silence, 20), 0);
        assert_eq!(count_after(Silence, 25), 1);
        Arc::make_mut(placement.nodes.get_mut(&NodeId(2)).unwrap()).process_run = ProcessRunId(2);
        assert!(map.unreachable_nodes(&placement).is_empty());
    }

    /// `others` has the lasting outcome of the calls to each other member.
    fn is_cut_off(others: &[(u64, ReachabilityOutcome)]) -> bool {
        let mut map = ReachabilityMap::default();
        let mut numbers = vec![ME.0];
        for (number, outcome) in others {
            numbers.push(*number);
            map.record(&member(*number), *outcome, 0);
            map.record(&member(*number), *outcome, UNREACHABLE_AFTER_MICROS);
        }
        map.is_cut_off(&region(&numbers), ME)
    }

    #[test]
    fn node_is_cut_off_if_it_reaches_no_peer_and_one_may_still_run() {
        assert!(is_cut_off(&[(2, Silence), (3, Silence)]));
        assert!(is_cut_off(&[(2, Silence), (3, Refusal)]));
        assert!(is_cut_off(&[(2, Silence), (GATEWAY, Answer)]));
        assert!(!is_cut_off(&[(2, Silence), (3, Answer)]));
    }

    #[test]
    fn single_node_and_last_survivor_are_not_cut_off() {
        assert!(!is_cut_off(&[]));
        assert!(!is_cut_off(&[(GATEWAY, Silence)]));
        assert!(!is_cut_off(&[(2, Refusal), (3, Refusal)]));
    }
}
