//! Reads the rows that a view had at a time: of the changes that were accepted until then, the winner of each cell
//! and the last deletion. Backfills were never served, and erased keys stay erased.

use crate::{
    History,
    backfill::read_marks,
    data_file::{FileTag, read_batches, times},
    delta::AddFile,
    gap::Baselines,
    maintenance::rows::{Erasures, Fold, Winner},
    reading::{
        Batches, download, earliest_micros, first_known_micros, lacks_copy, latest_micros,
        list_files, read_erasures, read_gaps, read_key, read_scalar, scan,
    },
    run_in_background,
    table::{BACKFILL, TableDefinition},
};
use anyhow::Context as _;
use arrow_array::{
    Array, ArrowPrimitiveType, BooleanArray, RecordBatch,
    cast::AsArray as _,
    types::{Float16Type, Float32Type, Int8Type},
};
use arrow_buffer::BooleanBuffer;
use arrow_select::filter::filter_record_batch;
use net::object_location::ObjectLocation;
use proto::{
    backfill::BackfillMark,
    conversion::value_text::format_micros,
    event_stream::LoadId,
    hlc::Hlc,
    id::{FeatureId, RegionId, RowSetId, ViewId},
    key::EntityKey,
    name::{EVENT_TIME, KNOWN_TIME},
    row::{Cell, CellValue, Row},
    time::EventTime,
    types::{ElementType, FeatureType},
    value::TypedValue,
    version::CellVersion,
};
use registry::{Catalog, catalog::CatalogView, stream::load::Period};
use runtime::BlockingExecutor;
use std::{collections::VecDeque, sync::Arc};

/// The most rows, and cells, that one call returns.
const MAX_ROWS: usize = 8_192;
const MAX_CELLS: usize = 1 << 18;

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("the history of view {view} does not show its rows at {}: {reason}; choose another time, or restore a backup", format_micros(*.at_micros))]
    NotInHistory { view: String, at_micros: i64, reason: String },
    #[error("the history could not be read: {0:#}")]
    Failed(#[from] anyhow::Error),
}

/// Returns the rows piece by piece. Each cell comes once, but the cells of a key may come apart.
pub struct PastRows {
    view: Arc<CatalogView>,
    table: TableDefinition,
    blocking: BlockingExecutor,
    at_micros: i64,
    /// The generation that was served at that time.
    generation: RowSetId,
    corrected: Arc<[Period]>,
    erasures: Arc<Erasures>,
    baselines: Arc<Baselines>,
    files: Vec<(ObjectLocation, AddFile)>,
    fold: Option<Fold>,
    /// Those of the present pass that were not returned yet.
    winners: VecDeque<Winner>,
    cursor: Option<Cursor>,
}

/// The batch of a file that has the next winner.
struct Cursor {
    file: usize,
    first_row: usize,
    batch: RecordBatch,
    rest: Batches,
}

