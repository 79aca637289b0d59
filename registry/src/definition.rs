//! Definition files: what a person declares about a project.
//!
//! This module has only the model. `yaml` parses it, `validate` checks one file, and `planner`
//! compares it with the registry. A field that a file omits is `None` and keeps its present
//! setting.

use super::{
    aggregation::EventsDefinition,
    batch::BatchDefinition,
    checks::Checks,
    computed::ComputedFeature,
    duration::{DurationLimit, HumanDuration},
    event_condition::FieldCondition,
    literal::Literal,
    percentage::Percentage,
    reference::{FeatureReference, Role},
    schema,
    source::{SourceDefinition, ViewSourceDefinition},
    stream::StreamDefinition,
};
use aggregate::AggregateFunction;
use proto::{
    limits::{FEATURES_PER_VIEW, KEYS_PER_ENTITY},
    name::{InvalidNameError, Name, one_or_many},
    schema::Combine,
    shard::EntityDistribution,
    types::{FeatureType, ScalarType},
    version::OrderBy,
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// One definition file, or one YAML document of a file: objects of one project.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("required" = []), bound = "")]
pub struct DefinitionFile<Project = Name> {
    /// The name of the project. A new project is created. It may be left out if the call names it.
    #[schemars(schema_with = "schema::name")]
    pub project: Project,
    /// The entities: the kinds of object that features describe.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entities: Vec<EntityDefinition>,
    /// The sources: Kafka topics that feed views.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<SourceDefinition>,
    /// The event streams, from which aggregate views compute their features.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub streams: Vec<StreamDefinition>,
    /// The feature views.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub views: Vec<ViewDefinition>,
    /// The feature services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceDefinition>,
}

impl DefinitionFile {
    /// The batch sources of the file's streams and views, each with the name of its object.
    pub fn batches_mut(&mut self) -> impl Iterator<Item = (&Name, &mut BatchDefinition)> {
        let streams = self.streams.iter_mut().map(|stream| (&stream.name, &mut stream.batch));
        let views = self.views.iter_mut().map(|view| (&view.name, &mut view.batch));
        streams.chain(views).filter_map(|(name, batch)| Some((name, batch.as_mut()?)))
    }
}

/// An entity. Only its owner, description and tags can change later.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EntityDefinition {
    /// The name of the entity.
    #[schemars(schema_with = "schema::name")]
    pub name: Name,
    /// The join keys.
    #[schemars(schema_with = "keys_schema")]
    pub keys: Vec<KeyDefinition>,
    /// The join keys that choose the shard; all of them by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::shard_by")]
    pub shard_by: Option<Vec<Name>>,
    /// The entity that owns these rows, such as the user of a user × category pair. Erasing the owner erases them too.
    /// `none` says that they have no owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::optional_name")]
    pub part_of: Option<Name>,
    /// `sharded` (default), or `every_node` to store all rows on every node.
    #[serde(default, skip_serializing_if = "is_sharded")]
    #[schemars(schema_with = "schema::copies")]
    pub copies: EntityDistribution,
    /// The person or team to contact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// A description for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Labels for searches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::tags")]
    pub tags: Option<Vec<String>>,
}

/// One join key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyDefinition {
    /// The name of the key.
    #[schemars(schema_with = "schema::name")]
    pub name: Name,
    /// The type: bool, int32, int64, string, bytes or timestamp.
    #[serde(rename = "type")]
    #[schemars(schema_with = "schema::key_type")]
    pub ty: ScalarType,
}

