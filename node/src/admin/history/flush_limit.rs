//! Limits how often the readers at one gateway make the regions archive. A flush adds a file and a commit to the tables
//! of all projects, so a reader's loop could otherwise fill them with tiny files.

use parking_lot::Mutex;
use std::time::Duration;

const INTERVAL_MILLIS: u64 = 3_000;

/// Flushes take turns, and all callers that wait share the next turn. So nobody is refused, or waits for more than one interval.
#[derive(Default)]
pub struct FlushLimit {
    /// The time of the last turn, or of the next one if somebody waits for it.
    turn_millis: Mutex<u64>,
}

impl FlushLimit {
    /// Returns how long a flush through a time must wait. Times are milliseconds since 1970.
    pub fn reserve_turn(&self, through_millis: u64, now_millis: u64) -> Duration {
        let mut turn_millis = self.turn_millis.lock();
        if through_millis > *turn_millis {
            *turn_millis = now_millis.max(*turn_millis + INTERVAL_MILLIS);
        }
        // The clock may have been set back.
        *turn_millis = (now_millis + INTERVAL_MILLIS).min(*turn_millis);
        Duration::from_millis(turn_millis.saturating_sub(now_millis))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_share_one_turn_in_each_interval() {
        let limit = FlushLimit::default();
        let delay = |through, now| limit.reserve_turn(through, now).as_millis();
        assert_eq!(delay(10_000, 10_000), 0);
        assert_eq!(delay(10_000, 10_200), 0, "a repeated call asks for nothing new");
        assert_eq!(delay(10_500, 10_500), 2_500);
        assert_eq!(delay(12_000, 12_000), 1_000);
        assert_eq!(delay(60_000, 60_000), 0);
        assert_eq!(delay(20_000, 20_000), 3_000, "the clock was set back");
    }
}
