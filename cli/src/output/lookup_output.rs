//! The response to a lookup, as a table and as JSON. The JSON is the body of `POST /v1/lookup`.

use client::{column, key_column, value_json, value_text};
use proto::value::TypedValue;
use serde::Serialize;
use serde_json::Value as Json;
use std::{collections::BTreeMap, time::Duration};
use wire::v1::{Column, KeyColumn, LookupResponse, ValueStatus};

/// The bit of a status byte that marks a default value.
const DEFAULTED: u8 = 16;

/// One value of the response.
struct PrintedValue<'a> {
    column: &'a Column,
    row: usize,
    status: &'static str,
    defaulted: bool,
    event_time: Option<i64>,
}

/// All values of a column.
fn values_of_column<'a>(
    response: &'a LookupResponse,
    column: &'a Column,
) -> impl Iterator<Item = PrintedValue<'a>> {
    let zero_based_index = |number: u32| (number as usize).checked_sub(1);
    let rows = if column.shared { 1 } else { response.row_count as usize };
    let statuses = zero_based_index(column.statuses).and_then(|index| response.statuses.get(index));
    let times = zero_based_index(column.times).and_then(|index| response.times.get(index));
    (0..rows).map(move |row| {
        let status_byte = statuses.map_or(ValueStatus::Present as u8, |bytes| {
            bytes.get(row).copied().unwrap_or_default()
        });
        let status = ValueStatus::try_from(i32::from(status_byte & !DEFAULTED));
        let micros = times.and_then(|times| times.micros.get(row).copied());
        PrintedValue {
            column,
            row,
            status: status.unwrap_or(ValueStatus::Unspecified).as_str_name(),
            defaulted: status_byte & DEFAULTED != 0,
            event_time: micros.filter(|micros| *micros != 0),
        }
    })
}

/// The first value of a column, which is null if there is none, and the name of its status.
pub fn first_value(response: &LookupResponse, column: &Column) -> (TypedValue, &'static str) {
    let Some(first) = values_of_column(response, column).next() else {
        return (TypedValue::Null, ValueStatus::Unspecified.as_str_name());
    };
    let value = column::value_at(column, 0).filter(|_| first.has_value());
    (value.unwrap_or(TypedValue::Null), first.status)
}

impl PrintedValue<'_> {
    fn has_value(&self) -> bool {
        self.defaulted || self.status == ValueStatus::Present.as_str_name()
    }

    fn to_json(&self) -> Json {
        let value = self.has_value().then(|| column::value_at(self.column, self.row));
        value.flatten().map_or(Json::Null, |value| value_json::render(&value))
    }

    fn to_text(&self, format_value: fn(&TypedValue) -> String) -> String {
        let value = self.has_value().then(|| column::value_at(self.column, self.row));
        value.flatten().map_or_else(|| "-".to_owned(), |value| format_value(&value))
    }

    fn format_status(&self) -> String {
        let default_suffix = if self.defaulted { ", default" } else { "" };
        format!("{}{default_suffix}", self.status)
    }
}

/// Formats the values, followed by the staleness and the token.
pub fn format_table(
    response: &LookupResponse,
    shared: &[KeyColumn],
    rows: &[KeyColumn],
    event_times: bool,
    format_value: fn(&TypedValue) -> String,
) -> String {
    let values = format_values(response, shared, rows, event_times, format_value);
    format!("{values}\n\n{}", format_metadata(response))
}

/// Formats one line per value, so that any number of features and rows fits a terminal.
fn format_values(
    response: &LookupResponse,
    shared: &[KeyColumn],
    rows: &[KeyColumn],
    event_times: bool,
    format_value: fn(&TypedValue) -> String,
) -> String {
    let shared = format_keys(shared, 0);
    let mut lines = Vec::new();
    for column in &response.columns {
        for printed_value in values_of_column(response, column) {
            let key =
                if column.shared { shared.clone() } else { format_keys(rows, printed_value.row) };
            let time =
                printed_value.event_time.map_or_else(|| "-".to_owned(), value_text::format_micros);
            lines.push((
                column.shared,
                printed_value.row,
                [
                    key,
                    column.feature.clone(),
                    printed_value.to_text(format_value),
                    printed_value.format_status(),
                    time,
                ],
            ));
        }
    }
    // The lines are sorted by row, with the shared entity first. Within a row, the features keep
    // the service's order.
    lines.sort_by_key(|(shared, row, _)| (!shared, *row));
    let lines = lines.into_iter().map(|(_, _, line)| line);
    if event_times {
        super::format_table(["key", "feature", "value", "status", "event time"], lines)
    } else {
        let without_time =
            lines.map(|[key, feature, value, status, _]| [key, feature, value, status]);
        super::format_table(["key", "feature", "value", "status"], without_time)
    }
}

fn format_metadata(response: &LookupResponse) -> String {
    let stale = if response.stale { ", stale" } else { "" };
    let origins =
        response.staleness.iter().map(|staleness| (staleness.origin.as_str(), staleness.micros));
    let format_regions = |label: &str, regions: &[String]| match regions {
        [] => String::new(),
        regions => format!(", {label} {}", regions.join(", ")),
    };
    format!(
        "region {}{}, revision {}{stale}, staleness {}{}\ntoken {}",
        response.region,
        format_regions("fetched from", &response.fetched_from),
        response.revision,
        super::format_staleness_by_origin(origins, format_seconds),
        format_regions("staleness excludes", &response.excluded_regions),
        value_text::encode_bytes(&response.token)
    )
}

fn format_keys(columns: &[KeyColumn], row: usize) -> String {
    let texts = columns.iter().map(|column| {
        let value = key_column::column_texts(column).into_iter().nth(row).unwrap_or_default();
        format!("{}={value}", column.name)
    });
    texts.collect::<Vec<_>>().join(" ")
}

