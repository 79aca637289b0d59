//! Admission of writes: timestamps, sequences, repeated requests and refusals.

use super::harness::{
    RESIDENCY, ReplicaHarness, WALL_MILLIS, appended_headers, configuration, fingerprint, member,
    padded_row, replies, request_id, write,
};
use proto::{
    entry::{EntryKind, EntryView},
    hlc::Hlc,
    id::{Epoch, NodeId, ResidencyId},
    request::{RequestId, RequestPartNumber},
};
use replication::{
    RecoveredLog, ReplicaEffect, ReplicaEvent, ShardCheckpoint,
    codec::{decode_checkpoint, encode_checkpoint},
    deduplication::RECEIPT_BYTES,
    write::{PreparedRow, ShardWrite, ShardWriteError, WriteOrder, WriteOutcome},
};

fn primary(in_sync: &[u64]) -> ReplicaHarness {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(configuration(2, 1, in_sync));
    harness.complete_syncs();
    harness
}

fn refused(effects: &[ReplicaEffect]) -> Option<ShardWriteError> {
    match replies(effects)[..] {
        [(_, WriteOutcome::Refused { error, .. })] => Some(*error),
        _ => None,
    }
}

/// Its events were skipped because the earlier write has them, and that one can still be lost.
#[test]
fn write_without_rows_is_answered_only_after_earlier_writes_are_committed() {
    let mut harness = primary(&[1]);
    assert!(replies(&harness.write(2, request_id(1), 1, 1)).is_empty());
    assert!(replies(&harness.write(2, request_id(2), 0, 2)).is_empty());
    let effects = harness.complete_syncs();
    assert!(matches!(
        replies(&effects)[..],
        [(1, WriteOutcome::Written { .. }), (2, WriteOutcome::Written { .. })]
    ));
}

#[test]
fn request_id_from_the_future_can_be_retried() {
    let mut harness = primary(&[1]);
    let mut write_with_id_of = |millis| {
        let id = RequestId::from_parts(millis, 7);
        refused(&harness.step(ReplicaEvent::Write(write(2, id, 1, 1))))
    };
    assert_eq!(write_with_id_of(WALL_MILLIS + 501), Some(ShardWriteError::RequestIdAhead));
    assert_eq!(write_with_id_of(WALL_MILLIS + 500), None);
}

#[test]
fn old_request_id_is_refused_only_if_the_request_may_be_forgotten() {
    let mut harness = primary(&[1]);
    harness.clock.raise_bound(Hlc::from_millis(WALL_MILLIS + 1_000_000));
    let id = |millis: u64| RequestId::from_parts(millis, 7);
    let write_id = |harness: &mut ReplicaHarness, id| {
        let refused = refused(&harness.write(2, id, 1, 1));
        harness.complete_syncs();
        refused
    };
    let first = WALL_MILLIS - 1_000;
    assert_eq!(write_id(&mut harness, id(first)), None);
    harness.advance_time(655_000);
    let effects = harness.write(2, id(first), 1, 1);
    assert!(matches!(replies(&effects)[..], [(1, WriteOutcome::Written { .. })]));
    harness.advance_time(10_000);
    let old = Some(ShardWriteError::RequestIdExpired);
    assert_eq!(write_id(&mut harness, id(first)), old);
    assert_eq!(write_id(&mut harness, id(first + 1)), None, "it was never carried out");
}

#[test]
fn repeat_of_an_evicted_request_is_refused_even_after_a_snapshot() {
    let mut harness = primary(&[1]);
    harness.clock.raise_bound(Hlc::from_millis(WALL_MILLIS + 1_000_000));
    harness.budget.receipt_bytes_per_shard = Some(2 * RECEIPT_BYTES);
    let id = |number: u64| RequestId::from_parts(WALL_MILLIS - 1_000 + number, 7);
    let write_id = |harness: &mut ReplicaHarness, id| {
        let refused = refused(&harness.write(2, id, 1, 1));
        harness.complete_syncs();
        refused
    };
    for number in [1, 2, 3, 4] {
        assert_eq!(write_id(&mut harness, id(number)), None);
    }
    assert_eq!(harness.replica.checkpoint().requests.len(), 4, "new receipts are never evicted");
    harness.advance_time(10_000);
    assert_eq!(write_id(&mut harness, id(5)), None);
    assert_eq!(harness.replica.checkpoint().requests.len(), 2);

    let base = decode_checkpoint(&encode_checkpoint(harness.replica.checkpoint())).unwrap();
    assert_eq!(base, *harness.replica.checkpoint());
    assert_eq!(base.requests.evicted_through_millis(), Some(id(3).issued_millis()));
    assert_eq!(write_id(&mut harness, id(3)), Some(ShardWriteError::RequestIdExpired));
    let effects = harness.write(2, id(4), 1, 1);
    assert!(matches!(replies(&effects)[..], [(1, WriteOutcome::Written { .. })]));
}

