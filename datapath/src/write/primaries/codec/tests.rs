//! Tests that parts and responses round-trip, and that damaged or invalid ones are refused.

use super::*;
use crate::write::writer::Blanking;
use crate::{
    deadline::Deadline,
    routing::message_header::{damage_payload, finish_message},
    trace::TraceContext,
    write::writer::{
        AckLevel, BatchKind, EventBatch, EventOffset, EventOrigin, EventTopic, EventWrite,
        ReaderToken, RowChange, RowWrite, WriteBatch, WriteContent, WritePart, WriteRow,
    },
};
use bytes::Bytes;
use proptest::{collection::vec, option, prelude::*};
use proto::{
    cell_list::CellList,
    hlc::Hlc,
    id::{
        Epoch, FeatureId, Incarnation, Position, ProjectId, RegionId, ResidencyId, Revision,
        RowSetId, SchemaVersion, Sequence, ShardId, SourceId, SourcePartition,
    },
    key::{EntityKey, KeyHash},
    limits::{CELL_BYTES, ROWS_PER_ENTRY},
    reason::{ErrorReason, RequestError},
    request::{RequestId, RequestPartNumber, RowRejection, RowSummary},
    row::{CellValue, EventWriter},
    time::EventTime,
    version::ChangelogPosition,
};
use replication::{
    FencingToken,
    deduplication::WriteReceipt,
    write::{Copies, WriteOutcome},
};
use std::time::Duration;

const FENCE: FencingToken = FencingToken { incarnation: Incarnation(2), epoch: Epoch(7) };

fn batch(rows: Vec<WriteRow>) -> WriteBatch {
    WriteBatch {
        project: ProjectId(3),
        revision: Revision(40),
        id: RequestId::from_parts(1_795_000_000_000, 99),
        ack: AckLevel::OneOther,
        token: Bytes::new(),
        value_region: RegionId(2),
        deadline: Deadline(0),
        trace: Some(TraceContext::from_bytes([7; TraceContext::BYTES])),
        kind: BatchKind::Events(EventBatch { origin: TOPIC, incarnations: 64 }),
        parts: vec![WritePart {
            shard: ShardId(17),
            residency: ResidencyId(1),
            number: RequestPartNumber(4),
            rows,
        }],
    }
}

fn row(number: u32, key: &str, change: RowChange) -> WriteRow {
    let mut canonical = EntityKey::new();
    canonical.push_string(key).unwrap();
    WriteRow {
        write: 1,
        row: number,
        row_set: RowSetId(5),
        schema: SchemaVersion(2),
        hash: KeyHash(u64::from(number) << 40),
        key: canonical,
        event_time: (number != 2)
            .then(|| EventTime::saturating(1_795_000_000_000_000 + u64::from(number))),
        content: change.into(),
    }
}

const READER: ReaderToken =
    ReaderToken { shard: ShardId(9), incarnation: Incarnation(1), epoch: Epoch(5) };
const TOPIC: EventOrigin = EventOrigin::Topic {
    topic: EventTopic { writer: EventWriter::Source(SourceId(3)), id_hash: 77 },
    reader: READER,
};
const AFTER_HLC: Hlc = Hlc(1 << 60);
const TIMEOUT: Duration = Duration::from_micros(123_456);

fn encoded(rows: Vec<WriteRow>) -> Bytes {
    encode_part(&batch(rows), 0, FENCE, AFTER_HLC, TIMEOUT).unwrap()
}

fn sample_rows() -> Vec<WriteRow> {
    let cells = vec![
        (FeatureId(0), CellValue::Value(Bytes::from_static(b"12345678"))),
        (FeatureId(3), CellValue::Null),
        (FeatureId(9), CellValue::Value(Bytes::new())),
    ];
    vec![
        row(0, "a", RowChange::Set(cells.into_iter().collect())),
        row(1, "", RowChange::Delete),
        row(1, "", RowChange::Erase),
        row(2, "b", RowChange::Set(CellList::default())),
        row(3, "c", RowChange::Restore(Bytes::from_static(b"a record"))),
    ]
}

