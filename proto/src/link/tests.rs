//! Records between regions: round trips, data that stays in its region, corruption, later releases,
//! golden files.

use super::*;
use crate::{
    entry::{EntryBuilder, EntryHeader, EntryKind, EntryView},
    hlc::Hlc,
    id::{
        Epoch, FeatureId, Incarnation, NodeId, Position, ProcessRunId, RowSetId, SchemaVersion,
        Sequence,
    },
    record::{RecordKind, encode, seal},
    request::{RequestId, RequestPartNumber},
    row::{Cell, CellValue, Row},
    schema::{Column, RowSchema},
    time::EventTime,
    token::StreamPosition,
    version::CellVersion,
};
use proptest::prelude::*;

const CLUSTER: ClusterId = ClusterId(0x0123_4567_89ab_cdef_0011_2233_4455_6677);

fn header(kind: EntryKind) -> EntryHeader {
    EntryHeader {
        shard: ShardId(513),
        origin: RegionId(2),
        kind,
        epoch: Epoch(7),
        previous_epoch: Epoch(6),
        position: Position(1 << 40),
        incarnation: Incarnation(3),
        residency: ResidencyId(4),
        part: RequestPartNumber(1),
        sequence: Sequence(99),
        hlc: Hlc(0x0123_4567_89ab_cdef),
        request: RequestId::from_parts(1_795_000_000_123, 5),
        transport_position: 0,
    }
}

fn record(kind: RecordKind, key: &[u8]) -> Vec<u8> {
    let column = Column::new("int32".parse().unwrap());
    let schema = RowSchema::new(RowSetId(1), SchemaVersion(1), vec![column]);
    let version = CellVersion {
        event_time: EventTime::saturating(5),
        write_time: Hlc(6),
        origin: RegionId(2),
    };
    let mut row = Row::default();
    let content = CellValue::Value(vec![1, 0, 0, 0].into());
    row.set(FeatureId(0), Cell::Latest { version, content });
    let mut bytes = encode(&row, kind, key, &schema).unwrap().bytes;
    seal(&mut bytes, Position(1 << 40));
    bytes
}

/// One write that was merged with an existing row, and one that was stored as written.
fn rows() -> Bytes {
    let mut builder = EntryBuilder::with_extras(header(EntryKind::Rows), b"what became of it");
    builder.push(&record(RecordKind::Delta, b"one"));
    builder.push(&record(RecordKind::Image, b"one"));
    builder.push(&record(RecordKind::ImageAndDelta, b"another key"));
    builder.finish()
}

fn start() -> Bytes {
    EntryBuilder::with_extras(header(EntryKind::Start), b"ended incarnations").finish()
}

fn shipped(entry: &Bytes) -> Bytes {
    encode_entry(CLUSTER, &EntryView::parse(entry).unwrap()).unwrap()
}

fn decode_as_entry(bytes: &Bytes) -> LinkEntry {
    match decode(bytes).unwrap() {
        LinkRecord::Entry(entry) => entry,
        LinkRecord::Heartbeat(heartbeat) => panic!("{heartbeat:?} is no entry"),
    }
}

fn heartbeat() -> Heartbeat {
    let position = StreamPosition { incarnation: Incarnation(3), sequence: Sequence(99) };
    let stream = StreamId { origin: RegionId(1), shard: ShardId(6), residency: ResidencyId(7) };
    Heartbeat {
        cluster: CLUSTER,
        origin: RegionId(2),
        node: NodeId(3),
        process_run: ProcessRunId(4),
        clock_micros: 5,
        echoes: vec![NodeClockEcho {
            node: NodeId(8),
            process_run: ProcessRunId(9),
            clock_micros: 10,
        }],
        closed_timestamps: vec![HeartbeatClosedTimestamp {
            shard: ShardId(11),
            residency: ResidencyId(12),
            position,
            hlc: Hlc(13),
            elapsed_micros: Some(14),
        }],
        reports: vec![DurabilityReport { stream, position, closed_timestamp: Hlc(15) }],
    }
}

#[test]
fn entry_round_trips_without_region_internal_data() {
    let bytes = shipped(&rows());
    let entry = decode_as_entry(&bytes);
    assert_eq!(
        (entry.cluster(), entry.kind(), entry.hlc(), entry.ended_incarnations()),
        (CLUSTER, EntryKind::Rows, Hlc(0x0123_4567_89ab_cdef), &b""[..])
    );
    assert_eq!(
        (entry.stream_position().sequence, entry.stream().shard),
        (Sequence(99), ShardId(513))
    );
    let kinds_and_keys: Vec<_> = entry.rows().map(|row| (row.kind(), row.key().to_vec())).collect();
    let delta = (RecordKind::Delta, b"one".to_vec());
    assert_eq!(kinds_and_keys, [delta, (RecordKind::ImageAndDelta, b"another key".to_vec())]);
    assert!(entry.rows().all(|row| row.verify().is_ok()));
    let has_outcome = bytes.windows(4).any(|piece| piece == b"what");
    assert!(!has_outcome, "the outcome of a request stays in its region");
}

