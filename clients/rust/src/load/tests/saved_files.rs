//! Files as people save them: dialects of CSV, byte order marks, times without a zone, and keys.

use super::{files::write_parquet, *};
use crate::{definition::ClientJoinKey, key_column::column_texts, load::keys::read_keys};
use arrow_array::{ArrayRef, Int64Array, TimestampMicrosecondArray};
use flate2::{Compression, write::GzEncoder};
use parquet::file::metadata::{
    FileMetaData, ParquetMetaData, ParquetMetaDataReader, ParquetMetaDataWriter,
};
use proto::{limits::KEYS_PER_ERASURE, types::ScalarType};
use std::{io::Write as _, sync::Arc};

/// 2026-11-20T10:00:00Z, which is five o'clock in New York.
const TEN_AM_MICROS: i64 = 1_795_168_800_000_000;
const FIVE_AM_MICROS: i64 = TEN_AM_MICROS - 5 * 3_600_000_000;

fn float(value: f64) -> Option<CellInput> {
    Some(CellInput::Value(TypedValue::Float64(value)))
}

fn to_utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn to_gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn each_way_to_save_a_table_gives_the_same_rows() {
    let clean = "id,count,ratio,note\n1,10,1.5,\"ä, b\"\n2,,0.125,\"\"\n";
    let json = "{\"id\":\"1\",\"count\":10,\"ratio\":\"1.5\",\"note\":\"ä, b\"}\r\n \r\n\
                {\"ID\":2,\"count\":null,\"ratio\":0.125,\"note\":\"\"}";
    let tabs = "id\tcount\tratio\tnote\n1\t10\t1.5\tä, b\n2\t\\N\t0.125\t\"\"\n";
    let files: [(&str, Vec<u8>); 15] = [
        ("a.csv", clean.into()),
        ("a.csv", clean.replace('\n', "\r").into()),
        ("A.CSV.GZ", to_gzip(clean)),
        (
            "a.csv",
            "\u{feff}id;count;ratio;note\r\n1;10;1.5;ä, b\r\n2;;0.125;\"\"\r\n;;;\r\n".into(),
        ),
        ("a.csv", "id;count;ratio;note\n1;10;1,5;ä, b\n2;;0,125;\"\"\n".into()),
        ("a.csv", "sep=|\nid|count|ratio|note\n1|10|1.5|ä, b\n2||0.125|\"\"\n".into()),
        ("a.csv", "id, count, ratio, note\n1, 10, 1.5, \"ä, b\"\n2, , 0.125, \"\"\n".into()),
        ("a.csv", ",,,\nID ,count ,ratio ,note \n 1,10 ,1.5,\"ä, b\"\n  \n2,NaN,0.125,\"\"".into()),
        (
            "a.csv",
            "id,count,ratio,note\n\"1\",\"10\",\"1.5\",\"ä, b\"\n\"2\",\"\",\"0.125\",\"\"".into(),
        ),
        ("a.csv", clean.replace("\n2", "\n\u{feff}id,count,ratio,note\n2").into()),
        ("a.tsv", tabs.into()),
        ("a.csv", to_utf16(tabs)),
        ("a.jsonl", json.into()),
        ("a.jsonl", format!("\u{feff}{json}").into()),
        ("a.jsonl", to_utf16(json)),
    ];
    for (name, bytes) in files {
        let test = LoadTest::new(ENTITY, VIEW, name).await;
        fs::write(test.path(name), &bytes).unwrap();
        let file = String::from_utf8_lossy(&bytes);
        let summary = test.load().await.unwrap_or_else(|error| panic!("{file}: {error}"));
        assert_eq!(summary.counts, counts(2, 0), "{file}: {:?}", test.rejects());
        let row = |key| ["count", "ratio", "note"].map(|feature| test.cell(key, feature));
        assert_eq!(row("1"), [int(10), float(1.5), text("ä, b")], "{file}");
        assert_eq!(row("2"), [Some(CellInput::Null), float(0.125), text("")], "{file}");
    }
}

#[tokio::test]
async fn ambiguous_file_is_refused_before_any_row_is_written() {
    let valid = "1;1;1;a\n".repeat(10);
    for (rows, problem) in [
        ("2;1;1;\"Best of\n3;1;1;c\n", "the quote in line 12 is never closed"),
        ("2;1.000;1;b\n", "the point of 1.000 in line 12 may separate decimals or thousands"),
        ("2;1;1,234;b\n", "the comma of 1,234 in line 12 may separate decimals or thousands"),
        ("2;1.000;1,5;b\n", "both points and commas, as 1.000 in line 12 and 1,5 in line 12"),
    ] {
        let test =
            LoadTest::with_text("a.csv", &format!("id;count;ratio;note\n{valid}{rows}")).await;
        let message = test.load_error().await;
        assert!(message.contains(problem), "{message}");
        assert_eq!(test.gateway.count(), 0);
    }
}

