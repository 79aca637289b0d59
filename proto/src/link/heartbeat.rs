//! The heartbeat that a node sends four times a second to each partition that it ships to.
//!
//! ```text
//! after the head
//!    node 8 | process run 8 | clock 8
//!    echoes 4   | each: node 8 | process run 8 | clock 8
//!    closed 4   | each: shard 2 | residency 2 | incarnation 4 | sequence 8 | HLC 8 | elapsed 4
//!    reports 4  | each: origin 2 | shard 2 | residency 2 | incarnation 4 | sequence 8 | HLC 8
//! ```
//!
//! All clocks are monotonic, in microseconds: the first one is the sender's, an echo has that of
//! its node. A closed timestamp was determined `elapsed` microseconds before the sender's clock
//! showed the first value, when its replication round was sent to the replicas. It does not cover
//! writes that were acknowledged later. The largest value of `elapsed` means that this time is
//! unknown.

use super::{FORMAT, HEAD_BYTES, KIND_HEARTBEAT, LinkRecordHeader, begin_record, finish_record};
use crate::{
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{
        ClusterId, Incarnation, NodeId, ProcessRunId, RegionId, ResidencyId, Sequence, ShardId,
        StreamId,
    },
    limits::{LINK_CLOSED_TIMESTAMPS, LINK_ECHOES, LINK_REPORTS},
    token::StreamPosition,
};
use bytes::Bytes;

const UNKNOWN_ELAPSED_MICROS: u32 = u32::MAX;

/// A heartbeat of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    pub cluster: ClusterId,
    /// The node's region.
    pub origin: RegionId,
    pub node: NodeId,
    /// The node's process run.
    pub process_run: ProcessRunId,
    /// The node's monotonic clock, in microseconds.
    pub clock_micros: u64,
    /// Clock readings that other nodes sent, returned to them.
    pub echoes: Vec<NodeClockEcho>,
    /// The closed timestamps of the streams whose primary is this node.
    pub closed_timestamps: Vec<HeartbeatClosedTimestamp>,
    /// The stream positions of other regions that are durable in this region.
    pub reports: Vec<DurabilityReport>,
}

/// Another node's clock reading, plus the time since it arrived here. When the heartbeat is sent,
/// that node's clock shows at least this value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeClockEcho {
    /// The node whose clock it is.
    pub node: NodeId,
    /// The node's process run.
    pub process_run: ProcessRunId,
    /// The clock of that process run, in microseconds.
    pub clock_micros: u64,
}

/// The closed timestamp of a replication stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatClosedTimestamp {
    /// The stream's shard; its origin is the heartbeat's.
    pub shard: ShardId,
    /// The regions that receive the stream.
    pub residency: ResidencyId,
    /// The stream's last acknowledged position when the replication round was sent. The default if
    /// nothing was acknowledged yet.
    pub position: StreamPosition,
    /// No entry after `position` has a timestamp at or below this one.
    pub hlc: Hlc,
    /// The time between the replication round and the heartbeat, in microseconds; `None` if it is
    /// unknown. With `None` and HLC 0, the closed timestamp only reports the stream's end.
    pub elapsed_micros: Option<u32>,
}

/// How far a replication stream of another region is durable here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DurabilityReport {
    pub stream: StreamId,
    /// The position that is on the disks of all in-sync replicas here.
    pub position: StreamPosition,
    /// The closed timestamp of the shard: every entry of its streams with a timestamp at or below
    /// this one is on these disks, and so is the closed timestamp itself.
    pub closed_timestamp: Hlc,
}

