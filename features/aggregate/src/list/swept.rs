//! The lists of a [`Sweep`](crate::Sweep). A training set reads a list after nearly every event, so they stay
//! sorted, and each event changes only its own place.

use super::{List, ListEntry, ListKind, ListValues};
use crate::{event::Event, formula::WindowList, histogram::Histogram};
use proto::time::EventTime;
use std::collections::{BTreeMap, VecDeque, btree_map::Entry};

#[derive(Debug, Default)]
pub(crate) struct SweptList {
    start: EventTime,
    /// The oldest first.
    entries: VecDeque<ListEntry>,
    /// For a list of distinct values: the time of each entry.
    times: BTreeMap<ListValues, EventTime>,
    /// For a list of histograms: that of each hop, and their sum.
    hops: BTreeMap<EventTime, Histogram>,
    histogram: Histogram,
}

impl SweptList {
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.times.clear();
        self.hops.clear();
        self.histogram = Histogram::default();
    }

    /// Drops what is older than the new start of the window.
    pub(crate) fn advance(&mut self, start: EventTime) {
        self.start = start;
        while self.entries.front().is_some_and(|oldest| oldest.time < start) {
            self.drop_oldest();
        }
        if self.hops.first_key_value().is_some_and(|(oldest, _)| *oldest < start) {
            self.hops = self.hops.split_off(&start);
            self.histogram = Histogram::default();
            for hop in self.hops.values() {
                self.histogram.add_histogram(hop);
            }
        }
    }

    pub(crate) fn add(&mut self, list: &List, event: &Event<'_>) {
        if event.time < self.start {
            return;
        }
        if list.kind != ListKind::Histograms {
            if let Some(entry) = list.entry_of(event) {
                self.add_entry(list, entry);
            }
        } else if let Some(value) = list.sample_of(event) {
            let hop = self.hops.entry(list.window.round(event.time)).or_default();
            hop.add_value(value, list.precision);
            self.histogram.add_value(value, list.precision);
        }
    }

    fn add_entry(&mut self, list: &List, entry: ListEntry) {
        if list.kind != ListKind::Events {
            match self.times.entry(entry.values.clone()) {
                Entry::Occupied(known) if *known.get() >= entry.time => return,
                Entry::Occupied(mut known) => {
                    let replaced = (known.insert(entry.time), &entry.values);
                    let is_older = |own: &ListEntry| (own.time, &own.values) < replaced;
                    self.entries.remove(self.entries.partition_point(is_older));
                }
                Entry::Vacant(new) => {
                    new.insert(entry.time);
                }
            }
        }
        if self.entries.back().is_none_or(|newest| *newest <= entry) {
            self.entries.push_back(entry);
        } else {
            self.entries.insert(self.entries.partition_point(|own| *own < entry), entry);
        }
        if self.entries.len() > list.n {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        if let Some(oldest) = self.entries.pop_front() {
            self.times.remove(&oldest.values);
        }
    }
}

impl WindowList for SweptList {
    fn entries(&self) -> impl ExactSizeIterator<Item = &ListEntry> + Clone {
        self.entries.iter().rev()
    }

    fn percentile(&self, fraction: f64) -> Option<f64> {
        self.histogram.percentile(fraction)
    }
}
