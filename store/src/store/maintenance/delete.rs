//! Deletes segments that have no live rows and whose entries nobody needs, and creates spare files.

use super::{MaintenanceError, MaintenanceState};
use crate::{
    config::window_start,
    hint::hint_path,
    segment::SegmentId,
    segment_table::{RetainedTombstones, TrackedSegment},
    store::Store,
};
use proto::hlc::Hlc;
use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

/// How far the clocks of other nodes may be behind this node's clock.
const MAX_CLOCK_LAG_MILLIS: u64 = 60_000;

impl Store {
    /// Creates one spare file for the log unless there are enough. This may write a segment full
    /// of zeros. If it is not called, the writer has to create the file itself. Returns whether a file
    /// was created.
    pub fn prepare_spare_step(&self) -> Result<bool, MaintenanceError> {
        let created = self.directory.prepare_spare();
        // Measure the disk space here too, not only after compaction has freed some. Other
        // processes use the disk, and a store that compacts nothing would otherwise notice a full
        // disk only by a failed write. Measure it after the file was created, since a spare file
        // counts as free space.
        self.refresh_disk_space();
        created.map_err(MaintenanceError::with_context("creating a spare segment"))
    }

    /// Deletes the compacted segments that are no longer needed. Returns the size of the deleted
    /// files.
    pub(super) fn delete_compacted_segments(
        &self,
        maintenance: &mut MaintenanceState,
    ) -> Result<u64, MaintenanceError> {
        let synced = self.progress.synced_group.load(Ordering::Acquire);
        let mut freed_bytes = 0;
        let mut retained = Vec::new();
        for (tracked, last_commit_group) in std::mem::take(&mut maintenance.compacted) {
            if tracked.live_rows() > 0 {
                // A corrupt row stayed, or a row points at the segment again. The segment can be
                // compacted again.
                continue;
            }
            if last_commit_group > synced || !self.is_deletable(&tracked) {
                retained.push((tracked, last_commit_group));
                continue;
            }
            freed_bytes += tracked.segment.size_bytes();
            let deletion = self.delete_segment(tracked);
            if let Err(error) = deletion {
                maintenance.compacted.extend(retained);
                return Err(MaintenanceError { operation: "deleting a segment", error });
            }
        }
        maintenance.compacted = retained;
        if freed_bytes > 0 {
            // The records that these tombstones hid may be deleted now.
            for tracked in self.segments.all() {
                tracked.lifecycle.lock().retained = RetainedTombstones::default();
            }
        }
        Ok(freed_bytes)
    }

    /// The time from which the deduplication window counts back: the newest HLC timestamp in the
    /// log. In an idle log it is the time that the driver reported, minus a margin for slower
    /// clocks of other nodes. A timestamp after the reported time does not count, because it comes
    /// from a clock that was ahead.
    fn deduplication_time(&self) -> Hlc {
        let reported_millis = match self.wall_millis() {
            0 => return self.largest_hlc(),
            millis => millis,
        };
        let idle_millis = reported_millis.saturating_sub(MAX_CLOCK_LAG_MILLIS);
        let newest = self.largest_hlc().min(Hlc::from_millis(reported_millis));
        newest.max(Hlc::from_millis(idle_millis))
    }

    fn delete_segment(&self, tracked: Arc<TrackedSegment>) -> io::Result<()> {
        let slot = tracked.slot;
        let id = tracked.segment.id;
        self.segments.remove(slot);
        let segment = Arc::clone(&tracked.segment);
        drop(tracked);
        self.directory.remove_segment(segment)?;
        // Delete the hint file after the segment. A segment without a hint file would be read
        // completely; a hint file without a segment is harmless.
        self.delete_hint_file(id)
    }

    /// It succeeds if the file was deleted before, because it was corrupt.
    pub(super) fn delete_hint_file(&self, segment: SegmentId) -> io::Result<()> {
        match self.directory.disk().delete(&hint_path(&self.directory, segment)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Whether a segment could be deleted if it had no live rows.
    pub(super) fn is_deletable(&self, tracked: &Arc<TrackedSegment>) -> bool {
        if tracked.is_base {
            return true;
        }
        let lifecycle = tracked.lifecycle.lock();
        let Some(hint) = lifecycle.hint.clone() else {
            return false;
        };
        if lifecycle.covered_by_group.is_none_or(|group| group > self.synced_through()) {
            return false;
        }
        let has_truncations = lifecycle.has_truncations;
        drop(lifecycle);
        // If a restart has to read older segments again, it needs the truncations of this one.
        let is_oldest = || {
            !self
                .segments
                .all()
                .iter()
                .any(|other| !other.is_base && other.segment.id < tracked.segment.id)
        };
        if has_truncations && !is_oldest() {
            return false;
        }
        let oldest_request =
            window_start(self.deduplication_time(), self.settings.deduplication_window);
        // If `erase_within` is only minutes, its promise counts more than the requests that a restart would find.
        let has_recent_requests =
            hint.summary.largest_hlc >= oldest_request && !self.is_overdue(tracked);
        let has_entries = hint.sections.iter().any(|section| section.entry_count > 0);
        let is_needed =
            (has_recent_requests && has_entries) || self.log_consumers.lock().has_consumer(&hint);
        !is_needed
    }
}
