//! Close rounds, promises and staleness.

use super::harness::{
    RESIDENCY, ReplicaHarness, WALL_MILLIS, acks, close_round, complete_round, configuration,
    log_position, member, message_bodies, request_id,
};
use proto::{
    hlc::Hlc,
    id::{Position, ProcessRunId},
};
use replication::{
    MonotonicMicros, ReplicaEffect, ReplicaEvent,
    message::{AppendRequest, ClockEcho, ReplicaMessageBody},
};
use std::time::Duration;

fn secondary() -> ReplicaHarness {
    let mut harness = ReplicaHarness::with_tail(super::harness::entries(1));
    harness.configure(configuration(2, 2, &[1, 2]));
    harness
}

fn promise_request(number: u64, hlc: Hlc, echo: Option<ClockEcho>) -> ReplicaMessageBody {
    ReplicaMessageBody::RequestClosePromise {
        member: member(1),
        session: 0,
        round: close_round(number, 1, hlc),
        echo,
    }
}

/// An append request that reports that entry 1 is committed and that this round is complete.
fn append_with_complete_round(round: u64) -> ReplicaMessageBody {
    ReplicaMessageBody::Append(AppendRequest {
        member: member(1),
        session: 0,
        previous: log_position(1, 1),
        entries: Vec::new(),
        committed: Position(1),
        last_complete_round: complete_round(round),
    })
}

#[test]
fn close_round_is_promised_only_once_the_clock_bound_is_durable() {
    let mut harness = secondary();
    harness.clock.set_max_offset(Duration::from_secs(50));
    let ahead = Hlc::from_millis(WALL_MILLIS + 50_000);
    let effects = harness.receive(2, 2, promise_request(1, ahead, None));
    assert_eq!(effects, [ReplicaEffect::RaiseClockBound { above: ahead }]);
    harness.clock.raise_bound(Hlc(ahead.0 + 1));
    assert_eq!(acks(&harness.step(ReplicaEvent::ClockBoundRaised)), [(0, 1)]);
    assert!(
        harness.clock.next_timestamp(WALL_MILLIS).is_err(),
        "the next write time exceeds the promised one, or is refused"
    );
    // A round below the durable bound is promised at once.
    assert_eq!(acks(&harness.receive(2, 2, promise_request(2, ahead, None))), [(0, 2)]);
}

#[test]
fn replica_promises_no_more_than_its_clock_adopts_and_only_that_is_closed() {
    let mut harness = secondary();
    let two_hours_ahead = Hlc::from_millis(WALL_MILLIS + 7_200_000);
    let effects = harness.receive(2, 2, promise_request(1, two_hours_ahead, None));
    let promised = message_bodies(&effects, 2).into_iter().find_map(|body| match body {
        ReplicaMessageBody::Ack(ack) => Some(ack.promised),
        _ => None,
    });
    assert_eq!(promised, Some(Hlc::from_millis(WALL_MILLIS + 500)));
    let mut primary = ReplicaHarness::with_tail(Vec::new());
    primary.configure(configuration(2, 1, &[1, 2]));
    primary.write(2, request_id(1), 1, 1);
    primary.complete_syncs();
    primary.ack_with_promise(member(2), 2, 3, 0, Hlc::ZERO);
    primary.advance_time(50);
    let promised = Hlc::from_millis(WALL_MILLIS - 7_000);
    primary.ack_with_promise(member(2), 2, 3, 1, promised);
    let closed = primary.replica.closed_timestamp(RESIDENCY);
    assert_eq!(closed.unwrap().hlc, promised);
}

#[test]
fn timestamp_is_closed_once_its_round_is_complete_and_its_entries_are_applied() {
    let mut harness = secondary();
    let hlc = Hlc::from_millis(WALL_MILLIS);
    harness.receive(2, 2, promise_request(1, hlc, None));
    assert!(harness.replica.closed_timestamp(RESIDENCY).is_none(), "the round is only promised");
    harness.receive(2, 2, append_with_complete_round(1));
    assert_eq!(harness.replica.closed_timestamp(RESIDENCY).unwrap().hlc, hlc);
}

