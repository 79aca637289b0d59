//! The measurements of one fault: the latencies of writes, and when the node left the in-sync sets.

use std::{fmt, time::Duration};

/// The latencies of the successful calls in a time range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteLatencies {
    call_kind: &'static str,
    sorted_latencies: Vec<Duration>,
}

impl WriteLatencies {
    /// Creates the statistics from latencies in any order. `call_kind` names the kind of calls in
    /// messages.
    pub fn new(call_kind: &'static str, mut latencies: Vec<Duration>) -> Self {
        latencies.sort();
        Self { call_kind, sorted_latencies: latencies }
    }

    fn quantile(&self, percent: usize) -> Duration {
        let index = self.sorted_latencies.len() * percent / 100;
        let last = self.sorted_latencies.len().saturating_sub(1);
        let latency = self.sorted_latencies.get(index.min(last));
        latency.copied().unwrap_or_default()
    }
}

impl fmt::Display for WriteLatencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.sorted_latencies.len();
        let calls = self.call_kind;
        if count == 0 {
            return write!(f, "no {calls}");
        }
        let [median, p99, longest] = [50, 99, 100].map(|percent| self.quantile(percent));
        write!(f, "{count} {calls}, p50 {median:.1?}, p99 {p99:.1?}, longest {longest:.1?}")
    }
}

/// When a node left the in-sync sets and lost its primaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct InSyncDeparture {
    /// The time since which the node was in sync for no shard; `None` if it was in sync for one at
    /// the last observation.
    out_of_sync_since: Option<Duration>,
    /// The time since which the node was the primary of no shard; `None` if it was a primary at the
    /// last observation.
    no_primary_since: Option<Duration>,
    /// How often the node rejoined an in-sync set before the fault ended.
    rejoin_count: usize,
    /// The number of shards for which the node was in sync at the last observation.
    last_in_sync: usize,
    /// The number of shards that had their primary on the node at the last observation.
    last_primaries: usize,
}

impl InSyncDeparture {
    /// Records an observation: the node is in sync for `in_sync` shards and the primary of
    /// `primaries` shards. `at` is the time since the fault began.
    pub fn observe(&mut self, in_sync: usize, primaries: usize, at: Duration) {
        self.last_in_sync = in_sync;
        self.last_primaries = primaries;
        let since = |earlier: Option<Duration>, count| match count {
            0 => earlier.or(Some(at)),
            _ => None,
        };
        self.rejoin_count += usize::from(self.out_of_sync_since.is_some() && in_sync > 0);
        self.out_of_sync_since = since(self.out_of_sync_since, in_sync);
        self.no_primary_since = since(self.no_primary_since, primaries);
    }

    /// Whether the node was neither in sync for any shard nor a primary at the last observation.
    pub const fn is_out(&self) -> bool {
        self.out_of_sync_since.is_some() && self.no_primary_since.is_some()
    }
}

impl fmt::Display for InSyncDeparture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            out_of_sync_since: out_of_sync,
            no_primary_since: no_primary,
            rejoin_count: rejoins,
            last_in_sync,
            last_primaries,
        } = self;
        match no_primary {
            Some(at) => write!(f, "primary of no shard after {:.1} s", at.as_secs_f64())?,
            None => write!(f, "still primary of {last_primaries} shards")?,
        }
        match out_of_sync {
            Some(at) => write!(f, ", out of sync after {:.1} s", at.as_secs_f64())?,
            None => write!(f, ", still in sync for {last_in_sync} shards")?,
        }
        write!(f, ", rejoined {rejoins} times")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_of_the_sorted_latencies() {
        let lengths = (1..=200).rev().map(Duration::from_millis);
        let message = WriteLatencies::new("writes", lengths.collect()).to_string();
        assert_eq!(message, "200 writes, p50 101.0ms, p99 199.0ms, longest 200.0ms");
        let none = WriteLatencies::new("writes", Vec::new());
        assert_eq!(none.to_string(), "no writes");
    }

    #[test]
    fn node_has_left_while_it_stays_out_of_sync() {
        let mut departure = InSyncDeparture::default();
        let at = Duration::from_secs;
        departure.observe(4, 2, at(1));
        departure.observe(4, 0, at(2));
        departure.observe(0, 0, at(3));
        assert!(departure.is_out());
        departure.observe(1, 0, at(4));
        assert!(!departure.is_out());
        departure.observe(0, 0, at(5));
        let message = "primary of no shard after 2.0 s, out of sync after 5.0 s, rejoined 1 times";
        assert_eq!(departure.to_string(), message);
    }
}
