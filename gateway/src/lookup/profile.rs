//! The profile of a lookup: the duration and size of its steps, for the slow-lookup log.

use proto::id::NodeId;
use std::fmt;

/// The durations and sizes of one lookup.
#[derive(Debug, Clone, Default)]
pub struct LookupProfile {
    /// Rows of the response.
    pub row_count: usize,
    /// Keys that were read, summed over all entities.
    pub key_count: usize,
    /// Views that were read, summed over all entities.
    pub view_count: usize,
    /// Shards that were read.
    pub shard_count: usize,
    /// The duration of the plan step, in microseconds.
    pub plan_micros: u64,
    /// The duration of the fetch step, in microseconds.
    pub fetch_micros: u64,
    /// The duration of the steps after it, in microseconds.
    pub assemble_micros: u64,
    /// The requests to nodes. Empty if this process had all rows in memory.
    pub attempts: Vec<FetchAttemptProfile>,
}

/// One request to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchAttemptProfile {
    pub node: NodeId,
    /// The number of requested shards.
    pub shard_count: usize,
    /// Microseconds from the first request until this one was sent.
    pub sent_after_micros: u64,
    /// Microseconds until the node responded or the request failed. `None` if neither had happened
    /// when the lookup continued.
    pub elapsed_micros: Option<u64>,
    /// Whether the request was sent while another one was still running.
    pub is_hedge: bool,
    /// The number of shards for which the lookup used this node's rows.
    pub used_shard_count: usize,
}

impl fmt::Display for FetchAttemptProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} shards", self.node, self.shard_count)?;
        if self.is_hedge {
            f.write_str(", hedge")?;
        }
        if self.sent_after_micros > 0 {
            write!(f, ", sent after {} ms", millis(self.sent_after_micros))?;
        }
        match self.elapsed_micros {
            Some(elapsed) => write!(
                f,
                ", {} ms, {} used)",
                millis(elapsed),
                self.used_shard_count
            ),
            None => f.write_str(", no response)"),
        }
    }
}

/// Converts microseconds to milliseconds, rounded to a tenth.
pub fn millis(micros: u64) -> f64 {
    (micros as f64 / 100.0).round() / 10.0
}
