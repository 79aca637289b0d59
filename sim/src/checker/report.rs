//! The violations that the checker found, and counts of what it checked: a report without
//! violations proves nothing if the history was empty.

use crate::history::{CallId, HistoryTime};
use std::fmt;

/// A guarantee that the checker checks. Violations are printed with these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// Replicas with the same log have the same data.
    ReplicasConverge,
    /// No acknowledged write is lost.
    NoLostWrites,
    /// Reads return only what a client wrote.
    NoInventedData,
    /// A client with a token reads its own writes.
    ReadYourWrites,
    /// Reads with a token are monotonic.
    MonotonicReads,
    /// Each epoch of a shard has one primary process.
    OnePrimaryPerEpoch,
    /// The entry at a committed position or shipped sequence never changes.
    EntriesNeverChange,
    /// A retried request gets the response of its first attempt again.
    RetriesGetSameResponse,
    /// Deleted data stays deleted.
    NoResurrectedData,
    /// No value past its TTL is present.
    NoExpiredValues,
    /// A claimed staleness is never smaller than the real one.
    StalenessIsUpperBound,
    /// Each value has one status, and a failure is never reported as a missing value.
    OneStatusPerValue,
    /// After all faults are healed, everything is available again.
    AvailableAfterHealing,
    /// A write that follows a closed timestamp has a later write time.
    NoWriteBelowClosedTimestamp,
}

/// One event that violates one or more guarantees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The violated guarantees. The check of the first one failed; the others are violated as a
    /// consequence.
    pub violated: Vec<Invariant>,
    /// The time of the event that shows the violation.
    pub at: HistoryTime,
    /// The call whose response shows the violation, if there is one.
    pub call: Option<CallId>,
    /// What was observed, and which expectation it contradicts.
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, invariant) in self.violated.iter().enumerate() {
            write!(f, "{}{invariant:?}", if index == 0 { "" } else { "+" })?;
        }
        write!(f, " at {}", self.at)?;
        if let Some(call) = self.call {
            write!(f, ", call {}", call.0)?;
        }
        write!(f, ": {}", self.message)
    }
}

/// Counts of what the checker checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CheckedCounts {
    /// Write requests; retries are not counted.
    pub requests: usize,
    /// Acknowledged rows of these requests.
    pub acknowledged_rows: usize,
    /// Rows of these requests whose outcome is unknown.
    pub unknown_rows: usize,
    /// Lookups that returned values.
    pub lookups: usize,
    /// Lookups with values whose token had to be honoured.
    pub token_lookups: usize,
    /// Lookups with values and a known staleness for every origin.
    pub staleness_claims: usize,
    /// Lookups that returned `STALE`.
    pub stale_lookups: usize,
    /// Lookups that failed.
    pub failed_lookups: usize,
    /// Values that were compared with the writes.
    pub values: usize,
    /// Values with status `UNAVAILABLE`.
    pub unavailable: usize,
    /// Values for which the read had to contain a certain write or a later one.
    pub bounded_values: usize,
    /// Final reads of single replicas.
    pub final_reads: usize,
    /// Rows with an acknowledged write but without a final read.
    pub rows_without_final_read: usize,
    /// Records from the logs and disks of nodes that were checked.
    pub node_records: usize,
}

/// The findings of the checker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CheckerReport {
    /// The violations in the order in which they were found.
    pub violations: Vec<Violation>,
    pub counts: CheckedCounts,
}

impl CheckerReport {
    /// Whether there is no violation.
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }

    /// The first violation as text.
    pub fn first_violation(&self) -> Option<String> {
        self.violations.first().map(ToString::to_string)
    }

    /// Whether `invariant` is violated.
    pub fn violates(&self, invariant: Invariant) -> bool {
        self.violations.iter().any(|violation| violation.violated.contains(&invariant))
    }

    pub(super) fn add(
        &mut self,
        violated: &[Invariant],
        at: u64,
        call: Option<CallId>,
        message: String,
    ) {
        self.violations.push(Violation {
            violated: violated.to_vec(),
            at: HistoryTime(at),
            call,
            message,
        });
    }
}

impl fmt::Display for CheckedCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self;
        write!(
            f,
            "checked {} requests ({} rows acknowledged, {} with unknown outcome), {} lookups ({} by token, {} with a staleness claim, \
             {} stale, {} failed), {} values ({} that had to contain a write, {} unavailable), {} final reads ({} acknowledged rows without one), \
             {} records of nodes",
            counts.requests,
            counts.acknowledged_rows,
            counts.unknown_rows,
            counts.lookups,
            counts.token_lookups,
            counts.staleness_claims,
            counts.stale_lookups,
            counts.failed_lookups,
            counts.values,
            counts.bounded_values,
            counts.unavailable,
            counts.final_reads,
            counts.rows_without_final_read,
            counts.node_records,
        )
    }
}

impl fmt::Display for CheckerReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.counts)?;
        writeln!(f, "{} violations", self.violations.len())?;
        self.violations.iter().try_for_each(|violation| writeln!(f, "{violation}"))
    }
}
