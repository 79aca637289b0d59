//! The components of a simulated node. Time and network are turmoil's, randomness comes from the
//! seed, and blocking work runs inline.

use super::{brokers::SimulatedBrokers, datagrams::SimDatagrams};
use crate::{random::Random, run::EPOCH};
use async_trait::async_trait;
use ingest::topic::MemoryTopics;
use net::network::{Connection, Listener, Network};
use node::{components::Components, storage::StorageProvider};
use peer::links::PlainLinkNetwork;
use proto::{
    environment::{Clock, ClockReading, Entropy},
    format::FormatRange,
    injected_bug::BugInjection,
};
use runtime::BlockingExecutor;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};
use turmoil::net::{TcpListener, TcpStream};

/// Builds the components of a host: its own randomness, a wall clock whose error `clock` sets, and
/// `storage`, which survives crashes of the host.
pub fn build_components(
    seed: u64,
    host: &str,
    clock: &HostClock,
    storage: Arc<dyn StorageProvider>,
) -> Components {
    Components {
        clock: Arc::new(clock.clone()),
        entropy: Arc::new(SeededEntropy::new(seed, host)),
        network: Arc::new(SimNetwork),
        links: Arc::new(PlainLinkNetwork(Arc::new(SimNetwork))),
        datagrams: Arc::new(SimDatagrams),
        storage,
        topics: Arc::new(MemoryTopics::default()),
        region_brokers: SimulatedBrokers::default().for_host(clock),
        history_store: None,
        blocking: BlockingExecutor::Inline,
        max_open_files: u64::MAX,
        max_memory_bytes: 16 << 30,
        first_segment_bytes: 0,
        is_single_server: false,
        definition_hold: None,
        initial_format: FormatRange::SUPPORTED.newest,
        injected_bug: BugInjection::NONE,
    }
}

/// Simulated time with a wall clock that may be wrong. Clones share the error of the wall clock,
/// which therefore survives a crash.
#[derive(Debug, Clone, Default)]
pub struct HostClock {
    offset_micros: Arc<AtomicI64>,
    /// The clock stops here when the simulation ends. Calls that are in flight then read it as they are dropped.
    last_nanos: Arc<AtomicU64>,
}

impl HostClock {
    /// Sets the error of the wall clock; the monotonic clock stays correct.
    pub fn set_offset_micros(&self, offset: i64) {
        self.offset_micros.store(offset, Ordering::Relaxed);
    }
}

impl Clock for HostClock {
    fn now(&self) -> ClockReading {
        let last = || Duration::from_nanos(self.last_nanos.load(Ordering::Relaxed));
        let elapsed = turmoil::sim_elapsed().unwrap_or_else(last);
        self.last_nanos.store(elapsed.as_nanos() as u64, Ordering::Relaxed);
        let true_micros = u64::try_from((EPOCH + elapsed).as_micros()).unwrap_or(u64::MAX);
        let offset = self.offset_micros.load(Ordering::Relaxed);
        ClockReading::new(elapsed, true_micros.saturating_add_signed(offset))
    }
}

/// The random bits of a host under a seed. They continue after a restart, because a host must not
/// draw the same bits again, and a real kernel does not repeat them either.
#[derive(Debug)]
pub struct SeededEntropy(Mutex<Random>);

impl SeededEntropy {
    /// The random bits of `host` under `seed`.
    pub fn new(seed: u64, host: &str) -> Self {
        Self(Mutex::new(Random::for_purpose(seed, &format!("entropy of {host}"))))
    }
}

impl Entropy for SeededEntropy {
    fn bits(&self) -> u128 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).next_u128()
    }
}

/// The network of turmoil. Hosts are addressed by `name:port`.
#[derive(Debug, Clone, Copy, Default)]
pub struct SimNetwork;

#[async_trait]
impl Network for SimNetwork {
    async fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        // A simulated host has one address, and turmoil only binds to the unspecified one.
        let any = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), address.port());
        let listener = TcpListener::bind(any).await?;
        let port = listener.local_addr()?.port();
        Ok(Box::new(SimListener { listener, address: SocketAddr::new(address.ip(), port) }))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        let stream = TcpStream::connect(address).await?;
        Ok(Box::new(stream))
    }
}

struct SimListener {
    listener: TcpListener,
    address: SocketAddr,
}

#[async_trait]
impl Listener for SimListener {
    async fn accept(&mut self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        let (stream, from) = self.listener.accept().await?;
        Ok((Box::new(stream), from))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}
