//! When the lookups of one region began to return a write.

use crate::spec::{ArrivalsSpec, Delay, Known, ShardingSpec};
use proto::{
    id::ProjectId,
    key::EntityKey,
    shard::{EntityDistribution, ShardHashAlgorithm, Sharding},
};
use std::collections::BTreeMap;

/// The delays of stored rows are recorded for whole milliseconds.
const DELAY_PRECISION: i64 = 1_000;

#[derive(Debug)]
pub(crate) struct Arrivals {
    pub known: Known,
    region: i64,
    sees_early_arrivals: bool,
    expected_delay: i64,
    /// By their origin and shard.
    shard_delays: BTreeMap<(i64, i64), Delays>,
    /// By their origin: the delays of which it is unknown which keys they concerned.
    common_delays: BTreeMap<i64, Delays>,
    stalls: BTreeMap<i64, Delays>,
    sharding: Option<ShardingSpec>,
}

/// In the order of their first known times. Each has the latest `last` and `arrival` so far beside it.
#[derive(Debug, Default)]
struct Delays(Vec<(Delay, Latest)>);

#[derive(Debug, Clone, Copy)]
struct Latest {
    last: i64,
    arrival: i64,
}

impl Delays {
    fn push(&mut self, delay: Delay) {
        let own = Latest { last: delay.last, arrival: delay.arrival };
        let before = self.0.last().map_or(own, |(_, latest)| *latest);
        let latest =
            Latest { last: before.last.max(own.last), arrival: before.arrival.max(own.arrival) };
        self.0.push((delay, latest));
    }

    fn begun_by(&self, time: i64) -> &[(Delay, Latest)] {
        &self.0[..self.0.partition_point(|(delay, _)| delay.first <= time)]
    }

    fn latest_at(&self, time: i64) -> Option<Latest> {
        self.begun_by(time).last().map(|(_, latest)| *latest)
    }

    /// The earliest arrival that was recorded for the writes of a known time.
    fn find_arrival(&self, time: i64) -> Option<i64> {
        let open = self.begun_by(time).iter().rev().take_while(|(_, latest)| latest.last >= time);
        open.filter(|(delay, _)| delay.last >= time).map(|(delay, _)| delay.arrival).min()
    }
}

impl Arrivals {
    pub fn new(mut spec: ArrivalsSpec, has_events: bool) -> Self {
        let mut arrivals = Self {
            known: spec.known,
            region: spec.region,
            sees_early_arrivals: spec.sees_early_arrivals,
            expected_delay: spec.expected_delay,
            shard_delays: BTreeMap::new(),
            common_delays: BTreeMap::new(),
            stalls: BTreeMap::new(),
            sharding: spec.sharding,
        };
        let shards_since =
            arrivals.sharding.as_ref().map_or(i64::MAX, |sharding| sharding.since_us);
        spec.delays.sort_unstable_by_key(|delay| delay.first);
        for delay in spec.delays {
            if has_events && delay.first < shards_since {
                arrivals.common_delays.entry(delay.origin).or_default().push(delay);
            } else {
                arrivals.shard_delays.entry((delay.origin, delay.shard)).or_default().push(delay);
            }
        }
        spec.stalls.sort_unstable_by_key(|stall| stall.first);
        for stall in spec.stalls {
            arrivals.stalls.entry(stall.origin).or_default().push(stall);
        }
        arrivals
    }

    /// When a write of a stored row had reached the region.
    #[inline]
    pub fn of_row(&self, known: i64, origin: i64, shard: i64) -> i64 {
        if origin == self.region {
            return known;
        }
        let delays = self.shard_delays.get(&(origin, shard));
        let recorded =
            delays.and_then(|delays| delays.find_arrival(known - known % DELAY_PRECISION));
        recorded.unwrap_or_else(|| known.saturating_add(self.expected_delay))
    }

    /// The time of the first example that can see a stored row.
    ///
    /// An example is often an event itself. If it saw the rows of its own time, it would see its label.
    #[inline]
    pub fn see_row(&self, event_time: i64, arrival: i64) -> i64 {
        match self.known {
            Known::Event => event_time + 1,
            Known::Available if !self.sees_early_arrivals => arrival.max(event_time + 1),
            Known::Available | Known::Served => arrival,
        }
    }

    /// When the region's totals of a key contained a live event.
    ///
    /// An event first waits for the slowest follower of its stream that had events from the same time. It then
    /// reaches other regions with the totals of its key, so it waits for the earlier writes of that key's shard.
    #[inline]
    pub fn of_event(&self, known: i64, origin: i64, key: &EntityKey) -> i64 {
        let stall = self.stalls.get(&origin).and_then(|stalls| stalls.latest_at(known));
        let counted = stall
            .filter(|stall| stall.last >= known)
            .map_or(known, |stall| stall.arrival.max(known));
        if origin == self.region {
            return counted;
        }
        let delays = [self.common_delays.get(&origin), self.find_shard_delays(origin, key)];
        let recorded = delays.into_iter().flatten().filter_map(|delays| delays.latest_at(counted));
        let expected = counted.saturating_add(self.expected_delay);
        recorded.map(|delay| delay.arrival).fold(expected, i64::max)
    }

    fn find_shard_delays(&self, origin: i64, key: &EntityKey) -> Option<&Delays> {
        if self.shard_delays.is_empty() {
            return None;
        }
        let spec = self.sharding.as_ref()?;
        let algorithm = ShardHashAlgorithm::Xxh3Multiply;
        let sharding = Sharding { shards: spec.shard_count, seed: spec.seed, algorithm };
        let shard_by = EntityKey::from_values_at(key.as_bytes(), &spec.shard_by);
        let shard =
            sharding.shard_of(ProjectId(spec.project_id), &shard_by, EntityDistribution::Sharded);
        self.shard_delays.get(&(origin, spec.first_shard + i64::from(shard.0)))
    }
}
