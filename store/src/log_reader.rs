//! Reads the committed log of a shard in order: the way for anything outside the store to follow the writes.
//!
//! A consumer stores its position together with its own results, so that both survive or fail together. After a
//! restart it opens a [`LogReader`] there, before maintenance starts. The store retains the log after that position,
//! up to `StoreConfig::log_retention_bytes`. Whatever the log no longer has is reported as a gap, never skipped.
//!
//! A reader polls. Most entries of an idle shard have no rows. The writes that this region accepted
//! are those of `EntryKind::Rows` and `Reissued`; other entries with rows hold what was merged from
//! other regions, copies and repairs. A store has only the shards of its node, and shards arrive and
//! leave while it runs.

use crate::{LogConsumerId, LogReadOutcome, Store};
use bytes::Bytes;
use proto::id::{Position, ShardId};
use std::{io, ops::RangeInclusive, sync::Arc};

/// Why committed entries cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LogReadError {
    /// The entry was compacted or is corrupt, or this replica began with a later snapshot. The consumer has to scan the
    /// rows instead, and continues with [`LogReader::skip_gap`].
    #[error("the log no longer has the entry {0}")]
    Gap(Position),
    #[error("the log cannot be read: {0}")]
    Disk(#[from] io::Error),
}

impl Store {
    /// Reads the committed entries of a shard that follow `after`: at most `max_bytes`, but at least one entry if there is
    /// any. They have consecutive positions, and `proto::entry::EntryView` parses them. May wait for the disk.
    pub fn read_committed(
        &self,
        shard: ShardId,
        after: Position,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, LogReadError> {
        // Taken before the read: entries beyond it could still be replaced.
        let committed_count = self.applied_position(shard).0.saturating_sub(after.0);
        if committed_count == 0 {
            return Ok(Vec::new());
        }
        match self.read_log(shard, after.next(), max_bytes)? {
            LogReadOutcome::Entries(mut entries) => {
                entries.truncate(usize::try_from(committed_count).unwrap_or(usize::MAX));
                Ok(entries)
            }
            LogReadOutcome::End => Ok(Vec::new()),
            LogReadOutcome::Unavailable => Err(LogReadError::Gap(after.next())),
        }
    }

    /// The position after which the log still has the entries of a shard, unless some are corrupt.
    /// May wait for the disk.
    pub fn log_start(&self, shard: ShardId) -> Position {
        let mut low = 0;
        let mut high = self.applied_position(shard).0;
        while low < high {
            let middle = low + (high - low) / 2;
            if matches!(self.read_committed(shard, Position(middle), 1), Err(LogReadError::Gap(_)))
            {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Position(low)
    }
}

/// One consumer's place in the log of a shard. The log is retained for it until it is dropped.
pub struct LogReader {
    store: Arc<Store>,
    consumer: LogConsumerId,
    shard: ShardId,
    position: Position,
    stored_position: Position,
}

impl LogReader {
    /// Continues after the position that the consumer has stored; `Position(0)` reads from the beginning.
    pub fn open(store: &Arc<Store>, shard: ShardId, stored_position: Position) -> Self {
        let consumer = store.new_log_consumer();
        store.retain_log(consumer, shard, stored_position.next());
        Self {
            store: Arc::clone(store),
            consumer,
            shard,
            position: stored_position,
            stored_position,
        }
    }

    /// Returns the next entries like [`Store::read_committed`], and moves behind them. After an error it stays in its place.
    pub fn read(&mut self, max_bytes: usize) -> Result<Vec<Bytes>, LogReadError> {
        let entries = self.store.read_committed(self.shard, self.position, max_bytes)?;
        self.position.0 += entries.len() as u64;
        Ok(entries)
    }

    /// The last entry that was read.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Moves past the gap that [`Self::read`] has reported, and returns the positions that are left out.
    /// Another gap may follow at once.
    pub fn skip_gap(&mut self) -> RangeInclusive<Position> {
        let first = self.position.next();
        // Taken before the search, so that nothing that is committed meanwhile is left out.
        let committed = self.store.applied_position(self.shard).max(first);
        let next = self.store.find_logged_position(self.shard, first.next());
        self.position = next.map_or(committed, |next| Position(next.0 - 1).min(committed));
        first..=self.position
    }

    /// Continues after another entry.
    pub fn seek(&mut self, position: Position) {
        self.position = position;
    }

    pub fn stored_position(&self) -> Position {
        self.stored_position
    }

    /// Records that the consumer has stored a position, and releases the log up to it.
    pub fn record_stored(&mut self, position: Position) {
        self.stored_position = position;
        self.store.retain_log(self.consumer, self.shard, position.next());
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        self.store.release_log(self.consumer);
    }
}
