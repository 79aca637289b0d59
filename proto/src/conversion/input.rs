//! The conversion from a value of any format to a value of a declared type.

use super::{ConversionError, InvalidValueError, shorten, source_number::SourceNumber, value_text};
use crate::{
    time::TimeUnit,
    types::{ElementType, FeatureType, ScalarType},
    value::TypedValue,
};
use jiff::tz::TimeZone;
use std::{borrow::Cow, fmt::Display};

/// A value as its format has it.
#[derive(Debug, Clone, PartialEq)]
pub enum Input<'a> {
    Null,
    Bool(bool),
    Number(SourceNumber<'a>),
    /// A string of a format with types. The [`Rules`] say whether it can be a number.
    Text(Cow<'a, str>),
    /// A field of a format without types, such as CSV. It can be any scalar.
    Untyped(&'a str),
    Bytes(&'a [u8]),
    /// A number of units since 1970 UTC.
    Time(i64, TimeUnit),
    /// A date and time without a zone, in microseconds since 1970 on the same clocks.
    LocalTime(i64),
    /// No scalar: a list, a record, or something that no type can hold.
    Other,
}

/// A reference to a value in one format. Messages display it unless it is a number or a text.
pub trait InputSource: Copy + Display {
    fn to_input(&self) -> Input<'_>;

    /// The elements, if it is a list.
    fn items(self) -> Option<impl ExactSizeIterator<Item = Self>>;

    /// How to correct the error in this format.
    fn advise(self, _error: &ConversionError) -> Option<String> {
        None
    }
}

/// The decisions in which formats differ.
#[derive(Debug, Clone, Copy)]
pub struct Rules<'a> {
    pub numbers_in_text: NumbersInText,
    /// Whether `1.0` is refused for an integer type, and an integer above 2^53 for a float type.
    pub has_strict_numbers: bool,
    /// The unit of numbers that are times. Without one, they are refused.
    pub unit: Option<TimeUnit>,
    pub time_texts: TimeTexts,
    pub local_times: LocalTimes<'a>,
}

/// Which values of [`Input::Text`] are numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NumbersInText {
    Refused,
    /// Those that JSON numbers cannot carry: integers of any size, NaN and the infinities.
    Json,
    /// Any number that could be in a CSV file. Databases quote those that they want to keep exact.
    All,
    /// Decimal numbers such as `-1.50`. A float that is not in a vector can have any form.
    Decimals,
}

/// Which texts are times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeTexts {
    Rfc3339,
    /// Also what databases export: a blank before the zone, and a date, which is its first moment in UTC.
    Exported,
}

/// What a time of day without a zone means. Atoll never assumes a zone, because values that seem to
/// be known hours too early leak the future into training sets.
#[derive(Debug, Clone, Copy)]
pub enum LocalTimes<'a> {
    /// Contains the setting with which the user can declare a zone, if there is one, for the message.
    Refused(Option<&'static str>),
    Zone(&'a TimeZone),
}

impl<'a> LocalTimes<'a> {
    /// Uses the zone that the user has declared with `setting`, or else refuses with that advice.
    pub fn new(zone: Option<&'a TimeZone>, setting: &'static str) -> Self {
        zone.map_or(Self::Refused(Some(setting)), Self::Zone)
    }
}

impl Rules<'_> {
    /// The rules of HTTP bodies and of the command line, without a declared zone.
    pub const REQUEST: Self = Self {
        numbers_in_text: NumbersInText::Json,
        has_strict_numbers: false,
        unit: None,
        time_texts: TimeTexts::Rfc3339,
        local_times: LocalTimes::Refused(None),
    };

    /// The rules of files to load, without a declared zone.
    pub const FILE: Self = Self {
        numbers_in_text: NumbersInText::All,
        time_texts: TimeTexts::Exported,
        ..Self::REQUEST
    };
}

