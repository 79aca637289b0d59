//! Simulates a region of three real nodes under random faults. Two runs of a seed have the same
//! trace, no history violates a guarantee, all seeds together reach the rare states, and each
//! injected bug is detected.
//!
//! Seeds run in separate processes of the program `sim`, because the runs of one process are
//! serial, and because tokio's task ids are counted per process and influence the traces of later
//! runs. `ATOLL_SIM_SEEDS` sets the number of seeds.

use crate::programs::{failure_dir, start_sim, wait_for_output};
use sim::{
    checker::Invariant,
    region::{self, RareStateCounts, RegionInjectedBug, RegionScenario, coverage},
};
use std::{collections::BTreeSet, process::Child, time::Duration};

/// The default number of seeds.
const SEEDS: u64 = 50;
/// The number of seeds with an archive that each process runs.
const ARCHIVE_SEEDS: u64 = 6;
/// The first seed.
const FIRST_SEED: u64 = 1;
/// The number of processes that run the seeds.
const PROCESSES: u64 = 2;
/// At least this many of fifty seeds must lose a disk.
const LOST_DISKS_PER_FIFTY_SEEDS: u64 = 8;

/// Bugs that disable a rule of the replication protocol. Each has the fault scenario that leads to
/// a violation, and the number of seeds within which it is detected. The first seed detects most of
/// them. Scenarios in which messages must be in flight at a certain moment need more seeds.
const INJECTED_BUGS: [(&str, &str, u64); 10] = [
    ("restart_keeps_epoch", "short-power-losses", 3),
    ("joiner_not_needed", "growth-unknown-to-primary", 3),
    ("no_epoch_entry", "stale-tail-promoted", 16),
    ("old_epoch_ack_counts", "promise-of-old-epoch", 16),
    ("wiped_disk_keeps_store_id", "disk-replaced-in-sync", 3),
    ("index_before_commit", "short-power-losses", 4),
    ("restarted_log_is_trusted", "volume-rolled-back", 6),
    ("segments_are_not_listed", "newest-segments-deleted", 6),
    ("restarted_voter_is_trusted", "voter-rolled-back", 3),
    ("second_process_is_accepted", "second-process-from-a-copy", 2),
];

/// The number of seeds per scripted scenario that run without an injected bug.
const SEEDS_WITHOUT_BUG: u64 = 2;

fn short_scenario(seed: u64) -> RegionScenario {
    RegionScenario { load_duration: Duration::from_secs(8), ..RegionScenario::from_seed(seed) }
}

/// The short form of the next test.
#[test]
fn first_seed_has_a_repeatable_trace() {
    let [first, repeated] = [1, 1].map(|seed| {
        region::run(&short_scenario(seed)).unwrap_or_else(|error| panic!("{error}")).hash
    });
    assert_eq!(first, repeated);
}

#[test]
fn equal_seeds_have_equal_traces() {
    let scenario_name = "promise-of-old-epoch".parse();
    let scripted_scenario =
        RegionScenario::with_scenario(1, scenario_name.expect("a scripted scenario has this name"));
    let mut hashes = BTreeSet::new();
    for scenario in [RegionScenario::from_seed(1), RegionScenario::from_seed(5), scripted_scenario]
    {
        let run = || region::run(&scenario).unwrap_or_else(|error| panic!("{error}"));
        let first = run();
        let second = run();
        let difference = first
            .history
            .entries()
            .iter()
            .zip(second.history.entries())
            .find(|(first, second)| first != second);
        assert_eq!(first.hash, second.hash, "{scenario:?} differs at {difference:#?}");
        assert!(hashes.insert(first.hash), "{scenario:?} has the trace of another scenario");
    }
}

/// Runs a process for each number of seeds and its extra arguments, at most [`PROCESSES`] at a
/// time. Returns their standard outputs.
fn run_processes(runs: &[(u64, Vec<&str>)]) -> Vec<String> {
    let mut outputs = Vec::new();
    for batch in runs.chunks(PROCESSES as usize) {
        let running: Vec<Child> = batch
            .iter()
            .map(|(seeds, extra_arguments)| {
                start_sim("region", FIRST_SEED, *seeds, extra_arguments)
            })
            .collect();
        outputs.extend(running.into_iter().map(wait_for_output));
    }
    outputs
}

