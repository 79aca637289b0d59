//! Stored commands of both Raft groups, one in each line.
#![no_main]

#[path = "../../../raft/tests/stored/checks.rs"]
#[allow(dead_code, reason = "each target uses some checks")]
mod checks;

libfuzzer_sys::fuzz_target!(|lines: &str| {
    checks::apply_commands::<raft::placement::Placement>(lines);
    checks::apply_commands::<registry::Registry>(lines);
});
