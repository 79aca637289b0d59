//! Closed timestamps of a shard's own streams, and the staleness of a replica's rows.
//!
//! A closed timestamp consists of a stream, a sequence and an HLC timestamp. It guarantees that no
//! entry after that sequence has an HLC timestamp at or below this one, and that no such entry had
//! been acknowledged when the primary sent the close round. Only close rounds advance a replica's
//! closed timestamps.
//!
//! Staleness never compares the clocks of two machines. It is the time, on the reader's own clock,
//! since the instant that the close round echoed.

use crate::{context::MonotonicMicros, link::combine_staleness};
use proto::{
    hlc::Hlc,
    id::{Incarnation, Position, RegionId, ResidencyId, Sequence},
    token::StreamPosition,
};
use std::collections::BTreeMap;

/// A closed timestamp of one stream of this region and shard. It holds once its round is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClosedTimestamp {
    /// The residency of the stream.
    pub residency: ResidencyId,
    /// The stream's incarnation.
    pub incarnation: Incarnation,
    /// The last sequence that the timestamp covers.
    pub sequence: Sequence,
    /// No entry after that sequence has a timestamp at or below this one.
    pub hlc: Hlc,
}

/// A close round. The primary asks all in-sync replicas to promise that their later HLC timestamps
/// exceed [`CloseRound::hlc`], or as much of it as their clocks adopt. The round is complete once
/// all of them have promised something and the log is committed up to the end that the round names.
/// It then closes the smallest promised timestamp for all the shard's own streams at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseRound {
    /// The number of the round in its epoch.
    pub number: u64,
    /// The end of the log when the round was sent.
    pub log_end: Position,
    /// The timestamp that the primary wants to close. Replicas promise less if it is too far ahead
    /// of their clocks.
    pub hlc: Hlc,
    /// The last entry of each of the shard's own streams when the round was sent.
    pub heads: Vec<(ResidencyId, Incarnation, Sequence)>,
    /// The staleness of other regions' streams in this log when the round was sent, as far as it is
    /// known.
    pub origin_staleness: Vec<(RegionId, MonotonicMicros)>,
}

impl CloseRound {
    /// The position through which the round covers a stream; the beginning if the round does not
    /// name the stream.
    pub fn position_of(&self, residency: ResidencyId) -> StreamPosition {
        let head = self.heads.iter().find(|(other, ..)| *other == residency);
        head.map_or_else(StreamPosition::default, |(_, incarnation, sequence)| StreamPosition {
            incarnation: *incarnation,
            sequence: *sequence,
        })
    }

    /// Lowers the timestamp to what the replicas have promised.
    #[must_use]
    pub fn closed_at(mut self, promised: Hlc) -> Self {
        self.hlc = self.hlc.min(promised);
        self
    }

    /// The closed timestamps that hold once the round is complete.
    pub fn closed_timestamps(&self) -> impl Iterator<Item = ClosedTimestamp> + '_ {
        self.heads.iter().map(|(residency, incarnation, sequence)| ClosedTimestamp {
            residency: *residency,
            incarnation: *incarnation,
            sequence: *sequence,
            hlc: self.hlc,
        })
    }
}

/// A replica's closed timestamps, and the instant on its own clock before which its rows are
/// complete.
#[derive(Debug, Default)]
pub(crate) struct ReplicaFreshness {
    closed: BTreeMap<ResidencyId, ClosedTimestamp>,
    complete_as_of: Option<MonotonicMicros>,
    /// For each other region, the instant before which the writes that it acknowledged are complete
    /// here. It is unknown for a region that is missing.
    origins: BTreeMap<RegionId, MonotonicMicros>,
}

impl ReplicaFreshness {
    /// Records a closed timestamp whose sequence is applied here.
    pub(crate) fn record_closed_timestamp(&mut self, new: ClosedTimestamp) {
        let current = self.closed.entry(new.residency).or_insert(new);
        if (new.incarnation, new.hlc) > (current.incarnation, current.hlc) {
            *current = new;
        }
    }

    /// Records that every write acknowledged before `instant` is applied here.
    pub(crate) fn update_complete_as_of(&mut self, instant: MonotonicMicros) {
        self.complete_as_of = self.complete_as_of.max(Some(instant));
    }

    /// Records the staleness that streams of other regions had at an instant. It becomes unknown
    /// for regions that are not listed.
    pub(crate) fn update_origins(
        &mut self,
        known_at: MonotonicMicros,
        origin_staleness: &[(RegionId, MonotonicMicros)],
    ) {
        let known = origin_staleness.iter().filter_map(|(origin, staleness)| {
            let instant = combine_staleness(known_at, *staleness)?;
            let previous = self.origins.get(origin).copied();
            Some((*origin, previous.map_or(instant, |previous| previous.max(instant))))
        });
        self.origins = known.collect();
    }

    /// The instant before which every write acknowledged in that region is applied here; None if it
    /// is unknown.
    pub(crate) fn origin_complete_as_of(&self, origin: RegionId) -> Option<MonotonicMicros> {
        self.origins.get(&origin).copied()
    }

    pub(crate) fn closed_timestamp(&self, residency: ResidencyId) -> Option<ClosedTimestamp> {
        self.closed.get(&residency).copied()
    }

    /// The instant before which every write acknowledged in this region is applied here; None if it
    /// is unknown.
    pub(crate) const fn complete_as_of(&self) -> Option<MonotonicMicros> {
        self.complete_as_of
    }

    /// An upper bound on the rows' staleness: every write that was acknowledged longer ago is
    /// applied here. A thousandth is added, because clocks run at slightly different rates. None if
    /// the staleness is unknown.
    pub(crate) fn staleness(&self, now: MonotonicMicros) -> Option<MonotonicMicros> {
        let elapsed = now.since(self.complete_as_of?).0;
        Some(MonotonicMicros(elapsed + elapsed / 1_000 + 1))
    }

    /// Resets the staleness to unknown, because a snapshot with possibly older rows replaces them.
    pub(crate) fn reset(&mut self) {
        self.complete_as_of = None;
        self.origins.clear();
    }
}
