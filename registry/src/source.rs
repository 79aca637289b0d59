//! Sources: Kafka topics that a region reads into feature views.
//!
//! A definition file has the topics in `sources`. Each view that a topic feeds says in `from` which
//! fields of the records it takes. Only nodes know brokers and passwords, by the names that are
//! given here.

pub mod positions;

use super::{Registry, object::ObjectRevisions, schema, state::View};
use jiff::Timestamp;
use positions::TopicPositions;
use proto::{
    id::{ProjectId, RegionId, SourceId},
    name::Name,
    source::{
        FieldFilter, KeyFormat, MissingHandling, NullHandling, RecordFormat, TombstoneHandling,
    },
    time::TimeUnit,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::Path,
    str::FromStr,
    sync::Arc,
};

/// A Kafka topic that feeds views.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SourceDefinition {
    /// The name of the source.
    #[schemars(schema_with = "schema::name")]
    pub name: Name,
    /// The Kafka topic.
    #[schemars(schema_with = "schema::topic")]
    pub topic: String,
    /// The region that reads the topic. Other regions get the rows by replication. A cluster with
    /// several regions needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::optional_name")]
    pub region: Option<Name>,
    /// The brokers: the NAME of a section `[kafka.NAME]` in the settings of the region's nodes; the
    /// region's own Kafka by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brokers: Option<String>,
    /// The format of the records; `auto` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::record_format")]
    pub format: Option<RecordFormat>,
    /// The schema registry: the NAME of a section `[schema_registry.NAME]` in the settings of the
    /// region's nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<String>,
    /// An Avro or Protobuf schema, for records that name none: the path of a file, relative to this
    /// one, or the text itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
    /// The format of the records' keys; `auto` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::key_format")]
    pub key_format: Option<KeyFormat>,
    /// Like `schema`, for keys that name none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_schema: Option<String>,
    /// The zone of times that have none, such as `UTC` or `America/New_York`. Without it, records
    /// with such times are refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Where to start in a topic that was never read: `earliest` (default), `latest` or a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::source_start")]
    pub start: Option<SourceStart>,
    /// The topic for records that cannot be used, which no other source may read or write;
    /// `atoll.dead.NAME` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::dead_letter_topic")]
    pub dead_letter_topic: Option<String>,
}

impl SourceDefinition {
    /// The schemas of values and of keys that the source has: paths of files, or texts.
    pub fn schemas_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.schema.iter_mut().chain(&mut self.key_schema)
    }

    /// Like [`Self::schemas_mut`], to read them.
    pub fn schemas(&self) -> impl Iterator<Item = &str> {
        self.schema.iter().chain(&self.key_schema).map(String::as_str)
    }
}

/// How a view takes its rows from the records of a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ViewSourceDefinition {
    /// The name of the source.
    #[schemars(schema_with = "schema::name")]
    pub source: Name,
    /// The field with the event time; the timestamp of the Kafka record by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_time: Option<EventTimeDefinition>,
    /// The field of each join key, such as `user.id`; the field of the same name by default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::fields")]
    pub keys: BTreeMap<Name, String>,
    /// The field of each feature; the field of the same name by default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::fields")]
    pub features: BTreeMap<Name, String>,
    /// The view takes only records in which each of these fields has the value, or one of the listed
    /// values. It skips the others.
    #[serde(default, rename = "where", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::filters")]
    pub filters: BTreeMap<String, FieldFilter>,
    /// Whether a feature whose field a record lacks keeps its value (default: `keep`) or becomes null
    /// (`null`).
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(schema_with = "schema::missing_handling")]
    pub missing: MissingHandling,
    /// Whether a null is a value (default: `value`), or the feature keeps its value (`absent`).
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(schema_with = "schema::null_handling")]
    pub nulls: NullHandling,
    /// Whether a record without a value deletes the row (default: `delete`) or is ignored (`ignore`).
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(schema_with = "schema::tombstone_handling")]
    pub tombstones: TombstoneHandling,
}

/// The field with the event time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EventTimeDefinition {
    /// The path of the field, such as `ts` or `meta.created_at`.
    pub field: String,
    /// The unit of a number: `s`, `ms`, `us` or `ns`. Times as text and times with a type need none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::time_unit")]
    pub unit: Option<TimeUnit>,
}

/// Where a region starts to read a topic that it never read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum SourceStart {
    /// At the first record that the topic still has.
    #[default]
    Earliest,
    /// At the first record after the source was applied.
    Latest,
    /// At this time. Records with an earlier timestamp are skipped, wherever they are.
    At(Timestamp),
}

/// The error for a text that is not a start position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("start must be earliest, latest or a time such as 2026-11-20T10:00:00Z, not {0:?}")]
pub struct InvalidSourceStartError(String);

impl FromStr for SourceStart {
    type Err = InvalidSourceStartError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "earliest" => Ok(Self::Earliest),
            "latest" => Ok(Self::Latest),
            _ => text.parse().map(Self::At).map_err(|_| InvalidSourceStartError(text.to_owned())),
        }
    }
}

