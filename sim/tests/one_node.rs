//! Simulates one real node with its gateway under random faults. Two runs of a seed have the same
//! trace, no history violates a guarantee, all seeds together reach the rare states, and the
//! checker detects a disk that loses synced data.
//!
//! `ATOLL_SIM_SEEDS` sets the number of seeds.

mod lying_disk;

use lying_disk::lying_disk_wrapper;
use sim::{
    checker::Invariant,
    one_node::{self, OneNodeCoverage, OneNodeOutcome, OneNodeScenario},
};

/// The default number of seeds.
const SEEDS: u64 = 12;

fn run(scenario: &OneNodeScenario) -> OneNodeOutcome {
    one_node::run(scenario).unwrap_or_else(|error| panic!("{error}"))
}

fn assert_no_violation(outcome: &OneNodeOutcome) {
    if outcome.report.is_clean() {
        return;
    }
    let folder = std::env::temp_dir().join("atoll-histories");
    let history_path =
        outcome.write_history(&folder, "one-node").map(|path| path.display().to_string());
    panic!(
        "seed {} violates guarantees; its history is in {history_path:?}\n{}{}",
        outcome.seed, outcome.schedule, outcome.report
    );
}

#[test]
fn equal_seeds_have_equal_traces() {
    for seed in [1, 2] {
        let (first, second) =
            (run(&OneNodeScenario::from_seed(seed)), run(&OneNodeScenario::from_seed(seed)));
        let difference = first
            .history
            .entries()
            .iter()
            .zip(second.history.entries())
            .find(|(first, second)| first != second);
        assert_eq!(first.hash, second.hash, "seed {seed} differs at {difference:#?}");
    }
}

/// The short form of the next test. So few seeds do not reach all rare states.
#[test]
fn first_seeds_violate_no_guarantee() {
    for seed in 100..102 {
        assert_no_violation(&run(&OneNodeScenario::from_seed(seed)));
    }
}

#[test]
fn no_seed_violates_a_guarantee_and_all_together_reach_the_rare_states() {
    let seeds = std::env::var("ATOLL_SIM_SEEDS");
    let seeds = seeds.map_or(SEEDS, |seeds| seeds.parse().expect("a number of seeds"));
    let mut coverage = OneNodeCoverage::default();
    for seed in 100..100 + seeds {
        let outcome = run(&OneNodeScenario::from_seed(seed));
        assert_no_violation(&outcome);
        let counts = outcome.report.counts;
        assert!(counts.acknowledged_rows > 300, "seed {seed}: {counts:?}");
        assert!(counts.bounded_values > 1_000, "seed {seed}: {counts:?}");
        assert_eq!(counts.rows_without_final_read, 0, "seed {seed}");
        coverage += outcome.coverage;
    }
    let OneNodeCoverage {
        crashes,
        crashes_after_acknowledgements,
        crashes_with_lost_writes: crashes_with_loss,
        pauses_and_partitions,
        unknown_writes,
        acknowledged_retries,
    } = coverage;
    for (state, count) in [
        ("crash", crashes),
        ("crash after acknowledgements", crashes_after_acknowledgements),
        ("crash that lost unsynced writes", crashes_with_loss),
        ("pause or partition", pauses_and_partitions),
        ("write with an unknown outcome", unknown_writes),
        ("write acknowledged on a retry", acknowledged_retries),
    ] {
        assert!(count as u64 >= seeds / 4, "{count} × {state} in {seeds} seeds");
    }
}

#[test]
fn checker_detects_a_disk_that_loses_synced_data() {
    for seed in 0..3 {
        let scenario = OneNodeScenario {
            disk_wrapper: Some(lying_disk_wrapper()),
            ..OneNodeScenario::from_seed(seed)
        };
        let report = run(&scenario).report;
        assert!(report.violates(Invariant::NoLostWrites), "seed {seed}: {report}");
    }
}
