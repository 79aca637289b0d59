//! Datagrams between nodes, for gossip. They may be lost, duplicated, reordered or delayed.
//!
//! The payload is chitchat's own message type. Its byte format is private to that crate, so the
//! simulator transfers messages where UDP transfers bytes.

use crate::security::{AuthenticatedUdpSocket, GossipAuthentication};
use async_trait::async_trait;
use net::network::{PAUSE_AFTER_ERROR, log_listener_error};
use std::{io, net::SocketAddr};

pub use chitchat::{
    ChitchatEnvelope as Envelope,
    transport::{RecvOutcome as ReceiveOutcome, SendOutcome, Socket},
};

/// Opens sockets and resolves the addresses of other nodes.
#[async_trait]
pub trait DatagramNetwork: Send + Sync {
    /// Opens a socket at `address`. `authentication` says how messages are authenticated, if they
    /// are.
    async fn open(
        &self,
        address: SocketAddr,
        authentication: &GossipAuthentication,
    ) -> io::Result<Box<dyn Socket>>;

    /// Resolves `host:port` to all its addresses.
    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>>;
}

/// UDP and the machine's name resolution.
#[derive(Debug, Clone, Copy, Default)]
pub struct UdpNetwork;

#[async_trait]
impl DatagramNetwork for UdpNetwork {
    async fn open(
        &self,
        address: SocketAddr,
        authentication: &GossipAuthentication,
    ) -> io::Result<Box<dyn Socket>> {
        if let GossipAuthentication::Keyed(keys) = authentication {
            let socket = AuthenticatedUdpSocket::open(address, keys.clone()).await?;
            return Ok(Box::new(PersistentSocket(socket)));
        }
        let opened = chitchat::transport::UdpSocket::open(address).await;
        let socket = opened.map_err(|error| io::Error::other(format!("{error:#}")))?;
        Ok(Box::new(PersistentSocket(socket)))
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(tokio::net::lookup_host(address).await?.collect())
    }
}

/// A socket that continues to receive after errors. The gossip library stops at the first one.
struct PersistentSocket<S>(S);

#[async_trait]
impl<S: Socket> Socket for PersistentSocket<S> {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.0.local_addr()
    }

    async fn send(&mut self, to: SocketAddr, envelope: Envelope) -> anyhow::Result<SendOutcome> {
        self.0.send(to, envelope).await
    }

    async fn recv(&mut self) -> anyhow::Result<ReceiveOutcome> {
        loop {
            match self.0.recv().await {
                Ok(received) => return Ok(received),
                Err(error) => {
                    log_listener_error(self.0.local_addr().ok(), &error);
                    tokio::time::sleep(PAUSE_AFTER_ERROR).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chitchat::{ChitchatMessage, ProtocolVersion};

    /// Fails some times before it receives a message.
    struct FailingSocket(u32);

    #[async_trait]
    impl Socket for FailingSocket {
        fn local_addr(&self) -> anyhow::Result<SocketAddr> {
            Ok(([127, 0, 0, 1], 1).into())
        }

        async fn send(&mut self, _: SocketAddr, _: Envelope) -> anyhow::Result<SendOutcome> {
            Ok(SendOutcome { num_bytes_sent: 0 })
        }

        async fn recv(&mut self) -> anyhow::Result<ReceiveOutcome> {
            self.0 = self.0.saturating_sub(1);
            anyhow::ensure!(self.0 == 0, "no memory for the datagram");
            Ok(ReceiveOutcome {
                from_addr: self.local_addr()?,
                envelope: Envelope {
                    version: ProtocolVersion::V1,
                    message: ChitchatMessage::BadCluster,
                },
                num_bytes_received: 1,
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn gossip_is_received_after_errors() {
        let mut socket = PersistentSocket(FailingSocket(5));
        assert_eq!(socket.recv().await.unwrap().num_bytes_received, 1);
    }
}
