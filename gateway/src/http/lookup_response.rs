//! The JSON of a lookup's response.

use super::values::{ColumnValues, JsonStyle};
use datapath::{error::ApiError, lookup::assemble::ValueStatus};
use proto::{
    conversion::value_text::{encode_bytes, format_timestamp},
    duration::format_seconds,
};
use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use serde_json::{
    Value as Json,
    value::{RawValue, to_raw_value},
};
use std::{borrow::Cow, collections::BTreeMap, time::Duration};
use wire::packed;

/// The response body.
pub struct LookupJsonResponse {
    pub response: packed::LookupResponse,
    pub style: JsonStyle,
}

impl Serialize for LookupJsonResponse {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let response = &self.response;
        let staleness = response.staleness.iter().map(|age| (age.origin.as_str(), age.micros));
        let by_origin: BTreeMap<&str, Option<u64>> = staleness.collect();
        let worst = by_origin
            .values()
            .copied()
            .max()
            .flatten()
            .filter(|_| by_origin.values().all(Option::is_some));
        let format_micros = |micros: u64| format_seconds(Duration::from_micros(micros));
        let statuses = StatusLists::new(response);
        LookupResponseBody {
            rows: response.row_count,
            features: response
                .columns
                .iter()
                .map(|column| self.new_feature_body(column, &statuses))
                .collect(),
            region: &response.region,
            fetched_from: &response.fetched_from,
            revision: response.revision,
            stale: response.stale,
            staleness: StalenessBody {
                worst: worst.map(format_micros),
                origins: by_origin
                    .into_iter()
                    .map(|(origin, age)| (origin, age.map(format_micros)))
                    .collect(),
            },
            excluded_regions: &response.excluded_regions,
            token: encode_bytes(&response.token),
        }
        .serialize(serializer)
    }
}

/// The lists of statuses as JSON. Most columns have the same one, and the text of a list is longer
/// than the values.
struct StatusLists {
    /// The list of a column with one value, which is present.
    one_present: Box<RawValue>,
    /// The list of a column whose values are all present.
    all_present: Box<RawValue>,
    /// The lists that columns refer to.
    by_index: Vec<Box<RawValue>>,
}

impl StatusLists {
    fn new(response: &packed::LookupResponse) -> Self {
        let present = ValueStatus::Present as u8;
        let by_index = response.statuses.iter();
        Self {
            one_present: format_statuses(&[present]),
            all_present: format_statuses(&vec![present; response.row_count as usize]),
            by_index: by_index.map(|statuses| format_statuses(statuses)).collect(),
        }
    }
}

fn format_statuses(statuses: &[u8]) -> Box<RawValue> {
    let names: Vec<&str> = statuses.iter().map(|byte| status_name(*byte)).collect();
    to_raw_value(&names).expect("a list of strings can be serialized")
}

impl LookupJsonResponse {
    /// Returns the body of the HTTP response.
    pub fn to_json(&self) -> Result<Vec<u8>, ApiError> {
        // A value with its status takes about 20 bytes.
        let value_count = self.response.columns.len() * (self.response.row_count as usize + 4);
        let mut body = Vec::with_capacity(value_count * 20);
        serde_json::to_writer(&mut body, self)
            .map_err(|error| ApiError::internal(format!("the response is not JSON: {error}")))?;
        Ok(body)
    }

    fn new_feature_body<'a>(
        &'a self,
        column: &'a packed::Column,
        status_lists: &'a StatusLists,
    ) -> FeatureBody<'a> {
        let row_count = if column.shared { 1 } else { self.response.row_count as usize };
        // Indexes in the response count from 1, and 0 means that there is no array.
        let array_index = |index: u32| (index as usize).checked_sub(1);
        let statuses = array_index(column.statuses).map(|index| &*self.response.statuses[index]);
        let times = array_index(column.times).map(|index| &self.response.times[index]);
        FeatureBody {
            name: &column.feature,
            ty: type_name(column),
            shared: column.shared,
            values: ColumnValues::new(column, row_count, statuses, self.style),
            statuses: match array_index(column.statuses) {
                Some(index) => &status_lists.by_index[index],
                None if column.shared => &status_lists.one_present,
                None => &status_lists.all_present,
            },
            defaulted: statuses.map_or_else(Vec::new, defaulted_rows),
            event_times: times.map(format_event_times),
        }
    }
}

