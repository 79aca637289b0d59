//! Archives the logged lookups of this node. Each view has a table with a row for each row of a lookup,
//! so erasures and residency apply to it as to the view's changes.
//!
//! Computed features are not logged, because a result would put a user's data into the row of an
//! item. Their inputs are logged, so a reader can join the tables and compute them again.

use crate::{
    History,
    batch::{BatchWriter, PendingRows},
    changes::KeyColumns,
    data_file::{CHUNK_BYTES, DataFile, DataFileWriter, FileName},
    gap::{Gap, LOGGED_LOOKUPS},
    lookup_marks,
    maintenance::unlinked_lookups::list_causes,
    stream_erasure::BlockedKeys,
    table::TableDefinition,
};
use anyhow::Context as _;
use columns::ColumnBuilder;
use datapath::lookup::{
    FeatureSelection,
    assemble::{GroupRows, ValueStatus, has_value},
    log::{DroppedPeriod, LoggedLookup, LookupLog},
    staging::StagedColumn,
};
use proto::{
    conversion::value_json,
    id::{RegionId, RowSetId, ViewId},
    key::EntityKey,
    name::Name,
    types::{ElementType, FeatureType, ScalarType},
    value::{TypedValue, widen},
};
use raft::placement::Placement;
use registry::catalog::FeatureKeys;
use registry::{
    Catalog,
    catalog::{CatalogColumn, CatalogView},
};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};
use tokio::time::sleep;
use wire::packed::LookupResponse;

const DROPPED: &str = "a node could not archive its logged lookups";

pub(crate) async fn run(history: Arc<History>) -> anyhow::Result<()> {
    let config = history.config;
    let mut placements = history.regional.watch();
    // A batch is refused if its first lookup is older than the grace period.
    let interval = config.batch_interval().min(config.grace_period() / 2);
    let mut flushed = placements.borrow().archive.flush_through_millis;
    loop {
        let is_new_flush =
            move |placement: &Arc<Placement>| placement.archive.flush_through_millis != flushed;
        let flush = async { placements.wait_for(is_new_flush).await.map(drop) };
        tokio::select! {
            biased;
            () = history.lookup_log.wait_until_half_full() => {}
            result = flush => result?,
            result = lookup_marks::wait_until_needed(&history) => result?,
            () = sleep(interval) => {}
        }
        flushed = placements.borrow().archive.flush_through_millis;
        let started_millis = history.now_millis();
        archive_buffered(&history).await?;
        lookup_marks::renew(&history, started_millis).await?;
        if history.regional.status().is_leader && lookup_marks::has_logging_service(&history) {
            lookup_marks::record_crashes(&history, &[]).await?;
        }
    }
}

/// Returns when all lookups that this node has logged so far are in an accepted batch, or were dropped.
pub(crate) async fn archive_buffered(history: &History) -> anyhow::Result<()> {
    let _turn = history.lookup_archiving.lock().await;
    let log = &history.lookup_log;
    let lookups = log.take();
    let times = || lookups.iter().map(|lookup| lookup.time);
    let mut archived = Ok(());
    if let Some((first, last)) = times().min().zip(times().max()) {
        let count = lookups.len() as u64;
        let loss = UnconfirmedLoss { log, loss: Some((count, DroppedPeriod { first, last })) };
        // Maintenance forgets an erasure once no batch that began before it can be accepted.
        let batch = BatchWriter::began_at(history, first.micros() / 1_000);
        archived = archive(batch, PendingRows { lookups, ..PendingRows::default() }, loss).await;
    }
    if let Some(period) = log.take_dropped_period() {
        let end_millis = period.last.micros().div_ceil(1_000);
        let gap = Gap {
            start_millis: Some(period.first.micros() / 1_000),
            ..Gap::until(LOGGED_LOOKUPS, history.region, end_millis, DROPPED)
        };
        let rows = PendingRows { gaps: vec![gap], ..PendingRows::default() };
        let loss = UnconfirmedLoss { log, loss: Some((0, period)) };
        archive(BatchWriter::begin(history), rows, loss).await?;
    }
    archived
}

