//! Validates one definition file on its own: names, types, sizes, duplicates.
//!
//! It does not know the registry. `planner` checks everything that depends on existing objects.

mod service;

use super::{
    checks::Checks,
    definition::{
        DefinitionFile, EntityDefinition, FeatureDefinition, RemoteReads, ViewDefinition,
        ViewResidency,
    },
    duration::DurationLimit,
    literal::Literal,
    schema::{
        DEAD_LETTER_TOPIC_BYTES, MAX_CATEGORIES, MAX_FORMER_NAMES, MAX_LABEL_BYTES, MAX_TAGS,
        TOPIC_BYTES,
    },
    source::SourceDefinition,
    state::NO_ENTITY,
    stream::{StreamDefinition, fields::StreamField},
};
use aggregate::limits::{FIELDS, SOURCES};
use proto::{
    limits::{FEATURES_PER_VIEW, KEYS_PER_ENTITY, REGIONS, ROW_BYTES},
    name::Name,
    reason::{ErrorReason, RequestError},
    schema::{Column, Combine},
    types::{FeatureType, ScalarType},
};
use std::{collections::BTreeSet, fmt};

/// The limit for the entities, views or services in one file, so that a person can still review it.
pub const OBJECTS_PER_FILE: usize = 2_000;
const DESCRIPTION_BYTES: usize = 4 << 10;
/// The limit for the text of a schema, since every node receives it.
const SCHEMA_BYTES: usize = 256 << 10;
/// The limit for the stored text of a default, since every gateway receives it.
const DEFAULT_BYTES: usize = 64 << 10;
/// The bytes that a row needs besides the fixed parts of its columns: header, key, versions.
const ROW_OVERHEAD_BYTES: usize = 4 << 10;

/// One step of the path to an error in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathSegment {
    Field(&'static str),
    Index(usize),
}

/// An error in a file, and its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidationError {
    /// The path from the top of the file.
    pub path: Vec<PathSegment>,
    /// The error message: what is wrong, and what to change.
    pub message: String,
}

/// Converts the error to a refusal that names the field.
impl From<ValidationError> for RequestError {
    fn from(error: ValidationError) -> Self {
        Self::for_field(
            ErrorReason::InvalidDefinition,
            FieldPath(&error.path).to_string(),
            error.message,
        )
    }
}

/// Formats a path as `views[2].features[0]`.
pub struct FieldPath<'a>(pub &'a [PathSegment]);

impl fmt::Display for FieldPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, step) in self.0.iter().enumerate() {
            match step {
                PathSegment::Field(name) if position == 0 => f.write_str(name)?,
                PathSegment::Field(name) => write!(f, ".{name}")?,
                PathSegment::Index(index) => write!(f, "[{index}]")?,
            }
        }
        Ok(())
    }
}

/// Returns all errors of a file, in the order of the file.
pub fn validate(file: &DefinitionFile) -> Vec<ValidationError> {
    let mut validator = DefinitionValidator { path: Vec::new(), errors: Vec::new() };
    validator.validate_list(
        "entities",
        &file.entities,
        OBJECTS_PER_FILE,
        DefinitionValidator::validate_entity,
    );
    validator.validate_list(
        "sources",
        &file.sources,
        OBJECTS_PER_FILE,
        DefinitionValidator::validate_source,
    );
    validator.validate_list(
        "streams",
        &file.streams,
        OBJECTS_PER_FILE,
        DefinitionValidator::validate_stream,
    );
    validator.validate_list(
        "views",
        &file.views,
        OBJECTS_PER_FILE,
        DefinitionValidator::validate_view,
    );
    validator.validate_list(
        "services",
        &file.services,
        OBJECTS_PER_FILE,
        DefinitionValidator::validate_service,
    );
    validator.check_unique(
        "entities",
        "entity",
        file.entities.iter().map(|entity| entity.name.to_string()),
    );
    validator.check_unique(
        "sources",
        "source",
        file.sources.iter().map(|source| source.name.to_string()),
    );
    validator.check_unique(
        "streams",
        "stream",
        file.streams.iter().map(|stream| stream.name.to_string()),
    );
    validator.check_unique(
        "views",
        "view",
        file.views.iter().map(|view| format!("{}@{}", view.name, view.version)),
    );
    validator.check_unique(
        "services",
        "service",
        file.services.iter().map(|service| service.name.to_string()),
    );
    validator.errors
}

