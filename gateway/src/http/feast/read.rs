//! `POST /get-online-features`.

use super::{
    FeastCall,
    error::FeastError,
    names::{check_distinct, check_feature, check_service, find_foreign_view},
    time,
    validate::{BodyValidator, Flag},
    value,
};
use crate::{
    FeastCompatibility, Gateway,
    http::{
        lookup::{new_typed_key_column, reserve_vectors},
        lookup_format::estimate_converted_bytes,
        values::{ColumnValues, JsonStyle},
    },
};
use axum::{body::Body, http::StatusCode};
use datapath::{
    error::{ApiError, guard},
    lookup::assemble::ValueStatus,
};
use prost::Message as _;
use proto::{conversion::input::Rules, name::Name, types::FeatureType};
use registry::{
    Catalog,
    catalog::{CatalogColumn, CatalogProject, CatalogService, FeatureSource},
    state::JoinKey,
};
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    borrow::Cow,
    collections::{BTreeMap, HashSet},
    sync::Arc,
};
use wire::packed::{self, lookup_request::Select};

const NO_EVENT_TIME: &str = "1970-01-01T00:00:00Z";

/// The response body.
#[derive(Debug, Serialize)]
pub struct OnlineFeaturesResponse {
    metadata: Metadata,
    results: Vec<FeastColumn>,
}

#[derive(Debug, Default, Serialize)]
struct Metadata {
    feature_names: Vec<String>,
}

/// The values of a join key or feature in all rows.
#[derive(Debug, Serialize)]
struct FeastColumn {
    values: Vec<Value>,
    statuses: Vec<&'static str>,
    event_timestamps: Vec<String>,
}

impl FeastColumn {
    /// Repeats the one row of a view without an entity.
    fn repeat(self, count: usize) -> Self {
        Self {
            values: self.values.into_iter().cycle().take(count).collect(),
            statuses: self.statuses.repeat(count),
            event_timestamps: self.event_timestamps.into_iter().cycle().take(count).collect(),
        }
    }
}

/// One feature that the request selects.
struct RequestedFeature {
    source: FeatureSource,
    feature: Name,
    /// The names as the client wrote them. Responses repeat them, because Feast's clients search for
    /// the names of their own registry.
    view_name: String,
    feature_name: String,
    /// Set in a service that no list of features can replace, because it has roles, inputs, request
    /// features or computed features.
    service: Option<Name>,
    /// Whether the service reads the feature without returning it. Such features come last.
    is_hidden: bool,
}

/// Reads features for the entities of a request.
pub async fn get_online_features(
    gateway: &Arc<Gateway>,
    call: &FeastCall,
    body: Body,
) -> Result<OnlineFeaturesResponse, FeastError> {
    let (mut validator, mut pending) = BodyValidator::read(gateway, body).await?;
    let entities = validator.lists("entities");
    let service = validator.optional_text("feature_service");
    let references = validator.texts("features");
    let full_names = validator.flag("full_feature_names", Flag::No);
    validator.flag("include_feature_view_version_metadata", Flag::No);
    validator.check()?;

    let catalog = gateway.catalog()?;
    let project = catalog.project(&call.project)?;
    let features = match service.filter(|name| !name.is_empty()) {
        Some(service) => service_features(&catalog, project, &service)?,
        None => referenced_features(project, &references)?,
    };
    let names = build_feature_names(&features, full_names)?;
    // Feast ignores unknown columns, but the caller of such a service would take them for its keys.
    if let Some(service) = features.first().and_then(|feature| feature.service.as_ref()) {
        let selection =
            gateway.select(&call.project, Some(&Select::Service(service.to_string())))?;
        selection.check_no_supplied_keys(|key| {
            entities.iter().any(|(name, _)| Name::from_foreign(name).as_str() == key)
        })?;
    }
    let keys =
        guard(|| RequestedEntities::from_request(project, &features, entities, call.compat))?;
    let (complete, partial) = keys.split_by_given_keys(&features, call.compat)?;
    for key in keys.columns.values() {
        reserve_vectors(&key.name, key.ty, keys.row_count, &mut pending)?;
    }
    let feature_columns = look_up(gateway, call, &catalog, &complete, &keys).await?;
    Ok(build_response(keys, names, feature_columns, &partial))
}

