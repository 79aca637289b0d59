//! The `full-disk` scenario: a file fills the file system of one node's data for some time, first
//! on a follower and then on the leader of the region's Raft group.
//!
//! The node must leave the in-sync sets and lose all its primaries, so that writes continue. No
//! lookup may fail at any time. The node must rejoin by itself when its disk has space again.

mod small_filesystem;

pub use small_filesystem::{
    DiskFiller, REQUIREMENTS, SmallFileSystems, check_requirements, enter_mount_namespace,
};

use crate::{
    clock::RunClock,
    cluster::Cluster,
    degraded_node::{self, DegradedNodeOptions, DegradedNodeRun, NodeFault},
    report::RunReport,
};
use anyhow::Result;

/// Runs and checks the scenario. The process must run in its own namespace; see
/// [`enter_mount_namespace`]. An error means that the run could not be checked.
pub fn run(options: &DegradedNodeOptions) -> Result<RunReport> {
    let clock = RunClock::start();
    let disks = SmallFileSystems::mount(options.shape.node_count, options.load.bulk_row_count)?;
    let cluster = Cluster::create_with(options.shape, clock, |index, node| {
        disks.place_node(index, node);
        Ok(())
    })?;
    degraded_node::run(options, cluster, clock, |run| {
        for target in options.targets.iter().copied() {
            let victim = run.cluster().select_node(target)?;
            let mut fault = FullDiskFault { disks: &disks, filler: None };
            run.run_fault(&format!("full disk of {target}"), victim, &mut fault)?;
        }
        Ok(())
    })
}

struct FullDiskFault<'a> {
    disks: &'a SmallFileSystems,
    filler: Option<DiskFiller>,
}

impl NodeFault for FullDiskFault<'_> {
    fn begin(&mut self, _: &mut DegradedNodeRun, victim: usize) -> Result<()> {
        self.filler = Some(self.disks.fill(victim)?);
        Ok(())
    }

    fn end(&mut self, _: &mut DegradedNodeRun, _: usize) -> Result<()> {
        self.filler.take().map_or(Ok(()), DiskFiller::delete_file)
    }
}
