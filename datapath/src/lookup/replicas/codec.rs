//! Encodes fetches between nodes: a gateway's request for rows, and the node's response.
//!
//! ```text
//! version and checksum, see `message_header`
//! request:  project 4 | revision 8 | wait 8 (µs)
//!           | trace 1 (0 no, 1 yes, followed by 25 bytes) | token: length 4, bytes | shards 2, each 2
//!           | groups 2, each: entity 4 | views 2 | keys 4
//!           | only with an aggregate view: the end of the windows 8 (µs)
//!   view:   view 4 | schema 2 | only with a patch: 0 as 2 bytes, and its cut 8
//!           | features 2, each 2, ascending
//!   key:    index of its shard 2 | length 2 | canonical bytes
//! response: kind 1 (0 rows, 1 if the rows are too large for a message)
//!   rows:   for each requested shard: read 1 (0 no, 1 yes) | token 1 (0 covered, 1 not yet, 2 lost)
//!           | staleness 8 (µs, all ones for unknown)
//!           | other regions 2, each: region 2 | staleness relative to it 8 (as before)
//!           | applied positions of the shards, as a token: length 4, bytes
//!           | for each view of each group: length 4 (all ones: the schema is unknown here) | staged rows
//! ```
//!
//! All numbers are little endian. The format is never stored. A view's columns are sent as view,
//! schema version and features. If the callee does not know the schema, it returns the view's values
//! as unavailable. The staged rows belong to the keys whose shards were read, in the order of the
//! request. Key hashes are not sent, because the callee computes them from the keys.

use crate::{
    admission::LookupMemory,
    deadline::Deadline,
    lookup::{
        fetch::{EntityRead, EntityRows, FetchRequest, KeyBatch, NodeRows},
        replicas::node_fetch::{NodeFetchRequest, NodeFetchResponse, ShardReadStatus},
        staging::{RowLayout, StagedRows},
    },
    routing::message_header::{
        begin_message, decode_trace, encode_trace, finish_message, read_message,
    },
};
use bytes::Bytes;
use parking_lot::RwLock;
use proto::{
    codec::{ByteReader, DecodeError},
    id::{
        ClusterId, EntityId, FeatureId, ProjectId, RegionId, Revision, RowSetId, SchemaVersion,
        ShardId,
    },
    key::KeyHash,
    limits::{KEY_BYTES, MESSAGE_BYTES, ROWS_PER_LOOKUP},
    schema::{SchemaMap, SchemaProvider},
    time::EventTime,
    token::ConsistencyToken,
};
use registry::{Catalog, aggregation::ViewAggregates};
use replication::token::TokenCoverage;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const VERSION: u16 = 24;

const ROWS: u8 = 0;
const TOO_LARGE: u8 = 1;

const COVERED: u8 = 0;
const NOT_YET: u8 = 1;
const LOST: u8 = 2;

/// Takes the place of a view's number of features, which is never zero.
const HAS_PATCH: [u8; 2] = [0; 2];
const UNKNOWN_STALENESS: u64 = u64::MAX;
const UNKNOWN_SCHEMA: u32 = u32::MAX;

/// A decoded request.
pub struct DecodedRequest {
    /// The request, without the views whose schema this node does not know.
    pub request: NodeFetchRequest,
    /// For each view of each group, whether this node knows its schema.
    pub known_views: Vec<Vec<bool>>,
}

/// Encodes a request.
pub fn encode_request(request: &NodeFetchRequest, cluster: ClusterId) -> Bytes {
    let fetch = &request.fetch;
    let mut out = begin_message(VERSION, 256 + fetch.groups.iter().map(size_bytes).sum::<usize>());
    out.extend(fetch.project.0.to_le_bytes());
    out.extend(fetch.revision.0.to_le_bytes());
    out.extend((request.token_wait.as_micros() as u64).to_le_bytes());
    encode_trace(fetch.trace, &mut out);
    put_token(&request.token, cluster, &mut out);
    out.extend((request.shard_indexes.len() as u16).to_le_bytes());
    request.shards().for_each(|shard| out.extend(shard.0.to_le_bytes()));
    out.extend((fetch.groups.len() as u16).to_le_bytes());
    for (group, keys) in fetch.groups.iter().zip(request.selection.key_indexes()) {
        out.extend(group.entity.0.to_le_bytes());
        out.extend((group.views.len() as u16).to_le_bytes());
        put_length(keys.len(), &mut out);
        group.views.iter().for_each(|layout| put_layout(layout, &mut out));
        for key in keys {
            let index = request
                .shard_indexes
                .binary_search(&group.shard_indexes[*key as usize])
                .expect("the selection has only keys of the requested shards");
            let bytes = group.keys.get(*key as usize);
            out.extend((index as u16).to_le_bytes());
            out.extend((bytes.len() as u16).to_le_bytes());
            out.extend_from_slice(bytes);
        }
    }
    if fetch
        .groups
        .iter()
        .flat_map(|group| &group.views)
        .any(|layout| layout.aggregates().is_some())
    {
        out.extend(fetch.time.micros().to_le_bytes());
    }
    finish_message(out)
}

