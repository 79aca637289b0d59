//! Step 2 of a write: parses columns to typed rows, and finds their shards. An invalid row is
//! rejected alone, with its reason.

use super::{
    checks::{Enforcement, Violations},
    column::{self, FeatureValues},
    event_ids::IdentifiedWrite,
    known_time::read_known_times,
    stream::{self, FieldValues},
    writer::{EventWrite, RowChange, WriteContent, WriteRow},
};
use crate::{
    error::ApiError,
    keys::{self, KeyValues, ShardLocator},
};
use proto::{
    cell_list::CellListBuilder,
    id::{ResidencyId, ShardId},
    limits::ROW_BYTES,
    name::{KNOWN_TIME, Name},
    plural::counted,
    reason::{ErrorReason, RequestError},
    request::{RequestId, RowRejection},
    schema::RowSchema,
    suggestion,
    time::{EventTime, NO_EVENT_TIME, TimeUnit},
};
use registry::{
    Catalog,
    catalog::{CatalogProject, CatalogView},
    state::Entity,
};
use std::collections::BTreeSet;
use wire::{codec::concat_pieces, packed};

/// The number of rows that are parsed before lookups on the same thread get their turn.
pub(super) const ROWS_PER_TURN: usize = 1_024;

/// A row and its destination.
#[derive(Debug, Clone)]
pub struct RoutedRow {
    pub shard: ShardId,
    /// The regions that hold the row.
    pub residency: ResidencyId,
    /// The approximate number of bytes that it needs in a log entry.
    pub entry_bytes: usize,
    pub row: WriteRow,
}

/// The rows of a request: valid and rejected ones.
#[derive(Debug, Default)]
pub struct ParsedRows {
    /// The valid rows, in the request's order.
    pub rows: Vec<RoutedRow>,
    pub rejected: Vec<RowRejection>,
    pub violations: Violations,
    /// Whether each failed check rejects its row, whatever its `on_violation` says.
    pub enforces_all_checks: bool,
    /// Rows that were rejected before their columns were read, as (write, row).
    skipped: BTreeSet<(u32, u32)>,
    /// The rows of a backfill that delete their key, whatever their features are.
    deletions: BTreeSet<u32>,
}

impl ParsedRows {
    /// Starts with the rows that the protocol handler rejected because it could not parse them.
    pub fn with_rejected(rejected: Vec<RowRejection>) -> Self {
        let skipped = rejected.iter().map(|rejection| (rejection.write, rejection.row)).collect();
        Self { rejected, skipped, ..Self::default() }
    }

    /// Starts a backfill in which the rows with these indexes are deletions.
    pub fn with_deletions(rows: &[u32]) -> Self {
        Self { deletions: rows.iter().copied().collect(), ..Self::default() }
    }
}

/// Parses the rows of one request.
#[derive(Debug, Clone, Copy)]
pub struct RowParser<'a> {
    pub catalog: &'a Catalog,
    pub project: &'a CatalogProject,
}

/// What a write does to the rows of one view.
enum RowChanges<'a> {
    /// Sets features, in the order of their ids, in this number of rows.
    Set(Vec<FeatureValues>, usize),
    /// Adds this number of events, with fields in the order of their ids.
    Add(Vec<FieldValues<'a>>, usize),
    /// Deletes the rows.
    Delete,
}

/// The event times of one view's rows.
enum RowEventTimes {
    /// The shards' primaries date the rows.
    None,
    One(EventTime),
    Each(bytes::Bytes),
}

