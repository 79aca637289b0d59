//! The change events of Debezium: what happened to a row of a table, with the row before and after.

use crate::record::{
    SourceRecord,
    convert::{ConversionRules, convert},
    field_value::FieldValue,
    framing::find_header,
    mapping::MappedFeature,
};
use proto::{
    reason::{ErrorReason, RequestError},
    time::EventTime,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};

/// What Debezium sends instead of a long value that an update did not touch, because PostgreSQL does
/// not send it either.
const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// The placeholder in a column of bytes, in JSON.
const ENCODED_PLACEHOLDER: &str = "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==";
/// The placeholder in an array of UUIDs.
const UUID_PLACEHOLDER: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";
/// The placeholder in an `hstore` column, which is sent as JSON.
const HSTORE_PLACEHOLDER: &str =
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#;

/// A change event.
#[derive(Debug, Clone, Copy)]
pub enum ChangeEvent<'v, 'a> {
    /// The row has these values now. `before` are those that an update replaced; null if the table's
    /// replica identity does not have them.
    Write { row: &'v FieldValue<'a>, before: Option<&'v FieldValue<'a>> },
    /// The row was deleted. It has at least the columns of its primary key.
    Delete { row: &'v FieldValue<'a> },
    /// A message in the database's log, which concerns no row.
    Message,
}

/// Whether a value is a change event. Those of Flink have only `before`, `after` and `op`.
pub fn is_change_event(value: &FieldValue<'_>) -> bool {
    let operation = value.field("op").and_then(FieldValue::as_text);
    let has = |name| value.field(name).is_some();
    let is_row = |name| matches!(value.field(name), Some(FieldValue::Record(_)));
    let is_from_flink = || {
        let is_known = |name: &str| ["before", "after", "op"].contains(&name);
        (is_row("before") || is_row("after"))
            && matches!(value, FieldValue::Record(fields) if fields.iter().all(|(name, _)| is_known(name)))
    };
    operation.is_some() && (has("source") && has("ts_ms") || is_from_flink())
}

/// Whether a row is a change event that the connector flattened, and to which it added a field.
pub fn is_flat_event(row: &FieldValue<'_>) -> bool {
    let is_added = |name: &str| {
        name.strip_prefix("__").is_some_and(|name| {
            ["deleted", "op", "table", "db", "ts_ms"].contains(&name) || name.starts_with("source_")
        })
    };
    matches!(row, FieldValue::Record(fields) if fields.iter().any(|(name, _)| is_added(name)))
}

/// Whether a row is a flattened change event that does not say that it is an insertion.
pub fn may_be_flat_update(record: &SourceRecord<'_>, row: &FieldValue<'_>) -> bool {
    let in_field = row.field("__op").and_then(FieldValue::as_text).map(str::as_bytes);
    match in_field.or_else(|| find_header(record, "__op")) {
        Some(operation) => operation == b"u",
        None => is_flat_event(row),
    }
}

/// Whether a row is a deletion that the connector flattened, as an added field or header says.
pub fn is_flat_deletion(record: &SourceRecord<'_>, row: &FieldValue<'_>) -> bool {
    match row.field("__deleted") {
        Some(FieldValue::Bool(is_deleted)) => *is_deleted,
        Some(FieldValue::Text(text)) => text == "true",
        _ => {
            row.field("__op").and_then(FieldValue::as_text) == Some("d")
                || find_header(record, "__op") == Some(b"d")
        }
    }
}

/// Whether a value may stand for a column that the database left out of a deleted row, and that cannot be null.
pub fn is_zero(value: &FieldValue<'_>) -> bool {
    value.as_text() == Some("")
        || matches!(
            value,
            FieldValue::Integer(0)
                | FieldValue::Timestamp(0)
                | FieldValue::LocalTime(0)
                | FieldValue::Bool(false)
        )
}

/// Whether a value is what Debezium puts into a column without a default that the database left out.
pub fn is_blank(value: &FieldValue<'_>) -> bool {
    match value {
        FieldValue::Null => true,
        FieldValue::Text(text) if text.starts_with("1970-01-01T00:00:00") => true,
        FieldValue::Bytes(bytes) => bytes.is_empty(),
        FieldValue::List(items) => items.is_empty(),
        other => is_zero(other) || read_number(other) == Some(0.0),
    }
}

/// Whether the deleted rows of an event's database may lack columns. Flink's events name no source, and
/// have whole rows. The connectors of MySQL and MariaDB require whole rows, and SQL Server has no others.
pub fn may_lack_columns(event: &FieldValue<'_>) -> bool {
    event.field("source").is_some_and(|source| {
        let connector = source.field("connector").and_then(FieldValue::as_text);
        !matches!(connector, Some("mysql" | "mariadb" | "sqlserver"))
    })
}

/// When the database committed the change.
pub fn read_commit_time(event: &FieldValue<'_>) -> Option<EventTime> {
    match event.field("source")?.field("ts_ms")? {
        FieldValue::Integer(millis) => EventTime::from_micros(millis.checked_mul(1_000)?),
        _ => None,
    }
}

