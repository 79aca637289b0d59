//! The steps for a view that stores rows.
//!
//! For each example and feature, the change with the largest version wins among those that the example can see.
//! `docs/internals/history.md` says why an as-of join cannot do that.

mod change;
mod select;
mod sweep;

use crate::{
    error::Result,
    spec::RowsSpec,
    table::{Table, fill_key},
    view::{Common, check_column_count},
};
use columns::ColumnReader;
use proto::{key::EntityKey, name::EVENT_TIME, schema::Combine, types::FeatureType};
use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
};
pub(crate) use sweep::RowSweep;

/// The kind of a change that sets features: its version | its region | its cells.
const WRITE: u8 = 1;
/// The kinds that tell the coverage of a row at its event time: its known time | its region | a byte for each feature.
const WRITTEN: u8 = 2;
const BACKFILLED: u8 = 3;
/// The kind that precedes all others, with an event time in the folded history whose backfills were taken back.
const CORRECTED: u8 = 4;

/// The event time and the write time through which each key is erased.
type Erasures = HashMap<EntityKey, (i64, i64)>;

#[derive(Debug)]
pub(crate) struct RowHistory {
    pub spec: RowsSpec,
    types: Vec<FeatureType>,
    /// A *slot* has one winner. A feature has one slot, or one for each region if it combines their values.
    slots: Vec<Range<usize>>,
    /// Indexes into the spec's lists.
    epochs_by_generation: BTreeMap<i64, Vec<usize>>,
    baselines_by_shard: BTreeMap<(i64, i64), Vec<usize>>,
    generation_starts: BTreeMap<i64, i64>,
    erased_keys: Erasures,
    erased_owners: Erasures,
}

impl RowHistory {
    pub fn new(common: &Common, spec: RowsSpec, erasures: Option<Table<'_>>) -> Result<Self> {
        check_column_count(common, spec.features.len())?;
        let mut slot_count = 0;
        let slots = spec.features.iter().map(|feature| {
            let start = slot_count;
            slot_count += if feature.combine == Combine::Latest { 1 } else { spec.regions.len() };
            start..slot_count
        });
        let mut history = Self {
            types: common.columns.iter().map(|column| column.stored_type).collect(),
            slots: slots.collect(),
            epochs_by_generation: group(spec.epochs.iter().map(|epoch| epoch.generation)),
            baselines_by_shard: group(
                spec.baselines.iter().map(|baseline| (baseline.origin, baseline.shard)),
            ),
            // After an undo, a generation is listed again, and its first switch counts.
            generation_starts: spec.switches.iter().rev().map(|(at, id)| (*id, *at)).collect(),
            erased_keys: Erasures::new(),
            erased_owners: Erasures::new(),
            spec,
        };
        if let Some(erasures) = erasures {
            history.add_erasures(common, erasures)?;
        }
        Ok(history)
    }

    /// The erasure of an owner, such as the user of a user-item pair, has no values for the other join keys.
    fn add_erasures(&mut self, common: &Common, erasures: Table<'_>) -> Result {
        let columns = read_keys(common, erasures)?;
        let write_times = erasures.numbers("_write_time")?;
        let owner_keys = &self.spec.owner_keys;
        let mut key = EntityKey::new();
        for (row, time) in erasures.times(EVENT_TIME)?.iter().enumerate() {
            let value = |index: usize| (common.keys[index].ty, columns[index].value(row));
            let owner = owner_keys.iter().map(|index| value(usize::from(*index)));
            let erased = if fill_key(&mut key, (0..columns.len()).map(value)) {
                &mut self.erased_keys
            } else if !owner_keys.is_empty() && fill_key(&mut key, owner) {
                &mut self.erased_owners
            } else {
                continue;
            };
            let through = erased.entry(key.clone()).or_default();
            *through = (*time, write_times.get(row).unwrap_or(0)).max(*through);
        }
        Ok(())
    }

    #[inline]
    fn is_erased(&self, key: &EntityKey, event_time: i64, write_time: i64) -> bool {
        let covers = |through: &(i64, i64)| (event_time, write_time) <= *through;
        let owner = || EntityKey::from_values_at(key.as_bytes(), &self.spec.owner_keys);
        self.erased_keys.get(key).is_some_and(covers)
            || !self.erased_owners.is_empty()
                && self.erased_owners.get(&owner()).is_some_and(covers)
    }

    /// The slot that a value of a feature goes to. `region` is an index into the spec's regions.
    #[inline]
    fn find_slot(&self, feature: usize, region: usize) -> Option<usize> {
        let slots = &self.slots[feature];
        if self.spec.features[feature].combine == Combine::Latest {
            return Some(slots.start);
        }
        slots.clone().nth(region)
    }
}

fn read_keys(common: &Common, table: Table<'_>) -> Result<Vec<ColumnReader>> {
    common.keys.iter().map(|key| table.scalars(&key.column, key.ty)).collect()
}

fn group<K: Ord>(keys: impl Iterator<Item = K>) -> BTreeMap<K, Vec<usize>> {
    let mut groups = BTreeMap::<K, Vec<usize>>::new();
    for (index, key) in keys.enumerate() {
        groups.entry(key).or_default().push(index);
    }
    groups
}
