//! The encoding of consistency check requests and responses between nodes.
//!
//! ```text
//! request:  version 1 | kind 1 | shard 2 | digests: ignore cache 1 · rows: residency 2, hash ranges 32 ·
//!           records: residency 2, hashes 8 each · repair: residency 2, complete through 8, records
//! response: version 1 | kind 1 | digests: revision 8, in-sync count 4, each: node 8, residency count 4,
//!           each: residency 2, each hash range: rows 4, hash 8 · rows: revision 8, applied 8, collected 8,
//!           has complete position 1, if so: HLC 8, position 8, each row: hash 8, digest 8, newest 8 ·
//!           records: end to end · repaired · no readable replica · failed: text
//! ```

use crate::shard::CompletePosition;
use bytes::{BufMut, Bytes, BytesMut};
use proto::{
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{NodeId, Position, ResidencyId, Revision, ShardId},
};
use replication::link::RowDigest;
use std::collections::{BTreeMap, BTreeSet};
use store::{HASH_RANGES, HashRangeSet};

const VERSION: u8 = 3;

/// A request to a node that may have a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsistencyRequest {
    /// Asks for a digest of each hash range.
    Digests {
        /// Whether the node reads every row instead of using cached digests.
        ignore_cache: bool,
    },
    /// Asks for a list of the rows in some hash ranges.
    Rows {
        /// The residency of the views to list.
        residency: ResidencyId,
        hash_ranges: HashRangeSet,
    },
    /// Asks for the records of some rows.
    Records {
        /// The residency of the rows' views.
        residency: ResidencyId,
        /// The hashes of the rows in the index.
        hashes: Vec<u64>,
    },
    /// Asks the primary to merge records of other replicas, and to log the result.
    Repair {
        /// The residency of the rows' views.
        residency: ResidencyId,
        /// The replicas that sent the records had every write up to this HLC timestamp.
        complete_through: Hlc,
        /// The records, end to end.
        records: Bytes,
    },
}

/// The response to a consistency check request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsistencyResponse {
    /// The response to [`ConsistencyRequest::Digests`].
    Digests(ShardDigest),
    /// The response to [`ConsistencyRequest::Rows`].
    Rows(RowListing),
    /// The response to [`ConsistencyRequest::Records`].
    Records(Bytes),
    /// The response to [`ConsistencyRequest::Repair`].
    Repaired,
    /// The node has no readable replica.
    NoReadableReplica,
    /// The request failed, for this reason.
    Failed(String),
}

/// The digests of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardDigest {
    /// The revision of the definitions that were used.
    pub revision: Revision,
    /// The nodes with an in-sync replica, according to the placement of the replica's region.
    pub in_sync: BTreeSet<NodeId>,
    /// The digests of each residency, by hash range.
    pub digests: BTreeMap<ResidencyId, Vec<RowSetDigest>>,
}

/// The digest of a set of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RowSetDigest {
    /// The number of rows, including deleted rows whose tombstones are never collected.
    pub rows: u32,
    /// The sum of the row digests.
    pub hash: u64,
}

impl RowSetDigest {
    /// Adds more rows.
    pub const fn add(&mut self, other: Self) {
        self.rows += other.rows;
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

/// The rows that a replica has in some hash ranges.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RowListing {
    /// The revision of the definitions that were used.
    pub revision: Revision,
    /// The log position at which the rows were read.
    pub applied: Position,
    /// Tombstones up to this HLC timestamp may have been collected.
    pub collected: Hlc,
    /// The point up to which the replica has all writes of all regions. `None` on secondaries,
    /// which do not know it.
    pub complete: Option<CompletePosition>,
    /// The rows, by their hashes in the index.
    pub rows: BTreeMap<u64, RowDigest>,
}

impl ShardDigest {
    /// The digest of all rows.
    #[must_use]
    pub fn total(&self) -> RowSetDigest {
        let mut total = RowSetDigest::default();
        self.digests
            .values()
            .flatten()
            .for_each(|digest| total.add(*digest));
        total
    }
}

pub fn encode_request(shard: ShardId, request: &ConsistencyRequest) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    let kind = match request {
        ConsistencyRequest::Digests { .. } => 1,
        ConsistencyRequest::Rows { .. } => 2,
        ConsistencyRequest::Records { .. } => 3,
        ConsistencyRequest::Repair { .. } => 4,
    };
    out.put_u8(kind);
    out.put_u16_le(shard.0);
    match request {
        ConsistencyRequest::Digests { ignore_cache } => out.put_u8((*ignore_cache).into()),
        ConsistencyRequest::Rows {
            residency,
            hash_ranges,
        } => {
            out.put_u16_le(residency.0);
            hash_ranges.0.iter().for_each(|word| out.put_u64_le(*word));
        }
        ConsistencyRequest::Records { residency, hashes } => {
            out.put_u16_le(residency.0);
            hashes.iter().for_each(|hash| out.put_u64_le(*hash));
        }
        ConsistencyRequest::Repair {
            residency,
            complete_through,
            records,
        } => {
            out.put_u16_le(residency.0);
            out.put_u64_le(complete_through.0);
            out.extend_from_slice(records);
        }
    }
    out.freeze()
}

