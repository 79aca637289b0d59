//! Scans of all rows of one view, shard by shard, with the values that a lookup would return now.
//!
//! A scan omits rows that no lookup returns: deleted rows, rows below the expiry watermark, and
//! rows whose values are all past their ttl. Pages are limited, and the next page is read only when
//! the caller has received the previous one.

use crate::http::values::{ColumnValues, JsonStyle};
use bytes::Bytes;
use datapath::{
    error::ApiError,
    lookup::{
        FeatureSelection,
        assemble::{EventTimeLimits, LookupOptions, assemble_rows, has_value},
        staging::StagedRows,
    },
    scan::{RecordStream, ViewScanner},
};
use proto::{
    conversion::value_json,
    id::{FeatureId, ShardId},
    key::read_values,
    reason::ErrorReason,
    record::{self, RecordView},
    schema::SchemaProvider,
    shard::{EntityDistribution, Sharding},
    time::EventTime,
    types::ScalarType,
    value::TypedValue,
};
use registry::{
    Catalog,
    catalog::{CatalogColumn, CatalogProject, CatalogView, FeatureSource, ViewKind},
};
use serde_json::Value as Json;
use std::{ops::Range, sync::Arc};
use wire::packed;

/// One part of a scan: the rows of one shard.
pub struct ShardScan {
    view: Arc<CatalogView>,
    selection: FeatureSelection,
    records: Box<dyn RecordStream>,
    scanner: Arc<dyn ViewScanner>,
    since: EventTime,
    /// All pages use the same limits, so that a value that expires during the scan is in all of them
    /// or in none.
    limits: EventTimeLimits,
    part: u32,
    parts: u32,
    sent_rows: u64,
    is_finished: bool,
}

/// Returns the shards that hold an entity's rows, in order. Each is one part of a scan.
pub fn find_shards(sharding: &Sharding, distribution: EntityDistribution) -> Vec<ShardId> {
    let is_reference = distribution == EntityDistribution::EveryNode;
    let all = sharding.shard_ids();
    all.filter(|shard| sharding.is_reference(*shard) == is_reference).collect()
}

impl ShardScan {
    /// Starts the scan of one part.
    pub async fn begin(
        catalog: &Catalog,
        request: &packed::ScanRequest,
        scanner: Arc<dyn ViewScanner>,
        now: EventTime,
    ) -> Result<Self, ApiError> {
        let project = catalog.project(&request.project)?;
        let view = project.view(&request.view)?;
        view.definition.check_has_features()?;
        view.check_is_available(view.features.iter().map(|(id, _)| id))?;
        let shards = find_shards(catalog.sharding()?, view.entity.distribution);
        let shard = shards.get(request.part as usize).ok_or_else(|| {
            let message = format!("the scan has parts 0 to {}", shards.len() - 1);
            ApiError::for_field(ErrorReason::InvalidRequest, "part", message)
        })?;
        Ok(Self {
            view: Arc::clone(view),
            selection: select_features(catalog, project, view, 0..view.features.count())?,
            records: scanner.scan(view.row_set, *shard).await?,
            scanner,
            since: EventTime::saturating(request.since_us.unwrap_or_default()),
            limits: EventTimeLimits::for_view(catalog, view, now),
            part: request.part,
            parts: shards.len() as u32,
            sent_rows: 0,
            is_finished: false,
        })
    }

    /// Returns the next page. The last page has `end` set and no rows.
    pub async fn next(&mut self) -> Result<Option<packed::ScanPage>, ApiError> {
        if self.is_finished {
            return Ok(None);
        }
        let Some(records) = self.records.next().await? else {
            self.is_finished = true;
            return Ok(Some(packed::ScanPage {
                end: true,
                total_rows: self.sent_rows,
                ..self.new_page()
            }));
        };
        let page = self.build_page(&records)?;
        self.sent_rows += u64::from(page.row_count);
        Ok(Some(page))
    }

