//! The types that Kafka Connect and Debezium add to those of a format.

use crate::record::field_value::{FieldValue, decimal_digits};
use proto::{conversion::value_text, time::TimeUnit};
use std::borrow::Cow;

/// What a number or bytes mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SemanticType {
    /// A number of this unit since 1970.
    Time(TimeUnit),
    /// The same without a zone.
    LocalTime(TimeUnit),
    /// The number of days since 1970.
    Date,
    /// A decimal number in bytes.
    Decimal,
}

/// Finds the type by its name in schemas. Times as text need none.
pub fn find_semantic_type(name: &str) -> Option<SemanticType> {
    Some(match name {
        "org.apache.kafka.connect.data.Timestamp" => SemanticType::Time(TimeUnit::Milliseconds),
        // Debezium sends the times of columns with a zone as text.
        "io.debezium.time.Timestamp" => SemanticType::LocalTime(TimeUnit::Milliseconds),
        "io.debezium.time.MicroTimestamp" => SemanticType::LocalTime(TimeUnit::Microseconds),
        "io.debezium.time.NanoTimestamp" => SemanticType::LocalTime(TimeUnit::Nanoseconds),
        "org.apache.kafka.connect.data.Date" | "io.debezium.time.Date" => SemanticType::Date,
        "org.apache.kafka.connect.data.Decimal" => SemanticType::Decimal,
        _ => return None,
    })
}

/// A time as a value. One that cannot be represented remains a number.
pub fn timestamp_from(unit: TimeUnit, number: i64) -> FieldValue<'static> {
    unit.to_micros(number).map_or(FieldValue::Integer(number), FieldValue::Timestamp)
}

/// Like [`timestamp_from`], for a time without a zone.
pub fn local_time_from(unit: TimeUnit, number: i64) -> FieldValue<'static> {
    unit.to_micros(number).map_or(FieldValue::Integer(number), FieldValue::LocalTime)
}

/// The first moment of a day as a value.
pub fn date_from(days: i64) -> FieldValue<'static> {
    const DAY_SECONDS: i64 = 86_400;
    timestamp_from(TimeUnit::Seconds, days.saturating_mul(DAY_SECONDS))
}

/// Whether the value is JSON that Kafka Connect writes with `schemas.enable=true`: the schema beside
/// the contents.
pub fn has_schema(value: &FieldValue<'_>) -> bool {
    let FieldValue::Record(fields) = value else {
        return false;
    };
    fields.len() == 2 && value.field("schema").is_some() && value.field("payload").is_some()
}

/// Returns the contents of a value that [`has_schema`], with the types that the schema gives them.
pub fn apply_schema<'a>(mut value: FieldValue<'a>) -> FieldValue<'a> {
    let schema = value.take_field("schema").unwrap_or(FieldValue::Null);
    let payload = value.take_field("payload").unwrap_or(FieldValue::Null);
    apply_type(&schema, payload)
}

fn apply_type<'a>(schema: &FieldValue<'_>, value: FieldValue<'a>) -> FieldValue<'a> {
    let ty = schema.field("type").and_then(FieldValue::as_text);
    let name = schema.field("name").and_then(FieldValue::as_text);
    match (ty, value, name.and_then(find_semantic_type)) {
        (_, FieldValue::Integer(number), Some(SemanticType::Time(unit))) => {
            timestamp_from(unit, number)
        }
        (_, FieldValue::Integer(number), Some(SemanticType::LocalTime(unit))) => {
            local_time_from(unit, number)
        }
        (_, FieldValue::Integer(days), Some(SemanticType::Date)) => date_from(days),
        (Some("bytes"), FieldValue::Text(text), semantic) => {
            let Ok(bytes) = value_text::decode_bytes(&text) else {
                return FieldValue::Text(text);
            };
            let scale = schema.field("parameters").and_then(|all| all.field("scale"));
            let scale = scale.and_then(FieldValue::as_text).and_then(|scale| scale.parse().ok());
            let digits = match (semantic, scale) {
                (Some(SemanticType::Decimal), Some(scale)) => decimal_digits(&bytes, scale),
                _ => None,
            };
            digits.map_or(FieldValue::Bytes(Cow::Owned(bytes)), FieldValue::Decimal)
        }
        (Some("array"), FieldValue::List(items), _) => {
            let item_type = schema.field("items").unwrap_or(&FieldValue::Null);
            let items = items.into_iter().map(|item| apply_type(item_type, item));
            FieldValue::List(items.collect())
        }
        (Some("struct"), FieldValue::Record(fields), _) => {
            let Some(FieldValue::List(types)) = schema.field("fields") else {
                return FieldValue::Record(fields);
            };
            let fields = fields.into_iter().enumerate().map(|(index, (name, value))| {
                let has_name = |ty: &&FieldValue<'_>| {
                    ty.field("field").and_then(FieldValue::as_text) == Some(&*name)
                };
                // Connect writes fields in the order of the schema.
                let ty = types.get(index).filter(has_name).or_else(|| types.iter().find(has_name));
                let value = match ty {
                    Some(ty) => apply_type(ty, value),
                    None => value,
                };
                (name, value)
            });
            FieldValue::Record(fields.collect())
        }
        (_, value, _) => value,
    }
}
