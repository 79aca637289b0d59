//! Decides whether a node trusts its wall clock, and which time counts if it does not.
//!
//! A wall clock and the monotonic clock of the same machine advance at the same rate. Their
//! difference, the [`WallClockBase`], changes only when somebody sets the wall clock. So a node
//! detects a wrong clock in two ways:
//!
//! - The base differs from the one that counted last by more than the maximum offset: the clock was
//!   set. The node notices this with the next reading, before it uses the time.
//! - Most clocks of the region agree on another base: this clock was wrong from the start, or it
//!   drifts.
//!
//! While a node does not trust its clock, it continues with the last base that counted.

use crate::context::MonotonicMicros;
use std::time::Duration;

/// How long a node that no other node can confirm waits before it believes a clock that was set.
pub const UNCONFIRMED_STEP_TIMEOUT: MonotonicMicros = MonotonicMicros(60_000_000);
/// How long a node that starts waits for the answers of other nodes before it trusts its own clock.
pub const UNCONFIRMED_START_TIMEOUT: MonotonicMicros = MonotonicMicros(3_000_000);

/// What a wall clock showed when this node's monotonic clock was zero, in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WallClockBase(pub i64);

impl WallClockBase {
    /// The base of a wall clock that shows `wall_micros` at the instant `now`.
    pub fn at(wall_micros: u64, now: MonotonicMicros) -> Self {
        let difference = i128::from(wall_micros) - i128::from(now.0);
        Self(i64::try_from(difference).unwrap_or(i64::MAX))
    }

    /// What this clock shows at the instant `now`.
    pub fn wall_micros(self, now: MonotonicMicros) -> u64 {
        now.0.saturating_add_signed(self.0)
    }

    /// By how many microseconds this clock is ahead of another one.
    pub const fn ahead_of(self, other: Self) -> i64 {
        self.0.saturating_sub(other.0)
    }
}

/// The clock of another node of the region, measured with one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerClock {
    pub base: WallClockBase,
    /// The largest error of the measurement: half of the round trip, in microseconds.
    pub error_micros: u64,
    /// Whether the other node trusts its clock.
    pub is_trusted: bool,
}

impl PeerClock {
    /// The base that is nearest to `own` and possible within the error of the measurement. An
    /// inaccurate measurement then proves nothing against this node's clock.
    fn nearest_base(&self, own: WallClockBase) -> WallClockBase {
        let error = i64::try_from(self.error_micros).unwrap_or(i64::MAX);
        let ahead = self.base.ahead_of(own);
        let proven = (ahead.saturating_abs() - error).max(0) * ahead.signum();
        WallClockBase(own.0.saturating_add(proven))
    }
}

/// The state of a node's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockState {
    /// The node has started and has not compared its clock with others yet.
    Comparing,
    /// The clock counts.
    Trusted,
    /// The clock is ahead of the time that counts by this many microseconds; behind it if negative.
    Wrong { ahead_micros: i64 },
}

/// Which nodes can confirm this node's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Witnesses {
    /// The region may have other nodes.
    Expected,
    /// The region has no other node.
    None,
}

/// Decides about the clock of one node; see the module.
#[derive(Debug)]
pub struct ClockMonitor {
    max_offset_micros: i64,
    /// The base that counts. None until the clock was compared.
    agreed: Option<WallClockBase>,
    /// The state at the last check.
    state: ClockState,
    witnesses: Witnesses,
    /// The base that the clock has had since an instant, while nothing confirms it.
    unconfirmed: Option<(WallClockBase, MonotonicMicros)>,
}

impl ClockMonitor {
    /// Creates the monitor of a node that starts.
    pub fn new(max_offset: Duration) -> Self {
        Self {
            max_offset_micros: to_micros(max_offset),
            agreed: None,
            state: ClockState::Comparing,
            witnesses: Witnesses::Expected,
            unconfirmed: None,
        }
    }

    /// Sets how far two clocks may differ.
    pub fn set_max_offset(&mut self, max_offset: Duration) {
        self.max_offset_micros = to_micros(max_offset);
    }

    /// The base that counts, if the clock was compared.
    pub const fn agreed(&self) -> Option<WallClockBase> {
        self.agreed
    }

