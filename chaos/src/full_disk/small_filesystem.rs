//! A small in-memory file system for the data of each node, and a file that fills it.

use crate::namespace;
use anyhow::{Context as _, Result, anyhow, ensure};
use rustix::{
    fs::{FallocateFlags, fallocate, statvfs},
    io::Errno,
};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};
use tempfile::TempDir;
use test_harness::{node::NodeProcess, small_file_system::SmallFileSystem};

/// The requirements of the scenario, for error messages.
pub const REQUIREMENTS: &str = "full-disk mounts small file systems in its own namespace: run as root, and install \
                         `unshare` and `mount` (util-linux)";
const MIB: u64 = 1 << 20;
/// The space for everything except rows. The Raft logs alone reserve 64 MiB.
const BASE_BYTES: u64 = 256 * MIB;
/// The space for each loaded row, including the space that compaction needs.
const ROW_BYTES: u64 = 512;
/// How often the file grows by the space that the node has freed.
const REFILL_INTERVAL: Duration = Duration::from_millis(20);

/// Restarts this program in its own namespace, unless it already runs there. No other process sees
/// the mounts in this namespace, and they disappear with its last process.
pub fn enter_mount_namespace() -> Result<()> {
    namespace::enter_new_namespaces(&["--mount"], REQUIREMENTS)
}

/// Returns an error if this process may not mount file systems in its own namespace.
pub fn check_requirements() -> Result<()> {
    namespace::run_program("unshare", &["--mount", "--", "true"], REQUIREMENTS)
}

/// The mounted file systems. They are unmounted when this value is dropped. If files are still
/// open, they disappear with the namespace.
#[derive(Debug)]
pub struct SmallFileSystems {
    disks: Vec<SmallFileSystem>,
    _folder: TempDir,
}

impl SmallFileSystems {
    /// Mounts a file system for each node. Each one has space for `row_count` loaded rows.
    pub fn mount(node_count: usize, row_count: u64) -> Result<Self> {
        ensure!(
            namespace::is_in_own_namespace(),
            "this process does not run in its own namespace; call `enter` first"
        );
        let folder = tempfile::Builder::new().prefix("atoll-chaos-").tempdir()?;
        let mount = |index| {
            let path = folder.path().join(format!("disk-{index}"));
            SmallFileSystem::mount(path, BASE_BYTES + row_count * ROW_BYTES)
        };
        Ok(Self { disks: (0..node_count).map(mount).collect::<Result<_>>()?, _folder: folder })
    }

    /// Lets a node store its data on the file system with this index.
    pub fn place_node(&self, index: usize, node: &mut NodeProcess) {
        node.data_dir = self.disks[index].path().join("data");
        // The store reserves disk space in units of segments, so a small disk needs small segments.
        node.configure("store.segment_bytes = '4MiB'");
    }

    /// Fills a file system completely. Later it also fills the space that the node frees.
    pub fn fill(&self, index: usize) -> Result<DiskFiller> {
        DiskFiller::start(self.disks[index].path())
    }
}

/// A file that fills a file system until it is released.
#[derive(Debug)]
pub struct DiskFiller {
    path: PathBuf,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl DiskFiller {
    fn start(mount_point: &Path) -> Result<Self> {
        let path = mount_point.join("ballast");
        let file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
        let mut reserved_bytes = reserve_more(mount_point, &file, 0)?;
        let stop = Arc::<AtomicBool>::default();
        let mount_point = mount_point.to_owned();
        let should_stop = Arc::clone(&stop);
        // A store that is nearly full compacts its log, which frees space.
        let handle = thread::spawn(move || {
            while !should_stop.load(Ordering::Relaxed) {
                reserved_bytes = reserve_more(&mount_point, &file, reserved_bytes)?;
                thread::sleep(REFILL_INTERVAL);
            }
            Ok(())
        });
        Ok(Self { path, stop, thread: Some(handle) })
    }

    /// Stops filling the file system and deletes the file.
    pub fn delete_file(mut self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(handle) = self.thread.take() {
            let result = handle.join();
            result.map_err(|_| anyhow!("the thread that fills the disk panicked"))??;
        }
        fs::remove_file(&self.path).with_context(|| format!("remove {}", self.path.display()))
    }
}

impl Drop for DiskFiller {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Extends the file until no space is free. Returns its new size.
fn reserve_more(mount_point: &Path, file: &File, reserved_bytes: u64) -> Result<u64> {
    let additional_bytes = free_bytes(mount_point)?;
    if additional_bytes == 0 {
        return Ok(reserved_bytes);
    }
    match fallocate(file, FallocateFlags::empty(), reserved_bytes, additional_bytes) {
        Ok(()) => Ok(reserved_bytes + additional_bytes),
        // The node has used the space since it was measured.
        Err(Errno::NOSPC) => Ok(reserved_bytes),
        Err(error) => Err(error).with_context(|| {
            format!("reserve {additional_bytes} bytes of {}", mount_point.display())
        }),
    }
}

fn free_bytes(mount_point: &Path) -> Result<u64> {
    let stat = statvfs(mount_point)
        .with_context(|| format!("get the free space of {}", mount_point.display()))?;
    Ok(stat.f_bavail * stat.f_frsize)
}
