//! Aggregate views: their features are computed from events over windows of time.
//!
//! This file has their part of a definition file and of the registry, and translates it to an
//! [`AggregateSchema`]. A later version of the schema can add to what such a view stores.

use super::{
    checks::Checks,
    definition::{FeatureDefinition, ViewDefinition},
    duration::HumanDuration,
    event_condition::FieldCondition,
    schema,
    source::{EventTimeDefinition, ViewSourceDefinition},
    state::{Feature, View},
    stream::{
        build::StreamInput,
        fields::StreamField,
        inherited::{Conversion, EventLoad, RegionBuilds},
        lookups::FieldLookup,
    },
};
use aggregate::{
    Aggregate, AggregateError, AggregateFunction, AggregateQuery, AggregateSchema, EventError,
    EventFilter, FloatSums, InvalidWindowError, Operand, WindowAggregate,
    limits::{FIELDS, HALF_LIVES_AHEAD, PARTIAL_BYTES, SKETCH_BYTES, SOURCES},
};
use jiff::Timestamp;
use proto::{
    id::{FeatureId, Revision, RowSetId, SchemaVersion, SourceId},
    limits::ROW_BYTES,
    name::{EVENT_TIME, Name},
    reason::{ErrorReason, RequestError},
    source::{MissingHandling, NullHandling, TombstoneHandling},
    suggestion::suggest_names,
    time::EventTime,
    types::{FeatureType, ScalarType},
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::Number;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

/// The events of an aggregate view.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EventsDefinition {
    /// The sources whose records are events, usually one in each region. The write API takes events too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "sources_schema")]
    pub sources: Vec<Name>,
    /// The field of a record with the event time; the timestamp of the Kafka record by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_time: Option<EventTimeDefinition>,
    /// The field of a record for each join key, such as `user.id`; the field of the same name by default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::fields")]
    pub keys: BTreeMap<Name, String>,
    /// Sources and writes add the events from this time on, and `atoll load` those before it. A view that joins
    /// a source which is being read needs a time in the future.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub since: Option<EventsStart>,
    /// What an event has besides its join keys and its time. Each field may be null or missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "fields_schema")]
    pub fields: Vec<EventField>,
}

/// The time that divides the events of the event load from all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EventsStart(Timestamp);

impl EventsStart {
    pub fn event_time(self) -> EventTime {
        EventTime::saturating(self.0.as_microsecond().max(0).cast_unsigned())
    }
}

impl TryFrom<String> for EventsStart {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let invalid = |_| {
            format!(
                "since must be a time with a time zone, such as 2027-01-10T12:00:00Z, not {text:?}"
            )
        };
        text.parse().map(Self).map_err(invalid)
    }
}

impl From<EventsStart> for String {
    fn from(start: EventsStart) -> Self {
        start.0.to_string()
    }
}

/// One field of events, with its type. [`StreamField`] describes the settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventField {
    pub name: Name,
    #[serde(rename = "type")]
    pub ty: ScalarType,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expression: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lookup: Option<FieldLookup>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erase_with: Option<Name>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<Name, Name>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checks: Option<Checks>,
}

pub(super) fn sources_schema(generator: &mut SchemaGenerator) -> Schema {
    schema::list(&schema::name(generator), 0, SOURCES)
}

pub(super) fn fields_schema(generator: &mut SchemaGenerator) -> Schema {
    schema::list(&generator.subschema_for::<StreamField>(), 0, FIELDS)
}

