//! The messages between replicas of a shard. The driver batches the messages of a pair of nodes.
//!
//! The protocol tolerates messages that are lost, repeated or reordered.

use crate::{
    closed_timestamps::CloseRound,
    configuration::{FencingToken, ReplicaSetConfig},
    context::MonotonicMicros,
    entry::LogEntry,
};
use proto::{
    hlc::Hlc,
    id::{LogPosition, Position, ProcessRunId, ReplicaId},
};

/// A message, together with the fencing token under which its sender acts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaMessage {
    /// The sender's fencing token. A replica answers an older token with the newer configuration.
    pub fence: FencingToken,
    pub body: ReplicaMessageBody,
}

/// The content of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaMessageBody {
    /// From the primary: new entries, or none to report only the commit point and the closed
    /// timestamps.
    Append(AppendRequest),
    /// From the primary: a request to promise a [`CloseRound`], which closes a timestamp.
    RequestClosePromise {
        /// The receiver, identified by its disk.
        member: ReplicaId,
        /// The session of the receiver's log.
        session: u32,
        /// The round to promise.
        round: CloseRound,
        /// The receiver's own clock, echoed by the primary.
        echo: Option<ClockEcho>,
    },
    /// To the primary: how far this replica has the log and which rounds it has promised.
    Ack(AppendAck),
    /// To the primary: the last append request does not follow this replica's log.
    Mismatch(LogMismatch),
    /// To the primary: the sender has committed entries that the primary's log lacks.
    Conflict {
        /// The sender, identified by its disk.
        member: ReplicaId,
    },
    /// From a primary that validates its log: a request to report where the receiver's log ends.
    RequestLogEnd {
        /// The in-sync member in question. The receiver's node may have another disk by now.
        member: ReplicaId,
    },
    /// To the primary: the response to [`Self::RequestLogEnd`].
    LogEnd(LogEndReport),
    /// A committed configuration.
    Configuration(ReplicaSetConfig),
    /// The sender does not know the receiver's fencing token and requests its configuration.
    RequestConfiguration,
}

/// Entries that follow a log position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendRequest {
    /// The receiver, identified by its disk: sessions of an earlier disk of the node mean nothing
    /// to this one.
    pub member: ReplicaId,
    /// The session of the receiver's log. It rises when the log restarts from a snapshot.
    pub session: u32,
    /// The log position before the first entry.
    pub previous: LogPosition,
    pub entries: Vec<LogEntry>,
    pub committed: Position,
    /// The last complete close round. This round and all earlier ones are closed.
    pub last_complete_round: CompleteRound,
}

/// A close round that all required replicas have promised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompleteRound {
    pub number: u64,
    /// The timestamp that all later timestamps exceed. It is smaller than the one that the round
    /// asked for if a replica's clock was too far behind to promise that one.
    pub closed: Hlc,
}

/// The progress of a replica. All values are cumulative.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendAck {
    /// The sender, identified by its disk.
    pub member: ReplicaId,
    /// The sender's process run.
    pub process_run: ProcessRunId,
    /// The session that the values refer to.
    pub session: u32,
    /// The sender's log is durable and equal to the primary's through this position.
    pub durable: Position,
    /// The number of the last close round that the sender has promised. It has promised all earlier
    /// ones as well.
    pub promised_round: u64,
    /// All later timestamps of the sender exceed this one.
    pub promised: Hlc,
    /// The sender's monotonic clock, which the primary echoes.
    pub clock: MonotonicMicros,
}

/// Tells the primary from where to send entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogMismatch {
    /// The sender, identified by its disk.
    pub member: ReplicaId,
    /// The sender's process run.
    pub process_run: ProcessRunId,
    /// The session that the position refers to.
    pub session: u32,
    /// The next position to send; 0 requests a snapshot.
    pub resume_from: Position,
}

/// Where the log of an in-sync member ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEndReport {
    /// The member that the primary asked for.
    pub member: ReplicaId,
    /// The sender's process run.
    pub process_run: ProcessRunId,
    /// The last entry. None if the member is damaged, or if its node no longer has its disk.
    pub end: Option<LogPosition>,
    /// Whether the log is known to have all committed entries.
    pub is_validated: bool,
    /// The sender has promised no larger timestamp.
    pub hlc: Hlc,
}

/// Why a replica ignores a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IgnoreReason {
    /// The message belongs to an earlier epoch. Its sender receives the newer configuration.
    OlderEpoch,
    /// The message belongs to an epoch that this replica does not know yet. It requests the
    /// configuration.
    UnknownEpoch,
    /// This replica already has the configuration in the message, or a newer one.
    OlderConfiguration,
    /// The message is for an earlier disk or process run of this node.
    OtherReceiver,
    /// The configuration does not name the sender.
    UnknownSender,
    /// The receiver's log has restarted from a snapshot since.
    OlderSession,
    /// A later close round has already arrived.
    OlderCloseRound,
    /// An entry does not follow the one before it in the same message.
    MalformedEntries,
    /// The store has lost data of the shard, or its log belongs to an earlier incarnation.
    UnusableLog,
    /// The message contradicts entries that are committed here.
    ConflictingLog,
    /// This replica is installing a snapshot.
    InstallingSnapshot,
    /// The primary is already sending what the message requests.
    AlreadySending,
    /// The receiver's current role does not handle messages of this kind.
    UnexpectedRole,
}

impl IgnoreReason {
    /// The name of the reason in metrics.
    pub const fn label(self) -> &'static str {
        match self {
            Self::OlderEpoch => "older_epoch",
            Self::UnknownEpoch => "unknown_epoch",
            Self::OlderConfiguration => "older_configuration",
            Self::OtherReceiver => "other_receiver",
            Self::UnknownSender => "unknown_sender",
            Self::OlderSession => "older_session",
            Self::OlderCloseRound => "older_close_round",
            Self::MalformedEntries => "malformed_entries",
            Self::UnusableLog => "unusable_log",
            Self::ConflictingLog => "conflicting_log",
            Self::InstallingSnapshot => "installing_snapshot",
            Self::AlreadySending => "already_sending",
            Self::UnexpectedRole => "unexpected_role",
        }
    }
}

/// An instant on the receiver's own clock: the clock that the receiver last reported, plus the time
/// since the primary received that report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockEcho {
    /// The process run to which the clock belongs.
    pub process_run: ProcessRunId,
    /// No later than the instant at which the message was sent.
    pub instant: MonotonicMicros,
}
