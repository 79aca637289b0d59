//! The encoding of scan requests and responses between nodes.

use bytes::{BufMut, Bytes, BytesMut};
use proto::{
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{Incarnation, Position, RegionId, ResidencyId, Revision, Sequence, ShardId, ViewId},
    token::StreamPosition,
    tombstone,
};

const VERSION: u8 = 1;

/// A request to the node that scans one of its shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardScanRequest {
    /// Opens a session that returns the rows of a view without tombstones.
    Open { view: ViewId, shard: ShardId },
    /// Opens a session that returns the rows of a view with tombstones, because the caller merges
    /// them with its own rows.
    OpenCopy { view: ViewId, shard: ShardId },
    /// Asks for the applied watermarks of all streams of a shard, and for the revision of the
    /// node's definitions.
    Watermarks { shard: ShardId },
    /// Opens a session that returns the rows of all views with this residency, with tombstones, at
    /// one position.
    OpenResidency {
        residency: ResidencyId,
        shard: ShardId,
    },
    /// Asks for the next page of a session.
    Next { session: u64 },
    /// Ends a session.
    Close { session: u64 },
}

/// The response to a scan request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShardScanResponse {
    /// A session was opened.
    Opened {
        session: u64,
        /// The log position at which the rows are read.
        applied: Position,
    },
    /// The next records, end to end.
    Page(Bytes),
    /// The response to [`ShardScanRequest::Watermarks`].
    Watermarks(ReplicaWatermarks),
    /// There are no more records, and the session has ended.
    End,
    /// The node cannot answer, for this reason, and the session has ended.
    Failed(String),
}

/// How far each stream of a shard is applied on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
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
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamWatermark {
    /// The region that the stream comes from.
    pub origin: RegionId,
    pub residency: ResidencyId,
    /// The stream's last applied entry.
    pub stream_position: StreamPosition,
    /// The highest HLC timestamp in the stream so far.
    pub hlc: Hlc,
    /// The extra data of the stream's last *start* record.
    pub start: Bytes,
    /// The position in the stream's transport from which reading continues; 0 if it is not known.
    pub transport_position: u64,
}

pub fn encode_request(request: &ShardScanRequest) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    match request {
        ShardScanRequest::Open { view, shard } => {
            out.put_u8(1);
            out.put_u32_le(view.0);
            out.put_u16_le(shard.0);
        }
        ShardScanRequest::OpenCopy { view, shard } => {
            out.put_u8(3);
            out.put_u32_le(view.0);
            out.put_u16_le(shard.0);
        }
        ShardScanRequest::OpenResidency { residency, shard } => {
            out.put_u8(5);
            out.put_u16_le(residency.0);
            out.put_u16_le(shard.0);
        }
        ShardScanRequest::Watermarks { shard } => {
            out.put_u8(4);
            out.put_u16_le(shard.0);
        }
        ShardScanRequest::Next { session } => {
            out.put_u8(2);
            out.put_u64_le(*session);
        }
        ShardScanRequest::Close { session } => {
            out.put_u8(6);
            out.put_u64_le(*session);
        }
    }
    out.freeze()
}

pub fn decode_request(bytes: &[u8]) -> Result<ShardScanRequest, DecodeError> {
    let mut reader = ByteReader::new(bytes, "scan request");
    check_version(&mut reader)?;
    let request = match reader.u8()? {
        1 => ShardScanRequest::Open {
            view: ViewId(reader.u32()?),
            shard: ShardId(reader.u16()?),
        },
        2 => ShardScanRequest::Next {
            session: reader.u64()?,
        },
        6 => ShardScanRequest::Close {
            session: reader.u64()?,
        },
        3 => ShardScanRequest::OpenCopy {
            view: ViewId(reader.u32()?),
            shard: ShardId(reader.u16()?),
        },
        5 => ShardScanRequest::OpenResidency {
            residency: ResidencyId(reader.u16()?),
            shard: ShardId(reader.u16()?),
        },
        4 => ShardScanRequest::Watermarks {
            shard: ShardId(reader.u16()?),
        },
        _ => return Err(reader.malformed("unknown kind; run the same release on all nodes")),
    };
    reader.finish()?;
    Ok(request)
}

pub fn encode_response(response: &ShardScanResponse) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    match response {
        ShardScanResponse::Opened { session, applied } => {
            out.put_u8(1);
            out.put_u64_le(*session);
            out.put_u64_le(applied.0);
        }
        ShardScanResponse::Page(records) => {
            out.put_u8(2);
            out.extend_from_slice(records);
        }
        ShardScanResponse::Watermarks(watermarks) => {
            out.put_u8(5);
            encode_watermarks(&mut out, watermarks);
        }
        ShardScanResponse::End => out.put_u8(3),
        ShardScanResponse::Failed(reason) => {
            out.put_u8(4);
            out.extend_from_slice(reason.as_bytes());
        }
    }
    out.freeze()
}

