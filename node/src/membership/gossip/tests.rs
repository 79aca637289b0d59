//! Tests three nodes that gossip over an in-memory network with simulated time.

use super::*;
use peer::datagrams::{Envelope, ReceiveOutcome, SendOutcome};
use proto::id::{ProcessRunId, RegionId, Revision, StoreId};
use raft::placement::{Placement, state::NodeAddresses};
use registry::catalog::LastSwitch;
use runtime::clock::SystemClock;
use std::io;
use tokio::sync::mpsc;

type Datagram = (SocketAddr, Envelope);
type MemoryNetwork = Arc<Mutex<BTreeMap<SocketAddr, mpsc::UnboundedSender<Datagram>>>>;

#[derive(Clone, Default)]
struct MemoryDatagrams(MemoryNetwork);

struct MemorySocket {
    address: SocketAddr,
    datagrams: mpsc::UnboundedReceiver<Datagram>,
    network: MemoryNetwork,
}

#[async_trait]
impl DatagramNetwork for MemoryDatagrams {
    async fn open(
        &self,
        address: SocketAddr,
        _: &GossipAuthentication,
    ) -> io::Result<Box<dyn Socket>> {
        let (sender, datagrams) = mpsc::unbounded_channel();
        self.0.lock().insert(address, sender);
        Ok(Box::new(MemorySocket { address, datagrams, network: Arc::clone(&self.0) }))
    }

    async fn resolve(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let ipv6_address = "[::1]:1".parse().unwrap();
        let parsed_number = host.strip_prefix("host-").and_then(|number| number.parse().ok());
        let number: u16 = parsed_number.ok_or(io::ErrorKind::NotFound)?;
        Ok(vec![ipv6_address, address(number)])
    }
}

#[async_trait]
impl Socket for MemorySocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.address)
    }

    async fn send(&mut self, to: SocketAddr, envelope: Envelope) -> anyhow::Result<SendOutcome> {
        if let Some(receiver) = self.network.lock().get(&to) {
            let _ = receiver.send((self.address, envelope));
        }
        Ok(SendOutcome { num_bytes_sent: 1 })
    }

    async fn recv(&mut self) -> anyhow::Result<ReceiveOutcome> {
        let datagram = self.datagrams.recv().await;
        let (from_addr, envelope) = datagram.ok_or_else(|| anyhow::anyhow!("closed"))?;
        Ok(ReceiveOutcome { from_addr, envelope, num_bytes_received: 1 })
    }
}

fn address(number: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], number))
}

/// The number of the only member that stores no rows.
const GATEWAY: u16 = 9;

fn member(number: u16, process_run: u64) -> RegisteredNode {
    RegisteredNode {
        node: NodeId(u64::from(number)),
        name: format!("eu-{number}"),
        process_run: ProcessRunId(process_run),
        store: (number != GATEWAY).then_some(StoreId(1)),
        zone: "a".into(),
        reference_store: None,
        can_vote: true,
        is_gateway: false,
        addresses: NodeAddresses { gossip: format!("host-{number}"), ..NodeAddresses::default() },
        draining: false,
        fewer_copies: false,
    }
}

fn members(numbers: &[u16]) -> Arc<Placement> {
    let members = numbers.iter().map(|number| member(*number, 10 + u64::from(*number)));
    Arc::new(Placement {
        nodes: members.map(|member| (member.node, Arc::new(member))).collect(),
        ..Placement::default()
    })
}

const fn switch_at(revision: u64) -> LastSwitch {
    LastSwitch { revision: Revision(revision), at_millis: 1_000 * revision }
}

/// A node that gossips until it is dropped.
struct GossipingNode {
    liveness: Liveness,
    placements: watch::Sender<Arc<Placement>>,
    workers: Workers,
}

impl GossipingNode {
    async fn start(number: u16, process_run: u64, datagrams: &MemoryDatagrams) -> Self {
        let (placements, placement_receiver) = watch::channel(members(&[1, 2, 3]));
        let workers = Workers::default();
        let me = member(number, process_run);
        let dependencies = GossipDependencies {
            cluster: ClusterId(7),
            listen: address(number),
            region: RegionView::new(me.node, RegionId(1), "eu".into(), placement_receiver),
            me,
            authentication: GossipAuthentication::default(),
            datagrams: Arc::new(datagrams.clone()),
            clock: Arc::new(SystemClock),
            measure_usage: Box::new(move || NodeUsage {
                store_bytes: u64::from(number) << 20,
                index_bytes: 5,
                staleness: Some(Duration::from_millis(8)),
                is_nearly_full: number == 3,
                load_pause_percent: 100 * u64::from(number),
                last_switch: Some(switch_at(number.into())),
                ..NodeUsage::default()
            }),
        };
        let socket = dependencies
            .datagrams
            .open(dependencies.listen, &dependencies.authentication)
            .await
            .unwrap();
        Self { liveness: start(dependencies, socket, &workers), placements, workers }
    }

