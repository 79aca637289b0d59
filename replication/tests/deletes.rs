//! A randomized simulation of deletions in three or four regions: late and early events, partial
//! updates, streams that lag, truncated logs, region copies, and regions that join or fall back to
//! an older state.
//!
//! Each region also keeps the result of the same merges without tombstone collection. Reads of both
//! must always be equal. After each step, the simulation compares two regions in the same way as
//! the consistency check. The comparison must report no difference unless rows are lost.
//! `DELETE_SEED=77 cargo test -p replication deletes::` runs one seed.

#![expect(clippy::disallowed_methods, reason = "the test reads the seed from the environment once")]

mod consistency_check;
mod region;
mod simulation;

use self::{
    consistency_check::compare,
    region::DeletionModelRegion,
    simulation::{DeleteSimulation, DeleteSimulationBug, EventCounts},
};
use proto::{
    hlc::Hlc,
    id::{FeatureId, RegionId},
    injected_bug::{BugInjection, InjectedBug},
    row::{Cell, CellValue, Row},
    time::EventTime,
    version::CellVersion,
};

const SEEDS: u64 = 2_000;

fn run(seed: u64, bug: DeleteSimulationBug) -> Result<EventCounts, String> {
    let mut simulation = DeleteSimulation::new(seed, bug);
    for _ in 0..700 {
        simulation.step()?;
    }
    simulation.heal()?;
    Ok(simulation.counts)
}

/// The short form of the next test. So few seeds do not reach all rare events.
#[test]
fn first_seeds_violate_no_guarantee() {
    for seed in 0..SEEDS / 8 {
        let error = run(seed, DeleteSimulationBug::Nothing).err();
        assert_eq!(error, None, "DELETE_SEED={seed}");
    }
}

#[test]
fn collected_tombstones_do_not_change_reads() {
    let chosen_seed = std::env::var("DELETE_SEED").ok();
    let chosen_seed: Option<u64> = chosen_seed.and_then(|seed| seed.parse().ok());
    let mut counts = EventCounts::default();
    for seed in chosen_seed.map_or(0..SEEDS, |seed| seed..seed + 1) {
        match run(seed, DeleteSimulationBug::Nothing) {
            Ok(seed_counts) => counts.add(&seed_counts),
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
    println!("{counts:?}");
    if chosen_seed.is_none() {
        let EventCounts {
            collected_tombstones,
            copies,
            sweeping_copies,
            swept_rows,
            refused_copies,
            fallbacks,
            lost_rows: _,
            repaired_rows: _,
        } = counts;
        let minimum =
            [collected_tombstones, copies, sweeping_copies, swept_rows, refused_copies, fallbacks]
                .into_iter()
                .min();
        assert!(minimum > Some(0), "an event never happened: {counts:?}");
    }
}

#[test]
fn collecting_tombstones_after_own_streams_alone_restores_deleted_rows() {
    let bug = DeleteSimulationBug::Rule(InjectedBug::OtherStreamsIgnored);
    let mut runs = (0..SEEDS).filter_map(|seed| run(seed, bug).err());
    assert!(runs.any(|error| error.starts_with("wrong rows")));
}

fn copy_after_a_missed_deletion(seed: u64, bug: DeleteSimulationBug) -> Result<(), String> {
    let mut simulation = DeleteSimulation::new(seed, bug);
    simulation.miss_a_deletion()?;
    simulation.heal()
}

#[test]
fn failover_during_a_copy_leaves_no_deleted_row() {
    for seed in 0..SEEDS / 4 {
        let bug = DeleteSimulationBug::Failovers;
        assert_eq!(copy_after_a_missed_deletion(seed, bug), Ok(()), "seed {seed}");
        assert_eq!(run(seed, bug).err(), None, "seed {seed}");
    }
}

#[test]
fn resuming_the_requested_stream_first_leaves_deleted_rows_after_a_failover() {
    let bug = DeleteSimulationBug::FailoversWithReversedCompletion;
    let mut runs = (0..SEEDS).filter_map(|seed| copy_after_a_missed_deletion(seed, bug).err());
    assert!(runs.any(|error| error.starts_with("wrong rows")));
}

#[test]
fn rows_lost_in_one_region_are_detected_and_repaired() {
    let mut counts = EventCounts::default();
    for seed in 0..SEEDS / 4 {
        match run(seed, DeleteSimulationBug::LostRows) {
            Ok(seed_counts) => counts.add(&seed_counts),
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
    assert!(counts.lost_rows > 0 && counts.repaired_rows > 0, "{counts:?}");
}

#[test]
fn consistency_check_without_write_times_reports_updates_in_transit() {
    let bug = DeleteSimulationBug::Rule(InjectedBug::InTransitCountsAsLost);
    let mut runs = (0..SEEDS).filter_map(|seed| run(seed, bug).err());
    assert!(runs.any(|error| error.ends_with("are reported to differ")));
}

/// One region still has a row whose tombstone the other region has already collected. The random
/// simulation reaches this state too rarely.
#[test]
fn consistency_check_without_watermarks_reports_deleted_rows_as_lost() {
    let version_at = |millis| CellVersion {
        event_time: EventTime::saturating(millis * 1_000),
        write_time: Hlc::from_millis(millis),
        origin: RegionId(1),
    };
    let mut row = Row::default();
    let version = version_at(5);
    let content = CellValue::Null;
    row.set(FeatureId(0), Cell::Latest { version, content });
    let region = |closed: u64, collected| {
        let known_region_ids = vec![RegionId(1), RegionId(2)];
        let closed = Hlc::from_millis(closed);
        let mut region = DeletionModelRegion {
            closed: known_region_ids.iter().map(|id| (*id, closed)).collect(),
            known_region_ids,
            ..DeletionModelRegion::default()
        };
        region.disk.watermarks.collected = Hlc::from_millis(collected);
        region.apply(0, &row);
        region
    };
    let behind = region(6, 0);
    let mut ahead = region(100_000, 90_000);
    ahead.apply(0, &Row::deleted(version_at(8)));
    ahead.disk.rows.clear();
    assert_eq!(ahead.check(), Ok(()));
    let differences = |bug| compare([(RegionId(1), &behind), (RegionId(2), &ahead)], bug);
    assert!(differences(BugInjection::NONE).is_empty());
    let repairs = differences(BugInjection::with(InjectedBug::CollectedCountsAsLost));
    assert_eq!(repairs.len(), 2);
    // Even if the comparison reports the deleted row as lost, the check before the merge keeps the
    // row out.
    for repair in repairs {
        if repair.to == RegionId(2) {
            assert!(!repair.merge(&mut ahead));
        }
    }
}
