//! Decodes records that real producers wrote. `records/record.sh` recorded them.

use crate::recording::{Base64, RecordedTopic, Recording, mapping, view};
use ingest::record::{EventTimeField, SkipReason, SourceSettings, ViewMapping};
use proto::{source::NullHandling, time::TimeUnit};
use serde_json::{Value as Json, json};

const CONFLUENT: &str = include_str!("../records/confluent.jsonl");
const DEBEZIUM: &str = include_str!("../records/debezium.jsonl");
const HOPSWORKS: &str = include_str!("../records/hopsworks.jsonl");

const CLICK: &[(&str, &str)] = &[
    ("orders", "int32"),
    ("spend", "float64"),
    ("ratio", "float32"),
    ("views", "int64"),
    ("active", "bool"),
    ("name", "string"),
    ("picture", "bytes"),
    ("tags", "list<string>"),
    ("embedding", "list<float32>"),
    ("device", "string"),
    ("visits", "int64"),
];

fn click_mapping() -> ViewMapping {
    ViewMapping {
        event_time: Some(EventTimeField { field: "at".to_owned(), unit: None }),
        ..mapping(&[("customer_id", "user.id")], &[])
    }
}

fn read_clicks<'a>(recording: &'a Recording, mapping: &ViewMapping) -> RecordedTopic<'a> {
    let view = view("customer_id", CLICK);
    RecordedTopic::new(recording, &SourceSettings::default(), view, mapping)
}

fn click_row() -> Json {
    json!({
        "customer_id": 17850, "event_time": "2026-11-20T10:00:00.123Z",
        "orders": -3, "spend": 12.5, "ratio": 0.1, "views": 9_007_199_254_740_993_i64,
        "active": true, "name": "blue mug", "picture": "AP8=", "tags": ["red", ""],
        "embedding": [0.5, -1.0], "device": "PHONE", "visits": 7,
    })
}

#[test]
fn confluent_serializers_give_the_same_row_in_each_format_and_framing() {
    let recording = Recording::parse(CONFLUENT);
    for framing in ["prefix", "header"] {
        for format in ["avro", "protobuf", "json"] {
            let name = format!("{format} by {framing}");
            let result = read_clicks(&recording, &click_mapping()).result(&name);
            assert_eq!(result, json!({ "write": click_row() }), "{name}");
        }
    }
}

#[test]
fn fields_without_a_value_are_null_or_the_default_of_their_format() {
    let recording = Recording::parse(CONFLUENT);
    let mut topic = read_clicks(&recording, &mapping(&[("customer_id", "user.id")], &[]));
    let mut nulls = click_row();
    nulls["event_time"] = json!("2026-11-20T10:00:00.128Z");
    nulls["spend"] = Json::Null;
    nulls["visits"] = Json::Null;
    assert_eq!(topic.result("avro nulls by prefix"), json!({ "write": nulls }));
    let defaults = json!({
        "customer_id": 17850, "event_time": "2026-11-20T10:00:00.128Z",
        "orders": 0, "spend": null, "ratio": 0.0, "views": 0, "active": false, "name": "",
        "picture": "", "tags": [], "embedding": [], "device": "DEVICE_UNSPECIFIED", "visits": null,
    });
    let result = topic.result("protobuf without values by header");
    assert_eq!(result, json!({ "write": defaults }));
}

#[test]
fn record_that_names_no_schema_is_read_with_that_of_the_source() {
    let recording = Recording::parse(CONFLUENT);
    let with_schema = |schema: &str| SourceSettings {
        schema: Some(schema.to_owned()),
        ..SourceSettings::default()
    };
    let settings = with_schema(include_str!("../records/click.avsc"));
    let clicks = view("customer_id", CLICK);
    let mut topic = RecordedTopic::new(&recording, &settings, clicks, &click_mapping());
    let mut record = recording.record("avro by header").clone();
    record.headers.clear();
    assert_eq!(topic.explain(&record).result, json!({ "write": click_row() }));

    let mapping = mapping(&[("customer_id", "id")], &[("visits", "id")]);
    let visits = view("customer_id", &[("visits", "int64")]);
    let row = json!({
        "customer_id": 17850, "event_time": "2026-11-20T10:00:00.128Z", "visits": 17850,
    });
    let settings = with_schema("syntax = \"proto3\"; message User { int64 id = 1; }");
    let mut record = recording.record("protobuf of a nested message").clone();
    let mut topic =
        RecordedTopic::new(&recording, &SourceSettings::default(), visits.clone(), &mapping);
    assert_eq!(topic.explain(&record).result, json!({ "write": row }));
    // The name of the schema has 5 bytes, and the place of the message in it 3.
    record.value = record.value.map(|value| Base64(value.0[8..].to_vec()));
    let mut topic = RecordedTopic::new(&recording, &settings, visits, &mapping);
    assert_eq!(topic.explain(&record).result, json!({ "write": row }));
}