/// Converts a value to the type `ty` or to null.
pub fn convert(
    source: impl InputSource,
    ty: FeatureType,
    rules: &Rules<'_>,
) -> Result<TypedValue, InvalidValueError> {
    match (ty, source.to_input()) {
        (_, Input::Null) => Ok(TypedValue::Null),
        (FeatureType::Scalar(scalar), input) => {
            to_scalar(input, scalar, rules).map_err(|error| explain(source, &error))
        }
        (FeatureType::List(scalar), _) => {
            convert_items(source, ty, |item| to_scalar(item, scalar, rules)).map(TypedValue::List)
        }
        (FeatureType::Vector(ElementType::Float32, _), _) => {
            convert_items(source, ty, |item| to_float(item, "float32", rules)?.to_float32())
                .map(TypedValue::Float32Vector)
        }
        (FeatureType::Vector(ElementType::Float16, _), _) => {
            convert_items(source, ty, |item| to_float(item, "float16", rules)?.to_float16())
                .map(TypedValue::Float16Vector)
        }
        (FeatureType::Vector(ElementType::Int8, _), _) => {
            convert_items(source, ty, |item| to_integer(item, "int8", rules))
                .map(TypedValue::Int8Vector)
        }
    }
}

/// Converts a time to microseconds since 1970. Null is refused.
pub fn convert_time(source: impl InputSource, rules: &Rules<'_>) -> Result<i64, InvalidValueError> {
    to_micros(source.to_input(), rules).map_err(|error| explain(source, &error))
}

fn convert_items<T>(
    list: impl InputSource,
    ty: FeatureType,
    convert: impl Fn(Input<'_>) -> Result<T, ConversionError>,
) -> Result<Vec<T>, InvalidValueError> {
    let items = list.items().ok_or_else(|| explain(list, &ConversionError::NotList(ty)))?;
    let length = items.len();
    if matches!(ty, FeatureType::Vector(_, dimension) if length != dimension as usize) {
        return Err(explain(list, &ConversionError::WrongLength { length, ty }));
    }
    // Collecting results would lose the length, and grow a long vector many times.
    let mut values = Vec::with_capacity(length);
    for (index, item) in items.enumerate() {
        values.push(match item.to_input() {
            Input::Null => return Err(explain(list, &ConversionError::NullElement { index, ty })),
            input => convert(input).map_err(|error| explain(item, &error))?,
        });
    }
    Ok(values)
}

#[cold]
fn explain(source: impl InputSource, error: &ConversionError) -> InvalidValueError {
    let advice = source.advise(error).map_or_default(|advice| format!("; {advice}"));
    let problem = format!("{error}{advice}");
    let value = match source.to_input() {
        Input::Text(text) => return InvalidValueError::new(&text, problem),
        Input::Untyped(text) => return InvalidValueError::new(text, problem),
        Input::Number(number) => number.to_string(),
        _ => source.to_string(),
    };
    let (value, ellipsis) = shorten(&value);
    InvalidValueError(format!("{value}{ellipsis} {problem}"))
}

#[inline]
fn to_scalar(
    input: Input<'_>,
    scalar: ScalarType,
    rules: &Rules<'_>,
) -> Result<TypedValue, ConversionError> {
    let name = scalar.as_str();
    let to_float = |input| match input {
        Input::Text(text) if rules.numbers_in_text == NumbersInText::Decimals => {
            Ok(SourceNumber::Unparsed(text))
        }
        input => to_float(input, name, rules),
    };
    Ok(match (scalar, input) {
        (ScalarType::Bool, Input::Bool(value)) => TypedValue::Bool(value),
        (ScalarType::Bool, Input::Untyped(text)) => TypedValue::Bool(value_text::to_bool(text)?),
        (ScalarType::Int32, input) => TypedValue::Int32(to_integer(input, name, rules)?),
        (ScalarType::Int64, input) => TypedValue::Int64(to_integer(input, name, rules)?),
        (ScalarType::Float32, input) => TypedValue::Float32(to_float(input)?.to_float32()?),
        (ScalarType::Float64, input) => TypedValue::Float64(to_float(input)?.to_float64(name)?),
        (ScalarType::String, Input::Text(text)) => TypedValue::String(text.into_owned()),
        (ScalarType::String, Input::Untyped(text)) => TypedValue::String(text.to_owned()),
        (ScalarType::String, Input::Bytes(bytes)) => TypedValue::String(
            str::from_utf8(bytes).map_err(|_| ConversionError::NotUtf8)?.to_owned(),
        ),
        (ScalarType::Bytes, Input::Text(text)) => TypedValue::Bytes(value_text::to_bytes(&text)?),
        (ScalarType::Bytes, Input::Untyped(text)) => TypedValue::Bytes(value_text::to_bytes(text)?),
        (ScalarType::Bytes, Input::Bytes(bytes)) => TypedValue::Bytes(bytes.to_vec()),
        (ScalarType::Timestamp, input) => TypedValue::Timestamp(to_micros(input, rules)?),
        (ScalarType::Bool | ScalarType::String | ScalarType::Bytes, _) => {
            return Err(ConversionError::WrongType(name));
        }
    })
}

/// `name` is that of the integer type, for messages.
#[inline]
fn to_integer<T: TryFrom<i128>>(
    input: Input<'_>,
    name: &'static str,
    rules: &Rules<'_>,
) -> Result<T, ConversionError> {
    match input {
        Input::Number(SourceNumber::Float64(_)) if rules.has_strict_numbers => {
            Err(ConversionError::FloatAsInteger(name))
        }
        Input::Text(text) if rules.numbers_in_text == NumbersInText::Json => {
            SourceNumber::Unparsed(text).to_integer(name)
        }
        input => to_number(input, name, rules)?.to_integer(name),
    }
}

/// Returns the number to round to the float type `name`.
#[inline]
fn to_float<'a>(
    input: Input<'a>,
    name: &'static str,
    rules: &Rules<'_>,
) -> Result<SourceNumber<'a>, ConversionError> {
    match input {
        Input::Number(SourceNumber::Integer(number))
            if rules.has_strict_numbers && number.unsigned_abs() > 1 << f64::MANTISSA_DIGITS =>
        {
            Err(ConversionError::IntegerAsFloat(name))
        }
        Input::Text(text)
            if rules.numbers_in_text == NumbersInText::Json
                && matches!(&*text, "NaN" | "Infinity" | "-Infinity") =>
        {
            Ok(SourceNumber::Unparsed(text))
        }
        input => to_number(input, name, rules),
    }
}

