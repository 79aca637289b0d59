//! Files as other tools write them: which values arrive, and which files are refused.

use super::*;
use arrow_array::{
    ArrayRef, BinaryArray, BooleanArray, Date32Array, FixedSizeListArray, Float32Array, Int32Array,
    Int64Array, LargeStringArray, ListArray, RecordBatch, StringArray, TimestampNanosecondArray,
    UInt64Array,
    types::{Float32Type, Int64Type},
};
use parquet::{
    arrow::ArrowWriter,
    file::{metadata::KeyValue, properties::WriterProperties},
};
use std::{fs::File, sync::Arc};

pub(super) fn write_parquet(path: &Path, columns: Vec<(&str, ArrayRef)>) {
    let batch = RecordBatch::try_from_iter_with_nullable(
        columns.into_iter().map(|(name, array)| (name, array, true)),
    )
    .unwrap();
    let mut writer =
        ArrowWriter::try_new(File::create(path).unwrap(), batch.schema(), None).unwrap();
    writer.write(&batch).unwrap();
    writer.close().unwrap();
}

/// `testdata/create.py` writes the files.
#[tokio::test]
async fn files_of_common_tools_are_loaded_as_they_are() {
    let entity = r#"{"name": "thing", "keys": [{"name": "id", "type": "string"}]}"#;
    let view = r#"{"name": "things", "entity": "thing", "features": [
        {"name": "whole", "type": "int64"}, {"name": "ratio", "type": "float32"}, {"name": "at", "type": "timestamp"},
        {"name": "name", "type": "string"}, {"name": "embedding", "type": "vector<float32, 2>"}]}"#;
    for file in [
        "pandas.parquet",
        "pandas.csv",
        "pandas.jsonl",
        "spark.parquet",
        "duckdb.parquet",
        "duckdb.csv.gz",
        "duckdb.json",
        "polars.parquet",
        "polars.ndjson",
        "datasets.parquet",
        "snowflake.parquet",
    ] {
        let mut test = LoadTest::new(entity, view, file).await;
        // The other tools write the zone, or INT96.
        if file.starts_with("duckdb") || file.starts_with("snowflake") {
            test.options.time_zone = "UTC";
        }
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/load/testdata");
        fs::copy(data.join(file), test.path(file)).unwrap();
        let summary = test.load().await.unwrap();
        assert_eq!(summary.counts, counts(2, 0), "{file}: {:?}", test.rejects());
        let value = |value| Some(CellInput::Value(value));
        let expected = [
            (
                "00000000-0000-0000-0000-00000000000a",
                [
                    value(TypedValue::Int64(5)),
                    value(TypedValue::Float32(0.1)),
                    value(TypedValue::Timestamp(253_402_214_400_000_000)),
                    Some(CellInput::Null),
                    value(TypedValue::Float32Vector(vec![0.1, 2.0])),
                ],
            ),
            (
                "00000000-0000-0000-0000-00000000000b",
                [
                    Some(CellInput::Null),
                    value(TypedValue::Float32(0.2)),
                    value(TypedValue::Timestamp(-11_676_096_000_000_000)),
                    Some(CellInput::Null),
                    Some(CellInput::Null),
                ],
            ),
        ];
        for (key, cells) in expected {
            let features = ["whole", "ratio", "at", "name", "embedding"];
            let stored = features.map(|feature| test.cell(key, feature));
            assert_eq!(stored, cells, "{file}");
            let event_time = test.gateway.row("things", &[key]).unwrap().event_time;
            assert_eq!(event_time, 1_795_132_800_000_000, "{file}");
        }
    }
}

/// What pandas writes by default: an index without a name, `5.0` for 5, and times without a zone.
#[tokio::test]
async fn csv_of_pandas_is_loaded_as_it_is() {
    let rows = ",id,count,ratio,note,event_timestamp\n0,1,5.0,0.5,a,2026-11-20 00:00:00\n1,2,,,,2026-11-20\n";
    let mut test = LoadTest::with_text("rows.csv", rows).await;
    test.options.time_zone = "UTC";
    assert_eq!(test.load().await.unwrap().counts, counts(2, 0));
    assert_eq!(test.cell("1", "count"), int(5));
    for key in ["1", "2"] {
        let event_time = test.gateway.row("things", &[key]).unwrap().event_time;
        assert_eq!(event_time, 1_795_132_800_000_000);
    }
}