pub fn decode_response(bytes: &Bytes) -> Result<ShardScanResponse, DecodeError> {
    let mut reader = ByteReader::new(bytes, "scan response");
    check_version(&mut reader)?;
    match reader.u8()? {
        1 => {
            let (session, applied) = (reader.u64()?, Position(reader.u64()?));
            reader.finish()?;
            Ok(ShardScanResponse::Opened { session, applied })
        }
        2 => Ok(ShardScanResponse::Page(bytes.slice(2..))),
        3 => {
            reader.finish()?;
            Ok(ShardScanResponse::End)
        }
        5 => {
            let watermarks = decode_watermarks(&mut reader)?;
            reader.finish()?;
            Ok(ShardScanResponse::Watermarks(watermarks))
        }
        4 => Ok(ShardScanResponse::Failed(
            String::from_utf8_lossy(reader.rest()).into_owned(),
        )),
        _ => Err(reader.malformed("unknown kind; run the same release on all nodes")),
    }
}

fn encode_watermarks(out: &mut BytesMut, watermarks: &ReplicaWatermarks) {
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
    // The first release stopped reading here, so new fields follow at the end.
    out.put_u64_le(watermarks.deletions.complete.0);
    out.put_u64_le(watermarks.deletions.collected.0);
    for watermark in &watermarks.streams {
        out.put_u64_le(watermark.transport_position);
    }
}

fn decode_watermarks(reader: &mut ByteReader<'_>) -> Result<ReplicaWatermarks, DecodeError> {
    let (revision, applied) = (Revision(reader.u64()?), Position(reader.u64()?));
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
    let mut deletions = tombstone::TombstoneWatermarks::default();
    // The first release does not send these fields. It never collected a tombstone, so the defaults
    // are right.
    if !reader.rest().is_empty() {
        deletions.complete = Hlc(reader.u64()?);
        deletions.collected = Hlc(reader.u64()?);
        for watermark in &mut streams {
            watermark.transport_position = reader.u64()?;
        }
    }
    Ok(ReplicaWatermarks {
        revision,
        applied,
        streams,
        deletions,
    })
}

fn check_version(reader: &mut ByteReader<'_>) -> Result<(), DecodeError> {
    if reader.u8()? == VERSION {
        Ok(())
    } else {
        Err(reader.malformed("unknown version; run the same release on all nodes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutations;

    #[test]
    fn requests_round_trip_and_truncated_ones_are_refused() {
        let open = ShardScanRequest::Open {
            view: ViewId(7),
            shard: ShardId(900),
        };
        let copy = ShardScanRequest::OpenCopy {
            view: ViewId(7),
            shard: ShardId(900),
        };
        let watermarks = ShardScanRequest::Watermarks { shard: ShardId(9) };
        let open_residency = ShardScanRequest::OpenResidency {
            residency: ResidencyId(3),
            shard: ShardId(900),
        };
        for request in [
            open,
            copy,
            open_residency,
            watermarks,
            ShardScanRequest::Next { session: u64::MAX },
        ] {
            let bytes = encode_request(&request);
            assert_eq!(decode_request(&bytes), Ok(request));
            for length in 0..bytes.len() {
                assert!(decode_request(&bytes[..length]).is_err(), "{length}");
            }
        }
        let samples = [encode_request(&open), Bytes::from_static(&[1; 13])];
        let sample_bytes: Vec<&[u8]> = samples.iter().map(AsRef::as_ref).collect();
        mutations::check(10_000, &sample_bytes, |damaged| {
            let _ = decode_request(damaged);
            drop(decode_response(&Bytes::copy_from_slice(damaged)));
        });
    }

    #[test]
    fn responses_round_trip_and_first_release_is_understood() {
        let opened = ShardScanResponse::Opened {
            session: 3,
            applied: Position(9),
        };
        let page = ShardScanResponse::Page(Bytes::from_static(b"records"));
        let watermark = StreamWatermark {
            origin: RegionId(2),
            residency: ResidencyId(0),
            stream_position: StreamPosition::default(),
            hlc: Hlc(5),
            start: Bytes::from_static(b"start"),
            transport_position: 77,
        };
        let watermarks = ReplicaWatermarks {
            revision: Revision(4),
            applied: Position(8),
            streams: vec![watermark.clone(), watermark],
            deletions: tombstone::TombstoneWatermarks {
                complete: Hlc(9),
                collected: Hlc(7),
            },
        };
        let encoded = encode_response(&ShardScanResponse::Watermarks(watermarks.clone()));
        let first_release = encoded.slice(..encoded.len() - 32);
        let Ok(ShardScanResponse::Watermarks(decoded)) = decode_response(&first_release) else {
            panic!("a response of the first release must decode");
        };
        assert_eq!(decoded.deletions, tombstone::TombstoneWatermarks::default());
        assert_eq!(decoded.streams.len(), 2);
        let watermarks = ShardScanResponse::Watermarks(watermarks);
        for response in [
            opened,
            page,
            watermarks,
            ShardScanResponse::End,
            ShardScanResponse::Failed("why".into()),
        ] {
            assert_eq!(decode_response(&encode_response(&response)), Ok(response));
        }
        assert!(decode_response(&Bytes::from_static(&[1])).is_err());
        assert!(decode_response(&Bytes::from_static(&[2, 3])).is_err());
        assert!(decode_response(&Bytes::from_static(&[1, 9])).is_err());
    }
}