async fn archive(
    mut batch: BatchWriter<'_>,
    rows: PendingRows,
    mut unconfirmed: UnconfirmedLoss<'_>,
) -> anyhow::Result<()> {
    batch.write(rows).await?;
    batch.propose(Vec::new()).await?.context("logged lookups were dropped")?;
    unconfirmed.loss = None;
    Ok(())
}

/// Records a drop unless its batch is accepted. The work on a batch can also be cancelled, because
/// the region has got another object store.
struct UnconfirmedLoss<'a> {
    log: &'a LookupLog,
    /// The number of lookups, and their period.
    loss: Option<(u64, DroppedPeriod)>,
}

impl Drop for UnconfirmedLoss<'_> {
    fn drop(&mut self) {
        if let Some((count, period)) = self.loss {
            self.log.record_drop(count, period);
        }
    }
}

/// The lists that can block the keys of these lookups.
pub(crate) fn list_erasure_lists(lookups: &[LoggedLookup]) -> BTreeSet<RowSetId> {
    let selected = lookups.iter().flat_map(|lookup| &lookup.selection.views);
    let lists = selected.filter_map(|selected| selected.source.view()?.erasure_list.as_ref());
    lists.flat_map(|list| [Some(list.row_set()), list.owner]).flatten().collect()
}

/// Returns a file for each view that has a history in the region of `name`. It leaves out what the
/// erasure of the blocked keys would remove.
pub(crate) fn encode(
    lookups: &[LoggedLookup],
    blocked: &BlockedKeys,
    catalog: &Catalog,
    name: FileName,
) -> anyhow::Result<Vec<(TableDefinition, DataFile)>> {
    let mut tables = BTreeMap::<ViewId, TableWriter>::new();
    let mut causes_by_service = BTreeMap::new();
    for (lookup, number) in lookups.iter().zip(0..) {
        let erase_with = causes_by_service
            .entry((&lookup.service, lookup.selection.revision))
            .or_insert_with(|| find_erasure_causes(&lookup.selection, name.region, catalog))
            .as_deref();
        let response = lookup.response.decode();
        let id = name.random.wrapping_add(number);
        let part = |index| ViewLookup {
            lookup,
            response: &response,
            index,
            id,
            region: name.region.0.into(),
            erase_with,
        };
        let request = (0..lookup.selection.views.len())
            .filter(|index| lookup.selection.views[*index].source.is_request())
            .map(|index| part(index).render_request())
            .collect::<anyhow::Result<_>>()
            .map(RequestJson)?;
        let blocked_rows: Vec<_> = (0..lookup.selection.views.len())
            .map(|index| part(index).find_blocked_rows(blocked))
            .collect();
        let mut by_view = blocked_rows.iter().enumerate();
        if by_view.any(|(index, rows)| !rows.is_empty() && part(index).is_personal(&request)) {
            continue;
        }
        for (index, selected) in lookup.selection.views.iter().enumerate() {
            let is_archived = |view: &&Arc<CatalogView>| {
                view.definition.history().is_some() && view.regions.contains(&name.region)
            };
            let view =
                selected.source.view().and_then(|view| catalog.view_or_successor(view.row_set));
            let Some(view) = view.filter(is_archived) else {
                continue;
            };
            let table = match tables.entry(view.definition.id) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(TableWriter::new(view, catalog)?),
            };
            table.add(&part(index), &request, &blocked_rows[index])?;
        }
    }
    let mut files = Vec::new();
    for mut table in tables.into_values() {
        table.flush()?;
        files.extend(table.file.finish(name)?.map(|file| (table.definition, file)));
    }
    Ok(files)
}

/// Goes by what the lookup has read, because its service may have changed since.
fn find_erasure_causes(
    selection: &FeatureSelection,
    region: RegionId,
    catalog: &Catalog,
) -> Option<String> {
    let mut columns = Vec::new();
    for column in selection.columns.iter().chain(&selection.inputs) {
        let selected = &selection.views[column.view];
        columns.push(CatalogColumn {
            source: selected.source.clone(),
            feature: selected.layout.columns()[column.column].feature,
            label: Arc::clone(&column.label),
            ty: column.ty,
            category_count: 0,
        });
    }
    let columns: Vec<_> = columns.iter().collect();
    list_causes(&columns, selection.project, region, catalog)
}

