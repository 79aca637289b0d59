//! Loads a real data set. Then checks that every value of every article can be read exactly over
//! gRPC and HTTP, and a sample of articles by a command.

use super::reflection::ReflectionClient;
use arrow_array::{Int64Array, RecordBatch, cast::AsArray as _, types::Int64Type};
use parquet::{
    arrow::{ArrowWriter, arrow_reader::ParquetRecordBatchReaderBuilder},
    file::reader::{FileReader as _, SerializedFileReader},
    record::Field,
};
use prost_reflect::{DynamicMessage, Value};
use serde_json::{Value as Json, json};
use std::{
    collections::BTreeMap,
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
};
use test_harness::{http, single_node::SingleNode};

const ARTICLES: usize = 9_874;
const FEATURES: usize = 58;
/// The number of rows in each lookup.
const ROWS_PER_LOOKUP: usize = 823;
/// The column whose numbers are added to [`FIRST_EVENT_SECONDS`], so that the rows have different
/// event times.
const EVENT_TIME_COLUMN: &str = "timedelta";
/// 2024-03-01T00:00:00Z, in seconds since 1970.
const FIRST_EVENT_SECONDS: i64 = 1_709_251_200;
const IGNORED_COLUMN: &str = "shares";

/// A value as the file contains it.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Number {
    Int(i64),
    /// The bits of the float, because `0.0` and `-0.0` must differ.
    Float(u64),
}

#[derive(Debug)]
pub struct Article {
    pub url: String,
    pub event_time_us: i64,
    features: BTreeMap<String, Number>,
}

pub fn example_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples").join(path)
}

/// Reads the data set row by row, without the product's code.
pub fn read_articles() -> Vec<Article> {
    let reader =
        SerializedFileReader::new(File::open(example_path("data/news_articles.parquet")).unwrap())
            .unwrap();
    let rows = reader.get_row_iter(None).unwrap().map(|row| {
        let mut article =
            Article { url: String::new(), event_time_us: 0, features: BTreeMap::new() };
        for (name, field) in row.unwrap().get_column_iter() {
            match (name.as_str(), field) {
                ("url", Field::Str(url)) => article.url.clone_from(url),
                (EVENT_TIME_COLUMN, Field::Long(seconds)) => {
                    article.event_time_us = (FIRST_EVENT_SECONDS + seconds) * 1_000_000;
                }
                (IGNORED_COLUMN, _) => {}
                (name, Field::Long(number)) => {
                    let number = Number::Int(*number);
                    article.features.insert(name.to_lowercase(), number);
                }
                (name, Field::Double(number)) => {
                    article.features.insert(name.to_lowercase(), Number::Float(number.to_bits()));
                }
                (name, field) => panic!("{name} is {field:?}"),
            }
        }
        assert_eq!(article.features.len(), FEATURES);
        article
    });
    let articles: Vec<Article> = rows.collect();
    assert_eq!(articles.len(), ARTICLES);
    articles
}

/// Copies the data set, with event times in seconds since 1970 in [`EVENT_TIME_COLUMN`].
fn write_with_event_times(target: &Path) {
    let file = File::open(example_path("data/news_articles.parquet")).unwrap();
    let builder = ParquetRecordBatchReaderBuilder::try_new(file).unwrap();
    let schema = builder.schema().clone();
    let column = schema.index_of(EVENT_TIME_COLUMN).unwrap();
    let mut writer = ArrowWriter::try_new(File::create(target).unwrap(), schema, None).unwrap();
    for batch in builder.build().unwrap() {
        let (schema, mut arrays, _) = batch.unwrap().into_parts();
        let numbers = arrays[column].as_primitive::<Int64Type>();
        let seconds: Int64Array = numbers.unary(|number| FIRST_EVENT_SECONDS + number);
        arrays[column] = Arc::new(seconds);
        let batch = RecordBatch::try_new(schema, arrays).unwrap();
        writer.write(&batch).unwrap();
    }
    writer.close().unwrap();
}

pub fn load_articles(node: &SingleNode) {
    let file = node.file("articles.parquet");
    write_with_event_times(&file);
    let state_file = node.file("state");
    let rejects_file = node.file("rejects");
    let output = node.atoll(&[
        "load",
        "--project",
        "shop",
        "--view",
        "article_features",
        "--output",
        "json",
        "--file",
        file.to_str().unwrap(),
        "--event-time",
        "timedelta:s",
        "--map",
        "shares=-",
        "--state",
        state_file.to_str().unwrap(),
        "--rejects",
        rejects_file.to_str().unwrap(),
    ]);
    let report: Json = serde_json::from_str(&output.expect_success()).unwrap();
    let counts = ["accepted", "superseded", "rejected"].map(|name| report[name].as_u64().unwrap());
    assert_eq!(counts, [ARTICLES as u64, 0, 0], "{report}");
}

fn read_list(message: &DynamicMessage, field: &str) -> Vec<Value> {
    message.get_field_by_name(field).unwrap().as_list().unwrap().to_vec()
}

