//! The binary format of a shard's state.
//!
//! ```text
//! last, commit: epoch 4, position 8 each | tombstone watermark 8 | largest HLC 8 | reset group 8 |
//! health 1 | streams: count 4, then (origin 2, residency 2, incarnation 4, sequence 8, HLC 8,
//! closed 8, link position 8) each |
//! starts: count 4, then (origin 2, residency 2, length 4, extras) each |
//! attachment 1: 0, or 1 and (file 8, crc-32c 4)
//! ```

use super::{ShardHealth, ShardState, SnapshotAttachment, StoredWatermark};
use bytes::Bytes;
use proto::{
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{Epoch, Incarnation, LogPosition, Position, RegionId, ResidencyId, Sequence, StreamKey},
};

impl ShardState {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for end in [self.last, self.commit] {
            out.extend(end.epoch.0.to_le_bytes());
            out.extend(end.position.0.to_le_bytes());
        }
        out.extend(self.tombstone_watermark.0.to_le_bytes());
        out.extend(self.largest_hlc.0.to_le_bytes());
        out.extend(self.reset_group.to_le_bytes());
        out.push(match self.health {
            ShardHealth::Complete => 0,
            ShardHealth::Installing => 1,
            ShardHealth::Quarantined => 2,
        });
        out.extend((self.streams.len() as u32).to_le_bytes());
        for (stream, watermark) in &self.streams {
            put_stream(out, *stream);
            out.extend(watermark.incarnation.0.to_le_bytes());
            let numbers = [
                watermark.sequence.0,
                watermark.hlc.0,
                watermark.closed.0,
                watermark.transport_position,
            ];
            numbers.iter().for_each(|number| out.extend(number.to_le_bytes()));
        }
        out.extend((self.stream_starts.len() as u32).to_le_bytes());
        for (stream, extras) in &self.stream_starts {
            put_stream(out, *stream);
            out.extend((extras.len() as u32).to_le_bytes());
            out.extend(extras);
        }
        out.push(u8::from(self.snapshot_attachment.is_some()));
        if let Some(SnapshotAttachment { file, crc }) = self.snapshot_attachment {
            out.extend(file.to_le_bytes());
            out.extend(crc.to_le_bytes());
        }
    }

    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let mut end =
            || Ok(LogPosition { epoch: Epoch(reader.u32()?), position: Position(reader.u64()?) });
        let last = end()?;
        let commit = end()?;
        let tombstone_watermark = Hlc(reader.u64()?);
        let largest_hlc = Hlc(reader.u64()?);
        let reset_group = reader.u64()?;
        let health = match reader.u8()? {
            0 => ShardHealth::Complete,
            1 => ShardHealth::Installing,
            2 => ShardHealth::Quarantined,
            _ => return Err(reader.malformed("its health is unknown")),
        };
        let streams =
            (0..reader.u32()?).map(|_| decode_watermark(reader)).collect::<Result<_, _>>()?;
        let stream_starts =
            (0..reader.u32()?).map(|_| decode_start(reader)).collect::<Result<_, _>>()?;
        let snapshot_attachment = match reader.u8()? {
            0 => None,
            _ => Some(SnapshotAttachment { file: reader.u64()?, crc: reader.u32()? }),
        };
        Ok(Self {
            last,
            commit,
            streams,
            tombstone_watermark,
            largest_hlc,
            health,
            reset_group,
            stream_starts,
            snapshot_attachment,
        })
    }
}

fn put_stream(out: &mut Vec<u8>, stream: StreamKey) {
    out.extend(stream.origin.0.to_le_bytes());
    out.extend(stream.residency.0.to_le_bytes());
}

fn decode_stream(reader: &mut ByteReader<'_>) -> Result<StreamKey, DecodeError> {
    Ok(StreamKey { origin: RegionId(reader.u16()?), residency: ResidencyId(reader.u16()?) })
}

fn decode_watermark(
    reader: &mut ByteReader<'_>,
) -> Result<(StreamKey, StoredWatermark), DecodeError> {
    let stream = decode_stream(reader)?;
    let watermark = StoredWatermark {
        incarnation: Incarnation(reader.u32()?),
        sequence: Sequence(reader.u64()?),
        hlc: Hlc(reader.u64()?),
        closed: Hlc(reader.u64()?),
        transport_position: reader.u64()?,
    };
    Ok((stream, watermark))
}

fn decode_start(reader: &mut ByteReader<'_>) -> Result<(StreamKey, Bytes), DecodeError> {
    let stream = decode_stream(reader)?;
    let length = reader.u32()? as usize;
    Ok((stream, Bytes::copy_from_slice(reader.take(length)?)))
}
