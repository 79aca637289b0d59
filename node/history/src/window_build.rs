//! Reads the events that a region had added to an aggregate view before a version gave it new totals or lists, and
//! computes a partial aggregate of these for each key.
//!
//! Each pass over the files takes the keys of as many hashes as fit in memory.

use crate::{
    History,
    archiver::baseline::DATA_LOSS,
    data_file::{FileTag, read_batches, times},
    delta::AddFile,
    gap::Gap,
    maintenance::rows::{Erasures, hash_keys},
    reading::{
        download, first_known_micros, lacks_copy, list_files, read_erasures, read_gaps, read_key,
        read_scalar,
    },
    run_in_background,
    table::{DELETED_THROUGH, LOST_TIME, ORIGIN, SCHEMA_VERSION, SHARD, TableDefinition},
};
use aggregate::{AggregateSchema, BuiltKey, Event, WindowBuild};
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
    types::FeatureType,
    version::CellVersion,
};
use registry::{Catalog, catalog::CatalogView, window_build::BuildProgress};
use runtime::BlockingExecutor;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};

/// The earlier events of one origin. Nothing has changed if a call fails, so it can be repeated.
pub struct EarlierEvents {
    /// What is done once all rows are written.
    pub progress: BuildProgress,
    selection: Arc<Selection>,
    root: ObjectLocation,
    blocking: BlockingExecutor,
    /// The hash at which the next pass begins; `None` after the last one.
    next_hash: Option<u128>,
}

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
    max_bytes: usize,
}

/// The keys of one pass.
struct Pass {
    hashes: RangeInclusive<u128>,
    keys: BTreeMap<u128, PassKey>,
    bytes: usize,
}

struct PassKey {
    key: EntityKey,
    events: BuiltKey,
    /// The earliest of its events. A later deletion must hide them all.
    deleted_through: i64,
}

impl PassKey {
    fn bytes(&self) -> usize {
        2 * size_of::<Self>() + self.key.as_bytes().len() + self.events.bytes()
    }
}

impl EarlierEvents {
    /// Reads the log of the table, which is complete through `time`.
    pub async fn open(
        history: &History,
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
            max_bytes: 4 * history.config.batch_bytes,
            view,
            table,
            origin,
            version,
            time,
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
        let selection = Arc::new(selection);
        let blocking = history.blocking;
        Ok(Self { progress, selection, root, blocking, next_hash: Some(0) })
    }

