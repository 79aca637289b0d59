//! The expected content of the rows once all regions have received all writes. For each feature it
//! is the event with the newest event time, in whichever region and order the events were written.
//!
//! The value of a write is its event time, so a value that is read identifies its write. No two
//! events of different writers, and no write and deletion, have the same event time
//! ([`WriterEventTimes`]). So event times alone decide which event wins, and the clocks of nodes do
//! not matter. A write with an unknown outcome may or may not have been carried out, so both
//! results are allowed until a newer event is acknowledged.

use crate::random::Random;
use parking_lot::Mutex;
use std::time::Duration;

/// The features of a row. Clients refer to a feature by its index.
pub const FEATURES: [&str; 2] = ["a", "b"];
/// Each writer uses two remainders of event times modulo this number: one for writes and one for
/// deletions. So their event times always differ.
const TIME_CLASSES: i64 = 64;
/// How old the event time of an event can be.
const MAX_EVENT_AGE: Duration = Duration::from_mins(10);

/// A write or deletion of a feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureEvent {
    /// The event time in microseconds since 1970. It is unique within the row.
    pub event_time_us: i64,
    /// Whether the event is a write, which sets the feature to `event_time_us`, or a deletion.
    pub is_write: bool,
}

impl FeatureEvent {
    fn value(self) -> Option<i64> {
        self.is_write.then_some(self.event_time_us)
    }
}

/// Generates the event times of one writer.
#[derive(Debug, Clone, Copy)]
pub struct WriterEventTimes {
    writer: i64,
}

impl WriterEventTimes {
    /// Creates the generator of the writer with this number, which must be below 32.
    pub fn for_writer(writer: usize) -> Self {
        let writer = i64::try_from(writer).expect("writer numbers are small");
        assert!(
            writer < TIME_CLASSES / 2,
            "there are more writers than distinguishable event times"
        );
        Self { writer }
    }

    /// Creates an event with a random age.
    pub fn next_event(self, wall_micros: u64, random: &mut Random, is_write: bool) -> FeatureEvent {
        let age_micros = random.next_skewed(MAX_EVENT_AGE.as_micros() as u64);
        let event_time_us = wall_micros.saturating_sub(age_micros).cast_signed();
        let time_class = self.writer * 2 + i64::from(is_write);
        FeatureEvent {
            event_time_us: event_time_us - event_time_us.rem_euclid(TIME_CLASSES) + time_class,
            is_write,
        }
    }
}

/// The events of one feature of one row that can be its final content.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ExpectedCell {
    newest_acknowledged: Option<FeatureEvent>,
    unresolved: Vec<FeatureEvent>,
}

impl ExpectedCell {
    fn record_acknowledged(&mut self, event: FeatureEvent) {
        self.newest_acknowledged = self.newest_acknowledged.max(Some(event));
        let newest = self.newest_acknowledged;
        self.unresolved.retain(|event| Some(*event) > newest);
    }

    fn record_unknown(&mut self, event: FeatureEvent) {
        if Some(event) > self.newest_acknowledged {
            self.unresolved.push(event);
        }
    }

    /// Whether the feature may have this value once all regions have received all writes.
    fn allows(&self, value: Option<i64>) -> bool {
        self.newest_acknowledged.and_then(FeatureEvent::value) == value
            || self.unresolved.iter().any(|event| event.value() == value)
    }
}

/// The expected content of all rows.
pub struct ExpectedState(Mutex<Vec<[ExpectedCell; FEATURES.len()]>>);

impl ExpectedState {
    /// Creates rows with the keys from 0 to `row_count` - 1.
    pub fn with_rows(row_count: usize) -> Self {
        Self(Mutex::new(vec![Default::default(); row_count]))
    }

    pub fn row_count(&self) -> usize {
        self.0.lock().len()
    }

