//! Divides a table that several regions of the old cluster shared among their copies.
//!
//! Each copy reads the table at another time. In between, the old cluster can merge the files of a
//! removed region into those of any other. So only the rows' origins put each row in exactly one copy.

use crate::{
    data_file::FileName,
    delta::{AddFile, Snapshot},
    maintenance::files::archived_at,
};
use arrow_array::{ArrayRef, cast::AsArray as _, types::Int32Type};
use arrow_buffer::BooleanBuffer;
use proto::id::RegionId;
use registry::earlier_history::EarlierHistory;
use std::collections::BTreeSet;

/// The rows of an old table that belong to the copy of one old region.
pub(super) struct Share {
    region: RegionId,
    /// The regions whose copies read this table.
    sharers: BTreeSet<RegionId>,
    /// True for one of these copies, which also gets the rows of all origins that are not among them.
    pub has_other_origins: bool,
}

impl Share {
    /// `is_copied` says whether an old region has a copy of this table, in whichever folder.
    pub fn new(
        earlier: &EarlierHistory,
        region: RegionId,
        is_copied: impl Fn(RegionId) -> bool,
    ) -> Self {
        let ids = earlier.regions.keys().copied();
        let sharers: BTreeSet<_> =
            ids.filter(|id| is_copied(*id) && are_read_together(earlier, region, *id)).collect();
        let first = sharers.iter().min_by_key(|id| earlier.regions[*id].was_removed);
        let has_other_origins = first == Some(&region);
        Self { region, sharers, has_other_origins }
    }

    pub fn find_rows(&self, origins: &ArrayRef) -> BooleanBuffer {
        let origins = origins.as_primitive::<Int32Type>().values();
        origins.iter().map(|id| self.contains(RegionId(*id as u16))).collect()
    }

    fn contains(&self, origin: RegionId) -> bool {
        origin == self.region || self.has_other_origins && !self.sharers.contains(&origin)
    }
}

/// Lists the files that may have rows for a region's copy, oldest first.
pub(super) fn list_files(
    earlier: &EarlierHistory,
    region: RegionId,
    table: &Snapshot,
) -> Vec<AddFile> {
    let may_have_rows = |writer: RegionId| {
        let has_joined_later = !earlier.regions.contains_key(&writer);
        are_read_together(earlier, region, writer) || has_joined_later && earlier.divides_by_origin
    };
    let files = table.files.values().filter(|file| writer_of(file).is_some_and(may_have_rows));
    let mut files: Vec<_> = files.cloned().collect();
    files.sort_by_key(archived_at);
    files
}

pub(super) fn writer_of(file: &AddFile) -> Option<RegionId> {
    Some(FileName::parse(&file.path)?.region)
}

/// Two servers can have a bucket of the same name, so the endpoints must be equal too.
fn are_read_together(earlier: &EarlierHistory, region: RegionId, other: RegionId) -> bool {
    let place_of = |id: RegionId| {
        let folder = earlier.regions.get(&id)?.folder.as_ref()?;
        Some((folder.full_url(), folder.endpoint.clone()))
    };
    region == other || earlier.divides_by_origin && place_of(region) == place_of(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{file_of_region, table_with};
    use arrow_array::Int32Array;
    use serde_json::json;
    use std::sync::Arc;

    /// The regions 1 to 3 share a folder, and region 4 has a bucket of the same name on another server.
    /// The regions 1 and 4 were removed before the backup.
    fn earlier(divides_by_origin: bool) -> EarlierHistory {
        let describe = |id: u16| {
            let endpoint = (id == 4).then_some("http://other");
            let folder = json!({ "url": "s3://a/b", "endpoint": endpoint, "region": id, "region_name": "eu" });
            let was_removed = [1, 4].contains(&id);
            let region = json!({
                "successor": id, "folder": folder, "was_removed": was_removed,
                "stuck_tables": {}, "was_copying": false,
            });
            (RegionId(id), serde_json::from_value(region).unwrap())
        };
        let regions = (1..=4).map(describe).collect();
        EarlierHistory { regions, divides_by_origin, ..EarlierHistory::default() }
    }

    /// Returns the origins of the rows in a region's copy. The shared table has one row of each
    /// origin from 1 to 4, in files with these writers. The time of a file is the origin of its row.
    fn copy(earlier: &EarlierHistory, region: u16, writers: [u16; 4]) -> Vec<u64> {
        let files = writers.into_iter().zip(1..).map(|(id, origin)| file_of_region(id, origin));
        let share = Share::new(earlier, RegionId(region), |_| true);
        let is_copied = |origin: &u64| {
            let origins: ArrayRef = Arc::new(Int32Array::from(vec![*origin as i32]));
            share.find_rows(&origins).value(0)
        };
        let files = list_files(earlier, RegionId(region), &table_with(files));
        files.iter().map(archived_at).filter(is_copied).collect()
    }

    #[test]
    fn each_row_is_in_the_same_copy_whichever_region_has_rewritten_its_file() {
        let earlier = earlier(true);
        // Region 5 has joined after the backup.
        for writers in [[1, 2, 3, 1], [2, 2, 3, 3], [3, 3, 3, 3], [5, 5, 3, 5]] {
            let copies = [1, 2, 3].map(|region| copy(&earlier, region, writers));
            assert_eq!(copies, [vec![1], vec![2, 4], vec![3]], "{writers:?}");
        }
    }

    #[test]
    fn region_with_its_own_table_keeps_the_rows_of_all_origins() {
        assert_eq!(copy(&earlier(true), 4, [4; 4]), [1, 2, 3, 4]);
    }

    #[test]
    fn rows_of_a_region_without_a_copy_go_to_another_one() {
        let share = Share::new(&earlier(true), RegionId(3), |id| id != RegionId(2));
        assert_eq!([1, 2, 3].map(|id| share.contains(RegionId(id))), [false, true, true]);
    }

    #[test]
    fn restore_from_before_the_upgrade_goes_on_by_the_names_of_the_files() {
        let copies = [1, 2, 3].map(|region| copy(&earlier(false), region, [3, 2, 3, 1]));
        assert_eq!(copies, [vec![4], vec![2], vec![1, 3]]);
    }
}
