//! Which schema and which message a record is read with, and the formats that are refused by name.

use crate::recording::{Base64, NOW, RecordedRecord, RecordedTopic, Recording, mapping, view};
use ingest::record::{FieldProblem, SchemaReference, SourceSettings, ViewMapping};
use serde_json::{Value as Json, json};

const SERIALIZERS: &str = include_str!("../records/serializers.jsonl");
const UNITS: &[(&str, &str)] = &[("units", "int64")];

fn registry_with(schemas: &[Json]) -> Recording {
    let lines: Vec<_> =
        schemas.iter().map(|schema| json!({ "schema": schema }).to_string()).collect();
    Recording::parse(&lines.join("\n"))
}

fn record(value: &[u8]) -> RecordedRecord {
    let value = Some(Base64(value.to_vec()));
    RecordedRecord { timestamp_ms: 1_795_168_800_000, value, ..RecordedRecord::default() }
}

/// A record that begins with the id of schema 1.
fn with_prefix(contents: &[u8]) -> RecordedRecord {
    record(&[&[0, 0, 0, 0, 1], contents].concat())
}

fn read_units(recording: &Recording) -> RecordedTopic<'_> {
    let settings = SourceSettings::default();
    RecordedTopic::new(recording, &settings, view("sku", UNITS), &ViewMapping::default())
}

#[track_caller]
fn assert_four_has_seventy(result: &Json) {
    assert!(result["write"]["sku"] == 4 && result["write"]["units"] == 70, "{result}");
}

#[track_caller]
fn assert_refused(result: &Json, part: &str) {
    let message = result["refuse"]["message"].as_str().unwrap_or_default();
    assert!(message.contains(part), "{result}");
}

#[test]
fn last_header_names_the_schema() {
    let schema = |id, fields: [&str; 2]| {
        let fields = fields.map(|name| json!({ "name": name, "type": "long" }));
        let text = json!({ "type": "record", "name": "Stock", "fields": fields }).to_string();
        json!({ "id": id, "schema": text })
    };
    let recording = registry_with(&[schema(1, ["units", "sku"]), schema(2, ["sku", "units"])]);
    let confluent = "__value_schema_id";
    let of_input = (confluent, Some(&[0, 0, 0, 0, 1][..]));
    for of_output in [
        (confluent, Some(&[0, 0, 0, 0, 2][..])),
        ("apicurio.value.contentId", Some(&[0, 0, 0, 0, 0, 0, 0, 2][..])),
    ] {
        let explanation = read_units(&recording)
            .explain_with_headers(&record(&[8, 0x8c, 1]), &[of_input, of_output]);
        assert_four_has_seventy(&explanation.result);
    }
}

/// The schema's first message has the same fields in the opposite order.
#[test]
fn protobuf_of_apicurio_is_read_as_the_message_that_it_names() {
    let recording = Recording::parse(SERIALIZERS);
    let mut topic = read_units(&recording);
    assert_four_has_seventy(&topic.result("apicurio by prefix"));
    assert_refused(&topic.result("apicurio by long prefix"), "as-confluent=true");

    let by_header = recording.record("apicurio by header");
    let headers = ["apicurio.value.contentId", "apicurio.protobuf.type"]
        .map(|name| (name, Some(by_header.headers[name].0.as_slice())));
    assert_four_has_seventy(&topic.explain_with_headers(by_header, &headers).result);
    // Apicurio 3 has the name before the contents even with a header, and can add Confluent's indexes.
    for value in [&b"\x07\n\x05Stock\x08\x04\x10F"[..], b"\x07\n\x05Stock\x02\x02\x08\x04\x10F"] {
        assert_four_has_seventy(&topic.explain_with_headers(&record(value), &headers[..1]).result);
    }
}

#[test]
fn indexes_of_a_nested_message_count_only_the_declared_messages() {
    let declared_map = "repeated LabelsEntry labels = 1;
        message LabelsEntry { option map_entry = true; string key = 1; string value = 2; }";
    // The indexes are doubled, and follow their number.
    for (map, indexes) in
        [("map<string, string> labels = 1;", [4, 0, 2]), (declared_map, [4, 0, 4])]
    {
        let text = format!(
            "syntax = 'proto3'; message Shop {{ {map}
               message Order {{ int64 units = 1; int64 sku = 2; }}
               message Stock {{ int64 sku = 1; int64 units = 2; }} }}"
        );
        let recording =
            registry_with(&[json!({ "id": 1, "schemaType": "PROTOBUF", "schema": text })]);
        let stock = with_prefix(&[&indexes[..], b"\x08\x04\x10F"].concat());
        assert_four_has_seventy(&read_units(&recording).explain(&stock).result);
    }
}

