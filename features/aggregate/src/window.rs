//! Sawtooth windows: the head is current, and the tail moves in hops.

use crate::limits::{MAX_DAILY_WINDOW, MAX_WINDOW, MIN_WINDOW};
use proto::time::EventTime;
use std::time::Duration;

/// Each hop divides the next one, so a tile of a short window is part of one tile of a longer window.
const HOP_SECONDS: [u64; 10] = [10, 60, 300, 900, 3_600, 21_600, DAY, 5 * DAY, 15 * DAY, 30 * DAY];
const DAY: u64 = 86_400;
/// The unit in which tiles start: the shortest hop.
const TICK_MICROS: u64 = HOP_SECONDS[0] * 1_000_000;
/// A window has at least this many hops, so it is at most a tenth too long.
const MIN_HOPS: u64 = 10;
/// The days of [`MAX_DAILY_WINDOW`].
const MAX_HOPS: u32 = 366;

/// A span of time that ends now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Window {
    length: Duration,
    hop_micros: u64,
}

/// A window is too short or too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a window must be 2m to 5y long")]
pub struct InvalidWindowError;

impl Window {
    pub fn new(length: Duration) -> Result<Self, InvalidWindowError> {
        let mut window = Self::with_long_hops(length)?;
        if length <= MAX_DAILY_WINDOW {
            window.hop_micros = window.hop_micros.min(DAY * 1_000_000);
        }
        Ok(window)
    }

    /// A window with as few hops as possible, for a function that stores much for each hop.
    pub(crate) fn with_long_hops(length: Duration) -> Result<Self, InvalidWindowError> {
        let fits = |hop: &u64| hop * MIN_HOPS <= length.as_secs();
        let hop = HOP_SECONDS.into_iter().rfind(fits);
        let hop = hop.filter(|_| (MIN_WINDOW..=MAX_WINDOW).contains(&length));
        Ok(Self { length, hop_micros: hop.ok_or(InvalidWindowError)? * 1_000_000 })
    }

    /// A window of a training plan, which names its hop. The skew report also uses windows of half the least length.
    pub fn with_hop(length: Duration, hop: Duration) -> Option<Self> {
        let is_valid = HOP_SECONDS.map(Duration::from_secs).contains(&hop)
            && (hop..=MAX_WINDOW.min(hop * MAX_HOPS)).contains(&length);
        is_valid.then_some(Self { length, hop_micros: hop.as_micros() as u64 })
    }

    pub const fn length(self) -> Duration {
        self.length
    }

    /// The step in which the start moves.
    pub const fn hop(self) -> Duration {
        Duration::from_micros(self.hop_micros)
    }

    /// The earliest event time that the window contains at `now`.
    pub fn start(self, now: EventTime) -> EventTime {
        self.round(now.minus(self.length))
    }

    /// The first time at which the window begins later than `start`.
    pub(crate) fn next_move(self, start: EventTime) -> EventTime {
        start.plus(self.length + self.hop())
    }

    /// The start of the hop that contains `time`.
    #[inline]
    pub(crate) fn round(self, time: EventTime) -> EventTime {
        EventTime::saturating(time.micros() - time.micros() % self.hop_micros)
    }

    /// A window that contains both at all times. The shorter one may have the longer hop.
    pub(crate) fn enclose(self, other: Self) -> Self {
        Self {
            length: self.length.max(other.length),
            hop_micros: self.hop_micros.max(other.hop_micros),
        }
    }

    pub(crate) const fn hop_ticks(self) -> u32 {
        (self.hop_micros / TICK_MICROS) as u32
    }
}

/// Converts a time to the unit in which tiles start, rounded down.
pub(crate) fn to_ticks(time: EventTime) -> u32 {
    u32::try_from(time.micros() / TICK_MICROS)
        .expect("event times have 53 bits, and a tick has more than 21")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hop_is_the_largest_that_is_at_most_a_tenth_of_the_window() {
        let hop = |minutes| {
            Window::new(Duration::from_mins(minutes)).map(|window| window.hop().as_secs())
        };
        let minutes = [2, 9, 10, 60, 24 * 60, 7 * 24 * 60, 30 * 24 * 60, 366 * 24 * 60];
        assert_eq!(minutes.map(hop), [10, 10, 60, 300, 3_600, 21_600, 86_400, 86_400].map(Ok));
        assert_eq!([366 * 24 * 60 + 1, 1_827 * 24 * 60].map(hop), [Ok(30 * DAY); 2]);
        assert_eq!([0, 1, 1_827 * 24 * 60 + 1].map(hop), [Err(InvalidWindowError); 3]);
    }

    #[test]
    fn start_moves_in_hops() {
        let window = Window::new(Duration::from_mins(10)).unwrap();
        let start =
            |seconds: u64| window.start(EventTime::saturating(seconds * 1_000_000)).micros();
        assert_eq!([660, 719, 720].map(start), [60_000_000, 60_000_000, 120_000_000]);
    }
}
