//! Gives the history the parts of the node that it needs.

use crate::{config::MemoryBudget, node::Node};
use datapath::lookup::log::LookupLog;
use history::{History, HistoryConfig, RegionHistory};
use metadata::registry_client::RegistryClient;
use proto::id::RegionId;
use registry::region::Region;
use std::sync::{Arc, Weak};

pub(super) fn create(
    node: Weak<Node>,
    region: RegionId,
    global: Arc<RegistryClient>,
    memory: &MemoryBudget,
) -> Arc<RegionHistory> {
    let lookup_log = Arc::new(LookupLog::new(memory.history_batch_bytes()));
    let open = Box::new(move |region: &Region| open(&*node.upgrade()?, region));
    Arc::new(RegionHistory::new(region, global, lookup_log, open))
}

/// Returns `None` if the region has no place for a history. A store that cannot be used does not stop
/// the node: the workers of the history report it.
fn open(node: &Node, region: &Region) -> Option<History> {
    let components = &node.components;
    let objects = region.settings.objects.as_ref();
    if objects.is_none() && components.history_store.is_none() {
        return None;
    }
    let root = history::open_root(objects, components.history_store.as_ref(), node.cluster);
    Some(History {
        cluster: node.cluster,
        store_epoch: region.store_epoch,
        default_store: components.history_store.clone(),
        lookup_archiving: tokio::sync::Mutex::default(),
        lookup_mark: tokio::sync::Mutex::default(),
        erasure_cache: history::stream_erasure::ErasureCache::new(
            node.memory.erasure_cache_bytes(),
        ),
        node: node.region.node_id(),
        process_run: node.me().process_run,
        region: node.region.id(),
        shares_disk: objects.is_none()
            && root.as_ref().is_ok_and(|root| root.url().starts_with("file:")),
        root: root.map_err(|error| error.to_string()),
        config: HistoryConfig {
            interval: node.settings.history.interval.0,
            compact_every: node.settings.history.compact_every.0,
            erase_within: node.settings.store.erase_within.0,
            batch_bytes: node.memory.history_batch_bytes(),
        },
        configured_soft_delete: node.settings.history.soft_delete.map(|period| period.0),
        regional: node.regional.clone(),
        catalogs: node.global.catalogs(),
        shards: node.reader.clone(),
        shard_statuses: node.shard_status_table.clone(),
        clock: node.clock(),
        entropy: Arc::clone(&components.entropy),
        blocking: components.blocking,
        started_at_millis: components.clock.now().wall_millis(),
        lookup_log: Arc::clone(&node.history.lookup_log),
        finished_parts: Default::default(),
        erasure_progress: Default::default(),
        maintenance_problem: Default::default(),
        counters: Default::default(),
        encode_event_table: migrate::events::encode_logged_events,
        injected_bug: components.injected_bug,
    })
}
