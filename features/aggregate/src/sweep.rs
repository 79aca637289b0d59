//! Computes the features of one key at many times, for training sets. This module has no arithmetic of its own:
//! the totals, lists and formulas are those of a lookup.

use crate::{
    event::Event, formula::KeyValues, list::swept::SweptList, read::AggregateQuery,
    tiles::TotalKind,
};
use proto::time::EventTime;

/// The windows of one key as time passes. Their size depends on the schema, and not on the number of events.
#[derive(Debug)]
pub struct Sweep {
    query: AggregateQuery,
    now: EventTime,
    /// The first time at which the start of any window moves again.
    next_move: EventTime,
    windows: Vec<Hops>,
    /// The totals of the whole windows, in the order of the query's reads.
    totals: Vec<i128>,
    /// What the last event has added to each total of the schema.
    of_event: Vec<i128>,
    lists: Vec<SweptList>,
}

/// The hops of one window that have events, the oldest first.
#[derive(Debug, Default, Clone)]
struct Hops {
    window_start: EventTime,
    starts: Vec<EventTime>,
    /// All totals of one hop after the other.
    totals: Vec<i128>,
    /// Whether the window's totals are out of date. They cannot be subtracted, so they are added up again.
    has_lost_hop: bool,
}

impl Sweep {
    pub fn new(query: AggregateQuery) -> Self {
        Self {
            now: EventTime::default(),
            next_move: EventTime::default(),
            windows: vec![Hops::default(); query.windows.len()],
            totals: vec![0; query.reads.len()],
            of_event: vec![0; query.schema.totals.len()],
            lists: query.schema.lists.iter().map(|_| SweptList::default()).collect(),
            query,
        }
    }

    /// Begins the next key. Call [`Self::advance`] before anything else.
    pub fn reset(&mut self) {
        self.next_move = EventTime::default();
        for hops in &mut self.windows {
            hops.starts.clear();
            hops.totals.clear();
        }
        self.totals.fill(0);
        for list in &mut self.lists {
            list.clear();
        }
    }

    /// Moves the end of the windows. For one key, `now` must never decrease.
    pub fn advance(&mut self, now: EventTime) {
        self.now = now;
        if now < self.next_move {
            return;
        }
        self.next_move = EventTime::MAX;
        for ((window, reads), hops) in self.query.windows.iter().zip(&mut self.windows) {
            hops.advance(window.start(now), reads.len());
            self.next_move = self.next_move.min(window.next_move(hops.window_start));
        }
        for &index in &self.query.read_lists {
            let window = self.query.schema.lists[index].window;
            let start = window.start(now);
            self.lists[index].advance(start);
            self.next_move = self.next_move.min(window.next_move(start));
        }
    }

    /// Adds an event that has become visible. Event times may come in any order.
    #[inline]
    pub fn add(&mut self, event: &Event<'_>) {
        let AggregateQuery { schema, windows, reads, read_lists, .. } = &self.query;
        for (value, total) in self.of_event.iter_mut().zip(&schema.totals) {
            *value = total.of(event);
        }
        for ((window, range), hops) in windows.iter().zip(&mut self.windows) {
            if event.time < hops.window_start {
                continue;
            }
            let of_hop = hops.find_or_insert(window.round(event.time), range.len());
            let totals = of_hop.iter_mut().zip(&mut self.totals[range.clone()]);
            for ((of_hop, of_window), (total, kind)) in totals.zip(&reads[range.clone()]) {
                let added = self.of_event[*total];
                *of_hop = kind.combine(*of_hop, added);
                *of_window = kind.combine(*of_window, added);
            }
        }
        for &index in read_lists {
            self.lists[index].add(&schema.lists[index], event);
        }
    }

    /// Emits what [`AggregateReader::finish_key`](crate::AggregateReader::finish_key) would emit.
    pub fn read(&mut self, emit: impl FnMut(usize, Option<&[u8]>)) {
        let query = &self.query;
        for ((_, range), hops) in query.windows.iter().zip(&mut self.windows) {
            if std::mem::take(&mut hops.has_lost_hop) {
                hops.add_up(&query.reads[range.clone()], &mut self.totals[range.clone()]);
            }
        }
        let values = KeyValues {
            schema: &query.schema,
            now: self.now,
            read_indexes: &query.read_indexes,
            totals: &self.totals,
            lists: &self.lists,
        };
        values.emit(&query.formulas, emit);
    }
}

impl Hops {
    /// `width` is the number of totals in each hop.
    fn advance(&mut self, window_start: EventTime, width: usize) {
        self.window_start = window_start;
        let expired = self.starts.iter().take_while(|start| **start < window_start).count();
        if expired > 0 {
            self.starts.drain(..expired);
            self.totals.drain(..expired * width);
            self.has_lost_hop = true;
        }
    }

    /// Returns the totals of a hop. Most events belong to the newest one, so the search begins there.
    #[inline]
    fn find_or_insert(&mut self, start: EventTime, width: usize) -> &mut [i128] {
        let mut count = self.starts.iter().rposition(|own| *own <= start).map_or(0, |hop| hop + 1);
        if count == 0 || self.starts[count - 1] != start {
            self.starts.insert(count, start);
            self.totals.resize(self.totals.len() + width, 0);
            self.totals[count * width..].rotate_right(width);
            count += 1;
        }
        &mut self.totals[(count - 1) * width..count * width]
    }

    fn add_up(&self, reads: &[(usize, TotalKind)], sums: &mut [i128]) {
        for (column, (sum, (_, kind))) in sums.iter_mut().zip(reads).enumerate() {
            let hops = self.totals.chunks_exact(reads.len());
            *sum = hops.fold(0, |sum, hop| kind.combine(sum, hop[column]));
        }
    }
}
