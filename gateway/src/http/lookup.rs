//! `POST /v1/lookup`.

use super::{
    arrow,
    body::{JsonObject, ShortList, TextBody, for_each_element, parse},
    lookup_format::{LookupFormat, encode_npy},
    lookup_response::LookupJsonResponse,
    text::{RequestZone, parse_optional_bytes, parse_optional_duration},
    values::JsonStyle,
};
use crate::{
    Gateway,
    access::{Caller, Permission},
};
use axum::{
    http::header,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use datapath::{
    admission::PendingRequest,
    api_method::ApiMethod,
    error::{ApiError, guard},
    lookup::{
        FeatureSelection, SelectedView, check_feature_count,
        plan::{as_request_feature_error, check_row_count},
    },
};
use proto::{
    conversion::{
        InvalidValueError,
        input::{self, Rules},
    },
    limits::{FEATURES_PER_LOOKUP, ROWS_PER_LOOKUP, VALUES_PER_LOOKUP},
    reason::{ErrorReason, RequestError},
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value as Json, value::RawValue};
use std::{borrow::Cow, collections::BTreeMap, sync::Arc, time::Duration};
use wire::packed::{self, lookup_request::Select};

/// A longer array or object in the place of a join key is not parsed for the error message.
const MAX_PARSED_BYTES: usize = 1 << 10;

/// A lookup of a feature service or of single features, for one shared entity and any number of
/// rows.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LookupRequest")]
pub struct LookupBody<'a> {
    project: String,
    /// The name of a feature service. Its columns and their order never change.
    service: Option<String>,
    /// Features as "view:feature", "view@version:feature" or "view:*".
    #[schemars(with = "Option<Vec<String>>")]
    features: Option<ShortList<String, FEATURES_PER_LOOKUP>>,
    /// Join keys and request features with one value for all rows, such as the user. A null key
    /// finds no row. A vector is an array of numbers.
    #[serde(borrow, default)]
    #[schemars(with = "BTreeMap<String, Json>")]
    shared: JsonObject<&'a RawValue>,
    /// The same with a list of values, one per row, such as the candidates. All lists have the
    /// same length.
    #[serde(borrow, default)]
    #[schemars(with = "BTreeMap<String, Vec<Json>>")]
    rows: JsonObject<&'a RawValue>,
    /// The token of an earlier write or lookup, which the response must reflect.
    token: Option<String>,
    /// The maximum staleness of the response, for example "5s".
    max_staleness: Option<String>,
    /// What to do if the token or max_staleness is not satisfied by the deadline.
    #[serde(default)]
    on_stale: FailOrServe,
    /// What to do if a value cannot be read by the deadline, or its feature is still being built.
    #[serde(default)]
    on_unavailable: FailOrServe,
    /// The zone of times without one, for example "America/New_York". Without it, they are refused.
    time_zone: Option<String>,
    /// How long to wait, for example "20ms"; 5s if it is omitted.
    deadline: Option<String>,
    /// Whether missing values are replaced by the defaults of their features.
    #[serde(default = "default_true")]
    defaults: bool,
    /// Whether the response contains the event time of each value.
    #[serde(default)]
    event_times: bool,
    /// How int64 values are formatted: as numbers, or as strings for clients whose numbers are
    /// floats.
    #[serde(default)]
    int64_as: JsonInt64,
    /// The type of the numbers in a response as `application/x-npy`. Other formats ignore it.
    #[serde(default)]
    matrix: MatrixNumbers,
    /// Your name for this lookup, of at most 128 bytes. If the service logs the lookup, you can
    /// join labels to its features by this name.
    #[serde(default)]
    request_id: String,
}

const fn default_true() -> bool {
    true
}

#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum FailOrServe {
    #[default]
    Fail,
    Serve,
}

#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum JsonInt64 {
    #[default]
    Number,
    String,
}

#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum MatrixNumbers {
    Float32,
    #[default]
    Float64,
}

/// Executes a lookup.
pub async fn lookup(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    format: LookupFormat,
    TextBody(text, mut pending): TextBody,
) -> Result<Response, ApiError> {
    let (request, deadline, style) =
        guard(|| parse_lookup(gateway, caller, format, &text, &mut pending))
            .inspect_err(|failure| gateway.trace_refusal(ApiMethod::Lookup, caller, failure))?;
    drop(text);
    let response = gateway.lookup(caller, &request, deadline).await?.decode();
    let _memory = gateway.count_conversion(format.estimate_bytes(&response))?;
    // Without rows, the features of the shared entity are one row.
    let row_count = if request.rows.is_empty() { 1 } else { response.row_count as usize };
    let body = match format {
        LookupFormat::Json => {
            let json = LookupJsonResponse { response, style }.to_json()?;
            return Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response());
        }
        LookupFormat::Npy => encode_npy(&response, request.matrix(), row_count),
        LookupFormat::Arrow => arrow::encode_stream(&response, row_count)?,
    };
    Ok(format.new_response(&response, body))
}