/// What makes a view an aggregate view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aggregation {
    /// For a view of a stream, only the stream's fields and `since`.
    pub events: EventsDefinition,
    /// Set for a view of a stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<StreamInput>,
    /// Set if the view is older than its stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<Conversion>,
    /// The row set of the overlays. The bases are the view's first generation, whose id is smaller.
    pub overlay: RowSetId,
    #[serde(default, skip_serializing_if = "FloatSums::is_plain")]
    pub float_sums: FloatSums,
    /// How long a row is stored after it was written.
    pub retention: Duration,
    /// The ids of [`EventsDefinition::sources`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sources: BTreeSet<SourceId>,
    /// The source of each topic that has ever fed the view. Another one would count its records again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topics: BTreeMap<String, SourceId>,
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "backfill")]
    pub load: Option<EventLoad>,
    /// For each version of the schema that has added totals or lists, how far they are filled.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", rename = "fills")]
    pub window_builds: BTreeMap<SchemaVersion, RegionBuilds>,
    /// See [`AggregateSchema::forgotten_before`].
    #[serde(default)]
    pub forgotten_before: EventTime,
    /// The expiry watermark when the retention last grew. It then stands still for a while.
    #[serde(default)]
    pub halted_watermark: EventTime,
}

/// What lookups and writes need of an aggregate view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewAggregates {
    pub schema: Arc<AggregateSchema>,
    /// See [`Aggregation::overlay`].
    pub overlay: RowSetId,
    /// The cut of the [patch](crate::stream::patch) that lookups read, or revision 0.
    pub patch: Revision,
}

impl ViewAggregates {
    pub fn query(&self, features: impl IntoIterator<Item = FeatureId>) -> AggregateQuery {
        AggregateQuery::new(Arc::clone(&self.schema), features).after_patch(self.patch)
    }

    pub fn query_all(&self) -> AggregateQuery {
        AggregateQuery::for_all(Arc::clone(&self.schema)).after_patch(self.patch)
    }
}

/// How a feature of an aggregate view is computed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Computation {
    Window(WindowComputation),
    /// The features that are the dividend and the divisor, by any of their names.
    Ratio([Name; 2]),
}

/// A function over the events in a window, with the names of a definition file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowComputation {
    pub function: AggregateFunction,
    pub of: Option<String>,
    pub window: HumanDuration,
    pub filters: BTreeMap<Name, FieldCondition>,
    pub n: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p: Option<Number>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub half_life: Option<HumanDuration>,
}

/// Why the type of a feature is unknown, or the feature cannot be computed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ComputationError {
    #[error("field type is missing")]
    MissingType,
    #[error(
        "only a view with `events` computes features; add `events` or `stream` to the view, or remove these settings"
    )]
    WithoutEvents,
    #[error(
        "a view with `events` computes all its features; add `aggregate` or `ratio`, or move this one to another view"
    )]
    NotComputed,
    #[error(
        "a feature must set either `ratio`, or `aggregate` with `window`, `of`, `where`, `n`, \
         `p` and `half_life`"
    )]
    MixedSettings,
    #[error("an aggregate needs a `window`, such as 1h")]
    MissingWindow,
    #[error("{error}, but this window is {window}")]
    Window { window: HumanDuration, error: InvalidWindowError },
    #[error("the events have no field {name:?}; {suggestion}")]
    UnknownField { name: String, suggestion: String },
    #[error("`where` must list one or more valid values for the field {name}, whose type is {}; \
         a text that looks like a number needs quotes; `<`, `<=`, `>` and `>=` take one number, \
         which must be whole for a field of integers, \
         as in {name}: {{ \">=\": 10 }}; times and bytes can only be compared with null", .ty.as_str())]
    InvalidFilter { name: Name, ty: ScalarType },
    #[error(
        "no event can meet the condition {0}, because a field must pass all of its comparisons; \
         correct the bounds, or define one feature for each range"
    )]
    ImpossibleFilter(String),
    #[error(
        "a ratio must divide two `aggregate` features of the same view, but {0} is not such a feature"
    )]
    InvalidOperand(Name),
    #[error("this feature gets the type {0} automatically; remove `type`")]
    OtherType(FeatureType),
    #[error(transparent)]
    Aggregate(#[from] AggregateError),
}

