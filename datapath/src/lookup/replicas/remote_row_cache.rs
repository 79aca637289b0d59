//! Caches rows of views that other regions hold, for views with `remote_reads: cache`.
//!
//! Each row is stored with a time for every region that may write it, before which the row has all
//! writes of that region. A response from the cache therefore reports a correct staleness. The
//! cache does not answer lookups with a consistency token, and returns no rows that are staler than
//! the lookup allows.
//!
//! The cache files are deleted when the process starts. While it runs, they are recreated after
//! half of the time within which erased bytes must disappear from the disk.

#![allow(
    clippy::disallowed_methods,
    reason = "the cache library has real files, so the simulator runs without it"
)]

use super::regions::OriginRegions;
use crate::{
    deadline::MonotonicInstant,
    lookup::{
        cache_counts::CacheCounts,
        fetch::{EntityRead, EntityRows, FetchRequest, FetchResponse, KeyBatch, NodeRows},
        staging::{ExceptionalRow, RowLayout, StagedRows},
    },
};
use bytes::Bytes;
use foyer::{
    BlockEngineConfig, DeviceBuilder as _, FsDeviceBuilder, HybridCache, HybridCacheBuilder,
    RecoverMode,
};
use futures::future::join_all;
use proto::{
    codec::{ByteReader, DecodeError},
    environment::Clock,
    id::{ClusterId, ShardId},
    token::ConsistencyToken,
};
use std::{collections::BTreeMap, fs, path::PathBuf, sync::Arc, time::Duration};
use tokio::sync::Mutex;
use xxhash_rust::xxh3::Xxh3;

/// The maximum staleness of a cached row if the lookup has no limit.
const DEFAULT_MAX_STALENESS: Duration = Duration::from_secs(10);
/// How long to wait before the cache is created again after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The memory overhead of a row besides its bytes.
const ROW_OVERHEAD_BYTES: usize = 128;

/// The key is a hash of the requested columns and the entity key.
type RowCacheStorage = HybridCache<u128, Vec<u8>>;

/// How much a [`RemoteRowCache`] may hold.
#[derive(Debug, Clone, Copy)]
pub struct RemoteRowCacheCapacity {
    pub memory_bytes: u64,
    pub disk_bytes: u64,
}

/// A cache of remote rows. Clones share the same rows.
#[derive(Clone)]
pub struct RemoteRowCache(Arc<RemoteRowCacheState>);

struct RemoteRowCacheState {
    capacity: RemoteRowCacheCapacity,
    folder: PathBuf,
    /// How long the files are used before they are recreated.
    recreate_after: Duration,
    clock: Arc<dyn Clock>,
    cluster: ClusterId,
    /// Created with the first lookup that can use it.
    open_cache: Mutex<Option<OpenCache>>,
    counts: Arc<CacheCounts>,
}

struct OpenCache {
    /// `None` if the cache could not be created.
    cache: Option<RowCacheStorage>,
    opened_at: Duration,
}

/// The result of a cache lookup.
pub(super) struct CacheLookup {
    /// A response with the cached rows; `None` if there are none.
    pub(super) hits: Option<FetchResponse>,
    /// The rows that must be fetched; `None` if all are cached.
    pub(super) misses: Option<CacheMisses>,
}

/// The part of a lookup that the cache cannot answer.
pub(super) struct CacheMisses {
    pub(super) fetch: Arc<FetchRequest>,
    /// For each group, the indexes of these keys in the full lookup.
    key_indexes: Vec<Vec<u32>>,
}

impl RemoteRowCache {
    /// The maximum staleness of a cached row, even if a lookup allows more.
    pub const MAX_STALENESS: Duration = Duration::from_mins(1);

    /// Caches rows in `folder`. Bytes of a row disappear from its files within `erase_within`.
    /// Deletes the files of earlier process runs.
    pub fn new(
        capacity: RemoteRowCacheCapacity,
        folder: PathBuf,
        erase_within: Duration,
        clock: Arc<dyn Clock>,
        cluster: ClusterId,
    ) -> Self {
        // This fails if the folder does not exist, which is no error.
        let _ = fs::remove_dir_all(&folder);
        Self(Arc::new(RemoteRowCacheState {
            capacity,
            folder,
            recreate_after: erase_within / 2,
            clock,
            cluster,
            open_cache: Mutex::default(),
            counts: Arc::default(),
        }))
    }

    /// Counts the keys that lookups without a consistency token have asked for.
    pub fn counts(&self) -> &Arc<CacheCounts> {
        &self.0.counts
    }

