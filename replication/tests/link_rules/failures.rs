//! Gaps, entries that cannot be applied yet, and transports that lose records.

use super::harness::{
    LinkHarness, WALL_MILLIS, applied_positions, entry_of, stream_position, write,
};
use proto::{entry::EntryKind, hlc::Hlc, id::RowSetId};
use replication::link::{
    AppliedWatermark, BlockReason, LinkEffect, LinkEvent, LinkState, ReadStart,
};

/// Reads from two seconds before the HLC timestamp of entry `sequence`.
const fn read_before(sequence: u64) -> LinkEffect {
    LinkEffect::Read(ReadStart::Time(WALL_MILLIS + sequence - 2_000))
}

#[test]
fn staleness_is_unknown_from_a_gap_until_the_next_entry_and_closed_timestamp() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.catch_up();
    assert_eq!(harness.receive(&write(1, 5)), [read_before(3)]);
    assert_eq!((harness.link.state(), harness.staleness()), (LinkState::Gap, None));
    harness.receive_closed_timestamp(stream_position(1, 3), Some(harness.now.monotonic.0));
    assert_eq!(harness.link.state(), LinkState::Gap, "an entry is known to be missing");
    assert_eq!(applied_positions(&harness.receive(&write(1, 4))), [(1, 4)]);
    assert_eq!((harness.link.state(), harness.staleness()), (LinkState::Replay, None));
    assert_eq!(applied_positions(&harness.receive(&write(1, 5))), [(1, 5)]);
    harness.step(LinkEvent::Committed(stream_position(1, 5)));
    harness.catch_up();
}

#[test]
fn closed_timestamp_reveals_a_missing_entry() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.catch_up();
    assert_eq!(harness.receive_closed_timestamp(stream_position(1, 4), None), [read_before(3)]);
    assert_eq!(harness.link.state(), LinkState::Gap);
}

#[test]
fn gap_is_read_again_and_leads_to_a_region_copy_after_ten_seconds() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.receive(&write(1, 5));
    assert_eq!(harness.advance_time(2_900), []);
    assert_eq!(harness.advance_time(100), [read_before(3)]);
    assert_eq!(harness.advance_time(3_000), [read_before(3)]);
    assert_eq!(harness.advance_time(4_000), [LinkEffect::RequestRegionCopy]);
    assert_eq!(harness.link.state(), LinkState::Snapshot);
    assert_eq!(harness.advance_time(29_000), []);
    assert_eq!(harness.advance_time(1_000), [LinkEffect::RequestRegionCopy]);
}

#[test]
fn gap_timeout_is_extended_while_earlier_entries_are_read_again() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    let start = harness.position;
    harness.receive(&write(1, 5));
    for (index, sequence) in [1, 2, 3].into_iter().enumerate() {
        assert_eq!(harness.advance_time(2_900), []);
        harness.position = start - 4 + index as u64;
        assert_eq!(harness.receive(&write(1, sequence)), []);
    }
    assert_eq!(harness.advance_time(2_900), []);
    // A repeated closed timestamp at a later position does not extend the timeout.
    harness.position = start + 5;
    harness.receive_closed_timestamp(stream_position(1, 3), None);
    assert_eq!(harness.advance_time(100), [read_before(3)]);
    // Neither does another read after the first one ended without the missing entry.
    harness.position = start - 4;
    harness.receive(&write(1, 1));
    assert_eq!(harness.advance_time(7_000), [LinkEffect::RequestRegionCopy]);
}

#[test]
fn link_continues_after_a_region_copy_that_is_ahead() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.step(LinkEvent::PositionUnavailable);
    let watermark = AppliedWatermark {
        stream_position: stream_position(1, 40),
        hlc: Hlc::from_millis(WALL_MILLIS + 40),
        transport_position: 400,
    };
    let effects = harness.step(LinkEvent::RegionCopyMerged(watermark));
    assert_eq!(effects, [LinkEffect::Read(ReadStart::Position(400))]);
    assert_eq!(
        (harness.link.state(), harness.link.committed()),
        (LinkState::Replay, stream_position(1, 40))
    );
    assert_eq!(applied_positions(&harness.receive(&write(1, 40))), []);
    assert_eq!(applied_positions(&harness.receive(&write(1, 41))), [(1, 41)]);
}

#[test]
fn region_copy_that_is_behind_changes_nothing() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 9));
    harness.step(LinkEvent::PositionUnavailable);
    for position in [stream_position(1, 9), stream_position(1, 8), stream_position(0, 0)] {
        let watermark =
            AppliedWatermark { stream_position: position, ..AppliedWatermark::default() };
        assert_eq!(harness.step(LinkEvent::RegionCopyMerged(watermark)), []);
        assert_eq!(
            (harness.link.state(), harness.link.committed()),
            (LinkState::Snapshot, stream_position(1, 9))
        );
    }
}

