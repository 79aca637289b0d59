//! Turns the rows of an old cluster's table into rows of the restored cluster's table. It has no IO.

use super::share::Share;
use crate::{
    backfill::read_marks,
    data_file::{DataFileWriter, read_batches, read_column, times},
    delta::AddFile,
    maintenance::{files::generation_of, rows::Erasures},
    reading::Batches,
    table::{
        GENERATION, LOST_TIME, NULLS, ORIGIN, SHARD, TableDefinition, VALUE_REGION, WRITE_TIME,
    },
};
use arrow_array::{
    Array as _, ArrayRef, Int32Array, Int64Array, RecordBatch, TimestampMicrosecondArray,
    cast::AsArray as _,
    types::{Float32Type, Float64Type, Int32Type, Int64Type, TimestampMicrosecondType},
};
use arrow_buffer::BooleanBuffer;
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::filter::filter_record_batch;
use bytes::Bytes;
use proto::backfill::BackfillMark;
use proto::{
    id::{RegionId, RowSetId, ViewId},
    name::KNOWN_TIME,
};
use registry::{catalog::CatalogView, earlier_history::EarlierHistory};
use std::{collections::BTreeMap, sync::Arc};

pub(super) struct Translation {
    earlier: Arc<EarlierHistory>,
    share: Share,
    view: ViewId,
    has_events: bool,
    target: SchemaRef,
    /// The columns that the backup defines. A later feature may mean something else in the old cluster.
    shared: SchemaRef,
    /// The same columns with the widest types that the old cluster can have given them since.
    widened: SchemaRef,
    erasures: Erasures,
    through_micros: i64,
    /// See [`Backfills::restored_through`](registry::backfill::Backfills::restored_through).
    last_backfill: i64,
    /// The write time of the last event in the backup, by origin and shard.
    last_events: BTreeMap<(i32, i32), i64>,
}

impl Translation {
    pub fn new(
        earlier: &Arc<EarlierHistory>,
        share: Share,
        view: &CatalogView,
        target: &TableDefinition,
        erasures: Erasures,
        through_millis: u64,
    ) -> Self {
        let id = view.definition.id;
        let fields = target.schema.fields();
        let first_feature = count_columns_before_features(target);
        let feature_count =
            view.schema(earlier.views[&id].schema).map_or(0, |schema| schema.columns().len());
        let shared: Vec<_> = fields.iter().take(first_feature + feature_count).cloned().collect();
        let mut widened = shared.clone();
        for feature in &mut widened[first_feature..] {
            *feature = Arc::new(widen(feature));
        }
        let last_events =
            earlier.last_events.iter().filter(|event| event.residency == view.definition.residency);
        Self {
            earlier: Arc::clone(earlier),
            share,
            view: id,
            has_events: view.as_aggregate().is_some(),
            target: Arc::clone(&target.schema),
            shared: Arc::new(Schema::new(shared)),
            widened: Arc::new(Schema::new(widened)),
            erasures,
            last_backfill: view.definition.backfills.restored_through.cast_signed(),
            through_micros: through_millis.cast_signed() * 1_000,
            last_events: last_events
                .map(|event| {
                    (
                        (event.origin.0.into(), event.shard.0.into()),
                        event.write_time.0.cast_signed(),
                    )
                })
                .collect(),
        }
    }

    /// The id that the generation of an old file has here.
    pub fn find_generation(&self, file: &AddFile) -> Option<RowSetId> {
        let old =
            generation_of(file).map_or(self.view.first_generation(), |id| RowSetId(id as u32));
        if self.has_events {
            return Some(old);
        }
        self.earlier.views[&self.view].generations.get(&old).copied()
    }

    pub fn last_deletion_millis(&self) -> u64 {
        self.erasures.last_deletion_millis()
    }

    /// Writes the rows of one file, which the old cluster wrote with this version of the view's schema.
    pub fn copy(
        &self,
        bytes: Bytes,
        schema_version: Option<u64>,
        generation: RowSetId,
        writer: &mut DataFileWriter,
    ) -> anyhow::Result<()> {
        let is_newer = schema_version > Some(self.earlier.views[&self.view].schema.0.into());
        for batch in read_batches(bytes, if is_newer { &self.widened } else { &self.shared })? {
            let batch = batch?;
            let is_own = &self.share.find_rows(&batch[ORIGIN]) & &self.find_rows_in_time(&batch);
            let is_copied = &is_own & self.erasures.find_remaining(&batch).values();
            let batch = filter_record_batch(&batch, &is_copied.into())?;
            let columns =
                self.target.fields().iter().map(|field| self.translate(&batch, field, generation));
            writer.write(&RecordBatch::try_new(
                Arc::clone(&self.target),
                columns.collect::<anyhow::Result<_>>()?,
            )?)?;
        }
        Ok(())
    }

