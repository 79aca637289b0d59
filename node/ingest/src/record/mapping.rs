//! Takes join keys, features and the event time of a row from the fields that a view's mapping names.

use crate::record::{
    SourceSettings, ViewFields, ViewMapping,
    contents::RecordError,
    convert::{ConversionRules, convert},
    field_value::FieldValue,
};
use jiff::tz::TimeZone;
use proto::{
    cell_list::{CellList, CellListBuilder},
    conversion::value_text::format_micros,
    id::FeatureId,
    key::EntityKey,
    limits::CELL_BYTES,
    reason::{ErrorReason, RequestError},
    source::{FilterValue, KeyFormat, MissingHandling, NullHandling},
    suggestion::suggest_names,
    time::{EventTime, TimeUnit},
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use std::{collections::BTreeMap, time::Duration};

/// A field that stands for the record's key.
const RECORD_KEY: &str = "$key";
/// A field that stands for the record's whole value.
const RECORD_VALUE: &str = "$value";

/// The start of 2000. Earlier times are almost certainly in the wrong unit.
const MIN_EVENT_TIME: EventTime = EventTime::saturating(946_684_800_000_000);
/// Later times are in the wrong unit too. The cluster checks the exact limit.
const MAX_AHEAD: Duration = Duration::from_hours(2 * 366 * 24);

const TIMESTAMP: FeatureType = FeatureType::Scalar(ScalarType::Timestamp);

/// The path of a field, such as `user.id`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordPath {
    pub text: String,
    pub names: Vec<String>,
    /// Whether the path starts at the record's key instead of its value.
    pub is_in_key: bool,
}

/// A join key and its field.
#[derive(Debug)]
pub struct MappedKey {
    pub name: String,
    pub ty: ScalarType,
    pub path: RecordPath,
    pub rules: ConversionRules,
}

/// A feature and its field.
#[derive(Debug)]
pub struct MappedFeature {
    pub id: FeatureId,
    pub name: String,
    pub ty: FeatureType,
    pub path: RecordPath,
    /// The fields with the feature's former names, unless the mapping names one.
    former_paths: Vec<RecordPath>,
    /// Whether the mapping names the field.
    pub is_explicitly_mapped: bool,
    pub is_deprecated: bool,
    pub rules: ConversionRules,
}

impl MappedFeature {
    /// The fields that may have the feature.
    pub fn paths(&self) -> impl Iterator<Item = &RecordPath> + Clone {
        std::iter::once(&self.path).chain(&self.former_paths)
    }
}

/// The event time and its field.
#[derive(Debug)]
pub struct MappedEventTime {
    pub path: RecordPath,
    pub rules: ConversionRules,
}

/// A field, with the values for which the view takes a record.
#[derive(Debug)]
pub struct RecordFilter {
    pub path: RecordPath,
    pub values: Vec<FilterValue>,
}

impl RecordFilter {
    /// Whether the field has one of the values. An integer equals the text of its digits.
    pub fn matches(&self, field: &FieldValue<'_>) -> bool {
        self.values.iter().any(|value| match (value, field) {
            (FilterValue::Bool(value), FieldValue::Bool(field)) => value == field,
            (FilterValue::Integer(value), FieldValue::Integer(field)) => value == field,
            (FilterValue::Integer(value), FieldValue::Text(field)) => value.to_string() == *field,
            (FilterValue::Text(value), FieldValue::Integer(field)) => *value == field.to_string(),
            (FilterValue::Text(value), FieldValue::Text(field)) => value == field,
            (FilterValue::Text(value), FieldValue::Uuid(field)) => *value == field.to_string(),
            _ => false,
        })
    }
}

/// The mapping of a view, checked against the view.
#[derive(Debug)]
pub struct CompiledMapping {
    pub keys: Vec<MappedKey>,
    pub features: Vec<MappedFeature>,
    pub event_time: Option<MappedEventTime>,
    pub filters: Vec<RecordFilter>,
    pub missing: MissingHandling,
    nulls: NullHandling,
    /// See [`ViewMapping::events_since`].
    pub events_since: Option<EventTime>,
}

/// The value and the key of a record.
#[derive(Debug, Clone, Copy)]
pub struct RecordFields<'v, 'a> {
    pub value: &'v FieldValue<'a>,
    /// `None` if no field of the mapping is in the key.
    pub key: Option<&'v FieldValue<'a>>,
}

