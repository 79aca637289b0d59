//! The hybrid logical clock (HLC). Its timestamps rise strictly on each node and never fall behind
//! an observed one.
//!
//! A timestamp has 48 bits of milliseconds and 16 bits of a counter. The clock itself is pure: the
//! caller passes the wall clock's time, and the bound below which the clock may issue timestamps
//! comes from disk (see [`HybridClock::raise_bound`]).

use crate::{limits::MAX_CLOCK_OFFSET, time::EventTime};
use serde::{Deserialize, Serialize};
use std::{fmt, time::Duration};

/// How far the counter advances for each microsecond in [`Hlc::from_micros`].
const COUNTS_PER_MICROSECOND: u64 = 64;

/// An HLC timestamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The timestamp before all others.
    pub const ZERO: Self = Self(0);

    /// The first timestamp of a millisecond.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis << 16)
    }

    /// The first timestamp of a microsecond. Its counter starts at the position of that microsecond
    /// within its millisecond, so the stored format stays the same.
    pub const fn from_micros(micros: u64) -> Self {
        Self(Self::from_millis(micros / 1_000).0 + micros % 1_000 * COUNTS_PER_MICROSECOND)
    }

    /// Microseconds since 1970, as [`Self::from_micros`] stores them.
    pub fn micros(self) -> u64 {
        self.millis() * 1_000 + (u64::from(self.counter()) / COUNTS_PER_MICROSECOND).min(999)
    }

    /// Milliseconds since 1970.
    pub const fn millis(self) -> u64 {
        self.0 >> 16
    }

    /// The counter within the millisecond.
    pub const fn counter(self) -> u16 {
        (self.0 & 0xffff) as u16
    }

    /// The timestamp as an event time. A view with `order_by: write_time` stores it as the row's
    /// event time.
    pub const fn event_time(self) -> EventTime {
        EventTime::saturating(self.millis() * 1_000)
    }

    /// How far the timestamp is ahead of `wall_millis`.
    pub const fn ahead_of(self, wall_millis: u64) -> Duration {
        Duration::from_millis(self.millis().saturating_sub(wall_millis))
    }
}

impl fmt::Debug for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.millis(), self.counter())
    }
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A node's clock. Its timestamps rise strictly, never fall behind an adopted one, and stay below
/// the persisted bound. A restarted node starts at the bound, so it never issues the same timestamp
/// twice.
///
/// The clock adopts no timestamp that is further ahead of the wall clock than clocks may differ.
/// One wrong clock would otherwise move all clocks ahead. A log that contains such a timestamp
/// continues from it by itself.
#[derive(Debug, Clone)]
pub struct HybridClock {
    last: Hlc,
    bound: Hlc,
    max_offset: Duration,
    is_stopped: bool,
}

/// Why the clock issues no timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NextTimestampError {
    /// The bound must be raised and durable first.
    #[error(
        "the clock cannot issue timestamp {needed}: it is not below the durable bound; raise the bound first"
    )]
    BoundTooLow {
        /// The timestamp that the clock would have issued.
        needed: Hlc,
    },
    /// The node does not trust its wall clock.
    #[error("the clock issues no timestamps until the node trusts its wall clock again")]
    Stopped,
}

impl HybridClock {
    /// Creates a clock that starts at the bound of an earlier process run. It issues no timestamp
    /// before the bound is raised.
    pub const fn starting_at(bound: Hlc) -> Self {
        Self { last: bound, bound, max_offset: MAX_CLOCK_OFFSET, is_stopped: false }
    }

    /// Sets how far a remote timestamp may be ahead of the wall clock.
    pub const fn set_max_offset(&mut self, max_offset: Duration) {
        self.max_offset = max_offset;
    }

    /// How far a remote timestamp may be ahead of the wall clock.
    pub const fn max_offset(&self) -> Duration {
        self.max_offset
    }

    /// The largest timestamp issued or adopted.
    pub const fn last(&self) -> Hlc {
        self.last
    }

    /// The bound that is durable on disk.
    pub const fn bound(&self) -> Hlc {
        self.bound
    }

    /// Issues no more timestamps until [`Self::resume`] is called.
    pub const fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Issues timestamps again.
    pub const fn resume(&mut self) {
        self.is_stopped = false;
    }

    /// Whether the clock issues no timestamps.
    pub const fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// Issues the next timestamp. `wall_millis` is the wall clock's time.
    pub fn next_timestamp(&mut self, wall_millis: u64) -> Result<Hlc, NextTimestampError> {
        if self.is_stopped {
            return Err(NextTimestampError::Stopped);
        }
        let next = Hlc::from_millis(wall_millis).max(Hlc(self.last.0 + 1));
        if next >= self.bound {
            return Err(NextTimestampError::BoundTooLow { needed: next });
        }
        self.last = next;
        Ok(next)
    }

    /// The largest timestamp that the clock adopts now.
    pub fn largest_adoptable(&self, wall_millis: u64) -> Hlc {
        let max_offset_millis =
            u64::try_from(self.max_offset.as_millis()).unwrap_or(u64::MAX >> 16);
        self.last.max(Hlc::from_millis(wall_millis.saturating_add(max_offset_millis)))
    }

    /// Advances the clock to `timestamp`, the timestamp of an entry, a closed timestamp or a token.
    /// Ignores a timestamp that is too far ahead.
    pub fn observe(&mut self, timestamp: Hlc, wall_millis: u64) {
        if timestamp <= self.largest_adoptable(wall_millis) {
            self.last = self.last.max(timestamp);
        }
    }

