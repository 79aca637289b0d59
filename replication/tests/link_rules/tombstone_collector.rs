//! Through which timestamp tombstones may be collected.

use proto::{
    hlc::Hlc, id::RegionId, time::EventTime, tombstone::TombstoneWatermarks, version::CellVersion,
};
use replication::{
    MonotonicMicros,
    link::{
        InvalidCopyError, LatenessBounds, RegionCopy, TombstoneCollector, TombstoneCollectorInput,
    },
};
use std::{collections::BTreeSet, time::Duration};

const SECOND: u64 = 1_000_000;
const LATE: LatenessBounds =
    LatenessBounds { shortest: Duration::from_secs(4), longest: Duration::from_secs(60) };

fn hlc(seconds: u64) -> Hlc {
    Hlc::from_millis(seconds * 1_000)
}

/// Tombstone watermarks in seconds.
fn watermarks(complete: u64, collected: u64) -> TombstoneWatermarks {
    TombstoneWatermarks { complete: hlc(complete), collected: hlc(collected) }
}

struct Shard {
    collector: TombstoneCollector,
    other_regions: BTreeSet<RegionId>,
    watermarks: TombstoneWatermarks,
    written: u64,
    now_micros: u64,
    /// The time between two calls.
    interval: u64,
}

impl Shard {
    fn new(other_regions: &[u16]) -> Self {
        Self {
            collector: TombstoneCollector::default(),
            other_regions: other_regions.iter().map(|region| RegionId(*region)).collect(),
            watermarks: TombstoneWatermarks::default(),
            written: 1_000,
            now_micros: 0,
            interval: 2 * SECOND,
        }
    }

    /// The watermarks that are logged after the interval, if the own and the other regions' streams
    /// are closed through these seconds.
    fn next(&mut self, own: u64, others: u64) -> Option<TombstoneWatermarks> {
        self.now_micros += self.interval;
        let input = TombstoneCollectorInput {
            watermarks: self.watermarks,
            last_write_time: hlc(self.written),
            own_closed: hlc(own),
            others_closed: hlc(others),
            regions: &self.other_regions,
        };
        let next = self.collector.next_watermarks(MonotonicMicros(self.now_micros), &input, LATE);
        self.watermarks = next.unwrap_or(self.watermarks);
        next
    }
}

#[test]
fn single_region_collects_by_its_own_closed_timestamps() {
    let mut shard = Shard::new(&[]);
    let no_others = 9_999;
    assert_eq!(shard.next(10, no_others), Some(watermarks(10, 10)));
    assert_eq!(shard.next(10, no_others), None, "nothing has changed");
    assert_eq!(shard.next(9, no_others), None, "watermarks never decrease");
}

#[test]
fn tombstones_are_collected_only_through_what_every_region_reported_as_complete() {
    let mut shard = Shard::new(&[2, 3]);
    assert_eq!(shard.next(10, 8), Some(watermarks(8, 0)));
    shard.collector.update_region(RegionId(2), hlc(7));
    assert_eq!(shard.next(10, 8), None, "region 3 has not reported yet");
    shard.collector.update_region(RegionId(3), hlc(5));
    assert_eq!(shard.next(11, 10), Some(watermarks(10, 5)));
    // Region 3 lost data: collected tombstones stay collected, but no more are.
    shard.collector.update_region(RegionId(3), hlc(2));
    shard.collector.update_region(RegionId(2), hlc(12));
    assert_eq!(shard.next(13, 12), Some(watermarks(12, 5)));
    shard.other_regions.remove(&RegionId(3));
    assert_eq!(shard.next(13, 12), Some(watermarks(12, 12)));
}

#[test]
fn watermarks_are_logged_at_intervals_until_all_tombstones_are_collected() {
    let mut shard = Shard::new(&[]);
    assert!(shard.next(1_000, 2_000).is_some());
    shard.interval = SECOND / 2;
    assert_eq!(shard.next(1_001, 2_000), None);
    assert_eq!(shard.next(1_002, 2_000), Some(watermarks(1_002, 1_002)));
    shard.interval = 2 * SECOND;
    assert!(shard.next(1_061, 2_000).is_some());
    let reason = "nothing was written for longer than events may be late";
    assert_eq!(shard.next(1_063, 2_000), None, "{reason}");
    shard.written = 1_062;
    assert_eq!(shard.next(1_064, 2_000), Some(watermarks(1_064, 1_064)));
}

fn copy(
    local: TombstoneWatermarks,
    source: TombstoneWatermarks,
) -> Result<RegionCopy, InvalidCopyError> {
    RegionCopy::begin(local, source, BTreeSet::from([RegionId(1), RegionId(2)]))
}

#[test]
fn copy_from_a_region_that_may_lack_collected_tombstones_is_refused() {
    let behind = copy(watermarks(10, 6), watermarks(5, 2));
    assert_eq!(behind.unwrap_err(), InvalidCopyError::SourceBehind);
    let is_still_catching_up = copy(watermarks(10, 0), watermarks(0, 2));
    assert_eq!(is_still_catching_up.unwrap_err(), InvalidCopyError::SourceBehind);
    assert!(copy(watermarks(10, 6), watermarks(6, 2)).is_ok());
}

#[test]
fn receiver_that_lacks_deletions_removes_rows_that_the_copy_lacks() {
    let region_copy = copy(watermarks(6, 3), watermarks(9, 6)).unwrap();
    assert!(!region_copy.removes_missing_rows());
    assert_eq!(region_copy.finish(watermarks(9, 6)), Ok(watermarks(6, 3)));
    let behind = copy(watermarks(5, 3), watermarks(9, 6)).unwrap();
    assert!(behind.removes_missing_rows());
    assert_eq!(behind.finish(watermarks(9, 6)), Ok(watermarks(5, 6)));
    assert_eq!(behind.finish(watermarks(9, 7)), Err(InvalidCopyError::TombstonesCollected));
    let version = |seconds, origin| CellVersion {
        event_time: EventTime::default(),
        write_time: hlc(seconds),
        origin: RegionId(origin),
    };
    assert!(behind.covers(&version(9, 1)));
    assert!(!behind.covers(&version(10, 1)), "the cell may still be in transit to the source");
    assert!(!behind.covers(&version(9, 3)), "the source does not follow that region");
}
