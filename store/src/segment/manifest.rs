//! The manifest of a segment directory: it lists the segments that must exist, so that a deleted
//! file is noticed. Nothing else would reveal the loss of the newest segments.
//!
//! It is an empty file `manifest-ID` for each segment. Such a file needs no data block,
//! so the manifest can change on a full disk. A segment is listed after it is durable, and is taken
//! off the list before it is deleted. A crash therefore leaves at most a segment that is not listed.

use super::SegmentId;
use crate::disk::{Disk, is_resource_exhausted};
use parking_lot::Mutex;
use std::{collections::BTreeSet, io, sync::Arc};

const PREFIX: &str = "manifest-";

pub(crate) struct Manifest {
    disk: Arc<dyn Disk>,
    folder: String,
    /// The listed segments whose files were not found.
    missing: Mutex<Vec<SegmentId>>,
}

impl Manifest {
    pub(super) fn new(disk: Arc<dyn Disk>, directory: &str) -> Self {
        Self {
            disk,
            folder: directory.to_owned(),
            missing: Mutex::default(),
        }
    }

    /// The listed segments.
    pub(super) fn read(&self) -> io::Result<BTreeSet<SegmentId>> {
        let names = self.disk.list(&self.folder)?;
        let ids = names.iter().filter_map(|name| name.strip_prefix(PREFIX));
        let ids = ids.map(|id| u64::from_str_radix(id, 16));
        Ok(ids.flatten().map(SegmentId).collect())
    }

    /// Records which segments are missing, and lists those that exist and are not listed yet.
    pub(super) fn reconcile(&self, existing: &BTreeSet<SegmentId>) -> io::Result<()> {
        let listed = self.read()?;
        *self.missing.lock() = listed.difference(existing).copied().collect();
        existing
            .difference(&listed)
            .try_for_each(|id| self.add(*id))
    }

    /// Lists a segment whose file is durable. If no file can be created, the next start lists it.
    pub(crate) fn add(&self, id: SegmentId) -> io::Result<()> {
        let create = || {
            self.disk.create(&self.path(id), 0)?;
            self.disk.sync_dir(&self.folder)
        };
        match create() {
            Err(error) if is_resource_exhausted(&error) => Ok(()),
            result => result,
        }
    }

    /// Takes a segment off the list. The change is durable on return.
    pub(crate) fn remove(&self, id: SegmentId) -> io::Result<()> {
        match self.disk.delete(&self.path(id)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            deleted => deleted.and_then(|()| self.disk.sync_dir(&self.folder)),
        }
    }

    pub(crate) fn missing(&self) -> Vec<SegmentId> {
        self.missing.lock().clone()
    }

    /// Takes the missing segments off the list. Until the log has continued without them, their files
    /// can be put back.
    pub(crate) fn remove_missing(&self) -> io::Result<()> {
        let missing = std::mem::take(&mut *self.missing.lock());
        missing.into_iter().try_for_each(|id| self.remove(id))
    }

    fn path(&self, id: SegmentId) -> String {
        format!("{}/{PREFIX}{id}", self.folder)
    }
}
