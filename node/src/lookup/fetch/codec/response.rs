//! Encodes and decodes the response with rows.

use super::{FetchVersion, put_length, put_token, read_token};
use crate::{
    lookup::fetch::local_shards::{NodeFetchRequest, NodeFetchResponse, ShardReadStatus},
    peer::message_header::{begin_message, finish_message},
};
use bytes::Bytes;
use gateway::lookup::{
    fetch::{EntityRead, EntityRows, NodeRows},
    layout::RowLayout,
    staging::StagedRows,
};
use proto::{
    codec::{ByteReader, DecodeError},
    id::{ClusterId, RegionId},
    limits::MESSAGE_BYTES,
};
use replication::token::TokenCoverage;
use std::{sync::Arc, time::Duration};

const ROWS: u8 = 0;
const TOO_LARGE: u8 = 1;

const COVERED: u8 = 0;
const NOT_YET: u8 = 1;
const LOST: u8 = 2;

const UNKNOWN_STALENESS: u64 = u64::MAX;
const UNKNOWN_SCHEMA: u32 = u32::MAX;

/// A decoded response.
#[derive(Debug, PartialEq)]
pub enum DecodedResponse {
    Rows(NodeFetchResponse),
    /// The rows are too large for a message.
    TooLarge,
}

/// Encodes a response. `known_views` tells for each view of each requested group whether the
/// response has its rows.
#[must_use]
pub fn encode_response(
    response: &NodeFetchResponse,
    known_views: &[Vec<bool>],
    version: FetchVersion,
    cluster: ClusterId,
) -> Bytes {
    let all_rows = response.rows.groups.iter().flat_map(|rows| &rows.views);
    let row_bytes: usize = all_rows.map(StagedRows::estimate_encoded_bytes).sum();
    let mut out = begin_message(version as u16, row_bytes.min(MESSAGE_BYTES) + (1 << 10));
    out.push(ROWS);
    for shard in &response.shards {
        put_shard(shard, version, &mut out);
    }
    put_token(&response.token, cluster, &mut out);
    for (rows, known_views) in response.rows.groups.iter().zip(known_views) {
        let mut views = rows.views.iter();
        for is_known in known_views {
            if *is_known {
                let staging = views.next().expect("every known view was read");
                put_rows(staging, &mut out);
            } else {
                out.extend(UNKNOWN_SCHEMA.to_le_bytes());
            }
            if out.len() > MESSAGE_BYTES {
                return encode_too_large(version);
            }
        }
    }
    finish_message(out)
}

fn put_shard(shard: &ShardReadStatus, version: FetchVersion, out: &mut Vec<u8>) {
    out.push(u8::from(shard.is_read));
    out.push(match shard.coverage {
        TokenCoverage::Covered => COVERED,
        TokenCoverage::NotYet => NOT_YET,
        TokenCoverage::Lost => LOST,
    });
    put_staleness(shard.staleness, out);
    match version {
        FetchVersion::OwnRegionStaleness => {}
        FetchVersion::AllRegionsStaleness => {
            let count = u16::try_from(shard.staleness_by_origin.len())
                .expect("ids of regions have 16 bits");
            out.extend(count.to_le_bytes());
            for (origin, staleness) in &shard.staleness_by_origin {
                out.extend(origin.0.to_le_bytes());
                put_staleness(*staleness, out);
            }
        }
    }
}

fn put_staleness(staleness: Option<Duration>, out: &mut Vec<u8>) {
    let micros =
        |staleness: Duration| u64::try_from(staleness.as_micros()).unwrap_or(UNKNOWN_STALENESS);
    out.extend(staleness.map_or(UNKNOWN_STALENESS, micros).to_le_bytes());
}

fn encode_too_large(version: FetchVersion) -> Bytes {
    let mut out = begin_message(version as u16, 1);
    out.push(TOO_LARGE);
    finish_message(out)
}

