//! A disk in memory that injects faults. The same seed gives the same faults.
//!
//! Every operation that changes something has a number, and so has every read. A test sets faults
//! for such numbers: it runs its work once to count the operations, and then fails or crashes at
//! each number in turn. A crash loses any part of the unsynced data: single sectors of a write,
//! file names, file lengths.

use super::{Disk, DiskCapacity, DiskFile, memory::FileTree};
use parking_lot::Mutex;
use proto::random::split_mix;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Weak},
};

/// A fault of one operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// Power is lost during the operation: it and all later ones fail until [`FaultDisk::crash`].
    PowerLoss,
    /// The operation fails and changes nothing.
    IoError,
    /// The disk is full. The operation changes nothing.
    NoSpace,
    /// A write stops halfway and returns an error.
    ShortWrite,
}

/// A disk that injects faults. Clones share the same files.
#[derive(Clone)]
pub struct FaultDisk {
    state: Arc<Mutex<State>>,
}

struct State {
    tree: FileTree,
    random_state: u64,
    /// Counts the processes that used the disk. File handles of an earlier process are invalid.
    process_run: u64,
    has_power: bool,
    change_count: u64,
    read_count: u64,
    change_faults: BTreeMap<u64, DiskFault>,
    read_faults: BTreeMap<u64, DiskFault>,
    capacity_bytes: u64,
    is_cached: bool,
    micros_per_operation: u64,
    elapsed_micros: u64,
}

struct FaultFile {
    state: Weak<Mutex<State>>,
    inode: u64,
    process_run: u64,
}

impl FaultDisk {
    /// An empty disk of 1 TiB. `seed` determines what its crashes lose.
    pub fn new(seed: u64) -> Self {
        let state = State {
            tree: FileTree::default(),
            random_state: seed ^ 0x9e37_79b9_7f4a_7c15,
            process_run: 0,
            has_power: true,
            change_count: 0,
            read_count: 0,
            change_faults: BTreeMap::new(),
            read_faults: BTreeMap::new(),
            capacity_bytes: 1 << 40,
            is_cached: true,
            micros_per_operation: 0,
            elapsed_micros: 0,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// The number of changing operations so far, failed ones included. It is also the number of the
    /// next one.
    pub fn change_count(&self) -> u64 {
        self.state.lock().change_count
    }

    /// The number of reads so far, failed ones included. It is also the number of the next one.
    pub fn read_count(&self) -> u64 {
        self.state.lock().read_count
    }

    /// Makes the changing operation with this number fail.
    pub fn fail_change(&self, number: u64, fault: DiskFault) {
        self.state.lock().change_faults.insert(number, fault);
    }

    /// Makes the read with this number fail.
    pub fn fail_read(&self, number: u64, fault: DiskFault) {
        self.state.lock().read_faults.insert(number, fault);
    }

    /// Removes all faults that have not occurred yet.
    pub fn clear_faults(&self) {
        let mut state = self.state.lock();
        state.change_faults.clear();
        state.read_faults.clear();
    }

    /// Simulates a power loss and a restart of the machine: a part of the unsynced data is lost,
    /// and open files become invalid.
    pub fn crash(&self) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let random = &mut state.random_state;
        // Half of all crashes lose each change with the same probability; the others lose nearly
        // all or nearly none.
        let survivors_of_16 = [8, 8, 1, 15, 0, 16][(split_mix(random) % 6) as usize];
        state.tree.apply_power_loss(|| split_mix(random) % 16 < survivors_of_16);
        state.restart_process();
    }

    /// Simulates the end of the process while the machine continues to run: nothing is lost, and
    /// open files become invalid.
    pub fn kill_process(&self) {
        self.state.lock().restart_process();
    }

    /// Returns a new disk with the durable data of this one, like a snapshot of a volume.
    pub fn snapshot(&self) -> Self {
        let mut tree = self.state.lock().tree.clone();
        tree.apply_power_loss(|| false);
        let snapshot = Self::new(0);
        snapshot.state.lock().tree = tree;
        snapshot
    }

    /// Replaces all files with those of a snapshot. Open files become invalid.
    pub fn restore(&self, snapshot: &Self) {
        let tree = snapshot.state.lock().tree.clone();
        let mut state = self.state.lock();
        state.tree = tree;
        state.restart_process();
    }

    /// Flips one bit of a file, on the device and in its cache.
    ///
    /// # Panics
    /// If there is no such file or byte.
    pub fn flip_bit(&self, path: &str, byte: u64, bit: u32) {
        let mut state = self.state.lock();
        let inode = state.tree.names[path];
        let inode = state.tree.inodes.get_mut(&inode).expect("every name belongs to a file");
        let byte = usize::try_from(byte).expect("files fit into memory");
        *inode.current.get_mut(byte).expect("the file has that byte") ^= 1 << bit;
        if let Some(durable) = inode.durable.get_mut(byte) {
            *durable ^= 1 << bit;
        }
    }

    /// Limits the total size of all files. Writes beyond it fail for lack of space.
    pub fn set_capacity(&self, bytes: u64) {
        self.state.lock().capacity_bytes = bytes;
    }

    /// Sets whether [`DiskFile::read_cached`] finds everything in memory or nothing.
    pub fn set_cached(&self, cached: bool) {
        self.state.lock().is_cached = cached;
    }

    /// Sets how long each operation takes, for [`Self::take_elapsed_micros`].
    pub fn set_latency(&self, micros_per_operation: u64) {
        self.state.lock().micros_per_operation = micros_per_operation;
    }

    /// The total duration of the operations since the last call. The driver advances its clock by
    /// it.
    pub fn take_elapsed_micros(&self) -> u64 {
        std::mem::take(&mut self.state.lock().elapsed_micros)
    }

    /// All files with their lengths.
    pub fn files(&self) -> Vec<(String, u64)> {
        let state = self.state.lock();
        let length = |inode| state.tree.inodes[inode].current.len() as u64;
        state.tree.names.iter().map(|(name, inode)| (name.clone(), length(inode))).collect()
    }

    fn new_handle(&self, inode: u64, process_run: u64) -> Arc<dyn DiskFile> {
        Arc::new(FaultFile { state: Arc::downgrade(&self.state), inode, process_run })
    }
}

impl State {
    fn restart_process(&mut self) {
        self.process_run += 1;
        self.has_power = true;
        self.change_faults.clear();
        self.read_faults.clear();
    }

