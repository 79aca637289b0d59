//! Records: round trips of any row, corruption of any byte, and the golden file.

use super::{
    RecordKind, RecordView, UNKNOWN_WRITE_TIME, encode, encode_cells, pack, seal, set_write_time,
    unpack,
};
use crate::{
    codec::ByteReader,
    hlc::Hlc,
    id::{FeatureId, Position, RegionId, RowSetId, SchemaVersion, SourceId},
    row::{Cell, CellValue, EventWriter, PartialAggregate, RegionalValue, Row},
    schema::{Column, Combine, RowSchema},
    time::EventTime,
    types::FeatureType,
    version::CellVersion,
};
use proptest::prelude::*;
use smallvec::SmallVec;

const TYPES: [&str; 8] =
    ["int64", "bool", "string", "float32", "vector<int8, 3>", "list<string>", "bytes", "int64"];

/// Column 7 combines regions.
fn schema() -> RowSchema {
    let mut columns: Vec<_> = TYPES.iter().map(|ty| Column::new(ty.parse().unwrap())).collect();
    columns[7].combine = Combine::Sum;
    RowSchema::new(RowSetId(9), SchemaVersion(2), columns)
}

fn version(event: u64, write: u64, origin: u16) -> CellVersion {
    CellVersion {
        event_time: EventTime::saturating(event),
        write_time: Hlc(write),
        origin: RegionId(origin),
    }
}

fn value(bytes: &[u8]) -> CellValue {
    CellValue::Value(bytes.to_vec().into())
}

fn latest(version: CellVersion, content: CellValue) -> Cell {
    Cell::Latest { version, content }
}

fn sealed(row: &Row, kind: RecordKind) -> Vec<u8> {
    let mut bytes = encode(row, kind, b"key", &schema()).unwrap().bytes;
    seal(&mut bytes, Position(0x1234_5678_9abc));
    bytes
}

fn check_round_trip(row: &Row) {
    let bytes = sealed(row, RecordKind::Image);
    let view = RecordView::parse(&bytes).unwrap();
    view.verify().unwrap();
    assert_eq!(view.to_row(&schema()).unwrap(), *row);
    assert_eq!(
        (view.key(), view.row_set(), view.position()),
        (&b"key"[..], RowSetId(9), Position(0x1234_5678_9abc))
    );
    assert_eq!(Some(view.version()), row.version());
    assert_eq!(view.deletion(), row.deletion);
    let mut packed = Vec::new();
    let mut unpacked = Vec::new();
    pack(&view, &mut packed);
    let mut reader = ByteReader::new(&packed, "record");
    unpack(&mut reader, &mut unpacked).unwrap();
    assert_eq!((unpacked, reader.finish()), (bytes, Ok(())));
}

/// A row with every kind of cell, two versions and a deletion.
fn row_with_all_cell_kinds() -> Row {
    let new = version(200, 20, 1);
    let old = version(150, 30, 2);
    let mut row =
        Row { deletion_mark: None, deletion: Some(version(100, 10, 1)), cells: Vec::new() };
    row.set(FeatureId(0), latest(new, value(&7_i64.to_le_bytes())));
    row.set(FeatureId(1), latest(old, CellValue::Null));
    row.set(FeatureId(2), latest(new, value("grüße".as_bytes())));
    row.set(FeatureId(4), latest(old, value(&[1, 2, 255])));
    row.set(FeatureId(6), latest(new, value(b"")));
    let regional_value =
        |region, version, content| RegionalValue { region: RegionId(region), version, content };
    let values = SmallVec::from([
        regional_value(1, new, value(&5_i64.to_le_bytes())),
        regional_value(2, old, CellValue::Null),
    ]);
    row.set(FeatureId(7), Cell::Regional(values));
    row
}

#[test]
fn row_with_all_cell_kinds_round_trips() {
    check_round_trip(&row_with_all_cell_kinds());
    check_round_trip(&Row::deleted(version(5, 6, 7)));
}

#[test]
fn mark_of_a_deletion_round_trips_with_and_without_cells() {
    let position = crate::version::ChangelogPosition { changelog: u64::MAX, offset: 7 };
    let mark = crate::version::DeletionMark { position, newest_raised: EventTime::saturating(90) };
    for row in [row_with_all_cell_kinds(), Row::deleted(version(100, 10, 1))] {
        check_round_trip(&Row { deletion_mark: Some(mark), ..row });
    }
}

#[test]
fn record_format_matches_the_golden_file() {
    let golden = include_bytes!("../../tests/golden/record-v1.bin");
    assert_eq!(sealed(&row_with_all_cell_kinds(), RecordKind::Image), golden);
    let view = RecordView::parse(golden).unwrap();
    assert_eq!(view.to_row(&schema()).unwrap(), row_with_all_cell_kinds());
}

