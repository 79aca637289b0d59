//! Decides when a gateway discards a read replica that is too far behind its primary. Pure.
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

/// What is known about a replica since it got its rows.
#[derive(Debug, Clone, Copy)]
struct ObservedCopy {
    progress: ReplicaProgress,
    first_seen_at: MonotonicMicros,
    /// When the replica last heard from its primary.
    heard_at: MonotonicMicros,
}

/// The read replicas that have rows.
#[derive(Debug)]
pub struct CopyExpiry {
    max_silence: MonotonicMicros,
    replicas: BTreeMap<ShardId, ObservedCopy>,
}

impl ObservedCopy {
    fn update(self, progress: ReplicaProgress, now: MonotonicMicros) -> Self {
        let heard_at = match progress.complete_as_of {
            // A process that was frozen finds old messages in its sockets, which must not count as new.
            Some(complete_as_of) if complete_as_of >= self.first_seen_at => complete_as_of,
            // A new copy is not complete until it has caught up, so any entry counts.
            _ if progress != self.progress => now,
            _ => self.heard_at,
        };
        Self { progress, heard_at, ..self }
    }
}

impl CopyExpiry {
    /// Leaves most of `erase_within` for the compaction that removes the discarded rows from the disk.
    pub fn new(erase_within: Duration) -> Self {
        Self {
            max_silence: MonotonicMicros(Self::max_silence(erase_within).as_micros() as u64),
            replicas: BTreeMap::new(),
        }
    }

    /// How long a gateway that is cut off can go on serving its copies.
    pub fn max_silence(erase_within: Duration) -> Duration {
        MAX_SILENCE.min(erase_within / 4)
    }

    /// Takes the progress of all replicas that have rows, and returns those that must be discarded.
    pub(super) fn find_expired(
        &mut self,
        replicas: impl Iterator<Item = (ShardId, ReplicaProgress)>,
        now: MonotonicMicros,
    ) -> Vec<ShardId> {
        let observe = |(shard, progress)| {
            let new = ObservedCopy { progress, first_seen_at: now, heard_at: now };
            (shard, self.replicas.get(&shard).map_or(new, |copy| copy.update(progress, now)))
        };
        self.replicas = replicas.map(observe).collect();
        let expired =
            self.replicas.iter().filter(|(_, copy)| now.since(copy.heard_at) >= self.max_silence);
        expired.map(|(shard, _)| *shard).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the commit position and the second of completeness of shards 0, 1 and so on.
    fn find_expired(expiry: &mut CopyExpiry, seconds: u64, shards: &[(u64, u64)]) -> Vec<u16> {
        let replicas = (0..).zip(shards).map(|(shard, (committed, complete))| {
            let complete_as_of = Some(MonotonicMicros(complete * 1_000_000));
            (ShardId(shard), ReplicaProgress { committed: Position(*committed), complete_as_of })
        });
        let expired = expiry.find_expired(replicas, MonotonicMicros(seconds * 1_000_000));
        expired.into_iter().map(|shard| shard.0).collect()
    }

    #[test]
    fn only_a_replica_without_entries_or_heartbeats_expires() {
        let mut expiry = CopyExpiry::new(Duration::from_hours(24));
        assert!(find_expired(&mut expiry, 100, &[(1, 1), (1, 1), (1, 1)]).is_empty());
        assert!(find_expired(&mut expiry, 159, &[(1, 1), (2, 1), (1, 158)]).is_empty());
        assert_eq!(find_expired(&mut expiry, 160, &[(1, 1), (2, 1), (1, 158)]), [0]);
        assert!(find_expired(&mut expiry, 161, &[]).is_empty());
        assert!(find_expired(&mut expiry, 162, &[(1, 1)]).is_empty(), "a new copy starts anew");
    }

    #[test]
    fn old_messages_do_not_prolong_the_copy_of_a_process_that_was_frozen() {
        let mut expiry = CopyExpiry::new(Duration::from_hours(24));
        assert!(find_expired(&mut expiry, 100, &[(1, 99)]).is_empty());
        assert!(find_expired(&mut expiry, 110, &[(1, 109)]).is_empty());
        assert!(find_expired(&mut expiry, 160, &[(2, 110)]).is_empty());
        assert_eq!(find_expired(&mut expiry, 170, &[(3, 110)]), [0]);
    }

    #[test]
    fn short_erasure_deadline_shortens_the_wait() {
        let mut expiry = CopyExpiry::new(Duration::from_secs(40));
        assert!(find_expired(&mut expiry, 0, &[(1, 0)]).is_empty());
        assert_eq!(find_expired(&mut expiry, 10, &[(1, 0)]), [0]);
    }
}
