//! The column `_known_time`, in which a backfill or a load says when each row became known.

use proto::{
    limits::MAX_FUTURE,
    name::KNOWN_TIME,
    reason::{ErrorReason, RequestError},
    time::EventTime,
};
use wire::{codec::concat_pieces, packed};

fn refuse(message: &str) -> RequestError {
    RequestError::for_field(ErrorReason::InvalidRequest, KNOWN_TIME, message)
}

/// Returns microseconds since 1970.
pub(super) fn read_known_times(
    column: &packed::Column,
    row_count: usize,
) -> Result<Vec<Option<i64>>, RequestError> {
    let times = concat_pieces(&column.i64);
    let has_value = |row| column.cells.get(row).is_none_or(|cell| *cell == 1);
    if times.len() != 8 * row_count && (0..row_count).any(has_value) {
        return Err(refuse("the column _known_time needs one timestamp for each row"));
    }
    let time = |row| has_value(row).then(|| i64::from_le_bytes(times.as_chunks().0[row]));
    Ok((0..row_count).map(time).collect())
}

pub fn check_known_time(
    known_time: Option<EventTime>,
    event_time: EventTime,
    now: EventTime,
) -> Result<EventTime, RequestError> {
    match known_time.filter(|time| *time >= EventTime::FIRST_ACCEPTED) {
        None => Err(refuse(
            "the known time is null or before 1971; give the time at which the row could first be looked up",
        )),
        Some(time) if time > now => Err(refuse(
            "the known time is in the future; a backfill or a load is for the past, so leave this row out, and write or delete it as usual when it is due",
        )),
        // No write would have been accepted then, and an erasure would not hide it.
        Some(time) if event_time > time.plus(MAX_FUTURE) => Err(refuse(
            "the known time is before the event time, which would leak future values into \
             training sets; check that the columns are not swapped",
        )),
        Some(time) => Ok(time),
    }
}
