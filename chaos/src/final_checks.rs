//! The checks at the end of a run: reads all rows back, checks the lookups and the history, and
//! saves the artifacts that explain a violation.

use crate::{
    availability_checker, clock::RunClock, cluster::Cluster, load::ClientLoad, report::RunReport,
};
use anyhow::{Context as _, Result};
use sim::{checker, history::HistoryTime};
use std::{
    fs::File,
    io::{BufWriter, Write as _},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

/// How long it takes until all replicas return the last acknowledged writes. Closed timestamps
/// advance every 250 ms.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);

/// The parameters of the final checks.
pub struct FinalChecks<'a> {
    pub cluster: &'a mut Cluster,
    pub load: &'a mut ClientLoad,
    pub clock: RunClock,
    /// The number of rows that were loaded before the faults.
    pub bulk_row_count: u64,
    /// How long the cluster may take to become fully replicated.
    pub recovery_timeout: Duration,
    /// Where logs and the history are saved. Without it they are saved in a temporary folder, and
    /// only after a violation.
    pub output_dir: Option<&'a Path>,
}

impl FinalChecks<'_> {
    /// Stops the load, and checks everything that happened since `from`.
    pub fn run(mut self, from: HistoryTime, run_report: &mut RunReport) -> Result<()> {
        self.load.stop()?;
        let load_end = self.clock.now();
        if let Err(error) = self.read_rows_back(run_report) {
            run_report.add_violation(format!("the rows could not be read back: {error:#}"));
        }
        let lookup_report = availability_checker::check_lookups(
            self.cluster.timeline(),
            &self.load.lookups(),
            from,
            load_end,
        );
        run_report.print(format!("total: {lookup_report}"));
        for example in &lookup_report.examples {
            run_report.add_violation(example.clone());
        }
        let history = self.load.history();
        let report = checker::check(&history).context("check the history")?;
        run_report.print(report.counts.to_string());
        for violation in &report.violations {
            run_report.add_violation(violation.to_string());
        }
        self.save_artifacts(run_report)
    }

    fn read_rows_back(&mut self, report: &mut RunReport) -> Result<()> {
        self.cluster.wait_until_fully_replicated(self.recovery_timeout)?;
        thread::sleep(PROPAGATION_DELAY);
        for index in self.cluster.running_nodes() {
            let name = self.cluster[index].name().to_owned();
            self.load.read_rows_back(index, &name)?;
            for error in self.load.check_bulk_rows(index)? {
                report.add_violation(error);
            }
            let rows = self.bulk_row_count;
            report.print(format!("{name}: read all rows that clients wrote and {rows} bulk rows"));
        }
        Ok(())
    }

    fn save_artifacts(&self, report: &mut RunReport) -> Result<()> {
        let folder = match self.output_dir {
            Some(folder) => folder.to_owned(),
            None if report.is_clean() => return Ok(()),
            None => temporary_folder(),
        };
        self.cluster.copy_logs(&folder)?;
        let mut out = BufWriter::new(File::create(folder.join("history.jsonl"))?);
        self.load.history().write_jsonl(&mut out)?;
        out.flush()?;
        report.artifacts = Some(folder);
        Ok(())
    }
}

fn temporary_folder() -> PathBuf {
    std::env::temp_dir().join(format!("atoll-chaos-{}", std::process::id()))
}
