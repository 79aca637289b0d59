//! Runs the consistency check in the background: the leader of the global Raft group checks one
//! shard after the other, with a small share of its time.

use super::ConsistencyChecker;
use crate::metadata::registry_client::RegistryClient;
use proto::id::ShardId;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// A node that has just started needs its time for other work.
const START_DELAY: Duration = Duration::from_secs(60);
/// The minimum pause between two shards. The pause is also at least `PAUSE_FACTOR` times as long as
/// the last check took.
const MIN_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_FACTOR: u32 = 20;

impl ConsistencyChecker {
    /// Checks shards until the node stops.
    pub async fn run_scrubber(self, global: Arc<RegistryClient>) {
        sleep(START_DELAY).await;
        let mut next = 0;
        loop {
            let count = self.shard_count();
            let leads = global.group().status().is_leader;
            let started = self.clock.now().monotonic_micros();
            if leads && count > 0 {
                let shard = ShardId(next % count);
                // A shard with a single replica has nothing to compare.
                if self.list_replicas(shard).len() > 1 {
                    self.check_shard(shard, false).await;
                }
                next = (next + 1) % count;
            }
            let elapsed = self.clock.now().monotonic_micros().saturating_sub(started);
            sleep(MIN_PAUSE.max(Duration::from_micros(elapsed) * PAUSE_FACTOR)).await;
        }
    }
}
