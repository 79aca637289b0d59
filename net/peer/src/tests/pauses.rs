//! Tests of unused connections, in simulated time over a network in memory.

use super::*;
use crate::keepalive::{PAUSED_PING_INTERVAL, PAUSED_SILENCE_LIMIT, PING_INTERVAL, SILENCE_LIMIT};
use net::network::{Connection, Listener};
use std::{
    io,
    net::SocketAddr,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    time::{Instant, sleep},
};

const SERVER: NodeId = NodeId(2);
const VOTER: NodeId = NodeId(9);
/// One way, as between continents.
const LATENCY: Duration = Duration::from_millis(120);

#[derive(Default)]
struct Wire {
    packets: AtomicUsize,
    drops_packets: AtomicBool,
}

struct MemoryNetwork {
    wire: Arc<Wire>,
    accepted: mpsc::UnboundedSender<DuplexStream>,
}

struct MemoryListener(mpsc::UnboundedReceiver<DuplexStream>);

#[async_trait]
impl Network for MemoryNetwork {
    async fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect(&self, _: &str) -> io::Result<Box<dyn Connection>> {
        let (client, near) = duplex(4_096);
        let (server, far) = duplex(4_096);
        let near = split(near);
        let far = split(far);
        tokio::spawn(forward(near.0, far.1, Arc::clone(&self.wire)));
        tokio::spawn(forward(far.0, near.1, Arc::clone(&self.wire)));
        self.accepted.send(server).unwrap();
        Ok(Box::new(client))
    }
}

#[async_trait]
impl Listener for MemoryListener {
    async fn accept(&mut self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        Ok((Box::new(self.0.recv().await.unwrap()), self.address()?))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 1).into())
    }
}

async fn forward(
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
    wire: Arc<Wire>,
) -> io::Result<()> {
    let mut packet = Vec::new();
    while from.read_buf(&mut packet).await? > 0 {
        wire.packets.fetch_add(1, Ordering::Relaxed);
        sleep(LATENCY).await;
        if !wire.drops_packets.load(Ordering::Relaxed) {
            to.write_all(&packet).await?;
        }
        packet.clear();
    }
    to.shutdown().await
}

/// Node 1, which has called [`SERVER`] once.
struct Caller {
    mesh: Mesh,
    class: TrafficClass,
    network: Arc<MemoryNetwork>,
    events: mpsc::UnboundedReceiver<String>,
}

impl Caller {
    async fn connect(class: TrafficClass, voter: NodeId) -> Self {
        let (accepted, connections) = mpsc::unbounded_channel();
        let handler = Arc::new(Recorder(mpsc::unbounded_channel().0));
        let server = local_node(1, 2);
        server.security.process_runs().set_voters([voter].into());
        tokio::spawn(serve(Box::new(MemoryListener(connections)), server, handler, 16));
        let network = Arc::new(MemoryNetwork { wire: Arc::default(), accepted });
        let mut caller = Self::new(local_node(1, 1), class, network);
        caller.mesh.set_voters([voter].into());
        assert_eq!(caller.call(1).await, Ok(Bytes::new()));
        assert!(caller.events.recv().await.unwrap().contains(" up "));
        caller
    }

    fn new(node: LocalNode, class: TrafficClass, network: Arc<MemoryNetwork>) -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        let mesh = Mesh::new(node, Arc::clone(&network) as _, Arc::new(Recorder(sender)));
        mesh.set_addresses([(SERVER, "server".into())].into());
        Self { mesh, class, network, events }
    }

    async fn call(&self, method: u8) -> Result<Bytes, PeerCallError> {
        self.mesh.call_frame(SERVER, self.class, method, Bytes::new(), TIMEOUT).await
    }

    fn drop_packets(&self) {
        self.network.wire.drops_packets.store(true, Ordering::Relaxed);
    }

    async fn time_until_lost(&mut self) -> Duration {
        let start = Instant::now();
        assert!(self.events.recv().await.unwrap().contains(" down "));
        start.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn unused_connection_stays_open_with_few_packets() {
    for class in [TrafficClass::Request, TrafficClass::Metadata] {
        let mut caller = Caller::connect(class, VOTER).await;
        sleep(SILENCE_LIMIT).await;
        caller.network.wire.packets.store(0, Ordering::Relaxed);
        sleep(10 * PAUSED_PING_INTERVAL).await;
        assert!(caller.network.wire.packets.load(Ordering::Relaxed) <= 30);
        assert_eq!(caller.call(SLOW).await, Ok(Bytes::from("done")), "both ends ping again");
        assert!(caller.events.try_recv().is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn call_may_begin_at_any_moment_of_a_pause() {
    let mut caller = Caller::connect(TrafficClass::Request, VOTER).await;
    for millis in (0..2_500).step_by(7) {
        sleep(Duration::from_millis(millis)).await;
        assert_eq!(caller.call(SLOW).await, Ok(Bytes::from("done")), "after {millis} ms");
    }
    assert!(caller.events.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn failure_of_a_paused_connection_is_noticed_when_it_is_used_or_much_later() {
    for is_used in [true, false] {
        let mut caller = Caller::connect(TrafficClass::Request, VOTER).await;
        sleep(4 * SILENCE_LIMIT).await;
        caller.drop_packets();
        if is_used {
            caller.mesh.send_frame(SERVER, caller.class, 7, Bytes::new());
        }
        let limit = if is_used { SILENCE_LIMIT } else { PAUSED_SILENCE_LIMIT };
        assert!(caller.time_until_lost().await <= limit + PING_INTERVAL);
    }
}

#[tokio::test(start_paused = true)]
async fn voter_keeps_hearing_a_node_and_refuses_its_second_process() {
    let mut first = Caller::connect(TrafficClass::Metadata, SERVER).await;
    sleep(PAUSED_PING_INTERVAL / 2).await;
    let copy = LocalNode { process_run: ProcessRunId(77), ..local_node(1, 1) };
    let second = Caller::new(copy, first.class, Arc::clone(&first.network));
    assert_eq!(second.call(1).await, Err(PeerCallError::NotSent));
    first.drop_packets();
    assert!(first.time_until_lost().await <= SILENCE_LIMIT);
}

/// It cannot know which process the voters have accepted.
#[tokio::test(start_paused = true)]
async fn node_that_does_not_vote_refuses_neither_process_of_another_such_node() {
    let first = Caller::connect(TrafficClass::Metadata, VOTER).await;
    let copy = LocalNode { process_run: ProcessRunId(77), ..local_node(1, 1) };
    let second = Caller::new(copy, first.class, Arc::clone(&first.network));
    assert_eq!(second.call(1).await, Ok(Bytes::new()));
}
