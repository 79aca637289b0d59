//! What all connections of this node share: its identity, the handler of incoming calls, the
//! addresses of other nodes, and the errors of calls.

use super::{
    encoding::PeerDecodeError,
    frame::{Hello, PeerHandlerError, TrafficClass},
};
use crate::security::PeerSecurity;
use async_trait::async_trait;
use bytes::Bytes;
use net::network::Network;
use parking_lot::Mutex;
use proto::{
    format::{ClusterFormat, FormatRange},
    id::{ClusterId, NodeId, ProcessRunId},
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU16, Ordering},
    },
};
use tokio::runtime::Handle;

/// How many reported addresses of a node are remembered. There are few sources of reports: Raft,
/// the region directory, and the node itself.
const MAX_SUGGESTED_ADDRESSES: usize = 8;

/// A caller that belongs to no cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NonMember {
    /// It presented a certificate of this cluster, or this node does not require one.
    Authenticated,
    /// It presented no certificate.
    Unauthenticated,
}

/// What happened to a connection to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionEvent {
    Opened,
    Lost,
}

/// Handles the frames of other nodes. Features implement [`Handler`](super::Handler) instead, and register with
/// the [`Dispatcher`](super::Dispatcher).
#[async_trait]
pub trait FrameHandler: Send + Sync {
    /// Handles a message. While this method waits, only messages of the same sender wait.
    async fn message(&self, from: NodeId, method: u8, payload: Bytes);

    /// Whether a node that belongs to no cluster may call `method`: to join the cluster, or to
    /// initialize one on this node.
    fn accepts_non_member(&self, non_member: NonMember, method: u8) -> bool;

    /// Checks the call of a program that belongs to no cluster and runs on another machine.
    fn check_remote_call(&self, _method: u8, _payload: &Bytes) -> Result<(), PeerHandlerError> {
        Ok(())
    }

    /// Whether a call of `method` with a small payload is so short that moving it to another thread
    /// would add much to its cost. The task of the connection then starts it itself.
    fn is_short_call(&self, _method: u8) -> bool {
        false
    }

    /// Handles a call.
    async fn call(
        &self,
        from: NodeId,
        method: u8,
        payload: Bytes,
    ) -> Result<Bytes, PeerHandlerError>;

