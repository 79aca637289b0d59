//! The rules for writes to event streams: where events go, and which events a stream accepts.

use super::{
    column::FeatureValues,
    rows::RoutedRow,
    writer::{WriteContent, WriteRow},
};
use crate::keys::{self, KeyValues};
use aggregate::EventError;
use proto::{
    cell_list::{CellList, CellListBuilder},
    event_stream::{
        EVENT_BYTES, KNOWN_TIME_FIELD, LoadPart, StreamPartition, StreamRowKey, StreamRowKind,
    },
    id::{FeatureId, ShardId},
    key::{EntityKey, KeyError},
    name::KNOWN_TIME,
    reason::{ErrorReason, RequestError},
    request::RequestId,
    shard::Sharding,
    types::{FeatureType, ScalarType},
};
use registry::{Catalog, catalog::CatalogView};
use wire::packed;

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

/// The values of one field in the events of a write.
pub(super) enum FieldValues<'a> {
    Column(FeatureValues),
    /// A writer may send a join key as it does for a view, apart from the other fields.
    Key(FeatureId, KeyValues<'a>),
    /// When each event of a load became known.
    KnownTimes(Vec<Option<i64>>),
}

impl FieldValues<'_> {
    const fn id(&self) -> FeatureId {
        match self {
            Self::Column(column) => column.feature,
            Self::Key(id, _) => *id,
            Self::KnownTimes(_) => KNOWN_TIME_FIELD,
        }
    }

    pub(super) fn push_cell(
        &self,
        row: usize,
        cells: &mut CellListBuilder,
    ) -> Result<(), RequestError> {
        match self {
            Self::Column(column) => column.push_cell(row, cells),
            Self::Key(id, values) => {
                values.append_to_key(row, &mut EntityKey::new())?;
                cells.push(*id, values.stored_value(row));
                Ok(())
            }
            Self::KnownTimes(times) => {
                // The primary refuses the time 0, like any other that is too early.
                cells.push_number(KNOWN_TIME_FIELD, times[row].unwrap_or(0).to_le_bytes());
                Ok(())
            }
        }
    }
}

/// Joins the columns and the key columns of a write, in the order of the stream's fields.
pub(super) fn collect_fields<'a>(
    stream: &CatalogView,
    columns: Vec<FeatureValues>,
    key_columns: &'a [packed::KeyColumn],
) -> Result<Vec<FieldValues<'a>>, RequestError> {
    let table = stream.written_columns();
    let mut fields: Vec<_> = columns.into_iter().map(FieldValues::Column).collect();
    for column in key_columns {
        let name = column.name.as_str();
        let invalid = |message| RequestError::for_field(ErrorReason::InvalidRequest, name, message);
        let id = table.require(name).map_err(|error| invalid(error.message))?;
        if fields.iter().any(|field| field.id() == id) {
            return Err(invalid(format!("join key {name} is given twice")));
        }
        let ty = match table.type_of(id) {
            FeatureType::Scalar(ScalarType::Float32 | ScalarType::Float64)
            | FeatureType::List(_)
            | FeatureType::Vector(..) => {
                return Err(invalid(format!(
                    "{name} cannot be a join key; send it like the other fields"
                )));
            }
            FeatureType::Scalar(ty) => ty,
        };
        fields.push(FieldValues::Key(id, keys::parse_values(column, ty)?));
    }
    for key in stream.definition.required_keys() {
        let name = key.name.as_str();
        if fields.iter().all(|field| table[field.id()].name != key.name) {
            let message = format!("{} needs the join key {name}", stream.definition.object_name());
            return Err(RequestError::for_field(ErrorReason::MissingKey, name, message));
        }
    }
    fields.sort_unstable_by_key(FieldValues::id);
    Ok(fields)
}

/// Refuses a request from before a converted view got its stream. Its events may have been counted
/// then, by shards that its repeat would not reach.
fn check_request_age(
    stream: &CatalogView,
    request: RequestId,
    catalog: &Catalog,
) -> Result<(), RequestError> {
    let view = catalog.registry().converted_view_of(&stream.definition);
    let conversion = view.and_then(|view| view.aggregation.as_ref()?.conversion.as_ref());
    if Some(request.issued_millis()) >= conversion.and_then(|conversion| conversion.cutover_millis)
    {
        return Ok(());
    }
    let message = format!(
        "the request id is older than the upgrade of {}, so its events may have been counted \
         already; if they were not, send them with a new id, and check the writer's clock",
        stream.definition.object_name()
    );
    Err(RequestError::for_field(ErrorReason::RequestIdExpired, "request_id", message))
}

