//! Records whose meaning a reader could guess wrong: keys of tombstones, fields that are left out or
//! renamed, and several types of events in one topic.

use crate::recording::{Base64, NOW, RecordedRecord, RecordedTopic, Recording, mapping, view};
use ingest::record::{
    EventTimeField, IngestOutcome, RecordDecoder, SkipReason, SourceSettings, ViewMapping,
};
use proto::source::{KeyFormat, MissingHandling, RecordFormat};
use serde_json::{Value as Json, json};
use std::sync::LazyLock;

const TIME: &str = "2026-11-20T10:00:00Z";
const STOCK: &[(&str, &str)] = &[("units", "int64"), ("price", "float64")];

static NO_SCHEMAS: LazyLock<Recording> = LazyLock::new(|| Recording::parse(""));

fn stock(settings: &SourceSettings, mapping: &ViewMapping) -> RecordedTopic<'static> {
    RecordedTopic::new(&NO_SCHEMAS, settings, view("sku", STOCK), mapping)
}

fn keyed(key: &[u8], value: Option<&[u8]>) -> RecordedRecord {
    RecordedRecord {
        timestamp_ms: 1_795_168_800_000,
        key: Some(Base64(key.to_vec())),
        value: value.map(|value| Base64(value.to_vec())),
        ..RecordedRecord::default()
    }
}

/// What a record without a key does.
fn send(topic: &mut RecordedTopic<'_>, value: impl AsRef<[u8]>) -> Json {
    let record = RecordedRecord { key: None, ..keyed(b"", Some(value.as_ref())) };
    topic.explain(&record).result
}

fn deletion(sku: i64) -> Json {
    json!({ "delete": { "sku": sku, "event_time": TIME } })
}

fn skipped(reason: SkipReason) -> Json {
    json!({ "skip": reason.to_string() })
}

#[track_caller]
fn assert_advice(result: &Json, part: &str) {
    let message = result["refuse"]["message"].as_str().unwrap_or_default();
    assert!(message.contains(part), "{result}");
}

fn with_schema(schema: &str) -> SourceSettings {
    SourceSettings { schema: Some(schema.to_owned()), ..SourceSettings::default() }
}

