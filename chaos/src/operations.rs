//! The `operations` scenario: administrative operations under load. A node joins and receives its
//! share of the replicas. Another node is drained. While its replicas move, the drained node, a
//! receiving node and the leader are each killed once. The drained node is stopped and removed. A
//! disk is wiped, and its node rejoins as a new member. Finally all nodes are restarted, one after
//! the other.
//!
//! The checks of [`crate::rounds`] apply here too. In addition, the output of the administrative
//! commands must be correct, and while a node restarts gracefully, no lookup through another node
//! may fail.

mod commands;

pub use commands::NodeListEntry;

use crate::{
    availability_checker::{self, MAX_WRITE_GAP},
    clock::RunClock,
    cluster::{Cluster, ClusterShape},
    faults::FaultTarget,
    final_checks::FinalChecks,
    load::{ClientLoad, LoadConfig},
    report::RunReport,
};
use anyhow::{Context as _, Result, bail, ensure};
use sim::{
    faults::{Host, HostFault},
    history::HistoryTime,
};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};
use test_harness::{
    node::NodeProcess,
    process::{COMMAND_TIMEOUT, wait_until},
};

const POLL: Duration = Duration::from_millis(50);
/// How long a process may take to hand over its primaries, answer its pending requests and exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node stays down after it was killed while replicas moved.
const DOWNTIME: Duration = Duration::from_secs(2);

/// The options of the `operations` scenario.
#[derive(Debug, Clone)]
pub struct OperationsOptions {
    /// The initial cluster.
    pub shape: ClusterShape,
    pub load: LoadConfig,
    /// How long the load runs after each operation.
    pub time_between_operations: Duration,
    /// How long an operation may take.
    pub recovery_timeout: Duration,
    /// Where logs and the history are saved. Without it they are saved in a temporary folder, and
    /// only after a violation.
    pub output_dir: Option<PathBuf>,
}

/// The node that is killed while replicas move off the drained node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KillTarget {
    /// The node that is drained.
    DrainedNode,
    /// A node that receives a replica.
    Receiver,
    /// The leader of the region's Raft group, which plans the moves.
    Leader,
}

struct OperationsRun<'a> {
    options: &'a OperationsOptions,
    clock: RunClock,
    cluster: Cluster,
    load: ClientLoad,
    report: RunReport,
    catch_up_bytes: BTreeMap<usize, CatchUpBytes>,
}

/// The number of bytes that a node sent to replicas that were catching up.
#[derive(Debug, Clone, Copy, Default)]
struct CatchUpBytes {
    by_current_process: u64,
    by_earlier_processes: u64,
}

/// Runs and checks the scenario. An error means that the run could not be checked.
pub fn run(options: &OperationsOptions) -> Result<RunReport> {
    let clock = RunClock::start();
    let mut cluster = Cluster::create(options.shape, clock)?;
    println!("{:6.1} s  cluster created and fully replicated", clock.elapsed().as_secs_f64());
    let added_node = cluster.add_stopped_node()?;
    let load = ClientLoad::prepare(options.load, &cluster, clock);
    let load = load.with_context(|| cluster.log_tails())?;
    let mut run = OperationsRun {
        options,
        clock,
        cluster,
        load,
        report: RunReport::default(),
        catch_up_bytes: BTreeMap::new(),
    };
    run.load.start();
    thread::sleep(options.time_between_operations);
    let measurement_start = clock.now();
    if let Err(error) = run.run_operations(added_node) {
        run.report.add_violation(format!("{error:#}"));
    }
    run.run_final_checks(measurement_start)
}

