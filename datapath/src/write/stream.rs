//! The rules for writes to event streams: where events go, and which events a stream accepts.

use super::{
    column::FeatureValues,
    rows::RoutedRow,
    writer::{WriteContent, WriteRow},
};
use aggregate::EventError;
use proto::{
    cell_list::{CellList, CellListBuilder},
    event_stream::{EVENT_BYTES, LoadPart, StreamPartition, StreamRowKey, StreamRowKind},
    id::{FeatureId, ShardId},
    key::{EntityKey, KeyError, stored_values},
    reason::{ErrorReason, RequestError},
    request::RequestId,
    shard::Sharding,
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

/// Returns the stream that takes a request's events for an aggregate view, or `None` if they go
/// directly to the view's keys. Around a conversion, the time in the request's id decides. All
/// attempts of a request thus reach the same shards, which recognize the repeats.
pub(super) fn find_private_stream<'a>(
    view: &CatalogView,
    request: RequestId,
    catalog: &'a Catalog,
) -> Result<Option<&'a CatalogView>, RequestError> {
    if takes_directly(view, request) {
        return Ok(None);
    }
    let stream = view.definition.private_stream_id().and_then(|id| catalog.current_view(id));
    stream.map(|stream| Some(&**stream)).ok_or_else(|| being_converted_error(view))
}

/// Whether the events of a request bypass the stream that an aggregate view has or is about to get.
pub fn takes_directly(view: &CatalogView, request: RequestId) -> bool {
    match find_cutover_millis(view) {
        Some(cutover_millis) => request.issued_millis() < cutover_millis,
        None => view.definition.is_unconverted(),
    }
}

/// The announced time of a view's conversion, in milliseconds since 1970.
pub fn find_cutover_millis(view: &CatalogView) -> Option<u64> {
    view.as_aggregate()?.definition.conversion.as_ref()?.cutover_millis
}

pub fn being_converted_error(view: &CatalogView) -> RequestError {
    let message = format!(
        "view {} is being converted after an upgrade; try again with the same request id",
        view.definition.label()
    );
    RequestError::new(ErrorReason::NotReady, message)
}

/// Addresses events to a partition of `stream`. They were parsed for `view`, which is either that
/// stream or its owner.
pub(super) fn redirect_events(
    events: &mut [RoutedRow],
    view: &CatalogView,
    stream: &CatalogView,
    destination: &StreamRowKey,
    sharding: &Sharding,
) {
    let shard = destination.partition.shard(stream.row_set, sharding);
    let key = destination.encode();
    let hash = key.hash();
    let keyed_count = if view.entity.keys.is_empty() { 0 } else { events.len() };
    let mut cells = CellListBuilder::new(keyed_count, stream.written_columns().count());
    for routed in events {
        let row = &mut routed.row;
        if !view.entity.keys.is_empty()
            && let WriteContent::Event(event) = &mut row.content
        {
            event.fields = add_key_fields(view, &row.key, &event.fields, &mut cells);
            routed.entry_bytes = ROW_OVERHEAD_BYTES + event.fields.as_bytes().len();
        }
        routed.shard = shard;
        row.row_set = stream.row_set;
        row.schema = stream.definition.schema;
        row.key.clone_from(&key);
        row.hash = hash;
    }
}

/// Returns an event's fields together with the values of its key, as the private stream of `owner`
/// stores them. This is the reverse of [`find_key`].
fn add_key_fields(
    owner: &CatalogView,
    key: &EntityKey,
    fields: &CellList,
    cells: &mut CellListBuilder,
) -> CellList {
    let ids = &owner.feed().expect("the view owns a stream").key_fields;
    let values = stored_values(key.as_bytes(), owner.entity.keys.iter().map(|key| key.ty));
    let mut fields = fields.iter().peekable();
    for (key_field, key_value) in ids.iter().zip(values) {
        while let Some((field, value)) = fields.next_if(|(field, _)| field < key_field) {
            cells.push(field, value);
        }
        cells.push(*key_field, Some(key_value));
    }
    for (field, value) in fields {
        cells.push(field, value);
    }
    cells.finish_row()
}

/// Returns the key of all events that one request sends to a stream or to its owner. `target` is
/// the name of `view`, or the target of a load. Only a backfill has no `request` id.
pub(super) fn find_destination(
    view: &CatalogView,
    target: &str,
    columns: &[FeatureValues],
    request: Option<RequestId>,
) -> Result<StreamRowKey, RequestError> {
    let request = request.ok_or_else(|| {
        let name = &view.definition.name;
        let message = format!(
            "{name} is a stream, so it takes no backfill; load its past events with \
             `atoll load --stream {name}` or `client.load`"
        );
        RequestError::for_field(ErrorReason::InvalidRequest, "view", message)
    })?;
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
    let table = view.written_columns();
    let mut fields = table.iter().filter(|(_, field)| table.ids_by_name.contains_key(&field.name));
    if let Some((_, field)) =
        fields.find(|(id, _)| columns.iter().all(|column| column.feature != *id))
    {
        let message = format!(
            "the load has no column for field {} of {}; add it, with nulls if its values are unknown",
            field.name,
            view.definition.object_name()
        );
        return Err(RequestError::for_field(
            ErrorReason::InvalidRequest,
            field.name.as_str(),
            message,
        ));
    }
    Ok(StreamRowKey { partition, kind: StreamRowKind::LoadedEvent(part) })
}