#[tokio::test]
async fn empty_file_has_no_rows_and_a_warning() {
    for (name, content) in
        [("a.csv", ""), ("a.csv", " \n,,\n"), ("a.json.gz", ""), ("000000_0", "")]
    {
        let summary = LoadTest::with_text(name, content).await.load().await.unwrap();
        assert_eq!(
            (summary.counts, summary.warnings),
            (counts(0, 0), vec!["the file is empty".to_owned()])
        );
    }
}

#[tokio::test]
async fn row_too_large_for_a_request_is_rejected_alone() {
    let rows = format!("id,note\n1,a\n2,{}\n3,c\n", "b".repeat(17 << 20));
    let test = LoadTest::with_text("a.csv", &rows).await;
    let summary = test.load().await.unwrap();
    assert_eq!(summary.counts, counts(2, 1));
    assert_eq!(summary.reject_counts.sorted()[0].reason, "TOO_LARGE");

    let request = wire::v1::PlanRequest { project: "a".repeat(65 << 20), ..Default::default() };
    let error = test.gateway.connect().plan(request, Duration::from_secs(10)).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("the limit is 64 MiB"), "{error}");
}

#[tokio::test]
async fn padded_string_key_is_rejected_and_a_float_is_pointed_out() {
    let test = LoadTest::new(&ENTITY.replace("int64", "string"), VIEW, "a.csv").await;
    fs::write(test.path("a.csv"), "id,note\n a,1\n\" b\", 2 \n1001.0,3\n1002.0,4\nid,note\n")
        .unwrap();
    let summary = test.load().await.unwrap();
    assert_eq!(summary.counts, counts(3, 1));
    assert_eq!(test.cell(" b", "note"), text(" 2 "));
    let [spaces, warning] = &summary.warnings[..] else { panic!("{:?}", summary.warnings) };
    assert!(spaces.starts_with("the text in line 3, column note begins or ends"), "{spaces}");
    assert!(warning.starts_with("row 3 has id \"1001.0\", which looks like"), "{warning}");
}

#[tokio::test]
async fn rows_between_two_stray_quotes_and_empty_ids_are_pointed_out() {
    let test = LoadTest::new(&ENTITY.replace("int64", "string"), VIEW, "a.csv").await;
    let text = "id,note\n1,\"two\nlines\"\n2,\"Best of\n3,b\n4,disk 5\"\n\"\",c\n";
    fs::write(test.path("a.csv"), text).unwrap();
    let summary = test.load().await.unwrap();
    let [quotes, empty] = &summary.warnings[..] else { panic!("{:?}", summary.warnings) };
    assert!(quotes.starts_with("a quoted field that begins in line 4 contains"), "{quotes}");
    assert!(empty.starts_with("row 3 has id \"\", which is an id like any other"), "{empty}");
}

#[tokio::test]
async fn hexadecimal_bytes_are_not_read_as_base64() {
    let test = LoadTest::new(ENTITY, &VIEW.replace("string", "bytes"), "a.csv").await;
    let save = |rows: &str| fs::write(test.path("a.csv"), format!("id,note\n{rows}")).unwrap();
    let bytes = |bytes: &[u8]| Some(CellInput::Value(TypedValue::Bytes(bytes.to_vec())));
    save("1,\n2,DEADBEEF\n3,0x01\n");
    assert!(
        test.load_error().await.starts_with("column note seems to be hexadecimal, as in row 2")
    );
    save("1,abcd\n2,AQI=\n3,\\x0102\n");
    assert_eq!(test.load().await.unwrap().counts, counts(3, 0));
    let stored = ["1", "2", "3"].map(|key| test.cell(key, "note"));
    assert_eq!(stored, [bytes(&[0x69, 0xb7, 0x1d]), bytes(&[1, 2]), bytes(&[1, 2])]);
}

