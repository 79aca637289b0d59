//! Binds all addresses of a node at the start. So an address that is already in use is reported at
//! once, with the name of its setting, and not only after the node has joined a cluster.
//! It also decides how many connections the listeners accept, and answers health checks until the
//! node belongs to a cluster.

use crate::{
    components::Components,
    config::NodeConfig,
    endpoints::tls::GatewayTls,
    start_error::{StartError, io},
    storage::NodeStorage,
};
use datapath::admission::{AdmissionController, RejectionMetrics};
use gateway::{Readiness, access::AccessGuard, listeners::SharedListener};
use net::{connection_limits::MAX_CONNECTIONS, network::Listener};
use peer::{datagrams::Socket, security::GossipAuthentication};
use runtime::workers::Workers;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinHandle, time::timeout};

/// How long requests to the [`PreJoinServers`] may take once the real servers start.
const PRE_JOIN_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The bound addresses.
pub(super) struct BoundListeners {
    pub(super) grpc: SharedListener,
    pub(super) http: SharedListener,
    pub(super) peer: Box<dyn Listener>,
    pub(super) gossip: Box<dyn Socket>,
    pub(super) tls: Option<GatewayTls>,
    pub(super) limits: ConnectionLimits,
}

/// The listeners for clients.
pub(super) struct ClientListeners {
    pub(super) grpc: SharedListener,
    pub(super) http: SharedListener,
    /// The TLS configuration of both listeners, until its certificates are loaded.
    tls: Option<GatewayTls>,
    pub(super) max_connections: usize,
}

impl BoundListeners {
    /// Returns the listeners for clients and for peers, and the socket for gossip.
    pub(super) fn split(self) -> (ClientListeners, Box<dyn Listener>, Box<dyn Socket>) {
        let clients = ClientListeners {
            grpc: self.grpc,
            http: self.http,
            tls: self.tls,
            max_connections: self.limits.connections,
        };
        (clients, self.peer, self.gossip)
    }
}

impl ClientListeners {
    /// Loads the TLS certificates of the listeners, and follows their changes. This requires that
    /// the node belongs to a cluster.
    pub(super) fn start_tls(
        &mut self,
        storage: &Arc<dyn NodeStorage>,
        workers: &Workers,
    ) -> Result<(), StartError> {
        match self.tls.take() {
            Some(tls) => tls.watch_certificates(storage, workers),
            None => Ok(()),
        }
    }
}

/// Binds all addresses in the settings.
pub(super) async fn bind(
    settings: &NodeConfig,
    components: &Components,
    storage: &dyn NodeStorage,
) -> Result<BoundListeners, StartError> {
    let listen = &settings.listen;
    let limits = ConnectionLimits::from_open_file_limit(components.max_open_files);
    if limits.are_low() {
        tracing::warn!(
            max_open_files = components.max_open_files,
            connections = limits.connections,
            "each listener accepts few connections, because the process may open few files; raise the hard limit to \
             65536 (LimitNOFILE= in systemd, ulimit -Hn in a shell)"
        );
    }
    let tls = GatewayTls::new(settings, storage, &components.clock, limits.handshakes)?;
    let peer = listen_at(components, "peer", listen.peer).await?;
    let mut grpc = listen_at(components, "grpc", listen.grpc).await?;
    let mut http = listen_at(components, "http", listen.http).await?;
    if let Some(tls) = &tls {
        grpc = tls.wrap_grpc_listener(grpc).map_err(io("read the address of the gRPC listener"))?;
        http = tls.wrap_http_listener(http).map_err(io("read the address of the HTTP listener"))?;
    }
    let share =
        |listener| SharedListener::new(listener).map_err(io("read the address of a listener"));
    let grpc = share(grpc)?;
    let http = share(http)?;
    let gossip = components.datagrams.open(listen.gossip, &GossipAuthentication::Disabled).await;
    Ok(BoundListeners {
        grpc,
        http,
        peer,
        gossip: gossip.map_err(io(describe_listen("gossip", listen.gossip)))?,
        tls,
        limits,
    })
}

async fn listen_at(
    components: &Components,
    key: &str,
    address: SocketAddr,
) -> Result<Box<dyn Listener>, StartError> {
    let listener = components.network.listen(address).await;
    listener.map_err(io(describe_listen(key, address)))
}