impl PastRows {
    /// Opens the tables in `roots`, which must be complete through the present. Rows get the newest schema of `view`.
    /// What syncs have written for the `corrected` periods is left out. Those writes are recognized by
    /// a backfilled row with the same key and event time.
    pub async fn open(
        history: &History,
        roots: &[ObjectLocation],
        view: Arc<CatalogView>,
        catalog: &Catalog,
        at_micros: i64,
        corrected: &[Period],
    ) -> Result<Self, RestoreError> {
        let id = view.definition.id;
        let at_millis = at_micros.cast_unsigned() / 1_000;
        let label = view.definition.label();
        let refuse =
            |reason: String| RestoreError::NotInHistory { view: label.clone(), at_micros, reason };
        let switches = catalog.registry().generations.get(&id);
        let switch =
            switches.map(|all| all.switches().rfind(|switch| switch.at_millis <= at_millis));
        let generation =
            switch.map_or(Some(id.first_generation()), |switch| Some(switch?.generation));
        let generation = generation
            .ok_or_else(|| refuse("they were replaced, and are older than its `history`".into()))?;

        if switch.flatten().is_some_and(|switch| switch.copy_of.is_some())
            && lacks_copy(roots, &view, catalog, &view.regions).await?
        {
            return Err(refuse(
                "the history from before the restore of the cluster is not copied yet".into(),
            ));
        }
        let table = TableDefinition::for_view(&view, catalog);
        let mut files = list_files(roots, &table).await?;
        // A gap is published before the change of files that it describes.
        let gaps = read_gaps(roots, id).await?;
        if let Some(gap) = gaps.iter().find(|gap| gap.contains(at_micros.cast_unsigned())) {
            let end = format_micros(gap.end_micros());
            return Err(refuse(format!("it lacks changes until {end}, because {}", gap.reason)));
        }
        let blocking = history.blocking;
        let erasures = read_erasures(&files, &table, blocking).await?;
        let first_known = files.iter().filter_map(|(_, file)| first_known_micros(file)).min();
        files.retain(|(_, file)| {
            let overlaps = |period: &Period| {
                earliest_micros(file, EVENT_TIME) < Some(period.end.micros().cast_signed())
                    && latest_micros(file, EVENT_TIME) >= Some(period.start.micros().cast_signed())
            };
            is_of_generation(file, id, generation) && first_known_micros(file) <= Some(at_micros)
                || corrected.iter().any(overlaps)
        });
        let row_counts: Vec<_> =
            files.iter().map(|(_, file)| FileTag::Rows.get(file).unwrap_or(0) as usize).collect();
        let mut fold = Fold::new(&table, &row_counts, history.config.batch_bytes);
        fold.backfills_cancel_writes = true;
        let mut rows = Self {
            view,
            table,
            blocking,
            at_micros,
            generation,
            corrected: corrected.into(),
            erasures: Arc::new(erasures),
            baselines: Arc::new(Baselines::new(&gaps, Some(generation))),
            files,
            fold: Some(fold),
            winners: VecDeque::new(),
            cursor: None,
        };
        // A replacement may have had no rows. The generation with which a view or a restored cluster began has no
        // switch that says when it began.
        let is_initial = switch.flatten().is_none_or(|switch| switch.at_millis == 0);
        if is_initial && corrected.is_empty() && !rows.has_change().await? {
            return Err(refuse(match first_known.filter(|first| *first > at_micros) {
                Some(first) => format!("it begins at {}", format_micros(first)),
                None => "it has no write until then, and backfills do not count".into(),
            }));
        }
        Ok(rows)
    }

