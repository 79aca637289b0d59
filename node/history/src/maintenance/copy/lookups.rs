//! Copies the logged lookups from before a restore, without those of erased people.

use super::{
    Source, TableCopy, copy_transaction_id, remove_rows,
    share::{self, Share},
    translation::{map_regions, narrow},
};
use crate::{
    History,
    data_file::{DataFileWriter, read_batches, read_column, times},
    delta::AddFile,
    gap::{Gap, LOGGED_LOOKUPS, RESTORE},
    lookup_marks,
    maintenance::{
        RowFilter, TableMaintenance,
        files::FileOwner,
        publish_gaps, read_next_erasures, related,
        rows::{Erasures, find_other_lookups},
        unlinked_lookups::{UnlinkedLookups, find_last_block},
    },
    reading::read_gaps,
    store_move::open_present_folder,
    table::{LOOKUP_REGION, LOOKUP_TIME, TableDefinition},
};
use arrow_array::{Array as _, ArrayRef, RecordBatch, new_null_array};
use arrow_buffer::BooleanBuffer;
use arrow_schema::{Field, SchemaRef};
use arrow_select::filter::filter_record_batch;
use bytes::Bytes;
use net::object_location::ObjectLocation;
use proto::id::RegionId;
use registry::{
    Catalog,
    catalog::CatalogView,
    earlier_history::{EarlierHistory, EarlierRegion},
};
use std::{collections::BTreeSet, sync::Arc};
use tokio::time::Instant;

pub(super) enum Progress {
    Complete,
    /// The other steps of the maintenance get their turn first.
    Paused,
}

/// One old region's logged lookups of one view.
struct OldLog<'a> {
    /// Its view is as the old cluster defined it last.
    copy: TableCopy<'a>,
    root: &'a ObjectLocation,
    definition: TableDefinition,
}

/// Copies the tables that this region is responsible for, and does not have yet.
pub(super) async fn copy_all(
    history: &History,
    catalog: &Catalog,
    earlier: &Arc<EarlierHistory>,
    restored_at_millis: u64,
    pause_at: Instant,
) -> anyhow::Result<Progress> {
    let mut old_regions = Vec::new();
    for (id, region) in &earlier.regions {
        if let Some(folder) = &region.folder {
            let root = open_present_folder(folder).await?;
            let views = related::list_newest_views(&root, catalog).await?;
            old_regions.push((*id, root, views));
        }
    }
    for (id, region) in &earlier.regions {
        let root = old_regions.iter().find(|(other, ..)| other == id).map(|(_, root, _)| root);
        copy_gaps(history, *id, region, root, restored_at_millis).await?;
    }
    let mut logs = Vec::new();
    for (id, root, views) in &old_regions {
        for view in views.iter().filter(|view| !view.is_stream()) {
            let id = *id;
            let region = &earlier.regions[&id];
            logs.push(OldLog {
                copy: TableCopy { history, catalog, earlier, restored_at_millis, view, id, region },
                root,
                definition: TableDefinition::for_lookups(view, catalog),
            });
        }
    }

    let mut erased_ids = None;
    for log in &logs {
        let Some((view, mut target)) = log.open_target().await? else { continue };
        let erased_ids = match &erased_ids {
            Some(ids) => Arc::clone(ids),
            None => Arc::clone(erased_ids.insert(find_personal_lookups(&logs).await?)),
        };
        log.copy_to(view, &mut target, erased_ids).await?;
        if Instant::now() > pause_at {
            return Ok(Progress::Paused);
        }
    }
    Ok(Progress::Complete)
}

