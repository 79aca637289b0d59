//! The applied state in sled.
//!
//! sled 0.34 does not fsync, and it can panic when it opens files that it did not close itself; a
//! panic ends a release build. This module therefore lets it open only files that it closed:
//! - On close, the length and checksum of each of its files are written to an inventory beside its
//!   directory.
//! - On open, the inventory is deleted first. The directory is deleted too, unless it matches the
//!   inventory exactly.
//! - The entries that sled returns are verified with a checksum over all of them, which the stored
//!   marker contains.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "sled opens files itself, so this module does too; the simulator uses `MemoryState`"
)]

use super::{AppliedMarker, AppliedState};
use proto::state_machine::{StateEntryChanges, StateEntryMap};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io::{self, Write as _},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

const MARKER: &[u8] = b"\0marker";
/// sled's cache. It is small, because the state machine has all entries in memory anyway.
const CACHE_BYTES: u64 = 4 << 20;
const UNLOCK_INTERVAL: Duration = Duration::from_millis(5);
const UNLOCK_ATTEMPTS: usize = 2000;

/// The applied state in a directory of the real file system.
pub struct SledState {
    directory: PathBuf,
    db: Option<sled::Db>,
    /// The checksum of each state entry.
    entry_checksums: BTreeMap<String, u64>,
    total_checksum: u64,
}

#[derive(Serialize, Deserialize)]
struct StoredMarker {
    total_checksum: u64,
    entry_count: u64,
    marker: AppliedMarker,
}

/// sled's files at the time when it closed them.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct FileInventory {
    /// Relative path → (length, CRC-32C).
    files: BTreeMap<String, (u64, u32)>,
}

impl SledState {
    /// Touches no file until the state is loaded, so that a node that refuses its log changes nothing here.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self {
            directory: directory.into(),
            db: None,
            entry_checksums: BTreeMap::new(),
            total_checksum: 0,
        }
    }

    /// Opens the directory if it is unchanged since the last close, otherwise starts with an empty
    /// one.
    fn open(&mut self) -> io::Result<()> {
        let inventory_on_close = fs::read(inventory_path(&self.directory)).ok();
        let inventory_on_close: Option<FileInventory> =
            inventory_on_close.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        // From here on the files change, so the inventory must not confirm them after a crash.
        remove_file(&inventory_path(&self.directory))?;
        let is_unchanged = inventory_on_close.is_some()
            && take_inventory(&self.directory).ok() == inventory_on_close;
        if !is_unchanged {
            self.delete_all()?;
        }
        if let Err(error) = self.open_database() {
            tracing::warn!(%error, "the applied state cannot be opened; it is rebuilt from the snapshot and the log");
            self.delete_all()?;
            self.open_database()?;
        }
        Ok(())
    }

    fn open_database(&mut self) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        let config = sled::Config::new()
            .path(&self.directory)
            .cache_capacity(CACHE_BYTES)
            // The files count only after they were closed in order, so syncs before that are useless.
            .flush_every_ms(None);
        self.db = Some(config.open().map_err(io::Error::other)?);
        Ok(())
    }

    fn delete_all(&mut self) -> io::Result<()> {
        self.db = None;
        self.entry_checksums.clear();
        self.total_checksum = 0;
        match fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn read(&mut self) -> Option<(StateEntryMap, AppliedMarker)> {
        let db = self.db.as_ref()?;
        let stored: StoredMarker = serde_json::from_slice(&db.get(MARKER).ok()??).ok()?;
        let mut entries = StateEntryMap::new();
        for pair in db.iter() {
            let (key, value) = pair.ok()?;
            if key != MARKER {
                entries.insert(String::from_utf8(key.to_vec()).ok()?, value.to_vec());
            }
        }
        self.entry_checksums =
            entries.iter().map(|(key, value)| (key.clone(), entry_checksum(key, value))).collect();
        self.total_checksum =
            self.entry_checksums.values().fold(0, |sum, part| sum.wrapping_add(*part));
        let is_valid = self.total_checksum == stored.total_checksum
            && entries.len() as u64 == stored.entry_count;
        is_valid.then_some((entries, stored.marker))
    }

    fn try_write(
        &mut self,
        changes: &StateEntryChanges,
        marker: &AppliedMarker,
    ) -> Result<(), sled::Error> {
        let Some(db) = &self.db else { return Ok(()) };
        let mut batch = sled::Batch::default();
        for (key, value) in changes {
            let new_checksum = value.as_ref().map_or(0, |value| entry_checksum(key, value));
            let old_checksum = match value {
                Some(value) => {
                    batch.insert(key.as_bytes(), value.as_slice());
                    self.entry_checksums.insert(key.clone(), new_checksum)
                }
                None => {
                    batch.remove(key.as_bytes());
                    self.entry_checksums.remove(key)
                }
            };
            self.total_checksum = self
                .total_checksum
                .wrapping_sub(old_checksum.unwrap_or(0))
                .wrapping_add(new_checksum);
        }
        let stored = StoredMarker {
            total_checksum: self.total_checksum,
            entry_count: self.entry_checksums.len() as u64,
            marker: marker.clone(),
        };
        batch.insert(
            MARKER,
            serde_json::to_vec(&stored).expect("a marker is plain data, which JSON can hold"),
        );
        db.apply_batch(batch)
    }

    /// Continues without the applied state on disk. The next start rebuilds it.
    fn disable(&mut self, error: &sled::Error) {
        tracing::warn!(%error, "the applied state cannot be written; the next start rebuilds it");
        self.db = None;
    }

    fn close(&mut self) -> io::Result<()> {
        let Some(db) = self.db.take() else {
            return Ok(());
        };
        db.flush().map_err(io::Error::other)?;
        drop(db);
        write_inventory(&self.directory)
    }
}

