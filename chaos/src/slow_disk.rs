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
    atoll_binary::AtollBinary,
    clock::RunClock,
    cluster::{Cluster, NodeHost},
    degraded_node::{self, DegradedNodeOptions, DegradedNodeRun, NodeFault},
    report::RunReport,
};
use anyhow::{Context as _, Result};
use std::{
    fs::{self, File},
    path::PathBuf,
};
use tempfile::TempDir;
use test_harness::preload;

const SOURCE: &str = include_str!("slow_disk/slow_sync.c");

/// The preloaded library, and a switch file for each node. Syncs of the node are slow while its
/// file exists.
struct SlowSyncSwitches {
    folder: TempDir,
    library: PathBuf,
}

/// Runs and checks the scenario. An error means that the run could not be checked.
pub fn run(options: &DegradedNodeOptions) -> Result<RunReport> {
    let clock = RunClock::start();
    let switches = SlowSyncSwitches::build()?;
    let hosts = (0..options.shape.node_count).map(|index| switches.host(index));
    let cluster =
        Cluster::create_on_hosts(AtollBinary::find()?, options.shape, clock, hosts.collect())?;
    degraded_node::run(options, cluster, clock, |run| {
        for target in options.targets.iter().copied() {
            let victim = run.select_node(target)?;
            run.run_fault(
                &format!("slow disk of {target}"),
                victim,
                &mut SlowDiskFault(&switches),
            )?;
        }
        Ok(())
    })
}

struct SlowDiskFault<'a>(&'a SlowSyncSwitches);

impl NodeFault for SlowDiskFault<'_> {
    fn begin(&mut self, _: &mut DegradedNodeRun, victim: usize) -> Result<()> {
        let switch = self.0.switch_file(victim);
        File::create(&switch).with_context(|| format!("create {}", switch.display()))?;
        Ok(())
    }

    fn end(&mut self, _: &mut DegradedNodeRun, victim: usize) -> Result<()> {
        let switch = self.0.switch_file(victim);
        fs::remove_file(&switch).with_context(|| format!("remove {}", switch.display()))
    }
}

impl SlowSyncSwitches {
    fn build() -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("atoll-chaos-").tempdir()?;
        let library = preload::build_library("slow_sync", SOURCE, folder.path())?;
        Ok(Self { folder, library })
    }

    fn switch_file(&self, index: usize) -> PathBuf {
        self.folder.path().join(format!("slow-{index}"))
    }

    fn host(&self, index: usize) -> NodeHost {
        NodeHost::with_slow_syncs(self.library.clone(), self.switch_file(index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::process::Command;
    use std::time::{Duration, Instant};

    /// Measures how long `dd` takes to sync a file with the preloaded library.
    fn measure_sync(switches: &SlowSyncSwitches, file: &Path) -> Duration {
        let mut command = Command::new("dd");
        command.args(["if=/dev/zero", "bs=1", "count=1", "conv=fsync", "status=none"]);
        command.arg(format!("of={}", file.display()));
        command.env("LD_PRELOAD", &switches.library);
        command.env("CHAOS_SLOW_SYNC", switches.switch_file(0));
        let started = Instant::now();
        assert!(command.status().unwrap().success());
        started.elapsed()
    }

    #[test]
    fn syncs_are_slow_while_the_switch_exists() {
        let switches = SlowSyncSwitches::build().unwrap();
        let file = switches.folder.path().join("synced");
        assert!(measure_sync(&switches, &file) < Duration::from_secs(2));
        File::create(switches.switch_file(0)).unwrap();
        assert!(measure_sync(&switches, &file) >= Duration::from_secs(2));
        File::create(switches.switch_file(1)).unwrap();
        fs::remove_file(switches.switch_file(0)).unwrap();
        assert!(
            measure_sync(&switches, &file) < Duration::from_secs(2),
            "the switch of another node has no effect"
        );
    }
}