impl Heartbeat {
    /// Encodes the heartbeat as a record.
    ///
    /// # Panics
    /// If one of the lists exceeds its limit. The code that fills them respects it.
    pub fn encode(&self) -> Bytes {
        assert!(self.echoes.len() <= LINK_ECHOES, "echoes are bounded");
        assert!(
            self.closed_timestamps.len() <= LINK_CLOSED_TIMESTAMPS,
            "closed timestamps are bounded"
        );
        assert!(self.reports.len() <= LINK_REPORTS, "reports are bounded");
        let stream = StreamId {
            origin: self.origin,
            shard: LinkRecordHeader::NO_SHARD,
            residency: LinkRecordHeader::NO_RESIDENCY,
        };
        let cluster = self.cluster;
        let mut out = begin_record(&LinkRecordHeader { cluster, stream }, KIND_HEARTBEAT);
        for number in [self.node.0, self.process_run.0, self.clock_micros] {
            out.extend(number.to_le_bytes());
        }
        put_list(&mut out, &self.echoes, |out, echo| {
            for number in [echo.node.0, echo.process_run.0, echo.clock_micros] {
                out.extend(number.to_le_bytes());
            }
        });
        put_list(&mut out, &self.closed_timestamps, |out, closed| {
            out.extend(closed.shard.0.to_le_bytes());
            out.extend(closed.residency.0.to_le_bytes());
            put_position(out, closed.position);
            out.extend(closed.hlc.0.to_le_bytes());
            out.extend(closed.elapsed_micros.unwrap_or(UNKNOWN_ELAPSED_MICROS).to_le_bytes());
        });
        put_list(&mut out, &self.reports, |out, report| {
            out.extend(report.stream.origin.0.to_le_bytes());
            out.extend(report.stream.shard.0.to_le_bytes());
            out.extend(report.stream.residency.0.to_le_bytes());
            put_position(out, report.position);
            out.extend(report.closed_timestamp.0.to_le_bytes());
        });
        finish_record(out)
    }
}

fn put_list<T>(out: &mut Vec<u8>, list: &[T], put_item: impl Fn(&mut Vec<u8>, &T)) {
    out.extend((list.len() as u32).to_le_bytes());
    list.iter().for_each(|item| put_item(out, item));
}

fn put_position(out: &mut Vec<u8>, position: StreamPosition) {
    out.extend(position.incarnation.0.to_le_bytes());
    out.extend(position.sequence.0.to_le_bytes());
}

pub(super) fn decode(head: LinkRecordHeader, bytes: &[u8]) -> Result<Heartbeat, DecodeError> {
    let reader = &mut ByteReader::new(&bytes[HEAD_BYTES..], FORMAT);
    let heartbeat = Heartbeat {
        cluster: head.cluster,
        origin: head.stream.origin,
        node: NodeId(reader.u64()?),
        process_run: ProcessRunId(reader.u64()?),
        clock_micros: reader.u64()?,
        echoes: read_list(reader, LINK_ECHOES, read_echo)?,
        closed_timestamps: read_list(reader, LINK_CLOSED_TIMESTAMPS, read_closed_timestamp)?,
        reports: read_list(reader, LINK_REPORTS, read_report)?,
    };
    reader.finish()?;
    Ok(heartbeat)
}

fn read_list<'a, T>(
    reader: &mut ByteReader<'a>,
    limit: usize,
    read_item: impl Fn(&mut ByteReader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.u32()? as usize;
    if count > limit {
        return Err(reader.malformed("one of its lists is longer than it may be"));
    }
    (0..count).map(|_| read_item(reader)).collect()
}

fn read_echo(reader: &mut ByteReader<'_>) -> Result<NodeClockEcho, DecodeError> {
    Ok(NodeClockEcho {
        node: NodeId(reader.u64()?),
        process_run: ProcessRunId(reader.u64()?),
        clock_micros: reader.u64()?,
    })
}

fn read_closed_timestamp(
    reader: &mut ByteReader<'_>,
) -> Result<HeartbeatClosedTimestamp, DecodeError> {
    Ok(HeartbeatClosedTimestamp {
        shard: ShardId(reader.u16()?),
        residency: ResidencyId(reader.u16()?),
        position: read_position(reader)?,
        hlc: Hlc(reader.u64()?),
        elapsed_micros: Some(reader.u32()?)
            .filter(|elapsed_micros| *elapsed_micros != UNKNOWN_ELAPSED_MICROS),
    })
}

fn read_report(reader: &mut ByteReader<'_>) -> Result<DurabilityReport, DecodeError> {
    Ok(DurabilityReport {
        stream: StreamId {
            origin: RegionId(reader.u16()?),
            shard: ShardId(reader.u16()?),
            residency: ResidencyId(reader.u16()?),
        },
        position: read_position(reader)?,
        closed_timestamp: Hlc(reader.u64()?),
    })
}

fn read_position(reader: &mut ByteReader<'_>) -> Result<StreamPosition, DecodeError> {
    Ok(StreamPosition {
        incarnation: Incarnation(reader.u32()?),
        sequence: Sequence(reader.u64()?),
    })
}