fn size_bytes(group: &EntityRead) -> usize {
    let features = group.views.iter().map(|layout| layout.columns().len());
    8 + group.keys.total_bytes() + 4 * group.keys.len() + 2 * features.sum::<usize>()
}

fn put_layout(layout: &RowLayout, out: &mut Vec<u8>) {
    out.extend(layout.row_set().0.to_le_bytes());
    out.extend(layout.schema().version().0.to_le_bytes());
    if layout.patch() > Revision(0) {
        out.extend(HAS_PATCH);
        out.extend(layout.patch().0.to_le_bytes());
    }
    out.extend((layout.columns().len() as u16).to_le_bytes());
    for column in layout.columns() {
        out.extend(column.feature.0.to_le_bytes());
    }
}

/// Decodes a request.
pub fn decode_request(
    bytes: &[u8],
    cluster: ClusterId,
    layouts: &LayoutCache<impl LayoutSchemas>,
) -> Result<DecodedRequest, DecodeError> {
    let mut reader = read_message(bytes, VERSION, "request for rows")?;
    let project = ProjectId(reader.u32()?);
    let revision = Revision(reader.u64()?);
    let token_wait = Duration::from_micros(reader.u64()?);
    let trace = decode_trace(&mut reader)?;
    let token = read_token(&mut reader, cluster)?;
    let shards: Vec<ShardId> = read_numbers(&mut reader)?.map(ShardId).collect();
    let mut groups = Vec::<EntityRead>::new();
    let mut known_views = Vec::<Vec<bool>>::new();
    for _ in 0..reader.u16()? {
        let (group, known_views_of_group) = read_entity_read(&mut reader, shards.len(), layouts)?;
        groups.push(group);
        known_views.push(known_views_of_group);
    }
    // A view that is unknown here may be an aggregate view.
    let has_time =
        groups.iter().flat_map(|group| &group.views).any(|layout| layout.aggregates().is_some())
            || !reader.rest().is_empty() && known_views.iter().flatten().any(|is_known| !is_known);
    let time = EventTime::saturating(if has_time { reader.u64()? } else { 0 });
    reader.finish()?;
    let fetch = Arc::new(FetchRequest {
        time,
        project,
        revision,
        shards,
        groups,
        token: Bytes::new(),
        max_staleness: None,
        deadline: Deadline(u64::MAX),
        trace,
        memory: LookupMemory::default(),
        replacement_ages: Vec::new(),
        needs_all_rows: false,
    });
    Ok(DecodedRequest { request: NodeFetchRequest::all(&fetch, &token, token_wait), known_views })
}

/// Reads the keys and the views of one entity. The flags tell for each view whether this node knows
/// its schema.
fn read_entity_read(
    reader: &mut ByteReader<'_>,
    shard_count: usize,
    layouts: &LayoutCache<impl LayoutSchemas>,
) -> Result<(EntityRead, Vec<bool>), DecodeError> {
    let entity = EntityId(reader.u32()?);
    let view_count = reader.u16()?;
    let key_count = reader.u32()?;
    let capacity = (key_count as usize).min(ROWS_PER_LOOKUP);
    let mut group = EntityRead {
        entity,
        keys: KeyBatch::with_capacity(capacity),
        hashes: Vec::with_capacity(capacity),
        shard_indexes: Vec::with_capacity(capacity),
        views: Vec::new(),
    };
    let mut known_views = Vec::new();
    for _ in 0..view_count {
        let layout = read_layout(reader, layouts)?;
        known_views.push(layout.is_some());
        group.views.extend(layout);
    }
    for _ in 0..key_count {
        let index = reader.u16()?;
        let length = usize::from(reader.u16()?);
        if usize::from(index) >= shard_count || length > KEY_BYTES {
            return Err(
                reader.malformed("a key belongs to none of the requested shards or is too long")
            );
        }
        let key = reader.take(length)?;
        group.hashes.push(KeyHash::from_canonical(key));
        group.keys.push_canonical(key);
        group.shard_indexes.push(index);
    }
    Ok((group, known_views))
}

