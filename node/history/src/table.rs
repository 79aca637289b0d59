//! The tables of the history: their folders and their columns. `docs/reference/history.md` describes them.

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use columns::{data_type, list_type, scalar_type, time_type};
use proto::{
    name::{EVENT_TIME, KNOWN_TIME, Name},
    types::ScalarType,
};
pub use raft::placement::archive::TableId;
use registry::{
    Catalog,
    aggregation::{EventField, EventsDefinition},
    catalog::{CatalogView, ViewKind},
    state::Feature,
};
use std::sync::Arc;

pub(crate) const LOOKUP_TIME: &str = "_lookup_time";
pub(crate) const LOOKUP_ID: &str = "_lookup_id";
pub(crate) const LOOKUP_ROW: &str = "_row";
pub(crate) const LOOKUP_REGION: &str = "_region";
pub(crate) const STALENESS: &str = "_staleness_us";
pub(crate) const SERVICE: &str = "_service";
pub(crate) const REQUEST: &str = "_request";
pub(crate) const REQUEST_ID: &str = "_request_id";
pub(crate) const ERASE_WITH: &str = "_erase_with";
pub(crate) const WRITE_TIME: &str = "_write_time";
pub const ORIGIN: &str = "_origin";
pub(crate) const SHARD: &str = "_shard";
pub(crate) const SCHEMA_VERSION: &str = "_schema_version";
pub(crate) const VALUE_REGION: &str = "_value_region";
pub(crate) const NULLS: &str = "_nulls";
pub(crate) const DELETED: &str = "_deleted";
pub(crate) const DELETED_THROUGH: &str = "_deleted_through";
pub const ERASED: &str = "_erased";
pub const PARTITION: &str = "_partition";
pub const OFFSET: &str = "_offset";
pub const BACKFILL: &str = "_backfill";
pub(crate) const BACKFILL_TIME: &str = "_backfill_time";
pub(crate) const REPLACES: &str = "_replaces";
pub(crate) const GENERATION: &str = "_generation";
pub(crate) const BASELINE_TIME: &str = "_baseline_time";
pub const LOST_TIME: &str = "_lost_time";
pub(crate) const DIGEST: &str = "digest";
pub(crate) const IS_INHERITED: &str = "is_inherited";
pub(crate) const STATE: &str = "state";
pub const ARCHIVED_BY: &str = "_archived_by";
pub const IS_COPY: &str = "_is_copy";
pub const LOG: &str = "_log";
pub const REVISION: &str = "_revision";
pub const SOURCE: &str = "_source";
pub const TOPIC: &str = "_topic";
pub const KAFKA_PARTITION: &str = "_kafka_partition";
pub const KAFKA_OFFSET: &str = "_kafka_offset";
pub const LOAD: &str = "_load";
pub const LOAD_PART: &str = "_load_part";
const LOAD_KNOWN_TIME: &str = "_load_known_time";
pub(crate) const ERASED_ENTITY: &str = "_erased_entity";

/// What the table of a stream has before its fields.
pub(crate) const STREAM_COLUMNS: [(&str, ScalarType); 17] = [
    (EVENT_TIME, ScalarType::Timestamp),
    (KNOWN_TIME, ScalarType::Timestamp),
    (ORIGIN, ScalarType::Int32),
    (ARCHIVED_BY, ScalarType::Int32),
    (IS_COPY, ScalarType::Bool),
    (LOG, ScalarType::Int64),
    (OFFSET, ScalarType::Int64),
    (REVISION, ScalarType::Int64),
    (SOURCE, ScalarType::Int64),
    (TOPIC, ScalarType::Int64),
    (KAFKA_PARTITION, ScalarType::Int32),
    (KAFKA_OFFSET, ScalarType::Int64),
    (LOAD, ScalarType::Int64),
    (LOAD_PART, ScalarType::Int64),
    (LOAD_KNOWN_TIME, ScalarType::Timestamp),
    (ERASED, ScalarType::Bool),
    (ERASED_ENTITY, ScalarType::String),
];

/// What a table of events has between its join keys and its fields.
pub const EVENT_COLUMNS: [(&str, ScalarType); 15] = [
    (EVENT_TIME, ScalarType::Timestamp),
    (KNOWN_TIME, ScalarType::Timestamp),
    (WRITE_TIME, ScalarType::Int64),
    (ORIGIN, ScalarType::Int32),
    (SHARD, ScalarType::Int32),
    (SCHEMA_VERSION, ScalarType::Int32),
    (SOURCE, ScalarType::Int64),
    (TOPIC, ScalarType::Int64),
    (PARTITION, ScalarType::Int32),
    (OFFSET, ScalarType::Int64),
    (DELETED_THROUGH, ScalarType::Timestamp),
    (DELETED, ScalarType::Bool),
    (ERASED, ScalarType::Bool),
    (BACKFILL, ScalarType::Bool),
    (LOST_TIME, ScalarType::Timestamp),
];

