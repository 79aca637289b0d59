//! The closed timestamp of a stream in this region, and the instant on this node's clock before
//! which its rows are complete.
//!
//! A closed timestamp counts only once the last entry that it covers is committed here. It then
//! guarantees two things: no later entry of the stream has an HLC timestamp at or below it, and
//! everything acknowledged before its instant, on this node's own clock, is here.

use crate::{context::MonotonicMicros, limits::MAX_WAITING_CLOSED_TIMESTAMPS};
use proto::{hlc::Hlc, token::StreamPosition};

/// A closed timestamp of another region's stream, converted to this node's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReceivedClosedTimestamp {
    /// The last entry that it covers.
    pub position: StreamPosition,
    /// No later entry has an HLC timestamp at or below this one.
    pub hlc: Hlc,
    /// An instant on this node's clock, no later than when the round was sent. None if the origin
    /// did not know the clock of this process run yet.
    pub instant: Option<MonotonicMicros>,
}

#[derive(Debug, Default)]
pub(super) struct StreamFreshness {
    waiting: Vec<ReceivedClosedTimestamp>,
    closed: Hlc,
    complete_as_of: Option<MonotonicMicros>,
}

impl StreamFreshness {
    pub(super) fn add_closed_timestamp(&mut self, timestamp: ReceivedClosedTimestamp) {
        // The oldest ones stay, so that a stream which always lags a little still advances.
        if self.waiting.len() == MAX_WAITING_CLOSED_TIMESTAMPS {
            self.waiting.pop();
        }
        self.waiting.push(timestamp);
    }

    /// Applies the closed timestamps whose entries are now committed. Returns whether one of them
    /// has an instant.
    pub(super) fn apply_committed(&mut self, committed: StreamPosition) -> bool {
        let mut has_instant = false;
        let closed = &mut self.closed;
        let complete_as_of = &mut self.complete_as_of;
        self.waiting.retain(|timestamp| {
            if timestamp.position.incarnation == committed.incarnation
                && timestamp.position.sequence <= committed.sequence
            {
                *closed = (*closed).max(timestamp.hlc);
                *complete_as_of = (*complete_as_of).max(timestamp.instant);
                has_instant |= timestamp.instant.is_some();
            }
            timestamp.position > committed
        });
        has_instant
    }

    /// Resets the closed timestamp for a new incarnation, which may send cells of the previous one
    /// again with their old timestamps.
    pub(super) const fn reset_closed_timestamp(&mut self) {
        self.closed = Hlc::ZERO;
    }

    pub(super) const fn closed(&self) -> Hlc {
        self.closed
    }

    /// An upper bound on the staleness. It includes a thousandth because clocks run at slightly
    /// different rates.
    pub(super) fn staleness(&self, now: MonotonicMicros) -> Option<MonotonicMicros> {
        let elapsed = now.since(self.complete_as_of?).0;
        Some(MonotonicMicros(elapsed + elapsed / 1_000 + 1))
    }
}

/// The staleness of another region's stream at a secondary or read replica, as the instant before
/// which its rows are complete. `instant` is this replica's clock when the primary sent the data
/// that is applied here, and `staleness` is what the primary knew then. None if the result lies
/// before this process run.
pub fn combine_staleness(
    instant: MonotonicMicros,
    staleness: MonotonicMicros,
) -> Option<MonotonicMicros> {
    instant.0.checked_sub(staleness.0).map(MonotonicMicros)
}
