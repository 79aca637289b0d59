//! The `slow-disk` scenario: each disk sync of one node takes two seconds longer for some time,
//! first on a follower and then on the leader of the region's Raft group.
//!
//! The node still responds and serves lookups, so no lookup may fail at any time. It must leave the
//! in-sync sets and lose all its primaries, so that writes do not wait for its disk. It must rejoin
//! when the disk is fast again.
//!
//! A preloaded library delays the C library's `fsync` and `fdatasync`, which the store and the Raft
//! logs call.

use crate::{
    clock::RunClock,
    cluster::Cluster,
    degraded_node::{self, DegradedNodeOptions, DegradedNodeRun, NodeFault},
    report::RunReport,
};
use anyhow::{Context as _, Result};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};
use test_harness::node::NodeProcess;

/// Runs and checks the scenario. An error means that the run could not be checked.
pub fn run(options: &DegradedNodeOptions) -> Result<RunReport> {
    let clock = RunClock::start();
    let mut switches = Vec::new();
    let cluster = Cluster::create_with(options.shape, clock, |_, node| {
        switches.push(add_switch(node)?);
        Ok(())
    })?;
    degraded_node::run(options, cluster, clock, |run| {
        for target in options.targets.iter().copied() {
            let victim = run.cluster().select_node(target)?;
            run.run_fault(
                &format!("slow disk of {target}"),
                victim,
                &mut SlowDiskFault(&switches[victim]),
            )?;
        }
        Ok(())
    })
}

/// Returns the path of a switch file. The syncs of the node are slow while this file exists.
fn add_switch(node: &mut NodeProcess) -> Result<PathBuf> {
    node.preload("slow_sync", include_str!("slow_disk/slow_sync.c"), "CHAOS_SLOW_SYNC")
}

struct SlowDiskFault<'a>(&'a Path);

impl NodeFault for SlowDiskFault<'_> {
    fn begin(&mut self, _: &mut DegradedNodeRun, _: usize) -> Result<()> {
        File::create(self.0).map(drop).with_context(|| format!("create {}", self.0.display()))
    }

    fn end(&mut self, _: &mut DegradedNodeRun, _: usize) -> Result<()> {
        fs::remove_file(self.0).with_context(|| format!("remove {}", self.0.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;
    use std::time::{Duration, Instant};

    /// Measures how long `dd` takes to sync a file in the environment of the node.
    fn measure_sync(node: &NodeProcess) -> Duration {
        let mut command = Command::new("dd");
        command.args(["if=/dev/zero", "bs=1", "count=1", "conv=fsync", "status=none"]);
        command.arg(format!("of={}", node.file("synced").display())).envs(&node.environment);
        let started = Instant::now();
        assert!(command.status().unwrap().success());
        started.elapsed()
    }

    #[test]
    fn syncs_are_slow_while_the_switch_exists() {
        let mut nodes = [(); 2].map(|()| NodeProcess::single().unwrap());
        let [switch, _] = nodes.each_mut().map(|node| add_switch(node).unwrap());
        File::create(&switch).unwrap();
        let is_slow = |node| measure_sync(node) >= Duration::from_secs(2);
        assert_eq!(nodes.each_ref().map(is_slow), [true, false]);
        fs::remove_file(switch).unwrap();
        assert!(!is_slow(&nodes[0]));
    }
}
