//! Converts a number to the number types of features, whichever type of a file, record or JSON body
//! contained it.

use super::ConversionError;
use crate::value::widen_float_bits;
use half::f16;
use std::{borrow::Cow, cmp::Ordering, fmt, str::FromStr};

/// A number of any type.
#[derive(Debug, Clone, PartialEq)]
pub enum SourceNumber<'a> {
    Integer(i128),
    Float16(f16),
    Float32(f32),
    Float64(f64),
    /// The digits of a decimal number, all of which are exact.
    Decimal(Cow<'a, str>),
    /// What a tool wrote for a number of an unknown type. It is parsed directly as the declared
    /// type, and never as a wider type first.
    Unparsed(Cow<'a, str>),
}

impl SourceNumber<'_> {
    /// Converts a whole number. `name` is that of the integer type, for messages.
    ///
    /// Also accepts `5.0`: many tools have only floats, or use them for columns with nulls.
    #[inline]
    pub(super) fn to_integer<T: TryFrom<i128>>(
        &self,
        name: &'static str,
    ) -> Result<T, ConversionError> {
        let whole = match self {
            Self::Integer(value) => Some(*value),
            Self::Float16(value) => to_whole(value.to_f64(), f16::MANTISSA_DIGITS)?,
            Self::Float32(value) => to_whole(f64::from(*value), f32::MANTISSA_DIGITS)?,
            Self::Float64(value) => to_whole(*value, f64::MANTISSA_DIGITS)?,
            Self::Decimal(text) => strip_zero_fraction(text).parse().ok(),
            Self::Unparsed(text) => return parse_integer(text, name),
        };
        let Some(whole) = whole else {
            return Err(ConversionError::NotWhole(name));
        };
        T::try_from(whole).map_err(|_| ConversionError::IntegerOutOfRange(name))
    }

    /// Rounds to a float of 16 bits.
    #[inline]
    pub(super) fn to_float16(&self) -> Result<f16, ConversionError> {
        if let Self::Float16(value) = self {
            return Ok(*value);
        }
        let wide = self.to_float64("float16")?;
        let value = f16::from_f32(round_to_odd(wide));
        if value.is_infinite() && wide.is_finite() {
            return Err(ConversionError::FloatOutOfRange("float16"));
        }
        Ok(value)
    }

    /// Rounds to a float of 32 bits.
    #[inline]
    pub(super) fn to_float32(&self) -> Result<f32, ConversionError> {
        match self {
            Self::Integer(value) => Ok(*value as f32),
            Self::Float16(value) => Ok(value.to_f32()),
            Self::Float32(value) => Ok(*value),
            Self::Float64(wide) if wide.is_finite() && (*wide as f32).is_infinite() => {
                Err(ConversionError::FloatOutOfRange("float32"))
            }
            Self::Float64(wide) => Ok(*wide as f32),
            Self::Decimal(text) | Self::Unparsed(text) => parse_float(text, "float32"),
        }
    }

    /// Rounds to a float of 64 bits. `name` is that of the declared type, for messages.
    #[inline]
    pub(super) fn to_float64(&self, name: &'static str) -> Result<f64, ConversionError> {
        match self {
            Self::Integer(value) => Ok(*value as f64),
            Self::Float16(value) => Ok(value.to_f64()),
            Self::Float32(value) => Ok(f64::from_bits(widen_float_bits(value.to_bits()))),
            Self::Float64(value) => Ok(*value),
            Self::Decimal(text) | Self::Unparsed(text) => parse_float(text, name),
        }
    }
}

impl fmt::Display for SourceNumber<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(value) => write!(f, "{value}"),
            Self::Float16(value) => write!(f, "{value}"),
            // This form keeps the fraction of `1.0` and the exponent of `1e300`.
            Self::Float32(value) => write!(f, "{value:?}"),
            Self::Float64(value) => write!(f, "{value:?}"),
            Self::Decimal(text) | Self::Unparsed(text) => f.write_str(text),
        }
    }
}

/// `None` unless the float is a whole number. From 2 to the power of `mantissa_bits` on, neighbouring
/// whole numbers are the same float, so it may be another number than its writer had.
fn to_whole(value: f64, mantissa_bits: u32) -> Result<Option<i128>, ConversionError> {
    if value.is_finite() && value.abs() >= (1_u64 << mantissa_bits) as f64 {
        return Err(ConversionError::LostDigits(mantissa_bits));
    }
    Ok((value.fract() == 0.0).then_some(value as i128))
}

/// Parses a signed integer of at most 64 bits.
fn parse_integer<T: TryFrom<i128>>(text: &str, name: &'static str) -> Result<T, ConversionError> {
    let error = || ConversionError::NotInteger { name, max: i64::MAX >> (64 - 8 * size_of::<T>()) };
    let number: i64 = strip_zero_fraction(text).parse().map_err(|_| error())?;
    let value = T::try_from(number.into()).map_err(|_| error())?;
    if text.ends_with(".0") && number.unsigned_abs() >= 1 << f64::MANTISSA_DIGITS {
        return Err(ConversionError::LostDigits(f64::MANTISSA_DIGITS));
    }
    Ok(value)
}

/// Returns `34` for `34.0`. Tools write whole numbers like this if their column contains floats or
/// decimals.
fn strip_zero_fraction(text: &str) -> &str {
    match text.split_once('.') {
        Some((whole, fraction)) if fraction.bytes().all(|digit| digit == b'0') => whole,
        _ => text,
    }
}

fn parse_float<T>(text: &str, name: &'static str) -> Result<T, ConversionError>
where
    T: FromStr + Into<f64> + Copy,
{
    // A number that is too large is also parsed as infinite, but the name of an infinity has no digits.
    let is_too_large = |value: T| value.into().is_infinite() && text.contains(char::is_numeric);
    match text.parse() {
        Ok(value) if !is_too_large(value) => Ok(value),
        _ => Err(ConversionError::NotFloat(name)),
    }
}

/// Rounds to the neighbouring float32 whose last bit is set, unless the number is a float32. Rounding
/// to the nearest one, as `f16::from_f64` may, can end exactly between two float16 and then miss the
/// nearer of them.
fn round_to_odd(wide: f64) -> f32 {
    let nearest = wide as f32;
    match f64::from(nearest).abs().partial_cmp(&wide.abs()) {
        Some(Ordering::Greater) => f32::from_bits((nearest.to_bits() - 1) | 1),
        Some(Ordering::Less) => f32::from_bits(nearest.to_bits() | 1),
        Some(Ordering::Equal) | None => nearest,
    }
}
