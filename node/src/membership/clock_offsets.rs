//! Measures the clock offset between this node and the other nodes of its region, every few
//! seconds, and lets the [`MonitoredClock`] compare them.
//!
//! The other node reads its clock at some point between the request and the response. The middle of
//! the round trip is the best estimate, with an error of at most half the round trip. So the sample
//! with the shortest round trip counts.
//!
//! The same calls show which nodes this one can reach.

use crate::membership::reachability::{ReachabilityMap, ReachabilityOutcome};
use async_trait::async_trait;
use futures::future::join_all;
use metadata::group::MetadataGroup;
use parking_lot::Mutex;
use peer::{ClockResponse, Handler, Mesh, PeerHandlerError, ReadClock, TrafficClass};
use proto::{environment::ClockReading, id::NodeId};
use raft::placement::{Placement, RegisteredNode};
use replication::{
    MonotonicMicros,
    clock_monitor::{ClockState, PeerClock, WallClockBase},
};
use runtime::monitored_clock::MonitoredClock;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// How often nodes are sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// How many of the nodes that have answered are sampled at once. In a larger region they take turns, so that its calls
/// do not grow with the square of its nodes.
const NODES_PER_ROUND: usize = 8;
/// How often each node is sampled while this node does not trust its own clock.
const FAST_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// How often each node is sampled while none answers, so that a node soon notices that it is cut
/// off, and that it no longer is.
const UNANSWERED_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may take to answer. A slower response would be too inaccurate.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of samples stored for each node. In a small region they cover one minute, so a change
/// of a node's clock shows within that time.
const SAMPLES_PER_NODE: usize = 12;

/// Answers with the wall clock of this node's machine.
pub struct ClockHandler(pub Arc<MonitoredClock>);

#[async_trait]
impl Handler<ReadClock> for ClockHandler {
    async fn call(&self, _: NodeId, _: ReadClock) -> Result<ClockResponse, PeerHandlerError> {
        Ok(ClockResponse {
            is_trusted: self.0.state() == ClockState::Trusted,
            wall_micros: self.0.machine_reading().wall_micros,
        })
    }
}

/// The result of comparing this machine's clock with that of another node once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ClockSample {
    /// By how much the other clock is ahead; negative if it is behind.
    ahead_micros: i64,
    round_trip_micros: u64,
    /// Whether the other node trusts its clock.
    is_trusted: bool,
}

impl ClockSample {
    /// Computes the offset of a remote clock from two readings of the local one, before and after
    /// the call.
    fn between(
        sent_at: ClockReading,
        remote_wall_micros: u64,
        is_trusted: bool,
        received_at: ClockReading,
    ) -> Self {
        let round_trip_micros =
            received_at.monotonic_micros().saturating_sub(sent_at.monotonic_micros());
        // The round trip is measured with the monotonic clock, because the local wall clock may be
        // set during the call.
        let middle = i128::from(sent_at.wall_micros) + i128::from(round_trip_micros / 2);
        let ahead = i128::from(remote_wall_micros) - middle;
        let ahead = ahead.clamp(i64::MIN.into(), i64::MAX.into());
        Self {
            ahead_micros: i64::try_from(ahead).unwrap_or(i64::MAX),
            round_trip_micros,
            is_trusted,
        }
    }

    /// The other clock, on the monotonic clock of this node.
    fn peer_clock(self, sent_at: ClockReading) -> PeerClock {
        let sent_at_micros = MonotonicMicros(sent_at.monotonic_micros());
        let own = WallClockBase::at(sent_at.wall_micros, sent_at_micros);
        PeerClock {
            base: WallClockBase(own.0.saturating_add(self.ahead_micros)),
            error_micros: self.round_trip_micros / 2,
            is_trusted: self.is_trusted,
        }
    }
}

/// The clocks of the nodes that answered their last call, the one that was sampled longest ago first.
#[derive(Default)]
struct LatestClocks(VecDeque<(NodeId, PeerClock)>);

impl LatestClocks {
    /// Returns the nodes to sample now, and forgets their clocks: those whose turn it is, and all without a clock.
    fn take_due(&mut self, nodes: &[NodeId]) -> Vec<NodeId> {
        self.0.retain(|(node, _)| nodes.contains(node));
        self.0.drain(..NODES_PER_ROUND.min(self.0.len()));
        let known: BTreeSet<_> = self.0.iter().map(|(node, _)| node).collect();
        nodes.iter().filter(|node| !known.contains(node)).copied().collect()
    }