impl RecordPath {
    pub fn new(text: &str) -> Self {
        let in_key = match text.strip_prefix(RECORD_KEY) {
            Some("") => Some(Vec::new()),
            Some(rest) => rest.strip_prefix('.').map(|path| path.split('.').collect()),
            None => None,
        };
        let is_in_key = in_key.is_some();
        let names: Vec<&str> = in_key.unwrap_or_else(|| match text {
            RECORD_VALUE => Vec::new(),
            _ => text.split('.').collect(),
        });
        Self {
            text: text.to_owned(),
            names: names.into_iter().map(str::to_owned).collect(),
            is_in_key,
        }
    }

    /// Finds the field in a value. A null parent yields null. Falls back to a top-level field whose
    /// name is the whole path, such as `a.b`.
    pub fn find_in<'v, 'a>(&self, value: &'v FieldValue<'a>) -> Option<&'v FieldValue<'a>> {
        let mut found = value;
        for name in &self.names {
            if matches!(found, FieldValue::Null) {
                return Some(found);
            }
            match found.field(name) {
                Some(field) => found = field,
                None => return value.field(&self.text).filter(|_| self.names.len() > 1),
            }
        }
        Some(found)
    }
}

impl<'v, 'a> RecordFields<'v, 'a> {
    /// Finds a field in the value or in the key.
    pub fn find(&self, path: &RecordPath) -> Option<&'v FieldValue<'a>> {
        path.find_in(if path.is_in_key { self.key? } else { self.value })
    }

    /// Finds the field of a feature. Of the fields with its names, it is the one that is not null.
    #[inline]
    pub fn find_feature(
        &self,
        feature: &MappedFeature,
    ) -> Result<Option<&'v FieldValue<'a>>, RequestError> {
        let mut found = self.find(&feature.path);
        for path in &feature.former_paths {
            match (found, self.find(path)) {
                (_, None) | (Some(_), Some(FieldValue::Null)) => {}
                (None | Some(FieldValue::Null), former) => found = former,
                (value, former) if value == former => {}
                (Some(_), Some(_)) => {
                    let name = &feature.name;
                    let message = format!(
                        "the record has different values under two names of feature {name}; choose the field in from.features.{name}"
                    );
                    return Err(RequestError::for_field(
                        ErrorReason::InvalidRequest,
                        path.text.as_str(),
                        message,
                    ));
                }
            }
        }
        Ok(found)
    }
}

impl CompiledMapping {
    /// Checks that the mapping names existing join keys and features. An error names the setting.
    pub fn new(
        view: &ViewFields,
        mapping: &ViewMapping,
        settings: &SourceSettings,
    ) -> Result<Self, RequestError> {
        if mapping.missing == MissingHandling::Null && mapping.nulls == NullHandling::Absent {
            let message = "missing: null makes a missing field null, and nulls: absent ignores nulls; remove one";
            return Err(RequestError::for_field(
                ErrorReason::InvalidDefinition,
                "from.missing",
                message,
            ));
        }
        let key_names = view.keys.iter().map(|(name, _)| name.as_str());
        check_names(&view.view, "keys", "join key", &mapping.keys, key_names)?;
        let features = view.features.iter().map(|feature| feature.name.as_str());
        check_names(&view.view, "features", "feature", &mapping.features, features)?;
        let zone = settings.time_zone.as_deref().map(TimeZone::get).transpose();
        let zone = zone.map_err(|error| {
            RequestError::for_field(ErrorReason::InvalidDefinition, "time_zone", error.to_string())
        })?;
        let rules_with =
            |unit| ConversionRules { unit, zone: zone.clone(), may_have_base64_decimals: false };
        let path_of = |fields: &BTreeMap<String, String>, name: &str, ty| {
            let field = match fields.get(name).map_or(name, String::as_str) {
                RECORD_KEY if settings.key_format == KeyFormat::KafkaStreamsWindow => "$key.key",
                field => field,
            };
            let (path, unit) = split_unit(field, ty);
            (RecordPath::new(path), rules_with(unit))
        };
        let keys = view.keys.iter().map(|(name, ty)| {
            let (path, rules) = path_of(&mapping.keys, name, FeatureType::Scalar(*ty));
            MappedKey { name: name.clone(), ty: *ty, path, rules }
        });
        let sent = (0..).zip(&view.features).filter(|(_, feature)| !feature.is_computed);
        let features = sent.map(|(id, feature)| {
            let (path, rules) = path_of(&mapping.features, &feature.name, feature.ty);
            let is_explicitly_mapped = mapping.features.contains_key(&feature.name);
            let former_names = feature.former_names.iter().filter(|_| !is_explicitly_mapped);
            MappedFeature {
                id: FeatureId(id),
                name: feature.name.clone(),
                ty: feature.ty,
                path,
                former_paths: former_names.map(|name| RecordPath::new(name)).collect(),
                is_explicitly_mapped,
                is_deprecated: feature.is_deprecated,
                rules,
            }
        });
        Ok(Self {
            keys: keys.collect(),
            features: features.collect(),
            event_time: mapping.event_time.as_ref().map(|time| MappedEventTime {
                path: RecordPath::new(&time.field),
                rules: rules_with(time.unit),
            }),
            filters: (mapping.filters.iter())
                .map(|(field, filter)| RecordFilter {
                    path: RecordPath::new(field),
                    values: filter.values().to_vec(),
                })
                .collect(),
            missing: mapping.missing,
            nulls: mapping.nulls,
            events_since: mapping.events_since,
        })
    }

