//! The `regions` and `soak` scenarios: three regions of real processes write the same rows while
//! nodes, brokers, clocks and whole regions fail, one after the other. In the end all regions must have
//! the rows that `sim::conflicts` expects. During the run, the staleness that responses claim and
//! the tokens are checked against the acknowledged writes.
//!
//! `docs/internals/testing.md` describes the faults and the checks.

mod cluster;
mod faults;
mod final_checks;
mod load;
mod usage_history;

pub use faults::RegionFault;
pub use sim::conflicts::ConflictWorkloadConfig;
pub use test_harness::broker::TransportArgument;

use crate::{
    clock::RunClock,
    full_disk::{self, SmallFileSystems},
    report::RunReport,
    virtual_network::{self, VirtualNetwork},
};
use anyhow::{Context as _, Result};
use cluster::RegionCluster;
use load::ConflictLoad;
use proto::limits::MAX_CLOCK_OFFSET;
use sim::{
    conflicts::{ProbeOutcome, REGIONS, TokenReadOutcome},
    history::HistoryTime,
};
use std::{
    fmt,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};
use usage_history::UsageHistory;

/// The number of rows for which a small file system has space.
const SMALL_DISK_ROWS: u64 = 500_000;
/// The columns of [`RegionsRun::check_period`].
const TABLE_HEADER: &str = "                                          lasted  recovery   write gap (s)                 token reads             staleness (s)
    time  fault                 node         (s)       (s)      a      b      c       rows current  STALE failed     p50     p99 unknown";
const POLL: Duration = Duration::from_millis(500);

/// The options of the scenario.
#[derive(Debug, Clone)]
pub struct RegionsOptions {
    /// The transport that carries rows between the regions.
    pub transport: TransportArgument,
    /// Number of shards.
    pub shard_count: u16,
    pub load: ConflictWorkloadConfig,
    /// The faults to inject, in this order.
    pub faults: Vec<RegionFault>,
    /// How long a fault lasts.
    pub fault_duration: Duration,
    /// How long the load runs without faults after each fault.
    pub time_between_faults: Duration,
    /// The minimum time from the beginning of a fault to that of the next one.
    pub fault_interval: Duration,
    /// The maximum time that a region may be without an acknowledged write.
    pub max_write_gap: Duration,
    /// Minimum number of rows to write in total.
    pub min_rows: u64,
    /// How long the regions may take to become fully replicated and to know their staleness with
    /// respect to each other.
    pub recovery_timeout: Duration,
    /// Where logs are saved. Without it they are saved in a temporary folder, and only after a
    /// violation.
    pub output_dir: Option<PathBuf>,
}

impl RegionsOptions {
    fn needs_virtual_network(&self) -> bool {
        self.faults.contains(&RegionFault::IsolateRegion)
    }

    fn needs_small_disks(&self) -> bool {
        self.faults.contains(&RegionFault::FillDisk)
    }

    /// Whether events also come from topics. A broker that loses records would lose unread events.
    fn has_event_topics(&self) -> bool {
        let losses = [RegionFault::DeleteTopics, RegionFault::ExpireRecords];
        self.transport == TransportArgument::Kafka
            && !losses.iter().any(|loss| self.faults.contains(loss))
    }

    /// How far the time that a gateway uses may be wrong. A single node must ignore its wrong clock.
    fn max_clock_error(&self) -> Duration {
        let of_regions = Duration::from_millis(faults::REGION_CLOCK_OFFSET_MILLIS.unsigned_abs());
        MAX_CLOCK_OFFSET
            + if self.faults.contains(&RegionFault::SetClocks) {
                of_regions
            } else {
                Duration::ZERO
            }
    }

    /// Restarts this program in its own namespaces if a fault needs them. This must be called before
    /// the run.
    pub fn enter_namespaces(&self) -> Result<()> {
        match (self.needs_virtual_network(), self.needs_small_disks()) {
            (true, _) => virtual_network::enter_network_namespaces(),
            (false, true) => full_disk::enter_mount_namespace(),
            (false, false) => Ok(()),
        }
    }
}

struct RegionsRun<'a> {
    options: &'a RegionsOptions,
    clock: RunClock,
    cluster: RegionCluster,
    load: ConflictLoad,
    usage_history: UsageHistory,
    report: RunReport,
}

/// Injects all faults and checks the results. An error means that the run could not be checked.
pub fn run(options: &RegionsOptions) -> Result<RunReport> {
    let clock = RunClock::start();
    let network = options.needs_virtual_network().then(|| VirtualNetwork::build(REGIONS.len()));
    let small_disks = options
        .needs_small_disks()
        .then(|| SmallFileSystems::mount(REGIONS.len(), SMALL_DISK_ROWS));
    let cluster = RegionCluster::create(
        options.transport,
        options.shard_count,
        network.transpose()?,
        small_disks.transpose()?,
    )?;
    println!("{:6.1} s  three regions are fully replicated", clock.elapsed().as_secs_f64());
    let load = ConflictLoad::start(options, &cluster, clock)?;
    let mut run = RegionsRun {
        options,
        clock,
        cluster,
        load,
        usage_history: UsageHistory::default(),
        report: RunReport::default(),
    };
    run.report.print(TABLE_HEADER);
    if let Err(error) = run.inject_faults() {
        run.report.add_violation(format!("{error:#}"));
    }
    run.usage_history.check(&mut run.report);
    run.run_final_checks()?;
    Ok(run.report)
}