impl fmt::Display for Computation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WindowComputation { function, of, window, filters, n, p, half_life } = match self {
            Self::Window(computation) => computation,
            Self::Ratio([dividend, divisor]) => return write!(f, "{dividend} / {divisor}"),
        };
        f.write_str(function.as_str())?;
        n.iter().try_for_each(|n| write!(f, " ({n})"))?;
        p.iter().try_for_each(|p| write!(f, " ({p})"))?;
        of.iter().try_for_each(|of| write!(f, " of {of}"))?;
        write!(f, " in {window}")?;
        half_life.iter().try_for_each(|half_life| write!(f, " with a half-life of {half_life}"))?;
        for (index, (name, condition)) in filters.iter().enumerate() {
            let word = if index == 0 { "where" } else { "and" };
            write!(f, " {word} {}", condition.describe(name.as_str()))?;
        }
        Ok(())
    }
}

impl FeatureDefinition {
    /// How the feature is computed; `None` for a stored feature.
    pub fn computation(&self) -> Result<Option<Computation>, ComputationError> {
        let has_window_settings = self.window.is_some()
            || self.of.is_some()
            || !self.filters.is_empty()
            || self.n.is_some()
            || self.p.is_some()
            || self.half_life.is_some();
        match (self.aggregate, &self.ratio) {
            (Some(function), None) => Ok(Some(Computation::Window(WindowComputation {
                function,
                of: self.of.clone(),
                window: self.window.ok_or(ComputationError::MissingWindow)?,
                filters: self.filters.clone(),
                n: self.n,
                p: self.p.clone(),
                half_life: self.half_life,
            }))),
            (None, ratio) if !has_window_settings => Ok(ratio.clone().map(Computation::Ratio)),
            _ => Err(ComputationError::MixedSettings),
        }
    }

    /// The reverse of [`Self::computation`].
    pub(super) fn with_computation(self, computation: Option<Computation>) -> Self {
        match computation {
            None => self,
            Some(Computation::Ratio(ratio)) => Self { ratio: Some(ratio), ..self },
            Some(Computation::Window(computation)) => {
                let WindowComputation { function, of, window, filters, n, p, half_life } =
                    computation;
                let aggregate = Some(function);
                Self { aggregate, of, window: Some(window), filters, n, p, half_life, ..self }
            }
        }
    }
}

impl ViewDefinition {
    /// The type of one of its features: the one in the file, or the result of its computation.
    pub(super) fn type_of(
        &self,
        feature: &FeatureDefinition,
    ) -> Result<FeatureType, ComputationError> {
        match (&self.events, feature.computation()?) {
            (None, None) => feature.ty.ok_or(ComputationError::MissingType),
            (None, Some(_)) => Err(ComputationError::WithoutEvents),
            (Some(_), None) => Err(ComputationError::NotComputed),
            (Some(events), Some(computation)) => {
                let aggregate = events.resolve(&computation, |name| self.find_computation(name))?;
                let ty = events.empty_schema().add_feature(&aggregate)?;
                feature
                    .ty
                    .is_none_or(|given| given == ty)
                    .then_some(ty)
                    .ok_or(ComputationError::OtherType(ty))
            }
        }
    }

    pub fn find_computation(&self, name: &Name) -> Option<Computation> {
        let feature = self
            .features
            .iter()
            .find(|feature| feature.name == *name || feature.renamed_from.contains(name));
        feature?.computation().ok()?
    }

    /// The definition with a type for each feature that has a valid one.
    pub(super) fn with_types(&self) -> Self {
        let with_type = |feature: &FeatureDefinition| FeatureDefinition {
            ty: self.type_of(feature).ok(),
            ..feature.clone()
        };
        Self { features: self.features.iter().map(with_type).collect(), ..self.clone() }
    }
}

impl View {
    /// What the view stores and computes, if it is an aggregate view.
    pub fn aggregate_schema(&self) -> Result<Option<AggregateSchema>, ComputationError> {
        if self.stream_id().is_some() {
            return self.schema_of(&self.computations()).map(Some);
        }
        if self.aggregation.is_none() {
            return Ok(None);
        }
        if self.features.iter().any(|feature| feature.computation.is_none()) {
            return Err(ComputationError::NotComputed);
        }
        self.schema_with_old_layout(&self.computations()).map(Some)
    }

