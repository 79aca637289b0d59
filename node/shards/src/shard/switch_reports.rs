//! What gossip has told this node about switches of views to new rows.
//!
//! A node's registry can lag behind its replicas. The node would then return replaced rows as
//! fresh, unless it knows that it has missed a switch, or that it may have missed the news of one.

use proto::id::Revision;
use registry::catalog::LastSwitch;
use std::time::Duration;
use tokio::time::Instant;

/// Nodes gossip every second. After a longer silence, this node was paused or cut off.
pub const MAX_SILENCE: Duration = Duration::from_secs(2);
/// The first messages after a silence may have waited in a queue, so their news can be old.
const REPORTS_TO_CATCH_UP: u8 = 4;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SwitchReports {
    /// A switch that other nodes have reported. This node may not know it yet.
    pub(crate) switch: Option<LastSwitch>,
    last_heard: Option<Instant>,
    /// When this node last had the current news of other nodes.
    last_informed: Option<Instant>,
    /// How many more reports it takes until the news is current again.
    missing_reports: u8,
}

impl SwitchReports {
    /// Records the newest switch that any node of the region knows. An earlier report stays until
    /// this node's registry has reached it, because the first missed switch determines the staleness.
    pub(crate) fn add(&mut self, newest: Option<LastSwitch>, own_revision: Revision) {
        let is_still_missed = |earlier: &LastSwitch| {
            earlier.revision > own_revision && newest.is_some_and(|newest| newest >= *earlier)
        };
        self.switch = self.switch.filter(is_still_missed).or(newest);
    }

    /// Records that the last report was based on new messages from other nodes.
    pub(crate) fn record_contact(&mut self) {
        let now = Instant::now();
        if self.last_heard.is_some_and(|last_heard| now - last_heard > MAX_SILENCE) {
            self.missing_reports = REPORTS_TO_CATCH_UP;
        }
        self.last_heard = Some(now);
        self.missing_reports = self.missing_reports.saturating_sub(1);
        if self.missing_reports == 0 {
            self.last_informed = Some(now);
        }
    }

    /// How long ago a silence began during which a view may have switched unnoticed. Usually zero.
    pub(crate) fn time_without_news(&self) -> Duration {
        let age = self.last_informed.map(|last_informed| last_informed.elapsed());
        age.filter(|age| *age > MAX_SILENCE).unwrap_or_default()
    }
}