/// The request features of one lookup.
struct RequestJson(Vec<RequestTable>);

/// All scalar request features, or one vector.
struct RequestTable {
    /// The members of a JSON object, without its braces, for each row or once for all rows.
    members: Vec<String>,
    is_shared: bool,
    is_vector: bool,
}

impl RequestJson {
    /// A vector that all rows share is large, so only the first row contains it.
    fn render_row(&self, row: usize) -> String {
        let members: Vec<&str> = self
            .0
            .iter()
            .filter(|table| row == 0 || !(table.is_shared && table.is_vector))
            .map(|table| table.members[if table.is_shared { 0 } else { row }].as_str())
            .collect();
        format!("{{{}}}", members.join(","))
    }

    /// Returns an array with all rows, or a single object if they share all request features.
    fn render_all_rows(&self) -> String {
        let Some(table) = self.0.iter().find(|table| !table.is_shared) else {
            return self.render_row(0);
        };
        let rows: Vec<_> = (0..table.members.len()).map(|row| self.render_row(row)).collect();
        format!("[{}]", rows.join(","))
    }
}

/// What one lookup read from one view.
struct ViewLookup<'a> {
    lookup: &'a LoggedLookup,
    response: &'a LookupResponse,
    /// The index of the view in the lookup's selection.
    index: usize,
    id: u64,
    region: i32,
    erase_with: Option<&'a str>,
}

impl ViewLookup<'_> {
    fn is_shared(&self) -> bool {
        self.lookup.is_shared[self.lookup.selection.views[self.index].group]
    }

    /// The features that the lookup read, each with its statuses unless all are present.
    fn columns(&self) -> impl Iterator<Item = (&StagedColumn, Option<&[u8]>)> {
        let selection = &self.lookup.selection;
        let returned = self.response.columns.iter().map(|served| {
            served.statuses.checked_sub(1).map(|index| &*self.response.statuses[index as usize])
        });
        let hidden = self
            .lookup
            .input_statuses
            .iter()
            .map(|statuses| (!statuses.is_empty()).then_some(&statuses[..]));
        let staged = selection.views[self.index].layout.columns();
        selection
            .columns
            .iter()
            .zip(returned)
            .chain(selection.inputs.iter().zip(hidden))
            .filter(|(column, _)| column.view == self.index)
            .map(move |(column, statuses)| (&staged[column.column], statuses))
    }

    /// Whether one of the view's features is the key with which the lookup read another view. A
    /// computed key can tell of any view.
    fn supplies_key(&self) -> bool {
        let selection = &self.lookup.selection;
        let keys = selection.views.iter().filter_map(|selected| selected.source.feature_keys());
        keys.clone().any(FeatureKeys::has_computed_key)
            || keys.flat_map(|keys| keys.labels.iter().flatten()).any(|label| {
                let mut columns = selection.columns.iter().chain(&selection.inputs);
                columns.any(|column| column.view == self.index && column.label == *label)
            })
    }

    /// The rows whose key is blocked, or belongs to a blocked owner.
    fn find_blocked_rows(&self, blocked: &BlockedKeys) -> BTreeSet<usize> {
        let selected = &self.lookup.selection.views[self.index];
        let list = selected.source.view().and_then(|view| view.erasure_list.as_ref());
        let Some(list) = list.filter(|_| !blocked.is_empty()) else {
            return BTreeSet::new();
        };
        let logged = &self.lookup.keys[selected.group];
        let is_blocked = |row: &usize| {
            let key = logged.keys.get(*row);
            let null_bits = logged.null_bits[*row];
            let has_blocked_owner = |owner| {
                find_owner_key(key, null_bits, list.owner_keys())
                    .is_some_and(|key| blocked.contains(owner, key.as_bytes()))
            };
            null_bits == 0 && blocked.contains(list.row_set(), key)
                || list.owner.is_some_and(has_blocked_owner)
        };
        (0..logged.null_bits.len()).filter(is_blocked).collect()
    }

    /// Whether the lookup's other rows tell of this view's keys too. This is the rule of
    /// [`Erasures::find_personal_lookups`](crate::maintenance::rows::Erasures::find_personal_lookups).
    fn is_personal(&self, request: &RequestJson) -> bool {
        let view = self.lookup.selection.views[self.index].source.view();
        self.is_shared()
            || !request.0.is_empty()
            || self.supplies_key()
            || !self.lookup.request_id.is_empty()
            || view.is_some_and(|view| view.list_of_owners().is_some())
    }

    /// Converts a table of request features to JSON.
    fn render_request(&self) -> anyhow::Result<RequestTable> {
        let features = self.lookup.selection.views[self.index].source.features();
        let mut members = Vec::new();
        for row in 0..self.rows().staged_rows.len() {
            let mut object = serde_json::Map::new();
            for (staged, statuses) in self.columns() {
                let bytes = self
                    .value(row, staged)
                    .filter(|_| statuses.is_none_or(|statuses| has_value(statuses[row])));
                let value = bytes
                    .map_or(Ok(TypedValue::Null), |bytes| TypedValue::decode(staged.ty, bytes))?;
                object
                    .insert(features[staged.feature].name.to_string(), value_json::render(&value));
            }
            let json = serde_json::to_string(&object)?;
            members.push(json[1..json.len() - 1].to_owned());
        }
        let is_vector =
            self.columns().any(|(staged, _)| matches!(staged.ty, FeatureType::Vector(..)));
        Ok(RequestTable { members, is_shared: self.is_shared(), is_vector })
    }

    fn rows(&self) -> &GroupRows {
        &self.lookup.groups[self.lookup.selection.views[self.index].group]
    }

    /// The bytes that a row of the response has in a column. They are empty or zero without a value.
    fn value(&self, row: usize, column: &StagedColumn) -> Option<&[u8]> {
        let rows = self.rows();
        let staged = &rows.views[self.lookup.selection.views[self.index].index_in_group];
        staged.value(rows.staged_rows[row] as usize, column)
    }

    /// The largest staleness of any origin. `None` if one is unknown.
    fn staleness_micros(&self) -> Option<u64> {
        let mut bounds = self.response.staleness.iter().map(|staleness| staleness.micros);
        let largest = bounds.try_fold(0, |largest, micros| Some(micros?.max(largest)));
        largest.filter(|_| self.response.excluded_regions.is_empty())
    }
}

