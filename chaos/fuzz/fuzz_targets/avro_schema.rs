//! An Avro schema, and after the first zero byte a record of it.
#![no_main]

use fuzz::recording::NOW;
use ingest::record::{RecordDecoder, SourceRecord, SourceSettings};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut parts = bytes.splitn(2, |byte| *byte == 0);
    let schema = String::from_utf8_lossy(parts.next().unwrap_or_default());
    // Any other text is a Protobuf schema, which a library parses.
    if !schema.starts_with('{') {
        return;
    }
    let settings =
        SourceSettings { schema: Some(schema.into_owned()), ..SourceSettings::default() };
    let (view, mapping) = fuzz::click_view();
    if let Ok(decoder) = RecordDecoder::new(&settings, view, &mapping) {
        let record = SourceRecord {
            key: None,
            value: parts.next(),
            headers: &[],
            timestamp_ms: Some(1_795_168_800_128),
        };
        let _ = decoder.explain(&record, NOW);
    }
});