#[test]
fn partial_aggregates_survive_a_round_trip_and_only_a_new_one_gets_the_write_time() {
    let schema = RowSchema::for_aggregates(RowSetId(1), SchemaVersion(1));
    let row = |newest| {
        let partial = |writer, version, bytes: &'static [u8]| PartialAggregate {
            writer,
            version,
            deleted_through: EventTime::saturating(3),
            bytes: bytes.into(),
        };
        let partials = vec![
            partial(EventWriter::Region(RegionId(u16::MAX)), version(5, 5, 2), b"old"),
            partial(EventWriter::Source(SourceId(0)), newest, b"new"),
        ];
        Row { cells: vec![Some(Cell::Aggregates(partials))], ..Row::deleted(version(3, 1, 1)) }
    };
    let undated = row(version(u64::MAX, UNKNOWN_WRITE_TIME.0, 1));
    let mut record = encode(&undated, RecordKind::Image, b"key", &schema).unwrap();
    set_write_time(&mut record, Hlc(9), Some(EventTime::saturating(8)));
    let record = RecordView::parse(&record.bytes).unwrap();
    assert_eq!(record.to_row(&schema).unwrap(), row(version(8, 9, 1)));
    assert!(record.version() == version(8, 9, 1) && !record.is_full());
}

#[test]
fn packed_form_matches_the_golden_file_and_no_flipped_bit_yields_another_record() {
    let record = include_bytes!("../../tests/golden/record-v1.bin");
    let mut packed = Vec::new();
    pack(&RecordView::parse(record).unwrap(), &mut packed);
    assert_eq!(packed, include_bytes!("../../tests/golden/packed-record-v1.bin"));
    for bit in 0..packed.len() * 8 {
        let mut flipped = packed.clone();
        let mut unpacked = Vec::new();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let verified = unpack(&mut ByteReader::new(&flipped, "record"), &mut unpacked)
            .and_then(|()| RecordView::parse(&unpacked)?.verify());
        assert!(verified.is_err() || unpacked == record, "bit {bit}");
    }
}

#[test]
fn row_with_every_feature_and_one_version_is_full() {
    let full_schema = RowSchema::new(
        RowSetId(1),
        SchemaVersion(1),
        vec![Column::new("bool".parse().unwrap()); 2],
    );
    let mut row = Row::default();
    row.set(FeatureId(0), latest(version(1, 1, 1), value(&[1])));
    let is_full = |row: &Row| {
        let bytes = encode(row, RecordKind::ImageAndDelta, b"", &full_schema).unwrap().bytes;
        RecordView::parse(&bytes).unwrap().is_full()
    };
    assert!(!is_full(&row), "a feature is missing");
    row.set(FeatureId(1), latest(version(1, 1, 1), CellValue::Null));
    assert!(is_full(&row), "a null counts as set");
    row.deletion = Some(version(0, 0, 0));
    assert!(!is_full(&row), "the row has a deletion");
    row.deletion = None;
    row.set(FeatureId(1), latest(version(2, 1, 1), value(&[1])));
    assert!(!is_full(&row), "it has two versions");
}

#[test]
fn write_time_is_set_in_every_version_without_one() {
    let without_write_time = CellVersion { write_time: UNKNOWN_WRITE_TIME, ..version(200, 0, 1) };
    let mut row = row_with_all_cell_kinds();
    row.set(FeatureId(0), latest(without_write_time, value(&1_i64.to_le_bytes())));
    let values = SmallVec::from([RegionalValue {
        region: RegionId(1),
        version: without_write_time,
        content: value(&5_i64.to_le_bytes()),
    }]);
    row.set(FeatureId(7), Cell::Regional(values));
    let mut encoded = encode(&row, RecordKind::Image, b"key", &schema()).unwrap();
    set_write_time(&mut encoded, Hlc(77), Some(EventTime::saturating(300)));
    let decoded = RecordView::parse(&encoded.bytes).unwrap().to_row(&schema()).unwrap();
    let expected = version(300, 77, 1);
    assert_eq!(decoded.cell(FeatureId(0)).unwrap().version(), expected);
    assert_eq!(decoded.cell(FeatureId(7)).unwrap().version(), expected);
    assert_eq!(
        decoded.cell(FeatureId(4)).unwrap().version(),
        version(150, 30, 2),
        "other versions are unchanged"
    );
}

