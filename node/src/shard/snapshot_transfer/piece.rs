//! Encodes one piece of a snapshot, which is the payload of one call.
//!
//! ```text
//! kind 1 | shard 2 | incarnation 4 | epoch 4 | session 4 | number 4 | content
//! begin: process run 8 · base: bytes of the shard's checkpoint · rows: a chunk of the store · end: nothing
//! ```

use crate::shard::SnapshotId;
use bytes::{BufMut, Bytes, BytesMut};
use proto::{
    codec::{ByteReader, DecodeError},
    id::{Epoch, Incarnation, ProcessRunId, ShardId},
};
use replication::FencingToken;

/// One piece of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotPiece {
    /// The snapshot that the piece belongs to.
    pub snapshot: SnapshotId,
    /// The number of the piece. Numbers start at 0 and have no gaps.
    pub number: u32,
    pub content: SnapshotPieceContent,
}

/// The content of a piece.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotPieceContent {
    /// The first piece. It names the process run of the receiver for which the snapshot is meant.
    Begin(ProcessRunId),
    /// A part of the replication protocol's checkpoint of the shard.
    Base(Bytes),
    /// A chunk of rows for the store.
    Rows(Bytes),
    /// The last piece.
    End,
}

impl SnapshotPiece {
    /// Encodes the piece.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let (kind, content): (u8, &[u8]) = match &self.content {
            SnapshotPieceContent::Begin(process_run) => (1, &process_run.0.to_le_bytes()),
            SnapshotPieceContent::Base(bytes) => (2, bytes),
            SnapshotPieceContent::Rows(bytes) => (3, bytes),
            SnapshotPieceContent::End => (4, &[]),
        };
        let mut out = BytesMut::with_capacity(32 + content.len());
        out.put_u8(kind);
        out.put_u16_le(self.snapshot.shard.0);
        out.put_u32_le(self.snapshot.fence.incarnation.0);
        out.put_u32_le(self.snapshot.fence.epoch.0);
        out.put_u32_le(self.snapshot.session);
        out.put_u32_le(self.number);
        out.put_slice(content);
        out.freeze()
    }

    /// Decodes a piece.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "snapshot piece");
        let kind = reader.u8()?;
        let shard = ShardId(reader.u16()?);
        let fence = FencingToken {
            incarnation: Incarnation(reader.u32()?),
            epoch: Epoch(reader.u32()?),
        };
        let snapshot = SnapshotId {
            shard,
            fence,
            session: reader.u32()?,
        };
        let number = reader.u32()?;
        let content = match kind {
            1 => SnapshotPieceContent::Begin(ProcessRunId(reader.u64()?)),
            2 => SnapshotPieceContent::Base(bytes.slice_ref(reader.rest())),
            3 => SnapshotPieceContent::Rows(bytes.slice_ref(reader.rest())),
            4 => SnapshotPieceContent::End,
            _ => return Err(reader.malformed("unknown kind")),
        };
        Ok(Self {
            snapshot,
            number,
            content,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutations;

    #[test]
    fn pieces_survive_a_round_trip_and_truncated_ones_are_refused() {
        let snapshot = SnapshotId {
            shard: ShardId(900),
            fence: FencingToken {
                incarnation: Incarnation(2),
                epoch: Epoch(7),
            },
            session: 5,
        };
        let contents = [
            SnapshotPieceContent::Begin(ProcessRunId(77)),
            SnapshotPieceContent::Base(Bytes::from_static(b"base")),
            SnapshotPieceContent::Rows(Bytes::from_static(b"rows")),
            SnapshotPieceContent::End,
        ];
        for (number, content) in contents.into_iter().enumerate() {
            let piece = SnapshotPiece {
                snapshot,
                number: number as u32,
                content,
            };
            let bytes = piece.encode();
            assert_eq!(SnapshotPiece::decode(&bytes).unwrap(), piece);
            assert!(SnapshotPiece::decode(&bytes.slice(..18)).is_err());
            mutations::check(5_000, &[&bytes], |damaged| {
                drop(SnapshotPiece::decode(&Bytes::copy_from_slice(damaged)));
            });
        }
    }
}