#[tokio::test]
async fn parquet_file_whose_footer_counts_no_rows_is_loaded() {
    let test = LoadTest::new(ENTITY, VIEW, "a.parquet").await;
    let numbers: ArrayRef = Arc::new(Int64Array::from(vec![1, 2]));
    let path = test.path("a.parquet");
    write_parquet(&path, vec![("id", Arc::clone(&numbers)), ("count", numbers)]);
    let footer =
        ParquetMetaDataReader::new().parse_and_finish(&File::open(&path).unwrap()).unwrap();
    let schema = footer.file_metadata().schema_descr_ptr();
    let without_rows = FileMetaData::new(1, 0, None, None, schema, None);
    let footer = ParquetMetaData::new(without_rows, footer.row_groups().to_vec());
    let file = File::options().append(true).open(&path).unwrap();
    ParquetMetaDataWriter::new(file, &footer).finish().unwrap();
    assert_eq!(test.load().await.unwrap().counts, counts(2, 0));
}

#[tokio::test]
async fn time_without_a_zone_is_refused_or_read_in_the_declared_zone() {
    let view = r#"{"name": "things", "entity": "thing", "features": [
        {"name": "at", "type": "timestamp"}, {"name": "times", "type": "list<timestamp>"}]}"#;
    let time = TypedValue::Timestamp(TEN_AM_MICROS);
    for (name, column, value) in [
        ("a.csv", "event_time", "2026-11-20 05:00:00"),
        ("a.csv", "at", "2026-11-20 05:00"),
        ("a.csv", "times", "{2026-11-20T05:00:00}"),
        ("a.jsonl", "event_time", r#""2026-11-20T05:00:00""#),
        ("a.jsonl", "times", r#"["2026-11-20T05:00:00"]"#),
        ("a.parquet", "event_time", ""),
        ("a.parquet", "at", ""),
    ] {
        let mut test = LoadTest::new(ENTITY, view, name).await;
        let other = if column == "at" { "times" } else { "at" };
        match name {
            "a.csv" => {
                fs::write(test.path(name), format!("id,{other},{column}\n1,,{value}")).unwrap();
            }
            "a.jsonl" => {
                fs::write(test.path(name), format!("{{\"id\": 1, \"{column}\": {value}}}"))
                    .unwrap();
            }
            _ => {
                let times =
                    |time: Option<i64>| Arc::new(TimestampMicrosecondArray::from(vec![time]));
                let mut columns: Vec<(&str, ArrayRef)> = vec![
                    ("id", Arc::new(Int64Array::from(vec![1]))),
                    (column, times(Some(FIVE_AM_MICROS))),
                ];
                if column != "at" {
                    columns.push(("at", times(None)));
                }
                write_parquet(&test.path(name), columns);
            }
        }
        let message = test.load_error().await;
        assert!(message.starts_with(&format!("row 1, {column}: ")), "{message}");
        assert!(message.ends_with("--time-zone ZONE or ATOLL_TIME_ZONE"), "{message}");
        assert!(test.gateway.count() == 0 && !test.path("state").exists());

        test.options.time_zone = "America/New_York";
        assert_eq!(test.load().await.unwrap().counts, counts(1, 0), "{name} {column}");
        let row = test.gateway.row("things", &["1"]).unwrap();
        match column {
            "event_time" => assert_eq!(row.event_time, TEN_AM_MICROS),
            "at" => assert_eq!(row.cells["at"], CellInput::Value(time.clone())),
            _ => assert_eq!(
                row.cells["times"],
                CellInput::Value(TypedValue::List(vec![time.clone()]))
            ),
        }
    }
}

#[tokio::test]
async fn date_stays_in_utc_and_an_hour_that_the_clocks_skip_or_repeat_is_rejected() {
    let rows =
        "id,count,event_time\n1,1,2026-11-20\n2,1,2026-03-08 02:30:00\n3,1,2026-11-01 01:30:00\n";
    let mut test = LoadTest::with_text("a.csv", rows).await;
    test.options.time_zone = "America/New_York";
    assert_eq!(test.load().await.unwrap().counts, counts(1, 2));
    assert_eq!(test.gateway.row("things", &["1"]).unwrap().event_time, 1_795_132_800_000_000);
    let rejects = test.rejects();
    assert!(rejects[0].to_string().contains("does not exist in America/New_York"));
    assert!(rejects[1].to_string().contains("occurs twice in America/New_York"));
}

#[tokio::test]
async fn resumed_load_keeps_its_zone() {
    let rows: String = (1..=6).map(|id| format!("{id},1,2026-11-20 05:00:00\n")).collect();
    let mut test = LoadTest::with_text("a.csv", &format!("id,count,event_time\n{rows}")).await;
    test.options.max_in_flight = Some(1);
    test.options.time_zone = "America/New_York";
    test.gateway.inject_faults([None, Some(InjectedFault::Refused)]);
    test.load().await.unwrap_err();
    for (zone, problem) in
        [("UTC", "continue it with --time-zone America/New_York"), ("", "row 4,")]
    {
        test.options.time_zone = zone;
        let message = test.load_error().await;
        assert!(message.contains(problem), "{message}");
    }
    test.options.time_zone = "America/New_York";
    assert_eq!(test.load().await.unwrap().resumed_rows, 3);
    assert_eq!(test.gateway.row("things", &["6"]).unwrap().event_time, TEN_AM_MICROS);
}

/// Reads the first part of `name`, which is a file or a folder.
async fn read_string_keys(name: &str, content: impl AsRef<[u8]>) -> Result<Vec<String>, String> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join(name);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, content).unwrap();
    let key = ClientJoinKey { name: "id".to_owned(), ty: ScalarType::String };
    let path = folder.path().join(name.split('/').next().unwrap());
    let columns = read_keys(&path, &ColumnBinding::for_keys(vec![key])).await;
    columns.map(|columns| column_texts(&columns[0])).map_err(|error| error.to_string())
}