fn service_features(
    catalog: &Catalog,
    project: &CatalogProject,
    name: &str,
) -> Result<Vec<RequestedFeature>, FeastError> {
    let service = Name::from_foreign(name);
    let found = project.service(service.as_str());
    let CatalogService { id, columns, inputs, .. } = found.map_err(|_| {
        let message = format!("Feature service {name} does not exist in project {}", project.name);
        FeastError::feast(StatusCode::NOT_FOUND, "FeatureServiceNotFoundException", message)
    })?;
    check_service(name, &catalog.registry().services[id].info.tags)?;
    let is_plain = |source: &FeatureSource| source.view().is_some() && source.role().is_none();
    let is_whole = !inputs.is_empty() || !columns.iter().all(|column| is_plain(&column.source));
    let column = |(index, column): (usize, &CatalogColumn)| {
        let feature = &column.source.features()[column.feature].name;
        RequestedFeature {
            source: column.source.clone(),
            feature: feature.clone(),
            view_name: column.source.role().unwrap_or(column.source.name()).to_string(),
            service: is_whole.then(|| service.clone()),
            is_hidden: index >= columns.len(),
            feature_name: column.label.rsplit(':').next().unwrap_or_default().to_owned(),
        }
    };
    Ok(columns.iter().chain(inputs).enumerate().map(column).collect())
}

fn referenced_features(
    project: &CatalogProject,
    references: &[String],
) -> Result<Vec<RequestedFeature>, FeastError> {
    if references.is_empty() {
        return Err(FeastError::caller("No features specified for retrieval"));
    }
    let features = references.iter().map(|reference| referenced_feature(project, reference));
    let features: Vec<RequestedFeature> = features.collect::<Result<_, _>>()?;
    let mut by_view = BTreeMap::<&str, Vec<&str>>::new();
    for feature in &features {
        by_view.entry(&feature.view_name).or_default().push(&feature.feature_name);
    }
    check_distinct("feature views", by_view.keys().copied())?;
    for names in by_view.into_values() {
        check_distinct("features", names)?;
    }
    Ok(features)
}

/// Parses `view:feature` or `view@v2:feature`.
fn referenced_feature(
    project: &CatalogProject,
    reference: &str,
) -> Result<RequestedFeature, FeastError> {
    let Some((view_name, feature_name)) = reference.split_once(':') else {
        return Err(FeastError::caller(format!(
            "Invalid feature reference '{reference}'. Expected format: '<feature_view>:<feature>' or \
             '<feature_view>@<version>:<feature>'"
        )));
    };
    let view = find_foreign_view(project, view_name, || {
        let message =
            format!("Feature view {view_name} does not exist in project {}", project.name);
        FeastError::feast(StatusCode::NOT_FOUND, "FeatureViewNotFoundException", message)
    })?;
    view.definition.check_has_features()?;
    let feature = Name::from_foreign(feature_name);
    if view.features.find(feature.as_str()).is_none() {
        return Err(FeastError::Other {
            status: StatusCode::NOT_FOUND,
            message: format!(
                "'Feature {feature_name} not found in projection {}'",
                view.definition.name
            ),
        });
    }
    check_feature(view, feature_name)?;
    let (view_name, _) = view_name.split_once('@').unwrap_or((view_name, ""));
    Ok(RequestedFeature {
        source: FeatureSource::for_view(view),
        feature,
        view_name: view_name.to_owned(),
        service: None,
        is_hidden: false,
        feature_name: feature_name.to_owned(),
    })
}

