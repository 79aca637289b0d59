//! Links over QUIC. One connection carries all streams that a node opens to another, and ends with
//! the last of them. Its flow control windows fit a round trip of 200 ms at 1 Gbit/s.
//!
//! In a secure cluster both ends present certificates from the cluster's authority. In an insecure
//! one each node presents a temporary certificate that it generated itself, and nothing is
//! verified. A connection with the certificate of a removed node is refused, or closed.

use super::{Connection, LinkEndpoint, LinkNetwork};
use crate::security::{LinkTlsConfig, PeerSecurity, certified_node};
use async_trait::async_trait;
use futures::future::BoxFuture;
use net::network::{PAUSE_AFTER_ERROR, log_listener_error};
use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, ClientConfig, Endpoint, Incoming, RecvStream, Runtime as _, SendStream,
    ServerConfig, TransportConfig, UdpPoller, VarInt,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
    udp::{RecvMeta, Transmit},
};
use rustix::net::sockopt::{set_socket_recv_buffer_size, set_socket_send_buffer_size};
use rustls::pki_types::CertificateDer;
use std::{
    collections::BTreeMap,
    future::Future as _,
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::lookup_host,
    sync::mpsc,
    time::{Sleep, sleep, timeout},
};

/// The bytes in flight on a connection: 200 ms at 1 Gbit/s are 25 MB.
const CONNECTION_WINDOW: u32 = 32 << 20;
/// The bytes in flight on one stream.
const STREAM_WINDOW: u32 = 16 << 20;
/// The size of the kernel's socket buffers. Bursts wait there until a thread reads or sends them.
/// If the buffer overflows, packets are lost, and QUIC reduces its send rate as if the network were
/// slow. The kernel may grant less, up to its own limit.
const SOCKET_BYTES: usize = 8 << 20;
/// A peer that sends nothing for this long counts as disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);
/// How often an idle connection sends a keep-alive.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Streams that another node may have open at once.
const MAX_STREAMS: u32 = 256;
/// Opened streams that may wait to be accepted.
const MAX_WAITING_STREAMS: usize = 64;
/// The code with which a connection is closed because of the other end's certificate.
const REFUSED: VarInt = VarInt::from_u32(1);

#[derive(Debug, Clone, Copy, Default)]
pub struct QuicLinkNetwork;

struct QuicLinkEndpoint {
    endpoint: Endpoint,
    security: PeerSecurity,
    connections: Mutex<BTreeMap<SocketAddr, Weak<OpenedConnection>>>,
    streams: tokio::sync::Mutex<mpsc::Receiver<(QuicStream, SocketAddr)>>,
}

/// A connection that this node opened. Its streams share it, so an unused one sends no keep-alives.
struct OpenedConnection(quinn::Connection);

impl OpenedConnection {
    async fn open_stream(self: Arc<Self>) -> io::Result<Box<dyn Connection>> {
        let (send, receive) = self.0.open_bi().await?;
        Ok(Box::new(QuicStream { send, receive, _connection: Some(self) }))
    }
}

impl Drop for OpenedConnection {
    fn drop(&mut self) {
        self.0.close(VarInt::from_u32(0), b"the connection is not used any more");
    }
}

#[async_trait]
impl LinkNetwork for QuicLinkNetwork {
    async fn open(
        &self,
        address: SocketAddr,
        security: &PeerSecurity,
    ) -> io::Result<Arc<dyn LinkEndpoint>> {
        let socket = UdpSocket::bind(address)?;
        set_socket_recv_buffer_size(&socket, SOCKET_BYTES)?;
        set_socket_send_buffer_size(&socket, SOCKET_BYTES)?;
        let server = server_config(&security.link_configs().map_err(io::Error::other)?)?;
        let runtime = Arc::new(quinn::TokioRuntime);
        let settings = quinn::EndpointConfig::default();
        let socket = Arc::new(PersistentSocket {
            socket: runtime.wrap_udp_socket(socket)?,
            pause: Mutex::new(None),
        });
        let endpoint = Endpoint::new_with_abstract_socket(settings, Some(server), socket, runtime)?;
        let (sender, streams) = mpsc::channel(MAX_WAITING_STREAMS);
        tokio::spawn(accept_all(endpoint.clone(), security.clone(), sender));
        Ok(Arc::new(QuicLinkEndpoint {
            endpoint,
            security: security.clone(),
            connections: Mutex::default(),
            streams: tokio::sync::Mutex::new(streams),
        }))
    }
}

