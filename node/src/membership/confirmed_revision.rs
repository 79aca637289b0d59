//! Stores the revision of the registry that this node has promised never to fall behind.
//!
//! A node that does not vote keeps the newest registry only in memory. After a restart, it could
//! otherwise serve with the older state of its former Raft log, or with that of a lagging peer.

use proto::id::Revision;
use raft::group::RaftGroupId;
use std::io;
use store::disk::{Disk, read_file, replace_file};

const FILE_NAME: &str = "confirmed-revision";

fn directory() -> String {
    format!("raft/{}", RaftGroupId::Global)
}

/// The file's path in the data directory.
pub fn path() -> String {
    format!("{}/{FILE_NAME}", directory())
}

/// Returns revision 0 if the node has promised nothing.
pub fn read(disk: &dyn Disk) -> io::Result<Revision> {
    match read_file(disk, &path())? {
        Some(json) => Ok(serde_json::from_slice(&json)?),
        None => Ok(Revision(0)),
    }
}

/// Stores a revision unless the file has a later one. Only one thread may call this at a time.
pub fn raise(disk: &dyn Disk, revision: Revision) -> io::Result<()> {
    if read(disk)? >= revision {
        return Ok(());
    }
    disk.create_dir(&directory())?;
    replace_file(disk, &directory(), FILE_NAME, &serde_json::to_vec(&revision)?)
}
