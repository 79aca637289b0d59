//! How a primary opens an epoch, commits and sends entries, and lets peers catch up.

use super::harness::{
    ReplicaHarness, append_requests, appended_headers, configuration, entries, fence, log_position,
    member, message_bodies, padded_row, proposed_in_sync_sets, request_id, write,
};
use proto::{
    entry::{EntryKind, HEADER_BYTES},
    id::{Incarnation, NodeId, Position, ProcessRunId, ReplicaId, StoreId},
};
use replication::{
    ReadLogResponse, RecoveredLog, ReplicaEffect, ReplicaEvent, ReplicaRole,
    limits::MAX_IN_FLIGHT_BYTES,
    message::ReplicaMessageBody,
    write::{PreparedRow, WriteOrder},
};

/// The primary of epoch 2, with inherited entries of epoch 1.
fn primary(tail: u64, in_sync: &[u64]) -> ReplicaHarness {
    let mut harness = ReplicaHarness::with_tail(entries(tail));
    harness.configure(configuration(2, 1, in_sync));
    assert_eq!(harness.replica.role(), ReplicaRole::Primary);
    harness
}

#[test]
fn each_epoch_begins_with_its_own_entry_after_the_inherited_ones() {
    let mut harness = ReplicaHarness::with_tail(entries(3));
    let effects = harness.configure(configuration(2, 1, &[1, 2]));
    let header = appended_headers(&effects)[0];
    assert_eq!((header.kind, header.epoch.0, header.previous_epoch.0), (EntryKind::Epoch, 2, 1));
    assert_eq!(header.position, Position(4));
    // The same primary continues in the next epoch, which also starts with an epoch entry.
    let effects = harness.configure(configuration(3, 1, &[1]));
    assert_eq!(appended_headers(&effects)[0].kind, EntryKind::Epoch);
}

#[test]
fn inherited_entries_are_committed_only_with_the_epoch_entry() {
    let mut harness = primary(3, &[1, 2]);
    harness.complete_syncs();
    harness.ack(member(2), 2, 3, 0);
    assert_eq!(
        harness.committed(),
        0,
        "all members have the inherited entries, but not the epoch entry"
    );
    harness.ack(member(2), 2, 4, 0);
    assert_eq!(harness.committed(), 4);
}

#[test]
fn commits_wait_for_the_primarys_own_disk() {
    let mut harness = primary(0, &[1, 2]);
    harness.ack(member(2), 2, 1, 0);
    assert_eq!(harness.committed(), 0);
    harness.complete_syncs();
    assert_eq!(harness.committed(), 1);
}

#[test]
fn acknowledgements_count_only_from_members_by_disk_and_epoch() {
    let other_disk = ReplicaId { store: StoreId(21), ..member(2) };
    let cases = [
        ("another disk of the node", other_disk, 2),
        ("an earlier epoch", member(2), 1),
        ("a joiner", member(3), 2),
    ];
    for (case, from, epoch) in cases {
        let mut harness = primary(0, &[1, 2]);
        harness.complete_syncs();
        harness.ack(from, epoch, 1, 0);
        assert_eq!(harness.committed(), 0, "{case}");
    }
}

#[test]
fn acknowledgements_of_the_previous_epoch_do_not_count() {
    let mut harness = primary(0, &[1, 2]);
    harness.complete_syncs();
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    harness.ack(member(2), 2, 1, 0);
    harness.configure(configuration(3, 1, &[1, 2, 3]));
    harness.complete_syncs();
    harness.ack(member(2), 3, 4, 0);
    assert_eq!(harness.committed(), 1, "node 3 has not acknowledged in this epoch");
    harness.ack(member(3), 3, 4, 0);
    assert_eq!(harness.committed(), 4);
}

