//! Injects the faults of [`sim::faults`] into real processes, and selects their targets.

use crate::cluster::ClusterState;
use anyhow::{Context as _, Result, bail};
use sim::faults::{Host, HostFault};
use std::fmt;
use test_harness::node::NodeProcess;

/// Injects a fault into the node whose index is the number of the fault's host.
pub fn inject(nodes: &mut [NodeProcess], fault: HostFault) -> Result<()> {
    match fault {
        HostFault::Crash(Host(node)) => nodes[node].kill(),
        HostFault::Restart(Host(node)) => nodes[node].start()?,
        HostFault::LoseDisk(Host(node)) => {
            nodes[node].kill();
            nodes[node].delete_data()?;
        }
        HostFault::Pause(Host(node)) => nodes[node].pause(),
        HostFault::Resume(Host(node)) => nodes[node].resume(),
        HostFault::SetClock(Host(node), millis) => nodes[node].set_clock(millis / 1_000)?,
        HostFault::LoseStore(_)
        | HostFault::Partition(..)
        | HostFault::Repair(..)
        | HostFault::PartitionOneWay(..)
        | HostFault::RepairOneWay(..)
        | HostFault::SlowNetwork(..)
        | HostFault::EndSlowNetwork(..) => bail!("only the simulation can inject \"{fault}\""),
    }
    Ok(())
}

/// The role of the node into which a fault is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultTarget {
    /// The follower in the region's Raft group that is the primary of the most shards.
    Follower,
    /// The leader of the region's Raft group.
    Leader,
}

impl FaultTarget {
    /// Returns the name of the node that has this role now.
    pub fn select_node(self, state: &ClusterState) -> Result<&str> {
        let leader = state.regional_leader().context("the region's Raft group has no leader")?;
        let followers = state.nodes.iter().filter(|node| node.reachable && node.name != leader);
        let busiest_follower = followers.max_by_key(|node| node.primaries);
        Ok(match self {
            Self::Leader => leader,
            Self::Follower => &busiest_follower.context("only the leader is reachable")?.name,
        })
    }
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "a follower",
            Self::Leader => "the leader",
        })
    }
}