    fn connection_changed(&self, node: NodeId, class: TrafficClass, event: ConnectionEvent);
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerCallError {
    /// The node's address is unknown.
    #[error("the node's address is unknown")]
    AddressUnknown,
    /// Too many frames are queued for the node. Nothing was sent.
    #[error("too many frames are queued for the node; try again later")]
    Busy,
    #[error("the node cannot be reached")]
    NotSent,
    /// The connection broke. The node may have executed the call.
    #[error("the connection to the node broke")]
    ConnectionLost,
    /// The node did not respond in time. It may have executed the call.
    #[error("the node did not respond in time")]
    Deadline,
    /// The node executed the call, and it failed there.
    #[error(transparent)]
    Failed(PeerHandlerError),
    /// The node executed the call, but its response cannot be read.
    #[error(transparent)]
    MalformedResponse(#[from] PeerDecodeError),
}

/// The identity of this node.
#[derive(Debug, Clone)]
pub struct LocalNode {
    pub cluster: ClusterMembership,
    pub node: NodeId,
    pub process_run: ProcessRunId,
    /// Authenticates connections between nodes.
    pub security: PeerSecurity,
}

/// The cluster to which this node belongs: none at first, then always the same one. Clones share
/// their state.
#[derive(Debug, Clone, Default)]
pub struct ClusterMembership {
    cluster: Arc<OnceLock<ClusterId>>,
    is_initializing: Arc<AtomicBool>,
    /// 0 while it is unknown.
    format: Arc<AtomicU16>,
}

impl ClusterMembership {
    /// Records that the node belongs to `cluster`. A second call has no effect.
    pub fn join(&self, cluster: ClusterId) {
        let _ = self.cluster.set(cluster);
    }

    /// The cluster, or `None` before the node has joined one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// The format that all nodes of the cluster can read, once this node has the registry.
    pub fn format(&self) -> Option<ClusterFormat> {
        Some(ClusterFormat(self.format.load(Ordering::Relaxed))).filter(|format| format.0 > 0)
    }

    /// Records the format that the registry names. A lower one than before has no effect.
    pub fn raise_format(&self, format: ClusterFormat) {
        self.format.fetch_max(format.0, Ordering::Relaxed);
    }

    /// Runs an attempt to initialize a cluster. Until it has ended, probes of other nodes learn of it. So
    /// of two attempts that probe each other, at least one notices the other.
    pub async fn while_initializing<T>(&self, attempt: impl Future<Output = T>) -> T {
        self.is_initializing.store(true, Ordering::SeqCst);
        let outcome = attempt.await;
        self.is_initializing.store(false, Ordering::SeqCst);
        outcome
    }

    pub(super) fn is_initializing(&self) -> bool {
        self.is_initializing.load(Ordering::SeqCst)
    }

    /// The cluster as a hello has it: 0 for none.
    pub(super) fn id_or_zero(&self) -> ClusterId {
        self.cluster().unwrap_or_default()
    }
}

impl LocalNode {
    /// Whether a connection with `node` keeps its pings while it is unused. Voters must keep hearing each node: they
    /// replace failed ones, and refuse a second process with the id of a running one.
    pub(super) fn watches(&self, node: NodeId, class: TrafficClass) -> bool {
        class == TrafficClass::Metadata && self.security.process_runs().has_voter([self.node, node])
    }

    /// Whether another process with the id `node` is running. Over a connection that pauses, an outdated process could
    /// be heard while the one that the voters have accepted is silent.
    pub(super) fn hears_other_run(&self, node: NodeId, process_run: ProcessRunId) -> bool {
        self.watches(node, TrafficClass::Metadata)
            && self.security.process_runs().hears_other_run(node, process_run)
    }

    /// Creates the first frame of a connection to node `target`.
    pub(super) fn hello(&self, target: NodeId, class: TrafficClass) -> Hello {
        Hello {
            cluster: self.cluster.id_or_zero(),
            node: self.node,
            process_run: self.process_run,
            target,
            class,
            formats: FormatRange::SUPPORTED,
            used_format: self.cluster.format(),
        }
    }
}

pub(super) struct MeshContext {
    pub(super) local_node: LocalNode,
    pub(super) network: Arc<dyn Network>,
    pub(super) handler: Arc<dyn FrameHandler>,
    /// Connections are also opened by threads outside the runtime.
    pub(super) runtime: Handle,
    pub(super) addresses: Mutex<NodeAddressMap>,
}

/// The addresses of other nodes. They only say where to look for a node: whoever answers there has
/// to prove that it is that node.
#[derive(Default)]
pub(super) struct NodeAddressMap {
    /// The addresses that the nodes registered themselves.
    pub(super) registered: BTreeMap<NodeId, String>,
    /// The addresses that others reported, the latest report first. They may be out of date, and so
    /// may the registered one, if no quorum could record a new one.
    suggested: BTreeMap<NodeId, VecDeque<String>>,
}

impl NodeAddressMap {
    /// The known addresses of a node, in the order in which they are tried.
    pub(super) fn addresses(&self, node: NodeId) -> impl Iterator<Item = &String> {
        let registered = self.registered.get(&node);
        let suggested = self.suggested.get(&node).into_iter().flatten();
        registered.into_iter().chain(suggested.filter(move |address| Some(*address) != registered))
    }

    /// The address to try after `failed`: the next one, or the first one after the last. `None` if
    /// the node has no address any more.
    pub(super) fn next_address(&self, node: NodeId, failed: &str) -> Option<&String> {
        self.addresses(node)
            .skip_while(|address| *address != failed)
            .nth(1)
            .or_else(|| self.addresses(node).next())
    }

    pub(super) fn suggest(&mut self, node: NodeId, address: &str) {
        let suggested = self.suggested.entry(node).or_default();
        if suggested.iter().all(|known| known != address) {
            suggested.push_front(address.to_owned());
            suggested.truncate(MAX_SUGGESTED_ADDRESSES);
        }
    }
}