/// Addresses the parsed events of a write to a partition of their stream.
pub(super) fn redirect_events(
    events: &mut [RoutedRow],
    stream: &CatalogView,
    destination: &StreamRowKey,
    sharding: &Sharding,
) {
    let shard = destination.partition.shard(stream.row_set, sharding);
    let key = destination.encode();
    let hash = key.hash();
    for routed in events {
        routed.shard = shard;
        routed.row.key.clone_from(&key);
        routed.row.hash = hash;
    }
}

/// Returns the key of all events that one request sends to a stream. `target` is the name in the
/// request, or the target of a load. Only a backfill has no `request` id.
pub(super) fn find_destination(
    stream: &CatalogView,
    target: &str,
    fields: &[FieldValues<'_>],
    request: Option<RequestId>,
    catalog: &Catalog,
) -> Result<StreamRowKey, RequestError> {
    let request = request.ok_or_else(|| {
        let message = format!(
            "{} has events, and no rows to backfill; load its past events with `atoll load` \
             without --backfill, or with `client.load`",
            stream.definition.object_name()
        );
        RequestError::for_field(ErrorReason::InvalidRequest, "view", message)
    })?;
    check_request_age(stream, request, catalog)?;
    let partition = StreamPartition::for_request(request);
    let has_known_times = fields.iter().any(|field| field.id() == KNOWN_TIME_FIELD);
    let refuse_known_times =
        |message| Err(RequestError::for_field(ErrorReason::InvalidRequest, KNOWN_TIME, message));
    let Some((_, load)) = target.split_once('#') else {
        if has_known_times {
            return refuse_known_times(
                "a live event is known when it arrives; leave out _known_time, or use a load",
            );
        }
        check_no_lookup_fields(stream, fields)?;
        return Ok(StreamRowKey { partition, kind: StreamRowKind::LiveEvent });
    };
    let part = LoadPart::parse(load).ok_or_else(|| {
        let message =
            format!("{target} is not the target of a load; use the one that BeginLoad returned");
        RequestError::for_field(ErrorReason::InvalidRequest, "view", message)
    })?;
    if has_known_times && !catalog.registry().has_safe_defaults() {
        return refuse_known_times(
            "a load can have known times only after `atoll upgrade finalize`",
        );
    }
    // A forgotten column would replace the field's values with nulls in the whole period.
    let mut defined = stream.written_columns().iter().filter(|(_, field)| !field.is_computed);
    if let Some((_, field)) = defined.find(|(id, _)| fields.iter().all(|field| field.id() != *id)) {
        let advice = if field.is_looked_up {
            "load the events with the Python client, which looks up the past values, or add the column"
        } else {
            "add it, with nulls if its values are unknown"
        };
        let message = format!(
            "the load has no column for field {} of {}; {advice}",
            field.name,
            stream.definition.object_name()
        );
        return Err(RequestError::for_field(
            ErrorReason::InvalidRequest,
            field.name.as_str(),
            message,
        ));
    }
    Ok(StreamRowKey { partition, kind: StreamRowKind::LoadedEvent(part) })
}

fn check_no_lookup_fields(
    stream: &CatalogView,
    fields: &[FieldValues<'_>],
) -> Result<(), RequestError> {
    let mut sent = fields.iter().map(|field| &stream.written_columns()[field.id()]);
    let Some(field) = sent.find(|field| field.is_looked_up) else { return Ok(()) };
    let name = field.name.as_str();
    let message = format!(
        "stream {} looks up the field {name} itself; leave it out of the events",
        stream.definition.name
    );
    Err(RequestError::for_field(ErrorReason::InvalidRequest, name, message))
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
    if field == KNOWN_TIME_FIELD && value.len() == size_of::<i64>() {
        return Ok(());
    }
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
    use proto::{id::Revision, row::CellValue};
    use registry::{
        stream::inherited::{Conversion, Inheritance},
        testing::catalog_with,
    };
    use std::sync::Arc;

    const DEFINITIONS: &str = "
project: shop
entities: [{ name: pair, keys: [{ name: id, type: int32 }, { name: item, type: string }] }]
streams: [{ name: orders, fields: [{ name: item, type: string }, { name: price, type: float64 }, { name: id, type: int32 }] }]
views:
  - { name: ordered, entity: pair, stream: orders, features: [{ name: n, aggregate: count, window: 1d }] }
  - name: sales
    entity: pair
    events: { fields: [{ name: price, type: float64 }, { name: unread, type: float64 }] }
    features: [{ name: total, aggregate: sum, of: price, window: 1d }]
";

    fn new_catalog() -> Catalog {
        catalog_with(&["eu"], DEFINITIONS)
    }

    fn key_columns() -> Vec<packed::KeyColumn> {
        let ints = vec![(-7_i64).to_le_bytes().to_vec().into()];
        let id = packed::KeyColumn { name: "id".into(), ints, ..Default::default() };
        let item = packed::KeyColumn {
            name: "item".into(),
            joined: "tea".into(),
            ends: vec![3],
            ..Default::default()
        };
        vec![id, item]
    }

    /// Parses one event in a request from the millisecond 100.
    async fn parse(
        catalog: &Catalog,
        name: &str,
        keys: Vec<packed::KeyColumn>,
    ) -> Result<WriteRow, ErrorReason> {
        let rows = packed::ViewRows { view: name.into(), keys, ..Default::default() };
        let parser = RowParser { catalog, project: catalog.project("shop").unwrap() };
        let mut out = ParsedRows::default();
        let parsed = parser.parse_writes(Some(RequestId::from_parts(100, 1)), 0, &rows, &mut out);
        parsed.await.map_err(|error| error.reason)?;
        Ok(out.rows.remove(0).row)
    }

    #[tokio::test]
    async fn key_columns_become_fields_of_the_stream() {
        let catalog = new_catalog();
        let mut key = EntityKey::new();
        key.push_number(-7).unwrap();
        key.push_string("tea").unwrap();
        for name in ["orders", "sales"] {
            let row = parse(&catalog, name, key_columns()).await.unwrap();
            let stream = catalog.view(row.row_set).unwrap();
            let fields = check_event(stream, row.content.cells().unwrap()).unwrap();
            let view = &catalog.views_of_stream(stream.definition.id)[0];
            assert_eq!(find_key(view, &fields).unwrap().as_ref(), Some(&key), "{name}");
        }
    }

    #[tokio::test]
    async fn write_with_a_missing_repeated_or_impossible_key_is_refused() {
        let catalog = new_catalog();
        let id = key_columns().remove(0);
        let price = packed::KeyColumn { name: "price".into(), ..id.clone() };
        for (name, keys, reason) in [
            ("sales", vec![id.clone()], ErrorReason::MissingKey),
            ("orders", vec![id.clone(), id], ErrorReason::InvalidRequest),
            ("orders", vec![price], ErrorReason::InvalidRequest),
        ] {
            assert_eq!(parse(&catalog, name, keys).await, Err(reason));
        }
    }

    #[test]
    fn nan_and_infinity_become_null_whether_or_not_a_feature_reads_them() {
        let catalog = new_catalog();
        let stream = catalog.project("shop").unwrap().view_to_write("sales").unwrap();
        let to_cell = |number: f64| CellValue::Value(number.to_le_bytes().to_vec().into());
        let to_fields = |cells: [CellValue; 2]| (0..).map(FeatureId).zip(cells).collect();
        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            let stored = check_event(stream, &to_fields([to_cell(number), to_cell(1.0)]));
            assert_eq!(stored.unwrap(), to_fields([CellValue::Null, to_cell(1.0)]));
            let stored = check_event(stream, &to_fields([to_cell(1.0), to_cell(number)]));
            assert_eq!(stored.unwrap(), to_fields([to_cell(1.0), CellValue::Null]));
        }
    }

    #[tokio::test]
    async fn request_from_before_the_conversion_of_its_view_is_refused() {
        for (cutover_millis, refusal) in [(100, None), (101, Some(ErrorReason::RequestIdExpired))] {
            let mut registry = new_catalog().registry().clone();
            for view in registry.views.values_mut().map(Arc::make_mut) {
                if let Some(aggregation) = &mut view.aggregation {
                    let cutover_millis = Some(cutover_millis);
                    aggregation.conversion =
                        Some(Conversion { cutover_millis, ..Default::default() });
                }
                if let Some(stream) = &mut view.stream {
                    stream.inherited = Some(Inheritance {
                        converted_at: Revision(1),
                        field_count: 0,
                        computations: Vec::new(),
                        last_offsets: Default::default(),
                        pending_imports: Default::default(),
                        imported_by: Default::default(),
                    });
                }
            }
            let catalog = Catalog::from_registry(&registry, &Catalog::default());
            assert_eq!(parse(&catalog, "sales", key_columns()).await.err(), refusal);
        }
    }
}
