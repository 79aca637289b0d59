//! Mutates definition files. The parser accepts each of them or returns an error with a position,
//! and never panics. A failure names its seed.

use crate::mutations;
use crate::mutations::SeededRandom;
use raft::registry::{locate_object, parse_yaml};

const RUNS: u64 = 3_000;
const FILES: [&str; 3] = [
    include_str!("../../../examples/shop/customers.yaml"),
    include_str!("../../../examples/shop/items.yaml"),
    include_str!("../../../examples/shop/services.yaml"),
];
/// Pieces that the mutations insert: YAML syntax and extreme values.
const PIECES: [&str; 22] = [
    "{",
    "}",
    "[",
    "]",
    ":",
    "- ",
    "\n",
    "---\n",
    "&a ",
    "*a",
    "\"",
    "'",
    "|\n",
    "!!int ",
    "<<: ",
    "null",
    "~",
    "-1",
    "99999999999999999999",
    "vector<int8, 0>",
    "\u{0}",
    "é",
];

#[test]
fn mutated_files_are_parsed_or_refused_with_a_position() {
    let mut refused = 0;
    for seed in 0..mutations::runs(RUNS) {
        let mut random = SeededRandom::of(seed);
        let text = mutations::text(random.one(&FILES), &PIECES, &mut random);
        let parsed = std::panic::catch_unwind(|| {
            let _ = locate_object(&text, "view customer_activity@1");
            parse_yaml("mutated.yaml", &text)
        });
        let parsed = parsed.unwrap_or_else(|_| panic!("seed {seed} makes it panic:\n{text}"));
        if let Err(error) = parsed {
            assert!(error.line > 0 && error.column > 0, "seed {seed}: {error}");
            assert!(!error.message.is_empty(), "seed {seed}");
            refused += 1;
        }
    }
    assert!(
        refused > RUNS / 4,
        "only {refused} of {RUNS} files were refused: the mutations have too little effect"
    );
}
