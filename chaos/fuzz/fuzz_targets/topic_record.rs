//! Values of users' topics in Avro, Protobuf and JSON, with the schemas of recorded producers.
#![no_main]

use fuzz::recording::{NOW, Recording};
use ingest::record::{RecordDecoder, SchemaReference, SourceRecord, SourceSettings};
use std::sync::LazyLock;

static DECODER: LazyLock<RecordDecoder> = LazyLock::new(|| {
    let recording =
        Recording::parse(include_str!("../../../node/ingest/tests/records/confluent.jsonl"));
    let (view, mapping) = fuzz::click_view();
    let decoder = RecordDecoder::new(&SourceSettings::default(), view, &mapping);
    let mut decoder = decoder.expect("the mapping fits the view");
    for reference in (1..=3).map(SchemaReference::of_value) {
        decoder.add_schema(reference, &recording.schema(reference));
    }
    decoder
});

libfuzzer_sys::fuzz_target!(|value: &[u8]| {
    let record = SourceRecord {
        key: Some(b"17850"),
        value: Some(value),
        headers: &[],
        timestamp_ms: Some(1_795_168_800_128),
    };
    let _ = DECODER.explain(&record, NOW);
});
