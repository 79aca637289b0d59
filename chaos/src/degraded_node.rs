//! Scenarios with a degraded node: one fault of one node under load, with measurements before,
//! during and after it.
//!
//! The checks of [`crate::rounds`] apply here too. In addition, the node must leave the in-sync
//! sets during the fault, unless the scenario expects something else.

mod measurements;

use crate::{
    availability_checker::{self, MAX_WRITE_GAP},
    clock::RunClock,
    cluster::{Cluster, ClusterShape, ClusterState},
    faults::FaultTarget,
    final_checks::FinalChecks,
    load::{ClientLoad, LoadConfig},
    report::RunReport,
};
use anyhow::{Context as _, Result};
use measurements::InSyncDeparture;
pub use measurements::WriteLatencies;
use sim::history::HistoryTime;
use std::{
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

const POLL: Duration = Duration::from_millis(50);

/// The options of a scenario with a degraded node.
#[derive(Debug, Clone)]
pub struct DegradedNodeOptions {
    pub shape: ClusterShape,
    pub load: LoadConfig,
    /// The nodes into which the fault is injected, one after the other.
    pub targets: Vec<FaultTarget>,
    /// How long writes are measured before a fault.
    pub baseline_duration: Duration,
    /// How long a fault lasts.
    pub fault_duration: Duration,
    /// How long the cluster may take to become fully replicated after a fault.
    pub recovery_timeout: Duration,
    /// Where logs and the history are saved. Without it they are saved in a temporary folder, and
    /// only after a violation.
    pub output_dir: Option<PathBuf>,
}

/// A fault that can be injected into a node.
pub trait NodeFault {
    /// Injects the fault.
    fn begin(&mut self, run: &mut DegradedNodeRun, victim: usize) -> Result<()>;
    /// Removes the fault.
    fn end(&mut self, run: &mut DegradedNodeRun, victim: usize) -> Result<()>;
}

/// The times and the measurements of one fault.
#[derive(Debug, Clone)]
pub struct FaultPeriod {
    /// Describes the fault and the node for people.
    pub title: String,
    /// The name of the node.
    pub node_name: String,
    /// When the measurement before the fault began.
    pub baseline_start: HistoryTime,
    /// When the fault was injected.
    pub fault_start: HistoryTime,
    /// When the harness began to remove the fault.
    pub fault_end: HistoryTime,
    /// When the measurement after the fault ended.
    pub end: HistoryTime,
    departure: InSyncDeparture,
    recovery_time: Duration,
}

/// The cluster and the load of a running scenario.
pub struct DegradedNodeRun {
    options: DegradedNodeOptions,
    clock: RunClock,
    cluster: Cluster,
    load: ClientLoad,
    report: RunReport,
}

/// Starts the load, runs `inject_faults`, and then checks the results of the whole run.
pub fn run(
    options: &DegradedNodeOptions,
    cluster: Cluster,
    clock: RunClock,
    inject_faults: impl FnOnce(&mut DegradedNodeRun) -> Result<()>,
) -> Result<RunReport> {
    let load = ClientLoad::prepare(options.load, &cluster, clock);
    let load = load.with_context(|| cluster.log_tails())?;
    let mut run = DegradedNodeRun {
        options: options.clone(),
        clock,
        cluster,
        load,
        report: RunReport::default(),
    };
    run.load.start();
    // Clients need some time to open connections and fill caches before the measurement begins.
    thread::sleep(options.baseline_duration / 4);
    let measurement_start = clock.now();
    if let Err(error) = inject_faults(&mut run) {
        run.report.add_violation(format!("{error:#}"));
    }
    run.run_final_checks(measurement_start)
}

impl DegradedNodeRun {
    /// Records that a node is about to be isolated. It counts as stopped until it is ready again.
    pub fn mark_isolated(&mut self, victim: usize) {
        self.cluster.record_outage(victim);
    }

    pub const fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub const fn load(&self) -> &ClientLoad {
        &self.load
    }

    pub const fn clock(&self) -> &RunClock {
        &self.clock
    }

    /// The report of the run.
    pub const fn report_mut(&mut self) -> &mut RunReport {
        &mut self.report
    }

    /// Injects a fault into a node, prints the measurements, and checks that the node left the
    /// in-sync sets.
    pub fn run_fault(
        &mut self,
        description: &str,
        victim: usize,
        fault: &mut dyn NodeFault,
    ) -> Result<()> {
        let period = self.measure_fault(description, victim, fault)?;
        self.print_measurements(&period);
        self.check_departure(&period);
        Ok(())
    }

    /// Measures the load, injects a fault, waits for its duration, and removes it. Checks nothing.
    fn measure_fault(
        &mut self,
        description: &str,
        victim: usize,
        fault: &mut dyn NodeFault,
    ) -> Result<FaultPeriod> {
        let baseline_start = self.clock.now();
        thread::sleep(self.options.baseline_duration);
        let name = self.cluster[victim].name().to_owned();
        let title = format!("{description}: {name}");
        self.load.add_note(&title)?;
        let fault_start = self.clock.now();
        fault.begin(self, victim)?;
        let departure = self.measure_departure(victim, &name);
        let fault_end = self.clock.now();
        fault.end(self, victim)?;
        let recovery_start = Instant::now();
        let recovery_result =
            self.cluster.wait_until_fully_replicated(self.options.recovery_timeout);
        let recovery_time = recovery_start.elapsed();
        recovery_result.with_context(|| format!("after {description}"))?;
        thread::sleep(self.options.baseline_duration / 4);
        Ok(FaultPeriod {
            title,
            node_name: name,
            baseline_start,
            fault_start,
            fault_end,
            end: self.clock.now(),
            departure,
            recovery_time,
        })
    }

    /// Polls the cluster during the fault to measure when the node left the in-sync sets and when
    /// it was no longer the primary of any shard.
    fn measure_departure(&self, victim: usize, name: &str) -> InSyncDeparture {
        let started = Instant::now();
        let other_node = usize::from(victim == 0);
        let mut departure = InSyncDeparture::default();
        while started.elapsed() < self.options.fault_duration {
            if let Ok(state) = self.cluster.fetch_state_from(other_node) {
                let (in_sync, primaries) = count_shards(&state, name);
                departure.observe(in_sync, primaries, started.elapsed());
            }
            thread::sleep(POLL);
        }
        departure
    }

    /// Prints the measurements of a fault.
    fn print_measurements(&mut self, period: &FaultPeriod) {
        let seconds = Duration::from_micros(period.fault_start.0).as_secs_f64();
        self.report.print(format!("{seconds:6.1} s  {}", period.title));
        let latencies = WriteLatencies::new(
            "writes",
            self.load.write_latencies(period.baseline_start, period.fault_start),
        );
        self.report.print(format!("          before: {latencies}"));
        for (phase, from, to) in period.fault_phases() {
            let latencies = WriteLatencies::new("writes", self.load.write_latencies(from, to));
            let gap = self.load.longest_gap(from, to);
            self.report.print(format!("          {phase:6}: {latencies}, longest gap {gap}"));
        }
        let departure = period.departure;
        let recovery_time = period.recovery_time.as_secs_f64();
        self.report.print(format!(
            "          {departure}; fully replicated {recovery_time:.1} s after its end"
        ));
        let records = self.load.lookups();
        let lookup_report = availability_checker::check_lookups(
            self.cluster.timeline(),
            &records,
            period.fault_start,
            period.end,
        );
        self.report.print(format!("          {lookup_report}"));
    }

    fn check_departure(&mut self, period: &FaultPeriod) {
        let FaultPeriod { title, node_name: name, .. } = period;
        for (_, from, to) in period.fault_phases() {
            let gap = self.load.longest_gap(from, to);
            if gap.duration > MAX_WRITE_GAP {
                let violation = format!("{title}: a shard acknowledged no write for {gap}");
                self.report.add_violation(violation);
            }
        }
        if !period.departure.is_out() {
            self.report.add_violation(format!(
                "{title}: {name} did not leave the in-sync sets: {}",
                period.departure
            ));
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

impl FaultPeriod {
    fn fault_phases(&self) -> [(&'static str, HistoryTime, HistoryTime); 2] {
        [("during", self.fault_start, self.fault_end), ("after", self.fault_end, self.end)]
    }
}

/// Returns for how many shards a node is in sync, and for how many it is the primary.
fn count_shards(state: &ClusterState, name: &str) -> (usize, usize) {
    let primaries = state.shards.iter().filter(|shard| shard.primary.as_deref() == Some(name));
    let in_sync = state
        .shards
        .iter()
        .flat_map(|shard| &shard.replicas)
        .filter(|replica| replica.node == name && replica.in_sync);
    (in_sync.count(), primaries.count())
}
