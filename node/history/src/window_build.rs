//! Reads the events that a region had added to an aggregate view before a version gave it new totals or lists, and
//! computes a partial aggregate of these for each key. The build of a [stream]'s view works in the same way, but
//! selects other events.
//!
//! A scan of the files [shuffles](shuffle) the events into buckets by their keys, and then the [totals] are computed
//! bucket by bucket. If the disk cannot hold all buckets at once, several scans each take some of them. If it cannot hold even
//! one, a scan computes as many keys as fit into memory, which is slow but needs no disk.

mod shuffle;
pub(crate) mod stream;
#[cfg(test)]
mod tests;
mod totals;

use crate::{
    History,
    archiver::baseline::DATA_LOSS,
    data_file::{FileTag, read_batches, times},
    delta::AddFile,
    gap::Gap,
    maintenance::rows::{Erasures, read_key},
    reading::{download, first_known_micros, lacks_copy, list_files, read_erasures, read_gaps},
    run_in_background,
    table::{DELETED_THROUGH, LOST_TIME, ORIGIN, SCHEMA_VERSION, SHARD, TableDefinition},
};
use aggregate::{AggregateSchema, WindowBuild};
use anyhow::{Context as _, bail};
use arrow_array::{Array as _, RecordBatch, cast::AsArray as _, types::Int32Type};
use datapath::write::primaries::rpc::shard_of;
use net::object_location::ObjectLocation;
use proto::{
    hlc::Hlc,
    id::{RegionId, SchemaVersion, ShardId},
    key::EntityKey,
    name::{EVENT_TIME, KNOWN_TIME},
    row::{EventWriter, PartialAggregate, Row},
    shard::Sharding,
    time::EventTime,
    types::ScalarType,
    version::CellVersion,
};
use registry::{Catalog, catalog::CatalogView, window_build::BuildProgress};
use runtime::BlockingExecutor;
use shuffle::{BUCKET_COUNT, Shuffle, ShuffleFullError, ShuffleLimits, bucket_of, last_hash_of};
use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
    sync::Arc,
    time::Duration,
};
use store::disk::Disk;
use stream::StreamSelection;
use totals::{EventHeader, FieldEncoder, KeyTotals, Pass};
use xxhash_rust::xxh3::xxh3_128;

/// The shuffle leaves most of the free disk space to new rows, including those of the build itself.
const FREE_SPACE_DIVISOR: u64 = 4;

/// The earlier events of one origin. Nothing has changed if a call fails, so it can be repeated.
pub struct EarlierEvents {
    /// What is done once all rows are written.
    pub progress: BuildProgress,
    selection: Arc<Selection>,
    root: ObjectLocation,
    blocking: BlockingExecutor,
    disk: Arc<dyn Disk>,
    /// The free disk space below which the node refuses writes.
    reserve_bytes: u64,
    /// The result of the last scan, while some of its keys are not computed yet.
    shuffled: Option<ShuffledEvents>,
    /// The hash of the first key that is not computed yet; `None` at the end.
    next_hash: Option<u128>,
}

/// The events of some buckets.
struct ShuffledEvents {
    buckets: Range<usize>,
    shuffle: Shuffle,
}

/// The rows of all keys from one hash up to `next_hash`.
struct ComputedRows {
    rows: Vec<(EntityKey, Row)>,
    next_hash: Option<u128>,
}