#[test]
fn tombstones_delete_nothing_unless_the_kafka_key_is_the_join_key() {
    let mut topic = stock(&SourceSettings::default(), &ViewMapping::default());
    let tombstone = keyed(b"4", None);
    assert_advice(&topic.explain(&tombstone).result, "$key");

    // The key is that of a shelf, and the first one happens to have the number of its article.
    topic.explain(&keyed(b"4", Some(br#"{"sku": 4, "units": 1}"#)));
    assert_eq!(topic.explain(&tombstone).result, deletion(4));
    topic.explain(&keyed(b"5", Some(br#"{"sku": 4, "units": 2}"#)));
    topic.explain(&keyed(b"6", Some(br#"{"sku": 6, "units": 2}"#)));
    assert_advice(&topic.explain(&tombstone).result, "from.tombstones: ignore");
}

#[test]
fn keys_are_read_in_their_own_format() {
    let schema = r#"{"type": "record", "name": "k", "fields": [{"name": "sku", "type": "long"}]}"#;
    let window = [b"26".as_slice(), &1_795_168_000_000_i64.to_be_bytes()].concat();
    let cases = [
        (KeyFormat::Long, None, 26_i64.to_be_bytes().to_vec()),
        (KeyFormat::Integer, None, 26_i32.to_be_bytes().to_vec()),
        (KeyFormat::String, None, b"26".to_vec()),
        (KeyFormat::KafkaStreamsWindow, None, window),
        // In Avro, 26 is the text "4".
        (KeyFormat::Auto, Some(schema.to_owned()), b"4".to_vec()),
    ];
    for (key_format, key_schema, key) in cases {
        let field = key_schema.as_ref().map_or("$key", |_| "$key.sku");
        let settings = SourceSettings { key_format, key_schema, ..SourceSettings::default() };
        let mut topic = stock(&settings, &mapping(&[("sku", field)], &[]));
        let result = topic.explain(&keyed(&key, Some(br#"{"units": 1}"#))).result;
        assert_eq!(result["write"]["sku"], 26, "{key_format:?}");
        // The tombstone of one window says nothing about the newest one.
        let result = topic.explain(&keyed(&key, None)).result;
        match key_format {
            KeyFormat::KafkaStreamsWindow => assert_advice(&result, "not the join key"),
            _ => assert_eq!(result, deletion(26), "{key_format:?}"),
        }
    }
    let from_key = mapping(&[("sku", "$key")], &[]);
    let mut topic = stock(&SourceSettings::default(), &from_key);
    let result = topic.explain(&keyed(&26_i64.to_be_bytes(), None)).result;
    assert!(result["refuse"].is_object(), "{result}");
    let error = RecordDecoder::new(&with_schema(schema), view("sku", STOCK), &from_key);
    assert!(error.unwrap_err().message.contains("key_schema"));
}

#[test]
fn update_of_the_join_key_deletes_the_old_row() {
    let mut topic = stock(&SourceSettings::default(), &ViewMapping::default());
    let mut previous_key = |sku| {
        let event = json!({
            "op": "u", "before": { "sku": 1, "units": 3 }, "after": { "sku": sku, "units": 3 },
        });
        let record = keyed(b"70", Some(event.to_string().as_bytes()));
        match topic.explain(&record).outcome {
            IngestOutcome::Write(row) => (row.key, row.previous_key),
            other => panic!("{other:?}"),
        }
    };
    let (first_key, none) = previous_key(1);
    assert_eq!(none, None);
    assert_eq!(previous_key(2).1, Some(Box::new(first_key)));
}

#[test]
fn field_that_is_left_out_is_null_only_if_the_view_says_so() {
    let mut topic = stock(&SourceSettings::default(), &ViewMapping::default());
    assert_advice(&send(&mut topic, r#"{"sku": 1}"#), "from.missing: null");
    let with_nulls = ViewMapping { missing: MissingHandling::Null, ..ViewMapping::default() };
    let mut topic = stock(&SourceSettings::default(), &with_nulls);
    let row = json!({ "sku": 1, "event_time": TIME, "units": 2, "price": null });
    let result = send(&mut topic, r#"{"sku": 1, "units": 2}"#);
    assert_eq!(result, json!({ "write": row }));
}

#[test]
fn view_takes_the_records_that_match_its_filters() {
    let filters = json!({ "type": ["restock", "sale"], "live": true });
    let filtered =
        ViewMapping { filters: serde_json::from_value(filters).unwrap(), ..ViewMapping::default() };
    let mut topic = stock(&SourceSettings::default(), &filtered);
    let row = |kind, is_live| json!({ "sku": 1, "units": 2, "type": kind, "live": is_live });
    assert_eq!(send(&mut topic, row("sale", true).to_string())["write"]["units"], 2);
    for other in [row("click", true), row("sale", false), json!({ "page": 3 })] {
        let result = send(&mut topic, other.to_string());
        assert_eq!(result, skipped(SkipReason::Filtered));
    }
    let event = json!({ "op": "u", "before": row("sale", true), "after": row("sale", false) });
    assert_eq!(send(&mut topic, event.to_string()), deletion(1));
}

#[test]
fn value_of_one_number_needs_its_format() {
    let record = keyed(b"9", Some(&12_i64.to_be_bytes()));
    let fields = mapping(&[("sku", "$key")], &[("units", "$value")]);
    let result = stock(&SourceSettings::default(), &fields).explain(&record);
    assert_advice(&result.result, "format: long");
    let settings = SourceSettings { format: RecordFormat::Long, ..SourceSettings::default() };
    let row = json!({ "sku": 9, "event_time": TIME, "units": 12 });
    let result = stock(&settings, &fields).explain(&record).result;
    assert_eq!(result, json!({ "write": row }));
}

#[test]
fn json_of_python_may_have_numbers_that_are_not_finite() {
    let mut topic = stock(&SourceSettings::default(), &ViewMapping::default());
    let result = send(&mut topic, r#"{"sku": 1, "note": "NaN", "price": -Infinity}"#);
    assert_eq!(result["write"]["price"], "-Infinity", "{result}");
    assert_advice(&send(&mut topic, r#"{"sku": 1, "units": NaN}"#), "NaN");
}

#[test]
fn renamed_field_is_followed_by_its_alias_or_reported() {
    let schema = |aliases: &str| {
        with_schema(&format!(
            r#"{{"type": "record", "name": "stock", "fields": [ // Avro's parser accepts comments.
                {{"name": "sku", "type": "long"}}, {{"name": "pieces", "type": "long", "aliases": [{aliases}]}},
                {{"name": "prices", "type": {{"type": "map", "values": "long"}}}}]}}"#
        ))
    };
    let fields = mapping(&[], &[("units", "units"), ("price", "prices.de")]);
    // Article 1, 3 pieces, and a map with the one entry de = 7.
    let value = [2, 6, 2, 4, b'd', b'e', 14, 0];

    let mut topic = stock(&schema(r#""units""#), &fields);
    let row = json!({ "sku": 1, "event_time": TIME, "units": 3, "price": 7.0 });
    assert_eq!(send(&mut topic, value), json!({ "write": row }));
    assert!(topic.warnings().is_empty());

    let mut topic = stock(&schema(""), &fields);
    send(&mut topic, value);
    assert!(topic.warnings()[0].contains("feature units is not updated"));
}

#[test]
fn protobuf_may_import_the_common_types_of_google() {
    let settings = with_schema(
        r#"syntax = "proto3"; import "google/type/money.proto";
           message Stock { int64 sku = 1; google.type.Money value = 2; }"#,
    );
    let mut topic = stock(&settings, &mapping(&[], &[("units", "value.units")]));
    let result = send(&mut topic, [0x08, 1, 0x12, 2, 0x10, 40]);
    assert_eq!(result["write"]["units"], 40, "{result}");
}

#[test]
fn field_that_left_the_schema_is_reported_by_the_next_decoder_too() {
    let schema = |name: &str| {
        with_schema(&format!(
            "syntax = 'proto3'; message Stock {{ int64 sku = 1; int64 {name} = 2; double price = 3; }}"
        ))
    };
    let value = [0x08, 1, 0x10, 40];
    let mut before = stock(&schema("units"), &ViewMapping::default());
    send(&mut before, value);
    let mut after = stock(&schema("pieces"), &ViewMapping::default());
    send(&mut after, value);
    assert!(after.warnings().is_empty(), "another writer may set it");
    after.decoder.record_seen_features(&before.decoder.seen_features());
    assert!(after.warnings()[0].contains("feature units is not updated"));
}

#[test]
fn renamed_feature_is_read_from_the_field_with_either_name() {
    let mut fields = view("sku", STOCK);
    fields.features[0].former_names = vec!["pieces".to_owned()];
    let mut topic = RecordedTopic::new(
        &NO_SCHEMAS,
        &SourceSettings::default(),
        fields,
        &ViewMapping::default(),
    );
    assert_eq!(send(&mut topic, r#"{"sku": 1, "pieces": 3}"#)["write"]["units"], 3);
    let result = send(&mut topic, r#"{"sku": 1, "units": null, "pieces": 3}"#);
    assert_eq!(result["write"]["units"], 3);
    let result = send(&mut topic, r#"{"sku": 1, "units": 4, "pieces": 3}"#);
    assert_advice(&result, "two names of feature units");
}

#[test]
fn enum_value_without_a_name_is_refused_for_that_reason() {
    let settings = with_schema(
        "syntax = 'proto3'; message Stock { int64 sku = 1; enum Size { S = 0; } Size units = 2; }",
    );
    let result = send(&mut stock(&settings, &ViewMapping::default()), [0x08, 1, 0x10, 7]);
    assert_advice(&result, "no name for the value 7");
}

fn dated_by(field: &str) -> ViewMapping {
    let field = field.to_owned();
    ViewMapping { event_time: Some(EventTimeField { field, unit: None }), ..ViewMapping::default() }
}

#[test]
fn times_without_a_zone_are_in_that_of_the_source() {
    let in_berlin =
        |settings| SourceSettings { time_zone: Some("Europe/Berlin".to_owned()), ..settings };
    let mut topic = stock(&in_berlin(SourceSettings::default()), &dated_by("at"));
    let mut read =
        |at: &str| send(&mut topic, json!({ "sku": 1, "units": 2, "at": at }).to_string());
    for (at, expected) in [
        ("2026-11-20 11:00:00", TIME),
        ("2026-07-01T12:00:00.5", "2026-07-01T10:00:00.5Z"),
        ("2026-11-20T10:00:00Z", TIME),
        ("2026-11-20 05:00:00-05", TIME),
        ("2026-11-20", "2026-11-20T00:00:00Z"),
    ] {
        assert_eq!(read(at)["write"]["event_time"], expected, "{at}");
    }
    assert_advice(&read("2026-10-25 02:30:00"), "occurs twice in Europe/Berlin");
    assert_advice(&read("2026-03-29 02:30:00"), "does not exist in Europe/Berlin");

    // Article 1, 2 units, and 1,795,172,400,000 ms, which is 11 o'clock of that day.
    let value = [2, 4, 0x80, 0xee, 0xe7, 0x89, 0xbf, 0x68];
    for (logical_type, expected) in
        [("local-timestamp-millis", TIME), ("timestamp-millis", "2026-11-20T11:00:00Z")]
    {
        let schema = json!({ "type": "record", "name": "stock", "fields": [
            { "name": "sku", "type": "long" }, { "name": "units", "type": "long" },
            { "name": "at", "type": { "type": "long", "logicalType": logical_type } },
        ] });
        let mut topic = stock(&in_berlin(with_schema(&schema.to_string())), &dated_by("at"));
        assert_eq!(send(&mut topic, value)["write"]["event_time"], expected);
    }
}

/// The warnings of `atoll plan` for records of one article with these values of a field.
fn plan_warnings(
    settings: &SourceSettings,
    mapping: &ViewMapping,
    field: &str,
    values: &[&str],
) -> String {
    let mut topic = stock(settings, mapping);
    let sample: Vec<_> = values
        .iter()
        .map(|value| json!({ "sku": 1, "units": 2, field: value }).to_string())
        .map(|value| topic.explain(&keyed(b"1", Some(value.as_bytes()))))
        .collect();
    topic.decoder.check(None, &sample, NOW).warnings.join("\n")
}

#[test]
fn times_without_a_zone_are_refused_unless_the_source_names_one() {
    let mut topic = stock(&SourceSettings::default(), &dated_by("at"));
    let mut read =
        |at: &str| send(&mut topic, json!({ "sku": 1, "units": 2, "at": at }).to_string());
    assert_advice(&read("2026-11-20 11:00:00"), "declare the zone with the source's time_zone");
    assert_eq!(read(TIME)["write"]["event_time"], TIME);
    assert_eq!(read("2026-11-20")["write"]["event_time"], "2026-11-20T00:00:00Z");

    let schema = json!({ "type": "record", "name": "stock", "fields": [
        { "name": "sku", "type": "long" }, { "name": "units", "type": "long" },
        { "name": "at", "type": { "type": "long", "logicalType": "local-timestamp-millis" } },
    ] });
    let mut topic = stock(&with_schema(&schema.to_string()), &dated_by("at"));
    assert_advice(&send(&mut topic, [2, 4, 2]), "is a time without a zone");
    let report = topic.decoder.check(None, &[], NOW);
    let problem = report.fields.iter().find_map(|field| field.problem.as_ref());
    assert!(format!("{problem:?}").contains("the source's time_zone"), "{problem:?}");
}

#[test]
fn plan_warns_of_several_windows_unless_they_are_closed_and_ordered_by_their_time() {
    let warn = |mapping: &ViewMapping, ends: &[&str]| {
        plan_warnings(&SourceSettings::default(), mapping, "window_end", ends)
    };
    let later = "2026-11-20T10:02:00Z";
    let open = "2027-06-01T00:00:00Z";
    let by_end = dated_by("window_end");
    assert!(
        warn(&ViewMapping::default(), &[later, TIME])
            .contains("take from.event_time from window_end")
    );
    assert_eq!(warn(&ViewMapping::default(), &[TIME, TIME]), "");
    assert_eq!(warn(&by_end, &[later, TIME]), "");
    assert!(warn(&by_end, &[TIME, later, TIME]).contains("several open windows"));
    assert!(warn(&by_end, &[TIME, open]).contains("several open windows"));
}

fn with_filter(field: &str, value: Json) -> ViewMapping {
    ViewMapping {
        filters: [(field.to_owned(), serde_json::from_value(value).unwrap())].into(),
        ..ViewMapping::default()
    }
}

/// What a record with this key and value does; a null value is a tombstone.
fn send_keyed(topic: &mut RecordedTopic<'_>, key: &Json, value: &Json) -> Json {
    let text = (!value.is_null()).then(|| value.to_string());
    topic.explain(&keyed(key.to_string().as_bytes(), text.as_ref().map(String::as_bytes))).result
}

#[test]
fn tombstone_with_more_than_the_join_key_deletes_only_if_the_view_fixes_the_rest() {
    let north = json!({ "sku": 4, "depot": "north" });
    let south = json!({ "sku": 4, "depot": "south" });
    let row = json!({ "sku": 4, "depot": "north", "units": 1 });
    let mut topic = stock(&SourceSettings::default(), &ViewMapping::default());
    assert_advice(&send_keyed(&mut topic, &south, &Json::Null), "depot besides the join keys");
    send_keyed(&mut topic, &north, &row);
    assert_advice(&send_keyed(&mut topic, &south, &Json::Null), "not the join key");

    for field in ["depot", "$key.depot"] {
        let mut topic = stock(&SourceSettings::default(), &with_filter(field, json!("north")));
        send_keyed(&mut topic, &north, &row);
        assert_eq!(send_keyed(&mut topic, &south, &Json::Null), skipped(SkipReason::Filtered));
        assert_eq!(send_keyed(&mut topic, &north, &Json::Null), deletion(4));
    }
}

#[test]
fn row_of_a_table_leaves_the_view_when_it_is_deleted_or_no_longer_matches() {
    let event = |op, before: Json, after: Json| json!({ "op": op, "before": before, "after": after, "source": {}, "ts_ms": 1 });
    let row = |state: &str| json!({ "sku": 4, "units": 1, "state": state });
    let flat = |state, field: &str, value: &str| {
        let mut row = row(state);
        row[field] = value.into();
        row
    };
    for (value, expected) in [
        (event("u", Json::Null, row("off")), deletion(4)),
        (event("u", row("off"), row("off")), skipped(SkipReason::Filtered)),
        (event("c", Json::Null, row("off")), skipped(SkipReason::Filtered)),
        (event("d", row(""), Json::Null), deletion(4)),
        // The database may have put the default of the column there.
        (event("d", row("off"), Json::Null), deletion(4)),
        (flat("off", "__deleted", "false"), deletion(4)),
        (flat("", "__deleted", "true"), deletion(4)),
        (flat("on", "__op", "d"), deletion(4)),
        (row("off"), skipped(SkipReason::Filtered)),
    ] {
        let mut topic = stock(&SourceSettings::default(), &with_filter("state", json!("on")));
        assert_eq!(send_keyed(&mut topic, &json!({ "sku": 4 }), &value), expected, "{value}");
    }

    // With another primary key, the update may be about another row of the table.
    let mut topic = stock(&SourceSettings::default(), &with_filter("state", json!("on")));
    let key = json!({ "shelf": 9 });
    send_keyed(&mut topic, &key, &event("u", Json::Null, row("on")));
    assert_eq!(
        send_keyed(&mut topic, &key, &event("u", Json::Null, row("off"))),
        skipped(SkipReason::Filtered)
    );
    assert!(topic.warnings()[0].contains("REPLICA IDENTITY FULL"));
    let delete =
        |topic: &mut _, state| send_keyed(topic, &key, &event("d", row(state), Json::Null));
    let of_older_row = send_keyed(
        &mut topic,
        &json!({ "shelf": 8 }),
        &event("d", json!({ "sku": 7, "state": "on" }), Json::Null),
    );
    assert_advice(&of_older_row, "REPLICA IDENTITY FULL");
    send_keyed(&mut topic, &key, &event("u", row("on"), row("on")));
    assert!(topic.warnings().is_empty());
    assert_eq!(delete(&mut topic, "off"), skipped(SkipReason::Filtered));
    assert_eq!(delete(&mut topic, "on"), deletion(4));
}

#[test]
fn plan_warns_of_fields_and_filters_that_no_record_has() {
    let warn = |mapping: &ViewMapping, value: Json| {
        let mut topic = stock(&SourceSettings::default(), mapping);
        let sample = [Some(value.to_string().as_bytes()), None]
            .map(|value| topic.explain(&keyed(b"1", value)));
        topic.decoder.check(None, &sample, NOW).warnings.join("\n")
    };
    let whole_rows = ViewMapping { missing: MissingHandling::Null, ..ViewMapping::default() };
    assert!(
        warn(&whole_rows, json!({ "sku": 1, "units": 2, "prize": 3 }))
            .contains("has the field price")
    );
    assert!(
        warn(&whole_rows, json!({ "sku": 1, "type": "login" }))
            .contains("make all its features null")
    );
    let row = json!({ "sku": 1, "units": 2, "version": "2" });
    assert!(warn(&with_filter("version", json!(3)), row.clone()).contains("takes none"));
    assert_eq!(warn(&with_filter("version", json!(2)), row), "");
}

#[test]
fn plan_warns_if_only_some_records_leave_out_a_field() {
    let warn = |missing, values: &[&str]| {
        let mapping = ViewMapping { missing, ..ViewMapping::default() };
        let mut topic = stock(&SourceSettings::default(), &mapping);
        let sample: Vec<_> = values
            .iter()
            .map(|value| topic.explain(&keyed(b"1", Some(value.as_bytes()))))
            .collect();
        topic.decoder.check(None, &sample, NOW).warnings.join("\n")
    };
    let whole = r#"{"sku": 1, "units": 2, "price": null}"#;
    let partial = r#"{"sku": 1, "units": 2}"#;
    let warning = warn(MissingHandling::Keep, &[whole, partial]);
    assert!(warning.contains("leave out price,") && warning.contains("missing: null"), "{warning}");
    assert_eq!(warn(MissingHandling::Null, &[whole, partial]), "");
    assert_eq!(warn(MissingHandling::Keep, &[whole, whole]), "");
    assert_eq!(warn(MissingHandling::Keep, &[partial, partial]), "");
}

#[test]
fn placeholders_of_newer_connectors_and_of_maps_are_no_values() {
    const PLACEHOLDER: &str = "__debezium_unavailable_value";
    let features = [("units", "int64"), ("weights", "list<float64>"), ("color", "string")];
    let mapping = ViewMapping {
        missing: MissingHandling::Null,
        ..mapping(&[], &[("color", "labels.color")])
    };
    let settings = SourceSettings::default();
    let mut topic = RecordedTopic::new(&NO_SCHEMAS, &settings, view("sku", &features), &mapping);
    let codes: Vec<f64> = PLACEHOLDER.bytes().map(f64::from).collect();
    let row =
        json!({ "sku": 1, "units": 2, "weights": codes, "labels": { PLACEHOLDER: PLACEHOLDER } });
    let expected = json!({ "write": { "sku": 1, "event_time": TIME, "units": 2 } });
    assert_eq!(send(&mut topic, row.to_string()), expected);
}

/// The table `shelves` has the primary key `id`, and the column `sku not null default 7`.
#[test]
fn deleted_row_whose_join_key_may_be_a_default_is_refused() {
    let recording = Recording::parse(include_str!("../records/debezium.jsonl"));
    let after = |names: &[&str]| {
        let fields = view("sku", &[("units", "int64")]);
        let mut topic = RecordedTopic::new(
            &recording,
            &SourceSettings::default(),
            fields,
            &ViewMapping::default(),
        );
        names.iter().for_each(|name| drop(topic.result(name)));
        topic
    };
    let assert_refused = |result: Json| assert_advice(&result, "REPLICA IDENTITY FULL");

    // Shelf 1 really has the sku 7, which these events name too.
    let mut topic = after(&["shelf 1", "shelf 2", "shelf 3", "shelf 4"]);
    assert_refused(topic.result("shelf 2 deleted"));
    assert_refused(topic.result("shelf 3 deleted"));
    assert_eq!(topic.result("shelf 4 deleted with full identity")["delete"]["sku"], 40);
    // A replay after the table was changed.
    topic.result("shelf 1 updated with full identity");
    assert_refused(topic.result("shelf 2 deleted"));

    // The rows were written before this reader started.
    let last = "shelf 5 deleted with full identity";
    assert_refused(after(&[]).result(last));
    assert_refused(after(&["shelf 1 updated with full identity", "shelf 1 updated"]).result(last));
    assert_eq!(after(&["shelf 1 updated with full identity"]).result(last)["delete"]["sku"], 50);
    assert_eq!(after(&["shelf 4 deleted with full identity"]).result(last)["delete"]["sku"], 50);

    // The table logged whole rows, and has stopped. The reader knows the deleted row, or its other columns are blank.
    let mut topic = after(&["shelf 2", "shelf 1 updated with full identity"]);
    assert_refused(topic.result("shelf 2 deleted"));
    assert!(!topic.decoder.has_whole_rows());
    let mut topic = after(&["shelf 1 updated with full identity"]);
    assert_refused(topic.result("shelf 2 deleted"));
    assert_eq!(topic.result(last)["delete"]["sku"], 50);

    let mut restarted = after(&[]);
    assert!(after(&["shelf 1 updated with full identity"]).decoder.has_whole_rows());
    restarted.decoder.record_whole_rows();
    assert_eq!(restarted.result(last)["delete"]["sku"], 50);
}

/// The table has the columns `sku not null default 7` and `units not null default 1`, so nothing in
/// a deleted row is blank.
#[test]
fn first_deletion_without_full_identity_is_refused_if_the_schema_names_the_default() {
    let with_connect_schema = |sku: u8| {
        let columns = json!([
            { "field": "id", "type": "int64" },
            { "field": "sku", "type": "int64", "default": 7 },
            { "field": "units", "type": "int64", "default": 1 },
        ]);
        let before = json!({ "field": "before", "type": "struct", "fields": columns });
        let payload = json!({
            "op": "d", "ts_ms": 1, "source": { "connector": "postgresql" },
            "before": { "id": 2, "sku": sku, "units": 1 },
        });
        let schema = json!({ "type": "struct", "fields": [before] });
        json!({ "schema": schema, "payload": payload }).to_string().into_bytes()
    };
    let flattened = SourceSettings {
        key_format: KeyFormat::String,
        ..with_schema(
            r#"{"type": "record", "name": "Value", "fields": [{"name": "id", "type": "long"},
            {"name": "sku", "type": "long", "default": 7}, {"name": "units", "type": "long", "default": 1},
            {"name": "__op", "type": "string"}]}"#,
        )
    };
    let in_avro = |sku: u8| vec![4, 2 * sku, 2, 2, b'd'];
    for (settings, of_default, of_real_key) in [
        (SourceSettings::default(), with_connect_schema(7), with_connect_schema(20)),
        (flattened, in_avro(7), in_avro(20)),
    ] {
        let mut topic = stock(&settings, &ViewMapping::default());
        topic.decoder.record_whole_rows();
        let mut delete = |value: &[u8]| topic.explain(&keyed(b"2", Some(value))).result;
        assert_advice(&delete(&of_default), "REPLICA IDENTITY FULL");
        assert_eq!(delete(&of_real_key), deletion(20));
    }
}
