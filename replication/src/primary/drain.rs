//! Ends a shard's own streams when its region is drained, and resumes them when the region accepts
//! writes again.
//!
//! Both are entries of the shard's log, so they bind every later primary, even one that has not
//! received the registry change. They contain the registry revision that caused them, so a node
//! with an older registry cannot revert them.

use super::{
    Primary,
    open::{assign_timestamps, next_entry_header},
};
use crate::{
    context::StepContext,
    effect::{InvariantViolation, ReplicaEffect},
    entry::LogEntry,
    replica_core::ReplicaCore,
    streams::{DrainState, StreamHead},
};
use proto::{
    entry::{EntryBuilder, EntryKind},
    hlc::Hlc,
    id::{ResidencyId, Sequence},
    injected_bug::InjectedBug,
};

impl Primary {
    /// Appends an *end* or *resume* entry to each stream whose drain state is outdated. Earlier
    /// writes precede it in the log, so they are committed first.
    pub(super) fn change_drain_state(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        drain_state: DrainState,
        initial_residency: ResidencyId,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        if core.damaged || !self.is_epoch_committed(core) {
            return Ok(());
        }
        let changed = streams_to_change(core, drain_state, initial_residency);
        if changed.is_empty() {
            return Ok(());
        }
        // A stream that has not started needs one more timestamp.
        let Some(mut hlc) = assign_timestamps(core, ctx, 2 * changed.len(), effects) else {
            return Ok(());
        };
        for (residency, mut head) in changed {
            if head.sequence == Sequence(0) {
                let start = self.start_entry(core, residency, None, hlc);
                core.append(ctx, start, effects)?;
                head.sequence = Sequence(1);
            }
            let last = Hlc(hlc.0 + 1);
            let entry = drain_state_entry(core, residency, &head, drain_state, last);
            core.append(ctx, entry, effects)?;
            hlc = Hlc(last.0 + 1);
        }
        self.replicate_to_all(core, ctx, effects);
        Ok(())
    }
}

/// The streams whose recorded drain state is older. A stream that accepts writes and was never
/// drained needs no entry. Nothing changes if any stream has a newer state: streams that started
/// after it have none of their own.
fn streams_to_change(
    core: &ReplicaCore,
    drain_state: DrainState,
    initial_residency: ResidencyId,
) -> Vec<(ResidencyId, StreamHead)> {
    let heads = core.log.heads();
    let accepts_older = core.injected_bug.has(InjectedBug::StaleDrainStateCounts);
    if drain_state.revision < heads.drain_state().revision && !accepts_older {
        return Vec::new();
    }
    let needs_change = |head: &StreamHead| {
        let never_ended = head.drain_state == DrainState::default() && !drain_state.is_ended;
        let is_later = head.drain_state.revision < drain_state.revision;
        !never_ended && (is_later || accepts_older && head.drain_state != drain_state)
    };
    let mut changed: Vec<_> = heads
        .iter()
        .filter(|(_, head)| needs_change(head))
        .map(|(residency, head)| (residency, head.clone()))
        .collect();
    if heads.get(initial_residency).is_none() && drain_state.is_ended {
        changed.push((initial_residency, StreamHead::default()));
    }
    changed
}

fn drain_state_entry(
    core: &ReplicaCore,
    residency: ResidencyId,
    head: &StreamHead,
    drain_state: DrainState,
    hlc: Hlc,
) -> LogEntry {
    let kind = if drain_state.is_ended { EntryKind::End } else { EntryKind::Resume };
    let header = next_entry_header(core, kind, residency, head.sequence.next(), hlc);
    let extras = StreamHead { drain_state, ..head.clone() }.encode_extras();
    LogEntry::from_builder(header, EntryBuilder::with_extras(header, &extras))
}