/// Returns the lookups that were made for erased people. Their rows in other views lack the person's key.
async fn find_personal_lookups(logs: &[OldLog<'_>]) -> anyhow::Result<Arc<BTreeSet<i64>>> {
    let mut ids = BTreeSet::new();
    for log in logs {
        let history = log.copy.history;
        // A shared table is read only once.
        if !Share::new(log.copy.earlier, log.copy.id, |_| true).has_other_origins {
            continue;
        }
        let owner = FileOwner::only(log.copy.id);
        let table =
            TableMaintenance::open_in(history, log.root, owner, log.definition.clone()).await?;
        let files = share::list_files(log.copy.earlier, log.copy.id, &table.table.snapshot);
        if files.is_empty() {
            continue;
        }
        let mut lists = log.copy.list_erasure_files().await?;
        while !lists.is_empty() {
            let erasures = read_next_erasures(history, &mut lists, &log.definition).await?;
            let erasures = Arc::new(erasures);
            for file in &files {
                let keys = Arc::clone(&erasures);
                ids = table
                    .scan(file, ids, move |ids, batch| keys.find_personal_lookups(batch, ids))
                    .await?;
            }
        }
    }
    Ok(Arc::new(ids))
}

impl<'a> OldLog<'a> {
    /// Returns the view of this cluster with its table, unless this region has nothing to copy.
    async fn open_target(&self) -> anyhow::Result<Option<(&'a CatalogView, TableMaintenance)>> {
        let TableCopy { history, catalog, id, .. } = self.copy;
        let Some(view) = catalog.current_view(self.copy.view_id()) else { return Ok(None) };
        let definition = TableDefinition::for_lookups(view, catalog);
        // The two clusters may have given one id to different views.
        if definition.path != self.definition.path
            || view.definition.history().is_none()
            || self.find_copier(view, id) != Some(history.region)
            || self.open_source().await?.is_none()
        {
            return Ok(None);
        }
        let target = TableMaintenance::open(history, definition).await?;
        if target.table.snapshot.transactions.contains_key(&copy_transaction_id(id)) {
            return Ok(None);
        }
        Ok(Some((&**view, target)))
    }

    /// The lookups of a stream's view go to the region that copies the stream's events.
    fn find_copier(&self, view: &CatalogView, id: RegionId) -> Option<RegionId> {
        let TableCopy { catalog, earlier, .. } = self.copy;
        let registry = catalog.registry();
        let stream = view.definition.stream_id().and_then(|stream| registry.views.get(&stream));
        let mut candidates = [&view.definition].into_iter().chain(stream);
        candidates.find_map(|candidate| earlier.assign_copies(candidate, registry).remove(&id))
    }

    async fn open_source(&self) -> anyhow::Result<Option<Source>> {
        let source = self.copy.open_source(&self.definition).await?;
        Ok(source.filter(|source| !source.files.is_empty()))
    }

    /// The source is opened after `erased_ids` were found. If the old cluster had already removed a
    /// person's own rows by then, it had removed that person's rows in other views before.
    async fn copy_to(
        &self,
        view: &CatalogView,
        target: &mut TableMaintenance,
        erased_ids: Arc<BTreeSet<i64>>,
    ) -> anyhow::Result<()> {
        let copy = TableCopy { view, ..self.copy };
        let began = target.new_name();
        // A feature that was added or widened after the backup may mean something else here.
        let has_same_features = self.definition.schema == target.definition.schema;
        let through_millis = if has_same_features {
            copy.restored_at_millis
        } else {
            copy.earlier.backup_began_millis
        };
        let mut copies = Vec::new();
        if !may_contain_erased_values(&copy).await?
            && let Some(source) = self.open_source().await?
        {
            copies = self.copy_files(&copy, &source, target, erased_ids, through_millis).await?;
        }
        if through_millis < copy.restored_at_millis {
            let gap = new_gap(copy.region, through_millis, copy.restored_at_millis);
            publish_new_gaps(copy.history, vec![gap]).await?;
        }
        copy.commit(target, began, &copies).await
    }

    async fn copy_files(
        &self,
        copy: &TableCopy<'_>,
        source: &Source,
        target: &mut TableMaintenance,
        erased_ids: Arc<BTreeSet<i64>>,
        through_millis: u64,
    ) -> anyhow::Result<Vec<AddFile>> {
        let history = copy.history;
        history.check_space(source.bytes_written_by(copy.id))?;
        let definition = Arc::clone(&target.definition);
        let mut lists = copy.list_erasure_files().await?;
        let mut erasures = read_next_erasures(history, &mut lists, &definition).await?;
        let changes = TableDefinition::for_view(self.copy.view, copy.catalog);
        if let Some(source) = copy.open_source(&changes).await? {
            copy.add_erasures_in_table(&source, &changes, &mut erasures).await?;
        }
        let translation = Arc::new(LookupTranslation {
            earlier: Arc::clone(copy.earlier),
            share: Share::new(copy.earlier, copy.id, |id| {
                self.find_copier(copy.view, id).is_some()
            }),
            source: Arc::clone(&self.definition.schema),
            target: Arc::clone(&definition.schema),
            erasures,
            erased_ids,
            unlinked: find_unlinked_lookups(copy).await?,
            through_micros: through_millis.cast_signed() * 1_000,
        });
        let mut copies = Vec::new();
        for file in &source.files {
            let translation = Arc::clone(&translation);
            let translate = move |bytes, writer: &mut _| translation.copy(bytes, writer);
            copies.extend(copy.copy_file(source, file, target, translate).await?);
        }
        drop(translation);
        // The entries that did not fit into memory need further passes.
        while !lists.is_empty() {
            let erasures = read_next_erasures(history, &mut lists, &definition).await?;
            let filter: RowFilter =
                Arc::new(move |_, _, batch| erasures.find_remaining_lookups(batch));
            remove_rows(target, &mut copies, &filter).await?;
        }
        Ok(copies)
    }
}

/// Publishes the periods in which an old region dropped lookups, and the one whose lookups it may not
/// have archived. A region without any archived lookups can have both.
async fn copy_gaps(
    history: &History,
    id: RegionId,
    region: &EarlierRegion,
    root: Option<&ObjectLocation>,
    restored_at_millis: u64,
) -> anyhow::Result<()> {
    let mut oldest_mark = None;
    let mut gaps = Vec::new();
    if let Some(root) = root {
        // An old cluster that still runs records a gap before it removes a mark.
        oldest_mark = lookup_marks::find_oldest_mark(root, id).await?;
        gaps = read_gaps(std::slice::from_ref(root), LOGGED_LOOKUPS).await?;
        gaps.retain(|gap| gap.origin == id && gap.start_millis <= Some(restored_at_millis));
    }
    for gap in &mut gaps {
        gap.origin = region.successor;
    }
    if !region.was_removed && (oldest_mark.is_some() || lookup_marks::has_logging_service(history))
    {
        let start_millis = lookup_marks::find_first_unpublished(
            oldest_mark,
            region.complete_through_millis.unwrap_or(0),
            history.config.batch_interval().as_millis() as u64,
        );
        gaps.push(new_gap(region, start_millis, restored_at_millis));
    }
    publish_new_gaps(history, gaps).await
}

fn new_gap(region: &EarlierRegion, start_millis: u64, restored_at_millis: u64) -> Gap {
    let gap = Gap::until(LOGGED_LOOKUPS, region.successor, restored_at_millis, RESTORE);
    Gap { start_millis: Some(start_millis), ..gap }
}

/// All views share the gaps of logged lookups, and a copy can pause, so the table may have them already.
async fn publish_new_gaps(history: &History, mut gaps: Vec<Gap>) -> anyhow::Result<()> {
    let known = read_gaps(std::slice::from_ref(history.root()?), LOGGED_LOOKUPS).await?;
    gaps.retain(|gap| !known.contains(gap));
    if gaps.is_empty() { Ok(()) } else { publish_gaps(history, gaps).await }
}

/// Maintenance may be done with an erasure before the copy ends, and then does not return to it.
async fn find_unlinked_lookups(copy: &TableCopy<'_>) -> anyhow::Result<UnlinkedLookups> {
    let TableCopy { history, catalog, view, .. } = *copy;
    let mut unlinked = UnlinkedLookups::new(history.config.erase_within);
    for list in catalog.registry().entity_lists() {
        if list.entity.project != view.definition.project {
            continue;
        }
        let table = catalog.view(list.row_set());
        let table = table.expect("the registry never drops an erasure list");
        let mut files = crate::ErasureFile::list(history.root()?, table, catalog).await?;
        files.extend(copy.list_related_erasure_files(table).await?);
        if let Some(millis) = find_last_block(files, history.blocking).await? {
            unlinked.add(list, millis, history.region, catalog);
        }
    }
    Ok(unlinked)
}

/// A logged list of an article's last readers does not say whose erasure concerns it, so one erased
/// reader is enough to leave out all lookups of that view.
async fn may_contain_erased_values(copy: &TableCopy<'_>) -> anyhow::Result<bool> {
    let TableCopy { history, catalog, view, .. } = *copy;
    if view.definition.stream_id().is_none() {
        return Ok(false);
    }
    for rule in catalog.registry().erasure_rules_needing_build(&view.definition) {
        let list = catalog.view(rule.list.row_set());
        let list = list.expect("the registry never drops an erasure list");
        if !crate::ErasureFile::list(history.root()?, list, catalog).await?.is_empty()
            || !copy.list_related_erasure_files(list).await?.is_empty()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

struct LookupTranslation {
    earlier: Arc<EarlierHistory>,
    share: Share,
    source: SchemaRef,
    target: SchemaRef,
    erasures: Erasures,
    erased_ids: Arc<BTreeSet<i64>>,
    unlinked: UnlinkedLookups,
    through_micros: i64,
}

impl LookupTranslation {
    fn copy(&self, bytes: Bytes, writer: &mut DataFileWriter) -> anyhow::Result<()> {
        for batch in read_batches(bytes, &self.source)? {
            let batch = batch?;
            let batch = filter_record_batch(&batch, &self.find_copied_rows(&batch).into())?;
            let columns = self.target.fields().iter().map(|field| self.translate(&batch, field));
            let columns = columns.collect::<anyhow::Result<_>>()?;
            writer.write(&RecordBatch::try_new(Arc::clone(&self.target), columns)?)?;
        }
        Ok(())
    }

    fn find_copied_rows(&self, batch: &RecordBatch) -> BooleanBuffer {
        let lookup_times = times(batch, LOOKUP_TIME).expect("the table of lookups has it");
        let regions = map_regions(&self.earlier, &batch[LOOKUP_REGION]);
        let is_own = self.share.find_rows(&batch[LOOKUP_REGION]);
        let without_erased_key = self.erasures.find_remaining_lookups(batch);
        let of_other_people = find_other_lookups(batch, &self.erased_ids);
        let without_hints = self.unlinked.find_remaining(batch);
        BooleanBuffer::collect_bool(batch.num_rows(), |row| {
            lookup_times[row] <= self.through_micros
                && regions.is_valid(row)
                && is_own.value(row)
                && without_erased_key.value(row)
                && of_other_people.value(row)
                && without_hints.value(row)
        })
    }

    fn translate(&self, batch: &RecordBatch, field: &Field) -> anyhow::Result<ArrayRef> {
        let column = batch.column_by_name(field.name());
        // A feature without values may have another type in each cluster.
        let Some(column) = column.filter(|column| column.null_count() < column.len()) else {
            return Ok(new_null_array(field.data_type(), batch.num_rows()));
        };
        if field.name() == LOOKUP_REGION {
            return Ok(map_regions(&self.earlier, column));
        }
        narrow(column, field).map_or_else(|| read_column(batch, field), Ok)
    }
}
