//! Checks whether an entry is the next one of its stream.

use crate::streams::{EndedIncarnation, decode_incarnations};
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

/// Whether `entry` is the next one of its stream after `last`. `ended_here` are the ended
/// incarnations that the applied part of the stream builds on.
pub fn follows(last: StreamPosition, ended_here: &[EndedIncarnation], entry: &LinkEntry) -> bool {
    check_sequence(last, ended_here, entry, BugInjection::NONE) == SequenceCheck::Next
}

/// Compares an entry with the last one that was passed to the primary.
pub(super) fn check_sequence(
    last: StreamPosition,
    ended_here: &[EndedIncarnation],
    entry: &LinkEntry,
    injected_bug: BugInjection,
) -> SequenceCheck {
    let position = entry.stream_position();
    if position <= last {
        return SequenceCheck::Duplicate;
    }
    if is_next(last, ended_here, entry, injected_bug) {
        return SequenceCheck::Next;
    }
    match entry.kind() {
        EntryKind::Skip if injected_bug.has(InjectedBug::SkipEntryIgnored) => SequenceCheck::Next,
        EntryKind::Skip => SequenceCheck::Lost,
        _ if injected_bug.has(InjectedBug::GapIgnored) => SequenceCheck::Next,
        _ => SequenceCheck::Gap,
    }
}

fn is_next(
    last: StreamPosition,
    ended_here: &[EndedIncarnation],
    entry: &LinkEntry,
    injected_bug: BugInjection,
) -> bool {
    let position = entry.stream_position();
    if position.incarnation == last.incarnation {
        return position.sequence == last.sequence.next();
    }
    // Sequences restart, so only an incarnation's first entry states on which entries it builds.
    entry.kind() == EntryKind::Start
        && position.sequence == Sequence(1)
        && (injected_bug.has(InjectedBug::EndedIncarnationsIgnored)
            || builds_on(last, ended_here, entry.ended_incarnations()))
}

/// Whether the applied part of the stream has all entries on which a new incarnation builds.
/// `extras` lists the incarnations that have ended in the origin's log. That log may be empty, or
/// older than the applied incarnation.
///
/// This region must not ask for a copy that it does not need. It refuses a copy that may lack
/// deletions, and the origin gets those back only after this region has applied the entry.
fn builds_on(last: StreamPosition, ended_here: &[EndedIncarnation], extras: &[u8]) -> bool {
    let Ok(ended_at_origin) = decode_incarnations(extras) else {
        return false;
    };
    let applied = EndedIncarnation { incarnation: last.incarnation, last_sequence: last.sequence };
    ended_at_origin.last().is_none_or(|needed| {
        ended_here.iter().chain([&applied]).any(|here| {
            here.incarnation == needed.incarnation && here.last_sequence >= needed.last_sequence
        })
    })
}
