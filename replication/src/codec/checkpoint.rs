//! Encodes and decodes the shard checkpoint that snapshots and segments contain.

use super::{put_log_position, read_log_position};
use crate::{
    checkpoint::ShardCheckpoint,
    deduplication::{DeduplicationTable, WriteReceipt},
    streams::{StreamHead, StreamHeadMap},
};
use proto::{
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{Incarnation, Position, ResidencyId, Sequence},
    request::{RequestFingerprint, RequestId, RequestPartNumber, RowSummary},
};

/// The version that is written and read.
const VERSION: u8 = 3;
/// An empty receipt with this part says through which time requests were evicted. Nodes of the
/// previous release take it for an ordinary one, and no request has so many parts.
const EVICTION_MARK: RequestPartNumber = RequestPartNumber(u16::MAX);

/// Encodes a shard's checkpoint.
pub fn encode_checkpoint(base: &ShardCheckpoint) -> Vec<u8> {
    let mut out = vec![VERSION];
    put_log_position(&mut out, base.committed);
    out.extend(base.incarnation.0.to_le_bytes());
    out.extend(base.hlc.0.to_le_bytes());
    out.extend((base.heads.iter().count() as u32).to_le_bytes());
    for (residency, head) in base.heads.iter() {
        put_head(&mut out, residency, head);
    }
    let mark = base
        .requests
        .evicted_through_millis()
        .map(|millis| ((RequestId::from_parts(millis, 0), EVICTION_MARK), WriteReceipt::default()));
    out.extend(((base.requests.len() + usize::from(mark.is_some())) as u32).to_le_bytes());
    let mark = mark.as_ref().map(|(key, receipt)| (key, receipt));
    for ((request, part), receipt) in base.requests.iter().chain(mark) {
        out.extend(request.as_bytes());
        out.extend(part.0.to_le_bytes());
        put_receipt(&mut out, receipt);
    }
    out
}

fn put_head(out: &mut Vec<u8>, residency: ResidencyId, head: &StreamHead) {
    out.extend(residency.0.to_le_bytes());
    out.extend(head.incarnation.0.to_le_bytes());
    out.extend(head.sequence.0.to_le_bytes());
    let extras = head.encode_extras();
    out.extend((extras.len() as u32).to_le_bytes());
    out.extend(extras);
}

fn put_receipt(out: &mut Vec<u8>, receipt: &WriteReceipt) {
    out.extend(receipt.position.0.to_le_bytes());
    out.extend(receipt.residency.0.to_le_bytes());
    out.extend(receipt.incarnation.0.to_le_bytes());
    out.extend(receipt.sequence.0.to_le_bytes());
    out.extend(receipt.hlc.0.to_le_bytes());
    receipt.outcome.encode(out);
    out.push(u8::from(receipt.fingerprint.is_some()));
    if let Some(fingerprint) = receipt.fingerprint {
        fingerprint.encode(out);
    }
}

/// Decodes a shard's checkpoint.
pub fn decode_checkpoint(bytes: &[u8]) -> Result<ShardCheckpoint, DecodeError> {
    let reader = &mut ByteReader::new(bytes, "shard checkpoint");
    if reader.u8()? != VERSION {
        return Err(reader.malformed("this release does not support its version; update this node, or use the version that wrote it"));
    }
    let base = ShardCheckpoint {
        committed: read_log_position(reader)?,
        incarnation: Incarnation(reader.u32()?),
        hlc: Hlc(reader.u64()?),
        heads: read_heads(reader)?,
        requests: read_requests(reader)?,
    };
    reader.finish()?;
    Ok(base)
}

fn read_heads(reader: &mut ByteReader<'_>) -> Result<StreamHeadMap, DecodeError> {
    let mut heads = StreamHeadMap::default();
    for _ in 0..reader.u32()? {
        let residency = ResidencyId(reader.u16()?);
        let incarnation = Incarnation(reader.u32()?);
        let sequence = Sequence(reader.u64()?);
        let length = reader.u32()? as usize;
        let head = StreamHead::from_extras(incarnation, sequence, reader.take(length)?)?;
        heads.restore(residency, head);
    }
    Ok(heads)
}

fn read_requests(reader: &mut ByteReader<'_>) -> Result<DeduplicationTable, DecodeError> {
    let mut requests = DeduplicationTable::default();
    for _ in 0..reader.u32()? {
        let request = RequestId::from_stored(reader.array()?);
        let part = RequestPartNumber(reader.u16()?);
        let receipt = WriteReceipt {
            position: Position(reader.u64()?),
            residency: ResidencyId(reader.u16()?),
            incarnation: Incarnation(reader.u32()?),
            sequence: Sequence(reader.u64()?),
            hlc: Hlc(reader.u64()?),
            outcome: RowSummary::decode(reader)?,
            fingerprint: if reader.u8()? > 0 {
                Some(RequestFingerprint::decode(reader)?)
            } else {
                None
            },
        };
        if part == EVICTION_MARK {
            requests.mark_evicted_through(request.issued_millis());
        } else {
            requests.restore((request, part), receipt);
        }
    }
    Ok(requests)
}
