//! The gossip network of the simulation. turmoil's datagrams carry only message numbers, and the
//! messages themselves are stored in this thread.
//!
//! A message cannot be put into a datagram, because its byte format is private to the chitchat
//! crate. turmoil still decides which datagrams are lost, delayed or blocked.

use anyhow::Context as _;
use async_trait::async_trait;
use peer::{
    datagrams::{DatagramNetwork, Envelope, ReceiveOutcome, SendOutcome, Socket},
    security::GossipAuthentication,
};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};
use turmoil::net::UdpSocket;

/// The maximum number of stored messages. The datagrams of older messages are certainly lost.
const MAX_IN_FLIGHT: usize = 4_096;

thread_local! {
    static MESSAGES: RefCell<InFlightMessages> = RefCell::default();
}

/// Messages in flight in the simulation that runs on this thread.
#[derive(Default)]
struct InFlightMessages {
    last_number: u64,
    envelopes: BTreeMap<u64, Envelope>,
}

impl InFlightMessages {
    fn insert(&mut self, envelope: Envelope) -> u64 {
        self.last_number += 1;
        self.envelopes.insert(self.last_number, envelope);
        if self.envelopes.len() > MAX_IN_FLIGHT {
            self.envelopes.pop_first();
        }
        self.last_number
    }
}

/// The datagram network of turmoil. Hosts are addressed by name.
#[derive(Debug, Clone, Copy, Default)]
pub struct SimDatagrams;

#[async_trait]
impl DatagramNetwork for SimDatagrams {
    async fn open(
        &self,
        address: SocketAddr,
        _: &GossipAuthentication,
    ) -> io::Result<Box<dyn Socket>> {
        // A simulated host has one address, and turmoil only binds to the unspecified one.
        let any = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), address.port());
        Ok(Box::new(SimSocket(UdpSocket::bind(any).await?)))
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }
        let unknown_host = || io::Error::new(io::ErrorKind::NotFound, format!("no host {address}"));
        let (host, port) = address.rsplit_once(':').ok_or_else(unknown_host)?;
        let port = port.parse().map_err(|_| unknown_host())?;
        Ok(vec![SocketAddr::new(turmoil::lookup(host), port)])
    }
}

struct SimSocket(UdpSocket);

#[async_trait]
impl Socket for SimSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.0.local_addr().context("read the local address of a simulated socket")
    }

    async fn send(&mut self, to: SocketAddr, envelope: Envelope) -> anyhow::Result<SendOutcome> {
        let number = MESSAGES.with_borrow_mut(|messages| messages.insert(envelope));
        // An unreachable host is not an error of the socket.
        let _ = self.0.send_to(&number.to_le_bytes(), to).await;
        Ok(SendOutcome { num_bytes_sent: 8 })
    }

    async fn recv(&mut self) -> anyhow::Result<ReceiveOutcome> {
        loop {
            let mut number = [0; 8];
            let (_, from_addr) = self.0.recv_from(&mut number).await?;
            let number = u64::from_le_bytes(number);
            let message = MESSAGES.with_borrow_mut(|messages| messages.envelopes.remove(&number));
            if let Some(envelope) = message {
                return Ok(ReceiveOutcome { from_addr, envelope, num_bytes_received: 8 });
            }
        }
    }
}