#[derive(Debug, Clone)]
pub struct TableDefinition {
    pub id: TableId,
    /// The folder, below the root of the history.
    pub path: String,
    pub schema: SchemaRef,
    /// Rises with each change of the schema.
    pub schema_version: u16,
    /// The number of join keys, which are the first columns.
    pub key_count: usize,
    /// For an entity with `part_of`: the columns with the join keys of its owner.
    pub owner_columns: Vec<usize>,
}

impl TableDefinition {
    /// `None` if the catalog does not have the view.
    pub fn find(id: TableId, catalog: &Catalog) -> Option<Self> {
        match id {
            TableId::Gaps => Some(Self::gaps()),
            TableId::Delays => Some(Self::delays()),
            TableId::View(view) => Some(Self::for_view(catalog.current_view(view)?, catalog)),
            TableId::Lookups(view) => Some(Self::for_lookups(catalog.current_view(view)?, catalog)),
        }
    }

    pub fn gaps() -> Self {
        let integer = DataType::Int32;
        let time = time_type();
        let columns = [
            ("view_id", DataType::Int64),
            ("origin", integer.clone()),
            ("shard", integer),
            ("start_time", time.clone()),
            ("end_time", time.clone()),
            ("reason", DataType::Utf8),
            ("generation", DataType::Int64),
            ("baseline_time", time),
            ("tombstone_watermark", DataType::Int64),
        ];
        Self::with_columns(TableId::Gaps, "gaps", columns)
    }

    pub fn delays() -> Self {
        let integers =
            ["region", "origin", "residency", "shard"].map(|name| (name, DataType::Int32));
        let times =
            ["first_known_time", "last_known_time", "arrival_time"].map(|name| (name, time_type()));
        let columns = integers.into_iter().chain(times).chain([("stream_id", DataType::Int64)]);
        Self::with_columns(TableId::Delays, "delays", columns)
    }

    pub fn for_view(view: &CatalogView, catalog: &Catalog) -> Self {
        match &view.kind {
            ViewKind::Rows if view.is_erasure_list() => Self::for_erasures(view, catalog),
            ViewKind::Rows => Self::for_rows(view, catalog),
            ViewKind::Stream(_) => Self::for_stream(view, catalog),
            ViewKind::Aggregate(_) => Self::for_events(view, catalog),
        }
    }

    fn for_erasures(list: &CatalogView, catalog: &Catalog) -> Self {
        let id = TableId::View(list.definition.id);
        Self {
            schema: Self::erasure_schema(),
            ..Self::with_columns(id, &view_path(list, catalog), [])
        }
    }

    pub(crate) fn erasure_schema() -> SchemaRef {
        let columns = [
            (DIGEST, DataType::Binary),
            (EVENT_TIME, time_type()),
            (KNOWN_TIME, time_type()),
            (IS_INHERITED, DataType::Boolean),
            (STATE, DataType::Utf8),
        ];
        Arc::new(Schema::new(columns.map(|(name, ty)| Field::new(name, ty, true)).to_vec()))
    }

    fn for_rows(view: &CatalogView, catalog: &Catalog) -> Self {
        let own = [
            (EVENT_TIME, time_type()),
            (KNOWN_TIME, time_type()),
            (WRITE_TIME, DataType::Int64),
            (ORIGIN, DataType::Int32),
            (SHARD, DataType::Int32),
            (GENERATION, DataType::Int64),
            (VALUE_REGION, DataType::Int32),
            (DELETED, DataType::Boolean),
            (ERASED, DataType::Boolean),
            (BACKFILL, DataType::Boolean),
            (BACKFILL_TIME, time_type()),
            (REPLACES, DataType::Boolean),
            (BASELINE_TIME, time_type()),
            (NULLS, list_type(DataType::Utf8)),
        ];
        Self::with_features(TableId::View(view.definition.id), &view_path(view, catalog), view, own)
    }

    /// The table in which a converted view had its events before it got a stream.
    fn for_events(view: &CatalogView, catalog: &Catalog) -> Self {
        let fields = old_event_fields(view);
        let keys = view.entity.keys.iter().map(|key| (key.name.as_str(), key.ty));
        let columns = keys
            .chain(EVENT_COLUMNS)
            .chain(fields.iter().map(|field| (field.name.as_str(), field.ty)));
        let columns = columns.map(|(name, ty)| (name, scalar_type(ty)));
        Self {
            key_count: view.entity.keys.len(),
            owner_columns: owner_columns(view),
            ..Self::with_columns(
                TableId::View(view.definition.id),
                &view_path(view, catalog),
                columns,
            )
        }
    }

    /// Fields come last, so that a new one is added at the end. An expression field has a value only
    /// in the notice of an erased key.
    fn for_stream(stream: &CatalogView, catalog: &Catalog) -> Self {
        let mut columns = STREAM_COLUMNS.to_vec();
        let fields = stream_events(stream).fields.iter();
        columns.extend(fields.map(|field| (field.name.as_str(), field.ty)));
        let columns = columns.into_iter().map(|(name, ty)| (name, scalar_type(ty)));
        let id = TableId::View(stream.definition.id);
        Self {
            schema_version: stream.definition.schema.0,
            ..Self::with_columns(id, &view_path(stream, catalog), columns)
        }
    }

