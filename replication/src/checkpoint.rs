//! The state of a shard at its commit point, which its committed entries determine. Snapshots
//! contain it, and a restart rebuilds it.

use crate::{deduplication::DeduplicationTable, entry::LogEntry, streams::StreamHeadMap};
use proto::{
    entry::EntryKind,
    hlc::Hlc,
    id::{Incarnation, LogPosition},
};

/// The state of a shard at its commit point. A store rebuilds it at start-up from the committed
/// entries, and a snapshot includes it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardCheckpoint {
    pub committed: LogPosition,
    /// The newest incarnation that an epoch entry opened.
    pub incarnation: Incarnation,
    /// The end of each of the region's own streams.
    pub heads: StreamHeadMap,
    /// The requests that were carried out recently, at least those of the deduplication window.
    pub requests: DeduplicationTable,
    /// The largest HLC timestamp in the log.
    pub hlc: Hlc,
}

impl ShardCheckpoint {
    /// Applies the next committed entry.
    pub fn apply(&mut self, entry: &LogEntry) {
        let header = entry.header();
        self.committed = entry.log_position();
        if header.kind == EntryKind::Epoch {
            self.incarnation = header.incarnation;
        }
        self.heads.advance(entry);
        self.hlc = self.hlc.max(header.hlc);
        self.requests.record(entry);
    }
}

/// The log of a shard as the store recovered it at start-up.
#[derive(Debug, Clone, Default)]
pub struct RecoveredLog {
    /// The state at the last commit point in the log. The actual commit point may have been later.
    pub base: ShardCheckpoint,
    /// The entries after that commit point, in order. They must be durable, not only readable:
    /// after a crash of the process alone, the store syncs them before it passes them on.
    pub tail: Vec<LogEntry>,
}
