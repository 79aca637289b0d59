//! An in-memory network whose connections break when one of their ends stops.

use async_trait::async_trait;
use net::network::{Connection, Listener, Network};
use parking_lot::Mutex;
use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc};
use tokio::{
    io::{DuplexStream, copy_bidirectional, duplex},
    sync::mpsc,
    task::AbortHandle,
};

const BUFFER_BYTES: usize = 1 << 20;

#[derive(Default)]
struct TestNetworkState {
    listeners: BTreeMap<String, mpsc::UnboundedSender<DuplexStream>>,
    /// The addresses of both ends, and the task that carries the bytes.
    connections: Vec<(String, String, AbortHandle)>,
}

/// One node's view of the network. Clones share the same network.
#[derive(Clone)]
pub struct TestNetwork {
    own_address: String,
    shared: Arc<Mutex<TestNetworkState>>,
}

impl TestNetwork {
    pub fn new() -> Self {
        Self { own_address: String::new(), shared: Arc::default() }
    }

    /// Returns the view of the node at `address`.
    pub fn view_of(&self, address: &str) -> Self {
        Self { own_address: address.to_owned(), ..self.clone() }
    }

    /// Breaks all connections of a node.
    pub fn disconnect(&self, address: &str) {
        let mut shared = self.shared.lock();
        shared.listeners.remove(address);
        shared.connections.retain(|(client, server, task)| {
            let has_end = client == address || server == address;
            if has_end {
                task.abort();
            }
            !has_end
        });
    }
}

#[async_trait]
impl Network for TestNetwork {
    async fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.shared.lock().listeners.insert(address.to_string(), sender);
        Ok(Box::new(TestListener(address, receiver)))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        let (client, mut client_side) = duplex(BUFFER_BYTES);
        let (mut server_side, server) = duplex(BUFFER_BYTES);
        let mut shared = self.shared.lock();
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let listener = shared.listeners.get(address).ok_or_else(refused)?;
        listener.send(server).map_err(|_| refused())?;
        let forward_bytes = async move {
            // A connection ends when one of its ends is closed.
            let _ = copy_bidirectional(&mut client_side, &mut server_side).await;
        };
        let task = tokio::spawn(forward_bytes).abort_handle();
        shared.connections.push((self.own_address.clone(), address.to_owned(), task));
        Ok(Box::new(client))
    }
}

struct TestListener(SocketAddr, mpsc::UnboundedReceiver<DuplexStream>);

#[async_trait]
impl Listener for TestListener {
    async fn accept(&mut self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        let stream = self.1.recv().await;
        let stream = stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected))?;
        Ok((Box::new(stream), self.0))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }
}
