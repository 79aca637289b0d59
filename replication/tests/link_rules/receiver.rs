//! The order in which a link applies entries, and the staleness that it reports.

use super::harness::{
    LinkHarness, WALL_MILLIS, applied_positions, entry_of, stream_position, to_incarnations, write,
};
use proto::{entry::EntryKind, hlc::Hlc};
use replication::link::{AppliedWatermark, LinkEffect, LinkEvent, LinkState, ReadStart};

#[test]
fn new_link_reads_from_the_beginning_and_others_from_their_watermark() {
    assert_eq!(
        LinkHarness::committed_through(stream_position(0, 0)).open_effects,
        [LinkEffect::Read(ReadStart::Beginning)]
    );
    let harness = LinkHarness::committed_through(stream_position(1, 3));
    assert_eq!(harness.open_effects, [LinkEffect::Read(ReadStart::Position(30))]);
    assert_eq!((harness.link.state(), harness.staleness()), (LinkState::Replay, None));
}

#[test]
fn entries_are_applied_once_and_in_order() {
    let mut harness = LinkHarness::committed_through(stream_position(0, 0));
    assert_eq!(applied_positions(&harness.receive(&write(1, 1))), [(1, 1)]);
    assert_eq!(applied_positions(&harness.receive(&write(1, 2))), [(1, 2)]);
    assert_eq!(applied_positions(&harness.receive(&write(1, 2))), [], "the entry is a duplicate");
    assert_eq!(
        applied_positions(&harness.receive(&write(1, 1))),
        [],
        "earlier entries are duplicates as well"
    );
    assert_eq!(
        harness.link.committed(),
        stream_position(0, 0),
        "passing an entry to the primary does not commit it"
    );
    harness.step(LinkEvent::Committed(stream_position(1, 2)));
    assert_eq!(harness.link.committed(), stream_position(1, 2));
}

#[test]
fn stream_begins_with_a_start_entry() {
    let mut harness = LinkHarness::committed_through(stream_position(0, 0));
    let rows = entry_of(EntryKind::Rows, stream_position(1, 1), WALL_MILLIS, &[]);
    assert_eq!(applied_positions(&harness.receive(&rows)), []);
    assert_eq!(harness.link.state(), LinkState::Gap);
}

#[test]
fn start_entry_is_applied_once_all_retained_entries_of_ended_incarnations_are_here() {
    let start = |ended_incarnations: &[(u32, u64)]| {
        entry_of(EntryKind::Start, stream_position(4, 1), WALL_MILLIS, ended_incarnations)
    };
    let is_applied = |position, ended_incarnations: &[(u32, u64)]| {
        let mut harness = LinkHarness::committed_through(position);
        !applied_positions(&harness.receive(&start(ended_incarnations))).is_empty()
    };
    assert!(
        is_applied(stream_position(2, 7), &[(1, 90), (2, 7)]),
        "exactly the retained entries are here"
    );
    assert!(
        is_applied(stream_position(2, 9), &[(1, 90), (2, 7)]),
        "an entry that the origin lost is here as well"
    );
    assert!(!is_applied(stream_position(2, 6), &[(1, 90), (2, 7)]), "one entry is missing");
    assert!(
        !is_applied(stream_position(1, 95), &[(1, 90), (2, 7)]),
        "this region did not follow the incarnation in between"
    );
    assert!(is_applied(stream_position(2, 9), &[]), "no entry is retained, but some are here");
    assert!(is_applied(stream_position(0, 0), &[]), "no entry is retained, and none is here");
    assert!(
        !is_applied(stream_position(0, 0), &[(1, 90)]),
        "the retained entries are missing here"
    );
}

#[test]
fn start_entry_may_build_on_an_older_incarnation_as_far_as_that_is_here() {
    let is_applied = |ended_at_origin: &[(u32, u64)]| {
        let mut harness = LinkHarness::committed_through(stream_position(4, 200));
        harness.ended_here = to_incarnations(&[(1, 90), (3, 7)]);
        let start = entry_of(EntryKind::Start, stream_position(5, 1), WALL_MILLIS, ended_at_origin);
        !applied_positions(&harness.receive(&start)).is_empty()
    };
    assert!(is_applied(&[(1, 80)]));
    assert!(is_applied(&[(1, 90)]));
    assert!(is_applied(&[(1, 90), (3, 7)]));
    assert!(!is_applied(&[(1, 91)]), "the origin has found an entry that it had given up");
    assert!(!is_applied(&[(1, 90), (2, 1)]), "this region did not follow that incarnation");
}

#[test]
fn entries_of_an_ended_incarnation_are_ignored() {
    let mut harness = LinkHarness::committed_through(stream_position(4, 1));
    assert_eq!(applied_positions(&harness.receive(&write(2, 99))), []);
    assert_eq!(harness.link.state(), LinkState::Replay);
}

#[test]
fn closed_timestamp_counts_once_its_entries_are_committed() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 1));
    let instant = harness.now.monotonic.0 - 2_000_000;
    harness.receive(&write(1, 2));
    harness.receive_closed_timestamp(stream_position(1, 2), Some(instant));
    assert_eq!((harness.staleness(), harness.link.closed_timestamp()), (None, Hlc::ZERO));
    harness.step(LinkEvent::Committed(stream_position(1, 2)));
    // Two seconds, plus a thousandth because clocks run at different rates.
    assert_eq!(harness.staleness(), Some(2_002_001));
    assert!(harness.link.closed_timestamp() > Hlc::ZERO);
    assert_eq!(harness.link.state(), LinkState::Live);
}

