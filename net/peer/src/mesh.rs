//! This node's connections to all other nodes.

use super::{
    call::{self, Call},
    context::{FrameHandler, LocalNode, MeshContext, PeerCallError},
    frame::TrafficClass,
    peer_channel::PeerChannel,
};
use bytes::Bytes;
use net::network::Network;
use parking_lot::Mutex;
use proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::runtime::Handle;

pub struct Mesh {
    shared: Arc<MeshContext>,
    channels: Mutex<BTreeMap<(NodeId, TrafficClass), PeerChannel>>,
    next_call: AtomicU64,
}

impl Mesh {
    /// Creates a mesh without connections. It opens them on first use, in the current runtime.
    pub fn new(
        local_node: LocalNode,
        network: Arc<dyn Network>,
        handler: Arc<dyn FrameHandler>,
    ) -> Self {
        let shared = Arc::new(MeshContext {
            local_node,
            network,
            handler,
            runtime: Handle::current(),
            addresses: Mutex::default(),
        });
        Self { shared, channels: Mutex::default(), next_call: AtomicU64::new(1) }
    }

    pub fn local_node(&self) -> &LocalNode {
        &self.shared.local_node
    }

    /// Sets the addresses that the nodes registered. Closes the connections to nodes that have moved
    /// to another address or were removed.
    pub fn set_addresses(&self, addresses: BTreeMap<NodeId, String>) {
        // The lock of the channels comes first, as in `with_channel`.
        let mut channels = self.channels.lock();
        let previous = {
            let mut address_map = self.shared.addresses.lock();
            std::mem::replace(&mut address_map.registered, addresses.clone())
        };
        channels.retain(|(node, _), channel| {
            let address = addresses.get(node);
            previous.get(node) == address || address.is_some_and(|address| channel.uses(address))
        });
    }

    /// Sets the voters of the metadata groups. Their connections for metadata send pings even while they are unused.
    pub fn set_voters(&self, voters: BTreeSet<NodeId>) {
        self.local_node().security.process_runs().set_voters(voters);
    }

    /// Adds an address that another node reported. It is tried if the node cannot be reached at the
    /// address that it registered.
    pub fn suggest_address(&self, node: NodeId, address: &str) {
        self.shared.addresses.lock().suggest(node, address);
    }

    /// Sends a call without waiting for a response. It may be lost, and the node handles the messages of a connection
    /// in their order. Returns false if it was dropped immediately.
    pub fn send<C: Call<Response = ()>>(&self, node: NodeId, message: &C) -> bool {
        self.send_frame(node, C::CLASS, C::NUMBER, call::encode(message))
    }

    /// Calls another node and waits for its response. A node cannot call itself: it uses its handler
    /// directly.
    pub async fn call<C: Call>(
        &self,
        node: NodeId,
        call: &C,
        timeout: Duration,
    ) -> Result<C::Response, PeerCallError> {
        self.call_on(C::CLASS, node, call, timeout).await
    }

    /// Like [`Self::call`], over another connection than the call's usual one.
    pub async fn call_on<C: Call>(
        &self,
        class: TrafficClass,
        node: NodeId,
        call: &C,
        timeout: Duration,
    ) -> Result<C::Response, PeerCallError> {
        call::decode_response::<C>(
            self.call_frame(node, class, C::NUMBER, call::encode(call), timeout).await?,
        )
    }

    pub(super) fn send_frame(
        &self,
        node: NodeId,
        class: TrafficClass,
        method: u8,
        payload: Bytes,
    ) -> bool {
        self.with_channel(node, class, |channel| channel.send(method, payload)).unwrap_or(false)
    }

    pub(super) async fn call_frame(
        &self,
        node: NodeId,
        class: TrafficClass,
        method: u8,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerCallError> {
        let number = self.next_call.fetch_add(1, Ordering::Relaxed);
        let channel = self
            .with_channel(node, class, PeerChannel::clone)
            .ok_or(PeerCallError::AddressUnknown)?;
        channel.call(number, method, payload, timeout).await
    }

    /// After a failed call: whether the node's machine refused the last connection. Then the network
    /// works, and no process listens at the node's address.
    pub fn was_refused(&self, node: NodeId, class: TrafficClass) -> bool {
        let channels = self.channels.lock();
        let channel = channels.get(&(node, class));
        channel.is_some_and(PeerChannel::was_refused)
    }

    fn with_channel<T>(
        &self,
        node: NodeId,
        class: TrafficClass,
        use_channel: impl FnOnce(&PeerChannel) -> T,
    ) -> Option<T> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(&(node, class)).filter(|channel| !channel.is_closed()) {
            return Some(use_channel(channel));
        }
        let address = self.shared.addresses.lock().addresses(node).next()?.clone();
        let channel = PeerChannel::open(Arc::clone(&self.shared), address, node, class);
        let result = use_channel(&channel);
        channels.insert((node, class), channel);
        Some(result)
    }
}