fn parse_lookup(
    gateway: &Gateway,
    caller: &Caller,
    format: LookupFormat,
    text: &[u8],
    pending: &mut PendingRequest,
) -> Result<(packed::LookupRequest, Option<Duration>, JsonStyle), ApiError> {
    let body: LookupBody<'_> = parse(text)?;
    // Check the permission first, so that callers without it cannot find out whether the project
    // exists.
    caller.require_in_project(Permission::Read, &body.project)?;
    let select = match (body.service, body.features) {
        (Some(service), None) => Select::Service(service),
        (None, Some(names)) => {
            check_feature_count(names.length)?;
            Select::Features(packed::Features { names: names.elements })
        }
        (Some(_), Some(_)) | (None, None) => {
            return Err(ApiError::new(
                ErrorReason::InvalidRequest,
                "name either a service or features",
            ));
        }
    };
    if body.event_times && format != LookupFormat::Json {
        return Err(ApiError::for_field(
            ErrorReason::InvalidRequest,
            "event_times",
            "only JSON responses have event times; accept application/json, or leave out event_times",
        ));
    }
    let token = parse_optional_bytes("token", body.token.as_deref())?;
    let selection = gateway.select_with_token(&body.project, &select, &token)?;
    let types = key_types(&selection);
    let zone = RequestZone::parse(body.time_zone.as_deref())?;
    let mut new_column = |name: &str, values: &[&RawValue], location| {
        let ty = types.get(name).copied();
        pending.add_bytes(size_of::<Bytes>() * values.len())?;
        if let Some(ty) = ty {
            reserve_vectors(name, ty, values.len(), pending)?;
        }
        new_key_column(name, values, ty, location, &zone.rules()).map_err(|error| {
            let mut features = selection.views.iter().flat_map(SelectedView::request_features);
            if features.any(|(other, _)| other == name) {
                as_request_feature_error(error)
            } else {
                error.into()
            }
        })
    };
    let shared = body.shared.0.iter().map(|(name, value)| new_column(name, &[*value], "shared"));
    let shared = shared.collect::<Result<_, ApiError>>()?;
    let rows = body.rows.0.iter();
    let rows = rows.map(|(name, values)| new_column(name, &parse_row_keys(name, values)?, "rows"));
    let max_staleness = parse_optional_duration("max_staleness", body.max_staleness.as_deref())?;
    let request = packed::LookupRequest {
        project: body.project,
        select: Some(select),
        shared,
        rows: rows.collect::<Result<_, _>>()?,
        token: token.into(),
        max_staleness_us: max_staleness
            .map(|span| u64::try_from(span.as_micros()).unwrap_or(u64::MAX)),
        on_stale: match body.on_stale {
            FailOrServe::Fail => packed::OnStale::Fail,
            FailOrServe::Serve => packed::OnStale::Serve,
        }
        .into(),
        on_unavailable: match body.on_unavailable {
            FailOrServe::Fail => packed::OnUnavailable::Fail,
            FailOrServe::Serve => packed::OnUnavailable::Serve,
        }
        .into(),
        event_times: body.event_times,
        no_defaults: !body.defaults,
        exact_values: false,
        request_id: body.request_id,
        matrix: match format {
            LookupFormat::Npy => match body.matrix {
                MatrixNumbers::Float32 => packed::MatrixType::Float32,
                MatrixNumbers::Float64 => packed::MatrixType::Float64,
            },
            LookupFormat::Json | LookupFormat::Arrow => packed::MatrixType::NoMatrix,
        }
        .into(),
        ..Default::default()
    };
    let deadline = parse_optional_duration("deadline", body.deadline.as_deref())?;
    let style = match body.int64_as {
        JsonInt64::Number => JsonStyle::Numbers,
        JsonInt64::String => JsonStyle::Int64AsText,
    };
    Ok((request, deadline, style))
}

