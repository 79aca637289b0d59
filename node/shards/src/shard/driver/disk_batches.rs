//! Hands batches of the log to the disk, and reports to the replicas when they are written or
//! synced.

use super::ShardDriver;
use proto::id::ShardId;
use replication::{LogWriteId, ReplicaEvent};
use std::collections::{BTreeMap, VecDeque};
use store::{StoreWriteBatch, segment::SyncReceipt};

/// A log write that the disk has not written or not synced yet.
#[derive(Clone, Copy)]
pub(super) struct PendingLogWrite {
    /// The store's write group that contains the log write.
    pub(super) group: u64,
    pub(super) shard: ShardId,
    pub(super) write_id: LogWriteId,
}

/// Pending log writes, oldest first.
pub(super) type PendingLogWrites = VecDeque<PendingLogWrite>;

impl ShardDriver {
    /// Returns the log writes that were appended since the last batch, or `None` if there are none
    /// or the disk is busy. Messages are sent first, so that the network and the local disk work in
    /// parallel.
    pub fn take_batch(&mut self) -> Option<StoreWriteBatch> {
        self.peer_messages.flush();
        if !self.disk_schedule.can_write() {
            return None;
        }
        let batch = self.writer.take_batch();
        if batch.is_empty() {
            return None;
        }
        self.disk_schedule.start_write(self.now.monotonic_micros());
        Some(batch)
    }

    /// Returns the written batches for the disk to sync, if a sync is due.
    pub fn take_batch_to_sync(&mut self) -> Option<StoreWriteBatch> {
        let now = self.now.monotonic_micros();
        if !self.disk_schedule.is_sync_due(now) {
            return None;
        }
        self.disk_schedule.start_sync(now);
        self.unsynced_batch.take()
    }

    /// Returns the written batches that are not synced yet, when the node stops.
    pub fn take_unsynced_batch(&mut self) -> Option<StoreWriteBatch> {
        self.unsynced_batch.take()
    }

    /// Whether a written batch is reported to the driver before it is synced.
    pub fn reports_written_batches(&self) -> bool {
        self.disk_schedule.reports_written_batches()
    }

    /// Records a log write, so that its replica learns when the write group is written and durable.
    pub(super) fn track_log_write(&mut self, group: u64, shard: ShardId, write_id: LogWriteId) {
        let write = PendingLogWrite { group, shard, write_id };
        self.unsynced_log_writes.push_back(write);
        if self.disk_schedule.reports_written_batches() {
            self.unwritten_log_writes.push_back(write);
        }
    }

    pub(in crate::shard) fn handle_written_batch(&mut self, mut batch: StoreWriteBatch) {
        self.disk_schedule.finish_write(batch.bytes(), self.now.monotonic_micros());
        let group = batch.last_group();
        if let Some(earlier) = self.unsynced_batch.take() {
            batch.merge(earlier);
        }
        self.unsynced_batch = Some(batch);
        for (shard, through) in take_newest_writes(&mut self.unwritten_log_writes, group) {
            self.step(shard, ReplicaEvent::Written { through });
        }
    }

    pub(in crate::shard) fn handle_sync(&mut self, receipt: SyncReceipt) {
        self.disk_schedule.finish_sync(self.now.monotonic_micros());
        self.writer.note_synced(receipt);
        for (shard, through) in
            take_newest_writes(&mut self.unsynced_log_writes, receipt.last_group)
        {
            self.step(shard, ReplicaEvent::Durable { through });
        }
        self.send_deferred_replies(receipt.last_group);
    }
}

/// Removes the log writes up to write group `group`. Returns the last one of each shard, which
/// covers all earlier ones.
fn take_newest_writes(writes: &mut PendingLogWrites, group: u64) -> BTreeMap<ShardId, LogWriteId> {
    let mut newest = BTreeMap::new();
    while let Some(write) = writes.pop_front_if(|write| write.group <= group) {
        newest.insert(write.shard, write.write_id);
    }
    newest
}