/// pandas describes such an index in the metadata of the file, and writes no column for it.
#[tokio::test]
async fn evenly_spaced_index_of_pandas_is_a_join_key() {
    let test = LoadTest::new(ENTITY, VIEW, "rows.parquet").await;
    let index = r#"{"kind": "range", "name": "id", "start": 40, "stop": 60, "step": 5}"#;
    let metadata = KeyValue::new("pandas".to_owned(), format!("{{\"index_columns\": [{index}]}}"));
    let properties = WriterProperties::builder().set_key_value_metadata(Some(vec![metadata]));
    let counts: ArrayRef = Arc::new(Int64Array::from(vec![1, 2, 3, 4]));
    let batch = RecordBatch::try_from_iter([("count", counts)]).unwrap();
    let file = File::create(test.path("rows.parquet")).unwrap();
    let mut writer = ArrowWriter::try_new(file, batch.schema(), Some(properties.build())).unwrap();
    writer.write(&batch).unwrap();
    writer.close().unwrap();
    assert_eq!(test.load().await.unwrap().counts, super::counts(4, 0));
    assert_eq!((test.cell("40", "count"), test.cell("55", "count")), (int(1), int(4)));
}

#[tokio::test]
async fn column_with_event_times_of_a_feature_restores_absent_values() {
    let test = LoadTest::new(ENTITY, VIEW, "rows.parquet").await;
    let times = |times: Vec<Option<i64>>| {
        Arc::new(TimestampNanosecondArray::from(times).with_timezone_utc())
    };
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from(vec![1, 2]))),
        ("event_time", times(vec![Some(20_000), Some(20_000)])),
        ("count", Arc::new(Int64Array::from(vec![Some(1), None]))),
        ("note", Arc::new(StringArray::from(vec![Some("a"), None]))),
        ("event_time:count", times(vec![Some(10_000), None])),
        ("event_time:note", times(vec![Some(20_000), Some(20_000)])),
    ];
    write_parquet(&test.path("rows.parquet"), columns);
    let summary = test.load().await.unwrap();
    assert_eq!(summary.counts, counts(2, 0), "rows of the file are counted");
    assert_eq!(summary.absent_features, ["ratio"]);
    assert_eq!((test.cell("1", "count"), test.cell("1", "note")), (int(1), text("a")));
    assert_eq!(test.cell("2", "count"), None, "it was never set");
    assert_eq!(test.cell("2", "note"), Some(CellInput::Null));
}

#[tokio::test]
async fn absent_value_stays_absent_in_a_file_without_event_times_of_rows() {
    let test = LoadTest::new(ENTITY, VIEW, "rows.parquet").await;
    let no_time = TimestampNanosecondArray::from(vec![None::<i64>]);
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from(vec![1]))),
        ("count", Arc::new(Int64Array::from(vec![None::<i64>]))),
        ("note", Arc::new(StringArray::from(vec!["a"]))),
        ("event_time:count", Arc::new(no_time)),
    ];
    write_parquet(&test.path("rows.parquet"), columns);
    assert_eq!(test.load().await.unwrap().counts, counts(1, 0));
    assert_eq!(test.cell("1", "count"), None);
    assert_eq!(test.cell("1", "note"), text("a"));
}

const WIDE_VIEW: &str = r#"{"name": "things", "entity": "thing", "features": [
    {"name": "flag", "type": "bool"}, {"name": "small", "type": "int32"}, {"name": "big", "type": "int64"},
    {"name": "single", "type": "float32"}, {"name": "double", "type": "float64"}, {"name": "label", "type": "string"},
    {"name": "blob", "type": "bytes"}, {"name": "day", "type": "timestamp"}, {"name": "items", "type": "list<int64>"},
    {"name": "embedding", "type": "vector<float32, 2>"}]}"#;

