//! The disk of a real machine. It uses `pread`, `pwrite` and `fdatasync`, and `RWF_NOWAIT` to read
//! only what is in the page cache.
//!
//! io_uring with direct IO would need less CPU for a cold row. But it would bypass the page cache,
//! it needs `unsafe`, and container runtimes block it by default.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this is the only module that accesses files"
)]

use super::{Disk, DiskCapacity, DiskFile, IoBytes, SYNC_STEP_BYTES};
use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// New files are filled with zeros in chunks of this size.
const ZEROS: &[u8; SYNC_STEP_BYTES] = &[0; SYNC_STEP_BYTES];

/// A directory of the machine's file system.
#[derive(Debug)]
pub struct RealDisk {
    root: PathBuf,
    counters: Arc<IoCounters>,
}

/// The number of bytes read and written.
#[derive(Debug, Default)]
struct IoCounters {
    read: AtomicU64,
    written: AtomicU64,
}

#[derive(Debug)]
pub(super) struct RealFile {
    file: fs::File,
    counters: Arc<IoCounters>,
}

/// Opens a file anywhere on the machine for reading. Writing to it fails.
pub fn open_to_read(path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    let file = fs::File::open(path)?;
    let counters = Arc::default();
    Ok(Arc::new(RealFile { file, counters }))
}

impl RealDisk {
    /// Opens the tree below `root`, and creates the directory if it does not exist.
    pub fn open(root: impl Into<PathBuf>) -> io::Result<Self> {
        let root = root.into();
        fs::create_dir_all(&root)?;
        let counters = Arc::default();
        Ok(Self { root, counters })
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.root.join(relative)
    }

    /// Gives an empty file its size, and counts its bytes as those of this disk. The space is
    /// reserved, so that a full disk fails now and not in the middle of a write.
    pub(super) fn allocate(&self, file: fs::File, size_bytes: u64) -> io::Result<RealFile> {
        if rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, size_bytes).is_err()
        {
            fill_with_zeros(&file, size_bytes)?;
        }
        Ok(RealFile { file, counters: Arc::clone(&self.counters) })
    }

    fn new_file(&self, file: fs::File) -> Arc<dyn DiskFile> {
        let counters = Arc::clone(&self.counters);
        Arc::new(RealFile { file, counters })
    }
}

impl Disk for RealDisk {
    fn create_dir(&self, path: &str) -> io::Result<()> {
        fs::create_dir_all(self.path(path))
    }

    fn create(&self, path: &str, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path(path);
        let file = fs::OpenOptions::new().read(true).write(true).create_new(true).open(&path)?;
        if let Err(error) = fill_with_zeros(&file, size_bytes) {
            // An incomplete file would use space on a disk that is full.
            let _ = fs::remove_file(&path);
            return Err(error);
        }
        self.counters.written.fetch_add(size_bytes, Ordering::Relaxed);
        Ok(self.new_file(file))
    }

    #[cfg(target_os = "linux")]
    fn reserve(&self, path: &str, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        use rustix::fs::{FallocateFlags, fallocate};
        let full_path = self.path(path);
        let file =
            fs::OpenOptions::new().read(true).write(true).create_new(true).open(&full_path)?;
        if fallocate(&file, FallocateFlags::empty(), 0, size_bytes).is_ok()
            && file.sync_all().is_ok()
        {
            return Ok(self.new_file(file));
        }
        // Some file systems cannot reserve space. On the others, this fails with the same error.
        fs::remove_file(full_path)?;
        self.create(path, size_bytes)
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = fs::OpenOptions::new().read(true).write(true).open(self.path(path))?;
        Ok(self.new_file(file))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(self.path(path)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut names = entries
            .map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.path(path))
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        fs::File::open(self.path(path))?.sync_all()
    }

    fn capacity(&self) -> io::Result<DiskCapacity> {
        capacity_of(&self.root)
    }

    fn io_bytes(&self) -> IoBytes {
        IoBytes {
            read: self.counters.read.load(Ordering::Relaxed),
            written: self.counters.written.load(Ordering::Relaxed),
        }
    }
}