#[test]
fn restarted_primary_proposes_a_new_epoch_even_if_it_is_the_only_member() {
    let mut harness = ReplicaHarness::with_tail(entries(1));
    let mut old = configuration(2, 1, &[1]);
    old.primary.process_run = ProcessRunId(0);
    let effects = harness.configure(old.clone());
    assert_eq!(harness.replica.role(), ReplicaRole::Idle);
    let [ReplicaEffect::Propose(proposal)] = &effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!(proposal.expected, old.fence);
    assert_eq!(proposal.primary.process_run, ProcessRunId(1));
    assert!(appended_headers(&harness.write(2, request_id(1), 1, 1)).is_empty());
    assert_eq!(harness.committed(), 0, "its uncommitted entries stay uncommitted");
}

#[test]
fn replica_with_a_wiped_disk_does_not_propose_itself() {
    let mut harness = ReplicaHarness::open(RecoveredLog::default());
    let mut old = configuration(2, 1, &[1]);
    old.primary.process_run = ProcessRunId(0);
    old.in_sync[0].store = StoreId(9);
    assert!(harness.configure(old).is_empty());
}

#[test]
fn entries_are_sent_when_they_are_appended_and_the_commit_point_follows() {
    let mut harness = primary(0, &[1, 2]);
    let effects = harness.write(2, request_id(1), 1, 1);
    assert!(!append_requests(&effects, 2).is_empty(), "before the primary's own sync");
    harness.complete_syncs();
    let effects = harness.ack(member(2), 2, 3, 0);
    let requests = append_requests(&effects, 2);
    assert_eq!(requests.last().unwrap().committed, Position(3));
}

#[test]
fn lagging_peer_receives_committed_and_uncommitted_entries() {
    let mut harness = primary(2, &[1]);
    harness.complete_syncs();
    assert_eq!(harness.committed(), 3);
    harness.write(2, request_id(1), 1, 1);
    let effects = harness.mismatch(2, 2, 0, 2);
    let [ReplicaEffect::ReadLog { peer, from, .. }] = effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!((peer, from), (member(2), Position(2)));
    let response = ReadLogResponse::Entries(entries(3)[1..].to_vec());
    let effects = harness.step(ReplicaEvent::LogRead { peer, from, response });
    let requests = append_requests(&effects, 2);
    assert_eq!(requests[0].previous, log_position(1, 1));
    let positions: Vec<_> = requests
        .iter()
        .flat_map(|append| &append.entries)
        .map(|entry| entry.header().position.0)
        .collect();
    assert_eq!(positions, [2, 3, 4, 5], "two entries from the log, then the uncommitted ones");
}

#[test]
fn lagging_peer_that_lost_all_entries_in_flight_receives_them_again() {
    let mut harness = primary(0, &[1]);
    harness.complete_syncs();
    let mut log = Vec::new();
    for number in 0..40 {
        let mut large = write(2, request_id(number), 1, 1);
        large.rows[0].records = [padded_row(MAX_IN_FLIGHT_BYTES / 32)].into_iter().collect();
        for effect in harness.step(ReplicaEvent::Write(large)) {
            if let ReplicaEffect::Append { entry, .. } = effect {
                log.push(entry);
            }
        }
        harness.complete_syncs();
    }
    // The peer was frozen, and a full queue has dropped all of that. Commits did not wait for it.
    assert!(harness.budget.in_flight_bytes(NodeId(2)) >= MAX_IN_FLIGHT_BYTES);
    assert_eq!(harness.replica.committed(), log.last().unwrap().log_position());

    let effects = harness.advance_time(250);
    let heartbeats = append_requests(&effects, 2);
    let previous = heartbeats.first().expect("the peer can notice the gap").previous;
    assert!(log.iter().any(|entry| entry.log_position() == previous));
    let effects = harness.mismatch(2, 2, 0, 1);
    assert!(
        matches!(effects[..], [ReplicaEffect::ReadLog { from: Position(1), .. }]),
        "{effects:?}"
    );
}