pub fn decode_request(bytes: &Bytes) -> Result<(ShardId, ConsistencyRequest), DecodeError> {
    let (kind, mut reader) = read_header(bytes, "consistency check request")?;
    let shard = ShardId(reader.u16()?);
    let request = match kind {
        1 => ConsistencyRequest::Digests {
            ignore_cache: reader.u8()? == 1,
        },
        2 => {
            let residency = ResidencyId(reader.u16()?);
            let mut hash_ranges = HashRangeSet::default();
            for word in &mut hash_ranges.0 {
                *word = reader.u64()?;
            }
            ConsistencyRequest::Rows {
                residency,
                hash_ranges,
            }
        }
        3 => {
            let residency = ResidencyId(reader.u16()?);
            let mut hashes = Vec::new();
            while !reader.rest().is_empty() {
                hashes.push(reader.u64()?);
            }
            ConsistencyRequest::Records { residency, hashes }
        }
        4 => {
            let (residency, complete_through) = (ResidencyId(reader.u16()?), Hlc(reader.u64()?));
            let records = bytes.slice_ref(reader.rest());
            return Ok((
                shard,
                ConsistencyRequest::Repair {
                    residency,
                    complete_through,
                    records,
                },
            ));
        }
        _ => return Err(reader.malformed("unknown kind; run the same release on all nodes")),
    };
    reader.finish()?;
    Ok((shard, request))
}

pub fn encode_response(response: &ConsistencyResponse) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    match response {
        ConsistencyResponse::Digests(digest) => {
            out.put_u8(1);
            encode_digest(digest, &mut out);
        }
        ConsistencyResponse::Rows(listing) => {
            out.put_u8(2);
            encode_listing(listing, &mut out);
        }
        ConsistencyResponse::Records(records) => {
            out.put_u8(3);
            out.extend_from_slice(records);
        }
        ConsistencyResponse::Repaired => out.put_u8(4),
        ConsistencyResponse::NoReadableReplica => out.put_u8(5),
        ConsistencyResponse::Failed(reason) => {
            out.put_u8(6);
            out.extend_from_slice(reason.as_bytes());
        }
    }
    out.freeze()
}

fn encode_digest(digest: &ShardDigest, out: &mut BytesMut) {
    out.put_u64_le(digest.revision.0);
    out.put_u32_le(digest.in_sync.len() as u32);
    digest
        .in_sync
        .iter()
        .for_each(|node| out.put_u64_le(node.0));
    out.put_u32_le(digest.digests.len() as u32);
    for (residency, range_digests) in &digest.digests {
        out.put_u16_le(residency.0);
        for range_digest in range_digests {
            out.put_u32_le(range_digest.rows);
            out.put_u64_le(range_digest.hash);
        }
    }
}

fn encode_listing(listing: &RowListing, out: &mut BytesMut) {
    out.put_u64_le(listing.revision.0);
    out.put_u64_le(listing.applied.0);
    out.put_u64_le(listing.collected.0);
    out.put_u8(listing.complete.is_some().into());
    if let Some(complete) = listing.complete {
        out.put_u64_le(complete.through.0);
        out.put_u64_le(complete.applied.0);
    }
    for (hash, digest) in &listing.rows {
        out.put_u64_le(*hash);
        out.put_u64_le(digest.digest);
        out.put_u64_le(digest.newest.0);
    }
}

pub fn decode_response(bytes: &Bytes) -> Result<ConsistencyResponse, DecodeError> {
    let (kind, mut reader) = read_header(bytes, "consistency check response")?;
    let response = match kind {
        1 => ConsistencyResponse::Digests(decode_digest(&mut reader)?),
        2 => ConsistencyResponse::Rows(decode_listing(&mut reader)?),
        3 => return Ok(ConsistencyResponse::Records(bytes.slice_ref(reader.rest()))),
        4 => ConsistencyResponse::Repaired,
        5 => ConsistencyResponse::NoReadableReplica,
        6 => {
            let reason = String::from_utf8_lossy(reader.rest()).into_owned();
            return Ok(ConsistencyResponse::Failed(reason));
        }
        _ => return Err(reader.malformed("unknown kind; run the same release on all nodes")),
    };
    reader.finish()?;
    Ok(response)
}

