//! A share as definition files write it: `1%`, `0.01%`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

const DECIMALS: usize = 4;
const ONE_PERCENT: u32 = 10_000;

/// A share from 0 % to 100 %, in millionths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Percentage(u32);

#[derive(Debug, thiserror::Error)]
#[error(
    "{0:?} is not a percentage; write 0% to 100% with at most four decimals, such as 1% or 0.05%"
)]
pub struct InvalidPercentageError(String);

impl Percentage {
    /// Whether the item with this number belongs to a sample of this share. Multiples of the golden
    /// ratio spread evenly, also if only every second or third number is asked for.
    pub const fn includes(self, number: u64) -> bool {
        let point = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        point * (100 * ONE_PERCENT as u64) < (self.0 as u64) << 32
    }

    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }
}

impl FromStr for Percentage {
    type Err = InvalidPercentageError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let number = text.strip_suffix('%')?.trim_end();
            let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
            let is_digits =
                |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
            let is_valid = is_digits(whole) && is_digits(fraction) && fraction.len() <= DECIMALS;
            let millionths = format!("{whole}{fraction:0<DECIMALS$}").parse().ok()?;
            (is_valid && millionths <= 100 * ONE_PERCENT).then_some(Self(millionths))
        };
        parse().ok_or_else(|| InvalidPercentageError(text.to_owned()))
    }
}

impl fmt::Display for Percentage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", f64::from(self.0) / f64::from(ONE_PERCENT))
    }
}

impl TryFrom<String> for Percentage {
    type Error = InvalidPercentageError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Percentage> for String {
    fn from(percentage: Percentage) -> Self {
        percentage.to_string()
    }
}

impl JsonSchema for Percentage {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Percentage".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({ "type": "string", "pattern": "^[0-9]+(\\.[0-9]{1,4})? ?%$" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_percentages_with_their_sign_are_read() {
        for text in ["0%", "0.0001%", "1%", "12.5%", "100%"] {
            assert_eq!(text.parse::<Percentage>().unwrap().to_string(), text);
        }
        for text in ["1", "0.01", "%", "-1%", "+1%", "1.%", "100.1%", "0.00001%", "99999999999%"] {
            assert!(text.parse::<Percentage>().is_err(), "{text}");
        }
    }

    #[test]
    fn sample_has_its_share_also_of_every_second_number() {
        for (text, expected) in [("0%", 0..=0), ("1%", 97..=103), ("100%", 10_000..=10_000)] {
            let share: Percentage = text.parse().unwrap();
            let count = (0..20_000).step_by(2).filter(|number| share.includes(*number)).count();
            assert!(expected.contains(&count), "{text}: {count}");
        }
    }
}