    fn new_page(&self) -> packed::ScanPage {
        packed::ScanPage {
            part: self.part,
            parts: self.parts,
            position: self.records.applied().0,
            revision: self.selection.revision.0,
            generation: self.view.row_set.0,
            ..Default::default()
        }
    }

    fn build_page(&self, records: &[u8]) -> Result<packed::ScanPage, ApiError> {
        let ReadRows { keys, page, .. } =
            read_rows(records, &self.selection, &*self.scanner.schemas(), self.limits, self.since)?;
        let names = self.view.entity.keys.iter().map(|key| key.name.as_str());
        let packed::ScanPage { row_count, columns, statuses, times, event_times_us, .. } = page;
        Ok(packed::ScanPage {
            row_count,
            keys: names.zip(keys).map(|(name, values)| new_key_column(name, values)).collect(),
            columns,
            statuses,
            times,
            event_times_us,
            ..self.new_page()
        })
    }
}

/// Returns what lookups without defaults would make of these records, in the JSON of the HTTP API: a column for each
/// join key, and then one for each of these features.
pub fn to_json_columns(
    records: &[u8],
    catalog: &Catalog,
    project: &CatalogProject,
    view: &Arc<CatalogView>,
    features: Range<usize>,
    schemas: &dyn SchemaProvider,
    now: EventTime,
) -> Result<Vec<Vec<Json>>, ApiError> {
    let selection = select_features(catalog, project, view, features)?;
    let limits = EventTimeLimits::for_view(catalog, view, now);
    let ReadRows { keys, page, .. } =
        read_rows(records, &selection, schemas, limits, EventTime::default())?;
    let mut columns: Vec<_> =
        keys.iter().map(|values| values.iter().map(value_json::render).collect()).collect();
    for column in &page.columns {
        let statuses =
            (column.statuses as usize).checked_sub(1).map(|index| &*page.statuses[index]);
        let values =
            ColumnValues::new(column, page.row_count as usize, statuses, JsonStyle::Numbers);
        // Through text, so that a float32 keeps its few digits.
        let text = serde_json::to_vec(&values).map_err(unreadable_row)?;
        columns.push(serde_json::from_slice(&text).map_err(unreadable_row)?);
    }
    Ok(columns)
}

/// Calls `visit` with each value that lookups without defaults would get from these records, feature
/// by feature. A value has the stored bytes of the feature's type, and is `None` if it is missing.
pub fn visit_values(
    records: &[u8],
    catalog: &Catalog,
    view: &Arc<CatalogView>,
    now: EventTime,
    mut visit: impl FnMut(FeatureId, Option<&[u8]>),
) -> Result<(), ApiError> {
    let project =
        catalog.project(catalog.registry().projects[&view.definition.project].as_str())?;
    let selection = select_features(catalog, project, view, 0..view.features.count())?;
    let limits = EventTimeLimits::for_view(catalog, view, now);
    let ReadRows { page, staging, .. } =
        read_rows(records, &selection, catalog, limits, EventTime::default())?;
    for (column, selected) in page.columns.iter().zip(&selection.columns) {
        let staged = &selection.views[0].layout.columns()[selected.column];
        let statuses = (column.statuses as usize).checked_sub(1).map(|index| &page.statuses[index]);
        for row in 0..page.row_count as usize {
            let is_present = statuses.is_none_or(|statuses| has_value(statuses[row]));
            visit(staged.feature, staging.value(row, staged).filter(|_| is_present));
        }
    }
    Ok(())
}

/// The rows that lookups would return.
struct ReadRows {
    /// The values of each join key.
    keys: Vec<Vec<TypedValue>>,
    /// The rest of the rows.
    page: packed::ScanPage,
    /// The same values, row by row.
    staging: StagedRows,
}