/// Returns the names of the features in the response. They must be unique.
fn build_feature_names(
    features: &[RequestedFeature],
    full_names: Flag,
) -> Result<Vec<String>, FeastError> {
    let name = |feature: &RequestedFeature| match full_names {
        Flag::Yes => format!("{}__{}", feature.view_name, feature.feature_name),
        Flag::No => feature.feature_name.clone(),
    };
    let names: Vec<String> =
        features.iter().filter(|feature| !feature.is_hidden).map(name).collect();
    let mut seen = HashSet::new();
    let duplicates: Vec<&str> =
        names.iter().map(String::as_str).filter(|name| !seen.insert(*name)).collect();
    if duplicates.is_empty() {
        return Ok(names);
    }
    let advice = match full_names {
        Flag::Yes => {
            "please ensure that the feature views or their own features have different names. If you're \
             intentionally joining the same feature view twice on different sets of entities, please rename one \
             of the feature views with '.with_name'."
        }
        Flag::No => {
            "either use the full feature name by setting 'full_feature_names=True', or ensure that the features \
             in question have different names."
        }
    };
    let message = format!(
        "Duplicate features named {} found.\nTo resolve this collision, {advice}",
        duplicates.join(", ")
    );
    let status = StatusCode::INTERNAL_SERVER_ERROR;
    Err(FeastError::feast(status, "FeatureNameCollisionError", message))
}

/// The join keys of a request, by their names in Atoll.
struct RequestedEntities {
    columns: BTreeMap<Name, RequestedKey>,
    row_count: usize,
}

/// The values of one join key.
struct RequestedKey {
    ty: FeatureType,
    /// The name in the response.
    name: String,
    values: Vec<Value>,
    is_request_feature: bool,
    /// Whether it is a request feature that the service does not return, and not a join key.
    is_hidden: bool,
}

impl RequestedEntities {
    /// Ignores names that are not join keys, as Feast does. The name of an entity with a single
    /// join key is accepted for that key.
    fn from_request(
        project: &CatalogProject,
        features: &[RequestedFeature],
        entities: Vec<(String, Vec<Value>)>,
        compat: FeastCompatibility,
    ) -> Result<Self, FeastError> {
        let needs_keys = features.iter().any(|feature| !feature.source.keys().is_empty());
        let row_count =
            entities.first().map_or(usize::from(!needs_keys), |(_, values)| values.len());
        if entities.iter().any(|(_, values)| values.len() != row_count) {
            return Err(FeastError::caller("All entity rows must have the same columns."));
        }
        let names = entities.iter().map(|(name, _)| name.as_str());
        let used_names = names.filter(|name| {
            find_request_feature(features, name).is_some()
                || find_key(project, features, name).is_some()
        });
        check_distinct("join keys", used_names)?;
        let mut columns = BTreeMap::new();
        for (name, values) in entities {
            let request_feature = find_request_feature(features, &name);
            let join_key = find_key(project, features, &name);
            let (key_name, ty) = match (request_feature, join_key) {
                (Some((requested, ty)), _) => (&requested.feature, ty),
                (None, Some(key)) => (&key.name, FeatureType::Scalar(key.ty)),
                (None, None) => continue,
            };
            let converted = values.iter().map(|given| match given {
                Value::Null if request_feature.is_some() => Ok(Value::Null),
                _ => convert_key(key_name.as_str(), given, ty, compat),
            });
            let is_name_of_key = Name::from_foreign(&name) == *key_name;
            let requested_key = RequestedKey {
                ty,
                is_request_feature: request_feature.is_some(),
                is_hidden: join_key.is_none()
                    && request_feature.is_some_and(|(requested, _)| requested.is_hidden),
                values: converted.collect::<Result<_, _>>()?,
                name: if is_name_of_key { name } else { key_name.to_string() },
            };
            columns.insert(key_name.clone(), requested_key);
        }
        Ok(Self { columns, row_count })
    }