/// One version of a feature view.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ViewDefinition {
    /// The name of the view.
    #[schemars(schema_with = "schema::name")]
    pub name: Name,
    /// The version, from 1.
    #[serde(default = "first_version")]
    #[schemars(schema_with = "schema::version")]
    pub version: u16,
    /// The entity that the rows describe. Without one, the view has one row for everybody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::optional_name")]
    pub entity: Option<Name>,
    /// Values older than this are not served; `none` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<DurationLimit>,
    /// How long expired rows stay stored, so that a longer ttl can make them visible again; `7d` by
    /// default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purge_after: Option<HumanDuration>,
    /// How long changes are kept for training sets, or `none` to keep no history; `1y` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<DurationLimit>,
    /// Which of two writes wins; `event_time` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::order_by")]
    pub order_by: Option<OrderBy>,
    /// The allowed lateness: how old an event time may be when it is written; `none` (no limit) by
    /// default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_late: Option<DurationLimit>,
    /// The regions that hold the view; `all` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regions: Option<ViewResidency>,
    /// How other regions answer lookups of the view; `refuse` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_reads: Option<RemoteReads>,
    /// The person or team to contact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// A description for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Labels for searches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::tags")]
    pub tags: Option<Vec<String>>,
    /// The age that served values should not exceed. `atoll status` and an alert check it; `none` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freshness: Option<DurationLimit>,
    /// The source that feeds the view, and the fields that it takes; none by default.
    #[serde(default, rename = "from", skip_serializing_if = "Option::is_none")]
    pub source: Option<ViewSourceDefinition>,
    /// The query from which `client.sync` fills the view; none by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchDefinition>,
    /// The stream from whose events all features are computed. It makes the view an aggregate view.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::optional_name")]
    pub stream: Option<Name>,
    /// With `stream`: the field for each join key, such as `seller_id`; the field of the same name by default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::fields")]
    pub keys: BTreeMap<Name, Name>,
    /// The events from which all features are computed. They make the view an aggregate view.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<EventsDefinition>,
    /// The features of the view.
    #[schemars(schema_with = "features_schema")]
    pub features: Vec<FeatureDefinition>,
}

impl ViewDefinition {
    /// Whether nodes of the previous release could not read the definition.
    pub(crate) fn needs_safe_defaults(&self) -> bool {
        let mut functions = self.features.iter().map(|feature| feature.aggregate);
        !self.keys.is_empty()
            || self.batch.is_some()
            || functions.any(|function| function == Some(AggregateFunction::Last))
    }
}