impl RegionsRun<'_> {
    fn inject_faults(&mut self) -> Result<()> {
        self.wait_until_recovered()?;
        let from = self.clock.now();
        thread::sleep(self.options.time_between_faults);
        self.check_period("no fault", None, from);
        for (index, fault) in self.options.faults.iter().enumerate() {
            // Each fault hits the next region.
            self.run_fault(*fault, index % REGIONS.len())?;
        }
        let from = self.clock.now();
        let has_enough_rows =
            || self.load.workload().acknowledged_row_count() >= self.options.min_rows;
        if !has_enough_rows() {
            while !has_enough_rows() {
                thread::sleep(POLL);
            }
            self.check_period("remaining rows", None, from);
        }
        Ok(())
    }

    fn run_fault(&mut self, fault: RegionFault, region: usize) -> Result<()> {
        self.usage_history.record(&self.cluster)?;
        let from = self.clock.now();
        let started = Instant::now();
        let duration = self.options.fault_duration;
        let node = fault.inject_for(&mut self.cluster, region, duration);
        let node = node.with_context(|| format!("{fault} in region {}", REGIONS[region]))?;
        let fault_duration = started.elapsed();
        self.wait_until_recovered().with_context(|| format!("after {fault} of {node}"))?;
        let recovery_time = started.elapsed() - fault_duration;
        let interval = self.options.fault_interval;
        let pause = interval.saturating_sub(started.elapsed());
        thread::sleep(pause.max(self.options.time_between_faults));
        let summary = format!(
            "{fault:20}  {node:9} {:6.1}    {:6.1}",
            fault_duration.as_secs_f64(),
            recovery_time.as_secs_f64()
        );
        self.check_period(&summary, fault.unavailable_region(region), from);
        Ok(())
    }

    /// Waits until each region is fully replicated and knows its staleness with respect to each
    /// other region. The load continues meanwhile.
    fn wait_until_recovered(&mut self) -> Result<()> {
        for description in self.cluster.restart_ended_nodes()? {
            self.report.add_violation(description);
        }
        for region in 0..REGIONS.len() {
            self.cluster.wait_until_fully_replicated(region, self.options.recovery_timeout)?;
        }
        let regions = 0..REGIONS.len();
        regions.into_iter().try_for_each(|region| {
            self.cluster.wait_until_staleness_known(region, self.options.recovery_timeout)
        })
    }

    /// Prints a line of the table, and reports the violations since `from`. The write gap of
    /// `unavailable_region` may be of any length.
    fn check_period(
        &mut self,
        summary: &str,
        unavailable_region: Option<usize>,
        from: HistoryTime,
    ) {
        let to = self.clock.now();
        let gaps = [0, 1, 2].map(|region| self.load.longest_gap(region, from, to));
        let gap_columns = gaps.map(|gap| format!(" {:6.2}", gap.duration.as_secs_f64()));
        let probes = ProbeCounts::from_outcomes(&self.load.probe_outcomes(from, to));
        self.report.print(format!(
            "{:6.1} s  {summary:49}{}{:11}{probes}",
            self.clock.elapsed().as_secs_f64(),
            gap_columns.concat(),
            self.load.workload().acknowledged_row_count(),
        ));
        for (region, gap) in gaps.iter().enumerate() {
            if gap.duration > self.options.max_write_gap && Some(region) != unavailable_region {
                self.report.add_violation(format!(
                    "region {} did not acknowledge a write to every shard for {gap} from {}",
                    REGIONS[region], gap.start
                ));
            }
        }
        for error in self.load.workload().take_violations() {
            self.report.add_violation(error);
        }
    }
}

/// The results of the probes in a time range. A probe writes in one region and reads in another,
/// with and without the token of the write.
struct ProbeCounts {
    /// Reads with a token that returned the write or a newer one.
    current: usize,
    stale: usize,
    failed: usize,
    unknown_staleness: usize,
    sorted_staleness: Vec<Duration>,
}

impl ProbeCounts {
    fn from_outcomes(outcomes: &[ProbeOutcome]) -> Self {
        let count_token_reads =
            |result| outcomes.iter().filter(|outcome| outcome.token_read == Some(result)).count();
        let mut staleness: Vec<Duration> =
            outcomes.iter().filter_map(|outcome| outcome.claimed_staleness).collect();
        staleness.sort_unstable();
        Self {
            current: count_token_reads(TokenReadOutcome::Current),
            stale: count_token_reads(TokenReadOutcome::Stale),
            failed: count_token_reads(TokenReadOutcome::Failed),
            unknown_staleness: outcomes.len() - staleness.len(),
            sorted_staleness: staleness,
        }
    }

    fn staleness_seconds(&self, percentile: usize) -> f64 {
        let last = self.sorted_staleness.len().saturating_sub(1);
        let index = (self.sorted_staleness.len() * percentile / 100).min(last);
        self.sorted_staleness.get(index).map_or(f64::NAN, Duration::as_secs_f64)
    }
}

impl fmt::Display for ProbeCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { current, stale, failed, unknown_staleness, .. } = self;
        let median = self.staleness_seconds(50);
        let p99 = self.staleness_seconds(99);
        write!(f, " {current:7} {stale:6} {failed:6} {median:7.3} {p99:7.3} {unknown_staleness:7}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_are_counted_by_result() {
        let outcome = |by_token, claimed: Option<u64>| ProbeOutcome {
            read_at: HistoryTime(0),
            token_read: by_token,
            claimed_staleness: claimed.map(Duration::from_secs),
        };
        let probes = ProbeCounts::from_outcomes(&[
            outcome(Some(TokenReadOutcome::Current), Some(3)),
            outcome(Some(TokenReadOutcome::Stale), None),
            outcome(None, Some(1)),
        ]);
        assert_eq!(probes.to_string(), "       1      1      0   3.000   3.000       1");
        assert!(ProbeCounts::from_outcomes(&[]).staleness_seconds(50).is_nan());
    }
}
