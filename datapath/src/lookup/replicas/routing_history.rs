//! What a gateway learns from earlier lookups: how fast each node answers, which nodes to avoid
//! after failures, and how many hedges it may send. Pure: the caller passes the time.
//!
//! A node that failed or had to be hedged is avoided for a period: it is asked only if no other
//! node can answer. The period doubles with each further failure. When a period ends, one lookup
//! tries the node again. A frozen node therefore costs only an occasional hedge, and a node that
//! recovers is soon used again.
//!
//! Gossip is not consulted, because it takes seconds to notice what a failed call reveals at once.
//!
//! Hedges are limited to one for every ten lookups, plus a reserve that is saved up.

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};
use proto::id::NodeId;
use replication::failover::LookupFailover;
use std::collections::BTreeMap;

/// The number of latencies that are stored for each node: enough for a p95, few enough to adapt to
/// a change.
const MAX_LATENCIES: usize = 64;
/// The minimum number of latencies for a p95.
const MIN_LATENCIES: usize = 8;
/// The shortest hedge delay; a shorter one would hedge responses that are about to arrive.
const MIN_HEDGE_DELAY_MICROS: u64 = 1_000;
/// The longest hedge delay; a later hedge would not improve the p99.
const MAX_HEDGE_DELAY_MICROS: u64 = 50_000;
/// The hedge delay while a node has too few latencies for a p95.
pub const DEFAULT_HEDGE_DELAY_MICROS: u64 = 10_000;
/// The first and the longest period for which a node is avoided.
const FIRST_AVOIDANCE_MICROS: u64 = 250_000;
const MAX_AVOIDANCE_MICROS: u64 = 2_000_000;

/// The state that the gateway keeps from earlier lookups.
#[derive(Default)]
pub struct RoutingHistory {
    pub health: NodeHealthTable,
    pub budget: HedgeBudget,
    pub lookup_failover: LookupFailover,
}

/// How close a node is, in ascending distance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Locality {
    /// The gateway's own process.
    Process,
    /// A node in the same zone.
    Zone,
    /// A node in another zone of the region.
    Region,
    /// A node in another region; 0 is the nearest region.
    OtherRegion(usize),
}

#[derive(Debug, Default)]
struct NodeRecord {
    /// The latest latencies in microseconds.
    latencies: Vec<u32>,
    /// The index of the oldest latency, which the next one replaces once the list is full.
    oldest: usize,
    /// The exponentially weighted mean; each new latency counts for one eighth.
    mean_micros: Option<u64>,
    avoidance: Option<AvoidancePeriod>,
}

#[derive(Debug, Clone, Copy)]
struct AvoidancePeriod {
    ends_at_micros: u64,
    duration_micros: u64,
}

/// The health of the nodes that a gateway reads from.
#[derive(Debug, Default)]
pub struct NodeHealthTable {
    nodes: BTreeMap<NodeId, NodeRecord>,
    lookups: u64,
}

impl NodeHealthTable {
    /// Records a response that took `latency_micros`, and no longer avoids the node.
    pub fn record_response(&mut self, node: NodeId, latency_micros: u64) {
        let record = self.nodes.entry(node).or_default();
        record.avoidance = None;
        record.add_latency(latency_micros);
    }

    /// Records that a node was unreachable, refused to answer, or did not answer in time a request
    /// that was sent at `started_at_micros`.
    pub fn record_failure(&mut self, node: NodeId, started_at_micros: u64, now_micros: u64) {
        let record = self.nodes.entry(node).or_default();
        let duration_micros = match record.avoidance {
            // Concurrent requests that fail together count as one failure.
            Some(period) if started_at_micros + period.duration_micros < period.ends_at_micros => {
                return;
            }
            Some(period) => (period.duration_micros * 2).min(MAX_AVOIDANCE_MICROS),
            None => FIRST_AVOIDANCE_MICROS,
        };
        record.avoidance =
            Some(AvoidancePeriod { ends_at_micros: now_micros + duration_micros, duration_micros });
    }