/// Reads the columns of a view; `None` if this node does not know the schema.
fn read_layout(
    reader: &mut ByteReader<'_>,
    layouts: &LayoutCache<impl LayoutSchemas>,
) -> Result<Option<Arc<RowLayout>>, DecodeError> {
    let view = RowSetId(reader.u32()?);
    let version = SchemaVersion(reader.u16()?);
    let mut patch = Revision(0);
    if reader.rest().starts_with(&HAS_PATCH) {
        reader.take(HAS_PATCH.len())?;
        patch = Revision(reader.u64()?);
    }
    let features: Vec<FeatureId> = read_numbers(reader)?.map(FeatureId).collect();
    if features.is_empty() || !features.is_sorted_by(|a, b| a < b) {
        return Err(reader.malformed("a view's features are missing or not in ascending order"));
    }
    layouts.get((view, version, patch, features)).map_err(|UnknownFeatureError| {
        reader.malformed("a feature is not in the schema of its view")
    })
}

/// Reads a count and that many numbers.
fn read_numbers<'a>(
    reader: &mut ByteReader<'a>,
) -> Result<impl Iterator<Item = u16> + use<'a>, DecodeError> {
    let count = usize::from(reader.u16()?);
    let (numbers, _) = reader.take(2 * count)?.as_chunks();
    Ok(numbers.iter().copied().map(u16::from_le_bytes))
}

/// A decoded response.
#[derive(Debug, PartialEq)]
pub enum DecodedResponse {
    Rows(NodeFetchResponse),
    /// The rows are too large for a message.
    TooLarge,
}

/// Encodes a response. `known_views` tells for each view of each requested group whether the
/// response has its rows.
pub fn encode_response(
    response: &NodeFetchResponse,
    known_views: &[Vec<bool>],
    cluster: ClusterId,
) -> Bytes {
    let row_bytes: usize = response
        .rows
        .groups
        .iter()
        .flat_map(|rows| &rows.views)
        .map(StagedRows::estimate_encoded_bytes)
        .sum();
    let mut out = begin_message(VERSION, row_bytes.min(MESSAGE_BYTES) + (1 << 10));
    out.push(ROWS);
    for shard in &response.shards {
        put_shard(shard, &mut out);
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
                return encode_too_large();
            }
        }
    }
    finish_message(out)
}

fn put_shard(shard: &ShardReadStatus, out: &mut Vec<u8>) {
    out.push(u8::from(shard.is_read));
    out.push(match shard.coverage {
        TokenCoverage::Covered => COVERED,
        TokenCoverage::NotYet => NOT_YET,
        TokenCoverage::Lost => LOST,
    });
    put_staleness(shard.staleness, out);
    let count =
        u16::try_from(shard.staleness_by_origin.len()).expect("ids of regions have 16 bits");
    out.extend(count.to_le_bytes());
    for (origin, staleness) in &shard.staleness_by_origin {
        out.extend(origin.0.to_le_bytes());
        put_staleness(*staleness, out);
    }
}

fn put_staleness(staleness: Option<Duration>, out: &mut Vec<u8>) {
    let micros =
        |staleness: Duration| u64::try_from(staleness.as_micros()).unwrap_or(UNKNOWN_STALENESS);
    out.extend(staleness.map_or(UNKNOWN_STALENESS, micros).to_le_bytes());
}

fn encode_too_large() -> Bytes {
    let mut out = begin_message(VERSION, 1);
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
    let mut reader = read_message(bytes, VERSION, "rows of another node")?;
    match reader.u8()? {
        ROWS => {}
        TOO_LARGE => return reader.finish().map(|()| DecodedResponse::TooLarge),
        _ => return Err(reader.malformed("its kind is unknown")),
    }
    let mut shards = Vec::with_capacity(request.shard_indexes.len());
    let mut is_read = vec![false; request.fetch.shards.len()];
    for index in &request.shard_indexes {
        let shard = read_shard(&mut reader)?;
        is_read[usize::from(*index)] = shard.is_read;
        shards.push(shard);
    }
    let applied = read_token(&mut reader, cluster)?;
    let groups =
        request.fetch.groups.iter().zip(request.selection.key_indexes()).map(|(group, keys)| {
            let mut keys = keys.clone();
            keys.retain(|key| is_read[usize::from(group.shard_indexes[*key as usize])]);
            read_entity_rows(&mut reader, group, keys)
        });
    let rows = NodeRows { groups: groups.collect::<Result<_, _>>()? };
    reader.finish()?;
    Ok(DecodedResponse::Rows(NodeFetchResponse { rows, shards, token: applied }))
}

fn read_shard(reader: &mut ByteReader<'_>) -> Result<ShardReadStatus, DecodeError> {
    let is_read = reader.u8()?;
    let coverage = reader.u8()?;
    let staleness = read_staleness(reader)?;
    let coverage = match coverage {
        COVERED => TokenCoverage::Covered,
        NOT_YET => TokenCoverage::NotYet,
        LOST => TokenCoverage::Lost,
        _ => return Err(reader.malformed("the value for the token coverage is unknown")),
    };
    let staleness_by_origin = (0..reader.u16()?)
        .map(|_| Ok((RegionId(reader.u16()?), read_staleness(reader)?)))
        .collect::<Result<_, DecodeError>>()?;
    Ok(ShardReadStatus { is_read: is_read == 1, coverage, staleness, staleness_by_origin })
}