const ITEM: &[(&str, &str)] = &[
    ("name", "string"),
    ("any_number", "float64"),
    ("ratio", "float64"),
    ("single", "float32"),
    ("active", "bool"),
    ("small", "int32"),
    ("seen_at", "timestamp"),
    ("written_at", "timestamp"),
    ("stock", "int64"),
    ("tags", "list<string>"),
    ("counts", "list<int64>"),
    ("codes", "list<int32>"),
    ("embedding", "list<float64>"),
    ("weights", "vector<float32, 30>"),
    ("document", "string"),
    ("picture", "bytes"),
    ("note", "string"),
];

/// The results of Debezium's records in one format, in their order, without event times.
fn read_items(recording: &Recording, format: &str) -> Vec<(String, Json)> {
    let mapping = mapping(&[("item_id", "id")], &[("written_at", "written_at:us")]);
    let items = view("item_id", ITEM);
    let settings = SourceSettings { time_zone: Some("UTC".into()), ..SourceSettings::default() };
    let mut topic = RecordedTopic::new(recording, &settings, items, &mapping);
    let results = recording
        .records
        .iter()
        .filter(|record| record.format == format && !record.name.starts_with("shelf"))
        .map(|record| {
            let mut result = topic.explain(record).result;
            if result.get("write").is_some()
                && let Some(refusal) = result.get_mut("refuse")
            {
                *refusal = refusal["field"].take();
            }
            for change in ["write", "delete"] {
                if let Some(row) = result.get_mut(change) {
                    row.as_object_mut().unwrap().remove("event_time");
                }
            }
            (record.name.clone(), result)
        });
    results.collect()
}

fn merge(rows: &[Json]) -> Json {
    let fields = rows.iter().flat_map(|row| row.as_object().unwrap().clone());
    Json::Object(fields.collect())
}

fn write(rows: &[Json]) -> Json {
    json!({ "write": merge(rows) })
}

/// The results that do not depend on the format.
fn expected_items() -> Vec<(&'static str, Json)> {
    let short = json!({
        "name": "blue mug", "any_number": 0.1, "ratio": 0.25, "single": 0.1, "active": true,
        "small": -3, "seen_at": "2026-11-20T10:00:00.123456Z",
        "written_at": "2026-11-20T10:00:00.123456Z", "stock": 5,
    });
    let untouched = json!({
        "tags": vec!["red"; 30], "codes": vec![7; 30], "weights": vec![0.5; 30],
        "document": format!("{{\"a\": \"{}\"}}", "x".repeat(200)),
        "picture": "AP8A/wD/".repeat(33) + "AP8=",
    });
    let long = json!({
        "counts": vec![9_007_199_254_740_993_i64; 30], "embedding": vec![0.5; 30], "note": "n".repeat(2_100),
    });
    let new_values = json!({ "counts": [3, 4], "embedding": [0.5, -1.0], "note": "short" });
    let names = ITEM.iter().map(|(name, _)| ((*name).to_owned(), Json::Null));
    // The column stock has the default 7, which hides its null.
    let nulls = merge(&[Json::Object(names.collect()), json!({ "name": "nulls", "stock": 7 })]);
    let id = |id: i64| json!({ "item_id": id });
    // An array of floats that is null can also be one that the update did not touch.
    let write_and_refuse = |rows: &[Json], field| json!({ "write": merge(rows), "refuse": field });
    let skip = || json!({ "skip": SkipReason::AfterDeletion.to_string() });
    vec![
        ("snapshot", write(&[id(1), short.clone(), untouched.clone(), long.clone()])),
        ("insert", write(&[id(2), short.clone(), untouched.clone(), long])),
        (
            "update that leaves out long columns",
            write_and_refuse(&[id(1), short.clone()], "embedding"),
        ),
        (
            "update to null",
            write_and_refuse(&[id(1), short.clone(), json!({ "note": null })], "embedding"),
        ),
        (
            "update to short values",
            write_and_refuse(&[id(1), short.clone(), new_values.clone()], "weights"),
        ),
        ("insert of nulls", write(&[id(3), nulls.clone()])),
        ("delete by key change", json!({ "delete": id(3) })),
        ("tombstone of key change", skip()),
        ("insert by key change", write(&[id(4), nulls])),
        ("delete", json!({ "delete": id(4) })),
        ("tombstone", skip()),
        (
            "update with full identity",
            write(&[id(1), short.clone(), untouched.clone(), new_values.clone()]),
        ),
        (
            "update to null with full identity",
            write(&[id(1), short, untouched, new_values, json!({ "embedding": null })]),
        ),
        ("delete with full identity", json!({ "delete": id(1) })),
        ("tombstone with full identity", skip()),
    ]
}

