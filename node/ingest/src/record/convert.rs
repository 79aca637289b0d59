//! Converts values of records to the types of join keys and features. An integer, a time or a text is
//! exact or refused. A number for a float feature is rounded to the feature's width.
//!
//! `docs/reference/record-formats.md` lists the conversions; a test compares that table with this module.

use crate::record::field_value::{FieldValue, decimal_digits};
use jiff::tz::TimeZone;
use proto::{
    conversion::{InvalidValueError, source_number::SourceNumber, value_text},
    time::TimeUnit,
    types::{ElementType, FeatureType, ScalarType},
    value::TypedValue,
};

/// What a value does not say itself.
#[derive(Debug, Clone, Default)]
pub struct ConversionRules {
    /// The unit of numbers that are times.
    pub unit: Option<TimeUnit>,
    /// The zone of times without one; `None` for UTC.
    pub zone: Option<TimeZone>,
    /// Whether a text can contain the bytes of a number, which look like other digits. Then a text is
    /// not read as a number.
    pub may_have_base64_decimals: bool,
}

/// Converts a value to `ty` or to null.
pub fn convert(
    value: &FieldValue<'_>,
    ty: FeatureType,
    rules: &ConversionRules,
) -> Result<TypedValue, InvalidValueError> {
    match ty {
        _ if matches!(value, FieldValue::Null) => Ok(TypedValue::Null),
        FeatureType::Scalar(scalar) => convert_scalar(value, scalar, rules),
        FeatureType::List(scalar) => {
            convert_items(value, ty, |item| convert_scalar(item, scalar, rules))
                .map(TypedValue::List)
        }
        FeatureType::Vector(element, dimension) => {
            if let FieldValue::List(items) = value
                && items.len() != dimension as usize
            {
                let problem = format!("a list of {} elements is not a {ty}", items.len());
                return Err(InvalidValueError(problem));
            }
            convert_vector(value, ty, element, rules)
        }
    }
}

