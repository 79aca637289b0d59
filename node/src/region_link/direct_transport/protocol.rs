//! The frames on a link between regions.
//!
//! ```text
//! length 4 (of the rest) | kind 1 | body
//! reader:  HELLO         version 2 | cluster 16 | region 2 | residency 2
//!          READ          shard 2 | from: 0 beginning, 1 position, 2 milliseconds, 1 | value 8
//!          STOP          shard 2
//!          FLOW          shard 2 | 1: send, 0: pause, 1
//! server:  STARTED       shard 2: later frames of this shard answer the oldest READ without a STARTED
//!          RECORD        shard 2 | position 8 | a link record
//!          HEARTBEAT     count 4 | each: shard 2 | position 8 | a link record: the heartbeat
//!          UNAVAILABLE   shard 2: the log no longer has the next position to read
//!          REDIRECT      shard 2 | the link address of the shard's leader, UTF-8, or nothing
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use proto::{
    codec::{ByteReader, DecodeError},
    id::{ClusterId, RegionId, ResidencyId, ShardId},
    limits::LINK_RECORD_BYTES,
};
use replication::link::ReadStart;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The protocol version. Both ends must use the same one.
pub(super) const VERSION: u16 = 2;
/// The limit on the length of a frame: a link record and its other fields.
const MAX_FRAME_BYTES: usize = LINK_RECORD_BYTES + (1 << 20);

const HELLO: u8 = 1;
const READ: u8 = 2;
const STOP: u8 = 3;
const FLOW: u8 = 4;
const RECORD: u8 = 16;
const HEARTBEAT: u8 = 17;
const UNAVAILABLE: u8 = 18;
const REDIRECT: u8 = 19;
const STARTED: u8 = 20;

/// A frame from the node that reads a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReaderFrame {
    Hello {
        version: u16,
        cluster: ClusterId,
        region: RegionId,
        residency: ResidencyId,
    },
    Read(ShardId, ReadStart),
    Stop(ShardId),
    /// Pauses a shard, or continues it: whether the server sends entries.
    Flow(ShardId, bool),
}

/// A frame from the node whose log is read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ServerFrame {
    Started(ShardId),
    Record {
        shard: ShardId,
        position: u64,
        record: Bytes,
    },
    Heartbeat {
        positions: Vec<(ShardId, u64)>,
        heartbeat: Bytes,
    },
    PositionUnavailable(ShardId),
    Redirect(ShardId, String),
}

impl ReaderFrame {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_frame(out, |out| match self {
            Self::Hello {
                version,
                cluster,
                region,
                residency,
            } => {
                out.put_u8(HELLO);
                out.put_u16_le(*version);
                out.put_u128_le(cluster.0);
                out.put_u16_le(region.0);
                out.put_u16_le(residency.0);
            }
            Self::Read(shard, from) => {
                let (kind, value) = match from {
                    ReadStart::Beginning => (0, 0),
                    ReadStart::Position(position) => (1, *position),
                    ReadStart::Time(millis) => (2, *millis),
                };
                out.put_u8(READ);
                out.put_u16_le(shard.0);
                out.put_u8(kind);
                out.put_u64_le(value);
            }
            Self::Stop(shard) => {
                out.put_u8(STOP);
                out.put_u16_le(shard.0);
            }
            Self::Flow(shard, is_flowing) => {
                out.put_u8(FLOW);
                out.put_u16_le(shard.0);
                out.put_u8(u8::from(*is_flowing));
            }
        });
    }

    pub(super) fn decode(frame: &Bytes) -> Result<Self, DecodeError> {
        let reader = &mut ByteReader::new(frame, "link reader frame");
        let reader_frame = match reader.u8()? {
            HELLO => Self::Hello {
                version: reader.u16()?,
                cluster: ClusterId(u128::from_le_bytes(reader.array()?)),
                region: RegionId(reader.u16()?),
                residency: ResidencyId(reader.u16()?),
            },
            READ => {
                let shard = ShardId(reader.u16()?);
                let (kind, value) = (reader.u8()?, reader.u64()?);
                let from =
                    match kind {
                        0 => ReadStart::Beginning,
                        1 => ReadStart::Position(value),
                        2 => ReadStart::Time(value),
                        _ => return Err(reader.malformed(
                            "unknown kind of start position; run the same release in all regions",
                        )),
                    };
                Self::Read(shard, from)
            }
            STOP => Self::Stop(ShardId(reader.u16()?)),
            FLOW => Self::Flow(ShardId(reader.u16()?), reader.u8()? == 1),
            _ => return Err(reader.malformed("unknown kind; run the same release in all regions")),
        };
        reader.finish()?;
        Ok(reader_frame)
    }
}

