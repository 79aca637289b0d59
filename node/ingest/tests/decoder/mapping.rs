//! Join keys, event times and features from JSON records, records that cannot be used, and the report
//! of a mapping.

use crate::recording::{Base64, RecordedRecord, RecordedTopic, Recording, mapping, view};
use ingest::record::{
    EventTimeField, FieldProblem, SchemaReference, SkipReason, SourceSettings, ViewMapping,
    schema_registry::{RegisteredSchema, SchemaKind},
};
use proto::{
    source::{NullHandling, RecordFormat, TombstoneHandling},
    time::{EventTime, TimeUnit},
    types::ScalarType,
};
use serde_json::{Value as Json, json};

const ACTIVITY: &[(&str, &str)] = &[
    ("orders_30d", "int64"),
    ("country", "string"),
    ("seen_at", "timestamp"),
    ("embedding", "vector<float32, 2>"),
];

fn activity_mapping() -> ViewMapping {
    ViewMapping {
        event_time: Some(EventTimeField {
            field: "ts".to_owned(),
            unit: Some(TimeUnit::Milliseconds),
        }),
        ..mapping(
            &[("customer_id", "user.id")],
            &[("orders_30d", "stats.orders"), ("seen_at", "seen_at:s")],
        )
    }
}

fn record(key: Option<&[u8]>, value: Option<&[u8]>) -> RecordedRecord {
    RecordedRecord {
        timestamp_ms: 1_795_168_800_000,
        key: key.map(|key| Base64(key.to_vec())),
        value: value.map(|value| Base64(value.to_vec())),
        ..RecordedRecord::default()
    }
}

fn read(mapping: &ViewMapping, record: &RecordedRecord) -> Json {
    let recording = Recording::parse("");
    let activity = view("customer_id", ACTIVITY);
    RecordedTopic::new(&recording, &SourceSettings::default(), activity, mapping)
        .explain(record)
        .result
}

fn read_json(mapping: &ViewMapping, value: &Json) -> Json {
    read(mapping, &record(None, Some(value.to_string().as_bytes())))
}

#[test]
fn fields_are_taken_by_path_or_by_name() {
    let mut value = json!({
        "user": { "id": "17850", "name": "Ada" }, "ts": 1_795_168_800_123_i64,
        "stats": { "orders": 5 }, "country": "France", "seen_at": 1_795_168_800,
    });
    let mut row = json!({
        "customer_id": 17850, "event_time": "2026-11-20T10:00:00.123Z", "orders_30d": 5,
        "country": "France", "seen_at": "2026-11-20T10:00:00Z",
    });
    assert_eq!(read_json(&activity_mapping(), &value), json!({ "write": row }));

    value["country"] = Json::Null;
    row["country"] = Json::Null;
    assert_eq!(read_json(&activity_mapping(), &value), json!({ "write": row }));
    let absent = ViewMapping { nulls: NullHandling::Absent, ..activity_mapping() };
    row.as_object_mut().unwrap().remove("country");
    assert_eq!(read_json(&absent, &value), json!({ "write": row }));
    let nulls = json!({ "user": { "id": 17850 }, "ts": 1_795_168_800_123_i64, "country": null });
    let skip = json!({ "skip": SkipReason::NoValue.to_string() });
    assert_eq!(read_json(&absent, &nulls), skip);
}

#[test]
fn join_key_can_be_the_key_of_the_record() {
    let mapping = mapping(&[("customer_id", "$key")], &[]);
    let value = br#"{"country": "France"}"#;
    let row = json!({
        "customer_id": 17850, "event_time": "2026-11-20T10:00:00Z", "country": "France",
    });
    let result = read(&mapping, &record(Some(b"17850"), Some(value)));
    assert_eq!(result, json!({ "write": row }));
}

