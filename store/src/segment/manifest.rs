//! The manifest of a segment directory: it lists the segments that must exist, so that a deleted
//! file is noticed. Nothing else would reveal the loss of the newest segments.
//!
//! It is an empty file `manifest-ID` for each segment. Such a file needs no data block,
//! so the manifest can change on a full disk. A segment is listed after it is durable, and is taken
//! off the list before it is deleted. A crash therefore leaves at most a segment that is not listed.
//!
//! One more empty file, `manifest-sum-CHECKSUM-ID`, has a checksum of the list in its name. It
//! reveals segments that were lost together with their entries, as in a copy that was made during a
//! compaction. While an entry changes, the checksum leaves out that `ID`; otherwise `ID` is 0.
//!
//! Such a copy may miss the checksum too, which is renamed meanwhile. The empty file `manifest-v2` never
//! changes, and tells this case from a new directory, which has no checksum yet.

use super::SegmentId;
use crate::disk::{Disk, is_resource_exhausted};
use parking_lot::Mutex;
use std::{collections::BTreeSet, io, sync::Arc};

const PREFIX: &str = "manifest-";
const CHECKSUM_PREFIX: &str = "manifest-sum-";
const VERSION_FILE: &str = "manifest-v2";
/// No segment has this id.
const NO_SEGMENT: SegmentId = SegmentId(0);

pub(crate) struct Manifest {
    disk: Arc<dyn Disk>,
    folder: String,
    /// Also locked while the list changes.
    losses: Mutex<ManifestLosses>,
}

/// What was missing when the log was opened.
#[derive(Default)]
struct ManifestLosses {
    /// The listed segments whose files were not found.
    segments: Vec<SegmentId>,
    /// Whether the list contradicts its checksum. That checksum stays until the loss is recorded.
    has_wrong_checksum: bool,
}

/// The files of a manifest.
struct ManifestFiles {
    listed: BTreeSet<SegmentId>,
    /// The names of the files with a checksum. Only a copy has several.
    checksums: Vec<String>,
    has_version_file: bool,
}

impl ManifestFiles {
    /// Whether a checksum describes these segments.
    fn has_checksum_of(&self, segments: &BTreeSet<SegmentId>) -> bool {
        self.checksums.iter().any(|name| {
            let changing = name.rsplit_once('-').and_then(|(_, id)| parse_id(id));
            changing.is_some_and(|changing| *name == checksum_name(segments, changing))
        })
    }
}

fn parse_id(text: &str) -> Option<SegmentId> {
    u64::from_str_radix(text, 16).ok().map(SegmentId)
}

fn checksum_name(segments: &BTreeSet<SegmentId>, changing: SegmentId) -> String {
    let checksum = segments
        .iter()
        .filter(|id| **id != changing)
        .fold(0, |crc, id| crc32c::crc32c_append(crc, &id.0.to_le_bytes()));
    format!("{CHECKSUM_PREFIX}{checksum:08x}-{changing}")
}

impl Manifest {
    pub(super) fn new(disk: Arc<dyn Disk>, directory: &str) -> Self {
        Self { disk, folder: directory.to_owned(), losses: Mutex::default() }
    }

    /// The listed segments.
    pub(super) fn read(&self) -> io::Result<BTreeSet<SegmentId>> {
        Ok(self.read_files()?.listed)
    }

    fn read_files(&self) -> io::Result<ManifestFiles> {
        let mut names = self.disk.list(&self.folder)?;
        let listed = names
            .iter()
            .filter_map(|name| name.strip_prefix(PREFIX))
            .filter_map(parse_id)
            .collect();
        let has_version_file = names.iter().any(|name| name == VERSION_FILE);
        names.retain(|name| name.starts_with(CHECKSUM_PREFIX));
        Ok(ManifestFiles { listed, checksums: names, has_version_file })
    }

    /// Records which segments are missing, and lists those that exist and are not listed yet.
    pub(super) fn reconcile(&self, existing: &BTreeSet<SegmentId>) -> io::Result<()> {
        let files = self.read_files()?;
        let listed = &files.listed;
        let is_unchecked = !files.has_version_file && files.checksums.is_empty();
        let is_complete = is_unchecked
            || files.has_checksum_of(listed)
            || files.has_checksum_of(&(listed | existing));
        *self.losses.lock() = ManifestLosses {
            segments: listed.difference(existing).copied().collect(),
            has_wrong_checksum: !is_complete,
        };
        existing.difference(listed).try_for_each(|id| self.add(*id))
    }

    /// Lists a segment whose file is durable. If no file can be created, the next start lists it.
    pub(crate) fn add(&self, id: SegmentId) -> io::Result<()> {
        let create = |path: &str| {
            self.disk.create(path, 0)?;
            // A checksum is durable by now.
            if !self.read_files()?.has_version_file {
                self.disk.create(&format!("{}/{VERSION_FILE}", self.folder), 0)?;
            }
            Ok(())
        };
        match self.change(id, create) {
            Err(error) if is_resource_exhausted(&error) => Ok(()),
            result => result,
        }
    }

    /// Takes a segment off the list. The change is durable on return.
    pub(crate) fn remove(&self, id: SegmentId) -> io::Result<()> {
        self.change(id, |path| match self.disk.delete(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            deleted => deleted,
        })
    }

    /// Changes the entry of a segment, so that the checksum is right after a crash at any step.
    fn change(&self, id: SegmentId, change: impl FnOnce(&str) -> io::Result<()>) -> io::Result<()> {
        let losses = self.losses.lock();
        if !losses.has_wrong_checksum {
            // An earlier change may have failed before its sync.
            self.disk.sync_dir(&self.folder)?;
            self.write_checksum(id)?;
            self.disk.sync_dir(&self.folder)?;
        }
        change(&format!("{}/{PREFIX}{id}", self.folder))?;
        self.disk.sync_dir(&self.folder)?;
        if !losses.has_wrong_checksum {
            self.write_checksum(NO_SEGMENT)?;
        }
        Ok(())
    }

    fn write_checksum(&self, changing: SegmentId) -> io::Result<()> {
        let files = self.read_files()?;
        let path = |name: &str| format!("{}/{name}", self.folder);
        let new = checksum_name(&files.listed, changing);
        let mut old = files.checksums.iter().filter(|name| **name != new);
        if !files.checksums.contains(&new) {
            match old.next() {
                Some(name) => self.disk.rename(&path(name), &path(&new))?,
                None => drop(self.disk.create(&path(&new), 0)?),
            }
        }
        old.try_for_each(|name| self.disk.delete(&path(name)))
    }

    /// The missing segments whose ids are known.
    pub(crate) fn missing(&self) -> Vec<SegmentId> {
        self.losses.lock().segments.clone()
    }

    pub(crate) fn has_missing(&self) -> bool {
        let losses = self.losses.lock();
        losses.has_wrong_checksum || !losses.segments.is_empty()
    }

    /// Takes the missing segments off the list. Until the log has continued without them, their files
    /// can be put back.
    pub(crate) fn remove_missing(&self) -> io::Result<()> {
        let losses = std::mem::take(&mut *self.losses.lock());
        // Any change also corrects the checksum.
        let checksum = losses.has_wrong_checksum.then_some(NO_SEGMENT);
        losses.segments.into_iter().chain(checksum).try_for_each(|id| self.remove(id))
    }
}
