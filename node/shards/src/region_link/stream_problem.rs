//! Why a replication stream makes no progress. `atoll lag`, `atoll status`, the log and the metrics
//! report it.

use replication::{
    MonotonicMicros,
    link::{BlockReason, LinkState},
};
use std::sync::Arc;

/// The reason why a replication stream makes no progress.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StreamProblem {
    /// The next entry cannot be applied yet.
    #[error("{0}")]
    Blocked(BlockReason),
    /// The shard's log does not accept the next entry.
    #[error("the entries that arrive cannot be appended: {0}")]
    Refused(Arc<str>),
    /// Nothing arrives. The transport may have reported an error.
    #[error(
        "nothing arrives: {}",
        .0.as_deref().unwrap_or("the transport reports no error, so run atoll status in the sending region, and check this region's connection to it")
    )]
    Disconnected(Option<Arc<str>>),
    /// This region's log cannot be written.
    #[error("{0}")]
    LogUnavailable(Arc<str>),
}

/// Why nothing of a shard arrives through Kafka, while records of other shards do.
pub(super) const SILENT_PARTITION: &str = "this region receives other partitions of the sending region's Kafka topic, \
    and keeps reopening those of these shards; check that the partitions have leaders in Kafka, and that the shards have \
    primaries in the sending region";

impl StreamProblem {
    /// The name of the reason in metrics.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Blocked(BlockReason::UnknownView(_)) => "unknown_view",
            Self::Blocked(BlockReason::UnknownSchema(..)) => "unknown_schema",
            Self::Blocked(BlockReason::UnknownRegion(_)) => "unknown_region",
            Self::Blocked(BlockReason::ClockAhead(_)) => "clock_ahead",
            Self::Blocked(BlockReason::NewerRecord) => "newer_release",
            Self::Refused(_) => "refused",
            Self::Disconnected(_) => "disconnected",
            Self::LogUnavailable(_) => "log_unavailable",
        }
    }
}

/// When an incoming stream last made progress.
#[derive(Debug)]
pub(super) struct StreamProgress {
    /// When an entry or a heartbeat last arrived.
    pub(super) received_at: MonotonicMicros,
    /// Since when the link has been blocked again and again.
    pub(super) blocked_since: Option<MonotonicMicros>,
    /// Since when the shard's log accepts no entry of the stream, and the last reason.
    pub(super) refused: Option<(MonotonicMicros, Arc<str>)>,
}

impl StreamProgress {
    pub(super) const fn new(now: MonotonicMicros) -> Self {
        Self { received_at: now, blocked_since: None, refused: None }
    }

    pub(super) fn record_state(&mut self, state: LinkState, now: MonotonicMicros) {
        match state {
            LinkState::Blocked(_) => {
                self.blocked_since.get_or_insert(now);
            }
            LinkState::Live => self.blocked_since = None,
            // Every change of the registry unblocks the link until it reads the entry again.
            LinkState::Replay | LinkState::Gap | LinkState::Snapshot => {}
        }
    }

    /// Records that the shard's log did not accept the next entries.
    pub(super) fn record_refusal(&mut self, now: MonotonicMicros, reason: String) {
        let since = self.refused.as_ref().map_or(now, |(since, _)| *since);
        self.refused = Some((since, reason.into()));
    }
}
