//! What gossip has told this node about switches of views to new rows.
//!
//! A node's registry can lag behind its replicas. The node would then return replaced rows as
//! fresh, unless it knows that it has missed a switch, or that it may have missed the news of one.

use proto::id::Revision;
use registry::catalog::LastSwitch;
use std::time::Duration;
use tokio::time::Instant;

/// Gossip reports twice a second, so a longer gap means that the process was paused.
const MAX_GAP: Duration = Duration::from_secs(2);
/// After a pause, reports repeat old news until the node has gossiped with others again.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SwitchReports {
    /// A switch that other nodes have reported. This node may not know it yet.
    pub(crate) switch: Option<LastSwitch>,
    last_report: Option<Instant>,
    /// When the last report arrived that was not held up by a pause.
    last_timely_report: Option<Instant>,
    catches_up_until: Option<Instant>,
}

impl SwitchReports {
    /// Records the newest switch that any node of the region knows. An earlier report stays until
    /// this node's registry has reached it, because the first missed switch determines the staleness.
    pub(crate) fn add(&mut self, newest: Option<LastSwitch>, own_revision: Revision) {
        let is_still_missed = |earlier: &LastSwitch| {
            earlier.revision > own_revision && newest.is_some_and(|newest| newest >= *earlier)
        };
        self.switch = self.switch.filter(is_still_missed).or(newest);

        let now = Instant::now();
        if self.last_report.is_some_and(|last_report| now - last_report > MAX_GAP) {
            self.catches_up_until = Some(now + CATCH_UP_TIME);
        }
        self.last_report = Some(now);
        if self.catches_up_until.is_none_or(|until| now >= until) {
            self.last_timely_report = Some(now);
        }
    }

    /// How long ago a pause began during which a view may have switched unnoticed. Usually zero.
    pub(crate) fn time_without_news(&self) -> Duration {
        let age = self.last_timely_report.map(|report| report.elapsed());
        age.filter(|age| *age > MAX_GAP).unwrap_or_default()
    }
}