/// Takes the hash of an event's key, and the encoded event.
type EventSink<State> = fn(&mut State, u128, &[u8], &WindowBuild<'_>) -> anyhow::Result<()>;

/// Says which events count.
struct Selection {
    view: Arc<CatalogView>,
    schema: Arc<AggregateSchema>,
    table: TableDefinition,
    origin: RegionId,
    version: SchemaVersion,
    /// The table has all events that the region had added until then.
    time: EventTime,
    /// For a shard, the known time of its last data loss. Of the events until then, nothing tells which were
    /// lost, and added again by a replay.
    losses: BTreeMap<ShardId, i64>,
    /// The same for the shards of the cluster that this one was restored from.
    losses_before_restore: BTreeMap<ShardId, i64>,
    sharding: Sharding,
    max_future: Duration,
    /// The memory for the totals of one pass. The shuffle and the computed rows take less than that again.
    max_bytes: usize,
    /// Set for a view of a stream, which has no table of its own.
    stream: Option<Arc<StreamSelection>>,
}

impl EarlierEvents {
    /// Reads the log of the table, which is complete through `time`. The build keeps a temporary file on `disk`.
    pub async fn open(
        history: &History,
        disk: Arc<dyn Disk>,
        view: Arc<CatalogView>,
        catalog: &Catalog,
        (origin, version): (RegionId, SchemaVersion),
        time: EventTime,
    ) -> anyhow::Result<Self> {
        let root = history.root()?.clone();
        if history.lacks_earlier_history()
            && lacks_copy(std::slice::from_ref(&root), &view, catalog, &[history.region].into())
                .await?
        {
            bail!("its history from before the restore is not copied yet");
        }
        let table = TableDefinition::for_view(&view, catalog);
        let files = list_files(std::slice::from_ref(&root), &table).await?;
        let mut gaps = read_gaps(std::slice::from_ref(&root), view.definition.id).await?;
        gaps.retain(|gap| gap.origin == origin && gap.baseline.is_none());
        gaps.sort_by_key(Gap::end_micros);
        let earlier = catalog.registry().earlier_history.as_ref();
        let restored_at_millis =
            earlier.and_then(|earlier| earlier.restored_at_millis).unwrap_or(0);
        let (losses, losses_before_restore) = gaps
            .iter()
            .filter(|gap| gap.reason == DATA_LOSS)
            .filter_map(|gap| Some((gap.shard?, gap.end_micros())))
            .partition(|(_, micros)| micros.cast_unsigned() / 1_000 > restored_at_millis);
        let selection = Selection {
            losses,
            losses_before_restore,
            sharding: *catalog.sharding()?,
            schema: Arc::clone(
                &view.as_aggregate().context("the view has no events")?.stored.schema,
            ),
            max_future: catalog.max_future() + catalog.max_offset(),
            max_bytes: 2 * history.config.batch_bytes,
            view,
            table,
            origin,
            version,
            time,
            stream: None,
        };
        let files = files.iter().filter_map(|(_, file)| Some((file, selection.last_millis(file)?)));
        let first_known = files.clone().filter_map(|(file, _)| first_known_micros(file)).min();
        // Without files, all events may have been skipped.
        let first_known = first_known.or_else(|| find_creation_micros(&selection.view, catalog));
        let last_gap = gaps.last().map(Gap::end_micros);
        let lacks_before =
            last_gap.max(first_known.and_then(|micros| selection.skipped_before(micros)));
        let progress = BuildProgress {
            before_millis: files.map(|(_, last)| last + 1).max().unwrap_or(0),
            lacks_before_millis: lacks_before.map_or(0, |micros| micros.cast_unsigned() / 1_000),
        };
        Self::new(history, disk, selection, progress)
    }

    fn new(
        history: &History,
        disk: Arc<dyn Disk>,
        selection: Selection,
        progress: BuildProgress,
    ) -> anyhow::Result<Self> {
        let store = history.shards.store();
        let (_, total_bytes) = store.free_and_total_bytes();
        Ok(Self {
            progress,
            selection: Arc::new(selection),
            root: history.root()?.clone(),
            blocking: history.blocking,
            disk,
            reserve_bytes: store.reserve_bytes(total_bytes),
            shuffled: None,
            next_hash: Some(0),
        })
    }

    /// Computes further keys, and returns a row for each one with events that count. `None` after the last key.
    pub async fn next(&mut self) -> anyhow::Result<Option<Vec<(EntityKey, Row)>>> {
        if let Some(stream) = &self.selection.stream {
            self.next_hash = self.next_hash.and_then(|hash| stream.skip_other_slices(hash));
        }
        let Some(first_hash) = self.next_hash else {
            return Ok(None);
        };
        let bucket = bucket_of(first_hash);
        // A failure drops the shuffle, so the next call does not meet the same corrupt block.
        let mut shuffled = self.shuffled.take().filter(|events| events.buckets.contains(&bucket));
        if shuffled.is_none() {
            shuffled = self.shuffle_from(bucket).await?;
        }
        let selection = Arc::clone(&self.selection);
        let computed = if let Some(events) = shuffled {
            let compute = move || Ok((events.compute_rows(first_hash, &selection)?, events));
            let (computed, events) = run_in_background(self.blocking, compute).await?;
            self.shuffled = Some(events);
            computed
        } else {
            let pass = selection.begin_pass(first_hash..=u128::MAX);
            let pass =
                self.scan(pass, |pass, _, event, build| pass.add_events(event, build)).await?;
            run_in_background(self.blocking, move || Ok(selection.finish_pass(pass))).await?
        };
        self.next_hash = computed.next_hash;
        Ok(Some(computed.rows))
    }

    /// Shuffles as many buckets as fit on the disk. Returns `None` if not even the first one does.
    async fn shuffle_from(&self, first_bucket: usize) -> anyhow::Result<Option<ShuffledEvents>> {
        let usable_bytes = self.disk.capacity()?.free_bytes.saturating_sub(self.reserve_bytes);
        let limits = ShuffleLimits {
            memory_bytes: self.selection.max_bytes.div_ceil(2),
            disk_bytes: usable_bytes / FREE_SPACE_DIVISOR,
        };
        let mut count = BUCKET_COUNT - first_bucket;
        while count > 0 {
            let events = ShuffledEvents {
                buckets: first_bucket..first_bucket + count,
                shuffle: Shuffle::new(Arc::clone(&self.disk), limits),
            };
            match self.scan(events, |events, hash, event, _| events.add(hash, event)).await {
                Err(error) if error.is::<ShuffleFullError>() => count /= 2,
                result => return result.map(Some),
            }
        }
        Ok(None)
    }

    /// Reads the table's files, and passes each event that counts to `sink`.
    async fn scan<State: Send + 'static>(
        &self,
        mut state: State,
        sink: EventSink<State>,
    ) -> anyhow::Result<State> {
        if let Some(stream) = &self.selection.stream {
            return stream.scan(Arc::clone(&self.selection), state, sink).await;
        }
        // The files of an earlier scan may have been compacted.
        let table = &self.selection.table;
        let files = list_files(std::slice::from_ref(&self.root), table).await?;
        let erasures = Arc::new(read_erasures(&files, table, self.blocking).await?);
        let earliest = self.selection.build().earliest_event_time();
        // No event is far ahead of its known time.
        let earliest_millis = earliest.minus(self.selection.max_future).micros() / 1_000;
        for file in
            files.iter().filter(|file| self.selection.last_millis(&file.1) >= Some(earliest_millis))
        {
            let batches = read_batches(download(file, table).await?, &table.schema)?;
            let selection = Arc::clone(&self.selection);
            let erasures = Arc::clone(&erasures);
            let read = move || {
                let build = selection.build();
                for batch in batches {
                    selection.encode_events(&batch?, &erasures, |hash, event| {
                        sink(&mut state, hash, event, &build)
                    })?;
                }
                Ok(state)
            };
            state = run_in_background(self.blocking, read).await?;
        }
        Ok(state)
    }
}