/// Takes the owner's values from a logged key, which lacks its null values. `None` if one is null.
fn find_owner_key(key: &[u8], null_bits: u8, owner_keys: &[u8]) -> Option<EntityKey> {
    let is_present = |index: &u8| null_bits & (1 << index) == 0;
    let find_position =
        |index: &u8| is_present(index).then(|| (0..*index).filter(is_present).count() as u8);
    let positions: Option<Vec<_>> = owner_keys.iter().map(find_position).collect();
    Some(EntityKey::from_values_at(key, &positions?))
}

/// Builds the columns in the order of [`TableDefinition::for_lookups`].
struct TableWriter {
    definition: TableDefinition,
    file: DataFileWriter,
    keys: KeyColumns,
    /// From `_lookup_time` to `_erase_with`.
    own: [ColumnBuilder; 16],
    statuses: ColumnBuilder,
    features: Vec<ColumnBuilder>,
    /// The approximate size of the rows in the builders, and that of a row's fixed part.
    bytes: usize,
    row_bytes: usize,
}

impl TableWriter {
    fn new(view: &CatalogView, catalog: &Catalog) -> anyhow::Result<Self> {
        use ScalarType::{Bool, Int32, Int64, String, Timestamp};
        let definition = TableDefinition::for_lookups(view, catalog);
        let schema = &view.features.schema;
        Ok(Self {
            file: DataFileWriter::new(&definition),
            definition,
            keys: KeyColumns::new(view),
            own: [
                Timestamp, Int64, Int32, String, String, Int32, Int64, Int64, Int64, String,
                Timestamp, Int32, Int32, Bool, String, String,
            ]
            .map(|ty| ColumnBuilder::new(FeatureType::Scalar(ty))),
            statuses: ColumnBuilder::new(FeatureType::Vector(ElementType::Int8, 1)),
            features: schema.columns().iter().map(|column| ColumnBuilder::new(column.ty)).collect(),
            bytes: 0,
            row_bytes: 64 + schema.fixed_bytes(),
        })
    }

