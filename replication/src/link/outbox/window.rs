//! The part of a stream that stays in memory until the transport has stored it.

use super::{follows, stream_position};
use crate::{entry::LogEntry, limits::MAX_LINK_WINDOW_BYTES};
use proto::{id::Position, token::StreamPosition};
use std::collections::VecDeque;

#[derive(Debug)]
pub(super) struct OutboxWindow {
    /// The transport has stored everything through this entry.
    delivered_position: StreamPosition,
    entries: VecDeque<LogEntry>,
    bytes: usize,
    /// How many of the entries were sent in this session.
    sent_count: usize,
    sent_bytes: usize,
    /// The log position of the last entry that was added.
    last_log_position: Option<Position>,
}

impl OutboxWindow {
    pub(super) const fn after(position: StreamPosition) -> Self {
        Self {
            delivered_position: position,
            entries: VecDeque::new(),
            bytes: 0,
            sent_count: 0,
            sent_bytes: 0,
            last_log_position: None,
        }
    }

    pub(super) const fn delivered(&self) -> StreamPosition {
        self.delivered_position
    }

    pub(super) const fn last_log_position(&self) -> Option<Position> {
        self.last_log_position
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The last entry that is delivered or in memory.
    pub(super) fn last(&self) -> StreamPosition {
        self.entries.back().map_or(self.delivered_position, stream_position)
    }

    /// The last entry that was sent in this session or is delivered.
    pub(super) fn sent(&self) -> StreamPosition {
        let last = self.sent_count.checked_sub(1);
        last.map_or(self.delivered_position, |last| stream_position(&self.entries[last]))
    }

    pub(super) const fn has_capacity(&self) -> bool {
        self.bytes < MAX_LINK_WINDOW_BYTES
    }

    pub(super) fn push(&mut self, entry: LogEntry) {
        // If the driver read the log incorrectly, the stream would silently lack entries.
        assert!(
            follows(self.last(), &entry),
            "{:?} does not follow {:?} in its stream",
            stream_position(&entry),
            self.last()
        );
        self.bytes += entry.bytes().len();
        self.last_log_position = Some(entry.header().position);
        self.entries.push_back(entry);
    }

    /// Restarts the window with a *skip* entry, which replaces all entries after the delivered
    /// ones.
    pub(super) fn restart_with(&mut self, skip: LogEntry) {
        self.entries.clear();
        self.sent_count = 0;
        self.sent_bytes = 0;
        self.bytes = skip.bytes().len();
        self.last_log_position = Some(skip.header().position);
        self.entries.push_back(skip);
    }

    /// The next entry to send, while fewer than `limit` bytes are in flight.
    pub(super) fn next_within(&mut self, limit: usize) -> Option<LogEntry> {
        if self.sent_bytes >= limit {
            return None;
        }
        let entry = self.entries.get(self.sent_count)?.clone();
        self.sent_count += 1;
        self.sent_bytes += entry.bytes().len();
        Some(entry)
    }

    /// Marks `from` and all later entries as not sent, because the transport refused them.
    pub(super) fn requeue_from(&mut self, from: StreamPosition) {
        while self.sent_count > 0 && stream_position(&self.entries[self.sent_count - 1]) >= from {
            self.sent_count -= 1;
            self.sent_bytes -= self.entries[self.sent_count].bytes().len();
        }
    }

    /// Removes delivered entries and returns whether there were any. An entry that was not sent in
    /// this session cannot have been delivered by it.
    pub(super) fn deliver(&mut self, through: StreamPosition) -> bool {
        let before = self.delivered_position;
        while self.sent_count > 0 && stream_position(&self.entries[0]) <= through {
            let entry = self.entries.pop_front().expect("an entry was sent, so the window has one");
            self.delivered_position = stream_position(&entry);
            self.bytes -= entry.bytes().len();
            self.sent_bytes -= entry.bytes().len();
            self.sent_count -= 1;
        }
        self.delivered_position != before
    }

    /// Prepares a new session, which sends everything after the delivered position, or after the
    /// receiver's position.
    pub(super) fn rewind(&mut self, from: Option<StreamPosition>) {
        self.sent_count = 0;
        self.sent_bytes = 0;
        let Some(from) = from else {
            return;
        };
        let is_within = from >= self.delivered_position && from <= self.last();
        if !is_within {
            *self = Self::after(from);
            return;
        }
        while self.entries.front().is_some_and(|first| stream_position(first) <= from) {
            let entry = self.entries.pop_front().expect("the loop condition found a first entry");
            self.bytes -= entry.bytes().len();
        }
        self.delivered_position = from;
    }
}