    /// Returns the open cache. Creates it on the first call, and recreates it when its files are too
    /// old. Returns `None` if that fails.
    async fn open(&self) -> Option<RowCacheStorage> {
        let now = self.0.clock.now().monotonic;
        let mut open_cache = self.0.open_cache.lock().await;
        let lifetime = |current: &OpenCache| match current.cache {
            Some(_) => self.0.recreate_after,
            None => RETRY_INTERVAL,
        };
        let has_expired =
            |current: &mut OpenCache| now.saturating_sub(current.opened_at) >= lifetime(current);
        if let Some(OpenCache { cache: Some(cache), .. }) = open_cache.take_if(has_expired) {
            // An error does not matter, because the folder is deleted next.
            let _ = cache.close().await;
        }
        if open_cache.is_none() {
            let created = self.create().await;
            if let Err(error) = &created {
                tracing::warn!(%error, "cannot create the cache for remote rows; every lookup fetches them from other regions");
            }
            *open_cache = Some(OpenCache { cache: created.ok(), opened_at: now });
        }
        open_cache.as_ref().and_then(|current| current.cache.clone())
    }

    async fn create(&self) -> anyhow::Result<RowCacheStorage> {
        let RemoteRowCacheState { capacity, folder, .. } = &*self.0;
        let path = folder.clone();
        let recreate_folder = tokio::task::spawn_blocking(move || {
            let _ = fs::remove_dir_all(&path);
            fs::create_dir_all(&path)
        });
        recreate_folder.await??;
        let device = FsDeviceBuilder::new(folder).with_capacity(capacity.disk_bytes as usize);
        let weight = |_: &u128, row: &Vec<u8>| ROW_OVERHEAD_BYTES + row.len();
        let cache = HybridCacheBuilder::new()
            .with_name("atoll")
            .memory(capacity.memory_bytes as usize)
            .with_weighter(weight)
            .storage()
            .with_engine_config(BlockEngineConfig::new(device.build()?))
            .with_recover_mode(RecoverMode::None)
            .build();
        Ok(cache.await?)
    }

    /// Finds the cached rows of a lookup that are fresh enough.
    pub(super) async fn lookup(
        &self,
        fetch: &Arc<FetchRequest>,
        origins: &OriginRegions,
    ) -> CacheLookup {
        let all_missing = || CacheLookup {
            hits: None,
            misses: Some(CacheMisses {
                fetch: Arc::clone(fetch),
                key_indexes: fetch
                    .groups
                    .iter()
                    .map(|group| (0..group.keys.len() as u32).collect())
                    .collect(),
            }),
        };
        let Some(cache) = self.open().await.filter(|_| fetch.token.is_empty()) else {
            return all_missing();
        };
        let limit = fetch.max_staleness.unwrap_or(DEFAULT_MAX_STALENESS).min(Self::MAX_STALENESS);
        let now = self.0.clock.now().monotonic_micros();
        let oldest_allowed = MonotonicInstant(now.saturating_sub(limit.as_micros() as u64));
        let mut groups = Vec::with_capacity(fetch.groups.len());
        for group in &fetch.groups {
            let rows = cache_keys(fetch, group).map(|key| {
                let row = cache.get(&key);
                async move { row.await.ok().flatten() }
            });
            let rows = join_all(rows).await.into_iter().map(|entry| {
                let row = CachedRow::decode(entry?.value(), &group.views).ok()?;
                row.is_complete_through(oldest_allowed, origins).then_some(row)
            });
            groups.push(rows.collect::<Vec<Option<CachedRow>>>());
        }
        let hits = groups.iter().flatten().flatten().count();
        self.0.counts.add(hits, groups.iter().flatten().count() - hits);
        if hits == 0 {
            return all_missing();
        }
        CacheLookup {
            misses: collect_misses(fetch, &groups),
            hits: Some(self.build_response(fetch, origins, groups)),
        }
    }