    /// Drops nodes that were removed from the cluster.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.nodes.retain(|node, _| is_member(*node));
    }

    /// The time to wait for a node before a request is hedged: the p95 of its latencies, within
    /// bounds.
    pub fn hedge_after_micros(&self, node: NodeId) -> u64 {
        let recent = self.nodes.get(&node).map(|record| &record.latencies);
        let Some(recent) = recent.filter(|recent| recent.len() >= MIN_LATENCIES) else {
            return DEFAULT_HEDGE_DELAY_MICROS;
        };
        let mut sorted = recent.clone();
        let p95_index = (sorted.len() * 95 / 100).min(sorted.len() - 1);
        let (_, p95, _) = sorted.select_nth_unstable(p95_index);
        u64::from(*p95).clamp(MIN_HEDGE_DELAY_MICROS, MAX_HEDGE_DELAY_MICROS)
    }

    /// Orders nodes by preference for one lookup. Equally good nodes alternate between lookups;
    /// within a lookup the order is the same for all shards, so that it asks few nodes.
    pub fn order_by_preference(
        &mut self,
        nodes: impl IntoIterator<Item = (NodeId, Locality)>,
        now_micros: u64,
    ) -> Vec<NodeId> {
        self.lookups += 1;
        let lookup = self.lookups;
        let mut ranked: Vec<_> = nodes
            .into_iter()
            .map(|(node, locality)| {
                let is_avoided = self.is_avoided(node, now_micros);
                let slowness = self.latency_class(node);
                (is_avoided, locality, slowness, shuffle_key(node, lookup), node)
            })
            .collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., node)| node).collect()
    }

    /// Whether to avoid a node now. When its period has ended, the first lookup that asks tries the
    /// node, and a new period begins for all others.
    fn is_avoided(&mut self, node: NodeId, now_micros: u64) -> bool {
        let record = self.nodes.get_mut(&node);
        let Some(period) = record.and_then(|record| record.avoidance.as_mut()) else {
            return false;
        };
        let is_over = period.ends_at_micros <= now_micros;
        if is_over {
            period.ends_at_micros = now_micros + period.duration_micros;
        }
        !is_over
    }

    /// The latency class of a node. Each class is twice as slow as the one before, starting at 1
    /// ms, so that small differences do not affect the order.
    fn latency_class(&self, node: NodeId) -> u32 {
        let mean = self.nodes.get(&node).and_then(|record| record.mean_micros);
        u64::BITS - (mean.unwrap_or_default() / 1_024).leading_zeros()
    }
}

impl NodeRecord {
    fn add_latency(&mut self, latency_micros: u64) {
        let mean = self.mean_micros.unwrap_or(latency_micros);
        self.mean_micros = Some((mean * 7 + latency_micros) / 8);
        let latency = u32::try_from(latency_micros).unwrap_or(u32::MAX);
        if self.latencies.len() < MAX_LATENCIES {
            self.latencies.push(latency);
        } else {
            self.latencies[self.oldest] = latency;
            self.oldest = (self.oldest + 1) % MAX_LATENCIES;
        }
    }
}

/// A pseudo-random sort key for a node. It is stable within one lookup.
fn shuffle_key(node: NodeId, lookup: u64) -> u64 {
    (node.0 ^ lookup.wrapping_mul(0x9e37_79b9_7f4a_7c15)).wrapping_mul(0xff51_afd7_ed55_8ccd)
}

/// The number of lookups that earn one hedge.
const LOOKUPS_PER_HEDGE: u32 = 10;
/// The maximum reserve of hedges. About this many lookups wait for a node when it freezes.
const MAX_SAVED_HEDGES: u32 = 64;

/// A token bucket for hedges, counted in lookups. Pure.
#[derive(Debug)]
pub struct HedgeBudget {
    lookups: u32,
}

impl Default for HedgeBudget {
    /// Starts with the full reserve: a gateway that just started does not know which nodes are
    /// slow, and can only hedge.
    fn default() -> Self {
        Self { lookups: MAX_SAVED_HEDGES * LOOKUPS_PER_HEDGE }
    }
}

impl HedgeBudget {
    /// Credits one lookup.
    pub fn add_lookup(&mut self) {
        self.lookups = (self.lookups + 1).min(MAX_SAVED_HEDGES * LOOKUPS_PER_HEDGE);
    }