#[test]
fn primary_completes_a_round_once_all_required_replicas_promised_it() {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(configuration(2, 1, &[1, 2]));
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    harness.ack(member(2), 2, 3, 0);
    let effects = harness.advance_time(50);
    let Some(ReplicaMessageBody::RequestClosePromise { round, .. }) =
        message_bodies(&effects, 2).last().copied()
    else {
        panic!("{effects:?}");
    };
    assert_eq!((round.number, round.log_end), (1, Position(3)));
    assert!(round.hlc <= harness.clock.last());
    assert!(harness.replica.closed_timestamp(RESIDENCY).is_none());
    let effects = harness.ack(member(2), 2, 3, 1);
    let is_round_completed =
        |effect: &&ReplicaEffect| matches!(effect, ReplicaEffect::CloseRoundCompleted { .. });
    assert_eq!(effects.iter().filter(is_round_completed).count(), 1);
    assert_eq!(harness.replica.closed_timestamp(RESIDENCY).unwrap().sequence.0, 2);
}

#[test]
fn round_over_an_uncommitted_entry_is_not_complete() {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(configuration(2, 1, &[1, 2]));
    harness.complete_syncs();
    harness.ack(member(2), 2, 1, 0);
    harness.write(2, request_id(1), 1, 1);
    harness.advance_time(50);
    harness.complete_syncs();
    harness.ack(member(2), 2, 1, 1);
    assert!(harness.replica.closed_timestamp(RESIDENCY).is_none());
    harness.ack(member(2), 2, 3, 1);
    assert!(harness.replica.closed_timestamp(RESIDENCY).is_some());
}

#[test]
fn no_round_is_sent_before_the_epoch_entry_is_committed() {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(configuration(2, 1, &[1, 2]));
    let effects = harness.advance_time(500);
    let is_promise_request =
        |body: &&ReplicaMessageBody| matches!(body, ReplicaMessageBody::RequestClosePromise { .. });
    assert!(!message_bodies(&effects, 2).iter().any(is_promise_request));
}

#[test]
fn staleness_is_unknown_until_an_echo_and_then_grows_with_the_local_clock() {
    let mut harness = secondary();
    assert_eq!(harness.replica.staleness(harness.now), None);
    let echo = |process_run| {
        Some(ClockEcho {
            process_run: ProcessRunId(process_run),
            instant: MonotonicMicros(4_000_000),
        })
    };
    harness.receive(2, 2, promise_request(1, Hlc::from_millis(WALL_MILLIS), echo(7)));
    harness.receive(2, 2, append_with_complete_round(1));
    assert_eq!(
        harness.replica.staleness(harness.now),
        None,
        "the clock belongs to another process run"
    );
    harness.receive(2, 2, promise_request(2, Hlc::from_millis(WALL_MILLIS + 1), echo(1)));
    assert_eq!(harness.replica.staleness(harness.now), None, "the round is not complete");
    harness.receive(2, 2, append_with_complete_round(2));
    // One second, plus a thousandth because clocks run at different rates.
    assert_eq!(harness.replica.staleness(harness.now), Some(MonotonicMicros(1_001_001)));
    let later = MonotonicMicros(harness.now.0 + 1_000_000);
    assert_eq!(harness.replica.staleness(later), Some(MonotonicMicros(2_002_001)));
}

#[test]
fn echo_is_the_peers_clock_advanced_by_slightly_less_than_the_elapsed_time() {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(configuration(2, 1, &[1, 2]));
    harness.complete_syncs();
    harness.ack(member(2), 2, 1, 0);
    let effects = harness.advance_time(50);
    let echo = message_bodies(&effects, 2).into_iter().find_map(|body| match body {
        ReplicaMessageBody::RequestClosePromise { echo, .. } => *echo,
        _ => None,
    });
    assert_eq!(echo.unwrap().instant, MonotonicMicros(77_000_000 + 50_000 - 51));
}