fn wide_columns() -> Vec<(&'static str, ArrayRef)> {
    let lists = ListArray::from_iter_primitive::<Int64Type, _, _>([
        Some(vec![Some(1), Some(2)]),
        None,
        Some(vec![]),
    ]);
    let vectors = FixedSizeListArray::from_iter_primitive::<Float32Type, _, _>(
        [Some(vec![Some(1.0), Some(2.5)]), Some(vec![Some(0.0), Some(-1.0)]), None],
        2,
    );
    vec![
        ("id", Arc::new(UInt64Array::from(vec![1, 2, 3]))),
        ("flag", Arc::new(BooleanArray::from(vec![Some(true), None, Some(false)]))),
        ("small", Arc::new(Int64Array::from(vec![Some(-7), None, Some(1 << 31)]))),
        ("big", Arc::new(Int64Array::from(vec![Some(i64::MAX), Some((1 << 53) + 1), Some(0)]))),
        ("single", Arc::new(Float32Array::from(vec![0.1, f32::NAN, 1.0]))),
        ("double", Arc::new(Int32Array::from(vec![3, 4, 5]))),
        ("label", Arc::new(LargeStringArray::from(vec![Some("ä"), Some(""), None]))),
        ("blob", Arc::new(BinaryArray::from_vec(vec![b"\x00\xff", b"", b"x"]))),
        ("day", Arc::new(Date32Array::from(vec![Some(1), Some(-1), None]))),
        ("items", Arc::new(lists)),
        ("embedding", Arc::new(vectors)),
        (
            "at",
            Arc::new(TimestampNanosecondArray::from(vec![1_999, 2_000, 3_000]).with_timezone_utc()),
        ),
    ]
}

#[tokio::test]
async fn parquet_values_arrive_exactly_and_typed() {
    let mut test = LoadTest::new(ENTITY, WIDE_VIEW, "rows.parquet").await;
    test.options.event_time = Some("at");
    write_parquet(&test.path("rows.parquet"), wide_columns());
    let summary = test.load().await.unwrap();
    assert_eq!(summary.counts, counts(2, 1), "2^31 does not fit int32");
    let value = |key: &str, feature: &str| match test.cell(key, feature).unwrap() {
        CellInput::Value(value) => value,
        other => panic!("{feature} of {key} is {other:?}"),
    };
    assert_eq!(value("1", "flag"), TypedValue::Bool(true));
    assert_eq!(value("1", "small"), TypedValue::Int32(-7));
    assert_eq!(value("1", "big"), TypedValue::Int64(i64::MAX));
    assert_eq!(value("2", "big"), TypedValue::Int64((1 << 53) + 1));
    assert_eq!(value("1", "single"), TypedValue::Float32(0.1));
    assert_eq!(value("2", "single"), TypedValue::Float32(f32::NAN));
    assert_eq!(value("1", "double"), TypedValue::Float64(3.0));
    assert_eq!(value("1", "label"), TypedValue::String("ä".to_owned()));
    assert_eq!(
        value("2", "label"),
        TypedValue::String(String::new()),
        "an empty string is not null"
    );
    assert_eq!(value("1", "blob"), TypedValue::Bytes(vec![0, 255]));
    assert_eq!(value("1", "day"), TypedValue::Timestamp(86_400_000_000));
    assert_eq!(value("2", "day"), TypedValue::Timestamp(-86_400_000_000));
    assert_eq!(
        value("1", "items"),
        TypedValue::List(vec![TypedValue::Int64(1), TypedValue::Int64(2)])
    );
    assert_eq!(value("1", "embedding"), TypedValue::Float32Vector(vec![1.0, 2.5]));
    for feature in ["flag", "small", "items"] {
        assert_eq!(test.cell("2", feature), Some(CellInput::Null), "{feature}");
    }
    assert_eq!(
        test.gateway.row("things", &["1"]).unwrap().event_time,
        1,
        "rounded down to microseconds"
    );
    let rejects = test.rejects();
    assert_eq!(rejects[0]["message"], "2147483648 does not fit int32");
    assert_eq!(
        (&rejects[0]["raw"]["small"], &rejects[0]["raw"]["big"]),
        (&Json::from(1_u64 << 31), &Json::from(0))
    );
}

#[tokio::test]
async fn all_parquet_columns_of_wrong_types_are_reported_before_the_first_row() {
    let test = LoadTest::new(ENTITY, VIEW, "rows.parquet").await;
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from(vec![1]))),
        ("count", Arc::new(BooleanArray::from(vec![true]))),
        ("ratio", Arc::new(StringArray::from(vec!["1"]))),
        ("note", Arc::new(StringArray::from(vec!["a"]))),
    ];
    write_parquet(&test.path("rows.parquet"), columns);
    let expected = "column count is Boolean, and count is int64; column ratio is Utf8, and ratio is float64; \
                    cast the columns in the source, or leave out a feature with --map COLUMN=-";
    assert_eq!(test.load_error().await, expected);
    assert_eq!(test.gateway.count(), 0);
}

