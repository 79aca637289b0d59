//! The outcome of a write, as text and as JSON. The JSON is the body of `POST /v1/write`.

use client::{
    load::send::{self, UncountedEvents},
    value_text,
};
use serde::Serialize;
use std::collections::BTreeSet;
use wire::v1::{RejectedRow, WriteResponse};

/// Returns a further line for a summary, or nothing if no row was erased.
pub fn describe_erased_rows(count: u64) -> String {
    if count == 0 {
        return String::new();
    }
    format!(
        "\nerased {count}: Atoll drops the data of an erased key until you run `atoll erase --lift`"
    )
}

/// Returns a further line for a summary, or nothing if no event was a duplicate.
pub fn describe_duplicates(count: u64) -> String {
    if count == 0 {
        return String::new();
    }
    format!(
        "\nduplicates {count}: the stream already had events with these ids, and counts each once"
    )
}

/// The counts of all requests that one command sent.
#[derive(Debug, Default)]
pub struct WriteSummary {
    accepted: u64,
    superseded: u64,
    /// The latest event time that superseded a row.
    superseded_by_us: Option<i64>,
    expired: u64,
    erased: u64,
    duplicates: u64,
    rejected: Vec<(u64, RejectedRow)>,
    unknown: Vec<u64>,
    /// Rows without an answer, or refused only for the moment.
    unfinished: usize,
    uncounted: UncountedEvents,
    region: String,
    forwarded_to: BTreeSet<String>,
    copies: u32,
    confirmed: Vec<String>,
    token: Vec<u8>,
}

#[derive(Serialize)]
struct WriteJson<'a> {
    accepted: u64,
    superseded: u64,
    superseded_by: Option<String>,
    expired: u64,
    erased: u64,
    duplicates: u64,
    rejected: Vec<RejectedRowJson<'a>>,
    unknown: &'a [u64],
    uncounted: u64,
    first_uncounted: Option<RejectedRowJson<'a>>,
    region: &'a str,
    forwarded_to: &'a BTreeSet<String>,
    copies: u32,
    confirmed: &'a [String],
    token: String,
}

#[derive(Serialize)]
struct RejectedRowJson<'a> {
    row: u64,
    reason: &'a str,
    field: &'a str,
    message: &'a str,
}

impl<'a> RejectedRowJson<'a> {
    fn new((number, row): &'a (u64, RejectedRow)) -> Self {
        Self { row: *number, reason: &row.reason, field: &row.field, message: &row.message }
    }
}

impl WriteSummary {
    /// Adds a response. `number_of` maps a row of the request to its number in the input.
    pub fn add(&mut self, response: WriteResponse, number_of: impl Fn(u32) -> u64) {
        self.unfinished += send::count_unfinished_rows(&response);
        self.uncounted.add(&response, &number_of);
        self.accepted += response.accepted;
        self.superseded += response.superseded;
        self.superseded_by_us = self.superseded_by_us.max(response.superseded_by_us);
        self.expired += response.expired;
        self.erased += response.erased;
        self.duplicates += response.duplicates;
        self.unknown.extend(response.unknown.iter().map(|row| number_of(*row)));
        let rejected = response.rejected.into_iter();
        self.rejected.extend(rejected.map(|rejected| (number_of(rejected.row), rejected)));
        self.region = response.region;
        self.forwarded_to.extend(response.forwarded_to);
        self.copies = response.copies;
        self.confirmed = response.confirmed;
        self.token = response.token.to_vec();
    }

    /// Adds a row that was rejected before it was sent.
    pub fn reject(&mut self, number: u64, reason: &str, field: &str, message: &str) {
        let rejected = RejectedRow {
            reason: reason.to_owned(),
            field: field.to_owned(),
            message: message.to_owned(),
            ..Default::default()
        };
        self.rejected.push((number, rejected));
    }

    /// The token of the last response. The next request carries it.
    pub fn token(&self) -> &[u8] {
        &self.token
    }

    pub const fn accepted(&self) -> u64 {
        self.accepted
    }

    pub fn rejected(&self) -> u64 {
        self.rejected.len() as u64
    }

    /// The number of rows that have no answer, or that were refused for a reason that can pass.
    pub const fn unfinished(&self) -> usize {
        self.unfinished
    }

    pub const fn uncounted(&self) -> &UncountedEvents {
        &self.uncounted
    }

    pub const fn superseded(&self) -> u64 {
        self.superseded
    }

    /// The number of rows that are too old to be served.
    pub const fn expired(&self) -> u64 {
        self.expired
    }

    /// Whether every row is durable.
    pub fn is_complete(&self) -> bool {
        self.rejected.is_empty() && self.unknown.is_empty()
    }

