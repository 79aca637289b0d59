//! Opens the files in a node's data directory: its identity, its store and the upper bound of its
//! clock.

use crate::{
    clock::hlc_bound::HlcBound,
    config::NodeConfig,
    start_error::{StartError, io},
};
use proto::{
    hlc::{Hlc, HybridClock as HlcClock},
    id::{NodeId, StoreId},
};
use std::sync::Arc;
use store::{RecoveredStore, Store, StoreWriter, disk::Disk};
use transport::{components::Components, storage::NodeStorage};

/// The contents of the data directory.
pub(super) struct NodeFiles {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) store: (Arc<Store>, StoreWriter, RecoveredStore),
    pub(super) store_id: StoreId,
    pub(super) hlc_bound: HlcBound,
    pub(super) clock: HlcClock,
}

/// Locks the data directory and opens its contents.
pub(super) fn open(
    settings: &NodeConfig,
    components: &Components,
) -> Result<(Arc<dyn NodeStorage>, NodeFiles), StartError> {
    let new_node_id = NodeId(components.entropy.id());
    let storage = components
        .storage
        .open(&settings.node.data_dir, new_node_id)?;
    let storage: Arc<dyn NodeStorage> = Arc::from(storage);
    let disk = storage.disk().map_err(io("open the data directory"))?;
    let store_id_candidates =
        storage.store_id_candidates(StoreId(components.entropy.id().max(1)))?;
    let store = Store::open_with_id(
        Arc::clone(&disk),
        store::StoreConfig {
            opened_at: Hlc::from_millis(components.clock.now().wall_millis()),
            ..store_settings(settings)
        },
        store_id_candidates,
    )?;
    let store_id = store.0.id();
    storage.clear_legacy_store_id(store_id)?;
    if let Some(lost_store_id) = store.2.lost_store_id {
        tracing::warn!(
            %lost_store_id, %store_id,
            "the log of the store in this data directory is missing: the store starts empty with a new id, and its shards are \
             copied from other replicas"
        );
    }
    let (hlc_bound, first_hlc) =
        HlcBound::open(&*disk).map_err(io("read the upper bound of the clock"))?;
    let clock = HlcClock::starting_at(first_hlc);
    Ok((
        storage,
        NodeFiles {
            disk,
            store,
            store_id,
            hlc_bound,
            clock,
        },
    ))
}

fn store_settings(settings: &NodeConfig) -> store::StoreConfig {
    let defaults = store::StoreConfig::default();
    store::StoreConfig {
        // Small segments are configured on machines with little memory.
        tail_bytes: defaults.tail_bytes.min(settings.store.segment_bytes.0),
        segment_bytes: settings.store.segment_bytes.0,
        max_bytes: settings.store.max_bytes.0,
        index_memory_bytes: settings.store.index_memory.0,
        row_cache_bytes: settings.store.row_cache.0,
        deduplication_window: settings.store.deduplication_window.0,
        erase_within: settings.store.erase_within.0,
        ..defaults
    }
}