    /// Records an event that changed these features of a row.
    pub fn record_event(
        &self,
        row: usize,
        features: &[usize],
        event: FeatureEvent,
        acknowledgement: Acknowledgement,
    ) {
        let cells = &mut self.0.lock()[row];
        for feature in features {
            match acknowledgement {
                Acknowledgement::Received => cells[*feature].record_acknowledged(event),
                Acknowledgement::Unknown => cells[*feature].record_unknown(event),
            }
        }
    }

    /// Returns a description of the first value that a row must not have. Returns `None` if all
    /// values are allowed.
    pub fn find_mismatch(
        &self,
        row: usize,
        values: [Option<i64>; FEATURES.len()],
    ) -> Option<String> {
        let cells = &self.0.lock()[row];
        let mismatch =
            cells.iter().zip(FEATURES).zip(values).find(|((cell, _), value)| !cell.allows(*value));
        mismatch.map(|((cell, name), value)| {
            format!("row {row}: {name} is {value:?}, but the expected events are {cell:?}")
        })
    }

    /// The number of features with writes whose outcome is unknown.
    pub fn unresolved_feature_count(&self) -> usize {
        let rows = self.0.lock();
        rows.iter().flatten().filter(|cell| !cell.unresolved.is_empty()).count()
    }
}

/// Whether an event was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acknowledgement {
    Received,
    /// The outcome is unknown.
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;
    use Acknowledgement::{Received, Unknown};

    fn write_at(event_time_us: i64) -> FeatureEvent {
        FeatureEvent { event_time_us, is_write: true }
    }

    fn deletion_at(event_time_us: i64) -> FeatureEvent {
        FeatureEvent { event_time_us, is_write: false }
    }

    fn check_values(
        events: &[(FeatureEvent, Acknowledgement)],
        allowed: &[Option<i64>],
        forbidden: &[Option<i64>],
    ) {
        let state = ExpectedState::with_rows(1);
        for (event, acknowledgement) in events {
            state.record_event(0, &[0], *event, *acknowledgement);
        }
        for value in allowed {
            assert_eq!(state.find_mismatch(0, [*value, None]), None, "{events:?}");
        }
        for value in forbidden {
            let error = state.find_mismatch(0, [*value, None]);
            assert!(error.is_some_and(|error| error.contains("row 0: a is")));
        }
    }

    #[test]
    fn newest_event_wins_in_any_order_of_writes() {
        check_values(&[], &[None], &[Some(3)]);
        check_values(
            &[(write_at(5), Received), (write_at(3), Received)],
            &[Some(5)],
            &[None, Some(3)],
        );
        check_values(&[(deletion_at(5), Received), (write_at(3), Received)], &[None], &[Some(3)]);
        check_values(&[(deletion_at(5), Received), (write_at(6), Received)], &[Some(6)], &[None]);
    }

    #[test]
    fn write_without_outcome_stays_possible_until_a_newer_event_is_acknowledged() {
        let unresolved =
            [(write_at(3), Received), (write_at(5), Unknown), (deletion_at(4), Unknown)];
        check_values(&unresolved, &[Some(3), Some(5), None], &[Some(4)]);
        let resolved = [&unresolved[..], &[(write_at(6), Received)]].concat();
        check_values(&resolved, &[Some(6)], &[Some(3), Some(5), None]);
        let late_unknown = [(write_at(6), Received), (write_at(5), Unknown)];
        check_values(&late_unknown, &[Some(6)], &[Some(5)]);
    }

    #[test]
    fn event_times_differ_between_writers_and_between_writes_and_deletions() {
        let mut random = Random::from_seed(1);
        let mut remainders = std::collections::BTreeSet::new();
        for writer in 0..32 {
            for is_write in [false, true] {
                let event =
                    WriterEventTimes::for_writer(writer).next_event(1 << 50, &mut random, is_write);
                assert!(event.event_time_us <= (1 << 50) + TIME_CLASSES);
                remainders.insert(event.event_time_us % TIME_CLASSES);
            }
        }
        assert_eq!(remainders.len() as i64, TIME_CLASSES);
    }
}