#[test]
fn change_events_of_debezium_set_what_they_contain_in_each_format() {
    let recording = Recording::parse(DEBEZIUM);
    for format in ["json", "json with schema", "avro"] {
        let mut results = read_items(&recording, format);
        if format != "json with schema" {
            let (name, truncate) = results.pop().unwrap();
            assert_eq!(name, "truncate");
            assert_eq!(truncate["refuse"]["field"], "op");
        }
        let mut expected = expected_items();
        expected.retain(|(name, _)| results.iter().any(|(found, _)| found == name));
        assert_eq!(results.len(), expected.len());
        for ((name, result), (expected_name, expected)) in results.iter().zip(&expected) {
            assert_eq!(name, expected_name);
            assert_eq!(result, expected, "{name} in {format}");
        }
    }
}

#[test]
fn update_keeps_the_long_values_that_it_leaves_out_and_is_refused_if_a_null_is_ambiguous() {
    let recording = Recording::parse(include_str!("../records/long_values.jsonl"));
    let with_placeholders = [
        ("likes", "int64"),
        ("labels", "string"),
        ("ids", "list<string>"),
        ("pictures", "list<bytes>"),
        ("days", "list<timestamp>"),
    ];
    let with_null = [("likes", "int64"), ("embedding", "list<float64>")];
    let ignores_nulls = ViewMapping { nulls: NullHandling::Absent, ..ViewMapping::default() };
    for record in &recording.records {
        for (features, mapping, refused_field) in [
            (&with_placeholders[..], &ViewMapping::default(), Json::Null),
            (&with_null[..], &ViewMapping::default(), json!("embedding")),
            (&with_null[..], &ignores_nulls, Json::Null),
        ] {
            let settings = SourceSettings::default();
            let mut topic =
                RecordedTopic::new(&recording, &settings, view("id", features), mapping);
            let mut result = topic.explain(record).result;
            result["write"]["event_time"].take();
            let row = json!({ "id": 1, "likes": 2, "event_time": null });
            assert_eq!(result["write"], row, "{}", record.name);
            assert_eq!(result["refuse"]["field"], refused_field, "{}", record.name);
        }
    }
}

#[test]
fn decimal_number_without_its_scale_is_refused_with_the_setting() {
    let recording = Recording::parse(DEBEZIUM);
    for (format, price) in [("json", None), ("json with schema", Some(12.3)), ("avro", Some(12.3))]
    {
        let items = view("id", &[("price", "float64")]);
        let settings = SourceSettings::default();
        let mut topic = RecordedTopic::new(&recording, &settings, items, &ViewMapping::default());
        let insert = recording
            .records
            .iter()
            .find(|record| record.name == "insert" && record.format == format);
        let result = topic.explain(insert.unwrap()).result;
        match price {
            Some(price) => assert_eq!(result["write"]["price"], price, "{format}"),
            None => {
                assert_eq!(result["refuse"]["field"], "price");
                let message = result["refuse"]["message"].as_str().unwrap();
                assert!(message.contains("decimal.handling.mode=double"), "{message}");
            }
        }
    }
}

