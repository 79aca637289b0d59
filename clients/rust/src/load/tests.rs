//! Runs complete loads against a test gateway over a real connection: accepted and rejected rows,
//! and runs that continue an interrupted load.

mod files;
mod saved_files;

use super::{
    column_binding::ColumnBinding,
    load_run::{LoadError, LoadOptions, LoadSummary, load},
    send::RetryLimits,
    source_row::BatchLimits,
    state::{LoadIdentity, RowCounts},
};
use crate::{
    column::CellInput,
    definition::load_view_schema,
    test_gateway::{InjectedFault, TestGateway},
};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use proto::value::TypedValue;
use serde_json::Value as Json;
use std::{
    fs::{self, File},
    path::Path,
    time::Duration,
};
use tempfile::TempDir;

const ENTITY: &str = r#"{"name": "thing", "keys": [{"name": "id", "type": "int64"}]}"#;
const VIEW: &str = r#"{"name": "things", "entity": "thing", "features": [
    {"name": "count", "type": "int64"}, {"name": "ratio", "type": "float64"}, {"name": "note", "type": "string"}]}"#;

/// A temporary folder with one file, and a gateway to load it into.
struct LoadTest {
    folder: TempDir,
    gateway: TestGateway,
    file: &'static str,
    options: TestLoadOptions,
}

#[derive(Default)]
struct TestLoadOptions {
    map: Vec<&'static str>,
    event_time: Option<&'static str>,
    time_zone: &'static str,
    batch_rows: Option<usize>,
    max_in_flight: Option<usize>,
}

impl LoadTest {
    async fn new(entity: &str, view: &str, file: &'static str) -> Self {
        Self {
            folder: tempfile::tempdir().unwrap(),
            gateway: TestGateway::start(entity, view).await,
            file,
            options: TestLoadOptions::default(),
        }
    }

    async fn with_text(file: &'static str, text: &str) -> Self {
        let test = Self::new(ENTITY, VIEW, file).await;
        fs::write(test.path(file), text).unwrap();
        test
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.folder.path().join(name)
    }

    async fn load(&self) -> Result<LoadSummary, LoadError> {
        self.load_until(std::future::pending()).await
    }

    async fn load_until(&self, stop: impl Future<Output = ()>) -> Result<LoadSummary, LoadError> {
        let gateways = self.gateway.connect();
        let view = self.gateway.state.lock().unwrap().definitions.keys().last().unwrap().1.clone();
        let view_schema = load_view_schema(&gateways, "shop", &view).await.unwrap();
        let map = self.options.map.iter().map(|text| text.parse().unwrap()).collect();
        let event_time = self.options.event_time.map(|text| text.parse().unwrap());
        let binding = ColumnBinding::new(&view_schema, map, event_time)?
            .with_time_zone(self.options.time_zone.parse().unwrap());
        let options = LoadOptions {
            view_schema,
            view,
            file: self.path(self.file),
            binding,
            backfill: None,
            limits: BatchLimits { rows: self.options.batch_rows.unwrap_or(3), bytes: 1 << 20 },
            max_in_flight: self.options.max_in_flight.unwrap_or(2),
            retry_limits: RetryLimits {
                call_timeout: Duration::from_secs(10),
                total_timeout: Duration::from_secs(30),
            },
            value_region: "eu".to_owned(),
            rows_per_second: None,
            rejects_path: self.path("rejects.jsonl"),
            state_path: self.path("state"),
            identity: LoadIdentity {
                cluster: "test".to_owned(),
                project: "shop".to_owned(),
                view: "things".to_owned(),
                view_revision: 1,
                file_bytes: 0,
                fingerprint: String::new(),
                options: String::new(),
            },
            restart: false,
            keep_state: false,
            quiet: true,
        };
        load(options, gateways, stop).await.map_err(|failure| *failure.cause)
    }

