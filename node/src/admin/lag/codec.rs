//! Encodes a node's lag report for its peers.
//!
//! ```text
//! version 2 | readable shards 4, each 2 | stalenesses 2, each: region 2 | staleness 8 (µs, all ones for unknown)
//!           | primaries 4, each 2
//!           | links 4, each: shard 2 | region 2 | state 1 | if disconnected or blocked: reason
//!           | outboxes 4, each: shard 2 | residency 2 | entries 8 (all ones for unknown) | bytes 8
//!           | outbox problems 2, each: residency 2 | reason
//! ```
//!
//! A reason is a length of 2 bytes and its text. All numbers are little endian. The format is never
//! stored.

use super::{NodeLagReport, OutboxBacklog, ReportedLinkState};
use bytes::Bytes;
use proto::{
    codec::{ByteReader, DecodeError},
    id::{RegionId, ResidencyId, ShardId},
};
use std::time::Duration;

const VERSION: u8 = 2;
const UNKNOWN: u64 = u64::MAX;
/// Reasons contain errors of libraries, whose length has no limit.
const MAX_REASON_BYTES: usize = 2_000;

const LIVE: u8 = 0;
const REPLAY: u8 = 1;
const GAP: u8 = 2;
const SNAPSHOT: u8 = 3;
const BLOCKED: u8 = 4;
const DISCONNECTED: u8 = 5;

/// Encodes a report.
pub(crate) fn encode(report: &NodeLagReport) -> Bytes {
    let mut out = vec![VERSION];
    put_shards(report.readable.iter(), report.readable.len(), &mut out);
    out.extend((report.staleness_by_region.len() as u16).to_le_bytes());
    for (region, staleness) in &report.staleness_by_region {
        out.extend(region.0.to_le_bytes());
        let micros = |staleness: Duration| u64::try_from(staleness.as_micros()).unwrap_or(UNKNOWN);
        out.extend(staleness.map_or(UNKNOWN, micros).to_le_bytes());
    }
    put_shards(report.primaries.iter(), report.primaries.len(), &mut out);
    put_length(report.links.len(), &mut out);
    for ((shard, region), link) in &report.links {
        out.extend(shard.0.to_le_bytes());
        out.extend(region.0.to_le_bytes());
        put_link(link, &mut out);
    }
    put_length(report.outboxes.len(), &mut out);
    for ((shard, residency), backlog) in &report.outboxes {
        out.extend(shard.0.to_le_bytes());
        out.extend(residency.0.to_le_bytes());
        out.extend(backlog.entries.unwrap_or(UNKNOWN).to_le_bytes());
        out.extend(backlog.bytes.to_le_bytes());
    }
    out.extend((report.outbox_problems.len() as u16).to_le_bytes());
    for (residency, reason) in &report.outbox_problems {
        out.extend(residency.0.to_le_bytes());
        put_reason(reason, &mut out);
    }
    out.into()
}

fn put_length(length: usize, out: &mut Vec<u8>) {
    let length = u32::try_from(length).expect("a node has fewer than 2^32 streams");
    out.extend(length.to_le_bytes());
}

fn put_shards<'a>(shards: impl Iterator<Item = &'a ShardId>, count: usize, out: &mut Vec<u8>) {
    put_length(count, out);
    shards.for_each(|shard| out.extend(shard.0.to_le_bytes()));
}

fn put_link(link: &ReportedLinkState, out: &mut Vec<u8>) {
    out.push(match link {
        ReportedLinkState::Live => LIVE,
        ReportedLinkState::Replay => REPLAY,
        ReportedLinkState::Gap => GAP,
        ReportedLinkState::Snapshot => SNAPSHOT,
        ReportedLinkState::Disconnected(_) => DISCONNECTED,
        ReportedLinkState::Blocked(_) => BLOCKED,
    });
    if let Some(reason) = link.problem() {
        put_reason(reason, out);
    }
}

/// Writes a reason, without what exceeds the maximum length.
fn put_reason(reason: &str, out: &mut Vec<u8>) {
    let reason = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];
    out.extend((reason.len() as u16).to_le_bytes());
    out.extend_from_slice(reason.as_bytes());
}

/// Decodes the report of another node.
pub(crate) fn decode(bytes: &[u8]) -> Result<NodeLagReport, DecodeError> {
    let mut reader = ByteReader::new(bytes, "lag report of a node");
    if reader.u8()? != VERSION {
        return Err(reader
            .malformed("its version is unknown to this node; run the same release on all nodes"));
    }
    let mut report = NodeLagReport::default();
    for _ in 0..reader.u32()? {
        report.readable.insert(ShardId(reader.u16()?));
    }
    for _ in 0..reader.u16()? {
        let region = RegionId(reader.u16()?);
        let staleness = decode_optional(reader.u64()?).map(Duration::from_micros);
        report.staleness_by_region.insert(region, staleness);
    }
    for _ in 0..reader.u32()? {
        report.primaries.insert(ShardId(reader.u16()?));
    }
    for _ in 0..reader.u32()? {
        let stream = (ShardId(reader.u16()?), RegionId(reader.u16()?));
        let link = read_link(&mut reader)?;
        report.links.insert(stream, link);
    }
    for _ in 0..reader.u32()? {
        let stream = (ShardId(reader.u16()?), ResidencyId(reader.u16()?));
        let backlog = OutboxBacklog {
            entries: decode_optional(reader.u64()?),
            bytes: reader.u64()?,
        };
        report.outboxes.insert(stream, backlog);
    }
    for _ in 0..reader.u16()? {
        let residency = ResidencyId(reader.u16()?);
        let reason = read_reason(&mut reader)?;
        report.outbox_problems.insert(residency, reason);
    }
    reader.finish()?;
    Ok(report)
}

fn decode_optional(number: u64) -> Option<u64> {
    (number != UNKNOWN).then_some(number)
}

fn read_link(reader: &mut ByteReader<'_>) -> Result<ReportedLinkState, DecodeError> {
    Ok(match reader.u8()? {
        LIVE => ReportedLinkState::Live,
        REPLAY => ReportedLinkState::Replay,
        GAP => ReportedLinkState::Gap,
        SNAPSHOT => ReportedLinkState::Snapshot,
        DISCONNECTED => ReportedLinkState::Disconnected(read_reason(reader)?),
        BLOCKED => ReportedLinkState::Blocked(read_reason(reader)?),
        _ => return Err(reader.malformed("the state of a link is unknown")),
    })
}

fn read_reason(reader: &mut ByteReader<'_>) -> Result<String, DecodeError> {
    let length = usize::from(reader.u16()?);
    Ok(String::from_utf8_lossy(reader.take(length)?).into_owned())
}
