//! Measures the usage that this node publishes by gossip, and tells its shards which other nodes are
//! nearly full.

use super::{liveness::Liveness, node_info::NodeUsage};
use data_plane::shard::{ShardDriverEvent, ShardStatusTable};
use proto::id::NodeId;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use store::Store;
use tokio::sync::mpsc;
use transport::components::Clock;

/// Returns a function that measures this node's usage, and logs when its disk fills up.
pub fn new_usage_meter(
    store: Arc<Store>,
    table: ShardStatusTable,
    clock: Arc<dyn Clock>,
) -> Box<dyn Fn() -> NodeUsage + Send + Sync> {
    let (was_nearly_full, had_other_files) = (AtomicBool::new(false), AtomicBool::new(false));
    Box::new(move || {
        let usage = measure_usage(&store, &table, &*clock);
        let was_nearly_full = was_nearly_full.swap(usage.is_nearly_full, Ordering::Relaxed);
        log_disk_space(was_nearly_full, usage.is_nearly_full);
        let has_other_files = store.is_disk_filled_by_other_files();
        if !had_other_files.swap(has_other_files, Ordering::Relaxed) && has_other_files {
            tracing::warn!(
                "other files have filled the disk: this node leaves the shards that can accept writes without it; delete those files or enlarge the disk"
            );
        }
        usage
    })
}

/// Reports the other nodes that are nearly out of disk space to the shards, each time that changes.
pub async fn report_nearly_full_nodes(
    mut liveness: Liveness,
    shard_events: mpsc::Sender<ShardDriverEvent>,
) {
    let mut reported: BTreeSet<NodeId> = BTreeSet::new();
    while liveness.wait_for_change().await {
        let nearly_full = liveness.nearly_full_nodes();
        if nearly_full == reported {
            continue;
        }
        reported.clone_from(&nearly_full);
        if shard_events
            .send(ShardDriverEvent::NearlyFull(nearly_full))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Logs when the node begins and ends to refuse writes.
fn log_disk_space(was_nearly_full: bool, is_nearly_full: bool) {
    match (was_nearly_full, is_nearly_full) {
        (false, true) => tracing::warn!(
            "the disk is nearly full: writes to shards of this node are refused, and lookups continue; free disk space or add nodes"
        ),
        (true, false) => tracing::info!("the disk has space again: writes are accepted"),
        (false, false) | (true, true) => {}
    }
}

fn measure_usage(store: &Store, table: &ShardStatusTable, clock: &dyn Clock) -> NodeUsage {
    let now_micros = clock.now().monotonic_micros();
    let statuses = table.read();
    let complete_through = statuses.values().map(|status| status.complete_as_of);
    // If the staleness of one shard is unknown, the maximum is unknown too.
    let staleness_base = complete_through.min().flatten();
    NodeUsage {
        store_bytes: store.used_bytes(),
        index_bytes: store.index_bytes(),
        staleness: staleness_base
            .map(|micros| Duration::from_micros(now_micros.saturating_sub(micros.0))),
        is_nearly_full: store.check_disk().is_err(),
    }
}
