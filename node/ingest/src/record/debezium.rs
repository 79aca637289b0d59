//! The change events of Debezium: what happened to a row of a table, with the row before and after.

use crate::record::{
    SourceRecord, field_value::FieldValue, framing::find_header, mapping::MappedFeature,
};
use proto::{
    reason::{ErrorReason, RequestError},
    time::EventTime,
    types::FeatureType,
};

/// What Debezium sends instead of a long value that an update did not touch, because PostgreSQL does
/// not send it either.
const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// The placeholder in a column of bytes, in JSON.
const ENCODED_PLACEHOLDER: &str = "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==";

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
pub fn may_be_flat_update(row: &FieldValue<'_>) -> bool {
    is_flat_event(row) && row.field("__op").is_none_or(|operation| operation.as_text() == Some("u"))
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

/// Whether an event leaves out the long value of a feature. `before` is the row that an update
/// replaced.
///
/// Arrays of floats have no placeholder: they are null. Such a null counts only if the value was
/// another one before, which the event says if the table's replica identity is full.
pub fn is_left_out(
    feature: &MappedFeature,
    value: &FieldValue<'_>,
    before: Option<&FieldValue<'_>>,
) -> bool {
    let Some(before) = before.filter(|_| *value == FieldValue::Null) else {
        return is_placeholder(value);
    };
    let is_list = matches!(feature.ty, FeatureType::List(_) | FeatureType::Vector(..));
    let before = feature.paths().find_map(|path| path.find_in(before));
    is_list && before.is_none_or(|before| *before == FieldValue::Null)
}

fn is_placeholder(value: &FieldValue<'_>) -> bool {
    match value {
        FieldValue::Text(text) => *text == PLACEHOLDER || *text == ENCODED_PLACEHOLDER,
        FieldValue::Bytes(bytes) => **bytes == *PLACEHOLDER.as_bytes(),
        // An array of texts contains the placeholder, and one of integers the codes of its letters.
        FieldValue::List(items) => match items.as_slice() {
            [FieldValue::Text(text)] => *text == PLACEHOLDER,
            items => {
                let mut codes = items.iter().zip(PLACEHOLDER.bytes());
                items.len() == PLACEHOLDER.len()
                    && codes.all(|(item, code)| *item == FieldValue::Integer(code.into()))
            }
        },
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
        | FieldValue::Record(_) => false,
    }
}