#[tokio::test]
async fn files_that_do_not_match_the_view_are_refused_before_the_first_row() {
    let check = async |file: &'static str, text: &str, part: &str| {
        let test = LoadTest::with_text(file, text).await;
        let message = test.load_error().await;
        assert!(message.contains(part), "{message}");
        assert_eq!(test.gateway.count(), 0);
    };
    check("rows.csv", "id\n1\n", "no column for any feature of view things").await;
    check("rows.csv", "count,ratio,note\n1,1,a\n", "no column for join key id").await;
    check("rows.csv", "id,count,ratio,note,more\n", "leave it out with --map more=-").await;
    check("rows.parquet", "not parquet", "cannot be read as Parquet").await;
    check("rows.txt", "", "must end in .parquet, .csv, .jsonl").await;
}

/// A partition of a frame has the description of the whole frame's index.
#[tokio::test]
async fn index_of_pandas_that_has_other_rows_than_the_file_is_refused() {
    let test = LoadTest::new(ENTITY, VIEW, "rows.parquet").await;
    let index =
        r#"{"index_columns": [{"kind": "range", "name": "id", "start": 1, "stop": 3, "step": 1}]}"#;
    let metadata = KeyValue::new("pandas".to_owned(), index.to_owned());
    let properties = WriterProperties::builder().set_key_value_metadata(Some(vec![metadata]));
    let counts: ArrayRef = Arc::new(Int64Array::from(vec![20]));
    let batch = RecordBatch::try_from_iter([("count", counts)]).unwrap();
    let file = File::create(test.path("rows.parquet")).unwrap();
    let mut writer = ArrowWriter::try_new(file, batch.schema(), Some(properties.build())).unwrap();
    writer.write(&batch).unwrap();
    writer.close().unwrap();
    assert!(test.load_error().await.contains("index=True"));
}

#[tokio::test]
async fn parquet_file_without_an_extension_and_with_an_index_of_times_needs_its_event_time() {
    let mut test = LoadTest::new(ENTITY, VIEW, "000000_0").await;
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from(vec![1]))),
        ("count", Arc::new(Int64Array::from(vec![5]))),
        (
            "__index_level_0__",
            Arc::new(TimestampNanosecondArray::from(vec![20_000]).with_timezone_utc()),
        ),
    ];
    write_parquet(&test.path("000000_0"), columns);
    let error = test.load_error().await;
    assert!(error.contains("--event-time __index_level_0__"), "{error}");
    test.options.event_time = Some("__index_level_0__");
    assert_eq!(test.load().await.unwrap().counts, counts(1, 0));
}

#[tokio::test]
async fn column_of_times_is_recognized_by_its_values() {
    let test =
        LoadTest::with_text("rows.csv", "id,count,lastSeen\n1,5,2026-11-20T10:00:00Z\n").await;
    assert!(test.load_error().await.contains("--event-time lastSeen"));
    let line = r#"{"id": 1, "count": 5, "lastSeen": "2026-11-20T10:00:00Z"}"#;
    let test = LoadTest::with_text("rows.jsonl", line).await;
    test.load().await.unwrap();
    assert!(test.rejects()[0].to_string().contains("--event-time lastSeen"));
}

#[tokio::test]
async fn bare_nan_in_json_is_a_float_or_null() {
    let lines = r#"{"id": 1, "count": NaN, "ratio": NaN, "note": NaN}
        {"id": 2, "ratio": -Infinity, "note": "NaN"}
        {"id": 3, "ratio": Infinity, "note": "\" NaN"}"#;
    let test = LoadTest::with_text("rows.jsonl", lines).await;
    assert_eq!(test.load().await.unwrap().counts, counts(3, 0));
    let ratio = test.cell("1", "ratio");
    assert!(
        matches!(ratio, Some(CellInput::Value(TypedValue::Float64(number))) if number.is_nan())
    );
    let notes = ["1", "2", "3"].map(|key| test.cell(key, "note"));
    assert_eq!(notes, [Some(CellInput::Null), text("NaN"), text("\" NaN")]);
    assert_eq!(test.cell("1", "count"), Some(CellInput::Null));
}