/// Looks up all articles with a client that reads the schema from the server.
pub fn check_over_grpc(node: &SingleNode, project: &str, articles: &[Article]) {
    let client = ReflectionClient::connect(node);
    for chunk in articles.chunks(ROWS_PER_LOOKUP) {
        let urls: Vec<&str> = chunk.iter().map(|article| article.url.as_str()).collect();
        let request = json!({
            "project": project, "features": { "names": ["article_features:*"] },
            "rows": [{ "name": "url", "strings": urls }], "event_times": true,
        });
        let response = client.call("Lookup", &request).unwrap();
        let read_number = |message: &DynamicMessage, field: &str| {
            message.get_field_by_name(field).unwrap().as_u32().unwrap() as usize
        };
        assert_eq!(read_number(&response, "row_count"), chunk.len());
        let columns = read_list(&response, "columns");
        let times = read_list(&response, "times");
        assert_eq!(columns.len(), FEATURES);
        for column in &columns {
            let column = column.as_message().unwrap();
            let name = column.get_field_by_name("feature").unwrap();
            let name = name.as_str().unwrap().strip_prefix("article_features:").unwrap();
            assert_eq!(read_number(column, "statuses"), 0, "{name}: all values are present");
            let values = read_numbers(column);
            assert_eq!(values.len(), chunk.len());
            let event_times = times[read_number(column, "times") - 1].as_message().unwrap();
            let event_times = read_list(event_times, "micros");
            for ((article, value), time) in chunk.iter().zip(values).zip(event_times) {
                assert_eq!(value, article.features[name], "{name} of {}", article.url);
                assert_eq!(
                    time,
                    Value::I64(article.event_time_us),
                    "time of {name} of {}",
                    article.url
                );
            }
        }
    }
}

/// Returns the values of a column. They must be in the field for the column's type.
fn read_numbers(column: &DynamicMessage) -> Vec<Number> {
    let ty = column.get_field_by_name("type").unwrap().as_enum_number().unwrap();
    match ty {
        3 => read_list(column, "i64")
            .iter()
            .map(|value| Number::Int(value.as_i64().unwrap()))
            .collect(),
        5 => read_list(column, "f64")
            .iter()
            .map(|value| Number::Float(value.as_f64().unwrap().to_bits()))
            .collect(),
        _ => panic!("type {ty}"),
    }
}

/// Checks the JSON of a lookup response, from HTTP or from the command.
fn check_json(response: &Json, articles: &[&Article]) {
    assert_eq!(response["rows"], articles.len());
    let columns = response["features"].as_array().unwrap();
    assert_eq!(columns.len(), FEATURES);
    for column in columns {
        let name = column["name"].as_str().unwrap().strip_prefix("article_features:").unwrap();
        for (row, article) in articles.iter().enumerate() {
            let value = &column["values"][row];
            let number = match column["type"].as_str().unwrap() {
                "int64" => Number::Int(value.as_i64().unwrap()),
                "float64" => Number::Float(value.as_f64().unwrap().to_bits()),
                ty => panic!("{name} is {ty}"),
            };
            assert_eq!(number, article.features[name], "{name} of {}", article.url);
            assert_eq!(column["statuses"][row], "PRESENT", "{name} of {}", article.url);
            let time = jiff::Timestamp::from_microsecond(article.event_time_us).unwrap();
            assert_eq!(
                column["event_times"][row],
                time.to_string(),
                "time of {name} of {}",
                article.url
            );
        }
    }
}

fn check_over_http(node: &SingleNode, articles: &[Article]) {
    for chunk in articles.chunks(ROWS_PER_LOOKUP) {
        let urls: Vec<&str> = chunk.iter().map(|article| article.url.as_str()).collect();
        let request = json!({
            "project": "shop", "features": ["article_features:*"], "rows": { "url": urls }, "event_times": true,
        });
        let (status, response) =
            http::post(node.http_port(), "/v1/lookup", &request.to_string()).unwrap();
        assert_eq!(status, 200, "{response}");
        check_json(&response, &chunk.iter().collect::<Vec<_>>());
    }
}

fn check_with_command(node: &SingleNode, articles: &[Article]) {
    let sample: Vec<&Article> = articles.iter().step_by(articles.len() / 100).take(100).collect();
    assert_eq!(sample.len(), 100);
    let urls: Vec<&str> = sample.iter().map(|article| article.url.as_str()).collect();
    let rows = format!("url={}", urls.join(","));
    let output = node.atoll(&[
        "get",
        "--project",
        "shop",
        "--features",
        "article_features:*",
        "--rows",
        &rows,
        "--event-times",
        "--output",
        "json",
    ]);
    check_json(&serde_json::from_str(&output.expect_success()).unwrap(), &sample);
}

#[test]
fn every_loaded_value_is_read_exactly_with_its_event_time_also_after_a_restart() {
    let mut node = SingleNode::start();
    node.atoll(&["apply", "--yes", example_path("shop").to_str().unwrap()]).expect_success();
    load_articles(&node);
    let articles = read_articles();
    check_over_grpc(&node, "shop", &articles);
    check_over_http(&node, &articles);
    check_with_command(&node, &articles);
    node.kill_and_restart();
    check_over_grpc(&node, "shop", &articles);
    check_with_command(&node, &articles);
}
