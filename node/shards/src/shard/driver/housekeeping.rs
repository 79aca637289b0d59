//! The periodic work of the log thread, about once a second.

use super::{ShardDriver, step_time};
use proto::id::ShardId;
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