    pub const fn is_stream(&self) -> bool {
        self.events_since.is_some()
    }

    /// The setting that names the field of a feature.
    pub fn setting_of(&self, feature: &MappedFeature) -> String {
        let name = &feature.name;
        if !self.is_stream() {
            return format!("from.features.{name}");
        }
        format!("the `field` of {name} (write `field: $key` to read the Kafka key)")
    }

    /// The features that are not join keys too.
    pub fn other_features(&self) -> impl Iterator<Item = &MappedFeature> {
        self.features.iter().filter(|feature| self.keys.iter().all(|key| key.name != feature.name))
    }

    /// Whether a field is taken from the record's key.
    pub fn needs_record_key(&self) -> bool {
        self.paths().any(|path| path.is_in_key)
    }

    /// Whether a record matches the view's `where`. `None` if it lacks a field, or has null in one.
    pub fn matches_filters(&self, fields: RecordFields<'_, '_>) -> Option<bool> {
        self.filters.iter().try_fold(true, |is_match, filter| {
            let field = fields.find(&filter.path).filter(|field| **field != FieldValue::Null)?;
            Some(is_match && filter.matches(field))
        })
    }

    /// The fields of the join keys, the features, the event time and the filters.
    pub fn paths(&self) -> impl Iterator<Item = &RecordPath> {
        let keys = self.keys.iter().map(|key| &key.path);
        let features = self.features.iter().map(|feature| &feature.path);
        let event_time = self.event_time.iter().map(|time| &time.path);
        let filters = self.filters.iter().map(|filter| &filter.path);
        keys.chain(features).chain(event_time).chain(filters)
    }

    /// The [`Self::paths`], and the fields with the former names of features.
    pub fn all_paths(&self) -> impl Iterator<Item = &RecordPath> {
        self.paths().chain(self.features.iter().flat_map(|feature| &feature.former_paths))
    }

    /// Refuses a record in which a stream finds nothing. Since each field may be missing, a stream
    /// would otherwise turn a wrong topic or mapping into empty events, which it never reads again.
    pub fn check_has_stream_field(&self, fields: RecordFields<'_, '_>) -> Result<(), RequestError> {
        if self.features.is_empty() || self.paths().any(|path| fields.find(path).is_some()) {
            return Ok(());
        }
        let names: Vec<&str> = self.paths().map(|path| path.text.as_str()).take(5).collect();
        let message = format!(
            "the record has none of the stream's fields ({}); say where each one is with `field`, \
             such as `field: user.id`, or `field: $key` for the Kafka key",
            names.join(", ")
        );
        Err(RequestError::new(ErrorReason::InvalidRequest, message))
    }

    /// Reads the join keys of a record.
    pub fn read_key(&self, fields: RecordFields<'_, '_>) -> Result<EntityKey, RequestError> {
        self.build_key(|key| fields.find(&key.path))
    }

