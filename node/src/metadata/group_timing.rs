//! Chooses the Raft timeouts of the global group, which depend on whether the cluster has several
//! regions. A member needs them at its start, before it can read the group's state, so a marker
//! file stores the choice.

use raft::group::RaftTiming;
use std::io;
use store::disk::Disk;

/// The folder of the marker file.
const DIRECTORY: &str = "raft";
/// The marker file. It exists if the cluster has several regions.
const MARKER_FILE: &str = "between-regions";

/// Returns the timing for a cluster with this number of regions, or the stored timing if the number
/// is not known yet. A cluster that once had several regions retains the longer timeouts.
pub(super) fn load_or_choose(disk: &dyn Disk, regions: Option<usize>) -> io::Result<RaftTiming> {
    let has_marker = disk.list(DIRECTORY)?.iter().any(|name| name == MARKER_FILE);
    if has_marker {
        return Ok(RaftTiming::between_regions());
    }
    if regions.is_none_or(|regions| regions < 2) {
        return Ok(RaftTiming::within_a_region());
    }
    disk.create_dir(DIRECTORY)?;
    disk.create(&format!("{DIRECTORY}/{MARKER_FILE}"), 0)?
        .sync()?;
    disk.sync_dir(DIRECTORY)?;
    Ok(RaftTiming::between_regions())
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::disk::RealDisk;

    #[test]
    fn cluster_of_several_regions_retains_longer_timeouts() {
        let dir = tempfile::tempdir().unwrap();
        let check = |regions, expected| {
            // Reopens the disk, as another process run would.
            let disk = RealDisk::open(dir.path()).unwrap();
            assert_eq!(load_or_choose(&disk, regions).unwrap(), expected);
        };
        check(None, RaftTiming::within_a_region());
        check(Some(1), RaftTiming::within_a_region());
        check(Some(3), RaftTiming::between_regions());
        check(None, RaftTiming::between_regions());
        check(Some(1), RaftTiming::between_regions());
    }
}