#[test]
fn start_entry_contains_the_ended_incarnations() {
    let entry = decode_as_entry(&shipped(&start()));
    assert_eq!(
        (entry.kind(), entry.ended_incarnations(), entry.row_count()),
        (EntryKind::Start, &b"ended incarnations"[..], 0)
    );
}

#[test]
fn remote_and_local_entries_are_not_shipped() {
    let region_internal = [
        EntryKind::Remote,
        EntryKind::Merged,
        EntryKind::Truncate,
        EntryKind::Epoch,
        EntryKind::TransportPosition,
        EntryKind::State,
    ];
    for kind in region_internal {
        let entry = EntryBuilder::new(header(kind)).finish();
        assert_eq!(encode_entry(CLUSTER, &EntryView::parse(&entry).unwrap()), None, "{kind:?}");
    }
}

#[test]
fn record_is_never_larger_than_its_entry() {
    for entry in [rows(), start()] {
        assert!(shipped(&entry).len() <= entry.len());
    }
}

#[test]
fn heartbeat_round_trips() {
    assert_eq!(decode(&heartbeat().encode()), Ok(LinkRecord::Heartbeat(heartbeat())));
}

#[test]
fn closed_timestamp_without_elapsed_time_round_trips() {
    let mut heartbeat_without_time = heartbeat();
    heartbeat_without_time.closed_timestamps[0].elapsed_micros = None;
    assert_eq!(
        decode(&heartbeat_without_time.encode()),
        Ok(LinkRecord::Heartbeat(heartbeat_without_time))
    );
}

#[test]
fn list_above_its_limit_is_refused() {
    let mut bytes = heartbeat().encode().to_vec();
    bytes[56..60].copy_from_slice(&(TOO_MANY_ECHOES).to_le_bytes());
    assert!(matches!(decode(&reseal(bytes)), Err(LinkRecordError::Malformed(_))));
}
const TOO_MANY_ECHOES: u32 = crate::limits::LINK_ECHOES as u32 + 1;

/// Updates length and checksum, as a later release would have written them.
fn reseal(bytes: Vec<u8>) -> Bytes {
    finish_record(bytes)
}

#[test]
fn unsupported_record_identifies_the_stream_to_block() {
    let check_unsupported = |at: usize, field| {
        let mut bytes = shipped(&rows()).to_vec();
        bytes[at] = 77;
        let error = decode(&reseal(bytes)).unwrap_err();
        let LinkRecordError::Unsupported { head, number: 77, what: field_found } = error else {
            panic!("{error}");
        };
        assert_eq!((field_found, head.stream.shard), (field, ShardId(513)));
    };
    check_unsupported(8, UnsupportedField::Version);
    check_unsupported(9, UnsupportedField::Kind);
    check_unsupported(36, UnsupportedField::EntryKind);
}

#[test]
fn received_record_with_a_merged_row_is_refused() {
    let mut bytes = shipped(&rows()).to_vec();
    let at = bytes.len() - record(RecordKind::ImageAndDelta, b"another key").len();
    let image = record(RecordKind::Image, b"another key");
    bytes[at..].copy_from_slice(&image);
    assert!(matches!(decode(&reseal(bytes)), Err(LinkRecordError::Malformed(_))));
}

#[test]
fn record_formats_match_the_golden_files() {
    let golden_files = [
        (shipped(&rows()), &include_bytes!("../../tests/golden/link-entry-v1.bin")[..]),
        (heartbeat().encode(), &include_bytes!("../../tests/golden/link-heartbeat-v1.bin")[..]),
    ];
    for (written, golden) in golden_files {
        assert_eq!(written, golden);
        decode(&Bytes::from_static(golden)).unwrap();
    }
}

proptest! {
    #[test]
    fn flipped_bit_is_always_detected(at in any::<prop::sample::Index>(), bit in 0..8) {
        for original in [shipped(&rows()), heartbeat().encode()] {
            let mut bytes = original.to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= 1_u8 << bit;
            let decoded = decode(&Bytes::from(bytes));
            prop_assert!(matches!(decoded, Err(LinkRecordError::Malformed(_))), "bit {bit} at {at}");
        }
    }
}
