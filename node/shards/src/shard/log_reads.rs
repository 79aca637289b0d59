//! Reads the log for replicas and other regions that lack old entries. These entries may be on disk
//! only, so another thread reads them, one request at a time.

use crate::move_pace::MovePace;
use proto::{
    id::{Position, RegionId, ReplicaId, ResidencyId, Sequence, ShardId},
    token::StreamPosition,
};
use replication::{FencingToken, LogEntry, limits::MAX_MESSAGE_BYTES};
use std::{collections::VecDeque, sync::Arc};
use store::{LogReadError, Store};
use tokio::time::Instant;

/// Committed entries of a shard. Later entries could still be truncated.
#[derive(Debug, Clone, Copy)]
pub struct CommittedRange {
    pub shard: ShardId,
    pub from: Position,
    /// The last committed entry.
    pub through: Position,
}

/// A replication stream of this region.
#[derive(Debug, Clone, Copy)]
pub struct LocalStreamId {
    pub region: RegionId,
    pub residency: ResidencyId,
}

/// Who lacks the entries.
#[derive(Debug, Clone, Copy)]
pub(super) enum LogRequester {
    /// Another replica. The shard's primary requested the entries under this fencing token. If it is being
    /// copied, the read has a turn of the [`MovePace`].
    Replica { peer: ReplicaId, fence: FencingToken, max_bytes: usize, turn: Option<Instant> },
    /// Other regions, which lack the entries of a stream after this position.
    OtherRegions { stream: LocalStreamId, after: StreamPosition },
}

/// A request to read the log.
pub struct LogRead {
    pub(super) store: Arc<Store>,
    pub(super) range: CommittedRange,
    pub(super) reader: LogRequester,
}

/// The result of a [`LogRead`].
pub struct LogReadResult {
    pub(super) range: CommittedRange,
    pub(super) reader: LogRequester,
    /// The first entries of the range that the reader needs. `None` if the log no longer has them.
    pub(super) entries: Option<Vec<LogEntry>>,
    /// The start of the range, advanced past leading entries of other streams.
    pub(super) next: Position,
}

/// The requests that wait for the thread. Each replica and each stream has at most one.
pub(super) struct LogReadQueue {
    pub(super) waiting: VecDeque<LogRead>,
    pub(super) is_reading: bool,
    pub(super) pace: MovePace,
}

impl LogReadQueue {
    pub(super) const fn new(pace: MovePace) -> Self {
        Self { waiting: VecDeque::new(), is_reading: false, pace }
    }
}

impl LogRequester {
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Replica { peer: one, .. }, Self::Replica { peer: other, .. }) => one == other,
            (Self::OtherRegions { stream: one, .. }, Self::OtherRegions { stream: other, .. }) => {
                one.residency == other.residency
            }
            (Self::Replica { .. }, Self::OtherRegions { .. })
            | (Self::OtherRegions { .. }, Self::Replica { .. }) => false,
        }
    }
}

impl LogRead {
    /// Reads the log, and waits for the disk if necessary.
    pub fn run(self) -> LogReadResult {
        let mut remaining = self.range;
        let entries = match self.reader {
            LogRequester::Replica { max_bytes, .. } => {
                read_committed(&self.store, remaining, max_bytes)
            }
            LogRequester::OtherRegions { stream, .. } => {
                read_stream(&self.store, &mut remaining, stream)
            }
        };
        LogReadResult { range: self.range, reader: self.reader, entries, next: remaining.from }
    }
}

/// Reads the first entries of a range. Returns `None` if the log no longer has them.
fn read_committed(store: &Store, range: CommittedRange, max_bytes: usize) -> Option<Vec<LogEntry>> {
    let CommittedRange { shard, from, through } = range;
    if from > through {
        return Some(Vec::new());
    }
    let entries = store.read_committed(shard, Position(from.0.saturating_sub(1)), max_bytes).inspect_err(|error| {
if let LogReadError::Disk(error) = error { tracing::warn!(%shard, %error, "the log could not be read for another replica or region"); } }).ok()?;
    let committed_count = usize::try_from(through.0 - from.0 + 1).unwrap_or(usize::MAX);
    entries.into_iter().take(committed_count).map(|bytes| LogEntry::decode(bytes).ok()).collect()
}

/// Reads the next entries of a stream of this region. Removes the entries before them from the
/// range. Returns `None` if the log no longer has the range.
pub fn read_stream(
    store: &Store,
    range: &mut CommittedRange,
    stream: LocalStreamId,
) -> Option<Vec<LogEntry>> {
    let is_in_stream = |entry: &LogEntry| {
        let header = entry.header();
        header.origin == stream.region
            && header.residency == stream.residency
            && header.sequence > Sequence(0)
    };
    loop {
        let mut entries = read_committed(store, *range, MAX_MESSAGE_BYTES)?;
        let Some(last) = entries.last().map(|entry| entry.header().position) else {
            return Some(entries);
        };
        entries.retain(is_in_stream);
        if !entries.is_empty() {
            return Some(entries);
        }
        range.from = last.next();
    }
}