    pub fn build_key<'v, 'a: 'v>(
        &self,
        find: impl Fn(&MappedKey) -> Option<&'v FieldValue<'a>>,
    ) -> Result<EntityKey, RequestError> {
        let mut entity_key = EntityKey::new();
        for key in &self.keys {
            let name = &key.name;
            let field = key.path.text.as_str();
            let value = find(key).filter(|value| **value != FieldValue::Null).ok_or_else(|| {
                let message = format!("the record has no {field}, which is join key {name}");
                RequestError::for_field(ErrorReason::MissingKey, field, message)
            })?;
            let wrong_type = |error: String| {
                let message = format!("join key {name}: {error}");
                RequestError::for_field(ErrorReason::WrongType, field, message)
            };
            let typed = convert(value, FeatureType::Scalar(key.ty), &key.rules);
            let typed = typed.map_err(|error| wrong_type(error.0))?;
            entity_key.push(key.ty, &typed).map_err(|error| wrong_type(error.to_string()))?;
        }
        Ok(entity_key)
    }

    /// Reads the features of a record, in the order of their ids. `is_left_out` detects values
    /// that mean "not included in this record".
    pub fn read_cells(
        &self,
        fields: RecordFields<'_, '_>,
        may_have_base64_decimals: bool,
        cells: &mut CellListBuilder,
        mut is_left_out: impl FnMut(&MappedFeature, &FieldValue<'_>) -> bool,
    ) -> Result<CellList, RecordError> {
        // A record that was refused may have left some cells.
        cells.discard_row();
        let mut has_field = false;
        for feature in &self.features {
            let value = match (fields.find_feature(feature)?, self.missing) {
                (Some(value), _) => value,
                (None, MissingHandling::Null) => &FieldValue::Null,
                (None, MissingHandling::Keep) => continue,
            };
            has_field = true;
            let is_null = matches!(value, FieldValue::Null);
            if (is_null && self.nulls == NullHandling::Absent) || is_left_out(feature, value) {
                continue;
            }
            // The most common values are stored as they are.
            match (feature.ty, value) {
                (_, FieldValue::Null) => cells.push(feature.id, None),
                (FeatureType::Scalar(ScalarType::Int64), FieldValue::Integer(number)) => {
                    cells.push_number(feature.id, number.to_le_bytes());
                }
                (FeatureType::Scalar(ScalarType::Float64), FieldValue::Float64(number)) => {
                    cells.push_number(feature.id, number.to_le_bytes());
                }
                (FeatureType::Scalar(ScalarType::String), FieldValue::Text(text))
                    if text.len() <= CELL_BYTES =>
                {
                    cells.push(feature.id, Some(text.as_bytes()));
                }
                _ => {
                    let rules =
                        ConversionRules { may_have_base64_decimals, ..feature.rules.clone() };
                    cells
                        .push_encoded(feature.id, |out| encode_cell(feature, value, &rules, out))?;
                }
            }
        }
        if !has_field && !self.is_stream() {
            let names: Vec<&str> =
                self.features.iter().map(|feature| feature.path.text.as_str()).take(5).collect();
            let message = format!(
                "the record has no field of the view's features ({}); name the fields in from.features, or set from.missing: null if its \
                 producer leaves out nulls, or from.where if it is another type of event",
                names.join(", ")
            );
            let error = RequestError::new(ErrorReason::InvalidRequest, message);
            return Err(RecordError::Unrelated(error));
        }
        Ok(cells.finish_row())
    }

    /// Reads the event time. `envelope` is Debezium's envelope, for change events. The timestamp of
    /// the Kafka record is the default.
    pub fn read_event_time(
        &self,
        fields: RecordFields<'_, '_>,
        envelope: Option<&FieldValue<'_>>,
        timestamp_ms: Option<i64>,
        now: EventTime,
    ) -> Result<Option<EventTime>, RequestError> {
        let Some(event_time) = &self.event_time else {
            return read_timestamp(timestamp_ms, now);
        };
        let field = event_time.path.text.as_str();
        let unit = event_time.rules.unit;
        let wrong_type = |message| RequestError::for_field(ErrorReason::WrongType, field, message);
        let value = fields.find(&event_time.path);
        let value = value.or_else(|| event_time.path.find_in(envelope?));
        let value = value.ok_or_else(|| {
            wrong_type(format!("the record has no {field}, which is the event time"))
        })?;
        match convert(value, TIMESTAMP, &event_time.rules) {
            Ok(TypedValue::Timestamp(micros)) => {
                let event_time = check_event_time(micros, field, now);
                let setting = if self.is_stream() { "event_time" } else { "from.event_time" };
                event_time.map(Some).map_err(|error| add_unit_hint(error, value, unit, setting))
            }
            Ok(_) => Err(wrong_type("the event time is null".to_owned())),
            Err(error) => Err(wrong_type(format!("the event time: {error}"))),
        }
    }
}

