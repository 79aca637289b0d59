//! The entries and closed timestamps that an outbox sends, and what it sends again.

use super::harness::{entry_of, outbox, sent_sequences, step, stream_position, write};
use proto::{entry::EntryKind, hlc::Hlc, token::StreamPosition};
use replication::{
    MonotonicMicros,
    link::{Audience, Outbox, OutboxEffect, OutboxEvent},
};

const OPEN_SESSION: OutboxEvent = OutboxEvent::Opened { session: 1, from: None };

fn open_outbox(entries: u64) -> Outbox {
    let mut outbox = outbox(Audience::AllRegions, stream_position(0, 0), stream_position(0, 0));
    step(&mut outbox, OPEN_SESSION);
    for sequence in 1..=entries {
        step(&mut outbox, OutboxEvent::Ready(write(1, sequence)));
    }
    outbox
}

fn delivered(session: u64, through: StreamPosition) -> OutboxEvent {
    OutboxEvent::Delivered { session, through }
}

fn close_timestamp(outbox: &mut Outbox, position: StreamPosition, time: u64) {
    let event = OutboxEvent::Closed {
        position,
        hlc: Hlc::from_millis(time),
        sent_at: MonotonicMicros(time),
    };
    step(outbox, event);
}

#[test]
fn entries_are_sent_once_they_are_committed_and_a_session_is_open() {
    let mut outbox = outbox(Audience::AllRegions, stream_position(0, 0), stream_position(0, 0));
    assert_eq!(step(&mut outbox, OutboxEvent::Ready(write(1, 1))), []);
    assert_eq!(sent_sequences(&step(&mut outbox, OPEN_SESSION)), [1]);
    assert_eq!(sent_sequences(&step(&mut outbox, OutboxEvent::Ready(write(1, 2)))), [2]);
}

#[test]
fn delivered_position_is_shared_with_other_replicas_and_not_sent_again() {
    let mut outbox = open_outbox(3);
    let effects = step(&mut outbox, delivered(1, stream_position(1, 2)));
    assert_eq!(effects, [OutboxEffect::ShareDeliveredPosition(stream_position(1, 2))]);
    assert_eq!(outbox.delivered(), stream_position(1, 2));
    assert_eq!(
        step(&mut outbox, delivered(1, stream_position(1, 2))),
        [],
        "the position is already known"
    );
    let effects = step(&mut outbox, OutboxEvent::Opened { session: 2, from: None });
    assert_eq!(sent_sequences(&effects), [3]);
}

#[test]
fn all_unconfirmed_entries_are_sent_again_after_a_failed_delivery() {
    let mut outbox = open_outbox(4);
    step(&mut outbox, delivered(1, stream_position(1, 1)));
    let effects = step(&mut outbox, OutboxEvent::Failed { session: 1 });
    assert_eq!(effects, [OutboxEffect::RestartSession]);
    assert_eq!(
        step(&mut outbox, delivered(1, stream_position(1, 4))),
        [],
        "the confirmation belongs to the failed session"
    );
    assert_eq!(step(&mut outbox, OutboxEvent::Ready(write(1, 5))), []);
    let effects = step(&mut outbox, OutboxEvent::Opened { session: 2, from: None });
    assert_eq!(sent_sequences(&effects), [2, 3, 4, 5]);
}

#[test]
fn refused_entries_are_sent_again_once_the_transport_has_capacity() {
    let mut outbox = open_outbox(3);
    step(&mut outbox, OutboxEvent::Full { session: 1, position: stream_position(1, 2) });
    assert!(sent_sequences(&step(&mut outbox, OutboxEvent::Ready(write(1, 4)))).is_empty());
    step(&mut outbox, delivered(1, stream_position(1, 3)));
    assert_eq!(
        outbox.delivered(),
        stream_position(1, 1),
        "the transport refused entry 2, so it cannot have delivered it"
    );
    assert_eq!(sent_sequences(&step(&mut outbox, OutboxEvent::CapacityAvailable)), [2, 3, 4]);
}

#[test]
fn new_primary_reads_the_log_from_the_delivered_position() {
    let mut outbox = outbox(Audience::AllRegions, stream_position(1, 3), stream_position(1, 6));
    let effects = step(&mut outbox, OPEN_SESSION);
    let [OutboxEffect::ReadLog { after, .. }] = effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!(after, stream_position(1, 3));
    assert_eq!(
        step(&mut outbox, OutboxEvent::Ready(write(1, 7))),
        [],
        "earlier entries must be sent first"
    );
    let entries = Some((4..=6).map(|sequence| write(1, sequence)).collect());
    let effects = step(&mut outbox, OutboxEvent::LogRead { after, entries });
    assert_eq!(sent_sequences(&effects), [4, 5, 6]);
    let is_read_again = effects
        .iter()
        .any(|effect| matches!(effect, OutboxEffect::ReadLog { after, .. } if *after == stream_position(1, 6)));
    assert!(is_read_again, "entry 7 is not in the window, so it is read: {effects:?}");
}

#[test]
fn log_read_of_an_earlier_session_is_ignored() {
    let mut outbox = outbox(Audience::OneRegion, stream_position(1, 3), stream_position(1, 6));
    step(&mut outbox, OutboxEvent::Opened { session: 1, from: Some(stream_position(1, 5)) });
    step(&mut outbox, OutboxEvent::Opened { session: 2, from: Some(stream_position(1, 4)) });
    let entries = Some(vec![write(1, 6)]);
    let effects = step(&mut outbox, OutboxEvent::LogRead { after: stream_position(1, 5), entries });
    assert!(sent_sequences(&effects).is_empty());
}

