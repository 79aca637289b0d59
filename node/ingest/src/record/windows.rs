//! Recognizes the results of windowed aggregations by their fields, to warn about a view that would
//! serve the wrong window of a key. It never decides what is written.

use crate::record::mapping::{RecordFields, RecordPath};
use proto::time::EventTime;
use std::collections::BTreeMap;

/// The fields in which Flink, Spark, ksqlDB, Quix and Kafka Streams name a window, the best first.
const WINDOW_FIELDS: [&str; 11] = [
    "window_time",
    "window_end",
    "window.end",
    "windowEnd",
    "WINDOWEND",
    "end",
    "window_start",
    "window.start",
    "windowStart",
    "WINDOWSTART",
    "$key.window_start",
];

/// The window whose result a record is.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordWindow {
    field: &'static str,
    /// The value of that field.
    bound: String,
    /// Whether the event time is a field of the window, so that later windows win.
    is_event_time: bool,
}

impl RecordWindow {
    pub fn find(fields: RecordFields<'_, '_>, event_time: Option<&RecordPath>) -> Option<Self> {
        let find = |field| fields.find(&RecordPath::new(field));
        // Many records have an end. Only one with a start too may be a window.
        let mut candidates =
            WINDOW_FIELDS.into_iter().filter(|field| *field != "end" || find("start").is_some());
        let (field, bound) = candidates.find_map(|field| Some((field, find(field)?)))?;
        let is_bound =
            |path: &RecordPath| path.text == "start" || WINDOW_FIELDS.contains(&&*path.text);
        Some(Self {
            field,
            bound: bound.to_string(),
            is_event_time: event_time.is_some_and(is_bound),
        })
    }
}

/// Returns a warning if a key has several windows among these rows, and the newest complete one may not
/// win. Each row has its key, its event time and its window.
pub fn warn_about_windows<'a>(
    rows: impl Iterator<Item = (&'a [u8], Option<EventTime>, &'a RecordWindow)>,
    now: EventTime,
) -> Option<String> {
    let mut windows_by_key = BTreeMap::<&[u8], Vec<&RecordWindow>>::new();
    let mut has_open_window = false;
    for (key, event_time, window) in rows {
        has_open_window |= window.is_event_time && event_time > Some(now);
        windows_by_key.entry(key).or_default().push(window);
    }
    windows_by_key.into_values().find_map(|mut windows| {
        windows.dedup();
        let [first, _, ..] = windows[..] else {
            return None;
        };
        let is_updated_again = |index: usize| windows[..index].contains(&windows[index]);
        if has_open_window || (0..windows.len()).any(is_updated_again) {
            return Some(
                "recent records have several open windows for one key, so the view would serve a window that is not \
                 complete; let the producer send only closed windows"
                    .to_owned(),
            );
        }
        (!first.is_event_time).then(|| {
            format!(
                "recent records have several windows for one key, and the view would serve the one that was sent last; let \
                 the producer send only closed windows, and take from.event_time from {}",
                first.field
            )
        })
    })
}
