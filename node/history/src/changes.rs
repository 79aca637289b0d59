//! Turns stored records into the rows of a view's table: one row for each version that a record has.

mod stream;

use crate::{
    data_file::{CHUNK_BYTES, DataFile, DataFileWriter, FileName, FileTag},
    erasure_list,
    stream_erasure::StreamErasures,
    table::{TableDefinition, column_name},
};
use anyhow::Context as _;
use arrow_array::RecordBatch;
use bytes::Bytes;
use columns::ColumnBuilder;
use proto::{
    codec::DecodeError,
    event_stream::LoadId,
    hlc::Hlc,
    id::{FeatureId, RegionId, RowSetId, ShardId},
    key::EntityKey,
    record::{CellState, RecordCells, RecordView},
    row::CellValue,
    schema::{Combine, RowSchema},
    types::{FeatureType, ScalarType},
    value::{TypedValue, widen},
    version::CellVersion,
};
use registry::{
    Catalog,
    catalog::{CatalogView, ViewKind},
    state::Entity,
};
use smallvec::SmallVec;
use std::sync::Arc;

/// So many rows stay in the processor's cache while their columns are copied.
const ROWS_PER_COPY: usize = 64;

/// Encodes changes for the table that an aggregate view had before its stream. The crate `migrate`
/// provides it.
pub type EventTableEncoder =
    fn(&[Change], &CatalogView, &Catalog, FileName) -> anyhow::Result<Option<DataFile>>;

/// A record to archive.
#[derive(Debug)]
pub struct Change {
    pub shard: ShardId,
    pub source: ChangeSource,
    pub record: Bytes,
    /// Set if the change must outlast a baseline of this time, although it was known before.
    pub baseline_micros: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeSource {
    /// The region accepted the record at this time.
    Log { known_micros: u64 },
    /// A stored row. Only the versions of this region count, each as known since its write time.
    Baseline(RegionId),
    /// A row that the shard had lost, and has got back from another region. That region has served it all along.
    Recovered,
    /// A row that was copied from another region. Only its erasure counts, unless it is the
    /// chunk of a stream.
    Copy,
    /// A past row, with the known time that its backfill has declared.
    Backfill { known_micros: u64, id: LoadId },
}

impl Change {
    /// Since when a version of the record with this write time is known.
    pub fn known_micros(&self, write_time: Hlc) -> u64 {
        match self.source {
            ChangeSource::Log { known_micros } | ChangeSource::Backfill { known_micros, .. } => {
                known_micros
            }
            ChangeSource::Baseline(_) | ChangeSource::Recovered | ChangeSource::Copy => {
                write_time.micros()
            }
        }
    }

