//! Checks whether an entry is the next one of its stream.

use crate::streams::decode_incarnations;
use proto::{
    entry::EntryKind,
    id::Sequence,
    injected_bug::{BugInjection, InjectedBug},
    link::LinkEntry,
    token::StreamPosition,
};

/// How an entry relates to the applied part of its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SequenceCheck {
    /// The entry is already applied, or belongs to an incarnation that ended.
    Duplicate,
    /// The entry is the next one.
    Next,
    /// An entry before it has not arrived.
    Gap,
    /// An entry before it will never arrive, because the origin skipped it.
    Lost,
}

/// Whether `entry` is the next one of its stream after `last`.
pub fn follows(last: StreamPosition, entry: &LinkEntry) -> bool {
    check_sequence(last, entry, BugInjection::NONE) == SequenceCheck::Next
}

/// Compares an entry with the last one that was passed to the primary.
pub(super) fn check_sequence(
    last: StreamPosition,
    entry: &LinkEntry,
    injected_bug: BugInjection,
) -> SequenceCheck {
    let position = entry.stream_position();
    if position <= last {
        return SequenceCheck::Duplicate;
    }
    if is_next(last, entry, injected_bug) {
        return SequenceCheck::Next;
    }
    match entry.kind() {
        EntryKind::Skip if injected_bug.has(InjectedBug::SkipEntryIgnored) => SequenceCheck::Next,
        EntryKind::Skip => SequenceCheck::Lost,
        _ if injected_bug.has(InjectedBug::GapIgnored) => SequenceCheck::Next,
        _ => SequenceCheck::Gap,
    }
}

fn is_next(last: StreamPosition, entry: &LinkEntry, injected_bug: BugInjection) -> bool {
    let position = entry.stream_position();
    if position.incarnation == last.incarnation {
        return position.sequence == last.sequence.next();
    }
    // Sequences restart, so only an incarnation's first entry states on which entries it builds.
    entry.kind() == EntryKind::Start
        && position.sequence == Sequence(1)
        && (injected_bug.has(InjectedBug::EndedIncarnationsIgnored)
            || builds_on(last, entry.ended_incarnations()))
}

/// Whether the applied part of the stream has all entries on which a new incarnation builds.
/// `extras` lists the ended incarnations. If the last of them is not the applied one, this region
/// has missed an incarnation.
fn builds_on(last: StreamPosition, extras: &[u8]) -> bool {
    match decode_incarnations(extras) {
        Ok(incarnations) => match incarnations.last() {
            // The origin has lost its whole log. Waiting for a copy from it could take for ever, because it
            // gets its rows back only after this region has applied the entry.
            None => true,
            Some(incarnation) => {
                incarnation.incarnation == last.incarnation
                    && incarnation.last_sequence <= last.sequence
            }
        },
        Err(_) => false,
    }
}