impl RowParser<'_> {
    /// Parses rows that set features of one view; `write` is the index of the write in the request.
    /// Only a backfill has no `request` id.
    pub async fn parse_writes(
        &self,
        request: Option<RequestId>,
        write: u32,
        rows: &packed::ViewRows,
        out: &mut ParsedRows,
    ) -> Result<(), ApiError> {
        let view = self.project.view_to_write(&rows.view)?;
        let count = count_written_rows(self.project, rows)?;
        let is_known_time =
            |column: &&packed::Column| view.is_stream() && column.feature == KNOWN_TIME;
        let mut columns = rows
            .features
            .iter()
            .filter(|column| !is_known_time(column))
            .map(|column| column::parse(column, view, count))
            .collect::<Result<Vec<_>, _>>()?;
        columns.sort_unstable_by_key(|column| column.feature);
        check_no_duplicates(&columns, view)?;
        let times = self.parse_event_times(&concat_pieces(&rows.event_times_us), count)?;
        let first = out.rows.len();
        if !view.is_stream() {
            let changes = RowChanges::Set(columns, count);
            self.parse_rows(write, view, &rows.keys, &times, &changes, out).await?;
            self.apply_checks(view, &rows.view, first, out);
            return Ok(());
        }
        let mut fields = stream::collect_fields(view, columns, &rows.keys)?;
        if let Some(column) = rows.features.iter().find(is_known_time) {
            fields.push(FieldValues::KnownTimes(read_known_times(column, count)?));
        }
        let destination =
            stream::find_destination(view, &rows.view, &fields, request, self.catalog)?;
        self.parse_rows(write, view, &[], &times, &RowChanges::Add(fields, count), out).await?;
        self.apply_checks(view, &rows.view, first, out);
        let (destination, sharding) = (&destination, self.catalog.sharding()?);
        match view.definition.event_ids().zip(request) {
            Some((ids, request)) => {
                IdentifiedWrite { stream: view, ids, request, destination, sharding }
                    .route(first, out);
            }
            None => stream::redirect_events(&mut out.rows[first..], view, destination, sharding),
        }
        Ok(())
    }

    /// Checks the rows from index `first` on, and rejects those that their checks do not allow.
    fn apply_checks(
        &self,
        view: &CatalogView,
        reference: &str,
        first: usize,
        out: &mut ParsedRows,
    ) {
        let Some(enforcement) = Enforcement::for_write(view, reference) else {
            return;
        };
        let enforcement = if out.enforces_all_checks { Enforcement::Always } else { enforcement };
        for routed in out.rows.split_off(first) {
            let WriteRow { write, row, ref content, .. } = routed.row;
            let schema = view.newest_schema();
            let check = |cells| out.violations.check_row(view, schema, cells, enforcement);
            match content.cells().map_or(Ok(()), check) {
                Ok(()) => out.rows.push(routed),
                Err(error) => out.rejected.push(RowRejection { write, row, error }),
            }
        }
    }

    /// Parses the keys of rows to delete from one view.
    pub async fn parse_deletions(
        &self,
        write: u32,
        view: &CatalogView,
        keys: &[packed::KeyColumn],
        event_time_us: Option<i64>,
        out: &mut ParsedRows,
    ) -> Result<(), ApiError> {
        let times = match event_time_us {
            None => RowEventTimes::None,
            Some(micros) => RowEventTimes::One(parse_event_time(micros)?),
        };
        self.parse_rows(write, view, keys, &times, &RowChanges::Delete, out).await
    }

    fn parse_event_times(
        &self,
        bytes: &bytes::Bytes,
        row_count: usize,
    ) -> Result<RowEventTimes, ApiError> {
        match (bytes.len(), row_count) {
            (0, _) => Ok(RowEventTimes::None),
            (8, rows) if rows != 1 => {
                let micros = i64::from_le_bytes(*bytes.first_chunk().expect("it has 8 bytes"));
                Ok(RowEventTimes::One(parse_event_time(micros)?))
            }
            (length, rows) if length == rows * 8 => Ok(RowEventTimes::Each(bytes.clone())),
            (length, rows) => {
                let message = format!(
                    "{} event times are given for {}; give one for each row, or a single one for all rows",
                    length / 8,
                    counted(rows, "row")
                );
                Err(ApiError::for_field(ErrorReason::UnequalLengths, "event_times_us", message))
            }
        }
    }

    async fn parse_rows(
        &self,
        write: u32,
        view: &CatalogView,
        columns: &[packed::KeyColumn],
        times: &RowEventTimes,
        changes: &RowChanges<'_>,
        out: &mut ParsedRows,
    ) -> Result<(), ApiError> {
        let count = match changes {
            RowChanges::Set(_, count) | RowChanges::Add(_, count) => *count,
            RowChanges::Delete => count_deleted_rows(view, columns)?,
        };
        let keys = parse_join_keys(view, columns)?;
        let locator = ShardLocator {
            project: self.project.id,
            entity: &view.entity,
            sharding: self.catalog.sharding()?,
        };
        let mut cells = CellListBuilder::new(count, changes.column_count());
        out.rows.reserve(count);
        for row in 0..count {
            if row > 0 && row % ROWS_PER_TURN == 0 {
                tokio::task::yield_now().await;
            }
            let number = u32::try_from(row).expect("rows of a write are limited");
            if out.skipped.contains(&(write, number)) {
                continue;
            }
            let changes =
                if out.deletions.contains(&number) { &RowChanges::Delete } else { changes };
            let parsed_row = locator
                .locate(|key_index, key| keys[key_index].append_to_key(row, key))
                .and_then(|(key, shard)| {
                    let event_time = times.for_row(row)?;
                    Ok((key, shard, event_time, changes.for_row(row, &mut cells)?))
                });
            let routed_row = parsed_row.and_then(|(key, shard, event_time, content)| {
                let entry_bytes =
                    measure_row(key.as_bytes().len(), &content, view.newest_schema())?;
                let hash = key.hash();
                let schema = view.definition.schema;
                let row = WriteRow {
                    write,
                    row: number,
                    row_set: view.row_set,
                    schema,
                    key,
                    hash,
                    event_time,
                    content,
                };
                Ok(RoutedRow { shard, residency: view.definition.residency, entry_bytes, row })
            });
            match routed_row {
                Ok(row) => out.rows.push(row),
                Err(error) => out.rejected.push(RowRejection { write, row: number, error }),
            }
        }
        Ok(())
    }
}

