//! A randomized simulation of one shard on three nodes: crashes that lose unsynced writes, wiped
//! disks, volumes that are rolled back, pauses, partitions, lost, repeated and late messages, clocks that differ by ten seconds
//! or are an hour ahead for a while, and unnecessary promotions. On a third of the seeds, entries
//! in memory count as durable and members are identified by their process run. An oracle knows
//! every acknowledged write, every closed timestamp and every read.
//!
//! `REPLICATION_SEEDS=20000 cargo test -p replication model::` runs more seeds than the
//! default; `REPLICATION_SEED=77` runs one.

#![expect(
    clippy::disallowed_methods,
    reason = "the test reads the number of seeds from the environment once"
)]

mod client;
mod disk;
mod drain;
mod effects;
mod faults;
mod node;
mod oracle;
mod placement_group;
mod run;
mod simulation;
mod snapshots;

use proto::injected_bug::InjectedBug;
use run::run;
use simulation::ReplicaSimulationBug;
use std::collections::BTreeMap;

const SEEDS: u64 = 2_000;

/// Rare states that the default seeds must reach at least once, because the protocol's rules exist
/// for them.
const REQUIRED_STATES: &[&str] = &[
    "log truncated after promotion",
    "joining replica wiped while it was being added",
    "wiped joining replica was added to the in-sync set",
    "promoted without the longest log",
    "round closed across promotion",
    "commit across promotion",
    "installed a snapshot",
    "read from the log",
    "write outcome unknown",
    "process run ended and lost its memory",
    "streams ended by one primary and resumed by another",
    "clock an hour ahead",
    "volume rolled back while all nodes were down",
];

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn seeds() -> std::ops::Range<u64> {
    setting("REPLICATION_SEED")
        .map_or_else(|| 0..setting("REPLICATION_SEEDS").unwrap_or(SEEDS), |seed| seed..seed + 1)
}

/// The short form of the next test. So few seeds do not reach all rare states.
#[test]
fn first_seeds_violate_no_guarantee() {
    for seed in 0..SEEDS / 8 {
        let outcome = run(seed, ReplicaSimulationBug::Nothing);
        assert_eq!(outcome.violation, None, "REPLICATION_SEED={seed}");
    }
}

#[test]
fn no_claim_is_wrong_and_all_replicas_recover() {
    let mut states: BTreeMap<&str, u64> = BTreeMap::new();
    let mut acknowledged = 0;
    let mut trace = 0_u64;
    for seed in seeds() {
        let outcome = run(seed, ReplicaSimulationBug::Nothing);
        if let Some(violation) = outcome.violation {
            panic!("REPLICATION_SEED={seed}: {violation}");
        }
        for (name, count) in outcome.states {
            *states.entry(name).or_default() += count;
        }
        acknowledged += outcome.acknowledged;
        trace = trace.rotate_left(7) ^ outcome.trace;
    }
    println!("{:?} seeds, {acknowledged} writes acknowledged, trace {trace:016x}", seeds());
    println!("{states:#?}");
    if setting("REPLICATION_SEED").is_none() {
        for name in REQUIRED_STATES {
            assert!(states.contains_key(name), "no run reached this state: {name}");
        }
    }
}

#[test]
fn same_seed_gives_same_trace() {
    for seed in 0..20 {
        let first = run(seed, ReplicaSimulationBug::Nothing);
        let second = run(seed, ReplicaSimulationBug::Nothing);
        assert_eq!(first.trace, second.trace, "seed {seed}");
        assert_eq!(first.states, second.states, "seed {seed}");
    }
}

/// The number of seeds within which each injected bug must be detected.
const MAX_SEEDS_TO_DETECT: u64 = 8_000;

fn assert_detected(name: &str, bug: ReplicaSimulationBug) {
    for seed in 0..MAX_SEEDS_TO_DETECT {
        // A failure to recover does not count: the disabled rule must cause a wrong result.
        let contradiction = run(seed, bug).violation;
        if let Some(contradiction) = contradiction.filter(|found| !found.starts_with("no recovery"))
        {
            println!("{name} is detected by seed {seed}: {contradiction}");
            let without_bug = run(seed, bug.baseline()).violation;
            assert_eq!(without_bug, None, "seed {seed} fails without {name} too");
            return;
        }
    }
    panic!("{name} is not detected within {MAX_SEEDS_TO_DETECT} seeds");
}

macro_rules! detected_bugs {
    ($($test:ident: $bug:expr;)*) => {$(
        #[test]
        fn $test() {
            assert_detected(stringify!($test), $bug);
        }
    )*};
}

detected_bugs! {
    restarted_primary_keeps_its_epoch: ReplicaSimulationBug::Core(InjectedBug::RestartKeepsEpoch);
    restarted_replica_trusts_its_disk: ReplicaSimulationBug::Core(InjectedBug::RestartedLogIsTrusted);
    commits_do_not_wait_for_joining_replica: ReplicaSimulationBug::Core(InjectedBug::JoiningReplicaNotRequired);
    new_primary_commits_without_epoch_entry: ReplicaSimulationBug::Core(InjectedBug::NoEpochEntry);
    acknowledgement_of_old_epoch_counts: ReplicaSimulationBug::WithoutValidation(Some(InjectedBug::OldEpochAckCounts));
    unsynced_entries_count_although_nodes_restart: ReplicaSimulationBug::UnsyncedEntriesCount;
    wiped_disk_keeps_its_store_id: ReplicaSimulationBug::WipedDiskKeepsStoreId;
    entries_are_applied_before_commit: ReplicaSimulationBug::Core(InjectedBug::AppliedBeforeCommit);
    round_closes_without_promises: ReplicaSimulationBug::Core(InjectedBug::ClosedWithoutPromises);
    promise_is_not_durable: ReplicaSimulationBug::Core(InjectedBug::PromiseNotPersisted);
    entry_advances_closed_timestamp: ReplicaSimulationBug::Core(InjectedBug::EntryAdvancesClosedTimestamp);
    duplicate_is_answered_before_commit: ReplicaSimulationBug::Core(InjectedBug::DuplicateAnsweredBeforeCommit);
    outdated_drain_state_counts: ReplicaSimulationBug::Core(InjectedBug::StaleDrainStateCounts);
}