#[test]
fn unavailable_position_leads_to_a_region_copy_unless_no_entry_is_missing() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    let effects = harness.step(LinkEvent::PositionUnavailable);
    assert_eq!(effects, [LinkEffect::RequestRegionCopy, LinkEffect::Read(ReadStart::Beginning)]);
    harness.receive_closed_timestamp(stream_position(1, 3), Some(harness.now.monotonic.0));
    assert_eq!(
        harness.link.state(),
        LinkState::Live,
        "the lost records did not belong to this stream"
    );
    harness.step(LinkEvent::PositionUnavailable);
    harness.receive(&write(1, 7));
    harness.receive_closed_timestamp(stream_position(1, 3), Some(harness.now.monotonic.0));
    assert_eq!(
        harness.link.state(),
        LinkState::Snapshot,
        "some lost records belonged to this stream"
    );
}

#[test]
fn region_copy_is_requested_at_once_for_entries_that_the_origin_skipped() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    let skip = |sequence| entry_of(EntryKind::Skip, stream_position(1, sequence), WALL_MILLIS, &[]);
    assert_eq!(harness.receive(&skip(9)), [LinkEffect::RequestRegionCopy]);
    let mut up_to_date = LinkHarness::committed_through(stream_position(1, 8));
    assert_eq!(
        applied_positions(&up_to_date.receive(&skip(9))),
        [(1, 9)],
        "no entry is missing here"
    );
}

#[test]
fn unreadable_record_leads_to_a_suspected_gap() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.catch_up();
    assert_eq!(harness.step(LinkEvent::Unreadable(70)), [read_before(3)]);
    assert_eq!((harness.link.state(), harness.staleness()), (LinkState::Gap, None));
    harness.catch_up();
    // The record arrives again whenever the stream is read from an earlier position, and must not
    // cause another restart.
    assert_eq!(harness.step(LinkEvent::Unreadable(70)), []);
    assert_eq!(harness.link.state(), LinkState::Live);
    assert_eq!(harness.step(LinkEvent::Unreadable(71)), [read_before(3)]);
    harness.catch_up();
    assert_eq!(applied_positions(&harness.receive(&write(1, 4))), [(1, 4)]);
    // If the record belonged to this stream, it is missing before the next entry.
    harness.receive(&write(1, 6));
    assert_eq!(harness.link.state(), LinkState::Gap);
}

#[test]
fn recreated_transport_is_read_from_its_beginning() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.catch_up();
    let effects = harness.step(LinkEvent::TransportRenewed);
    assert_eq!(effects, [LinkEffect::Read(ReadStart::Beginning)]);
    assert_eq!(harness.staleness(), None);
    assert_eq!(applied_positions(&harness.receive(&write(1, 4))), [(1, 4)]);
}

#[test]
fn entry_that_cannot_be_applied_blocks_the_link_and_all_later_entries() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.catch_up();
    let block_reason = BlockReason::UnknownView(RowSetId(6));
    assert_eq!(harness.receive_entry(&write(1, 4), Some(block_reason)), []);
    assert_eq!(
        (harness.link.state(), harness.staleness()),
        (LinkState::Blocked(block_reason), None)
    );
    assert_eq!(harness.receive(&write(1, 5)), []);
    harness.receive_closed_timestamp(stream_position(1, 3), Some(harness.now.monotonic.0));
    assert_eq!(harness.staleness(), None);
    let effects = harness.step(LinkEvent::CatalogChanged);
    assert_eq!(effects, [LinkEffect::Read(ReadStart::Position(30))]);
    assert_eq!(applied_positions(&harness.receive(&write(1, 4))), [(1, 4)]);
}

#[test]
fn duplicate_with_a_block_reason_does_not_block_the_link() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.receive_entry(&write(1, 3), Some(BlockReason::UnknownView(RowSetId(6))));
    assert_eq!(harness.link.state(), LinkState::Replay);
}

#[test]
fn entry_with_a_future_timestamp_is_blocked_until_the_clock_catches_up() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    let ahead = entry_of(EntryKind::Rows, stream_position(1, 4), WALL_MILLIS + 10_000, &[]);
    harness.receive(&ahead);
    let state = LinkState::Blocked(BlockReason::ClockAhead(Hlc::from_millis(WALL_MILLIS + 10_000)));
    assert_eq!(harness.link.state(), state);
    assert_eq!(harness.advance_time(9_400), []);
    assert_eq!(harness.advance_time(100), [LinkEffect::Read(ReadStart::Position(30))]);
    assert_eq!(applied_positions(&harness.receive(&ahead)), [(1, 4)]);
}

#[test]
fn record_of_a_later_release_blocks_the_link() {
    let mut harness = LinkHarness::committed_through(stream_position(1, 3));
    harness.step(LinkEvent::UnsupportedRecord);
    assert_eq!(harness.link.state(), LinkState::Blocked(BlockReason::NewerRecord));
    assert_eq!(harness.receive(&write(1, 4)), []);
}