    pub fn find_computation(&self, name: &Name) -> Option<Computation> {
        self.feature(name)?.1.computation.clone()
    }

    /// The computation of a feature without names, so that two spellings of it are equal.
    pub(super) fn resolve_feature(&self, feature: &Feature) -> Option<Aggregate> {
        self.events()?
            .resolve(feature.computation.as_ref()?, |name| self.find_computation(name))
            .ok()
    }

    /// Says why this view cannot store events that are up to `max_future` ahead, if it cannot.
    pub fn describe_exceeded_limit(&self, max_future: Duration) -> Option<String> {
        let short_half_life = self.features.iter().find_map(|feature| {
            let Some(Computation::Window(computation)) = &feature.computation else { return None };
            (computation.half_life?.duration() * HALF_LIVES_AHEAD < max_future).then(|| {
                format!(
                    "the cluster's `max_future` lets events be more than {HALF_LIVES_AHEAD} \
                     half-lives of {} ahead; raise its `half_life`",
                    feature.name
                )
            })
        });
        short_half_life.or_else(|| self.describe_oversized_rows(max_future))
    }

    /// Says that a row cannot hold the view's sketches for so many regions and sources, if so.
    pub(super) fn describe_too_many_sketches(
        &self,
        region_count: usize,
        source_count: usize,
        max_future: Duration,
    ) -> Option<String> {
        let schema = self.aggregate_schema().ok()??;
        // A build leaves a partial aggregate for each region, beside the one that takes new events.
        // The log entry of an update has the whole row, and the changed partial aggregate again.
        let partial_count = 2 * region_count + source_count + 1;
        let bytes = partial_count * schema.max_partial_bytes(max_future);
        (schema.max_sketch_bytes(max_future) > 0 && bytes > ROW_BYTES).then(|| {
            format!(
                "its regions and sources could together need {bytes} bytes for one key, but the \
                 limit is {ROW_BYTES}; move some percentiles or distinct counts to a view of \
                 their own"
            )
        })
    }

    fn describe_oversized_rows(&self, max_future: Duration) -> Option<String> {
        // Reproducible sums need more space, but the limit is stated for plain ones.
        let mut plain_view = self.clone();
        plain_view.aggregation.as_mut()?.float_sums = FloatSums::Plain;
        let schema = plain_view.aggregate_schema().ok()??;
        let sketch_bytes = schema.max_sketch_bytes(max_future);
        if sketch_bytes > SKETCH_BYTES {
            return Some(format!(
                "the percentiles and distinct counts that one region stores for each key could \
                 grow to {sketch_bytes} bytes, but the limit is {SKETCH_BYTES}; move some of them \
                 to a view of their own, or lower the `n` of distinct counts. A view has space for \
                 about four percentiles, and those that differ only in `p` count as one"
            ));
        }
        let bytes = schema.nominal_partial_bytes(max_future);
        (bytes > PARTIAL_BYTES).then(|| {
            format!(
                "the window data that one region stores for each key could grow to {bytes} bytes, \
                 but the limit is {PARTIAL_BYTES}; move lists or long windows to a view of their \
                 own, or lower `n`"
            )
        })
    }

    /// Says why an event of this view is refused.
    pub fn describe_event_error(&self, error: EventError) -> RequestError {
        let mut fields = self.events().into_iter().flat_map(|events| &events.fields);
        match error.field().and_then(|id| fields.nth(id.0.into())) {
            Some(field) => {
                let message = format!("field {} {error}", field.name);
                RequestError::for_field(ErrorReason::InvalidRequest, field.name.as_str(), message)
            }
            None => RequestError::new(ErrorReason::InvalidRequest, error.to_string()),
        }
    }