    /// Adds the answers of a round. If there are none, this node may be cut off, and all others are due.
    fn add(&mut self, answers: Vec<(NodeId, PeerClock)>) {
        if answers.is_empty() {
            self.0.clear();
        }
        self.0.extend(answers);
    }
}

/// Compares this node's clock with those of the other nodes of its region. Clones share the
/// samples.
#[derive(Clone)]
pub struct ClockOffsets {
    clock: Arc<MonitoredClock>,
    samples: Arc<Mutex<BTreeMap<NodeId, VecDeque<ClockSample>>>>,
    reachability: Arc<Mutex<ReachabilityMap>>,
}

impl ClockOffsets {
    /// Creates the state without samples.
    pub fn new(clock: Arc<MonitoredClock>) -> Self {
        Self { clock, samples: Arc::default(), reachability: Arc::default() }
    }

    /// This node's clock.
    pub const fn clock(&self) -> &Arc<MonitoredClock> {
        &self.clock
    }

    /// Which nodes answered the recent calls.
    pub fn reachability(&self) -> ReachabilityMap {
        self.reachability.lock().clone()
    }

    fn record_sample(&self, node: NodeId, sample: Option<ClockSample>) {
        let mut all = self.samples.lock();
        let samples = all.entry(node).or_default();
        if samples.len() >= SAMPLES_PER_NODE {
            samples.pop_front();
        }
        match sample {
            Some(sample) => samples.push_back(sample),
            // A node that does not answer loses its samples one by one, as fast as new ones would
            // replace them.
            None => drop(samples.pop_front()),
        }
    }

    fn retain_nodes(&self, nodes: &[NodeId]) {
        self.samples.lock().retain(|node, _| nodes.contains(node));
    }

    /// The seconds by which each node's clock is ahead of this machine's. Leaves out nodes that do
    /// not answer.
    pub fn offsets_seconds(&self) -> Vec<(NodeId, f64)> {
        let all = self.samples.lock();
        let ahead = all.iter().filter_map(|(node, samples)| {
            let fastest = samples.iter().min_by_key(|sample| sample.round_trip_micros)?;
            Some((*node, fastest.ahead_micros as f64 / 1e6))
        });
        ahead.collect()
    }

    /// The other nodes that did not trust their clocks when they answered last.
    pub fn nodes_with_wrong_clocks(&self) -> BTreeSet<NodeId> {
        let all = self.samples.lock();
        let is_wrong = |samples: &VecDeque<ClockSample>| {
            samples.back().is_some_and(|sample| !sample.is_trusted)
        };
        all.iter().filter(|(_, samples)| is_wrong(samples)).map(|(node, _)| *node).collect()
    }

    /// Compares the clocks of the region's nodes for as long as the node runs: at regular
    /// intervals, and at once when this node's clock becomes wrong.
    pub async fn run(self, regional: MetadataGroup<Placement>, mesh: Arc<Mesh>) {
        let me = mesh.local_node().node;
        let mut latest = LatestClocks::default();
        loop {
            let members = regional.latest();
            let others: Vec<_> = members.nodes.keys().copied().filter(|node| *node != me).collect();
            self.retain_nodes(&others);
            self.reachability.lock().retain_members(&members);
            // A node that is not registered yet does not know whether there are others.
            let is_registered = members.nodes.contains_key(&me);
            let peer_count = others.len().max(usize::from(!is_registered));
            // A clock in doubt is compared only with fresh samples.
            if self.clock.state() != ClockState::Trusted {
                latest = LatestClocks::default();
            }
            let due = latest.take_due(&others);
            let samples = due.iter().map(|node| self.sample(&mesh, &members.nodes[node]));
            latest.add(join_all(samples).await.into_iter().flatten().collect());
            let peers: Vec<_> = latest.0.iter().map(|(_, clock)| *clock).collect();
            let interval = match self.clock.compare(&peers, peer_count) {
                ClockState::Trusted if peers.is_empty() && !others.is_empty() => {
                    UNANSWERED_SAMPLE_INTERVAL
                }
                ClockState::Trusted => SAMPLE_INTERVAL,
                ClockState::Comparing | ClockState::Wrong { .. } => FAST_SAMPLE_INTERVAL,
            };
            tokio::select! {
                () = sleep(interval) => {}
                () = self.clock.wait_until_wrong() => {}
            }
        }
    }

