//! Chooses where the region keeps its history.

use crate::node::Node;
use datapath::lookup::log::LookupLog;
use history::{History, HistoryConfig};
use net::object_location::ObjectLocation;
use registry::earlier_history::HistoryFolder;
use std::sync::Arc;

/// Returns `None` if the region has no place for a history. A store that cannot be used does not stop
/// the node: the workers of the history report it.
pub(super) fn create(node: &Node) -> Option<History> {
    let catalog = node.global.catalog();
    let components = &node.components;
    let region = catalog.registry().regions.get(&node.region.id());
    let objects = region.and_then(|region| region.settings.objects.as_ref());
    let store = match objects {
        Some(objects) => {
            ObjectLocation::open_with_endpoint(&objects.url, objects.endpoint.as_deref())
        }
        None => Ok(components.history_store.clone()?),
    };
    let root = store.map(|store| store.join(&HistoryFolder::path_of(node.cluster)));
    Some(History {
        lookup_archiving: tokio::sync::Mutex::default(),
        node: node.region.node_id(),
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
        regional: node.regional.clone(),
        shards: node.reader.clone(),
        shard_statuses: node.shard_status_table.clone(),
        clock: node.clock(),
        entropy: Arc::clone(&components.entropy),
        blocking: components.blocking,
        started_at_millis: components.clock.now().wall_millis(),
        lookup_log: Arc::new(LookupLog::new(node.memory.history_batch_bytes())),
        erasure_progress: Default::default(),
        counters: Default::default(),
        injected_bug: components.injected_bug,
    })
}
