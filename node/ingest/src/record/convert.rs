//! Passes the values of records to the shared conversion, with the rules of their source.
//!
//! `docs/reference/data-formats.md` lists the conversions; a test compares that table with this module.

use crate::record::field_value::{FieldValue, decimal_digits};
use jiff::tz::TimeZone;
use proto::{
    conversion::{
        ConversionError, InvalidValueError,
        input::{self, Input, InputSource, LocalTimes, NumbersInText, Rules, TimeTexts},
        source_number::SourceNumber,
        value_text,
    },
    time::TimeUnit,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};

/// What a value does not say itself.
#[derive(Debug, Clone, Default)]
pub struct ConversionRules {
    /// The unit of numbers that are times.
    pub unit: Option<TimeUnit>,
    /// The zone of times without one, or `None` to refuse them.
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
    let rules = Rules {
        numbers_in_text: if rules.may_have_base64_decimals {
            NumbersInText::Refused
        } else {
            NumbersInText::Decimals
        },
        has_strict_numbers: false,
        unit: rules.unit,
        time_texts: TimeTexts::Exported,
        local_times: LocalTimes::new(rules.zone.as_ref(), "the source's time_zone"),
    };
    let takes_bytes =
        matches!(ty, FeatureType::Scalar(ScalarType::Bytes) | FeatureType::List(ScalarType::Bytes));
    if takes_bytes {
        return input::convert(&with_uuids_as_bytes(value), ty, &rules);
    }
    input::convert(value, ty, &rules)
}

fn with_uuids_as_bytes<'v>(value: &'v FieldValue<'_>) -> FieldValue<'v> {
    match value {
        FieldValue::Uuid(uuid) => FieldValue::Bytes(uuid.as_bytes().as_slice().into()),
        FieldValue::List(items) => {
            FieldValue::List(items.iter().map(with_uuids_as_bytes).collect())
        }
        other => other.clone(),
    }
}

impl InputSource for &FieldValue<'_> {
    #[inline]
    fn to_input(&self) -> Input<'_> {
        match self {
            FieldValue::Null => Input::Null,
            FieldValue::Bool(value) => Input::Bool(*value),
            FieldValue::Integer(value) => Input::Number(SourceNumber::Integer((*value).into())),
            FieldValue::Unsigned(value) => Input::Number(SourceNumber::Integer((*value).into())),
            FieldValue::Float32(value) => Input::Number(SourceNumber::Float32(*value)),
            FieldValue::Float64(value) => Input::Number(SourceNumber::Float64(*value)),
            FieldValue::Decimal(digits) => Input::Number(SourceNumber::Decimal(digits.into())),
            FieldValue::Timestamp(micros) => Input::Time(*micros, TimeUnit::Microseconds),
            FieldValue::LocalTime(micros) => Input::LocalTime(*micros),
            FieldValue::Text(text) => Input::Text(text.as_ref().into()),
            FieldValue::Uuid(uuid) => Input::Text(uuid.to_string().into()),
            FieldValue::Bytes(bytes) => Input::Bytes(bytes),
            // A decimal number whose scale differs from row to row.
            FieldValue::Record(fields) if fields.len() <= 3 => {
                read_scaled_decimal(self).map_or(Input::Other, Input::Number)
            }
            FieldValue::UnknownEnum(_) | FieldValue::List(_) | FieldValue::Record(_) => {
                Input::Other
            }
        }
    }

    fn items(self) -> Option<impl ExactSizeIterator<Item = Self>> {
        match self {
            FieldValue::List(items) => Some(items.iter()),
            _ => None,
        }
    }

    fn advise(self, error: &ConversionError) -> Option<String> {
        Some(match (self, error) {
            (FieldValue::UnknownEnum(number), _) => format!(
                "the schema has no name for the value {number} of this enum; give the source the schema that its producer uses"
            ),
            (_, ConversionError::TextAsNumber) => "it can be the bytes of a decimal number whose scale is not in the record; set decimal.handling.mode=double or schemas.enable=true in the connector".to_owned(),
            (_, ConversionError::MissingUnit(count)) => match TimeUnit::guess(*count) {
                Some((unit, _)) => format!("name the unit; it looks like {}", unit.as_str()),
                None => "name the unit".to_owned(),
            },
            _ => return None,
        })
    }
}

/// Reads the records for decimal numbers of Debezium (`VariableScaleDecimal`) and of Confluent's
/// Protobuf (`confluent.type.Decimal`).
fn read_scaled_decimal(value: &FieldValue<'_>) -> Option<SourceNumber<'static>> {
    let &FieldValue::Integer(scale) = value.field("scale")? else {
        return None;
    };
    let digits = match value.field("value")? {
        FieldValue::Bytes(bytes) => decimal_digits(bytes, scale),
        FieldValue::Text(text) => decimal_digits(&value_text::decode_bytes(text).ok()?, scale),
        _ => None,
    };
    Some(SourceNumber::Decimal(digits?.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCS: &str = include_str!("../../../../docs/reference/data-formats.md");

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
        let (_, table) = DOCS.split_once("| In the record |").unwrap();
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
