//! The `volumes` scenario: disks that look healthy and are not. While clients write, a node gets an
//! older snapshot of its volume, loses its newest segments, and is cloned.
//!
//! The first two faults come with a power cut of all nodes, so the damaged replica is still in the
//! in-sync sets. The other replica returns last. Lookups may fail meanwhile, but the checker accepts
//! no answer that lacks an acknowledged write.

use crate::{
    clock::RunClock,
    cluster::{Cluster, ClusterShape},
    final_checks::FinalChecks,
    load::{ClientLoad, LoadConfig},
    report::RunReport,
};
use anyhow::{Context as _, Result, ensure};
use sim::faults::VolumeFaultKind;
use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};
use test_harness::node::NodeProcess;

/// The options of the `volumes` scenario.
#[derive(Debug, Clone)]
pub struct VolumesOptions {
    pub shape: ClusterShape,
    pub load: LoadConfig,
    /// How often each fault is injected. Each time it hits another node.
    pub round_count: usize,
    /// How long clients write after a snapshot, and how much later the last node returns.
    pub pause: Duration,
    /// How long the cluster may take to become fully replicated after a fault.
    pub recovery_timeout: Duration,
    /// Where logs and the history are saved. Without it they are saved in a temporary folder, and
    /// only after a violation.
    pub output_dir: Option<PathBuf>,
}

const FAULTS: [VolumeFaultKind; 3] = [
    VolumeFaultKind::RolledBack,
    VolumeFaultKind::SegmentsDeleted { folder: "", count: 1 },
    VolumeFaultKind::SecondProcess,
];

/// Runs and checks the scenario. An error means that the run could not be checked.
pub fn run(options: &VolumesOptions) -> Result<RunReport> {
    let clock = RunClock::start();
    let mut cluster = Cluster::create(options.shape, clock)?;
    let load = ClientLoad::prepare(options.load, &cluster, clock);
    let mut load = load.with_context(|| cluster.log_tails())?;
    let mut report = RunReport::default();
    load.start();
    let start = clock.now();
    let faults = (0..options.round_count).flat_map(|round| FAULTS.map(|fault| (round, fault)));
    for (number, (round, fault)) in faults.enumerate() {
        let victim = (round + number) % options.shape.node_count;
        let note = format!("{fault:?}: {}", cluster[victim].name());
        load.add_note(&note)?;
        let recovered = inject(&mut cluster, fault, victim, options)
            .and_then(|()| cluster.wait_until_fully_replicated(options.recovery_timeout));
        if let Err(error) = recovered {
            report.add_violation(format!("{note}: {error:#}"));
            break;
        }
        let seconds = clock.elapsed().as_secs_f64();
        report.print(format!("{seconds:6.1} s  {note}; fully replicated again"));
    }
    let final_checks = FinalChecks {
        cluster: &mut cluster,
        load: &mut load,
        clock,
        bulk_row_count: options.load.bulk_row_count,
        recovery_timeout: options.recovery_timeout,
        output_dir: options.output_dir.as_deref(),
    };
    final_checks.run(start, &mut report)?;
    Ok(report)
}

fn inject(
    cluster: &mut Cluster,
    fault: VolumeFaultKind,
    victim: usize,
    options: &VolumesOptions,
) -> Result<()> {
    match fault {
        VolumeFaultKind::RolledBack => {
            let snapshot = take_snapshot(cluster, victim, options)?;
            damage_during_power_cut(cluster, victim, options, |node| node.restore_volume(&snapshot))
        }
        VolumeFaultKind::SegmentsDeleted { folder, count } => {
            damage_during_power_cut(cluster, victim, options, |node| {
                let deleted = delete_newest_segments(&node.data_dir.join(folder), count)?;
                ensure!(deleted > 0, "{} has no segments", node.name());
                Ok(())
            })
        }
        VolumeFaultKind::SecondProcess => {
            let mut copy = take_snapshot(cluster, victim, options)?;
            copy.start()?;
            copy.wait_for_exit(options.recovery_timeout).context("the second process")?;
            let log = copy.log_tail();
            ensure!(
                log.contains("a copy of the other's data directory"),
                "the second process stopped for another reason{log}"
            );
            Ok(())
        }
    }
}

/// Deletes the newest segments of each log below `folder`, and returns their number.
fn delete_newest_segments(folder: &Path, count: usize) -> Result<usize> {
    let entries = fs::read_dir(folder).with_context(|| format!("list {}", folder.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    let segments = paths.iter().rev().filter(|path| path.extension() == Some("log".as_ref()));
    let deleted = segments.take(count).map(|segment| Ok(fs::remove_file(segment).map(|()| 1)?));
    let folders = paths.iter().filter(|path| path.is_dir());
    deleted.chain(folders.map(|folder| delete_newest_segments(folder, count))).sum()
}

/// Copies the data directory of a node while it is paused, and waits until it is in sync again.
fn take_snapshot(
    cluster: &mut Cluster,
    index: usize,
    options: &VolumesOptions,
) -> Result<NodeProcess> {
    cluster.record_outage(index);
    let snapshot = cluster[index].snapshot_volume()?;
    cluster.wait_until_fully_replicated(options.recovery_timeout)?;
    Ok(snapshot)
}

fn damage_during_power_cut(
    cluster: &mut Cluster,
    victim: usize,
    options: &VolumesOptions,
    damage: impl FnOnce(&NodeProcess) -> Result<()>,
) -> Result<()> {
    thread::sleep(options.pause);
    cluster.wait_until_fully_replicated(options.recovery_timeout)?;
    let nodes = 0..options.shape.node_count;
    cluster.lose_power()?;
    damage(&cluster[victim])?;
    let last = (victim + 1) % nodes.len();
    for node in nodes.filter(|node| *node != last) {
        cluster.start_node(node)?;
    }
    thread::sleep(options.pause);
    cluster.start_node(last)
}
