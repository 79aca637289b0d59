//! The disk as the store sees it: the files of one directory tree, read and written at offsets.
//!
//! Nodes use a [`RealDisk`], and gateways a [`TemporaryDisk`] for their read replicas. Tests and the
//! simulator use a [`FaultDisk`], which keeps files in memory and injects the failures of real disks:
//! lost writes, torn writes and errors. Errors are plain `io::Error`s; the callers interpret them.
//!
//! Paths are relative to the root of the tree, with `/` between names. A write is durable after the
//! file's [`DiskFile::sync`]; a name (created, renamed, deleted) is durable after its directory's
//! [`Disk::sync_dir`].

mod fault;
mod memory;
mod real;
mod temporary;

pub use fault::{DiskFault, FaultDisk};
pub use real::{RealDisk, open_to_read};
pub use temporary::TemporaryDisk;

use std::{io, sync::Arc};

/// A large file is synced whenever it has grown by this many bytes. A device that gets 64 MiB at once lets reads wait
/// until it has written them.
pub(crate) const SYNC_STEP_BYTES: usize = 1 << 20;

/// The space of the file system that contains the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskCapacity {
    pub total_bytes: u64,
    /// The bytes that an unprivileged process can still use.
    pub free_bytes: u64,
}

/// The bytes that were read from and written to files. Reads from the page cache are not counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct IoBytes {
    pub read: u64,
    /// Bytes written, including the zeros of new files.
    pub written: u64,
}

/// A directory tree of files.
pub trait Disk: Send + Sync {
    /// Creates a directory and its parents. It succeeds if the directory exists.
    fn create_dir(&self, path: &str) -> io::Result<()>;
    /// Creates a file of `size_bytes` zeros. The zeros are written, not only reserved.
    fn create(&self, path: &str, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>>;
    /// Like [`Self::create`], but the space need only be reserved. That saves writing it twice, and makes each later
    /// sync dearer, because the first write to a reserved block changes the file's metadata.
    fn reserve(&self, path: &str, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.create(path, size_bytes)
    }
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// The names in a directory, sorted; empty if the directory does not exist.
    fn list(&self, path: &str) -> io::Result<Vec<String>>;
    /// Renames a file. An existing file with the new name is replaced.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Deletes a file. Handles that are open can still read it.
    fn delete(&self, path: &str) -> io::Result<()>;
    /// Makes created, renamed and deleted names in a directory durable.
    fn sync_dir(&self, path: &str) -> io::Result<()>;
    /// The total and the free space of the file system.
    fn capacity(&self) -> io::Result<DiskCapacity>;

    /// The bytes read and written since the disk was opened; zero if the disk does not count them.
    fn io_bytes(&self) -> IoBytes {
        IoBytes::default()
    }
}

/// A file of a [`Disk`].
pub trait DiskFile: Send + Sync {
    /// The length of the file.
    fn size_bytes(&self) -> io::Result<u64>;
    /// Fills `buffer` from `offset`. If the file ends before that, the error is `UnexpectedEof`.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// As [`DiskFile::read_at`], but returns `WouldBlock` if the bytes are not in memory. The device may
    /// then begin to read them.
    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Writes all `pieces`, one after the other, from `offset`.
    fn write_pieces_at(&self, mut offset: u64, pieces: &[Vec<u8>]) -> io::Result<()> {
        for piece in pieces {
            self.write_at(offset, piece)?;
            offset += piece.len() as u64;
        }
        Ok(())
    }
    /// Makes all written bytes and the length of the file durable.
    fn sync(&self) -> io::Result<()>;
}

/// Whether an operation failed because disk space or file descriptors are used up. It can succeed
/// later.
pub fn is_resource_exhausted(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Reads a small file completely; `None` if it does not exist.
pub fn read_file(disk: &dyn Disk, path: &str) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut bytes = vec![0; usize::try_from(file.size_bytes()?).map_err(io::Error::other)?];
    file.read_at(0, &mut bytes)?;
    Ok(Some(bytes))
}

/// Replaces the file `name` in `directory` durably. A crash leaves either the new file or the old one.
pub fn replace_file(disk: &dyn Disk, directory: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
    let unfinished = format!("{directory}/{name}-new");
    match disk.delete(&unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = disk.create(&unfinished, 0)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    disk.rename(&unfinished, &format!("{directory}/{name}"))?;
    disk.sync_dir(directory)
}
