//! Converts a number to the number types of features, whichever type of a file, record or JSON body
//! contained it.

use super::{InvalidValueError, value_text};
use crate::value::widen_float_bits;
use half::f16;
use std::{cmp::Ordering, fmt, str::FromStr};

/// A number of any type.
#[derive(Debug, Clone, PartialEq)]
pub enum SourceNumber {
    Integer(i128),
    Float {
        value: f64,
        /// The bits of the source type's mantissa. Above that power of two, neighbouring whole
        /// numbers are the same float, so it may be another number than its writer had.
        mantissa_bits: i32,
    },
    /// The digits of a decimal number.
    Decimal(String),
}

impl SourceNumber {
    /// A number that the source has as a float of 16 bits.
    pub fn from_float16(value: f16) -> Self {
        Self::Float { value: value.to_f64(), mantissa_bits: 11 }
    }

    /// A number that the source has as a float of 32 bits.
    pub fn from_float32(value: f32) -> Self {
        Self::Float { value: f64::from_bits(widen_float_bits(value.to_bits())), mantissa_bits: 24 }
    }

    /// A number that the source has as a float of 64 bits.
    pub const fn from_float64(value: f64) -> Self {
        Self::Float { value, mantissa_bits: 53 }
    }

    /// Converts a whole number. `name` is that of the integer type, for messages.
    pub fn to_integer<T: TryFrom<i128>>(&self, name: &str) -> Result<T, InvalidValueError> {
        let whole = match self {
            Self::Integer(value) => Some(*value),
            Self::Float { value, mantissa_bits } => {
                if value.is_finite() && value.abs() >= 2_f64.powi(*mantissa_bits) {
                    return Err(InvalidValueError(format!(
                        "{value} may have lost digits, because its type of float is exact only below 2^{mantissa_bits}; write it as an integer"
                    )));
                }
                (value.fract() == 0.0).then_some(*value as i128)
            }
            Self::Decimal(text) => value_text::strip_zero_fraction(text).parse().ok(),
        };
        let whole = whole
            .ok_or_else(|| InvalidValueError(format!("{self} is not {name}, a whole number")))?;
        T::try_from(whole).map_err(|_| InvalidValueError(format!("{whole} does not fit {name}")))
    }

    /// Rounds to a float of 32 bits.
    pub fn to_float32(&self) -> Result<f32, InvalidValueError> {
        let value = match self {
            Self::Integer(value) => *value as f32,
            Self::Float { value, .. } => *value as f32,
            Self::Decimal(text) => parse_decimal(text),
        };
        if value.is_infinite() && self.is_finite() {
            return Err(self.new_range_error("float32"));
        }
        Ok(value)
    }

    /// Rounds to a float of 16 bits.
    pub fn to_float16(&self) -> Result<f16, InvalidValueError> {
        let value = f16::from_f32(round_to_odd(self.to_float64()));
        if value.is_infinite() && self.is_finite() {
            return Err(self.new_range_error("float16"));
        }
        Ok(value)
    }

    /// Rounds to a float of 64 bits.
    pub fn to_float64(&self) -> f64 {
        match self {
            Self::Integer(value) => *value as f64,
            Self::Float { value, .. } => *value,
            Self::Decimal(text) => parse_decimal(text),
        }
    }

    fn is_finite(&self) -> bool {
        !matches!(self, Self::Float { value, .. } if !value.is_finite())
    }

    fn new_range_error(&self, name: &str) -> InvalidValueError {
        InvalidValueError(format!("{self} is outside the range of {name}"))
    }
}

const MAX_SHOWN_DIGITS: usize = 60;

impl fmt::Display for SourceNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(value) => write!(f, "{value}"),
            Self::Float { value, .. } => write!(f, "{value}"),
            // A record can have any number of digits.
            Self::Decimal(text) if text.len() > MAX_SHOWN_DIGITS => {
                write!(f, "{text:.MAX_SHOWN_DIGITS$}…")
            }
            Self::Decimal(text) => f.write_str(text),
        }
    }
}

fn parse_decimal<T: FromStr<Err: fmt::Debug>>(text: &str) -> T {
    text.parse().expect("a decimal consists of digits")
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
