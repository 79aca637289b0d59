//! The events that a shard's replica protocol handles.

use crate::{
    checkpoint::ShardCheckpoint,
    configuration::{FencingToken, ReplicaSetConfig},
    effect::LogWriteId,
    entry::LogEntry,
    message::ReplicaMessage,
    remote::RemoteEntry,
    streams::DrainState,
    write::ShardWrite,
};
use proto::{
    hlc::Hlc,
    id::{NodeId, Position, ProcessRunId, ReplicaId, ResidencyId},
    record::UnsealedRecord,
};
use smallvec::SmallVec;

/// Something that happened, and that a replica may react to.
#[derive(Debug, Clone)]
pub enum ReplicaEvent {
    /// A committed configuration arrived, from Raft or from a peer. The protocol ignores one that
    /// is not newer.
    Configuration(ReplicaSetConfig),
    /// A gateway sent a write, and the driver prepared its rows.
    Write(ShardWrite),
    /// Data of another region arrived, and the driver prepared its rows. The driver checks
    /// beforehand that this replica [can append](crate::ReplicaProtocol::can_append).
    Remote(RemoteEntry),
    /// The primary must append an entry other than a write to one of the region's own streams.
    StreamCommand(ResidencyId, StreamCommand),
    /// Whether the region accepts writes, according to the newest registry that this node has. If
    /// the shard has no stream that could record this, it starts one with this residency.
    DrainStateChanged(DrainState, ResidencyId),
    /// A peer sent a message. The driver has verified the checksums of its entries.
    Message { from: NodeId, message: ReplicaMessage },
    /// The log is durable through this write.
    Durable { through: LogWriteId },
    /// The log is written through this write: it can be read, but a loss of power may still remove
    /// it. The driver reports this if members are identified by their process run. It counts as
    /// durable while there are several members.
    Written { through: LogWriteId },
    /// A higher bound of the clock is durable, and the clock may issue timestamps up to it.
    ClockBoundRaised,
    /// The response to [`ReplicaEffect::ReadLog`](crate::ReplicaEffect::ReadLog).
    LogRead {
        /// The peer that needs the entries.
        peer: ReplicaId,
        /// The requested position.
        from: Position,
        response: ReadLogResponse,
    },
    /// Sending a snapshot to `peer` ended, successfully or not.
    SnapshotEnded { peer: ReplicaId },
    /// A snapshot for this replica starts to arrive.
    SnapshotBegun {
        /// The sender's fencing token.
        fence: FencingToken,
        /// The process run for which the snapshot is meant.
        process_run: ProcessRunId,
        /// The snapshot's session.
        session: u32,
    },
    /// The snapshot is installed and durable.
    SnapshotInstalled {
        /// The sender's fencing token.
        fence: FencingToken,
        /// The snapshot's session.
        session: u32,
        /// The shard's state in the snapshot.
        base: ShardCheckpoint,
    },
    /// The snapshot was interrupted, and the store dropped the part that had arrived.
    SnapshotAborted,
    /// The connection to a node is open. Messages from before may be lost.
    PeerUp(NodeId),
    /// The connection to a node failed.
    PeerDown(NodeId),
    /// The store truncated, quarantined or failed to sync data of this shard.
    StoreDamaged,
    /// Single rows of this shard are corrupted. If another in-sync member has them, this counts as
    /// [`ReplicaEvent::StoreDamaged`]. Otherwise the replica continues with the rows that it has.
    RowsDamaged,
    /// Time passed. The driver sends this at least every 50 ms.
    Tick,
}

/// The result of reading the log.
#[derive(Debug, Clone)]
pub enum ReadLogResponse {
    /// At least one entry, in order from the requested position.
    Entries(Vec<LogEntry>),
    /// The log no longer contains the requested position.
    Compacted,
}

/// A command to append an entry other than a write to one of the region's own streams. The primary
/// ignores a command while its epoch is not open, so the sender checks the stream and repeats the
/// command.
#[derive(Debug, Clone)]
pub enum StreamCommand {
    /// A *skip* entry, which tells the receivers that earlier entries will not be shipped because
    /// the log no longer contains them.
    Skip,
    /// A *start* entry of the stream's current incarnation. It is necessary if this log has no
    /// entry of the stream but other regions may have some.
    StartIncarnation,
    /// Rows that this region lost and other regions retained, with their original versions. They
    /// are shipped again.
    ReissueRows {
        /// The largest HLC timestamp among them.
        hlc: Hlc,
        /// The records of each row: the lost update and, if it differs, the merged image.
        rows: Vec<SmallVec<UnsealedRecord, 2>>,
    },
    /// An entry that says that this region has recovered everything that other regions had of
    /// earlier incarnations.
    CompleteRecovery,
}
