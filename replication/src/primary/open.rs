//! Opens an epoch, and creates the entries that a primary appends.

use super::Primary;
use crate::{
    context::StepContext,
    effect::{InvariantViolation, ReplicaEffect},
    entry::LogEntry,
    replica_core::ReplicaCore,
    streams::StreamHead,
};
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind},
    hlc::{Hlc, NextTimestampError},
    id::{ResidencyId, Sequence},
    injected_bug::InjectedBug,
    request::{RequestId, RequestPartNumber},
};

impl Primary {
    /// Appends the epoch entry after the inherited entries. Nothing is committed before it: an
    /// inherited entry alone could still lose against a longer log of an epoch in between.
    pub(super) fn open(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        let now = ctx.now.monotonic;
        // The epoch entry of a new incarnation is always appended, because replicas recognize by it
        // to which incarnation a log belongs.
        let is_same_incarnation = core.log.incarnation() == self.fence.incarnation;
        if is_same_incarnation && core.injected_bug.has(InjectedBug::NoEpochEntry) {
            self.epoch_entry_position = Some(core.log.end().position);
            self.next_heartbeat = now;
            self.replicate_to_all(core, ctx, effects);
            self.advance(core, ctx, effects);
            return Ok(());
        }
        let ended = self.ended_streams(core);
        let Some(first_hlc) = assign_timestamps(core, ctx, 1 + ended.len(), effects) else {
            return Ok(());
        };
        let entry = epoch_entry(core, first_hlc);
        let position = entry.header().position;
        core.append(ctx, entry, effects)?;
        for (index, (residency, head)) in ended.into_iter().enumerate() {
            let hlc = Hlc(first_hlc.0 + 1 + index as u64);
            let start = self.start_entry(core, residency, Some(&head), hlc);
            core.append(ctx, start, effects)?;
        }
        self.epoch_entry_position = Some(position);
        self.next_heartbeat = now;
        self.replicate_to_all(core, ctx, effects);
        Ok(())
    }

    /// The streams of earlier incarnations, which continue in this one.
    fn ended_streams(&self, core: &ReplicaCore) -> Vec<(ResidencyId, StreamHead)> {
        let ended =
            |(_, head): &(ResidencyId, &StreamHead)| head.incarnation < self.fence.incarnation;
        core.log
            .heads()
            .iter()
            .filter(ended)
            .map(|(residency, head)| (residency, head.clone()))
            .collect()
    }

    /// The *start* entry of a stream in this incarnation. It lists the ended incarnations.
    pub(super) fn start_entry(
        &self,
        core: &ReplicaCore,
        residency: ResidencyId,
        previous: Option<&StreamHead>,
        hlc: Hlc,
    ) -> LogEntry {
        let head = StreamHead {
            ended_incarnations: previous.map_or_else(Vec::new, StreamHead::all_incarnations),
            // An ended stream stays ended, because the new primary may not know that the region is
            // drained.
            drain_state: previous.map_or_else(Default::default, |previous| previous.drain_state),
            ..StreamHead::default()
        };
        let header = next_entry_header(core, EntryKind::Start, residency, Sequence(1), hlc);
        let builder = EntryBuilder::with_extras(header, &head.encode_extras());
        LogEntry::from_builder(header, builder)
    }
}

/// An entry without rows, with which an epoch begins.
pub(super) fn epoch_entry(core: &ReplicaCore, hlc: Hlc) -> LogEntry {
    let header = next_entry_header(core, EntryKind::Epoch, ResidencyId(0), Sequence(0), hlc);
    LogEntry::from_builder(header, EntryBuilder::new(header))
}

/// The header of the next entry in the log. The caller adds the request, its part and the link
/// position.
pub(super) fn next_entry_header(
    core: &ReplicaCore,
    kind: EntryKind,
    residency: ResidencyId,
    sequence: Sequence,
    hlc: Hlc,
) -> EntryHeader {
    let end = core.log.end();
    let fence = core.fence();
    EntryHeader {
        shard: core.me.shard,
        origin: core.me.region,
        kind,
        epoch: fence.epoch,
        previous_epoch: end.epoch,
        position: end.position.next(),
        incarnation: fence.incarnation,
        residency,
        part: RequestPartNumber(0),
        sequence,
        hlc,
        request: RequestId::NONE,
        transport_position: 0,
    }
}

/// Assigns `count` consecutive HLC timestamps to entries or rows of the log, and returns the first
/// one. Returns None if the clock cannot issue them now.
///
/// They exceed all timestamps of the log. One that the clock did not adopt comes from a clock that
/// was far ahead: the log then continues from it, while the clock and all other logs stay right.
pub(super) fn assign_timestamps(
    core: &ReplicaCore,
    ctx: &mut StepContext<'_>,
    count: usize,
    effects: &mut Vec<ReplicaEffect>,
) -> Option<Hlc> {
    let first = next_clock_timestamps(ctx, count, effects)?;
    Some(first.max(Hlc(core.log.hlc().0 + 1)))
}

/// Issues `count` consecutive timestamps of the node's clock, and returns the first one. Returns
/// None if the clock is stopped, or if its bound must be raised first.
pub(super) fn next_clock_timestamps(
    ctx: &mut StepContext<'_>,
    count: usize,
    effects: &mut Vec<ReplicaEffect>,
) -> Option<Hlc> {
    let mut assign = || -> Result<Hlc, NextTimestampError> {
        let first = ctx.clock.next_timestamp(ctx.now.wall_millis)?;
        for _ in 1..count {
            // The wall clock value does not change during a step, so these timestamps are
            // consecutive.
            ctx.clock.next_timestamp(ctx.now.wall_millis)?;
        }
        Ok(first)
    };
    match assign() {
        Ok(first) => Some(first),
        Err(NextTimestampError::BoundTooLow { needed }) => {
            effects.push(ReplicaEffect::RaiseClockBound { above: needed });
            None
        }
        Err(NextTimestampError::Stopped) => None,
    }
}