    /// Follows the wall clock again if the clock is more than `max_lead` ahead of it, because the
    /// wall clock was ahead and has been set right. Returns the largest timestamp that this node
    /// may have issued or promised until now. Each log on the node must continue from it, because
    /// no later timestamp of a log may be smaller.
    pub fn realign(&mut self, wall_millis: u64, max_lead: Duration) -> Option<Hlc> {
        let last = self.last;
        if last.ahead_of(wall_millis) <= max_lead {
            return None;
        }
        self.last = Hlc::from_millis(wall_millis);
        Some(last)
    }

    /// Raises the bound. The caller has made `bound` durable.
    pub fn raise_bound(&mut self, bound: Hlc) {
        self.bound = self.bound.max(bound);
    }

    /// The bound to make durable next: `headroom` ahead of the wall clock and of the last
    /// timestamp. While the clock is stopped, the wall clock does not count: if it is ahead, the
    /// node would continue from that bound after a restart.
    pub fn next_bound(&self, wall_millis: u64, headroom: Duration) -> Hlc {
        let headroom_millis = u64::try_from(headroom.as_millis()).unwrap_or(u64::MAX >> 16);
        let trusted_millis = if self.is_stopped { 0 } else { wall_millis };
        Hlc::from_millis(trusted_millis.max(self.last.millis()) + headroom_millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn microseconds_are_kept_within_their_millisecond() {
        for micros in [5_000, 5_001, 5_999] {
            let timestamp = Hlc::from_micros(micros);
            assert_eq!((timestamp.millis(), timestamp.micros()), (5, micros));
        }
        assert_eq!(Hlc(Hlc::from_millis(6).0 - 1).micros(), 5_999);
    }

    #[test]
    fn timestamps_rise_while_the_wall_clock_stops_or_goes_back() {
        let mut clock = HybridClock::starting_at(Hlc::ZERO);
        clock.raise_bound(Hlc::from_millis(1_000));
        let timestamps: Vec<_> =
            [5, 5, 3, 9].map(|wall| clock.next_timestamp(wall).unwrap()).into();
        assert_eq!(format!("{timestamps:?}"), "[5.0, 5.1, 5.2, 9.0]");
    }

    #[test]
    fn restarted_clock_issues_only_larger_timestamps() {
        let mut before = HybridClock::starting_at(Hlc::ZERO);
        before.raise_bound(Hlc::from_millis(2_000));
        let last = before.next_timestamp(1_999).unwrap();
        let mut after = HybridClock::starting_at(before.bound());
        assert!(after.next_timestamp(10).is_err(), "it issues nothing before the bound is raised");
        after.raise_bound(after.next_bound(10, Duration::from_secs(1)));
        assert!(after.next_timestamp(10).unwrap() > last);
    }

    #[test]
    fn clock_issues_no_timestamp_at_or_above_the_bound() {
        let mut clock = HybridClock::starting_at(Hlc::ZERO);
        clock.raise_bound(Hlc::from_millis(10));
        assert_eq!(
            clock.next_timestamp(10),
            Err(NextTimestampError::BoundTooLow { needed: Hlc::from_millis(10) })
        );
        clock.observe(Hlc::from_millis(50), 1);
        assert!(clock.next_timestamp(1).is_err());
    }

    #[test]
    fn clock_adopts_no_timestamp_that_is_too_far_ahead_of_the_wall_clock() {
        let mut clock = HybridClock::starting_at(Hlc::ZERO);
        clock.set_max_offset(Duration::from_millis(300));
        clock.observe(Hlc::from_millis(1_301), 1_000);
        assert_eq!(clock.last(), Hlc::ZERO);
        clock.observe(Hlc::from_millis(1_300), 1_000);
        assert_eq!(clock.last(), Hlc::from_millis(1_300));
    }

    #[test]
    fn clock_follows_a_wall_clock_that_was_set_right_again() {
        let ahead = Hlc::from_millis(9_000);
        let mut clock = HybridClock::starting_at(ahead);
        let max_lead = Duration::from_secs(2);
        assert_eq!(clock.realign(7_000, max_lead), None);
        assert_eq!(clock.realign(1_000, max_lead), Some(ahead));
        assert!(clock.next_timestamp(1_001).unwrap() < ahead);
        assert_eq!(clock.bound(), ahead, "a restart continues from there");
    }

    #[test]
    fn stopped_clock_issues_nothing_until_it_is_resumed() {
        let mut clock = HybridClock::starting_at(Hlc::ZERO);
        clock.raise_bound(Hlc::from_millis(10));
        clock.stop();
        assert_eq!(clock.next_timestamp(1), Err(NextTimestampError::Stopped));
        clock.resume();
        assert_eq!(clock.next_timestamp(1), Ok(Hlc::from_millis(1)));
    }

    #[test]
    fn bound_of_a_stopped_clock_does_not_follow_a_wall_clock_that_is_ahead() {
        let mut clock = HybridClock::starting_at(Hlc::from_millis(1_000));
        clock.stop();
        let next_bound = |clock: &HybridClock| clock.next_bound(7_200_000, Duration::from_secs(1));
        assert_eq!(next_bound(&clock), Hlc::from_millis(2_000));
        clock.resume();
        assert_eq!(next_bound(&clock), Hlc::from_millis(7_201_000));
    }
}