    fn add(
        &mut self,
        part: &ViewLookup<'_>,
        request: &RequestJson,
        blocked_rows: &BTreeSet<usize>,
    ) -> anyhow::Result<()> {
        let ViewLookup { lookup, response, .. } = part;
        let selected = &lookup.selection.views[part.index];
        let mut sources = vec![None; self.features.len()];
        for (staged, statuses) in part.columns() {
            let source = sources.get_mut(usize::from(staged.feature.0));
            *source.context("this node does not have the newest definitions yet")? =
                Some((staged, statuses));
        }
        let logged = &lookup.keys[selected.group];
        let is_shared = part.is_shared();
        // Erasing a row with a request removes the whole lookup. A row that supplies a key needs
        // that too, because the row of the other view repeats its value. So it has at least `{}`.
        let has_request = !request.0.is_empty() || part.supplies_key();
        let staleness = part.staleness_micros();
        let ttl =
            selected.source.view().and_then(|view| view.ttl()).map(|ttl| ttl.as_micros() as u64);
        let mut row_statuses = vec![0; sources.len()];
        for (row, null_bits) in logged.null_bits.iter().enumerate() {
            if blocked_rows.contains(&row) {
                continue;
            }
            let request = has_request.then(|| {
                if is_shared { request.render_all_rows() } else { request.render_row(row) }
            });
            self.keys.push_with_nulls(logged.keys.get(row), *null_bits)?;
            let [
                times,
                ids,
                rows,
                services,
                roles,
                regions,
                revisions,
                stalenesses,
                ttls,
                requests,
                end_times,
                row_counts,
                column_counts,
                has_defaults,
                request_ids,
                erase_with,
            ] = &mut self.own;
            times.push(&lookup.time.micros().to_le_bytes())?;
            ids.push(&part.id.to_le_bytes())?;
            rows.push_optional((!is_shared).then_some((row as u32).to_le_bytes()))?;
            services.push(lookup.service.as_bytes())?;
            roles.push_optional(selected.source.role().map(Name::as_str))?;
            regions.push(&part.region.to_le_bytes())?;
            revisions.push(&response.revision.to_le_bytes())?;
            stalenesses.push_optional(staleness.map(u64::to_le_bytes))?;
            ttls.push_optional(ttl.map(u64::to_le_bytes))?;
            requests.push_optional(request.as_deref())?;
            end_times.push(&lookup.end_time.micros().to_le_bytes())?;
            row_counts.push(&response.row_count.to_le_bytes())?;
            column_counts.push(&(lookup.selection.columns.len() as u32).to_le_bytes())?;
            has_defaults.push(&[u8::from(lookup.includes_defaults)])?;
            request_ids.push_optional(Some(&lookup.request_id).filter(|id| !id.is_empty()))?;
            erase_with.push_optional(part.erase_with)?;
            for ((column, source), status) in
                self.features.iter_mut().zip(&sources).zip(&mut row_statuses)
            {
                let Some((staged, statuses)) = source else {
                    column.push_null();
                    continue;
                };
                *status = statuses.map_or(ValueStatus::Present as u8, |statuses| statuses[row]);
                match part.value(row, staged).filter(|_| has_value(*status)) {
                    None => column.push_null(),
                    Some(value) if staged.ty == column.ty => column.push(value)?,
                    Some(value) => column.push(
                        &widen(staged.ty, column.ty, value).context("a type was narrowed")?,
                    )?,
                }
            }
            self.statuses.push(&row_statuses)?;
            self.bytes +=
                self.row_bytes + lookup.request_id.len() + request.map_or(0, |json| json.len());
            if self.bytes >= CHUNK_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        let own = self.own.iter_mut().chain([&mut self.statuses]);
        let columns = self.keys.columns.iter_mut().chain(own).chain(&mut self.features);
        let batch = ColumnBuilder::take_batch(columns, &self.definition.schema)?;
        self.bytes = 0;
        self.file.write(&batch)
    }
}