#[test]
fn compacted_entries_are_reported_by_a_skip_entry_in_a_shared_stream() {
    let mut outbox = outbox(Audience::AllRegions, stream_position(1, 3), stream_position(1, 60));
    step(&mut outbox, OPEN_SESSION);
    let event = OutboxEvent::LogRead { after: stream_position(1, 3), entries: None };
    assert_eq!(step(&mut outbox, event), [OutboxEffect::AppendSkipEntry]);
    assert_eq!(
        step(&mut outbox, OutboxEvent::Ready(write(1, 61))),
        [],
        "the skip entry covers this entry as well"
    );
    let skip = entry_of(EntryKind::Skip, stream_position(1, 62), 0, &[]);
    assert_eq!(sent_sequences(&step(&mut outbox, OutboxEvent::Ready(skip))), [62]);
    assert_eq!(sent_sequences(&step(&mut outbox, OutboxEvent::Ready(write(1, 63)))), [63]);
}

#[test]
fn compacted_entries_are_reported_to_the_session_of_a_single_region() {
    let mut outbox = outbox(Audience::OneRegion, stream_position(1, 3), stream_position(1, 60));
    step(&mut outbox, OutboxEvent::Opened { session: 4, from: Some(stream_position(1, 2)) });
    let event = OutboxEvent::LogRead { after: stream_position(1, 2), entries: None };
    assert_eq!(step(&mut outbox, event), [OutboxEffect::ReportCompacted { session: 4 }]);
    // The region fetches a snapshot and opens a new session.
    let effects =
        step(&mut outbox, OutboxEvent::Opened { session: 5, from: Some(stream_position(1, 60)) });
    assert_eq!(effects, []);
    assert_eq!(sent_sequences(&step(&mut outbox, OutboxEvent::Ready(write(1, 61)))), [61]);
}

#[test]
fn stream_continues_in_a_new_incarnation_after_a_position_that_was_lost() {
    let mut outbox = outbox(Audience::AllRegions, stream_position(1, 120), stream_position(2, 2));
    step(&mut outbox, OPEN_SESSION);
    let entries = Some(vec![write(2, 1), write(2, 2)]);
    let effects =
        step(&mut outbox, OutboxEvent::LogRead { after: stream_position(1, 120), entries });
    assert_eq!(sent_sequences(&effects), [1, 2]);
}

#[test]
#[should_panic(expected = "does not follow")]
fn gap_in_the_entries_to_ship_panics() {
    let mut outbox = open_outbox(2);
    step(&mut outbox, OutboxEvent::Ready(write(1, 4)));
}

#[test]
fn closed_timestamp_is_sent_after_the_entries_that_it_covers() {
    let mut outbox = outbox(Audience::AllRegions, stream_position(0, 0), stream_position(0, 0));
    step(&mut outbox, OutboxEvent::Ready(write(1, 1)));
    step(&mut outbox, OutboxEvent::Ready(write(1, 2)));
    close_timestamp(&mut outbox, stream_position(1, 1), 100);
    close_timestamp(&mut outbox, stream_position(1, 2), 200);
    assert_eq!(
        outbox.newest_closed_timestamp(),
        (stream_position(0, 0), Hlc::ZERO, None),
        "no entry was sent"
    );
    step(&mut outbox, OPEN_SESSION);
    assert_eq!(
        outbox.newest_closed_timestamp(),
        (stream_position(1, 2), Hlc::from_millis(200), Some(MonotonicMicros(200)))
    );
    step(&mut outbox, delivered(1, stream_position(1, 1)));
    step(&mut outbox, OutboxEvent::Failed { session: 1 });
    step(&mut outbox, OutboxEvent::Full { session: 1, position: stream_position(1, 2) });
    step(&mut outbox, OutboxEvent::Opened { session: 2, from: Some(stream_position(1, 1)) });
    step(&mut outbox, OutboxEvent::Full { session: 2, position: stream_position(1, 2) });
    assert_eq!(
        outbox.newest_closed_timestamp().0,
        stream_position(1, 1),
        "entry 2 was not sent in this session"
    );
}

#[test]
fn last_position_is_sent_before_the_first_closed_timestamp_of_an_incarnation() {
    let mut outbox = open_outbox(2);
    assert_eq!(outbox.newest_closed_timestamp(), (stream_position(1, 2), Hlc::ZERO, None));
    close_timestamp(&mut outbox, stream_position(1, 2), 100);
    let start = entry_of(EntryKind::Start, stream_position(2, 1), 0, &[(1, 2)]);
    step(&mut outbox, OutboxEvent::Ready(start));
    assert_eq!(
        outbox.newest_closed_timestamp(),
        (stream_position(2, 1), Hlc::ZERO, None),
        "the closed timestamp belongs to the ended incarnation"
    );
}

#[test]
fn waiting_closed_timestamps_are_limited_and_the_oldest_stay() {
    let mut outbox = outbox(Audience::AllRegions, stream_position(0, 0), stream_position(0, 0));
    step(&mut outbox, OutboxEvent::Ready(write(1, 1)));
    for round in 1..=100 {
        close_timestamp(&mut outbox, stream_position(1, round), round);
    }
    step(&mut outbox, OPEN_SESSION);
    assert_eq!(outbox.newest_closed_timestamp().0, stream_position(1, 1));
}
