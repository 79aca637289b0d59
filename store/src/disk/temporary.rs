//! A disk whose files end with the process. They have no names in the file system, so the kernel
//! frees them even if the process is killed, and nothing is ever synced.

use super::{Disk, DiskCapacity, DiskFile, IoBytes, RealDisk, real::RealFile};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::Arc,
};

/// Takes its space from the file system of a directory, and keeps the names of its files in memory.
pub struct TemporaryDisk {
    directory: PathBuf,
    real: RealDisk,
    files: Mutex<BTreeMap<String, Arc<dyn DiskFile>>>,
}

struct UnsyncedFile(RealFile);

impl TemporaryDisk {
    /// Creates an empty disk, and the directory if it does not exist.
    pub fn new(directory: impl Into<PathBuf>) -> io::Result<Self> {
        let directory = directory.into();
        Ok(Self { real: RealDisk::open(&directory)?, directory, files: Mutex::default() })
    }
}

impl Disk for TemporaryDisk {
    fn create_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn create(&self, path: &str, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        if self.files.lock().contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = self.real.allocate(tempfile::tempfile_in(&self.directory)?, size_bytes)?;
        let file: Arc<dyn DiskFile> = Arc::new(UnsyncedFile(file));
        self.files.lock().insert(path.to_owned(), Arc::clone(&file));
        Ok(file)
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::clone(self.files.lock().get(path).ok_or(io::ErrorKind::NotFound)?))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let prefix = if path.is_empty() { String::new() } else { format!("{path}/") };
        let files = self.files.lock();
        let names = files.keys().filter_map(|file| file.strip_prefix(&prefix)?.split('/').next());
        let names: BTreeSet<_> = names.collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files.lock();
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        let file = self.files.lock().remove(path);
        file.map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn capacity(&self) -> io::Result<DiskCapacity> {
        self.real.capacity()
    }

    fn io_bytes(&self) -> IoBytes {
        self.real.io_bytes()
    }
}

impl DiskFile for UnsyncedFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.0.size_bytes()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, buffer)
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_cached(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    fn write_pieces_at(&self, offset: u64, pieces: &[Vec<u8>]) -> io::Result<()> {
        self.0.write_pieces_at(offset, pieces)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_behave_as_on_a_real_disk_but_never_appear_in_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        let disk = TemporaryDisk::new(directory.path()).unwrap();
        for name in ["x/y/b", "x/y/a", "x/z", "xy"] {
            disk.create(name, 4).unwrap().write_at(1, b"ab").unwrap();
        }
        assert!(disk.create("xy", 0).is_err(), "an existing file is never overwritten");
        let deleted = disk.open("x/y/b").unwrap();
        disk.delete("x/y/b").unwrap();
        disk.rename("x/y/a", "x/y/c").unwrap();

        assert_eq!(disk.list("x").unwrap(), ["y", "z"]);
        assert_eq!(disk.list("x/y").unwrap(), ["c"]);
        assert_eq!(disk.open("x/y/a").err().unwrap().kind(), io::ErrorKind::NotFound);
        for file in [deleted, disk.open("x/y/c").unwrap()] {
            let mut bytes = [1; 4];
            file.read_at(0, &mut bytes).unwrap();
            assert_eq!((&bytes, file.size_bytes().unwrap()), (b"\0ab\0", 4));
        }
        assert!(disk.real.list("").unwrap().is_empty());
    }
}
