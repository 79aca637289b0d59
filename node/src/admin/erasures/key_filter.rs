//! Tells without a request that nearly all keys of a stream's events are not erased.
//!
//! The erasure lists are in the shards of their keys, but an event may be sent by any node. So each
//! node keeps a Bloom filter of all lists. Only a primary can say whether a key in it is erased.

use super::{ErasureHandler, NODE_TIMEOUT};
use crate::node::Node;
use async_trait::async_trait;
use futures::future::join_all;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    id::{Epoch, Incarnation, NodeId, Position, RowSetId, ShardId},
    key::KeyHash,
    record::RecordView,
};
use registry::Catalog;
use serde::{Deserialize, Serialize};
use shards::local_reads::LocalShardReader;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::Mutex, time::timeout};

/// With these 4 MiB and a million erased keys, fewer than one other key in 1,000 passes the filter.
const WORD_COUNT: usize = 1 << 19;
/// An erasure does not wait this long, because it tells all nodes to read the lists at once.
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// How long an erasure waits for a node that stores no rows. Its late events are blanked in the
/// history, and leave the views with their next build.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
/// A response takes no further shard once it has this many hashes.
const HASHES_PER_RESPONSE: usize = 1 << 17;
const PAGE_BYTES: usize = 256 << 10;

#[derive(Default)]
pub struct ErasedKeyFilter {
    /// Allocated for the first erased key.
    words: OnceLock<Box<[AtomicU64]>>,
    /// The revision of the definitions when the lists were last read.
    revision: AtomicU64,
    cursors: Mutex<BTreeMap<ShardId, Cursor>>,
}

/// How far a shard was read. Positions are comparable only under one primary.
type Cursor = ((Incarnation, Epoch), Position);

/// Asks for the entries that the lists of these shards got after a position.
#[derive(Serialize, Deserialize)]
pub struct ReadErasedHashes(Vec<(ShardId, Option<Position>)>);

#[derive(Serialize, Deserialize)]
pub struct ErasedHashes {
    shard: ShardId,
    through: Position,
    /// The hashes of the entries in the index.
    hashes: Vec<u64>,
}

/// Tells a node to read the lists now.
#[derive(Serialize, Deserialize)]
pub struct AnnounceErasure;

impl Call for ReadErasedHashes {
    const NUMBER: u8 = 85;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = Vec<ErasedHashes>;
    type Encoding = Postcard;
}

impl Call for AnnounceErasure {
    const NUMBER: u8 = 86;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = ();
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ReadErasedHashes> for ErasureHandler {
    async fn call(
        &self,
        _: NodeId,
        request: ReadErasedHashes,
    ) -> Result<Vec<ErasedHashes>, PeerHandlerError> {
        let hashes = read_local_hashes(&self.node, request).await;
        hashes.map_err(|error| PeerHandlerError(format!("{error:#}")))
    }
}

#[async_trait]
impl Handler<AnnounceErasure> for ErasureHandler {
    async fn call(&self, _: NodeId, _: AnnounceErasure) -> Result<(), PeerHandlerError> {
        read_lists(&self.node).await;
        Ok(())
    }
}

impl ErasedKeyFilter {
    /// False until the lists were read for these definitions, which may have brought the first stream.
    pub(super) fn is_ready_for(&self, catalog: &Catalog) -> bool {
        !is_needed(catalog)
            || self.revision.load(Ordering::Acquire) >= catalog.definitions_revision().0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.words.get().is_none()
    }

    pub(super) fn may_contain(&self, list: RowSetId, key: KeyHash) -> bool {
        self.words.get().is_some_and(|words| {
            let (index, bits) = locate(key.with_row_set(list));
            words[index].load(Ordering::Relaxed) & bits == bits
        })
    }

