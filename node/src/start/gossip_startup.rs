//! Starts gossip: this node publishes its state, and observes the other nodes.

use super::{NodeEnvironment, shard_runtime::ShardRuntime};
use crate::{
    membership::gossip::{self, liveness::Liveness, node_info::NodeUsage},
    start_error::{StartError, io},
};
use data_plane::{
    background_tasks::BackgroundTasks,
    shard::{ShardDriverEvent, ShardStatusTable},
};
use proto::id::{ClusterId, NodeId};
use raft::placement::RegisteredNode;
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
use transport::{
    components::{Clock, Socket},
    security::{GossipAuthentication, NodeIdentity},
    storage::NodeStorage,
};

/// Starts gossip as the node `me`.
pub(super) async fn start(
    environment: NodeEnvironment<'_>,
    me: RegisteredNode,
    cluster: ClusterId,
    runtime: &ShardRuntime,
    socket: Box<dyn Socket>,
    storage: &dyn NodeStorage,
    background: &mut BackgroundTasks,
) -> Result<Liveness, StartError> {
    let (settings, components) = (environment.settings, environment.components);
    let authentication = load_authentication(storage)?;
    let listen = settings.listen.gossip;
    let (store, table) = (Arc::clone(&runtime.store), runtime.table.clone());
    let clock = Arc::clone(&components.clock);
    let (was_nearly_full, had_other_files) = (AtomicBool::new(false), AtomicBool::new(false));
    let dependencies = gossip::GossipDependencies {
        me,
        cluster,
        listen,
        region: runtime.region.clone(),
        authentication,
        datagrams: Arc::clone(&components.datagrams),
        clock: Arc::clone(&clock),
        measure_usage: Box::new(move || {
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
        }),
    };
    // The address was bound before the node knew whether the cluster is secured.
    let socket = match &dependencies.authentication {
        GossipAuthentication::Disabled => socket,
        GossipAuthentication::Keyed(_) => {
            drop(socket);
            let authenticated = dependencies
                .datagrams
                .open(listen, &dependencies.authentication)
                .await;
            authenticated.map_err(io(format!(
                "listen for gossip on {listen}, the address in the setting listen.gossip"
            )))?
        }
    };
    let liveness = gossip::start(dependencies, socket, background);
    background.spawn(report_nearly_full_nodes(
        liveness.clone(),
        runtime.shard_events.clone(),
    ));
    Ok(liveness)
}

/// Returns how gossip is authenticated, according to the node's credentials.
fn load_authentication(storage: &dyn NodeStorage) -> Result<GossipAuthentication, StartError> {
    let Some(identity) = NodeIdentity::load(storage)? else {
        return Ok(GossipAuthentication::Disabled);
    };
    let missing_key = || {
        StartError::Setting("secrets/identity.json in the data directory has no gossip key; restore the file, or let the node join again with a new join token".into())
    };
    GossipAuthentication::from_hex_key(&identity.credentials.gossip).ok_or_else(missing_key)
}

/// Reports the other nodes that are nearly out of disk space to the shards, each time that changes.
async fn report_nearly_full_nodes(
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
        store_bytes: store.used_and_live_bytes().0,
        index_bytes: store.index_bytes(),
        staleness: staleness_base
            .map(|micros| Duration::from_micros(now_micros.saturating_sub(micros.0))),
        is_nearly_full: store.check_disk().is_err(),
    }
}
