//! How the shards store the ids of events. These are stored formats.
//!
//! An id is a row in the shard of the partition that its hash selects. The row has the event's time,
//! and says where the accepted copy is.
//!
//! ```text
//! copy   log 8 | digest 8 | number of the chunk, a varint | index in the chunk, a varint
//! ```

use super::{LogId, StreamEvent, StreamPartition, StreamRowKey, StreamRowKind};
use crate::{
    codec::{ByteReader, DecodeError, put_varint},
    id::{RegionId, Revision},
    time::EventTime,
};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

/// Stands for the value of an `event_id`, so that an id takes the same space whatever its length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventIdHash(pub u128);

impl EventIdHash {
    /// Takes the stored bytes of the field.
    pub fn new(id: &[u8]) -> Self {
        Self(xxh3_128(id))
    }

    /// All copies of an event go to this partition, in every region.
    pub fn partition(self) -> StreamPartition {
        StreamPartition::for_number(self.0 as u64)
    }

    pub fn row_key(self) -> StreamRowKey {
        StreamRowKey { partition: self.partition(), kind: StreamRowKind::Id(self) }
    }
}

/// Of the copies of an event, the one with the smallest rank counts. Regions, builds and training
/// sets all use this order, so they choose the same copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyRank {
    pub event_time: EventTime,
    /// A client that fails over sends the later copy to the region that still works. That region
    /// should therefore be the one that has to retract its copy.
    pub accepted_micros: u64,
    pub origin: RegionId,
}

/// The cell of an id's row. The cell is empty if the copy's place is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcceptedCopy {
    pub log: LogId,
    pub chunk: u64,
    pub index: u16,
    /// See [`StreamEvent::digest`].
    pub digest: u64,
}

impl AcceptedCopy {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(size_of::<Self>());
        out.extend(self.log.0.to_le_bytes());
        out.extend(self.digest.to_le_bytes());
        put_varint(self.chunk, &mut out);
        put_varint(self.index.into(), &mut out);
        out
    }

    /// Returns `None` for an empty cell.
    pub fn decode(cell: &[u8]) -> Result<Option<Self>, DecodeError> {
        if cell.is_empty() {
            return Ok(None);
        }
        let mut reader = ByteReader::new(cell, "id of an event");
        let (log, digest) = (LogId(reader.u64()?), reader.u64()?);
        let copy = Self { log, digest, chunk: reader.varint()?, index: reader.varint_as()? };
        reader.finish().map(|()| Some(copy))
    }
}

/// Says of a chunk that its events have lost to the copies of another region, and that the views must
/// subtract them again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retraction {
    /// The chunk in which the region accepted the events. The retraction has the same revision, so it
    /// reaches only the generations that got the events from the log.
    pub chunk: u64,
    pub accepted_at: EventTime,
    pub winner: RegionId,
    /// The log with the winning copies, and the last chunk that has any.
    pub winning_log: LogId,
    pub winning_chunk: u64,
}

impl Retraction {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let own = [self.chunk, self.accepted_at.micros()];
        for number in
            own.into_iter().chain([self.winner.0.into(), self.winning_log.0, self.winning_chunk])
        {
            put_varint(number, out);
        }
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            chunk: reader.varint()?,
            accepted_at: EventTime::saturating(reader.varint()?),
            winner: RegionId(reader.varint_as()?),
            winning_log: LogId(reader.varint()?),
            winning_chunk: reader.varint()?,
        })
    }
}

/// Says which generations may still contain something of a copy that has lost to that of another region.
/// Only a build can remove that. Each field is the revision of the newest build that is affected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leftovers {
    /// The copy was retracted, but differed from the other one, and not all functions have an inverse.
    pub of_different_copy: Revision,
    /// The region could not retract the copy.
    pub of_whole_copy: Revision,
}

impl Leftovers {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(self.of_different_copy.0, &mut out);
        put_varint(self.of_whole_copy.0, &mut out);
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "leftovers of duplicates");
        Ok(Self {
            of_different_copy: Revision(reader.varint()?),
            of_whole_copy: Revision(reader.varint()?),
        })
    }
}

impl StreamEvent {
    /// Tells whether two copies have the same time and values. A missing field equals a null.
    pub fn digest(&self) -> u64 {
        let of_time = xxh3_64_with_seed(&[], self.time.micros());
        self.fields.iter().fold(of_time, |digest, (field, value)| match value {
            Some(value) => xxh3_64_with_seed(value, digest.wrapping_add(field.0.into())),
            None => digest,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        event_stream::{Chunk, ChunkOrigin},
        id::{ClusterId, FeatureId},
        row::CellValue,
    };

    #[test]
    fn stored_bytes_of_an_id_never_change() {
        let copy = AcceptedCopy { log: LogId(7), chunk: 300, index: 5, digest: 9 };
        let cell = copy.encode();
        assert_eq!(cell, [7, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 172, 2, 5]);
        assert_eq!(AcceptedCopy::decode(&cell), Ok(Some(copy)));
        assert_eq!(AcceptedCopy::decode(&[]), Ok(None));
        assert_eq!(EventIdHash::new(b"").0, 0x99aa_06d3_0147_98d8_6001_c324_468d_497f);
    }

    #[test]
    fn stored_bytes_of_a_retraction_never_change() {
        let retraction = Retraction {
            chunk: 1,
            accepted_at: EventTime::saturating(3),
            winner: RegionId(4),
            winning_log: LogId(5),
            winning_chunk: 6,
        };
        let chunk = Chunk {
            cluster: ClusterId(0),
            revision: Revision(9),
            first_offset: 100,
            origin: ChunkOrigin::Retraction(retraction),
            ends_write: false,
            events: Vec::new(),
        };
        assert_eq!(chunk.encode()[16..], [9, 100, 3, 0, 0, 1, 3, 4, 5, 6]);
        assert_eq!(Chunk::decode(&chunk.encode().into()), Ok(chunk));
    }

    #[test]
    fn digest_tells_times_and_values_apart_but_not_nulls_from_missing_fields() {
        let value = |byte: u8| CellValue::Value(vec![byte].into());
        let digest = |micros, cells: &[(u16, CellValue)]| {
            let fields = cells.iter().map(|(id, cell)| (FeatureId(*id), cell.clone())).collect();
            StreamEvent { time: EventTime::saturating(micros), record: None, fields }.digest()
        };
        let first = digest(5, &[(0, value(1))]);
        assert_eq!(digest(5, &[(0, value(1)), (1, CellValue::Null)]), first);
        for other in
            [digest(6, &[(0, value(1))]), digest(5, &[(0, value(2))]), digest(5, &[(1, value(1))])]
        {
            assert_ne!(other, first);
        }
    }
}