    /// The computation of a feature, or the dividend and the divisor of a ratio. None for a stored feature.
    pub fn window_computations(&self, feature: &Name) -> Vec<WindowComputation> {
        match self.find_computation(feature) {
            Some(Computation::Window(computation)) => vec![computation],
            Some(Computation::Ratio(names)) => {
                names.iter().flat_map(|name| self.window_computations(name)).collect()
            }
            None => Vec::new(),
        }
    }
}

impl EventsDefinition {
    /// How a record of one of the sources becomes an event. The fields take the place of features.
    pub fn mapping(&self, source: &Name) -> ViewSourceDefinition {
        let paths =
            self.fields.iter().filter_map(|field| Some((field.name.clone(), field.field.clone()?)));
        ViewSourceDefinition {
            source: source.clone(),
            event_time: self.event_time.clone(),
            keys: self.keys.clone(),
            features: paths.collect(),
            filters: BTreeMap::new(),
            missing: MissingHandling::Null,
            nulls: NullHandling::Value,
            tombstones: TombstoneHandling::Ignore,
        }
    }

    pub(super) fn empty_schema(&self) -> AggregateSchema {
        AggregateSchema::new(self.fields.iter().map(|field| field.ty).collect())
    }

    /// Replaces the names in a computation. `find` returns the computation of another feature.
    pub fn resolve(
        &self,
        computation: &Computation,
        find: impl Fn(&Name) -> Option<Computation>,
    ) -> Result<Aggregate, ComputationError> {
        let resolve_operand = |name: &Name| match find(name) {
            Some(Computation::Window(computation)) => self.resolve_window(&computation),
            Some(Computation::Ratio(_)) | None => {
                Err(ComputationError::InvalidOperand(name.clone()))
            }
        };
        Ok(match computation {
            Computation::Window(computation) => {
                Aggregate::Window(self.resolve_window(computation)?)
            }
            Computation::Ratio([dividend, divisor]) => {
                Aggregate::Ratio([resolve_operand(dividend)?, resolve_operand(divisor)?])
            }
        })
    }

    /// Replaces the names of fields with their indexes.
    pub fn resolve_window(
        &self,
        computation: &WindowComputation,
    ) -> Result<WindowAggregate, ComputationError> {
        let WindowComputation { function, of, window, filters, n, p, half_life } = computation;
        let operand = of.as_deref().map(|name| match name {
            EVENT_TIME => Ok(Operand::EventTime),
            _ => self.find_field(name).map(|(id, _)| Operand::Field(id)),
        });
        Ok(WindowAggregate {
            function: *function,
            operand: operand.transpose()?,
            filter: self.resolve_filters(filters)?,
            window: function
                .window(window.duration())
                .map_err(|error| ComputationError::Window { window: *window, error })?,
            n: *n,
            p: p.as_ref().and_then(Number::as_f64),
            half_life: half_life.map(HumanDuration::duration),
        })
    }

    fn resolve_filters(
        &self,
        filters: &BTreeMap<Name, FieldCondition>,
    ) -> Result<EventFilter, ComputationError> {
        let resolve = |(name, condition): (&Name, &FieldCondition)| {
            let (id, ty) = self.find_field(name.as_str())?;
            let invalid = || ComputationError::InvalidFilter { name: name.clone(), ty };
            let resolved = condition.resolve(ty).ok_or_else(invalid)?;
            if condition.is_impossible(ty) {
                return Err(ComputationError::ImpossibleFilter(condition.describe(name.as_str())));
            }
            Ok((id, resolved))
        };
        filters.iter().map(resolve).collect()
    }

    /// The index and the type of a field.
    pub fn find_field(&self, name: &str) -> Result<(FeatureId, ScalarType), ComputationError> {
        let found = (0..=u16::MAX).zip(&self.fields).find(|(_, field)| field.name.as_str() == name);
        found.map(|(index, field)| (FeatureId(index), field.ty)).ok_or_else(|| {
            let names = self.fields.iter().map(|field| field.name.as_str());
            ComputationError::UnknownField {
                name: name.to_owned(),
                suggestion: suggest_names(name, names, "fields"),
            }
        })
    }
}