#[test]
fn write_without_a_request_id_is_never_a_repeat_and_leaves_no_receipt() {
    let mut harness = primary(&[1]);
    for _ in 0..2 {
        let effects = harness.write(2, RequestId::NONE, 1, 1);
        assert!(appended_headers(&effects).iter().any(|header| header.kind == EntryKind::Rows));
        harness.complete_syncs();
    }
    assert!(harness.replica.checkpoint().requests.is_empty());
}

#[test]
fn shard_whose_log_is_two_hours_ahead_accepts_writes_and_newer_ones_win() {
    let ahead = Hlc::from_millis(WALL_MILLIS + 7_200_000);
    let base = ShardCheckpoint { hlc: ahead, ..ShardCheckpoint::default() };
    let mut harness = ReplicaHarness::open(RecoveredLog { base, tail: Vec::new() });
    harness.configure(configuration(2, 1, &[1]));
    let effects = harness.write(2, request_id(1), 2, 1);
    let rows = *appended_headers(&effects).last().expect("the rows were appended");
    assert!(rows.hlc > ahead && rows.hlc.millis() == ahead.millis());
    assert!(harness.clock.last().millis() <= WALL_MILLIS, "the clock stays right");
    harness.complete_syncs();
    harness.advance_time(500);
    let closed = harness.replica.closed_timestamp(RESIDENCY).expect("it is closed");
    assert!(closed.hlc.millis() <= harness.wall_millis);
    // Ids of the present are never forgotten early, although the log is ahead.
    let repeated = harness.write(2, request_id(1), 2, 1);
    assert!(matches!(replies(&repeated)[..], [(1, WriteOutcome::Written { .. })]));
}

#[test]
fn stopped_clock_stamps_no_write_until_it_is_resumed() {
    let mut harness = primary(&[1]);
    harness.clock.stop();
    let effects = harness.write(2, request_id(1), 1, 1);
    assert_eq!(refused(&effects), Some(ShardWriteError::NotReady));
    assert!(appended_headers(&harness.advance_time(500)).is_empty());
    harness.clock.resume();
    assert!(refused(&harness.write(2, request_id(1), 1, 1)).is_none());
}

#[test]
fn stream_begins_with_a_start_entry_and_has_no_gaps() {
    let mut harness = primary(&[1]);
    let mut headers = Vec::new();
    for (number, residency) in [(1, 1), (2, 2), (3, 1), (4, 2)] {
        let mut write = write(2, request_id(number), 1, 1);
        write.residency = ResidencyId(residency);
        headers.extend(appended_headers(&harness.step(ReplicaEvent::Write(write))));
    }
    let entries: Vec<_> =
        headers.iter().map(|header| (header.kind, header.residency.0, header.sequence.0)).collect();
    use EntryKind::{Rows, Start};
    let expected =
        [(Start, 1, 1), (Rows, 1, 2), (Start, 2, 1), (Rows, 2, 2), (Rows, 1, 3), (Rows, 2, 3)];
    assert_eq!(entries, expected);
}

