//! The `volumes` scenario: disks that look healthy and are not. While clients write, a node gets an
//! older snapshot of its volume, loses its newest segments, and is cloned.
//!
//! The first two faults come with a power cut of all nodes, so the damaged replica is still in the
//! in-sync sets. The other replica returns last. Lookups may fail meanwhile, but the checker accepts
//! no answer that lacks an acknowledged write.

use crate::{
    atoll_binary::AtollBinary,
    clock::RunClock,
    cluster::{Cluster, ClusterShape},
    final_checks::FinalChecks,
    load::{ClientLoad, LoadConfig},
    report::RunReport,
};
use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// How often a second process is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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

type VolumeFault = fn(&mut Cluster, usize, &VolumesOptions) -> Result<()>;

const FAULTS: [(&str, VolumeFault); 3] = [
    ("volume rolled back", roll_back_volume),
    ("newest segments deleted", delete_newest_segments),
    ("second process from a copy", start_second_process),
];

/// Runs and checks the scenario. An error means that the run could not be checked.
pub fn run(options: &VolumesOptions) -> Result<RunReport> {
    let clock = RunClock::start();
    let mut cluster = Cluster::create(AtollBinary::find()?, options.shape, clock)?;
    let load = ClientLoad::prepare(options.load, &cluster, clock);
    let mut load = load.with_context(|| cluster.log_tails())?;
    let mut report = RunReport::default();
    load.start();
    let start = clock.now();
    let faults = (0..options.round_count).flat_map(|round| FAULTS.map(|fault| (round, fault)));
    for (number, (round, (name, inject))) in faults.enumerate() {
        let victim = (round + number) % options.shape.node_count;
        let note = format!("{name}: {}", cluster.nodes()[victim].name());
        load.add_note(&note)?;
        let recovered = inject(&mut cluster, victim, options)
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

fn roll_back_volume(cluster: &mut Cluster, victim: usize, options: &VolumesOptions) -> Result<()> {
    let snapshot = cluster.file_path("snapshot");
    take_snapshot(cluster, victim, &snapshot, options)?;
    damage_during_power_cut(cluster, victim, options, |data_dir| {
        fs::remove_dir_all(data_dir)?;
        Ok(fs::rename(&snapshot, data_dir)?)
    })
}

/// Deletes the newest segment of the store and of each Raft log.
fn delete_newest_segments(
    cluster: &mut Cluster,
    victim: usize,
    options: &VolumesOptions,
) -> Result<()> {
    damage_during_power_cut(cluster, victim, options, |data_dir| {
        let mut logs = vec![data_dir.join("store")];
        logs.extend(list(&data_dir.join("raft"))?.iter().map(|group| group.join("log")));
        for log in logs.iter().filter(|log| log.is_dir()) {
            let is_segment = |path: &PathBuf| path.extension() == Some("log".as_ref());
            let newest = list(log)?.into_iter().filter(is_segment).max();
            fs::remove_file(newest.with_context(|| format!("{} is empty", log.display()))?)?;
        }
        Ok(())
    })
}

fn start_second_process(
    cluster: &mut Cluster,
    victim: usize,
    options: &VolumesOptions,
) -> Result<()> {
    let folder = cluster.file_path("copy");
    fs::create_dir(&folder)?;
    let mut copy = cluster.nodes()[victim].twin_in(&folder)?;
    take_snapshot(cluster, victim, &copy.data_dir(), options)?;
    cluster.start_twin(victim, &mut copy)?;
    let deadline = Instant::now() + options.recovery_timeout;
    while copy.is_running()? {
        if Instant::now() >= deadline {
            bail!("the second process did not stop{}", copy.log_tail());
        }
        thread::sleep(POLL_INTERVAL);
    }
    let log = copy.log_tail();
    ensure!(
        log.contains("a copy of the other's data directory"),
        "the second process stopped for another reason{log}"
    );
    Ok(fs::remove_dir_all(&folder)?)
}

/// Copies the data directory of a node while it is frozen, and waits until it is in sync again.
fn take_snapshot(
    cluster: &mut Cluster,
    index: usize,
    target: &Path,
    options: &VolumesOptions,
) -> Result<()> {
    cluster.freeze(index)?;
    let data_dir = cluster.nodes()[index].data_dir();
    let copy = || Command::new("cp").arg("-aT").args([&data_dir, target]).status();
    // The signal takes a moment to stop all threads, and a file may vanish until then.
    let is_copied = copy()?.success() || copy()?.success();
    ensure!(is_copied, "{} could not be copied", data_dir.display());
    cluster.resume(index)?;
    cluster.wait_until_fully_replicated(options.recovery_timeout)
}

fn damage_during_power_cut(
    cluster: &mut Cluster,
    victim: usize,
    options: &VolumesOptions,
    damage: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    thread::sleep(options.pause);
    cluster.wait_until_fully_replicated(options.recovery_timeout)?;
    let nodes = 0..options.shape.node_count;
    // No node may outlive another one long enough to take it out of an in-sync set.
    for node in nodes.clone() {
        cluster.record_isolation(node);
        cluster.send_signal(node, Signal::STOP)?;
    }
    nodes.clone().try_for_each(|node| cluster.kill(node))?;
    damage(&cluster.nodes()[victim].data_dir())?;
    let last = (victim + 1) % nodes.len();
    for node in nodes.filter(|node| *node != last) {
        cluster.start_node(node)?;
    }
    thread::sleep(options.pause);
    cluster.start_node(last)
}

fn list(folder: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder).with_context(|| format!("list {}", folder.display()))?;
    entries.map(|entry| Ok(entry?.path())).collect()
}
