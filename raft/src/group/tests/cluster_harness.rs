//! A Raft cluster in one process: members can be disconnected from the network, and their disks can
//! lose power.

use crate::{
    group::{
        PeerAddress, PeerNetwork, RaftCallError, RaftGroup, RaftGroupConfig, RaftGroupId,
        RaftGroupStorage, RaftRequest, RaftTiming, applied::MemoryState, network::RaftCallFuture,
    },
    placement::{Placement, PlacementCommand, state::PlacementPolicy},
};
use parking_lot::Mutex;
use proto::id::{NodeId, RegionId};
use runtime::BlockingExecutor;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use store::disk::FaultDisk;

/// A long timeout. Time is simulated, so it costs nothing.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
struct RaftTestNetworkState {
    members: BTreeMap<NodeId, RaftGroup<Placement>>,
    disconnected: BTreeSet<NodeId>,
    /// The members that no entries, heartbeats or candidates reach.
    without_entries: BTreeSet<NodeId>,
    /// The members whose callers wait in vain, instead of getting an error.
    frozen: BTreeSet<NodeId>,
}

pub(super) struct RaftTestCluster {
    state: Arc<Mutex<RaftTestNetworkState>>,
    disks: BTreeMap<NodeId, FaultDisk>,
}

/// One member's connection to the others.
struct TestPeerNetwork {
    from: NodeId,
    state: Arc<Mutex<RaftTestNetworkState>>,
}

impl PeerNetwork for TestPeerNetwork {
    fn call(
        &self,
        target: NodeId,
        _: &PeerAddress,
        _: RaftGroupId,
        request: RaftRequest,
    ) -> RaftCallFuture {
        let from = self.from;
        let state = Arc::clone(&self.state);
        Box::pin(async move {
            let unreachable = || RaftCallError::Unreachable(target, "it is disconnected".into());
            tokio::time::sleep(Duration::from_millis(2)).await;
            if state.lock().frozen.contains(&target) {
                std::future::pending::<()>().await;
            }
            let member = {
                let state = state.lock();
                let is_disconnected =
                    state.disconnected.contains(&from) || state.disconnected.contains(&target);
                let is_dropped = state.without_entries.contains(&target)
                    && matches!(request, RaftRequest::Append(_) | RaftRequest::Vote(_));
                (!is_disconnected && !is_dropped)
                    .then(|| state.members.get(&target).cloned())
                    .flatten()
            };
            // Messages are encoded here too, so that the tests cover the encoding of all of them.
            let request = encode_and_decode(&request);
            let response = member.ok_or_else(unreachable)?.handle_request(request).await;
            tokio::time::sleep(Duration::from_millis(2)).await;
            if state.lock().disconnected.contains(&target) {
                return Err(RaftCallError::Failed(target, "it was disconnected".into()));
            }
            Ok(encode_and_decode(&response))
        })
    }
}

fn encode_and_decode<Message: Serialize + DeserializeOwned>(message: &Message) -> Message {
    let bytes = postcard::to_vec(message).expect("a message can be encoded");
    postcard::from_bytes(&bytes).expect("an encoded message can be decoded")
}

impl RaftTestCluster {
    pub(super) fn new(nodes: u64) -> Self {
        let disks = (1..=nodes).map(|node| (NodeId(node), FaultDisk::new(node))).collect();
        Self { state: Arc::default(), disks }
    }

    /// A node's connection to the others.
    pub(super) fn network(&self, from: NodeId) -> Arc<dyn PeerNetwork> {
        Arc::new(TestPeerNetwork { from, state: Arc::clone(&self.state) })
    }

    pub(super) fn peers(&self, nodes: &[u64]) -> BTreeMap<NodeId, PeerAddress> {
        let peer = |node: &u64| PeerAddress {
            address: format!("node-{node}:1"),
            location: format!("z{node}"),
        };
        nodes.iter().map(|node| (NodeId(*node), peer(node))).collect()
    }

