//! The parts of Feast's registry that Atoll imports. Other protobuf fields, such as permissions
//! and saved datasets, are skipped.

use prost::Message;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The registry that `feast apply` writes. It has the objects of all projects.
#[derive(Clone, PartialEq, Message)]
pub struct FeastRegistry {
    #[prost(message, repeated, tag = "1")]
    pub entities: Vec<FeastEntity>,
    /// Views that are filled by batch jobs or by pushes.
    #[prost(message, repeated, tag = "6")]
    pub feature_views: Vec<FeatureView>,
    #[prost(message, repeated, tag = "7")]
    pub feature_services: Vec<FeatureService>,
    /// Views that are computed during a request.
    #[prost(message, repeated, tag = "8")]
    pub on_demand_feature_views: Vec<OnDemandView>,
    #[prost(message, repeated, tag = "14")]
    pub stream_feature_views: Vec<StreamFeatureView>,
    /// Views with labels that people assigned.
    #[prost(message, repeated, tag = "19")]
    pub label_views: Vec<UnsupportedObject>,
}

/// An entity with the metadata that `feast apply` adds.
#[derive(Clone, PartialEq, Message)]
pub struct FeastEntity {
    #[prost(message, optional, tag = "1")]
    pub spec: Option<EntitySpec>,
}

/// An entity with its single join key.
#[derive(Clone, PartialEq, Message)]
pub struct EntitySpec {
    #[prost(string, tag = "1")]
    pub name: String,
    /// The type of the key, if the columns of a view do not have it.
    #[prost(int32, tag = "2")]
    pub value_type: i32,
    #[prost(string, tag = "3")]
    pub description: String,
    #[prost(string, tag = "4")]
    pub join_key: String,
    #[prost(btree_map = "string, string", tag = "8")]
    pub tags: BTreeMap<String, String>,
    #[prost(string, tag = "9")]
    pub project: String,
    #[prost(string, tag = "10")]
    pub owner: String,
}