    /// Counts a changing operation and returns the fault to inject into it, if any.
    fn begin_change(&mut self) -> io::Result<Option<DiskFault>> {
        let number = self.change_count;
        self.change_count += 1;
        self.elapsed_micros += self.micros_per_operation;
        if !self.has_power {
            return Err(power_loss_error());
        }
        match self.change_faults.remove(&number) {
            Some(DiskFault::IoError) => Err(io_error()),
            Some(DiskFault::NoSpace) => Err(io::ErrorKind::StorageFull.into()),
            Some(DiskFault::PowerLoss) => {
                self.has_power = false;
                Ok(Some(DiskFault::PowerLoss))
            }
            other => Ok(other),
        }
    }

    fn begin_read(&mut self) -> io::Result<()> {
        let number = self.read_count;
        self.read_count += 1;
        self.elapsed_micros += self.micros_per_operation;
        if !self.has_power {
            return Err(power_loss_error());
        }
        if self.read_faults.remove(&number).is_some() { Err(io_error()) } else { Ok(()) }
    }

    /// Carries out a change of names or a sync. If power is lost during it, it has happened
    /// completely or not at all.
    fn apply_atomically(
        &mut self,
        apply: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        match self.begin_change()? {
            Some(DiskFault::PowerLoss) => {
                if split_mix(&mut self.random_state).is_multiple_of(2) {
                    let _ = apply(self);
                }
                Err(power_loss_error())
            }
            _ => apply(self),
        }
    }

    fn check_space(&self, more_bytes: u64) -> io::Result<()> {
        let fits = more_bytes == 0 || self.tree.used_bytes() + more_bytes <= self.capacity_bytes;
        if fits { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }
}

impl Disk for FaultDisk {
    fn create_dir(&self, _: &str) -> io::Result<()> {
        self.state.lock().apply_atomically(|_| Ok(()))
    }

    fn create(&self, path: &str, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        let mut created = None;
        state.apply_atomically(|state| {
            if state.tree.names.contains_key(path) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            state.check_space(size_bytes)?;
            let length = usize::try_from(size_bytes).expect("files fit into memory");
            let inode = state.tree.create(path, length);
            created = Some(inode);
            Ok(())
        })?;
        Ok(self.new_handle(
            created.expect("the file was created since nothing failed"),
            state.process_run,
        ))
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        state.begin_read()?;
        let inode = *state.tree.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.new_handle(inode, state.process_run))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let mut state = self.state.lock();
        state.begin_read()?;
        let name_in_directory = |name: &String| match (path, name.rsplit_once('/')) {
            ("", None) => Some(name.clone()),
            (_, Some((parent, last))) if parent == path => Some(last.to_owned()),
            _ => None,
        };
        Ok(state.tree.names.keys().filter_map(name_in_directory).collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let rename =
            |state: &mut State| state.tree.rename(from, to).ok_or(io::ErrorKind::NotFound.into());
        self.state.lock().apply_atomically(rename)
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        let delete =
            |state: &mut State| state.tree.delete(path).ok_or(io::ErrorKind::NotFound.into());
        self.state.lock().apply_atomically(delete)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.state.lock().apply_atomically(|state| {
            state.tree.sync_names(path);
            Ok(())
        })
    }

    fn capacity(&self) -> io::Result<DiskCapacity> {
        let state = self.state.lock();
        let free_bytes = state.capacity_bytes.saturating_sub(state.tree.used_bytes());
        Ok(DiskCapacity { total_bytes: state.capacity_bytes, free_bytes })
    }
}

fn power_loss_error() -> io::Error {
    io::Error::other("the simulated machine has lost power")
}

fn io_error() -> io::Error {
    io::Error::other("simulated input/output error")
}

mod file;
#[cfg(test)]
mod tests;
