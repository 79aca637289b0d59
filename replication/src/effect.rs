//! The effects that a shard's replica protocol requests. The driver carries them out in order.

use crate::{
    closed_timestamps::CloseRound,
    configuration::{ConfigProposal, FencingToken},
    context::MonotonicMicros,
    entry::LogEntry,
    message::{IgnoreReason, ReplicaMessage},
    write::{ReplyId, ShardWriteError, WriteOutcome},
};
use proto::{
    hlc::Hlc,
    id::{LogPosition, NodeId, Position, ProcessRunId, ReplicaId},
};

/// Identifies one write to the store's log. Reports of written or durable data name the last write
/// that they cover. A log position could not serve for this, because a position can be assigned
/// again after a truncation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogWriteId(pub u64);

/// An action that the driver carries out for a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaEffect {
    /// Append an entry to the store's log, but not yet to the index.
    Append {
        /// Identifies this write when the driver reports it as written or durable.
        write_id: LogWriteId,
        entry: LogEntry,
    },
    /// Write a truncation record: the shard's entries after a position no longer count.
    Truncate {
        /// Identifies this write when the driver reports it as written or durable.
        write_id: LogWriteId,
        /// The last position that remains.
        after: Position,
    },
    /// Drop the shard's rows and log, because a snapshot replaces them.
    Reset {
        /// Identifies this write when the driver reports it as written or durable.
        write_id: LogWriteId,
    },
    /// Apply entries to the index, and log the commit point with the next write group.
    Commit {
        /// The last committed entry.
        through: LogPosition,
    },
    /// Send a message to a node, over the only connection between the two nodes.
    Send { to: NodeId, message: ReplicaMessage },
    /// Send a caller the outcome of its write.
    Reply { to: ReplyId, outcome: WriteOutcome<ShardWriteError> },
    /// Propose a configuration to the regional Raft group. If the group accepts it, it arrives as a
    /// configuration event.
    Propose(ConfigProposal),
    /// Make the clock's bound durable above an HLC timestamp, update the clock, then report it to
    /// the protocol.
    RaiseClockBound {
        /// The new bound must exceed this timestamp.
        above: Hlc,
    },
    /// Read committed entries from the log, from memory or with the help of hint files.
    ReadLog {
        /// The peer that needs the entries.
        peer: ReplicaId,
        /// The first position.
        from: Position,
        /// The approximate size of the result, which has at least one entry.
        bytes: usize,
    },
    /// Stream a snapshot to a joining replica or a read replica, and report when this ends,
    /// successfully or not.
    StartSnapshot {
        /// The replica that receives the snapshot.
        to: ReplicaId,
        /// The receiver's process run. No other run may install the snapshot.
        process_run: ProcessRunId,
        /// The fencing token under which the snapshot is sent.
        fence: FencingToken,
        /// The snapshot's session. The receiver accepts each session only once.
        session: u32,
    },
    /// A close round is complete, so its timestamps are closed. The driver can report them to other
    /// regions.
    CloseRoundCompleted {
        /// The round. If it does not name a stream, no write to that stream had been acknowledged
        /// when the round was sent.
        round: CloseRound,
        /// When the round was sent. The round does not cover writes that were acknowledged later.
        sent_at: MonotonicMicros,
    },
    /// An entry of a replication stream is committed. An entry of this region may be shipped; an
    /// entry of another region now counts as applied here. The primary reports entries in log
    /// order.
    StreamEntryCommitted(LogEntry),
    /// The replica ignored a message. Count and log the reason.
    MessageIgnored(IgnoreReason),
    /// An invariant is violated: stop the process before it answers any request.
    Stop(InvariantViolation),
}

/// A violated invariant: the result of a bug or of undetected corruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvariantViolation {
    /// A committed entry would be truncated.
    #[error(
        "truncating the log after position {after} would remove committed entries (the commit point is {committed}); keep the data directory and report this bug"
    )]
    TruncateBelowCommit {
        /// The last position that would remain.
        after: Position,
        committed: Position,
    },
    /// An entry does not follow the end of the log.
    #[error(
        "entry {entry:?} does not follow the log's end {end:?}; keep the data directory and report this bug"
    )]
    Gap {
        end: LogPosition,
        /// The entry's log position.
        entry: LogPosition,
    },
    /// The primary sent two different entries for one position of its epoch.
    #[error(
        "the primary sent an entry for position {position} that differs from the one already acknowledged; keep the data directory and report this bug"
    )]
    ConflictingEntry { position: Position },
}
