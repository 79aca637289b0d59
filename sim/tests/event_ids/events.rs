//! Events, their copies and their totals.

use std::ops::Range;

pub const KEYS: usize = 2;
pub const MAX_LATE: Time = 40;
const LIST_LENGTH: usize = 3;

pub type RegionId = usize;
pub type Time = u64;
/// Each revision starts one build, so a generation has the number of its cut.
pub type Revision = usize;
/// Stands for the log and the offset of a copy.
pub type CopyId = usize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    pub id: usize,
    pub key: usize,
    pub time: Time,
    pub value: i64,
}

impl Event {
    pub fn is_rival_of(&self, other: &Self) -> bool {
        self.id == other.id && self.time.abs_diff(other.time) <= MAX_LATE
    }
}

/// The chunks that one region appends to one partition, until it loses data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    pub origin: RegionId,
    pub partition: usize,
    pub incarnation: usize,
}

/// An event as one region has accepted it. A chunk of the model holds one copy.
#[derive(Debug, Clone, Copy)]
pub struct EventCopy {
    pub id: CopyId,
    pub event: Event,
    pub log: LogId,
    pub offset: usize,
    pub kafka_offset: Option<usize>,
    /// By the origin's clock. No two regions use the same reading.
    pub accepted_at: Time,
    pub revision: Revision,
}

impl EventCopy {
    /// Of two rivals, the one with the smaller rank wins.
    pub fn rank(&self) -> (Time, Time) {
        (self.event.time, self.accepted_at)
    }
}

#[derive(Debug, Clone, Default)]
pub struct Load {
    pub period: Range<Time>,
    /// All tables have these, because a load counts only once it has reached all regions.
    pub copies: Vec<EventCopy>,
}

/// The aggregates of one key. The window is longer than a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    pub count: i64,
    pub sum: i64,
    max: Option<i64>,
    /// The times and values of the newest events, the newest first.
    last_n: Vec<(Time, i64)>,
}

impl Totals {
    /// Adds up the events of each key.
    pub fn by_key(events: impl IntoIterator<Item = Event>) -> [Self; KEYS] {
        let mut totals = <[Self; KEYS]>::default();
        for event in events {
            totals[event.key].add(event);
        }
        totals
    }

    pub fn add(&mut self, event: Event) {
        self.count += 1;
        self.sum += event.value;
        self.max = self.max.max(Some(event.value));
        self.insert_in_list((event.time, event.value));
    }

    pub fn merge(&mut self, other: &Self) {
        self.count += other.count;
        self.sum += other.sum;
        self.max = self.max.max(other.max);
        for &entry in &other.last_n {
            self.insert_in_list(entry);
        }
    }

    pub fn subtract(&mut self, event: Event) {
        self.count -= 1;
        self.sum -= event.value;
    }

    /// The entries that this event pushed out stay lost. If the winner is equal to the event, it
    /// would push them out of a lookup's result anyway.
    pub fn remove_from_list(&mut self, event: Event) {
        let removed = (event.time, event.value);
        if let Some(index) = self.last_n.iter().position(|entry| *entry == removed) {
            self.last_n.remove(index);
        }
    }

    fn insert_in_list(&mut self, entry: (Time, i64)) {
        let index = self.last_n.partition_point(|newer| *newer > entry);
        self.last_n.insert(index, entry);
        self.last_n.truncate(LIST_LENGTH);
    }
}