    pub fn for_lookups(view: &CatalogView, catalog: &Catalog) -> Self {
        let own = [
            (LOOKUP_TIME, time_type()),
            (LOOKUP_ID, DataType::Int64),
            (LOOKUP_ROW, DataType::Int32),
            (SERVICE, DataType::Utf8),
            ("_role", DataType::Utf8),
            (LOOKUP_REGION, DataType::Int32),
            (REVISION, DataType::Int64),
            (STALENESS, DataType::Int64),
            ("_ttl_us", DataType::Int64),
            (REQUEST, DataType::Utf8),
            ("_end_time", time_type()),
            ("_row_count", DataType::Int32),
            ("_column_count", DataType::Int32),
            ("_has_defaults", DataType::Boolean),
            (REQUEST_ID, DataType::Utf8),
            (ERASE_WITH, DataType::Utf8),
            ("_statuses", list_type(DataType::Int8)),
        ];
        let path = lookups_path(view, catalog);
        Self::with_features(TableId::Lookups(view.definition.id), &path, view, own)
    }

    /// Features come last, so that a new one is added at the end.
    fn with_features<'a>(
        id: TableId,
        path: &str,
        view: &'a CatalogView,
        own: impl IntoIterator<Item = (&'a str, DataType)>,
    ) -> Self {
        let keys = view.entity.keys.iter().map(|key| (key.name.as_str(), scalar_type(key.ty)));
        let features = view
            .definition
            .features
            .iter()
            .map(|feature| (column_name(feature).as_str(), data_type(feature.ty())));
        let columns = keys.chain(own).chain(features);
        Self {
            schema_version: view.definition.schema.0,
            key_count: view.entity.keys.len(),
            owner_columns: owner_columns(view),
            ..Self::with_columns(id, path, columns)
        }
    }

    fn with_columns<'a>(
        id: TableId,
        path: &str,
        columns: impl IntoIterator<Item = (&'a str, DataType)>,
    ) -> Self {
        let fields: Vec<_> =
            columns.into_iter().map(|(name, ty)| Field::new(name, ty, true)).collect();
        let schema = Arc::new(Schema::new(fields));
        Self {
            id,
            path: path.to_owned(),
            schema,
            schema_version: 1,
            key_count: 0,
            owner_columns: Vec::new(),
        }
    }
}

/// The folder of a view's table. It has the id, because a view that is created again has other rows.
pub fn view_path(view: &CatalogView, catalog: &Catalog) -> String {
    let project = &catalog.registry().projects[&view.definition.project];
    let list = catalog.registry().erasure_lists.get(&view.entity.id);
    if let Some(covered) = list.and_then(|list| list.view.as_ref()) {
        return format!("erasures/{project}/view-{}-{}", covered.name, covered.id);
    }
    if view.is_erasure_list() {
        return format!("erasures/{project}/{}-{}", view.entity.name, view.entity.id);
    }
    if view.is_stream() {
        return format!("streams/{project}/{}-{}", view.definition.name, view.definition.id);
    }
    let view = &view.definition;
    format!("views/{project}/{}-v{}-{}", view.name, view.version, view.id)
}

/// The folder of the table with a view's logged lookups.
pub fn lookups_path(view: &CatalogView, catalog: &Catalog) -> String {
    let project = &catalog.registry().projects[&view.definition.project];
    let view = &view.definition;
    format!("lookups/{project}/{}-v{}-{}", view.name, view.version, view.id)
}

/// The fields in the table of an aggregate view. A conversion adds the join keys after them.
pub fn old_event_fields(view: &CatalogView) -> &[EventField] {
    let fields = &view.definition.events().expect("an aggregate view has events").fields;
    let is_key = |field: &EventField| view.entity.keys.iter().any(|key| key.name == field.name);
    &fields[..fields.iter().position(is_key).unwrap_or(fields.len())]
}

pub(crate) fn stream_events(stream: &CatalogView) -> &EventsDefinition {
    stream.definition.events().expect("a stream has events")
}

/// The project to which the table with this path belongs. The tables of gaps and delays belong to none.
pub fn project_of_path(path: &str) -> Option<&str> {
    path.split('/').nth(1)
}

/// The indexes of the join keys that identify the owner of a row. Empty unless the entity has `part_of`.
pub fn owner_columns(view: &CatalogView) -> Vec<usize> {
    view.owner_keys().iter().map(|index| usize::from(*index)).collect()
}

/// The column of a feature keeps its first name: not all readers of Delta tables support renaming.
pub fn column_name(feature: &Feature) -> &Name {
    feature.names.first().unwrap_or(&feature.name)
}

/// The paths of the tables that say what a view had at some time.
pub fn list_paths_to_read(view: &CatalogView, catalog: &Catalog) -> Vec<String> {
    vec![view_path(view, catalog), TableDefinition::gaps().path]
}