#[test]
fn view_without_an_entity_takes_each_record_and_no_tombstone() {
    let recording = Recording::parse("");
    let settings = SourceSettings::default();
    let mut global = view("unused", &[("country", "string")]);
    global.keys.clear();
    let mut topic = RecordedTopic::new(&recording, &settings, global, &ViewMapping::default());
    let written = topic.explain(&record(Some(b"1"), Some(br#"{"country": "France"}"#))).result;
    assert_eq!(written["write"]["country"], "France", "{written}");
    let skipped = topic.explain(&record(Some(b"1"), None)).result;
    assert_eq!(skipped, json!({ "skip": SkipReason::Tombstone.to_string() }));
}

#[test]
fn stream_takes_a_nullable_field_from_the_kafka_key_and_refuses_records_without_its_fields() {
    let recording = Recording::parse("");
    let mut fields = view("unused", &[("user_id", "int64"), ("action", "string")]);
    fields.keys.clear();
    let of_stream = ViewMapping {
        events_since: Some(EventTime::default()),
        ..mapping(&[], &[("user_id", "$key")])
    };
    let mut topic = RecordedTopic::new(&recording, &SourceSettings::default(), fields, &of_stream);
    let known = topic.explain(&record(Some(b"17"), Some(br#"{"action": "click"}"#))).result;
    assert_eq!(known["write"]["user_id"], 17, "{known}");
    let anonymous = topic.explain(&record(None, Some(br#"{"action": "click"}"#))).result;
    assert_eq!(anonymous["write"]["action"], "click", "{anonymous}");
    let unrelated = topic.explain(&record(None, Some(br#"{"other": 1}"#))).result;
    assert!(unrelated["refuse"].to_string().contains("`field: $key`"), "{unrelated}");
}

#[test]
fn tombstone_deletes_the_row_of_its_key() {
    let deletion = json!({ "customer_id": 17850, "event_time": "2026-11-20T10:00:00Z" });
    let value = br#"{"user": {"id": 17850}, "ts": 1795168800000, "country": "France"}"#;
    let recording = Recording::parse("");
    let settings = SourceSettings::default();
    for key in [
        "17850",
        "\"17850\"",
        r#"{"user": {"id": 17850}}"#,
        r#"{"customer_id": 17850}"#,
        r#"{"id": 17850}"#,
        r#"{"schema": {"type": "int64"}, "payload": 17850}"#,
    ] {
        let activity = view("customer_id", ACTIVITY);
        let mut topic = RecordedTopic::new(&recording, &settings, activity, &activity_mapping());
        topic.explain(&record(Some(key.as_bytes()), Some(value)));
        let result = topic.explain(&record(Some(key.as_bytes()), None)).result;
        assert_eq!(result, json!({ "delete": deletion }), "{key}");
    }
    let ignored = ViewMapping { tombstones: TombstoneHandling::Ignore, ..activity_mapping() };
    let skip = json!({ "skip": SkipReason::Tombstone.to_string() });
    assert_eq!(read(&ignored, &record(Some(b"17850"), None)), skip);
}

#[track_caller]
fn assert_refused(result: &Json, field: &str, part: &str) {
    assert_eq!(result["refuse"]["field"], field, "{result}");
    let message = result["refuse"]["message"].as_str().unwrap();
    assert!(message.contains(part), "{message}");
}

#[test]
fn record_that_cannot_be_used_is_refused_with_its_field() {
    let value =
        json!({ "user": { "id": 1 }, "ts": 1_795_168_800_123_i64, "stats": { "orders": 5 } });
    let with = |path: &str, field: Json| {
        let mut value = value.clone();
        *value.pointer_mut(path).unwrap() = field;
        read_json(&activity_mapping(), &value)
    };
    assert_refused(&with("/user/id", Json::Null), "user.id", "has no user.id, which is join key");
    assert_refused(&with("/user/id", json!("Ada")), "user.id", "customer_id: \"Ada\" is not int64");
    assert_refused(&with("/stats/orders", json!(1.5)), "stats.orders", "1.5 is not int64");
    assert_refused(
        &with("/stats", json!("x".repeat(100))),
        "",
        "has no field of the view's features",
    );
    assert_refused(&with("/ts", Json::Null), "ts", "the event time is null");
    let mut short = value.clone();
    short["embedding"] = json!([0.5]);
    let result = read_json(&activity_mapping(), &short);
    assert_refused(&result, "embedding", "has length 1, but the type is vector<float32, 2>");
    let mut long = value;
    long["country"] = json!("x".repeat(300_000));
    assert_refused(&read_json(&activity_mapping(), &long), "country", "a value may take 262144");

    for (value, part) in [
        (&b"{\"user\": "[..], "EOF while parsing"),
        (b"[1]", "[1] is not an object"),
        (b"\x0f\xff", "names no schema"),
        (b"", "names no schema"),
    ] {
        assert_refused(&read(&activity_mapping(), &record(None, Some(value))), "", part);
    }
}

#[test]
fn record_in_another_format_is_refused_with_what_to_change() {
    let recording = Recording::parse(include_str!("../records/confluent.jsonl"));
    let read = |format, schema: Option<&str>, value: &[u8]| {
        let settings = SourceSettings {
            format,
            schema: schema.map(str::to_owned),
            ..SourceSettings::default()
        };
        let activity = view("customer_id", ACTIVITY);
        let mut topic = RecordedTopic::new(&recording, &settings, activity, &activity_mapping());
        topic.explain(&record(None, Some(value))).result
    };
    let json = br#"{"id": 1}"#;
    let schema = include_str!("../records/click.avsc");
    let part = "the value does not match the source's schema: ";
    assert_refused(&read(RecordFormat::Auto, Some(schema), json), "", part);
    for format in [RecordFormat::Avro, RecordFormat::Protobuf] {
        let part = "the record names no schema; give the source a schema";
        assert_refused(&read(format, None, json), "", part);
    }
    let truncated = read(RecordFormat::Auto, None, b"\0\0\0\0\x01\x02");
    assert_refused(&truncated, "", "the value does not match schema 1: ");
    let part =
        "not a change event with op and before or after; if the connector flattens its events";
    assert_refused(&read(RecordFormat::Debezium, None, json), "", part);
}

#[test]
fn nanoseconds_are_rounded_down_to_microseconds() {
    const NANOS: i64 = 1_795_168_800_123_456_789;
    let recording = Recording::parse("");
    let read = |unit, schema: Option<String>, value: &[u8]| {
        let time_zone = Some("UTC".to_owned());
        let settings = SourceSettings { schema, time_zone, ..SourceSettings::default() };
        let field = "ts".to_owned();
        let mapping = ViewMapping {
            event_time: Some(EventTimeField { field, unit }),
            ..mapping(&[], &[("n", "id")])
        };
        let fields = view("id", &[("n", "int64")]);
        let mut topic = RecordedTopic::new(&recording, &settings, fields, &mapping);
        let result = topic.explain(&record(None, Some(value))).result;
        let time = &result["write"]["event_time"];
        assert_eq!(time, "2026-11-20T10:00:00.123456Z", "{result}");
    };
    let payload = json!({ "id": 1, "ts": NANOS });
    read(Some(TimeUnit::Nanoseconds), None, payload.to_string().as_bytes());

    let name = "io.debezium.time.NanoTimestamp";
    let fields = json!([{ "field": "ts", "type": "int64", "name": name }]);
    let connect = json!({ "schema": { "type": "struct", "fields": fields }, "payload": payload });
    read(None, None, connect.to_string().as_bytes());

    for ty in [
        json!({ "type": "long", "logicalType": "timestamp-nanos" }),
        json!({ "type": "long", "connect.name": name }),
    ] {
        let fields = json!([{ "name": "id", "type": "long" }, { "name": "ts", "type": ty }]);
        let schema = json!({ "type": "record", "name": "Click", "fields": fields });
        // 1 and `NANOS` in Avro's encoding.
        read(None, Some(schema.to_string()), b"\x02\xaa\xb4\xc8\xb3\xe6\xa0\xdc\xe9\x31");
    }
}

#[test]
fn event_time_in_the_wrong_unit_is_refused_with_the_right_one() {
    let at = |unit, number: i64| {
        let mapping = ViewMapping {
            event_time: Some(EventTimeField { field: "ts".to_owned(), unit }),
            ..ViewMapping::default()
        };
        read_json(&mapping, &json!({ "customer_id": 1, "country": "France", "ts": number }))
    };
    let seconds = Some(TimeUnit::Seconds);
    let millis = Some(TimeUnit::Milliseconds);
    let early = at(millis, 1_795_168_800);
    assert_eq!(early["refuse"]["reason"], "EVENT_TIME_TOO_OLD");
    let hint = "before 2000; 1795168800 looks like seconds, so set unit: s in from.event_time";
    assert_refused(&early, "ts", hint);
    let late = at(millis, 1_795_168_800_000_000);
    assert_eq!(late["refuse"]["reason"], "EVENT_TIME_IN_FUTURE");
    assert_refused(&late, "ts", "looks like microseconds, so set unit: us");
    assert_refused(&at(seconds, 1_795_168_800_000), "ts", "looks like milliseconds");
    assert_refused(&at(None, 1_795_168_800_000), "ts", "name the unit; it looks like milliseconds");
    assert_eq!(at(seconds, 1_795_168_800)["write"]["event_time"], "2026-11-20T10:00:00Z");
}

#[test]
fn mapping_with_unknown_names_is_refused_with_its_setting() {
    let new = |mapping: &ViewMapping, schema: Option<&str>| {
        let settings = SourceSettings {
            topic: "clicks".to_owned(),
            schema: schema.map(str::to_owned),
            ..SourceSettings::default()
        };
        let activity = view("customer_id", ACTIVITY);
        let error = ingest::record::RecordDecoder::new(&settings, activity, mapping).unwrap_err();
        (error.field, error.message)
    };
    let (field, message) = new(&mapping(&[("customer", "id")], &[]), None);
    assert_eq!(field, "from.keys.customer");
    assert!(message.contains("did you mean customer_id?"), "{message}");
    let (field, message) = new(&mapping(&[], &[("order", "orders")]), None);
    assert_eq!(field, "from.features.order");
    assert!(message.contains("view activity has no feature"), "{message}");
    let (field, message) = new(&ViewMapping::default(), Some("message Click {"));
    assert_eq!(field, "schema");
    assert!(message.contains("schema for topic clicks is invalid"), "{message}");
}

fn report(mapping: &ViewMapping, schema: &RegisteredSchema) -> Vec<(String, String, String)> {
    let decoder = ingest::record::RecordDecoder::new(
        &SourceSettings::default(),
        view("customer_id", ACTIVITY),
        mapping,
    );
    let report = decoder.unwrap().check(Some(schema), &[], crate::recording::NOW);
    let fields = report.fields.into_iter().map(|field| {
        let problem = match field.problem {
            None => "ok".to_owned(),
            Some(FieldProblem::Partial(problem)) => format!("partial: {problem}"),
            Some(FieldProblem::Refused(problem)) => format!("refused: {problem}"),
        };
        (field.name, field.field_type.unwrap_or_default(), problem)
    });
    fields.collect()
}

#[test]
fn report_compares_each_field_with_the_newest_schema() {
    let avro = RegisteredSchema {
        kind: SchemaKind::Avro,
        text: r#"{"type": "record", "name": "Click", "fields": [
            {"name": "user", "type": {"type": "record", "name": "User", "fields": [{"name": "id", "type": "int"}]}},
            {"name": "ts", "type": "long"},
            {"name": "stats", "type": ["null", {"type": "record", "name": "Stats", "fields": [{"name": "orders", "type": "double"}]}]},
            {"name": "country", "type": "boolean"},
            {"name": "embedding", "type": {"type": "array", "items": ["null", "double"]}}]}"#.to_owned(),
        imports: Vec::new(),
        rules: Default::default(),
        label: "schema 7".to_owned(),
    };
    let row =
        |name: &str, ty: &str, problem: &str| (name.to_owned(), ty.to_owned(), problem.to_owned());
    let expected = [
        row("customer_id", "int", "ok"),
        row("event_time", "long", "ok"),
        row(
            "orders_30d",
            "double",
            "partial: some values are refused, for example: 0.5 is not int64, a whole number",
        ),
        row("country", "boolean", "refused: true is not string"),
        row("seen_at", "", "refused: the schema has no such field"),
        row("embedding", "array of double", "ok"),
    ];
    assert_eq!(report(&activity_mapping(), &avro), expected);
    let unnamed = ViewMapping {
        features: [("orders_30d".to_owned(), "stats.orders".to_owned())].into(),
        ..activity_mapping()
    };
    let seen_at = row("seen_at", "", "partial: no such field, so the feature keeps its value");
    assert_eq!(report(&unnamed, &avro)[4], seen_at);
    let without_unit = ViewMapping {
        event_time: Some(EventTimeField { field: "ts".to_owned(), unit: None }),
        ..activity_mapping()
    };
    let problem = &report(&without_unit, &avro)[1].2;
    assert!(problem.starts_with("refused: 0 is a time without a unit"), "{problem}");

    let json = RegisteredSchema {
        kind: SchemaKind::Json,
        text: json!({ "properties": {
            "user": { "$ref": "#/definitions/User" },
            "ts": { "type": "integer" },
            "country": { "oneOf": [{ "type": "null" }, { "type": "string" }] },
            "embedding": { "type": "array", "items": { "type": "number" } },
        }, "definitions": { "User": { "properties": { "id": { "type": "integer" } } } } })
        .to_string(),
        ..avro.clone()
    };
    let types: Vec<String> =
        report(&activity_mapping(), &json).into_iter().map(|row| row.1).collect();
    assert_eq!(types, ["integer", "integer", "", "string", "", "array"]);
}

#[test]
fn report_of_change_events_looks_into_the_row_and_warns_about_long_values() {
    let recording = Recording::parse(include_str!("../records/debezium.jsonl"));
    let schema = recording.schema(SchemaReference::of_value(1));
    let settings = SourceSettings { format: RecordFormat::Debezium, ..SourceSettings::default() };
    let mut fields = view("id", &[("stock", "int64"), ("embedding", "list<float64>")]);
    fields.keys[0].1 = ScalarType::Int64;
    let mapping = ViewMapping {
        event_time: Some(EventTimeField {
            field: "source.ts_ms".to_owned(),
            unit: Some(TimeUnit::Milliseconds),
        }),
        ..ViewMapping::default()
    };
    let report = ingest::record::RecordDecoder::new(&settings, fields, &mapping).unwrap().check(
        Some(&schema),
        &[],
        crate::recording::NOW,
    );
    assert_eq!(report.format, "Avro, schema 1");
    assert!(report.fields.iter().all(|field| field.problem.is_none()), "{report:?}");
    let types: Vec<_> =
        report.fields.iter().map(|field| field.field_type.as_deref().unwrap()).collect();
    assert_eq!(types, ["long", "long", "int", "array of double"]);
    let [warning] = report.warnings.as_slice() else {
        panic!("{report:?}");
    };
    assert!(warning.contains("null for embedding is ambiguous"), "{warning}");
    assert!(warning.contains("REPLICA IDENTITY FULL"), "{warning}");
}

#[test]
fn report_without_a_schema_takes_the_format_and_missing_fields_from_records() {
    let recording = Recording::parse(include_str!("../records/debezium.jsonl"));
    let features = [("left", "int64"), ("note", "string"), ("other", "list<int64>")];
    let mapping = mapping(&[], &[("left", "stok"), ("note", "note")]);
    let settings = SourceSettings::default();
    let fields = view("id", &features);
    let decoder = ingest::record::RecordDecoder::new(&settings, fields.clone(), &mapping).unwrap();
    let mut topic = RecordedTopic::new(&recording, &settings, fields, &mapping);
    let sample = ["snapshot", "insert", "delete", "tombstone"]
        .map(|name| topic.explain(recording.record(name)));
    let report = decoder.check(None, &sample, crate::recording::NOW);
    let format = "; recent records: Debezium's change event in JSON";
    assert!(report.format.ends_with(format), "{report:?}");
    let [long_values, missing] = report.warnings.as_slice() else {
        panic!("{report:?}");
    };
    assert!(long_values.contains("REPLICA IDENTITY FULL"), "{report:?}");
    assert_eq!(missing, "none of 2 recent records has the field stok; check from.features.left");
    assert!(decoder.check(None, &sample[3..], crate::recording::NOW).warnings.is_empty());
}