    /// The state at the last check.
    pub const fn last_state(&self) -> ClockState {
        self.state
    }

    /// How far the wall clock may be from the base that counts. A clock that was wrong must come
    /// nearer than one that was right, so that it does not change sides all the time.
    pub const fn tolerance_micros(&self) -> i64 {
        match self.state {
            ClockState::Comparing | ClockState::Trusted => self.max_offset_micros,
            ClockState::Wrong { .. } => self.max_offset_micros / 2,
        }
    }

    /// Checks a reading of the wall clock.
    pub fn check(&mut self, own: WallClockBase) -> ClockState {
        if let Some(agreed) = self.agreed {
            let ahead_micros = own.ahead_of(agreed);
            self.state = if ahead_micros.saturating_abs() <= self.tolerance_micros() {
                ClockState::Trusted
            } else {
                ClockState::Wrong { ahead_micros }
            };
        }
        self.state
    }

    /// Whether the node may assign timestamps. A node without peers continues with the last base
    /// that counted, since no other node could do it instead.
    pub fn may_assign_timestamps(&self) -> bool {
        match self.state {
            ClockState::Comparing => false,
            ClockState::Trusted => true,
            ClockState::Wrong { .. } => self.witnesses == Witnesses::None,
        }
    }

    /// Compares the clock with those of the other nodes of the region that answered. `peer_count`
    /// is the number of all other nodes.
    pub fn compare(
        &mut self,
        now: MonotonicMicros,
        own: WallClockBase,
        peers: &[PeerClock],
        peer_count: usize,
    ) -> ClockState {
        self.witnesses = match peer_count {
            0 => Witnesses::None,
            _ => Witnesses::Expected,
        };
        let state = self.check(own);
        if let Some(majority) = self.find_majority(own, peers) {
            let is_right = own.ahead_of(majority).saturating_abs() <= self.tolerance_micros();
            self.adopt(if is_right { own } else { majority });
        } else if state == ClockState::Trusted {
            // Two clocks that drift apart: nothing tells which one is right.
            self.adopt(own);
        } else if let Some(trusted) = peers.iter().find(|peer| peer.is_trusted) {
            // The node that has served until now counts.
            self.adopt(trusted.base);
        } else {
            self.wait_for_confirmation(now, own, state);
        }
        self.check(own)
    }

    fn adopt(&mut self, base: WallClockBase) {
        self.agreed = Some(base);
        self.unconfirmed = None;
    }

    /// Adopts the node's own clock once it has shown the same time for long enough, because nobody
    /// else knows better.
    fn wait_for_confirmation(
        &mut self,
        now: MonotonicMicros,
        own: WallClockBase,
        state: ClockState,
    ) {
        let (base, since) = *self.unconfirmed.get_or_insert((own, now));
        if own.ahead_of(base).saturating_abs() > self.max_offset_micros {
            self.unconfirmed = Some((own, now));
            return;
        }
        let timeout = match (state, self.witnesses) {
            (ClockState::Comparing, Witnesses::None) => MonotonicMicros(0),
            (ClockState::Comparing, Witnesses::Expected) => UNCONFIRMED_START_TIMEOUT,
            (ClockState::Trusted | ClockState::Wrong { .. }, _) => UNCONFIRMED_STEP_TIMEOUT,
        };
        if now.since(since) >= timeout {
            self.adopt(own);
        }
    }

    /// The median of all clocks if more than half of them are near it. This node's clock alone is
    /// no majority.
    fn find_majority(&self, own: WallClockBase, peers: &[PeerClock]) -> Option<WallClockBase> {
        if peers.is_empty() {
            return None;
        }
        let mut bases: Vec<_> =
            peers.iter().map(|peer| peer.nearest_base(own)).chain([own]).collect();
        bases.sort_unstable();
        let median = bases[bases.len() / 2];
        let is_near = |base: &&WallClockBase| {
            base.ahead_of(median).saturating_abs() <= self.max_offset_micros
        };
        let near_count = bases.iter().filter(is_near).count();
        (2 * near_count > bases.len()).then_some(median)
    }
}

fn to_micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}
