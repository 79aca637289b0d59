//! The states of a region link, as the protocol uses them and as operators see them, and the applied
//! watermark of its stream.

use super::ReadStart;
use crate::{context::MonotonicMicros, limits::GAP_READ_MARGIN};
use proto::{
    hlc::Hlc,
    id::{RegionId, RowSetId, SchemaVersion},
    token::StreamPosition,
};

/// Why the next entry cannot be applied yet. The link waits before it and reports the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BlockReason {
    /// This node does not know the view yet.
    #[error(
        "view {0} is not known here yet; the entry is applied once the registry update arrives"
    )]
    UnknownView(RowSetId),
    /// The rows have a newer schema version.
    #[error(
        "schema {1} of view {0} is not known here yet; the entry is applied once the registry update arrives"
    )]
    UnknownSchema(RowSetId, SchemaVersion),
    /// This node does not know the origin region yet.
    #[error(
        "region {0} is not known here yet; the entry is applied once the registry update arrives"
    )]
    UnknownRegion(RegionId),
    /// The origin's clock is ahead.
    #[error(
        "the HLC timestamp {0} is ahead of this node's clock; correct the clocks of the two regions"
    )]
    ClockAhead(Hlc),
    /// A later release wrote the record.
    #[error("the next record was written by a later release; update this node")]
    NewerRecord,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReceiverState {
    Replay,
    Live,
    Gap(OpenGap),
    Blocked(BlockReason),
    Snapshot { requested_at: MonotonicMicros, evidence: LossEvidence },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OpenGap {
    pub(super) since: MonotonicMicros,
    pub(super) read_at: MonotonicMicros,
    /// The first read found nothing, and another one was requested.
    pub(super) is_read_again: bool,
    /// The position of an entry or closed timestamp that arrived although earlier entries are
    /// missing. Only the next entry closes such a gap. None if the gap is merely suspected. Then a
    /// closed timestamp can close it as well.
    pub(super) proof: Option<StreamPosition>,
}

impl OpenGap {
    pub(super) const fn evidence(&self) -> LossEvidence {
        if self.proof.is_some() { LossEvidence::Proof } else { LossEvidence::Suspicion }
    }
}

/// How certain it is that entries are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LossEvidence {
    /// Lost records may have belonged to this stream. A closed timestamp whose entries are all here
    /// disproves it.
    Suspicion,
    /// An entry or a closed timestamp arrived that must follow entries which did not arrive.
    Proof,
}

impl ReceiverState {
    /// Whether the link becomes live when a closed timestamp arrives whose entries are all here: it
    /// shows that no entry is missing.
    pub(super) const fn can_become_live(self) -> bool {
        match self {
            Self::Replay | Self::Live => true,
            Self::Gap(gap) => matches!(gap.evidence(), LossEvidence::Suspicion),
            Self::Snapshot { evidence, .. } => matches!(evidence, LossEvidence::Suspicion),
            Self::Blocked(_) => false,
        }
    }

    pub(super) const fn link_state(self) -> LinkState {
        match self {
            Self::Replay => LinkState::Replay,
            Self::Live => LinkState::Live,
            Self::Gap(_) => LinkState::Gap,
            Self::Blocked(reason) => LinkState::Blocked(reason),
            Self::Snapshot { .. } => LinkState::Snapshot,
        }
    }
}

/// The state of a region link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// The link reads entries that arrived while it was down, or after a gap.
    Replay,
    /// The link is up to date and knows the staleness of its rows.
    Live,
    /// Entries are missing, and the link reads the stream again.
    Gap,
    /// The next entry cannot be applied yet.
    Blocked(BlockReason),
    /// The missing entries are no longer in the transport, and the link waits for a copy of another
    /// region's rows.
    Snapshot,
}

/// How far a stream is applied in this region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AppliedWatermark {
    /// The last applied entry.
    pub stream_position: StreamPosition,
    /// The largest HLC timestamp of the applied entries.
    pub hlc: Hlc,
    /// The position in the transport from which to continue.
    pub transport_position: u64,
}

impl AppliedWatermark {
    /// Where a link with this watermark starts to read.
    pub(super) fn read_start(&self) -> ReadStart {
        if *self == Self::default() {
            ReadStart::Beginning
        } else {
            ReadStart::Position(self.transport_position)
        }
    }

    /// A start that precedes all later entries, independent of transport positions. An entry enters
    /// the transport only after it got its HLC timestamp, and the clocks of a region differ by a
    /// limited time.
    pub(super) fn read_start_by_time(&self) -> ReadStart {
        if self.hlc == Hlc::ZERO {
            return ReadStart::Beginning;
        }
        let slack = GAP_READ_MARGIN.as_millis() as u64;
        ReadStart::Time(self.hlc.millis().saturating_sub(slack))
    }
}
