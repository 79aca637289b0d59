//! How a secondary appends, truncates, acknowledges and commits entries.

use super::harness::{
    ReplicaHarness, acks, appended_headers, configuration, entries, entry, log_position,
    message_bodies,
};
use proto::id::Position;
use replication::{
    IgnoreReason, InvariantViolation, LogWriteId, ReplicaEffect, ReplicaEvent, ReplicaRole,
    message::{CompleteRound, ReplicaMessageBody},
};

/// A secondary in epoch 2, whose primary is node 2, with uncommitted entries of epoch 1.
fn secondary(tail: u64) -> ReplicaHarness {
    let mut harness = ReplicaHarness::with_tail(entries(tail));
    harness.configure(configuration(2, 2, &[1, 2]));
    assert_eq!(harness.replica.role(), ReplicaRole::Secondary);
    harness
}

#[test]
fn append_of_an_older_epoch_is_answered_with_the_configuration() {
    let mut harness = secondary(0);
    let effects = harness.append(1, log_position(0, 0), entries(1), 0);
    assert!(appended_headers(&effects).is_empty());
    assert!(matches!(message_bodies(&effects, 2)[..], [ReplicaMessageBody::Configuration(_)]));
}

#[test]
fn append_of_a_newer_epoch_is_refused_until_its_configuration_arrives() {
    let mut harness = secondary(0);
    let effects = harness.append(3, log_position(0, 0), entries(1), 0);
    assert!(appended_headers(&effects).is_empty());
    assert!(matches!(message_bodies(&effects, 2)[..], [ReplicaMessageBody::RequestConfiguration]));
    let newer = ReplicaMessageBody::Configuration(configuration(3, 2, &[1, 2]));
    harness.receive(2, 3, newer);
    assert_eq!(appended_headers(&harness.append(3, log_position(0, 0), entries(1), 0)).len(), 1);
}

#[test]
fn append_after_a_gap_is_answered_with_the_position_to_resume_from() {
    let mut harness = secondary(2);
    let effects = harness.append(2, log_position(1, 5), vec![entry(6, 2, 1)], 0);
    let [ReplicaMessageBody::Mismatch(mismatch)] = message_bodies(&effects, 2)[..] else {
        panic!("{effects:?}");
    };
    // Its two uncommitted entries have not been compared with the primary's log, so they do not
    // count.
    assert_eq!(mismatch.resume_from, Position(1));
}

#[test]
fn uncommitted_entries_are_truncated_where_they_differ_from_the_primarys() {
    let mut harness = secondary(3);
    let effects = harness.append(2, log_position(1, 1), vec![entry(2, 1, 1), entry(3, 2, 1)], 0);
    let after = Position(2);
    let expected = ReplicaEffect::Truncate { write_id: LogWriteId(1), after };
    assert_eq!(effects[0], expected);
    assert_eq!(appended_headers(&effects).len(), 1);
    assert_eq!(harness.replica.log_end(), log_position(2, 3));
}

#[test]
fn uncompared_entries_of_a_longer_log_are_not_acknowledged() {
    let mut harness = secondary(9);
    let effects = harness.append(2, log_position(1, 8), Vec::new(), 0);
    assert_eq!(acks(&effects), [(8, 0)], "entry 9 was not compared");
}

#[test]
fn secondary_stops_instead_of_truncating_committed_entries() {
    let mut harness = secondary(3);
    harness.append(2, log_position(1, 3), Vec::new(), 3);
    assert_eq!(harness.committed(), 3);
    harness.append(2, log_position(1, 3), vec![entry(4, 2, 1)], 3);
    // A second entry for the same position and epoch, but with another previous epoch. This
    // violates an invariant.
    let effects = harness.append(2, log_position(1, 3), vec![entry(4, 3, 1)], 3);
    let position = Position(4);
    assert_eq!(effects, [ReplicaEffect::Stop(InvariantViolation::ConflictingEntry { position })]);
    assert_eq!(harness.replica.role(), ReplicaRole::Stopped);
    assert!(!harness.is_readable());
    assert!(harness.step(ReplicaEvent::Tick).is_empty(), "a stopped replica does nothing");
}

#[test]
fn only_durable_entries_are_acknowledged() {
    let mut harness = secondary(0);
    let effects = harness.append(2, log_position(0, 0), entries(2), 0);
    assert!(acks(&effects).is_empty(), "the entries are only appended");
    let through = LogWriteId(1);
    assert_eq!(acks(&harness.step(ReplicaEvent::Durable { through })), [(1, 0)]);
    assert_eq!(acks(&harness.complete_syncs()), [(2, 0)]);
}

#[test]
fn sync_of_a_truncated_entry_does_not_count_for_its_replacement() {
    let mut harness = secondary(0);
    harness.append(2, log_position(0, 0), entries(1), 0);
    harness.configure(configuration(3, 3, &[1, 2, 3]));
    let append = vec![entry(1, 3, 0)];
    let message = replication::message::AppendRequest {
        member: super::harness::member(1),
        session: 0,
        previous: log_position(0, 0),
        entries: append,
        committed: Position(0),
        last_complete_round: CompleteRound::default(),
    };
    harness.receive(3, 3, ReplicaMessageBody::Append(message));
    // The report of the first entry's sync arrives late. It covers write 1; write 2 is the
    // truncation, and write 3 the new entry.
    let late = harness.step(ReplicaEvent::Durable { through: LogWriteId(1) });
    assert!(acks(&late).is_empty());
    assert_eq!(acks(&harness.step(ReplicaEvent::Durable { through: LogWriteId(3) })), [(1, 0)]);
}