    /// Spends one hedge, if the budget has one.
    pub fn try_take(&mut self) -> bool {
        let remaining = self.lookups.checked_sub(LOOKUPS_PER_HEDGE);
        self.lookups = remaining.unwrap_or(self.lookups);
        remaining.is_some()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabels {
    result: &'static str,
}

/// Counts hedges by their result.
#[derive(Debug, Clone, Default)]
pub struct HedgeMetrics(Family<ResultLabels, Counter>);

impl HedgeMetrics {
    /// Registers the metric in `registry`.
    pub fn register(&self, registry: &mut Registry) {
        let help = "Hedged requests, which repeat a slow read on a second replica, by result: won (its \
             rows were used), lost (they were not) or denied (not sent, because the hedging \
             budget was spent)";
        // The library appends `_total` to the names of counters.
        registry.register("atoll_lookup_hedges", help, self.0.clone());
        for result in ["won", "lost", "denied"] {
            drop(self.0.get_or_create(&ResultLabels { result }));
        }
    }

    /// Counts a hedge that was sent.
    pub fn record_hedge(&self, outcome: HedgeOutcome) {
        let result = match outcome {
            HedgeOutcome::Won => "won",
            HedgeOutcome::Lost => "lost",
        };
        self.0.get_or_create(&ResultLabels { result }).inc();
    }

    /// Counts a hedge that was not sent because the budget was spent.
    pub fn record_denied(&self) {
        let result = "denied";
        self.0.get_or_create(&ResultLabels { result }).inc();
    }
}

/// The result of a hedge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HedgeOutcome {
    /// The rows of at least one shard came from the hedge.
    Won,
    /// No rows came from the hedge.
    Lost,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000;

    fn order(health: &mut NodeHealthTable, now_micros: u64) -> Vec<u64> {
        let nodes = [
            (NodeId(1), Locality::Region),
            (NodeId(2), Locality::Zone),
            (NodeId(3), Locality::Process),
        ];
        let order = health.order_by_preference(nodes, now_micros);
        order.into_iter().map(|node| node.0).collect()
    }

    #[test]
    fn nearest_node_comes_first_unless_it_failed_recently() {
        let mut health = NodeHealthTable::default();
        assert_eq!(order(&mut health, 0), [3, 2, 1]);
        health.record_failure(NodeId(2), 0, 10 * MS);
        assert_eq!(order(&mut health, 11 * MS), [3, 1, 2]);
        health.record_response(NodeId(2), 300);
        assert_eq!(order(&mut health, 12 * MS), [3, 2, 1]);
    }

    #[test]
    fn failing_node_is_retried_by_one_lookup_per_period() {
        let mut health = NodeHealthTable::default();
        let mut tries = 0;
        let mut last_try = 0;
        for now_micros in (0..60_000 * MS).step_by(MS as usize) {
            if order(&mut health, now_micros)[1] == 2 {
                tries += 1;
                last_try = now_micros;
                health.record_failure(NodeId(2), now_micros, now_micros + 5 * MS);
            }
        }
        // The retries are at 0, 0.25, 0.75, 1.75 and 3.75 s, then every 2 s.
        assert!((30..=35).contains(&tries), "{tries}");
        assert!(last_try > 57_000 * MS);
    }

    #[test]
    fn concurrent_failures_count_once() {
        let mut health = NodeHealthTable::default();
        for _ in 0..100 {
            health.record_failure(NodeId(2), 0, 5 * MS);
        }
        let after_the_first_period = 5 * MS + FIRST_AVOIDANCE_MICROS;
        assert_eq!(order(&mut health, after_the_first_period), [3, 2, 1]);
    }

    #[test]
    fn equally_good_nodes_alternate_and_slow_nodes_come_last() {
        let mut health = NodeHealthTable::default();
        let nodes = [1, 2, 3].map(|node| (NodeId(node), Locality::Zone));
        let mut times_first: BTreeMap<NodeId, u32> = BTreeMap::new();
        for _ in 0..300 {
            *times_first.entry(health.order_by_preference(nodes, 0)[0]).or_default() += 1;
        }
        assert!(
            times_first.len() == 3 && times_first.values().all(|times| *times > 50),
            "{times_first:?}"
        );
        (0..40).for_each(|_| health.record_response(NodeId(1), 20 * MS));
        assert!((0..300).all(|_| health.order_by_preference(nodes, 0)[2] == NodeId(1)));
    }

    #[test]
    fn hedge_delay_is_the_p95_within_bounds() {
        let mut health = NodeHealthTable::default();
        let node = NodeId(1);
        assert_eq!(health.hedge_after_micros(node), DEFAULT_HEDGE_DELAY_MICROS);
        (0..94).for_each(|_| health.record_response(node, 3 * MS));
        assert_eq!(health.hedge_after_micros(node), 3 * MS);
        (0..8).for_each(|_| health.record_response(node, 9 * MS));
        assert_eq!(health.hedge_after_micros(node), 9 * MS);
        (0..64).for_each(|_| health.record_response(node, 20));
        assert_eq!(health.hedge_after_micros(node), MIN_HEDGE_DELAY_MICROS);
        (0..64).for_each(|_| health.record_response(node, 900 * MS));
        assert_eq!(health.hedge_after_micros(node), MAX_HEDGE_DELAY_MICROS);
    }

    #[test]
    fn removed_nodes_are_dropped() {
        let mut health = NodeHealthTable::default();
        health.record_failure(NodeId(2), 0, 0);
        health.retain(|node| node != NodeId(2));
        assert_eq!(order(&mut health, 1), [3, 2, 1]);
    }

    #[test]
    fn hedges_stay_within_a_tenth_of_the_lookups_plus_the_reserve() {
        let mut budget = HedgeBudget::default();
        let saved = (0..1_000).filter(|_| budget.try_take()).count();
        assert_eq!(saved, MAX_SAVED_HEDGES as usize);
        let mut hedges = 0;
        for _ in 0..10_000 {
            budget.add_lookup();
            hedges += u32::from(budget.try_take());
        }
        assert_eq!(hedges, 1_000);
        (0..100_000).for_each(|_| budget.add_lookup());
        let saved = (0..1_000).filter(|_| budget.try_take()).count();
        assert_eq!(saved, MAX_SAVED_HEDGES as usize);
    }
}
