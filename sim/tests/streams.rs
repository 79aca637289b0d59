//! Simulates an event stream in three regions under random faults. Each event counts once in every
//! view through builds, loads and losses, and a run notices when one of the rules is disabled. If the
//! stream has an `event_id`, that also holds for events that are sent several times.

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
const ID_SCRIPTS: [&str; 10] = [
    "id-routes",
    "id-rivals",
    "id-build",
    "id-late-rival",
    "id-cutoff",
    "id-added",
    "loads",
    "failover",
    "lost-shards",
    "lost-history",
];
const WITH_IDS: &[&str] = &["--ids"];
/// A script exposes its bugs with nearly every seed.
const SEEDS_PER_BUG: u64 = 2;
const MISSING: &str = "is missing";
const REPEATED: &str = "is repeated";
const UNWANTED: &str = "must not count";
/// The verdict on a missing event whose write had an unknown outcome.
const UNEQUAL: &str = "differs between views";
const ACCEPTED_AGAIN: &str = "instead of being reported as duplicates";

/// A bug with its script, the feature that it damages, and the possible verdicts on an event.
type ExposedBug = (&'static str, &'static str, &'static str, &'static [&'static str]);

const INJECTED_BUGS: [ExposedBug; 13] = [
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

const INJECTED_ID_BUGS: [ExposedBug; 13] = [
    ("duplicates_accepted", "id-routes", "", &[REPEATED, UNWANTED, ACCEPTED_AGAIN]),
    ("kafka_offsets_with_ids", "id-routes", ":total", &[MISSING]),
    ("events_before_cutoff_accepted", "id-cutoff", ":total", &[REPEATED]),
    ("cutoff_ignores_lag", "id-cutoff", ":total", &[MISSING]),
    ("loser_keeps_copy", "id-rivals", ":total", &[REPEATED, UNWANTED]),
    ("retraction_before_winner", "id-rivals", ":total", &[MISSING]),
    ("leftovers_ignored", "id-rivals", "were counted as", &[")"]),
    ("retraction_ignores_cut", "id-build", "items:", &[MISSING, REPEATED]),
    ("build_before_rivals", "id-build", "items:", &[REPEATED, UNWANTED]),
    ("build_ignores_ids", "loads", ":total", &[REPEATED]),
    ("chunk_deleted_before_rivals", "id-late-rival", ":total", &[REPEATED]),
    ("recovery_without_ids", "lost-shards", "", &[REPEATED, ACCEPTED_AGAIN]),
    ("offsets_before_ids_ignored", "id-added", ":total", &[REPEATED]),
];

fn check_seeds<const N: usize>(operations: [&str; N], flags: &[&str], seed_count: u64) {
    let failure_dir = failure_dir();
    let processes = operations.map(|operation| {
        let folder = format!("{failure_dir}/streams-{operation}{}", flags.concat());
        let arguments = ["--streams", operation, "--output-failed", &folder];
        start_sim("regions", 1, seed_count, &[&arguments[..], flags].concat())
    });
    for (operation, child) in operations.into_iter().zip(processes) {
        let mut coverage = MultiRegionCoverage::default();
        for counts in wait_for_output(child).lines().filter_map(MultiRegionCoverage::parse) {
            coverage += counts;
        }
        let counts = [coverage.honoured_tokens, coverage.staleness_claims];
        assert!(!counts.contains(&0), "{operation}: {coverage}");
        assert!(
            coverage.switches > 0 || !OPERATIONS.contains(&operation),
            "{operation}: {coverage}"
        );
        let loses_shards = matches!(operation, "data-loss" | "lost-shards");
        assert_eq!(coverage.lost_shards > 0, loses_shards, "{operation}: {coverage}");
    }
}

#[test]
fn each_event_counts_once_while_a_filter_is_corrected() {
    check_seeds(["correction"], &[], 1);
}

#[test]
fn id_counts_once_on_each_route_and_after_a_partition() {
    check_seeds(["id-routes", "id-rivals"], WITH_IDS, 1);
}

/// Uses the seeds of the injected bugs, so their violations can have no other cause.
#[test]
fn no_script_violates_a_guarantee() {
    check_seeds(SCRIPTS, &[], SEEDS_PER_BUG);
}

#[test]
fn no_script_violates_a_guarantee_of_ids() {
    check_seeds(ID_SCRIPTS, WITH_IDS, SEEDS_PER_BUG);
}

#[test]
fn no_seed_violates_a_guarantee() {
    check_seeds(OPERATIONS, &[], SEEDS);
}

#[test]
fn no_seed_violates_a_guarantee_of_ids() {
    check_seeds(OPERATIONS, WITH_IDS, SEEDS);
}

#[test]
fn equal_seeds_have_equal_traces() {
    let processes = [1, 1].map(|seed| start_sim("regions", seed, 1, &["--streams"]));
    let [first, second] = processes.map(wait_for_output);
    assert_eq!(first, second);
}

#[test]
fn every_injected_bug_is_detected() {
    check_bugs(INJECTED_BUGS, &[]);
}

#[test]
fn every_injected_bug_of_ids_is_detected() {
    check_bugs(INJECTED_ID_BUGS, WITH_IDS);
}

fn check_bugs<const N: usize>(bugs: [ExposedBug; N], flags: &[&str]) {
    let processes = bugs.map(|(bug, script, ..)| {
        let arguments = ["--streams", script, "--inject-bug", bug];
        start_sim("regions", 1, SEEDS_PER_BUG, &[&arguments[..], flags].concat())
    });
    for ((bug, _, feature, verdicts), child) in bugs.into_iter().zip(processes) {
        let output = wait_for_output(child);
        let violation = output.lines().last().expect("each seed prints a line");
        let has_verdict = verdicts.iter().any(|verdict| violation.ends_with(verdict));
        assert!(violation.contains(feature) && has_verdict, "{bug}: {output}");
    }
}
