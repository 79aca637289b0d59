//! A directory of segment files: it assigns ids, prepares spare files and deletes old segments. The
//! log's writer and the background steps share it.

use super::{Segment, SegmentDisposal, SegmentId, SegmentLogConfig, manifest::Manifest};
use crate::disk::{Disk, is_resource_exhausted};
use parking_lot::Mutex;
use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// The files of a segment log. The log's writer and other threads share them.
pub struct SegmentDirectory {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) settings: SegmentLogConfig,
    pub(crate) manifest: Manifest,
    next_id: AtomicU64,
    new_file_owner: AtomicU64,
    spares: Mutex<Vec<String>>,
    /// Whether the log is past its [first segments](SegmentLogConfig::first_segment_bytes).
    has_grown: AtomicBool,
}

impl fmt::Debug for SegmentDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Directory({})", self.settings.directory)
    }
}

impl SegmentDirectory {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        settings: SegmentLogConfig,
        next_id: u64,
        spares: Vec<String>,
    ) -> Self {
        Self {
            manifest: Manifest::new(Arc::clone(&disk), &settings.directory),
            has_grown: AtomicBool::new(
                !spares.is_empty()
                    || !(1..settings.segment_bytes).contains(&settings.first_segment_bytes),
            ),
            disk,
            settings,
            next_id: AtomicU64::new(next_id),
            new_file_owner: AtomicU64::new(0),
            spares: Mutex::new(spares),
        }
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// The settings that the log was opened with.
    pub fn settings(&self) -> &SegmentLogConfig {
        &self.settings
    }

    /// Sets the owner of all files that are created from now on; see
    /// [`SegmentHeader::owner`](super::SegmentHeader::owner).
    pub fn set_owner(&self, owner: u64) {
        self.new_file_owner.store(owner, Ordering::Relaxed);
    }

    /// The owner of new files; 0 if none was set.
    pub fn owner(&self) -> u64 {
        self.new_file_owner.load(Ordering::Relaxed)
    }

    /// The segments that the manifest lists and whose files were not found when the log was opened.
    /// Empty once the log has continued without them.
    pub fn missing_segments(&self) -> Vec<SegmentId> {
        self.manifest.missing()
    }

    /// Whether there are [missing segments](Self::missing_segments), or others that were lost together
    /// with their entries in the manifest.
    pub fn has_missing_segments(&self) -> bool {
        self.manifest.has_missing()
    }

    /// Returns an id that no other segment of this directory has, had or will have.
    pub fn next_id(&self) -> SegmentId {
        SegmentId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// The path of the file with this id and extension.
    pub fn path(&self, id: SegmentId, extension: &str) -> String {
        format!("{}/{id}.{extension}", self.settings.directory)
    }

    /// Makes created, renamed and deleted file names durable.
    pub fn sync(&self) -> io::Result<()> {
        self.disk.sync_dir(&self.settings.directory)
    }

    /// Creates one spare file unless there are enough. It writes a segment full of zeros, so call
    /// it on a thread that may block. Returns whether it created a file.
    pub fn prepare_spare(&self) -> io::Result<bool> {
        if !self.has_grown.load(Ordering::Relaxed)
            || self.spares.lock().len() >= self.settings.spare_count
        {
            return Ok(false);
        }
        let path = self.create_file(self.settings.segment_bytes)?;
        self.spares.lock().push(path);
        Ok(true)
    }

    /// Records that a segment is filled up to this offset.
    pub(super) fn note_segment_end(&self, end: u64) {
        if end > self.settings.first_segment_bytes / 2 {
            self.has_grown.store(true, Ordering::Relaxed);
        }
    }

    /// The number of spare files.
    pub fn spare_count(&self) -> usize {
        self.spares.lock().len()
    }

    /// Takes a spare file, or creates one if there is none. Returns its path and its size. If the
    /// disk is full, the file is small, but has at least `min_bytes`.
    pub(super) fn take_spare(&self, min_bytes: u64) -> io::Result<(String, u64)> {
        let (size, small_size) = (self.settings.segment_bytes, self.settings.small_segment_bytes);
        if let Some(spare) = self.spares.lock().pop() {
            return Ok((spare, size));
        }
        self.note_segment_end(min_bytes);
        let size = if self.has_grown.load(Ordering::Relaxed) {
            size
        } else {
            self.settings.first_segment_bytes
        };
        match self.create_file(size) {
            Err(error) if is_resource_exhausted(&error) && min_bytes <= small_size => {
                Ok((self.create_file(small_size)?, small_size))
            }
            created => Ok((created?, size)),
        }
    }

    fn create_file(&self, size_bytes: u64) -> io::Result<String> {
        let path = self.path(self.next_id(), "spare");
        self.disk.create(&path, size_bytes)?;
        self.sync()?;
        Ok(path)
    }

    /// Removes a segment from the log. Its file becomes a spare if the settings allow it, a spare
    /// is needed and nobody else reads the segment; otherwise the file is deleted. The change is
    /// durable on return. Readers that still have the segment open continue to read the deleted
    /// file.
    pub fn remove_segment(&self, segment: Arc<Segment>) -> io::Result<()> {
        self.manifest.remove(segment.id)?;
        let needs_spare = self.settings.disposal == SegmentDisposal::Reused
            && self.spares.lock().len() < self.settings.spare_count;
        let has_spare_size = segment.size_bytes() == self.settings.segment_bytes;
        let path = segment.path().to_owned();
        // If a reader still has the file open, the file cannot become a spare: the reader would
        // take the bytes of the next segment for those of this one.
        let is_unused = Arc::into_inner(segment).is_some();
        if needs_spare && has_spare_size && is_unused {
            let spare = self.path(self.next_id(), "spare");
            self.disk.rename(&path, &spare)?;
            self.sync()?;
            self.spares.lock().push(spare);
            return Ok(());
        }
        self.disk.delete(&path)?;
        self.sync()
    }
}