fn read_staleness(reader: &mut ByteReader<'_>) -> Result<Option<Duration>, DecodeError> {
    let micros = reader.u64()?;
    Ok((micros != UNKNOWN_STALENESS).then(|| Duration::from_micros(micros)))
}

fn read_entity_rows(
    reader: &mut ByteReader<'_>,
    group: &EntityRead,
    keys: Vec<u32>,
) -> Result<EntityRows, DecodeError> {
    let views = group
        .views
        .iter()
        .map(|layout| read_rows(reader, layout, keys.len()))
        .collect::<Result<_, _>>()?;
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

fn put_length(length: usize, out: &mut Vec<u8>) {
    let length = u32::try_from(length).expect("messages are limited to 64 MiB");
    out.extend(length.to_le_bytes());
}

fn put_token(token: &ConsistencyToken, cluster: ClusterId, out: &mut Vec<u8>) {
    let bytes = if token.is_empty() { Vec::new() } else { token.encode_for_node(cluster) };
    put_length(bytes.len(), out);
    out.extend(bytes);
}

fn read_token(
    reader: &mut ByteReader<'_>,
    cluster: ClusterId,
) -> Result<ConsistencyToken, DecodeError> {
    let length = reader.u32()? as usize;
    let bytes = reader.take(length)?;
    if bytes.is_empty() {
        return Ok(ConsistencyToken::default());
    }
    ConsistencyToken::decode_from_node(bytes, cluster)
        .map_err(|_| reader.malformed("its consistency token is invalid"))
}

/// The maximum number of cached layouts. Further layouts are built for each request.
const MAX_LAYOUTS: usize = 1_024;

/// A view's columns as a request names them, with the gateway's patch. The features are in ascending order.
pub type LayoutKey = (RowSetId, SchemaVersion, Revision, Vec<FeatureId>);

/// Caches the row layouts that other gateways request, for one revision of the definitions. Most
/// requests use the same few layouts. To build one, a schema is copied and its columns are planned.
#[derive(Debug)]
pub struct LayoutCache<S> {
    pub(super) schemas: Arc<S>,
    layouts: RwLock<BTreeMap<LayoutKey, Arc<RowLayout>>>,
}

/// The named schema does not have the requested feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnknownFeatureError;

/// The definitions from which layouts are made.
pub trait LayoutSchemas: SchemaProvider {
    fn aggregates(&self, view: RowSetId) -> Option<&ViewAggregates>;
}

impl LayoutSchemas for Catalog {
    fn aggregates(&self, view: RowSetId) -> Option<&ViewAggregates> {
        Some(&self.view(view)?.as_aggregate()?.stored)
    }
}

impl LayoutSchemas for SchemaMap {
    fn aggregates(&self, _: RowSetId) -> Option<&ViewAggregates> {
        None
    }
}

impl<S: LayoutSchemas> LayoutCache<S> {
    /// An empty cache for these definitions.
    pub fn new(schemas: Arc<S>) -> Self {
        Self { schemas, layouts: RwLock::default() }
    }

    /// Returns the layout for a key, or `None` if this node does not know the schema.
    pub fn get(&self, key: LayoutKey) -> Result<Option<Arc<RowLayout>>, UnknownFeatureError> {
        if let Some(layout) = self.layouts.read().get(&key) {
            return Ok(Some(Arc::clone(layout)));
        }
        let (view, version, patch, features) = &key;
        let aggregates = self.schemas.aggregates(*view);
        let aggregates = aggregates.map(|own| ViewAggregates { patch: *patch, ..own.clone() });
        let aggregates = aggregates.as_ref();
        // Within a generation, an aggregate never changes. So a node that has not learned of a new
        // feature, and of the version that adds it, can still compute all others.
        let schema = match aggregates {
            Some(aggregates) => Some(aggregates.schema.feature_schema(*view, *version)),
            None => self.schemas.schema(*view, *version).cloned(),
        };
        let Some(schema) = schema else { return Ok(None) };
        if features.iter().any(|feature| schema.column(*feature).is_none()) {
            return if aggregates.is_some() { Ok(None) } else { Err(UnknownFeatureError) };
        }
        let columns = features.iter().copied();
        let layout =
            Arc::new(RowLayout::new(Arc::new(schema), columns).with_aggregates(aggregates));
        let mut layouts = self.layouts.write();
        if layouts.len() < MAX_LAYOUTS {
            layouts.insert(key, Arc::clone(&layout));
        }
        Ok(Some(layout))
    }
}

#[cfg(test)]
mod tests;
