//! Formats timestamps for JSON and for messages.

use proto::time::EPOCH;

/// Formats a time as RFC 3339 in UTC, with at most 6 fractional digits; `None` outside of the years
/// that RFC 3339 can represent.
pub fn format_timestamp(micros: i64) -> Option<String> {
    let time = EPOCH
        .checked_add(jiff::SignedDuration::from_micros(micros))
        .ok()?;
    Some(format!("{time}Z")).filter(|text| !text.starts_with('-'))
}