#[test]
fn deletion_is_as_late_as_its_commit_even_if_the_row_has_an_event_time() {
    let recording = Recording::parse(DEBEZIUM);
    let mapping = ViewMapping {
        event_time: Some(EventTimeField {
            field: "written_at".to_owned(),
            unit: Some(TimeUnit::Microseconds),
        }),
        ..ViewMapping::default()
    };
    let items = view("id", &[("stock", "int64")]);
    let mut topic = RecordedTopic::new(&recording, &SourceSettings::default(), items, &mapping);
    let update = topic.result("update with full identity");
    assert_eq!(update["write"]["event_time"], "2026-11-20T10:00:00.123456Z");
    let record = recording.record("delete with full identity");
    let explanation = topic.explain(record);
    let commit_millis = explanation.value["source"]["ts_ms"].as_i64().unwrap();
    let commit_time = proto::conversion::value_text::format_micros(commit_millis * 1_000);
    assert_eq!(explanation.result["delete"]["event_time"], commit_time);
}

#[test]
fn schema_that_only_apicurio_can_resolve_is_explained() {
    let recording = Recording::parse(DEBEZIUM);
    let record = recording
        .records
        .iter()
        .clone()
        .find(|record| record.format == "avro by apicurio header")
        .unwrap();
    let items = || view("id", &[("stock", "int64")]);
    let mut settings = SourceSettings::default();
    let mapping = ViewMapping::default();
    let refused = RecordedTopic::new(&recording, &settings, items(), &mapping).explain(record);
    let message = refused.result["refuse"]["message"].as_str().unwrap();
    assert!(message.contains("apicurio.registry.use-id=contentId"), "{message}");
    settings.schema = Some(recording.schema(ingest::record::SchemaReference::of_value(1)).text);
    let read = RecordedTopic::new(&recording, &settings, items(), &mapping).explain(record);
    assert_eq!(read.result["write"]["stock"], 5);
}

const CUSTOMER: &[(&str, &str)] = &[
    ("orders", "int64"),
    ("spend", "float64"),
    ("name", "string"),
    ("picture", "bytes"),
    ("tags", "list<string>"),
    ("embedding", "vector<float32, 2>"),
];

#[test]
fn records_of_hopsworks_contain_encoded_lists_and_deletions_full_of_nulls() {
    let recording = Recording::parse(HOPSWORKS);
    let mapping = ViewMapping {
        event_time: Some(EventTimeField { field: "at".to_owned(), unit: None }),
        ..ViewMapping::default()
    };
    let customers = view("customer_id", CUSTOMER);
    let mut topic = RecordedTopic::new(&recording, &SourceSettings::default(), customers, &mapping);
    let row = json!({
        "customer_id": 17850, "event_time": "2026-11-20T10:00:00.123456Z", "orders": 4, "spend": 12.5,
        "name": "Ada", "picture": "AP8=", "tags": ["red", ""], "embedding": [0.5, -1.0],
    });
    assert_eq!(topic.result("write"), json!({ "write": row }));
    let nulls = json!({
        "customer_id": 17850, "event_time": "2026-11-20T10:00:00.123456Z", "orders": null,
        "spend": null, "name": null, "picture": null, "tags": null, "embedding": null,
    });
    assert_eq!(topic.result("write of nulls"), json!({ "write": nulls }));
    let deletion = json!({ "customer_id": 17850, "event_time": "2026-11-20T10:00:00.128Z" });
    assert_eq!(topic.result("delete"), json!({ "delete": deletion }));
    let skip = json!({ "skip": SkipReason::OfflineOnly.to_string() });
    assert_eq!(topic.result("write for the offline store"), skip);
}

#[test]
fn format_is_found_and_named() {
    for (recording, name, format) in [
        (CONFLUENT, "json by prefix", "JSON, schema 3"),
        (CONFLUENT, "protobuf by prefix", "Protobuf, schema 2"),
        (HOPSWORKS, "write", "Hopsworks' record in Avro, schema 1025"),
        (DEBEZIUM, "snapshot", "Debezium's change event in JSON"),
        (DEBEZIUM, "tombstone", "no value"),
    ] {
        let recording = Recording::parse(recording);
        let mut topic = read_clicks(&recording, &ViewMapping::default());
        assert_eq!(topic.explain(recording.record(name)).format, format);
    }
}