    const fn backfill(&self) -> Option<LoadId> {
        match self.source {
            ChangeSource::Backfill { id, .. } => Some(id),
            ChangeSource::Log { .. }
            | ChangeSource::Baseline(_)
            | ChangeSource::Recovered
            | ChangeSource::Copy => None,
        }
    }
}

/// Encodes changes of one generation as one file, or those of a stream as a few. They keep the order
/// of the log, in which their three times take the least space.
pub(crate) fn encode(
    changes: &[Change],
    generation: RowSetId,
    view: &CatalogView,
    stream_erasures: Option<&StreamErasures>,
    catalog: &Catalog,
    encode_event_table: EventTableEncoder,
    name: &mut FileName,
) -> anyhow::Result<Vec<DataFile>> {
    let file = match &view.kind {
        ViewKind::Rows if view.is_erasure_list() => {
            erasure_list::encode(changes, view, catalog, name.take())
        }
        ViewKind::Rows => encode_rows(changes, generation, view, catalog, name.take()),
        ViewKind::Aggregate(_) => encode_event_table(changes, view, catalog, name.take()),
        ViewKind::Stream(_) => {
            return stream::encode(changes, view, stream_erasures, catalog, name)
                .with_context(|| format!("archive events of {}", view.definition.object_name()));
        }
    };
    Ok(file?.into_iter().collect())
}

fn encode_rows(
    changes: &[Change],
    generation: RowSetId,
    view: &CatalogView,
    catalog: &Catalog,
    name: FileName,
) -> anyhow::Result<Option<DataFile>> {
    let table = TableDefinition::for_view(view, catalog);
    let mut writer = DataFileWriter::for_new_changes(&table);
    let generation = (generation != view.definition.id.first_generation()).then_some(generation);
    let mut rows = RowBuilder::new(view, generation, catalog);
    // A tombstone is small, but its row has a slot in each column.
    let min_row_bytes = view.newest_schema().fixed_bytes();
    let mut bytes = 0;
    for (index, change) in changes.iter().enumerate() {
        rows.add(change)
            .with_context(|| format!("archive a row of view {}", view.definition.label()))?;
        bytes += change.record.len().max(min_row_bytes);
        if bytes >= CHUNK_BYTES || index + 1 == changes.len() {
            writer.write(&rows.take(&table)?)?;
            bytes = 0;
        }
    }
    let mut file = writer.finish(name)?;
    if let Some((file, generation)) = file.as_mut().zip(generation) {
        FileTag::Generation.set(&mut file.add, generation.0.into());
    }
    Ok(file)
}

/// What the cells of one row of the table share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RowHead {
    version: CellVersion,
    /// The region whose values it has, in features that combine regions.
    value_region: Option<RegionId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RowKind {
    Values,
    Deletion,
    Erasure,
}

/// Builds a column for each join key.
pub struct KeyColumns {
    entity: Arc<Entity>,
    owner_columns: Vec<usize>,
    types: Vec<ScalarType>,
    pub columns: Vec<ColumnBuilder>,
    scratch: Vec<u8>,
}

impl KeyColumns {
    pub fn new(view: &CatalogView) -> Self {
        let types: Vec<_> = view.entity.keys.iter().map(|key| key.ty).collect();
        let columns = types.iter().map(|ty| ColumnBuilder::new(FeatureType::Scalar(*ty))).collect();
        let owner_columns = crate::table::owner_columns(view);
        Self {
            entity: Arc::clone(&view.entity),
            owner_columns,
            types,
            columns,
            scratch: Vec::new(),
        }
    }

    pub fn push(&mut self, canonical_key: &[u8]) -> anyhow::Result<()> {
        let key = EntityKey::from_canonical(canonical_key);
        // The erasure of an owner has nulls in the other join keys.
        let values = if self.entity.is_owner_key(canonical_key) {
            self.spread(&key, self.owner_columns.iter().copied())?
        } else {
            key.values(&self.types)?
        };
        self.push_values(&values)
    }

    /// `canonical_key` has the values of the join keys whose bits are not set.
    pub fn push_with_nulls(&mut self, canonical_key: &[u8], null_bits: u8) -> anyhow::Result<()> {
        let indexes = (0..self.types.len()).filter(|index| null_bits & (1 << index) == 0);
        let values = self.spread(&EntityKey::from_canonical(canonical_key), indexes)?;
        self.push_values(&values)
    }

    fn push_values(&mut self, values: &[TypedValue]) -> anyhow::Result<()> {
        for (column, value) in self.columns.iter_mut().zip(values) {
            if matches!(value, TypedValue::Null) {
                column.push_null();
                continue;
            }
            self.scratch.clear();
            TypedValue::encode_into(value, column.ty, &mut self.scratch)?;
            column.push(&self.scratch)?;
        }
        Ok(())
    }

    /// Puts the values of `key` into the join keys with these indexes, and nulls into the others.
    fn spread(
        &self,
        key: &EntityKey,
        indexes: impl Iterator<Item = usize> + Clone,
    ) -> Result<Vec<TypedValue>, DecodeError> {
        let types: Vec<_> = indexes.clone().map(|index| self.types[index]).collect();
        let mut values = vec![TypedValue::Null; self.types.len()];
        for (index, value) in indexes.zip(key.values(&types)?) {
            values[index] = value;
        }
        Ok(values)
    }
}

/// Builds the columns in the order of [`TableDefinition::for_view`].
struct RowBuilder<'a> {
    view: &'a CatalogView,
    catalog: &'a Catalog,
    /// `None` for the first generation of the view.
    generation: Option<RowSetId>,
    keys: KeyColumns,
    /// From `event_time` to `_baseline_time`.
    own: [ColumnBuilder; 13],
    nulls: ColumnBuilder,
    features: Vec<ColumnBuilder>,
    /// Rows with all values, which are not in `features` yet. Copying column by column is several times faster.
    complete_rows: Vec<RecordCells<'a>>,
}

