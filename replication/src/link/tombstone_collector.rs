//! Determines through which HLC timestamp a shard's tombstones may be collected, because nothing
//! that they hide can still arrive.
//!
//! ```text
//! complete    all streams of the shard are closed through here in this region, and their entries precede this
//!             watermark in the log
//! collected   the smallest complete watermark of all regions that hold the rows
//! ```
//!
//! A primary logs both watermarks. All replicas of a shard therefore agree on them, and a region
//! that lost the end of its log claims no more than it still has. Heartbeats send the complete
//! watermark to other regions, as the log contains it. The streams of all regions count, not only
//! that of the region that deleted a row, because an older event of any region may still be in
//! transit. A region that lags, joins or is lost prevents all others from collecting tombstones
//! until it catches up or is decommissioned.

use crate::{
    context::MonotonicMicros,
    limits::{WATERMARKS_INTERVAL_MAX, WATERMARKS_INTERVAL_MIN},
};
use proto::{
    hlc::Hlc,
    id::RegionId,
    injected_bug::{BugInjection, InjectedBug},
    tombstone::TombstoneWatermarks,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How far an event time may lie behind the write time, over all views with such a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LatenessBounds {
    /// The smallest limit of all views.
    pub shortest: Duration,
    /// The largest limit of all views, plus the time by which an event time may lie in the future.
    pub longest: Duration,
}

/// The state of a shard at its primary.
#[derive(Debug, Clone, Copy)]
pub struct TombstoneCollectorInput<'a> {
    /// The watermarks in the shard's log.
    pub watermarks: TombstoneWatermarks,
    /// The largest write time in the shard.
    pub last_write_time: Hlc,
    /// The closed timestamp of the shard's own streams.
    pub own_closed: Hlc,
    /// The smallest closed timestamp of the other regions' streams here. Equals that of the own
    /// streams if there are none.
    pub others_closed: Hlc,
    /// The other regions that hold the shard's rows.
    pub regions: &'a BTreeSet<RegionId>,
}

/// Computes the tombstone watermarks of a shard. See the module. It exists for one primary in one
/// epoch.
#[derive(Debug, Default)]
pub struct TombstoneCollector {
    /// The complete watermarks of other regions, as last reported.
    complete_watermarks: BTreeMap<RegionId, Hlc>,
    logged_at: Option<MonotonicMicros>,
    injected_bug: BugInjection,
}

impl TombstoneCollector {
    /// Disables a rule, for a test.
    pub const fn inject_bug(&mut self, bug: InjectedBug) {
        self.injected_bug = BugInjection::with(bug);
    }

    /// Records the complete watermark of another region. It can be lower than before if the region
    /// lost data.
    pub fn update_region(&mut self, region: RegionId, complete: Hlc) {
        self.complete_watermarks.insert(region, complete);
    }

    /// The watermarks to log now, or None if there is nothing to log.
    pub fn next_watermarks(
        &mut self,
        now: MonotonicMicros,
        input: &TombstoneCollectorInput<'_>,
        lateness: LatenessBounds,
    ) -> Option<TombstoneWatermarks> {
        let interval = MonotonicMicros::from(lateness.shortest / 4);
        let interval = interval.clamp(WATERMARKS_INTERVAL_MIN, WATERMARKS_INTERVAL_MAX);
        let is_early = self.logged_at.is_some_and(|micros| now.since(micros) < interval);
        // The last tombstone that can exist is collected, so an idle shard logs nothing.
        let is_all_collected = input.last_write_time.event_time().plus(lateness.longest)
            < input.watermarks.collected.event_time();
        if is_early || is_all_collected {
            return None;
        }
        let closed = if self.injected_bug.has(InjectedBug::OtherStreamsIgnored) {
            input.own_closed
        } else {
            input.own_closed.min(input.others_closed)
        };
        let complete = input.watermarks.complete.max(closed);
        let complete_in_all_regions = input
            .regions
            .iter()
            .map(|region| self.complete_watermarks.get(region))
            .fold(complete, |lowest, hlc| lowest.min(hlc.copied().unwrap_or_default()));
        let next = TombstoneWatermarks {
            complete,
            collected: input.watermarks.collected.max(complete_in_all_regions),
        };
        if next == input.watermarks {
            return None;
        }
        self.logged_at = Some(now);
        Some(next)
    }
}
