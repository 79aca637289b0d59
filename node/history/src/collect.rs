//! Reads what a shard has to archive: the entries of its log after the archive position, or its rows as a
//! baseline. All of it may wait for the disk.

use crate::{
    batch::PendingRows,
    changes::{Change, ChangeSource},
    gap::Gap,
};
use anyhow::Context as _;
use bytes::Bytes;
use proto::{
    entry::{EntryHeader, EntryKind, EntryView},
    environment::Clock,
    event_stream::{
        FollowerDelay, LogHead, LogId, StreamPartition, StreamRowKey, StreamRowKind, read_cell,
    },
    id::{Incarnation, LogPosition, RegionId, RowSetId, ShardId, ViewId},
    injected_bug::{BugInjection, InjectedBug},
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

/// The stream of a converted view can have been fed from Kafka this long before its cutover.
const CUTOVER_MARGIN_MILLIS: u64 = 10_000;

/// Reads one shard.
#[derive(Clone)]
pub(crate) struct Collector {
    pub store: Arc<Store>,
    pub catalog: Arc<Catalog>,
    pub clock: Arc<dyn Clock>,
    pub region: RegionId,
    pub shard: ShardId,
    /// The views that have a table, whether or not they still have a history.
    pub tables: BTreeSet<ViewId>,
    /// The time of the shard's last baseline.
    pub baseline_micros: Option<u64>,
    pub incarnation: Incarnation,
    pub injected_bug: BugInjection,
    /// The regional group may have forgotten batches with the entries from before this time.
    pub forgotten_before_millis: u64,
}

pub(crate) enum LogRead {
    /// The rows of the entries through `end`. `is_complete` unless the limit ended the read.
    Entries { rows: PendingRows, end: LogPosition, is_complete: bool },
    /// This replica has not committed the archive position yet, or lacks the definitions for the next entry.
    Behind,
    /// The log does not continue at the archive position.
    Gap,
}

/// Whether the totals in an entry can have come from the view's stream, which archives their events.
fn may_be_from_follower(view: &CatalogView, header: &EntryHeader, catalog: &Catalog) -> bool {
    let aggregation = view.definition.aggregation.as_ref();
    let cutover = aggregation.and_then(|view| view.conversion.as_ref()?.cutover_millis);
    let latest_millis =
        header.hlc.millis() + CUTOVER_MARGIN_MILLIS + 2 * catalog.max_offset().as_millis() as u64;
    view.feed().is_some() && cutover.is_none_or(|millis| millis <= latest_millis)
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
                // A view can be defined and written while a batch is being collected. The next batch knows it.
                if !entry.records().all(|(_, record)| self.is_defined(&record)) {
                    return Ok(if end == from {
                        LogRead::Behind
                    } else {
                        LogRead::Entries { rows, end, is_complete: false }
                    });
                }
                self.add_entry(&bytes, &entry, &mut rows)?;
                end = LogPosition { epoch: header.epoch, position: header.position };
            }
        }
        Ok(LogRead::Entries { rows, end, is_complete: end.position >= committed.position })
    }

    /// Drops all changes except erasures, and returns the generations that have lost some.
    /// Streams lose nothing, because their chunks would take even more space in the shards.
    pub fn keep_only_erasures(&self, rows: &mut PendingRows) -> BTreeSet<RowSetId> {
        let is_erasure = |change: &Change| {
            RecordView::parse(&change.record).is_ok_and(|record| {
                record.is_erasure()
                    || record.row_set().is_erasure_list()
                    || self.has_unlisted_erasure(&record)
            })
        };
        let mut generations = BTreeSet::new();
        for (generation, changes) in &mut rows.changes {
            let is_stream = self.catalog.view(*generation).is_some_and(|view| view.is_stream());
            if !is_stream && changes.extract_if(.., |change| !is_erasure(change)).count() > 0 {
                generations.insert(*generation);
            }
        }
        generations
    }

    /// Whether the shard's log may contain an erased key. The events of a stream are not in the shard
    /// of their key, so a shard with a stream's partition cannot tell from its own erasure lists.
    pub fn may_have_logged_erased_data(&self) -> anyhow::Result<bool> {
        let sharding = self.catalog.sharding()?;
        let has_partition = self.catalog.streams().any(|stream| {
            StreamPartition::all()
                .any(|partition| partition.shard(stream.row_set, sharding) == self.shard)
        });
        Ok(has_partition || self.store.may_have_erasures(self.shard))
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

        // The views whose events are in the entry, or that have their gap.
        let mut explained_views = BTreeSet::new();
        for (_, record) in entry.records() {
            if let Some(stream) =
                self.catalog.view(record.row_set()).filter(|view| view.is_stream())
            {
                self.add_stream_record(stream, bytes.slice_ref(record.bytes()), header, rows)?;
                continue;
            }
            let has_events = record.kind() == RecordKind::Events;
            // Each region erases its own files, whichever region accepted the erasure.
            let is_erasure = record.is_erasure() || record.row_set().is_erasure_list();
            let source = if is_own && (record.kind().is_shipped() || has_events) || is_erasure {
                if header.kind == EntryKind::Reissued {
                    ChangeSource::Recovered
                } else {
                    ChangeSource::Log { known_micros: header.hlc.micros() }
                }
            } else if header.kind == EntryKind::Merged && self.has_unlisted_erasure(&record) {
                ChangeSource::Copy
            } else {
                continue;
            };
            let Some(view) = self.find_archived_view(&record) else {
                continue;
            };
            if has_events {
                explained_views.insert(record.row_set());
            } else if matches!(view.kind, ViewKind::Aggregate(_)) && record.deletion().is_none() {
                // Events precede the partial aggregate that they change. Those of a window build came from the history.
                let is_window_build = |partial: &PartialAggregate<_>| {
                    matches!(partial.writer.settled(), EventWriter::WindowBuild { .. })
                };
                if !record.partials()?.iter().all(is_window_build)
                    && !self.has_restored_totals(view.definition.id, header)
                    && !may_be_from_follower(view, header, &self.catalog)
                    && explained_views.insert(record.row_set())
                {
                    rows.gaps.push(self.gap_before(view.definition.id, header));
                }
                continue;
            }
            if view.is_erasure_list() && !record.kind().is_indexed() {
                continue;
            }
            if source == ChangeSource::Recovered
                && !view.is_erasure_list()
                && explained_views.insert(record.row_set())
            {
                rows.gaps.extend(self.gap_until_recovery(view.definition.id));
            }
            let baseline_micros = self.baseline_micros.filter(|micros| {
                source == ChangeSource::Recovered || header.hlc.micros() < *micros
            });
            let change = Change {
                shard: self.shard,
                source,
                record: bytes.slice_ref(record.bytes()),
                baseline_micros,
            };
            rows.changes.entry(record.row_set()).or_default().push(change);
        }
        Ok(())
    }

    /// Adds a chunk or an erasure of a stream, whichever region accepted it.
    fn add_stream_record(
        &self,
        stream: &CatalogView,
        bytes: Bytes,
        header: &EntryHeader,
        rows: &mut PendingRows,
    ) -> anyhow::Result<()> {
        let record = RecordView::parse(&bytes)?;
        if self.find_archived_view(&record).is_none() {
            return Ok(());
        }
        let key = StreamRowKey::decode(record.key())?;
        let is_write = header.kind == EntryKind::Rows;
        if !is_write && self.injected_bug.has(InjectedBug::CopiesNotArchived) {
            return Ok(());
        }
        if is_write && self.is_head_without_history(stream, &key, &record)? {
            let reason = "the cluster was restored without its earlier history";
            rows.gaps.push(Gap::until(
                stream.definition.id,
                self.region,
                header.hlc.millis(),
                reason,
            ));
        }
        // A delta only repeats the image that follows it.
        let is_image = record.kind().is_indexed() && !record.kind().is_tombstone();
        if is_image && matches!(key.kind, StreamRowKind::Delay(_)) {
            return self.add_follower_delay(stream, &record, rows);
        }
        if record.is_erasure() || is_image && matches!(key.kind, StreamRowKind::Chunk { .. }) {
            // Readers count every original, so a chunk that the table may already contain is a copy.
            let source = if is_write && header.hlc.millis() >= self.forgotten_before_millis {
                ChangeSource::Log { known_micros: header.hlc.micros() }
            } else {
                ChangeSource::Copy
            };
            let change = Change { shard: self.shard, source, record: bytes, baseline_micros: None };
            rows.changes.entry(stream.row_set).or_default().push(change);
        }
        Ok(())
    }

    /// Whether a written row is the head of a log from a backup, whose events nobody will copy.
    fn is_head_without_history(
        &self,
        stream: &CatalogView,
        key: &StreamRowKey,
        record: &RecordView<'_>,
    ) -> anyhow::Result<bool> {
        let StreamRowKind::Head(log) = key.kind else { return Ok(false) };
        let cluster = self.catalog.cluster_settings().context("there is no cluster yet")?.id;
        let is_own = (0..=self.incarnation.0).rev().any(|number| {
            let own = LogId::new(cluster, self.region, Incarnation(number), key.partition);
            [own, own.of_retractions()].contains(&log)
        });
        if is_own || self.has_earlier_history(stream.definition.id) {
            return Ok(false);
        }
        let schema =
            stream.schema(record.schema_version()).context("a row has an unknown schema")?;
        let head = read_cell(record, schema)?.map(LogHead::decode).transpose()?;
        Ok(head.is_some_and(|head| head.event_count > 0))
    }

    /// Whether the table gets the files from before a restore.
    pub fn has_earlier_history(&self, view: ViewId) -> bool {
        let earlier = self.catalog.registry().earlier_history.as_ref();
        earlier.is_some_and(|earlier| earlier.views.contains_key(&view))
    }

    fn gap_before(&self, view: ViewId, header: &EntryHeader) -> Gap {
        let reason =
            "it has totals without their events, from a backup or from a time without history";
        Gap {
            shard: Some(self.shard),
            ..Gap::until(view, self.region, header.hlc.millis(), reason)
        }
    }

    /// Other regions have served a recovered row all along, but this one lacked it from its data loss until this entry.
    /// The entry does not say when it was appended, so the gap lasts until now.
    fn gap_until_recovery(&self, view: ViewId) -> Option<Gap> {
        let start_millis = (self.baseline_micros? / 1_000)
            .saturating_sub(2 * self.catalog.max_offset().as_millis() as u64);
        let reason = "the shard was getting its lost rows back from other regions";
        let gap = Gap::until(view, self.region, self.clock.now().wall_millis(), reason);
        Some(Gap { shard: Some(self.shard), start_millis: Some(start_millis), ..gap })
    }

    fn is_defined(&self, record: &RecordView<'_>) -> bool {
        match self.catalog.view_or_successor(record.row_set()) {
            Some(view) if view.is_stream() && self.is_notice_of_unknown_list(record) => false,
            Some(view) => view.schema(record.schema_version()).is_some(),
            None => self.catalog.was_removed(record.row_set()),
        }
    }

    fn is_notice_of_unknown_list(&self, record: &RecordView<'_>) -> bool {
        let kind = StreamRowKey::decode(record.key()).map(|key| key.kind);
        matches!(kind, Ok(StreamRowKind::Erasure { list, .. }) if self.catalog.view(list).is_none())
    }

    /// Whether an entry has totals from a backup. Their events are copied from the earlier history.
    fn has_restored_totals(&self, view: ViewId, header: &EntryHeader) -> bool {
        let margin_millis = 2 * self.catalog.max_offset().as_millis() as u64;
        self.catalog.registry().earlier_history.as_ref().is_some_and(|earlier| {
            earlier.views.contains_key(&view)
                && earlier
                    .restored_at_millis
                    .is_none_or(|millis| header.hlc.millis() <= millis + margin_millis)
        })
    }

    /// `None` if the view was removed, or has no history.
    fn find_archived_view(&self, record: &RecordView<'_>) -> Option<&CatalogView> {
        let view = self.catalog.view_or_successor(record.row_set())?;
        // The files of a history that was turned off stay for a while, and count again if it is turned on.
        let erases_old_files = record.is_erasure()
            && self.tables.contains(&view.definition.id)
            && !view.is_overlay()
            && view.definition.stream_id().is_none();
        (view.history().is_some() || erases_old_files).then_some(&**view)
    }

    /// Whether a row has a deletion that makes the history forget its key, and that no erasure list knows. In an
    /// aggregate view, every deletion does that.
    fn has_unlisted_erasure(&self, record: &RecordView<'_>) -> bool {
        self.catalog.view(record.row_set()).is_some_and(|view| match view.kind {
            ViewKind::Rows => self.catalog.unlisted_erasure(view, record).is_some(),
            ViewKind::Aggregate(_) => record.deletion().is_some() && !record.is_removal(),
            ViewKind::Stream(_) => false,
        })
    }

    /// The row has no residency, so no reader takes it for a delay between regions.
    fn add_follower_delay(
        &self,
        stream: &CatalogView,
        record: &RecordView<'_>,
        rows: &mut PendingRows,
    ) -> anyhow::Result<()> {
        let schema =
            stream.schema(record.schema_version()).context("a row has an unknown schema")?;
        if let Some(delay) = read_cell(record, schema)?.map(FollowerDelay::decode).transpose()? {
            rows.delays.push(json!({
                "region": self.region,
                "origin": record.version().origin,
                "shard": self.shard,
                "first_known_time": delay.first_appended * 1_000,
                "last_known_time": delay.last_appended * 1_000 + 999,
                "arrival_time": delay.counted * 1_000,
                "stream_id": stream.definition.id,
            }));
        }
        Ok(())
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
            for record in RecordView::parse_all(&page) {
                let record = record?;
                let source = ChangeSource::Baseline(origin);
                let change = Change {
                    shard: self.shard,
                    source,
                    record: page.slice_ref(record.bytes()),
                    baseline_micros: self.baseline_micros,
                };
                rows.changes.entry(record.row_set()).or_default().push(change);
            }
        }
        Ok((rows.bytes > 0).then_some(rows))
    }
}
