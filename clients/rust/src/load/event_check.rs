//! Reads a whole file of events before any of them is sent, and finds the period that they cover
//! and whether their times are only dates.

use super::{
    batch::{BatchReader, LoadBatch},
    column_binding::ColumnBinding,
    load_run::{LoadError, LoadOptions},
    rejects_file::row_to_json,
    source::RowSource,
    source_row::OriginalRow,
};
use arrow_schema::DataType;
use jiff::{Timestamp, fmt::temporal::DateTimeParser, tz::TimeZone};
use proto::time::NO_EVENT_TIME;
use std::collections::HashSet;
use wire::codec::concat_pieces;

const HOUR_MICROS: i64 = 3_600_000_000;

/// What a file of events contains.
#[derive(Debug, Clone)]
pub struct EventFileSummary {
    /// The time of its oldest event since 1970; `None` without events.
    pub oldest_micros: Option<i64>,
    pub newest_micros: Option<i64>,
    /// Whether each event is at midnight in UTC, in the declared zone, or in the zone in which its
    /// time is written.
    pub is_all_at_midnight: bool,
    /// Whether each event is at midnight in some zone, from which it may have been converted.
    pub has_one_time_of_day: bool,
    /// Whether the file gives the events' dates without a time of day.
    pub has_only_dates: bool,
    /// The fields that none of its JSON lines has.
    pub unseen_fields: Vec<String>,
}

/// Fails at the first row that is not an event, or if a field has no column.
pub fn check_events(options: &LoadOptions) -> Result<EventFileSummary, LoadError> {
    let source = RowSource::open(&options.file, options.binding.clone(), 0, options.limits.rows)?;
    if let fields @ [_, ..] = &source.binding().absent_features[..] {
        return Err(LoadError::MissingEventFields { fields: fields.to_vec() });
    }
    let binding = source.binding().clone();
    let mut reader =
        BatchReader::new(source, options.view.clone(), options.limits, NO_EVENT_TIME, 0);
    let mut oldest = None;
    let mut newest = None;
    let mut first = None;
    let mut begins_with_date = false;
    let mut is_all_at_midnight = true;
    let mut has_one_time_of_day = true;
    let mut midnights = HashSet::new();
    while let Some(batch) = reader.next(None)? {
        for (index, time) in read_event_times(&batch)?.into_iter().enumerate() {
            let written = || {
                let (_, row) = batch.sent.get(index).expect("each time belongs to a row");
                WrittenTime::of(&row, &binding)
            };
            if first.is_none() {
                begins_with_date = written().is_date();
            }
            if is_all_at_midnight && midnights.insert(time) {
                is_all_at_midnight = time % (24 * HOUR_MICROS) == 0
                    || binding.time_zone.get().is_some_and(|zone| is_midnight_in(zone, time))
                    || written().is_midnight(time);
            }
            has_one_time_of_day &= may_both_be_midnight(time, *first.get_or_insert(time));
            oldest = Some(time.min(oldest.unwrap_or(time)));
            newest = Some(time).max(newest);
        }
    }
    Ok(EventFileSummary {
        is_all_at_midnight,
        has_one_time_of_day,
        has_only_dates: begins_with_date && has_one_time_of_day,
        oldest_micros: oldest,
        newest_micros: newest,
        unseen_fields: reader.source.unseen_features(),
    })
}

fn read_event_times(batch: &LoadBatch) -> Result<Vec<i64>, LoadError> {
    if let Some((row, _, error)) = batch.row_errors.first() {
        return Err(LoadError::NotAnEvent { row: *row, problem: error.to_string() });
    }
    let Some(rows) = &batch.rows else {
        return Ok(Vec::new());
    };
    let bytes = concat_pieces(&rows.event_times_us);
    let times: Vec<i64> = bytes.as_chunks().0.iter().copied().map(i64::from_le_bytes).collect();
    if let Some(index) = times.iter().position(|time| *time == NO_EVENT_TIME) {
        let row = batch.sent.get(index).map_or(batch.last_row, |(row, _)| row);
        let problem = "the event time is missing; name its column with --event-time".into();
        return Err(LoadError::NotAnEvent { row, problem });
    }
    Ok(times)
}

/// How a file gives the time of an event.
enum WrittenTime {
    /// A date, or the name of a partition's folder, which gives all its rows one time.
    Date,
    /// A text, of which this is the part after the date.
    TimeOfDay(String),
    /// A timestamp of a column with a zone.
    InZone(TimeZone),
    /// A number, or a timestamp without a zone.
    Count,
}

impl WrittenTime {
    fn of(row: &OriginalRow, binding: &ColumnBinding) -> Self {
        if binding.constant_event_time.is_some() {
            return Self::Date;
        }
        if binding.event_time.unit.is_some() {
            return Self::Count;
        }
        if let OriginalRow::Arrow(batch, _) = row
            && let Some(times) = batch.column_by_name(&binding.event_time.column)
        {
            match times.data_type() {
                DataType::Date32 | DataType::Date64 => return Self::Date,
                DataType::Timestamp(_, zone) => {
                    let parse = |zone| DateTimeParser::new().parse_time_zone(zone).ok();
                    return zone.as_deref().and_then(parse).map_or(Self::Count, Self::InZone);
                }
                _ => {}
            }
        }
        let fields = row_to_json(row);
        let is_event_time =
            |name: &str| binding.target_of(name).is_some_and(|target| target.event_time);
        let time = fields.as_object().into_iter().flatten().find(|(name, _)| is_event_time(name));
        let Some(text) = time.and_then(|(_, value)| value.as_str()) else {
            return Self::Count;
        };
        match text.trim().split_once(['T', 't', ' ']) {
            Some((_, time_of_day)) => Self::TimeOfDay(time_of_day.to_owned()),
            None => Self::Date,
        }
    }

    const fn is_date(&self) -> bool {
        matches!(self, Self::Date)
    }

    fn is_midnight(&self, micros: i64) -> bool {
        match self {
            Self::Date => true,
            Self::TimeOfDay(text) => {
                let zone = text.trim_start_matches(['0', ':', '.', ',']);
                !zone.starts_with(|letter: char| letter.is_ascii_digit())
            }
            Self::InZone(zone) => is_midnight_in(zone, micros),
            Self::Count => false,
        }
    }
}

/// A day whose midnight the clocks skip begins at one o'clock, which counts too.
fn is_midnight_in(zone: &TimeZone, micros: i64) -> bool {
    Timestamp::from_microsecond(micros).is_ok_and(|time| {
        let time = time.to_zoned_datetime(zone.clone());
        time.start_of_day().is_ok_and(|start| start == time)
    })
}

/// Whether both times can be midnight in the same zone, which summer time may shift by an hour.
const fn may_both_be_midnight(one_micros: i64, other_micros: i64) -> bool {
    let difference = one_micros.saturating_sub(other_micros);
    let is_zone_offset = one_micros % (HOUR_MICROS / 4) == 0;
    is_zone_offset
        && difference % HOUR_MICROS == 0
        && matches!((difference / HOUR_MICROS).rem_euclid(24), 0 | 1 | 23)
}