#[async_trait]
impl LinkEndpoint for QuicLinkEndpoint {
    async fn accept(&self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        let next = self.streams.lock().await.recv().await;
        let (stream, from) = next.ok_or(io::ErrorKind::NotConnected)?;
        Ok((Box::new(stream), from))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        let mut addresses = lookup_host(address).await?;
        let address = addresses.next().ok_or(io::ErrorKind::NotFound)?;
        let existing_connection = self.connections.lock().get(&address).and_then(Weak::upgrade);
        if let Some(connection) = existing_connection
            && let Ok(stream) = connection.open_stream().await
        {
            return Ok(stream);
        }
        let distrusted = self.security.wait_until_distrusted();
        let configs = self.security.link_configs().map_err(io::Error::other)?;
        let (client, name) = client_config(&configs)?;
        let connecting = self.endpoint.connect_with(client, address, &name);
        let connecting = connecting.map_err(io::Error::other)?;
        let connection = timeout(CONNECT_TIMEOUT, connecting).await?.map_err(io::Error::other)?;
        if configs.is_secured() {
            close_when_refused(&connection, &self.security, distrusted)?;
        }
        let connection = Arc::new(OpenedConnection(connection));
        {
            let mut connections = self.connections.lock();
            connections.retain(|_, other| other.strong_count() > 0);
            connections.insert(address, Arc::downgrade(&connection));
        }
        connection.open_stream().await
    }
}

impl Drop for QuicLinkEndpoint {
    fn drop(&mut self) {
        self.endpoint.close(VarInt::from_u32(0), b"the node stops");
    }
}

/// Accepts connections. Each handshake uses the certificate that the node has at that time.
async fn accept_all(
    endpoint: Endpoint,
    security: PeerSecurity,
    streams: mpsc::Sender<(QuicStream, SocketAddr)>,
) {
    while let Some(incoming) = endpoint.accept().await {
        if streams.is_closed() {
            return;
        }
        let distrusted = security.wait_until_distrusted();
        let configs = security.link_configs().map_err(io::Error::other);
        match configs.and_then(|configs| Ok((server_config(&configs)?, configs.is_secured()))) {
            Ok((server, is_secure)) => {
                let streams = streams.clone();
                tokio::spawn(accept_streams(
                    incoming,
                    Arc::new(server),
                    is_secure.then(|| security.clone()),
                    distrusted,
                    streams,
                ));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections from other regions: the node's certificates are not usable");
                incoming.refuse();
            }
        }
    }
}

/// `security` is `None` in an insecure cluster, whose certificates identify no node.
async fn accept_streams(
    incoming: Incoming,
    server: Arc<ServerConfig>,
    security: Option<PeerSecurity>,
    distrusted: BoxFuture<'static, ()>,
    streams: mpsc::Sender<(QuicStream, SocketAddr)>,
) {
    let from = incoming.remote_address();
    let Ok(connecting) = incoming.accept_with(server) else {
        return;
    };
    let connection = match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => {
            tracing::debug!(%from, %error, "the handshake of a link failed");
            return;
        }
        Err(_) => return,
    };
    if let Some(security) = security
        && let Err(error) = close_when_refused(&connection, &security, distrusted)
    {
        tracing::debug!(%from, %error, "a link was refused");
        return;
    }
    while let Ok((send, receive)) = connection.accept_bi().await {
        if streams.send((QuicStream { send, receive, _connection: None }, from)).await.is_err() {
            return;
        }
    }
}

