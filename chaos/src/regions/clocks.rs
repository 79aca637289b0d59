//! The wall clocks of the nodes. They can be changed while the nodes run.

use crate::cluster::NodeHost;
use anyhow::{Context as _, Result};
use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};
use test_harness::preload;

/// A preloaded library that shifts the wall clock, with a file for each node that contains the
/// offset.
#[derive(Debug)]
pub struct NodeClocks {
    library: PathBuf,
    folder: PathBuf,
}

impl NodeClocks {
    /// Builds the library.
    pub fn build(folder: &Path) -> Result<Self> {
        Ok(Self {
            library: preload::build_library("clock_offset", test_harness::CLOCK_LIBRARY, folder)?,
            folder: folder.to_owned(),
        })
    }

    fn offset_file(&self, node: &str) -> PathBuf {
        self.folder.join(format!("{node}.offset"))
    }

    /// Returns `host` with the clock of a node. Its offset is 0.
    pub fn add_to(&self, host: NodeHost, node: &str) -> Result<NodeHost> {
        self.set_offset(node, 0)?;
        Ok(host.with_clock_offset(self.library.clone(), self.offset_file(node)))
    }

    /// Sets the clock of a node this number of seconds ahead of the machine's clock.
    pub fn set_offset(&self, node: &str, ahead_seconds: i64) -> Result<()> {
        let path = self.offset_file(node);
        // The node has mapped this file into memory, so it must be overwritten in place.
        let file = File::options().create(true).truncate(false).write(true).open(&path);
        let file = file.with_context(|| format!("open {}", path.display()))?;
        file.write_all_at(&ahead_seconds.to_ne_bytes(), 0)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// Returns the seconds since 1970 that `date` prints with the preloaded library.
    fn read_clock(clocks: &NodeClocks, node: &str) -> i64 {
        let mut date = Command::new("date");
        date.arg("+%s").env("LD_PRELOAD", &clocks.library);
        date.env("CHAOS_CLOCK_OFFSET", clocks.offset_file(node));
        let output = String::from_utf8(date.output().unwrap().stdout).unwrap();
        output.trim().parse().unwrap()
    }

    #[test]
    fn clock_of_a_node_has_the_offset_that_was_set() {
        const YEAR: i64 = 365 * 86_400;
        let folder = tempfile::tempdir().unwrap();
        let clocks = NodeClocks::build(folder.path()).unwrap();
        for node in ["a", "b"] {
            clocks.set_offset(node, 0).unwrap();
        }
        let start_seconds = read_clock(&clocks, "a");
        // Reading the clock takes seconds at most, so one hour of tolerance is enough.
        let check_offset = |node: &str, offset_seconds: i64| {
            let error = read_clock(&clocks, node) - start_seconds - offset_seconds;
            assert!((0..3_600).contains(&error), "{node}: {error}");
        };
        clocks.set_offset("a", YEAR).unwrap();
        check_offset("a", YEAR);
        check_offset("b", 0);
        clocks.set_offset("a", 0).unwrap();
        check_offset("a", 0);
    }
}
