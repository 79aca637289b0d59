//! Reads the records of users' Kafka topics.
//!
//! The path of a record: [`RecordDecoder`] finds its format and schema (`contents.rs`), reads it into
//! `FieldValue`s, finds the row in it (`debezium.rs`, `hopsworks.rs`), and
//! takes the join keys, the event time and the features from the fields that the view's mapping names
//! (`mapping.rs`), converted to their types (`convert.rs`).
//!
//! The module is pure, except for [`schema_registry`], which calls schema registries.

mod convert;
mod field_shape;
mod field_value;
mod lenient_json;

mod avro;
mod column_defaults;
mod connect;
mod encryption;
mod protobuf;
mod record_schema;

mod contents;
mod debezium;
mod framing;
mod hopsworks;

mod decoder;
mod deleted_keys;
mod explanation;
mod kafka_key;
mod mapping;
mod mapping_report;
mod observations;
mod windows;

pub mod schema_registry;

#[cfg(test)]
mod injected_panics;

pub(crate) use debezium::is_null_array_refusal;
pub use decoder::RecordDecoder;
pub use encryption::SchemaRules;
pub use explanation::RecordExplanation;
pub use field_shape::FieldProblem;
pub use framing::RecordPart;
pub use mapping_report::{FieldReport, MappingReport};
pub use observations::KeyCheck;
use proto::{
    cell_list::CellList,
    key::EntityKey,
    reason::{ErrorReason, RequestError},
    source::{
        FieldFilter, KeyFormat, MissingHandling, NullHandling, RecordFormat, TombstoneHandling,
    },
    time::{EventTime, TimeUnit},
    types::{FeatureType, ScalarType},
};
use std::{collections::BTreeMap, fmt};
use uuid::Uuid;

/// What a source's definition says about its records.
#[derive(Debug, Clone, Default)]
pub struct SourceSettings {
    /// The Kafka topic.
    pub topic: String,
    pub format: RecordFormat,
    /// The text of the schema for records that name none, in Avro or Protobuf. In Protobuf, records are
    /// its first message.
    pub schema: Option<String>,
    pub key_format: KeyFormat,
    /// Like `schema`, for keys.
    pub key_schema: Option<String>,
    /// The IANA name of the zone of times without one. They are refused without it.
    pub time_zone: Option<String>,
    /// Whether the source names a schema registry.
    pub has_registry: bool,
}

/// How a view takes its rows from records.
///
/// A field is a path such as `user.id`. `$key` is the record's key, and `$key.id` a field in it.
/// `$value` is the whole value. The field of a timestamp can end with the unit of its numbers, as `seen_at:ms`.
#[derive(Debug, Clone, Default)]
pub struct ViewMapping {
    /// The event time; by default the timestamp of the Kafka record.
    pub event_time: Option<EventTimeField>,
    /// The field of each join key; by default the one of the same name.
    pub keys: BTreeMap<String, String>,
    /// The field of each feature; by default the one of the same name.
    pub features: BTreeMap<String, String>,
    /// The values that these fields must have in a record that the view takes.
    pub filters: BTreeMap<String, FieldFilter>,
    pub missing: MissingHandling,
    pub nulls: NullHandling,
    pub tombstones: TombstoneHandling,
    /// Set if records are events of a stream. Those before this time are skipped.
    pub events_since: Option<EventTime>,
}

/// The field with the event time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventTimeField {
    pub field: String,
    /// The unit of numbers. Texts and fields with the type of a time need none.
    pub unit: Option<TimeUnit>,
}

/// The join keys and features of a view.
#[derive(Debug, Clone, Default)]
pub struct ViewFields {
    /// The view's name, for messages.
    pub view: String,
    pub keys: Vec<(String, ScalarType)>,
    /// The features. The one with id *i* has index *i*.
    pub features: Vec<ViewFeature>,
}

/// A feature of a view.
#[derive(Debug, Clone, PartialEq)]
pub struct ViewFeature {
    pub name: String,
    pub ty: FeatureType,
    /// Its names before it was renamed. Records may still have its field under one of them.
    pub former_names: Vec<String>,
    /// A deprecated feature may lose its field without a warning.
    pub is_deprecated: bool,
    /// An expression field takes nothing from a record.
    pub is_computed: bool,
}

