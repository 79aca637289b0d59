//! Adds past changes to the history as a batch that continues no log, and tells which of them count.

use crate::{
    History, NoSpaceError,
    batch::{BatchWriter, PendingRows},
    changes::{Change, ChangeSource},
    table::{BACKFILL, BACKFILL_TIME, REPLACES, view_path},
};
use anyhow::Context as _;
use arrow_array::{Array as _, RecordBatch, cast::AsArray as _, types::TimestampMicrosecondType};
use bytes::Bytes;
use datapath::write::{
    backfill::BackfillBatch,
    writer::{RowChange, WriteRow},
};
use proto::{
    backfill::BackfillMark,
    cell_list::CellList,
    hlc::Hlc,
    id::RegionId,
    record::{RecordKind, encode},
    row::{Cell, Row},
    schema::{Combine, RowSchema},
    version::{CellVersion, OrderBy},
};
use registry::{catalog::CatalogView, generation::Generations};
use std::collections::BTreeMap;
use store::StoreFullError;

#[derive(Debug, thiserror::Error)]
pub enum BackfillError {
    #[error(
        "some rows are older than the `history` of view {0}, which has been replaced since; leave them out"
    )]
    BeforeHistory(String),
    #[error("this region does not hold view {0}; send the backfill to one that does")]
    NotHeldHere(String),
    #[error("the history shares the disk of this node, and {0}")]
    DiskFull(StoreFullError),
    #[error(transparent)]
    NoSpace(#[from] NoSpaceError),
    /// The rows may be added nevertheless. Adding them again changes no training set.
    #[error("the rows were not added to the history: {0:#}")]
    Failed(#[from] anyhow::Error),
}

impl History {
    /// Adds the rows that `remove_erased` leaves, and waits until their table has them. That function runs after the
    /// batch has begun, so maintenance applies each erasure that it misses to the batch's files.
    pub async fn backfill<Filter: Future<Output = anyhow::Result<BackfillBatch>>>(
        &self,
        backfill: BackfillBatch,
        remove_erased: impl FnOnce(BackfillBatch) -> Filter,
    ) -> Result<(), BackfillError> {
        let Some((first, _)) = backfill.rows.first() else {
            return Ok(());
        };
        let mut batch = BatchWriter::begin(self);
        let view =
            batch.catalog.view(first.row.row_set).cloned().context("the view was removed")?;
        if !view.regions.contains(&self.region) {
            return Err(BackfillError::NotHeldHere(view.definition.label()));
        }
        if self.root()?.url().starts_with("file:") {
            self.shards.store().check_disk().map_err(BackfillError::DiskFull)?;
        }
        self.check_space(0)?;
        let path = view_path(&view, &batch.catalog);
        let generations = view.generations.clone();
        let first_switch =
            generations.as_ref().and_then(|generations| generations.switches().next());
        let since_millis = first_switch.map_or(0, |switch| switch.at_millis);
        if backfill.rows.iter().any(|(_, known_time)| known_time.micros() / 1_000 < since_millis) {
            return Err(BackfillError::BeforeHistory(view.definition.label()));
        }
        let backfill = remove_erased(backfill).await?;
        if backfill.rows.is_empty() {
            return Ok(());
        }
        let region = self.region;
        let convert = move || to_changes(&backfill, &view, generations.as_deref(), region);
        batch.write(self.blocking.run(convert).await?).await?;
        let manifest = batch.manifest_name();
        batch.propose(Vec::new()).await?.map_err(anyhow::Error::from)?;
        let mut placements = self.regional.watch();
        let published = placements.wait_for(|placement| {
            placement.archive.waiting.values().all(|waiting| waiting.manifest != manifest)
        });
        published.await.map_err(anyhow::Error::from)?;
        Ok(self.check_not_stuck(&path)?)
    }
}

/// Returns a function that gives the mark of a backfilled row, and `None` for any other row of a view's table.
pub(crate) fn read_marks(batch: &RecordBatch) -> impl Fn(usize) -> Option<BackfillMark> {
    let is_backfill = batch[BACKFILL].as_boolean();
    let times = batch[BACKFILL_TIME].as_primitive::<TimestampMicrosecondType>();
    let replaces = batch[REPLACES].as_boolean();
    |row| {
        let time = times.is_valid(row).then(|| times.value(row));
        let replaces = replaces.is_valid(row).then(|| replaces.value(row));
        is_backfill.value(row).then(|| BackfillMark::new(time, replaces))
    }
}

/// Gives each row a version. The write time is made of the known time and the request's number, so a later
/// correction wins, and a repeated request repeats the same versions.
fn to_changes(
    backfill: &BackfillBatch,
    view: &CatalogView,
    generations: Option<&Generations>,
    origin: RegionId,
) -> anyhow::Result<PendingRows> {
    let schema_of =
        |row: &WriteRow| view.schema(row.schema).context("the view's schema is not known here yet");
    // Rows with the same version become one, in which the later values win.
    let mut rows = BTreeMap::<_, (Row, &WriteRow)>::new();
    for (routed, known_time) in &backfill.rows {
        let write = &routed.row;
        let is_deletion = write.content.change() == Some(&RowChange::Delete);
        // Where one period of validity ends and the next one begins, the row must follow the deletion.
        let order = if is_deletion { 0 } else { backfill.sequence.min(0xfffe) + 1 };
        let write_time = Hlc(Hlc::from_millis(known_time.micros() / 1_000).0 + order);
        let event_time = write.event_time.context("a row has no event time")?;
        let event_time = match view.definition.order_by {
            OrderBy::EventTime => event_time,
            OrderBy::WriteTime => event_time.max(*known_time),
        };
        let version = CellVersion { event_time, write_time, origin };
        let empty_row = if is_deletion { Row::deleted(version) } else { Row::default() };
        let (row, _) = rows
            .entry((routed.shard, &write.key, version, *known_time))
            .or_insert((empty_row, write));
        set_cells(row, write, schema_of(write)?, version, backfill.value_region);
    }
    let mut pending = PendingRows::default();
    for ((shard, key, version, known_time), (row, write)) in rows {
        let record =
            Bytes::from(encode(&row, RecordKind::Delta, key.as_bytes(), schema_of(write)?)?.bytes);
        // As a write of that time would, it lasts until the next replacement.
        let generation = generations
            .map_or(view.row_set, |generations| generations.served_at(version.write_time.millis()));
        pending.changes.entry(generation).or_default().push(Change {
            shard,
            source: ChangeSource::Backfill { known_micros: known_time.micros(), id: backfill.id },
            record,
            baseline_micros: None,
        });
    }
    Ok(pending)
}

fn set_cells(
    row: &mut Row,
    write: &WriteRow,
    schema: &RowSchema,
    version: CellVersion,
    region: RegionId,
) {
    for (feature, content) in write.content.cells().into_iter().flat_map(CellList::to_values) {
        let combine = schema.column(feature).map_or(Combine::Latest, |column| column.combine);
        row.set(feature, Cell::new(version, content, combine, region));
    }
}