impl TryFrom<String> for SourceStart {
    type Error = InvalidSourceStartError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl fmt::Display for SourceStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Earliest => f.write_str("earliest"),
            Self::Latest => f.write_str("latest"),
            Self::At(time) => fmt::Display::fmt(time, f),
        }
    }
}

impl From<SourceStart> for String {
    fn from(start: SourceStart) -> Self {
        start.to_string()
    }
}

/// A source in the registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub id: SourceId,
    pub project: ProjectId,
    /// Unique within the project.
    pub name: Name,
    /// The region that reads the topic.
    pub region: RegionId,
    /// The region whose regional value the source writes in features with `combine`. It stays the
    /// same if another region reads the topic: running totals in the records would count twice
    /// under two names.
    pub value_region: RegionId,
    pub settings: SourceOptions,
    /// Whether times without a zone need the setting `time_zone`. A source from before cluster format 7
    /// reads them as UTC by default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requires_time_zone: bool,
    /// When the source was given its topic, in milliseconds since 1970. `None` only in a plan.
    pub topic_since_millis: Option<u64>,
    /// Set if an older source of another project had the same name. See [`Self::kafka_name`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qualified_name: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub positions: Vec<TopicPositions>,
    /// Whether the source had another dead-letter topic before, which may still hold letters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_moved_dead_letters: bool,
    pub revisions: ObjectRevisions,
}

impl Source {
    /// What the source is called in the names of its consumer group and its default dead-letter topic.
    pub fn kafka_name(&self) -> &str {
        self.qualified_name.as_deref().unwrap_or(self.name.as_str())
    }

    /// The IANA name of the zone of times that have none. `None` if such times are refused.
    pub fn time_zone(&self) -> Option<&str> {
        let default = if self.requires_time_zone { None } else { Some("UTC") };
        self.settings.time_zone.as_deref().or(default)
    }

    /// The time at which a reader without a checkpoint starts, in milliseconds since 1970; `None`
    /// for the first record. `latest` is a fixed time too: otherwise each failover before the first
    /// checkpoint, each restore and each move to another region would skip records.
    pub fn start_millis(&self) -> Option<u64> {
        match self.settings.start {
            SourceStart::Earliest => None,
            SourceStart::Latest => self.topic_since_millis,
            SourceStart::At(time) => u64::try_from(time.as_millisecond()).ok(),
        }
    }
}

impl Registry {
    /// Adds the project to the Kafka name of each source whose name an older source uses. It is a
    /// suffix, so that ACLs for the prefix still apply. No name contains a hyphen.
    pub(super) fn separate_kafka_names(&mut self) {
        if !self.has_safe_defaults() {
            return;
        }
        let mut used = BTreeSet::new();
        for source in self.sources.values_mut() {
            if !used.insert(source.kafka_name().to_owned()) {
                let name = format!("{}-{}", source.name, self.projects[&source.project]);
                Arc::make_mut(source).qualified_name = Some(name);
            }
        }
    }
}

/// The settings of a source.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SourceOptions {
    pub topic: String,
    /// The name of the brokers in the nodes' settings; `None` for the region's own Kafka.
    pub brokers: Option<String>,
    pub format: RecordFormat,
    /// The name of the schema registry in the nodes' settings.
    pub registry: Option<String>,
    /// The text of the schema for records that name none.
    pub schema: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub key_format: KeyFormat,
    /// The text of the schema for keys that name none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_schema: Option<String>,
    /// The zone that the definition names. Most callers need [`Source::time_zone`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    pub start: SourceStart,
    /// `None` for the topic that Atoll names itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<String>,
}

/// The source of a view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewSource {
    pub id: SourceId,
    pub definition: ViewSourceDefinition,
}

impl View {
    /// How the view takes rows or events from a source; `None` if that does not feed it.
    pub fn mapping(&self, source: &Source) -> Option<ViewSourceDefinition> {
        self.sources().find(|id| *id == source.id)?;
        match self.events() {
            Some(events) => Some(events.mapping(&source.name)),
            None => self.settings.source.as_ref().map(|mapping| mapping.definition.clone()),
        }
    }
}

/// Whether the schema of a source is the path of a file, and not the text of the schema. Schemas in
/// JSON begin with a bracket or a quote, and those of Protobuf have several lines or braces.
pub fn is_schema_path(schema: &str) -> bool {
    let text = schema.trim();
    !text.starts_with(['{', '[', '"']) && !text.contains(['\n', '{', ';'])
}

/// Whether a file that is sent with definition files is a schema.
pub fn is_schema_file(name: &str) -> bool {
    name.ends_with(".avsc") || name.ends_with(".proto")
}

/// The name under which a schema file is sent, from the name of the definition file and the path in
/// it.
pub fn schema_file_name(definition_file: &str, path: &str) -> String {
    let folder = Path::new(definition_file).parent();
    folder.unwrap_or(Path::new("")).join(path).display().to_string()
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
