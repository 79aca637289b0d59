//! What a seed decides: the cluster's setup, its one large fault, and all random choices.

use crate::events::RegionId;

/// A linear congruential generator with the constants of Knuth's MMIX.
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    pub fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = self.0.wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Picks one of the last `count` items.
    pub fn pick_recent<T: Copy>(&mut self, items: &[T], count: usize) -> T {
        self.pick(&items[items.len().saturating_sub(count)..])
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum History {
    Complete,
    /// Some totals from before the upgrade contain events that no table has.
    LacksOldTotals,
    OneRegionWithoutStore,
    NoStores,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    LostRegion(RegionId),
    /// The region loses all shards, but keeps its table.
    DataLoss(RegionId),
    /// All regions lose the stream's shards, but keep their tables and a backup of their totals.
    Restore,
    /// The region stops counting events, but goes on replicating.
    Evacuation(RegionId),
}

#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    pub history: History,
    /// Differing copies start builds, which would hide errors in the live totals of other runs.
    pub has_differing_copies: bool,
    pub has_sources: bool,
    pub fault: Option<Fault>,
    pub fault_step: usize,
    pub join_step: Option<usize>,
}

impl Scenario {
    pub const STEPS: usize = 500;

    pub fn new(random: &mut Random) -> Self {
        let history = random.pick(&[
            History::Complete,
            History::Complete,
            History::Complete,
            History::LacksOldTotals,
            History::OneRegionWithoutStore,
            History::NoStores,
        ]);
        let has_all_stores = matches!(history, History::Complete | History::LacksOldTotals);
        let has_sources = !random.one_in(3);
        let fault = match random.below(6) {
            0 => Some(Fault::LostRegion(random.below(3))),
            1 => Some(Fault::DataLoss(random.below(3))),
            2 if has_all_stores => Some(Fault::Restore),
            // A source would have to move, which starts a build.
            3 | 4 if !has_sources => Some(Fault::Evacuation(random.below(3))),
            _ => None,
        };
        let has_differing_copies = random.one_in(2);
        let fault_step = Self::STEPS / 4 + random.below(Self::STEPS / 2);
        let join_step = if random.one_in(2) { Some(random.below(Self::STEPS)) } else { None };
        Self { history, has_differing_copies, has_sources, fault, fault_step, join_step }
    }

    pub fn has_store(&self, region: RegionId) -> bool {
        match self.history {
            History::Complete | History::LacksOldTotals => true,
            History::OneRegionWithoutStore => region != 2,
            History::NoStores => false,
        }
    }

    /// Whether a build can replace the served generation before its window has passed.
    pub fn can_rebuild(&self) -> bool {
        self.history == History::Complete
    }
}