impl<'a> RowBuilder<'a> {
    fn new(view: &'a CatalogView, generation: Option<RowSetId>, catalog: &'a Catalog) -> Self {
        use ScalarType::{Bool, Int32, Int64, Timestamp};
        let scalar = |ty| ColumnBuilder::new(FeatureType::Scalar(ty));
        Self {
            view,
            catalog,
            generation,
            keys: KeyColumns::new(view),
            complete_rows: Vec::new(),
            own: [
                Timestamp, Timestamp, Int64, Int32, Int32, Int64, Int32, Bool, Bool, Bool,
                Timestamp, Bool, Timestamp,
            ]
            .map(scalar),
            nulls: ColumnBuilder::new(FeatureType::List(ScalarType::String)),
            features: view
                .newest_schema()
                .columns()
                .iter()
                .map(|column| ColumnBuilder::new(column.ty))
                .collect(),
        }
    }

    fn add(&mut self, change: &'a Change) -> anyhow::Result<()> {
        let record = RecordView::parse(&change.record)?;
        let is_wanted = |version: &CellVersion| match change.source {
            ChangeSource::Baseline(region) => version.origin == region,
            ChangeSource::Copy => false,
            ChangeSource::Log { .. } | ChangeSource::Recovered | ChangeSource::Backfill { .. } => {
                true
            }
        };
        if let Some(version) = record.deletion() {
            // Each region erases its own files, whichever region accepted the erasure.
            let is_erasure = change.backfill().is_none()
                && (record.is_erasure()
                    || self.catalog.unlisted_erasure(self.view, &record).is_some());
            if is_erasure || is_wanted(&version) {
                let kind = if is_erasure { RowKind::Erasure } else { RowKind::Deletion };
                self.push_head(
                    change,
                    record.key(),
                    RowHead { version, value_region: None },
                    kind,
                )?;
                self.copy_complete_rows()?;
                self.features
                    .iter_mut()
                    .chain([&mut self.nulls])
                    .for_each(ColumnBuilder::push_null);
            }
        }
        if record.kind().is_tombstone() {
            return Ok(());
        }
        let schema = self
            .view
            .schema(record.schema_version())
            .context("its schema is not known here yet")?;
        let cells = record.cells(schema)?;
        let heads = list_heads(&record, &cells, schema)?;
        let is_complete_write = record.is_all_values()
            && record.extra_versions() == 0
            && !schema.combines_regions()
            && record.schema_version() == self.view.definition.schema;
        for (index, head) in heads.iter().enumerate().filter(|(_, head)| is_wanted(&head.version)) {
            self.push_head(change, record.key(), *head, RowKind::Values)?;
            if is_complete_write {
                self.push_all_values(cells)?;
                continue;
            }
            let is_first_of_version =
                heads[..index].iter().all(|other| other.version != head.version);
            self.push_cells(&cells, schema, *head, is_first_of_version)?;
        }
        Ok(())
    }

    fn push_head(
        &mut self,
        change: &Change,
        key: &[u8],
        head: RowHead,
        kind: RowKind,
    ) -> anyhow::Result<()> {
        self.keys.push(key)?;
        let CellVersion { event_time, write_time, origin } = head.version;
        let known_micros = change.known_micros(write_time);
        let int32 = |number: u16| i32::from(number).to_le_bytes();
        let [
            event,
            known,
            write,
            origins,
            shards,
            generations,
            value_regions,
            deleted,
            erased,
            backfill,
            backfill_times,
            replaces,
            baseline_times,
        ] = &mut self.own;
        event.push(&event_time.micros().to_le_bytes())?;
        known.push(&known_micros.to_le_bytes())?;
        write.push(&write_time.0.to_le_bytes())?;
        origins.push(&int32(origin.0))?;
        shards.push(&int32(change.shard.0))?;
        generations.push_optional(self.generation.map(|id| i64::from(id.0).to_le_bytes()))?;
        value_regions.push_optional(head.value_region.map(|region| int32(region.0)))?;
        deleted.push(&[u8::from(kind != RowKind::Values)])?;
        erased.push(&[u8::from(kind == RowKind::Erasure)])?;
        baseline_times.push_optional(change.baseline_micros.map(u64::to_le_bytes))?;
        let id = change.backfill();
        backfill.push(&[u8::from(id.is_some())])?;
        backfill_times.push_optional(id.map(|id| id.0.to_le_bytes()))?;
        replaces.push_null();
        Ok(())
    }

