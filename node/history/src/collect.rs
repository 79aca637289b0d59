//! Reads what a shard has to archive: the entries of its log after the archive position, or its rows as a
//! baseline. All of it may wait for the disk.

use crate::{
    batch::{Gap, PendingRows},
    changes::{Change, ChangeSource},
};
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use proto::{
    entry::{EntryHeader, EntryKind, EntryView},
    id::{LogPosition, RegionId, ShardId, ViewId},
    record::{RecordKind, RecordView},
    row::{EventWriter, PartialAggregate},
};
use registry::{
    Catalog,
    catalog::{CatalogView, ViewKind},
};
use serde_json::json;
use std::{collections::BTreeSet, sync::Arc};
use store::{LogReadError, LogReader, RowSetScan, Store};

const READ_BYTES: usize = 1 << 20;
/// Training sets assume that a write of another region arrives within this time, unless it is listed.
const EXPECTED_DELAY_MILLIS: u64 = 1_000;

/// Reads one shard.
#[derive(Clone)]
pub(crate) struct Collector {
    pub store: Arc<Store>,
    pub catalog: Arc<Catalog>,
    pub region: RegionId,
    pub shard: ShardId,
    /// The views that have a table, whether or not they still have a history.
    pub tables: BTreeSet<ViewId>,
}

pub(crate) enum LogRead {
    /// The rows of the entries through `end`. `is_complete` unless the limit ended the read.
    Entries { rows: PendingRows, end: LogPosition, is_complete: bool },
    /// This replica has not committed the archive position yet.
    Behind,
    /// The log does not continue at the archive position.
    Gap,
}

impl Collector {
    /// Reads the committed entries after `from`, until they take `max_bytes`.
    pub fn read_log(&self, from: LogPosition, max_bytes: usize) -> anyhow::Result<LogRead> {
        let committed = self.committed()?;
        if committed.position < from.position {
            // With a later epoch it is another log, such as that of an older volume.
            return Ok(if committed.epoch > from.epoch { LogRead::Gap } else { LogRead::Behind });
        }
        let mut reader = LogReader::open(&self.store, self.shard, from.position);
        let mut rows = PendingRows::default();
        let mut end = from;
        while end.position < committed.position && rows.bytes < max_bytes {
            let entries = match reader.read(READ_BYTES) {
                Ok(entries) if entries.is_empty() => return Ok(LogRead::Behind),
                Ok(entries) => entries,
                // What precedes the gap is archived first.
                Err(LogReadError::Gap(_)) if end != from => break,
                Err(LogReadError::Gap(_)) => return Ok(LogRead::Gap),
                Err(error @ LogReadError::Disk(_)) => return Err(error.into()),
            };
            for bytes in entries {
                let entry = EntryView::parse(&bytes)?;
                let header = entry.header();
                if header.previous_epoch != end.epoch {
                    return Ok(LogRead::Gap);
                }
                self.add_entry(&bytes, &entry, &mut rows)?;
                end = LogPosition { epoch: header.epoch, position: header.position };
            }
        }
        Ok(LogRead::Entries { rows, end, is_complete: end.position >= committed.position })
    }

    /// The last committed entry.
    pub fn committed(&self) -> anyhow::Result<LogPosition> {
        Ok(self.store.shard_state(self.shard).context("the shard has left this node")?.commit)
    }