/// Counts the rows of a write: by its join keys, or for a view without an entity by its first other column.
pub fn count_written_rows(
    project: &CatalogProject,
    rows: &packed::ViewRows,
) -> Result<usize, ApiError> {
    if !rows.keys.is_empty() {
        return count_rows(&rows.keys);
    }
    let view = project.view(&rows.view)?;
    parse_join_keys(view, &rows.keys)?;
    match rows.features.iter().find(|column| column.feature != KNOWN_TIME) {
        Some(column) => Ok(column::count_rows(column, view)?),
        None => Ok(concat_pieces(&rows.event_times_us).len() / 8),
    }
}

/// A view without an entity has one row, which needs no key.
pub fn count_deleted_rows(
    view: &CatalogView,
    keys: &[packed::KeyColumn],
) -> Result<usize, ApiError> {
    if keys.is_empty() && view.entity.keys.is_empty() { Ok(1) } else { count_rows(keys) }
}

/// Counts the rows of one view by its key columns.
pub fn count_rows(keys: &[packed::KeyColumn]) -> Result<usize, ApiError> {
    let Some(first) = keys.first() else {
        return Ok(0);
    };
    let expected_count = keys::count_values(first)?;
    for column in &keys[1..] {
        let count = keys::count_values(column)?;
        if count != expected_count {
            let message = format!(
                "join key {} has {} and {} has {expected_count}",
                column.name,
                counted(count, "value"),
                first.name
            );
            return Err(ApiError::for_field(
                ErrorReason::UnequalLengths,
                column.name.clone(),
                message,
            ));
        }
    }
    Ok(expected_count)
}

/// Parses the view's join keys, in the entity's order. Each of them is required, and no others are
/// allowed.
fn parse_join_keys<'a>(
    view: &CatalogView,
    columns: &'a [packed::KeyColumn],
) -> Result<Vec<KeyValues<'a>>, ApiError> {
    parse_keys_of(&view.entity, "view", &view.definition.name, columns)
}

/// Like [`parse_join_keys`]. Errors speak of the object of this kind and name.
pub(super) fn parse_keys_of<'a>(
    entity: &Entity,
    kind: &str,
    name: &Name,
    columns: &'a [packed::KeyColumn],
) -> Result<Vec<KeyValues<'a>>, ApiError> {
    let names = || entity.keys.iter().map(|key| key.name.as_str());
    for (index, column) in columns.iter().enumerate() {
        if !names().any(|name| name == column.name) {
            let hint = suggestion::suggest_names(
                &column.name,
                names(),
                &format!("join keys of the {kind}"),
            );
            let message = format!("{kind} {name} has no join key {:?}; {hint}", column.name);
            return Err(ApiError::for_field(
                ErrorReason::InvalidRequest,
                column.name.clone(),
                message,
            ));
        }
        if columns[..index].iter().any(|earlier| earlier.name == column.name) {
            let message = format!("join key {} is given twice", column.name);
            return Err(ApiError::for_field(
                ErrorReason::InvalidRequest,
                column.name.clone(),
                message,
            ));
        }
    }
    entity
        .keys
        .iter()
        .map(|key| {
            let column = columns
                .iter()
                .find(|column| column.name == key.name.as_str())
                .ok_or_else(|| {
                    let message = format!("{kind} {name} needs the join key {}", key.name);
                    ApiError::for_field(ErrorReason::MissingKey, key.name.as_str(), message)
                })?;
            Ok(keys::parse_values(column, key.ty)?)
        })
        .collect()
}

/// Checks columns that are sorted by feature.
fn check_no_duplicates(columns: &[FeatureValues], view: &CatalogView) -> Result<(), ApiError> {
    let mut pairs = columns.windows(2);
    let Some(duplicate) = pairs.find(|pair| pair[0].feature == pair[1].feature) else {
        return Ok(());
    };
    let name = &view.written_columns()[duplicate[0].feature].name;
    let message = format!("feature {name} is given twice");
    Err(ApiError::for_field(ErrorReason::InvalidRequest, name.as_str(), message))
}