#[test]
fn each_row_gets_its_own_write_time_in_request_order() {
    let mut harness = primary(&[1]);
    harness.write(2, request_id(1), 1, 1);
    let effects = harness.write(2, request_id(2), 3, 1);
    let Some(ReplicaEffect::Append { entry, .. }) = effects.first() else {
        panic!("{effects:?}");
    };
    let view = EntryView::parse(entry.bytes()).unwrap();
    view.verify().unwrap();
    let write_times: Vec<_> =
        view.records().map(|(_, record)| record.version().write_time).collect();
    assert_eq!(write_times[1].0, write_times[0].0 + 1);
    assert_eq!(write_times[2], entry.header().hlc, "the entry has the largest write time");
    assert!(write_times[0] >= Hlc::from_millis(WALL_MILLIS));
    let order = view.records().map(|(_, record)| record.version());
    assert!(
        order
            .zip(write_times)
            .all(|(order, write_time)| order.event_time == write_time.event_time()),
        "in a view ordered by write time, the write time is the event time"
    );
}

#[test]
fn repeat_of_a_committed_write_gets_the_first_receipt() {
    let mut harness = primary(&[1]);
    harness.write(2, request_id(1), 2, 1);
    let effects = harness.complete_syncs();
    let first = replies(&effects)[0].1.clone();
    harness.write(2, request_id(2), 1, 2);
    let repeat = harness.write(2, request_id(1), 2, 3);
    assert_eq!(replies(&repeat), [(3, &first)]);
    let other_part = ShardWrite { part: RequestPartNumber(1), ..write(2, request_id(1), 2, 4) };
    assert_eq!(appended_headers(&harness.step(ReplicaEvent::Write(other_part))).len(), 1);
}

#[test]
fn repeat_of_an_uncommitted_write_is_answered_once_the_original_is_committed() {
    let mut harness = primary(&[1, 2]);
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    assert!(harness.write(2, request_id(1), 1, 2).is_empty());
    let effects = harness.ack(member(2), 2, 3, 0);
    let callers: Vec<_> = replies(&effects).iter().map(|(to, _)| *to).collect();
    assert_eq!(callers, [1, 2]);
}

#[test]
fn new_primary_recognizes_repeats_of_inherited_writes() {
    let mut harness = primary(&[1, 2]);
    let mut log = harness.write(2, request_id(1), 1, 1);
    log.retain(|effect| matches!(effect, ReplicaEffect::Append { .. }));
    let entry = |effect: &ReplicaEffect| match effect {
        ReplicaEffect::Append { entry, .. } => entry.clone(),
        _ => panic!("{effect:?}"),
    };
    // The other replica has the epoch entry, the start entry and the rows.
    let mut tail = vec![super::harness::entry(1, 2, 0)];
    tail.extend(log.iter().map(entry));
    let mut successor = ReplicaHarness::with_tail(tail);
    successor.configure(configuration(3, 1, &[1, 2]));
    successor.complete_syncs();
    assert!(replies(&successor.write(3, request_id(1), 1, 7)).is_empty());
    let effects = successor.ack(member(2), 3, 4, 0);
    assert!(matches!(replies(&effects)[..], [(7, WriteOutcome::Written { .. })]));
}

#[test]
fn replaced_primary_reports_uncommitted_writes_as_unknown() {
    let mut harness = primary(&[1, 2]);
    harness.write(2, request_id(1), 1, 1);
    let effects = harness.configure(configuration(3, 2, &[1, 2]));
    assert_eq!(replies(&effects), [(1, &WriteOutcome::Unknown)]);
    let error = refused(&harness.write(3, request_id(1), 1, 2)).unwrap();
    let primary = Some(NodeId(2));
    assert_eq!(error, ShardWriteError::NotPrimary { primary });
}

#[test]
fn refused_writes_have_no_effect() {
    let id_issued_at = |millis| RequestId::from_parts(millis, 5);
    let changed = |change: fn(&mut ShardWrite)| {
        let mut write = write(2, request_id(1), 1, 1);
        change(&mut write);
        write
    };
    let cases = [
        ("an older epoch", changed(|write| write.fence.epoch = Epoch(1))),
        ("a newer epoch", changed(|write| write.fence.epoch = Epoch(3))),
        ("an id from the future", write(2, id_issued_at(WALL_MILLIS + 5_000), 1, 1)),
        (
            "too many bytes",
            changed(|write| {
                let row = || PreparedRow {
                    records: [padded_row(200 << 10)].into_iter().collect(),
                    order: WriteOrder::EventTime,
                };
                write.rows = (0..5).map(|_| row()).collect();
            }),
        ),
    ];
    for (case, write) in cases {
        let mut harness = primary(&[1]);
        let effects = harness.step(ReplicaEvent::Write(write));
        assert!(refused(&effects).is_some(), "{case}: {effects:?}");
        assert_eq!(effects.len(), 1, "{case}");
    }
}

