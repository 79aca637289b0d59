//! Joining from a snapshot: when a replica may drop its log, and when lookups may read its rows.

use super::harness::{
    ReplicaHarness, WALL_MILLIS, acks, appended_headers, close_round, complete_round,
    configuration, entries, entry, fence, log_position, member, message_bodies,
};
use proto::{
    hlc::Hlc,
    id::{Incarnation, Position, ProcessRunId},
};
use replication::{
    FencingToken, IgnoreReason, MonotonicMicros, ReplicaEffect, ReplicaEvent, ReplicaRole,
    ShardCheckpoint,
    message::{AppendRequest, ClockEcho, CompleteRound, ReplicaMessageBody},
};

/// A joining replica of epoch 2, whose primary is node 2.
fn joiner(tail: u64) -> ReplicaHarness {
    let mut harness = ReplicaHarness::with_tail(entries(tail));
    harness.configure(configuration(2, 2, &[2]));
    assert_eq!(harness.replica.role(), ReplicaRole::Joining);
    harness
}

fn snapshot_begun(fence: FencingToken, process_run: u64, session: u32) -> ReplicaEvent {
    let process_run = ProcessRunId(process_run);
    ReplicaEvent::SnapshotBegun { fence, process_run, session }
}

fn append(session: u32) -> ReplicaMessageBody {
    ReplicaMessageBody::Append(AppendRequest {
        member: member(1),
        session,
        previous: log_position(0, 0),
        entries: entries(2),
        committed: Position(0),
        last_complete_round: CompleteRound::default(),
    })
}

fn drops_its_log(effects: &[ReplicaEffect]) -> bool {
    matches!(effects, [ReplicaEffect::Reset { .. }])
}

#[test]
fn read_replica_differs_from_a_joining_replica_and_may_become_one() {
    let mut config = configuration(2, 2, &[2]);
    config.read_replicas = std::mem::take(&mut config.joining);
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(config.clone());
    assert_eq!(harness.replica.role(), ReplicaRole::ReadReplica);
    assert!(!harness.is_readable(), "it has not caught up yet");
    std::mem::swap(&mut config.read_replicas, &mut config.joining);
    config.revision.0 += 1;
    harness.configure(config);
    assert_eq!(harness.replica.role(), ReplicaRole::Joining);
}

#[test]
fn log_is_dropped_only_for_the_process_run_and_session_that_the_primary_opened() {
    let cases = [
        ("for this process run and a new session", snapshot_begun(fence(2), 1, 1), true),
        ("for an earlier process run", snapshot_begun(fence(2), 0, 1), false),
        ("of an earlier epoch", snapshot_begun(fence(1), 1, 1), false),
        ("of an old session", snapshot_begun(fence(2), 1, 0), false),
    ];
    for (case, event, expected) in cases {
        let mut harness = joiner(2);
        assert_eq!(drops_its_log(&harness.step(event)), expected, "{case}");
    }
}

#[test]
fn snapshot_is_refused_after_an_acknowledgement_under_its_session() {
    let mut harness = joiner(0);
    harness.receive(2, 2, append(1));
    assert_eq!(acks(&harness.complete_syncs()), [(2, 0)]);
    assert!(harness.step(snapshot_begun(fence(2), 1, 1)).is_empty());
    assert!(drops_its_log(&harness.step(snapshot_begun(fence(2), 1, 2))));
}

#[test]
fn in_sync_replica_never_drops_its_log() {
    let mut harness = ReplicaHarness::with_tail(entries(2));
    harness.configure(configuration(2, 2, &[1, 2]));
    assert!(harness.step(snapshot_begun(fence(2), 1, 1)).is_empty());
    assert_eq!(harness.replica.log_end(), log_position(1, 2));
}

#[test]
fn replica_appends_and_acknowledges_nothing_while_a_snapshot_arrives() {
    let mut harness = joiner(2);
    harness.step(snapshot_begun(fence(2), 1, 1));
    let ignored = ReplicaEffect::MessageIgnored(IgnoreReason::InstallingSnapshot);
    assert_eq!(harness.receive(2, 2, append(1)), [ignored]);
    assert!(harness.complete_syncs().is_empty());
    harness.step(ReplicaEvent::SnapshotAborted);
    assert_eq!(appended_headers(&harness.receive(2, 2, append(1))).len(), 2);
}