#[test]
fn response_to_an_earlier_read_of_the_log_is_ignored() {
    let mut harness = primary(2, &[1]);
    harness.complete_syncs();
    harness.mismatch(2, 2, 0, 1);
    // Before the log is read, the connection breaks, and the peer asks for later entries.
    harness.step(ReplicaEvent::PeerDown(NodeId(2)));
    harness.step(ReplicaEvent::PeerUp(NodeId(2)));
    let effects = harness.mismatch(2, 2, 0, 2);
    assert!(
        matches!(effects[..], [ReplicaEffect::ReadLog { from: Position(2), .. }]),
        "{effects:?}"
    );
    let mut read = |from, response| {
        harness.step(ReplicaEvent::LogRead { peer: member(2), from: Position(from), response })
    };
    assert_eq!(read(1, ReadLogResponse::Compacted), [], "the peer needs no snapshot");
    let effects = read(2, ReadLogResponse::Entries(entries(3)[1..].to_vec()));
    assert_eq!(append_requests(&effects, 2)[0].entries.len(), 2);
}

/// `node` requests entries that the log no longer contains.
fn request_compacted_entries(
    harness: &mut ReplicaHarness,
    node: u64,
    epoch: u32,
) -> Vec<ReplicaEffect> {
    let effects = harness.mismatch(node, epoch, 0, 1);
    assert!(matches!(effects[..], [ReplicaEffect::ReadLog { .. }]), "{effects:?}");
    harness.step(ReplicaEvent::LogRead {
        peer: member(node),
        from: Position(1),
        response: ReadLogResponse::Compacted,
    })
}

#[test]
fn joining_replica_that_needs_compacted_entries_gets_a_snapshot_under_a_new_session() {
    let mut harness = primary(2, &[1]);
    harness.complete_syncs();
    let effects = request_compacted_entries(&mut harness, 2, 2);
    let expected = ReplicaEffect::StartSnapshot {
        to: member(2),
        process_run: ProcessRunId(1),
        fence: fence(2),
        session: 1,
    };
    assert_eq!(effects, [expected]);
    // Acknowledgements under the previous session do not count.
    harness.ack(member(2), 2, 3, 9);
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    assert_eq!(harness.committed(), 5, "commits do not require it");
}

#[test]
fn in_sync_member_that_needs_compacted_entries_is_removed_and_gets_no_snapshot() {
    let mut harness = primary(2, &[1]);
    harness.complete_syncs();
    harness.configure(configuration(3, 1, &[1, 2]));
    let effects = request_compacted_entries(&mut harness, 2, 3);
    assert_eq!(proposed_in_sync_sets(&effects), [[1]]);
    assert_eq!(effects.len(), 1);
}

#[test]
fn bytes_in_flight_to_one_peer_are_limited() {
    let mut harness = primary(0, &[1, 2]);
    let mut sent = 0;
    for number in 0..24 {
        let mut write = write(2, request_id(number), 0, 1);
        for _ in 0..3 {
            write.rows.push(PreparedRow {
                records: [padded_row(250 << 10)].into_iter().collect(),
                order: WriteOrder::EventTime,
            });
        }
        let effects = harness.step(ReplicaEvent::Write(write));
        sent += append_requests(&effects, 2)
            .iter()
            .flat_map(|append| &append.entries)
            .map(|entry| entry.bytes().len())
            .sum::<usize>();
    }
    let limit = MAX_IN_FLIGHT_BYTES;
    assert!((limit..limit + (2 << 20)).contains(&sent), "{sent}");
    let epoch_entry_bytes = HEADER_BYTES;
    assert_eq!(harness.budget.in_flight_bytes(NodeId(2)), epoch_entry_bytes + sent);
    let effects = harness.ack(member(2), 2, 10, 0);
    assert!(!append_requests(&effects, 2).is_empty(), "the acknowledgement frees capacity");
}

