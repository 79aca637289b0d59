//! Reads the files of a store for `atoll inspect`: files of a stopped node, or copies of them.
//!
//! It uses the same decoders as the node. It writes and locks nothing, and needs no cluster.
//! Damaged parts are reported and skipped. The names of projects, views and features are in the
//! registry, not in these files, so rows have only their keys and the numbers of their views.

mod report;
mod rows;

pub mod segment;

pub use report::{InspectedItem, InspectionCounts, InspectionReport, ItemFilter};

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};
use store::{
    disk::open_to_read,
    segment::{SegmentFileReader, SegmentHeader, SegmentId},
};

/// Where the log ends in each of its segment files. The header of a segment has this for the
/// segment before it, so the end of a file is known only if the next file is given too.
#[derive(Debug, Default)]
pub struct LogEnds(BTreeMap<(PathBuf, SegmentId), u64>);

impl LogEnds {
    /// Reads the headers of these files. Segments in the same folder belong to one log.
    pub fn read(paths: &[PathBuf]) -> Self {
        let ends = paths
            .iter()
            .filter_map(|path| Some((folder(path), header(path)?)))
            .filter(|(_, header)| header.previous != SegmentId(0));
        Self(
            ends.map(|(folder, header)| ((folder, header.previous), header.previous_end)).collect(),
        )
    }

    fn for_file(&self, path: &Path) -> Option<u64> {
        let header = header(path)?;
        self.0.get(&(folder(path), header.id)).copied()
    }
}

fn folder(path: &Path) -> PathBuf {
    path.parent().map_or_default(Path::to_owned)
}

/// Reads the header of a segment file. Errors are ignored, because they are reported when the file
/// itself is read.
fn header(path: &Path) -> Option<SegmentHeader> {
    let file = open_to_read(path).ok()?;
    SegmentFileReader::open(&path.to_string_lossy(), file).ok()??.header
}
