//! Remembers how many events of recent chunks belonged to deleted keys, so that their write
//! can report them as superseded. Pure.
//!
//! The counts are only in memory. After a failover, a write may therefore report too few.

use proto::{id::Position, reason::ErrorReason};
use std::collections::VecDeque;

/// The reason with which a key's primary names such events to the follower. It is unambiguous,
/// because only the stream checks event times.
pub(crate) const KEY_WAS_DELETED: ErrorReason = ErrorReason::EventTimeTooOld;
/// A writer asks as soon as its chunks are counted, so few others can have followed them.
const MAX_CHUNKS: usize = 1_024;

#[derive(Debug, Clone, Copy)]
pub(super) struct CountedChunk {
    /// The entry that has appended the chunk.
    pub position: Position,
    pub event_count: u32,
    pub superseded: u32,
}

/// The chunks of a log, from the oldest one with superseded events. Usually there are none.
#[derive(Debug, Default)]
pub(super) struct SupersededEvents(VecDeque<CountedChunk>);

impl SupersededEvents {
    pub fn record(&mut self, chunk: CountedChunk) {
        self.0.push_back(chunk);
        while self.0.len() > MAX_CHUNKS || self.0.front().is_some_and(|old| old.superseded == 0) {
            self.0.pop_front();
        }
    }

    /// Counts the superseded ones among the last `event_count` events up to a position. One part of
    /// a write may have become several chunks, but those are adjacent.
    pub fn count(&self, last: Position, mut event_count: u32) -> u32 {
        let mut superseded = 0;
        for chunk in self.0.iter().rev().skip_while(|chunk| chunk.position > last) {
            let Some(rest) = event_count.checked_sub(chunk.event_count) else { break };
            event_count = rest;
            superseded += chunk.superseded;
        }
        superseded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_gets_the_superseded_events_of_its_own_chunks() {
        let mut events = SupersededEvents::default();
        let chunks = [(1, 5, 0), (2, 3, 3), (4, 1_024, 10), (5, 6, 1), (7, 2, 0)];
        for (position, event_count, superseded) in chunks {
            events.record(CountedChunk { position: Position(position), event_count, superseded });
        }
        let writes = [(1, 5), (2, 3), (3, 0), (5, 1_030), (7, 2)];
        let counts = writes.map(|(last, event_count)| events.count(Position(last), event_count));
        assert_eq!(counts, [0, 3, 0, 11, 0]);
    }
}
