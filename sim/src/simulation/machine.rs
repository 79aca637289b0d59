//! A simulated machine: the disk and the identity of a node, which survive crashes of the node.
//!
//! A host creates its machine once and passes a clone to each process of its node. A crash loses
//! the writes that the disk had not synced. It never loses the identity of the node, because
//! production writes the identity durably in one step. So plain values represent it.

use super::unsynced_writes::{UnsyncedWriteMap, WriteTrackingDisk};
use crate::{faults::PowerLoss, random::Random};
use node::{
    data_dir::DataDirError,
    storage::{NodeStorage, StorageProvider},
};
use peer::security::SecretStore;
use proto::id::{ClusterId, NodeId, StoreId};
use raft::group::applied::{AppliedState, MemoryState};
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};
use store::disk::{Disk, DiskFault, FaultDisk};
use tokio::time::{Instant, sleep_until};

/// What a machine loses when its disk is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskLossKind {
    /// Everything: the next process on the machine is a new node.
    Everything,
    /// The files of the store and the store's id; the node's identity and its Raft votes stay.
    Store,
    /// The files of the store, while its id stays. This is an injected bug: a new store with an old
    /// id seems to have the data of the old one.
    StoreButNotItsId,
}

/// The result of a host's or client's software; an error ends the run.
pub type HostResult = Result<(), Box<dyn std::error::Error>>;

/// A simulated machine. Clones share its state.
#[derive(Clone)]
pub struct SimulatedMachine {
    disk: FaultDisk,
    unsynced: UnsyncedWriteMap,
    identity: Arc<Mutex<MachineIdentity>>,
    has_power_loss: Arc<AtomicBool>,
}

#[derive(Debug, Clone, Default)]
struct MachineIdentity {
    node: Option<NodeId>,
    store: Option<StoreId>,
    cluster: Option<ClusterId>,
    secrets: BTreeMap<String, String>,
    is_removed: bool,
    /// Whether the disk of this machine was lost completely.
    is_wiped: bool,
}

impl SimulatedMachine {
    /// Creates a machine with an empty disk. `seed` decides which unsynced writes a crash loses,
    /// and whether all reads find their data in the page cache or none.
    pub fn new(seed: u64) -> Self {
        let disk = FaultDisk::new(seed);
        disk.set_cached(Random::for_purpose(seed, "page cache").next_chance(50));
        Self {
            disk,
            unsynced: UnsyncedWriteMap::default(),
            identity: Arc::default(),
            has_power_loss: Arc::default(),
        }
    }

    /// The cluster that the node joined, if it has joined one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.identity().cluster
    }

    /// The id of the node, if it has started before.
    pub fn node_id(&self) -> Option<NodeId> {
        self.identity().node
    }

    /// Cuts the power during a disk change, after `remaining_changes` more changes succeeded. From then on
    /// every disk access of the node fails. Writes without a sync stay unsynced until
    /// [`Self::crash`].
    pub fn schedule_power_loss(&self, remaining_changes: u64) {
        self.has_power_loss.store(true, Ordering::Relaxed);
        let change_number = self.disk.change_count() + remaining_changes;
        self.disk.fail_change(change_number, DiskFault::PowerLoss);
    }

    /// Whether a power loss is scheduled or has happened. The node may stop itself in this case.
    pub fn is_failing(&self) -> bool {
        self.has_power_loss.load(Ordering::Relaxed)
    }

    /// Crashes the machine, which loses a part of its unsynced writes. Returns the number of files
    /// that lost a write of the node.
    pub fn crash(&self) -> usize {
        self.disk.crash();
        self.has_power_loss.store(false, Ordering::Relaxed);
        self.unsynced.take_lost_file_count(&self.disk)
    }

    /// Deletes the content of the disk while the machine is down.
    pub fn lose_disk(&self, loss_kind: DiskLossKind) {
        let is_lost =
            |path: &str| loss_kind == DiskLossKind::Everything || path.starts_with("store/");
        for (path, _) in self.disk.files() {
            if is_lost(&path) {
                self.delete_file(&path);
            }
        }
        let mut identity = self.identity();
        match loss_kind {
            DiskLossKind::Everything => {
                *identity = MachineIdentity { is_wiped: true, ..MachineIdentity::default() }
            }
            DiskLossKind::Store => identity.store = None,
            DiskLossKind::StoreButNotItsId => {}
        }
    }

    /// Returns another machine with the identity and the durable files of this one.
    pub fn snapshot_volume(&self) -> Self {
        Self {
            disk: self.disk.snapshot(),
            identity: Arc::new(Mutex::new(self.identity().clone())),
            ..Self::new(0)
        }
    }

    /// Puts the files of a snapshot back while the machine is down.
    pub fn restore_volume(&self, snapshot: &Self) {
        self.disk.restore(&snapshot.disk);
    }

    /// Deletes the `count` newest segments of each log below `folder` while the machine is down.
    pub fn delete_newest_segments(&self, folder: &str, count: usize) {
        let mut deleted = BTreeMap::<String, usize>::new();
        for (path, _) in self.disk.files().into_iter().rev() {
            let is_segment = Path::new(&path).extension() == Some("log".as_ref());
            if is_segment && path.starts_with(folder) {
                let deleted = deleted.entry(directory_of(&path).to_owned()).or_default();
                if *deleted < count {
                    self.delete_file(&path);
                    *deleted += 1;
                }
            }
        }
    }

    /// Deletes the lists of segments and the markers of log ends while the machine is down, so that its
    /// logs miss nothing.
    pub fn delete_manifests(&self) {
        for (path, _) in self.disk.files() {
            if path.contains("/manifest-") || path.ends_with("/log/end") {
                self.delete_file(&path);
            }
        }
    }

    fn delete_file(&self, path: &str) {
        let deleted = self.disk.delete(path);
        deleted
            .and_then(|()| self.disk.sync_dir(directory_of(path)))
            .expect("the disk of a stopped machine has no scheduled fault");
    }

    /// Whether the disk of this machine was lost completely.
    pub fn is_wiped(&self) -> bool {
        self.identity().is_wiped
    }

    /// The disk in its current state, for reading after the simulation has ended.
    pub fn disk_after_run(&self) -> FaultDisk {
        // This invalidates the file handles that nodes of the run still have. No data is lost.
        self.disk.kill_process();
        self.disk.clone()
    }

    fn identity(&self) -> MutexGuard<'_, MachineIdentity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn directory_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}