fn describe_listen(key: &str, address: SocketAddr) -> String {
    format!(
        "listen on {address}, the address in the setting listen.{key}; if another process uses the port, choose another port with --port or listen.{key}"
    )
}

/// The servers of a node that does not belong to a cluster yet. HTTP says what the node waits for,
/// and the gRPC health service reports that it does not serve.
pub(super) struct PreJoinServers {
    pub(super) readiness: watch::Sender<Readiness>,
    stop: watch::Sender<bool>,
    servers: [JoinHandle<()>; 2],
}

impl PreJoinServers {
    /// Starts servers on the addresses that the gateway uses later.
    pub(super) fn start(listeners: &BoundListeners, components: &Components) -> Self {
        let starting = Readiness::NotReady("the node is starting".into());
        let readiness = watch::Sender::new(starting);
        let stop = watch::Sender::new(false);
        let stopping = || {
            let mut stop = stop.subscribe();
            Box::pin(async move { drop(stop.wait_for(|stop| *stop).await) })
        };
        let max_connections = listeners.limits.connections;
        let router = gateway::http::not_ready_router(readiness.subscribe());
        let http = listeners.http.serve_http(
            router,
            max_connections,
            gateway::http::DEFAULT_IDLE_TIMEOUT,
            stopping(),
        );
        let services = gateway::grpc::not_ready_services(&readiness.subscribe());
        let clock = Arc::clone(&components.clock);
        let admission = AdmissionController::new(Arc::clone(&clock), RejectionMetrics::default());
        let guard = AccessGuard::new(clock);
        let grpc = listeners.grpc.serve_grpc(
            services,
            guard,
            admission,
            gateway::grpc::ConnectionPolicy::without_max_age(max_connections),
            stopping(),
        );
        let servers = [http, grpc].map(tokio::spawn);
        Self { readiness, stop, servers }
    }

    /// Stops the servers; the addresses stay bound. Clients connect again, and streams that watch
    /// the gRPC health service end.
    pub(super) async fn stop(self) {
        drop(self.readiness);
        self.stop.send_replace(true);
        for mut server in self.servers {
            if timeout(PRE_JOIN_SHUTDOWN_TIMEOUT, &mut server).await.is_err() {
                server.abort();
                // The server has now stopped accepting connections in either case.
                let _ = server.await;
            }
        }
    }
}

/// The most handshakes that a listener carries out at once.
const MAX_HANDSHAKES: usize = 1_024;

/// A listener that accepts fewer connections than this may soon refuse clients.
const FEW_CONNECTIONS: usize = 1_024;

/// The limits of each listener. Half of the files that the process may open stay reserved for the
/// store, the metadata and connections to other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The maximum number of connections of a listener for clients.
    pub connections: usize,
    /// The maximum number of connections of a listener that have not completed their handshake.
    /// They are not included in `connections`.
    pub handshakes: usize,
}

impl ConnectionLimits {
    /// The limits of a process that may have this many files open.
    pub fn from_open_file_limit(max_open_files: u64) -> Self {
        let for_connections = usize::try_from(max_open_files / 2).unwrap_or(usize::MAX);
        // Two listeners serve clients, and three carry out handshakes: 2 × 3/8 + 3 × 1/12 = 1.
        Self {
            connections: (for_connections / 8 * 3).clamp(1, MAX_CONNECTIONS),
            handshakes: (for_connections / 12).clamp(1, MAX_HANDSHAKES),
        }
    }

    /// Whether the process may open so few files that clients could be refused.
    pub const fn are_low(self) -> bool {
        self.connections < FEW_CONNECTIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_open_files_stay_reserved() {
        for max_open_files in [64, 256, 1_024, 4_096, 20_000] {
            let limits = ConnectionLimits::from_open_file_limit(max_open_files);
            let connections = 2 * limits.connections + 3 * limits.handshakes;
            assert!(connections as u64 <= max_open_files / 2, "{limits:?}");
            assert_eq!(limits.are_low(), max_open_files < 20_000);
        }
        for max_open_files in [65_536, u64::MAX] {
            let limits = ConnectionLimits::from_open_file_limit(max_open_files);
            assert_eq!((limits.connections, limits.handshakes), (4_096, 1_024));
            assert!(!limits.are_low());
        }
    }
}
