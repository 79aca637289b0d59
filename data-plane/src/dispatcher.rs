//! Dispatches messages and calls from other nodes to the components that handle them.

use crate::{
    peer::{
        encoding::{decode_unversioned, encode_unversioned},
        methods::{PeerCall, PeerCallHandler, PeerMessage},
        raft_groups::LocalRaftGroups,
    },
    shard::{ShardDriverEvent, peer_messages},
};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::RwLock;
use proto::id::NodeId;
use raft::{
    group::{RaftGroupId, RaftRequest},
    placement::{ControllerEvent, controller::NodeStatusReport},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{sync::mpsc, time::timeout};
use transport::peer::{NonMember, PeerHandler, PeerHandlerError, TrafficClass};

/// How long this node works on a Raft message at most. While the disk is full, the group answers
/// nothing, and the waiting calls would use up the limit of their connection.
const RAFT_HANDLING_TIMEOUT: Duration = Duration::from_secs(10);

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
        Self { groups, shards, handlers: RwLock::default(), controller: OnceLock::new() }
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
            Ok(messages) => {
                drop(self.shards.send(ShardDriverEvent::Messages { from, messages }).await)
            }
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