#[test]
fn record_can_have_more_than_255_versions() {
    let columns = vec![Column::new("bool".parse().unwrap()); 600];
    let schema = RowSchema::new(RowSetId(1), SchemaVersion(1), columns);
    let mut row = Row::default();
    for feature in 0..600 {
        row.set(FeatureId(feature), latest(version(u64::from(feature), 1, 1), value(&[1])));
    }
    let encoded = encode(&row, RecordKind::Image, b"", &schema).unwrap();
    let view = RecordView::parse(&encoded.bytes).unwrap();
    assert_eq!(view.extra_versions(), 599);
    assert_eq!(view.to_row(&schema).unwrap(), row);
}

#[test]
fn too_large_and_empty_rows_are_refused() {
    let mut row = Row::default();
    assert!(encode(&row, RecordKind::Image, b"", &schema()).is_err());
    row.set(FeatureId(6), latest(version(1, 1, 1), value(&vec![0; 900 << 10])));
    assert!(
        encode(&row, RecordKind::Image, b"", &schema())
            .unwrap_err()
            .to_string()
            .contains("the limit is 921600")
    );
}

fn versions() -> impl Strategy<Value = CellVersion> {
    (10..14_u64, 0..3_u64, 0..3_u16)
        .prop_map(|(event, write, origin)| version(event, write, origin))
}

fn contents(ty: FeatureType) -> impl Strategy<Value = CellValue> {
    let lengths = ty.width().map_or(0..300, |width| width..width + 1);
    prop_oneof![
        1 => Just(CellValue::Null),
        5 => prop::collection::vec(any::<u8>(), lengths).prop_map(|bytes| CellValue::Value(bytes.into())),
    ]
}

/// The values of a write, for most of the features of [`TYPES`] but the last.
fn written_values() -> impl Strategy<Value = Vec<Option<CellValue>>> {
    let value = |ty: &&str| prop::option::weighted(0.9, contents(ty.parse().unwrap()));
    TYPES[..7].iter().map(value).collect::<Vec<_>>()
}

fn rows() -> impl Strategy<Value = Row> {
    let cells: Vec<_> = TYPES[..7]
        .iter()
        .map(|ty| {
            prop::option::of(
                (versions(), contents(ty.parse().unwrap())).prop_map(|(v, c)| latest(v, c)),
            )
        })
        .collect();
    let deletion = prop::option::of((0..9_u64).prop_map(|event| version(event, 1, 1)));
    (deletion, cells).prop_map(|(deletion, cells)| {
        let mut row = Row { deletion_mark: None, deletion, cells };
        row.trim_empty_cells();
        row
    })
}

proptest! {
    #[test]
    fn any_row_round_trips(row in rows().prop_filter("nothing to store", |row| !row.is_empty())) {
        check_round_trip(&row);
    }

    #[test]
    fn cells_of_one_version_are_encoded_like_their_row(values in written_values()) {
        let columns = schema().columns()[..7].to_vec();
        let schema = RowSchema::new(RowSetId(9), SchemaVersion(2), columns);
        let version = CellVersion { write_time: UNKNOWN_WRITE_TIME, ..version(200, 0, 1) };
        let features = (0..).map(FeatureId).zip(&values);
        let cells = features.filter_map(|(feature, value)| Some((feature, value.as_ref()?)));
        let mut row = Row::default();
        for (feature, value) in cells.clone() {
            row.set(feature, latest(version, value.clone()));
        }
        prop_assume!(row.has_cells());
        let cells = cells.map(|(feature, value)| (feature, value.clone())).collect();
        let kind = RecordKind::ImageAndDelta;
        let encoded = encode_cells(&cells, version, kind, b"key", &schema);
        prop_assert_eq!(encoded, encode(&row, kind, b"key", &schema));
    }

    #[test]
    fn flipped_bit_is_always_detected(at in any::<prop::sample::Index>(), bit in 0..8) {
        let mut bytes = sealed(&row_with_all_cell_kinds(), RecordKind::Image);
        let at = at.index(bytes.len());
        bytes[at] ^= 1_u8 << bit;
        let is_detected = RecordView::parse(&bytes).and_then(|view| view.verify()).is_err();
        prop_assert!(is_detected, "a flip of bit {bit} at {at} passed");
    }

    #[test]
    fn decoding_any_bytes_never_panics(mut bytes: Vec<u8>, length in 0..512_u32) {
        if bytes.len() > 8 {
            bytes[4..8].copy_from_slice(&(length & !15).to_le_bytes());
        }
        if let Ok(view) = RecordView::parse(&bytes) {
            let _ = view.to_row(&schema());
        }
    }

    #[test]
    fn decoding_a_corrupt_record_never_panics(row in rows(), at in any::<prop::sample::Index>(), byte: u8) {
        prop_assume!(!row.is_empty());
        let mut bytes = sealed(&row, RecordKind::Image);
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Ok(view) = RecordView::parse(&bytes) {
            let _ = (view.to_row(&schema()), view.version(), view.deletion(), view.key());
        }
    }
}
