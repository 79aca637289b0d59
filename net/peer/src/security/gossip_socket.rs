//! A UDP socket for gossip that authenticates each datagram with a tag. Only nodes of the cluster
//! can create valid tags.
//!
//! A tag proves that a node wrote the datagram, not that it is new. Replayed datagrams do no harm,
//! because gossip orders by version what each node reports about itself. The content is not
//! encrypted: it consists of names, addresses and loads of nodes.
//!
//! The byte format of gossip messages is private to the chitchat library. So messages pass through
//! a socket of the library on loopback: datagrams that the library writes there are tagged and
//! sent, and received datagrams with a valid tag are forwarded to it.

use anyhow::Context as _;
use async_trait::async_trait;
use chitchat::{
    ChitchatEnvelope as Envelope,
    transport::{RecvOutcome as ReceiveOutcome, SendOutcome, Socket},
};
use net::tls::{CredentialsError, credentials_error};
use parking_lot::RwLock;
use ring::hmac;
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{net::UdpSocket, time::timeout};

/// The maximum size of a UDP datagram.
const DATAGRAM_BYTES: usize = 65_507;
/// A datagram on loopback arrives at once or never.
const RELAY_TIMEOUT: Duration = Duration::from_millis(100);
/// The size of a truncated tag. 128 bits cannot be guessed.
const TAG_BYTES: usize = 16;

#[derive(Clone, Default)]
pub enum GossipAuthentication {
    /// No authentication, in an insecure cluster.
    #[default]
    Disabled,
    Keyed(GossipKeys),
}

/// The keys whose tags are valid. The first one tags what is sent. Clones share them.
#[derive(Clone, Default)]
pub struct GossipKeys(Arc<RwLock<Vec<hmac::Key>>>);

impl GossipKeys {
    /// Replaces the keys. Each has 64 hexadecimal digits.
    pub(super) fn replace(&self, own: &str, other: Option<&str>) -> Result<(), CredentialsError> {
        let parse = |digits| {
            let bytes =
                super::node_identity::decode_hex(digits).filter(|bytes| bytes.len() == 32)?;
            Some(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
        };
        let keys: Option<_> = [own].into_iter().chain(other).map(parse).collect();
        let invalid = || credentials_error("read the gossip key")("it does not have 256 bits");
        *self.0.write() = keys.ok_or_else(invalid)?;
        Ok(())
    }
}

fn compute_tag(key: &hmac::Key, bytes: &[u8]) -> [u8; TAG_BYTES] {
    *hmac::sign(key, bytes).as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

pub struct AuthenticatedUdpSocket {
    keys: GossipKeys,
    /// The socket that other nodes reach.
    outer: UdpSocket,
    /// The library's socket on loopback.
    library: chitchat::transport::UdpSocket,
    /// This type's socket on loopback, which exchanges datagrams with the library.
    relay: UdpSocket,
    library_address: SocketAddr,
    buffer: Vec<u8>,
    /// The sender and the length of a datagram that was forwarded to the library and has not been
    /// returned yet.
    forwarded: Option<(SocketAddr, usize)>,
}

impl AuthenticatedUdpSocket {
    pub async fn open(address: SocketAddr, keys: GossipKeys) -> io::Result<Self> {
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let library = chitchat::transport::UdpSocket::open(loopback).await;
        let library = library.map_err(|error| io::Error::other(format!("{error:#}")))?;
        let library_address = library.local_addr();
        Ok(Self {
            keys,
            outer: UdpSocket::bind(address).await?,
            library_address: library_address
                .map_err(|error| io::Error::other(format!("{error:#}")))?,
            library,
            relay: UdpSocket::bind(loopback).await?,
            buffer: vec![0; DATAGRAM_BYTES],
            forwarded: None,
        })
    }

    /// Receives the datagram that the library wrote, and returns its length.
    async fn receive_from_library(&mut self) -> io::Result<usize> {
        loop {
            let (length, from) = self.relay.recv_from(&mut self.buffer).await?;
            // Other processes on this machine could write to this socket.
            if from == self.library_address {
                return Ok(length);
            }
        }
    }

    /// Checks the tag at the end of the first `length` bytes of the buffer. Returns the bytes
    /// before it if the tag is valid.
    fn verify(&self, length: usize) -> Option<&[u8]> {
        let (bytes, tag) = self.buffer[..length].split_last_chunk::<TAG_BYTES>()?;
        let is_valid = |key| {
            let expected = compute_tag(key, bytes);
            let differing = expected.iter().zip(tag).fold(0, |bits, (a, b)| bits | (a ^ b));
            std::hint::black_box(differing) == 0
        };
        self.keys.0.read().iter().any(is_valid).then_some(bytes)
    }
}

#[async_trait]
impl Socket for AuthenticatedUdpSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.outer.local_addr().context("read the address of the gossip socket")
    }