#[inline]
fn to_number<'a>(
    input: Input<'a>,
    name: &'static str,
    rules: &Rules<'_>,
) -> Result<SourceNumber<'a>, ConversionError> {
    match (input, rules.numbers_in_text) {
        (Input::Number(number), _) => Ok(number),
        (Input::Untyped(text), _) => Ok(SourceNumber::Unparsed(text.into())),
        (Input::Text(text), NumbersInText::All) => Ok(SourceNumber::Unparsed(text)),
        (Input::Text(text), NumbersInText::Decimals) if is_decimal(&text) => {
            Ok(SourceNumber::Decimal(text))
        }
        (Input::Text(_), NumbersInText::Refused) => Err(ConversionError::TextAsNumber),
        _ => Err(ConversionError::WrongType(name)),
    }
}

fn is_decimal(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    is_number(whole) && is_number(fraction)
}

fn to_micros(input: Input<'_>, rules: &Rules<'_>) -> Result<i64, ConversionError> {
    let name = ScalarType::Timestamp.as_str();
    let is_count = |text| {
        rules.unit.is_some() && rules.numbers_in_text != NumbersInText::Json && is_decimal(text)
    };
    let (count, unit) = match (&input, rules.unit) {
        (Input::Time(count, unit), _) => (*count, *unit),
        (Input::LocalTime(micros), _) => return value_text::to_utc(*micros, rules.local_times),
        (Input::Untyped(text), _) => return value_text::to_micros(text, rules),
        (Input::Text(text), _) if !is_count(text) => {
            return value_text::to_micros(text, rules);
        }
        // Clocks of scripting languages return seconds with a fraction.
        (Input::Number(SourceNumber::Float64(count)), Some(unit))
            if count.fract() != 0.0 && !rules.has_strict_numbers =>
        {
            let micros = count * unit.to_micros(1).unwrap_or_default() as f64;
            let is_exact = micros != 0.0 && micros.abs() < 2_f64.powi(53);
            let micros = is_exact.then_some(micros.round() as i64);
            return micros.ok_or(ConversionError::TimeOutOfRange(unit));
        }
        (_, Some(unit)) => (to_integer(input, name, rules)?, unit),
        (Input::Number(number), None) => {
            let count = number.to_integer(name);
            return Err(
                count.map_or(ConversionError::WrongType(name), ConversionError::MissingUnit)
            );
        }
        (_, None) => return Err(ConversionError::WrongType(name)),
    };
    unit.to_micros(count).ok_or(ConversionError::TimeOutOfRange(unit))
}