    async fn has_change(&mut self) -> anyhow::Result<bool> {
        for file in 0..self.files.len() {
            let find = |has_row: &mut bool, batch: &RecordBatch| *has_row |= batch.num_rows() > 0;
            if scan(self.blocking, self.read(file).await?, false, find).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns `None` at the end. The versions of the cells have only event times.
    pub async fn next(&mut self) -> anyhow::Result<Option<Vec<(EntityKey, Row)>>> {
        let (file, row) = loop {
            if let Some(winner) = self.winners.front() {
                break (winner.file, winner.row);
            }
            if !self.find_next_winners().await? {
                return Ok(None);
            }
        };
        let mut cursor = match self.cursor.take().filter(|cursor| cursor.file == file) {
            Some(cursor) => cursor,
            None => {
                let batch = RecordBatch::new_empty(Arc::clone(&self.table.schema));
                Cursor { file, first_row: 0, batch, rest: self.read(file).await? }
            }
        };
        let advance = move || {
            while cursor.first_row + cursor.batch.num_rows() <= row {
                cursor.first_row += cursor.batch.num_rows();
                cursor.batch = cursor.rest.next().context("a file has changed")??;
            }
            Ok(cursor)
        };
        let cursor = self.cursor.insert(run_in_background(self.blocking, advance).await?);
        let batch = cursor.batch.clone();
        let first_row = cursor.first_row;
        let view = Arc::clone(&self.view);
        let max_rows = MAX_ROWS.min(MAX_CELLS / view.definition.features.len().max(1));
        let in_batch = self
            .winners
            .iter()
            .take_while(|winner| winner.file == file && winner.row < first_row + batch.num_rows());
        let count = in_batch.take(max_rows).count();
        let winners: Vec<_> = self.winners.drain(..count).collect();
        let convert = move || {
            let convert = |winner: &Winner| {
                let decides = |feature| winner.decides(feature);
                to_row(&batch, winner.row - first_row, decides, winner.deletion_micros, &view)
            };
            winners.iter().map(convert).collect()
        };
        run_in_background(self.blocking, convert).await.map(Some)
    }

    /// Makes the next pass over the files. Returns false after the last one.
    async fn find_next_winners(&mut self) -> anyhow::Result<bool> {
        let Some(mut fold) =
            self.fold.take().and_then(|mut fold| fold.begin_pass().then_some(fold))
        else {
            return Ok(false);
        };
        self.cursor = None;
        for file in 0..self.files.len() {
            fold.begin_file(file);
            fold = scan(self.blocking, self.read(file).await?, fold, Fold::add).await?;
        }
        let (winners, fold) =
            run_in_background(self.blocking, move || Ok((fold.take_winners(), fold))).await?;
        self.winners = winners.into();
        self.fold = Some(fold);
        Ok(true)
    }

    /// The rows of a file that count.
    async fn read(&mut self, file: usize) -> anyhow::Result<Batches> {
        let batches =
            read_batches(download(&self.files[file], &self.table).await?, &self.table.schema)?;
        let erasures = Arc::clone(&self.erasures);
        let baselines = Arc::clone(&self.baselines);
        let at_micros = self.at_micros;
        let corrected = Arc::clone(&self.corrected);
        let view = Arc::clone(&self.view.definition);
        let is_served = is_of_generation(&self.files[file].1, view.id, self.generation);
        Ok(Box::new(batches.map(move |batch| {
            let batch = batch?;
            let known = times(&batch, KNOWN_TIME).expect("the table of a view has it");
            let event_times = times(&batch, EVENT_TIME).expect("the table of a view has it");
            let mark_of = read_marks(&batch);
            let is_corrected = BooleanBuffer::collect_bool(known.len(), |row| {
                let Some(BackfillMark::Registered(id)) = mark_of(row) else { return false };
                let time = EventTime::saturating(event_times[row].cast_unsigned());
                corrected.iter().any(|period| period.contains(time))
                    && !view.backfills.open.contains_key(&LoadId(id.cast_unsigned()))
            });
            let is_known = BooleanBuffer::collect_bool(known.len(), |row| {
                is_served
                    && known[row] <= at_micros
                    && baselines.find_end(&batch, row).is_none_or(|end| at_micros <= end)
            });
            let was_served = &is_known & &!batch[BACKFILL].as_boolean().values();
            let is_needed = &was_served | &is_corrected;
            let counts = BooleanArray::from(&is_needed & erasures.find_remaining(&batch).values());
            Ok(filter_record_batch(&batch, &counts)?)
        })))
    }
}

fn is_of_generation(file: &AddFile, view: ViewId, generation: RowSetId) -> bool {
    FileTag::Generation.get(file).unwrap_or(view.0.into()) == u64::from(generation.0)
}

/// Converts a row of a view's table, with the features that it `decides`.
pub(crate) fn to_row(
    batch: &RecordBatch,
    index: usize,
    decides: impl Fn(usize) -> bool,
    deletion_micros: Option<i64>,
    view: &CatalogView,
) -> anyhow::Result<(EntityKey, Row)> {
    let mut row = Row::default();
    let columns = view.newest_schema().columns();
    let event_micros = times(batch, EVENT_TIME).expect("the table of a view has it")[index];
    let event_time = EventTime::saturating(event_micros.cast_unsigned());
    let version = CellVersion { event_time, write_time: Hlc::ZERO, origin: RegionId(0) };
    row.deletion = deletion_micros.and_then(|micros| {
        Some(CellVersion { event_time: EventTime::saturating(micros.try_into().ok()?), ..version })
    });
    let features = columns.iter().zip(&batch.columns()[batch.num_columns() - columns.len()..]);
    for (id, (column, values)) in (0..).zip(features).filter(|(id, _)| decides(usize::from(*id))) {
        let content = if values.is_null(index) {
            CellValue::Null
        } else {
            CellValue::Value(read_value(values, index, column.ty).encode(column.ty)?.into())
        };
        row.set(FeatureId(id), Cell::new(version, content, column.combine, version.origin));
    }
    Ok((read_key(batch, index, view)?, row))
}

fn read_value(values: &dyn Array, index: usize, ty: FeatureType) -> TypedValue {
    let items = || values.as_list::<i32>().value(index);
    let floats = || items().as_primitive::<Float32Type>().values().to_vec();
    match ty {
        FeatureType::Scalar(scalar) => read_scalar(values, index, scalar),
        FeatureType::List(scalar) => {
            let items = items();
            TypedValue::List(
                (0..items.len()).map(|item| read_scalar(&items, item, scalar)).collect(),
            )
        }
        FeatureType::Vector(ElementType::Float32, _) => TypedValue::Float32Vector(floats()),
        FeatureType::Vector(ElementType::Float16, _) => TypedValue::Float16Vector(
            floats()
                .into_iter()
                .map(<Float16Type as ArrowPrimitiveType>::Native::from_f32)
                .collect(),
        ),
        FeatureType::Vector(ElementType::Int8, _) => {
            TypedValue::Int8Vector(items().as_primitive::<Int8Type>().values().to_vec())
        }
    }
}
