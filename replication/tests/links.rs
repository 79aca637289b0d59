//! A randomized simulation of one shard in two or three regions, and of the links between them:
//! lost, repeated, late and damaged records, failed deliveries, transport outages, truncated and
//! recreated topics, primaries that pause, resume and are replaced, logs that lose acknowledged
//! entries, and clocks that differ by ten seconds. An oracle knows every acknowledged write and
//! checks every claim against the true time.
//!
//! `LINK_SEEDS=20000 cargo test -p replication links::` runs more seeds than the default;
//! `LINK_SEED=77` runs one.

#![expect(
    clippy::disallowed_methods,
    reason = "the test reads the number of seeds from the environment once"
)]

mod arrive;
mod faults;
mod oracle;
mod own;
mod primary;
mod region;
mod rows;
mod run;
mod ship;
mod simulation;
mod takeover;
mod topic;

use self::{
    run::run,
    simulation::{LinkSimulationBug, RunFocus},
};
use proto::injected_bug::InjectedBug;
use std::collections::BTreeMap;

const SEEDS: u64 = 240;

/// Rare states that the default seeds must reach at least once, because the protocol's rules exist
/// for them.
const REQUIRED_STATES: &[&str] = &[
    "gap",
    "replay after a gap",
    "blocked",
    "replay after being blocked",
    "requested a region copy",
    "region copy merged",
    "closed timestamp of a replaced primary counted",
    "start applied after more entries than the origin retained",
    "start applied after the origin lost its whole log",
    "start applied after the origin lost a whole incarnation",
    "lost cell reissued",
    "position unavailable",
    "topic recreated",
    "skip",
    "delivery failed",
    "transport full",
    "refused by the log",
    "log tail truncated",
    "read from the log",
    "damaged record",
];

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn seeds() -> std::ops::Range<u64> {
    setting("LINK_SEED")
        .map_or_else(|| 0..setting("LINK_SEEDS").unwrap_or(SEEDS), |seed| seed..seed + 1)
}

fn focus_of(seed: u64) -> RunFocus {
    match seed % 5 {
        0 | 1 => RunFocus::AllFaults,
        2 | 3 => RunFocus::DataLoss,
        _ => RunFocus::LossBeforeRegionCopy,
    }
}

/// The short form of the next test. So few seeds do not reach all rare states.
#[test]
fn first_seeds_violate_no_guarantee() {
    for seed in 0..SEEDS / 8 {
        let outcome = run(seed, LinkSimulationBug::Nothing, focus_of(seed));
        assert_eq!(outcome.violation, None, "LINK_SEED={seed}");
    }
}

#[test]
fn no_entry_is_skipped_staleness_is_sound_and_regions_converge() {
    let mut states: BTreeMap<&str, u64> = BTreeMap::new();
    let mut acknowledged = 0;
    let mut staleness_claims = 0;
    for seed in seeds() {
        let outcome = run(seed, LinkSimulationBug::Nothing, focus_of(seed));
        if let Some(violation) = outcome.violation {
            panic!("LINK_SEED={seed}: {violation}");
        }
        for (name, count) in outcome.states {
            *states.entry(name).or_default() += count;
        }
        acknowledged += outcome.acknowledged;
        staleness_claims += outcome.staleness_claims;
    }
    println!("{:?} seeds, {acknowledged} writes, {staleness_claims} staleness claims", seeds());
    println!("{states:#?}");
    if setting("LINK_SEED").is_none() {
        for name in REQUIRED_STATES {
            assert!(states.contains_key(name), "no run reached this state: {name}");
        }
    }
}

#[test]
fn same_seed_gives_same_trace() {
    let simulate = |seed| run(seed, LinkSimulationBug::Nothing, focus_of(seed));
    for seed in 0..10 {
        let first = simulate(seed);
        let second = simulate(seed);
        assert_eq!((first.trace, first.states), (second.trace, second.states), "seed {seed}");
    }
}

