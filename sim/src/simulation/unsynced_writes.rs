//! A disk that records which writes are not synced yet. With it a run counts the crashes that lost
//! data: crashes that lose nothing test nothing.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use store::disk::{Disk, DiskCapacity, DiskFile};

/// The newest write of a file: its offset and its bytes.
type FileWrite = (u64, Vec<u8>);

/// The newest unsynced write of each file. Clones share the map.
#[derive(Debug, Clone, Default)]
pub struct UnsyncedWriteMap(Arc<Mutex<BTreeMap<String, FileWrite>>>);

impl UnsyncedWriteMap {
    fn files(&self) -> MutexGuard<'_, BTreeMap<String, FileWrite>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Clears the map and returns the number of files whose unsynced write is no longer on `disk`.
    pub fn take_lost_file_count(&self, disk: &dyn Disk) -> usize {
        let files = std::mem::take(&mut *self.files());
        let is_on_disk = |path: &str, offset: u64, bytes: &[u8]| {
            let mut found = vec![0; bytes.len()];
            let read = disk.open(path).and_then(|file| file.read_at(offset, &mut found));
            read.is_ok() && found == bytes
        };
        files.iter().filter(|(path, (offset, bytes))| !is_on_disk(path, *offset, bytes)).count()
    }
}

/// A disk that records its unsynced writes.
pub struct WriteTrackingDisk {
    inner: Arc<dyn Disk>,
    unsynced: UnsyncedWriteMap,
}

struct WriteTrackingFile {
    inner: Arc<dyn DiskFile>,
    path: String,
    unsynced: UnsyncedWriteMap,
}

impl WriteTrackingDisk {
    pub const fn new(inner: Arc<dyn Disk>, unsynced: UnsyncedWriteMap) -> Self {
        Self { inner, unsynced }
    }

    fn track_file(&self, inner: Arc<dyn DiskFile>, path: &str) -> Arc<dyn DiskFile> {
        Arc::new(WriteTrackingFile {
            inner,
            path: path.to_owned(),
            unsynced: self.unsynced.clone(),
        })
    }
}

impl Disk for WriteTrackingDisk {
    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn create(&self, path: &str, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.track_file(self.inner.create(path, size_bytes)?, path))
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.track_file(self.inner.open(path)?, path))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.inner.list(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)?;
        let mut files = self.unsynced.files();
        if let Some(write) = files.remove(from) {
            files.insert(to.to_owned(), write);
        }
        Ok(())
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        self.inner.delete(path)?;
        self.unsynced.files().remove(path);
        Ok(())
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.inner.sync_dir(path)
    }

    fn capacity(&self) -> io::Result<DiskCapacity> {
        self.inner.capacity()
    }
}

impl DiskFile for WriteTrackingFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.inner.size_bytes()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(offset, buffer)
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_cached(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let result = self.inner.write_at(offset, bytes);
        // If a write fails because of a power loss, a part of it may be on the disk.
        let write = (offset, bytes.to_vec());
        self.unsynced.files().insert(self.path.clone(), write);
        result
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()?;
        self.unsynced.files().remove(&self.path);
        Ok(())
    }
}