impl OperationsRun<'_> {
    fn run_operations(&mut self, added_node: usize) -> Result<()> {
        self.run_step("add a fourth node", |run| run.join_node(added_node))?;
        let drained_node = self.select_node_to_drain(added_node)?;
        for kill_target in [KillTarget::DrainedNode, KillTarget::Receiver, KillTarget::Leader] {
            let title = format!("drain a node, and kill the {kill_target:?}");
            self.run_step(&title, |run| run.drain_and_kill(drained_node, kill_target))?;
            if kill_target != KillTarget::Leader {
                self.run_step("cancel the drain", |run| run.cancel_drain(drained_node))?;
            }
        }
        self.run_step("stop and remove the drained node", |run| run.remove(drained_node))?;
        let victim = (0..added_node)
            .find(|index| *index != drained_node)
            .context("there are three nodes")?;
        self.run_step("wipe a disk", |run| run.wipe_disk(victim))?;
        for index in 0..self.cluster.len() {
            if index != drained_node {
                let title = format!("restart {}", self.cluster[index].name());
                self.restart_gracefully(&title, index)?;
            }
        }
        Ok(())
    }

    /// Runs one operation, and checks and prints its duration, the bytes that moved and the write
    /// gap.
    fn run_step(
        &mut self,
        title: &str,
        operation: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        self.load.add_note(title)?;
        let from = self.clock.now();
        let started = Instant::now();
        let before = self.total_catch_up_bytes();
        operation(self).with_context(|| title.to_owned())?;
        self.cluster.wait_until_fully_replicated(self.options.recovery_timeout)?;
        let elapsed = started.elapsed();
        thread::sleep(self.options.time_between_operations);
        let moved_bytes = self.total_catch_up_bytes().saturating_sub(before);
        let summary = format!("{title}: {:.1} s, {moved_bytes} bytes moved", elapsed.as_secs_f64());
        self.check_step(&summary, from);
        Ok(())
    }

    fn check_step(
        &mut self,
        summary: &str,
        from: HistoryTime,
    ) -> availability_checker::LookupReport {
        let to = self.clock.now();
        let gap = self.load.longest_gap(from, to);
        let lookup_report = availability_checker::check_lookups(
            self.cluster.timeline(),
            &self.load.lookups(),
            from,
            to,
        );
        self.report.print(format!(
            "{:6.1} s  {summary}; write gap {gap}, {lookup_report}",
            self.clock.elapsed().as_secs_f64()
        ));
        if gap.duration > MAX_WRITE_GAP {
            let from = gap.start;
            self.report
                .add_violation(format!("a shard acknowledged no write for {gap} from {from}"));
        }
        lookup_report
    }

    /// The total number of bytes that nodes sent to replicas that were catching up. If a process is
    /// killed, the bytes that it sent since the last call are not counted.
    fn total_catch_up_bytes(&mut self) -> u64 {
        for (index, node) in self.cluster.iter().enumerate() {
            let known = self.catch_up_bytes.entry(index).or_default();
            match fetch_catch_up_bytes(node) {
                // The counter is smaller than before, so this is a new process.
                Some(bytes) if bytes < known.by_current_process => {
                    known.by_earlier_processes += known.by_current_process;
                    known.by_current_process = bytes;
                }
                Some(bytes) => known.by_current_process = bytes,
                None => {}
            }
        }
        self.catch_up_bytes
            .values()
            .map(|sent| sent.by_earlier_processes + sent.by_current_process)
            .sum()
    }

    fn join_node(&mut self, index: usize) -> Result<()> {
        self.cluster.start_node(index)?;
        self.cluster.wait_until_ready(index, self.options.recovery_timeout)?;
        let name = self.cluster[index].name().to_owned();
        self.wait_until_balanced(&name)
    }

    /// Waits until a node has its share of the replicas, and no replica is moving.
    fn wait_until_balanced(&self, name: &str) -> Result<()> {
        let ClusterShape { replicas_per_shard: copies, shard_count: shards, .. } =
            self.options.shape;
        // The replica counts of any two nodes differ by at most one in the end.
        let min_replicas = u32::from(shards) * u32::from(copies) / 4;
        self.wait_until("the node has its share of the replicas", |run| {
            let members = run.list_nodes()?;
            let entry = members.iter().find(|member| member.name == name);
            let entry = entry.context("the node is not a member")?;
            let is_any_moving = members.iter().any(|member| member.joining_replicas > 0);
            Ok(entry.in_sync_replicas() + 1 >= min_replicas && !is_any_moving)
        })
    }

    /// Selects the leader of the region's Raft group, so that its voter role must move too.
    fn select_node_to_drain(&self, added_node: usize) -> Result<usize> {
        let index = self.cluster.select_node(FaultTarget::Leader)?;
        Ok(if index == added_node { 0 } else { index })
    }

    fn drain_and_kill(&mut self, drained_node: usize, kill_target: KillTarget) -> Result<()> {
        let name = self.cluster[drained_node].name().to_owned();
        let admin_node = self.find_other_running_node(drained_node)?;
        let output = self.cluster[admin_node]
            .run(&["node", "drain", &name, "--dry-run"], COMMAND_TIMEOUT)?;
        let plan = output.into_stdout()?;
        ensure!(plan.contains("is drained"), "the plan does not end with a drained node: {plan}");
        let output = self.cluster[admin_node].run(&["node", "drain", &name], COMMAND_TIMEOUT)?;
        output.into_stdout()?;
        match self.wait_for_kill_target(kill_target, drained_node)? {
            Some(victim) => self.kill_and_restart(kill_target, victim)?,
            None => self.report.print(format!(
                "          all replicas had moved before the {kill_target:?} could be killed"
            )),
        }
        self.wait_until("the node is drained", |run| {
            let members = run.list_nodes()?;
            let entry = members.iter().find(|member| member.name == name);
            Ok(entry.context("the node is not a member")?.state == "drained")
        })
    }

    fn cancel_drain(&mut self, drained_node: usize) -> Result<()> {
        let name = self.cluster[drained_node].name().to_owned();
        let admin_node = self.find_other_running_node(drained_node)?;
        let output =
            self.cluster[admin_node].run(&["node", "drain", &name, "--cancel"], COMMAND_TIMEOUT)?;
        output.into_stdout()?;
        self.wait_until_balanced(&name)
    }

    /// Waits until a replica is moving off the drained node, and returns the node to kill. Returns
    /// `None` if all replicas have already moved.
    fn wait_for_kill_target(
        &self,
        kill_target: KillTarget,
        drained_node: usize,
    ) -> Result<Option<usize>> {
        let deadline = Instant::now() + self.options.recovery_timeout;
        let drained_name = self.cluster[drained_node].name();
        while Instant::now() < deadline {
            let members = self.list_nodes()?;
            let entry = members.iter().find(|member| member.name == drained_name);
            if entry.is_none_or(|entry| entry.in_sync_replicas() == 0) {
                return Ok(None);
            }
            let receiver = members.iter().find(|member| member.joining_replicas > 0);
            if let Some(receiver) = receiver {
                return Ok(Some(match kill_target {
                    KillTarget::DrainedNode => drained_node,
                    KillTarget::Receiver => self.cluster.find_node(&receiver.name)?,
                    KillTarget::Leader => self.cluster.select_node(FaultTarget::Leader)?,
                }));
            }
            thread::sleep(POLL);
        }
        bail!("no replica has started to move off {drained_name}")
    }

    fn kill_and_restart(&mut self, kill_target: KillTarget, victim: usize) -> Result<()> {
        let name = self.cluster[victim].name().to_owned();
        self.load.add_note(&format!("kill {kill_target:?} {name}"))?;
        self.cluster.inject_for(HostFault::Crash(Host(victim)), DOWNTIME)?;
        self.cluster.wait_until_ready(victim, self.options.recovery_timeout)?;
        self.report
            .print(format!("          the {kill_target:?} {name} was killed during the movement"));
        Ok(())
    }

    fn remove(&mut self, drained_node: usize) -> Result<()> {
        let name = self.cluster[drained_node].name().to_owned();
        let admin_node = self.find_other_running_node(drained_node)?;
        self.cluster.stop(drained_node, STOP_TIMEOUT)?;
        self.cluster.record_removal(drained_node);
        self.remove_node(admin_node, &name)
    }

    /// Runs `atoll node remove` until it succeeds. The cluster refuses it until it has noticed that
    /// the node is down.
    fn remove_node(&self, admin_node: usize, node: &str) -> Result<()> {
        wait_until("the node to be removed", self.options.recovery_timeout, || {
            self.cluster[admin_node]
                .run(&["node", "remove", node], COMMAND_TIMEOUT)?
                .into_stdout()
                .map(drop)
        })
    }

    fn wipe_disk(&mut self, victim: usize) -> Result<()> {
        let name = self.cluster[victim].name().to_owned();
        let admin_node = self.find_other_running_node(victim)?;
        let members = self.list_nodes()?;
        let old_member = members.iter().find(|member| member.name == name);
        let old_id = old_member.context("the node is not a member")?.id.clone();
        self.cluster.inject_for(HostFault::LoseDisk(Host(victim)), DOWNTIME)?;
        self.cluster.wait_until_ready(victim, self.options.recovery_timeout)?;
        self.remove_node(admin_node, &old_id)?;
        // The other nodes may learn of the removal a moment later.
        self.wait_until("the removed member is no longer listed", |run| {
            Ok(run.list_nodes()?.iter().all(|member| member.id != old_id))
        })
    }

    /// Restarts a node gracefully, like a service manager.
    fn restart_gracefully(&mut self, title: &str, index: usize) -> Result<()> {
        self.load.add_note(title)?;
        let from = self.clock.now();
        let started = Instant::now();
        self.cluster.stop(index, STOP_TIMEOUT)?;
        let stop_duration = started.elapsed();
        let stopped_at = self.clock.now();
        thread::sleep(DOWNTIME);
        let gap = self.load.longest_gap(from, self.clock.now());
        self.cluster.start_node(index)?;
        self.cluster.wait_until_fully_replicated(self.options.recovery_timeout)?;
        let recovery_duration = started.elapsed();
        thread::sleep(self.options.time_between_operations);
        let summary = format!(
            "{title}: stopped in {:.1} s, fully replicated after {:.1} s, write gap during the stop {gap}",
            stop_duration.as_secs_f64(),
            recovery_duration.as_secs_f64(),
        );
        let lookup_report = self.check_step(&summary, from);
        if lookup_report.failed_in_failover > 0 {
            self.report.add_violation(format!(
                "{} lookups through other nodes failed while a node restarted, which had stopped at {stopped_at}",
                lookup_report.failed_in_failover
            ));
        }
        Ok(())
    }

    fn wait_until(
        &self,
        condition: &str,
        mut is_met: impl FnMut(&Self) -> Result<bool>,
    ) -> Result<()> {
        let check = || is_met(self)?.then_some(()).context("it is not so yet");
        wait_until(&format!("this state: {condition}"), self.options.recovery_timeout, check)
            .with_context(|| self.cluster_status())
    }

    fn run_final_checks(mut self, measurement_start: HistoryTime) -> Result<RunReport> {
        let final_checks = FinalChecks {
            cluster: &mut self.cluster,
            load: &mut self.load,
            clock: self.clock,
            bulk_row_count: self.options.load.bulk_row_count,
            recovery_timeout: self.options.recovery_timeout,
            output_dir: self.options.output_dir.as_deref(),
        };
        final_checks.run(measurement_start, &mut self.report)?;
        Ok(self.report)
    }
}

/// The number of bytes that a node sent to replicas that were catching up. Returns `None` if it does
/// not respond.
fn fetch_catch_up_bytes(node: &NodeProcess) -> Option<u64> {
    let page = node.get("/metrics").ok()?;
    let series = page.lines().filter(|line| line.starts_with("atoll_catch_up_bytes_total{"));
    Some(series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum())
}