fn read_rows(
    records: &[u8],
    selection: &FeatureSelection,
    schemas: &dyn SchemaProvider,
    limits: EventTimeLimits,
    since: EventTime,
) -> Result<ReadRows, ApiError> {
    let selected = &selection.views[0];
    let view = selected.source.view().expect("a scan selects the features of one view");
    let earliest_time = limits.earliest_served_time().max(since);
    let scalars: Vec<ScalarType> = view.entity.keys.iter().map(|key| key.ty).collect();
    let mut staging = StagedRows::with_capacity(Arc::clone(&selected.layout), 0);
    // Rows are not much larger than their headers, or there are few of them.
    let capacity = records.len() / (2 * record::HEADER_BYTES);
    let mut keys: Vec<_> = scalars.iter().map(|_| Vec::with_capacity(capacity)).collect();
    let mut times = Vec::with_capacity(capacity);
    let mut rest = records;
    while !rest.is_empty() {
        let record = RecordView::parse(rest).map_err(unreadable_row)?;
        rest = &rest[record.bytes().len()..];
        // A row's version is the newest of its cells' versions: if it is too old, all cells
        // are.
        let time = record.version().event_time;
        if record.kind().is_tombstone() || time < earliest_time {
            continue;
        }
        let schema = match view.kind {
            ViewKind::Aggregate(_) => Some(&*view.features.schema)
                .filter(|schema| schema.version() == record.schema_version()),
            ViewKind::Rows => schemas.schema(view.row_set, record.schema_version()),
            ViewKind::Stream(_) => None,
        };
        let schema = schema.ok_or_else(|| unreadable_row("its schema is not known here yet"))?;
        staging.push_record(&record, schema).map_err(unreadable_row)?;
        read_values(record.key(), &scalars, |index, value| keys[index].push(value))
            .map_err(unreadable_row)?;
        times.push(time);
    }
    let options =
        LookupOptions { include_defaults: false, include_event_times: true, include_names: true };
    let columns = assemble_rows(selection, &mut staging, limits, options)?;
    let page = packed::ScanPage {
        row_count: times.len() as u32,
        columns: columns.columns,
        statuses: columns.statuses,
        times: columns.times,
        event_times_us: vec![encode_integers(times.iter().map(|time| time.micros().cast_signed()))],
        ..Default::default()
    };
    Ok(ReadRows { keys, page, staging })
}

/// Selects all features of the view, including deprecated ones: an export must be complete.
fn select_features(
    catalog: &Catalog,
    project: &CatalogProject,
    view: &Arc<CatalogView>,
    indexes: Range<usize>,
) -> Result<FeatureSelection, ApiError> {
    let columns: Vec<CatalogColumn> = view
        .features
        .iter()
        .filter(|(id, _)| indexes.contains(&usize::from(id.0)))
        .map(|(id, feature)| {
            CatalogColumn::new(FeatureSource::for_view(view), id, feature.name.as_str().into())
        })
        .collect();
    FeatureSelection::new(catalog, project, &columns)
}

fn unreadable_row(fault: impl std::fmt::Display) -> ApiError {
    ApiError::new(
        ErrorReason::Damaged,
        format!("a row of the scan cannot be read ({fault}); begin the part again"),
    )
}

fn encode_integers(values: impl Iterator<Item = i64>) -> Bytes {
    values.map(i64::to_le_bytes).collect::<Vec<_>>().into_flattened().into()
}

fn new_key_column(name: &str, values: Vec<TypedValue>) -> packed::KeyColumn {
    let mut column = packed::KeyColumn { name: name.to_owned(), ..Default::default() };
    let mut ints = Vec::new();
    let mut joined = Vec::new();
    let mut ends = Vec::new();
    for value in values {
        match value {
            TypedValue::Bool(flag) => ints.push(i64::from(flag)),
            TypedValue::Int32(number) => ints.push(i64::from(number)),
            TypedValue::Int64(number) | TypedValue::Timestamp(number) => ints.push(number),
            TypedValue::String(text) => joined.extend_from_slice(text.as_bytes()),
            TypedValue::Bytes(bytes) => joined.extend_from_slice(&bytes),
            // Join keys have no other type.
            _ => {}
        }
        ends.push(joined.len() as u32);
    }
    if ints.is_empty() {
        column.joined = joined.into();
        column.ends = ends;
    } else {
        column.ints = vec![encode_integers(ints.into_iter())];
    }
    column
}