    /// A backfill stays if the backup knows it. The changes of a region that joined after the backup are in a gap.
    fn find_rows_in_time(&self, batch: &RecordBatch) -> BooleanBuffer {
        let known = times(batch, KNOWN_TIME).expect("the table of a view has it");
        let mark_of = (!self.has_events).then(|| read_marks(batch));
        let origins = map_regions(&self.earlier, &batch[ORIGIN]);
        BooleanBuffer::collect_bool(batch.num_rows(), |row| {
            let is_in_time = match mark_of.as_ref().and_then(|mark_of| mark_of(row)) {
                Some(BackfillMark::Registered(id)) => id <= self.last_backfill,
                mark => {
                    mark.and_then(BackfillMark::time).unwrap_or(known[row]) <= self.through_micros
                }
            };
            is_in_time && origins.is_valid(row)
        })
    }

    fn translate(
        &self,
        batch: &RecordBatch,
        field: &Field,
        generation: RowSetId,
    ) -> anyhow::Result<ArrayRef> {
        Ok(match field.name().as_str() {
            name @ (ORIGIN | VALUE_REGION) => map_regions(&self.earlier, &batch[name]),
            GENERATION => Arc::new(Int64Array::from_value(generation.0.into(), batch.num_rows())),
            LOST_TIME => self.date_lost_events(batch),
            name => match batch.column_by_name(name).and_then(|column| narrow(column, field)) {
                Some(column) => column,
                None => read_column(batch, field)?,
            },
        })
    }

    /// Marks the events that the restored totals lack. Those that an earlier restore has lost keep their time.
    fn date_lost_events(&self, batch: &RecordBatch) -> ArrayRef {
        let [origins, shards] = [ORIGIN, SHARD].map(|name| batch[name].as_primitive::<Int32Type>());
        let write_times = batch[WRITE_TIME].as_primitive::<Int64Type>();
        let known = times(batch, KNOWN_TIME).expect("the table of a view has it");
        let is_restored = |row: usize| {
            let last = self.last_events.get(&(origins.value(row), shards.value(row)));
            // An event from before the previous restore has the shard of an even older cluster.
            known[row].cast_unsigned() / 1_000 < self.earlier.previous_restore_millis
                || last.is_some_and(|last| write_times.value(row) <= *last)
        };
        let earlier_losses = batch[LOST_TIME].as_primitive::<TimestampMicrosecondType>().iter();
        let lost_times: TimestampMicrosecondArray = earlier_losses
            .enumerate()
            .map(|(row, lost)| lost.or((!is_restored(row)).then_some(self.through_micros)))
            .collect();
        Arc::new(lost_times.with_timezone("UTC"))
    }
}

/// Reads the columns that say which keys a file erases. Their types never change.
pub(super) fn read_without_features(
    bytes: Bytes,
    table: &TableDefinition,
) -> anyhow::Result<Batches> {
    let schema = Schema::new(&table.schema.fields()[..count_columns_before_features(table)]);
    Ok(Box::new(read_batches(bytes, &Arc::new(schema))?))
}

/// Writes the delays of the changes that were known before the restore.
pub(super) fn copy_delays(
    earlier: &EarlierHistory,
    share: &Share,
    bytes: Bytes,
    writer: &mut DataFileWriter,
) -> anyhow::Result<()> {
    let schema = TableDefinition::delays().schema;
    for batch in read_batches(bytes, &schema)? {
        let batch = batch?;
        let known = times(&batch, "last_known_time").expect("the table of delays has it");
        let is_earlier: BooleanBuffer = known
            .iter()
            .map(|micros| Some(micros.cast_unsigned() / 1_000) < earlier.restored_at_millis)
            .collect();
        let is_copied = &is_earlier & &share.find_rows(&batch["region"]);
        let mut columns = filter_record_batch(&batch, &is_copied.into())?.columns().to_vec();
        for name in ["region", "origin"] {
            let column = &mut columns[schema.index_of(name)?];
            *column = map_regions(earlier, column);
        }
        writer.write(&RecordBatch::try_new(Arc::clone(&schema), columns)?)?;
    }
    Ok(())
}

/// A table of events has no features.
fn count_columns_before_features(table: &TableDefinition) -> usize {
    table.schema.index_of(NULLS).map_or(table.schema.fields().len(), |index| index + 1)
}

/// A region that the backup does not know becomes null.
pub(super) fn map_regions(earlier: &EarlierHistory, ids: &ArrayRef) -> ArrayRef {
    let find_successor = |id: Option<i32>| {
        Some(i32::from(earlier.regions.get(&RegionId(id?.try_into().ok()?))?.successor.0))
    };
    Arc::new(ids.as_primitive::<Int32Type>().iter().map(find_successor).collect::<Int32Array>())
}

fn widen(field: &Field) -> Field {
    field.clone().with_data_type(match field.data_type() {
        DataType::Int32 => DataType::Int64,
        DataType::Float32 => DataType::Float64,
        other => other.clone(),
    })
}

/// Undoes a widening. That loses nothing, because only the rows from before it are copied.
pub(super) fn narrow(column: &ArrayRef, field: &Field) -> Option<ArrayRef> {
    match (column.data_type(), field.data_type()) {
        (DataType::Int64, DataType::Int32) => Some(Arc::new(
            column.as_primitive::<Int64Type>().unary::<_, Int32Type>(|value| value as i32),
        )),
        (DataType::Float64, DataType::Float32) => Some(Arc::new(
            column.as_primitive::<Float64Type>().unary::<_, Float32Type>(|value| value as f32),
        )),
        _ => None,
    }
}
