//! A directory of segment files: it assigns ids, prepares spare files and deletes old segments. The
//! log's writer and the background steps share it.

use super::{Segment, SegmentDisposal, SegmentId, SegmentLogConfig, manifest::Manifest};
use crate::disk::{Disk, SYNC_STEP_BYTES, is_resource_exhausted};
use parking_lot::Mutex;
use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// From this many bytes per sync on, a spare file is not filled with zeros. They would double the bytes that are
/// written, to spare each sync a journal entry of a few KiB.
const LARGE_SYNC_BYTES: u64 = 32 << 10;
/// About how many of the last syncs their average covers.
const AVERAGED_SYNCS: u64 = 32;

/// A file for a future segment.
struct SpareFile {
    path: String,
    /// Otherwise its space is only reserved.
    is_written: bool,
}

/// The files of a segment log. The log's writer and other threads share them.
pub struct SegmentDirectory {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) settings: SegmentLogConfig,
    pub(crate) manifest: Manifest,
    next_id: AtomicU64,
    new_file_owner: AtomicU64,
    spares: Mutex<Vec<SpareFile>>,
    /// The moving average of the bytes that a sync makes durable.
    bytes_per_sync: AtomicU64,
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
            spares: Mutex::new(
                spares.into_iter().map(|path| SpareFile { path, is_written: true }).collect(),
            ),
            bytes_per_sync: AtomicU64::new(0),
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

    /// Creates one spare file unless there are enough, or fills one with zeros once syncs are small again. Call it
    /// on a thread that may block. Returns whether it did either.
    pub fn prepare_spare(&self) -> io::Result<bool> {
        if !self.has_grown.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let mut spares = self.spares.lock();
        if spares.len() < self.settings.spare_count {
            drop(spares);
            let spare = self.create_file(self.settings.segment_bytes)?;
            self.spares.lock().push(spare);
            return Ok(true);
        }
        let reserved = spares.iter().position(|spare| !spare.is_written);
        let Some(position) = reserved.filter(|_| !self.has_large_syncs()) else {
            return Ok(false);
        };
        let path = spares.remove(position).path;
        drop(spares);
        let filled = self.fill_with_zeros(&path);
        self.spares.lock().push(SpareFile { path, is_written: true });
        filled.map(|()| true)
    }

    fn fill_with_zeros(&self, path: &str) -> io::Result<()> {
        let file = self.disk.open(path)?;
        let size = self.settings.segment_bytes;
        let zeros = vec![0; SYNC_STEP_BYTES];
        for offset in (0..size).step_by(zeros.len()) {
            file.write_at(offset, &zeros[..zeros.len().min((size - offset) as usize)])?;
            file.sync()?;
        }
        Ok(())
    }

    /// Records that a sync made this many bytes durable.
    pub(super) fn note_sync(&self, bytes: u64) {
        let average = self.bytes_per_sync.load(Ordering::Relaxed);
        let average = (average * (AVERAGED_SYNCS - 1) + bytes) / AVERAGED_SYNCS;
        self.bytes_per_sync.store(average, Ordering::Relaxed);
    }

    fn has_large_syncs(&self) -> bool {
        self.bytes_per_sync.load(Ordering::Relaxed) >= LARGE_SYNC_BYTES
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
        let size = self.settings.segment_bytes;
        let small_size = self.settings.small_segment_bytes;
        if let Some(spare) = self.spares.lock().pop() {
            return Ok((spare.path, size));
        }
        self.note_segment_end(min_bytes);
        let size = if self.has_grown.load(Ordering::Relaxed) {
            size
        } else {
            self.settings.first_segment_bytes
        };
        match self.create_file(size) {
            Err(error) if is_resource_exhausted(&error) && min_bytes <= small_size => {
                Ok((self.create_file(small_size)?.path, small_size))
            }
            created => Ok((created?.path, size)),
        }
    }

    fn create_file(&self, size_bytes: u64) -> io::Result<SpareFile> {
        let path = self.path(self.next_id(), "spare");
        let is_written = !self.has_large_syncs();
        if is_written {
            self.disk.create(&path, size_bytes)?;
        } else {
            self.disk.reserve(&path, size_bytes)?;
        }
        self.sync()?;
        Ok(SpareFile { path, is_written })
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
            self.spares.lock().push(SpareFile { path: spare, is_written: true });
            return Ok(());
        }
        self.disk.delete(&path)?;
        self.sync()
    }
}