/// Checks the features of a stream's view, once the planner has added the stream's fields as its `events`.
pub(super) fn validate_computed_features(view: &ViewDefinition) -> Vec<String> {
    let mut messages = Vec::new();
    for feature in &view.features {
        let mut validator = DefinitionValidator { path: Vec::new(), errors: Vec::new() };
        validator.validate_feature_of(view, feature);
        messages.extend(
            validator
                .errors
                .iter()
                .map(|error| format!("feature {}: {}", feature.name, error.message)),
        );
    }
    messages
}

struct DefinitionValidator {
    path: Vec<PathSegment>,
    errors: Vec<ValidationError>,
}

impl DefinitionValidator {
    fn add_error(&mut self, message: impl Into<String>) {
        self.errors.push(ValidationError { path: self.path.clone(), message: message.into() });
    }

    fn add_error_at(&mut self, field: &'static str, message: impl Into<String>) {
        self.path.push(PathSegment::Field(field));
        self.add_error(message);
        self.path.pop();
    }

    fn validate_list<T>(
        &mut self,
        field: &'static str,
        items: &[T],
        limit: usize,
        validate_item: impl Fn(&mut Self, &T),
    ) {
        if items.len() > limit {
            self.add_error_at(
                field,
                format!(
                    "{} {field} are given, but at most {limit} are allowed; split them",
                    items.len()
                ),
            );
            return;
        }
        for (index, item) in items.iter().enumerate() {
            self.path.extend([PathSegment::Field(field), PathSegment::Index(index)]);
            validate_item(self, item);
            self.path.truncate(self.path.len() - 2);
        }
    }

    fn check_unique(
        &mut self,
        field: &'static str,
        kind: &str,
        names: impl Iterator<Item = String>,
    ) {
        let mut seen = BTreeSet::new();
        for (index, name) in names.enumerate() {
            if !seen.insert(name.clone()) {
                self.path.extend([PathSegment::Field(field), PathSegment::Index(index)]);
                self.add_error(format!("{kind} {name} is defined twice; remove or rename one"));
                self.path.truncate(self.path.len() - 2);
            }
        }
    }

    fn validate_entity(&mut self, entity: &EntityDefinition) {
        if entity.name.as_str() == NO_ENTITY {
            self.add_error_at("name", format!("the name {NO_ENTITY} is reserved; choose another"));
        }
        if entity.keys.is_empty() || entity.keys.len() > KEYS_PER_ENTITY {
            self.add_error_at(
                "keys",
                format!(
                    "an entity must have 1 to {KEYS_PER_ENTITY} join keys; for features that are \
                     the same for everybody, leave out the `entity` of their view"
                ),
            );
        }
        self.check_unique("keys", "join key", entity.keys.iter().map(|key| key.name.to_string()));
        self.validate_list("keys", &entity.keys, KEYS_PER_ENTITY, |validator, key| {
            if matches!(key.ty, ScalarType::Float32 | ScalarType::Float64) {
                validator.add_error(
                    "a join key cannot be a float, because equal floats can have different \
                     encodings; use int64 or string",
                );
            }
        });
        self.validate_object_info(&entity.owner, &entity.description, &entity.tags);
        let Some(shard_by) = &entity.shard_by else {
            return;
        };
        if shard_by.is_empty() {
            self.add_error_at(
                "shard_by",
                "shard_by must name at least one join key; leave it out to shard by all join keys",
            );
        }
        self.check_unique("shard_by", "shard_by key", shard_by.iter().map(Name::to_string));
        for name in shard_by {
            if !entity.keys.iter().any(|key| key.name == *name) {
                self.add_error_at(
                    "shard_by",
                    format!("{name} is not a join key of entity {}", entity.name),
                );
            }
        }
    }

