//! A node's data directory: the ids of the node and of its cluster, and a lock so that only one
//! process uses it.
//!
//! ```text
//! LOCK  format  node-id  cluster-id  clock  meta/  raft/  store/  snapshots/  cache/  secrets/  audit/
//! ```
//!
//! The directory of a node that was removed from its cluster has a file `removed` and no secrets.
//!
//! The id of the store is in `store/`, together with the rows.

use migrate::format::StoredFormatError;
use peer::security::OWN_SECRETS;
use proto::{
    format::{ClusterFormat, FormatRange},
    id::{ClusterId, NodeId},
};
use rustix::fs::{FlockOperation, flock};
use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    str::FromStr,
};

/// The file with the newest cluster format that the directory may contain.
const FORMAT_FILE: &str = "format";

const LOCK_FILE: &str = "LOCK";
const NODE_FILE: &str = "node-id";
/// The folder of files that only the node's user may read.
const SECRETS: &str = "secrets";
/// The file with the node's id that exists once the node was removed from its cluster.
const REMOVED_FILE: &str = "removed";

/// A data directory that is locked by this process until the value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    node: NodeId,
    _lock: File,
}

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file operation failed.
    #[error("could not {operation} {path}: {source}")]
    Io {
        /// The operation that failed, as a verb.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error(
        "data directory {0} is in use by another process; stop that process or choose another --data-dir"
    )]
    InUse(PathBuf),
    /// The directory's format is not one of this release.
    #[error("this program cannot use the data directory {path}, because it {reason}")]
    Format { path: PathBuf, reason: StoredFormatError },
    /// A file with an id has other content.
    #[error(
        "{path} contains {text:?}, which is not a valid number; restore the file, or start a new node with an empty directory"
    )]
    Damaged {
        path: PathBuf,
        /// The content of the file.
        text: String,
    },
    /// The directory belongs to another cluster.
    #[error(
        "data directory {path} belongs to cluster {found}, not to {expected}; choose another --data-dir"
    )]
    OtherCluster {
        path: PathBuf,
        /// The cluster in the directory.
        found: ClusterId,
        /// The cluster that the node was to join.
        expected: ClusterId,
    },
}