#[tokio::test]
async fn keys_are_read_like_rows_and_other_columns_are_ignored() {
    let files: [(&str, Vec<u8>); 7] = [
        ("k.txt", "\u{feff}1001\r\n \r\n1002".into()),
        ("k.TXT", to_utf16("1001\r1002\r")),
        ("k.csv", "ID\n1001\n\"1002\"\n".into()),
        ("k.csv", "id,why\n1001,\"two\nlines\"\n1002,\n".into()),
        ("k.csv", "event_time;id;why\nsoon;1001;a, b\n;1002;\n;;\n".into()),
        ("k.json", "{\"id\": \"1001\", \"why\": 1}\n{\"ID\": \"1002\"}".into()),
        ("keys/day=1/part-0.csv.gz", to_gzip("id\n1001\n1002\n")),
    ];
    for (name, bytes) in files {
        assert_eq!(read_string_keys(name, bytes).await.unwrap(), ["1001", "1002"], "{name}");
    }
    assert_eq!(read_string_keys("k.csv", "id\n\"\"\n").await.unwrap(), [""]);
}

#[tokio::test]
async fn keys_file_that_would_leave_somebody_unerased_is_refused() {
    let too_many = "1\n".repeat(KEYS_PER_ERASURE + 1);
    for (name, content, problem) in [
        ("k.csv", "id,why\n1001,\"asked\n1002,b\n", "the quote in line 2 is never closed"),
        ("k.csv", "id\n\"1001\n1002\"\n", "has a line break"),
        ("k.csv", "id,why\n1001,\"Best of\n1002,b\n1003,5\"\n", "may hide the keys of other rows"),
        ("k.csv", "id\n1001\nid\n", "row 2: the line repeats the header"),
        ("k.csv", "id\n1001\"\n", "has a stray quote"),
        ("k.csv", "id\n=\"001\"\n", "has a stray quote"),
        ("k.csv", "id\n1E+15\n", "saved as a float"),
        ("k.csv", "id\n\u{202a}1001\u{202c}\n", "has an invisible character"),
        ("k.csv", "id\n1001;1002\n", "put each key on its own line"),
        ("k.csv", "id\n1001.0\n", "saved as a float"),
        ("k.csv", "id,why\n,a\n", "row 1: id: the join key is null"),
        ("k.csv", "1001\n1002\n", "check that the file begins with its header"),
        ("k.txt", "1000\n\"1001\"\n", "row 2: id: \"1001\" is in quotes"),
        ("k.txt", "'1001'\n", "is in quotes"),
        ("k.txt", "1001,1002\n", "put each key on its own line"),
        ("k.txt", "1001\t1002\n", "put each key on its own line"),
        ("k.txt", "1001 \n", "begins or ends with a space"),
        ("k.txt", "1.23457E+15\n", "saved as a float"),
        ("k.txt", "zoe\u{308}\n", "normalize the file to NFC"),
        ("k.txt", "", "contains no keys"),
        ("k.txt", &"1".repeat(2_000), "longer than 1024 bytes"),
        ("k.txt", &too_many, "more than 100000 keys"),
        ("k.jsonl", "{\"id\": \"1001\", \"id\": \"1002\"}", "two fields for join key id"),
    ] {
        let message = read_string_keys(name, content).await.unwrap_err();
        assert!(message.contains(problem), "{message}");
    }
}