    /// Makes the next pass, and returns a row for each key with events that count. `None` after the last one.
    pub async fn next(&mut self) -> anyhow::Result<Option<Vec<(EntityKey, Row)>>> {
        let Some(first_hash) = self.next_hash else {
            return Ok(None);
        };
        // The files of an earlier pass may have been compacted.
        let table = &self.selection.table;
        let files = list_files(std::slice::from_ref(&self.root), table).await?;
        let erasures = Arc::new(read_erasures(&files, table, self.blocking).await?);
        let earliest = self.selection.build().earliest_event_time();
        // No event is far ahead of its known time.
        let earliest_millis = earliest.minus(self.selection.max_future).micros() / 1_000;
        let mut pass = Pass { hashes: first_hash..=u128::MAX, keys: BTreeMap::new(), bytes: 0 };
        for file in
            files.iter().filter(|file| self.selection.last_millis(&file.1) >= Some(earliest_millis))
        {
            let batches = read_batches(download(file, table).await?, &table.schema)?;
            let selection = Arc::clone(&self.selection);
            let erasures = Arc::clone(&erasures);
            let read = move || {
                for batch in batches {
                    pass.add(&batch?, &selection, &erasures)?;
                }
                Ok(pass)
            };
            pass = run_in_background(self.blocking, read).await?;
        }
        let next_hash = pass.hashes.end().checked_add(1);
        let selection = Arc::clone(&self.selection);
        let to_rows =
            move || Ok(pass.keys.into_values().filter_map(|key| selection.to_row(key)).collect());
        let rows = run_in_background(self.blocking, to_rows).await?;
        self.next_hash = next_hash;
        Ok(Some(rows))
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

    /// When the shard of an event last lost data. After a restore with another number of shards, that can be the
    /// shard that accepted the event, or the one that has its key now.
    fn find_last_loss(&self, batch: &RecordBatch, row: usize) -> anyhow::Result<Option<i64>> {
        if self.losses.is_empty() && self.losses_before_restore.is_empty() {
            return Ok(None);
        }
        let accepted_by = ShardId(batch[SHARD].as_primitive::<Int32Type>().value(row).try_into()?);
        let stored_in = shard_of(&self.view, &read_key(batch, row, &self.view)?, &self.sharding);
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
        PassKey { key, events, deleted_through }: PassKey,
    ) -> Option<(EntityKey, Row)> {
        let deleted_through = EventTime::saturating(deleted_through.cast_unsigned());
        let partial = PartialAggregate {
            writer: EventWriter::WindowBuild { origin: self.origin, version: self.version },
            // What has read more of the table wins.
            version: CellVersion {
                event_time: self.time,
                write_time: Hlc::ZERO,
                origin: self.origin,
            },
            deleted_through: deleted_through.max(self.view.expiry_watermark),
            bytes: self.build().finish(events)?.into(),
        };
        Some((key, Row::from_partial(partial)))
    }
}

impl Pass {
    fn add(
        &mut self,
        batch: &RecordBatch,
        selection: &Selection,
        erasures: &Erasures,
    ) -> anyhow::Result<()> {
        let [event_times, known_times, deleted_through] = [EVENT_TIME, KNOWN_TIME, DELETED_THROUGH]
            .map(|name| times(batch, name).expect("a table of events has it"));
        let [origins, schemas] =
            [ORIGIN, SCHEMA_VERSION].map(|name| batch[name].as_primitive::<Int32Type>());
        let remaining = erasures.find_remaining(batch);
        let lost_times = &batch[LOST_TIME];
        let build = selection.build();
        let earliest = build.earliest_event_time();
        let fields = selection
            .view
            .definition
            .aggregation
            .iter()
            .flat_map(|aggregation| &aggregation.events.fields);
        let mut fields: Vec<_> =
            fields.map(|field| (field.ty, &batch[field.name.as_str()], Vec::new())).collect();
        for (row, hash) in hash_keys(batch, selection.table.key_count).enumerate() {
            let time = EventTime::saturating(event_times[row].cast_unsigned());
            let counts = self.hashes.contains(&hash)
                && schemas.is_valid(row)
                && schemas.value(row) < selection.version.0.into()
                && origins.value(row) == i32::from(selection.origin.0)
                && time >= earliest
                && remaining.value(row)
                && lost_times.is_null(row)
                && selection.find_last_loss(batch, row)? < Some(known_times[row]);
            if !counts {
                continue;
            }
            for (ty, values, bytes) in fields.iter_mut().filter(|field| field.1.is_valid(row)) {
                bytes.clear();
                read_scalar(values, row, *ty).encode_into(FeatureType::Scalar(*ty), bytes)?;
            }
            let values =
                fields.iter().map(|(_, values, bytes)| values.is_valid(row).then_some(&bytes[..]));
            let key = match self.keys.entry(hash) {
                Entry::Occupied(entry) => {
                    self.bytes -= entry.get().bytes();
                    entry.into_mut()
                }
                Entry::Vacant(entry) => entry.insert(PassKey {
                    key: read_key(batch, row, &selection.view)?,
                    events: BuiltKey::default(),
                    deleted_through: i64::MAX,
                }),
            };
            build.add(&mut key.events, &Event::archived(time, values));
            key.deleted_through = key.deleted_through.min(deleted_through[row]);
            self.bytes += key.bytes();
            self.leave_keys_beyond(selection.max_bytes);
        }
        Ok(())
    }