#[test]
fn part_round_trips() {
    let message = decode_part(&encoded(sample_rows())).unwrap();
    let batch = batch(sample_rows());
    let expected = PartWriteMessage {
        timeout: TIMEOUT,
        fence: FENCE,
        after_hlc: AFTER_HLC,
        project: batch.project,
        revision: batch.revision,
        request: batch.id,
        ack: batch.ack,
        value_region: batch.value_region,
        trace: batch.trace,
        kind: batch.kind,
        part: batch.parts[0].clone(),
    };
    assert_eq!(message, expected);
}

#[test]
fn each_kind_of_batch_round_trips_with_the_positions_of_its_rows_and_events() {
    let position = Some(ChangelogPosition { changelog: u64::MAX, offset: 8 });
    let offset = Some(EventOffset { partition: SourcePartition(2), offset: 9 });
    let blanked = |blanking| {
        let blanking = Some(Box::new(blanking));
        WriteContent::Event(EventWrite {
            fields: CellList::default(),
            offset,
            accepted_at: None,
            era: Default::default(),
            blanking,
        })
    };
    let contents = [
        WriteContent::Row(RowWrite { change: RowChange::Delete, position, is_new_upsert: false }),
        WriteContent::Row(RowWrite {
            change: RowChange::Set(CellList::default()),
            position,
            is_new_upsert: true,
        }),
        WriteContent::Event(EventWrite {
            fields: CellList::default(),
            offset,
            accepted_at: None,
            era: Default::default(),
            blanking: None,
        }),
        WriteContent::Event(EventWrite {
            fields: CellList::default(),
            offset,
            accepted_at: Some(EventTime::saturating(5)),
            era: Revision(7),
            blanking: None,
        }),
        blanked(Blanking::All),
        blanked(Blanking::Fields { fields: [0, 300].map(FeatureId).into(), is_blocked: true }),
    ];
    let rows = contents.map(|content| WriteRow { content, ..row(0, "a", RowChange::Delete) });
    let events = |origin| BatchKind::Events(EventBatch { origin, incarnations: 64 });
    for kind in [
        BatchKind::Request,
        BatchKind::Rows { reader: READER },
        events(TOPIC),
        events(EventOrigin::WindowBuild { origin: RegionId(2), version: SchemaVersion(3) }),
    ] {
        let batch = WriteBatch { kind, ..batch(rows.to_vec()) };
        let bytes = encode_part(&batch, 0, FENCE, AFTER_HLC, TIMEOUT).unwrap();
        let message = decode_part(&bytes).unwrap();
        assert_eq!(message.kind, kind);
        assert_eq!(message.part.rows, rows);
    }
}

#[test]
fn changed_and_missing_bytes_are_detected() {
    let part = encoded(sample_rows());
    let response = encode_response(&WriteOutcome::Refused {
        error: RequestError::for_field(ErrorReason::NoPrimary, "x", "no primary"),
        retry_after: Some(Duration::from_millis(50)),
    });
    for index in 0..part.len() {
        let mut bytes = part.to_vec();
        bytes[index] ^= 0x10;
        assert!(decode_part(&bytes.into()).is_err(), "byte {index}");
        assert!(decode_part(&part.slice(..index)).is_err(), "truncated at {index}");
    }
    for index in 0..response.len() {
        let mut bytes = response.to_vec();
        bytes[index] ^= 0x10;
        assert!(decode_response(&bytes).is_err(), "byte {index}");
        assert!(decode_response(&response[..index]).is_err(), "truncated at {index}");
    }
}

/// The bytes have a valid checksum, so the decoder must find the fault itself.
#[test]
fn values_beyond_limits_or_out_of_order_are_refused() {
    let fault = |rows| decode_part(&encoded(rows)).unwrap_err().fault;
    let null = |feature| (FeatureId(feature), CellValue::Null);
    let cells = |cells: Vec<_>| {
        let cells = cells.into_iter().collect();
        vec![row(0, "a", RowChange::Set(cells))]
    };
    assert_eq!(
        fault(cells(vec![null(4), null(4)])),
        "the cells of a row are not in ascending order"
    );
    let large = CellValue::Value(vec![0; CELL_BYTES + 1].into());
    assert_eq!(fault(cells(vec![(FeatureId(0), large)])), "a cell exceeds its limit");
    assert_eq!(fault(Vec::new()), "it has more rows than a log entry may have, or none");
    let many = (0..=ROWS_PER_ENTRY as u32).map(|number| row(number, "", RowChange::Delete));
    assert_eq!(fault(many.collect()), "it has more rows than a log entry may have, or none");
    let mut newer = encoded(sample_rows()).to_vec();
    newer[0] = VERSION as u8 + 1;
    let error = decode_part(&newer.into()).unwrap_err();
    assert!(error.fault.contains("same release"), "{error}");
    let mut longer = encoded(sample_rows()).to_vec();
    longer.push(0);
    assert_eq!(
        decode_part(&finish_message(longer)).unwrap_err().fault,
        "it has bytes past its end"
    );
}

