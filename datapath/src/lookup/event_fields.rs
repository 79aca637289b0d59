//! Fills the lookup fields of live events, before their stream stores them.
//!
//! All events of a batch are read together, so they do not see each other. A value that cannot be
//! read fails the batch, because a stored null would stay in every total and training set.

use super::{
    LookupExecutor, LookupProfile, assemble::ServedColumn, plan, rounds::RoundReader,
    staleness::stale_error, unavailable::describe_cause,
};
use crate::{
    admission::LookupMemory,
    deadline::Deadline,
    error::ApiError,
    switches,
    write::{rows::RoutedRow, writer::WriteContent},
};
use async_trait::async_trait;
use bytes::Bytes;
use expression::limits::FIELD_BYTES;
use proto::{
    cell_list::{CellList, CellListBuilder},
    id::FeatureId,
    key::EntityKey,
    limits::ROWS_PER_LOOKUP,
    reason::ErrorReason,
    time::EventTime,
    types::ScalarType,
};
use registry::{
    Catalog,
    catalog::{CatalogView, EventLookup},
};
use std::ops::Range;
use wire::packed::{self, lookup_request::Select};

/// What a cell takes in a log entry besides its value.
const CELL_OVERHEAD_BYTES: usize = 6;

/// Live events of one stream, and the conditions under which their fields are read.
pub struct UnfilledEvents<'a> {
    pub catalog: &'a Catalog,
    pub stream: &'a CatalogView,
    pub rows: Vec<&'a mut RoutedRow>,
    /// The reads see at least the writes of this consistency token.
    pub token: Bytes,
    pub deadline: Deadline,
}

/// Reads the lookup fields of events.
#[async_trait]
pub trait FieldFiller: Send + Sync {
    /// Changes no event if it fails.
    async fn fill(&self, events: UnfilledEvents<'_>) -> Result<(), ApiError>;
}

/// The values of one field in all events.
struct FieldColumn {
    field: FeatureId,
    bytes: Vec<u8>,
    places: Vec<Option<Range<usize>>>,
}

impl FieldColumn {
    /// As in an expression field, a long text becomes null, so that the other views keep the event.
    fn push(&mut self, value: Option<&[u8]>) {
        let start = self.bytes.len();
        let value = value.filter(|value| value.len() <= FIELD_BYTES);
        self.bytes.extend_from_slice(value.unwrap_or_default());
        self.places.push(value.map(|value| start..start + value.len()));
    }

