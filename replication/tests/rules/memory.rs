//! If members are identified by their process run, entries count once several members have written
//! them, before they are on disk.

use super::harness::{
    ReplicaHarness, acks, configuration, entries, fence, log_position, member_in_run, request_id,
};
use proto::id::{Position, ReplicaId};
use replication::{
    ReplicaEffect, ReplicaRole, ReplicaSetConfig,
    message::{AppendRequest, CompleteRound, ReplicaMessageBody},
};

/// The configuration of these members. Node 1 is the replica under test, in its process run 1.
fn config_of(epoch: u32, primary: u64, in_sync: &[ReplicaId]) -> ReplicaSetConfig {
    ReplicaSetConfig {
        in_sync: in_sync.to_vec(),
        joining: Vec::new(),
        ..configuration(epoch, primary, &[])
    }
}

fn two_members() -> [ReplicaId; 2] {
    [member_in_run(1, 1), member_in_run(2, 1)]
}

fn secondary() -> ReplicaHarness {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(config_of(2, 2, &two_members()));
    harness
}

fn append(harness: &mut ReplicaHarness, to: ReplicaId) -> Vec<ReplicaEffect> {
    let append = AppendRequest {
        member: to,
        session: 0,
        previous: log_position(0, 0),
        entries: entries(2),
        committed: Position(0),
        last_complete_round: CompleteRound::default(),
    };
    harness.receive(2, 2, ReplicaMessageBody::Append(append))
}

#[test]
fn written_entries_are_acknowledged_and_merely_appended_ones_are_not() {
    let mut harness = secondary();
    assert!(acks(&append(&mut harness, member_in_run(1, 1))).is_empty());
    assert_eq!(acks(&harness.complete_writes()), [(2, 0)]);
}

#[test]
fn entries_written_by_two_members_are_committed_before_they_are_on_disk() {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(config_of(2, 1, &two_members()));
    harness.write(2, request_id(1), 1, 1);
    harness.ack(member_in_run(2, 1), 2, 3, 0);
    assert_eq!(harness.committed(), 0, "the primary has not written the entries yet");
    harness.complete_writes();
    assert_eq!(harness.committed(), 3);
}

#[test]
fn single_remaining_member_commits_only_what_is_on_disk() {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(config_of(2, 1, &two_members()));
    harness.ack(member_in_run(2, 1), 2, 1, 0);
    harness.complete_writes();
    assert_eq!(harness.committed(), 1);
    harness.configure(config_of(3, 1, &[member_in_run(1, 1)]));
    harness.write(3, request_id(1), 1, 1);
    harness.complete_writes();
    assert_eq!(harness.committed(), 1, "no other member has the entries");
    harness.complete_syncs();
    assert_eq!(harness.committed(), 4, "the epoch entry, the start entry and the rows");
}

#[test]
fn members_identified_by_disk_commit_only_what_is_on_disk() {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(configuration(2, 1, &[1]));
    harness.complete_writes();
    assert_eq!(harness.committed(), 0);
}

#[test]
fn restarted_process_is_not_a_member_and_answers_nothing() {
    let mut harness = ReplicaHarness::with_tail(entries(2));
    let members = [member_in_run(1, 77), member_in_run(2, 1)];
    let effects = harness.configure(config_of(2, 1, &members));
    assert!(effects.is_empty(), "it does not propose itself as primary");
    assert_eq!(harness.replica.role(), ReplicaRole::Idle);
    assert!(!harness.is_readable());
    assert!(acks(&append(&mut harness, member_in_run(1, 77))).is_empty());
    assert_eq!(harness.replica.fence(), fence(2));
}