fn decode_digest(reader: &mut ByteReader<'_>) -> Result<ShardDigest, DecodeError> {
    let mut digest = ShardDigest {
        revision: Revision(reader.u64()?),
        ..ShardDigest::default()
    };
    for _ in 0..reader.u32()? {
        digest.in_sync.insert(NodeId(reader.u64()?));
    }
    for _ in 0..reader.u32()? {
        let residency = ResidencyId(reader.u16()?);
        let mut range_digests = Vec::with_capacity(HASH_RANGES);
        for _ in 0..HASH_RANGES {
            let (rows, hash) = (reader.u32()?, reader.u64()?);
            range_digests.push(RowSetDigest { rows, hash });
        }
        digest.digests.insert(residency, range_digests);
    }
    Ok(digest)
}

fn decode_listing(reader: &mut ByteReader<'_>) -> Result<RowListing, DecodeError> {
    let mut listing = RowListing {
        revision: Revision(reader.u64()?),
        applied: Position(reader.u64()?),
        collected: Hlc(reader.u64()?),
        ..RowListing::default()
    };
    if reader.u8()? == 1 {
        listing.complete = Some(CompletePosition {
            through: Hlc(reader.u64()?),
            applied: Position(reader.u64()?),
        });
    }
    while !reader.rest().is_empty() {
        let hash = reader.u64()?;
        let (digest, newest) = (reader.u64()?, Hlc(reader.u64()?));
        listing.rows.insert(hash, RowDigest { digest, newest });
    }
    Ok(listing)
}

fn read_header<'a>(
    bytes: &'a [u8],
    format: &'static str,
) -> Result<(u8, ByteReader<'a>), DecodeError> {
    let mut reader = ByteReader::new(bytes, format);
    if reader.u8()? == VERSION {
        Ok((reader.u8()?, reader))
    } else {
        Err(reader.malformed("unknown version; run the same release on all nodes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutations;

    fn requests() -> [ConsistencyRequest; 4] {
        let residency = ResidencyId(3);
        [
            ConsistencyRequest::Digests { ignore_cache: true },
            ConsistencyRequest::Rows {
                residency,
                hash_ranges: [0, 200].into_iter().collect(),
            },
            ConsistencyRequest::Records {
                residency,
                hashes: vec![1, u64::MAX],
            },
            ConsistencyRequest::Repair {
                residency,
                complete_through: Hlc(9),
                records: Bytes::from_static(b"records"),
            },
        ]
    }

    fn responses() -> [ConsistencyResponse; 6] {
        let range_digests = (0..HASH_RANGES as u32).map(|hash_range| RowSetDigest {
            rows: hash_range,
            hash: u64::MAX - u64::from(hash_range),
        });
        let digest = RowDigest {
            digest: 5,
            newest: Hlc(6),
        };
        [
            ConsistencyResponse::Digests(ShardDigest {
                revision: Revision(4),
                in_sync: [NodeId(3), NodeId(u64::MAX)].into(),
                digests: [(ResidencyId(0), range_digests.collect())].into(),
            }),
            ConsistencyResponse::Rows(RowListing {
                revision: Revision(4),
                applied: Position(8),
                collected: Hlc(2),
                complete: Some(CompletePosition {
                    through: Hlc(7),
                    applied: Position(6),
                }),
                rows: [(1, digest), (u64::MAX, digest)].into(),
            }),
            ConsistencyResponse::Records(Bytes::from_static(b"records")),
            ConsistencyResponse::Repaired,
            ConsistencyResponse::NoReadableReplica,
            ConsistencyResponse::Failed("why".into()),
        ]
    }

    #[test]
    fn requests_and_responses_round_trip_and_damage_does_not_panic() {
        for request in requests() {
            let bytes = encode_request(ShardId(900), &request);
            assert_eq!(decode_request(&bytes), Ok((ShardId(900), request)));
        }
        let encoded_responses: Vec<Bytes> = responses().iter().map(encode_response).collect();
        for (bytes, response) in encoded_responses.iter().zip(responses()) {
            assert_eq!(decode_response(bytes), Ok(response));
        }
        let encoded_requests = requests().map(|request| encode_request(ShardId(900), &request));
        let samples: Vec<&[u8]> = encoded_responses
            .iter()
            .chain(&encoded_requests)
            .map(|bytes| &bytes[..])
            .collect();
        mutations::check(10_000, &samples, |damaged| {
            let damaged = Bytes::copy_from_slice(damaged);
            drop(decode_request(&damaged));
            drop(decode_response(&damaged));
        });
    }
}