    fn validate_source(&mut self, source: &SourceDefinition) {
        let is_topic_character =
            |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
        if !(1..=TOPIC_BYTES).contains(&source.topic.len())
            || !source.topic.chars().all(is_topic_character)
        {
            self.add_error_at(
                "topic",
                format!(
                    "a Kafka topic name must have 1 to {TOPIC_BYTES} characters from a-z, A-Z, 0-9, ., _ and -"
                ),
            );
        }
        if let Some(topic) = &source.dead_letter_topic {
            // Kafka's internal topics begin with underscores.
            if topic.len() > DEAD_LETTER_TOPIC_BYTES
                || !topic.starts_with(|first: char| first.is_ascii_alphanumeric())
                || !topic.chars().all(is_topic_character)
            {
                self.add_error_at(
                    "dead_letter_topic",
                    format!(
                        "a dead-letter topic's name must have 1 to {DEAD_LETTER_TOPIC_BYTES} characters from a-z, A-Z, \
                         0-9, ., _ and -, and begin with a letter or a digit"
                    ),
                );
            } else if topic.to_ascii_lowercase().starts_with("atoll.") {
                self.add_error_at(
                    "dead_letter_topic",
                    "Atoll names the topics that begin with `atoll.` itself; choose another name, or omit the setting",
                );
            }
        }
        if let Some(zone) = &source.time_zone
            && jiff::tz::TimeZone::get(zone).is_err()
        {
            self.add_error_at("time_zone", format!("there is no time zone {zone:?}; write its IANA name, such as UTC or America/New_York"));
        }
        for (field, schema) in [("schema", &source.schema), ("key_schema", &source.key_schema)] {
            if schema.as_ref().is_some_and(|schema| schema.len() > SCHEMA_BYTES) {
                self.add_error_at(
                    field,
                    format!(
                        "a schema can have at most {SCHEMA_BYTES} bytes; store a larger schema in \
                         a schema registry"
                    ),
                );
            }
        }
    }

    fn validate_view(&mut self, view: &ViewDefinition) {
        if view.version == 0 {
            self.add_error_at("version", "version numbers start at 1");
        }
        if view.features.is_empty() {
            self.add_error_at("features", "a view needs at least one feature");
        }
        self.validate_object_info(&view.owner, &view.description, &view.tags);
        self.validate_regions(view.regions.as_ref());
        if view.stream.is_none() && !view.keys.is_empty() {
            let message = "only a view with `stream` can have `keys`; the fields of a Kafka record \
                           belong in `from.keys` or `events.keys`";
            self.add_error_at("keys", message);
        }
        if view.stream.is_some() {
            self.validate_view_of_stream(view);
        } else if let Some(events) = &view.events {
            self.validate_aggregate_view(view, "events");
            self.path.push(PathSegment::Field("events"));
            let fields: Vec<_> = events.fields.iter().cloned().map(StreamField::from).collect();
            self.validate_events(&events.sources, &fields);
            if fields.iter().any(|field| field.expression.is_some()) {
                self.add_error_at("fields", "only the fields of a stream can have an `expression`");
            }
            if fields.iter().any(|field| field.lookup.is_some()) {
                self.add_error_at("fields", "only the fields of a stream can have a `lookup`");
            }
            if events.fields.iter().any(|field| field.erase_with.is_some()) {
                self.add_error_at("fields", "only the fields of a stream can have `erase_with`");
            }
            if events.fields.iter().any(|field| field.checks.is_some()) {
                self.add_error_at("fields", "only the fields of a stream can have `checks`");
            }
            self.path.pop();
        }
        self.validate_list("features", &view.features, FEATURES_PER_VIEW, |validator, feature| {
            // Another file may define the stream, so the planner checks these features.
            if view.stream.is_none() {
                validator.validate_feature_of(view, feature);
            }
        });
        self.check_unique(
            "features",
            "feature",
            view.features.iter().map(|feature| feature.name.to_string()),
        );
        let mut names: BTreeSet<&Name> =
            view.features.iter().map(|feature| &feature.name).collect();
        let mut former_names = view.features.iter().flat_map(|feature| &feature.renamed_from);
        if let Some(name) = former_names.find(|name| !names.insert(name)) {
            self.add_error_at("features", format!("{name} is in renamed_from, and stays a name of that feature; do not use it a second time"));
        }
        let fixed = fixed_bytes(
            view.features.iter().filter_map(|feature| Some((feature.ty?, feature.combine))),
        );
        if !fits_in_row(fixed) {
            self.add_error_at("features", row_too_large_message(fixed));
        }
    }