    /// The usual case: each feature has a value of its present type.
    fn push_all_values(&mut self, cells: RecordCells<'a>) -> Result<(), DecodeError> {
        self.nulls.push_null();
        self.complete_rows.push(cells);
        if self.complete_rows.len() < ROWS_PER_COPY { Ok(()) } else { self.copy_complete_rows() }
    }

    fn copy_complete_rows(&mut self) -> Result<(), DecodeError> {
        if !self.complete_rows.is_empty() {
            for (id, column) in (0..).map(FeatureId).zip(&mut self.features) {
                column.push_all(&self.complete_rows, id, self.view.newest_schema())?;
            }
            self.complete_rows.clear();
        }
        Ok(())
    }

    /// Adds the cells that belong to `head`. Those of features without regional values belong to the first
    /// head of their version.
    fn push_cells(
        &mut self,
        cells: &RecordCells<'_>,
        schema: &RowSchema,
        head: RowHead,
        is_first_of_version: bool,
    ) -> anyhow::Result<()> {
        self.copy_complete_rows()?;
        let mut null_names = SmallVec::<&[u8], 4>::new();
        for (id, column) in (0..).map(FeatureId).zip(&mut self.features) {
            let regional;
            let (state, ty, bytes) = match schema.column(id) {
                None => (CellState::NotSet, column.ty, &[][..]),
                Some(stored) if stored.combine == Combine::Latest => {
                    let is_own = is_first_of_version && cells.version(id)? == head.version;
                    (
                        if is_own { cells.state(id)? } else { CellState::NotSet },
                        stored.ty,
                        cells.bytes(id)?,
                    )
                }
                Some(stored) => {
                    regional = cells.regional_values(id)?;
                    let mut values = regional.iter();
                    let own = values.find(|value| {
                        value.version == head.version && Some(value.region) == head.value_region
                    });
                    match own.map(|value| &value.content) {
                        None => (CellState::NotSet, stored.ty, &[][..]),
                        Some(CellValue::Null) => (CellState::Null, stored.ty, &[][..]),
                        Some(CellValue::Value(bytes)) => (CellState::Value, stored.ty, &bytes[..]),
                    }
                }
            };
            match state {
                CellState::Value if ty == column.ty => column.push(bytes)?,
                CellState::Value => {
                    column.push(&widen(ty, column.ty, bytes).context("a type was narrowed")?)?;
                }
                CellState::NotSet => column.push_null(),
                CellState::Null => {
                    column.push_null();
                    null_names.push(
                        column_name(&self.view.definition.features[usize::from(id.0)])
                            .as_str()
                            .as_bytes(),
                    );
                }
            }
        }
        if null_names.is_empty() {
            self.nulls.push_null();
        } else {
            self.nulls.push_items(&null_names);
        }
        Ok(())
    }

    /// Returns the rows that were added since the last call.
    fn take(&mut self, table: &TableDefinition) -> anyhow::Result<RecordBatch> {
        self.copy_complete_rows()?;
        let own = self.own.iter_mut().chain([&mut self.nulls]);
        let columns = self.keys.columns.iter_mut().chain(own).chain(&mut self.features);
        Ok(ColumnBuilder::take_batch(columns, &table.schema)?)
    }
}

/// The distinct versions and value regions of a record's cells. A write has one; a stored row can have many.
fn list_heads(
    record: &RecordView<'_>,
    cells: &RecordCells<'_>,
    schema: &RowSchema,
) -> anyhow::Result<SmallVec<RowHead, 2>> {
    let mut heads = SmallVec::<RowHead, 2>::new();
    if record.extra_versions() == 0 && !schema.combines_regions() {
        heads.push(RowHead { version: record.version(), value_region: None });
        return Ok(heads);
    }
    let features = || (0..).map(FeatureId).zip(schema.columns());
    for (id, _) in features().filter(|(_, column)| column.combine != Combine::Latest) {
        for value in cells.regional_values(id)? {
            let head = RowHead { version: value.version, value_region: Some(value.region) };
            if !heads.contains(&head) {
                heads.push(head);
            }
        }
    }
    for (id, _) in features().filter(|(_, column)| column.combine == Combine::Latest) {
        let version = cells.version(id)?;
        if cells.state(id)? != CellState::NotSet && heads.iter().all(|head| head.version != version)
        {
            heads.push(RowHead { version, value_region: None });
        }
    }
    Ok(heads)
}
