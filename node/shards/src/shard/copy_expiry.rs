//! Decides when a gateway discards a read replica that no longer hears from its primary. Pure.
//!
//! A region forgets a gateway that is silent, and then no longer asks it whether erased rows are
//! gone. So a gateway that is cut off must get rid of its rows by itself.

use proto::id::{Position, ShardId};
use replication::MonotonicMicros;
use std::{collections::BTreeMap, time::Duration};

/// A failover or a restart of the primary takes much less time.
const MAX_SILENCE: Duration = Duration::from_mins(1);

/// What changes in a replica while its primary reaches it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplicaProgress {
    pub committed: Position,
    pub complete_as_of: Option<MonotonicMicros>,
}

/// The read replicas that have rows, each with its progress and the time at which that last changed.
#[derive(Debug)]
pub struct CopyExpiry {
    max_silence: MonotonicMicros,
    replicas: BTreeMap<ShardId, (ReplicaProgress, MonotonicMicros)>,
}

impl CopyExpiry {
    /// Leaves most of `erase_within` for the compaction that removes the discarded rows from the disk.
    pub fn new(erase_within: Duration) -> Self {
        let max_silence = MAX_SILENCE.min(erase_within / 4);
        Self {
            max_silence: MonotonicMicros(max_silence.as_micros() as u64),
            replicas: BTreeMap::new(),
        }
    }

    /// Takes the progress of all replicas that have rows, and returns those that must be discarded.
    pub(super) fn find_expired(
        &mut self,
        replicas: impl Iterator<Item = (ShardId, ReplicaProgress)>,
        now: MonotonicMicros,
    ) -> Vec<ShardId> {
        let with_time = |(shard, progress)| {
            let known = self.replicas.get(&shard).filter(|(known, _)| *known == progress);
            (shard, known.copied().unwrap_or((progress, now)))
        };
        self.replicas = replicas.map(with_time).collect();
        let expired =
            self.replicas.iter().filter(|(_, (_, since))| now.since(*since) >= self.max_silence);
        expired.map(|(shard, _)| *shard).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the commit position and the completeness of shards 0, 1 and so on.
    fn find_expired(expiry: &mut CopyExpiry, seconds: u64, shards: &[(u64, u64)]) -> Vec<u16> {
        let replicas = (0..).zip(shards).map(|(shard, (committed, complete))| {
            let complete_as_of = Some(MonotonicMicros(*complete));
            (ShardId(shard), ReplicaProgress { committed: Position(*committed), complete_as_of })
        });
        let expired = expiry.find_expired(replicas, MonotonicMicros(seconds * 1_000_000));
        expired.into_iter().map(|shard| shard.0).collect()
    }

    #[test]
    fn only_a_replica_without_entries_or_heartbeats_expires() {
        let mut expiry = CopyExpiry::new(Duration::from_hours(24));
        assert!(find_expired(&mut expiry, 100, &[(1, 1), (1, 1), (1, 1)]).is_empty());
        assert!(find_expired(&mut expiry, 159, &[(1, 1), (2, 1), (1, 2)]).is_empty());
        assert_eq!(find_expired(&mut expiry, 160, &[(1, 1), (2, 1), (1, 2)]), [0]);
        assert!(find_expired(&mut expiry, 161, &[]).is_empty());
        assert!(find_expired(&mut expiry, 162, &[(1, 1)]).is_empty(), "a new copy starts anew");
    }

    #[test]
    fn short_erasure_deadline_shortens_the_wait() {
        let mut expiry = CopyExpiry::new(Duration::from_secs(40));
        assert!(find_expired(&mut expiry, 0, &[(1, 1)]).is_empty());
        assert_eq!(find_expired(&mut expiry, 10, &[(1, 1)]), [0]);
    }
}
