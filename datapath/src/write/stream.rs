//! The rules for writes to event streams: where events go, and which events a stream accepts.

use super::{
    column::FeatureValues,
    rows::RoutedRow,
    writer::{WriteContent, WriteRow},
};
use aggregate::{Event, EventError, limits::LIST_STRING_BYTES};
use proto::{
    cell_list::CellList,
    event_stream::{EVENT_BYTES, LoadPart, StreamPartition, StreamRowKey, StreamRowKind},
    id::{FeatureId, ShardId},
    key::{EntityKey, KeyError},
    reason::{ErrorReason, RequestError},
    request::RequestId,
    shard::Sharding,
    time::EventTime,
    types::{FeatureType, ScalarType},
};
use registry::{Catalog, catalog::CatalogView};

/// About what a row takes in a log entry besides its key and its values.
const ROW_OVERHEAD_BYTES: usize = 96;

/// Addresses a write to the shard of its partition. The caller sets the row's number and event time.
pub fn route_stream_row(
    stream: &CatalogView,
    key: &StreamRowKey,
    content: WriteContent,
    sharding: &Sharding,
) -> RoutedRow {
    route_row(stream, key.partition.shard(stream.row_set, sharding), key.encode(), content)
}

/// Like [`route_stream_row`], for any row set and a known shard.
pub fn route_row(
    view: &CatalogView,
    shard: ShardId,
    key: EntityKey,
    content: WriteContent,
) -> RoutedRow {
    RoutedRow {
        shard,
        residency: view.definition.residency,
        entry_bytes: ROW_OVERHEAD_BYTES + key.as_bytes().len() + content.value_bytes(),
        row: WriteRow {
            write: 0,
            row: 0,
            row_set: view.row_set,
            schema: view.definition.schema,
            hash: key.hash(),
            key,
            event_time: None,
            content,
        },
    }
}

/// Returns the key of all events in one request. `target` is the stream's name, or the target of a load.
pub(super) fn find_destination(
    stream: &CatalogView,
    target: &str,
    columns: &[FeatureValues],
    request: RequestId,
) -> Result<StreamRowKey, RequestError> {
    let partition = StreamPartition::for_request(request);
    let Some((_, load)) = target.split_once('#') else {
        return Ok(StreamRowKey { partition, kind: StreamRowKind::LiveEvent });
    };
    let part = LoadPart::parse(load).ok_or_else(|| {
        let message =
            format!("{target} is not the target of a load; use the one that BeginLoad returned");
        RequestError::for_field(ErrorReason::InvalidRequest, "view", message)
    })?;
    // A forgotten column would replace the field's values with nulls in the whole period.
    let mut fields = stream.written_columns().iter();
    if let Some((_, field)) =
        fields.find(|(id, _)| columns.iter().all(|column| column.feature != *id))
    {
        let message = format!(
            "the load has no column for field {} of stream {}; add it, with nulls if its values are unknown",
            field.name, stream.definition.name
        );
        return Err(RequestError::for_field(
            ErrorReason::InvalidRequest,
            field.name.as_str(),
            message,
        ));
    }
    Ok(StreamRowKey { partition, kind: StreamRowKind::LoadedEvent(part) })
}

/// Checks the fields of an event before its stream accepts it. No view can reject the event later.
pub fn check_event(
    stream: &CatalogView,
    fields: &CellList,
    catalog: &Catalog,
) -> Result<(), RequestError> {
    if fields.as_bytes().len() > EVENT_BYTES {
        let message = format!("an event may take at most {EVENT_BYTES} bytes; send shorter values");
        return Err(RequestError::new(ErrorReason::TooLarge, message));
    }
    let mut has_long_value = false;
    for (field, value) in fields.iter().filter_map(|(field, value)| Some((field, value?))) {
        check_value(stream, field, value)
            .map_err(|error| stream.definition.describe_event_error(error))?;
        has_long_value |= value.len() > LIST_STRING_BYTES;
    }
    if has_long_value {
        let views = catalog.registry().views_of_stream(stream.definition.id);
        for view in views.filter_map(|view| catalog.current_view(view.id)) {
            check_long_values(view, fields)?;
        }
    }
    Ok(())
}

fn check_value(stream: &CatalogView, field: FeatureId, value: &[u8]) -> Result<(), EventError> {
    let column = stream.written_columns().schema.column(field);
    let ty = column
        .map(|column| column.ty)
        .filter(|ty| ty.width().is_none_or(|width| width == value.len()));
    let ty = ty.ok_or(EventError::WrongType(field))?;
    let is_finite = if ty == FeatureType::Scalar(ScalarType::Float64) {
        value.first_chunk().is_some_and(|bytes| f64::from_le_bytes(*bytes).is_finite())
    } else if ty == FeatureType::Scalar(ScalarType::Float32) {
        value.first_chunk().is_some_and(|bytes| f32::from_le_bytes(*bytes).is_finite())
    } else {
        true
    };
    if is_finite { Ok(()) } else { Err(EventError::NotFinite(field)) }
}

/// Refuses a value that a view would have to leave out, because it is too long for a list or for a key.
fn check_long_values(view: &CatalogView, fields: &CellList) -> Result<(), RequestError> {
    if let Some(aggregate) = view.as_aggregate() {
        Event::new(&aggregate.defined_schema, EventTime::default(), fields, None)
            .map_err(|error| view.definition.describe_event_error(error))?;
    }
    find_key(view, fields).map(drop).map_err(|error| {
        let message = format!("view {} cannot count the event: {error}", view.definition.name);
        RequestError::new(ErrorReason::TooLarge, message)
    })
}

/// The key under which a view of a stream counts an event. `None` if one of its join keys is null.
pub fn find_key(view: &CatalogView, fields: &CellList) -> Result<Option<EntityKey>, KeyError> {
    let Some(feed) = view.feed() else { return Ok(None) };
    let mut key = EntityKey::new();
    for (join_key, field) in view.entity.keys.iter().zip(&feed.key_fields) {
        let Some((_, Some(value))) = fields.iter().find(|(id, _)| id == field) else {
            return Ok(None);
        };
        key.push_stored(join_key.ty, value)?;
    }
    Ok(Some(key))
}
