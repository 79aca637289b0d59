//! One region: its rows with and without tombstone collection, and its position in each stream.

use super::simulation::MAX_LATENESS;
use crate::rng::Rng;
use proto::{
    hlc::Hlc,
    id::{RegionId, RowSetId, SchemaVersion},
    merge::merge,
    row::Row,
    schema::{Column, Combine, RowSchema},
    tombstone::TombstoneWatermarks,
};
use replication::link::{RegionCopy, TombstoneCollector};
use std::{collections::BTreeMap, sync::LazyLock};

pub const KEYS: u8 = 4;

static SCHEMA: LazyLock<RowSchema> = LazyLock::new(|| {
    let latest = Column::new("int64".parse().expect("it is a type"));
    let sum = Column { combine: Combine::Sum, ..latest };
    RowSchema::new(RowSetId(1), SchemaVersion(1), vec![latest, latest, sum])
});

/// The durable state of a region.
#[derive(Clone, Default)]
pub struct DurableRows {
    pub rows: BTreeMap<u8, Row>,
    /// The result of the same merges without tombstone collection.
    pub uncollected: BTreeMap<u8, Row>,
    /// The number of applied entries of each region's stream.
    pub applied: BTreeMap<RegionId, usize>,
    pub watermarks: TombstoneWatermarks,
}

/// A copy from another region that is in progress.
pub struct CopyInProgress {
    pub region_id: RegionId,
    /// The region whose stream needs the copy.
    pub origin: RegionId,
    pub copy: RegionCopy,
    /// The source's position in each stream before its first row was read.
    pub source_positions: BTreeMap<RegionId, usize>,
    pub next_key: u8,
}

#[derive(Default)]
pub struct DeletionModelRegion {
    pub disk: DurableRows,
    /// An older state of the disk, and the length of the region's own stream at that time.
    pub saved: Option<(DurableRows, usize)>,
    pub closed: BTreeMap<RegionId, Hlc>,
    pub clock: Hlc,
    pub tombstone_collector: TombstoneCollector,
    pub copy: Option<CopyInProgress>,
    /// The source of a copy that removes missing rows and has not completed yet. Until then,
    /// entries of other streams must not be applied.
    pub sweeping_copy_from: Option<RegionId>,
    /// Whether the primary has changed during that copy. The new one knows nothing of it.
    pub is_sweep_forgotten: bool,
    /// The regions that this region knows.
    pub known_region_ids: Vec<RegionId>,
}

impl DeletionModelRegion {
    pub fn applied_count(&self, origin: RegionId) -> usize {
        self.disk.applied.get(&origin).copied().unwrap_or_default()
    }

    /// The source of the copy for which the primary pauses all streams.
    pub fn known_sweep_source(&self) -> Option<RegionId> {
        if self.is_sweep_forgotten { None } else { self.sweeping_copy_from }
    }

    pub fn apply(&mut self, key: u8, row: &Row) {
        self.merge(key, row.clone(), row.clone());
    }

    /// Merges a row into both sets of rows. `uncollected` is the row without tombstone collection.
    pub fn merge(&mut self, key: u8, row: Row, uncollected: Row) {
        for (rows, row) in [(&mut self.disk.rows, row), (&mut self.disk.uncollected, uncollected)] {
            let old = rows.remove(&key).unwrap_or_default();
            let merged = merge(old, row, &SCHEMA);
            if !merged.is_empty() {
                rows.insert(key, merged);
            }
        }
    }

    /// Collects some of the collectable tombstones. Returns their number.
    pub fn collect_tombstones(&mut self, rng: &mut Rng) -> u64 {
        let hlc = self.disk.watermarks.collected;
        let mut collected = 0;
        self.disk.rows.retain(|_, row| {
            if rng.chance_per_mille(300) {
                return true;
            }
            let before = row.deletion;
            row.collect_deletion(hlc, Some(MAX_LATENESS));
            let is_collectable = |row: &Row| {
                let deletion = row.deletion;
                deletion.is_some_and(|deletion| deletion.is_collectable(hlc, Some(MAX_LATENESS)))
            };
            let is_retained = row.has_cells() || !is_collectable(row);
            collected += u64::from(!is_retained || before != row.deletion);
            is_retained
        });
        collected
    }

    /// Checks that reads return the same values as without tombstone collection.
    pub fn check(&self) -> Result<(), String> {
        let visible_cells = |rows: &BTreeMap<u8, Row>| -> BTreeMap<u8, _> {
            rows.iter()
                .filter(|(_, row)| row.has_cells())
                .map(|(key, row)| (*key, row.cells.clone()))
                .collect()
        };
        let rows = visible_cells(&self.disk.rows);
        let cells = visible_cells(&self.disk.uncollected);
        if rows == cells {
            return Ok(());
        }
        Err(format!("wrong rows: the region returns {rows:?} instead of {cells:?}"))
    }
}
