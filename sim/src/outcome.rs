//! The outcome of a run: the hash of its trace, its history, the checker's report and the rare
//! states that it reached. If the run did not finish, the outcome is an error with the checker's
//! report up to that point.

use crate::{
    checker::{self, CheckerReport},
    faults::FaultSchedule,
    history::History,
    region::RareStateCounts,
    simulation::{RunTrace, SimulationError, TraceHash},
};
use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

/// A run that finished.
#[derive(Debug, Clone)]
pub struct RegionOutcome {
    pub seed: u64,
    /// The hash of everything that clients sent and received, with times in microseconds, of all
    /// faults, and of the other events of the history.
    pub hash: TraceHash,
    /// Everything that clients, nodes and disks recorded.
    pub history: History,
    pub report: CheckerReport,
    /// The faults that were injected.
    pub schedule: FaultSchedule,
    /// How often the run reached each rare state.
    pub coverage: RareStateCounts,
}

impl RegionOutcome {
    /// Checks the history of a run.
    pub(crate) fn from_history(
        trace: &RunTrace,
        history: History,
        schedule: FaultSchedule,
        coverage: RareStateCounts,
    ) -> Result<Self, RunError> {
        let seed = history.header().seed;
        let report =
            checker::check(&history).map_err(|source| RunError::History { seed, source })?;
        for entry in history.entries() {
            let at = Duration::from_micros(entry.at.0);
            trace.add_event_at(at, format_args!("{:?}", entry.event));
        }
        Ok(Self { seed, hash: trace.hash(), history, report, schedule, coverage })
    }

    /// Writes the history into `folder`, so that it can be checked again later. Returns the path.
    pub fn write_history(&self, folder: &Path) -> io::Result<PathBuf> {
        std::fs::create_dir_all(folder)?;
        let path = folder.join(format!("region-{}.jsonl", self.seed));
        let mut out = BufWriter::new(File::create(&path)?);
        self.history.write_jsonl(&mut out)?;
        out.flush()?;
        Ok(path)
    }
}

/// Why a run did not finish.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The simulation stopped before all clients had finished.
    #[error("seed {seed}: {message}\n{schedule}{report}")]
    SimulationFailed {
        seed: u64,
        message: String,
        cause: StopCause,
        /// The faults that were injected.
        schedule: FaultSchedule,
        /// The violations that the checker found up to that point.
        report: Box<CheckerReport>,
    },
    /// There is no history because the nodes did not form a region.
    #[error("seed {seed}: the nodes did not form a region in time")]
    NotFormed { seed: u64 },
    #[error("seed {seed}: the disk of {host} cannot be read: {reason}")]
    Disk { seed: u64, host: String, reason: String },
    /// The tables of the archive do not have what the clients wrote.
    #[error("seed {seed}: {violation}")]
    Archive { seed: u64, violation: String },
    /// The checker rejected the history as invalid.
    #[error("seed {seed}: {source}")]
    History { seed: u64, source: checker::InvalidHistoryError },
}

/// Why a simulation stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCause {
    /// A node stopped itself although its machine was healthy, or ran on as a second process.
    Node,
    /// Something did not happen in time.
    Other,
}

impl RunError {
    /// Converts the error of a simulation that stopped. The report covers `history`, if there is
    /// one.
    pub(crate) fn from_simulation_error(
        seed: u64,
        error: &SimulationError,
        schedule: FaultSchedule,
        history: Option<&History>,
    ) -> Self {
        let report = history.and_then(|history| checker::check(history).ok());
        Self::SimulationFailed {
            seed,
            message: error.to_string(),
            cause: if error.is_violation() { StopCause::Node } else { StopCause::Other },
            schedule,
            report: Box::new(report.unwrap_or_default()),
        }
    }

    /// The violation that the run showed: of a guarantee, or of an invariant for which a node
    /// stopped itself. A run that only fails to recover has none.
    pub fn violation(&self) -> Option<String> {
        match self {
            Self::SimulationFailed { message, cause, report, .. } => report
                .first_violation()
                .or_else(|| (*cause == StopCause::Node).then(|| message.clone())),
            Self::Archive { violation, .. } => Some(violation.clone()),
            Self::NotFormed { .. } | Self::Disk { .. } | Self::History { .. } => None,
        }
    }
}
