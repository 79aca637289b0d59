//! Dispatches messages and calls from other nodes to the components that handle them, and sends
//! Raft messages over the mesh.

use super::{
    encoding::{decode_unversioned, encode_unversioned},
    methods::{PeerCall, PeerMessage},
};
use crate::shard::{ShardDriverEvent, peer_messages};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::RwLock;
use proto::id::NodeId;
use raft::group::{
    PeerAddress, PeerNetwork, RaftCallError, RaftGroup, RaftGroupId, RaftRequest, RaftResponse,
    network::RaftCallFuture,
};
use raft::{
    placement::{ControllerEvent, Placement, controller::NodeStatusReport},
    registry::Registry,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{sync::mpsc, time::timeout};
use transport::peer::{
    Mesh, NonMember, PeerCallError as MeshError, PeerHandler, PeerHandlerError, TrafficClass,
};

/// How long a Raft message waits for a response at most. Most callers stop earlier. A leader that
/// gets a forwarded command responds within this time, even if it could not commit the command.
const RAFT_TIMEOUT: Duration = Duration::from_secs(8);
/// How long this node works on a Raft message at most. While the disk is full, the group answers
/// nothing, and the waiting calls would use up the limit of their connection.
const RAFT_HANDLING_TIMEOUT: Duration = Duration::from_secs(10);

/// The metadata groups in which this node has a Raft member. Each is set when it starts.
#[derive(Default)]
pub struct LocalRaftGroups {
    global: OnceLock<Option<RaftGroup<Registry>>>,
    regional: RwLock<Option<RaftGroup<Placement>>>,
}

impl LocalRaftGroups {
    /// Sets the global group; `None` if this node has no member in it.
    pub fn set_global(&self, group: Option<RaftGroup<Registry>>) {
        // The group starts only once in a process.
        let _ = self.global.set(group);
    }

    /// Sets the regional group; `None` if this node has no member in it.
    pub fn set_regional(&self, group: Option<RaftGroup<Placement>>) {
        *self.regional.write() = group;
    }

    /// The other known voters of those groups of this node that have no leader. `None` if each group
    /// has one. A node that joined a group just before all its members stopped knows no voter.
    pub fn voters_without_leader(&self) -> Option<BTreeSet<NodeId>> {
        let global = self.global.get().and_then(Option::as_ref);
        let statuses = [
            global.map(RaftGroup::status),
            self.regional.read().as_ref().map(RaftGroup::status),
        ];
        let statuses = statuses.into_iter().flatten();
        let without_leader: Vec<_> = statuses.filter(|status| !status.has_quorum).collect();
        let voters = without_leader.iter().flat_map(|status| {
            let others = status.voters.iter().copied();
            others.filter(|node| *node != status.node)
        });
        (!without_leader.is_empty()).then(|| voters.collect())
    }

    /// Records that the connection to another node broke.
    fn record_lost_connection(&self, node: NodeId) {
        if let Some(Some(group)) = self.global.get() {
            group.record_lost_connection(node);
        }
        if let Some(group) = &*self.regional.read() {
            group.record_lost_connection(node);
        }
    }

    async fn handle_request(&self, id: RaftGroupId, request: RaftRequest) -> Option<RaftResponse> {
        let global = self.global.get().and_then(Option::as_ref);
        if let Some(group) = global.filter(|group| group.id() == id) {
            return Some(group.handle_request(request).await);
        }
        let regional = self
            .regional
            .read()
            .clone()
            .filter(|group| group.id() == id);
        Some(regional?.handle_request(request).await)
    }
}

/// Handles one kind of call from other nodes.
#[async_trait]
pub trait PeerCallHandler: Send + Sync {
    /// Handles a call from node `from`.
    async fn call(&self, from: NodeId, payload: Bytes) -> Result<Bytes, PeerHandlerError>;
}

/// Dispatches messages and calls from other nodes.
pub struct PeerDispatcher {
    groups: Arc<LocalRaftGroups>,
    shards: mpsc::Sender<ShardDriverEvent>,
    handlers: RwLock<BTreeMap<PeerCall, Arc<dyn PeerCallHandler>>>,
    controller: OnceLock<mpsc::Sender<ControllerEvent>>,
}

impl PeerDispatcher {
    /// Creates a dispatcher for these groups and shards.
    #[must_use]
    pub fn new(groups: Arc<LocalRaftGroups>, shards: mpsc::Sender<ShardDriverEvent>) -> Self {
        Self {
            groups,
            shards,
            handlers: RwLock::default(),
            controller: OnceLock::new(),
        }
    }

    /// Sends the status reports of other nodes, and the loss of connections to them, to the
    /// placement controller from now on.
    pub fn send_node_events_to(&self, controller: mpsc::Sender<ControllerEvent>) {
        // The placement driver starts only once in a process.
        let _ = self.controller.set(controller);
    }

    /// Passes an event to the placement controller. If it has not started or its queue is full, the
    /// event is dropped: the next report arrives soon, and a lost node is also known by its silence.
    fn notify_controller(&self, event: ControllerEvent) {
        if let Some(controller) = self.controller.get() {
            let _ = controller.try_send(event);
        }
    }

    fn handle_report(&self, from: NodeId, payload: &Bytes) {
        match serde_json::from_slice::<NodeStatusReport>(payload) {
            Ok(report) if report.node == from => {
                self.notify_controller(ControllerEvent::Report(report));
            }
            Ok(report) => {
                tracing::warn!(%from, reported_node = %report.node, "a node sent the status report of another node; it was dropped");
            }
            Err(error) => tracing::warn!(%from, %error, "a status report cannot be decoded"),
        }
    }

    /// Registers the handler for one kind of call.
    pub fn register(&self, call: PeerCall, handler: Arc<dyn PeerCallHandler>) {
        self.handlers.write().insert(call, handler);
    }

    /// Returns a guard that removes the handlers when it is dropped.
    pub fn shutdown_on_drop(self: &Arc<Self>) -> ShutdownOnDrop {
        ShutdownOnDrop(Arc::clone(self))
    }

    async fn handle_replication(&self, from: NodeId, payload: &Bytes) {
        match peer_messages::decode(payload) {
            // The thread of the log stops only with the process.
            Ok(messages) => drop(
                self.shards
                    .send(ShardDriverEvent::Messages { from, messages })
                    .await,
            ),
            Err(error) => {
                tracing::warn!(%from, %error, "a replication message cannot be decoded and was dropped; its sender will repeat it");
            }
        }
    }

    async fn handle_raft(&self, payload: &Bytes) -> Result<Bytes, PeerHandlerError> {
        let (id, request): (RaftGroupId, RaftRequest) = decode_unversioned(payload)?;
        let handling = self.groups.handle_request(id, request);
        let response = timeout(RAFT_HANDLING_TIMEOUT, handling).await;
        response
            .map_err(|_| PeerHandlerError(format!("group {id} does not answer on this node")))?
            .map(|response| encode_unversioned(&response))
            .ok_or_else(|| PeerHandlerError(format!("this node is no member of group {id}")))
    }
}

/// Releases the handlers when a node stops. Handlers own connections, and the connections own the
/// dispatcher with its handlers. Without breaking this cycle the store would stay in memory until
/// the process ends.
pub struct ShutdownOnDrop(Arc<PeerDispatcher>);

impl Drop for ShutdownOnDrop {
    fn drop(&mut self) {
        self.0.handlers.write().clear();
        self.0.groups.set_regional(None);
    }
}

#[async_trait]
impl PeerHandler for PeerDispatcher {
    async fn message(&self, from: NodeId, method: u8, payload: Bytes) {
        match PeerMessage::from_number(method) {
            Some(PeerMessage::Replication) => self.handle_replication(from, &payload).await,
            Some(PeerMessage::Report) => self.handle_report(from, &payload),
            None => tracing::warn!(%from, method, "a message of unknown kind was dropped"),
        }
    }

    async fn call(
        &self,
        from: NodeId,
        method: u8,
        payload: Bytes,
    ) -> Result<Bytes, PeerHandlerError> {
        let Some(call) = PeerCall::from_number(method) else {
            return Err(PeerHandlerError(format!(
                "node {from} called the unknown method {method}; run the same release on all nodes"
            )));
        };
        if call == PeerCall::Raft {
            return self.handle_raft(&payload).await;
        }
        let handler = self.handlers.read().get(&call).cloned();
        match handler {
            Some(handler) => handler.call(from, payload).await,
            None => Err(PeerHandlerError(
                "this node is still starting and does not handle this call yet".into(),
            )),
        }
    }

    fn is_short_call(&self, method: u8) -> bool {
        method == PeerCall::Fetch as u8
    }

    fn accepts_non_member(&self, member: NonMember, method: u8) -> bool {
        PeerCall::from_number(method).is_some_and(|call| call.is_allowed_for(member))
    }

    fn connected(&self, node: NodeId, class: TrafficClass) {
        if class == TrafficClass::Replication {
            // If the queue is full, the event is dropped; the shards also detect lost and restored
            // connections by their ticks.
            let _ = self.shards.try_send(ShardDriverEvent::PeerUp(node));
        }
    }

    fn disconnected(&self, node: NodeId, class: TrafficClass) {
        match class {
            TrafficClass::Replication => {
                let _ = self.shards.try_send(ShardDriverEvent::PeerDown(node));
            }
            TrafficClass::Metadata => {
                self.groups.record_lost_connection(node);
                self.notify_controller(ControllerEvent::ConnectionLost(node));
            }
            TrafficClass::Request | TrafficClass::Bulk => {}
        }
    }
}

/// Sends Raft messages over the mesh.
pub struct MeshRaftNetwork(pub Arc<Mesh>);

impl PeerNetwork for MeshRaftNetwork {
    fn call(
        &self,
        target: NodeId,
        peer: &PeerAddress,
        group: RaftGroupId,
        request: RaftRequest,
    ) -> RaftCallFuture {
        let mesh = Arc::clone(&self.0);
        mesh.suggest_address(target, &peer.address);
        Box::pin(async move {
            let response = mesh
                .call(
                    target,
                    TrafficClass::Metadata,
                    PeerCall::Raft as u8,
                    encode_unversioned(&(group, request)),
                    RAFT_TIMEOUT,
                )
                .await;
            match response {
                Ok(bytes) => decode_unversioned(&bytes)
                    .map_err(|error| RaftCallError::Failed(target, error.to_string())),
                // A node that is not a member of the group has not carried out the request either.
                Err(
                    error @ (MeshError::AddressUnknown
                    | MeshError::Busy
                    | MeshError::NotSent
                    | MeshError::Failed(_)),
                ) => Err(RaftCallError::Unreachable(target, error.to_string())),
                Err(error) => Err(RaftCallError::Failed(target, error.to_string())),
            }
        })
    }
}