fn key_types(selection: &FeatureSelection) -> BTreeMap<&str, FeatureType> {
    selection
        .views
        .iter()
        .flat_map(|selected| selected.source.keys())
        .map(|key| (key.name.as_str(), FeatureType::Scalar(key.ty)))
        .chain(selection.views.iter().flat_map(SelectedView::request_features))
        .collect()
}

/// Accounts for the memory of a column of vectors before it is built. The size of the body does not
/// limit that memory, because a `null` takes as many floats as a vector.
pub(super) fn reserve_vectors(
    name: &str,
    ty: FeatureType,
    row_count: usize,
    pending: &mut PendingRequest,
) -> Result<(), ApiError> {
    let FeatureType::Vector(_, dimension) = ty else { return Ok(()) };
    let element_count = row_count.saturating_mul(dimension as usize);
    if element_count > VALUES_PER_LOOKUP {
        let message = format!(
            "a lookup can have at most {VALUES_PER_LOOKUP} values, but request feature {name} has \
             {row_count} rows × {dimension} elements; split the lookup"
        );
        return Err(ApiError::for_field(ErrorReason::TooManyRows, "rows", message));
    }
    pending.add_bytes(element_count * size_of::<f64>())
}

/// Splits the list of a join key's values. A list that is too long is refused at once.
fn parse_row_keys<'a>(name: &str, values: &'a RawValue) -> Result<Vec<&'a RawValue>, ApiError> {
    let path = format!("rows.{name}");
    if !values.get().starts_with('[') {
        let message = format!("{path} must be a list with one value for each row");
        return Err(ApiError::for_field(ErrorReason::InvalidRequest, path, message));
    }
    let mut keys = Vec::new();
    let mut count = 0;
    for_each_element(values, &path, |key| {
        if count < ROWS_PER_LOOKUP {
            keys.push(key);
        }
        count += 1;
        Ok(())
    })?;
    check_row_count(count)?;
    Ok(keys)
}

/// Builds the column of a join key, with the type that its entity defines. If no view of the lookup
/// needs the key, only the number of its values matters.
fn new_key_column(
    name: &str,
    values: &[&RawValue],
    ty: Option<FeatureType>,
    location: &str,
    rules: &Rules<'_>,
) -> Result<packed::KeyColumn, RequestError> {
    let string_type = FeatureType::Scalar(ScalarType::String);
    let Some(ty) = ty else {
        let placeholders = values.iter().map(|_| Ok(Cow::Owned(Json::String(String::new()))));
        return new_typed_key_column(name, placeholders, string_type, location, rules);
    };
    if ty == string_type
        && let Some(column) = join_plain_strings(name, values)
    {
        return Ok(column);
    }
    let values = values.iter().map(|value| parse_key_json(value, ty));
    new_typed_key_column(name, values, ty, location, rules)
}

/// Copies keys into one buffer. Returns `None` unless all are strings without escapes.
fn join_plain_strings(name: &str, values: &[&RawValue]) -> Option<packed::KeyColumn> {
    let mut joined = Vec::with_capacity(values.iter().map(|value| value.get().len()).sum());
    let mut ends = Vec::with_capacity(values.len());
    for value in values {
        let text = value.get().strip_prefix('"')?.strip_suffix('"')?;
        if text.contains('\\') {
            return None;
        }
        joined.extend_from_slice(text.as_bytes());
        ends.push(u32::try_from(joined.len()).ok()?);
    }
    Some(packed::KeyColumn {
        name: name.to_owned(),
        joined: joined.into(),
        ends,
        ..Default::default()
    })
}

/// Why a JSON value is not a value of a join key.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyValueError {
    #[error("one value is expected, but an array or object is given")]
    NotScalar,
    #[error("an array of {0} numbers is expected")]
    NotVector(u32),
    #[error("a key cannot be null")]
    Null,
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Value(#[from] InvalidValueError),
}

/// Parses the JSON of a join key or request feature, unless it is a long array or object that
/// cannot be valid and could need much memory.
fn parse_key_json(value: &RawValue, ty: FeatureType) -> Result<Cow<'static, Json>, KeyValueError> {
    let text = value.get();
    if text.len() > MAX_PARSED_BYTES && text.starts_with(['[', '{']) {
        let FeatureType::Vector(_, dimension) = ty else { return Err(KeyValueError::NotScalar) };
        // One of these characters precedes each nested value.
        if text.matches([',', '[', '{']).count() > dimension as usize {
            return Err(KeyValueError::NotVector(dimension));
        }
    }
    Ok(Cow::Owned(serde_json::from_str(text)?))
}

