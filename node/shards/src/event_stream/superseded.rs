//! Remembers how many events of recent chunks belonged to deleted or erased keys, so that their
//! write can report them for as long as it may be repeated. Pure.
//!
//! The counts are part of the follower's checkpoint. After a failover, the next follower gets those
//! of later chunks by sending them again.

use proto::{
    codec::{ByteReader, DecodeError, put_difference, put_varint},
    id::Position,
    limits::REQUEST_ID_WINDOW,
    reason::ErrorReason,
};
use serde::{Deserialize, Serialize};
use std::{collections::VecDeque, ops::AddAssign, sync::Arc};

/// The reason with which a key's primary names such events to the follower. It is unambiguous,
/// because only the stream checks event times.
pub(crate) const KEY_WAS_DELETED: ErrorReason = ErrorReason::EventTimeTooOld;
/// Likewise, for the events of a key that an erasure blocks.
pub(crate) const KEY_IS_BLOCKED: ErrorReason = ErrorReason::EventTimeInFuture;
/// The id of a request may be dated ahead, so its repeats can span more than one window.
const RETENTION_MILLIS: u64 = 2 * REQUEST_ID_WINDOW.as_millis() as u64;
/// So many always fit the checkpoint's row. A write with ignored events usually takes two.
const MAX_CHUNKS: usize = 8_192;
/// The size of a part allows no more chunks than this.
const MAX_CHUNKS_PER_WRITE: usize = 64;
/// The event count of an entry that stands for any number of chunks without ignored events. No write
/// has so many events, so none reaches across such an entry.
const OMITTED_CHUNKS: u32 = u32::MAX;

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
    pub appended_at_millis: u64,
    pub event_count: u32,
    /// See [`proto::event_stream::Chunk::ends_write`].
    pub ends_write: bool,
    pub ignored: IgnoredEvents,
}

impl CountedChunk {
    fn is_fully_counted(&self) -> bool {
        self.ignored == IgnoredEvents::default()
    }
}

/// The chunks of a log that have ignored events, each with the later chunks of its write. Usually
/// there are none. The follower clones this for each batch, and most batches do not change it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SupersededEvents(Arc<VecDeque<CountedChunk>>);

impl SupersededEvents {
    pub fn record(&mut self, mut chunk: CountedChunk) {
        let is_omitted = chunk.is_fully_counted() && !self.awaits_rest_of_write();
        if is_omitted {
            chunk.event_count = OMITTED_CHUNKS;
            chunk.ends_write = true;
        }
        if !is_omitted || self.0.back().is_some_and(|last| last.event_count != OMITTED_CHUNKS) {
            Arc::make_mut(&mut self.0).push_back(chunk);
        }
        let is_obsolete = |old: &CountedChunk| {
            old.is_fully_counted()
                || old.appended_at_millis + RETENTION_MILLIS < chunk.appended_at_millis
        };
        while self.0.len() > MAX_CHUNKS || self.0.front().is_some_and(is_obsolete) {
            Arc::make_mut(&mut self.0).pop_front();
        }
    }

    /// Whether the next chunk may belong to a write with ignored events.
    fn awaits_rest_of_write(&self) -> bool {
        let recent = self.0.iter().rev().take(MAX_CHUNKS_PER_WRITE);
        recent.take_while(|chunk| !chunk.ends_write).any(|chunk| !chunk.is_fully_counted())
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
        let mut last_position = 0;
        let mut last_millis = 0;
        for chunk in self.0.iter() {
            put_difference(chunk.position.0, last_position, out);
            put_difference(chunk.appended_at_millis, last_millis, out);
            put_varint(chunk.event_count.into(), out);
            put_varint(chunk.ends_write.into(), out);
            put_varint(chunk.ignored.into(), out);
            last_position = chunk.position.0;
            last_millis = chunk.appended_at_millis;
        }
    }

    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let mut chunks = VecDeque::new();
        let mut position = Position(0);
        let mut appended_at_millis = 0;
        for _ in 0..reader.varint()? {
            position = Position(reader.difference(position.0)?);
            appended_at_millis = reader.difference(appended_at_millis)?;
            chunks.push_back(CountedChunk {
                position,
                appended_at_millis,
                event_count: reader.varint_as()?,
                ends_write: reader.varint()? != 0,
                ignored: reader.varint()?.into(),
            });
        }
        Ok(Self(Arc::new(chunks)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The only chunk of a write, appended one millisecond after the previous position.
    fn chunk(position: u64, event_count: u32, superseded: u32) -> CountedChunk {
        CountedChunk {
            position: Position(position),
            appended_at_millis: position,
            event_count,
            ends_write: true,
            ignored: IgnoredEvents { superseded, erased: 2 * superseded },
        }
    }

    #[test]
    fn repeated_write_gets_its_count_however_many_chunks_follow() {
        // Chunks from Kafka or from an earlier release never say that they end their write.
        for (can_end, max_length) in [(true, 5), (false, 2 * MAX_CHUNKS_PER_WRITE + 4)] {
            let mut events = SupersededEvents::default();
            for position in 1..=100_000 {
                let (event_count, superseded, is_last) = match position {
                    1 => (1_024, 7, false),
                    50_000 => (1_024, 0, false),
                    50_001 => (3, 2, true),
                    _ => (1, 0, true),
                };
                let ends_write = can_end && is_last;
                events.record(CountedChunk {
                    ends_write,
                    ..chunk(position, event_count, superseded)
                });
            }
            let writes = [(2, 1_025), (3, 1), (40_000, 8_000), (50_001, 1_027), (100_000, 8_000)];
            let counts = writes.map(|(last, count)| events.count(Position(last), count).superseded);
            assert_eq!(counts, [7, 0, 0, 2, 0]);
            assert!(events.0.len() <= max_length, "{}", events.0.len());
        }
    }

    #[test]
    fn counts_are_forgotten_once_no_write_can_be_repeated() {
        let mut events = SupersededEvents::default();
        events.record(chunk(1, 5, 3));
        events.record(chunk(1 + RETENTION_MILLIS, 1, 0));
        assert_eq!(events.count(Position(1), 5).superseded, 3);
        events.record(chunk(2 + RETENTION_MILLIS, 1, 0));
        assert!(events.is_empty());
    }

    #[test]
    fn write_gets_the_superseded_events_of_its_own_chunks() {
        let mut events = SupersededEvents::default();
        let chunks = [(1, 5, 0), (2, 3, 3), (4, 1_024, 10), (5, 6, 1), (7, 2, 0)];
        for (position, event_count, superseded) in chunks {
            let ends_write = position != 4;
            events.record(CountedChunk { ends_write, ..chunk(position, event_count, superseded) });
        }
        let writes = [(1, 5), (2, 3), (3, 0), (5, 1_030), (7, 2)];
        let counts = writes.map(|(last, event_count)| events.count(Position(last), event_count));
        assert_eq!(counts.map(|count| count.superseded), [0, 3, 0, 11, 0]);
        let sent = counts.map(|count| IgnoredEvents::from(u64::from(count)));
        assert_eq!(sent.map(|count| count.erased), [0, 6, 0, 22, 0]);
    }
}