    fn build_response(
        &self,
        fetch: &FetchRequest,
        origins: &OriginRegions,
        groups: Vec<Vec<Option<CachedRow>>>,
    ) -> FetchResponse {
        let mut applied_token = ConsistencyToken::default();
        let mut complete_as_of: BTreeMap<String, MonotonicInstant> = BTreeMap::new();
        let mut regions: Vec<String> = Vec::new();
        let mut entity_rows = Vec::with_capacity(groups.len());
        for (group, rows) in fetch.groups.iter().zip(groups) {
            let mut keys = Vec::new();
            let new_staging = |layout| StagedRows::with_capacity(Arc::clone(layout), rows.len());
            let mut views: Vec<StagedRows> = group.views.iter().map(new_staging).collect();
            for (key, row) in (0..).zip(rows) {
                let Some(row) = row else { continue };
                keys.push(key);
                for (staged_rows, staged_row) in views.iter_mut().zip(&row.views) {
                    staged_rows.append(staged_row);
                }
                for (origin, instant) in row.complete_as_of {
                    let oldest = complete_as_of.entry(origin).or_insert(instant);
                    *oldest = (*oldest).min(instant);
                }
                for region in row.regions {
                    if !regions.contains(&region) {
                        regions.push(region);
                    }
                }
                if let Ok(row_token) = ConsistencyToken::decode(&row.applied_token, self.0.cluster)
                {
                    applied_token.merge(&row_token);
                }
            }
            entity_rows.push(EntityRows { keys, views });
        }
        FetchResponse {
            node_rows: vec![NodeRows { groups: entity_rows }],
            failed_shards: Vec::new(),
            is_stale: false,
            complete_as_of: complete_as_of
                .into_iter()
                .map(|(origin, instant)| (origin, Some(instant)))
                .collect(),
            regions,
            excluded_regions: origins.excluded_regions.clone(),
            token: applied_token,
            attempts: Vec::new(),
        }
    }

    /// Caches the rows of a response, if its staleness relative to every origin region is known.
    pub(super) async fn insert(&self, fetch: &FetchRequest, response: &FetchResponse) {
        let complete_as_of: Option<Vec<(String, MonotonicInstant)>> = response
            .complete_as_of
            .iter()
            .map(|(origin, instant)| Some((origin.clone(), (*instant)?)))
            .collect();
        let Some(complete_as_of) =
            complete_as_of.filter(|_| !response.is_stale && response.failed_shards.is_empty())
        else {
            return;
        };
        let Some(cache) = self.open().await else {
            return;
        };
        let shard_tokens: Vec<Bytes> = fetch
            .shards
            .iter()
            .map(|shard| self.encode_shard_token(&response.token, *shard))
            .collect();
        for part in &response.node_rows {
            for (group, rows) in fetch.groups.iter().zip(&part.groups) {
                let hashes: Vec<u128> = cache_keys(fetch, group).collect();
                for (row_index, key) in rows.keys.iter().map(|key| *key as usize).enumerate() {
                    let views: Vec<StagedRows> =
                        rows.views.iter().map(|view| view.copy_row(row_index)).collect();
                    if views.iter().any(is_unavailable) {
                        continue;
                    }
                    let row = CachedRow {
                        complete_as_of: complete_as_of.clone(),
                        regions: response.regions.clone(),
                        applied_token: shard_tokens[usize::from(group.shard_indexes[key])].clone(),
                        views,
                    };
                    cache.insert(hashes[key], row.encode());
                }
            }
        }
    }

    fn encode_shard_token(&self, applied_token: &ConsistencyToken, shard: ShardId) -> Bytes {
        let mut token = ConsistencyToken::default();
        for (stream, position) in
            applied_token.streams().filter(|(stream, _)| stream.shard == shard)
        {
            token.advance(stream, position, applied_token.hlc());
        }
        token.encode(self.0.cluster).into()
    }
}

fn is_unavailable(row: &StagedRows) -> bool {
    let exceptions = row.exceptional_rows().iter();
    row.is_truncated()
        || exceptions.into_iter().any(|(_, exception)| *exception == ExceptionalRow::Unavailable)
}

/// The cache key of each row in a group. A row with other columns has another cache key.
fn cache_keys<'a>(fetch: &FetchRequest, group: &'a EntityRead) -> impl Iterator<Item = u128> + 'a {
    let mut hasher = Xxh3::new();
    hasher.update(&fetch.project.0.to_le_bytes());
    hasher.update(&group.entity.0.to_le_bytes());
    for layout in &group.views {
        hasher.update(&layout.row_set().0.to_le_bytes());
        hasher.update(&layout.schema().version().0.to_le_bytes());
        hasher.update(&layout.patch().0.to_le_bytes());
        hasher.update(&(layout.columns().len() as u64).to_le_bytes());
        for column in layout.columns() {
            hasher.update(&column.feature.0.to_le_bytes());
        }
    }
    group.keys.iter().map(move |key| {
        let mut hasher = hasher.clone();
        hasher.update(key);
        hasher.digest128()
    })
}

