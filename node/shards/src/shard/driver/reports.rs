//! Reports the state of this node's shards: to readers through the status table, and to the
//! placement controller on request.

use super::ShardDriver;
use crate::shard::event::{NodeReport, ShardReport};
use datapath::lookup::replicas::replica_status::ReplicaStatus;
use proto::id::ShardId;
use raft::placement::controller::DiskSpace;
use replication::{MonotonicMicros, ReplicaProtocol};
use std::time::Duration;

/// The shortest time after which a change of staleness is published again. The state of all shards
/// is published together.
const PUBLISH_INTERVAL: MonotonicMicros = MonotonicMicros(5_000);

/// What has changed since the state of the shards was published.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct UnpublishedChanges {
    published_at: MonotonicMicros,
    /// Whether a replica has another role or has committed entries.
    pub(super) has_new_state: bool,
    /// Whether a replica has another staleness.
    pub(super) has_new_staleness: bool,
}

impl ShardDriver {
    /// Publishes what the messages of peers have changed: at once if they are only heartbeats, so
    /// that an idle node needs no further tick for them, and otherwise with the next tick.
    pub(super) fn publish_changes(&mut self) {
        let now = self.monotonic();
        let UnpublishedChanges { published_at, has_new_state, has_new_staleness } = self.changes;
        if has_new_state || has_new_staleness && now.since(published_at) < PUBLISH_INTERVAL {
            self.request_tick();
        } else if has_new_staleness {
            self.publish_status();
        }
    }

    /// Publishes the state of all shards to readers.
    pub(super) fn publish_status(&mut self) {
        let now = self.monotonic();
        self.changes = UnpublishedChanges { published_at: now, ..UnpublishedChanges::default() };
        let to_status = |shard: ShardId, replica: &ReplicaProtocol| ReplicaStatus {
            role: replica.role(),
            is_readable: self.is_readable(shard, replica),
            complete_as_of: replica.staleness(now).map(|staleness| now.since(staleness)),
            origins: self.origins.of_replica(shard, replica),
        };
        self.status_table.write(
            self.replicas
                .iter()
                .map(|(shard, replica)| (*shard, to_status(*shard, replica)))
                .collect(),
        );
    }

    fn is_readable(&self, shard: ShardId, replica: &ReplicaProtocol) -> bool {
        replica.is_readable() && (!self.is_loading || self.writer.store().is_loaded(shard))
    }

    /// Publishes at once that the last commit made a shard readable, so that a client whose write
    /// was acknowledged can read it.
    pub(super) fn publish_newly_readable(&mut self, shard: ShardId) {
        if !self.status_table.is_readable(shard)
            && self.replicas.get(&shard).is_some_and(|replica| self.is_readable(shard, replica))
        {
            self.publish_status();
        }
    }

    /// Reports the replicas and the disk. The reports of region links are left empty.
    pub(in crate::shard) fn node_report(&self) -> NodeReport {
        let report = |(shard, replica): (&ShardId, &ReplicaProtocol)| ShardReport {
            shard: *shard,
            role: replica.role(),
            fence: replica.fence(),
            end: replica.log_end(),
            committed: replica.committed(),
            is_damaged: replica.is_damaged(),
            is_validated: replica.is_validated(),
            links: Vec::new(),
            outboxes: Vec::new(),
        };
        let now_micros = self.now.monotonic_micros();
        let bound_micros =
            self.bound.busy_since_micros().map(|since| now_micros.saturating_sub(since));
        let disk_busy_micros = self.disk_schedule.busy_micros(now_micros).max(bound_micros);
        NodeReport {
            is_loading: self.is_loading,
            shards: self.replicas.iter().map(report).collect(),
            disk_busy_for: Duration::from_micros(disk_busy_micros.unwrap_or_default()),
            disk_space: match self.writer.store().check_disk() {
                _ if self.writer.store().is_disk_filled_by_other_files() => {
                    DiskSpace::FilledByOtherFiles
                }
                Ok(()) => DiskSpace::Enough,
                Err(_) => DiskSpace::NearlyFull,
            },
        }
    }
}