fn convert_items<T>(
    value: &FieldValue<'_>,
    ty: FeatureType,
    convert: impl Fn(&FieldValue<'_>) -> Result<T, InvalidValueError>,
) -> Result<Vec<T>, InvalidValueError> {
    let FieldValue::List(items) = value else {
        return Err(InvalidValueError(format!("{value} is not a {ty}")));
    };
    let items = items.iter().enumerate().map(|(index, item)| {
        if *item == FieldValue::Null {
            return Err(InvalidValueError(format!(
                "element {index} of the list is null; lists and vectors cannot contain nulls"
            )));
        }
        convert(item)
    });
    items.collect()
}

fn convert_vector(
    value: &FieldValue<'_>,
    ty: FeatureType,
    element: ElementType,
    rules: &ConversionRules,
) -> Result<TypedValue, InvalidValueError> {
    let number = |item: &FieldValue<'_>| read_number(item, element.as_str(), rules);
    match element {
        ElementType::Float32 => convert_items(value, ty, |item| match item {
            FieldValue::Float32(value) => Ok(*value),
            item => number(item)?.to_float32(),
        })
        .map(TypedValue::Float32Vector),
        ElementType::Float16 => convert_items(value, ty, |item| number(item)?.to_float16())
            .map(TypedValue::Float16Vector),
        ElementType::Int8 => convert_items(value, ty, |item| number(item)?.to_integer("int8"))
            .map(TypedValue::Int8Vector),
    }
}

/// Converts a value that is not null.
fn convert_scalar(
    value: &FieldValue<'_>,
    scalar: ScalarType,
    rules: &ConversionRules,
) -> Result<TypedValue, InvalidValueError> {
    let name = scalar.as_str();
    let mismatch = || InvalidValueError(format!("{value} is not {name}"));
    match (scalar, value) {
        (_, FieldValue::UnknownEnum(number)) => Err(InvalidValueError(format!(
            "the schema has no name for the value {number} of this enum; give the source the schema that its producer uses"
        ))),
        (ScalarType::Bool, FieldValue::Bool(value)) => Ok(TypedValue::Bool(*value)),
        (ScalarType::Int32, value) => {
            read_number(value, name, rules)?.to_integer(name).map(TypedValue::Int32)
        }
        (ScalarType::Int64, FieldValue::Integer(value)) => Ok(TypedValue::Int64(*value)),
        (ScalarType::Int64, value) => {
            read_number(value, name, rules)?.to_integer(name).map(TypedValue::Int64)
        }
        (ScalarType::Float32, FieldValue::Float32(value)) => Ok(TypedValue::Float32(*value)),
        (ScalarType::Float32, FieldValue::Text(text)) if !rules.may_have_base64_decimals => {
            value_text::parse_scalar(scalar, text)
        }
        (ScalarType::Float32, value) => {
            read_number(value, name, rules)?.to_float32().map(TypedValue::Float32)
        }
        (ScalarType::Float64, FieldValue::Text(text)) if !rules.may_have_base64_decimals => {
            value_text::parse_scalar(scalar, text)
        }
        (ScalarType::Float64, value) => {
            Ok(TypedValue::Float64(read_number(value, name, rules)?.to_float64()))
        }
        (ScalarType::String, FieldValue::Text(text)) => Ok(TypedValue::String(text.to_string())),
        (ScalarType::String, FieldValue::Bytes(bytes)) => std::str::from_utf8(bytes)
            .map(|text| TypedValue::String(text.to_owned()))
            .map_err(|_| InvalidValueError("the bytes are not a text in UTF-8".to_owned())),
        (ScalarType::Bytes, FieldValue::Bytes(bytes)) => Ok(TypedValue::Bytes(bytes.to_vec())),
        (ScalarType::Bytes, FieldValue::Text(text)) => value_text::parse_scalar(scalar, text),
        (ScalarType::Timestamp, value) => read_time(value, rules).map(TypedValue::Timestamp),
        (ScalarType::Bool | ScalarType::String | ScalarType::Bytes, _) => Err(mismatch()),
    }
}

/// Reads a time in microseconds since 1970.
fn read_time(value: &FieldValue<'_>, rules: &ConversionRules) -> Result<i64, InvalidValueError> {
    if let Some(zone) = &rules.zone
        && let Some(micros) = value.as_local_time()
    {
        return value_text::convert_local_time(micros, zone);
    }
    match (value, rules.unit) {
        (FieldValue::Timestamp(micros) | FieldValue::LocalTime(micros), _) => Ok(*micros),
        (FieldValue::Text(text), unit) if unit.is_none() || !is_decimal(text) => {
            value_text::parse_time(text)
        }
        // Clocks of scripting languages return seconds with a fraction.
        (FieldValue::Float64(number), Some(unit)) if number.fract() != 0.0 => {
            let micros = number * unit.to_micros(1).unwrap_or_default() as f64;
            let is_exact = micros != 0.0 && micros.abs() < 2_f64.powi(53);
            is_exact.then_some(micros.round() as i64).ok_or_else(|| {
                let problem = format!("{number} {} after 1970 is out of range", unit.symbol());
                InvalidValueError(problem)
            })
        }
        (value, Some(unit)) => {
            let number = if let FieldValue::Integer(number) = value {
                *number
            } else {
                let name = format!("a time in {}", unit.as_str());
                read_number(value, &name, rules)?.to_integer(&name)?
            };
            unit.to_micros(number).ok_or_else(|| {
                InvalidValueError(format!("{number} {} after 1970 is out of range", unit.symbol()))
            })
        }
        (FieldValue::Integer(number), None) => {
            let hint = match TimeUnit::guess(*number) {
                Some((unit, _)) => format!("; it looks like {}", unit.as_str()),
                None => String::new(),
            };
            Err(InvalidValueError(format!(
                "{number} is a time without a unit; name the unit{hint}"
            )))
        }
        (value, None) => Err(InvalidValueError(format!("{value} is not a time"))),
    }
}

/// Reads a number. `name` is that of the expected type, for messages.
fn read_number(
    value: &FieldValue<'_>,
    name: &str,
    rules: &ConversionRules,
) -> Result<SourceNumber, InvalidValueError> {
    let mismatch = || InvalidValueError(format!("{value} is not {name}"));
    match value {
        FieldValue::Integer(value) => Ok(SourceNumber::Integer((*value).into())),
        FieldValue::Unsigned(value) => Ok(SourceNumber::Integer((*value).into())),
        FieldValue::Float32(value) => Ok(SourceNumber::from_float32(*value)),
        FieldValue::Float64(value) => Ok(SourceNumber::from_float64(*value)),
        FieldValue::Decimal(digits) => Ok(SourceNumber::Decimal(digits.clone())),
        FieldValue::Text(_) if rules.may_have_base64_decimals => Err(InvalidValueError(format!(
            "{value} can be the bytes of a decimal number whose scale is not in the record; set decimal.handling.mode=double or schemas.enable=true in the connector"
        ))),
        FieldValue::Text(text) if is_decimal(text) => Ok(SourceNumber::Decimal(text.to_string())),
        // A decimal number whose scale differs from row to row.
        FieldValue::Record(fields) if fields.len() <= 3 => {
            read_scaled_decimal(value).ok_or_else(mismatch)
        }
        FieldValue::Null
        | FieldValue::Bool(_)
        | FieldValue::Timestamp(_)
        | FieldValue::LocalTime(_)
        | FieldValue::UnknownEnum(_)
        | FieldValue::Text(_)
        | FieldValue::Bytes(_)
        | FieldValue::List(_)
        | FieldValue::Record(_) => Err(mismatch()),
    }
}

fn is_decimal(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    is_number(whole) && is_number(fraction)
}

/// Reads the records for decimal numbers of Debezium (`VariableScaleDecimal`) and of Confluent's
/// Protobuf (`confluent.type.Decimal`).
fn read_scaled_decimal(value: &FieldValue<'_>) -> Option<SourceNumber> {
    let &FieldValue::Integer(scale) = value.field("scale")? else {
        return None;
    };
    let digits = match value.field("value")? {
        FieldValue::Bytes(bytes) => decimal_digits(bytes, scale),
        FieldValue::Text(text) => decimal_digits(&value_text::decode_bytes(text).ok()?, scale),
        _ => None,
    };
    digits.map(SourceNumber::Decimal)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCS: &str = include_str!("../../../../docs/reference/record-formats.md");

    fn sample(row: &str) -> FieldValue<'static> {
        match row {
            "boolean" => FieldValue::Bool(true),
            "integer" => FieldValue::Integer(1_795_168_800),
            "float" => FieldValue::Float64(1_795_168_800.0),
            "decimal" => FieldValue::Decimal("1795168800.00".to_owned()),
            "text of digits" => FieldValue::Text("1234".into()),
            "text of a time" => FieldValue::Text("2026-11-20T10:00:00Z".into()),
            "other text, enum, UUID" => FieldValue::Text("text".into()),
            "bytes" => FieldValue::Bytes(b"text".into()),
            "timestamp, date" => FieldValue::Timestamp(0),
            "record, map" => FieldValue::Record(Vec::new()),
            other => panic!("the table has a row {other:?} that this test does not know"),
        }
    }

    #[test]
    fn table_of_conversions_in_the_docs_is_right() {
        let (_, table) = DOCS.split_once("| in the record |").unwrap();
        let mut rows = table.lines();
        let cells = |row: &'static str| row.trim_matches('|').split('|').map(str::trim);
        let header: Vec<&str> = cells(rows.next().unwrap()).collect();
        let rows = rows.skip(1).take_while(|line| line.starts_with('|'));
        let mut checked = 0;
        for row in rows {
            let mut cells = cells(row);
            let value = sample(cells.next().unwrap());
            for (types, cell) in header.iter().zip(cells) {
                let unit = (cell == "with a unit").then_some(TimeUnit::Seconds);
                let rules = ConversionRules { unit, ..Default::default() };
                for ty in types.split(',') {
                    let ty: FeatureType = ty.trim().trim_matches('`').parse().unwrap();
                    let converted = convert(&value, ty, &rules);
                    let is_accepted = converted.is_ok();
                    assert_eq!(is_accepted, cell != "refused", "{value} as {ty}: {converted:?}");
                    checked += 1;
                }
            }
        }
        assert_eq!(checked, 10 * 8);
    }

    fn assert_time(value: FieldValue<'_>, unit: Option<TimeUnit>, expected: Result<i64, &str>) {
        let rules = ConversionRules { unit, ..Default::default() };
        let time = convert(&value, FeatureType::Scalar(ScalarType::Timestamp), &rules);
        match (time, expected) {
            (Ok(time), expected) => assert_eq!(Ok(time), expected.map(TypedValue::Timestamp)),
            (Err(error), Err(part)) => assert!(error.0.contains(part), "{error}"),
            (error, expected) => panic!("{error:?} instead of {expected:?}"),
        }
    }

    #[test]
    fn times_have_a_unit_a_type_or_a_text() {
        let micros = 1_795_168_800_123_000;
        let (seconds, millis) = (Some(TimeUnit::Seconds), Some(TimeUnit::Milliseconds));
        assert_time(FieldValue::Integer(1_795_168_800_123), millis, Ok(micros));
        assert_time(FieldValue::Float64(1_795_168_800.123), seconds, Ok(micros));
        assert_time(FieldValue::Text("1795168800123".into()), millis, Ok(micros));
        let text = FieldValue::Text("2026-11-20T10:00:00.123Z".into());
        assert_time(text.clone(), millis, Ok(micros));
        assert_time(text, None, Ok(micros));
        let error = Err(
            "1795168800123 is a time without a unit; name the unit; it looks like milliseconds",
        );
        assert_time(FieldValue::Integer(1_795_168_800_123), None, error);
        assert_time(FieldValue::Float64(f64::NAN), seconds, Err("out of range"));
    }

    #[test]
    fn text_is_no_number_where_it_can_be_encoded_bytes() {
        let rules = ConversionRules { may_have_base64_decimals: true, ..Default::default() };
        for ty in ["int32", "int64", "float32", "float64"] {
            let error = convert(&FieldValue::Text("1234".into()), ty.parse().unwrap(), &rules);
            let error = error.unwrap_err().0;
            assert!(error.contains("decimal.handling.mode"), "{error}");
        }
    }
}