/// Checks the fields of an event before its stream accepts it, and returns the fields to store.
///
/// The stream's views have no say in this, because the limit of one feature must not cost the others
/// an event. A view skips a key that is too long, and a list skips a text that is too long. NaN and
/// infinity would spoil a whole window, so they become null.
pub fn check_event(stream: &CatalogView, fields: &CellList) -> Result<CellList, RequestError> {
    if fields.as_bytes().len() > EVENT_BYTES {
        let message = format!("an event may take at most {EVENT_BYTES} bytes; send shorter values");
        return Err(RequestError::new(ErrorReason::TooLarge, message));
    }
    let mut is_finite = true;
    for (field, value) in fields.iter().filter_map(|(field, value)| Some((field, value?))) {
        match check_value(stream, field, value) {
            Err(EventError::NotFinite(_)) => is_finite = false,
            result => result.map_err(|error| stream.definition.describe_event_error(error))?,
        }
    }
    if is_finite {
        return Ok(fields.clone());
    }
    let mut cells = CellListBuilder::new(1, fields.count().into());
    for (field, value) in fields.iter() {
        cells.push(field, value.filter(|value| check_value(stream, field, value).is_ok()));
    }
    Ok(cells.finish_row())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write::rows::{ParsedRows, RowParser};
    use proto::{format::ClusterFormat, row::CellValue};
    use registry::{stream::conversion::Conversion, testing::catalog_in_format};
    use std::sync::Arc;
    use wire::packed;

    const DEFINITIONS: &str = "
project: shop
entities: [{ name: pair, keys: [{ name: id, type: int32 }, { name: item, type: string }] }]
views:
  - name: sales
    entity: pair
    events: { fields: [{ name: price, type: float64 }, { name: unread, type: float64 }] }
    features: [{ name: total, aggregate: sum, of: price, window: 1d }]
";

    fn new_catalog(format: ClusterFormat) -> Catalog {
        catalog_in_format(format, &["eu"], DEFINITIONS)
    }

    fn find_view(catalog: &Catalog) -> &CatalogView {
        catalog.project("shop").unwrap().view("sales").unwrap()
    }

    #[tokio::test]
    async fn key_columns_become_fields_of_the_private_stream() {
        let catalog = new_catalog(ClusterFormat::EVENT_STREAMS);
        let ints = vec![(-7_i64).to_le_bytes().to_vec().into()];
        let id = packed::KeyColumn { name: "id".into(), ints, ..Default::default() };
        let item = packed::KeyColumn {
            name: "item".into(),
            joined: "tea".into(),
            ends: vec![3],
            ..Default::default()
        };
        let rows =
            packed::ViewRows { view: "sales".into(), keys: vec![id, item], ..Default::default() };
        let parser = RowParser { catalog: &catalog, project: catalog.project("shop").unwrap() };
        let mut out = ParsedRows::default();
        parser.parse_writes(Some(RequestId::from_parts(1, 1)), 0, &rows, &mut out).await.unwrap();

        let row = &out.rows[0].row;
        let stream = catalog.view(row.row_set).unwrap();
        let view = find_view(&catalog);
        assert_eq!(stream.definition.owner_id(), Some(view.definition.id));
        let fields = check_event(stream, row.content.cells().unwrap()).unwrap();
        let mut key = EntityKey::new();
        key.push_number(-7).unwrap();
        key.push_string("tea").unwrap();
        assert_eq!(find_key(view, &fields).unwrap(), Some(key));
        assert_eq!(view.written_columns().find("id"), None);
    }

    #[test]
    fn nan_and_infinity_become_null_whether_or_not_a_feature_reads_them() {
        let catalog = new_catalog(ClusterFormat::EVENT_STREAMS);
        let id = find_view(&catalog).definition.private_stream_id().unwrap();
        let stream = catalog.current_view(id).unwrap();
        let to_cell = |number: f64| CellValue::Value(number.to_le_bytes().to_vec().into());
        let to_fields = |cells: [CellValue; 2]| (0..).map(FeatureId).zip(cells).collect();
        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            let stored = check_event(stream, &to_fields([to_cell(number), to_cell(1.0)]));
            assert_eq!(stored.unwrap(), to_fields([CellValue::Null, to_cell(1.0)]));
            let stored = check_event(stream, &to_fields([to_cell(1.0), to_cell(number)]));
            assert_eq!(stored.unwrap(), to_fields([to_cell(1.0), CellValue::Null]));
        }
    }

    #[test]
    fn time_of_the_request_id_decides_the_path_around_a_conversion() {
        let uses_stream = |format, millis| {
            let mut registry = new_catalog(format).registry().clone();
            for view in registry.views.values_mut() {
                if let Some(aggregation) = &mut Arc::make_mut(view).aggregation {
                    aggregation.conversion =
                        Some(Conversion { cutover_millis: Some(100), ..Conversion::default() });
                }
            }
            let catalog = Catalog::from_registry(&registry, &Catalog::default());
            find_private_stream(find_view(&catalog), RequestId::from_parts(millis, 1), &catalog)
                .map(|stream| stream.is_some())
                .map_err(|error| error.reason)
        };
        assert_eq!(uses_stream(ClusterFormat::AGGREGATES, 99), Ok(false));
        assert_eq!(uses_stream(ClusterFormat::AGGREGATES, 100), Err(ErrorReason::NotReady));
        assert_eq!(uses_stream(ClusterFormat::EVENT_STREAMS, 99), Ok(false));
        assert_eq!(uses_stream(ClusterFormat::EVENT_STREAMS, 100), Ok(true));
    }
}