#[test]
fn replica_continues_after_its_snapshot_and_becomes_readable() {
    let mut harness = joiner(0);
    harness.step(snapshot_begun(fence(2), 1, 1));
    assert!(!harness.is_readable());
    let base = ShardCheckpoint {
        committed: log_position(1, 40),
        incarnation: Incarnation(1),
        ..ShardCheckpoint::default()
    };
    let effects =
        harness.step(ReplicaEvent::SnapshotInstalled { fence: fence(2), session: 1, base });
    let [ReplicaMessageBody::Mismatch(mismatch)] = message_bodies(&effects, 2)[..] else {
        panic!("{effects:?}");
    };
    assert_eq!((mismatch.resume_from, mismatch.session), (Position(41), 1));
    harness.configure(configuration(3, 2, &[1, 2]));
    assert_eq!(harness.replica.role(), ReplicaRole::Secondary);
    harness.receive(
        2,
        3,
        ReplicaMessageBody::Append(AppendRequest {
            member: member(1),
            session: 0,
            previous: log_position(1, 40),
            entries: vec![entry(41, 2, 1)],
            committed: Position(41),
            last_complete_round: CompleteRound::default(),
        }),
    );
    harness.complete_syncs();
    harness.complete_close_round(3, log_position(2, 41));
    assert!(harness.is_readable());
}

#[test]
fn joining_replica_is_readable_once_it_has_caught_up() {
    let mut harness = joiner(0);
    let committed = |last_complete_round| {
        ReplicaMessageBody::Append(AppendRequest {
            member: member(1),
            session: 0,
            previous: log_position(0, 0),
            entries: entries(2),
            committed: Position(2),
            last_complete_round,
        })
    };
    harness.receive(2, 2, committed(CompleteRound::default()));
    harness.complete_syncs();
    assert_eq!(harness.committed(), 2);
    assert!(!harness.is_readable(), "the primary may have more rows");
    let promise_request = ReplicaMessageBody::RequestClosePromise {
        member: member(1),
        session: 0,
        round: close_round(1, 2, Hlc::from_millis(WALL_MILLIS)),
        echo: Some(ClockEcho { process_run: ProcessRunId(1), instant: MonotonicMicros(5) }),
    };
    harness.receive(2, 2, promise_request);
    harness.receive(2, 2, committed(complete_round(1)));
    assert!(harness.is_readable());
}

#[test]
fn log_of_an_earlier_incarnation_is_replaced_without_comparison() {
    let mut harness = joiner(2);
    let mut next = configuration(3, 2, &[2]);
    next.fence.incarnation = Incarnation(2);
    let newer = next.fence;
    harness.configure(next);
    let message = replication::ReplicaMessage { fence: newer, body: append(0) };
    let from = proto::id::NodeId(2);
    let effects = harness.step(ReplicaEvent::Message { from, message });
    let [ReplicaMessageBody::Mismatch(mismatch)] = message_bodies(&effects, 2)[..] else {
        panic!("{effects:?}");
    };
    assert_eq!(mismatch.resume_from, Position(0), "it requests a snapshot");
}

#[test]
fn damaged_joining_replica_requests_a_snapshot() {
    let mut harness = joiner(2);
    harness.step(ReplicaEvent::StoreDamaged);
    let effects = harness.append(2, log_position(1, 2), Vec::new(), 0);
    let [ReplicaMessageBody::Mismatch(mismatch)] = message_bodies(&effects, 2)[..] else {
        panic!("{effects:?}");
    };
    assert_eq!(mismatch.resume_from, Position(0));
    harness.step(snapshot_begun(fence(2), 1, 1));
    harness.step(ReplicaEvent::SnapshotAborted);
    assert_eq!(
        appended_headers(&harness.receive(2, 2, append(1))).len(),
        2,
        "the replica has restarted with an empty log"
    );
}
