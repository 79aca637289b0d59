//! Files in memory. Each file has two contents: the one that reads return, and the one that
//! survives a power loss.
//!
//! This module injects no faults: [`super::fault`] decides when operations fail and which unsynced
//! data survives.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// The unit that a device writes atomically. A page of 4 KiB can be torn between two sectors.
pub(super) const SECTOR: usize = 512;

/// The bytes of a file. Zeros at its end use no memory, because segment files are created long
/// before they are full.
#[derive(Debug, Default, Clone)]
pub(super) struct MemoryFileContent {
    /// The bytes before the trailing zeros.
    bytes: Vec<u8>,
    length: usize,
}

/// The content of a file, independent of its names.
#[derive(Debug, Default, Clone)]
pub(super) struct Inode {
    /// The content that reads return.
    pub(super) current: MemoryFileContent,
    /// The content that is certainly on the device.
    pub(super) durable: MemoryFileContent,
    /// The sectors that were written since the last sync.
    pub(super) dirty: BTreeSet<usize>,
}

/// A change of a file name. Changes are listed in the order in which they were made.
#[derive(Debug, Clone)]
pub(super) enum NameChange {
    Create(String, u64),
    Delete(String),
    Rename(String, String, u64),
}

/// All files, with their current names and their names after a power loss.
#[derive(Debug, Default, Clone)]
pub(super) struct FileTree {
    pub(super) inodes: BTreeMap<u64, Inode>,
    pub(super) names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    changes: Vec<NameChange>,
    next_inode: u64,
}

impl MemoryFileContent {
    fn zeros(length: usize) -> Self {
        Self { bytes: Vec::new(), length }
    }

    pub(super) fn len(&self) -> usize {
        self.length
    }

    /// Fills `buffer` from `offset`. `None` if the file ends before that.
    pub(super) fn read(&self, offset: usize, buffer: &mut [u8]) -> Option<()> {
        if offset + buffer.len() > self.length {
            return None;
        }
        let stored = self.bytes.get(offset..).unwrap_or_default();
        let (front, zeros) = buffer.split_at_mut(stored.len().min(buffer.len()));
        front.copy_from_slice(&stored[..front.len()]);
        zeros.fill(0);
        Some(())
    }

    /// The byte at `index`, for changing it.
    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut u8> {
        (index < self.length).then(|| &mut self.stored_range(index..index + 1)[0])
    }

    /// Writes within the length of the file.
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        debug_assert!(end <= self.length, "the file is extended before the write");
        if end >= self.bytes.len() && bytes.iter().all(|byte| *byte == 0) {
            self.bytes.truncate(offset);
            return;
        }
        self.stored_range(offset..end).copy_from_slice(bytes);
    }

    /// The range as stored bytes. Trailing zeros up to its end are stored too.
    fn stored_range(&mut self, range: Range<usize>) -> &mut [u8] {
        if self.bytes.len() < range.end {
            self.bytes.resize(range.end, 0);
        }
        &mut self.bytes[range]
    }

    fn resize(&mut self, length: usize) {
        self.bytes.truncate(length);
        self.length = length;
    }
}

impl Inode {
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if self.current.len() < end {
            // The zeros between the old end and the write are new too.
            self.dirty.extend(self.current.len() / SECTOR..end.div_ceil(SECTOR));
            self.current.resize(end);
        }
        self.current.write(offset, bytes);
        self.dirty.extend(offset / SECTOR..end.div_ceil(SECTOR));
    }

    /// The content of a new file: zeros, which are durable.
    pub(super) fn zeros(length: usize) -> Self {
        Self {
            current: MemoryFileContent::zeros(length),
            durable: MemoryFileContent::zeros(length),
            dirty: BTreeSet::new(),
        }
    }

    pub(super) fn sync(&mut self) {
        self.durable.resize(self.current.len());
        for sector in std::mem::take(&mut self.dirty) {
            self.copy_sector(sector);
        }
    }

    /// Simulates a power loss. `survives` is called for each unsynced sector and decides whether it
    /// was written.
    pub(super) fn apply_power_loss(&mut self, mut survives: impl FnMut() -> bool) {
        if self.dirty.is_empty() && self.current.len() == self.durable.len() {
            return;
        }
        if self.current.len() != self.durable.len() && survives() {
            self.durable.resize(self.current.len());
        }
        for sector in std::mem::take(&mut self.dirty) {
            if survives() {
                self.copy_sector(sector);
            }
        }
        self.current.clone_from(&self.durable);
    }

    fn copy_sector(&mut self, sector: usize) {
        let start = sector * SECTOR;
        let end = (start + SECTOR).min(self.current.len()).min(self.durable.len());
        if start < end {
            let mut bytes = [0; SECTOR];
            let bytes = &mut bytes[..end - start];
            self.current.read(start, bytes).expect("the range lies within both contents");
            self.durable.write(start, bytes);
        }
    }
}

