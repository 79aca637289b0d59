//! Formats numbers, times and texts for people. Templates call these methods on their values.

use askama::filters::{Html, HtmlSafe, escape};
use byte_unit::{Byte, UnitType};
use jiff::Timestamp;
use proto::plural;
use serde_json::value::RawValue;
use std::fmt;

/// A list or a vector shows this many of its items, so that an embedding fits into one line.
const LISTED_ITEMS: usize = 6;

/// Markup that needs no further escaping.
pub struct Markup(String);

impl HtmlSafe for Markup {}

impl fmt::Display for Markup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The gateway's time, in microseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub struct Now(pub i64);

pub trait Number {
    fn to_f64(&self) -> f64;

    /// With separators, and with fractions only if it is small: 12,345 and 0.25.
    fn grouped(&self) -> String {
        let number = self.to_f64();
        let size = number.abs();
        if size >= 1e15 || size < 0.001 && size > 0.0 {
            return format!("{number:.2e}");
        }
        if size < 999.5 {
            return round(number);
        }
        let digits = format!("{size:.0}");
        let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
        format!(
            "{}{}",
            if number < 0.0 { "-" } else { "" },
            groups.into_iter().collect::<Vec<_>>().join(",")
        )
    }

    /// Such as "1 row" and "1,200 rows".
    fn counted(&self, noun: &str) -> String {
        plural::counted(self.grouped(), noun)
    }

    /// The noun of [`Self::counted`] without the number.
    fn noun(&self, singular: &str) -> String {
        plural::noun_for(self.grouped(), singular)
    }

    fn in_bytes(&self) -> String {
        let size = Byte::from_u64(self.to_f64() as u64).get_appropriate_unit(UnitType::Binary);
        format!("{}\u{a0}{}", size.get_value().grouped(), size.get_unit())
    }

    /// A number of seconds, in the unit that needs few digits.
    fn as_duration(&self) -> String {
        let seconds = self.to_f64();
        let (number, unit) = match seconds {
            ..0.000_999_5 if seconds > 0.0 => ((seconds * 1e6).round(), "µs"),
            ..0.009_95 if seconds > 0.0 => ((seconds * 1e4).round() / 10.0, "ms"),
            ..0.999_5 if seconds > 0.0 => ((seconds * 1e3).round(), "ms"),
            ..10.0 => ((seconds * 10.0).round() / 10.0, "s"),
            ..120.0 => (seconds.round(), "s"),
            ..7_200.0 => ((seconds / 60.0).round(), "min"),
            ..172_800.0 => ((seconds / 3_600.0).round(), "h"),
            _ => ((seconds / 86_400.0).round(), "days"),
        };
        format!("{}\u{a0}{unit}", number.grouped())
    }

    /// A number of microseconds, as [`Self::as_duration`].
    fn micros_as_duration(&self) -> String {
        (self.to_f64() / 1e6).as_duration()
    }

    /// A share from 0 to 1. Only none and all are shown as 0 % and 100 %.
    fn as_percent(&self) -> String {
        match self.to_f64() * 100.0 {
            percent if percent > 0.0 && percent < 0.1 => "<\u{a0}0.1\u{a0}%".into(),
            percent if percent > 99.9 && percent < 100.0 => ">\u{a0}99.9\u{a0}%".into(),
            percent => format!("{}\u{a0}%", round((percent * 10.0).round() / 10.0)),
        }
    }
}

macro_rules! numbers {
    ($($ty:ty),*) => {$(
        impl Number for $ty {
            fn to_f64(&self) -> f64 {
                *self as f64
            }
        }
    )*};
}

numbers!(u32, u64, usize, f64);

/// To three digits.
fn round(number: f64) -> String {
    let decimals = if number == 0.0 { 0.0 } else { (2.0 - number.abs().log10().floor()).max(0.0) };
    let text = format!("{number:.0$}", decimals as usize);
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').into() } else { text }
}

/// Microseconds since 1970.
pub trait Time {
    fn in_utc(&self) -> String;
    /// Such as "5 min ago", with the exact time as its title.
    fn ago(&self, now: &Now) -> Markup;
}

impl Time for i64 {
    fn in_utc(&self) -> String {
        let time = Timestamp::from_microsecond(*self);
        time.map_or_else(
            |_| self.to_string(),
            |time| time.strftime("%Y-%m-%d %H:%M:%S%.f UTC").to_string(),
        )
    }

    fn ago(&self, now: &Now) -> Markup {
        let seconds = now.0.saturating_sub(*self) as f64 / 1e6;
        let text = match seconds {
            ..-1.0 => format!("in\u{a0}{}", (-seconds).round().as_duration()),
            ..1.0 => "just\u{a0}now".to_owned(),
            _ => format!("{}\u{a0}ago", seconds.round().as_duration()),
        };
        Markup(format!("<span title=\"{}\">{text}</span>", self.in_utc()))
    }
}

pub trait Text {
    /// The first characters, with an ellipsis if there are more.
    fn shortened(&self, characters: usize) -> String;
    /// A message of the API with what it quotes in backticks as code.
    fn with_code(&self) -> Markup;
    /// The class that colors a state of the API.
    fn tone(&self) -> &'static str;
}

