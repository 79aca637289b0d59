//! Counts what the hosts of a simulation send to each other, by the kind of traffic.

use super::{SimDatagrams, SimNetwork, node::GRPC_PORT};
use async_trait::async_trait;
use net::network::{Connection, Listener, Network};
use parking_lot::Mutex;
use peer::{
    TrafficClass,
    datagrams::{DatagramNetwork, Envelope, ReceiveOutcome, SendOutcome, Socket},
    frame::announced_class,
    security::GossipAuthentication,
};
use std::{
    collections::BTreeMap,
    fmt, io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const LINK_PORT: u16 = GRPC_PORT + 3;
/// A connection without a hello in its first bytes is one of a client, and is not counted.
const MAX_HELLO_BYTES: usize = 4_096;

/// What traffic is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficKind {
    /// A connection of the peer protocol.
    Peer(TrafficClass),
    /// A replication stream between regions.
    RegionLink,
    Gossip,
}

impl fmt::Display for TrafficKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Peer(TrafficClass::Replication) => "replication",
            Self::Peer(TrafficClass::Metadata) => "metadata",
            Self::Peer(TrafficClass::Request) => "requests",
            Self::Peer(TrafficClass::Bulk) => "bulk transfers",
            Self::RegionLink => "region links",
            Self::Gossip => "gossip",
        })
    }
}

/// An amount of traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    /// Datagrams, and writes to a connection. Each would be a system call on both ends.
    pub packets: u64,
    /// Without the headers of TCP and TLS. 0 for gossip, whose encoding is private to its library.
    pub bytes: u64,
}

/// A network that counts. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct TrafficMeter(Arc<Mutex<BTreeMap<TrafficKind, Traffic>>>);

impl TrafficMeter {
    /// Returns the traffic since the last call.
    pub fn take(&self) -> BTreeMap<TrafficKind, Traffic> {
        std::mem::take(&mut self.0.lock())
    }

    fn count(&self, kind: TrafficKind, bytes: usize) {
        let mut counts = self.0.lock();
        let traffic = counts.entry(kind).or_default();
        traffic.packets += 1;
        traffic.bytes += bytes as u64;
    }
}

#[async_trait]
impl Network for TrafficMeter {
    async fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        let listener = SimNetwork.listen(address).await?;
        Ok(Box::new(MeteredListener { listener, meter: self.clone() }))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        let is_link = address.ends_with(&format!(":{LINK_PORT}"));
        Ok(MeteredConnection::wrap(SimNetwork.connect(address).await?, self, is_link))
    }
}

struct MeteredListener {
    listener: Box<dyn Listener>,
    meter: TrafficMeter,
}

#[async_trait]
impl Listener for MeteredListener {
    async fn accept(&mut self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        let is_link = self.address()?.port() == LINK_PORT;
        let (connection, from) = self.listener.accept().await?;
        Ok((MeteredConnection::wrap(connection, &self.meter, is_link), from))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        self.listener.address()
    }
}

/// Each end counts its own writes. Reads would not do: a small buffer splits one write into several.
struct MeteredConnection {
    connection: Box<dyn Connection>,
    meter: TrafficMeter,
    /// `None` until `first_bytes` contain the caller's hello of the peer protocol.
    kind: Option<TrafficKind>,
    first_bytes: Vec<u8>,
}

impl MeteredConnection {
    fn wrap(
        connection: Box<dyn Connection>,
        meter: &TrafficMeter,
        is_link: bool,
    ) -> Box<dyn Connection> {
        let kind = is_link.then_some(TrafficKind::RegionLink);
        Box::new(Self { connection, meter: meter.clone(), kind, first_bytes: Vec::new() })
    }

    /// Takes bytes of either direction. The hello comes first.
    fn find_kind(&mut self, bytes: &[u8]) {
        if self.kind.is_none() && self.first_bytes.len() < MAX_HELLO_BYTES {
            self.first_bytes.extend_from_slice(bytes);
            self.kind = announced_class(&self.first_bytes).map(TrafficKind::Peer);
        }
    }
}

impl AsyncRead for MeteredConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.connection).poll_read(context, buffer);
        self.find_kind(&buffer.filled()[before..]);
        polled
    }
}

impl AsyncWrite for MeteredConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.connection).poll_write(context, bytes);
        if let Poll::Ready(Ok(sent)) = polled {
            self.find_kind(&bytes[..sent]);
            if let Some(kind) = self.kind {
                self.meter.count(kind, sent);
            }
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}

#[async_trait]
impl DatagramNetwork for TrafficMeter {
    async fn open(
        &self,
        address: SocketAddr,
        authentication: &GossipAuthentication,
    ) -> io::Result<Box<dyn Socket>> {
        let socket = SimDatagrams.open(address, authentication).await?;
        Ok(Box::new(MeteredSocket { socket, meter: self.clone() }))
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        SimDatagrams.resolve(address).await
    }
}

struct MeteredSocket {
    socket: Box<dyn Socket>,
    meter: TrafficMeter,
}

#[async_trait]
impl Socket for MeteredSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.socket.local_addr()
    }

    async fn send(&mut self, to: SocketAddr, envelope: Envelope) -> anyhow::Result<SendOutcome> {
        self.meter.count(TrafficKind::Gossip, 0);
        self.socket.send(to, envelope).await
    }

    async fn recv(&mut self) -> anyhow::Result<ReceiveOutcome> {
        self.socket.recv().await
    }
}