/// The number of seeds within which each injected bug must be detected.
const MAX_SEEDS_TO_DETECT: u64 = 3_000;

fn assert_detected(name: &str, bug: LinkSimulationBug, focus: RunFocus) {
    for seed in 0..MAX_SEEDS_TO_DETECT {
        // A failure to recover does not count: the disabled rule must cause a wrong result.
        let contradiction = run(seed, bug, focus).violation;
        if let Some(contradiction) = contradiction.filter(|found| !found.starts_with("no recovery"))
        {
            println!("{name} is detected by seed {seed}: {contradiction}");
            let without_bug = run(seed, LinkSimulationBug::Nothing, focus).violation;
            assert_eq!(without_bug, None, "seed {seed} fails without {name} too");
            return;
        }
    }
    panic!("{name} is not detected within {MAX_SEEDS_TO_DETECT} seeds");
}

macro_rules! detected_bugs {
    ($($test:ident: $bug:expr, $focus:expr;)*) => {$(
        #[test]
        fn $test() {
            assert_detected(stringify!($test), $bug, $focus);
        }
    )*};
}

detected_bugs! {
    link_applies_entries_after_a_gap: LinkSimulationBug::Core(InjectedBug::GapIgnored), RunFocus::AllFaults;
    start_entry_is_applied_without_retained_entries: LinkSimulationBug::Core(InjectedBug::EndedIncarnationsIgnored), RunFocus::DataLoss;
    blocked_entry_is_skipped: LinkSimulationBug::Core(InjectedBug::BlockedEntrySkipped), RunFocus::AllFaults;
    link_continues_after_skipped_entries: LinkSimulationBug::Core(InjectedBug::SkipEntryIgnored), RunFocus::AllFaults;
    offered_entries_count_as_logged: LinkSimulationBug::Core(InjectedBug::SubmittedCountsAsLogged), RunFocus::AllFaults;
    closed_timestamp_counts_before_commit: LinkSimulationBug::Core(InjectedBug::ClosedTimestampCountsBeforeCommit), RunFocus::AllFaults;
    staleness_comes_from_wall_clock: LinkSimulationBug::Core(InjectedBug::StalenessFromWallClock), RunFocus::AllFaults;
    closed_timestamp_dates_from_its_heartbeat: LinkSimulationBug::Core(InjectedBug::ClosedTimestampDatedWhenSent), RunFocus::AllFaults;
    clock_echo_of_another_process_run_is_accepted: LinkSimulationBug::Core(InjectedBug::EchoOfAnotherProcessRun), RunFocus::AllFaults;
    outbox_continues_after_failed_delivery: LinkSimulationBug::Core(InjectedBug::OutboxContinuesAfterFailure), RunFocus::AllFaults;
    timestamps_are_closed_before_recovery: LinkSimulationBug::Core(InjectedBug::ClosedBeforeRecovery), RunFocus::DataLoss;
    older_snapshot_moves_link_back: LinkSimulationBug::Core(InjectedBug::OlderRegionCopyAccepted), RunFocus::AllFaults;
    entries_are_shipped_before_commit: LinkSimulationBug::ShippedBeforeCommit, RunFocus::AllFaults;
    sequences_are_reused_after_data_loss: LinkSimulationBug::SequenceReused, RunFocus::DataLoss;
    watermark_is_logged_without_its_rows: LinkSimulationBug::WatermarkLoggedSeparately, RunFocus::AllFaults;
    position_is_reported_before_it_is_committed: LinkSimulationBug::ReportedBeforeDurable, RunFocus::AllFaults;
    lost_cells_are_not_reissued: LinkSimulationBug::LostCellsNotReissued, RunFocus::DataLoss;
    rows_are_merged_before_start_entry_is_applied: LinkSimulationBug::MergedBeforeStartApplied, RunFocus::DataLoss;
    own_lost_cells_are_merged_without_reissue: LinkSimulationBug::OwnCellsMergedWithoutReissue, RunFocus::LossBeforeRegionCopy;
}
