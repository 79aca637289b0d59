//! Exchanges the liveness, the addresses and the disk usage of the region's nodes by gossip.
//!
//! Gossip is only informative. Decisions about nodes and replicas are made by Raft. The library
//! chitchat exchanges the nodes' states and detects failures. This module tells chitchat which
//! nodes are members of the placement, and converts its state into a [`Liveness`].

pub mod liveness;
pub mod node_info;
pub mod usage;

use async_trait::async_trait;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, ProtocolVersion,
    spawn_chitchat, transport::Transport,
};
use datapath::routing::region_view::RegionView;
use liveness::{Liveness, NodeLiveness};
use node_info::{NodeInfo, NodeUsage};
use parking_lot::Mutex;
use peer::{
    datagrams::{DatagramNetwork, Socket},
    security::GossipAuthentication,
};
use proto::{
    environment::Clock,
    id::{ClusterId, NodeId},
};
use raft::placement::{Placement, RegisteredNode};
use runtime::{
    wait_for_next_period,
    workers::{Workers, record_error},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// How often a node gossips.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(1);
/// How often the liveness of the other nodes is published.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
/// A node counts as dead if its heartbeats are missing for this many times their usual interval.
/// That is after 2 to 4 s, because heartbeats also arrive through other nodes. With a lower
/// threshold, a node on a busy machine would count as dead.
const FAILURE_THRESHOLD: f64 = 8.0;
/// The number of recent heartbeat intervals whose mean is the usual interval.
const SAMPLED_INTERVALS: usize = 100;
/// The usual interval that is assumed for a new node.
const INITIAL_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum heartbeat interval that is included in the mean.
const MAX_SAMPLED_INTERVAL: Duration = Duration::from_secs(2);
/// How long a dead node stays in the gossip state.
const DEAD_NODE_RETENTION: Duration = Duration::from_mins(10);
/// How often the node contacts members whose heartbeats are missing.
const CONTACT_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a name lookup. A failed lookup is repeated later.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay before gossip restarts after a socket error.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The components that gossip needs, and the description of this node.
pub struct GossipDependencies {
    /// This node, as it is registered in the placement.
    pub me: RegisteredNode,
    /// The cluster. Messages of other clusters are ignored.
    pub cluster: ClusterId,
    /// The address to listen on.
    pub listen: SocketAddr,
    /// Provides the members of the region.
    pub region: RegionView,
    /// Opens the socket and resolves names.
    pub datagrams: Arc<dyn DatagramNetwork>,
    /// How messages are authenticated.
    pub authentication: GossipAuthentication,
    pub clock: Arc<dyn Clock>,
    /// Measures the current usage of this node.
    pub measure_usage: Box<dyn Fn() -> NodeUsage + Send + Sync>,
}

type LivenessSender = watch::Sender<Arc<BTreeMap<NodeId, NodeLiveness>>>;

/// Starts gossip over `socket`. It runs until the node stops.
pub fn start(
    dependencies: GossipDependencies,
    socket: Box<dyn Socket>,
    workers: &Workers,
) -> Liveness {
    let (liveness_sender, liveness) = watch::channel(Arc::default());
    workers.spawn_consumer("gossip", dependencies.run(socket, liveness_sender));
    Liveness::new(liveness)
}

impl GossipDependencies {
    async fn run(self, mut socket: Box<dyn Socket>, liveness_sender: LivenessSender) {
        loop {
            let fault = self.gossip(socket, &liveness_sender).await;
            record_error(&fault);
            tracing::warn!(%fault, "gossip failed; it restarts, and this node may count as dead meanwhile");
            socket = loop {
                sleep(RESTART_DELAY).await;
                match self.datagrams.open(self.listen, &self.authentication).await {
                    Ok(socket) => break socket,
                    Err(error) => {
                        record_error(&error);
                        tracing::warn!(%error, "cannot listen on the address in the setting listen.gossip; trying again");
                    }
                }
            };
        }
    }

    /// Gossips until the socket fails. Returns the error.
    async fn gossip(&self, socket: Box<dyn Socket>, liveness_sender: &LivenessSender) -> String {
        let own_address = self.own_address().await;
        let transport = OpenedTransport(Mutex::new(Some(socket)));
        let spawned =
            spawn_chitchat(self.config(own_address), self.node_info().to_pairs(), &transport).await;
        let handle = match spawned {
            Ok(handle) => handle,
            Err(error) => return format!("{error:#}"),
        };
        tokio::select! {
            result = handle.termination_watcher() => match result {
                Ok(()) => "the gossip task ended".into(),
                Err(error) => format!("{error:#}"),
            },
            never = self.publish_liveness(&handle, liveness_sender) => match never {},
            never = self.contact_silent_members(&handle, own_address) => match never {},
        }
    }

    /// The address that other nodes use for this node. The name may not be resolvable at first.
    async fn own_address(&self) -> SocketAddr {
        let address = &self.me.addresses.gossip;
        loop {
            if let Some(resolved) = self.resolve(address, self.listen).await {
                return resolved;
            }
            tracing::warn!(%address, "the name in the setting advertise.gossip cannot be resolved; until it can, other nodes do not see this node as alive");
            sleep(CONTACT_INTERVAL).await;
        }
    }

    /// Resolves a name to an address of the same family (IPv4 or IPv6) as `same_family_as`, because
    /// a socket can only reach addresses of its own family.
    async fn resolve(&self, address: &str, same_family_as: SocketAddr) -> Option<SocketAddr> {
        let addresses = timeout(RESOLVE_TIMEOUT, self.datagrams.resolve(address)).await;
        let addresses = addresses.ok()?.ok()?;
        addresses.into_iter().find(|resolved| resolved.is_ipv4() == same_family_as.is_ipv4())
    }

    fn config(&self, own_address: SocketAddr) -> ChitchatConfig {
        // The generation must rise with each start of the process. If the clock was set back in
        // between, other nodes prefer the state of the earlier process run until they notice that
        // it is dead.
        let generation = self.clock.now().wall_millis();
        ChitchatConfig {
            chitchat_id: ChitchatId::new(self.me.node.to_string(), generation, own_address),
            cluster_id: format!("{} {}", self.cluster, self.region.name()),
            gossip_interval: GOSSIP_INTERVAL,
            listen_addr: self.listen,
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig::new(
                FAILURE_THRESHOLD,
                SAMPLED_INTERVALS,
                MAX_SAMPLED_INTERVAL,
                INITIAL_INTERVAL,
                DEAD_NODE_RETENTION,
            ),
            marked_for_deletion_grace_period: DEAD_NODE_RETENTION,
            catchup_callback: None,
            extra_liveness_predicate: None,
            protocol_version: ProtocolVersion::V1,
        }
    }

    fn node_info(&self) -> NodeInfo {
        let mut node_info = NodeInfo::from_member(&self.me);
        node_info.usage = (self.measure_usage)();
        node_info
    }

    /// Publishes this node's usage and the liveness of all nodes at each interval.
    async fn publish_liveness(
        &self,
        handle: &ChitchatHandle,
        liveness_sender: &LivenessSender,
    ) -> Infallible {
        loop {
            let usage = (self.measure_usage)();
            let read = handle.with_chitchat(|chitchat| {
                let own_state = chitchat.self_node_state();
                for (name, text) in usage.to_pairs() {
                    own_state.set(name, text);
                }
                read_livenesses(chitchat, &self.region.placement())
            });
            let mut livenesses = read.await;
            for (node, member) in &self.region.placement().nodes {
                let info = &mut livenesses.entry(*node).or_default().info;
                // A process that has ended counts as alive for some seconds. If the node was
                // restarted with more disk space, the old report must not refuse writes. A new
                // process is registered before it becomes an in-sync replica.
                if info.usage.is_nearly_full && info.process_run != member.process_run {
                    Arc::make_mut(info).usage.is_nearly_full = false;
                }
            }
            let now_micros = self.clock.now().monotonic_micros();
            record_times(&mut livenesses, &liveness_sender.borrow(), now_micros);
            liveness_sender.send_replace(Arc::new(livenesses));
            wait_for_next_period(PUBLISH_INTERVAL).await;
        }
    }

    /// Contacts the members whose heartbeats are missing. They may be new, or may have restarted.
    async fn contact_silent_members(
        &self,
        handle: &ChitchatHandle,
        own_address: SocketAddr,
    ) -> Infallible {
        loop {
            let livenesses = handle
                .with_chitchat(|chitchat| read_livenesses(chitchat, &self.region.placement()))
                .await;
            let is_silent = |node| livenesses.get(node).is_none_or(|liveness| !liveness.is_alive);
            let placement = self.region.placement();
            let silent = placement
                .nodes
                .values()
                .filter(|member| member.node != self.me.node && is_silent(&member.node));
            for member in silent {
                if let Some(address) = self.resolve(&member.addresses.gossip, own_address).await {
                    // This fails only if the gossip server has stopped.
                    let _ = handle.gossip(address);
                }
            }
            wait_for_next_period(CONTACT_INTERVAL).await;
        }
    }
}

/// Reads the liveness of each node. If chitchat knows several process runs of a node, one that is
/// alive counts, then the registered one, then the latest one. A later one may have been started from
/// a copy of the data directory.
fn read_livenesses(chitchat: &Chitchat, placement: &Placement) -> BTreeMap<NodeId, NodeLiveness> {
    let alive_ids: BTreeSet<&ChitchatId> = chitchat.live_nodes().collect();
    let mut livenesses: BTreeMap<NodeId, NodeLiveness> = BTreeMap::new();
    // The process runs of a node are in the order of their start.
    for (id, state) in chitchat.node_states() {
        let Ok(node) = id.node_id.parse() else {
            continue;
        };
        let liveness = NodeLiveness {
            is_alive: alive_ids.contains(id),
            heartbeat: state.heartbeat().into(),
            has_new_heartbeat: false,
            alive_at_micros: None,
            known_since_micros: 0,
            info: Arc::new(NodeInfo::from_pairs(|name| state.get(name))),
        };
        let registered = placement.nodes.get(&node).map(|member| member.process_run);
        let rank = |run: &NodeLiveness| (run.is_alive, Some(run.info.process_run) == registered);
        let earlier = livenesses.get(&node);
        if earlier.is_none_or(|earlier| rank(earlier) <= rank(&liveness)) {
            livenesses.insert(node, liveness);
        }
    }
    livenesses
}

/// Records since when each node is known, when it was last alive, and whether it was just heard.
fn record_times(
    livenesses: &mut BTreeMap<NodeId, NodeLiveness>,
    previous: &BTreeMap<NodeId, NodeLiveness>,
    now_micros: u64,
) {
    for (node, liveness) in livenesses {
        let previous = previous.get(node);
        liveness.has_new_heartbeat =
            previous.is_none_or(|previous| previous.heartbeat != liveness.heartbeat);
        liveness.known_since_micros =
            previous.map_or(now_micros, |previous| previous.known_since_micros);
        liveness.alive_at_micros = if liveness.is_alive {
            Some(now_micros)
        } else {
            previous.and_then(|previous| previous.alive_at_micros)
        };
    }
}

/// A transport with a socket that is already open. The node opens the socket when it starts, so
/// that it can report an address that is already in use.
struct OpenedTransport(Mutex<Option<Box<dyn Socket>>>);

#[async_trait]
impl Transport for OpenedTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = self.0.lock().take();
        socket.ok_or_else(|| anyhow::anyhow!("the socket is already in use"))
    }
}

#[cfg(test)]
mod tests;
