//! The frames on a link between regions.
//!
//! Each frame begins with the length of its rest, in 4 bytes. Records are on the hot path and have
//! this layout, little endian. All other frames are in the format of `postcard`.
//!
//! ```text
//! RECORD 1 | shard 2 | position 8 | a link record
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use peer::encoding::{PeerDecodeError, decode_unversioned, encode_unversioned};
use proto::{
    codec::{ByteReader, bytes_field},
    id::{ClusterId, NodeId, RegionId, ResidencyId, ShardId},
    limits::LINK_RECORD_BYTES,
};
use replication::link::ReadStart;
use serde::{Deserialize, Serialize};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The protocol version. Both ends must use the same one. Raise it when a frame changes.
pub(super) const VERSION: u16 = 4;
/// The limit on the length of a frame: a link record and its other fields.
const MAX_FRAME_BYTES: usize = LINK_RECORD_BYTES + (1 << 20);

/// The first byte of a record. The other frames begin with the index of their variant, which is lower.
const RECORD: u8 = 16;

/// A frame from the node that reads a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ReaderFrame {
    /// The first frame. This variant and its version stay first, so that all releases find them.
    Hello {
        version: u16,
        cluster: ClusterId,
        region: RegionId,
        residency: ResidencyId,
        node: NodeId,
    },
    Read(ShardId, ReadStart),
    Stop(ShardId),
    /// Pauses a shard, or continues it: whether the server sends entries.
    Flow(ShardId, bool),
}

/// A frame from the node whose log is read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ServerFrame {
    /// Later frames of this shard answer the oldest `Read` that had no `Started` yet.
    Started(ShardId),
    Heartbeat {
        positions: Vec<(ShardId, u64)>,
        /// A link record.
        #[serde(with = "bytes_field")]
        heartbeat: Bytes,
    },
    /// The log no longer has the next position to read.
    PositionUnavailable(ShardId),
    /// Names the link address of the shard's leader; empty if it is not known.
    Redirect(ShardId, String),
    /// This variant stays last: serde counts a skipped variant when it encodes, but not when it
    /// decodes.
    #[serde(skip)]
    Record { shard: ShardId, position: u64, record: Bytes },
}

impl ReaderFrame {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_frame(out, |out| out.extend_from_slice(&encode_unversioned(self)));
    }

    pub(super) fn decode(frame: &Bytes) -> Result<Self, PeerDecodeError> {
        decode_unversioned(frame)
    }
}

impl ServerFrame {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_frame(out, |out| {
            let Self::Record { shard, position, record } = self else {
                return out.extend_from_slice(&encode_unversioned(self));
            };
            out.put_u8(RECORD);
            out.put_u16_le(shard.0);
            out.put_u64_le(*position);
            out.extend_from_slice(record);
        });
    }

    pub(super) fn decode(frame: &Bytes) -> Result<Self, PeerDecodeError> {
        let mut reader = ByteReader::new(frame, "link server frame");
        if reader.u8()? != RECORD {
            return decode_unversioned(frame);
        }
        Ok(Self::Record {
            shard: ShardId(reader.u16()?),
            position: reader.u64()?,
            record: frame.slice_ref(reader.rest()),
        })
    }
}

fn encode_frame(out: &mut BytesMut, put: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_u32_le(0);
    put(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

/// Splits the bytes of a connection into frames.
pub(super) struct FrameReader<R> {
    source: R,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(source: R) -> Self {
        let buffer = BytesMut::new();
        Self { source, buffer }
    }

    /// Returns the next frame. This is cancel-safe: no bytes are lost if the future is dropped.
    pub(super) async fn next(&mut self) -> io::Result<Bytes> {
        loop {
            if let Some(length) = self.buffer.first_chunk::<4>() {
                let length = u32::from_le_bytes(*length) as usize;
                if length > MAX_FRAME_BYTES {
                    let reason = format!(
                        "a frame has {length} bytes; at most {MAX_FRAME_BYTES} are allowed"
                    );
                    return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
                }
                if self.buffer.len() >= 4 + length {
                    self.buffer.advance(4);
                    return Ok(self.buffer.split_to(length).freeze());
                }
                self.buffer.reserve(4 + length - self.buffer.len());
            }
            if self.source.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_round_trip_when_they_arrive_in_small_pieces() {
        let reader_frames = [
            ReaderFrame::Hello {
                version: VERSION,
                cluster: ClusterId(7),
                region: RegionId(2),
                residency: ResidencyId(3),
                node: NodeId(4),
            },
            ReaderFrame::Read(ShardId(9), ReadStart::Beginning),
            ReaderFrame::Read(ShardId(9), ReadStart::Position(77)),
            ReaderFrame::Read(ShardId(9), ReadStart::Time(1_795_000_000_000)),
            ReaderFrame::Stop(ShardId(9)),
            ReaderFrame::Flow(ShardId(9), true),
        ];
        let server_frames = [
            ServerFrame::Started(ShardId(1)),
            ServerFrame::Record {
                shard: ShardId(1),
                position: 5,
                record: Bytes::from_static(b"record"),
            },
            ServerFrame::Heartbeat {
                positions: vec![(ShardId(1), 5), (ShardId(2), 0)],
                heartbeat: Bytes::from_static(b"heartbeat"),
            },
            ServerFrame::PositionUnavailable(ShardId(1)),
            ServerFrame::Redirect(ShardId(1), "10.0.0.1:6573".into()),
            ServerFrame::Redirect(ShardId(1), String::new()),
        ];
        let mut out = BytesMut::new();
        reader_frames.iter().for_each(|frame| frame.encode(&mut out));
        server_frames.iter().for_each(|frame| frame.encode(&mut out));
        // The pipe passes a few bytes at a time.
        let (mut sender, receiver) = tokio::io::duplex(7);
        let bytes = out.to_vec();
        tokio::spawn(async move {
            drop(tokio::io::AsyncWriteExt::write_all(&mut sender, &bytes).await);
        });
        let mut frames = FrameReader::new(receiver);
        for frame in reader_frames {
            assert_eq!(ReaderFrame::decode(&frames.next().await.unwrap()), Ok(frame));
        }
        for server_frame in server_frames {
            assert_eq!(ServerFrame::decode(&frames.next().await.unwrap()), Ok(server_frame));
        }
        let end = frames.next().await.unwrap_err();
        assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn too_long_and_truncated_frames_are_refused() {
        let length_prefix = ((MAX_FRAME_BYTES + 1) as u32).to_le_bytes();
        let error = FrameReader::new(&length_prefix[..]).next().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        let mut out = BytesMut::new();
        ReaderFrame::Read(ShardId(1), ReadStart::Beginning).encode(&mut out);
        let frame = out.split_off(4).freeze();
        for length in 0..frame.len() {
            assert!(ReaderFrame::decode(&frame.slice(..length)).is_err(), "{length}");
        }
    }
}