/// Creates an event time. Fails if it cannot be stored, or if it is so old that its unit is
/// probably wrong.
fn parse_event_time(micros: i64) -> Result<EventTime, RequestError> {
    let event_time = EventTime::from_micros(micros);
    if let Some(event_time) = event_time.filter(|time| *time >= EventTime::FIRST_ACCEPTED) {
        return Ok(event_time);
    }
    let (reason, error) = if micros < EventTime::FIRST_ACCEPTED.micros().cast_signed() {
        (ErrorReason::EventTimeTooOld, "is before 1971")
    } else {
        (ErrorReason::EventTimeInFuture, "is after 2255")
    };
    let hint = match TimeUnit::guess(micros) {
        Some((unit, _)) => format!(", and this one looks like {}", unit.as_str()),
        None => String::new(),
    };
    let message =
        format!("the event time {micros} {error}; event times are microseconds since 1970{hint}");
    Err(RequestError::for_field(reason, "event_time", message))
}

impl RowEventTimes {
    fn for_row(&self, row: usize) -> Result<Option<EventTime>, RequestError> {
        match self {
            Self::None => Ok(None),
            Self::One(time) => Ok(Some(*time)),
            Self::Each(bytes) => {
                let bytes = bytes[row * 8..].first_chunk();
                match i64::from_le_bytes(*bytes.expect("their number was checked")) {
                    NO_EVENT_TIME => Ok(None),
                    micros => parse_event_time(micros).map(Some),
                }
            }
        }
    }
}

impl RowChanges<'_> {
    fn column_count(&self) -> usize {
        match self {
            Self::Set(columns, _) => columns.len(),
            Self::Add(fields, _) => fields.len(),
            Self::Delete => 0,
        }
    }

    /// Returns the change of a row. `cells` is where its cells are collected.
    fn for_row(
        &self,
        row: usize,
        cells: &mut CellListBuilder,
    ) -> Result<WriteContent, RequestError> {
        let pushed = match self {
            Self::Set(columns, _) => {
                columns.iter().try_for_each(|column| column.push_cell(row, cells))
            }
            Self::Add(fields, _) => fields.iter().try_for_each(|field| field.push_cell(row, cells)),
            Self::Delete => return Ok(RowChange::Delete.into()),
        };
        if let Err(error) = pushed {
            cells.discard_row();
            return Err(error);
        }
        let cells = cells.finish_row();
        if matches!(self, Self::Add(..)) {
            return Ok(WriteContent::Event(EventWrite {
                fields: cells,
                offset: None,
                accepted_at: None,
                era: Default::default(),
                blanking: None,
            }));
        }
        if cells.count() == 0 {
            let message = "the row sets no feature; name one, or delete the row";
            return Err(RequestError::new(ErrorReason::InvalidRequest, message));
        }
        Ok(RowChange::Set(cells).into())
    }
}

/// Estimates the number of bytes that a row needs in a log entry, and refuses a row that is too
/// large. A record reserves the fixed area of the entire schema. In a log entry, a partial row needs
/// a second record, with the merged row.
pub fn measure_row(
    key_bytes: usize,
    content: &WriteContent,
    schema: &RowSchema,
) -> Result<usize, RequestError> {
    const OVERHEAD: usize = 96;
    let Some(cells) = content.cells() else {
        return Ok(OVERHEAD + key_bytes);
    };
    if content.is_event() {
        return check_row_size(OVERHEAD + key_bytes + cells.as_bytes().len());
    }
    let columns = schema.columns();
    let variable: usize = cells
        .iter()
        .take_while(|_| schema.has_variable_columns())
        .filter(|(feature, _)| columns[usize::from(feature.0)].is_variable())
        .map(|(_, value)| value.map_or(0, <[u8]>::len).max(32))
        .sum();
    let record = OVERHEAD + key_bytes + columns.len().div_ceil(4) + schema.fixed_bytes() + variable;
    let record_count = if usize::from(cells.count()) == columns.len() { 1 } else { 2 };
    Ok(check_row_size(record)? * record_count)
}

fn check_row_size(bytes: usize) -> Result<usize, RequestError> {
    if bytes <= ROW_BYTES {
        return Ok(bytes);
    }
    let message = format!(
        "a row may take at most {ROW_BYTES} bytes, but this one takes {bytes}; write fewer or smaller features"
    );
    Err(RequestError::new(ErrorReason::TooLarge, message))
}
