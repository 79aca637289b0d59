//! A seeded model of two designs that count an event once although several regions accept its id.
//!
//! Both designs store ids, let them expire and choose the winning copy in the same way. Both also
//! need loser rows, a build if copies differ, and tokens that name a position in a stream's log.
//! [`rules::Rule`] lists all rules. The designs differ in what they need beyond that:
//!
//! | | A: every region counts all events | B: the loser retracts its copy |
//! |---|---|---|
//! | Counting | A second log in each region | Retractions, which wait for the winner's totals |
//! | Builds | Loser rows are cut by revision | Builds and chunks wait until they are settled |
//! | New tokens | For every write | For duplicates |
//! | Join or data loss without history | A transfer of totals with their logs and ids | As today |
//! | Totals from before the upgrade | Today's replication stays beside the new way | As today |
//! | Differing copies without history | All functions stay wrong | Only maxima and lists do |
//! | Concurrent equal copies | Exact at once | Exact after the retraction |
//! | The same, if the loser is lost first | Exact at once | Exact after a build |
//!
//! **Atoll uses design B.** It adds two mechanisms: retractions, and the wait until a copy is
//! settled. Design A adds a second log, a transfer of totals and a migration, and it changes
//! streams without ids too. It would make heirs and the totals of each writer unnecessary, but not
//! while totals from before the upgrade exist. To make counts converge without an object store, it
//! would need retractions as well. Design A would be the smaller one only if every view could be
//! rebuilt.
//!
//! The model leaves out windows, erasure, staleness, the rounding of floats, and replication within
//! a region. A run has at most one lost region, data loss or restore. To run more seeds, set
//! `EVENT_ID_SEEDS`.

mod checks;
mod cluster;
mod count_everywhere;
mod events;
mod followers;
mod history;
mod ids;
mod ledger;
mod recovery;
mod retract;
mod rules;
mod scenario;
mod scripts;

use cluster::Cluster;
use ledger::Situation;
use rules::{Design, Rule};
use std::collections::BTreeMap;

const DEFAULT_SEED_COUNT: u64 = 300;

const SITUATIONS_OF_BOTH_DESIGNS: &[Situation] = &[
    Situation::LocalRepeat,
    Situation::ForeignRepeat,
    Situation::TwoRegionsAccept,
    Situation::ThreeRegionsAccept,
    Situation::ConflictInPartition,
    Situation::ConflictInOneWayPartition,
    Situation::TimesDiffer,
    Situation::ValuesDiffer,
    Situation::KeysDiffer,
    Situation::ConflictAcrossCut,
    Situation::ConflictWithoutStore,
    Situation::FollowerRepeats,
    Situation::RejectedAsLate,
    Situation::SourceLagsBeyondMaxLate,
    Situation::ClaimDropped,
    Situation::LoadHasIdTwice,
    Situation::LoadHasLiveId,
    Situation::OldTotals,
    Situation::Join,
    Situation::LostRegion,
    Situation::LoserLostBeforeRetracting,
    Situation::DataLoss,
    Situation::Restore,
    Situation::OnlyTableHasCopy,
    Situation::TotalsChecked,
    Situation::TrainingSetChecked,
    Situation::TokenChecked,
    Situation::ExpiredIdCountsAgain,
    Situation::LoadedIdCountsAgain,
    Situation::MaxOrListStaysWrong,
];

/// Asserts that all seeds pass, and that their runs contain the shared situations, the design's own
/// ones and no others.
fn expect_success(design: Design, own_situations: &[Situation]) {
    let seed_count = std::env::var("EVENT_ID_SEEDS")
        .map_or(DEFAULT_SEED_COUNT, |count| count.parse().expect("EVENT_ID_SEEDS is a number"));
    let mut counts = BTreeMap::<Situation, usize>::new();
    for seed in 0..seed_count {
        let mut cluster = Cluster::from_seed(design, None, seed);
        assert_eq!(cluster.run(), Ok(()), "seed {seed}: {:?}", cluster.scenario);
        for (situation, count) in cluster.ledger.situations {
            *counts.entry(situation).or_default() += count;
        }
    }
    println!("{design:?}, {seed_count} seeds: {counts:?}");
    for situation in SITUATIONS_OF_BOTH_DESIGNS.iter().chain(own_situations) {
        let count = counts.remove(situation).unwrap_or_default();
        assert!(count >= 5, "{situation:?} occurred only {count} times");
    }
    assert!(counts.is_empty(), "unexpected situations: {counts:?}");
}

fn expect_failure_without_each_rule(design: Design) {
    for rule in design.rules().filter(|rule| !scripts::SCRIPTED_RULES.contains(rule)) {
        let fails = |seed| Cluster::from_seed(design, Some(rule), seed).run().is_err();
        assert!((0..DEFAULT_SEED_COUNT).any(fails), "no seed fails without {rule:?}");
    }
}

#[test]
fn retracting_counts_each_event_once() {
    expect_success(
        Design::Retract,
        &[
            Situation::Retraction,
            Situation::RetractionAfterCut,
            Situation::ClaimOvertakesTotals,
            Situation::CountsTwiceForNow,
            Situation::DuplicateOutlivesFault,
        ],
    );
}

#[test]
fn counting_everywhere_counts_each_event_once() {
    expect_success(Design::CountEverywhere, &[Situation::CountOrSumStaysWrong]);
}

#[test]
fn retracting_fails_without_any_one_of_its_rules() {
    expect_failure_without_each_rule(Design::Retract);
}

#[test]
fn counting_everywhere_fails_without_any_one_of_its_rules() {
    expect_failure_without_each_rule(Design::CountEverywhere);
}

#[test]
fn counting_everywhere_needs_no_transfer_of_totals_if_every_view_can_be_rebuilt() {
    for seed in 0..60 {
        let mut cluster =
            Cluster::from_seed(Design::CountEverywhere, Some(Rule::TransferTotals), seed);
        if cluster.scenario.can_rebuild() {
            assert_eq!(cluster.run(), Ok(()), "seed {seed}");
        }
    }
}

#[test]
fn equal_seeds_give_equal_runs() {
    let run = || {
        let mut cluster = Cluster::from_seed(Design::Retract, None, 1);
        (cluster.run(), cluster.ledger.produced, cluster.ledger.situations)
    };
    assert_eq!(run(), run());
}
