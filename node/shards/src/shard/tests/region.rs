//! Replaces the regional Raft group: has one shard configuration, which changes by compare-and-set
//! and is sent to all nodes.

use super::node::SHARD;
use crate::{
    maintenance::corruption_repair::InSyncPeers,
    shard::{LogThreadEvent, ShardProposal},
};
use parking_lot::Mutex;
use proto::id::{Epoch, Incarnation, NodeId, ProcessRunId, ReplicaId, Revision};
use replication::{ConfigProposal, FencingToken, PrimaryId, ReplicaSetConfig};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::mpsc;

struct State {
    configuration: ReplicaSetConfig,
    member_ids: Vec<ReplicaId>,
    subscribers: BTreeMap<NodeId, mpsc::Sender<LogThreadEvent>>,
}

/// The simulated group; see the module. Clones share the same state.
#[derive(Clone)]
pub struct TestRegionalGroup(Arc<Mutex<State>>);

impl TestRegionalGroup {
    /// Creates a shard with the replicas `in_sync`, of which the first is the primary.
    pub fn new(in_sync: &[ReplicaId], process_run: ProcessRunId) -> Self {
        let fence = FencingToken { incarnation: Incarnation(1), epoch: Epoch(1) };
        let configuration = ReplicaSetConfig {
            committed: proto::id::Position(0),
            fence,
            revision: Revision(1),
            primary: PrimaryId { node: in_sync[0].node, process_run },
            in_sync: in_sync.to_vec(),
            min_in_sync: 1,
            replication_factor: 2,
            joining: Vec::new(),
            read_replicas: Vec::new(),
        };
        Self(Arc::new(Mutex::new(State {
            configuration,
            member_ids: in_sync.to_vec(),
            subscribers: BTreeMap::new(),
        })))
    }

    pub fn configuration(&self) -> ReplicaSetConfig {
        self.0.lock().configuration.clone()
    }

    /// Returns a function that lists the current in-sync nodes except one.
    pub fn in_sync_peers_of(&self, own_node: NodeId) -> InSyncPeers {
        let region = self.clone();
        Arc::new(move |_| {
            region
                .configuration()
                .in_sync
                .into_iter()
                .map(|member| member.node)
                .filter(|node| *node != own_node)
                .collect()
        })
    }

    /// Sends the configuration to `node`, now and after each change.
    pub async fn subscribe(&self, node: NodeId, event_sender: mpsc::Sender<LogThreadEvent>) {
        let configuration = {
            let mut state = self.0.lock();
            state.subscribers.insert(node, event_sender.clone());
            state.configuration.clone()
        };
        send_configuration(&event_sender, configuration).await;
    }

    /// Sets the replicas of the shard. Those that are not in sync start to join.
    pub async fn set_replicas(&self, member_ids: &[ReplicaId]) {
        self.change(|state| {
            state.member_ids = member_ids.to_vec();
            true
        })
        .await;
    }

    /// Removes a replica from the shard.
    pub async fn remove(&self, removed_member: ReplicaId) {
        self.change(|state| {
            state.member_ids.retain(|member| *member != removed_member);
            state.configuration.in_sync.retain(|member| *member != removed_member);
            state.configuration.fence.epoch.0 += 1;
            true
        })
        .await;
    }

    /// Accepts the loss of all other replicas: `survivor` continues alone, in the next incarnation.
    pub async fn accept_loss(&self, survivor: ReplicaId, process_run: ProcessRunId) {
        self.accept_loss_among(&[survivor], process_run).await;
    }

    /// The same with several replicas: the first one continues, and the others join it.
    pub async fn accept_loss_among(&self, member_ids: &[ReplicaId], process_run: ProcessRunId) {
        let survivor = member_ids[0];
        self.change(|state| {
            let configuration = &mut state.configuration;
            configuration.fence.incarnation.0 += 1;
            configuration.fence.epoch.0 += 1;
            configuration.primary = PrimaryId { node: survivor.node, process_run };
            configuration.in_sync = vec![survivor];
            state.member_ids = member_ids.to_vec();
            true
        })
        .await;
    }

    /// Makes an in-sync replica the primary.
    pub async fn promote(&self, primary: PrimaryId) {
        self.change(|state| {
            state.configuration.primary = primary;
            state.configuration.fence.epoch.0 += 1;
            true
        })
        .await;
    }

    /// Applies the proposals of primaries.
    pub async fn apply_proposals(self, mut proposals: mpsc::UnboundedReceiver<ShardProposal>) {
        while let Some(ShardProposal { proposal, .. }) = proposals.recv().await {
            self.change(|state| apply_proposal(&mut state.configuration, proposal)).await;
        }
    }

    async fn change(&self, change: impl FnOnce(&mut State) -> bool) {
        let (configuration, subscribers) = {
            let mut state = self.0.lock();
            if !change(&mut state) {
                return;
            }
            let State { configuration, member_ids, subscribers } = &mut *state;
            let is_joining = |member: &&ReplicaId| !configuration.in_sync.contains(member);
            configuration.joining = member_ids.iter().filter(is_joining).copied().collect();
            configuration.revision.0 += 1;
            (configuration.clone(), subscribers.clone())
        };
        for event_sender in subscribers.values() {
            send_configuration(event_sender, configuration.clone()).await;
        }
    }
}

/// Applies a proposal if it expects the current configuration. Returns whether it was applied.
fn apply_proposal(configuration: &mut ReplicaSetConfig, proposal: ConfigProposal) -> bool {
    let is_known = |member: &ReplicaId| configuration.role_of(*member).is_some();
    if proposal.expected != configuration.fence || !proposal.in_sync.iter().all(is_known) {
        return false;
    }
    configuration.fence.epoch.0 += 1;
    configuration.primary = proposal.primary;
    configuration.in_sync = proposal.in_sync;
    true
}

async fn send_configuration(
    event_sender: &mpsc::Sender<LogThreadEvent>,
    configuration: ReplicaSetConfig,
) {
    // A node that is down receives the configuration when it starts.
    let _ = event_sender.send(LogThreadEvent::Configurations(vec![(SHARD, configuration)])).await;
}