    fn cell(&self, row: usize) -> Option<(FeatureId, &[u8])> {
        Some((self.field, &self.bytes[self.places[row].clone()?]))
    }
}

#[async_trait]
impl FieldFiller for LookupExecutor {
    async fn fill(&self, mut events: UnfilledEvents<'_>) -> Result<(), ApiError> {
        if let Some(switch) = switches::find_missed_switch(&events.token, events.catalog) {
            return Err(switches::missed_switch_error(switch, events.catalog));
        }
        let mut columns = Vec::new();
        for lookup in events.catalog.lookups_of_stream(events.stream.row_set) {
            let read = self.read_columns(&events, lookup).await;
            columns.extend(read.map_err(|error| explain_failure(error, events.stream, lookup))?);
        }
        columns.sort_unstable_by_key(|column| column.field);
        add_cells(&mut events, &columns);
        Ok(())
    }
}

impl LookupExecutor {
    async fn read_columns(
        &self,
        events: &UnfilledEvents<'_>,
        lookup: &EventLookup,
    ) -> Result<Vec<FieldColumn>, ApiError> {
        let new_column = |(field, _): &(FeatureId, String)| FieldColumn {
            field: *field,
            bytes: Vec::new(),
            places: Vec::with_capacity(events.rows.len()),
        };
        let mut columns: Vec<_> = lookup.fields.iter().map(new_column).collect();
        let mut rest = &events.rows[..];
        let mut max_rows = ROWS_PER_LOOKUP;
        while !rest.is_empty() {
            let (rows, later) = rest.split_at(rest.len().min(max_rows));
            match self.read_rows(events, lookup, rows, &mut columns).await {
                Ok(()) => rest = later,
                Err(error) if error.reason == ErrorReason::TooLarge && rows.len() > 1 => {
                    max_rows = rows.len() / 2;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(columns)
    }

    /// Appends the values of some events to the columns, or fails before it appends any.
    async fn read_rows(
        &self,
        events: &UnfilledEvents<'_>,
        lookup: &EventLookup,
        rows: &[&mut RoutedRow],
        columns: &mut [FieldColumn],
    ) -> Result<(), ApiError> {
        let catalog = events.catalog;
        let project = catalog.registry().projects[&events.stream.definition.project].as_str();
        let names = lookup.fields.iter().map(|(_, feature)| feature.clone()).collect();
        let select = Select::Features(packed::Features { names });
        let selection = self.select(catalog, project, Some(&select))?;
        let request = packed::LookupRequest {
            rows: to_key_columns(lookup, rows),
            token: events.token.clone(),
            ..Default::default()
        };
        let keys = plan::admit(&request)?;
        let plan = plan::plan(&selection, &request, &keys)?;
        let start = self.clock.now();
        let mut reader = RoundReader {
            replicas: &*self.replicas,
            clock: &*self.clock,
            catalog,
            selection: &selection,
            request: &request,
            plan: &plan,
            memory: &LookupMemory::new(&self.pending_responses),
            time: EventTime::saturating(start.wall_micros),
            deadline: events.deadline,
            trace: None,
            logged_keys: None,
            profile: LookupProfile::default(),
        };
        let (assembler, response) =
            reader.read_all(start.monotonic_micros(), None, Vec::new()).await?;
        selection.count_use(start.wall_millis());
        if response.is_stale {
            return Err(stale_error(&[], &response.failed_shards));
        }
        let served: Vec<_> =
            selection.columns.iter().map(|column| assembler.read_column(column)).collect();
        if served.iter().any(ServedColumn::has_unavailable_values) {
            let cause = describe_cause(&selection, &assembler, &response);
            return Err(ApiError::new(ErrorReason::ValueUnavailable, cause));
        }
        for (column, served) in columns.iter_mut().zip(&served) {
            (0..rows.len()).for_each(|row| column.push(served.value_in_row(row)));
        }
        Ok(())
    }
}

fn explain_failure(error: ApiError, stream: &CatalogView, lookup: &EventLookup) -> ApiError {
    let message = format!(
        "no event was written, because stream {} cannot look up its fields in view {}: {}",
        stream.definition.name, lookup.view, error.message
    );
    ApiError { message, ..error }
}

fn cells_of(routed: &RoutedRow) -> &CellList {
    routed.row.content.cells().expect("an event has fields")
}

/// A key that is too long counts as null, because no stored row can have it.
fn to_key_columns(lookup: &EventLookup, rows: &[&mut RoutedRow]) -> Vec<packed::KeyColumn> {
    let mut builders: Vec<_> = lookup.keys.iter().map(|_| KeyBuilder::default()).collect();
    let mut key = EntityKey::new();
    for routed in rows {
        key.clear();
        for ((join_key, field), builder) in lookup.keys.iter().zip(&mut builders) {
            let value = cells_of(routed).iter().find(|(id, _)| id == field).and_then(|cell| cell.1);
            builder.push(
                join_key.ty,
                value.filter(|value| key.push_stored(join_key.ty, value).is_ok()),
            );
        }
    }
    let keys = lookup.keys.iter().zip(builders);
    keys.map(|((key, _), builder)| builder.finish(key.name.to_string())).collect()
}

#[derive(Default)]
struct KeyBuilder {
    bytes: Vec<u8>,
    /// Empty for numbers.
    ends: Vec<u32>,
    nulls: Vec<u8>,
}

impl KeyBuilder {
    fn push(&mut self, ty: ScalarType, value: Option<&[u8]>) {
        self.nulls.push(value.is_none().into());
        let value = value.unwrap_or_default();
        if ty.width().is_none() {
            self.bytes.extend_from_slice(value);
            return self.ends.push(self.bytes.len() as u32);
        }
        let number = match *value {
            [flag] => i64::from(flag),
            [a, b, c, d] => i32::from_le_bytes([a, b, c, d]).into(),
            _ => value.first_chunk().map_or(0, |bytes| i64::from_le_bytes(*bytes)),
        };
        self.bytes.extend_from_slice(&number.to_le_bytes());
    }

    fn finish(self, name: String) -> packed::KeyColumn {
        let Self { bytes, ends, nulls } = self;
        let column = packed::KeyColumn { name, nulls: nulls.into(), ..Default::default() };
        if ends.is_empty() {
            packed::KeyColumn { ints: vec![bytes.into()], ..column }
        } else {
            packed::KeyColumn { joined: bytes.into(), ends, ..column }
        }
    }
}

/// `columns` are in the order of their fields.
fn add_cells(events: &mut UnfilledEvents<'_>, columns: &[FieldColumn]) {
    let fields = events.stream.written_columns();
    // A repeated request may read other values, but must be divided into the same parts.
    let max_bytes =
        |column: &FieldColumn| fields.type_of(column.field).width().unwrap_or(FIELD_BYTES);
    let added_bytes: usize =
        columns.iter().map(|column| CELL_OVERHEAD_BYTES + max_bytes(column)).sum();
    let mut cells = CellListBuilder::new(events.rows.len(), fields.count());
    for (row, routed) in events.rows.iter_mut().enumerate() {
        let WriteContent::Event(event) = &mut routed.row.content else { continue };
        let mut added = columns.iter().filter_map(|column| column.cell(row)).peekable();
        for (field, value) in event.fields.iter().filter(|(field, _)| !fields[*field].is_looked_up)
        {
            while let Some((earlier, value)) = added.next_if(|(other, _)| *other < field) {
                cells.push(earlier, Some(value));
            }
            cells.push(field, value);
        }
        added.for_each(|(field, value)| cells.push(field, Some(value)));
        event.fields = cells.finish_row();
        routed.entry_bytes += added_bytes;
    }
}