impl ViewFeature {
    /// A feature that is in use and was never renamed.
    pub fn new(name: &str, ty: FeatureType) -> Self {
        Self {
            name: name.to_owned(),
            ty,
            former_names: Vec::new(),
            is_deprecated: false,
            is_computed: false,
        }
    }
}

/// One Kafka record.
#[derive(Debug, Clone, Copy)]
pub struct SourceRecord<'a> {
    pub key: Option<&'a [u8]>,
    /// `None` in a tombstone.
    pub value: Option<&'a [u8]>,
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
    /// Milliseconds since 1970, if the record has a timestamp.
    pub timestamp_ms: Option<i64>,
}

/// What a record does to the rows of a view.
#[derive(Debug, Clone, PartialEq)]
pub enum IngestOutcome {
    /// It sets features of a row.
    Write(RecordRow),
    /// It deletes a row.
    Delete { key: EntityKey, event_time: Option<EventTime> },
    /// It changes nothing, which is no error.
    Skip(SkipReason),
    /// It cannot be used. The error names the field of the record.
    Refuse(RequestError),
    /// It lacks a join key or all features of the view. It is refused unless another view takes it.
    Unrelated(RequestError),
    /// Its schema is needed first: fetch it, add it with [`RecordDecoder::add_schema`], and decode the
    /// record again.
    SchemaNeeded(SchemaReference),
}

/// The features that a record sets.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordRow {
    pub key: EntityKey,
    /// The key that the row had before an update changed it. That row is deleted.
    pub previous_key: Option<Box<EntityKey>>,
    /// `None`: the primary uses the write time.
    pub event_time: Option<EventTime>,
    /// At least one value unless it is an event, in the order of the features' ids. Each is within the limit for a cell; the
    /// limit for a row depends on its schema and is not checked here.
    pub cells: CellList,
    /// Why a value of the record is not among the cells. The record is refused, although they are written.
    pub refusal: Option<Box<RequestError>>,
}

/// Why a record changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SkipReason {
    /// It has no value, and the view ignores such records.
    Tombstone,
    /// It does not match the view's `where`.
    Filtered,
    /// It has nothing for this view, and another view takes it.
    OtherView,
    /// Its event is older than the view's `max_late`.
    TooLate,
    /// Its event is older than the `events.since` of an aggregate view.
    BeforeSince,
    /// It is an event with null for a join key, like the purchase of a guest.
    NullKey,
    /// It deletes a row of a table, and no event can be taken back.
    DeletedEvent,
    /// It follows a deletion that had its own record.
    AfterDeletion,
    /// It has no value for any feature of the view.
    NoValue,
    /// It is a message in the database's log.
    LogMessage,
    /// Hopsworks' client sent it for the offline store only.
    OfflineOnly,
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tombstone => "the record has no value, and the view ignores such records",
            Self::Filtered => "the record does not match from.where",
            Self::OtherView => "the record is for another view",
            Self::TooLate => "the event is older than the view's max_late",
            Self::BeforeSince => "the event is older than the view's events.since",
            Self::NullKey => "the event has null for a join key, so it counts for no key",
            Self::DeletedEvent => {
                "the record deletes a row, but an aggregate view cannot retract an event"
            }
            Self::AfterDeletion => "the record follows a deletion that had its own record",
            Self::NoValue => "the record has no value for any feature of the view",
            Self::LogMessage => "the record is a message in the database's log",
            Self::OfflineOnly => "the record is only for the offline store",
        })
    }
}

/// The name of a schema in a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SchemaReference {
    pub id: SchemaId,
    /// Keys and values have subjects of their own, in whose contexts one number can name two schemas.
    pub part: RecordPart,
}

/// Identifies a schema in its registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaId {
    Number(u32),
    Guid(Uuid),
}

impl SchemaReference {
    /// The schema of a value, by its number.
    pub const fn of_value(number: u32) -> Self {
        Self { id: SchemaId::Number(number), part: RecordPart::Value }
    }
}

impl fmt::Display for SchemaReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id {
            SchemaId::Number(number) => write!(f, "schema {number}"),
            SchemaId::Guid(guid) => write!(f, "schema {guid}"),
        }
    }
}

fn invalid(message: impl Into<String>) -> RequestError {
    RequestError::new(ErrorReason::InvalidRequest, message)
}
