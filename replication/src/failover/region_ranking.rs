//! Ranks the other regions by measured round-trip time. No setting influences the order.
//!
//! The order has hysteresis: a region moves ahead of another one only if it is clearly faster, so
//! two regions with similar latency do not swap with every measurement.

use proto::id::RegionId;
use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

/// The number of recent round trips that are remembered for each region. The fastest one counts,
/// because the others include queueing.
const MAX_ROUND_TRIPS: usize = 8;
/// A region is clearly faster if its round trip is shorter by a fifth, and by at least this much.
const MIN_DIFFERENCE_MICROS: u64 = 1_000;

/// The other regions by latency. See the module.
#[derive(Debug, Clone, Default)]
pub struct RegionRanking {
    /// The fastest region first.
    regions: Vec<RegionLatency>,
}

#[derive(Debug, Clone)]
struct RegionLatency {
    id: RegionId,
    round_trips_micros: VecDeque<u64>,
    is_silent: bool,
}

impl RegionLatency {
    fn fastest_round_trip_micros(&self) -> Option<u64> {
        self.round_trips_micros.iter().copied().min()
    }

    fn is_clearly_faster_than(&self, other: &Self) -> bool {
        match (self.fastest_round_trip_micros(), other.fastest_round_trip_micros()) {
            (Some(own), Some(other)) => own + (other / 5).max(MIN_DIFFERENCE_MICROS) <= other,
            (Some(_), None) => true,
            (None, Some(_) | None) => false,
        }
    }
}

impl RegionRanking {
    /// Records the duration of a round trip to a region.
    pub fn record_round_trip(&mut self, region: RegionId, round_trip_micros: u64) {
        let index = self.index_of(region);
        let latency = &mut self.regions[index];
        latency.is_silent = false;
        if latency.round_trips_micros.len() >= MAX_ROUND_TRIPS {
            latency.round_trips_micros.pop_front();
        }
        latency.round_trips_micros.push_back(round_trip_micros);
        self.reorder(index);
    }

    /// Records that no node of a region responded. The region is last until it responds again.
    pub fn record_timeout(&mut self, region: RegionId) {
        let index = self.index_of(region);
        self.regions[index].is_silent = true;
    }

    /// Removes regions that no longer exist.
    pub fn retain(&mut self, is_known: impl Fn(RegionId) -> bool) {
        self.regions.retain(|region| is_known(region.id));
    }

    /// The round-trip time to a region, while it responds.
    pub fn round_trip(&self, region: RegionId) -> Option<Duration> {
        let latency = self.regions.iter().find(|latency| latency.id == region)?;
        let micros = latency.fastest_round_trip_micros().filter(|_| !latency.is_silent)?;
        Some(Duration::from_micros(micros))
    }

    /// These regions in the order in which to call them. Silent regions come last, because they may
    /// respond again.
    pub fn rank(&self, regions: &BTreeSet<RegionId>) -> Vec<RegionId> {
        let latencies: Vec<&RegionLatency> =
            self.regions.iter().filter(|latency| regions.contains(&latency.id)).collect();
        let select = |is_silent: bool| {
            latencies
                .iter()
                .filter(move |latency| latency.is_silent == is_silent)
                .map(|latency| latency.id)
        };
        let is_new = |region: &&RegionId| !latencies.iter().any(|latency| latency.id == **region);
        let new = regions.iter().filter(is_new).copied();
        select(false).chain(new).chain(select(true)).collect()
    }

    fn index_of(&mut self, region: RegionId) -> usize {
        let index = self.regions.iter().position(|latency| latency.id == region);
        index.unwrap_or_else(|| {
            self.regions.push(RegionLatency {
                id: region,
                round_trips_micros: VecDeque::with_capacity(MAX_ROUND_TRIPS),
                is_silent: false,
            });
            self.regions.len() - 1
        })
    }

    /// Moves a region ahead of regions that are clearly slower, and behind regions that are clearly
    /// faster.
    fn reorder(&mut self, mut index: usize) {
        let regions = &mut self.regions;
        while index > 0 && regions[index].is_clearly_faster_than(&regions[index - 1]) {
            regions.swap(index, index - 1);
            index -= 1;
        }
        while index + 1 < regions.len()
            && regions[index + 1].is_clearly_faster_than(&regions[index])
        {
            regions.swap(index, index + 1);
            index += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000;

    fn order(ranking: &RegionRanking) -> Vec<u16> {
        let regions = [1, 2, 3].map(RegionId).into();
        ranking.rank(&regions).into_iter().map(|region| region.0).collect()
    }

    fn measured(round_trips: &[(u16, u64)]) -> RegionRanking {
        let mut ranking = RegionRanking::default();
        for (region, millis) in round_trips {
            ranking.record_round_trip(RegionId(*region), millis * MS);
        }
        ranking
    }

    #[test]
    fn regions_are_ranked_by_latency_and_unmeasured_ones_come_last() {
        assert_eq!(order(&RegionRanking::default()), [1, 2, 3]);
        assert_eq!(order(&measured(&[(1, 80), (3, 20)])), [3, 1, 2]);
        assert_eq!(order(&measured(&[(1, 80), (2, 40), (3, 20)])), [3, 2, 1]);
    }

    #[test]
    fn regions_with_similar_latency_do_not_swap() {
        let mut ranking = measured(&[(1, 40), (2, 39)]);
        assert_eq!(order(&ranking), [1, 2, 3]);
        for millis in [38, 41, 36, 40, 33] {
            ranking.record_round_trip(RegionId(2), millis * MS);
            assert_eq!(order(&ranking), [1, 2, 3], "{millis} ms");
        }
        ranking.record_round_trip(RegionId(2), 32 * MS);
        assert_eq!(order(&ranking), [2, 1, 3]);
        // The other region also moves ahead only once it is clearly faster.
        ranking.record_round_trip(RegionId(1), 27 * MS);
        assert_eq!(order(&ranking), [2, 1, 3]);
        ranking.record_round_trip(RegionId(1), 25 * MS);
        assert_eq!(order(&ranking), [1, 2, 3]);
    }

    #[test]
    fn higher_latency_counts_once_the_old_measurements_are_replaced() {
        let mut ranking = measured(&[(1, 10), (2, 40)]);
        (1..MAX_ROUND_TRIPS).for_each(|_| ranking.record_round_trip(RegionId(1), 90 * MS));
        assert_eq!(order(&ranking), [1, 2, 3]);
        ranking.record_round_trip(RegionId(1), 90 * MS);
        assert_eq!(order(&ranking), [2, 1, 3]);
        assert_eq!(ranking.round_trip(RegionId(1)), Some(Duration::from_millis(90)));
    }

    #[test]
    fn silent_region_is_last_until_it_responds() {
        let mut ranking = measured(&[(1, 10), (2, 40)]);
        ranking.record_timeout(RegionId(1));
        assert_eq!(order(&ranking), [2, 3, 1]);
        assert_eq!(ranking.round_trip(RegionId(1)), None);
        ranking.record_round_trip(RegionId(1), 12 * MS);
        assert_eq!(order(&ranking), [1, 2, 3]);
        ranking.retain(|region| region != RegionId(1));
        assert_eq!(ranking.round_trip(RegionId(1)), None);
    }
}
