//! Tests the checker with a small model of a correct cluster. The histories of the model pass for
//! every seed. Then each mutation damages these histories, and the checker must detect it.

mod model;
mod mutations;

use model::{Model, ModelRun};
use mutations::HistoryMutation;
use proptest::prelude::*;
use sim::checker::{CheckerReport, Invariant, check};

fn check_run(run: &ModelRun) -> CheckerReport {
    check(&run.history()).expect("the model records valid histories")
}

/// Damages the histories of twenty seeds. For each of them the checker must report at least one of
/// the expected violations.
fn expect_detection(mutation: HistoryMutation, expected: &[Invariant]) {
    // A mutation returns `None` if a history does not contain a case that it can damage.
    let histories = (0..200).map(|seed| (seed, Model::run(seed)));
    let damaged = histories.filter_map(|(seed, run)| Some((seed, mutation(&run)?)));
    let mut checked_count = 0;
    for (seed, damaged_run) in damaged.take(20) {
        checked_count += 1;
        let report = check_run(&damaged_run);
        let is_detected = expected.iter().any(|invariant| report.violates(*invariant));
        assert!(is_detected, "seed {seed}: none of {expected:?} was reported\n{report}");
    }
    assert_eq!(checked_count, 20, "too few histories contain a case that this mutation can damage");
}

#[test]
fn lost_acknowledged_write_is_detected() {
    // A deletion with an unknown outcome may explain the missing value. The rest of the row then
    // shows that the deletion was not carried out.
    expect_detection(
        mutations::drop_an_acknowledged_write,
        &[Invariant::NoLostWrites, Invariant::NoInventedData],
    );
}

#[test]
fn changed_value_is_detected() {
    expect_detection(mutations::change_a_value, &[Invariant::NoInventedData]);
}

#[test]
fn reads_in_the_wrong_order_are_detected() {
    expect_detection(
        mutations::swap_two_reads,
        &[
            Invariant::MonotonicReads,
            Invariant::ReadYourWrites,
            Invariant::NoInventedData,
            Invariant::NoLostWrites,
        ],
    );
}

#[test]
fn restored_deleted_row_is_detected() {
    expect_detection(mutations::restore_deleted_row, &[Invariant::NoResurrectedData]);
}

#[test]
fn expired_value_that_is_present_is_detected() {
    expect_detection(mutations::show_an_expired_value, &[Invariant::NoExpiredValues]);
}

#[test]
fn too_small_claimed_staleness_is_detected() {
    expect_detection(mutations::claim_less_staleness, &[Invariant::StalenessIsUpperBound]);
}

#[test]
fn failure_reported_as_a_missing_value_is_detected() {
    expect_detection(mutations::report_failure_as_missing, &[Invariant::OneStatusPerValue]);
}

#[test]
fn different_response_to_a_retry_is_detected() {
    expect_detection(mutations::answer_retry_differently, &[Invariant::RetriesGetSameResponse]);
}

#[test]
fn replica_with_different_data_is_detected() {
    expect_detection(mutations::change_value_on_one_replica, &[Invariant::ReplicasConverge]);
}

/// The short form of the next test.
#[test]
fn first_seeds_violate_no_guarantee() {
    for seed in 0..20 {
        let report = check_run(&Model::run(seed));
        assert!(report.is_clean(), "seed {seed}: {report}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(250))]

    #[test]
    fn histories_of_a_correct_cluster_pass(seed in any::<u64>()) {
        let run = Model::run(seed);
        let report = check_run(&run);
        prop_assert!(report.is_clean(), "{report}");
        prop_assert!(report.counts.bounded_values > 100, "{report}");
        prop_assert_eq!(report.counts.rows_without_final_read, 0);
    }
}
