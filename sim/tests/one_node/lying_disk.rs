//! A disk that reports writes as synced while they are only in its volatile cache. The first syncs
//! of the store are real; later writes go to the cache. The cache is lost when the first process of
//! the node ends. For later processes the disk works correctly.

use sim::simulation::DiskWrapper;
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};
use store::disk::{Disk, DiskCapacity, DiskFile};

/// The number of real syncs. After them the cluster exists and has accepted its first writes.
const REAL_SYNCS: u64 = 60;

/// The content of cached files by path.
type CachedFiles = BTreeMap<String, Vec<u8>>;

/// The cache of the disk for one process of the node.
#[derive(Clone)]
struct LyingDiskCache {
    files: Arc<Mutex<CachedFiles>>,
    sync_count: Arc<AtomicU64>,
    is_disabled: bool,
}

struct LyingDisk {
    inner: Arc<dyn Disk>,
    cache: LyingDiskCache,
}

struct CachedFile {
    inner: Arc<dyn DiskFile>,
    path: String,
    cache: LyingDiskCache,
}

/// Creates the disk wrapper for one run.
pub fn lying_disk_wrapper() -> DiskWrapper {
    let process_count = AtomicU64::new(0);
    Arc::new(move |inner| {
        let cache = LyingDiskCache {
            files: Arc::default(),
            sync_count: Arc::default(),
            is_disabled: process_count.fetch_add(1, Ordering::Relaxed) > 0,
        };
        if cache.is_disabled {
            // The store notices the segments that lost their headers, and asks for this before it starts without them.
            for name in inner
                .list("store")
                .expect("the disk works")
                .iter()
                .filter(|name| name.starts_with("manifest-"))
            {
                inner.delete(&format!("store/{name}")).expect("the disk works");
            }
        }
        Arc::new(LyingDisk { inner, cache })
    })
}

impl LyingDiskCache {
    fn files(&self) -> MutexGuard<'_, CachedFiles> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_write_cached(&self, path: &str) -> bool {
        let is_active = !self.is_disabled && self.sync_count.load(Ordering::Relaxed) >= REAL_SYNCS;
        is_active && path.starts_with("store/")
    }
}

impl LyingDisk {
    fn wrap_file(&self, path: &str, inner: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let (path, cache) = (path.to_owned(), self.cache.clone());
        Arc::new(CachedFile { inner, path, cache })
    }
}

impl Disk for LyingDisk {
    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn create(&self, path: &str, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap_file(path, self.inner.create(path, size_bytes)?))
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap_file(path, self.inner.open(path)?))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.inner.list(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)?;
        let mut files = self.cache.files();
        if let Some(file) = files.remove(from) {
            files.insert(to.to_owned(), file);
        }
        Ok(())
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        self.cache.files().remove(path);
        self.inner.delete(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.inner.sync_dir(path)
    }

    fn capacity(&self) -> io::Result<DiskCapacity> {
        self.inner.capacity()
    }
}

impl DiskFile for CachedFile {
    fn size_bytes(&self) -> io::Result<u64> {
        match self.cache.files().get(&self.path) {
            Some(file) => Ok(file.len() as u64),
            None => self.inner.size_bytes(),
        }
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match self.cache.files().get(&self.path) {
            Some(file) => {
                let start = offset as usize;
                let bytes = file.get(start..start + buffer.len());
                buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
                Ok(())
            }
            None => self.inner.read_at(offset, buffer),
        }
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut files = self.cache.files();
        if !files.contains_key(&self.path) {
            if !self.cache.is_write_cached(&self.path) {
                return self.inner.write_at(offset, bytes);
            }
            let mut content = vec![0; self.inner.size_bytes()? as usize];
            self.inner.read_at(0, &mut content)?;
            files.insert(self.path.clone(), content);
        }
        let file = files.get_mut(&self.path).expect("the entry was just inserted");
        let end = offset as usize + bytes.len();
        file.resize(file.len().max(end), 0);
        file[offset as usize..end].copy_from_slice(bytes);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.cache.sync_count.fetch_add(1, Ordering::Relaxed);
        if self.cache.files().contains_key(&self.path) { Ok(()) } else { self.inner.sync() }
    }
}
