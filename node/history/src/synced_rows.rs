//! Reads the rows that the syncs of a batch source have backfilled, so that lookups can get them too.
//!
//! The merge rule lets each key's newest row win in any order. But every write is archived once more, so
//! the newest files come first, and a row is skipped if a newer one of its key is known to have been read.

use crate::{
    History,
    backfill::read_marks,
    data_file::{FileTag, read_batches, times},
    delta::AddFile,
    maintenance::rows::read_key,
    reading::{Batches, download, earliest_micros, latest_micros, list_files},
    restore::to_row,
    run_in_background,
    table::{NULLS, TableDefinition, WRITE_TIME},
};
use anyhow::ensure;
use arrow_array::{Array as _, RecordBatch, cast::AsArray as _, types::Int64Type};
use net::object_location::ObjectLocation;
use proto::{
    backfill::{BackfillMark, BackfillRules},
    key::EntityKey,
    name::EVENT_TIME,
    row::Row,
};
use registry::{Catalog, catalog::CatalogView};
use runtime::BlockingExecutor;
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};
use xxhash_rust::xxh3::xxh3_128;

/// The clock that names a file may be behind the one that has given its backfill an id.
const CLOCK_MARGIN_MILLIS: u64 = 60_000;
/// A hash table can have room for twice its entries.
const BYTES_PER_KEY: usize = 64;

/// Returns the rows piece by piece.
pub struct SyncedRows {
    table: TableDefinition,
    blocking: BlockingExecutor,
    /// The newest event times come last.
    files: Vec<(ObjectLocation, AddFile)>,
    /// `None` while a blocking thread has it, and after an error.
    reader: Option<RowReader>,
}

struct RowReader {
    view: Arc<CatalogView>,
    rules: BackfillRules,
    /// `None` for all backfills of periods.
    ids: Option<BTreeSet<i64>>,
    batches: Option<Batches>,
    /// The event time and the write time of the newest whole row of each key, as far as they fit.
    newest: HashMap<u128, (i64, i64)>,
    max_keys: usize,
}

impl SyncedRows {
    /// Reads the backfills with these ids, or else those of all periods. Rows get the newest schema of `view`.
    pub async fn open(
        history: &History,
        roots: &[ObjectLocation],
        view: Arc<CatalogView>,
        catalog: &Catalog,
        ids: Option<BTreeSet<i64>>,
    ) -> anyhow::Result<Self> {
        ensure!(
            !history.lacks_earlier_history(),
            "the history from before the restore is not copied yet"
        );
        let table = TableDefinition::for_view(&view, catalog);
        let rules = view.definition.backfills.rules();
        let first_id = ids.iter().flatten().next().map_or(0, |id| id.cast_unsigned());
        let archived_from = (first_id / 1_000).saturating_sub(CLOCK_MARGIN_MILLIS);
        let end = rules.periods.last().map_or(0, |period| period.end);
        let mut files = list_files(roots, &table).await?;
        files.retain(|(_, file)| {
            FileTag::ArchivedAt.get(file).is_none_or(|millis| millis >= archived_from)
                && earliest_micros(file, EVENT_TIME) < Some(end)
        });
        files.sort_by_cached_key(|(_, file)| latest_micros(file, EVENT_TIME));
        let max_keys = 2 * history.config.batch_bytes / BYTES_PER_KEY;
        let reader =
            RowReader { view, rules, ids, batches: None, newest: HashMap::new(), max_keys };
        Ok(Self { table, blocking: history.blocking, files, reader: Some(reader) })
    }

    /// Returns `None` at the end. The versions of the cells have only event times.
    pub async fn next(&mut self) -> anyhow::Result<Option<Vec<(EntityKey, Row)>>> {
        let Some(mut reader) = self.reader.take() else { return Ok(None) };
        if reader.batches.is_none() {
            let Some(file) = self.files.pop() else { return Ok(None) };
            let bytes = download(&file, &self.table).await?;
            reader.batches = Some(Box::new(read_batches(bytes, &self.table.schema)?));
        }
        let read = move || Ok((reader.read_batch()?, reader));
        let (rows, reader) = run_in_background(self.blocking, read).await?;
        self.reader = Some(reader);
        Ok(Some(rows))
    }
}

impl RowReader {
    fn read_batch(&mut self) -> anyhow::Result<Vec<(EntityKey, Row)>> {
        match self.batches.as_mut().and_then(Iterator::next).transpose()? {
            Some(batch) => self.select_rows(&batch),
            None => {
                self.batches = None;
                Ok(Vec::new())
            }
        }
    }

    fn is_synced(&self, mark: Option<BackfillMark>, event_time: i64) -> bool {
        let Some(mark @ BackfillMark::Registered(id)) = mark else { return false };
        self.ids.as_ref().is_none_or(|ids| ids.contains(&id))
            && self.rules.find_period(event_time).is_some()
            && self.rules.counts(mark, event_time)
    }

    fn select_rows(&mut self, batch: &RecordBatch) -> anyhow::Result<Vec<(EntityKey, Row)>> {
        let mark_of = read_marks(batch);
        let event_times = times(batch, EVENT_TIME).expect("the table of a view has it");
        let write_times = batch[WRITE_TIME].as_primitive::<Int64Type>().values();
        let key_count = self.view.entity.keys.len();
        let first_feature = batch.num_columns() - self.view.newest_schema().columns().len();
        let nulls = batch[NULLS].as_list::<i32>();
        let null_names = nulls.values().as_string::<i32>();
        let mut rows = Vec::new();
        for row in (0..batch.num_rows()).rev() {
            if !self.is_synced(mark_of(row), event_times[row]) {
                continue;
            }
            let hash = xxh3_128(read_key(batch, 0..key_count, row).as_bytes());
            let version = (event_times[row], write_times[row]);
            if self.newest.get(&hash).is_some_and(|newest| *newest >= version) {
                continue;
            }
            let is_set = |feature: usize| {
                let column = first_feature + feature;
                let name = batch.schema_ref().field(column).name();
                let mut names = nulls.value_offsets()[row]..nulls.value_offsets()[row + 1];
                batch.column(column).is_valid(row)
                    || names.any(|index| null_names.value(index as usize) == name)
            };
            let is_whole = (0..batch.num_columns() - first_feature).all(is_set);
            if is_whole && (self.newest.len() < self.max_keys || self.newest.contains_key(&hash)) {
                self.newest.insert(hash, version);
            }
            rows.push(to_row(batch, row, is_set, None, &self.view)?);
        }
        // Of two rows with one key and event time, the later one must be written later.
        rows.reverse();
        Ok(rows)
    }
}
