//! Why a replication stream makes no progress. `atoll lag`, `atoll status`, the log and the metrics
//! report it.

use super::{RegionLinks, incoming_stream::IncomingStream};
use proto::id::StreamKey;
use replication::{
    MonotonicMicros,
    link::{BlockReason, LinkState},
};
use std::sync::Arc;

/// A stream that does not progress for this long has a problem. Heartbeats arrive four times a
/// second, and reading continues by itself after a short interruption.
const PROGRESS_TIMEOUT: MonotonicMicros = MonotonicMicros(10_000_000);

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
        .0.as_deref().unwrap_or("the transport reports no error, so run atoll status and atoll lag in that region")
    )]
    Disconnected(Option<Arc<str>>),
    /// This region's log cannot be written.
    #[error("{0}")]
    LogUnavailable(Arc<str>),
}

impl StreamProblem {
    /// The name of the reason in metrics.
    #[must_use]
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
        Self {
            received_at: now,
            blocked_since: None,
            refused: None,
        }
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

impl RegionLinks {
    /// Returns why an incoming stream makes no progress, if it makes none.
    pub(super) fn find_problem(
        &self,
        key: StreamKey,
        stream: &IncomingStream,
        now: MonotonicMicros,
    ) -> Option<StreamProblem> {
        let is_overdue = |since| now.since(since) >= PROGRESS_TIMEOUT;
        let progress = &stream.progress;
        match stream.link.state() {
            LinkState::Blocked(reason) => {
                let is_overdue = progress.blocked_since.is_some_and(is_overdue);
                return is_overdue.then_some(StreamProblem::Blocked(reason));
            }
            // The link waits for a copy of the rows, and reads nothing meanwhile.
            LinkState::Snapshot => return None,
            LinkState::Live | LinkState::Replay | LinkState::Gap => {}
        }
        if let Some((since, reason)) = &progress.refused
            && is_overdue(*since)
        {
            return Some(StreamProblem::Refused(Arc::clone(reason)));
        }
        let log = self.remote_logs.get(&key)?;
        let is_disconnected = is_overdue(progress.received_at) && !log.is_paused(stream.partition);
        is_disconnected.then(|| StreamProblem::Disconnected(log.last_error.clone()))
    }
}
