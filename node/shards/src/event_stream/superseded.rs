//! Remembers how many events of recent chunks belonged to deleted or erased keys, so that their
//! write can report them. Pure.
//!
//! The counts are part of the follower's checkpoint. After a failover, the next follower gets those
//! of later chunks by sending them again.

use proto::{
    codec::{ByteReader, DecodeError, put_difference, put_varint},
    id::Position,
    reason::ErrorReason,
};
use serde::{Deserialize, Serialize};
use std::{collections::VecDeque, ops::AddAssign};

/// The reason with which a key's primary names such events to the follower. It is unambiguous,
/// because only the stream checks event times.
pub(crate) const KEY_WAS_DELETED: ErrorReason = ErrorReason::EventTimeTooOld;
/// Likewise, for the events of a key that an erasure blocks.
pub(crate) const KEY_IS_BLOCKED: ErrorReason = ErrorReason::EventTimeInFuture;
/// A writer asks as soon as its chunks are counted, so few others can have followed them.
const MAX_CHUNKS: usize = 1_024;

/// The numbers of events that their keys did not count. Nodes send both as one number, which equals
/// `superseded` in the formats without blocking erasures.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub(super) struct IgnoredEvents {
    pub superseded: u32,
    pub erased: u32,
}

impl From<u64> for IgnoredEvents {
    fn from(both: u64) -> Self {
        Self { superseded: both as u32, erased: (both >> u32::BITS) as u32 }
    }
}

impl From<IgnoredEvents> for u64 {
    fn from(events: IgnoredEvents) -> Self {
        (Self::from(events.erased) << u32::BITS) | Self::from(events.superseded)
    }
}

impl AddAssign for IgnoredEvents {
    fn add_assign(&mut self, other: Self) {
        self.superseded += other.superseded;
        self.erased += other.erased;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CountedChunk {
    /// The entry that has appended the chunk.
    pub position: Position,
    pub event_count: u32,
    pub ignored: IgnoredEvents,
}

/// The chunks of a log, from the oldest one with ignored events. Usually there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SupersededEvents(VecDeque<CountedChunk>);

impl SupersededEvents {
    pub fn record(&mut self, chunk: CountedChunk) {
        self.0.push_back(chunk);
        let has_none = |old: &CountedChunk| old.ignored == IgnoredEvents::default();
        while self.0.len() > MAX_CHUNKS || self.0.front().is_some_and(has_none) {
            self.0.pop_front();
        }
    }

    /// Counts the ignored ones among the last `event_count` events up to a position. One part of
    /// a write may have become several chunks, but those are adjacent.
    pub fn count(&self, last: Position, mut event_count: u32) -> IgnoredEvents {
        let mut ignored = IgnoredEvents::default();
        for chunk in self.0.iter().rev().skip_while(|chunk| chunk.position > last) {
            let Some(rest) = event_count.checked_sub(chunk.event_count) else { break };
            event_count = rest;
            ignored += chunk.ignored;
        }
        ignored
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The stored form is the number of chunks, and then the fields of each, all as varints.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.0.len() as u64, out);
        let mut previous = 0;
        for CountedChunk { position, event_count, ignored } in &self.0 {
            put_difference(position.0, previous, out);
            put_varint((*event_count).into(), out);
            put_varint((*ignored).into(), out);
            previous = position.0;
        }
    }

    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let mut events = Self::default();
        let mut position = Position(0);
        for _ in 0..reader.varint()? {
            position = Position(reader.difference(position.0)?);
            let event_count = reader.varint_as()?;
            events.record(CountedChunk { position, event_count, ignored: reader.varint()?.into() });
        }
        Ok(events)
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
            let ignored = IgnoredEvents { superseded, erased: 2 * superseded };
            events.record(CountedChunk { position: Position(position), event_count, ignored });
        }
        let writes = [(1, 5), (2, 3), (3, 0), (5, 1_030), (7, 2)];
        let counts = writes.map(|(last, event_count)| events.count(Position(last), event_count));
        assert_eq!(counts.map(|count| count.superseded), [0, 3, 0, 11, 0]);
        let sent = counts.map(|count| IgnoredEvents::from(u64::from(count)));
        assert_eq!(sent.map(|count| count.erased), [0, 6, 0, 22, 0]);
    }
}