    async fn send(&mut self, to: SocketAddr, envelope: Envelope) -> anyhow::Result<SendOutcome> {
        let relay = self.relay.local_addr().context("read the address of the gossip relay")?;
        // A datagram that arrived too late belongs to an earlier message.
        while self.relay.try_recv_from(&mut self.buffer).is_ok() {}
        self.library.send(relay, envelope).await?;
        let Ok(length) = timeout(RELAY_TIMEOUT, self.receive_from_library()).await else {
            return Ok(SendOutcome { num_bytes_sent: 0 });
        };
        let length = length?;
        if length + TAG_BYTES > DATAGRAM_BYTES {
            tracing::warn!(
                length,
                "dropped a gossip message: with its tag it is too long for a datagram"
            );
            return Ok(SendOutcome { num_bytes_sent: 0 });
        }
        let tag = compute_tag(&self.keys.0.read()[0], &self.buffer[..length]);
        self.buffer[length..length + TAG_BYTES].copy_from_slice(&tag);
        let sent = self.outer.send_to(&self.buffer[..length + TAG_BYTES], to);
        let num_bytes_sent = sent.await.context("send gossip")?;
        Ok(SendOutcome { num_bytes_sent })
    }

    /// May be dropped at any await. The next call receives the datagram that was forwarded to the
    /// library.
    async fn recv(&mut self) -> anyhow::Result<ReceiveOutcome> {
        loop {
            if let Some((from_addr, num_bytes_received)) = self.forwarded {
                let Ok(received) = timeout(RELAY_TIMEOUT, self.library.recv()).await else {
                    self.forwarded = None;
                    continue;
                };
                let received = received?;
                if received.from_addr != self.relay.local_addr()? {
                    continue;
                }
                self.forwarded = None;
                return Ok(ReceiveOutcome {
                    from_addr,
                    envelope: received.envelope,
                    num_bytes_received,
                });
            }
            let (length, from) = match self.outer.recv_from(&mut self.buffer).await {
                Ok(received) => received,
                // The reply of a machine on which nothing listens at that port.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
                Err(error) => return Err(error).context("receive gossip"),
            };
            match self.verify(length) {
                Some(bytes) => {
                    self.relay.send_to(bytes, self.library_address).await?;
                    self.forwarded = Some((from, length));
                }
                None => tracing::debug!(%from, "dropped a gossip datagram without a valid tag"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chitchat::{ChitchatMessage, ProtocolVersion};

    async fn socket_with_key(key: &str) -> AuthenticatedUdpSocket {
        let keys = GossipKeys::default();
        keys.replace(key, None).unwrap();
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        AuthenticatedUdpSocket::open(loopback, keys).await.unwrap()
    }

    fn message() -> Envelope {
        Envelope { version: ProtocolVersion::V1, message: ChitchatMessage::BadCluster }
    }

    #[tokio::test]
    async fn only_datagrams_tagged_with_the_same_key_are_received() {
        let shared_key = "11".repeat(32);
        let other_key = "22".repeat(32);
        let mut one = socket_with_key(&shared_key).await;
        let mut two = socket_with_key(&shared_key).await;
        let mut socket = socket_with_key(&other_key).await;
        let plain = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = two.local_addr().unwrap();
        socket.send(address, message()).await.unwrap();
        plain.send_to(b"", address).await.unwrap();
        plain.send_to(&[0; 64], address).await.unwrap();
        for _ in 0..3 {
            let sent = one.send(address, message()).await.unwrap();
            assert!(sent.num_bytes_sent > TAG_BYTES);
        }
        for _ in 0..3 {
            let received = timeout(Duration::from_secs(20), two.recv()).await;
            let received = received.expect("the datagram was sent").unwrap();
            assert_eq!(received.from_addr, one.local_addr().unwrap());
            assert_eq!(received.envelope, message());
        }
        let more = timeout(RELAY_TIMEOUT * 2, two.recv()).await;
        assert!(more.is_err(), "{more:?}");

        // As during a rotation.
        two.keys.replace(&shared_key, Some(&other_key)).unwrap();
        socket.send(address, message()).await.unwrap();
        let received = timeout(Duration::from_secs(20), two.recv()).await.unwrap().unwrap();
        assert_eq!(received.from_addr, socket.local_addr().unwrap());
    }

    #[test]
    fn key_has_256_bits() {
        for bad in ["", "11", &"1".repeat(63), &"xy".repeat(32)] {
            assert!(GossipKeys::default().replace(bad, None).is_err(), "{bad}");
        }
    }
}
