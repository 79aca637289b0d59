//! Compares regions while streams are active, and merges lost rows back.

use super::region::{DeletionModelRegion, KEYS};
use proto::{
    hlc::Hlc, id::RegionId, injected_bug::BugInjection, row::Row, tombstone::TombstoneWatermarks,
};
use replication::link::{RowComparer, RowDifference, RowDigest, can_repair};

/// The versions of a row in two regions, to be merged into a region that may lack some of its
/// cells.
pub struct RowRepair {
    pub to: RegionId,
    key: u8,
    row_pairs: Vec<(Row, Row)>,
    through: Hlc,
}

fn scan_watermarks(region: &DeletionModelRegion) -> TombstoneWatermarks {
    let closed = |region_id: &RegionId| region.closed.get(region_id).copied().unwrap_or_default();
    TombstoneWatermarks {
        complete: region.known_region_ids.iter().map(closed).min().unwrap_or_default(),
        collected: region.disk.watermarks.collected,
    }
}

/// Digests of a row in both regions. They only say whether the cells are equal, because the cells
/// are compared here.
fn digests(regions: [&DeletionModelRegion; 2], key: u8) -> [RowDigest; 2] {
    let rows = regions.map(|region| region.disk.rows.get(&key));
    let is_same = rows[0].map(|row| &row.cells) == rows[1].map(|row| &row.cells);
    let digest = |(index, row): (u64, Option<&Row>)| RowDigest {
        digest: match row.is_some_and(Row::has_cells) {
            true if is_same => 1,
            true => 2 + index,
            false => 0,
        },
        newest: row.map_or_default(Row::newest_write_time),
    };
    [digest((0, rows[0])), digest((1, rows[1]))]
}

/// Returns the repairs of all rows for which two regions have a lasting difference.
pub fn compare(
    regions: [(RegionId, &DeletionModelRegion); 2],
    bug: BugInjection,
) -> Vec<RowRepair> {
    // A region that is removing rows after a copy cannot be compared.
    if regions.iter().any(|(_, region)| region.sweeping_copy_from.is_some()) {
        return Vec::new();
    }
    let comparer =
        RowComparer::from_watermarks(regions.map(|(_, region)| scan_watermarks(region)), bug);
    let differ = |key: &u8| {
        let digests = digests(regions.map(|(_, region)| region), *key);
        comparer.compare_row(&digests) == RowDifference::Different
    };
    let different_keys: Vec<u8> = (0..KEYS).filter(differ).collect();
    let repair = |to: RegionId, key: u8| {
        let rows = regions.map(|(_, region)| {
            let row_or_default = |rows: &std::collections::BTreeMap<u8, Row>| {
                rows.get(&key).cloned().unwrap_or_default()
            };
            (row_or_default(&region.disk.rows), row_or_default(&region.disk.uncollected))
        });
        RowRepair { to, key, row_pairs: rows.into(), through: comparer.through() }
    };
    let repairs_of = |key: u8| regions.map(|(id, _)| repair(id, key));
    different_keys.into_iter().flat_map(repairs_of).collect()
}

impl RowRepair {
    /// Merges the rows, unless the region has collected tombstones that the rows may lack. Returns
    /// whether it merged them.
    pub fn merge(self, region: &mut DeletionModelRegion) -> bool {
        let can_merge = region.sweeping_copy_from.is_none()
            && can_repair(self.through, region.disk.watermarks.collected);
        if can_merge {
            for (row, uncollected) in self.row_pairs {
                region.merge(self.key, row, uncollected);
            }
        }
        can_merge
    }
}
