//! Simulates three regions of real nodes under random faults. Two runs of a seed have the same
//! trace, every region ends with the data that was written, no token guarantee and no claimed
//! staleness is violated, all seeds together reach the required states, and injected bugs in the
//! links are detected.
//!
//! `ATOLL_SIM_REGIONS_SEEDS` sets the number of seeds.

use crate::programs::{failure_dir, start_sim, wait_for_output};
use peer::TrafficClass::Metadata;
use proto::limits::REFERENCE_SHARDS;
use sim::{
    regions::{self, MultiRegionCoverage, MultiRegionScenario},
    scale::{self, ScaleScenario},
    simulation::TrafficKind,
};
use std::{process::Child, time::Duration};

/// The default number of seeds.
const SEEDS: u64 = 8;
/// The number of processes that run the seeds.
const PROCESSES: u64 = 2;
/// Each injected bug is detected within so many seeds.
const SEEDS_PER_BUG: u64 = 16;
/// Bugs in the links between regions, in sources, in replacements and in erasures.
const INJECTED_BUGS: [&str; 6] = [
    "writes_ignore_erasures",
    "links_ignore_erasures",
    "switch_before_arrival",
    "deletion_not_delayed",
    "close_before_commit",
    "staleness_from_wall_clock",
];
/// The arguments of each run of an aggregate view, with the bugs that it detects.
const EVENT_RUNS: [(&[&str], &[&str]); 5] = [
    (
        &["--events=new-windows"],
        &[
            "events_without_offsets",
            "offsets_of_batches",
            "later_events_overtake",
            "live_events_ignore_loads",
        ],
    ),
    (
        &["--events=data-loss"],
        &["events_before_recovery", "no_replay_after_loss", "old_readers_accepted"],
    ),
    (
        &["--events=move"],
        &[
            "sources_share_one_partial",
            "source_lag_ignored",
            "partial_of_region",
            "source_read_in_several_regions",
        ],
    ),
    (&["--events=delete"], &["deletion_hides_by_version", "deleted_events_accepted"]),
    (&["--events=skew"], &["no_clock_margin"]),
];

#[test]
fn equal_seeds_have_equal_traces() {
    let scenario = MultiRegionScenario::from_seed(1);
    let run = || regions::run(&scenario).unwrap_or_else(|error| panic!("{error}"));
    let first = run();
    let second = run();
    assert_eq!(first, second);
}

#[test]
fn every_injected_bug_is_detected() {
    let of_events = EVENT_RUNS.into_iter().flat_map(|(arguments, bugs)| {
        bugs.iter().map(move |bug| [["--inject-bug", *bug].as_slice(), arguments].concat())
    });
    let runs: Vec<_> =
        INJECTED_BUGS.map(|bug| vec!["--inject-bug", bug]).into_iter().chain(of_events).collect();
    let processes: Vec<_> =
        runs.iter().map(|arguments| start_sim("regions", 1, SEEDS_PER_BUG, arguments)).collect();
    for (arguments, child) in runs.iter().zip(processes) {
        println!("{}: {}", arguments[1], wait_for_output(child));
    }
}

/// Its region served the counts without the lost events, and claimed the staleness from before the loss.
#[test]
fn first_data_loss_voids_the_staleness_of_its_sources() {
    let arguments = ["--events", "data-loss", "--output-failed", &failure_dir()];
    let output = wait_for_output(start_sim("regions", 1, 1, &arguments));
    assert!(
        MultiRegionCoverage::parse(output.trim()).is_some_and(|coverage| coverage.lost_shards > 0),
        "{output}"
    );
}

/// Each run deletes a topic, lets records expire unread, and stops a partition without an error.
#[test]
fn kafka_transport_heals_by_itself_and_names_silent_partitions() {
    let mut lines = Vec::new();
    for seed in 1..=2 {
        let scenario = MultiRegionScenario {
            has_kafka_transport: true,
            ..MultiRegionScenario::from_seed(seed)
        };
        let (outcome, node_log) = regions::run_with_node_log(&scenario);
        outcome.unwrap_or_else(|error| panic!("{error}\n{:#?}", scenario.broker_faults()));
        lines.extend(node_log);
    }
    let has_line = |field, text| {
        lines.iter().any(|line| line.field(field).is_some_and(|value| value.contains(text)))
    };
    assert!(has_line("after", "Snapshot"), "no link has lost records");
    assert!(has_line("reason", "receives other partitions"), "no silent partition was reported");
}

/// The short form of the next test. One seed does not reach all required states.
#[test]
fn first_seed_violates_no_guarantee() {
    let arguments = ["--seconds=20", "--output-failed", &failure_dir()];
    wait_for_output(start_sim("regions", 1, 1, &arguments));
}

#[test]
fn no_seed_violates_a_guarantee_and_all_together_reach_the_required_states() {
    let seeds = std::env::var("ATOLL_SIM_REGIONS_SEEDS");
    let seeds = seeds.map_or(SEEDS, |seeds| seeds.parse().expect("a number of seeds"));
    let seeds_per_process = seeds.div_ceil(PROCESSES);
    let failure_dir = failure_dir();
    let first_seed = |process| 1 + process * seeds_per_process;
    let start_process = |process| {
        start_sim(
            "regions",
            first_seed(process),
            seeds_per_process,
            &["--output-failed", &failure_dir],
        )
    };
    let start_events = |(arguments, _): (&[&str], _)| {
        let mut arguments = arguments.to_vec();
        arguments.extend(["--output-failed", failure_dir.as_str()]);
        start_sim("regions", 1, seeds_per_process, &arguments)
    };
    let processes = (0..PROCESSES).map(start_process).chain(EVENT_RUNS.map(start_events));
    let running: Vec<Child> = processes.collect();
    let mut coverage = MultiRegionCoverage::default();
    for child in running {
        wait_for_output(child)
            .lines()
            .filter_map(MultiRegionCoverage::parse)
            .for_each(|counts| coverage += counts);
    }
    println!("{seeds} seeds: {coverage}");
    assert_eq!(coverage.missing(), None, "{seeds} seeds: {coverage}");
}

#[test]
fn cluster_of_ten_nodes_fails_over_restores_its_copies_and_fills_a_new_node() {
    let outcome = scale::run(ScaleScenario { seed: 1, nodes: 10, shards: 16 }).unwrap();
    // Simulated time is exact.
    assert!(outcome.failover < Duration::from_secs(2), "{outcome:?}");
    assert!(outcome.failover < outcome.repair && outcome.repair.as_secs() < 30, "{outcome:?}");
    for kind in [TrafficKind::Gossip, TrafficKind::RegionLink, TrafficKind::Peer(Metadata)] {
        assert!(outcome.idle[&kind].packets > 0, "{outcome:?}");
    }
}

/// With as many nodes as shards, most pairs of nodes have no shard in common, and must not exchange heartbeats.
#[test]
fn idle_links_carry_one_small_heartbeat_for_each_stream_at_most() {
    let scenario = ScaleScenario { seed: 1, nodes: 18, shards: 8 };
    let links = scale::run(scenario).unwrap().idle[&TrafficKind::RegionLink];
    // Each of three regions reads each shard from the two others, which send four heartbeats a second.
    let heartbeats = u64::from(scenario.shards + REFERENCE_SHARDS) * 3 * 2 * 4;
    println!("{links:?} for at most {heartbeats} heartbeats");
    // Streams between the same two nodes share a heartbeat.
    assert!((heartbeats / 4..=heartbeats).contains(&links.packets), "{links:?}");
    assert!(links.bytes <= heartbeats * 200, "{links:?}");
}
