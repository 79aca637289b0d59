//! The periodic work of the log thread, about once a second.

use super::{ShardDriver, step_time};
use crate::shard::copy_expiry::ReplicaProgress;
use proto::id::{Position, ShardId};
use replication::{ReplicaEvent, ReplicaProtocol, StepContext};

impl ShardDriver {
    pub(super) fn run_housekeeping(&mut self) {
        // The store forgets requests by this time, so it must not be ahead.
        if self.has_compared_clock {
            self.writer.store().set_wall_time(self.now.wall_millis());
        }
        let logged = self.writer.log_commits();
        if let Err(error) = logged.and_then(|()| self.writer.rotate_old_segment()) {
            self.fatal_error = Some(error.to_string());
        }
        let now = self.monotonic();
        self.log_retention.release_expired(self.writer.store(), now);
        self.update_drain_state();
        self.report_damaged_rows();
        self.drop_unused_replica();
        self.discard_expired_copies();
    }

    /// Discards the read replicas of a gateway that is cut off. Like a damaged replica, each of them
    /// asks for a snapshot when it hears from its primary again.
    fn discard_expired_copies(&mut self) {
        let now = self.monotonic();
        let Some(expiry) = &mut self.copy_expiry else { return };
        // A replica has no position while it installs a snapshot, which has a timeout of its own.
        let with_rows = self.replicas.iter().filter_map(|(shard, replica)| {
            let committed = replica.committed().position;
            let progress = ReplicaProgress { committed, complete_as_of: replica.complete_as_of() };
            (committed > Position(0) && !replica.is_damaged()).then_some((*shard, progress))
        });
        for shard in expiry.find_expired(with_rows, now) {
            tracing::warn!(%shard, "this gateway's copy of the shard is too far behind the primary, so it discards the copy");
            self.step(shard, ReplicaEvent::StoreDamaged);
            // Lookups must know that the shard is unreadable before its rows disappear.
            self.publish_status();
            self.status_table.record_reset();
            if let Err(error) = self.writer.drop_shard(shard) {
                self.fatal_error = Some(error.to_string());
            }
        }
    }

    /// Drops the data of one shard whose replicas are on other nodes now.
    fn drop_unused_replica(&mut self) {
        let now = step_time(self.now);
        let is_unused =
            |(_, replica): &(&ShardId, &ReplicaProtocol)| replica.can_be_dropped(now.monotonic);
        let Some(shard) = self.replicas.iter().find(is_unused).map(|(shard, _)| *shard) else {
            return;
        };
        let replica = self.replicas.remove(&shard).expect("it was just found");
        let mut effects = Vec::new();
        let mut context = StepContext { now, clock: &mut self.clock, budget: &mut self.budget };
        // An unused replica has no waiting callers, so no effect must be carried out.
        replica.retire(&mut context, &mut effects);
        // If the shard returns, its new replica protocol numbers its log writes from the start, so
        // the old numbers must not be reported to it.
        self.unsynced_log_writes.retain(|write| write.shard != shard);
        self.unwritten_log_writes.retain(|write| write.shard != shard);
        if let Err(error) = self.writer.drop_shard(shard) {
            self.fatal_error = Some(error.to_string());
            return;
        }
        tracing::info!(%shard, "dropped the rows of a shard whose replicas are on other nodes now");
    }

    /// Reports shards with damaged rows that no other replica could repair. Repeats the report
    /// while such rows exist, because a replica that had no peers may have one by now.
    fn report_damaged_rows(&mut self) {
        for shard in self.writer.store().unrepairable_shards() {
            self.step(shard, ReplicaEvent::RowsDamaged);
        }
    }
}