impl StorageProvider for SimulatedMachine {
    fn open(&self, _: &Path, new_id: NodeId) -> Result<Box<dyn NodeStorage>, DataDirError> {
        self.identity().node.get_or_insert(new_id);
        Ok(Box::new(self.clone()))
    }
}

impl SecretStore for SimulatedMachine {
    fn secret(&self, name: &str) -> io::Result<Option<String>> {
        Ok(self.identity().secrets.get(name).cloned())
    }

    fn write_secret(&self, name: &str, text: &str) -> io::Result<()> {
        let name = name.to_owned();
        let text = text.to_owned();
        self.identity().secrets.insert(name, text);
        Ok(())
    }
}

impl NodeStorage for SimulatedMachine {
    fn node(&self) -> NodeId {
        self.identity().node.expect("the storage was opened before its id is read")
    }

    fn choose_store_id(&self, random: StoreId) -> StoreId {
        // Only the injected bug makes the machine remember an id that the files of the store no
        // longer contain.
        *self.identity().store.get_or_insert(random)
    }

    fn cluster(&self) -> Result<Option<ClusterId>, DataDirError> {
        Ok(self.identity().cluster)
    }

    fn set_cluster(&self, cluster: ClusterId) -> Result<(), DataDirError> {
        match *self.identity().cluster.get_or_insert(cluster) {
            found if found == cluster => Ok(()),
            found => Err(DataDirError::OtherCluster {
                path: "a simulated machine".into(),
                found,
                expected: cluster,
            }),
        }
    }

    /// All simulated nodes run one release.
    fn raise_format(&self, _: proto::format::ClusterFormat) -> Result<(), DataDirError> {
        Ok(())
    }

    fn disk(&self) -> io::Result<Arc<dyn Disk>> {
        let tracked_disk =
            WriteTrackingDisk::new(Arc::new(self.disk.clone()), self.unsynced.clone());
        Ok(Arc::new(tracked_disk))
    }

    /// No faults are injected into this disk, so its seed has no effect.
    fn temporary_disk(&self) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(FaultDisk::new(0)))
    }

    fn record_removal(&self) -> Result<(), DataDirError> {
        let mut identity = self.identity();
        identity.is_removed = true;
        identity.secrets.clear();
        Ok(())
    }

    fn is_removed(&self) -> Result<bool, DataDirError> {
        Ok(self.identity().is_removed)
    }

    fn forget_identity(&self) -> Result<(), DataDirError> {
        let mut identity = self.identity();
        identity.node = None;
        identity.secrets.retain(|name, _| !peer::security::OWN_SECRETS.contains(&name.as_str()));
        Ok(())
    }

    fn audit_log_directory(&self) -> Option<PathBuf> {
        None
    }

    fn applied_state(&self, _: &str) -> Box<dyn AppliedState> {
        Box::new(MemoryState)
    }
}

/// Cuts the power of machines at the times of `power_losses`. `machines` is indexed by host number.
pub async fn inject_power_losses(
    power_losses: Vec<PowerLoss>,
    machines: Vec<SimulatedMachine>,
) -> HostResult {
    let start = Instant::now();
    for loss in power_losses {
        sleep_until(start + loss.at).await;
        machines[loss.host.0].schedule_power_loss(loss.remaining_changes);
    }
    Ok(())
}
