//! The state that a regional Raft group agrees on: the nodes of the region and its shard map.

use super::{archive::Archive, source::SourceState};
use proto::{
    id::{
        Epoch, Incarnation, NodeId, Position, ProcessRunId, RegionId, ReplicaId, Revision, ShardId,
        SourceId, SourcePartition, StoreId,
    },
    state_machine::IdempotencyKey,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

/// Spreads the partitions of several sources over the shards.
const SHARDS_BETWEEN_SOURCES: u32 = 37;

/// The nodes and shards of one region.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Placement {
    /// Rises by one with each change.
    pub revision: Revision,
    /// The rules of the region; `None` before the group is initialized.
    pub policy: Option<PlacementPolicy>,
    /// The nodes of the region, including gateways that vote.
    pub nodes: BTreeMap<NodeId, Arc<RegisteredNode>>,
    /// Stores that must never count as replicas again, because they were replaced or an operator
    /// accepted their loss.
    pub retired_stores: BTreeSet<StoreId>,
    pub shards: BTreeMap<ShardId, Arc<ShardConfig>>,
    /// The nodes that operators removed. They can never register again.
    pub removed_nodes: BTreeSet<NodeId>,
    /// The gateways that have left and whose certificates still work, each with the revision after
    /// which it left.
    pub departed_gateways: BTreeMap<NodeId, Revision>,
    /// The sources that the region reads, or has read.
    pub sources: BTreeMap<SourceId, Arc<SourceState>>,
    /// How far the region's writes are archived.
    pub archive: Arc<Archive>,
    /// The newest changes that operators made, by the revision that each one created. At most
    /// [`OPERATOR_CHANGES`].
    pub operator_changes: BTreeMap<Revision, Arc<OperatorChange>>,
}

/// The number of operators' changes that are recognized when they are repeated. Clients repeat a
/// request within a minute, in which operators make far fewer changes.
pub const OPERATOR_CHANGES: usize = 1_000;

/// A change that an operator made, with its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperatorChange {
    pub key: IdempotencyKey,
    /// The shard's configuration after the change, if the command changed a shard.
    pub config: Option<ShardConfig>,
}

/// The rules that the placement follows. They come from the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlacementPolicy {
    pub region: RegionId,
    /// The number of the group. A rebuilt group has a higher number, and its shards get new
    /// incarnations.
    pub group_number: u32,
    /// The number of shards in the cluster, including the reference shards.
    pub shards: u16,
    /// The number of replicas of each shard.
    pub copies: u8,
    /// The in-sync set never has fewer replicas than this.
    pub min_in_sync: u8,
    /// Whether a write is acknowledged when it is in the memory of two zones (`durability =
    /// "replicated"`). A replica then loses data when its process ends, so its id includes the
    /// process run.
    pub identified_by_process_run: bool,
}

/// One node of the region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisteredNode {
    pub node: NodeId,
    /// The name in the node's settings, for people.
    pub name: String,
    /// The process run that registered last.
    pub process_run: ProcessRunId,
    /// The store, if the node holds rows.
    pub store: Option<StoreId>,
    /// The temporary store in which a gateway keeps read replicas of the reference shards. It never
    /// counts as a copy, and each process run has a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reference_store: Option<StoreId>,
    /// The failure domain.
    pub zone: String,
    /// Whether the node may vote in the Raft groups.
    pub can_vote: bool,
    pub is_gateway: bool,
    pub addresses: NodeAddresses,
    /// Whether an operator drains the node. A new registration does not change it.
    pub draining: bool,
    /// Whether replicas may leave the node even if the other nodes cannot hold the configured
    /// number.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fewer_copies: bool,
}

impl RegisteredNode {
    /// Whether the node stores no rows that count as a copy, and may not vote, so that nothing is lost with it.
    pub const fn is_stateless(&self) -> bool {
        self.store.is_none() && !self.can_vote
    }
}

/// The addresses of a node as `host:port`; empty where it does not listen.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeAddresses {
    /// Serves SDKs and gateways.
    pub grpc: String,
    /// Serves the HTTP API, including Feast's.
    pub http: String,
    /// Serves the nodes of the region, and metadata.
    pub peer: String,
    /// Serves the replication streams to other regions.
    pub link: String,
    /// Receives gossip over UDP.
    pub gossip: String,
}

impl NodeAddresses {
    /// The addresses at which the nodes of the region look for this one, the best first.
    ///
    /// A restarted pod keeps its name but gets another IP address, and DNS caches return the old one for a while. So
    /// if `peer` is a name and `gossip` has an IP address, that address with the port of `peer` comes first.
    pub fn list_peer_addresses(&self) -> Vec<String> {
        let without_name = || {
            let ip = self.gossip.parse::<SocketAddr>().ok()?.ip();
            let port = self.peer.rsplit_once(':')?.1.parse().ok()?;
            let is_name = self.peer.parse::<SocketAddr>().is_err();
            (is_name && !ip.is_unspecified() && !ip.is_loopback())
                .then(|| SocketAddr::new(ip, port).to_string())
        };
        without_name().into_iter().chain([self.peer.clone()]).collect()
    }
}

