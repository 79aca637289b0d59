//! Region links: replication streams between regions. A stream has one [`Outbox`] at the primary of
//! its origin region, and one [`RegionLink`] at the primary in each region that receives it.
//!
//! All protocols are pure, like those of a shard's replicas: a step takes the time, one event and a
//! list for effects. The driver hides the transport (Kafka or QUIC). The only assumption about it
//! is that a stream can be read again: records may be lost, repeated, reordered, or lost for good.
//!
//! - A link applies entry n+1 after entry n, and a *start* entry after the retained entries of the
//!   ended incarnations. Any other entry is either a duplicate or reveals a gap. A link never skips
//!   entries.
//! - [`RegionLink`] decides what happens to records that arrive, and reports the stream's state and
//!   staleness.
//! - [`Outbox`] decides which entries to pass to the transport, and which to send again.
//! - [`HeartbeatProtocol`] and the closed timestamps yield a staleness that never compares the
//!   clocks of two machines.
//! - [`IncarnationRecovery`] prevents a new incarnation from closing its timestamps too early.
//! - [`TombstoneCollector`] determines through which timestamp tombstones may be collected, and
//!   [`RegionCopy`] prevents a copy from restoring deleted rows.
//! - [`RowComparer`] distinguishes lost rows from rows in transit.
//!
//! `docs/internals/replication-between-regions.md` explains the rules. `tests/links.rs` fails if
//! any of them is removed.

mod sequence_check;

mod freshness;
mod heartbeats;

mod incarnation_recovery;
mod outbox;
mod receiver;
mod region_copy;
mod row_comparer;
mod tombstone_collector;

pub use freshness::{ReceivedClosedTimestamp, combine_staleness};
pub use heartbeats::{HeartbeatProtocol, OutgoingClosedTimestamp};
pub use incarnation_recovery::{
    IncarnationRecovery, IncarnationRecoveryEffect, IncarnationRecoveryEvent,
};
pub use outbox::{Audience, Outbox, OutboxEffect, OutboxEvent};
pub use receiver::{
    AppliedWatermark, BlockReason, LinkEffect, LinkEvent, LinkState, ReadStart, RegionLink,
};
pub use region_copy::{CompletionStep, InvalidCopyError, RegionCopy};
pub use row_comparer::{RowComparer, RowDifference, RowDigest, can_repair};
pub use sequence_check::follows;
pub use tombstone_collector::{LatenessBounds, TombstoneCollector, TombstoneCollectorInput};