    /// Leaves the keys with the largest hashes to the next pass.
    fn leave_keys_beyond(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes && self.keys.len() > 1 {
            let (hash, key) = self.keys.pop_last().expect("there are keys");
            self.bytes -= key.bytes();
            self.hashes = *self.hashes.start()..=hash - 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delta::json_arrow;
    use aggregate::{Aggregate, AggregateFunction, AggregateQuery, Window, WindowAggregate};
    use proto::{
        record::{RecordKind, RecordView, encode},
        types::ScalarType,
        value::TypedValue,
    };
    use serde_json::{Value, json};

    const NOW: i64 = 1_796_000_000_000_000;

    fn event(id: i64, changes: &Value) -> Value {
        let mut event = json!({
            "id": id, "event_time": NOW, "_known_time": NOW, "_write_time": 1, "_origin": 1, "_shard": 0,
            "_schema_version": 1, "_deleted_through": 0, "_deleted": false, "_erased": false,
        });
        event.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        event
    }

    #[test]
    fn passes_take_each_key_once_with_all_its_events_that_count() {
        let catalog = registry::testing::catalog_with(
            &["eu"],
            "project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: seen, entity: thing, events: {}, features: [{ name: n, aggregate: count, window: 1h }] }]",
        );
        let view = Arc::clone(catalog.current_views().next().unwrap());
        let mut schema = AggregateSchema::new(Vec::new());
        schema.begin_version(SchemaVersion(2));
        let count = WindowAggregate {
            function: AggregateFunction::Count,
            operand: None,
            filter: BTreeMap::new(),
            window: Window::new(Duration::from_hours(1)).unwrap(),
            n: None,
        };
        schema.add_feature(&Aggregate::Window(count)).unwrap();
        let sharding = *catalog.sharding().unwrap();
        let shard_of_id = |id| {
            let mut key = EntityKey::new();
            key.push(ScalarType::Int64, &TypedValue::Int64(id)).unwrap();
            shard_of(&view, &key, &sharding).unwrap()
        };
        // The events name the shards of an earlier cluster, and key 7 is erased.
        let lost_shard = shard_of_id(0);
        let remaining_keys =
            (0..50).filter(|id| *id != 7 && shard_of_id(*id) != lost_shard).count();
        let selection = Selection {
            table: TableDefinition::for_view(&view, &catalog),
            view,
            schema: Arc::new(schema),
            origin: RegionId(1),
            version: SchemaVersion(2),
            time: EventTime::saturating(NOW.cast_unsigned()),
            losses: [(lost_shard, NOW + 1)].into(),
            losses_before_restore: [(ShardId(3), NOW)].into(),
            sharding,
            max_future: Duration::ZERO,
            max_bytes: 2_000,
        };
        let kinds = [
            json!({}),
            json!({ "_shard": 3, "_known_time": NOW + 1 }),
            // These do not count.
            json!({ "_shard": 3 }),
            json!({ "_origin": 2 }),
            json!({ "_schema_version": 2 }),
            json!({ "event_time": NOW - 7_200_000_000 }),
        ];
        let mut rows: Vec<_> =
            kinds.iter().flat_map(|kind| (0..50).map(|id| event(id, kind))).collect();
        rows.push(event(7, &json!({ "_schema_version": null, "_deleted_through": 9, "_deleted": true, "_erased": true })));
        let batch = json_arrow::to_batch(&selection.table.schema, &rows).unwrap();
        let mut erasures = Erasures::new(1);
        erasures.add(&batch);

        let mut next_hash = Some(0);
        let mut passes = 0;
        let mut counts = Vec::new();
        let query = AggregateQuery::for_all(Arc::clone(&selection.schema));
        while let Some(first) = next_hash {
            let mut pass = Pass { hashes: first..=u128::MAX, keys: BTreeMap::new(), bytes: 0 };
            pass.add(&batch, &selection, &erasures).unwrap();
            next_hash = pass.hashes.end().checked_add(1);
            passes += 1;
            for (_, row) in pass.keys.into_values().filter_map(|key| selection.to_row(key)) {
                let record =
                    encode(&row, RecordKind::Image, &[], selection.view.newest_schema()).unwrap();
                let record = RecordView::parse(&record.bytes).unwrap();
                counts.extend(query.evaluate(Some(&record), None, selection.time).unwrap());
            }
        }
        assert!(passes > 3, "{passes}");
        assert_eq!(counts, vec![Some(2_i64.to_le_bytes().to_vec()); remaining_keys]);
    }
}
