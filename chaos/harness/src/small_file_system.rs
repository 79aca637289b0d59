//! A small file system in memory, for tests of full disks. Only root may mount one.

use anyhow::{Context as _, Result, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// A mounted file system. It is unmounted when it is dropped.
#[derive(Debug)]
pub struct SmallFileSystem(PathBuf);

impl SmallFileSystem {
    /// Creates the folder `path`, and mounts a file system of this size there.
    pub fn mount(path: PathBuf, bytes: u64) -> Result<Self> {
        fs::create_dir(&path).with_context(|| format!("create {}", path.display()))?;
        let output = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "none"])
            .arg(&path)
            .output()
            .context("start mount; install util-linux")?;
        let reason = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}; run as root", reason.trim());
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for SmallFileSystem {
    fn drop(&mut self) {
        // This fails if a process still uses its files.
        let _ = Command::new("umount").arg(&self.0).status();
    }
}
