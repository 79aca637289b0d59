//! The Kafka offsets in a partial aggregate: for each partition, that of the last event that was added.
//! They stay with their totals through copies, backups and another number of shards.
//!
//! ```text
//! each partition, ascending: its distance from the previous one × 2 + whether its topic is another, a
//! varint | that topic 4 | offset, as a difference from the previous one
//! ```
//!
//! While a topic is created again, its partitions change over one by one, so each names its topic.

use crate::{event::TopicOffset, limits::PARTITIONS};
use proto::{
    codec::{ByteReader, DecodeError, put_difference, put_varint},
    id::SourcePartition,
};
use smallvec::SmallVec;

/// The largest size of encoded offsets.
pub(crate) const MAX_BYTES: usize = PARTITIONS * (2 + 4 + 10);

/// The last offset of each partition, ordered by partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Offsets(SmallVec<TopicOffset, 4>);

impl Offsets {
    fn search(&self, partition: SourcePartition) -> Result<usize, usize> {
        self.0.binary_search_by_key(&partition, |last| last.partition)
    }

    pub(crate) fn last_of(&self, partition: SourcePartition) -> Option<TopicOffset> {
        self.search(partition).ok().map(|index| self.0[index])
    }

    pub(crate) fn set(&mut self, last: TopicOffset) {
        match self.search(last.partition) {
            Ok(index) => self.0[index] = last,
            Err(index) => self.0.insert(index, last),
        }
    }

    /// Keeps the larger offset within a topic, because retractions reach both sides of a cut in any order.
    pub(crate) fn set_all(&mut self, later: &Self) {
        for last in &later.0 {
            let own = self.last_of(last.partition);
            if own.is_none_or(|own| own.topic != last.topic || own.offset < last.offset) {
                self.set(*last);
            }
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for (last, previous) in self.0.iter().zip([&TopicOffset::FIRST].into_iter().chain(&self.0))
        {
            let distance = u64::from(last.partition.0 - previous.partition.0);
            put_varint(distance << 1 | u64::from(last.topic != previous.topic), out);
            if last.topic != previous.topic {
                out.extend(last.topic.to_le_bytes());
            }
            put_difference(last.offset, previous.offset, out);
        }
    }
}

/// Encoded [`Offsets`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OffsetsView<'a>(pub(crate) &'a [u8]);

impl OffsetsView<'_> {
    /// Decodes only as far as necessary, because most updates have events from a single partition.
    pub(crate) fn last_of(
        self,
        partition: SourcePartition,
    ) -> Result<Option<TopicOffset>, DecodeError> {
        let mut reader = ByteReader::new(self.0, "offsets of events");
        let mut last = TopicOffset::FIRST;
        while !reader.rest().is_empty() {
            last = read_next(last, &mut reader)?;
            if last.partition >= partition {
                return Ok((last.partition == partition).then_some(last));
            }
        }
        Ok(None)
    }

    pub(crate) fn decode(self) -> Result<Offsets, DecodeError> {
        let mut reader = ByteReader::new(self.0, "offsets of events");
        let mut last = TopicOffset::FIRST;
        let mut offsets = SmallVec::with_capacity(self.0.len() / 3);
        while !reader.rest().is_empty() {
            last = read_next(last, &mut reader)?;
            offsets.push(last);
        }
        Ok(Offsets(offsets))
    }
}

#[inline]
fn read_next(
    previous: TopicOffset,
    reader: &mut ByteReader<'_>,
) -> Result<TopicOffset, DecodeError> {
    let head: u16 = reader.varint_as()?;
    let partition = SourcePartition(previous.partition.0.saturating_add((head >> 1).into()));
    let topic = if head & 1 == 1 { reader.u32()? } else { previous.topic };
    Ok(TopicOffset { topic, partition, offset: reader.difference(previous.offset)? })
}