#[test]
fn writes_without_a_request_id_are_not_repeats_of_each_other() {
    let mut harness = primary(&[1]);
    for caller in [1, 2] {
        let headers = appended_headers(&harness.write(2, RequestId::NONE, 1, caller));
        assert_eq!(headers.last().unwrap().kind, EntryKind::Rows);
        let effects = harness.complete_syncs();
        assert!(matches!(replies(&effects)[..], [(_, WriteOutcome::Written { .. })]));
    }
}

#[test]
fn writes_are_refused_above_the_limit_of_uncommitted_bytes() {
    let mut harness = primary(&[1, 2]);
    let error = (0..1_000).find_map(|number| {
        let mut write = write(2, request_id(number), 0, 1);
        let row = || PreparedRow {
            records: [padded_row(200 << 10)].into_iter().collect(),
            order: WriteOrder::EventTime,
        };
        write.rows = (0..4).map(|_| row()).collect();
        refused(&harness.step(ReplicaEvent::Write(write)))
    });
    let Some(ShardWriteError::Overloaded { pending_bytes }) = error else {
        panic!("{error:?}");
    };
    let limit = replication::limits::MAX_UNCOMMITTED_BYTES;
    assert!((limit - (1 << 20)..=limit).contains(&pending_bytes));
    harness.complete_syncs();
    let end = harness.replica.log_end().position.0;
    harness.ack(member(2), 2, end, 0);
    assert_eq!(harness.budget.uncommitted_bytes(), 0, "all entries are committed");
}

#[test]
fn rows_admitted_for_an_earlier_write_time_must_be_admitted_again() {
    let mut harness = primary(&[1]);
    let stale = ShardWrite {
        max_write_time: Hlc::from_millis(WALL_MILLIS - 1),
        ..write(2, request_id(1), 1, 1)
    };
    let effects = harness.step(ReplicaEvent::Write(stale));
    assert_eq!(replies(&effects), [(1, &WriteOutcome::refused(ShardWriteError::AdmissionExpired))]);
    assert!(appended_headers(&effects).is_empty());
    assert!(harness.replica.head(RESIDENCY).is_none());
}

#[test]
fn write_waits_until_the_clock_bound_is_raised() {
    let mut harness = primary(&[1]);
    harness.wall_millis += 20_000;
    let effects = harness.write(2, request_id(1), 1, 1);
    assert!(matches!(effects[0], ReplicaEffect::RaiseClockBound { .. }));
    assert!(appended_headers(&effects).is_empty());
}

#[test]
fn other_rows_with_a_used_request_id_are_refused_and_the_first_receipt_remains() {
    let mut harness = primary(&[1]);
    let with = |revision, digest| ShardWrite {
        fingerprint: fingerprint(revision, digest),
        ..write(2, request_id(1), 2, 1)
    };
    harness.step(ReplicaEvent::Write(with(7, 40)));
    let reused = Some(ShardWriteError::RequestIdReused { request: request_id(1) });
    let waiting = harness.step(ReplicaEvent::Write(with(7, 41)));
    assert_eq!(refused(&waiting), reused, "the original is not committed");
    let first = harness.complete_syncs();
    let first = replies(&first)[0].1.clone();
    let committed = harness.step(ReplicaEvent::Write(with(7, 41)));
    assert_eq!(refused(&committed), reused);
    assert!(appended_headers(&committed).is_empty());
    let message = refused(&committed).expect("the write was refused").to_string();
    assert!(
        message.contains(&request_id(1).to_string()) && message.contains("new id"),
        "{message}"
    );
    assert_eq!(replies(&harness.step(ReplicaEvent::Write(with(7, 40)))), [(1, &first)]);
    let other_revision = harness.step(ReplicaEvent::Write(with(8, 41)));
    assert_eq!(
        replies(&other_revision),
        [(1, &first)],
        "another revision may group the same rows differently"
    );
}