impl FileTree {
    pub(super) fn create(&mut self, path: &str, length: usize) -> u64 {
        let inode = self.next_inode;
        self.next_inode += 1;
        self.inodes.insert(inode, Inode::zeros(length));
        self.names.insert(path.to_owned(), inode);
        self.changes.push(NameChange::Create(path.to_owned(), inode));
        inode
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> Option<()> {
        let inode = self.names.remove(from)?;
        self.names.insert(to.to_owned(), inode);
        self.changes.push(NameChange::Rename(from.to_owned(), to.to_owned(), inode));
        Some(())
    }

    pub(super) fn delete(&mut self, path: &str) -> Option<()> {
        self.names.remove(path)?;
        self.changes.push(NameChange::Delete(path.to_owned()));
        Some(())
    }

    /// Makes the names in `directory` durable.
    pub(super) fn sync_names(&mut self, directory: &str) {
        for change in std::mem::take(&mut self.changes) {
            if change.is_in(directory) {
                self.make_durable(change);
            } else {
                self.changes.push(change);
            }
        }
    }

    /// Simulates a power loss. `survives` is called for each unsynced name change and sector and
    /// decides whether it was written.
    pub(super) fn apply_power_loss(&mut self, mut survives: impl FnMut() -> bool) {
        for change in std::mem::take(&mut self.changes) {
            if survives() {
                self.make_durable(change);
            }
        }
        self.names = self.durable_names.clone();
        for inode in self.inodes.values_mut() {
            inode.apply_power_loss(&mut survives);
        }
        self.remove_unnamed();
    }

    /// Removes contents that have no name, neither now nor after a power loss.
    fn remove_unnamed(&mut self) {
        let named: BTreeSet<u64> =
            self.names.values().chain(self.durable_names.values()).copied().collect();
        self.inodes.retain(|inode, _| named.contains(inode));
    }

    fn make_durable(&mut self, change: NameChange) {
        match change {
            NameChange::Create(path, inode) => {
                self.durable_names.insert(path, inode);
            }
            NameChange::Delete(path) => {
                self.durable_names.remove(&path);
            }
            NameChange::Rename(from, to, inode) => {
                self.durable_names.remove(&from);
                self.durable_names.insert(to, inode);
            }
        }
    }

    /// The bytes that count against the capacity.
    pub(super) fn used_bytes(&self) -> u64 {
        self.names.values().map(|inode| self.inodes[inode].current.len() as u64).sum()
    }
}

impl NameChange {
    fn is_in(&self, directory: &str) -> bool {
        let (Self::Create(path, _) | Self::Delete(path) | Self::Rename(path, ..)) = self;
        path.rsplit_once('/').map_or("", |(parent, _)| parent) == directory
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Content can be written, truncated and read like a plain vector.
    #[test]
    fn file_content_behaves_like_a_vector() {
        let mut content = MemoryFileContent::default();
        let mut model: Vec<u8> = Vec::new();
        let mut random = 1;
        for step in 0..2_000 {
            random = proto::random::split_mix(&mut random);
            let offset = (random >> 8) as usize % 300;
            let bytes = vec![(random % 3) as u8; (random >> 20) as usize % 50];
            if step % 7 == 0 {
                content.resize(offset);
                model.resize(offset, 0);
                continue;
            }
            let length = model.len().max(offset + bytes.len());
            content.resize(length);
            model.resize(length, 0);
            content.write(offset, &bytes);
            model[offset..offset + bytes.len()].copy_from_slice(&bytes);
            if let Some(byte) = content.get_mut(offset) {
                *byte ^= 4;
                model[offset] ^= 4;
            }
            let mut read = vec![9; length];
            content.read(0, &mut read).unwrap();
            assert_eq!(read, model, "after step {step}");
            assert_eq!(content.read(1, &mut read), None);
        }
    }

    #[test]
    fn trailing_zeros_use_no_memory() {
        let mut inode = Inode::zeros(16 << 20);
        inode.write(512, &[1; 512]);
        inode.write(4_096, &[0; 4_096]);
        inode.sync();
        assert_eq!((inode.current.len(), inode.durable.len()), (16 << 20, 16 << 20));
        assert_eq!((inode.current.bytes.len(), inode.durable.bytes.len()), (1_024, 1_024));
    }
}