/// One feature of a view.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("anyOf" = [{ "required": ["type"] }, { "required": ["aggregate", "window"] }, { "required": ["ratio"] }]))]
pub struct FeatureDefinition {
    /// The name of the feature.
    #[schemars(schema_with = "schema::name")]
    pub name: Name,
    /// Its former name, or a list of them. The feature keeps its values, and readers and writers may
    /// go on using a former name.
    #[serde(default, with = "one_or_many", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "schema::former_names")]
    pub renamed_from: Vec<Name>,
    /// The type, such as `int64`, `list<string>` or `vector<float32, 64>`. A computed feature needs none.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::feature_type")]
    pub ty: Option<FeatureType>,
    /// In an aggregate view: what is computed from the events in the window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::aggregate_function")]
    pub aggregate: Option<AggregateFunction>,
    /// The field that is aggregated, or `event_time`. Events in which it is null do not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of: Option<String>,
    /// The length of the window, from `2m` to `5y`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<HumanDuration>,
    /// Selects events. For each field: a value, a list of values, null, or comparisons.
    #[serde(default, rename = "where", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::conditions")]
    pub filters: BTreeMap<Name, FieldCondition>,
    /// The largest length of a list, up to 256, or the cap of `count_distinct`, up to 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub n: Option<usize>,
    /// For `percentile`: a number from 0 to 1, such as 0.5 for the median.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::fraction")]
    pub p: Option<serde_json::Number>,
    /// For `count`, `sum` and `avg`: the age at which an event counts half.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub half_life: Option<HumanDuration>,
    /// In an aggregate view: two of its features, of which the first is divided by the second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::ratio")]
    pub ratio: Option<[Name; 2]>,
    /// The value that is served if there is no value or it is older than the ttl; `null` removes the
    /// default.
    #[serde(
        default,
        deserialize_with = "deserialize_default",
        skip_serializing_if = "Option::is_none"
    )]
    pub default: Option<Literal>,
    /// Whether the default replaces a null too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_for_null: Option<bool>,
    /// The expected values of a string. In a matrix, each is its index here, and any other is NaN. More can be
    /// added at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::categories")]
    pub categories: Option<Vec<String>>,
    /// What its values must be like. A replacement that fails the checks is refused; `{}` removes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checks: Option<Checks>,
    /// How values that several regions wrote are combined; `latest` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::combine")]
    pub combine: Option<Combine>,
    /// Whether readers should stop using the feature.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deprecated: Option<bool>,
    /// A description for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// A feature service: the features that one model version reads.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("anyOf" = [
    { "required": ["features"], "properties": { "features": { "minItems": 1 } } },
    { "required": ["computed"], "properties": { "computed": { "minItems": 1 } } }
]))]
pub struct ServiceDefinition {
    /// The name of the service.
    #[schemars(schema_with = "schema::name")]
    pub name: Name,
    /// The features, in order: `view:feature`, `view@2:feature` or `view:*`. To read a view under another name
    /// and with other join keys, write `{ features: "view:*", as: seller, keys: { customer_id: seller_id } }`.
    /// A key can also come from a feature, as in `keys: { customer_id: "item:seller_id" }`.
    #[serde(default)]
    #[schemars(schema_with = "schema::references")]
    pub features: Vec<FeatureReference>,
    /// Features that expressions and keys can read, but that the service does not return. They are
    /// written like `features`. `request:NAME` hides a request feature.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "schema::references")]
    pub inputs: Vec<FeatureReference>,
    /// Values that the caller gives with each lookup, such as the hour. Their columns are `request:NAME`, and follow
    /// the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub request: Vec<RequestFeature>,
    /// Features that are computed in each lookup. Their columns are `computed:NAME`, and come last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub computed: Vec<ComputedFeature>,
    /// The columns that `features` selected when the service was created, each as
    /// `view@version:feature`. Omit it in files that you write by hand; `atoll registry export`
    /// adds it if `features` would select other columns by now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::columns")]
    pub columns: Option<Vec<FeatureReference>>,
    /// Like `columns`, for the stored features that `inputs` selected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::columns")]
    pub input_columns: Option<Vec<FeatureReference>>,
    /// The types of the columns whose features were widened after the service was created. Only
    /// `atoll registry export` writes it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::column_types")]
    pub types: BTreeMap<String, FeatureType>,
    /// For each column whose feature got further categories after the service was created: how many
    /// categories the service knows. Only `atoll registry export` writes it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub category_counts: BTreeMap<String, usize>,
    /// Whether this file may add columns at the end of a service that exists. By default, the
    /// columns of a service never change, so that a model gets what it was trained on. `atoll import
    /// feast` sets it, because services in Feast grow under one name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub add_columns: bool,
    /// The share of lookups that are kept in the history, for the skew report; `0%` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<Percentage>,
    /// The person or team to contact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// A description for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Labels for searches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::tags")]
    pub tags: Option<Vec<String>>,
}

/// Names a part of a service beyond stored features and plain request features, if there is one.
pub(super) fn find_extension<'a>(
    features: impl Iterator<Item = &'a FeatureReference>,
    inputs: &[FeatureReference],
    request: &[RequestFeature],
    computed: &[ComputedFeature],
) -> Option<&'static str> {
    if !computed.is_empty() {
        Some("computed features")
    } else if features.filter_map(|feature| feature.role.as_ref()).any(Role::has_feature_keys) {
        Some("keys from features")
    } else if !inputs.is_empty() {
        Some("inputs")
    } else if !request.iter().all(RequestFeature::is_scalar) {
        Some("request features that are vectors")
    } else {
        None
    }
}

/// A feature whose value comes with the lookup, and from the examples of a training set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RequestFeature {
    /// Its name in lookups and examples.
    #[schemars(schema_with = "schema::name")]
    pub name: Name,
    /// The type, such as `int64`, `string` or `vector<float32, 64>`. Lists are not possible.
    #[serde(rename = "type")]
    #[schemars(schema_with = "schema::request_type")]
    pub ty: FeatureType,
    /// The expected values of a string, as for the feature of a view.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::categories")]
    pub categories: Option<Vec<String>>,
}