/// Closes a connection of a secure cluster as soon as the node at its other end is removed or
/// `distrusted` completes. Fails if that node is removed already or has presented no certificate.
fn close_when_refused(
    connection: &quinn::Connection,
    security: &PeerSecurity,
    distrusted: BoxFuture<'static, ()>,
) -> io::Result<()> {
    let removed_nodes = security.removed_nodes();
    const REMOVED: &str = "the node was removed from the cluster";
    let refuse = |reason: &str| {
        connection.close(REFUSED, reason.as_bytes());
        Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
    };
    let identity = connection.peer_identity();
    let chain = identity.and_then(|identity| identity.downcast::<Vec<CertificateDer<'_>>>().ok());
    let Some(node) = chain.and_then(|chain| certified_node(chain.first()?)) else {
        return refuse("a certificate from the cluster's authority is required");
    };
    if removed_nodes.contains(node) {
        return refuse(REMOVED);
    }
    let connection = connection.clone();
    let removed_nodes = removed_nodes.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = removed_nodes.wait_for(node) => connection.close(REFUSED, REMOVED.as_bytes()),
            () = distrusted => connection.close(REFUSED, b"the certificate authority was replaced"),
            _ = connection.closed() => {}
        }
    });
    Ok(())
}

fn transport_config() -> Arc<TransportConfig> {
    let mut transport = TransportConfig::default();
    let idle = IDLE_TIMEOUT.try_into().expect("seconds fit");
    transport
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(u64::from(CONNECTION_WINDOW))
        .max_concurrent_bidi_streams(VarInt::from_u32(MAX_STREAMS))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(KEEP_ALIVE_INTERVAL));
    Arc::new(transport)
}

fn server_config(configs: &LinkTlsConfig) -> io::Result<ServerConfig> {
    let crypto = QuicServerConfig::try_from(configs.server.clone()).map_err(io::Error::other)?;
    let mut server = ServerConfig::with_crypto(Arc::new(crypto));
    server.transport_config(transport_config());
    Ok(server)
}

fn client_config(configs: &LinkTlsConfig) -> io::Result<(ClientConfig, String)> {
    let crypto = QuicClientConfig::try_from(configs.client.clone()).map_err(io::Error::other)?;
    let mut client = ClientConfig::new(Arc::new(crypto));
    client.transport_config(transport_config());
    Ok((client, configs.name.clone()))
}

/// A socket that continues to receive after errors. The QUIC library closes its endpoint at the
/// first one.
#[derive(Debug)]
struct PersistentSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    /// The pause after an error.
    pause: Mutex<Option<Pin<Box<Sleep>>>>,
}

impl AsyncUdpSocket for PersistentSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut pause = self.pause.lock();
        loop {
            if let Some(sleep) = pause.as_mut() {
                ready!(sleep.as_mut().poll(context));
                *pause = None;
            }
            match ready!(self.socket.poll_recv(context, buffers, meta)) {
                Err(error) if error.kind() != io::ErrorKind::ConnectionReset => {
                    log_listener_error(self.socket.local_addr().ok(), &error);
                    *pause = Some(Box::pin(sleep(PAUSE_AFTER_ERROR)));
                }
                // The library ignores resets, which anybody on the network can cause.
                received => return Poll::Ready(received),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

/// Both directions of one stream.
struct QuicStream {
    send: SendStream,
    receive: RecvStream,
    /// `None` if the other node opened the stream.
    _connection: Option<Arc<OpenedConnection>>,
}

impl AsyncRead for QuicStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.receive), context, buffer)
    }
}

impl AsyncWrite for QuicStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.send), context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.send), context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_shutdown(Pin::new(&mut self.send), context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn streams_share_a_connection_that_ends_with_the_last_of_them() {
        let security = PeerSecurity::default();
        let any_port = "127.0.0.1:0".parse().unwrap();
        let config = server_config(&security.link_configs().unwrap()).unwrap();
        let server = Endpoint::server(config, any_port).unwrap();
        let address = server.local_addr().unwrap().to_string();
        let client = QuicLinkNetwork.open(any_port, &security).await.unwrap();
        let accepting = async { server.accept().await.unwrap().await.unwrap() };
        let (first, connection) = tokio::join!(client.connect(&address), accepting);
        let mut second = client.connect(&address).await.unwrap();

        drop(first.unwrap());
        second.write_u8(7).await.unwrap();
        let _first = connection.accept_bi().await.unwrap();
        assert_eq!(connection.accept_bi().await.unwrap().1.read_u8().await.unwrap(), 7);

        drop(second);
        let reason = connection.closed().await.to_string();
        assert!(reason.contains("not used any more"), "{reason}");
    }
}