impl DiskFile for RealFile {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)?;
        let bytes = buffer.len() as u64;
        self.counters.read.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        read_without_waiting(&self.file, offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)?;
        let written = bytes.len() as u64;
        self.counters.written.fetch_add(written, Ordering::Relaxed);
        Ok(())
    }

    fn write_pieces_at(&self, mut offset: u64, pieces: &[Vec<u8>]) -> io::Result<()> {
        let mut slices: Vec<_> = pieces.iter().map(|piece| io::IoSlice::new(piece)).collect();
        let mut remaining = slices.as_mut_slice();
        while !remaining.is_empty() {
            let written = match rustix::io::pwritev(&self.file, remaining, offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => written,
                Err(rustix::io::Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            };
            io::IoSlice::advance_slices(&mut remaining, written);
            offset += written as u64;
            self.counters.written.fetch_add(written as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// Writes zeros instead of reserving blocks. Overwriting written blocks is cheaper to sync, because
/// the first write to a reserved block changes its metadata.
fn fill_with_zeros(mut file: &fs::File, size_bytes: u64) -> io::Result<()> {
    let mut remaining = size_bytes;
    while remaining > 0 {
        let length = remaining.min(ZEROS.len() as u64);
        file.write_all(&ZEROS[..usize::try_from(length).expect("at most 1 MiB")])?;
        remaining -= length;
        if remaining > 0 {
            file.sync_data()?;
        }
    }
    file.sync_all()
}

#[cfg(target_os = "linux")]
fn read_without_waiting(file: &fs::File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    use rustix::io::{ReadWriteFlags, preadv2};
    let mut filled = 0;
    while filled < buffer.len() {
        let slice = io::IoSliceMut::new(&mut buffer[filled..]);
        match preadv2(file, &mut [slice], offset + filled as u64, ReadWriteFlags::NOWAIT) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => filled += count,
            Err(rustix::io::Errno::INTR) => {}
            Err(rustix::io::Errno::AGAIN) => return Err(io::ErrorKind::WouldBlock.into()),
            // Some file systems do not support `NOWAIT`. Their reads are left to the threads that
            // may block, and begin now nevertheless.
            Err(rustix::io::Errno::OPNOTSUPP) => {
                let length = std::num::NonZeroU64::new(buffer.len() as u64);
                let _ = rustix::fs::fadvise(file, offset, length, rustix::fs::Advice::WillNeed);
                return Err(io::ErrorKind::WouldBlock.into());
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn read_without_waiting(_: &fs::File, _: u64, _: &mut [u8]) -> io::Result<()> {
    Err(io::ErrorKind::WouldBlock.into())
}

fn capacity_of(root: &Path) -> io::Result<DiskCapacity> {
    let stat = rustix::fs::statvfs(root)?;
    Ok(DiskCapacity {
        total_bytes: stat.f_blocks * stat.f_frsize,
        free_bytes: stat.f_bavail * stat.f_frsize,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk() -> (tempfile::TempDir, RealDisk) {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path()).unwrap();
        (dir, disk)
    }

    #[test]
    fn new_file_reads_as_zeros_until_it_is_written() {
        let (_dir, disk) = disk();
        let file = disk.create("a", 3 << 19).unwrap();
        let mut bytes = [1; 4];
        file.read_at((3 << 19) - 4, &mut bytes).unwrap();
        assert_eq!(bytes, [0; 4]);
        file.write_at(1, b"abc").unwrap();
        file.sync().unwrap();
        disk.open("a").unwrap().read_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"\0abc");
        assert!(file.read_at((3 << 19) - 3, &mut bytes).is_err());
    }

    #[test]
    fn file_opened_for_reading_refuses_writes() {
        let (dir, disk) = disk();
        disk.create("a", 4).unwrap();
        let file = open_to_read(&dir.path().join("a")).unwrap();
        assert!(file.write_at(0, b"b").is_err());
        let mut bytes = [1; 4];
        file.read_at(0, &mut bytes).unwrap();
        assert_eq!((bytes, file.size_bytes().unwrap()), ([0; 4], 4));
    }

    #[test]
    fn read_cached_succeeds_or_returns_would_block() {
        let (_dir, disk) = disk();
        let file = disk.create("a", 0).unwrap();
        file.write_at(0, b"abcd").unwrap();
        let mut bytes = [0; 4];
        match file.read_cached(0, &mut bytes) {
            Ok(()) => assert_eq!(&bytes, b"abcd"),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
        }
    }

    #[test]
    fn files_are_listed_in_order_renamed_and_deleted() {
        let (_dir, disk) = disk();
        disk.create_dir("x/y").unwrap();
        for name in ["x/y/b", "x/y/a", "x/y/c"] {
            disk.create(name, 0).unwrap();
        }
        disk.rename("x/y/a", "x/y/d").unwrap();
        disk.delete("x/y/b").unwrap();
        disk.sync_dir("x/y").unwrap();
        assert_eq!(disk.list("x/y").unwrap(), ["c", "d"]);
        assert_eq!(disk.list("none").unwrap(), Vec::<String>::new());
        assert!(disk.create("x/y/c", 0).is_err(), "an existing file is never overwritten");
        assert!(disk.capacity().unwrap().total_bytes > 0);
    }
}
