//! The functions of timestamps, which are microseconds since 1970.

use crate::column::{Value, count_rows, value_in_row};
use jiff::{
    Timestamp,
    civil::Date,
    tz::{Offset, TimeZone},
};
use proto::conversion::value_text::parse_zone;

const MICROS_PER_SECOND: i64 = 1_000_000;
const MICROS_PER_HOUR: i64 = 3_600 * MICROS_PER_SECOND;
const MICROS_PER_DAY: i64 = 24 * MICROS_PER_HOUR;
/// The first day of 1970 was a Thursday.
const WEEKDAY_OF_EPOCH: i64 = 3;

pub fn seconds_between(from: Option<i64>, to: Option<i64>) -> f64 {
    let (Some(from), Some(to)) = (from, to) else {
        return f64::NULL;
    };
    let micros = match to.checked_sub(from) {
        Some(micros) => micros as f64,
        None if to > from => to.abs_diff(from) as f64,
        None => -(to.abs_diff(from) as f64),
    };
    micros / 1e6
}

pub fn hour(micros: i64) -> i64 {
    micros.rem_euclid(MICROS_PER_DAY) / MICROS_PER_HOUR
}

pub fn weekday(micros: i64) -> i64 {
    (micros.div_euclid(MICROS_PER_DAY) + WEEKDAY_OF_EPOCH).rem_euclid(7)
}

pub fn day(micros: i64) -> Option<i64> {
    Some(to_date(micros)?.day().into())
}

pub fn week(micros: i64) -> Option<i64> {
    Some(to_date(micros)?.iso_week_date().week().into())
}

pub fn month(micros: i64) -> Option<i64> {
    Some(to_date(micros)?.month().into())
}

/// Returns `None` beyond the years -9999 and 9999.
fn to_date(micros: i64) -> Option<Date> {
    Some(Offset::UTC.to_datetime(to_timestamp(micros)?).date())
}

fn to_timestamp(micros: i64) -> Option<Timestamp> {
    Timestamp::from_second(micros.div_euclid(MICROS_PER_SECOND)).ok()
}

/// Adds to each time the offset that its zone had then. An unknown zone gives null.
pub fn shift_to_zones(times: &[Option<i64>], names: &[Option<&[u8]>]) -> Vec<Option<i64>> {
    let mut last: Option<(&[u8], Option<TimeZone>)> = None;
    let shift = |row| {
        let micros = value_in_row(times, row)?;
        let name = value_in_row(names, row)?;
        last.take_if(|(last_name, _)| *last_name != name);
        let (_, zone) = last.get_or_insert_with(|| (name, find_zone(name)));
        let offset = zone.as_ref()?.to_offset(to_timestamp(micros)?);
        Some(micros + i64::from(offset.seconds()) * MICROS_PER_SECOND)
    };
    (0..count_rows([times.len(), names.len()])).map(shift).collect()
}

fn find_zone(name: &[u8]) -> Option<TimeZone> {
    parse_zone(str::from_utf8(name).ok()?).ok()
}
