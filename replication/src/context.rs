//! The inputs of a step besides its event: the time, the clock, and the limits that the node's
//! shards share.

use proto::{
    hlc::{Hlc, HybridClock},
    id::NodeId,
};
use std::{collections::BTreeMap, time::Duration};

/// An instant of a monotonic clock that also counts while the machine is suspended, or the time
/// between two such instants, in microseconds. Instants are comparable only within one run of a
/// process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct MonotonicMicros(pub u64);

impl MonotonicMicros {
    /// The time that passed since `earlier`.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self(self.0.saturating_sub(earlier.0))
    }

    /// The instant `span` after this one.
    #[must_use]
    pub const fn plus(self, span: Self) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}

impl From<Duration> for MonotonicMicros {
    fn from(span: Duration) -> Self {
        Self(u64::try_from(span.as_micros()).unwrap_or(u64::MAX))
    }
}

/// The current time, as passed to a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepTime {
    /// The monotonic clock, for durations.
    pub monotonic: MonotonicMicros,
    /// The wall clock, in milliseconds. It may jump, so it only feeds HLC timestamps.
    pub wall_millis: u64,
}

/// The environment of a step.
pub struct StepContext<'a> {
    pub now: StepTime,
    pub clock: &'a mut HybridClock,
    /// The node's limits for bytes in flight.
    pub budget: &'a mut InFlightBudget,
}

impl StepContext<'_> {
    /// Advances the node's clock to `timestamp`, unless that is too far ahead of the wall clock.
    pub(crate) fn observe(&mut self, timestamp: Hlc) {
        self.clock.observe(timestamp, self.now.wall_millis);
    }
}

/// Counts the bytes in flight over all shards of a node.
#[derive(Debug, Default)]
pub struct InFlightBudget {
    uncommitted_bytes: usize,
    in_flight_bytes: BTreeMap<NodeId, usize>,
    /// The memory for the receipts of each shard. `None` if none may be evicted.
    pub receipt_bytes_per_shard: Option<usize>,
}

impl InFlightBudget {
    /// Bytes of uncommitted entries on this node.
    pub const fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    /// Bytes that were sent to `peer` and are not acknowledged.
    pub fn in_flight_bytes(&self, peer: NodeId) -> usize {
        self.in_flight_bytes.get(&peer).copied().unwrap_or(0)
    }

    pub(crate) fn add_uncommitted(&mut self, bytes: usize) {
        self.uncommitted_bytes += bytes;
    }

    pub(crate) fn remove_uncommitted(&mut self, bytes: usize) {
        self.uncommitted_bytes -= bytes;
    }

    pub(crate) fn add_in_flight(&mut self, peer: NodeId, bytes: usize) {
        *self.in_flight_bytes.entry(peer).or_default() += bytes;
    }

    pub(crate) fn remove_in_flight(&mut self, peer: NodeId, bytes: usize) {
        *self.in_flight_bytes.entry(peer).or_default() -= bytes;
    }
}