fn check_names<'a>(
    view: &str,
    section: &str,
    kind: &str,
    fields: &BTreeMap<String, String>,
    names: impl Iterator<Item = &'a str> + Clone,
) -> Result<(), RequestError> {
    let Some(unknown) = fields.keys().find(|field| !names.clone().any(|name| name == *field))
    else {
        return Ok(());
    };
    let hint = suggest_names(unknown, names, &format!("{kind}s of the view"));
    let message = format!("view {view} has no {kind} {unknown:?}; {hint}");
    let field = format!("from.{section}.{unknown}");
    Err(RequestError::for_field(ErrorReason::InvalidDefinition, field, message))
}

/// Splits a field such as `seen_at:ms`, whose numbers are times in this unit. Other types than
/// timestamps have no unit, and their fields can have a colon in their name.
fn split_unit(field: &str, ty: FeatureType) -> (&str, Option<TimeUnit>) {
    let with_unit = field.rsplit_once(':').and_then(|(path, symbol)| {
        let unit = TimeUnit::ALL.into_iter().find(|unit| unit.symbol() == symbol);
        Some((path, Some(unit.filter(|_| has_times(ty))?)))
    });
    with_unit.unwrap_or((field, None))
}

pub const fn has_times(ty: FeatureType) -> bool {
    matches!(
        ty,
        FeatureType::Scalar(ScalarType::Timestamp) | FeatureType::List(ScalarType::Timestamp)
    )
}

fn encode_cell(
    feature: &MappedFeature,
    value: &FieldValue<'_>,
    rules: &ConversionRules,
    buffer: &mut Vec<u8>,
) -> Result<(), RequestError> {
    let MappedFeature { name, ty, path, .. } = feature;
    let wrong_type = |error: String| {
        let message = format!("feature {name}: {error}");
        RequestError::for_field(ErrorReason::WrongType, path.text.as_str(), message)
    };
    let typed = convert(value, *ty, rules).map_err(|error| wrong_type(error.0))?;
    let encoded = typed.encode_into(*ty, buffer);
    encoded.map_err(|error| wrong_type(error.to_string()))?;
    let size = buffer.len();
    if size > CELL_BYTES {
        let message =
            format!("feature {name} takes {size} bytes, and a value may take {CELL_BYTES}");
        return Err(RequestError::for_field(ErrorReason::TooLarge, path.text.as_str(), message));
    }
    Ok(())
}

/// Reads the timestamp of a Kafka record.
pub fn read_timestamp(
    timestamp_ms: Option<i64>,
    now: EventTime,
) -> Result<Option<EventTime>, RequestError> {
    let Some(millis) = timestamp_ms else {
        return Ok(None);
    };
    let micros = millis.saturating_mul(1_000);
    check_event_time(micros, "timestamp", now).map(Some)
}

/// Refuses times that are almost certainly in the wrong unit.
fn check_event_time(micros: i64, field: &str, now: EventTime) -> Result<EventTime, RequestError> {
    let (reason, problem) = match EventTime::from_micros(micros) {
        Some(time) if (MIN_EVENT_TIME..=now.plus(MAX_AHEAD)).contains(&time) => return Ok(time),
        Some(time) if time >= MIN_EVENT_TIME => (ErrorReason::EventTimeInFuture, "after next year"),
        None if micros > 0 => (ErrorReason::EventTimeInFuture, "after next year"),
        _ => (ErrorReason::EventTimeTooOld, "before 2000"),
    };
    let time = format_micros(micros);
    let message = format!("the event time {time} from {field} is {problem}");
    Err(RequestError::for_field(reason, field, message))
}

/// Adds the unit that the number probably has.
fn add_unit_hint(
    mut error: RequestError,
    value: &FieldValue<'_>,
    unit: Option<TimeUnit>,
    setting: &str,
) -> RequestError {
    if let &FieldValue::Integer(number) = value
        && let Some((guess, _)) = TimeUnit::guess(number).filter(|(guess, _)| Some(*guess) != unit)
    {
        let name = guess.as_str();
        let symbol = guess.symbol();
        let hint = format!("; {number} looks like {name}, so set unit: {symbol} in {setting}");
        error.message.push_str(&hint);
    }
    error
}