fn put_rows(staging: &StagedRows, out: &mut Vec<u8>) {
    let start = out.len();
    put_length(0, out);
    staging.encode(out);
    let length = u32::try_from(out.len() - start - 4).expect("a staging area is limited to 64 MiB");
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

/// Decodes the response to `request`.
pub fn decode_response(
    bytes: &[u8],
    request: &NodeFetchRequest,
    cluster: ClusterId,
) -> Result<DecodedResponse, DecodeError> {
    let (version, mut reader) = FetchVersion::read_version(bytes, "rows of another node")?;
    match reader.u8()? {
        ROWS => {}
        TOO_LARGE => return reader.finish().map(|()| DecodedResponse::TooLarge),
        _ => return Err(reader.malformed("its kind is unknown")),
    }
    let mut shards = Vec::with_capacity(request.shard_indexes.len());
    let mut is_read = vec![false; request.fetch.shards.len()];
    for index in &request.shard_indexes {
        let shard = read_shard(&mut reader, version)?;
        is_read[usize::from(*index)] = shard.is_read;
        shards.push(shard);
    }
    let applied = read_token(&mut reader, cluster)?;
    let groups = request
        .fetch
        .groups
        .iter()
        .zip(request.selection.key_indexes());
    let groups = groups.map(|(group, keys)| {
        let mut keys = keys.clone();
        keys.retain(|key| is_read[usize::from(group.shard_indexes[*key as usize])]);
        read_group(&mut reader, group, keys)
    });
    let rows = NodeRows {
        groups: groups.collect::<Result<_, _>>()?,
    };
    reader.finish()?;
    Ok(DecodedResponse::Rows(NodeFetchResponse {
        rows,
        shards,
        token: applied,
    }))
}

fn read_shard(
    reader: &mut ByteReader<'_>,
    version: FetchVersion,
) -> Result<ShardReadStatus, DecodeError> {
    let (is_read, coverage, staleness) = (reader.u8()?, reader.u8()?, read_staleness(reader)?);
    let coverage = match coverage {
        COVERED => TokenCoverage::Covered,
        NOT_YET => TokenCoverage::NotYet,
        LOST => TokenCoverage::Lost,
        _ => return Err(reader.malformed("the value for the token coverage is unknown")),
    };
    let staleness_by_origin = match version {
        // This version has no staleness relative to other regions, so it is unknown.
        FetchVersion::OwnRegionStaleness => Vec::new(),
        FetchVersion::AllRegionsStaleness => (0..reader.u16()?)
            .map(|_| Ok((RegionId(reader.u16()?), read_staleness(reader)?)))
            .collect::<Result<_, DecodeError>>()?,
    };
    Ok(ShardReadStatus {
        is_read: is_read == 1,
        coverage,
        staleness,
        staleness_by_origin,
    })
}

fn read_staleness(reader: &mut ByteReader<'_>) -> Result<Option<Duration>, DecodeError> {
    let micros = reader.u64()?;
    Ok((micros != UNKNOWN_STALENESS).then(|| Duration::from_micros(micros)))
}

fn read_group(
    reader: &mut ByteReader<'_>,
    group: &EntityRead,
    keys: Vec<u32>,
) -> Result<EntityRows, DecodeError> {
    let views = group
        .views
        .iter()
        .map(|layout| read_rows(reader, layout, keys.len()));
    let views = views.collect::<Result<_, _>>()?;
    Ok(EntityRows { keys, views })
}

fn read_rows(
    reader: &mut ByteReader<'_>,
    layout: &Arc<RowLayout>,
    key_count: usize,
) -> Result<StagedRows, DecodeError> {
    let length = reader.u32()?;
    if length == UNKNOWN_SCHEMA {
        let mut rows = StagedRows::with_capacity(Arc::clone(layout), key_count);
        (0..key_count).for_each(|_| rows.push_unavailable());
        return Ok(rows);
    }
    let rows = StagedRows::decode(Arc::clone(layout), reader.take(length as usize)?)?;
    if rows.row_count() == key_count {
        Ok(rows)
    } else {
        Err(reader.malformed("the number of rows differs from the number of keys"))
    }
}