impl<'v, 'a> ChangeEvent<'v, 'a> {
    /// Reads a value that [`is_change_event`].
    pub fn read(value: &'v FieldValue<'a>) -> Result<Self, RequestError> {
        let operation = value.field("op").and_then(FieldValue::as_text);
        let row = |name| {
            let row = value.field(name).filter(|row| matches!(row, FieldValue::Record(_)));
            row.ok_or_else(|| {
                let message = format!("the change event has no row in {name}");
                RequestError::for_field(ErrorReason::InvalidRequest, name, message)
            })
        };
        match operation.unwrap_or_default() {
            "c" | "r" => Ok(Self::Write { row: row("after")?, before: None }),
            "u" => Ok(Self::Write {
                row: row("after")?,
                before: Some(value.field("before").unwrap_or(&FieldValue::Null)),
            }),
            "d" => Ok(Self::Delete { row: row("before")? }),
            "m" => Ok(Self::Message),
            "t" => Err(RequestError::for_field(
                ErrorReason::InvalidRequest,
                "op",
                "the table was truncated, which does not say which rows to delete; delete them, or wait until they expire",
            )),
            other => Err(RequestError::for_field(
                ErrorReason::InvalidRequest,
                "op",
                format!("the change event has the unknown operation {other:?}"),
            )),
        }
    }
}

/// Whether `row` has a placeholder instead of the long value of a feature, whose field is `value`.
pub fn is_left_out(feature: &MappedFeature, value: &FieldValue<'_>, row: &FieldValue<'_>) -> bool {
    match (value, &feature.path.names[..]) {
        // The placeholder of a map lacks the feature's entry.
        (FieldValue::Null, [column, _, ..]) => row.field(column).is_some_and(is_placeholder),
        _ => is_placeholder(value),
    }
}

/// Whether a field is a null that may stand for a long array. Arrays of floats and of several other types
/// have no placeholder, so an update that does not touch them has null instead.
pub fn is_null_array(feature: &MappedFeature, value: &FieldValue<'_>) -> bool {
    matches!(value, FieldValue::Null)
        && matches!(feature.ty, FeatureType::List(_) | FeatureType::Vector(..))
}

const NULL_ARRAY_PROBLEM: &str = "Debezium sends null both for an array that is null and for a long one \
     that did not change; set REPLICA IDENTITY FULL on the table and do not flatten its events, or set \
     from.nulls: absent to ignore all nulls";

pub fn is_null_array_refusal(error: &RequestError) -> bool {
    error.message.ends_with(NULL_ARRAY_PROBLEM)
}

/// The refusal of an update with a field that [`is_null_array`], if nothing says what it was before.
pub fn refuse_null_array(feature: &MappedFeature) -> RequestError {
    let message = format!(
        "feature {} keeps its value, and the record's other values are written: {NULL_ARRAY_PROBLEM}",
        feature.name
    );
    RequestError::for_field(ErrorReason::InvalidRequest, feature.path.text.as_str(), message)
}

fn is_placeholder(value: &FieldValue<'_>) -> bool {
    match value {
        FieldValue::Text(text) => {
            [PLACEHOLDER, ENCODED_PLACEHOLDER, HSTORE_PLACEHOLDER].contains(&text.as_ref())
        }
        FieldValue::Bytes(bytes) => **bytes == *PLACEHOLDER.as_bytes(),
        FieldValue::List(items) => match items.as_slice() {
            [item] => item.as_text() == Some(UUID_PLACEHOLDER) || is_placeholder(item),
            items => items.len() == PLACEHOLDER.len() && has_codes_of_placeholder(items),
        },
        FieldValue::Record(entries) => matches!(&entries[..], [(name, _)] if name == PLACEHOLDER),
        FieldValue::Null
        | FieldValue::Bool(_)
        | FieldValue::Integer(_)
        | FieldValue::Unsigned(_)
        | FieldValue::Float32(_)
        | FieldValue::Float64(_)
        | FieldValue::Decimal(_)
        | FieldValue::Timestamp(_)
        | FieldValue::LocalTime(_)
        | FieldValue::UnknownEnum(_)
        | FieldValue::Uuid(_) => false,
    }
}

/// An array of numbers contains the codes of the placeholder's letters. So does one of times, in their unit.
fn has_codes_of_placeholder(items: &[FieldValue<'_>]) -> bool {
    const UNITS_IN_MICROS: [f64; 3] = [1.0, 1_000.0, 86_400_000_000.0];
    UNITS_IN_MICROS.into_iter().any(|unit| {
        let mut codes = items.iter().zip(PLACEHOLDER.bytes());
        codes.all(|(item, code)| read_number(item) == Some(f64::from(code) * unit))
    })
}

/// Reads a number of any type, or the microseconds of a time.
fn read_number(value: &FieldValue<'_>) -> Option<f64> {
    let number = match value {
        FieldValue::Timestamp(micros) | FieldValue::LocalTime(micros) => {
            &FieldValue::Integer(*micros)
        }
        other => other,
    };
    match convert(number, FeatureType::Scalar(ScalarType::Float64), &ConversionRules::default()) {
        Ok(TypedValue::Float64(number)) => Some(number),
        _ => None,
    }
}