    fn validate_regions(&mut self, regions: Option<&ViewResidency>) {
        if let Some(ViewResidency::Only(names)) = regions {
            if names.is_empty() || names.len() > REGIONS {
                self.add_error_at(
                    "regions",
                    format!(
                        "regions must be the word all or a list of 1 to {REGIONS} region names"
                    ),
                );
            }
            self.check_unique("regions", "region", names.iter().map(Name::to_string));
        }
    }

    fn validate_feature_of(&mut self, view: &ViewDefinition, feature: &FeatureDefinition) {
        match view.type_of(feature) {
            Ok(ty) => self.validate_feature(feature, ty),
            Err(error) => self.add_error(error.to_string()),
        }
        if feature.checks.is_some() && (view.stream.is_some() || view.events.is_some()) {
            let message = "an aggregate is computed and not written, so it cannot have `checks`; \
                           declare them on the fields of its stream";
            self.add_error_at("checks", message);
        }
    }

    fn validate_checks(&mut self, checks: Option<&Checks>, ty: FeatureType) {
        if let Some(problem) = checks.and_then(|checks| checks.find_problem(ty)) {
            self.add_error_at("checks", problem);
        }
    }

    fn validate_field(&mut self, field: &StreamField) {
        if field.lookup.is_some() {
            return self.validate_lookup_field(field);
        }
        if field.erase_with.is_none() && !field.keys.is_empty() {
            let message = "the `keys` of a field say whom its `erase_with` means; add `erase_with`, \
                           or move `keys` to a view";
            self.add_error_at("keys", message);
        }
        if field.expression.is_some() {
            return self.validate_expression_field(field);
        }
        let Some(ty) = field.ty else {
            return self.add_error("a field needs a `type`, an `expression` or a `lookup`");
        };
        self.validate_checks(field.checks.as_ref(), FeatureType::Scalar(ty));
        if field.checks.as_ref().is_some_and(|checks| checks.max_null_share.is_some()) {
            let message = "`max_null_share` is about the rows of a view, and a stream has none; \
                           leave it out";
            self.add_error_at("checks", message);
        }
    }

    fn validate_lookup_field(&mut self, field: &StreamField) {
        for (setting, is_set) in [
            ("expression", field.expression.is_some()),
            ("field", field.field.is_some()),
            ("checks", field.checks.as_ref().is_some_and(|checks| !checks.is_empty())),
        ] {
            if is_set {
                let message = format!(
                    "a lookup field gets its values from a view, so it cannot have `{setting}`; remove one of the two"
                );
                self.add_error_at(setting, message);
            }
        }
    }

    fn validate_expression_field(&mut self, field: &StreamField) {
        for (setting, is_set) in [
            ("field", field.field.is_some()),
            ("erase_with", field.erase_with.is_some()),
            ("checks", field.checks.is_some()),
        ] {
            if is_set {
                let message = format!(
                    "an expression field is neither sent nor stored, so it cannot have `{setting}`; \
                     move that setting to the fields that the expression reads"
                );
                self.add_error_at(setting, message);
            }
        }
    }

