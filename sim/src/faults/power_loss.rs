//! Turns some crashes of a schedule into power losses.

use super::schedule::{FaultSchedule, Host, HostFault};
use crate::random::Random;
use std::time::Duration;

/// The percentage of crashes that are power losses.
const POWER_LOSS_PERCENT: u64 = 60;

/// A power loss of one host: its disk fails in the middle of a change, shortly before it crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PowerLoss {
    pub host: Host,
    /// When the countdown of `remaining_changes` starts.
    pub at: Duration,
    /// The number of disk changes that still succeed.
    pub remaining_changes: u64,
}

impl PowerLoss {
    /// Decides at random which crashes of a schedule are power losses. Returns these in
    /// chronological order.
    pub fn generate(random: &mut Random, schedule: &FaultSchedule) -> Vec<Self> {
        let mut power_losses = Vec::new();
        for event in schedule.events() {
            let HostFault::Crash(host) = event.fault else {
                continue;
            };
            let lead_time = Duration::from_micros(random.next_in(2_000..80_000));
            let after_changes = random.next_below(6);
            if random.next_chance(POWER_LOSS_PERCENT) {
                power_losses.push(Self {
                    host,
                    at: event.at.saturating_sub(lead_time),
                    remaining_changes: after_changes,
                });
            }
        }
        power_losses.sort_by_key(|loss| loss.at);
        power_losses
    }
}