#[test]
fn new_incarnation_restarts_streams_and_lists_the_retained_entries() {
    let mut harness = primary(0, &[1]);
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    let mut next = configuration(3, 1, &[1]);
    next.fence.incarnation = Incarnation(2);
    let effects = harness.configure(next);
    let kinds: Vec<_> = appended_headers(&effects)
        .iter()
        .map(|header| (header.kind, header.incarnation.0, header.sequence.0))
        .collect();
    assert_eq!(kinds, [(EntryKind::Epoch, 2, 0), (EntryKind::Start, 2, 1)]);
    harness.complete_syncs();
    let head = harness.replica.head(super::harness::RESIDENCY).unwrap();
    assert_eq!(head.ended_incarnations[0].incarnation, Incarnation(1));
    assert_eq!(head.ended_incarnations[0].last_sequence.0, 2);
}

#[test]
fn damaged_replica_appends_nothing_as_primary() {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.step(ReplicaEvent::StoreDamaged);
    let effects = harness.configure(configuration(2, 1, &[1, 2]));
    assert!(appended_headers(&effects).is_empty());
    assert!(appended_headers(&harness.advance_time(2_000)).is_empty());
    let refused = harness.write(2, request_id(1), 1, 1);
    assert!(matches!(refused[..], [ReplicaEffect::Reply { .. }]));
}

#[test]
fn damaged_primary_commits_nothing_and_sends_no_messages() {
    let mut harness = primary(0, &[1, 2]);
    harness.write(2, request_id(1), 1, 1);
    harness.step(ReplicaEvent::StoreDamaged);
    harness.complete_syncs();
    harness.ack(member(2), 2, 3, 0);
    assert_eq!(harness.committed(), 0);
    assert!(harness.advance_time(500).is_empty());
    let effects = harness.write(2, request_id(2), 1, 2);
    assert!(matches!(effects[..], [ReplicaEffect::Reply { .. }]));
    assert!(harness.replica.is_damaged() && !harness.is_readable());
}

#[test]
fn peer_with_a_lost_reconnect_event_receives_entries_once_it_responds() {
    let mut harness = primary(0, &[1, 2]);
    harness.complete_syncs();
    harness.ack(member(2), 2, 1, 0);
    harness.step(ReplicaEvent::PeerDown(NodeId(2)));
    let effects = harness.write(2, request_id(1), 1, 1);
    assert!(append_requests(&effects, 2).is_empty(), "its connection is down");
    // The event for the new connection is lost. Each heartbeat probes the peer.
    let probes = harness.advance_time(300);
    let probes = append_requests(&probes, 2);
    assert!(probes.iter().any(|append| append.entries.is_empty()));
    harness.mismatch(2, 2, 0, 2);
    harness.ack(member(2), 2, 3, 0);
    harness.step(ReplicaEvent::PeerDown(NodeId(2)));
    harness.advance_time(300);
    harness.ack(member(2), 2, 3, 1);
    let effects = harness.write(2, request_id(2), 1, 2);
    assert_eq!(append_requests(&effects, 2).len(), 1);
}

#[test]
fn no_close_round_is_sent_to_a_joining_replica_before_its_snapshot() {
    let mut harness = primary(0, &[1]);
    harness.complete_syncs();
    harness.mismatch(2, 2, 0, 0);
    let effects = harness.advance_time(600);
    let count_rounds = |node| {
        message_bodies(&effects, node)
            .into_iter()
            .filter(|body| matches!(body, ReplicaMessageBody::RequestClosePromise { .. }))
            .count()
    };
    assert_eq!(count_rounds(2), 0);
    assert!(count_rounds(3) > 0, "the other joining replica does not wait for a snapshot");
    harness.step(ReplicaEvent::SnapshotEnded { peer: member(2) });
    let effects = harness.advance_time(600);
    let is_new_session = |body: &&ReplicaMessageBody| {
        matches!(body, ReplicaMessageBody::RequestClosePromise { session: 1, .. })
    };
    assert!(message_bodies(&effects, 2).iter().any(is_new_session));
}
