//! Simulates an event stream in three regions under random faults. Each event counts once in every
//! view through builds, loads and losses, and a run notices when one of the rules is disabled.

use crate::programs::{failure_dir, start_sim, wait_for_output};
use sim::regions::MultiRegionCoverage;

const OPERATIONS: [&str; 3] = ["builds", "data-loss", "region-loss"];
const SEEDS: u64 = 6;
/// Each injected bug is detected within so many seeds from its first one.
const SEEDS_PER_BUG: u64 = 16;
/// Each bug with the operation whose runs detect it, and the first seed to try.
const INJECTED_BUGS: [(&str, &str, u64); 13] = [
    ("cut_by_event_time", "builds", 1),
    ("build_reads_past_cut", "builds", 1),
    ("build_without_flush", "builds", 1),
    ("build_without_barrier", "builds", 1),
    ("unknown_revision_ignored", "builds", 1),
    ("acknowledged_before_counted", "builds", 1),
    ("overlapping_loads_add_up", "builds", 1),
    ("live_events_ignore_loads", "builds", 1),
    ("build_ignores_erasures", "builds", 1),
    ("erasure_deletes_events", "builds", 1),
    ("no_build_after_loss", "data-loss", 1),
    ("archived_offsets_ignored", "data-loss", 1),
    ("copies_not_archived", "region-loss", 1),
];

fn check_seeds(seed_count: u64, extra_arguments: &[&str]) {
    let failure_dir = failure_dir();
    let processes = OPERATIONS.map(|operation| {
        let folder = format!("{failure_dir}/streams-{operation}");
        let mut arguments = vec!["--streams", operation, "--output-failed", &folder];
        arguments.extend(extra_arguments);
        start_sim("regions", 1, seed_count, &arguments)
    });
    for (operation, child) in OPERATIONS.into_iter().zip(processes) {
        let mut coverage = MultiRegionCoverage::default();
        for counts in wait_for_output(child).lines().filter_map(MultiRegionCoverage::parse) {
            coverage += counts;
        }
        let counts = [coverage.honoured_tokens, coverage.staleness_claims, coverage.switches];
        assert!(!counts.contains(&0), "{operation}: {coverage}");
        assert_eq!(coverage.lost_shards > 0, operation == "data-loss", "{operation}: {coverage}");
    }
}

/// The short form of the next test.
#[test]
fn first_seed_of_each_operation_violates_no_guarantee() {
    check_seeds(1, &["--seconds", "15"]);
}

#[test]
fn no_seed_violates_a_guarantee() {
    check_seeds(SEEDS, &[]);
}

#[test]
fn equal_seeds_have_equal_traces() {
    let processes = [1, 1].map(|seed| start_sim("regions", seed, 1, &["--streams"]));
    let [first, second] = processes.map(wait_for_output);
    assert_eq!(first, second);
}

#[test]
fn every_injected_bug_is_detected() {
    let processes = INJECTED_BUGS.map(|(bug, operation, first_seed)| {
        let arguments = ["--streams", operation, "--inject-bug", bug];
        (bug, start_sim("regions", first_seed, SEEDS_PER_BUG, &arguments))
    });
    for (bug, child) in processes {
        println!("{bug}: {}", wait_for_output(child));
    }
}
