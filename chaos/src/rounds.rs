//! The `region` scenario. In each round, a region under load loses a node. The node returns, and
//! the region must become fully replicated again.
//!
//! At the end, every row is read back through every gateway, and `sim`'s checker checks the
//! history. [`crate::availability_checker`] checks the lookups and the write gaps.

mod schedule;

use crate::{
    availability_checker::{self, MAX_WRITE_GAP},
    clock::RunClock,
    cluster::{Cluster, ClusterShape},
    final_checks::FinalChecks,
    load::{ClientLoad, LoadConfig},
    report::RunReport,
};
use anyhow::{Context as _, Result};
use schedule::{Round, generate_schedule};
use sim::{
    faults::{Host, HostFault},
    history::HistoryTime,
};
use std::{
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

/// The options of the `region` scenario.
#[derive(Debug, Clone)]
pub struct RoundsOptions {
    pub shape: ClusterShape,
    pub load: LoadConfig,
    /// Number of rounds that crash or pause a node. Two more rounds lose a disk and the power.
    pub round_count: usize,
    /// How long a node is paused.
    pub pause_duration: Duration,
    /// How long a crashed node stays down.
    pub downtime: Duration,
    /// How long the load runs without faults after each round.
    pub time_between_faults: Duration,
    /// How long the cluster may take to become fully replicated after a fault.
    pub recovery_timeout: Duration,
    /// Where logs and the history are saved. Without it they are saved in a temporary folder, and
    /// only after a violation.
    pub output_dir: Option<PathBuf>,
}

struct RoundsRun<'a> {
    options: &'a RoundsOptions,
    clock: RunClock,
    cluster: Cluster,
    load: ClientLoad,
    report: RunReport,
}

/// Runs and checks all rounds. An error means that the run could not be checked.
pub fn run(options: &RoundsOptions) -> Result<RunReport> {
    let clock = RunClock::start();
    let cluster = Cluster::create(options.shape, clock)?;
    println!("{:6.1} s  cluster created and fully replicated", clock.elapsed().as_secs_f64());
    let load = ClientLoad::prepare(options.load, &cluster, clock);
    let load = load.with_context(|| cluster.log_tails())?;
    let rows = options.load.bulk_row_count;
    println!("{:6.1} s  {rows} rows loaded", clock.elapsed().as_secs_f64());
    let mut run = RoundsRun { options, clock, cluster, load, report: RunReport::default() };
    run.load.start();
    thread::sleep(options.time_between_faults);
    let measurement_start = clock.now();
    for (number, round) in
        generate_schedule(options.round_count, options.load.seed).into_iter().enumerate()
    {
        if let Err(error) = run.run_round(number + 1, round) {
            run.report.add_violation(format!("round {}: {error:#}", number + 1));
            break;
        }
    }
    run.run_final_checks(measurement_start)
}

impl RoundsRun<'_> {
    fn run_round(&mut self, number: usize, round: Round) -> Result<()> {
        let (description, fault) = match round {
            Round::OneNode(fault, target) => {
                let state = self.cluster.fetch_state()?;
                let victim = target.select_node(&state)?;
                let members = state.nodes.iter().filter(|node| node.name == victim);
                let primaries: u32 = members.map(|node| node.primaries).sum();
                let fault = fault(Host(self.cluster.find_node(victim)?));
                (format!("{fault} ({target}, primary of {primaries})"), Some(fault))
            }
            Round::PowerLoss => ("power loss".to_owned(), None),
        };
        self.load.add_note(&format!("round {number}: {description}"))?;
        let from = self.clock.now();
        let started = Instant::now();
        let cluster = &mut self.cluster;
        let options = self.options;
        match fault {
            Some(pause @ HostFault::Pause(_)) => {
                cluster.inject_for(pause, options.pause_duration)?;
            }
            Some(fault) => cluster.inject_for(fault, options.downtime)?,
            None => {
                cluster.lose_power()?;
                (0..cluster.len()).try_for_each(|node| cluster.start_node(node))?;
            }
        }
        let fault_duration = started.elapsed();
        self.cluster.wait_until_fully_replicated(self.options.recovery_timeout)?;
        let total_duration = started.elapsed();
        thread::sleep(self.options.time_between_faults);
        let summary = format!(
            "{:6.1} s  round {number:2}: {description}, {:4.1} s, fully replicated {:4.1} s later;",
            Duration::from_micros(from.0).as_secs_f64(),
            fault_duration.as_secs_f64(),
            (total_duration - fault_duration).as_secs_f64(),
        );
        self.check_round(&summary, from);
        Ok(())
    }

    fn check_round(&mut self, summary: &str, from: HistoryTime) {
        let to = self.clock.now();
        let gap = self.load.longest_gap(from, to);
        let lookup_report = availability_checker::check_lookups(
            self.cluster.timeline(),
            &self.load.lookups(),
            from,
            to,
        );
        self.report.print(format!("{summary} write gap {gap}, {lookup_report}"));
        if gap.duration > MAX_WRITE_GAP {
            let from = gap.start;
            self.report
                .add_violation(format!("a shard acknowledged no write for {gap} from {from}"));
        }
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
