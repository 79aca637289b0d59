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

/// The largest size of encoded offsets.
pub(crate) const MAX_BYTES: usize = PARTITIONS * (2 + 4 + 10);

/// The last offset of each partition, ordered by partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Offsets(Vec<TopicOffset>);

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

    pub(crate) fn set_all(&mut self, later: &Self) {
        later.0.iter().for_each(|last| self.set(*last));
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

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "offsets of events");
        let mut last = TopicOffset::FIRST;
        let mut offsets = Vec::with_capacity(bytes.len() / 2);
        while !reader.rest().is_empty() {
            let head: u16 = reader.varint_as()?;
            last.partition.0 = last.partition.0.saturating_add((head >> 1).into());
            if head & 1 == 1 {
                last.topic = reader.u32()?;
            }
            last.offset = reader.difference(last.offset)?;
            offsets.push(last);
        }
        Ok(Self(offsets))
    }
}