/// The configuration of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardConfig {
    /// The incarnation of the shard's replication streams. It rises only when acknowledged entries
    /// may be lost.
    pub incarnation: Incarnation,
    /// Rises with each change of the primary, its process run, or the in-sync set.
    pub epoch: Epoch,
    /// The replica that orders writes, gives them their write time, and acknowledges them.
    pub primary: ReplicaId,
    /// The process run of the primary that this epoch belongs to. If the primary restarts, it needs
    /// a new epoch.
    pub process_run: ProcessRunId,
    /// The replicas that must have a write before it is acknowledged, including the primary.
    pub in_sync: BTreeSet<ReplicaId>,
    /// The replicas that the controller has added and that are still catching up.
    pub joining: BTreeSet<ReplicaId>,
    /// A position of this incarnation that was committed when a replica last left the in-sync set.
    /// It exposes a remaining replica whose volume is replaced by an older copy.
    #[serde(default, skip_serializing_if = "is_start")]
    pub committed: Position,
}

/// Whether a position is the one before the first entry, which the stored forms leave out.
pub(super) fn is_start(position: &Position) -> bool {
    *position == Position(0)
}

impl Placement {
    /// The id of the replicas on a node, with its present store; `None` if the node has no store.
    pub fn replica_of(&self, node: NodeId) -> Option<ReplicaId> {
        let member = self.nodes.get(&node)?;
        Some(self.new_replica_id(member, member.store?))
    }

    /// The id with which a node can be a read replica of the reference shards, if it can be one.
    pub fn read_replica_of(&self, member: &RegisteredNode) -> Option<ReplicaId> {
        let store = member.store.or(member.reference_store)?;
        let is_usable = !member.draining && !self.retired_stores.contains(&store);
        is_usable.then(|| self.new_replica_id(member, store))
    }

    fn new_replica_id(&self, member: &RegisteredNode, store: StoreId) -> ReplicaId {
        let has_process_run = self.policy.is_some_and(|policy| policy.identified_by_process_run);
        let process_run = has_process_run.then_some(member.process_run);
        ReplicaId { node: member.node, store, process_run }
    }

    /// Whether a replica matches the present store of its node, and the process run if that counts.
    pub fn is_current(&self, replica: ReplicaId) -> bool {
        self.replica_of(replica.node) == Some(replica)
            && !self.retired_stores.contains(&replica.store)
    }

    /// The shards with a replica on a node.
    pub fn shards_of(&self, node: NodeId) -> impl Iterator<Item = ShardId> + '_ {
        let has_replica = move |config: &ShardConfig| {
            config.in_sync.iter().chain(&config.joining).any(|replica| replica.node == node)
        };
        self.shards.iter().filter(move |(_, config)| has_replica(config)).map(|(shard, _)| *shard)
    }

    /// Whether a node may become or stay a voter. One with a retired store stops when it learns that.
    pub fn may_vote(&self, member: &RegisteredNode) -> bool {
        let is_retired = |store| self.retired_stores.contains(&store);
        member.can_vote && !member.draining && !member.store.is_some_and(is_retired)
    }

    /// Whether a node is draining and has no shards left, so that its process may be stopped.
    pub fn is_drained(&self, node: NodeId) -> bool {
        let member = self.nodes.get(&node);
        member.is_some_and(|member| member.draining) && self.shards_of(node).next().is_none()
    }

    /// The shards that a node can hand over before it stops. Another member is in sync, and either
    /// the in-sync set can shrink or the node is the primary.
    pub fn shards_to_hand_over(&self, node: NodeId) -> impl Iterator<Item = ShardId> + '_ {
        let minimum = self.policy.map_or(1, |policy| policy.min_in_sync.max(1));
        let can_hand_over = move |config: &ShardConfig| {
            let is_member = config.in_sync.iter().any(|member| member.node == node);
            let can_promote_another = config.primary.node == node && config.in_sync.len() > 1;
            is_member && (can_promote_another || config.in_sync.len() > usize::from(minimum))
        };
        self.shards.iter().filter(move |(_, config)| can_hand_over(config)).map(|(shard, _)| *shard)
    }

    /// The shard whose primary reads a partition. `None` before the group is initialized.
    pub fn shard_of_source(&self, source: SourceId, partition: SourcePartition) -> Option<ShardId> {
        let shards = u32::from(self.policy?.shards.max(1));
        let number = source.0.wrapping_mul(SHARDS_BETWEEN_SOURCES);
        let shard = number.wrapping_add(partition.0) % shards;
        Some(ShardId(u16::try_from(shard).expect("a remainder is below the number of shards")))
    }

    /// The configuration of the shard whose primary reads a partition.
    pub fn reader_of_source(
        &self,
        source: SourceId,
        partition: SourcePartition,
    ) -> Option<(ShardId, &Arc<ShardConfig>)> {
        let shard = self.shard_of_source(source, partition)?;
        Some((shard, self.shards.get(&shard)?))
    }

    /// The sum of the shards' incarnations. It rises whenever the region may have lost writes.
    pub fn incarnations(&self) -> u64 {
        self.shards.values().map(|config| u64::from(config.incarnation.0)).sum()
    }

    /// Like [`Self::incarnations`], but 0 for a region that has never lost writes.
    pub fn losses(&self) -> u64 {
        self.incarnations().saturating_sub(self.shards.len() as u64)
    }
}
