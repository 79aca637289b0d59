//! Limits the rate at which a node sends data to joining replicas, from snapshots and from its log together.

use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until};

/// Gives senders their turns in the order in which they ask. Clones share the limit.
#[derive(Clone)]
pub struct MovePace {
    bytes_per_second: u64,
    /// When the bytes so far have used up their time.
    next_turn: Arc<Mutex<Option<Instant>>>,
}

impl MovePace {
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, next_turn: Arc::default() }
    }

    /// Counts bytes, and returns when they may be sent.
    pub(crate) fn take_turn(&self, bytes: usize) -> Instant {
        let mut next_turn = self.next_turn.lock();
        let turn = next_turn.map_or_else(Instant::now, |turn| turn.max(Instant::now()));
        *next_turn =
            Some(turn + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64));
        turn
    }

    pub(crate) async fn wait_for_turn(&self, bytes: usize) {
        sleep_until(self.take_turn(bytes)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn snapshots_share_the_rate_and_a_pause_saves_nothing_up() {
        let pace = MovePace::new(2_000);
        sleep(Duration::from_secs(60)).await;
        let start = Instant::now();
        let send = || async {
            for _ in 0..5 {
                pace.wait_for_turn(1_000).await;
            }
        };
        tokio::join!(send(), send());
        assert_eq!(start.elapsed(), Duration::from_millis(4_500));
    }
}