#[test]
fn entries_are_applied_once_the_primary_committed_them_and_they_are_durable_here() {
    let mut harness = secondary(0);
    harness.append(2, log_position(0, 0), entries(3), 2);
    assert_eq!(
        harness.committed(),
        0,
        "the primary committed two entries, but none is durable here"
    );
    harness.complete_syncs();
    assert_eq!(harness.committed(), 2, "entry 3 is not committed");
}

#[test]
fn repeated_or_reordered_append_changes_nothing() {
    let mut harness = secondary(0);
    harness.append(2, log_position(0, 0), entries(3), 0);
    harness.complete_syncs();
    let effects = harness.append(2, log_position(0, 0), entries(1), 0);
    assert!(appended_headers(&effects).is_empty());
    assert_eq!(acks(&effects), [(3, 0)], "later entries remain");
}

#[test]
fn entries_for_an_earlier_disk_of_the_node_are_refused() {
    let mut harness = secondary(0);
    let mut other = super::harness::member(1);
    other.store.0 += 1;
    let append = replication::message::AppendRequest {
        member: other,
        session: 7,
        previous: log_position(0, 0),
        entries: entries(1),
        committed: Position(0),
        last_complete_round: CompleteRound::default(),
    };
    assert_eq!(
        harness.receive(2, 2, ReplicaMessageBody::Append(append)),
        [ReplicaEffect::MessageIgnored(IgnoreReason::OtherReceiver)]
    );
    assert_eq!(appended_headers(&harness.append(2, log_position(0, 0), entries(1), 0)).len(), 1);
}

#[test]
fn replica_with_corrupt_rows_counts_as_damaged_if_another_member_has_them() {
    let mut harness = ReplicaHarness::with_tail(entries(1));
    harness.configure(configuration(2, 2, &[1, 2]));
    harness.step(ReplicaEvent::RowsDamaged);
    assert!(harness.replica.is_damaged());

    let mut last = ReplicaHarness::with_tail(entries(1));
    last.configure(configuration(2, 1, &[1]));
    last.step(ReplicaEvent::RowsDamaged);
    assert!(!last.replica.is_damaged(), "no other member has the remaining rows");
}

#[test]
fn damaged_secondary_sends_no_messages_and_answers_no_lookups() {
    let mut harness = secondary(2);
    harness.step(ReplicaEvent::StoreDamaged);
    assert!(!harness.is_readable());
    assert_eq!(
        harness.append(2, log_position(1, 2), Vec::new(), 2),
        [ReplicaEffect::MessageIgnored(IgnoreReason::UnusableLog)]
    );
    assert_eq!(harness.committed(), 0);
}

#[test]
fn commit_point_advances_only_through_compared_entries() {
    let mut harness = secondary(9);
    let one = entries(1);
    harness.append(2, log_position(0, 0), one, 5);
    assert_eq!(harness.committed(), 1, "entries 2 to 5 may differ from the primary's");
    harness.append(2, log_position(1, 4), Vec::new(), 5);
    assert_eq!(harness.committed(), 4);
}

#[test]
fn replica_that_left_the_configuration_is_not_readable() {
    let mut harness = secondary(0);
    assert!(!harness.is_readable(), "its volume may be older than the shard");
    harness.complete_close_round(2, log_position(0, 0));
    assert!(harness.is_readable() && harness.replica.is_validated());
    let mut without_it = configuration(3, 2, &[2, 3]);
    without_it.joining.clear();
    harness.configure(without_it);
    assert_eq!(harness.replica.role(), ReplicaRole::Idle);
    assert!(!harness.is_readable(), "it receives no more entries");

    harness.configure(configuration(4, 2, &[2, 3]));
    assert_eq!(harness.replica.role(), ReplicaRole::Joining);
    assert!(!harness.is_readable(), "it lacks writes that were acknowledged in the meantime");
}

#[test]
fn restarted_replica_is_readable_once_earlier_writes_are_committed_again() {
    let mut harness = ReplicaHarness::with_tail(entries(2));
    let mut previous_run = configuration(2, 1, &[1]);
    previous_run.primary.process_run.0 += 1;
    harness.configure(previous_run);
    assert_eq!(harness.replica.role(), ReplicaRole::Idle);
    assert!(!harness.is_readable(), "lookups would not see entries 1 and 2");

    harness.configure(configuration(3, 1, &[1]));
    assert_eq!(harness.replica.role(), ReplicaRole::Primary);
    assert_eq!(harness.committed(), 0);
    assert!(!harness.is_readable(), "the first entry of its epoch is not committed");

    harness.complete_syncs();
    assert_eq!(harness.committed(), 3);
    assert!(harness.is_readable(), "everything acknowledged before its epoch is committed");
}

#[test]
fn restarted_replica_without_a_quorum_stays_unreadable() {
    let mut harness = ReplicaHarness::with_tail(entries(1));
    let mut previous_run = configuration(2, 1, &[1]);
    previous_run.primary.process_run.0 += 1;
    harness.configure(previous_run);
    harness.advance_time(60_000);
    assert_eq!(harness.replica.role(), ReplicaRole::Idle);
    assert!(!harness.is_readable(), "lookups would not see entry 1");
}
