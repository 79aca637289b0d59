//! Writes the hint files of segments whose entries are all committed or truncated.

use super::MaintenanceError;
use crate::{
    hint::{self, HintContent, HintFile, SegmentSummary, hint_path},
    segment_table::TrackedSegment,
    store::Store,
};
use proto::hlc::Hlc;
use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

impl Store {
    /// Writes the hint file of one full segment whose entries are all committed or truncated.
    /// Returns whether there was one.
    pub fn hint_step(&self) -> Result<bool, MaintenanceError> {
        let _maintenance_guard = self.maintenance.lock();
        let all = self.segments.all();
        let synced = self.progress.synced_group.load(Ordering::Acquire);
        // A restart reads the shard states at the head of the newest log segment. So the newest
        // segment whose head is durable gets no hint file.
        let newest_durable = all
            .iter()
            .filter(|tracked| !tracked.is_base)
            .map(|tracked| &tracked.segment)
            .filter(|segment| segment.header.first_group <= synced)
            .map(|segment| segment.id)
            .max();
        let next_segment = all.iter().find(|tracked| {
            let lifecycle = tracked.lifecycle.lock();
            let is_complete = lifecycle.hint.is_none()
                && lifecycle.end.is_some()
                && lifecycle.uncommitted_entries == 0;
            is_complete
                && (tracked.is_base
                    || newest_durable.is_some_and(|newest| tracked.segment.id < newest))
        });
        let Some(tracked) = next_segment else {
            return Ok(false);
        };
        self.write_hint(tracked).map_err(MaintenanceError::with_context("writing a hint file"))?;
        Ok(true)
    }

    /// The lock can be released while the file is written, because the segment is complete and
    /// nothing is added to its content.
    fn write_hint(&self, tracked: &Arc<TrackedSegment>) -> io::Result<()> {
        let mut lifecycle = tracked.lifecycle.lock();
        lifecycle.unwritten_hint.sort_and_deduplicate();
        let views = self.views.read().views_by_number();
        let encoded = hint::encode(
            &summarize(tracked, lifecycle.end, lifecycle.last_group, &lifecycle.unwritten_hint),
            &lifecycle.unwritten_hint,
            &views,
        );
        drop(lifecycle);
        encoded.write(&self.directory, tracked.segment.id)?;
        self.directory.sync()?;
        let file = HintFile::open(
            self.directory.disk().as_ref(),
            &hint_path(&self.directory, tracked.segment.id),
        )?;
        let file = file.ok_or_else(|| io::Error::other("the new hint file cannot be read"))?;
        let mut lifecycle = tracked.lifecycle.lock();
        lifecycle.hint = Some(Arc::new(file));
        lifecycle.unwritten_hint = HintContent::default();
        Ok(())
    }
}

fn summarize(
    tracked: &TrackedSegment,
    end: Option<u64>,
    last_group: u64,
    content: &HintContent,
) -> SegmentSummary {
    let header = &tracked.segment.header;
    SegmentSummary {
        segment: tracked.segment.id.0,
        end: end.unwrap_or(tracked.segment.size_bytes()),
        first_group: header.first_group,
        last_group,
        created_after_group: header.created_after_group,
        largest_hlc: content.entries.iter().map(|entry| entry.hlc).max().unwrap_or(Hlc::ZERO),
        row_bytes: content.rows.iter().map(|row| row.location.length() as u64).sum(),
    }
}
