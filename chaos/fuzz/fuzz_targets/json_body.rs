//! Bodies of the HTTP API and of Feast's API. The first character selects the path.
#![no_main]

#[path = "../../../gateway/tests/api/support/mod.rs"]
#[allow(dead_code, reason = "the tests of the gateway use the rest")]
mod support;

use support::any_body::{JSON_BODIES, check_json, feast_harness};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let mut characters = text.chars();
    let selector = characters.next().and_then(|first| first.to_digit(10));
    if let Some((path, _)) = selector.and_then(|index| JSON_BODIES.get(index as usize)) {
        fuzz::block_on(async { check_json(&feast_harness(), path, characters.as_str()).await });
    }
});