    fn validate_stream(&mut self, stream: &StreamDefinition) {
        if stream.fields.is_empty() {
            self.add_error_at("fields", "a stream needs at least one field");
        } else if stream
            .fields
            .iter()
            .all(|field| field.expression.is_some() || field.lookup.is_some())
        {
            self.add_error_at("fields", "a stream needs at least one field that writers send");
        }
        if stream.history.is_some_and(|history| history.span().is_none()) {
            let message = "views are built from a stream's history, so it must be at least as long \
                           as their longest window";
            self.add_error_at("history", message);
        }
        self.validate_object_info(&stream.owner, &stream.description, &stream.tags);
        self.validate_regions(stream.regions.as_ref());
        self.validate_events(&stream.sources, &stream.fields);
    }

    fn validate_view_of_stream(&mut self, view: &ViewDefinition) {
        self.validate_aggregate_view(view, "stream");
        for (setting, is_set) in [
            ("events", view.events.is_some()),
            ("regions", view.regions.is_some()),
            ("history", view.history.is_some()),
        ] {
            if is_set {
                self.add_error_at(setting, format!("a view with `stream` gets its {setting} from the stream; remove `{setting}` here"));
            }
        }
    }

    /// `input` is the setting that makes it an aggregate view.
    fn validate_aggregate_view(&mut self, view: &ViewDefinition, input: &str) {
        const BY_WINDOWS: &str = "its windows decide which events count";
        let has_span =
            |limit: Option<DurationLimit>| limit.is_some_and(|limit| limit.span().is_some());
        let refused = [
            ("ttl", has_span(view.ttl), BY_WINDOWS),
            ("purge_after", view.purge_after.is_some(), BY_WINDOWS),
            ("max_late", has_span(view.max_late), BY_WINDOWS),
            (
                "order_by",
                view.order_by.is_some(),
                "events are aggregated, and never overwrite each other",
            ),
            ("from", view.source.is_some(), "name its sources in `events.sources`"),
            ("freshness", has_span(view.freshness), "its values are computed at lookup time"),
            (
                "remote_reads",
                view.remote_reads == Some(RemoteReads::Cache),
                "its values change without a write, so use `fetch`",
            ),
            (
                "combine",
                view.features.iter().any(|feature| feature.combine.is_some()),
                "it always adds up all regions",
            ),
        ];
        for (setting, _, reason) in refused.into_iter().filter(|(_, is_set, _)| *is_set) {
            let field = if setting == "combine" { "features" } else { setting };
            self.add_error_at(
                field,
                format!("a view with `{input}` cannot have this `{setting}`: {reason}"),
            );
        }
    }

    fn validate_events(&mut self, sources: &[Name], fields: &[StreamField]) {
        self.validate_list("sources", sources, SOURCES, |_, _| {});
        self.check_unique("sources", "source", sources.iter().map(Name::to_string));
        self.validate_list("fields", fields, FIELDS, Self::validate_field);
        self.check_unique("fields", "field", fields.iter().map(|field| field.name.to_string()));
    }

    fn validate_object_info(
        &mut self,
        owner: &Option<String>,
        description: &Option<String>,
        tags: &Option<Vec<String>>,
    ) {
        self.validate_description(description);
        if owner.as_ref().is_some_and(|text| text.len() > MAX_LABEL_BYTES) {
            self.add_error_at(
                "owner",
                format!("an owner can have at most {MAX_LABEL_BYTES} bytes"),
            );
        }
        let tags = tags.as_deref().unwrap_or_default();
        let is_tag = |tag: &String| (1..=MAX_LABEL_BYTES).contains(&tag.len());
        if tags.len() > MAX_TAGS || !tags.iter().all(is_tag) {
            self.add_error_at(
                "tags",
                format!(
                    "at most {MAX_TAGS} tags are allowed, each of 1 to {MAX_LABEL_BYTES} bytes"
                ),
            );
        }
        self.check_unique("tags", "tag", tags.iter().cloned());
    }

