//! Measures the other regions: the round trip time, whether they answer, and which of their nodes
//! to call first.
//!
//! Every two seconds the node calls one node of each region and measures the round trip. It uses
//! the connections that lookups and writes use, so that these are open when they are needed.

use futures::future::join_all;
use parking_lot::Mutex;
use peer::{Mesh, ReadClock, TrafficClass};
use proto::{
    environment::Clock,
    id::{NodeId, RegionId},
};
use replication::failover::RegionRanking;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// If a node does not answer within this time, the next one is called.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// If this many nodes of a region fail in a row, the region counts as unreachable. A lookup or
/// write tries no more nodes either.
const NODES_TO_TRY: usize = 3;

/// The state of the other regions as this node measures it. Clones share it.
#[derive(Clone)]
pub struct OtherRegions {
    state: Arc<Mutex<OtherRegionsState>>,
    mesh: Arc<Mesh>,
    clock: Arc<dyn Clock>,
}

/// The kinds of calls to other regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CrossRegionCallKind {
    /// Reads rows.
    Lookup,
    /// Forwards a part of a write.
    Write,
}

#[derive(Default)]
struct OtherRegionsState {
    /// The number of successful calls.
    successes: BTreeMap<(RegionId, CrossRegionCallKind), u64>,
    ranking: RegionRanking,
    /// The nodes of each region; those that answered most recently come first.
    nodes: BTreeMap<RegionId, Vec<NodeId>>,
}

impl OtherRegions {
    /// Creates the state without any region.
    pub fn new(mesh: Arc<Mesh>, clock: Arc<dyn Clock>) -> Self {
        Self { state: Arc::default(), mesh, clock }
    }

    /// Sorts regions by the order in which to call them: the nearest first.
    pub fn nearest_first(&self, regions: &BTreeSet<RegionId>) -> Vec<RegionId> {
        if regions.is_empty() {
            return Vec::new();
        }
        self.state.lock().ranking.rank(regions)
    }

    /// The round trip time to a region; `None` while it does not answer.
    pub fn round_trip(&self, region: RegionId) -> Option<Duration> {
        self.state.lock().ranking.round_trip(region)
    }

    /// The nodes of a region to call, the one most likely to answer first.
    pub fn nodes_to_call(&self, region: RegionId) -> Vec<NodeId> {
        let state = self.state.lock();
        state.nodes.get(&region).into_iter().flatten().copied().take(NODES_TO_TRY).collect()
    }

    /// Counts a successful call to a region.
    pub fn record_success(&self, region: RegionId, kind: CrossRegionCallKind) {
        *self.state.lock().successes.entry((region, kind)).or_default() += 1;
    }

    /// The number of successful calls to a region.
    pub fn success_count(&self, region: RegionId, kind: CrossRegionCallKind) -> u64 {
        let state = self.state.lock();
        state.successes.get(&(region, kind)).copied().unwrap_or(0)
    }

    /// Moves a node that did not answer to the end of its region's list.
    pub fn record_node_failure(&self, region: RegionId, node: NodeId) {
        if let Some(nodes) = self.state.lock().nodes.get_mut(&region)
            && let Some(index) = nodes.iter().position(|other| *other == node)
        {
            nodes[index..].rotate_left(1);
        }
    }

    /// Records that no node of a region could be reached.
    pub fn mark_unreachable(&self, region: RegionId) {
        self.state.lock().ranking.record_timeout(region);
    }

    /// Sets the nodes of a region and their addresses.
    pub fn set_nodes(&self, region: RegionId, members: &BTreeMap<NodeId, String>) {
        for (node, address) in members {
            self.mesh.suggest_address(*node, address);
        }
        let mut state = self.state.lock();
        let nodes = state.nodes.entry(region).or_default();
        nodes.retain(|node| members.contains_key(node));
        let new: Vec<NodeId> =
            members.keys().filter(|node| !nodes.contains(node)).copied().collect();
        nodes.extend(new);
    }

    /// Measures each region once. `regions` has the peer addresses of their nodes.
    pub async fn measure_all(
        &self,
        regions: &BTreeMap<RegionId, BTreeMap<NodeId, String>>,
        round: usize,
    ) {
        for (region, members) in regions {
            self.set_nodes(*region, members);
        }
        {
            let mut state = self.state.lock();
            state.nodes.retain(|region, _| regions.contains_key(region));
            state.ranking.retain(|region| regions.contains_key(&region));
        }
        join_all(regions.keys().map(|region| self.measure(*region, round))).await;
    }

    /// Calls nodes of a region until one answers.
    async fn measure(&self, region: RegionId, round: usize) {
        for node in self.nodes_to_measure(region, round) {
            let started_at = self.clock.now().monotonic_micros();
            let has_answered = self
                .mesh
                .call_on(TrafficClass::Request, node, &ReadClock, CALL_TIMEOUT)
                .await
                .is_ok();
            let elapsed = self.clock.now().monotonic_micros().saturating_sub(started_at);
            let mut state = self.state.lock();
            if let Some(nodes) = state.nodes.get_mut(&region) {
                nodes.retain(|other| *other != node);
                let index = if has_answered { 0 } else { nodes.len() };
                nodes.insert(index, node);
            }
            if has_answered {
                state.ranking.record_round_trip(region, elapsed);
                return;
            }
        }
        self.mark_unreachable(region);
    }

    /// The nodes to call in one round. Each round begins with another node, so that failed nodes
    /// are noticed before a request needs them. The nodes that answered most recently follow.
    fn nodes_to_measure(&self, region: RegionId, round: usize) -> Vec<NodeId> {
        let state = self.state.lock();
        let nodes = state.nodes.get(&region).map_or(&[][..], Vec::as_slice);
        let Some(first) = round.checked_rem(nodes.len()).map(|index| nodes[index]) else {
            return Vec::new();
        };
        let others = nodes.iter().copied().filter(|node| *node != first);
        [first].into_iter().chain(others).take(NODES_TO_TRY).collect()
    }
}