    /// The nodes that this node regards as alive, with their process runs.
    fn alive(&self) -> Vec<(u64, u64)> {
        let alive = |node: &u64| self.liveness.is_alive(NodeId(*node));
        let process_run = |node| self.liveness.node(NodeId(node)).unwrap().info.process_run.0;
        (1..=3).filter(alive).map(|node| (node, process_run(node))).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_detect_each_other_and_notice_failure_and_restart() {
    let datagrams = MemoryDatagrams::default();
    let first = GossipingNode::start(1, 11, &datagrams).await;
    let is_joining = |seconds: u64| {
        let liveness = &first.liveness;
        liveness.is_joining(NodeId(2), SystemClock.now().monotonic_micros() + seconds * 1_000_000)
    };
    sleep(Duration::from_secs(1)).await;
    assert!(is_joining(0), "the new member has sent no heartbeat yet");
    assert!(!is_joining(10), "it is lost");
    let second = GossipingNode::start(2, 12, &datagrams).await;
    let third = GossipingNode::start(3, 13, &datagrams).await;
    sleep(Duration::from_secs(4)).await;
    let all = [(1, 11), (2, 12), (3, 13)];
    for node in [&first, &second, &third] {
        assert_eq!(node.alive(), all);
    }
    assert!(!is_joining(0));
    let liveness = first.liveness.node(NodeId(3)).unwrap();
    assert_eq!((liveness.info.name.as_str(), liveness.info.usage.store_bytes), ("eu-3", 3 << 20));
    assert_eq!(liveness.info.roles, ["node", "voter"]);
    assert_eq!(first.liveness.nearly_full_nodes(), [NodeId(3)].into());

    third.workers.stop().await;
    datagrams.0.lock().remove(&address(3));
    sleep(Duration::from_secs(8)).await;
    assert_eq!(first.alive(), all[..2]);
    let silent = first.liveness.node(NodeId(3)).unwrap();
    assert!(!silent.is_alive, "its latest information is still known");
    assert_eq!(silent.info.name, "eu-3");
    assert!(
        first.liveness.nearly_full_nodes().is_empty(),
        "a dead node must not be listed as nearly full"
    );

    let _restarted = GossipingNode::start(3, 23, &datagrams).await;
    sleep(Duration::from_secs(4)).await;
    assert_eq!(first.alive(), [(1, 11), (2, 12), (3, 23)]);
}

#[tokio::test(start_paused = true)]
async fn node_hears_of_a_running_store_every_second_and_does_not_count_gateways() {
    let datagrams = MemoryDatagrams::default();
    let mut first = GossipingNode::start(1, 11, &datagrams).await;
    let second = GossipingNode::start(2, 12, &datagrams).await;
    let _gateway = GossipingNode::start(GATEWAY, 19, &datagrams).await;
    let mut hears_within_two_updates = async || {
        let mut has_heard = false;
        for _ in 0..2 {
            assert!(first.liveness.wait_for_change().await);
            has_heard |= first.liveness.has_heard_of_stores(NodeId(1));
        }
        has_heard
    };
    while !hears_within_two_updates().await {}
    for _ in 0..10 {
        assert!(hears_within_two_updates().await);
    }

    second.workers.stop().await;
    datagrams.0.lock().remove(&address(2));
    // Its last messages may still arrive, also through the gateway.
    hears_within_two_updates().await;
    assert!(!hears_within_two_updates().await);
    assert!(first.liveness.is_alive(NodeId(GATEWAY.into())));
}

#[tokio::test(start_paused = true)]
async fn longest_pause_and_newest_switch_reach_other_nodes_while_their_node_is_alive() {
    let datagrams = MemoryDatagrams::default();
    let first = GossipingNode::start(1, 11, &datagrams).await;
    let _second = GossipingNode::start(2, 12, &datagrams).await;
    let third = GossipingNode::start(3, 13, &datagrams).await;
    sleep(Duration::from_secs(4)).await;
    assert_eq!(first.liveness.longest_load_pause_percent(), 300);
    assert_eq!(first.liveness.last_switch(), Some(switch_at(3)));

    third.workers.stop().await;
    datagrams.0.lock().remove(&address(3));
    sleep(Duration::from_secs(8)).await;
    assert_eq!(first.liveness.longest_load_pause_percent(), 200);
    assert_eq!(first.liveness.last_switch(), Some(switch_at(2)));
}

#[tokio::test(start_paused = true)]
async fn full_disk_of_an_earlier_process_run_does_not_count() {
    let datagrams = MemoryDatagrams::default();
    let first = GossipingNode::start(1, 11, &datagrams).await;
    let _third = GossipingNode::start(3, 13, &datagrams).await;
    sleep(Duration::from_secs(4)).await;
    assert_eq!(first.liveness.nearly_full_nodes(), [NodeId(3)].into());

    first.placements.send_modify(|placement| {
        let nodes = &mut Arc::make_mut(placement).nodes;
        nodes.insert(NodeId(3), Arc::new(member(3, 23)));
    });
    sleep(2 * PUBLISH_INTERVAL).await;
    assert_eq!(first.alive(), [(1, 11), (3, 13)]);
    assert!(first.liveness.nearly_full_nodes().is_empty());
}

#[tokio::test(start_paused = true)]
async fn unknown_node_is_not_alive_and_member_is_contacted_by_name() {
    let datagrams = MemoryDatagrams::default();
    let first = GossipingNode::start(1, 11, &datagrams).await;
    first.placements.send_replace(members(&[1]));
    let second = GossipingNode::start(2, 12, &datagrams).await;
    second.placements.send_replace(members(&[2]));
    sleep(Duration::from_secs(4)).await;
    assert_eq!((first.alive(), second.alive()), (vec![(1, 11)], vec![(2, 12)]));
    first.placements.send_replace(members(&[1, 2]));
    sleep(Duration::from_secs(4)).await;
    assert_eq!(first.alive(), [(1, 11), (2, 12)]);
    assert_eq!(second.alive(), [(1, 11), (2, 12)]);
}