#[test]
fn uuid_and_big_decimal_of_avro_are_decoded() {
    let schema = json!({ "type": "record", "name": "Payment", "fields": [
        { "name": "sku", "type": "long" },
        { "name": "id", "type": { "type": "fixed", "name": "Id", "size": 16, "logicalType": "uuid" } },
        { "name": "amount", "type": { "type": "bytes", "logicalType": "big-decimal" } },
    ] });
    let settings = SourceSettings { schema: Some(schema.to_string()), ..SourceSettings::default() };
    let recording = Recording::parse(SERIALIZERS);
    let payments = view("sku", &[("id", "string"), ("raw", "bytes"), ("amount", "float64")]);
    let mut topic =
        RecordedTopic::new(&recording, &settings, payments, &mapping(&[], &[("raw", "id")]));
    let row = &topic.result("avro with logical types")["write"];
    assert_eq!(row["id"], "12c97f90-d32c-4720-b567-7ff62d95cc2b");
    assert_eq!(row["raw"], "Esl/kNMsRyC1Z3/2LZXMKw==");
    assert_eq!(row["amount"], -1234.25);
}

#[test]
fn format_that_is_not_supported_is_refused_by_name() {
    let recording = Recording::parse("");
    let glue = [&[3, 0][..], &[7; 16], br#"{"sku": 4, "units": 70}"#].concat();
    for schema in [None, Some(r#""long""#.to_owned())] {
        let settings = SourceSettings { schema, ..SourceSettings::default() };
        let mut topic =
            RecordedTopic::new(&recording, &settings, view("sku", UNITS), &ViewMapping::default());
        for (value, name) in [
            (&glue[..], "AWS Glue"),
            (b"\xc3\x01abcdefgh\x02", "single-object encoding"),
            (b"Obj\x01\x00", "container format"),
        ] {
            assert_refused(&topic.explain(&record(value)).result, name);
        }
        let tombstone = RecordedRecord { key: Some(Base64(glue.clone())), ..Default::default() };
        assert_refused(&topic.explain(&tombstone).result, "the key has the prefix of AWS Glue");
    }
}

/// Schemas in which `email` has the tag `PII`, each with a record that has it and `name`.
fn schemas_with_a_tag() -> [(&'static str, String, &'static [u8]); 3] {
    let avro = json!({ "type": "record", "name": "shop.User", "fields": [
        { "name": "sku", "type": "long" },
        { "name": "email", "type": "string", "confluent:tags": ["PII"] },
        { "name": "name", "type": "string" },
    ] });
    let protobuf = "syntax = 'proto3'; package shop; import 'confluent/meta.proto';
        message User { int64 sku = 1; string email = 2 [(confluent.field_meta) = { tags: ['PII'] }]; string name = 3; }";
    let json = json!({ "properties": {
        "email": { "type": "string", "confluent:tags": ["PII"] }, "name": { "type": "string" },
    } });
    [
        ("AVRO", avro.to_string(), b"\x08\x02x\x02y"),
        ("PROTOBUF", protobuf.to_owned(), b"\x00\x08\x04\x12\x01x\x1a\x01y"),
        ("JSON", json.to_string(), br#"{"sku": 4, "email": "x", "name": "y"}"#),
    ]
}

#[test]
fn view_that_reads_an_encrypted_field_is_refused_by_the_plan_and_for_each_record() {
    let rule = |disabled| json!({ "domainRules": [{ "type": "ENCRYPT", "tags": ["PII"], "disabled": disabled }] });
    let payload_rule = json!({ "encodingRules": [{ "type": "ENCRYPT_PAYLOAD" }] });
    let tagged_name = json!({ "tags": { "**.name": ["PII"] } });
    let settings = SourceSettings { has_registry: true, ..SourceSettings::default() };
    for (kind, text, contents) in schemas_with_a_tag() {
        for (rules, metadata, feature, is_encrypted) in [
            (rule(false), Json::Null, "email", true),
            (rule(false), Json::Null, "name", false),
            (rule(false), tagged_name.clone(), "name", true),
            (rule(true), Json::Null, "email", false),
            (payload_rule.clone(), Json::Null, "name", true),
        ] {
            let schema = json!({
                "id": 1, "schemaType": kind, "schema": text, "ruleSet": rules, "metadata": metadata,
            });
            let recording = registry_with(std::slice::from_ref(&schema));
            let users = view("sku", &[(feature, "string")]);
            let mut topic =
                RecordedTopic::new(&recording, &settings, users, &ViewMapping::default());
            let result = topic.explain(&with_prefix(contents)).result;
            if is_encrypted {
                assert_refused(&result, "is encrypted");
            } else {
                assert!(result["write"][feature].is_string(), "{result} with {schema}");
            }
            let registered = recording.schema(SchemaReference::of_value(1));
            let report = topic.decoder.check(Some(&registered), &[], NOW);
            let problem = &report.fields.last().unwrap().problem;
            assert_eq!(matches!(problem, Some(FieldProblem::Refused(_))), is_encrypted, "{schema}");
        }
    }
}