/// The short form of the next test. So few seeds do not reach all rare states.
#[test]
fn first_seeds_violate_no_guarantee() {
    let arguments = ["--output-failed", &failure_dir()];
    wait_for_output(start_sim("region", FIRST_SEED, 2, &arguments));
}

#[test]
fn no_seed_violates_a_guarantee_and_all_together_reach_the_rare_states() {
    let seeds = std::env::var("ATOLL_SIM_SEEDS");
    let seeds = seeds.map_or(SEEDS, |seeds| seeds.parse().expect("a number of seeds"));
    let failure_dir = failure_dir();
    let seeds_per_process = seeds.div_ceil(PROCESSES);
    let running: Vec<Child> = (0..PROCESSES)
        .map(|process| {
            start_sim(
                "region",
                FIRST_SEED + process * seeds_per_process,
                seeds_per_process,
                &["--output-failed", &failure_dir],
            )
        })
        .collect();
    let mut counts = RareStateCounts::default();
    for child in running {
        counts += &RareStateCounts::parse(&wait_for_output(child));
    }
    println!("{seeds} seeds\n{counts}");
    let missing = counts.missing();
    assert!(
        missing.iter().all(|state| coverage::RAREST_STATES.contains(state)),
        "{seeds} seeds did not reach {missing:?}:\n{counts}"
    );
    let lost_disks = counts.count(coverage::DISK_LOST) as u64;
    let required_count = LOST_DISKS_PER_FIFTY_SEEDS * seeds / SEEDS;
    assert!(
        lost_disks >= required_count,
        "{lost_disks} disks were lost, but at least {required_count} must be:\n{counts}"
    );
    // That takes a second fault at the right moment. If it were common, failovers would be broken.
    let recoveries = counts.count(coverage::RECOVERED) as u64;
    assert!(4 * recoveries <= lost_disks, "too many lost disks needed an operator:\n{counts}");
}

#[test]
fn no_scripted_scenario_violates_a_guarantee_and_all_together_reach_their_rare_states() {
    let runs: Vec<_> = region::scripted_scenario_names()
        .map(|scenario| (SEEDS_WITHOUT_BUG, vec!["--scenario", scenario]))
        .collect();
    let mut counts = RareStateCounts::default();
    for text in run_processes(&runs) {
        counts += &RareStateCounts::parse(&text);
    }
    println!("{counts}");
    let missing = counts.missing();
    let unreached = coverage::REACHED_BY_SCRIPTS.iter().find(|state| missing.contains(*state));
    assert_eq!(unreached, None, "{counts}");
}

/// The short form of the next test.
#[test]
fn archive_of_the_first_seed_has_each_change_once() {
    let output = wait_for_output(start_sim("region", FIRST_SEED, 1, &["--archive"]));
    assert!(output.contains("changes archived"), "{output}");
}

#[test]
fn no_seed_violates_a_guarantee_of_the_archive() {
    let start = |process| {
        start_sim("region", FIRST_SEED + process * ARCHIVE_SEEDS, ARCHIVE_SEEDS, &["--archive"])
    };
    for child in (0..PROCESSES).map(start).collect::<Vec<_>>() {
        println!("{}", wait_for_output(child));
    }
}

#[test]
fn every_injected_bug_of_the_archive_is_detected() {
    let bugs = ["archive_position_not_checked", "batch_published_again"];
    run_processes(&bugs.map(|bug| (ARCHIVE_SEEDS, vec!["--archive", "--inject-bug", bug])));
}

#[test]
fn every_injected_bug_is_detected() {
    let runs = INJECTED_BUGS.map(|(bug, scenario, seeds)| {
        let extra_arguments = vec!["--inject-bug", bug, "--scenario", scenario];
        (seeds, extra_arguments)
    });
    for ((bug, ..), text) in INJECTED_BUGS.iter().zip(run_processes(&runs)) {
        println!("{bug}: {text}");
    }
}

#[test]
fn checker_detects_disks_that_lose_synced_data() {
    let scenario = RegionScenario {
        injected_bug: Some(RegionInjectedBug::SyncedWritesAreLost),
        ..short_scenario(1)
    };
    let report = region::run(&scenario).unwrap_or_else(|error| panic!("{error}")).report;
    assert!(report.violates(Invariant::NoLostWrites), "{report}");
}
