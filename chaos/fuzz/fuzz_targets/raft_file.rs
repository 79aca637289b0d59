//! Logs and snapshots of a Raft group.
#![no_main]

#[path = "../../../raft/tests/stored/checks.rs"]
#[allow(dead_code, reason = "each target uses some checks")]
mod checks;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    // A longer record does not fit into a segment.
    if bytes.len() < 16 << 10 {
        checks::replay_log(bytes);
    }
    checks::read_snapshot(bytes);
});