    fn rejects(&self) -> Vec<Json> {
        let text = fs::read_to_string(self.path("rejects.jsonl")).unwrap_or_default();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn cell(&self, key: &str, feature: &str) -> Option<CellInput> {
        self.gateway.row("things", &[key])?.cells.get(feature).cloned()
    }

    async fn load_error(&self) -> String {
        self.load().await.unwrap_err().to_string()
    }
}

fn counts(accepted: u64, rejected: u64) -> RowCounts {
    RowCounts {
        superseded_values: 0,
        superseded_by_us: None,
        accepted,
        superseded: 0,
        expired: 0,
        erased: 0,
        rejected,
    }
}

fn int(value: i64) -> Option<CellInput> {
    Some(CellInput::Value(TypedValue::Int64(value)))
}

fn text(value: &str) -> Option<CellInput> {
    Some(CellInput::Value(TypedValue::String(value.to_owned())))
}

#[tokio::test]
async fn csv_rows_arrive_typed_and_empty_fields_are_null() {
    let rows = "id,count,ratio,note,event_time\n\
                1,9007199254740993,0.1,\"a, b\",2026-11-20T10:00:00Z\n\
                2,,NaN,,2026-11-20T10:00:00.000001Z\n";
    let test = LoadTest::with_text("rows.csv", rows).await;
    let summary = test.load().await.unwrap();
    assert_eq!((summary.counts, summary.interrupted), (counts(2, 0), false));
    assert_eq!(test.cell("1", "count"), int(9_007_199_254_740_993));
    assert_eq!(test.cell("1", "note"), text("a, b"));
    assert_eq!(test.cell("2", "count"), Some(CellInput::Null));
    assert_eq!(test.cell("2", "ratio"), Some(CellInput::Value(TypedValue::Float64(f64::NAN))));
    assert_eq!(test.cell("2", "note"), Some(CellInput::Null));
    let row = test.gateway.row("things", &["2"]).unwrap();
    assert_eq!(row.event_time, 1_795_168_800_000_001);
    assert!(!test.path("state").exists() && !test.path("rejects.jsonl").exists());
}

#[tokio::test]
async fn invalid_csv_rows_are_rejected_with_reasons_and_do_not_stop_the_load() {
    let rows = "id,count,ratio,note\n\
                1,1,1,a\n\
                2,1.5,1,b\n\
                ,1,1,c\n\
                4,1,x,d\n\
                5,1,1\n\
                6,6,1,f\n";
    let test = LoadTest::with_text("rows.csv", rows).await;
    let summary = test.load().await.unwrap();
    assert_eq!(summary.counts, counts(2, 4));
    assert_eq!(test.cell("6", "count"), int(6));
    let rejects = test.rejects();
    let row_errors: Vec<(u64, &str, &str)> = rejects
        .iter()
        .map(|line| {
            (
                line["row"].as_u64().unwrap(),
                line["reason"].as_str().unwrap(),
                line["field"].as_str().unwrap(),
            )
        })
        .collect();
    let expected = [
        (2, "WRONG_TYPE", "count"),
        (3, "MISSING_KEY", "id"),
        (4, "WRONG_TYPE", "ratio"),
        (5, "UNEQUAL_LENGTHS", ""),
    ];
    assert_eq!(row_errors, expected);
    assert_eq!(rejects[0]["raw"]["count"], "1.5");
    assert_eq!(
        rejects[0]["message"].as_str().unwrap().split(',').next().unwrap(),
        "\"1.5\" is not int64"
    );
}

#[tokio::test]
async fn rows_rejected_by_the_cluster_are_saved_with_their_line_numbers() {
    let rows = "{\"id\": 1, \"note\": \"a\"}\n\n{\"id\": 2, \"note\": \"b\"}\n{\"id\": 3, \"nope\": 1}\n{\"id\": 4}\n";
    let test = LoadTest::with_text("rows.jsonl", rows).await;
    test.gateway.state.lock().unwrap().rejected_keys = vec!["2".to_owned()];
    let summary = test.load().await.unwrap();
    assert_eq!(summary.counts, counts(2, 2));
    let mut rejects = test.rejects();
    rejects.sort_by_key(|line| line["row"].as_u64());
    assert_eq!(
        (&rejects[0]["row"], &rejects[0]["reason"]),
        (&Json::from(3), &Json::from("TOO_LARGE"))
    );
    assert_eq!(rejects[0]["raw"]["note"], "b");
    assert_eq!((&rejects[1]["row"], &rejects[1]["field"]), (&Json::from(4), &Json::from("nope")));
}

#[tokio::test]
async fn json_row_updates_only_the_fields_it_contains() {
    let rows = "{\"id\": 1, \"count\": 1, \"note\": \"a\", \"event_time\": \"2026-11-20T10:00:00Z\"}\n\
                {\"id\": 1, \"note\": null, \"event_time\": \"2026-11-20T10:00:01Z\"}\n";
    let test = LoadTest::with_text("rows.jsonl", rows).await;
    test.load().await.unwrap();
    assert_eq!(test.cell("1", "count"), int(1), "absent fields are unchanged");
    assert_eq!(test.cell("1", "note"), Some(CellInput::Null), "null is written");
    assert_eq!(test.cell("1", "ratio"), None);
}

#[tokio::test]
async fn rows_without_event_time_get_the_start_time_of_the_load() {
    let test =
        LoadTest::with_text("rows.jsonl", "{\"id\": 1}\n{\"id\": 2}\n{\"id\": 3}\n{\"id\": 4}\n")
            .await;
    test.load().await.unwrap();
    let times: Vec<i64> = ["1", "2", "3", "4"]
        .iter()
        .map(|key| test.gateway.row("things", &[key]).unwrap().event_time)
        .collect();
    assert!(times[0] > 1_700_000_000_000_000 && times.iter().all(|time| *time == times[0]));
}

#[tokio::test]
async fn integer_event_times_are_read_in_their_unit() {
    let mut test = LoadTest::with_text("rows.csv", "id,count,at\n1,1,1500\n2,1,x\n3,1,\n").await;
    test.options = TestLoadOptions { event_time: Some("at:ms"), ..TestLoadOptions::default() };
    let summary = test.load().await.unwrap();
    assert_eq!(summary.counts, counts(1, 2));
    assert_eq!(test.gateway.row("things", &["1"]).unwrap().event_time, 1_500_000);
    assert_eq!(test.rejects()[1]["field"], "at");
}

fn many_rows(count: u64) -> String {
    (1..=count).map(|id| format!("{{\"id\": {id}, \"count\": {id}}}\n")).collect()
}

#[tokio::test]
async fn second_run_continues_after_a_refused_batch() {
    let mut test = LoadTest::with_text("rows.jsonl", &many_rows(20)).await;
    test.options.max_in_flight = Some(1);
    test.gateway.inject_faults([None, None, Some(InjectedFault::Refused)]);
    let message = test.load_error().await;
    assert!(
        message.starts_with("the cluster did not acknowledge rows 7 to 9: refused for WRONG_TYPE"),
        "{message}"
    );
    assert!(
        message.ends_with(
            "run the same command again to continue from there (a backfill, a replacement or a load of events starts over)"
        ),
        "{message}"
    );
    assert_eq!(test.gateway.count(), 6);
    let first_run_ids = test.gateway.state.lock().unwrap().request_ids.clone();

    let summary = test.load().await.unwrap();
    assert_eq!(
        (summary.resumed_rows, summary.completed_rows, summary.counts),
        (6, 20, counts(20, 0))
    );
    assert_eq!(test.gateway.count(), 20);
    let all_ids = test.gateway.state.lock().unwrap().request_ids.clone();
    assert_eq!(all_ids[3], first_run_ids[2], "the batch without an answer keeps its request id");
    assert_eq!(all_ids.len(), first_run_ids.len() + 5, "completed batches are not sent again");
}

#[tokio::test]
async fn batches_completed_out_of_order_are_not_sent_again() {
    // The first request is refused while the others in flight succeed.
    let mut test = LoadTest::with_text("rows.jsonl", &many_rows(12)).await;
    test.options.max_in_flight = Some(4);
    test.gateway.inject_faults([Some(InjectedFault::Refused), None, None, None]);
    test.load().await.unwrap_err();
    let first_run_requests = test.gateway.state.lock().unwrap().request_ids.len();
    let summary = test.load().await.unwrap();
    assert_eq!((test.gateway.count(), summary.completed_rows), (12, 12));
    let second_run_requests =
        test.gateway.state.lock().unwrap().request_ids.len() - first_run_requests;
    assert!((1..=4).contains(&second_run_requests), "{second_run_requests} requests");
}

#[tokio::test]
async fn rejected_rows_are_saved_once_over_two_runs() {
    let rows =
        "id,count,ratio,note\nx,1,1,a\n2,1,1,a\n3,1,1,a\n4,1,1,a\ny,1,1,a\n6,1,1,a\n7,1,1,a\n";
    let mut test = LoadTest::with_text("rows.csv", rows).await;
    test.options.max_in_flight = Some(1);
    test.gateway.inject_faults([None, Some(InjectedFault::Refused)]);
    test.load().await.unwrap_err();
    // A crash can leave an incomplete line that the state file does not count.
    let path = test.path("rejects.jsonl");
    let truncated = fs::read_to_string(&path).unwrap() + "{\"row\": 5, \"rea";
    fs::write(&path, truncated).unwrap();
    let summary = test.load().await.unwrap();
    assert_eq!(summary.counts, counts(5, 2));
    let numbers: Vec<u64> =
        test.rejects().iter().map(|line| line["row"].as_u64().unwrap()).collect();
    assert_eq!(numbers, [1, 5]);
}

#[tokio::test]
async fn rejects_file_of_an_earlier_load_is_kept_and_does_not_stop_the_next() {
    let test = LoadTest::with_text("rows.csv", "id,count,ratio,note\nx,1,1,a\n").await;
    test.load().await.unwrap();
    let earlier_rejects = fs::read_to_string(test.path("rejects.jsonl")).unwrap();
    fs::write(test.path("rows.csv"), "id,count,ratio,note\n1,1,1,a\n").unwrap();
    assert_eq!(test.load().await.unwrap().counts, counts(1, 0));
    assert!(!test.path("rejects.jsonl").exists());
    let old = fs::read_to_string(test.path("rejects.jsonl.old")).unwrap();
    assert_eq!(old, earlier_rejects);
}

#[tokio::test]
async fn most_frequent_reasons_are_counted_over_two_runs() {
    let rows = "id,count,ratio,note\n1,a,1,a\n2,1,x,a\n3,1,1,a\n4,1,1,a\n5,b,1,a\n6,1,1,a\n";
    let mut test = LoadTest::with_text("rows.csv", rows).await;
    test.options.max_in_flight = Some(1);
    test.gateway.inject_faults([None, Some(InjectedFault::Refused)]);
    test.load().await.unwrap_err();
    let summary = test.load().await.unwrap();
    let reasons: Vec<(u64, &str)> = summary
        .reject_counts
        .sorted()
        .iter()
        .map(|count| (count.rows, count.field.as_str()))
        .collect();
    assert_eq!(reasons, [(2, "count"), (1, "ratio")]);
}

#[tokio::test]
async fn stopped_load_waits_for_batches_in_flight_and_can_be_continued() {
    let test = LoadTest::with_text("rows.jsonl", &many_rows(10)).await;
    let summary = test.load_until(std::future::ready(())).await.unwrap();
    assert!(summary.interrupted && summary.completed_rows < 10);
    let stored_rows = test.gateway.count() as u64;
    assert_eq!(summary.completed_rows, stored_rows);
    let summary = test.load().await.unwrap();
    assert_eq!(
        (summary.completed_rows, summary.interrupted, test.gateway.count()),
        (10, false, 10)
    );
}

#[tokio::test]
async fn request_without_a_complete_answer_is_retried_with_the_same_id() {
    for fault in [
        InjectedFault::ResponseLost,
        InjectedFault::FirstRowUnknown,
        InjectedFault::FirstRowWithoutPrimary,
        InjectedFault::Overloaded,
    ] {
        let test = LoadTest::with_text("rows.jsonl", &many_rows(3)).await;
        test.gateway.inject_faults([Some(fault.clone())]);
        let summary = test.load().await.unwrap();
        assert_eq!(summary.counts, counts(3, 0), "{fault:?}");
        let ids = test.gateway.state.lock().unwrap().request_ids.clone();
        assert_eq!(ids.len(), 2, "{fault:?}");
        assert_eq!(ids[0], ids[1], "{fault:?}");
    }
}

#[tokio::test]
async fn expired_request_id_is_replaced() {
    let test = LoadTest::with_text("rows.jsonl", &many_rows(3)).await;
    test.gateway.inject_faults([Some(InjectedFault::IdExpired)]);
    let summary = test.load().await.unwrap();
    assert_eq!(summary.counts, counts(3, 0));
    let ids = test.gateway.state.lock().unwrap().request_ids.clone();
    assert_ne!(ids[0], ids[1]);
}

#[tokio::test]
async fn rows_are_written_in_order_if_the_later_write_wins() {
    let view = VIEW.replacen("\"entity\"", "\"order_by\": \"write_time\", \"entity\"", 1);
    let mut test = LoadTest::new(ENTITY, &view, "rows.jsonl").await;
    test.options.batch_rows = Some(1);
    test.options.max_in_flight = Some(8);
    let rows: String =
        (0..40).map(|count| format!("{{\"id\": 1, \"count\": {count}}}\n")).collect();
    fs::write(test.path("rows.jsonl"), rows).unwrap();
    test.load().await.unwrap();
    assert_eq!(test.cell("1", "count"), int(39));
}

/// The first requests are refused for a moment, so they would arrive after the others.
#[tokio::test]
async fn last_row_of_the_file_wins_if_event_times_are_equal() {
    for time in ["", ", \"event_time\": \"2026-11-20T10:00:00Z\""] {
        let mut test = LoadTest::new(ENTITY, VIEW, "rows.jsonl").await;
        test.options.batch_rows = Some(5);
        test.options.max_in_flight = Some(4);
        let rows: String = (0..60)
            .map(|row| format!("{{\"id\": {}, \"count\": {row}{time}}}\n", row % 10))
            .collect();
        fs::write(test.path("rows.jsonl"), rows).unwrap();
        test.gateway.inject_faults([
            Some(InjectedFault::Overloaded),
            None,
            Some(InjectedFault::Overloaded),
        ]);
        assert_eq!(test.load().await.unwrap().counts, counts(60, 0));
        for id in 0..10 {
            assert_eq!(test.cell(&id.to_string(), "count"), int(50 + id));
        }
    }
}

#[tokio::test]
async fn every_value_of_every_article_is_stored() {
    let entity = r#"{"name": "article", "keys": [{"name": "url", "type": "string"}]}"#;
    let data =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/data/news_articles.parquet");
    let reader = ParquetRecordBatchReaderBuilder::try_new(File::open(&data).unwrap()).unwrap();
    let columns = reader.schema().fields().iter().map(|field| {
        let is_integer = field.data_type().is_integer();
        let ty = if is_integer { "int64" } else { "float64" };
        (field.name().to_ascii_lowercase(), ty)
    });
    let features: Vec<String> = columns
        .filter(|(name, _)| !["url", "timedelta", "shares"].contains(&name.as_str()))
        .map(|(name, ty)| format!("{{\"name\": \"{name}\", \"type\": \"{ty}\"}}"))
        .collect();
    let view = format!(
        "{{\"name\": \"things\", \"entity\": \"article\", \"features\": [{}]}}",
        features.join(",")
    );
    let mut test = LoadTest::new(entity, &view, "articles.parquet").await;
    fs::copy(data, test.path("articles.parquet")).unwrap();
    test.options = TestLoadOptions {
        map: vec!["timedelta=-", "shares=-"],
        batch_rows: Some(1_000),
        ..TestLoadOptions::default()
    };
    let summary = test.load().await.unwrap();
    assert_eq!(summary.counts, counts(9_874, 0));

    let mut compared = 0;
    for batch in reader.build().unwrap() {
        let batch = batch.unwrap();
        let urls = batch.column_by_name("url").unwrap();
        for row in 0..batch.num_rows() {
            let url = super::arrow_value::to_json(urls, row);
            let stored = test.gateway.row("things", &[url.as_str().unwrap()]).unwrap();
            for (name, cell) in &stored.cells {
                let schema = batch.schema();
                let fields = schema.fields();
                let index = fields
                    .iter()
                    .position(|field| field.name().eq_ignore_ascii_case(name))
                    .unwrap();
                let CellInput::Value(value) = cell else {
                    panic!("{name} of {url} is {cell:?}");
                };
                let json = crate::value_json::render(value);
                assert_eq!(
                    json,
                    super::arrow_value::to_json(batch.column(index), row),
                    "{name} of {url}"
                );
                compared += 1;
            }
        }
    }
    assert_eq!(compared, 58 * 9_874);
}