    fn add_entry(
        &self,
        bytes: &Bytes,
        entry: &EntryView<'_>,
        rows: &mut PendingRows,
    ) -> anyhow::Result<()> {
        let header = entry.header();
        let is_own = matches!(header.kind, EntryKind::Rows | EntryKind::Reissued);
        // Entries can share a buffer, so those without changes count too.
        rows.bytes += bytes.len();
        self.add_delay(header, rows);

        // The aggregate views whose events are in the entry, or that have their gap.
        let mut explained_views = BTreeSet::new();
        for (_, record) in entry.records() {
            let has_events = record.kind() == RecordKind::Events;
            // Each region erases its own files, whichever region accepted the erasure.
            let is_erasure = record.is_erasure() || record.row_set().is_erasure_list();
            let source = if is_own && (record.kind().is_shipped() || has_events) || is_erasure {
                ChangeSource::Log { known_micros: header.hlc.micros() }
            } else if header.kind == EntryKind::Merged && self.has_unlisted_erasure(&record) {
                ChangeSource::Copy
            } else {
                continue;
            };
            let Some(view) = self.find_archived_view(&record)? else {
                continue;
            };
            if has_events {
                explained_views.insert(record.row_set());
            } else if matches!(view.kind, ViewKind::Aggregate(_)) && record.deletion().is_none() {
                // Events precede the partial aggregate that they change. Those of a window build came from the history.
                let is_window_build = |partial: &PartialAggregate<_>| {
                    matches!(partial.writer, EventWriter::WindowBuild { .. })
                };
                if !record.partials()?.iter().all(is_window_build)
                    && explained_views.insert(record.row_set())
                {
                    rows.gaps.push(self.gap_before(view.definition.id, header).to_row());
                }
                continue;
            }
            if view.is_erasure_list() && !record.kind().is_indexed() {
                continue;
            }
            let change =
                Change { shard: self.shard, source, record: bytes.slice_ref(record.bytes()) };
            rows.changes.entry(record.row_set()).or_default().push(change);
        }
        Ok(())
    }

    fn gap_before(&self, view: ViewId, header: &EntryHeader) -> Gap {
        Gap {
            view,
            origin: self.region,
            shard: Some(self.shard),
            start_millis: Some(0),
            end_millis: header.hlc.millis(),
            reason: "it has totals without their events, from a backup or from a time without history",
        }
    }

    /// `None` if the view was removed, or has no history.
    fn find_archived_view(&self, record: &RecordView<'_>) -> anyhow::Result<Option<&CatalogView>> {
        let id = record.row_set();
        let Some(view) = self.catalog.view_or_successor(id) else {
            ensure!(self.catalog.was_removed(id), "this node does not know view {id} yet");
            return Ok(None);
        };
        let schema = record.schema_version();
        ensure!(
            view.schema(schema).is_some(),
            "this node does not know schema {schema} of view {id} yet"
        );
        // The files of a history that was turned off stay for a while, and count again if it is turned on.
        let erases_old_files =
            record.is_erasure() && self.tables.contains(&view.definition.id) && !view.is_overlay();
        Ok((view.history().is_some() || erases_old_files).then_some(&**view))
    }

    /// Whether a row has a deletion that makes the history forget its key, and that no erasure list knows. In an
    /// aggregate view, every deletion does that.
    fn has_unlisted_erasure(&self, record: &RecordView<'_>) -> bool {
        self.catalog.view(record.row_set()).is_some_and(|view| match view.kind {
            ViewKind::Rows => self.catalog.unlisted_erasure(view, record).is_some(),
            ViewKind::Aggregate(_) => record.deletion().is_some() && !record.is_removal(),
        })
    }

    fn add_delay(&self, header: &EntryHeader, rows: &mut PendingRows) {
        let Some(arrival) = header.arrival() else {
            return;
        };
        if arrival.arrived_millis <= arrival.first_accepted_millis + EXPECTED_DELAY_MILLIS {
            return;
        }
        rows.delays.push(json!({
            "region": self.region,
            "origin": header.origin,
            "residency": header.residency,
            "shard": self.shard,
            "first_known_time": arrival.first_accepted_millis * 1_000,
            "last_known_time": header.hlc.millis() * 1_000 + 999,
            "arrival_time": arrival.arrived_millis * 1_000 + 999,
        }));
    }

    /// Reads the next rows of a baseline of one origin's cells, until they take `max_bytes`. Returns `None` at its end.
    pub fn read_baseline(
        &self,
        scan: &mut RowSetScan,
        origin: RegionId,
        max_bytes: usize,
    ) -> anyhow::Result<Option<PendingRows>> {
        let mut rows = PendingRows::default();
        while rows.bytes < max_bytes
            && let Some(page) = scan.next_records(READ_BYTES)?
        {
            rows.bytes += page.len();
            let mut rest = &page[..];
            while !rest.is_empty() {
                let record = RecordView::parse(rest)?;
                rest = &rest[record.bytes().len()..];
                let source = ChangeSource::Baseline(origin);
                let change =
                    Change { shard: self.shard, source, record: page.slice_ref(record.bytes()) };
                rows.changes.entry(record.row_set()).or_default().push(change);
            }
        }
        Ok((rows.bytes > 0).then_some(rows))
    }
}