/// A view with the metadata that `feast apply` adds.
#[derive(Clone, PartialEq, Message)]
pub struct FeatureView {
    #[prost(message, optional, tag = "1")]
    pub spec: Option<ViewSpec>,
    #[prost(message, optional, tag = "2")]
    pub meta: Option<ViewMeta>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ViewMeta {
    #[prost(message, optional, tag = "1")]
    pub created_at: Option<FeastTime>,
    /// The periods that `feast materialize` has copied.
    #[prost(message, repeated, tag = "3")]
    pub materializations: Vec<Materialization>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Materialization {
    #[prost(message, optional, tag = "1")]
    pub start: Option<FeastTime>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct FeastTime {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
}

/// A feature view, filled by batch jobs, pushes or a stream.
#[derive(Clone, PartialEq, Message)]
pub struct ViewSpec {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub project: String,
    /// The names of its entities.
    #[prost(string, repeated, tag = "3")]
    pub entities: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    pub features: Vec<Field>,
    #[prost(btree_map = "string, string", tag = "5")]
    pub tags: BTreeMap<String, String>,
    /// The maximum age of a value. Zero means no limit.
    #[prost(message, optional, tag = "6")]
    pub ttl: Option<FeastDuration>,
    #[prost(message, optional, tag = "7")]
    pub batch_source: Option<DataSource>,
    /// The push source or stream of the view.
    #[prost(message, optional, tag = "9")]
    pub stream_source: Option<DataSource>,
    #[prost(string, tag = "10")]
    pub description: String,
    #[prost(string, tag = "11")]
    pub owner: String,
    /// The join keys with their types.
    #[prost(message, repeated, tag = "12")]
    pub entity_columns: Vec<Field>,
    /// If it is set, the source's columns are not the view's features.
    #[prost(message, optional, tag = "15")]
    pub transformation: Option<Transformation>,
}

/// A stream feature view with the metadata that `feast apply` adds.
#[derive(Clone, PartialEq, Message)]
pub struct StreamFeatureView {
    #[prost(message, optional, tag = "1")]
    pub spec: Option<StreamViewSpec>,
}

/// The specification of a view that is filled from a stream. It has the fields of [`ViewSpec`]
/// under other tags.
#[derive(Clone, PartialEq, Message)]
pub struct StreamViewSpec {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    project: String,
    #[prost(string, repeated, tag = "3")]
    entities: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    features: Vec<Field>,
    #[prost(message, repeated, tag = "5")]
    entity_columns: Vec<Field>,
    #[prost(string, tag = "6")]
    description: String,
    #[prost(btree_map = "string, string", tag = "7")]
    tags: BTreeMap<String, String>,
    #[prost(string, tag = "8")]
    owner: String,
    #[prost(message, optional, tag = "9")]
    ttl: Option<FeastDuration>,
    #[prost(message, optional, tag = "11")]
    stream_source: Option<DataSource>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Field {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(int32, tag = "2")]
    pub value_type: i32,
    #[prost(string, tag = "4")]
    pub description: String,
    /// The dimension of a vector, or 0 for other types.
    #[prost(int32, tag = "7")]
    pub vector_length: i32,
}

/// A protobuf duration.
#[derive(Clone, PartialEq, Message)]
pub struct FeastDuration {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    #[prost(int32, tag = "2")]
    pub nanos: i32,
}

/// The source of a view's rows.
#[derive(Clone, PartialEq, Message)]
pub struct DataSource {
    #[prost(string, tag = "20")]
    pub name: String,
    /// From the source's columns to the names in Feast.
    #[prost(btree_map = "string, string", tag = "2")]
    pub field_mapping: BTreeMap<String, String>,
    #[prost(string, tag = "3")]
    pub timestamp_field: String,
    /// Decides between rows with the same key and time.
    #[prost(string, tag = "5")]
    pub created_timestamp_column: String,
    #[prost(message, optional, tag = "12")]
    pub bigquery: Option<SqlOptions>,
    #[prost(message, optional, tag = "15")]
    pub redshift: Option<SqlOptions>,
    #[prost(message, optional, tag = "16")]
    pub custom: Option<CustomOptions>,
    #[prost(message, optional, tag = "19")]
    pub snowflake: Option<SqlOptions>,
    #[prost(message, optional, tag = "27")]
    pub spark: Option<SqlOptions>,
    #[prost(message, optional, tag = "30")]
    pub trino: Option<SqlOptions>,
    #[prost(message, optional, tag = "35")]
    pub athena: Option<SqlOptions>,
}

/// A table or a query. Only Snowflake has a database under this tag, and only it, Redshift and Athena a schema.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default)]
pub struct SqlOptions {
    #[prost(string, optional, tag = "1")]
    pub table: Option<String>,
    #[prost(string, optional, tag = "2")]
    pub query: Option<String>,
    #[prost(string, optional, tag = "3")]
    pub schema: Option<String>,
    #[prost(string, optional, tag = "4")]
    pub database: Option<String>,
}

/// PostgreSQL and ClickHouse keep their [`SqlOptions`] here, as JSON.
#[derive(Clone, PartialEq, Message)]
pub struct CustomOptions {
    #[prost(bytes = "vec", tag = "1")]
    pub configuration: Vec<u8>,
}

/// A feature service with the metadata that `feast apply` adds.
#[derive(Clone, PartialEq, Message)]
pub struct FeatureService {
    #[prost(message, optional, tag = "1")]
    pub spec: Option<ServiceSpec>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ServiceSpec {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub project: String,
    /// The views and features that the service reads.
    #[prost(message, repeated, tag = "3")]
    pub features: Vec<Projection>,
    #[prost(btree_map = "string, string", tag = "4")]
    pub tags: BTreeMap<String, String>,
    #[prost(string, tag = "5")]
    pub description: String,
    #[prost(string, tag = "6")]
    pub owner: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Projection {
    #[prost(string, tag = "1")]
    pub view: String,
    #[prost(message, repeated, tag = "2")]
    pub features: Vec<Field>,
    /// An alias of the view.
    #[prost(string, tag = "3")]
    pub alias: String,
    /// Other names for the join keys.
    #[prost(btree_map = "string, string", tag = "4")]
    pub join_key_map: BTreeMap<String, String>,
}

/// An on-demand feature view with the metadata that `feast apply` adds.
#[derive(Clone, PartialEq, Message)]
pub struct OnDemandView {
    #[prost(message, optional, tag = "1")]
    pub spec: Option<OnDemandSpec>,
}

/// A view whose features a Python function computes from other views and from the request.
#[derive(Clone, PartialEq, Message)]
pub struct OnDemandSpec {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub project: String,
    #[prost(message, repeated, tag = "3")]
    pub features: Vec<Field>,
    #[prost(btree_map = "string, message", tag = "4")]
    pub sources: BTreeMap<String, OnDemandSource>,
    #[prost(string, tag = "6")]
    pub description: String,
    #[prost(btree_map = "string, string", tag = "7")]
    pub tags: BTreeMap<String, String>,
    #[prost(string, tag = "8")]
    pub owner: String,
    #[prost(message, optional, tag = "10")]
    pub transformation: Option<Transformation>,
    #[prost(string, tag = "11")]
    pub mode: String,
    #[prost(bool, tag = "12")]
    pub write_to_online_store: bool,
    #[prost(bool, tag = "15")]
    pub singleton: bool,
    #[prost(bytes = "vec", repeated, tag = "16")]
    pub aggregations: Vec<Vec<u8>>,
}

/// Either the request or a feature view.
#[derive(Clone, PartialEq, Message)]
pub struct OnDemandSource {
    #[prost(message, optional, tag = "2")]
    pub request: Option<RequestSource>,
    #[prost(message, optional, tag = "3")]
    pub projection: Option<Projection>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RequestSource {
    #[prost(message, optional, tag = "18")]
    pub options: Option<RequestOptions>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RequestOptions {
    #[prost(message, repeated, tag = "3")]
    pub schema: Vec<Field>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Transformation {
    #[prost(message, optional, tag = "1")]
    pub function: Option<PythonFunction>,
}

/// Feast also stores the pickled function, which the import never loads.
#[derive(Clone, PartialEq, Message)]
pub struct PythonFunction {
    #[prost(string, tag = "3")]
    pub source: String,
}

/// An object that cannot be imported. Only its name is needed, for the notes.
#[derive(Clone, PartialEq, Message)]
pub struct UnsupportedObject {
    #[prost(message, optional, tag = "1")]
    pub spec: Option<UnsupportedObjectSpec>,
}

#[derive(Clone, PartialEq, Message)]
pub struct UnsupportedObjectSpec {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub project: String,
}

impl From<StreamViewSpec> for ViewSpec {
    fn from(spec: StreamViewSpec) -> Self {
        Self {
            name: spec.name,
            project: spec.project,
            entities: spec.entities,
            features: spec.features,
            tags: spec.tags,
            ttl: spec.ttl,
            stream_source: spec.stream_source,
            description: spec.description,
            owner: spec.owner,
            entity_columns: spec.entity_columns,
            batch_source: None,
            transformation: None,
        }
    }
}