impl ServerFrame {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_frame(out, |out| match self {
            Self::Record {
                shard,
                position,
                record,
            } => {
                out.put_u8(RECORD);
                out.put_u16_le(shard.0);
                out.put_u64_le(*position);
                out.extend_from_slice(record);
            }
            Self::Heartbeat {
                positions,
                heartbeat,
            } => {
                out.put_u8(HEARTBEAT);
                out.put_u32_le(positions.len() as u32);
                for (shard, position) in positions {
                    out.put_u16_le(shard.0);
                    out.put_u64_le(*position);
                }
                out.extend_from_slice(heartbeat);
            }
            Self::Started(shard) => {
                out.put_u8(STARTED);
                out.put_u16_le(shard.0);
            }
            Self::PositionUnavailable(shard) => {
                out.put_u8(UNAVAILABLE);
                out.put_u16_le(shard.0);
            }
            Self::Redirect(shard, address) => {
                out.put_u8(REDIRECT);
                out.put_u16_le(shard.0);
                out.extend_from_slice(address.as_bytes());
            }
        });
    }

    pub(super) fn decode(frame: &Bytes) -> Result<Self, DecodeError> {
        let reader = &mut ByteReader::new(frame, "link server frame");
        Ok(match reader.u8()? {
            RECORD => Self::Record {
                shard: ShardId(reader.u16()?),
                position: reader.u64()?,
                record: frame.slice(11..),
            },
            HEARTBEAT => {
                let count = reader.u32()?;
                let mut positions = Vec::new();
                for _ in 0..count {
                    positions.push((ShardId(reader.u16()?), reader.u64()?));
                }
                let heartbeat = frame.slice(5 + positions.len() * 10..);
                Self::Heartbeat {
                    positions,
                    heartbeat,
                }
            }
            STARTED => Self::Started(ShardId(reader.u16()?)),
            UNAVAILABLE => Self::PositionUnavailable(ShardId(reader.u16()?)),
            REDIRECT => {
                let shard = ShardId(reader.u16()?);
                let address = String::from_utf8(frame[3..].to_vec());
                let address = address.map_err(|_| reader.malformed("its address is not UTF-8"))?;
                Self::Redirect(shard, address)
            }
            _ => return Err(reader.malformed("unknown kind; run the same release in all regions")),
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
        reader_frames
            .iter()
            .for_each(|frame| frame.encode(&mut out));
        server_frames
            .iter()
            .for_each(|frame| frame.encode(&mut out));
        // The pipe passes a few bytes at a time.
        let (mut sender, receiver) = tokio::io::duplex(7);
        let bytes = out.to_vec();
        tokio::spawn(async move {
            drop(tokio::io::AsyncWriteExt::write_all(&mut sender, &bytes).await);
        });
        let mut frames = FrameReader::new(receiver);
        for frame in reader_frames {
            assert_eq!(
                ReaderFrame::decode(&frames.next().await.unwrap()),
                Ok(frame)
            );
        }
        for server_frame in server_frames {
            assert_eq!(
                ServerFrame::decode(&frames.next().await.unwrap()),
                Ok(server_frame)
            );
        }
        let end = frames.next().await.unwrap_err();
        assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn too_long_and_truncated_frames_are_refused() {
        let length_prefix = ((MAX_FRAME_BYTES + 1) as u32).to_le_bytes();
        let error = FrameReader::new(&length_prefix[..])
            .next()
            .await
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        let mut out = BytesMut::new();
        ReaderFrame::Read(ShardId(1), ReadStart::Beginning).encode(&mut out);
        let frame = out.split_off(4).freeze();
        for length in 0..frame.len() {
            assert!(
                ReaderFrame::decode(&frame.slice(..length)).is_err(),
                "{length}"
            );
        }
    }
}