#[test]
fn closed_timestamp_without_an_echo_gives_no_staleness() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 1));
    harness.receive_closed_timestamp(stream_position(1, 1), None);
    assert!(harness.link.closed_timestamp() > Hlc::ZERO);
    assert_eq!((harness.staleness(), harness.link.state()), (None, LinkState::Replay));
}

#[test]
fn stream_without_entries_has_a_staleness() {
    let mut harness = LinkHarness::committed_through(stream_position(0, 0));
    harness.receive_closed_timestamp(stream_position(0, 0), Some(harness.now.monotonic.0 - 1_000));
    assert_eq!(harness.staleness(), Some(1_002));
}

#[test]
fn older_closed_timestamp_does_not_change_the_staleness() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 5));
    harness.catch_up();
    harness
        .receive_closed_timestamp(stream_position(1, 3), Some(harness.now.monotonic.0 - 9_000_000));
    assert_eq!(harness.staleness(), Some(1_001_001));
    // A primary that was replaced long ago repeats a closed timestamp with its original date.
    harness
        .receive_closed_timestamp(stream_position(1, 5), Some(harness.now.monotonic.0 - 7_000_000));
    assert_eq!(harness.staleness(), Some(1_001_001));
}

#[test]
fn new_incarnation_has_no_staleness_before_its_first_closed_timestamp() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 5));
    harness.catch_up();
    harness.receive(&entry_of(EntryKind::Start, stream_position(2, 1), WALL_MILLIS, &[(1, 5)]));
    assert_eq!(harness.staleness(), None);
    harness.step(LinkEvent::Committed(stream_position(2, 1)));
    assert_eq!((harness.staleness(), harness.link.closed_timestamp()), (None, Hlc::ZERO));
    harness.receive_closed_timestamp(stream_position(1, 5), Some(harness.now.monotonic.0));
    assert_eq!(harness.staleness(), None, "the closed timestamp belongs to the ended incarnation");
    harness.receive_closed_timestamp(stream_position(2, 1), Some(harness.now.monotonic.0));
    assert!(harness.staleness().is_some());
}

#[test]
fn entries_that_the_log_refused_are_read_again() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.receive(&write(1, 4));
    harness.receive(&write(1, 5));
    let effects = harness.step(LinkEvent::Refused(stream_position(1, 4)));
    assert_eq!(effects, [LinkEffect::Read(ReadStart::Position(31))]);
    assert_eq!(applied_positions(&harness.receive(&write(1, 6))), [], "entry 5 is not in the log");
    assert_eq!(applied_positions(&harness.receive(&write(1, 5))), [(1, 5)]);
}

#[test]
fn new_primary_continues_after_the_logs_end_and_counts_only_committed_entries() {
    let watermark = AppliedWatermark {
        stream_position: stream_position(1, 8),
        hlc: Hlc::from_millis(WALL_MILLIS),
        transport_position: 80,
    };
    let mut harness = LinkHarness::open(watermark, stream_position(1, 6));
    assert_eq!(
        applied_positions(&harness.receive(&write(1, 8))),
        [],
        "the log has the entry, uncommitted"
    );
    harness.receive_closed_timestamp(stream_position(1, 8), Some(harness.now.monotonic.0));
    assert_eq!(harness.staleness(), None, "the last entries are not committed");
    harness.step(LinkEvent::Committed(stream_position(1, 8)));
    assert!(harness.staleness().is_some());
}

#[test]
fn uncommitted_bytes_of_a_link_are_limited() {
    let mut harness = LinkHarness::committed_through(stream_position(0, 0));
    let mut sequence = 0;
    let mut is_paused = false;
    // Entries without rows are small, so many of them are necessary.
    let empty_entry = |sequence| {
        let kind = if sequence == 1 { EntryKind::Start } else { EntryKind::Rows };
        entry_of(kind, stream_position(1, sequence), WALL_MILLIS, &[])
    };
    while !is_paused {
        sequence += 1;
        is_paused = harness.receive(&empty_entry(sequence)).contains(&LinkEffect::Pause);
        assert!(sequence < 1_000_000, "the link never pauses");
    }
    let half = harness.step(LinkEvent::Committed(stream_position(1, sequence / 4)));
    assert_eq!(half, [], "more than half is still uncommitted");
    let rest = harness.step(LinkEvent::Committed(stream_position(1, sequence)));
    assert_eq!(rest, [LinkEffect::Resume]);
}

#[test]
fn idle_link_saves_its_transport_position() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.receive_closed_timestamp(stream_position(1, 3), None);
    assert_eq!(harness.advance_time(9_000), []);
    assert_eq!(harness.advance_time(1_000), [LinkEffect::SaveTransportPosition(31)]);
    assert_eq!(harness.advance_time(10_000), [], "no record has arrived since");
    harness.receive_closed_timestamp(stream_position(1, 3), None);
    assert_eq!(harness.advance_time(10_000), [LinkEffect::SaveTransportPosition(32)]);
}
