//! Connections between nodes in different regions. Each carries many byte streams, over networks
//! with high latency and high bandwidth.

mod quic;

pub use quic::QuicLinkNetwork;

use crate::security::PeerSecurity;
use async_trait::async_trait;
use net::network::{Connection, Listener, Network, accept_next};
use std::{io, net::SocketAddr, sync::Arc};
use tokio::sync::Mutex;

/// Opens a node's endpoint for links.
#[async_trait]
pub trait LinkNetwork: Send + Sync {
    /// Listens at `address` with the certificates in `security`.
    async fn open(
        &self,
        address: SocketAddr,
        security: &PeerSecurity,
    ) -> io::Result<Arc<dyn LinkEndpoint>>;
}

/// The endpoint of one node.
#[async_trait]
pub trait LinkEndpoint: Send + Sync {
    /// Accepts the next stream that another node opened. It fails only if the endpoint is closed.
    async fn accept(&self) -> io::Result<(Box<dyn Connection>, SocketAddr)>;

    /// Opens a stream to `host:port`. Bytes that have not arrived when it is dropped may be lost.
    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>>;
}

/// Links over the same kind of connections as within a region. The simulator uses them.
pub struct PlainLinkNetwork(pub Arc<dyn Network>);

struct PlainLinkEndpoint {
    network: Arc<dyn Network>,
    listener: Mutex<Box<dyn Listener>>,
}

#[async_trait]
impl LinkNetwork for PlainLinkNetwork {
    async fn open(
        &self,
        address: SocketAddr,
        _: &PeerSecurity,
    ) -> io::Result<Arc<dyn LinkEndpoint>> {
        let listener = self.0.listen(address).await?;
        Ok(Arc::new(PlainLinkEndpoint {
            network: Arc::clone(&self.0),
            listener: Mutex::new(listener),
        }))
    }
}

#[async_trait]
impl LinkEndpoint for PlainLinkEndpoint {
    async fn accept(&self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        Ok(accept_next(&mut **self.listener.lock().await).await)
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        self.network.connect(address).await
    }
}