    async fn sample(&self, mesh: &Mesh, member: &RegisteredNode) -> Option<(NodeId, PeerClock)> {
        let node = member.node;
        let sent_at = self.clock.machine_reading();
        let sample = mesh.call(node, &ReadClock, REQUEST_TIMEOUT).await.ok().map(|remote| {
            let received_at = self.clock.machine_reading();
            ClockSample::between(sent_at, remote.wall_micros, remote.is_trusted, received_at)
        });
        self.record_sample(node, sample);
        let outcome = match sample {
            Some(_) => ReachabilityOutcome::Answer,
            None if mesh.was_refused(node, TrafficClass::Metadata) => ReachabilityOutcome::Refusal,
            None => ReachabilityOutcome::Silence,
        };
        let now_micros = self.clock.machine_reading().monotonic_micros();
        self.reachability.lock().record(member, outcome, now_micros);
        sample.map(|sample| (node, sample.peer_clock(sent_at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use runtime::clock::SystemClock;

    fn at(monotonic: u64, wall_micros: u64) -> ClockReading {
        ClockReading::new(Duration::from_micros(monotonic), wall_micros)
    }

    fn new_offsets() -> ClockOffsets {
        ClockOffsets::new(Arc::new(MonitoredClock::new(Arc::new(SystemClock))))
    }

    #[test]
    fn offset_is_measured_at_the_middle_of_the_round_trip() {
        let sample = ClockSample::between(at(100, 5_000), 5_700, true, at(500, 5_400));
        let expected = ClockSample { ahead_micros: 500, round_trip_micros: 400, is_trusted: true };
        assert_eq!(sample, expected);
        // This node's own clock was set back by an hour while it waited for the response.
        let after_clock_change = ClockSample::between(at(100, 5_000), 5_700, true, at(500, 0));
        assert_eq!(after_clock_change, expected);
        let behind = ClockSample::between(at(0, 9_000), 2_000, true, at(10, 9_010));
        assert_eq!(behind.ahead_micros, -7_005);
        let extreme = ClockSample::between(at(0, 0), u64::MAX, true, at(0, 0));
        assert_eq!(extreme.ahead_micros, i64::MAX);
    }

    #[test]
    fn nodes_of_a_large_region_take_turns_unless_they_fail() {
        let nodes: Vec<_> = (0..32).map(NodeId).collect();
        let mut latest = LatestClocks::default();
        let clock = PeerClock { base: WallClockBase(0), error_micros: 0, is_trusted: true };
        let mut round = |answers: fn(u64) -> bool| {
            let due = latest.take_due(&nodes);
            latest.add(
                due.iter().filter(|node| answers(node.0)).map(|node| (*node, clock)).collect(),
            );
            due.iter().map(|node| node.0).collect::<Vec<_>>()
        };
        assert_eq!(round(|_| true).len(), 32);
        assert_eq!(round(|node| node != 3), (0..8).collect::<Vec<_>>());
        assert_eq!(round(|_| true), [3, 8, 9, 10, 11, 12, 13, 14, 15]);
        assert_eq!(round(|_| false), (16..24).collect::<Vec<_>>());
        assert_eq!(round(|_| true).len(), 32, "this node was cut off");
    }

    #[test]
    fn sample_with_the_shortest_round_trip_counts_and_silent_nodes_lose_theirs() {
        let offsets = new_offsets();
        let node = NodeId(7);
        let record = |ahead_micros, round_trip_micros| {
            let sample = ClockSample { ahead_micros, round_trip_micros, is_trusted: true };
            offsets.record_sample(node, Some(sample));
        };
        record(3_000_000, 50);
        for _ in 1..SAMPLES_PER_NODE {
            record(9_000_000, 900);
        }
        assert_eq!(offsets.offsets_seconds(), [(node, 3.0)]);
        record(9_000_000, 900);
        assert_eq!(offsets.offsets_seconds(), [(node, 9.0)], "the clock was set a minute ago");
        for _ in 0..SAMPLES_PER_NODE {
            offsets.record_sample(node, None);
        }
        assert_eq!(offsets.offsets_seconds(), []);
        offsets.retain_nodes(&[]);
        assert!(offsets.samples.lock().is_empty());
    }
}
