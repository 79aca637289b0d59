//! Simulates an event stream in three regions under random faults. Each event counts once in every
//! view through builds, loads and losses, and a run notices when one of the rules is disabled.

use crate::programs::{failure_dir, start_sim, wait_for_output};
use sim::regions::MultiRegionCoverage;

const OPERATIONS: [&str; 3] = ["builds", "data-loss", "region-loss"];
const SEEDS: u64 = 6;
const SCRIPTS: [&str; 7] = [
    "correction",
    "loads",
    "erasure",
    "late-definitions",
    "failover",
    "lost-shards",
    "lost-history",
];
/// A script exposes its bugs with nearly every seed.
const SEEDS_PER_BUG: u64 = 2;
const MISSING: &str = "is missing";
const REPEATED: &str = "is repeated";
const UNWANTED: &str = "must not count";
/// The verdict on a missing event whose write had an unknown outcome.
const UNEQUAL: &str = "differs between views";
/// Each bug with its script, the feature that it damages, and the possible verdicts on an event.
const INJECTED_BUGS: [(&str, &str, &str, &[&str]); 13] = [
    ("cut_by_event_time", "correction", "items:", &[MISSING]),
    ("build_reads_past_cut", "correction", "items:", &[REPEATED]),
    ("build_without_flush", "correction", "items:", &[MISSING]),
    ("acknowledged_before_counted", "correction", ":total", &[MISSING]),
    ("build_without_barrier", "late-definitions", "added:total", &[MISSING, UNEQUAL]),
    ("unknown_revision_ignored", "failover", "added:total", &[MISSING, UNEQUAL]),
    ("overlapping_loads_add_up", "loads", ":total", &[UNWANTED]),
    ("live_events_ignore_loads", "loads", ":total", &[UNWANTED]),
    ("build_ignores_erasures", "erasure", "latest:of_erased_user", &[UNWANTED]),
    ("erasure_deletes_events", "erasure", "latest:total", &[MISSING]),
    ("no_build_after_loss", "lost-shards", ":total", &[MISSING, REPEATED, UNEQUAL]),
    ("archived_offsets_ignored", "lost-shards", ":total", &[REPEATED]),
    ("copies_not_archived", "lost-history", ":total", &[MISSING]),
];
/// The bugs of conversions, each with its possible verdicts on an event.
const UPGRADE_BUGS: [(&str, &[&str]); 3] = [
    ("routing_ignores_request_time", &[REPEATED]),
    ("import_ignores_offsets", &[REPEATED]),
    // A shard may have forgotten the oldest request by the time of its last attempt.
    ("import_before_close", &[MISSING, REPEATED]),
];
/// These faults end while the conversion still waits for old requests.
const SHORT_FAULTS: &str = "--seconds=4";
/// These faults last through the import and the build.
const LONG_FAULTS: &str = "--seconds=50";

fn check_seeds<const N: usize>(operations: [&str; N], seed_count: u64, options: &[&str]) {
    let failure_dir = failure_dir();
    let processes = operations.map(|operation| {
        let folder = format!("{failure_dir}/streams-{operation}");
        let mut arguments = vec!["--streams", operation, "--output-failed", &folder];
        arguments.extend_from_slice(options);
        start_sim("regions", 1, seed_count, &arguments)
    });
    for (operation, child) in operations.into_iter().zip(processes) {
        let mut coverage = MultiRegionCoverage::default();
        for counts in wait_for_output(child).lines().filter_map(MultiRegionCoverage::parse) {
            coverage += counts;
        }
        let counts = [coverage.honoured_tokens, coverage.staleness_claims];
        assert!(!counts.contains(&0), "{operation}: {coverage}");
        assert!(coverage.switches > 0 || SCRIPTS.contains(&operation), "{operation}: {coverage}");
        let loses_shards = matches!(operation, "data-loss" | "lost-shards");
        assert_eq!(coverage.lost_shards > 0, loses_shards, "{operation}: {coverage}");
    }
}

#[test]
fn each_event_counts_once_while_a_filter_is_corrected() {
    check_seeds(["correction"], 1, &[]);
}

#[test]
fn each_event_of_an_inline_view_counts_once_through_an_upgrade() {
    check_seeds(["upgrade"], 1, &[SHORT_FAULTS]);
}

#[test]
fn no_upgrade_violates_a_guarantee() {
    for faults in [SHORT_FAULTS, LONG_FAULTS] {
        check_seeds(["upgrade"], SEEDS, &[faults]);
    }
}

#[test]
fn every_injected_bug_of_an_upgrade_is_detected() {
    let processes = UPGRADE_BUGS.map(|(bug, _)| {
        start_sim("regions", 1, SEEDS, &["--streams", "upgrade", SHORT_FAULTS, "--inject-bug", bug])
    });
    for ((bug, verdicts), child) in UPGRADE_BUGS.into_iter().zip(processes) {
        let output = wait_for_output(child);
        let has_verdict = verdicts.iter().any(|verdict| output.trim_end().ends_with(verdict));
        assert!(has_verdict, "{bug}: {output}");
    }
}

/// Uses the seeds of the injected bugs, so their violations can have no other cause.
#[test]
fn no_script_violates_a_guarantee() {
    check_seeds(SCRIPTS, SEEDS_PER_BUG, &[]);
}

#[test]
fn no_seed_violates_a_guarantee() {
    check_seeds(OPERATIONS, SEEDS, &[]);
}

#[test]
fn equal_seeds_have_equal_traces() {
    let processes = [1, 1].map(|seed| start_sim("regions", seed, 1, &["--streams"]));
    let [first, second] = processes.map(wait_for_output);
    assert_eq!(first, second);
}

#[test]
fn every_injected_bug_is_detected() {
    let processes = INJECTED_BUGS.map(|(bug, script, ..)| {
        start_sim("regions", 1, SEEDS_PER_BUG, &["--streams", script, "--inject-bug", bug])
    });
    for ((bug, _, feature, verdicts), child) in INJECTED_BUGS.into_iter().zip(processes) {
        let output = wait_for_output(child);
        let violation = output.lines().last().unwrap();
        let has_verdict = verdicts.iter().any(|verdict| violation.ends_with(verdict));
        assert!(violation.contains(feature) && has_verdict, "{bug}: {output}");
    }
}
