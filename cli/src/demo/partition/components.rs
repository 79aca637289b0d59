//! Network components that isolated regions cannot use to reach the others.

use super::{RegionPartitions, RegionPath, connection::CrossRegionConnection};
use async_trait::async_trait;
use net::network::{Connection, Listener, Network};
use peer::{
    datagrams::{DatagramNetwork, Envelope, ReceiveOutcome, SendOutcome, Socket},
    links::{LinkEndpoint, LinkNetwork},
    security::{GossipAuthentication, PeerSecurity},
};
use std::{io, net::SocketAddr, sync::Arc};

impl RegionPartitions {
    fn path_to_address(&self, address: &str) -> Option<RegionPath> {
        let (_, port) = address.rsplit_once(':')?;
        self.path_to(port.parse().ok()?)
    }
}

/// Connects over `path`, or fails if the path is blocked.
async fn connect_over(
    path: Option<RegionPath>,
    connecting: impl Future<Output = io::Result<Box<dyn Connection>>>,
) -> io::Result<Box<dyn Connection>> {
    let Some(path) = path else {
        return connecting.await;
    };
    if !path.is_open() {
        return Err(io::ErrorKind::HostUnreachable.into());
    }
    Ok(Box::new(CrossRegionConnection::new(connecting.await?, path)))
}

/// Connections between nodes.
pub struct PartitionableNetwork(pub RegionPartitions, pub Arc<dyn Network>);

#[async_trait]
impl Network for PartitionableNetwork {
    async fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        self.1.listen(address).await
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        connect_over(self.0.path_to_address(address), self.1.connect(address)).await
    }
}

/// Connections for the links between regions.
pub struct PartitionableLinkNetwork(pub RegionPartitions, pub Arc<dyn LinkNetwork>);

struct PartitionableLinkEndpoint(RegionPartitions, Arc<dyn LinkEndpoint>);

#[async_trait]
impl LinkNetwork for PartitionableLinkNetwork {
    async fn open(
        &self,
        address: SocketAddr,
        security: &PeerSecurity,
    ) -> io::Result<Arc<dyn LinkEndpoint>> {
        let endpoint = self.1.open(address, security).await?;
        Ok(Arc::new(PartitionableLinkEndpoint(self.0.clone(), endpoint)))
    }
}

#[async_trait]
impl LinkEndpoint for PartitionableLinkEndpoint {
    async fn accept(&self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        self.1.accept().await
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        connect_over(self.0.path_to_address(address), self.1.connect(address)).await
    }
}

/// Gossip.
pub struct PartitionableDatagrams(pub RegionPartitions, pub Arc<dyn DatagramNetwork>);

struct PartitionableSocket(RegionPartitions, Box<dyn Socket>);

#[async_trait]
impl DatagramNetwork for PartitionableDatagrams {
    async fn open(
        &self,
        address: SocketAddr,
        authentication: &GossipAuthentication,
    ) -> io::Result<Box<dyn Socket>> {
        let socket = self.1.open(address, authentication).await?;
        Ok(Box::new(PartitionableSocket(self.0.clone(), socket)))
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        self.1.resolve(address).await
    }
}

#[async_trait]
impl Socket for PartitionableSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.1.local_addr()
    }

    async fn send(&mut self, to: SocketAddr, envelope: Envelope) -> anyhow::Result<SendOutcome> {
        let path = self.0.path_to(to.port());
        if path.is_some_and(|path| !path.is_open()) {
            // The datagram is lost.
            return Ok(SendOutcome { num_bytes_sent: 0 });
        }
        self.1.send(to, envelope).await
    }

    async fn recv(&mut self) -> anyhow::Result<ReceiveOutcome> {
        self.1.recv().await
    }
}