/// Writes the inventory of a closed directory, so that the next start can open it.
pub(in crate::group) fn write_inventory(directory: &Path) -> io::Result<()> {
    wait_until_unlocked(directory)?;
    let bytes = serde_json::to_vec(&take_inventory(directory)?).map_err(io::Error::other)?;
    let path = inventory_path(directory);
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, &path)
}

/// sled's threads can keep its files open and locked for a moment after the last `Db` is dropped.
/// Until then the files can still change, and they cannot be opened again.
fn wait_until_unlocked(directory: &Path) -> io::Result<()> {
    let file = File::open(directory.join("db"))?;
    for _ in 0..UNLOCK_ATTEMPTS {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => thread::sleep(UNLOCK_INTERVAL),
            Err(TryLockError::Error(error)) => return Err(error),
            Ok(()) => return file.unlock(),
        }
    }
    Err(io::Error::other("sled still has its files locked"))
}

impl AppliedState for SledState {
    fn load(&mut self) -> Option<(StateEntryMap, AppliedMarker)> {
        // For example on a full disk.
        if let Err(error) = self.open() {
            tracing::warn!(%error, "the applied state cannot be stored; the next start rebuilds it too");
        }
        self.read()
    }

    fn write(&mut self, changes: &StateEntryChanges, marker: &AppliedMarker) {
        if let Err(error) = self.try_write(changes, marker) {
            self.disable(&error);
        }
    }

    fn replace(&mut self, entries: &StateEntryMap, marker: &AppliedMarker) {
        let Some(db) = &self.db else { return };
        if let Err(error) = db.clear() {
            return self.disable(&error);
        }
        self.entry_checksums.clear();
        self.total_checksum = 0;
        let all = entries.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        self.write(&all, marker);
    }
}

impl Drop for SledState {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::warn!(%error, "the applied state cannot be closed; the next start rebuilds it");
        }
    }
}

/// The checksum that a state entry contributes to the sum. The multiplication spreads it, so that
/// entries do not cancel each other out.
fn entry_checksum(key: &str, value: &[u8]) -> u64 {
    let crc = crc32c::crc32c_append(crc32c::crc32c(key.as_bytes()), value);
    (u64::from(crc) << 32 | (value.len() as u64 & 0xffff_ffff)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn inventory_path(directory: &Path) -> PathBuf {
    directory.with_extension("closed")
}

fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn take_inventory(directory: &Path) -> io::Result<FileInventory> {
    let mut files = BTreeMap::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(next) = directories.pop() {
        for entry in fs::read_dir(&next)? {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
                continue;
            }
            let bytes = fs::read(&path)?;
            let name = path
                .strip_prefix(directory)
                .map_err(io::Error::other)?
                .to_string_lossy()
                .into_owned();
            files.insert(name, (bytes.len() as u64, crc32c::crc32c(&bytes)));
        }
    }
    Ok(FileInventory { files })
}
