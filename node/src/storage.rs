//! The persistent storage of a node: its identity, its files, and its copy of the metadata.

use crate::data_dir::{DataDir, DataDirError};
use peer::security::SecretStore;
use proto::{
    format::ClusterFormat,
    id::{ClusterId, NodeId, StoreId},
};
use raft::group::applied::{AppliedState, SledState};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};
use store::disk::{Disk, RealDisk, TemporaryDisk};

/// Opens a node's storage.
pub trait StorageProvider: Send + Sync {
    /// Opens the storage at `path` and locks it against other processes. Creates it if it does not
    /// exist. A node without an id gets the given one.
    fn open(&self, path: &Path, new_node_id: NodeId) -> Result<Box<dyn NodeStorage>, DataDirError>;
}

/// A node's storage, locked until it is dropped. Everything that it acknowledges survives a power
/// failure.
pub trait NodeStorage: SecretStore + Send + Sync {
    /// The id of the node.
    fn node(&self) -> NodeId;

    /// The id that the store gets if it has no log. Only an injected bug of the simulator returns
    /// another one than `random`.
    fn choose_store_id(&self, random: StoreId) -> StoreId {
        random
    }

    /// The cluster to which the node belongs, or `None` before it has joined one.
    fn cluster(&self) -> Result<Option<ClusterId>, DataDirError>;

    /// Records permanently that the node belongs to `cluster`.
    fn set_cluster(&self, cluster: ClusterId) -> Result<(), DataDirError>;

    /// Records permanently that the files may have this format.
    fn raise_format(&self, format: ClusterFormat) -> Result<(), DataDirError>;

    /// The files of the store and of the metadata's logs.
    fn disk(&self) -> io::Result<Arc<dyn Disk>>;

    /// A new, empty disk whose files end with the process.
    fn temporary_disk(&self) -> io::Result<Arc<dyn Disk>>;

    /// Records permanently that the node was removed from its cluster, and deletes all secrets.
    fn record_removal(&self) -> Result<(), DataDirError>;

    fn is_removed(&self) -> Result<bool, DataDirError>;

    /// Deletes the node's key, certificate and id, so that its next start joins as a new node.
    fn forget_identity(&self) -> Result<(), DataDirError>;

    /// The directory of the audit log, or `None` in the simulator.
    fn audit_log_directory(&self) -> Option<PathBuf>;

    /// The applied state of the metadata group `group`.
    fn applied_state(&self, group: &str) -> Box<dyn AppliedState>;
}

/// A directory in the machine's file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct FileSystemStorage;

impl StorageProvider for FileSystemStorage {
    fn open(&self, path: &Path, new_node_id: NodeId) -> Result<Box<dyn NodeStorage>, DataDirError> {
        Ok(Box::new(DataDir::open(path, new_node_id)?))
    }
}

impl SecretStore for DataDir {
    fn secret(&self, name: &str) -> io::Result<Option<String>> {
        Self::secret(self, name).map_err(io::Error::other)
    }

    fn write_secret(&self, name: &str, text: &str) -> io::Result<()> {
        Self::write_secret(self, name, text).map_err(io::Error::other)
    }
}

impl NodeStorage for DataDir {
    fn node(&self) -> NodeId {
        Self::node(self)
    }

    fn cluster(&self) -> Result<Option<ClusterId>, DataDirError> {
        Self::cluster(self)
    }

    fn set_cluster(&self, cluster: ClusterId) -> Result<(), DataDirError> {
        Self::set_cluster(self, cluster)
    }

    fn raise_format(&self, format: ClusterFormat) -> Result<(), DataDirError> {
        Self::raise_format(self, format)
    }

    fn disk(&self) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(RealDisk::open(self.path())?))
    }

    fn temporary_disk(&self) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(TemporaryDisk::new(self.path())?))
    }

    fn record_removal(&self) -> Result<(), DataDirError> {
        Self::record_removal(self)
    }

    fn is_removed(&self) -> Result<bool, DataDirError> {
        Self::is_removed(self)
    }

    fn forget_identity(&self) -> Result<(), DataDirError> {
        Self::forget_identity(self)
    }

    fn audit_log_directory(&self) -> Option<PathBuf> {
        Some(self.join("audit"))
    }

    fn applied_state(&self, group: &str) -> Box<dyn AppliedState> {
        Box::new(SledState::new(self.join("meta").join(group)))
    }
}