#[test]
fn rows_too_large_for_an_entry_are_not_sent() {
    let cell = || CellValue::Value(vec![0; CELL_BYTES].into());
    let cells = (0..8).map(|feature| (FeatureId(feature), cell())).collect();
    let rows = vec![row(0, "a", RowChange::Set(cells))];
    let error = encode_part(&batch(rows), 0, FENCE, AFTER_HLC, TIMEOUT).unwrap_err();
    assert_eq!(error.reason, ErrorReason::TooLarge);
}

#[test]
fn responses_round_trip() {
    let rejection = RowRejection {
        write: 0,
        row: 4,
        error: RequestError::for_field(ErrorReason::EventTimeTooOld, "event_time", "too old"),
    };
    let receipt = WriteReceipt {
        position: Position(9),
        residency: ResidencyId(1),
        incarnation: Incarnation(2),
        sequence: Sequence(8),
        hlc: Hlc(77),
        outcome: RowSummary {
            superseded_values: 0,
            duplicates: 0,
            accepted: 3,
            superseded: 1,
            expired: 1,
            erased: 0,
            superseded_by: Some(EventTime::saturating(7)),
            rejected: vec![rejection],
        },
        fingerprint: None,
    };
    let refused = |retry_after| WriteOutcome::Refused {
        error: RequestError::new(ErrorReason::NotReady, "later"),
        retry_after,
    };
    for response in [
        WriteOutcome::Unknown,
        WriteOutcome::Written { receipt, copies: Copies::in_own_region(3) },
        refused(None),
        refused(Some(Duration::from_millis(50))),
    ] {
        assert_eq!(decode_response(&encode_response(&response)), Ok(response));
    }
}

fn any_row() -> impl Strategy<Value = WriteRow> {
    let content = option::of(vec(any::<u8>(), 0..40))
        .prop_map(|value| value.map_or(CellValue::Null, |bytes| CellValue::Value(bytes.into())));
    let cells = prop::collection::btree_map(0..2_048_u16, content, 0..6);
    let change = option::of(cells).prop_map(|cells| {
        cells.map_or(RowChange::Delete, |cells| {
            RowChange::Set(cells.into_iter().map(|(f, c)| (FeatureId(f), c)).collect())
        })
    });
    let record = vec(any::<u8>(), 0..60).prop_map(|bytes| RowChange::Restore(bytes.into()));
    let change = prop_oneof![4 => change, 1 => record];
    (any::<u32>(), "[a-z]{0,30}", change)
        .prop_map(|(number, key, change)| row(number, &key, change))
}

proptest! {
    #[test]
    fn parts_with_any_rows_round_trip(rows in vec(any_row(), 1..20)) {
        let sent = decode_part(&encoded(rows.clone())).unwrap();
        prop_assert_eq!(sent.part.rows, rows);
    }

    #[test]
    fn decoding_any_bytes_does_not_panic(mut bytes in vec(any::<u8>(), 6..400)) {
        bytes[..2].copy_from_slice(&VERSION.to_le_bytes());
        let bytes = finish_message(bytes);
        let _ = decode_part(&bytes);
        let _ = decode_response(&bytes);
    }
}

#[test]
fn damage_with_valid_checksum_does_not_panic() {
    let part = encoded(sample_rows());
    let outcome = WriteOutcome::Refused {
        error: RequestError::for_field(ErrorReason::NoPrimary, "x", "no primary"),
        retry_after: Some(Duration::from_millis(50)),
    };
    let response = encode_response(&outcome);
    proptest!(ProptestConfig::with_cases(10_000), |(changes: [(proptest::sample::Index, u8); 2])| {
        drop(decode_part(&damage_payload(&part, &changes)));
        drop(decode_response(&damage_payload(&response, &changes)));
    });
}