    fn insert(&self, hash: u64) {
        let words = self.words.get_or_init(|| (0..WORD_COUNT).map(|_| AtomicU64::new(0)).collect());
        let (index, bits) = locate(hash);
        words[index].fetch_or(bits, Ordering::Relaxed);
    }
}

/// All bits of a key are in one word, so a check reads one cache line.
fn locate(hash: u64) -> (usize, u64) {
    let bits = [0, 6, 12, 18].into_iter().fold(0, |bits, shift| bits | 1 << ((hash >> shift) % 64));
    ((hash >> 24) as usize % WORD_COUNT, bits)
}

fn is_needed(catalog: &Catalog) -> bool {
    catalog.registry().has_safe_defaults() && catalog.streams().next().is_some()
}

/// Keeps this node's filter up to date.
pub async fn run(node: Arc<Node>) {
    let mut catalogs = node.global.catalogs();
    loop {
        let revision = catalogs.borrow_and_update().definitions_revision();
        read_lists(&node).await;
        let has_changed = catalogs.wait_for(|catalog| catalog.definitions_revision() > revision);
        if timeout(READ_INTERVAL, has_changed).await.is_ok_and(|changed| changed.is_err()) {
            return;
        }
    }
}

/// Lets all nodes of the region add the newest erasures to their filters.
pub(super) async fn announce(node: &Node) {
    if !is_needed(&node.global.catalog()) {
        return;
    }
    let placement = node.region.placement();
    let calls = placement.nodes.keys().map(|other| async move {
        if *other == node.region.node_id() {
            _ = timeout(ANNOUNCE_TIMEOUT, read_lists(node)).await;
        } else {
            _ = node.mesh.call(*other, &AnnounceErasure, ANNOUNCE_TIMEOUT).await;
        }
    });
    join_all(calls).await;
}

/// A shard that does not answer is left for the next time, because writes must not wait for it.
async fn read_lists(node: &Node) {
    let filter = &node.erased_keys;
    let mut cursors = filter.cursors.lock().await;
    let catalog = node.global.catalog();
    if !is_needed(&catalog) {
        return;
    }
    let placement = node.region.placement();
    let term_of = |shard: &ShardId| {
        placement.shards.get(shard).map(|config| (config.incarnation, config.epoch))
    };
    cursors.retain(|shard, (term, _)| term_of(shard) == Some(*term));
    let mut has_more = true;
    while has_more {
        let mut shards_by_node = BTreeMap::<NodeId, Vec<_>>::new();
        for (shard, config) in &placement.shards {
            let after = cursors.get(shard).map(|(_, position)| *position);
            shards_by_node.entry(config.primary.node).or_default().push((*shard, after));
        }
        let calls = shards_by_node
            .into_iter()
            .map(|(primary, shards)| fetch_hashes(node, primary, ReadErasedHashes(shards)));
        has_more = false;
        for response in join_all(calls).await.into_iter().flatten() {
            has_more |= is_full(&response);
            for ErasedHashes { shard, through, hashes } in response {
                for hash in hashes {
                    filter.insert(hash);
                }
                cursors.extend(term_of(&shard).map(|term| (shard, (term, through))));
            }
        }
    }
    filter.revision.store(catalog.definitions_revision().0, Ordering::Release);
}

async fn fetch_hashes(
    node: &Node,
    primary: NodeId,
    request: ReadErasedHashes,
) -> anyhow::Result<Vec<ErasedHashes>> {
    if primary == node.region.node_id() {
        return read_local_hashes(node, request).await;
    }
    Ok(node.mesh.call(primary, &request, NODE_TIMEOUT).await?)
}

fn is_full(response: &[ErasedHashes]) -> bool {
    response.iter().map(|shard| shard.hashes.len()).sum::<usize>() >= HASHES_PER_RESPONSE
}

/// Leaves out the shards without new entries.
async fn read_local_hashes(
    node: &Node,
    ReadErasedHashes(mut shards): ReadErasedHashes,
) -> anyhow::Result<Vec<ErasedHashes>> {
    shards.retain(|(shard, after)| {
        node.store.may_have_erasures(*shard)
            && *after < Some(node.store.last_committed_erasure(*shard))
    });
    if shards.is_empty() {
        return Ok(Vec::new());
    }
    let reader = node.reader.clone();
    let read = move || {
        let mut response = Vec::new();
        for (shard, after) in shards {
            if !is_full(&response) {
                response.extend(read_shard(&reader, shard, after)?);
            }
        }
        Ok(response)
    };
    node.components.blocking.run(read).await
}

/// Returns `None` if this node cannot read the shard now.
fn read_shard(
    reader: &LocalShardReader,
    shard: ShardId,
    after: Option<Position>,
) -> anyhow::Result<Option<ErasedHashes>> {
    let Some(readable) = reader.begin_read(shard) else { return Ok(None) };
    let catalog = reader.catalog();
    let lists = catalog.registry().erasure_lists.values().map(|list| list.row_set());
    let mut scan = reader.store().scan_row_sets(shard, lists.collect())?;
    let through = scan.applied_position();
    let mut hashes = Vec::new();
    while let Some(page) = scan.next_records(PAGE_BYTES)? {
        for entry in RecordView::parse_all(&page) {
            let entry = entry?;
            if Some(entry.position()) > after {
                hashes.push(entry.index_hash());
            }
        }
    }
    if !readable.is_unchanged() {
        return Ok(None);
    }
    Ok(Some(ErasedHashes { shard, through, hashes }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_has_every_erased_key_and_few_others() {
        let hash = |number: u32| KeyHash::from_canonical(&number.to_le_bytes());
        let list = RowSetId(1);
        let filter = ErasedKeyFilter::default();
        assert!(!filter.may_contain(list, hash(0)));
        for number in 0..1_000_000 {
            filter.insert(hash(number).with_row_set(list));
        }
        let count = |numbers: std::ops::Range<u32>| {
            numbers.filter(|number| filter.may_contain(list, hash(*number))).count()
        };
        assert_eq!(count(0..100_000), 100_000);
        assert!(count(1_000_000..1_100_000) < 100);
    }
}
