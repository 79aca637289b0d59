//! The messages of scans between nodes, and the stored form of a replica's watermarks:
//!
//! ```text
//! 0x01 0x05 | revision 8 | applied 8 | count 4
//! each stream: origin 2 | residency 2 | incarnation 4 | sequence 8 | HLC 8 | length 4 | start
//! complete HLC 8 | collected HLC 8 | each stream: transport position 8
//! ```

use bytes::{BufMut, Bytes};
use proto::{
    codec::{ByteReader, DecodeError, bytes_field},
    hlc::Hlc,
    id::{Incarnation, Position, RegionId, ResidencyId, Revision, RowSetId, Sequence, ShardId},
    token::StreamPosition,
    tombstone,
};
use serde::{Deserialize, Serialize};

const STORED_PREFIX: [u8; 2] = [1, 5];

/// A request to the node that scans one of its shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardScanRequest {
    /// Opens a session that returns the rows of a view without tombstones.
    Open { view: RowSetId, shard: ShardId },
    /// Opens a session that returns the rows of a view with tombstones, because the caller merges
    /// them with its own rows. The overlays of an aggregate view follow its bases and are of the same
    /// moment, so the caller never has an overlay without its base.
    OpenCopy { view: RowSetId, shard: ShardId },
    /// Asks for the applied watermarks of all streams of a shard, and for the revision of the
    /// node's definitions.
    Watermarks { shard: ShardId },
    /// Opens a session that returns the rows of all views with this residency, with tombstones, at
    /// one position.
    OpenResidency { residency: ResidencyId, shard: ShardId },
    /// Asks for the next page of a session.
    Next { session: u64 },
    /// Ends a session.
    Close { session: u64 },
}

/// The response to a scan request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardScanResponse {
    /// A session was opened.
    Opened {
        session: u64,
        /// The log position at which the rows are read.
        applied: Position,
    },
    /// The next records, end to end.
    Page(#[serde(with = "bytes_field")] Bytes),
    /// The response to [`ShardScanRequest::Watermarks`].
    Watermarks(ReplicaWatermarks),
    /// There are no more records, and the session has ended.
    End,
    /// The node cannot answer, for this reason, and the session has ended.
    Failed(String),
}

/// How far each stream of a shard is applied on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaWatermarks {
    /// The revision of the node's definitions. A receiver with older definitions may not know all
    /// views that the watermarks cover.
    pub revision: Revision,
    /// The position of the shard's log: the watermarks cover all local entries at or below it.
    pub applied: Position,
    pub streams: Vec<StreamWatermark>,
    /// The shard's tombstone watermarks.
    pub deletions: tombstone::TombstoneWatermarks,
}

/// How far one stream is applied on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamWatermark {
    /// The region that the stream comes from.
    pub origin: RegionId,
    pub residency: ResidencyId,
    /// The stream's last applied entry.
    pub stream_position: StreamPosition,
    /// The highest HLC timestamp in the stream so far.
    pub hlc: Hlc,
    /// The extra data of the stream's last *start* record.
    #[serde(with = "bytes_field")]
    pub start: Bytes,
    /// The position in the stream's transport from which reading continues; 0 if it is not known.
    pub transport_position: u64,
}

pub fn encode_watermarks(watermarks: &ReplicaWatermarks) -> Vec<u8> {
    let mut out = STORED_PREFIX.to_vec();
    out.put_u64_le(watermarks.revision.0);
    out.put_u64_le(watermarks.applied.0);
    out.put_u32_le(watermarks.streams.len() as u32);
    for watermark in &watermarks.streams {
        out.put_u16_le(watermark.origin.0);
        out.put_u16_le(watermark.residency.0);
        out.put_u32_le(watermark.stream_position.incarnation.0);
        out.put_u64_le(watermark.stream_position.sequence.0);
        out.put_u64_le(watermark.hlc.0);
        out.put_u32_le(watermark.start.len() as u32);
        out.extend_from_slice(&watermark.start);
    }
    out.put_u64_le(watermarks.deletions.complete.0);
    out.put_u64_le(watermarks.deletions.collected.0);
    for watermark in &watermarks.streams {
        out.put_u64_le(watermark.transport_position);
    }
    out
}

pub fn decode_watermarks(bytes: &[u8]) -> Result<ReplicaWatermarks, DecodeError> {
    let mut reader = ByteReader::new(bytes, "watermarks of a snapshot");
    if reader.take(STORED_PREFIX.len())? != STORED_PREFIX {
        return Err(reader.malformed("unknown version; run the same release on all nodes"));
    }
    let revision = Revision(reader.u64()?);
    let applied = Position(reader.u64()?);
    let count = reader.u32()?;
    let mut streams = Vec::new();
    for _ in 0..count {
        streams.push(StreamWatermark {
            origin: RegionId(reader.u16()?),
            residency: ResidencyId(reader.u16()?),
            stream_position: StreamPosition {
                incarnation: Incarnation(reader.u32()?),
                sequence: Sequence(reader.u64()?),
            },
            hlc: Hlc(reader.u64()?),
            start: {
                let length = reader.u32()? as usize;
                Bytes::copy_from_slice(reader.take(length)?)
            },
            transport_position: 0,
        });
    }
    let complete = Hlc(reader.u64()?);
    let collected = Hlc(reader.u64()?);
    let deletions = tombstone::TombstoneWatermarks { complete, collected };
    for watermark in &mut streams {
        watermark.transport_position = reader.u64()?;
    }
    reader.finish()?;
    Ok(ReplicaWatermarks { revision, applied, streams, deletions })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{proptest, sample::Index};

    #[test]
    fn stored_watermarks_keep_their_format_and_damaged_ones_do_not_panic() {
        let watermarks = ReplicaWatermarks {
            revision: Revision(4),
            applied: Position(8),
            streams: vec![StreamWatermark {
                origin: RegionId(2),
                residency: ResidencyId(3),
                stream_position: StreamPosition {
                    incarnation: Incarnation(1),
                    sequence: Sequence(6),
                },
                hlc: Hlc(5),
                start: Bytes::from_static(b"go"),
                transport_position: 10,
            }],
            deletions: tombstone::TombstoneWatermarks { complete: Hlc(9), collected: Hlc(7) },
        };
        let streams: &[u8] = b"\x01\x05\x04\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x01\0\0\0\
            \x02\0\x03\0\x01\0\0\0\x06\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x02\0\0\0go";
        let stored = [streams, &[9, 7, 10].map(u64::to_le_bytes).concat()].concat();
        assert_eq!(encode_watermarks(&watermarks), stored);
        assert_eq!(decode_watermarks(&stored).as_ref(), Ok(&watermarks));
        assert!((0..stored.len()).all(|length| decode_watermarks(&stored[..length]).is_err()));
        proptest!(|(at: Index, byte: u8)| {
            let mut damaged = stored.clone();
            *at.get_mut(&mut damaged) = byte;
            drop(decode_watermarks(&damaged));
        });
    }
}
