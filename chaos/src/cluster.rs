//! A [`TestCluster`] of one region, with a [`Timeline`] of when each node served. The checks of
//! lookups depend on it, so scenarios change the nodes only through this type.

mod state;

pub use state::{ClusterState, GroupOutput, NodeOutput, ReplicaOutput, ShardOutput};

use crate::{
    atoll_binary::find_atoll,
    availability_checker::{ServingChange, Timeline},
    clock::RunClock,
    faults::{self, FaultTarget},
};
use anyhow::{Context as _, Result, bail};
use sim::faults::{Host, HostFault};
use std::{
    ops::Deref,
    thread,
    time::{Duration, Instant},
};
use test_harness::{
    cluster::{ALL_ROLES, ClusterBuilder, TestCluster},
    node::NodeProcess,
    process::{DEADLINE, wait_until},
};

/// The cache is full after some minutes, so that memory that grows later is a leak.
pub(crate) const NODE_SETTINGS: &str = "store.row_cache = '64MiB'";

/// The size of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterShape {
    /// Number of nodes. Each node is in its own zone and has all roles.
    pub node_count: usize,
    /// Number of replicas of each shard.
    pub replicas_per_shard: u8,
    /// Number of shards.
    pub shard_count: u16,
}

impl ClusterShape {
    /// Creates the nodes of a cluster of this size. None is started yet.
    pub fn build(self) -> Result<TestCluster> {
        let builder = ClusterBuilder {
            nodes: &vec![ALL_ROLES; self.node_count],
            shards: self.shard_count,
            copies: self.replicas_per_shard,
            settings: NODE_SETTINGS,
            program: Some(find_atoll()?),
            ..Default::default()
        };
        builder.build()
    }
}

/// A running cluster. It dereferences to its nodes.
pub struct Cluster {
    nodes: TestCluster,
    shape: ClusterShape,
    clock: RunClock,
    timeline: Timeline,
}

impl Deref for Cluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.nodes
    }
}

impl Cluster {
    /// Creates a cluster on loopback, and waits until every node is ready and every shard is fully
    /// replicated.
    pub fn create(shape: ClusterShape, clock: RunClock) -> Result<Self> {
        Self::create_with(shape, clock, |_, _| Ok(()))
    }

    /// Like [`Self::create`]. `prepare` gets each node with its index before the node starts.
    pub fn create_with(
        shape: ClusterShape,
        clock: RunClock,
        mut prepare: impl FnMut(usize, &mut NodeProcess) -> Result<()>,
    ) -> Result<Self> {
        let mut nodes = shape.build()?;
        nodes.iter_mut().enumerate().try_for_each(|(index, node)| prepare(index, node))?;
        // The other nodes start when the cluster exists. They join at their first attempt, in time
        // for the first placement of the shards.
        nodes[0].set_seeds(&[]);
        nodes[0].start()?;
        nodes[0].create_cluster(&nodes.config)?;
        nodes.use_all_nodes_as_seeds();
        nodes[1..].iter_mut().try_for_each(NodeProcess::start)?;
        let mut cluster = Self { nodes, shape, clock, timeline: Timeline::new(shape.node_count) };
        cluster.wait_until_fully_replicated(DEADLINE)?;
        Ok(cluster)
    }

    /// Adds a node without starting it. When it starts, it joins through its seeds.
    pub fn add_stopped_node(&mut self) -> Result<usize> {
        let index = self.nodes.add_node(&format!("eu-{}", self.nodes.len()), "eu", ALL_ROLES)?;
        self.nodes.use_all_nodes_as_seeds();
        Ok(index)
    }

    /// Injects a fault or ends one. The number of a host is the index of a node.
    pub fn inject(&mut self, fault: HostFault) -> Result<()> {
        if let HostFault::Crash(host) | HostFault::Pause(host) | HostFault::LoseDisk(host) = fault {
            self.record_outage(host.0);
        }
        faults::inject(&mut self.nodes, fault)
    }

    /// Injects a fault, and ends it after `duration`.
    pub fn inject_for(&mut self, fault: HostFault, duration: Duration) -> Result<()> {
        self.inject(fault)?;
        thread::sleep(duration);
        self.inject(fault.recovery())
    }

    /// Crashes all nodes at the same time.
    pub fn lose_power(&mut self) -> Result<()> {
        // No node may outlive another one long enough to take it out of an in-sync set.
        let hosts = (0..self.len()).map(Host);
        let pauses = hosts.clone().map(HostFault::Pause);
        pauses.chain(hosts.map(HostFault::Crash)).try_for_each(|fault| self.inject(fault))
    }

    /// Starts a node that is not running.
    pub fn start_node(&mut self, index: usize) -> Result<()> {
        self.inject(HostFault::Restart(Host(index)))
    }

    /// Sends SIGTERM to a node, like a service manager, and waits until its process has ended.
    pub fn stop(&mut self, index: usize, timeout: Duration) -> Result<()> {
        self.record_outage(index);
        self.nodes[index].stop(timeout).map(drop)
    }

    /// Records that a node is about to stop or to be isolated. It counts as stopped until
    /// [`Self::wait_until_ready`] succeeds.
    pub fn record_outage(&mut self, index: usize) {
        self.record_change(index, ServingChange::Stopping);
    }

    /// Records that a node was removed from the cluster for good.
    pub fn record_removal(&mut self, index: usize) {
        self.record_change(index, ServingChange::Removed);
    }

    fn record_change(&mut self, index: usize, change: ServingChange) {
        self.timeline.record(self.clock.now(), index, change);
    }

    /// Waits until a node is ready for traffic, and records the time.
    pub fn wait_until_ready(&mut self, index: usize, timeout: Duration) -> Result<()> {
        self.nodes[index].wait_until_ready(timeout)?;
        self.record_change(index, ServingChange::Started);
        Ok(())
    }

    /// Waits until every running node is ready and reports that all replicas are in sync.
    pub fn wait_until_fully_replicated(&mut self, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let running: Vec<usize> = self.running_nodes().collect();
        for &index in &running {
            if self.timeline.is_stopped(index) {
                self.wait_until_ready(index, remaining())?;
            }
        }
        wait_until("the cluster to be fully replicated", remaining(), || {
            for &index in &running {
                if let Some(problem) = self.fetch_state_from(index)?.find_problem(&self.shape) {
                    bail!("node {index} reports: {problem}");
                }
            }
            Ok(())
        })
    }

    /// The indexes of the nodes that have a process that is not paused.
    pub fn running_nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|index| self[*index].is_running())
    }

    /// The state of the cluster, as the gateway of one node reports it.
    pub fn fetch_state_from(&self, index: usize) -> Result<ClusterState> {
        ClusterState::parse(self[index].run_json(&["status"])?, self[index].run_json(&["shards"])?)
    }

    /// The state of the cluster, as a node that serves reports it.
    pub fn fetch_state(&self) -> Result<ClusterState> {
        let serving = (0..self.len()).find(|index| !self.timeline.is_stopped(*index));
        self.fetch_state_from(serving.context("no node serves")?)
    }

    /// Returns the index of the node that has this role now.
    pub fn select_node(&self, target: FaultTarget) -> Result<usize> {
        self.find_node(target.select_node(&self.fetch_state()?)?)
    }

    pub const fn shape(&self) -> &ClusterShape {
        &self.shape
    }

    /// The periods in which each node served.
    pub const fn timeline(&self) -> &Timeline {
        &self.timeline
    }
}
