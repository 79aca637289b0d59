//! Sums over the events of a key in the last 24 hours, 7 days and 30 days.

use std::{
    collections::VecDeque,
    ops::{AddAssign, SubAssign},
};

const HOUR: i64 = 3_600_000_000;

/// The length of each window in microseconds. The longest is last.
pub const WINDOW_LENGTHS_MICROS: [i64; 3] = [24 * HOUR, 7 * 24 * HOUR, 30 * 24 * HOUR];

/// The amounts of one event, or their sums over a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventSums {
    /// Orders started.
    pub orders: i64,
    /// Lines sold.
    pub lines: i64,
    /// Units sold.
    pub units: i64,
    /// Lines returned.
    pub return_lines: i64,
    /// Units returned.
    pub returned_units: i64,
    /// Revenue minus returns, in thousandths of a pound.
    pub value_thousandths: i64,
}

impl AddAssign for EventSums {
    fn add_assign(&mut self, other: Self) {
        self.orders += other.orders;
        self.lines += other.lines;
        self.units += other.units;
        self.return_lines += other.return_lines;
        self.returned_units += other.returned_units;
        self.value_thousandths += other.value_thousandths;
    }
}

impl SubAssign for EventSums {
    fn sub_assign(&mut self, other: Self) {
        self.orders -= other.orders;
        self.lines -= other.lines;
        self.units -= other.units;
        self.return_lines -= other.return_lines;
        self.returned_units -= other.returned_units;
        self.value_thousandths -= other.value_thousandths;
    }
}

/// One event of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyEvent {
    pub time_micros: i64,
    /// The amounts that it adds to the sums.
    pub amounts: EventSums,
    /// The customer of a sale, if known.
    pub buyer: Option<i64>,
}

/// The events of the longest window, and the sums over all three windows.
#[derive(Debug, Clone, Default)]
pub struct SlidingWindows {
    events: VecDeque<KeyEvent>,
    /// The number of events in each window, which are the newest ones.
    counts: [usize; 3],
    sums: [EventSums; 3],
}

impl SlidingWindows {
    /// Adds an event and removes the events that are a full window older. Events must be added in
    /// time order. `on_expired` is called for each event that leaves the longest window.
    pub fn add(&mut self, event: KeyEvent, on_expired: impl FnMut(&KeyEvent)) {
        self.events.push_back(event);
        for (count, sum) in self.counts.iter_mut().zip(&mut self.sums) {
            *count += 1;
            *sum += event.amounts;
        }
        self.advance(event.time_micros, on_expired);
    }

    /// The sum over each window of [`WINDOW_LENGTHS_MICROS`], as of the last event.
    pub fn sums(&self) -> &[EventSums; 3] {
        &self.sums
    }

    fn advance(&mut self, now_micros: i64, mut on_expired: impl FnMut(&KeyEvent)) {
        for (span, micros) in WINDOW_LENGTHS_MICROS.iter().enumerate() {
            while let Some(event) = self.oldest(span)
                && event.time_micros <= now_micros - micros
            {
                self.sums[span] -= event.amounts;
                self.counts[span] -= 1;
            }
        }
        let longest = self.counts[WINDOW_LENGTHS_MICROS.len() - 1];
        while self.events.len() > longest {
            let event = self
                .events
                .pop_front()
                .expect("there are more events than the longest window contains");
            on_expired(&event);
        }
    }

    fn oldest(&self, span: usize) -> Option<KeyEvent> {
        let index = self.events.len().checked_sub(self.counts[span])?;
        self.events.get(index).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sale_at(time_micros: i64) -> KeyEvent {
        let amounts = EventSums { lines: 1, value_thousandths: 250, ..EventSums::default() };
        KeyEvent { time_micros, amounts, buyer: Some(time_micros) }
    }

    #[test]
    fn event_leaves_a_window_after_exactly_its_length() {
        let mut windows = SlidingWindows::default();
        let mut expired = Vec::new();
        windows.add(sale_at(0), |_| {});
        windows.add(sale_at(WINDOW_LENGTHS_MICROS[0] - 1), |_| {});
        assert_eq!(windows.sums().map(|sum| sum.lines), [2, 2, 2]);
        windows.add(sale_at(WINDOW_LENGTHS_MICROS[0]), |_| {});
        assert_eq!(windows.sums().map(|sum| sum.lines), [2, 3, 3]);
        windows.add(sale_at(WINDOW_LENGTHS_MICROS[2]), |event| {
            expired.push(event.time_micros);
        });
        assert_eq!(windows.sums().map(|sum| sum.lines), [1, 1, 3]);
        assert_eq!(expired, [0]);
    }

    #[test]
    fn event_after_a_long_pause_is_the_only_one_in_all_windows() {
        let mut windows = SlidingWindows::default();
        (0..100).for_each(|minute| windows.add(sale_at(minute * 60_000_000), |_| {}));
        windows.add(sale_at(10 * WINDOW_LENGTHS_MICROS[2]), |_| {});
        assert_eq!(windows.sums().map(|sum| sum.value_thousandths), [250, 250, 250]);
        assert_eq!(windows.events.len(), 1);
    }
}
