//! Limits hedged requests to one for every ten lookups, plus a reserve that is saved up.

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};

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
        Self {
            lookups: MAX_SAVED_HEDGES * LOOKUPS_PER_HEDGE,
        }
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
        let help = "Hedged requests to a second replica: its rows were used (won) or not (lost), \
                    or the hedge was not sent because the budget was spent (denied)";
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