    /// Returns the features whose join keys are all given, and the indexes of those with only some
    /// of them, which are `NOT_FOUND` in Python mode. A feature without any join key, or a request
    /// without rows, is an error.
    fn split_by_given_keys<'a>(
        &self,
        features: &'a [RequestedFeature],
        compat: FeastCompatibility,
    ) -> Result<(Vec<&'a RequestedFeature>, HashSet<usize>), FeastError> {
        let mut complete = Vec::new();
        let mut partial = HashSet::new();
        for (index, feature) in features.iter().enumerate() {
            let required = || feature.source.keys().iter().map(|key| key.name.as_str());
            let missing: Vec<&str> =
                required().filter(|key| !self.columns.contains_key(*key)).collect();
            let has_some = missing.len() < required().count() && self.row_count > 0;
            match (missing.is_empty() && self.row_count > 0, compat) {
                (true, _) => complete.push(feature),
                (false, FeastCompatibility::Python) if has_some && feature.service.is_none() => {
                    partial.insert(index);
                }
                _ => {
                    return Err(FeastError::caller(format!(
                        "Missing join key values for keys: {:?}. View {} needs a list for each of {:?}.",
                        missing,
                        feature.source.name(),
                        required().collect::<Vec<_>>()
                    )));
                }
            }
        }
        Ok((complete, partial))
    }
}

/// Finds a join key by its name, or by the name of an entity with a single join key. Entities can
/// have keys with the same name and different types, so those of the requested features come first.
fn find_key<'a>(
    project: &'a CatalogProject,
    features: &'a [RequestedFeature],
    given_name: &str,
) -> Option<&'a JoinKey> {
    let name = Name::from_foreign(given_name);
    let of_project = project.entities.values().flat_map(|entity| &entity.keys);
    let mut keys = features.iter().flat_map(|feature| feature.source.keys()).chain(of_project);
    let key_of_entity = || {
        // The entity of a role has the same name, but another join key.
        let entity = project.entities.values().find(|entity| entity.name == name)?;
        entity.keys.first().filter(|_| entity.keys.len() == 1)
    };
    keys.find(|key| key.name == name).or_else(key_of_entity)
}

/// Feast's clients give request data among the entities.
fn find_request_feature<'a>(
    features: &'a [RequestedFeature],
    given_name: &str,
) -> Option<(&'a RequestedFeature, FeatureType)> {
    let name = Name::from_foreign(given_name);
    let requested =
        features.iter().find(|feature| feature.source.is_request() && feature.feature == name)?;
    let table = requested.source.features();
    Some((requested, table.type_of(table.find(name.as_str())?)))
}

fn convert_key(
    name: &str,
    given: &Value,
    ty: FeatureType,
    compat: FeastCompatibility,
) -> Result<Value, FeastError> {
    let FeatureType::Scalar(ty) = ty else { return Ok(given.clone()) };
    if matches!(given, Value::Null | Value::Array(_) | Value::Object(_)) {
        return Err(FeastError::caller(format!(
            "join key {name} must be {}, but {given} is given",
            ty.as_str()
        )));
    }
    value::convert_scalar(given, ty, compat).map_err(FeastError::caller)
}

async fn look_up(
    gateway: &Arc<Gateway>,
    call: &FeastCall,
    catalog: &Catalog,
    features: &[&RequestedFeature],
    keys: &RequestedEntities,
) -> Result<Vec<FeastColumn>, FeastError> {
    if features.is_empty() {
        return Ok(Vec::new());
    }
    let project = catalog.project(&call.project)?;
    // Request features have no reference. They only occur in a service, which is requested by its name.
    let names = features.iter().filter_map(|requested| {
        Some(format!("{}:{}", requested.source.view()?.definition.label(), requested.feature))
    });
    let rows = keys.columns.iter().map(|(name, key)| {
        let values = key.values.iter().map(|value| Ok(Cow::Borrowed(value)));
        new_typed_key_column(name.as_str(), values, key.ty, "entities", &Rules::REQUEST)
    });
    let request = packed::LookupRequest {
        project: project.name.to_string(),
        select: Some(match features.first().and_then(|feature| feature.service.as_ref()) {
            Some(service) => Select::Service(service.to_string()),
            None => Select::Features(packed::Features { names: names.collect() }),
        }),
        rows: rows
            .collect::<Result<_, _>>()
            .map_err(|error| FeastError::from(ApiError::from(error)))?,
        event_times: true,
        no_defaults: call.compat == FeastCompatibility::Python,
        ..Default::default()
    };
    let response = gateway.lookup(&call.caller, &request, None).await?;
    let response = response.decode();
    // Each number becomes a JSON value of 32 bytes before it becomes text.
    let shared = response.columns.iter().filter(|column| column.shared);
    let repeated_bytes =
        shared.map(|column| (10 * column.encoded_len() + 80) * keys.row_count).sum::<usize>();
    let _memory =
        gateway.count_conversion(estimate_converted_bytes(&response, 16, 10) + repeated_bytes)?;
    let convert = |column: &packed::Column| {
        let converted = convert_column(column, &response, call.compat)?;
        Ok(if column.shared { converted.repeat(keys.row_count) } else { converted })
    };
    response.columns.iter().map(convert).collect()
}