/// Builds a lookup for the keys without a cached row.
fn collect_misses(fetch: &FetchRequest, groups: &[Vec<Option<CachedRow>>]) -> Option<CacheMisses> {
    let mut shards: Vec<ShardId> = Vec::new();
    let mut new_indexes: BTreeMap<u16, u16> = BTreeMap::new();
    let mut missing_groups = Vec::new();
    let mut key_indexes = Vec::new();
    for (group, rows) in fetch.groups.iter().zip(groups) {
        let missing = (0..).zip(rows).filter(|(_, row)| row.is_none());
        let missing: Vec<u32> = missing.map(|(key, _)| key).collect();
        let mut keys = KeyBatch::default();
        for key in &missing {
            keys.push_canonical(group.keys.get(*key as usize));
        }
        let new_index = |key: &u32| {
            let index = group.shard_indexes[*key as usize];
            let next = shards.len() as u16;
            *new_indexes.entry(index).or_insert_with(|| {
                shards.push(fetch.shards[usize::from(index)]);
                next
            })
        };
        missing_groups.push(EntityRead {
            entity: group.entity,
            keys,
            shard_indexes: missing.iter().map(new_index).collect(),
            hashes: missing.iter().map(|key| group.hashes[*key as usize]).collect(),
            views: group.views.clone(),
        });
        key_indexes.push(missing);
    }
    let fetch = Arc::new(FetchRequest { groups: missing_groups, shards, ..fetch.clone() });
    (!fetch.shards.is_empty()).then_some(CacheMisses { fetch, key_indexes })
}

impl CacheMisses {
    /// Turns the response for the missing keys into a part of the response to the full lookup.
    pub(super) fn expand_to_full_fetch(&self, mut response: FetchResponse) -> FetchResponse {
        for part in &mut response.node_rows {
            for (rows, key_indexes) in part.groups.iter_mut().zip(&self.key_indexes) {
                for key in &mut rows.keys {
                    // A key that was not requested gets an invalid index, so that the gateway
                    // rejects the response.
                    *key = key_indexes.get(*key as usize).copied().unwrap_or(u32::MAX);
                }
            }
        }
        response
    }
}

/// A cached row with the metadata that a response needs. Only the process run that encoded it reads
/// it.
///
/// ```text
/// origins 1, each: name, time 8 (µs) | regions 1, each: name | token length 4, token
/// each view: length 4, one row as `crate::lookup::staging` encodes it
/// name: length 1, text
/// ```
#[derive(Debug, Clone, PartialEq)]
struct CachedRow {
    /// For each origin region, the time before which the row has every write that the region
    /// acknowledged.
    complete_as_of: Vec<(String, MonotonicInstant)>,
    /// The regions that supplied the row.
    regions: Vec<String>,
    /// The applied positions of its shard, as a token.
    applied_token: Bytes,
    /// The row of each view.
    views: Vec<StagedRows>,
}

impl CachedRow {
    /// Whether the row has every write that any origin region acknowledged before `instant`.
    fn is_complete_through(&self, instant: MonotonicInstant, origins: &OriginRegions) -> bool {
        let is_complete = |name: &String| {
            self.complete_as_of.iter().any(|(origin, at)| origin == name && *at >= instant)
        };
        origins.region_names().all(is_complete)
    }

    /// Encodes the row.
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.complete_as_of.len() as u8];
        for (origin, at) in &self.complete_as_of {
            put_name(origin, &mut out);
            out.extend(at.0.to_le_bytes());
        }
        out.push(self.regions.len() as u8);
        self.regions.iter().for_each(|name| put_name(name, &mut out));
        put_with_length(&mut out, |out| out.extend_from_slice(&self.applied_token));
        for view in &self.views {
            put_with_length(&mut out, |out| view.encode(out));
        }
        out
    }

    /// Decodes a row with these columns.
    fn decode(bytes: &[u8], layouts: &[Arc<RowLayout>]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "cached row");
        let mut instants = Vec::new();
        for _ in 0..reader.u8()? {
            instants.push((read_name(&mut reader)?, MonotonicInstant(reader.u64()?)));
        }
        let regions = (0..reader.u8()?).map(|_| read_name(&mut reader));
        let regions = regions.collect::<Result<_, _>>()?;
        let applied_token = Bytes::copy_from_slice(read_with_length(&mut reader)?);
        let mut views = Vec::with_capacity(layouts.len());
        for layout in layouts {
            views.push(StagedRows::decode(Arc::clone(layout), read_with_length(&mut reader)?)?);
        }
        reader.finish()?;
        Ok(Self { complete_as_of: instants, regions, applied_token, views })
    }
}

/// Encodes a region name. Its length fits into one byte.
fn put_name(name: &str, out: &mut Vec<u8>) {
    out.push(name.len() as u8);
    out.extend_from_slice(name.as_bytes());
}

fn read_name(reader: &mut ByteReader<'_>) -> Result<String, DecodeError> {
    let length = usize::from(reader.u8()?);
    Ok(String::from_utf8_lossy(reader.take(length)?).into_owned())
}

fn put_with_length(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; 4]);
    put(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

fn read_with_length<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], DecodeError> {
    let length = reader.u32()? as usize;
    reader.take(length)
}

#[cfg(test)]
mod tests;