impl Text for str {
    fn shortened(&self, characters: usize) -> String {
        match self.char_indices().nth(characters) {
            Some((end, _)) => format!("{}…", &self[..end]),
            None => self.to_owned(),
        }
    }

    fn with_code(&self) -> Markup {
        let text = self.shortened(2_000);
        let has_pairs = text.matches('`').count().is_multiple_of(2);
        let parts = if has_pairs { text.split('`').collect() } else { vec![text.as_str()] };
        let parts = parts.into_iter().enumerate().map(|(index, part)| {
            let Ok(part) = escape(part, Html);
            if index % 2 == 1 { format!("<code>{part}</code>") } else { part.to_string() }
        });
        Markup(parts.collect())
    }

    fn tone(&self) -> &'static str {
        match self {
            "active" | "approved" | "complete" | "done" | "fresh" | "none" | "PRESENT"
            | "reading" | "running" | "serving" | "stable" => "good",
            "backoff" | "degraded" | "drained" | "draining" | "evacuated" | "joining" | "late"
            | "OUTSIDE_MAX_AGE" | "paused" | "recovering" => "warn",
            "data_loss" | "drifted" | "failed" | "lost" | "stopped" | "UNAVAILABLE"
            | "unreachable" => "bad",
            "open" | "writing" => "info",
            _ => "neutral",
        }
    }
}

/// Formats a value in the JSON of the API. A string has no quotes, unless that would hide what it is.
pub fn format_value(json: &str, characters: usize) -> String {
    let is_plain = |text: &str| {
        !text.is_empty()
            && text.trim() == text
            && text != "null"
            && !text.contains(char::is_control)
    };
    if let Ok(text) = serde_json::from_str::<String>(json)
        && is_plain(&text)
    {
        return text.shortened(characters);
    }
    let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(json) else {
        return round_number(json).shortened(characters);
    };
    let mut shown: Vec<_> =
        items.iter().take(LISTED_ITEMS).map(|item| round_number(item.get())).collect();
    if items.len() > shown.len() {
        shown.push(format!("… {} more", items.len() - shown.len()));
    }
    format!("[{}]", shown.join(", ")).shortened(characters)
}

/// Drops the digits of a float that are only noise, as in 345.53999999999996. Other JSON stays as it is.
fn round_number(json: &str) -> String {
    let number = json.parse::<f64>().ok().filter(|_| json.contains('.'));
    let rounded = number.and_then(|number| format!("{number:.9e}").parse::<f64>().ok());
    let text = rounded.map(|rounded| rounded.to_string()).filter(|text| text.len() < json.len());
    text.filter(|_| json.len() > 12).unwrap_or_else(|| json.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_spaces(text: String) -> String {
        text.replace('\u{a0}', " ")
    }

    #[test]
    fn numbers_have_few_digits_and_a_unit() {
        assert_eq!(
            [0.0, 0.256, 99.94, 100.0, 999.7, -1_234_567.8, 3e20].map(|number| number.grouped()),
            ["0", "0.256", "99.9", "100", "1,000", "-1,234,568", "3.00e20"]
        );
        assert_eq!(
            [0_u64, 1_023, 1_536, 5 << 30].map(|size| with_spaces(size.in_bytes())),
            ["0 B", "1,023 B", "1.5 KiB", "5 GiB"]
        );
        assert_eq!(
            [0.0, 0.000_25, 0.004_26, 0.412, 1.26, 90.0, 600.0, 1e6]
                .map(|seconds| with_spaces(seconds.as_duration())),
            ["0 s", "250 µs", "4.3 ms", "412 ms", "1.3 s", "90 s", "10 min", "12 days"]
        );
        assert_eq!(
            [0.0, 1e-6, 0.123_4, 0.999_9, 1.0].map(|share| with_spaces(share.as_percent())),
            ["0 %", "< 0.1 %", "12.3 %", "> 99.9 %", "100 %"]
        );
    }

    #[test]
    fn message_is_escaped_inside_and_outside_of_code() {
        assert_eq!("<b> `<i>`".with_code().to_string(), "&#60;b&#62; <code>&#60;i&#62;</code>");
        assert_eq!("one ` only".with_code().to_string(), "one ` only");
    }

    #[test]
    fn long_floats_and_vectors_are_shortened() {
        let values =
            ["345.53999999999996", "1.0", "1.5e300", "[1,2,3,4,5,0.30000000000000004,7,8]"];
        assert_eq!(
            values.map(|value| format_value(value, 80)),
            ["345.54", "1.0", "1.5e300", "[1, 2, 3, 4, 5, 0.3, … 2 more]"]
        );
    }

    #[test]
    fn string_keeps_its_quotes_where_it_could_be_mistaken() {
        let values = [r#""gold""#, r#""""#, r#""null""#, r#"" a""#, "null", "9007199254740993"];
        assert_eq!(
            values.map(|value| format_value(value, 20)),
            ["gold", r#""""#, r#""null""#, r#"" a""#, "null", "9007199254740993"]
        );
    }
}