    pub(super) async fn start(&self, node: u64) -> RaftGroup<Placement> {
        let node = NodeId(node);
        let storage = RaftGroupStorage {
            disk: Arc::new(self.disks[&node].clone()),
            directory: "raft".into(),
            applied: Box::new(MemoryState),
            blocking: BlockingExecutor::Inline,
        };
        let settings = RaftGroupConfig {
            first_segment_bytes: 0,
            timing: RaftTiming {
                heartbeat: Duration::from_millis(50),
                lease: Duration::from_millis(200),
                election: Duration::from_millis(500),
            },
            entries_per_snapshot: 50,
            retained_entries: 10,
            snapshot_piece_bytes: 100,
            segment_bytes: 32 << 10,
            is_only_voter_confirmed_by_node: false,
            is_disk_trusted: false,
        };
        let network = self.network(node);
        let group = RaftGroup::start(
            RaftGroupId::Global,
            node,
            Placement::apply,
            storage,
            settings,
            network,
        )
        .await
        .unwrap();
        self.state.lock().members.insert(node, group.clone());
        group
    }

    pub(super) async fn start_initialized(&self, nodes: &[u64]) -> Vec<RaftGroup<Placement>> {
        let mut groups = Vec::new();
        for node in nodes {
            groups.push(self.start(*node).await);
        }
        groups[0].initialize(self.peers(nodes)).await.unwrap();
        groups
    }

    pub(super) fn disconnect(&self, node: NodeId) {
        self.state.lock().disconnected.insert(node);
    }

    pub(super) fn drop_entries_for(&self, node: NodeId) {
        self.state.lock().without_entries.insert(node);
    }

    pub(super) fn deliver_entries_to(&self, node: NodeId) {
        self.state.lock().without_entries.remove(&node);
    }

    pub(super) fn disk(&self, node: NodeId) -> &FaultDisk {
        &self.disks[&node]
    }

    pub(super) fn freeze(&self, node: NodeId) {
        self.disconnect(node);
        self.state.lock().frozen.insert(node);
    }

    pub(super) fn reconnect_all(&self) {
        self.state.lock().disconnected.clear();
    }

    /// Simulates a power loss: the member stops, and its disk loses everything that was not synced.
    pub(super) async fn crash(&self, node: NodeId) {
        let group = self.state.lock().members.remove(&node);
        self.disks[&node].crash();
        if let Some(group) = group {
            group.stop().await;
        }
    }
}

/// A command whose number can be derived from the resulting state.
pub(super) fn command(number: u64) -> PlacementCommand {
    PlacementCommand::SetPolicy(PlacementPolicy {
        region: RegionId(1),
        group_number: 1,
        shards: 8,
        copies: u8::try_from(number % 200 + 1).unwrap(),
        min_in_sync: 1,
        identified_by_process_run: false,
    })
}

/// Waits until all members have applied the same entries, and returns the last index.
pub(super) async fn wait_until_equal(groups: &[RaftGroup<Placement>]) -> u64 {
    let index = groups.iter().map(|group| group.committed_state().index()).max().unwrap();
    for group in groups {
        let caught_up =
            group.wait_for_status(TIMEOUT, |status| status.applied_index >= index).await;
        assert!(caught_up.is_some(), "{:?} does not reach {index}", group.status());
    }
    let states: Vec<_> = groups.iter().map(|group| group.committed_state().state).collect();
    assert!(states.iter().all(|state| *state == states[0]), "states differ");
    index
}

pub(super) async fn wait_for_leader(groups: &[RaftGroup<Placement>]) -> RaftGroup<Placement> {
    let leader_status = groups[0]
        .wait_for_status(TIMEOUT, |status| status.leader.is_some())
        .await
        .expect("a member becomes leader");
    groups
        .iter()
        .find(|group| Some(group.status().node) == leader_status.leader)
        .expect("the leader is one of these members")
        .clone()
}