pub(super) fn new_typed_key_column<'a>(
    name: &str,
    values: impl Iterator<Item = Result<Cow<'a, Json>, KeyValueError>>,
    ty: FeatureType,
    location: &str,
    rules: &Rules<'_>,
) -> Result<packed::KeyColumn, RequestError> {
    let mut column = packed::KeyColumn { name: name.to_owned(), ..Default::default() };
    let mut keys = KeyValueBuffer::default();
    let mut nulls = Vec::new();
    for (row, value) in values.enumerate() {
        let is_null = value.as_ref().is_ok_and(|value| value.is_null());
        nulls.push(u8::from(is_null));
        if is_null {
            keys.push_null(ty);
            continue;
        }
        let value = value.and_then(|value| Ok(input::convert(&*value, ty, rules)?));
        let value = value.map_err(|error| {
            let field = if location == "rows" {
                format!("rows.{name}[{row}]")
            } else {
                format!("shared.{name}")
            };
            RequestError::for_field(
                ErrorReason::WrongType,
                field,
                format!("join key {name} is {ty}: {error}"),
            )
        })?;
        keys.push(&value);
    }
    keys.write_to(&mut column);
    if nulls.contains(&1) {
        column.nulls = nulls.into();
    }
    Ok(column)
}

/// Parses the value of a join key, which must not be null.
pub(super) fn parse_key_value(
    json: &Json,
    ty: ScalarType,
    rules: &Rules<'_>,
) -> Result<TypedValue, KeyValueError> {
    if json.is_null() {
        Err(KeyValueError::Null)
    } else {
        Ok(input::convert(json, FeatureType::Scalar(ty), rules)?)
    }
}

/// Collects the values of one join key for a protobuf column.
#[derive(Debug, Default)]
pub struct KeyValueBuffer {
    ints: Vec<u8>,
    floats: Vec<u8>,
    texts: Vec<Bytes>,
    blobs: Vec<Bytes>,
    dimension: u32,
}

impl KeyValueBuffer {
    /// Adds a value. Other types cannot occur, because the registry rejects them.
    pub fn push(&mut self, value: &TypedValue) {
        match value {
            TypedValue::Bool(flag) => self.ints.extend(i64::from(*flag).to_le_bytes()),
            TypedValue::Int32(number) => self.ints.extend(i64::from(*number).to_le_bytes()),
            TypedValue::Int64(number) | TypedValue::Timestamp(number) => {
                self.ints.extend(number.to_le_bytes());
            }
            TypedValue::Float32(number) => self.floats.extend(f64::from(*number).to_le_bytes()),
            TypedValue::Float64(number) => self.floats.extend(number.to_le_bytes()),
            TypedValue::String(text) => self.texts.push(Bytes::copy_from_slice(text.as_bytes())),
            TypedValue::Bytes(bytes) => self.blobs.push(Bytes::copy_from_slice(bytes)),
            TypedValue::Float32Vector(_)
            | TypedValue::Float16Vector(_)
            | TypedValue::Int8Vector(_) => {
                self.push_vector(&value.to_float64_elements().unwrap_or_default());
            }
            TypedValue::Null | TypedValue::List(_) => {}
        }
    }

    fn push_vector(&mut self, elements: &[f64]) {
        self.dimension = elements.len() as u32;
        self.floats.extend(elements.iter().flat_map(|element| element.to_le_bytes()));
    }

    /// Adds the placeholder for a null in a lookup.
    pub fn push_null(&mut self, ty: FeatureType) {
        match ty {
            FeatureType::Scalar(ty) | FeatureType::List(ty) => self.push_placeholder(ty),
            FeatureType::Vector(_, dimension) => self.push_vector(&vec![0.0; dimension as usize]),
        }
    }

    /// Adds a placeholder in a row that was rejected, or is null.
    pub fn push_placeholder(&mut self, ty: ScalarType) {
        match ty {
            ScalarType::String => self.texts.push(Bytes::new()),
            ScalarType::Bytes => self.blobs.push(Bytes::new()),
            ScalarType::Float32 | ScalarType::Float64 => self.floats.extend([0; 8]),
            _ => self.ints.extend([0; 8]),
        }
    }

    pub fn write_to(self, column: &mut packed::KeyColumn) {
        column.ints = if self.ints.is_empty() { Vec::new() } else { vec![self.ints.into()] };
        column.floats = if self.floats.is_empty() { Vec::new() } else { vec![self.floats.into()] };
        column.strings = self.texts;
        column.blobs = self.blobs;
        column.dimension = self.dimension;
    }
}