/// The time of the first revision with the view that the registry still lists.
fn find_creation_micros(view: &CatalogView, catalog: &Catalog) -> Option<i64> {
    let revisions = catalog
        .registry()
        .history
        .iter()
        .filter(|entry| entry.revision >= view.definition.revisions.created);
    revisions.map(|entry| entry.at_millis.cast_signed() * 1_000).min()
}

impl Selection {
    fn build(&self) -> WindowBuild<'_> {
        WindowBuild::new(&self.schema, self.version, self.time)
    }

    /// The name and the type of each field of the events.
    fn fields(&self) -> impl Iterator<Item = (&str, ScalarType)> {
        let aggregation = self.view.definition.aggregation.iter();
        aggregation
            .flat_map(|aggregation| &aggregation.events.fields)
            .map(|field| (field.name.as_str(), field.ty))
    }

    /// When the shard of an event last lost data. After a restore with another number of shards, that can be the
    /// shard that accepted the event, or the one that has its key now.
    fn find_last_loss(&self, batch: &RecordBatch, row: usize) -> anyhow::Result<Option<i64>> {
        if self.losses.is_empty() && self.losses_before_restore.is_empty() {
            return Ok(None);
        }
        let accepted_by = ShardId(batch[SHARD].as_primitive::<Int32Type>().value(row).try_into()?);
        let stored_in =
            shard_of(&self.view, &read_key(batch, 0..self.table.key_count, row), &self.sharding);
        let own_loss = stored_in.and_then(|shard| self.losses.get(&shard));
        Ok(own_loss.or_else(|| self.losses_before_restore.get(&accepted_by)).copied())
    }

    /// The known time of the last earlier event in a file.
    fn last_millis(&self, file: &AddFile) -> Option<u64> {
        let tag = |schema| FileTag::LastEventAt { origin: self.origin.0.into(), schema };
        (1..self.version.0.into()).filter_map(|schema| tag(schema).get(file)).max()
    }

    /// Events before this time may have been skipped, because they were older than all windows at the first known time.
    /// An event load skips none, but only has those before `since`. While it is missing, the plan warns of that.
    fn skipped_before(&self, first_known_micros: i64) -> Option<i64> {
        let reach = self.schema.longest_window_of(SchemaVersion(1)).length();
        let earliest = first_known_micros - reach.as_micros() as i64;
        let since = self.view.definition.aggregation.as_ref()?.events.since;
        let loaded_before = since.map(|since| since.event_time().micros().cast_signed());
        (loaded_before < Some(earliest)).then_some(earliest)
    }

    fn to_row(
        &self,
        KeyTotals { key, events, deleted_through, .. }: KeyTotals,
    ) -> Option<(EntityKey, Row)> {
        let (deleted_through, event_time) = match &self.stream {
            Some(stream) => {
                // An erasure is dated ahead, and would hide totals whose version is not later.
                let erased_through = stream.erased_through(&self.view, &key);
                (erased_through, self.time.max(erased_through.plus(Duration::from_micros(1))))
            }
            None => (deleted_through.max(self.view.expiry_watermark), self.time),
        };
        let partial = PartialAggregate {
            writer: EventWriter::WindowBuild { origin: self.origin, version: self.version },
            // What has read more of the table wins.
            version: CellVersion { event_time, write_time: Hlc::ZERO, origin: self.origin },
            deleted_through,
            bytes: self.build().finish(events)?.into(),
        };
        Some((key, Row::from_partial(partial)))
    }

    fn begin_pass(&self, hashes: RangeInclusive<u128>) -> Pass {
        let fields = if self.stream.is_some() {
            self.schema.used_fields().iter().map(|field| usize::from(field.0)).collect()
        } else {
            (0..self.fields().count()).collect()
        };
        Pass::new(hashes, self.max_bytes, fields)
    }

    fn finish_pass(&self, pass: Pass) -> ComputedRows {
        let next_hash = pass.next_hash();
        let rows = pass.into_keys().filter_map(|totals| self.to_row(totals)).collect();
        ComputedRows { rows, next_hash }
    }

    /// Passes each event of a batch that counts to `visit`, with the hash of its key.
    fn encode_events(
        &self,
        batch: &RecordBatch,
        erasures: &Erasures,
        mut visit: impl FnMut(u128, &[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let [event_times, known_times, deleted_through] = [EVENT_TIME, KNOWN_TIME, DELETED_THROUGH]
            .map(|name| times(batch, name).expect("a table of events has it"));
        let [origins, schemas] =
            [ORIGIN, SCHEMA_VERSION].map(|name| batch[name].as_primitive::<Int32Type>());
        let remaining = erasures.find_remaining(batch);
        let lost_times = &batch[LOST_TIME];
        let earliest = self.build().earliest_event_time();
        let fields: Vec<_> =
            self.fields().map(|(name, ty)| FieldEncoder::new(&batch[name], ty)).collect();
        let mut record = Vec::new();
        for row in 0..batch.num_rows() {
            let time = EventTime::saturating(event_times[row].cast_unsigned());
            let counts = schemas.is_valid(row)
                && schemas.value(row) < self.version.0.into()
                && origins.value(row) == i32::from(self.origin.0)
                && time >= earliest
                && remaining.value(row)
                && lost_times.is_null(row)
                && self.find_last_loss(batch, row)? < Some(known_times[row]);
            if !counts {
                continue;
            }
            let key = read_key(batch, 0..self.table.key_count, row);
            let deleted_through = EventTime::saturating(deleted_through[row].cast_unsigned());
            record.clear();
            EventHeader { key: key.as_bytes(), time, deleted_through }.encode(&mut record);
            for field in &fields {
                field.encode(row, &mut record);
            }
            visit(xxh3_128(key.as_bytes()), &record)?;
        }
        Ok(())
    }
}

impl ShuffledEvents {
    fn add(&mut self, key_hash: u128, event: &[u8]) -> anyhow::Result<()> {
        let bucket = bucket_of(key_hash);
        if self.buckets.contains(&bucket) {
            self.shuffle.push(bucket, event)?;
        }
        Ok(())
    }

    /// Computes the next keys. Small buckets are returned together, so that a small view needs only one write.
    fn compute_rows(
        &self,
        first_hash: u128,
        selection: &Selection,
    ) -> anyhow::Result<ComputedRows> {
        let build = selection.build();
        let mut computed = ComputedRows { rows: Vec::new(), next_hash: Some(first_hash) };
        let mut bytes = 0;
        while let Some(hash) = computed.next_hash
            && self.buckets.contains(&bucket_of(hash))
            && bytes <= selection.max_bytes / 8
        {
            let bucket = bucket_of(hash);
            let mut pass = selection.begin_pass(hash..=last_hash_of(bucket));
            self.shuffle.read(bucket, |events| pass.add_events(events, &build))?;
            let ComputedRows { rows, next_hash } = selection.finish_pass(pass);
            for (key, row) in &rows {
                bytes += size_of::<(EntityKey, Row, PartialAggregate)>();
                bytes += key.as_bytes().len() + row.partials()[0].bytes.len();
            }
            computed.rows.extend(rows);
            computed.next_hash = next_hash;
        }
        Ok(computed)
    }
}
