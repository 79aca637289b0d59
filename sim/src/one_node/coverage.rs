//! Counts how often runs of one node reach the rare states that tests require.

use crate::{
    faults::{FaultSchedule, HostFault},
    history::{History, HistoryEvent, WriteCallOutcome},
};
use std::{ops::AddAssign, time::Duration};

/// How often a run reached each rare state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OneNodeCoverage {
    pub crashes: usize,
    /// Crashes with acknowledged writes since the previous crash.
    pub crashes_after_acknowledgements: usize,
    /// Crashes in which the node lost unsynced writes.
    pub crashes_with_lost_writes: usize,
    /// Pauses and partitions.
    pub pauses_and_partitions: usize,
    /// Attempts to write whose outcome is unknown.
    pub unknown_writes: usize,
    /// Attempts that were acknowledged although an earlier attempt of the same request had an
    /// unknown outcome.
    pub acknowledged_retries: usize,
}

impl OneNodeCoverage {
    /// Counts the rare states in a history and its schedule.
    pub fn from_history(
        history: &History,
        schedule: &FaultSchedule,
        crashes_with_lost_writes: usize,
    ) -> Self {
        let mut coverage = Self { crashes_with_lost_writes, ..Self::default() };
        let acknowledged_at = count_write_outcomes(history, &mut coverage);
        let mut last_crash = Duration::ZERO;
        for event in schedule.events() {
            match event.fault {
                HostFault::Crash(_) => {
                    let is_since_last_crash =
                        |at: &&Duration| **at > last_crash && **at <= event.at;
                    coverage.crashes += 1;
                    coverage.crashes_after_acknowledgements +=
                        usize::from(acknowledged_at.iter().any(|at| is_since_last_crash(&at)));
                    last_crash = event.at;
                }
                HostFault::Pause(_) | HostFault::Partition(..) => {
                    coverage.pauses_and_partitions += 1;
                }
                _ => {}
            }
        }
        coverage
    }
}

/// Returns the times at which writes were acknowledged. Adds the outcomes of the attempts to
/// `coverage`.
fn count_write_outcomes(history: &History, coverage: &mut OneNodeCoverage) -> Vec<Duration> {
    let mut acknowledged_at = Vec::new();
    let mut earlier_attempts_by_call = std::collections::BTreeMap::new();
    let mut attempts_by_request = std::collections::BTreeMap::<_, usize>::new();
    for entry in history.entries() {
        match &entry.event {
            HistoryEvent::WriteIssued(write) => {
                let earlier_attempts = attempts_by_request.entry(write.request).or_default();
                earlier_attempts_by_call.insert(write.call, *earlier_attempts);
                *earlier_attempts += 1;
            }
            HistoryEvent::WriteAnswered(event) => match event.answer {
                WriteCallOutcome::Acknowledged(_) => {
                    acknowledged_at.push(Duration::from_micros(entry.at.0));
                    let earlier_attempts =
                        earlier_attempts_by_call.get(&event.call).copied().unwrap_or(0);
                    coverage.acknowledged_retries += usize::from(earlier_attempts > 0);
                }
                WriteCallOutcome::Unknown(_) => coverage.unknown_writes += 1,
                WriteCallOutcome::Refused(_) => {}
            },
            _ => {}
        }
    }
    acknowledged_at
}

impl AddAssign for OneNodeCoverage {
    fn add_assign(&mut self, other: Self) {
        self.crashes += other.crashes;
        self.crashes_after_acknowledgements += other.crashes_after_acknowledgements;
        self.crashes_with_lost_writes += other.crashes_with_lost_writes;
        self.pauses_and_partitions += other.pauses_and_partitions;
        self.unknown_writes += other.unknown_writes;
        self.acknowledged_retries += other.acknowledged_retries;
    }
}