fn convert_column(
    column: &packed::Column,
    response: &packed::LookupResponse,
    compat: FeastCompatibility,
) -> Result<FeastColumn, FeastError> {
    let row_count = if column.shared { 1 } else { response.row_count as usize };
    let array_index = |index: u32| (index as usize).checked_sub(1);
    let bytes = array_index(column.statuses).map(|index| &*response.statuses[index]);
    let statuses = match bytes {
        None => vec![ValueStatus::Present; row_count],
        Some(bytes) => {
            bytes.iter().filter_map(|byte| Some(ValueStatus::from_byte(*byte)?.0)).collect()
        }
    };
    let values =
        serde_json::to_value(ColumnValues::new(column, row_count, bytes, JsonStyle::Feast));
    let Ok(Value::Array(values)) = values else {
        return Err(FeastError::text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "a column cannot be encoded as JSON",
        ));
    };
    let times = array_index(column.times)
        .map(|index| wire::codec::concat_pieces(&response.times[index].micros));
    let time = |row: usize| {
        let bytes = times.as_ref()?.get(row * 8..)?.first_chunk()?;
        Some(i64::from_le_bytes(*bytes)).filter(|micros| *micros != 0)
    };
    Ok(FeastColumn {
        values,
        event_timestamps: (0..row_count)
            .map(|row| {
                time(row).map_or_else(
                    || NO_EVENT_TIME.to_owned(),
                    |micros| time::format_time(micros, compat),
                )
            })
            .collect(),
        statuses: statuses.into_iter().map(|status| status_name(status, compat)).collect(),
    })
}

const fn status_name(status: ValueStatus, compat: FeastCompatibility) -> &'static str {
    match (status, compat) {
        (ValueStatus::NullValue, FeastCompatibility::Python) | (ValueStatus::Present, _) => {
            "PRESENT"
        }
        (ValueStatus::NullValue, FeastCompatibility::Spec) => "NULL_VALUE",
        (ValueStatus::NotFound | ValueStatus::Unavailable, _) => "NOT_FOUND",
        (ValueStatus::OutsideMaxAge, _) => "OUTSIDE_MAX_AGE",
    }
}

/// Builds the response: first the join keys, then the features in the order of the request.
fn build_response(
    keys: RequestedEntities,
    names: Vec<String>,
    feature_columns: Vec<FeastColumn>,
    partial: &HashSet<usize>,
) -> OnlineFeaturesResponse {
    let row_count = keys.row_count;
    let mut response = OnlineFeaturesResponse {
        metadata: Metadata::default(),
        results: Vec::with_capacity(keys.columns.len() + names.len()),
    };
    let constant_column = |status, value: Vec<Value>| FeastColumn {
        values: value,
        statuses: vec![status; row_count],
        event_timestamps: vec![NO_EVENT_TIME.to_owned(); row_count],
    };
    // A request feature is among the features already.
    for key in keys
        .columns
        .into_values()
        .filter(|key| !key.is_hidden)
        .filter(|key| !key.is_request_feature || !names.contains(&key.name))
    {
        response.metadata.feature_names.push(key.name);
        response.results.push(constant_column("PRESENT", key.values));
    }
    let mut remaining_columns = feature_columns.into_iter();
    for (index, name) in names.into_iter().enumerate() {
        let column = if partial.contains(&index) {
            constant_column("NOT_FOUND", vec![json!(null); row_count])
        } else {
            remaining_columns.next().expect("each feature with all its keys was looked up")
        };
        response.metadata.feature_names.push(name);
        response.results.push(column);
    }
    response
}
