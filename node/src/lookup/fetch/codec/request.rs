//! Encodes and decodes the request for rows.

use super::{FetchVersion, put_length, put_token, read_token};
use crate::{
    lookup::fetch::{
        layout_cache::{LayoutCache, UnknownFeatureError},
        local_shards::NodeFetchRequest,
    },
    peer::message_header::{begin_message, decode_trace, encode_trace, finish_message},
};
use bytes::Bytes;
use gateway::{
    environment::Deadline,
    lookup::{
        fetch::{EntityRead, FetchRequest, KeyBatch},
        layout::RowLayout,
    },
};
use proto::{
    codec::{ByteReader, DecodeError},
    id::{ClusterId, EntityId, FeatureId, ProjectId, Revision, SchemaVersion, ShardId, ViewId},
    key::KeyHash,
    limits::{KEY_BYTES, ROWS_PER_LOOKUP},
    schema::SchemaProvider,
};
use std::{sync::Arc, time::Duration};

/// A decoded request.
pub struct DecodedRequest {
    /// The request, without the views whose schema this node does not know.
    pub request: NodeFetchRequest,
    /// For each view of each group, whether this node knows its schema.
    pub known_views: Vec<Vec<bool>>,
    /// The version of the response that the caller reads.
    pub version: FetchVersion,
}

/// Encodes a request.
#[must_use]
pub fn encode_request(
    request: &NodeFetchRequest,
    version: FetchVersion,
    cluster: ClusterId,
) -> Bytes {
    let fetch = &request.fetch;
    let mut out = begin_message(
        version as u16,
        256 + fetch.groups.iter().map(size_bytes).sum::<usize>(),
    );
    out.extend(fetch.project.0.to_le_bytes());
    out.extend(fetch.revision.0.to_le_bytes());
    out.extend((request.token_wait.as_micros() as u64).to_le_bytes());
    encode_trace(fetch.trace, &mut out);
    put_token(&request.token, cluster, &mut out);
    out.extend((request.shard_indexes.len() as u16).to_le_bytes());
    request
        .shards()
        .for_each(|shard| out.extend(shard.0.to_le_bytes()));
    out.extend((fetch.groups.len() as u16).to_le_bytes());
    for (group, keys) in fetch.groups.iter().zip(request.selection.key_indexes()) {
        out.extend(group.entity.0.to_le_bytes());
        out.extend((group.views.len() as u16).to_le_bytes());
        put_length(keys.len(), &mut out);
        group
            .views
            .iter()
            .for_each(|layout| put_layout(layout, &mut out));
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
    finish_message(out)
}

fn size_bytes(group: &EntityRead) -> usize {
    let features = group.views.iter().map(|layout| layout.columns().len());
    8 + group.keys.total_bytes() + 4 * group.keys.len() + 2 * features.sum::<usize>()
}

fn put_layout(layout: &RowLayout, out: &mut Vec<u8>) {
    out.extend(layout.view().0.to_le_bytes());
    out.extend(layout.schema().version().0.to_le_bytes());
    out.extend((layout.columns().len() as u16).to_le_bytes());
    for column in layout.columns() {
        out.extend(column.feature.0.to_le_bytes());
    }
}

/// Decodes a request.
pub fn decode_request(
    bytes: &[u8],
    cluster: ClusterId,
    layouts: &LayoutCache<impl SchemaProvider>,
) -> Result<DecodedRequest, DecodeError> {
    let (version, mut reader) = FetchVersion::read_version(bytes, "request for rows")?;
    let project = ProjectId(reader.u32()?);
    let revision = Revision(reader.u64()?);
    let token_wait = Duration::from_micros(reader.u64()?);
    let trace = decode_trace(&mut reader)?;
    let token = read_token(&mut reader, cluster)?;
    let shards: Vec<ShardId> = read_numbers(&mut reader)?.map(ShardId).collect();
    let (mut groups, mut known_views) = (Vec::new(), Vec::new());
    for _ in 0..reader.u16()? {
        let (group, known_views_of_group) =
            read_group(&mut reader, project, shards.len(), layouts)?;
        groups.push(group);
        known_views.push(known_views_of_group);
    }
    reader.finish()?;
    let fetch = Arc::new(FetchRequest {
        project,
        revision,
        shards,
        groups,
        token: Bytes::new(),
        max_staleness: None,
        deadline: Deadline(u64::MAX),
        trace,
    });
    Ok(DecodedRequest {
        request: NodeFetchRequest::all(&fetch, &token, token_wait),
        known_views,
        version,
    })
}

/// Reads the keys and the views of one entity. The flags tell for each view whether this node knows
/// its schema.
fn read_group(
    reader: &mut ByteReader<'_>,
    project: ProjectId,
    shard_count: usize,
    layouts: &LayoutCache<impl SchemaProvider>,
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
        group
            .hashes
            .push(KeyHash::from_canonical(project, entity, key));
        group.keys.push_canonical(key);
        group.shard_indexes.push(index);
    }
    Ok((group, known_views))
}

/// Reads the columns of a view; `None` if this node does not know the schema.
fn read_layout(
    reader: &mut ByteReader<'_>,
    layouts: &LayoutCache<impl SchemaProvider>,
) -> Result<Option<Arc<RowLayout>>, DecodeError> {
    let (view, version) = (ViewId(reader.u32()?), SchemaVersion(reader.u16()?));
    let features: Vec<FeatureId> = read_numbers(reader)?.map(FeatureId).collect();
    if features.is_empty() || !features.is_sorted_by(|a, b| a < b) {
        return Err(reader.malformed("a view's features are missing or not in ascending order"));
    }
    layouts
        .get((view, version, features))
        .map_err(|UnknownFeatureError| {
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