#[derive(Serialize)]
struct LookupJson<'a> {
    rows: u32,
    features: Vec<FeatureJson<'a>>,
    region: &'a str,
    fetched_from: &'a [String],
    revision: u64,
    stale: bool,
    staleness: StalenessJson<'a>,
    excluded_regions: &'a [String],
    token: String,
}

#[derive(Serialize)]
struct StalenessJson<'a> {
    worst: Option<String>,
    origins: BTreeMap<&'a str, Option<String>>,
}

#[derive(Serialize)]
struct FeatureJson<'a> {
    name: &'a str,
    r#type: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shared: bool,
    values: Vec<Json>,
    statuses: Vec<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    defaulted: Vec<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    event_times: Option<Vec<Option<String>>>,
}

/// The body of the response to `POST /v1/lookup`.
pub fn format_json(response: &LookupResponse) -> impl Serialize {
    let origins = response
        .staleness
        .iter()
        .map(|staleness| (staleness.origin.as_str(), staleness.micros.map(format_seconds)))
        .collect();
    let all_staleness: Option<Vec<u64>> =
        response.staleness.iter().map(|staleness| staleness.micros).collect();
    let worst =
        all_staleness.and_then(|all_micros| all_micros.into_iter().max()).map(format_seconds);
    LookupJson {
        rows: response.row_count,
        features: response.columns.iter().map(|column| feature_to_json(response, column)).collect(),
        region: &response.region,
        fetched_from: &response.fetched_from,
        revision: response.revision,
        stale: response.stale,
        staleness: StalenessJson { worst, origins },
        excluded_regions: &response.excluded_regions,
        token: value_text::encode_bytes(&response.token),
    }
}

fn feature_to_json<'a>(response: &LookupResponse, column: &'a Column) -> FeatureJson<'a> {
    let values: Vec<PrintedValue<'_>> = values_of_column(response, column).collect();
    let times = values.iter().map(|value| value.event_time.map(value_text::format_micros));
    FeatureJson {
        name: &column.feature,
        r#type: column::type_of(column)
            .map_or_else(|| "unspecified".to_owned(), |ty| ty.to_string()),
        shared: column.shared,
        values: values.iter().map(PrintedValue::to_json).collect(),
        statuses: values.iter().map(|value| value.status).collect(),
        defaulted: values.iter().filter(|value| value.defaulted).map(|value| value.row).collect(),
        event_times: (column.times != 0).then(|| times.collect()),
    }
}

fn format_seconds(micros: u64) -> String {
    proto::duration::format_seconds(Duration::from_micros(micros))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use client::table_text;
    use serde_json::json;
    use wire::v1::{OriginStaleness, Times, Type};

    fn lookup_response() -> LookupResponse {
        let orders = Column {
            feature: "customer_activity:orders_30d".to_owned(),
            shared: true,
            r#type: Type::Int64.into(),
            i64: vec![4],
            ..Default::default()
        };
        let views = Column {
            feature: "item_popularity:views_10m".to_owned(),
            r#type: Type::Int64.into(),
            statuses: 1,
            times: 1,
            i64: vec![120, 0, 7],
            ..Default::default()
        };
        LookupResponse {
            columns: vec![orders, views],
            statuses: vec![Bytes::from_static(&[1, 5, 3 + 16])],
            times: vec![Times { micros: vec![1_000_000, 0, 0] }],
            row_count: 3,
            region: "eu".to_owned(),
            revision: 42,
            staleness: vec![
                OriginStaleness { origin: "eu".to_owned(), micros: Some(8_000) },
                OriginStaleness { origin: "us".to_owned(), micros: None },
            ],
            token: Bytes::from_static(b"\xff\x00"),
            fetched_from: vec!["us".to_owned()],
            excluded_regions: vec!["ap".to_owned()],
            ..Default::default()
        }
    }

    #[test]
    fn json_equals_the_http_response_body() {
        let expected = json!({
            "rows": 3,
            "features": [
                { "name": "customer_activity:orders_30d", "type": "int64", "shared": true, "values": [4], "statuses": ["PRESENT"] },
                { "name": "item_popularity:views_10m", "type": "int64", "values": [120, null, 7],
                  "statuses": ["PRESENT", "UNAVAILABLE", "NOT_FOUND"], "defaulted": [2],
                  "event_times": ["1970-01-01T00:00:01Z", null, null] }
            ],
            "region": "eu", "fetched_from": ["us"], "revision": 42, "stale": false,
            "staleness": { "worst": null, "origins": { "eu": "0.008s", "us": null } },
            "excluded_regions": ["ap"],
            "token": "/wA=",
        });
        assert_eq!(json!(format_json(&lookup_response())), expected);
    }

    #[test]
    fn table_has_a_line_per_value_in_row_order() {
        let shared = [KeyColumn {
            name: "customer_id".to_owned(),
            ints: vec![17_850],
            ..Default::default()
        }];
        let rows = [KeyColumn {
            name: "stock_code".to_owned(),
            strings: ["85123A", "71053", "84406B"].map(str::to_owned).to_vec(),
            ..Default::default()
        }];
        let text = format_table(&lookup_response(), &shared, &rows, false, table_text::format);
        let words = |line: usize| {
            text.lines().nth(line).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(words(1), "customer_id=17850 customer_activity:orders_30d 4 PRESENT");
        assert_eq!(words(3), "stock_code=71053 item_popularity:views_10m - UNAVAILABLE");
        assert_eq!(words(4), "stock_code=84406B item_popularity:views_10m 7 NOT_FOUND, default");
        assert!(text.contains("region eu, fetched from us, revision"), "{text}");
        assert!(text.contains("staleness eu 0.008s, us unknown, staleness excludes ap"), "{text}");
    }
}
