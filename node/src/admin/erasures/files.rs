//! Checks whether the files of this node, and the history that it maintains, still contain erased keys.

use super::{CheckErasedFiles, ErasureHandler, FileCheck, ListedKey, erased_events::is_chunk};
use proto::{
    event_stream::StreamPartition,
    id::{RowSetId, ShardId},
    key::KeyHash,
    record::RecordView,
    time::EventTime,
};
use registry::Catalog;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};
use store::Store;

impl ErasureHandler {
    /// A key is off the disk if no file has a record of it or of its parts from before its erasure,
    /// nor an earlier chunk of a stream. The log up to the erasure and the other files of that time
    /// with dead rows must be gone too, which covers dropped generations and the records that are
    /// never indexed.
    pub(super) async fn check_local_files(
        &self,
        request: CheckErasedFiles,
    ) -> anyhow::Result<Vec<FileCheck>> {
        let store = Arc::clone(&self.node.store);
        let catalog = self.node.global.catalog();
        let history = self.node.history.current().and_then(|history| history.erasure_progress());
        let all_shards: Vec<_> = self.node.region.placement().shards.keys().copied().collect();
        let check = move || {
            let list = request.list;
            let views = catalog
                .views()
                .filter(|view| view.erasure_list.as_ref().is_some_and(|own| own.row_set() == list));
            let row_sets: Vec<_> = views.map(|view| view.row_set).collect();
            let mut hashes = BTreeMap::<ShardId, Vec<_>>::new();
            for key in &request.keys {
                hashes.entry(key.shard).or_default().push(key.digest.key_hash());
            }
            let mut oldest_records = BTreeMap::new();
            let mut log_starts = BTreeMap::new();
            for (shard, hashes) in &hashes {
                oldest_records.extend(store.find_oldest_records(*shard, &row_sets, hashes)?);
                log_starts.insert(*shard, store.find_oldest_logged_position(*shard));
            }
            let has_distant_parts =
                catalog.registry().lists_of_distant_parts(list).next().is_some();
            let shards = if has_distant_parts { all_shards } else { hashes.into_keys().collect() };
            let oldest_parts = find_oldest_parts(&store, list, &shards, &catalog)?;
            let clean_before_micros = find_clean_time(&store, list, &catalog)?;
            let check_key = |key: &ListedKey| {
                let hash = key.digest.key_hash();
                let mut oldest =
                    oldest_records.get(&hash).into_iter().chain(oldest_parts.get(&hash));
                FileCheck {
                    is_off_disk: key.entry.written_at.micros() < clean_before_micros
                        && log_starts[&key.shard].is_none_or(|start| start > key.entry.position)
                        && !oldest.any(|time| key.entry.erasure.covers(*time)),
                    is_out_of_history: history
                        .as_ref()
                        .is_some_and(|history| history.has_removed(key.shard, key.entry)),
                }
            };
            Ok(request.keys.iter().map(check_key).collect())
        };
        self.node.components.blocking.run(check).await
    }
}

/// For each owner in a list, the event time of the oldest row of its parts that was removed but is
/// still in a file. The age of that file says nothing if the region got the erasure late.
fn find_oldest_parts(
    store: &Store,
    list: RowSetId,
    shards: &[ShardId],
    catalog: &Catalog,
) -> io::Result<BTreeMap<KeyHash, EventTime>> {
    let views = catalog
        .views()
        .filter(|view| view.erasure_list.as_ref().is_some_and(|own| own.owner == Some(list)));
    let row_sets: Vec<_> = views.map(|view| view.row_set).collect();
    let mut oldest = BTreeMap::new();
    if row_sets.is_empty() {
        return Ok(oldest);
    }
    let mut add = |record: &RecordView<'_>| {
        let view = catalog.view(record.row_set()).expect("this catalog has named the row set");
        let time = record.version().event_time;
        let known = oldest.entry(view.owner_key(record.key()).hash()).or_insert(time);
        *known = time.min(*known);
    };
    for shard in shards {
        store.visit_removed_records(*shard, &row_sets, &mut add)?;
    }
    Ok(oldest)
}

/// The erasures from before this time have left neither dead rows nor chunks of the list's streams
/// in this node's files. It is in microseconds since 1970.
fn find_clean_time(store: &Store, list: RowSetId, catalog: &Catalog) -> anyhow::Result<u64> {
    let sharding = catalog.sharding()?;
    // An event that was on its way during the erasure can be in a slightly later chunk.
    let margin = catalog.erasure_lead().min(store.settings().erase_within / 8);
    let mut clean_before = store.dead_rows_erased_through() * 1_000;
    for stream in catalog.streams() {
        let rules = catalog.registry().erasure_rules(&stream.definition);
        if rules.iter().all(|rule| rule.list.row_set() != list) {
            continue;
        }
        let shards: BTreeSet<_> = StreamPartition::all()
            .map(|partition| partition.shard(stream.row_set, sharding))
            .collect();
        for shard in shards {
            if let Some(time) = store.find_oldest_record(shard, stream.row_set, &is_chunk)? {
                clean_before = clean_before.min(time.minus(margin).micros());
            }
        }
    }
    Ok(clean_before)
}
