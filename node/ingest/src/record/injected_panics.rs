//! Tests that a panic in a decoder refuses only the schema or record that caused it.

use crate::record::{
    IngestOutcome, RecordDecoder, SourceRecord, SourceSettings, ViewFields, ViewMapping,
    record_schema::RecordSchema,
    schema_registry::{RegisteredSchema, SchemaKind},
};
use proto::{cell_list::CellListBuilder, time::EventTime, types::ScalarType};

const TRIGGER: &str = r#"{"inject": "panic"}"#;

/// The decoders call this with their input.
pub fn panic_at(input: &[u8]) {
    assert!(input != TRIGGER.as_bytes(), "injected panic");
}

fn registered_trigger() -> RegisteredSchema {
    RegisteredSchema {
        kind: SchemaKind::Protobuf,
        text: TRIGGER.to_owned(),
        imports: Vec::new(),
        rules: Default::default(),
        label: "schema 1".to_owned(),
    }
}

fn decoder() -> RecordDecoder {
    let view = ViewFields {
        view: "stats".to_owned(),
        keys: vec![("id".to_owned(), ScalarType::Int64)],
        features: vec![crate::record::ViewFeature::new("count", "int64".parse().unwrap())],
    };
    RecordDecoder::new(&SourceSettings::default(), view, &ViewMapping::default()).unwrap()
}

#[test]
fn schema_that_makes_its_parser_panic_is_invalid() {
    let fixed = RecordSchema::parse_fixed(TRIGGER).unwrap_err().to_string();
    assert!(fixed.contains("injected panic"), "{fixed}");
    let schema = RecordSchema::from_registered(&registered_trigger());
    assert!(
        matches!(schema, RecordSchema::Invalid(reason) if reason.to_string().contains("injected panic"))
    );
}

#[test]
fn record_that_makes_its_decoder_panic_is_refused_and_the_next_one_is_written() {
    let decoder = decoder();
    let record = |value: &'static str| SourceRecord {
        key: None,
        value: Some(value.as_bytes()),
        headers: &[],
        timestamp_ms: None,
    };
    let now = EventTime::saturating(1);
    let mut cells = CellListBuilder::new(2, 1);
    for outcome in [
        decoder.decode(&record(TRIGGER), now, &mut cells),
        decoder.explain(&record(TRIGGER), now).outcome,
    ] {
        assert!(
            matches!(&outcome, IngestOutcome::Refuse(error) if error.message.contains("injected panic")),
            "{outcome:?}"
        );
    }
    let next = decoder.decode(&record(r#"{"id": 1, "count": 2}"#), now, &mut cells);
    assert!(matches!(next, IngestOutcome::Write(_)), "{next:?}");
}

#[test]
fn check_of_a_mapping_reports_a_schema_that_makes_its_parser_panic() {
    let report = decoder().check(Some(&registered_trigger()), &[], EventTime::MAX);
    let warnings = report.warnings.join("\n");
    assert!(warnings.contains("injected panic"), "{report:?}");
}
