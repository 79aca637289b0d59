//! Tests the layout of staged rows, and records that cannot be staged.

use super::*;
use proto::{
    hlc::Hlc,
    id::{RegionId, RowSetId, SchemaVersion},
    record::{RecordKind, encode},
    row::{Cell, CellValue},
    schema::Column,
    version::CellVersion,
};

#[test]
fn adjacent_columns_of_fixed_width_are_one_run() {
    let types = ["int64", "float32", "string", "bool", "int32", "int64"];
    let columns = types.map(|ty| Column::new(ty.parse().unwrap())).to_vec();
    let schema = Arc::new(RowSchema::new(RowSetId(1), SchemaVersion(1), columns));
    let layout = RowLayout::new(schema, [5, 4, 3, 2, 1, 0, 0].map(FeatureId));
    assert_eq!(layout.row_bytes(), 8 + 4 + VARIABLE_RANGE_BYTES + 1 + 4 + 8);
    let expected = [
        ByteRun { record_range: 0..12, row_range: 0..12 },
        ByteRun { record_range: 16..29, row_range: 20..33 },
    ];
    assert_eq!(layout.runs(), expected);
    assert_eq!(layout.column_index(FeatureId(3)), Some(3));
}

#[test]
fn malformed_record_does_not_shift_the_next_rows() {
    let columns = ["int64", "string"].map(|ty| Column::new(ty.parse().unwrap()));
    let schema = Arc::new(RowSchema::new(RowSetId(1), SchemaVersion(1), columns.to_vec()));
    let layout = Arc::new(RowLayout::new(Arc::clone(&schema), [FeatureId(0), FeatureId(1)]));
    let version = CellVersion {
        event_time: EventTime::saturating(5),
        write_time: Hlc(6),
        origin: RegionId(1),
    };
    let mut row = Row::default();
    let cell = |content: &'static [u8]| Cell::Latest {
        version,
        content: CellValue::Value(content.into()),
    };
    row.set(FeatureId(0), cell(&[7, 0, 0, 0, 0, 0, 0, 0]));
    row.set(FeatureId(1), cell(b"text"));
    let good = encode(&row, RecordKind::ImageAndDelta, b"key", &schema).unwrap().bytes;
    let mut malformed = good.clone();
    let end = RecordView::parse(&good).unwrap().fixed_area_offset() + 8;
    malformed[end..end + 4].copy_from_slice(&u32::MAX.to_le_bytes());

    let mut staging = StagedRows::with_capacity(layout, 2);
    let malformed_record = RecordView::parse(&malformed).unwrap();
    assert!(staging.push_record(&malformed_record, &schema).is_err());
    staging.push_unavailable();
    staging.push_record(&RecordView::parse(&good).unwrap(), &schema).unwrap();
    let row_bytes = staging.layout().row_bytes();
    assert_eq!((staging.row_count(), staging.fixed_bytes().len()), (2, 2 * row_bytes));
    assert_eq!(staging.fixed_bytes()[row_bytes], 7);
}
