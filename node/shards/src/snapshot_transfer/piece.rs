//! One piece of a snapshot, which is the payload of one call.

use crate::shard::SnapshotId;
use bytes::Bytes;
use proto::{codec::bytes_field, id::ProcessRunId};
use serde::{Deserialize, Serialize};

/// One piece of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPiece {
    /// The snapshot that the piece belongs to.
    pub snapshot: SnapshotId,
    /// The number of the piece. Numbers start at 0 and have no gaps.
    pub number: u32,
    pub content: SnapshotPieceContent,
}

/// The content of a piece.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotPieceContent {
    /// The first piece. It names the process run of the receiver for which the snapshot is meant.
    Begin(ProcessRunId),
    /// A part of the replication protocol's checkpoint of the shard.
    Base(#[serde(with = "bytes_field")] Bytes),
    /// A chunk of rows for the store.
    Rows(#[serde(with = "bytes_field")] Bytes),
    /// The last piece.
    End,
}

#[cfg(test)]
mod tests {
    use super::*;
    use peer::encoding::{decode_unversioned, encode_unversioned};
    use proto::id::{Epoch, Incarnation, ShardId};
    use replication::FencingToken;

    #[test]
    fn pieces_survive_a_round_trip_and_truncated_ones_are_refused() {
        let snapshot = SnapshotId {
            shard: ShardId(900),
            fence: FencingToken { incarnation: Incarnation(2), epoch: Epoch(7) },
            session: 5,
        };
        let contents = [
            SnapshotPieceContent::Begin(ProcessRunId(77)),
            SnapshotPieceContent::Base(Bytes::from_static(b"base")),
            SnapshotPieceContent::Rows(Bytes::from_static(b"rows")),
            SnapshotPieceContent::End,
        ];
        for (number, content) in contents.into_iter().enumerate() {
            let piece = SnapshotPiece { snapshot, number: number as u32, content };
            let bytes = encode_unversioned(&piece);
            assert_eq!(decode_unversioned(&bytes), Ok(piece));
            for length in 0..bytes.len() {
                assert!(decode_unversioned::<SnapshotPiece>(&bytes[..length]).is_err());
            }
        }
    }
}