    fn validate_description(&mut self, description: &Option<String>) {
        if description.as_ref().is_some_and(|text| text.len() > DESCRIPTION_BYTES) {
            self.add_error_at(
                "description",
                format!("a description can have at most {DESCRIPTION_BYTES} bytes"),
            );
        }
    }

    fn validate_feature(&mut self, feature: &FeatureDefinition, ty: FeatureType) {
        let combine = feature.combine.unwrap_or_default();
        if !can_combine(combine, ty) {
            self.add_error_at(
                "combine",
                format!("values of type {ty} cannot be combined by {combine:?}").to_lowercase(),
            );
        }
        self.validate_description(&feature.description);
        self.validate_categories(feature.categories.as_deref(), ty);
        self.validate_checks(feature.checks.as_ref(), ty);
        if feature.renamed_from.len() > MAX_FORMER_NAMES {
            self.add_error_at(
                "renamed_from",
                format!("a feature can have at most {MAX_FORMER_NAMES} former names"),
            );
        }
        if feature.default_for_null == Some(true)
            && matches!(feature.default, None | Some(Literal::Null))
        {
            self.add_error_at("default_for_null", "the feature has no default; set one".to_owned());
        }
        let Some(default) = &feature.default else {
            return;
        };
        match default.value(ty).map(|value| value.encode(ty)) {
            Err(error) => self.add_error_at("default", default.explain_error(ty, &error)),
            Ok(Ok(bytes)) if bytes.len() > DEFAULT_BYTES => {
                self.add_error_at(
                    "default",
                    format!("a default can have at most {DEFAULT_BYTES} bytes"),
                );
            }
            // Null has no encoding, and every other value was just checked against its type.
            Ok(_) => {}
        }
    }

    fn validate_categories(&mut self, categories: Option<&[String]>, ty: FeatureType) {
        let Some(categories) = categories else {
            return;
        };
        if ty != FeatureType::Scalar(ScalarType::String) {
            self.add_error_at(
                "categories",
                format!("only a string feature can have categories, but this feature is {ty}"),
            );
        }
        if !(1..=MAX_CATEGORIES).contains(&categories.len())
            || categories.iter().any(|category| category.len() > MAX_LABEL_BYTES)
        {
            let message = format!(
                "list 1 to {MAX_CATEGORIES} categories of at most {MAX_LABEL_BYTES} bytes each; \
                 if you need more, store a numeric code instead"
            );
            self.add_error_at("categories", message);
        }
        self.check_unique("categories", "category", categories.iter().cloned());
    }
}

fn can_combine(combine: Combine, ty: FeatureType) -> bool {
    let is_number = matches!(
        ty,
        FeatureType::Scalar(
            ScalarType::Int32 | ScalarType::Int64 | ScalarType::Float32 | ScalarType::Float64
        )
    );
    match combine {
        Combine::Latest => true,
        Combine::Sum => is_number,
        Combine::Min | Combine::Max => {
            is_number || ty == FeatureType::Scalar(ScalarType::Timestamp)
        }
    }
}

/// The size of the fixed parts of a row with these columns, in bytes.
pub fn fixed_bytes(columns: impl Iterator<Item = (FeatureType, Option<Combine>)>) -> usize {
    columns
        .map(|(ty, combine)| Column { ty, combine: combine.unwrap_or_default() }.fixed_width())
        .sum()
}

/// Whether a row with this many fixed bytes can be stored.
pub fn fits_in_row(fixed_bytes: usize) -> bool {
    fixed_bytes <= ROW_BYTES - ROW_OVERHEAD_BYTES
}

/// The error message for a view whose rows are too large.
pub fn row_too_large_message(fixed_bytes: usize) -> String {
    format!(
        "a row of these features needs {fixed_bytes} bytes, but the limit is {ROW_BYTES}; split the view"
    )
}