impl RequestFeature {
    /// What precedes the colon in the names of their columns.
    pub const PREFIX: &str = "request";

    /// The name of its column.
    pub fn label(&self) -> String {
        format!("{}:{}", Self::PREFIX, self.name)
    }

    pub const fn is_scalar(&self) -> bool {
        matches!(self.ty, FeatureType::Scalar(_))
    }

    /// Whether the inputs of its service list the feature, so that the service does not return it.
    pub(super) fn is_among(&self, inputs: &[FeatureReference]) -> bool {
        inputs.iter().any(|input| {
            input.is_of_request(std::slice::from_ref(self))
                && input.feature.as_ref().is_none_or(|name| *name == self.name)
        })
    }

    pub fn categories(&self) -> &[String] {
        self.categories.as_deref().unwrap_or_default()
    }
}

/// How regions that do not hold a view answer lookups of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RemoteReads {
    /// They refuse the lookup.
    #[default]
    Refuse,
    /// They fetch the rows from the nearest region that holds them, and do not store them.
    Fetch,
    /// They fetch the rows, and cache them in memory and on SSD.
    Cache,
}

/// The regions that hold a view.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "ViewResidencyText", into = "ViewResidencyText")]
pub enum ViewResidency {
    /// All regions, including those added later.
    #[default]
    All,
    /// Only these regions.
    Only(Vec<Name>),
}

/// [`ViewResidency`] in a file: the word `all`, or a list of region names.
#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "regions must be the word all or a list of region names")]
enum ViewResidencyText {
    Word(String),
    List(Vec<String>),
}

/// Why the regions of a view are invalid.
#[derive(Debug, thiserror::Error)]
pub enum InvalidResidencyError {
    #[error("regions must be the word all or a list of region names, not {word:?}")]
    UnknownWord { word: String },
    #[error(transparent)]
    Name(#[from] InvalidNameError),
}

impl TryFrom<ViewResidencyText> for ViewResidency {
    type Error = InvalidResidencyError;

    fn try_from(text: ViewResidencyText) -> Result<Self, Self::Error> {
        match text {
            ViewResidencyText::Word(word) if word == "all" => Ok(Self::All),
            ViewResidencyText::Word(word) => Err(InvalidResidencyError::UnknownWord { word }),
            ViewResidencyText::List(names) => {
                Ok(Self::Only(names.iter().map(|name| Name::new(name)).collect::<Result<_, _>>()?))
            }
        }
    }
}

impl From<ViewResidency> for ViewResidencyText {
    fn from(regions: ViewResidency) -> Self {
        match regions {
            ViewResidency::All => Self::Word("all".into()),
            ViewResidency::Only(names) => Self::List(names.into_iter().map(String::from).collect()),
        }
    }
}

impl JsonSchema for ViewResidency {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Regions".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        schema::regions(generator)
    }
}

/// Returns the JSON Schema of definition files as it is published.
pub fn json_schema() -> Value {
    let mut schema = schemars::schema_for!(DefinitionFile).to_value();
    schema["title"] = json!("Atoll definition file");
    schema
}

fn keys_schema(generator: &mut SchemaGenerator) -> Schema {
    let key = generator.subschema_for::<KeyDefinition>();
    schema::list(&key, 1, KEYS_PER_ENTITY)
}

fn features_schema(generator: &mut SchemaGenerator) -> Schema {
    let feature = generator.subschema_for::<FeatureDefinition>();
    schema::list(&feature, 1, FEATURES_PER_VIEW)
}

/// Reads a feature's default as a value even if it is null, so that null differs from an absent
/// field.
fn deserialize_default<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Literal>, D::Error> {
    Literal::deserialize(deserializer).map(Some)
}

const fn first_version() -> u16 {
    1
}

fn is_sharded(copies: &EntityDistribution) -> bool {
    *copies == EntityDistribution::Sharded
}
