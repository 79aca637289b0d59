//! A seeded model of two designs that count an event once although several regions accept its id.
//!
//! Both designs keep the winning copy in an id's row, let ids expire behind a cutoff, select by id
//! in builds and training sets, and start a build if copies differ. [`rules::Rule`] lists all
//! rules. The designs differ in what they need beyond that:
//!
//! | | A: every region counts all events | B: the loser retracts its copy |
//! |---|---|---|
//! | Counting | A second log in each region | Retractions, which wait for the winner's totals |
//! | Builds | Rivals end at the cut | Builds and chunks wait for all rivals |
//! | Tokens | A new kind for every write | Unchanged, but do not cover another region's original |
//! | Join or data loss | A transfer of totals with their logs and ids | Ids return from the table |
//! | Totals from before the upgrade | Their replication stays beside the new way | Unchanged |
//! | Differing copies without history | All functions stay wrong | Only maxima and lists do |
//! | Concurrent equal copies | Exact at once | Exact after the retraction |
//! | The same, if the loser is lost first | Exact at once | Exact after a build |
//!
//! **Atoll uses design B**, and the model has the rules of its implementation. It adds two
//! mechanisms: retractions, and the wait for rivals. Design A adds a second log, a transfer of
//! totals and a migration, and it changes streams without ids too. To make counts converge without
//! an object store, it would need retractions as well. Design A would be the smaller one only if
//! every view could be rebuilt.
//!
//! Neither design is always exact. [`ledger::Limit`] names each error that the checks tolerate, and
//! [`scripts`] has the shortest ways to the most serious ones. The checks also skip tokens after a
//! lost region, a data loss or a restore, and the generations that such a fault has damaged.
//!
//! The model leaves out windows, erasure, the rounding of floats, the events from before a stream
//! got its id, and replication within a region. A run has at most one evacuation, lost region, data
//! loss or restore. To run more seeds, set `EVENT_ID_SEEDS`.

mod checks;
mod cluster;
mod count_everywhere;
mod events;
mod followers;
mod history;
mod ids;
mod ledger;
mod limits;
mod recovery;
mod retract;
mod rules;
mod scenario;
mod scripts;

use cluster::Cluster;
use ledger::{Limit, Situation};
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
    Situation::IdDropped,
    Situation::LoadHasIdTwice,
    Situation::LoadHasLiveId,
    Situation::OldTotals,
    Situation::Join,
    Situation::LostRegion,
    Situation::LoserLostBeforeRetracting,
    Situation::DataLoss,
    Situation::Restore,
    Situation::Evacuation,
    Situation::OnlyTableHasCopy,
    Situation::TotalsChecked,
    Situation::TrainingSetChecked,
    Situation::TokenChecked,
];

/// Asserts that all seeds pass, and that their runs contain the shared situations, the design's own
/// ones and no others.
fn expect_success(design: Design, own_situations: &[Situation]) {
    let seed_count = std::env::var("EVENT_ID_SEEDS")
        .map_or(DEFAULT_SEED_COUNT, |count| count.parse().expect("EVENT_ID_SEEDS is a number"));
    let mut counts = BTreeMap::<Situation, usize>::new();
    let mut limits = BTreeMap::<Limit, usize>::new();
    for seed in 0..seed_count {
        let mut cluster = Cluster::from_seed(design, None, seed);
        assert_eq!(cluster.run(), Ok(()), "seed {seed}: {:?}", cluster.scenario);
        for (situation, count) in cluster.ledger.situations {
            *counts.entry(situation).or_default() += count;
        }
        for limit in cluster.ledger.limits {
            *limits.entry(limit).or_default() += 1;
        }
    }
    println!("{design:?}, {seed_count} seeds: {counts:?}\nruns with each limit: {limits:?}");
    for situation in SITUATIONS_OF_BOTH_DESIGNS.iter().chain(own_situations) {
        let count = counts.remove(situation).unwrap_or_default();
        assert!(count >= 5, "{situation:?} occurred only {count} times");
    }
    assert!(counts.is_empty(), "unexpected situations: {counts:?}");
}

fn expect_failure_without_each_rule(design: Design) {
    let is_unnoticed = |rule: &Rule| {
        (0..DEFAULT_SEED_COUNT)
            .all(|seed| Cluster::from_seed(design, Some(*rule), seed).run().is_ok())
    };
    let rules = design.rules().filter(|rule| !scripts::SCRIPTED_RULES.contains(rule));
    let unnoticed: Vec<_> = rules.filter(is_unnoticed).collect();
    assert!(unnoticed.is_empty(), "no seed fails without {unnoticed:?}");
}

#[test]
fn retracting_counts_each_event_once() {
    expect_success(
        Design::Retract,
        &[
            Situation::Retraction,
            Situation::RetractionAfterCut,
            Situation::IdOvertakesTotals,
            Situation::FailoverDuringRetraction,
            Situation::IdRecovered,
        ],
    );
}

#[test]
fn counting_everywhere_counts_each_event_once() {
    expect_success(Design::CountEverywhere, &[]);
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