fn status_name(byte: u8) -> &'static str {
    ValueStatus::from_byte(byte).map_or("UNSPECIFIED", |(status, _)| status.as_str())
}

fn defaulted_rows(statuses: &[u8]) -> Vec<usize> {
    let is_default =
        |byte: &u8| ValueStatus::from_byte(*byte).is_some_and(|(_, is_defaulted)| is_defaulted);
    statuses.iter().enumerate().filter(|(_, byte)| is_default(byte)).map(|(row, _)| row).collect()
}

fn format_event_times(times: &packed::Times) -> Vec<Option<String>> {
    let bytes = wire::codec::concat_pieces(&times.micros);
    let micros = bytes.as_chunks().0.iter().map(|bytes| i64::from_le_bytes(*bytes));
    micros.map(|micros| if micros == 0 { None } else { format_timestamp(micros) }).collect()
}

fn type_name(column: &packed::Column) -> Cow<'static, str> {
    let name = match column.r#type() {
        packed::Type::Bool => "bool",
        packed::Type::Int32 => "int32",
        packed::Type::Int64 => "int64",
        packed::Type::Float32 => "float32",
        packed::Type::Float64 => "float64",
        packed::Type::String => "string",
        packed::Type::Bytes => "bytes",
        packed::Type::Timestamp => "timestamp",
        packed::Type::Float16 => "float16",
        packed::Type::Int8 => "int8",
        packed::Type::Unspecified => "unspecified",
    };
    match (column.list, column.dimension) {
        (true, _) => format!("list<{name}>").into(),
        (false, 0) => name.into(),
        (false, dimension) => format!("vector<{name}, {dimension}>").into(),
    }
}

/// The result of a lookup.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LookupResponse")]
pub(super) struct LookupResponseBody<'a> {
    /// The number of rows of the request.
    rows: u32,
    /// The features, in the order of the service or of the request.
    features: Vec<FeatureBody<'a>>,
    /// The region whose replicas answered. It is the gateway's region, unless none of its replicas
    /// returned a row.
    region: &'a str,
    /// Other regions whose replicas returned rows that the gateway's region could not return.
    fetched_from: &'a [String],
    /// The revision of the definitions that the lookup used.
    revision: u64,
    /// Whether the token or max_staleness was not satisfied.
    stale: bool,
    staleness: StalenessBody<'a>,
    /// Evacuated or lost regions that may have written some of the values. `staleness` does not
    /// cover them.
    excluded_regions: &'a [String],
    /// A token for later reads and writes that must reflect this response.
    token: String,
}

/// The values of one feature in all rows.
#[derive(Serialize, JsonSchema)]
struct FeatureBody<'a> {
    /// "view:feature".
    name: &'a str,
    #[serde(rename = "type")]
    ty: Cow<'static, str>,
    /// Whether there is a single value for all rows, because the feature belongs to the shared
    /// entity.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shared: bool,
    /// The values; null if there is none.
    #[schemars(with = "Vec<Json>")]
    values: ColumnValues<'a>,
    #[schemars(with = "Vec<ValueStatusName>")]
    statuses: &'a RawValue,
    /// The rows whose value is the feature's default.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    defaulted: Vec<usize>,
    /// The event times, if requested; null if there is no value.
    #[serde(skip_serializing_if = "Option::is_none")]
    event_times: Option<Vec<Option<String>>>,
}

/// The status of one value. A failure is UNAVAILABLE and never a default.
#[derive(JsonSchema)]
#[schemars(rename = "ValueStatus", rename_all = "SCREAMING_SNAKE_CASE")]
#[allow(dead_code, reason = "the names of statuses, for the schema alone")]
pub(super) enum ValueStatusName {
    Present,
    NullValue,
    NotFound,
    OutsideMaxAge,
    Unavailable,
}

/// Upper bounds on the staleness of the response: it reflects every write that was acknowledged
/// longer ago. Null if the bound is unknown.
#[derive(Serialize, JsonSchema)]
struct StalenessBody<'a> {
    worst: Option<String>,
    /// The staleness by the region that accepted the writes.
    origins: BTreeMap<&'a str, Option<String>>,
}