impl DataDir {
    /// Locks the directory, and creates it if it does not exist. `new_id` becomes the node's id if
    /// the directory has none.
    pub fn open(path: &Path, new_id: NodeId) -> Result<Self, DataDirError> {
        let io = |operation, at: &Path| {
            let path = at.to_owned();
            move |source| DataDirError::Io { operation, path, source }
        };
        fs::create_dir_all(path).map_err(io("create data directory", path))?;
        let lock_path = path.join(LOCK_FILE);
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&lock_path)
            .map_err(io("open", &lock_path))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| DataDirError::InUse(path.to_owned()))?;
        let format = read_or_write(&path.join(FORMAT_FILE), FormatRange::SUPPORTED.oldest.0)?;
        let checked = migrate::format::check_stored(ClusterFormat(format));
        checked.map_err(|reason| DataDirError::Format { path: path.to_owned(), reason })?;
        let node = read_or_write(&path.join(NODE_FILE), new_id)?;
        Ok(Self { path: path.to_owned(), node, _lock: lock })
    }

    /// The id of the node that the directory belongs to.
    pub const fn node(&self) -> NodeId {
        self.node
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The path of a file or folder in the directory.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// The cluster that the node belongs to; `None` if it has not joined one yet.
    pub fn cluster(&self) -> Result<Option<ClusterId>, DataDirError> {
        read_id(&self.join("cluster-id"))
    }

    /// Reads a secret; `None` if it does not exist.
    pub fn secret(&self, name: &str) -> Result<Option<String>, DataDirError> {
        let path = self.join(SECRETS).join(name);
        match fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(DataDirError::Io { operation: "read", path, source }),
        }
    }

    /// Writes a secret that only the owner of the directory can read.
    pub fn write_secret(&self, name: &str, text: &str) -> Result<(), DataDirError> {
        let folder = self.join(SECRETS);
        let path = folder.join(name);
        let result = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&folder)
            .and_then(|()| write_durably(&path, text, FileVisibility::Owner));
        result.map_err(|source| DataDirError::Io { operation: "write", path, source })
    }

    /// Records that the node was removed, and then deletes its secrets. A repeated call completes
    /// an interrupted one.
    pub fn record_removal(&self) -> Result<(), DataDirError> {
        read_or_write(&self.join(REMOVED_FILE), self.node)?;
        let path = self.join(SECRETS);
        let deleted = fs::remove_dir_all(&path).and_then(|()| File::open(&self.path)?.sync_all());
        match deleted {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(DataDirError::Io { operation: "delete", path, source })
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Deletes the node's key and certificate, and then its id. After a crash in between, the node
    /// requests a new certificate for its old id.
    pub fn forget_identity(&self) -> Result<(), DataDirError> {
        let secrets = OWN_SECRETS.map(|name| self.join(SECRETS).join(name));
        for path in secrets.into_iter().chain([self.join(NODE_FILE)]) {
            let folder = path.parent().expect("files of a data directory have a folder");
            match fs::remove_file(&path).and_then(|()| File::open(folder)?.sync_all()) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(DataDirError::Io { operation: "delete", path, source });
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Whether the node was removed from its cluster.
    pub fn is_removed(&self) -> Result<bool, DataDirError> {
        Ok(read_id(&self.join(REMOVED_FILE))? == Some(self.node))
    }

    /// Records that the directory may contain data of this format, so that older releases refuse it.
    pub fn raise_format(&self, format: ClusterFormat) -> Result<(), DataDirError> {
        let path = self.join(FORMAT_FILE);
        if read_id(&path)?.map(ClusterFormat) >= Some(format) {
            return Ok(());
        }
        write_durably(&path, &format.to_string(), FileVisibility::All)
            .map_err(|source| DataDirError::Io { operation: "write", path, source })
    }

    /// Deletes all contents if the node was removed, so that the next start is that of a new node. A
    /// repeated call completes an interrupted one.
    pub fn empty_if_removed(self) -> Result<(), DataDirError> {
        let marker = self.join(REMOVED_FILE);
        if !marker.exists() {
            return Ok(());
        }
        tracing::info!("this node was removed; it deletes its data, and joins as a new node");
        let delete_all = || {
            for entry in fs::read_dir(&self.path)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    fs::remove_dir_all(entry.path())?;
                } else if entry.file_name() != LOCK_FILE && entry.file_name() != REMOVED_FILE {
                    fs::remove_file(entry.path())?;
                }
            }
            File::open(&self.path)?.sync_all()?;
            fs::remove_file(&marker)
        };
        let path = self.path.clone();
        delete_all().map_err(|source| DataDirError::Io { operation: "empty", path, source })
    }

    /// Binds the node to `cluster` permanently.
    pub fn set_cluster(&self, cluster: ClusterId) -> Result<(), DataDirError> {
        match read_or_write(&self.join("cluster-id"), cluster)? {
            found if found == cluster => Ok(()),
            found => Err(DataDirError::OtherCluster {
                path: self.path.clone(),
                found,
                expected: cluster,
            }),
        }
    }
}

fn read_id<T: FromStr>(file: &Path) -> Result<Option<T>, DataDirError> {
    match fs::read_to_string(file) {
        Ok(text) => match text.trim().parse() {
            Ok(id) => Ok(Some(id)),
            Err(_) => Err(DataDirError::Damaged { path: file.to_owned(), text }),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(DataDirError::Io { operation: "read", path: file.to_owned(), source }),
    }
}

fn read_or_write<T: FromStr + ToString>(file: &Path, new_id: T) -> Result<T, DataDirError> {
    if let Some(id) = read_id(file)? {
        return Ok(id);
    }
    write_durably(file, &new_id.to_string(), FileVisibility::All)
        .map_err(|source| DataDirError::Io { operation: "write", path: file.to_owned(), source })?;
    Ok(new_id)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileVisibility {
    /// Every user with access to the directory.
    All,
    /// Only the user that the node runs as.
    Owner,
}

/// Writes a small file atomically: to a temporary file first, which is then renamed. The folder is
/// synced, so a power loss leaves either the old content or the new one.
pub(crate) fn write_durably(file: &Path, text: &str, readers: FileVisibility) -> io::Result<()> {
    let temporary = file.with_extension("new");
    let mode = match readers {
        FileVisibility::All => 0o644,
        FileVisibility::Owner => 0o600,
    };
    // A temporary file that a crash left behind may have wider permissions.
    let _ = fs::remove_file(&temporary);
    let mut out = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
    out.write_all(text.as_bytes())?;
    out.sync_all()?;
    fs::rename(&temporary, file)?;
    let folder = file.parent().expect("files of a data directory have a folder");
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_retains_its_node_id_and_refuses_a_second_process() {
        let folder = tempfile::tempdir().unwrap();
        let first = DataDir::open(folder.path(), NodeId(7)).unwrap();
        let second = DataDir::open(folder.path(), NodeId(8)).unwrap_err();
        assert!(second.to_string().contains("in use by another process"), "{second}");
        drop(first);
        assert_eq!(DataDir::open(folder.path(), NodeId(9)).unwrap().node(), NodeId(7));
    }

    #[test]
    fn directory_of_another_cluster_or_newer_release_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let dir = DataDir::open(folder.path(), NodeId(7)).unwrap();
        assert_eq!(dir.cluster().unwrap(), None);
        dir.set_cluster(ClusterId(1)).unwrap();
        dir.set_cluster(ClusterId(1)).unwrap();
        assert!(
            dir.set_cluster(ClusterId(2)).unwrap_err().to_string().contains("belongs to cluster")
        );
        drop(dir);
        fs::write(folder.path().join("format"), "999").unwrap();
        let newer = DataDir::open(folder.path(), NodeId(7)).unwrap_err();
        assert!(newer.to_string().contains("is too old"), "{newer}");
        fs::write(folder.path().join("format"), "2").unwrap();
        let unreleased = DataDir::open(folder.path(), NodeId(7)).unwrap_err();
        assert!(unreleased.to_string().contains("load them into a new cluster"), "{unreleased}");
    }

    #[test]
    fn format_only_rises() {
        let folder = tempfile::tempdir().unwrap();
        let dir = DataDir::open(folder.path(), NodeId(7)).unwrap();
        let read = || fs::read_to_string(dir.join(FORMAT_FILE)).unwrap();
        assert_eq!(read(), FormatRange::SUPPORTED.oldest.to_string());
        dir.raise_format(ClusterFormat(902)).unwrap();
        dir.raise_format(ClusterFormat(901)).unwrap();
        assert_eq!(read(), "902");
    }

    #[test]
    fn only_the_directory_of_a_removed_node_is_emptied() {
        let folder = tempfile::tempdir().unwrap();
        let open = |new_id| DataDir::open(folder.path(), NodeId(new_id)).unwrap();
        fs::create_dir(folder.path().join("store")).unwrap();
        open(7).empty_if_removed().unwrap();
        assert!(open(8).node() == NodeId(7) && folder.path().join("store").exists());
        open(8).record_removal().unwrap();
        open(8).empty_if_removed().unwrap();
        assert!(open(9).node() == NodeId(9) && !folder.path().join("store").exists());
    }

    #[test]
    fn damaged_id_is_reported_and_not_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("node-id"), "zzz").unwrap();
        let error = DataDir::open(folder.path(), NodeId(7)).unwrap_err();
        assert!(error.to_string().contains("\"zzz\""), "{error}");
        assert_eq!(fs::read_to_string(folder.path().join("node-id")).unwrap(), "zzz");
    }
}