    /// Formats the summary for people.
    pub fn to_text(&self) -> String {
        let mut text = format!(
            "accepted {}, superseded {}, rejected {}",
            self.accepted,
            self.superseded,
            self.rejected.len()
        );
        if !self.unknown.is_empty() {
            text.push_str(&format!(", unknown {}", self.unknown.len()));
        }
        text.push_str(&describe_erased_rows(self.erased));
        text.push_str(&describe_duplicates(self.duplicates));
        if let Some(micros) = self.superseded_by_us {
            let time = value_text::format_micros(micros);
            text.push_str(&format!(
                "\na newer write, deletion or erasure takes precedence; to override it, use an event time after {time}"
            ));
        }
        if !self.region.is_empty() {
            text.push_str(&format!("\nregion {}, copies {}", self.region, self.copies));
        }
        if !self.forwarded_to.is_empty() {
            let regions: Vec<&str> = self.forwarded_to.iter().map(String::as_str).collect();
            text.push_str(&format!("\nforwarded to {}", regions.join(", ")));
        }
        if !self.token.is_empty() {
            text.push_str(&format!("\ntoken {}", value_text::encode_bytes(&self.token)));
        }
        text
    }

    /// Returns one line for each row that was rejected or whose outcome is unknown.
    pub fn format_row_errors(&self) -> Vec<String> {
        let mut rejected: Vec<_> = self.rejected.iter().collect();
        rejected.sort_by_key(|(number, _)| *number);
        let rejected = rejected.into_iter().map(|(number, rejected)| {
            let field = if rejected.field.is_empty() {
                String::new()
            } else {
                format!(", {}", rejected.field)
            };
            format!("row {number}{field}: {} [{}]", rejected.message, rejected.reason)
        });
        let unknown = self
            .unknown
            .iter()
            .map(|number| format!("row {number}: no answer in time; write the row again"));
        rejected.chain(unknown).collect()
    }

    /// The body of the response to `POST /v1/write`, but with the numbers that rows have in the
    /// input.
    pub fn to_json(&self) -> impl Serialize {
        WriteJson {
            accepted: self.accepted,
            superseded: self.superseded,
            superseded_by: self.superseded_by_us.map(value_text::format_micros),
            expired: self.expired,
            erased: self.erased,
            duplicates: self.duplicates,
            rejected: self.rejected.iter().map(RejectedRowJson::new).collect(),
            uncounted: self.uncounted.count,
            first_uncounted: self.uncounted.first.as_ref().map(RejectedRowJson::new),
            unknown: &self.unknown,
            region: &self.region,
            forwarded_to: &self.forwarded_to,
            copies: self.copies,
            confirmed: &self.confirmed,
            token: value_text::encode_bytes(&self.token),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncounted_events_of_all_requests_are_added_and_the_first_is_named() {
        let mut total = WriteSummary::default();
        let event =
            RejectedRow { row: 1, message: "it has no key".to_owned(), ..Default::default() };
        let response = WriteResponse {
            accepted: 5,
            uncounted: 2,
            first_uncounted: Some(event),
            ..Default::default()
        };
        total.add(response.clone(), |row| u64::from(row) + 1);
        total.add(response, |row| u64::from(row) + 6);
        let expected = "4 events will not count in any view; the first is row 2: it has no key";
        assert_eq!(total.uncounted().to_warning().unwrap(), expected);
        assert!(total.is_complete());
    }

    #[test]
    fn duplicates_of_all_requests_are_added_and_are_no_failure() {
        let mut total = WriteSummary::default();
        let response = WriteResponse { accepted: 5, duplicates: 2, ..Default::default() };
        total.add(response.clone(), u64::from);
        total.add(response, u64::from);
        assert!(total.is_complete());
        assert!(total.to_text().contains("\nduplicates 4: "), "{}", total.to_text());
        assert_eq!(serde_json::json!(total.to_json())["duplicates"], 4);
    }

    #[test]
    fn rejected_rows_have_their_number_in_the_input() {
        let mut total = WriteSummary::default();
        let rejected = RejectedRow {
            row: 1,
            reason: "EVENT_TIME_IN_FUTURE".to_owned(),
            field: "event_time".to_owned(),
            message: "the event is an hour ahead".to_owned(),
            ..Default::default()
        };
        let response = WriteResponse {
            accepted: 2,
            superseded: 1,
            superseded_by_us: Some(1_795_168_800_000_000),
            rejected: vec![rejected],
            region: "eu".to_owned(),
            forwarded_to: vec!["us".to_owned()],
            copies: 2,
            ..Default::default()
        };
        total.add(response, |row| u64::from(row) + 11);
        assert!(!total.is_complete());
        assert_eq!(
            total.to_text(),
            "accepted 2, superseded 1, rejected 1\n\
             a newer write, deletion or erasure takes precedence; to override it, use an event time after 2026-11-20T10:00:00Z\n\
             region eu, copies 2\nforwarded to us"
        );
        assert_eq!(
            total.format_row_errors(),
            ["row 12, event_time: the event is an hour ahead [EVENT_TIME_IN_FUTURE]"]
        );
        assert_eq!(serde_json::json!(total.to_json())["rejected"][0]["row"], 12);
    }
}
