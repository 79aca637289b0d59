//! Files of `atoll apply`. Each is accepted, or refused with a position.
#![no_main]

use registry::{ObjectPositions, parse_yaml};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let _ = ObjectPositions::new([("fuzzed.yaml", text)]);
    if let Err(error) = parse_yaml("fuzzed.yaml", text) {
        assert!(error.line > 0 && error.column > 0, "{error}");
        assert!(!error.message.is_empty());
    }
});
