//! A drained region ends its streams, and resumes them when it accepts writes again.

use super::harness::{
    RESIDENCY, ReplicaHarness, appended_headers, configuration, entry, replies, request_id, write,
};
use proto::{
    entry::EntryKind::{self, End, Epoch, Resume, Rows, Start},
    id::{ResidencyId, Revision},
};
use replication::{
    LogEntry, ReplicaEffect, ReplicaEvent,
    streams::DrainState,
    write::{ShardWriteError, WriteOutcome},
};

const OTHER_RESIDENCY: ResidencyId = ResidencyId(2);

fn primary() -> ReplicaHarness {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(configuration(2, 1, &[1]));
    harness.complete_syncs();
    harness
}

fn change_drain_state(
    harness: &mut ReplicaHarness,
    revision: u64,
    is_ended: bool,
) -> Vec<ReplicaEffect> {
    let drain_state = DrainState { revision: Revision(revision), is_ended };
    let effects = harness.step(ReplicaEvent::DrainStateChanged(drain_state, RESIDENCY));
    harness.complete_syncs();
    effects
}

fn kinds(effects: &[ReplicaEffect]) -> Vec<(EntryKind, ResidencyId)> {
    appended_headers(effects).into_iter().map(|header| (header.kind, header.residency)).collect()
}

fn is_refused(effects: &[ReplicaEffect]) -> bool {
    matches!(
        replies(effects)[..],
        [(_, WriteOutcome::Refused { error: ShardWriteError::RegionDrained, .. })]
    )
}

fn entries(effects: &[ReplicaEffect]) -> Vec<LogEntry> {
    let to_entry = |effect: &ReplicaEffect| match effect {
        ReplicaEffect::Append { entry, .. } => Some(entry.clone()),
        _ => None,
    };
    effects.iter().filter_map(to_entry).collect()
}

#[test]
fn all_streams_end_and_writes_are_refused_until_they_resume() {
    let mut harness = primary();
    let mut first = write(2, request_id(1), 1, 1);
    first.residency = OTHER_RESIDENCY;
    harness.step(ReplicaEvent::Write(first.clone()));
    harness.complete_syncs();
    let effects = change_drain_state(&mut harness, 5, true);
    let expected = [(End, OTHER_RESIDENCY), (Start, RESIDENCY), (End, RESIDENCY)];
    assert_eq!(kinds(&effects), expected);
    assert!(is_refused(&harness.write(2, request_id(2), 1, 2)));
    let mut new_stream = write(2, request_id(3), 1, 3);
    new_stream.residency = ResidencyId(9);
    assert!(is_refused(&harness.step(ReplicaEvent::Write(new_stream))));
    // A repeat of an earlier write still gets its receipt.
    let repeat = harness.step(ReplicaEvent::Write(first));
    assert!(matches!(replies(&repeat)[..], [(1, WriteOutcome::Written { .. })]));
    assert!(change_drain_state(&mut harness, 5, true).is_empty(), "the end is recorded once");
    let resumed = change_drain_state(&mut harness, 7, false);
    assert_eq!(kinds(&resumed), [(Resume, RESIDENCY), (Resume, OTHER_RESIDENCY)]);
    assert_eq!(kinds(&harness.write(2, request_id(2), 1, 4)), [(Rows, RESIDENCY)]);
}

#[test]
fn next_primary_also_refuses_writes_and_ignores_older_revisions() {
    let mut tail = vec![entry(1, 2, 0)];
    let mut previous = primary();
    tail.extend(entries(&previous.write(2, request_id(1), 1, 1)));
    previous.complete_syncs();
    tail.extend(entries(&change_drain_state(&mut previous, 5, true)));
    let mut successor = ReplicaHarness::with_tail(tail);
    successor.configure(configuration(3, 1, &[1]));
    successor.complete_syncs();
    assert!(is_refused(&successor.write(3, request_id(2), 1, 2)));
    assert!(change_drain_state(&mut successor, 4, false).is_empty());
    assert!(is_refused(&successor.write(3, request_id(2), 1, 2)));
    let resumed = change_drain_state(&mut successor, 6, false);
    assert_eq!(kinds(&resumed), [(Resume, RESIDENCY)]);
    assert!(change_drain_state(&mut successor, 5, true).is_empty());
    assert_eq!(kinds(&successor.write(3, request_id(2), 1, 2)), [(Rows, RESIDENCY)]);
}

#[test]
fn outdated_end_does_not_end_a_stream_that_started_after_the_resume() {
    let mut harness = primary();
    change_drain_state(&mut harness, 5, true);
    change_drain_state(&mut harness, 6, false);
    let mut new_stream = write(2, request_id(1), 1, 1);
    new_stream.residency = OTHER_RESIDENCY;
    let started = harness.step(ReplicaEvent::Write(new_stream));
    assert_eq!(kinds(&started), [(Start, OTHER_RESIDENCY), (Rows, OTHER_RESIDENCY)]);
    harness.complete_syncs();
    assert!(change_drain_state(&mut harness, 5, true).is_empty());
}

#[test]
fn streams_stay_ended_in_a_new_incarnation() {
    let mut previous = primary();
    previous.write(2, request_id(1), 1, 1);
    previous.complete_syncs();
    change_drain_state(&mut previous, 5, true);
    let mut next = configuration(3, 1, &[1]);
    next.fence.incarnation.0 += 1;
    let effects = previous.configure(next);
    assert_eq!(kinds(&effects), [(Epoch, ResidencyId(0)), (Start, RESIDENCY)]);
    previous.complete_syncs();
    let mut late = write(3, request_id(2), 1, 2);
    late.fence.incarnation.0 += 1;
    assert!(is_refused(&previous.step(ReplicaEvent::Write(late))));
}

#[test]
fn region_that_was_never_drained_logs_no_drain_state() {
    let mut harness = primary();
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    assert!(change_drain_state(&mut harness, 3, false).is_empty());
}
