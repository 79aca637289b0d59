//! Truncates the log of a shard. This appends a log record, because entries of other shards lie in
//! between.

use super::StoreWriter;
use crate::{
    error::TruncateError,
    hint::HintTruncation,
    segment,
    shard::ShardRows,
    state::{ShardHealth, ShardState, StateRecord, truncate_entry},
};
use proto::id::{LogPosition, Position, ShardId};
use std::sync::Arc;

impl StoreWriter {
    /// Voids the entries of `shard` after position `after`, and their row images.
    pub fn truncate(&mut self, shard: ShardId, after: Position) -> Result<(), TruncateError> {
        let commit = self.store.shard_state(shard).unwrap_or_default().commit;
        if after < commit.position {
            return Err(TruncateError::below_commit(shard, commit.position, after));
        }
        if after >= self.log_end(shard).position {
            return Ok(());
        }
        let (tracked, location) = self.append_internal(&[truncate_entry(shard, after)])?;
        let mut lifecycle = tracked.lifecycle.lock();
        lifecycle.has_truncations = true;
        lifecycle.unwritten_hint.truncations.push(HintTruncation {
            shard,
            after,
            offset: location.offset,
        });
        drop(lifecycle);
        self.remove_uncommitted_after(shard, after, commit);
        Ok(())
    }

    fn remove_uncommitted_after(&mut self, shard: ShardId, after: Position, commit: LogPosition) {
        let write_state = self.shards.entry(shard).or_default();
        while let Some(entry) = write_state.uncommitted.pop_after(after) {
            entry.segment.lifecycle.lock().uncommitted_entries -= 1;
        }
        write_state.last = write_state.uncommitted.iter().last().map_or(commit, |entry| {
            LogPosition { epoch: entry.header.epoch, position: entry.header.position }
        });
        self.store.tail.lock().truncate(shard, after);
    }

    /// Removes all data of a shard: the shard moved to another node, or a copy from a replica will
    /// replace it.
    pub fn drop_shard(&mut self, shard: ShardId) -> Result<(), segment::GroupAppendError> {
        self.reset_shard(shard, ShardHealth::Complete)
    }

    /// Voids all data of the shard, in memory and on disk. It visits no rows, and waits for no background step.
    pub(crate) fn reset_shard(
        &mut self,
        shard: ShardId,
        health: ShardHealth,
    ) -> Result<(), segment::GroupAppendError> {
        let store = Arc::clone(&self.store);
        let _reset_guard = store.reset.lock();
        let state = ShardState::reset(health);
        let (tracked, location) =
            self.append_internal(&[StateRecord::Shard(shard, state.clone()).to_entry()])?;
        self.remove_uncommitted_after(shard, Position(0), LogPosition::default());
        self.unlogged_commits.remove(&shard);
        // The hints of earlier segments keep the shard, because they may be durable before this reset is.
        let mut lifecycle = tracked.lifecycle.lock();
        lifecycle.unwritten_hint.shards.remove(&shard);
        lifecycle.unwritten_hint.truncations.retain(|truncation| truncation.shard != shard);
        drop(lifecycle);
        let state = ShardState { reset_group: location.number, ..state };
        let empty = ShardRows { state, ..ShardRows::default() };
        let old = std::mem::replace(&mut *store.shard_or_new(shard).rows.write(), empty);
        store.discard_indexes(old.index.into_row_sets());
        self.store.corrupt_rows.lock().remove_shard(shard);
        Ok(())
    }
}
